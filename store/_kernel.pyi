# Type stubs for the C extension in `native/`. Arrays must be C-contiguous, and one of the wrong size raises ValueError.

from array import array
from collections.abc import Buffer, Callable, Mapping, Sequence
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

from .model.blocks import Int64Array
from .runs.predicate_masks import NodeKind, Operand

_Request = TypeVar("_Request")

# Validate records and return their minimum and maximum timestamp delta, or None if they are invalid. If given, `rows`
# (int64[8, record_count]) receives the offset delta, timestamp delta, key start and end, value start and end, headers
# start and record end.
def scan(
    payload: Buffer, record_count: int, last_offset_delta: int, rows: Int64Array | array[int] | None, /
) -> tuple[int, int] | None: ...

# Locate the records of several batches. `headers` has `count` rows of `BatchHeader`, whose lengths are those of their
# records in `payload`. `rows` is int64[8, room] as for `scan`, but gets offsets and timestamps instead of their deltas.
# An invalid batch gets no rows, and its record count is set to 0.
def scan_batches(payload: Buffer, headers: Int64Array, count: int, rows: Int64Array, room: int, /) -> None: ...

# Return the rows of `BatchList`, as int64, for the spans [starts[i], ends[i]) of `data`.
def list_batches(data: Buffer, starts: Int64Array, ends: Int64Array, /) -> bytearray: ...

# Locate the headers in records' header sections, or return None if one is invalid. The result is int64[4, headers]: the
# start and end of each name and value. Section i has the headers [edges[i], edges[i + 1]).
def scan_headers(data: Buffer, starts: Int64Array, ends: Int64Array, edges: Int64Array, /) -> bytearray | None: ...

# Compute the CRC-32 of each row's headers in MessagePack, or 0 if it has none. `edges` is as for `scan_headers`.
def header_crcs(
    edges: Int64Array,
    names: Buffer,
    name_starts: Int64Array,
    name_ends: Int64Array,
    values: Buffer,
    value_starts: Int64Array,
    value_ends: Int64Array,
    crcs: Int64Array,
    /,
) -> None: ...

# Append parts of the records at `offsets[at:]`, which ascend, to `data`, and return the index of the first one that is
# absent or invalid. Bits 0 to 2 of `parts` select key, value and headers. `ranges` is int64[3, 2, len(offsets)], and
# gets the starts and ends of each part in `data`.
def pick_records(
    payload: Buffer, base_offset: int, offsets: Int64Array, at: int, parts: int, data: bytearray, ranges: Int64Array, /
) -> int: ...

# These two take exactly one small, uncompressed data batch with create times, and return None for any other batch or an
# invalid one. The first validates the CRC and the header, and returns the fields of `BatchHeader`. The second validates
# the records, and returns their minimum and maximum timestamp.
def check_header(batch: Buffer, /) -> tuple[int, ...] | None: ...
def bound_times(batch: Buffer, /) -> tuple[int, int] | None: ...

# Do both in one call. With `needs_keys`, also return None if a record has no key.
def check_batch(batch: Buffer, needs_keys: bool, /) -> tuple[tuple[int, ...], int, int] | None: ...

# Return the columns of `RecordPositions` for `try_locate_plain`, or None.
def scan_plain(batches: Buffer, /) -> bytearray | None: ...

# `OffsetIndex.read_tail` on the columns of the index.
def read_tail(
    last_offsets: array[int],
    segments: array[int],
    positions: array[int],
    lengths: array[int],
    offset: int,
    bytes_max: int,
    read: Callable[[int, int, int], memoryview],
    /,
) -> memoryview | None: ...

# Fill the empty `topics` with the partitions of `count` distinct, ordinary topics, and return their end, or None.
def slice_topics(data: bytes, position: int, count: int, stride: int, topics: dict[bytes, bytes], /) -> int | None: ...

# Decode a Produce request into the given message types, and return it with its end position. Return None if it is
# invalid, or has tagged fields, null records or very many partitions.
def decode_produce(
    frame: memoryview,
    position: int,
    version: int,
    request_type: Callable[..., _Request],
    topic_type: Callable[..., object],
    partition_type: Callable[..., object],
    /,
) -> tuple[_Request, int] | None: ...

# Encode a Produce response. Return None if it is invalid or large, or has error details or leader hints.
def encode_produce(response: object, version: int, /) -> bytes | None: ...

