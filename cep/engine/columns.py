"""Decodes the record batches of one partition into columns, a whole batch at a time for speed."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, cast

import numpy as np
import orjson

from store.decoding.lenient_json import drop_if_unencodable, is_too_deep, strip_prefix, try_parse_object
from store.decoding.line_protocol import convert_points
from store.model.byte_spans import Spans
from store.model.events import Record
from store.records.batches import (
    BatchHeader,
    Buffer,
    RecordPositions,
    check_crc,
    encode_batch,
    locate_records,
    read_header,
)

from ..model.events import Attributes

LATE_HEADER: Final = "timesplit.late"
_LATE: Final = LATE_HEADER.encode()
_BRACE, _COMMA, _END = b"{,]"


class Columns:
    """The records of one partition. `late` has the indexes of records with the `timesplit.late` header.

    `attributes` is None until an `InputDecoder` sets it.
    """

    __slots__ = ("_batches", "attributes", "keys", "late", "offsets", "partition", "timestamps")

    def __init__(self, partition: int) -> None:
        self.partition = partition
        self.offsets: list[int] = []
        self.timestamps: list[int] = []
        self.keys: list[bytes | None] = []
        self.attributes: list[Attributes] | None = None
        self.late: set[int] = set()
        self._batches: list[RecordPositions] = []

    @staticmethod
    def of(partition: int, records: Sequence[Record]) -> "Columns":
        """Build the columns of records that are not in a batch."""
        columns = Columns(partition)
        if records:
            numbered = [Record(row, 0, one.key, one.value, one.headers) for row, one in enumerate(records)]
            batch = encode_batch(numbered, base_offset=0)
            columns.add(batch, read_header(batch), 0)
            columns.offsets = [one.offset for one in records]
            columns.timestamps = [one.timestamp_ms for one in records]
        return columns

    def __len__(self) -> int:
        return len(self.offsets)

    def add(self, batch: Buffer, header: BatchHeader, from_offset: int) -> None:
        """Append the records of a batch, starting at `from_offset`. Raises BatchError."""
        check_crc(batch, header)
        if not header.record_count:
            return
        records = locate_records(batch, header)
        if skipped := int(records.offsets.searchsorted(from_offset)):
            records = RecordPositions(records.payload, *(column[skipped:] for column in records[1:]))
        if not len(records.offsets):
            return
        if _LATE in bytes(records.payload):
            first, rows = len(self), range(len(records.offsets))
            self.late |= {first + row for row in rows if any(name == LATE_HEADER for name, _ in records.headers(row))}
        self.offsets += records.offsets.tolist()
        self.timestamps += records.timestamps.tolist()
        has_keys = bool((records.key_starts >= 0).any())
        self.keys += records.keys() if has_keys else [None] * len(records.offsets)
        self._batches.append(records)

    def extend(self, other: "Columns") -> None:
        """Append the records of `other`, which must follow these in the partition."""
        first = len(self)
        self.late |= {first + index for index in other.late}
        self.offsets += other.offsets
        self.timestamps += other.timestamps
        self.keys += other.keys
        self._batches += other._batches  # noqa: SLF001 - the same class

    @property
    def value_spans(self) -> list[Spans]:
        return [batch.value_spans() for batch in self._batches]

    @property
    def key_spans(self) -> list[Spans]:
        return [batch.key_spans() for batch in self._batches]

    @property
    def header_spans(self) -> list[Spans]:
        return [batch.header_spans() for batch in self._batches]

    def parse_values(self, *, reads_lines: bool = False) -> list[Attributes]:
        """Return the top-level members of each record's JSON value or point. Any other value has none."""
        members: list[Attributes] = []
        for batch in self._batches:
            members += (
                _decode_values(convert_points(batch.value_spans()).values.to_list())
                if reads_lines
                else _decode_batch(batch)
            )
        return members

    def iter_records(self, indexes: Iterable[int]) -> Iterator[tuple[int, Record]]:
        """Yield the records at these increasing indexes, each with its index."""
        batches = iter(self._batches)
        first, end, batch, values = 0, 0, None, []
        for index in indexes:
            while index >= end or batch is None:
                batch = next(batches)
                first, end, values = end, end + len(batch.offsets), []
            values = values or batch.values()
            row = index - first
            yield (
                index,
                Record(self.offsets[index], self.timestamps[index], self.keys[index], values[row], batch.headers(row)),
            )


def decode_attributes(value: bytes | None) -> Attributes:
    """Decode a record value into attributes: the top-level keys of a JSON object.

    As in the store, any other value has no attributes, so that all of them read as null.
    """
    try:
        decoded: object = orjson.loads(value or b"")
    except orjson.JSONDecodeError:
        return _decode_leniently(value or b"")
    return cast("Attributes", decoded) if isinstance(decoded, dict) else {}


def _decode_batch(records: RecordPositions) -> list[Attributes]:
    """Decode the attributes of every record in a batch."""
    if (decoded := _try_decode_as_array(records)) is not None:
        return decoded
    return _decode_values(records.values())


def _decode_values(values: Sequence[bytes | None]) -> list[Attributes]:
    try:
        attributes = cast("list[Attributes]", list(map(orjson.loads, cast("Sequence[bytes]", values))))
    except orjson.JSONDecodeError:
        return [decode_attributes(value) for value in values]
    return attributes if _are_objects(attributes) else [one if isinstance(one, dict) else {} for one in attributes]


def _try_decode_as_array(records: RecordPositions) -> list[Attributes] | None:
    """Decode all values of a batch as one JSON array, which halves the cost. Return None unless all are flat objects.

    Each value must start with its only opening brace. If the array then has exactly one object per record, these are
    the records' values, because an object that extended into the next value would contain a second brace.
    """
    starts, ends, count = records.value_starts, records.value_ends, len(records.offsets)
    payload = np.frombuffer(records.payload, np.uint8)
    if starts.min() < 0 or not (payload[starts] == _BRACE).all():
        return None
    # The byte after each value becomes a comma.
    text = bytearray(b"[") + Spans(records.payload, starts, ends + 1).to_bytes()
    if text.count(_BRACE) != count:
        return None
    array = np.frombuffer(text, np.uint8)
    array[np.cumsum(ends + 1 - starts)] = _COMMA
    array[-1] = _END
    try:
        attributes: Any = orjson.loads(text)
    except orjson.JSONDecodeError:
        return None
    return attributes if len(attributes) == count and _are_objects(attributes) else None


def _are_objects(values: Sequence[object]) -> bool:
    return {*map(type, values)} == {dict}


def _decode_leniently(value: bytes) -> Attributes:
    """Decode a value that is not strictly valid JSON. A member that cannot be decoded becomes null."""
    value = strip_prefix(value)
    members = None if is_too_deep(value) else try_parse_object(value)
    return cast("Mapping[str, Any]", {name: drop_if_unencodable(member) for name, member in (members or {}).items()})
