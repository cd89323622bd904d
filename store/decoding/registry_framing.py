"""Confluent's wire formats, which say with which registry schema a value or key was written.

    prefix:  0x00, schema id (4 bytes), [message indexes], payload
    header:  0x01, schema GUID (16 bytes), [message indexes]    or    0x00, schema id (4 bytes), [message indexes]

Only Protobuf has message indexes. The header is `__value_schema_id` or `__key_schema_id`, and the value or key is then
only the payload. As in Confluent's deserializers, a header wins over a prefix, because a payload may start with zero.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

import numpy as np

from ..errors import DamagedValueError, LongCheckError, MissingSchemaError, UnreadableSchemaError
from ..model.blocks import BoolArray, Column, Int64Array
from ..model.byte_spans import Spans
from ..model.field_paths import RecordPart
from .lenient_json import REGISTRY_PREFIX_BYTES
from .outlines import WHOLE_VALUE, SchemaOutline
from .schema_cache import SchemaCache, SchemaId, SchemaKind, ValueReader
from .selection import Target

# The number of missing schema ids that are tracked at a time, because a producer can send any id. A collection
# of this size may be incomplete, so any schema may have been missing.
MISSING_SCHEMAS_MAX: Final = 1_000
SCHEMA_ID_HEADERS: Final[Mapping[RecordPart, str]] = {
    RecordPart.VALUE: "__value_schema_id",
    RecordPart.KEY: "__key_schema_id",
}
TOO_SLOW: Final = "These Avro or Protobuf records are too slow to decode in a quick check."

# A length that is JSON whitespace is at most 32. This leaves room for a prefix and other such bytes.
LOOKALIKE_BYTES_MAX: Final = 64

_GUID_END: Final = 17
# After this many passes over the rows, each of which finds those of one root, the rest is grouped row by row.
_PASSES_MAX: Final = 32
_JSON_SPACE: Final = b" \t\r\n"
_IS_SPACE: Final = np.array([one in _JSON_SPACE for one in range(256)])
_MAY_START_JSON: Final = np.array([one in _JSON_SPACE + b"{[\xef" for one in range(256)])
_MAY_END_JSON: Final = np.array([one in _JSON_SPACE + b"}]" for one in range(256)])


class Frame(NamedTuple):
    """The writer schema of a value or key. `header_rest` follows the id in the header, and is None for a prefix."""

    schema_id: SchemaId
    header_rest: bytes | None = None

    def is_binary(self, schemas: SchemaCache) -> bool:
        """Return whether the schema is known to be Avro or Protobuf."""
        return schemas.kinds.get(self.schema_id, SchemaKind.JSON) is not SchemaKind.JSON

    def read(self, reader: ValueReader, data: bytes) -> object:
        """Decode a value or key into a selected document. Raises DamagedValueError."""
        if self.header_rest is None:
            return reader.read(data, REGISTRY_PREFIX_BYTES)
        return reader.read((self.header_rest or b"\0") + data if reader.has_message_indexes else data, 0)

    def group_by_root(self, reader: ValueReader, data: Spans, rows: Int64Array) -> dict[str, Int64Array]:
        """Group rows by the name of their root, which is empty for damaged ones."""
        outline, start = reader.outline, REGISTRY_PREFIX_BYTES if self.header_rest is None else 0
        if self.header_rest is not None and reader.has_message_indexes:
            name, end = _find_root(outline, indexes := self.header_rest or b"\0", 0)
            if end != WHOLE_VALUE:
                return {name: rows}
            names = np.array(
                [_find_root(outline, indexes + (one or b""), 0)[0] for one in take_spans(data, rows).to_list()]
            )
            return {str(one): rows[names == one] for one in np.unique(names)}
        if len(outline.roots) <= 1 and not reader.has_message_indexes:
            return {next(iter(outline.roots), ""): rows}
        groups: defaultdict[str, list[Int64Array]] = defaultdict(list)
        passes_left, buffer = _PASSES_MAX, np.frombuffer(data.data, np.uint8)
        while len(rows):
            first = bytes(data.data[data.starts[rows[0]] : data.ends[rows[0]]])
            name, end = _find_root(outline, first, start)
            is_shared = name and end != WHOLE_VALUE
            if is_shared and not groups and have_head(take_spans(data, rows), first[:end], len(rows)):
                return {name: rows}
            same, others = rows[:1], rows[1:]
            if is_shared and passes_left and len(others):
                starts, passes_left = data.starts[rows], passes_left - 1
                is_same = data.ends[rows] - starts >= end
                for at in range(start, end):
                    is_same &= buffer.take(starts + at, mode="clip") == first[at]
                same, others = rows[is_same], rows[~is_same]
            groups[name].append(same)
            rows = others
        return {name: one[0] if len(one) == 1 else np.sort(np.concatenate(one)) for name, one in groups.items()}

    def try_reader(
        self, schemas: SchemaCache, targets: tuple[Target, ...], *, is_brief: bool = False
    ) -> ValueReader | None:
        """Return a reader, or None if the schema is JSON.

        Raises MissingSchemaError if the schema is unknown or unusable, and LongCheckError if `is_brief` is set and the
        reader is not in memory.
        """
        if (kind := schemas.kinds.get(self.schema_id)) is None:
            raise MissingSchemaError(self.schema_id)
        if kind is SchemaKind.JSON:
            return None
        if is_brief:
            if (reader := schemas.get_compiled_reader(self.schema_id, targets)) is None:
                raise LongCheckError(TOO_SLOW)
            return reader
        try:
            return schemas.reader(self.schema_id, targets)
        except UnreadableSchemaError as error:
            if schemas.can_read(self.schema_id):
                # Only these targets fail. Reporting the schema as missing would rebuild the index without end.
                return None
            raise MissingSchemaError(self.schema_id) from error


class RegistryRows(NamedTuple):
    """The rows that have a schema registry prefix, and their schema ids."""

    rows: Int64Array
    schema_ids: Int64Array


def find_frame(data: bytes, header: bytes | None) -> Frame | None:
    """Return the frame of one value or key, given the value of its schema id header."""
    if header is not None and (frame := parse_header(header)) is not None:
        return frame
    has_prefix = data.startswith(b"\0") and len(data) > REGISTRY_PREFIX_BYTES
    return Frame(int.from_bytes(data[1:REGISTRY_PREFIX_BYTES], "big")) if has_prefix else None


def is_json_lookalike(data: bytes) -> bool:
    """Return whether data, if it has a frame, may be an Avro or Protobuf string that contains JSON.

    The length of such a string passes for whitespace, so only the schema says how to read it.
    """
    if len(data) > LOOKALIKE_BYTES_MAX:
        return False
    has_prefix = data.startswith(b"\0")
    payload = data[REGISTRY_PREFIX_BYTES:] if has_prefix else data
    blanks = payload[: len(payload) - len(payload.lstrip(_JSON_SPACE))]
    # Avro doubles a length. After a prefix, Protobuf starts with message indexes instead.
    ends = (at + 1 + byte // factor for at, byte in enumerate(blanks) for factor in ((2,) if has_prefix else (2, 1)))
    return any(len(payload.rstrip(_JSON_SPACE)) <= end <= len(payload) for end in ends)


def may_be_binary(values: Spans) -> bool:
    """Return False if no value starts with a prefix or whitespace, which is quick to check."""
    data = np.frombuffer(values.data, np.uint8)
    return bool(len(data) and np.count_nonzero(data.take(values.starts, mode="clip") <= _JSON_SPACE[0]))


def find_json_lookalikes(values: Spans) -> list[int]:
    """Return the rows that end as JSON does and pass `is_json_lookalike`."""
    if not may_be_binary(values):
        return []
    data, sizes = np.frombuffer(values.data, np.uint8), values.ends - values.starts
    rows = np.flatnonzero((sizes > 0) & (sizes <= LOOKALIKE_BYTES_MAX))
    starts = values.starts[rows]
    starts[data[starts] == 0] += REGISTRY_PREFIX_BYTES
    firsts = data.take(starts, mode="clip")
    rows = rows[_IS_SPACE[firsts] & _MAY_END_JSON[data[values.ends[rows] - 1]]]
    pieces = zip(rows.tolist(), take_spans(values, rows).to_list(), strict=True)
    return [row for row, piece in pieces if is_json_lookalike(piece or b"")]


def have_head(values: Spans, head: bytes, count: int) -> bool:
    """Return whether all values that are not null or empty start with `head`. `count` is their number."""
    heads = Spans(values.data, values.starts, np.minimum(values.starts + len(head), values.ends))
    return heads.to_bytes() == head * count


def may_be_json(values: Spans) -> BoolArray:
    """Return a mask of the values that start and end as a JSON object or list may."""
    if not len(data := np.frombuffer(values.data, np.uint8)):
        return np.zeros(len(values.starts), np.bool_)
    starts = values.starts + REGISTRY_PREFIX_BYTES * (data.take(values.starts, mode="clip") == 0)
    return _MAY_START_JSON[data.take(starts, mode="clip")] & _MAY_END_JSON[data.take(values.ends - 1, mode="clip")]


def group_by_frame(data: Spans, headers: Spans | None, rows: Int64Array) -> dict[Frame, Int64Array]:
    """Group those of `rows` that have a frame. `headers` are the values of the schema id headers of all rows."""
    groups: dict[Frame, Int64Array] = {}
    if headers is not None:
        rows = rows[data.starts[rows] >= 0]
        others: list[int] = []
        for header, same in _group_equal(rows, take_spans(headers, rows)).items():
            if header is None or (frame := parse_header(header)) is None:
                others += same
            else:
                groups[frame] = np.array(same, np.int64)
        rows = np.array(others, np.int64)
    if (prefixed := find_registry_rows(take_spans(data, rows))) is None:
        return groups
    rows, ids = rows[prefixed.rows], prefixed.schema_ids
    if (ids == ids[0]).all():
        return groups | {Frame(int(ids[0])): rows}
    order = ids.argsort(kind="stable")
    parts = np.split(order, np.flatnonzero(np.diff(ids[order])) + 1)
    return groups | {Frame(int(ids[int(one[0])])): rows[one] for one in sorted(parts, key=lambda one: one[0])}


def find_registry_rows(values: Spans) -> RegistryRows | None:
    """Find the values that have a schema registry prefix. Return None if there are none, which is quick to check."""
    data = np.frombuffer(values.data, np.uint8)
    if not len(data):
        return None
    # For a null, or an empty value at the end, this reads an unrelated byte. The length check below excludes it.
    firsts = data.take(values.starts, mode="clip")
    if np.count_nonzero(firsts) == len(firsts):
        return None
    rows = np.flatnonzero((firsts == 0) & (values.ends - values.starts > REGISTRY_PREFIX_BYTES))
    if not len(rows):
        return None
    ids = np.zeros(len(rows), np.int64)
    for index in range(1, REGISTRY_PREFIX_BYTES):
        ids = ids << 8 | data[values.starts[rows] + index]
    return RegistryRows(rows, ids)


def take_spans(spans: Spans, rows: Int64Array | Sequence[int]) -> Spans:
    indexes = np.asarray(rows, np.int64)
    return Spans(spans.data, spans.starts[indexes], spans.ends[indexes])


def all_null_mask(columns: Mapping[str, Column] | Sequence[Column], count: int) -> BoolArray:
    """Return a mask of the rows in which every column is null."""
    is_all_null = np.ones(count, np.bool_)
    for column in columns.values() if isinstance(columns, Mapping) else columns:
        is_all_null &= False if column.is_null is None else column.is_null
    return is_all_null


def _find_root(outline: SchemaOutline, data: bytes, position: int) -> tuple[str, int]:
    try:
        return outline.find_root(data, position)
    except DamagedValueError:
        return "", position


def _group_equal(rows: Int64Array, pieces: Spans) -> dict[bytes | None, list[int]]:
    groups: defaultdict[bytes | None, list[int]] = defaultdict(list)
    for row, piece in zip(rows.tolist(), pieces.to_list(), strict=True):
        groups[piece].append(row)
    return groups


def parse_header(header: bytes) -> Frame | None:
    if header.startswith(b"\1") and len(header) >= _GUID_END:
        return Frame(str(UUID(bytes=header[1:_GUID_END])), header[_GUID_END:])
    if header.startswith(b"\0") and len(header) >= REGISTRY_PREFIX_BYTES:
        return Frame(int.from_bytes(header[1:REGISTRY_PREFIX_BYTES], "big"), header[REGISTRY_PREFIX_BYTES:])
    return None