# Encode records without headers for a batch with this base offset and timestamp. All lists must have the same length.
def encode(
    base_offset: int,
    base_timestamp_ms: int,
    offsets: list[int],
    timestamps: list[int],
    keys: list[bytes | None],
    values: list[bytes | None],
    /,
) -> bytes: ...

# Encode valid records again with other timestamps, as deltas from `timestamps[0]`. Unless `header_name` is empty, a
# record whose timestamp changes gets its old one in a header of that name, if it has none. Return None if the records
# are invalid or the result would exceed `bytes_max`.
def retime(
    payload: Buffer, base_timestamp_ms: int, timestamps: Int64Array, header_name: bytes, bytes_max: int, /
) -> bytes | None: ...

# Prepare an opaque, immutable plan for `extract`. `nodes` are `store.decoding.path_tree.PathNode`. Each field has its
# type, its node, the node of its flat name (or its node again), the timestamp cells per second, and the power of ten by
# which a timestamp's number is multiplied (or -1 if it has no unit). Optionally, its node with Connect's envelope
# toggled and the node of the envelope's schema follow. `markers` are `store.decoding.markers.MARKERS`.
def plan_fields(
    nodes: tuple[tuple[str, int, int, int, int, int], ...],
    fields: tuple[tuple[str | int, ...], ...],
    markers: tuple[str, ...],
    /,
) -> object: ...

# Decode fields from JSON values into `cells`, which has one row per field. A value is payload[start:end], or null if
# start is -1. `codes` has a mapping that assigns codes for each string or `json` field. A double is stored as its bits,
# a string as its code, a null as 0, and other types as integers. Return each field's (null mask, mistyped mask, drop
# codes, readings), which are None if no row is set, and the number of values that are not JSON. With `binary`, which
# is `store.decoding.compiled_plans.BinaryRows`, the values are Avro or Protobuf.
def extract(
    plan: object,
    payload: Buffer,
    starts: Int64Array | array[int],
    ends: Int64Array | array[int],
    codes: tuple[Sequence[str] | None, ...],
    cells: Int64Array | array[int],
    binary: tuple[object, ...] | None = None,
    /,
) -> tuple[list[tuple[bytearray | None, bytearray | None, bytearray | None, bytearray | None]], int]: ...

# Prepare an opaque plan for the Avro or Protobuf records of one root, which follows `head_bytes` and any message
# indexes. `types` are `store.decoding.wire_types.WireType`, and `encode` turns an object into JSON.
def plan_binary(
    is_avro: bool,
    head_bytes: int,
    has_indexes: bool,
    types: tuple[tuple[object, ...], ...],
    fields: tuple[tuple[object, ...], ...],
    encode: object,
    /,
) -> object: ...

# Decode whole records into plain objects, with None for a declined one. `finish` converts the unusual scalars.
def read_documents(
    payload: Buffer, starts: Int64Array, ends: Int64Array, binary: tuple[object, ...], finish: object, /
) -> list[dict[str, object] | None]: ...

# Write the CRC-32 of each row's key followed by its value to `crcs` (uint32[n]). A null (start -1) has no bytes.
def row_crcs(
    keys: Buffer,
    key_starts: Int64Array,
    key_ends: Int64Array,
    values: Buffer,
    value_starts: Int64Array,
    value_ends: Int64Array,
    crcs: NDArray[np.uint32],
    /,
) -> None: ...

# See `store.runs.predicate_masks.fill_masks_in_python`. Return None if a column is not a contiguous, aligned array of
# the expected size.
def fill_masks(
    nodes: list[tuple[NodeKind, int]],
    operands: list[Operand],
    timestamps: list[Int64Array],
    first_ms: int,
    last_ms: int,
    joined: NDArray[np.bool_],
    /,
) -> list[tuple[int, int]] | None: ...

# Mix each row's signed integer, which has `width` bytes (2, 4 or 8), into its state.
def mix(states: NDArray[np.uint64], numbers: NDArray[np.generic], width: int, /) -> None: ...

# Write the results of `TickTable.classify` to `ticks` and `is_late`. `cuts` has `width` offsets for each watermark. The
# first watermark and its cuts are those of the tick before the table.
def classify(
    watermarks: Int64Array,
    cuts: Int64Array,
    width: int,
    timestamps: Int64Array,
    partitions: NDArray[np.int32],
    offsets: Int64Array,
    ticks: Int64Array,
    is_late: NDArray[np.bool_],
    /,
) -> None: ...

# Sum doubles by a tree of two-sums, and return the rounded sum and the sum of all rounding errors.
def sum_tree(values: NDArray[np.float64], /) -> tuple[float, float]: ...

