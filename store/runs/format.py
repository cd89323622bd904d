"""The Parquet format of a run: its columns, footer and content digest.

The columns, in order:

- `_ts`, a UTC timestamp (milliseconds in memory; `timestamp_units` describes the unit in the file), `_partition`,
  `_offset`, `_key`, `_value` and `_headers` (list<struct<key, value>>)
- the other fields that a Kafka fetch needs: `_producer_id`, `_producer_epoch`, `_sequence` (per record),
  `_leader_epoch` and `_batch_attributes`
- in a late run: `_tick`, `_rank` (in `t.__time`), `_keyed_rank` and `_late_rank`
- the declared attributes

Each column chunk has its own codec, which is zstd, or for doubles possibly LZ4_RAW (`codec_choice`).

Rows are sorted by (`_ts`, `_partition`, `_offset`). The key/value metadata is base64, because Parquet requires UTF-8:
`timesplit.run` is the zstd-compressed msgpack of `RunFooter`, and `timesplit.ledger` (main runs only) is the
zstd-compressed ledger of the split's ticks.

A merged or rewritten main run has `timesplit.ledger.pages` instead, which is the directory of `ledger_pages`, unless it
predates data format 8. The pages directly precede the Parquet footer, where other readers never look. A series copy
(`series_format`) may precede both.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

import base64
from collections.abc import Container, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, Final, cast
from zlib import crc32

import msgspec
import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..encoding.arrow_buffers import find_nulls, from_numpy, make_validity, to_numpy
from ..encoding.compression import Compression, compress, decompress
from ..errors import DamagedRunError, StoreError
from ..model.blocks import BLOCK_EVENTS, Block, BoolArray, Column, Int32Array, Int64Array
from ..model.byte_spans import Spans
from ..model.dictionaries import expand_strings
from ..model.fields import SUB_MILLISECOND_TIMESTAMPS
from ..model.schema import AttributeType, Schema
from ..model.summaries import Summary
from ..records.headers import scan_headers
from ..records.tables import Headers, RecordTable
from .timestamp_units import FIXED_UNIT

if TYPE_CHECKING:
    import pyarrow as pa

ROW_GROUP_EVENTS: Final = 32_768
LEAF_EVENTS: Final = 8_192
"""The number of rows per Parquet page. The footer has a summary for each such leaf."""
ROW_GROUP_BYTES_MAX: Final = 64 << 20
FOOTER_KEY: Final = "timesplit.run"
LEDGER_KEY: Final = "timesplit.ledger"
LEDGER_PAGES_KEY: Final = "timesplit.ledger.pages"
TRAILER_BYTES: Final = 8
"""A Parquet file ends with the length of its footer and a magic number."""
FOOTER_BYTES_MAX: Final = 1 << 30
FORMAT: Final = 1

KEY_COLUMNS: Final = ("_ts", "_partition", "_offset")
RECORD_COLUMNS: Final = ("_key", "_value", "_headers")
BATCH_COLUMNS: Final = ("_producer_id", "_producer_epoch", "_sequence", "_leader_epoch", "_batch_attributes")
LATE_COLUMNS: Final = ("_tick", "_rank", "_keyed_rank", "_late_rank")
ROW_NUMBER: Final = "_row"
"""A virtual column of blocks: the row number in the file, as int64."""


NO_LEAVES: Final = msgspec.Raw(msgspec.msgpack.encode([]))


class RunFooter(msgspec.Struct, array_like=True, frozen=True):
    """Timesplit's metadata in a run file, with one entry of `groups` per row group.

    `intervals` lists exactly the run's offsets, as packed rows of (row group, partition, first offset, end offset).
    `attributes` has the declared names and types; summaries cover all of them except text. `digest` is the content
    digest.
    """

    format: int
    kind: str
    row_count: int
    digest: int
    attributes: list[tuple[str, str]]
    groups: list["FooterGroup"]
    interval_count: int
    intervals: bytes

    def pack(self) -> str:
        return encode_metadata(msgspec.msgpack.encode(self))

    @staticmethod
    def unpack(text: bytes) -> "RunFooter":
        """Decode the output of `pack`. Raises DamagedRunError."""
        try:
            footer = msgspec.msgpack.decode(decode_metadata(text), type=RunFooter)
        except msgspec.DecodeError as error:
            raise DamagedRunError(f"Cannot decode the run's footer: {error}") from error
        if footer.format != FORMAT:
            raise DamagedRunError(
                f"The run has format {footer.format}, but this release supports only format {FORMAT}."
            )
        return footer


class FooterGroup(msgspec.Struct, array_like=True, frozen=True):
    """A row group's row count, first and last event key, packed summary, and a summary per LEAF_EVENTS rows."""

    row_count: int
    first: tuple[int, int, int]
    last: tuple[int, int, int]
    summary: list[object]
    leaves: msgspec.Raw = NO_LEAVES