# Concatenate the byte ranges data[start:end], skipping nulls (start -1).
def join(data: Buffer, starts: Int64Array, ends: Int64Array, /) -> bytes: ...

# Copy each byte range data[start:end] into a list, with None for a null (start -1).
def split(data: Buffer, starts: Int64Array, ends: Int64Array, /) -> list[bytes | None]: ...

# Digest the records in data[start:stop]. `store.records.digests` has the layouts. Return None if the range or a record
# is malformed. The GIL is released for large ranges, or with `reads_lines` after each MiB.
def digest_records(
    data: Buffer, start: int, stop: int, record_count: int, base_timestamp_ms: int, key: bytes, reads_lines: bool, /
) -> bytes | None: ...

# Return a `store.records.digests.Search`, which keeps the tables' slots alive.
def make_search(lookups: tuple[tuple[memoryview, int], ...], /) -> Callable[[bytes, int, int], bytes]: ...

# Return the number of slots that were free. Raises ValueError if a position or the table is too small for a record.
def add_digests(slots: memoryview, digests: bytes, copies: bytes, base_position: int, /) -> int: ...

# Format rows in a `RowStyle`. `gateway.http.text_rows` describes the columns. Return None if the text would exceed
# `bytes_max`, or the numbers of the columns that have a value which only Python formats. The GIL is released
# unless there are few values and `bytes_max` is at most 1 MiB.
def format_rows(
    columns: tuple[tuple[object, ...], ...], row_count: int, style: int, bytes_max: int, /
) -> bytes | list[int] | None: ...

# Encode rows as PostgreSQL's DataRow messages. A column is its type's OID, whether it has the binary format, and then
# the items of a `gateway.kernel_columns.KernelColumn`. The result and the GIL are as for `format_rows`.
def encode_data_rows(
    columns: tuple[tuple[object, ...], ...], row_count: int, bytes_max: int, /
) -> bytes | list[int] | None: ...

# Find up to `count_max` entries of line protocol. Return the columns of `store.decoding.line_protocol.Entries` as rows
# of int64, the position after them, and the number of line breaks up to there.
def find_points(
    content: Buffer, start: int, count_max: int, is_file: bool, is_complete: bool, /
) -> tuple[bytes, int, int]: ...

# Convert the first point of each value to JSON, and copy other values. Return the buffer to which `json_starts` and
# `json_ends` refer, and the (row, code, text end) triples of int64 and the texts of a `MemberTable`. Both are empty
# without `codes`, which assigns a code to each column.
def convert_points(
    data: Buffer,
    starts: Int64Array,
    ends: Int64Array,
    is_file: bool,
    codes: Mapping[bytes, int] | None,
    json_starts: Int64Array,
    json_ends: Int64Array,
    statuses: NDArray[np.uint8],
    /,
) -> tuple[bytes, bytes, bytes]: ...

# Implement `store.encoding.point_identities.sort_series`.
def sort_series(series: bytes, /) -> bytes: ...

# Concatenate the byte ranges, each followed by a space and its time, and write where each ends to `new_ends`.
def append_times(
    data: Buffer, starts: Int64Array, ends: Int64Array, times: Int64Array, new_ends: Int64Array, /
) -> bytes: ...

# `store.model.dictionaries` describes these four. The arrays in the results are offsets (int32) and hashes (int64).
class StringTable: ...

def expand_strings(
    strings: Sequence[str], codes: NDArray[np.generic] | None, is_null: NDArray[np.bool_] | None, /
) -> tuple[bytearray, bytes]: ...
def measure_texts(
    strings: Sequence[str], codes: NDArray[np.generic] | None, is_null: NDArray[np.bool_] | None, /
) -> int: ...
def hash_strings(strings: Sequence[str], codes: NDArray[np.generic], is_null: None, /) -> bytearray: ...

# Write to `rows`, in descending order, the last selected row of each key in [start, end) unless `slots` has a later
# time for it. `slots` is a hash table of 3 * (2^bits + 1) words that may take `room` more keys, and `stamp` is positive
# and new for each block. Return the number of rows, or -1 if the room does not suffice, and the remaining room.
# The search ends early once it has found `keys_max` rows.
def newest_rows(
    times: Int64Array,
    keys: NDArray[np.generic],
    is_wide: bool,
    is_null: NDArray[np.bool_] | None,
    mask: NDArray[np.bool_] | None,
    start: int,
    end: int,
    slots: Int64Array,
    bits: int,
    seed: int,
    stamp: int,
    room: int,
    rows: Int64Array,
    keys_max: int = ...,
    /,
) -> tuple[int, int]: ...