def pack_leaves(leaves: Sequence[Summary]) -> msgspec.Raw:
    return msgspec.Raw(msgspec.msgpack.encode([leaf.pack() for leaf in leaves]))


def split_leaves(group: FooterGroup) -> list[msgspec.Raw]:
    """Return a row group's leaf summaries, still encoded. Runs from older releases have none."""
    return msgspec.msgpack.decode(group.leaves, type=list[msgspec.Raw])


def unpack_leaf(leaf: msgspec.Raw, attributes: Container[str]) -> Summary:
    """Decode these attributes of a leaf summary. Raises DamagedIndexError."""
    return Summary.unpack(msgspec.msgpack.decode(leaf), attributes)


def measure_footer(tail: bytes | bytearray) -> int:
    """Return the size of the footer and the trailer of the Parquet file that ends with these bytes."""
    return TRAILER_BYTES + int.from_bytes(tail[-TRAILER_BYTES:-4], "little")


def encode_metadata(data: bytes) -> str:
    return base64.b64encode(compress(Compression.ZSTD, data)).decode("ascii")


def decode_metadata(text: bytes) -> bytes:
    """Decode and decompress a base64 metadata value. Raises DamagedRunError."""
    try:
        return bytes(decompress(Compression.ZSTD, base64.b64decode(text, validate=True), FOOTER_BYTES_MAX))
    except (StoreError, ValueError) as error:
        raise DamagedRunError(f"Cannot decompress the run's metadata: {error}") from error


@cache
def record_schema(*, is_late: bool) -> "pa.Schema":
    """Return the Arrow schema of a run's built-in columns, without the declared attributes."""
    import pyarrow as pa

    header = pa.struct([pa.field("key", pa.string(), nullable=False), pa.field("value", pa.binary())])
    fields = [
        pa.field("_ts", pa.timestamp("ms", "UTC"), nullable=False),
        pa.field("_partition", pa.int32(), nullable=False),
        pa.field("_offset", pa.int64(), nullable=False),
        pa.field("_key", pa.binary()),
        pa.field("_value", pa.binary()),
        pa.field("_headers", pa.list_(pa.field("element", header, nullable=False)), nullable=False),
        pa.field("_producer_id", pa.int64(), nullable=False),
        pa.field("_producer_epoch", pa.int16(), nullable=False),
        pa.field("_sequence", pa.int32(), nullable=False),
        pa.field("_leader_epoch", pa.int32(), nullable=False),
        pa.field("_batch_attributes", pa.int16(), nullable=False),
    ]
    if is_late:
        fields.append(pa.field("_tick", pa.int64(), nullable=False))
        # Null where the late policy keeps the event out of a view.
        fields += [pa.field(name, pa.int64()) for name in LATE_COLUMNS[1:]]
    return pa.schema(fields)


def run_schema(schema: Schema | None, *, is_late: bool) -> "pa.Schema":
    import pyarrow as pa

    attributes = {} if schema is None else schema.attributes
    fields = [attribute_field(name, kind) for name, kind in attributes.items()]
    return pa.schema([*record_schema(is_late=is_late), *fields])


def attribute_field(name: str, kind: AttributeType) -> "pa.Field":
    import pyarrow as pa

    return pa.field(name, arrow_type(kind), metadata=FIXED_UNIT if kind in SUB_MILLISECOND_TIMESTAMPS else None)


def arrow_type(kind: AttributeType) -> "pa.DataType":
    import pyarrow as pa

    match kind:
        case AttributeType.LONG:
            return pa.int64()
        case AttributeType.DOUBLE:
            return pa.float64()
        case AttributeType.STRING | AttributeType.JSON:
            return pa.string()
        case AttributeType.BOOLEAN:
            return pa.bool_()
        case AttributeType.TIMESTAMP:
            return pa.timestamp("ms", "UTC")
        case AttributeType.TIMESTAMP_US:
            return pa.timestamp("us", "UTC")
        case AttributeType.TIMESTAMP_NS:
            # The values are in UTC. DuckDB has almost no functions for nanoseconds with a time zone.
            return pa.timestamp("ns")


def column_to_arrow(column: Column, kind: AttributeType) -> "pa.Array":
    """Convert a column to an Arrow array of the type that a run stores."""
    import pyarrow as pa

    if kind.is_text:
        assert column.dictionary is not None, "a string column must have a dictionary"
        offsets, data = expand_strings(column.dictionary, column.values, column.is_null)
        buffers = [make_validity(column.is_null), pa.py_buffer(offsets.data), pa.py_buffer(data)]
        return pa.Array.from_buffers(pa.string(), len(column), buffers)
    plain = from_numpy(column.values, column.is_null)
    return plain.cast(arrow_type(kind)) if kind.time_unit is not None else plain


def arrow_to_column(array: "pa.Array | pa.ChunkedArray") -> Column:
    """Convert an Arrow array from a run to a column. Binary dictionary entries (keys) go through `key_to_str`."""
    import pyarrow as pa

    contiguous = _contiguous(array)
    is_null = find_nulls(contiguous)
    if isinstance(contiguous, pa.DictionaryArray):
        dictionary = cast("list[str]", contiguous.dictionary.to_pylist())
        if pa.types.is_binary(contiguous.dictionary.type):
            dictionary = [key_to_str(word) for word in cast("list[bytes]", dictionary)]
        return Column(to_numpy(contiguous.indices), is_null, dictionary)
    return Column(to_numpy(contiguous), is_null)


def key_to_str(key: bytes) -> str:
    """Convert a record key to a string losslessly, escaping invalid UTF-8 as surrogates."""
    return key.decode("utf-8", "surrogateescape")


def str_to_key(word: str) -> bytes:
    return word.encode("utf-8", "surrogateescape")


def to_int64(array: "pa.Array | pa.ChunkedArray") -> Int64Array:
    """Convert an integer or timestamp Arrow column without nulls to an int64 numpy array."""
    return _to_integers(array).astype(np.int64, copy=False)


def _to_integers(array: "pa.Array | pa.ChunkedArray") -> NDArray[np.generic]:
    """Expose an integer or timestamp Arrow column as signed integers, of its own width if possible."""
    import pyarrow as pa

    contiguous = _contiguous(array)
    kind = contiguous.type
    is_plain = pa.types.is_signed_integer(kind) or pa.types.is_timestamp(kind)
    return to_numpy(contiguous if is_plain else contiguous.cast(pa.int64()))


def extract_keys(batch: "pa.RecordBatch | pa.Table") -> Block:
    """Extract the timestamps, partitions and offsets of Arrow rows as a block without attributes."""
    partitions = _to_integers(batch.column("_partition")).astype(np.int32, copy=False)
    return Block(to_int64(batch.column("_ts")), partitions, to_int64(batch.column("_offset")))


def to_record_table(table: "pa.Table | pa.RecordBatch") -> RecordTable[Headers]:
    block = extract_keys(table)
    keys, values = (column_to_spans(table.column(name)).to_list() for name in ("_key", "_value"))
    return RecordTable(
        block.offsets.tolist(), block.timestamps.tolist(), keys, values, extract_headers(table.column("_headers"))
    )


def spans_to_arrow(spans: Spans) -> "pa.Array":
    """Copy byte ranges of less than 2 GiB in total to a binary Arrow array."""
    import pyarrow as pa

    data, offsets = spans.to_bytes(), np.zeros(len(spans.starts) + 1, np.int32)
    assert len(data) < 1 << 31, f"{len(data)} bytes exceed the 2^31 limit of a binary array"
    np.cumsum(spans.ends - spans.starts, out=offsets[1:])
    validity = np.packbits(spans.starts >= 0, bitorder="little")
    return pa.Array.from_buffers(
        pa.binary(), len(spans.starts), [*map(pa.py_buffer, (validity.data, offsets.data, data))]
    )