# Store each row's event for its group in a `LatestEvents.table`, unless that has a later one. Return the number of
# events stored, and the number of groups that had none.
def keep_latest(
    table: Int64Array,
    groups: Int64Array,
    rows: Int64Array,
    times: Int64Array,
    partitions: NDArray[np.int32],
    offsets: Int64Array,
    block_number: int,
    /,
) -> tuple[int, int]: ...

# Return the least of `limit_ms` and the timestamps of these groups in a `LatestEvents.table`.
def find_oldest(table: Int64Array, groups: Int64Array, limit_ms: int, /) -> int: ...

# Fill the outputs with the first rows of the merged parts, which are `store.model.merged_rows.MergeInput`.
def merge_rows(
    parts: tuple[tuple[Int64Array | None, int, int, tuple[NDArray[np.generic] | int, ...]], ...],
    descending: bool,
    outputs: tuple[NDArray[np.generic], ...],
    /,
) -> None: ...

# List the pages of a column chunk at file position `start`, each with the fields of
# `store.runs.parquet_pages.DataPage`. Return None if a page is invalid or unsupported.
def pages(chunk: Buffer, start: int, /) -> list[tuple[int, int, int, int, int, int, int | None]] | None: ...

# Fold a `store.aggregation.fold.FoldInput` from row `row` of block `block` on. `index` is from `GroupIndex`.
# Each attribute has whether it is a double, and its state or None for each `Accumulator`. `columns` are the group
# columns and then the attributes, each with its values, null masks and code translations by block. Return the number of
# groups, the block and row at which to continue after making room, and the ties between first or last values.
def fold_groups(
    index: tuple[Int64Array, NDArray[np.int32], int, int, int],
    counts: Int64Array,
    attributes: tuple[tuple[bool, tuple[Int64Array | None, ...]], ...],
    first_and_last_ms: tuple[int, int],
    every_and_origin_ms: tuple[int, int],
    window_starts: Int64Array | None,
    timestamps: tuple[Int64Array, ...],
    masks: tuple[NDArray[np.bool_] | None, ...],
    numbers: tuple[NDArray[np.int32] | None, ...],
    columns: tuple[tuple[tuple[NDArray[np.generic] | None, ...], ...], ...],
    first_serial: int,
    block: int,
    row: int,
    /,
) -> tuple[int, int, int, bytes]: ...

# Write the group number of each key until the index is full. Return the number of groups and of keys done.
def number_groups(
    index: tuple[Int64Array, NDArray[np.int32], int, int, int], keys: Int64Array, numbers: Int64Array, /
) -> tuple[int, int]: ...

# Fill `values` from a list of data pages, as `pages` describes them, with 0 for nulls. Codes become `table[code]`, in
# the table's type. Other pages become 64-bit numbers, so they do not match a table of int32. `is_null` is None for a
# required column. Return the number of nulls, or -1 if the data does not match.
def decode_pages(
    plain: Buffer,
    pages: Sequence[tuple[int, int, int, int, int, int, int | None]],
    table: NDArray[np.int32] | Int64Array | None,
    has_microseconds: bool,
    values: NDArray[np.generic],
    is_null: NDArray[np.bool_] | None,
    /,
) -> int: ...

# Locate exactly `len(starts)` PLAIN byte arrays, or return False if `plain` does not consist of that many.
def plain_spans(plain: Buffer, starts: Int64Array, ends: Int64Array, /) -> bool: ...

# Write a row of `store.model.segment_sums` for each segment of an int64 or float64 array. An empty or out-of-bounds
# segment raises ValueError.
def sum_up(
    values: NDArray[np.generic], is_double: bool, starts: NDArray[np.intp], sums: NDArray[np.void], /
) -> None: ...

# Return the row of `sum_up` for an entire array, which must not be empty.
def sum_column(values: NDArray[np.generic], is_double: bool, /) -> tuple[float, float, float, float, float]: ...

# Merge rows of `store.index.leaves.row_dtype`. Return the count, the first and the last row with values, and the fields
# from `sum` to `greatest`, or None if no row has values.
def sum_leaves(
    rows: NDArray[np.void], is_double: bool, /
) -> tuple[int, int, int, tuple[float, float, float, float, float]] | None: ...

# Return a byte of 1 for each range that contains a non-empty text, and 0 for the others.
def find_text(data: Buffer, starts: Int64Array, ends: Int64Array, text: bytes, /) -> bytes: ...