def headers_to_arrow(sections: Spans) -> "pa.Array":
    """Convert records' header sections to the `_headers` column. As in Java, invalid UTF-8 in a name becomes U+FFFD."""
    import pyarrow as pa

    kind = cast("pa.ListType", record_schema(is_late=False).field("_headers").type)
    if (sections.ends - sections.starts == 1).all():  # A section without headers is a single byte.
        zeros = pa.py_buffer(bytes(4 * len(sections.starts) + 4))
        return pa.Array.from_buffers(kind, len(sections.starts), [None, zeros], children=[pa.nulls(0, kind.value_type)])  # pyright: ignore[reportArgumentType, reportCallIssue] - the stubs of `nulls` lack a plain DataType
    edges, names, values = scan_headers(sections)
    try:
        keys = spans_to_arrow(names).cast(pa.string())
    except pa.ArrowInvalid:
        keys = pa.array([str(name or b"", "utf-8", "replace") for name in names.to_list()], pa.string())
    entries = pa.Array.from_buffers(kind.value_type, len(keys), [None], children=[keys, spans_to_arrow(values)])
    offsets = pa.py_buffer(edges.astype(np.int32).data)
    return pa.Array.from_buffers(kind, len(edges) - 1, [None, offsets], children=[entries])


def extract_headers(array: "pa.Array | pa.ChunkedArray") -> list[Headers]:
    if not len(cast("pa.ListArray", _contiguous(array)).flatten()):
        return [()] * len(array)
    stored = cast("list[list[Mapping[str, object]]]", array.to_pylist())
    return [tuple((cast("str", h["key"]), cast("bytes | None", h["value"])) for h in row) for row in stored]


def compute_digest(batch: "pa.RecordBatch | pa.Table") -> int:
    """Compute the content digest of rows: the sum of their digests modulo 2^64, which is independent of order."""
    return int(row_digests(batch).sum(dtype=np.uint64))


def row_digests(batch: "pa.RecordBatch | pa.Table") -> NDArray[np.uint64]:
    """Compute each row's 64-bit contribution to the content digest.

    It mixes the CRC-32 of key, value and headers with the row's numeric fields, so a payload that ends up on the wrong
    event is detected. It guards against bugs and bad memory; SHA-256 guards against damaged files.
    """
    key_offsets, key_data, has_no_key = _offsets_and_data(batch.column("_key"))
    value_offsets, value_data, has_no_value = _offsets_and_data(batch.column("_value"))
    crcs = row_crcs(key_offsets, key_data, value_offsets, value_data)
    lengths = np.diff(key_offsets)
    lengths[has_no_key] = -1
    numbers = [_to_integers(batch.column(name)) for name in (*KEY_COLUMNS, *BATCH_COLUMNS)]
    digests = crcs.astype(np.uint64)
    for column in (*numbers, lengths, has_no_value.astype(np.int16), _header_crcs(batch.column("_headers"))):
        mix_numbers(digests, column)
    return digests


def row_crcs(
    key_offsets: Int32Array, key_data: "pa.Buffer", value_offsets: Int32Array, value_data: "pa.Buffer"
) -> NDArray[np.uint32]:
    """Compute the CRC-32 of each row's key followed by its value.

    In both buffers, row i has the bytes [offsets[i], offsets[i + 1]). A null has no bytes.
    """
    import pyarrow as pa
    import pyarrow.compute as pc

    count = len(key_offsets) - 1
    crcs = np.empty(count, np.uint32)
    if kernel.compiled is not None:
        kernel.compiled.row_crcs(*_spans(key_offsets, key_data), *_spans(value_offsets, value_data), crcs)
        return crcs
    keys, values = (
        pa.Array.from_buffers(pa.binary(), count, [None, pa.py_buffer(offsets.data), data])
        for offsets, data in ((key_offsets, key_data), (value_offsets, value_data))
    )
    for first in range(0, count, BLOCK_EVENTS):
        # Joining in Arrow leaves one object and one call per row. One block at a time fits in the CPU cache.
        parts = [column.slice(first, BLOCK_EVENTS) for column in (keys, values)]
        # The stubs lack the separator argument.
        rows = pc.binary_join_element_wise(*parts, b"")  # pyright: ignore[reportCallIssue, reportArgumentType] - see above
        joined = cast("list[bytes]", rows.to_pylist())
        crcs[first : first + len(joined)] = np.fromiter(map(crc32, joined), np.uint32, len(joined))
    return crcs


def column_to_spans(column: "pa.Array | pa.ChunkedArray") -> Spans:
    """Expose the values of a binary Arrow column as byte ranges of its data buffer."""
    offsets, data, is_null = _offsets_and_data(column)
    spans = _spans(offsets, data)
    spans.starts[is_null] = spans.ends[is_null] = -1
    return spans


def _spans(offsets: Int32Array, data: "pa.Buffer") -> Spans:
    """Build byte ranges over only these rows' data, because a sliced Arrow column keeps its entire buffer."""
    first, end = int(offsets[0]), int(offsets[-1])
    starts, ends = offsets[:-1].astype(np.int64), offsets[1:].astype(np.int64)
    return Spans(memoryview(data)[first:end], starts - first, ends - first)


def _offsets_and_data(column: "pa.Array | pa.ChunkedArray") -> "tuple[Int32Array, pa.Buffer, BoolArray]":
    """Return the offsets, data buffer and null mask of a plain or dictionary-encoded binary column."""
    import pyarrow as pa

    contiguous = _contiguous(column)
    if isinstance(contiguous, pa.DictionaryArray):
        contiguous = contiguous.dictionary_decode()
    is_null = find_nulls(contiguous)
    _, offsets, data = contiguous.buffers()
    edges = to_numpy(pa.Array.from_buffers(pa.int32(), len(contiguous) + 1, [None, offsets], offset=contiguous.offset))
    if is_null is None:
        is_null = np.zeros(len(contiguous), np.bool_)
    elif np.diff(edges)[is_null].any():  # Arrow allows any bytes under a null.
        return *_offsets_and_data(contiguous.fill_null(b""))[:2], is_null
    return edges, data or pa.py_buffer(b""), is_null


def _header_crcs(array: "pa.Array | pa.ChunkedArray") -> Int64Array:
    lists, crcs = cast("pa.ListArray", _contiguous(array)), np.zeros(len(array), np.int64)
    if not len(entries := cast("pa.StructArray", lists.flatten())):
        return crcs
    edges = to_int64(lists.offsets)
    if kernel.compiled is not None:
        names, values = column_to_spans(entries.field("key")), column_to_spans(entries.field("value"))
        kernel.compiled.header_crcs(edges - edges[0], *names, *values, crcs)
        return crcs
    rows = np.flatnonzero(np.diff(edges))
    # Stored digests cover a list that holds the row's headers.
    crcs[rows] = [crc32(msgspec.msgpack.encode([one])) for one in extract_headers(lists.take(rows))]
    return crcs


def mix_numbers(states: NDArray[np.uint64], numbers: NDArray[np.generic]) -> None:
    """Mix each row's signed integer of 16, 32 or 64 bits into its state, with SplitMix64's finalizer."""
    if kernel.compiled is not None:
        kernel.compiled.mix(states, numbers, numbers.itemsize)
        return
    states ^= numbers.astype(np.int64, copy=False).view(np.uint64)
    states ^= states >> np.uint64(30)
    states *= np.uint64(0xBF58476D1CE4E5B9)
    states ^= states >> np.uint64(27)
    states *= np.uint64(0x94D049BB133111EB)
    states ^= states >> np.uint64(31)


def _contiguous(array: "pa.Array | pa.ChunkedArray") -> "pa.Array[Any]":
    import pyarrow as pa

    if not isinstance(array, pa.ChunkedArray):
        return array
    if pa.types.is_dictionary(array.type):
        array = array.unify_dictionaries()
    if array.num_chunks == 1:
        return array.chunk(0)
    return pa.concat_arrays(array.chunks) if array.num_chunks else pa.array([], array.type)
