"""Builds Kafka record batches from records inserted through this node's own APIs, by row or in bulk by column."""

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate
from operator import itemgetter, length_hint
from typing import Final, TypeVar, overload

import numpy as np

from store.encoding.compression import Compression
from store.model.blocks import Int64Array
from store.model.events import Record
from store.records import batches

from ..errors import InvalidRecordError

# Upper bounds for the varints (lengths, deltas and counts) of a record and of a header.
RECORD_OVERHEAD_BYTES: Final = 32
HEADER_OVERHEAD_BYTES: Final = 10

T = TypeVar("T")
Headers = Sequence[tuple[str, bytes | None]]
Rows = Sequence[int]


@dataclass(frozen=True, slots=True)
class NewRecord:
    """A record to store. If `timestamp_ms` is None, the node's clock is used.

    If `partition` is None, the key selects it, or round-robin if there is no key.
    """

    value: bytes | None
    key: bytes | None = None
    timestamp_ms: int | None = None
    partition: int | None = None
    headers: Headers = ()


@dataclass(frozen=True, slots=True)
class RecordColumns(Sequence[NewRecord]):
    """Records in columnar form, without headers or explicit partitions.

    If `keys` is None they have no keys, and if `timestamps` is None the node's clock is used. `sizes` has the
    bytes of each key and value together, if the caller knows them. `has_point_times` guarantees that each value is one
    valid point of line protocol whose time in nanoseconds gives the record's timestamp.
    """

    values: list[bytes | None]
    keys: list[bytes | None] | None = None
    timestamps: list[int] | None = None
    sizes: Int64Array | None = field(default=None, compare=False)
    has_point_times: bool = False

    def __len__(self) -> int:
        return len(self.values)

    @overload
    def __getitem__(self, row: int) -> NewRecord: ...
    @overload
    def __getitem__(self, row: slice) -> "RecordColumns": ...
    def __getitem__(self, row: int | slice) -> "NewRecord | RecordColumns":
        keys, timestamps = self.keys, self.timestamps
        if isinstance(row, slice):
            return RecordColumns(
                self.values[row], None if keys is None else keys[row], None if timestamps is None else timestamps[row]
            )
        key, timestamp_ms = None if keys is None else keys[row], None if timestamps is None else timestamps[row]
        return NewRecord(self.values[row], key, timestamp_ms)


@dataclass(frozen=True, slots=True)
class BuiltBatch:
    """An encoded batch for one partition. `rows` are the indexes of its records in the caller's input."""

    partition: int
    rows: Rows
    content: memoryview
    has_point_times: bool = False


@dataclass(frozen=True, slots=True)
class BuiltBatches:
    """The batches built from a list of records. `rejected` has the rows that Kafka's format cannot represent."""

    partitions: Sequence[int]
    batches: Sequence[BuiltBatch]
    rejected: Sequence[tuple[int, Exception]]


BuildBatch = Callable[[Rows], bytes]


def build_batches(
    records: Sequence[NewRecord], rows_by_partition: dict[int, Rows], now_ms: int, bytes_max: int
) -> BuiltBatches:
    """Encode each partition's rows as batches of at most `bytes_max`. A larger record gets a batch of its own."""
    sizes = compute_size_bounds(records)
    build = (
        _make_column_builder(records, now_ms)
        if isinstance(records, RecordColumns)
        else _make_row_builder(records, now_ms)
    )
    has_point_times = isinstance(records, RecordColumns) and records.has_point_times
    found: list[BuiltBatch] = []
    rejected: list[tuple[int, Exception]] = []
    for partition, rows in rows_by_partition.items():
        for part in _split_rows(rows, sizes, bytes_max - batches.HEADER_BYTES):
            try:
                found.append(BuiltBatch(partition, part, memoryview(bytearray(build(part))), has_point_times))
            except (ValueError, OverflowError, struct.error) as error:
                rejection = InvalidRecordError(f"Cannot encode a record in Kafka's batch format: {error}")
                rejected.extend((row, rejection) for row in part)
    return BuiltBatches(list(rows_by_partition), found, rejected)


def stamp_batches(built: BuiltBatches, producer: batches.Producer) -> BuiltBatches:
    """Give all batches the same producer, epoch and first sequence, so each must belong to a different partition."""
    stamped: list[BuiltBatch] = []
    for batch in built.batches:
        content = bytearray(batch.content)
        batches.stamp_producer(content, batches.read_header(content), producer)
        stamped.append(replace(batch, content=memoryview(content)))
    return replace(built, batches=stamped)


def try_build_lone_batch(record: NewRecord, now_ms: int, bytes_max: int) -> memoryview | None:
    """Encode a batch of one record, or return None if the record is larger or cannot be encoded."""
    if _size_bound(record) > bytes_max:
        return None
    try:
        return memoryview(bytearray(batches.encode_batch([_to_record(record, 0, now_ms)], base_offset=0)))
    except ValueError, OverflowError, struct.error:
        return None


def compute_size_bounds(records: Sequence[NewRecord]) -> list[int]:
    """Return an upper bound for each record's size in a batch."""
    return _compute_column_bounds(records) if isinstance(records, RecordColumns) else list(map(_size_bound, records))


def _split_rows(rows: Rows, sizes: Sequence[int], bytes_max: int) -> Iterator[Rows]:
    """Split rows into consecutive groups whose sizes total at most `bytes_max`, with at least one row in each."""
    if len(rows) == len(sizes) > 0 and sum(sizes) <= bytes_max:
        yield rows
        return
    ends, first = list(accumulate(map(sizes.__getitem__, rows))), 0
    while first < len(rows):
        before = ends[first - 1] if first else 0
        end = max(first + 1, bisect_right(ends, before + bytes_max))
        yield rows[first:end]
        first = end


def _make_row_builder(records: Sequence[NewRecord], now_ms: int) -> BuildBatch:
    def build(rows: Rows) -> bytes:
        return batches.encode_batch(
            [_to_record(records[row], position, now_ms) for position, row in enumerate(rows)], base_offset=0
        )

    return build


def _make_column_builder(records: RecordColumns, now_ms: int) -> BuildBatch:
    values, keys, timestamps = records.values, records.keys, records.timestamps

    def build(rows: Rows) -> bytes:
        count = len(rows)
        return batches.build_plain(
            [now_ms] * count if timestamps is None else _select_rows(timestamps, rows),
            [None] * count if keys is None else _select_rows(keys, rows),
            _select_rows(values, rows),
            Compression.NONE,
        )

    return build


def _select_rows(column: list[T], rows: Rows) -> list[T]:
    if isinstance(rows, range):
        return column[rows.start : rows.stop : rows.step]
    return list(itemgetter(*rows)(column)) if len(rows) > 1 else [column[row] for row in rows]


def _compute_column_bounds(records: RecordColumns) -> list[int]:
    sizes = measure_sizes(records.values, records.keys) if records.sizes is None else records.sizes
    return (sizes + RECORD_OVERHEAD_BYTES).tolist()


def measure_sizes(values: Sequence[bytes | None], keys: Sequence[bytes | None] | None) -> Int64Array:
    """Return the bytes of each key and value together."""
    sizes = _measure_lengths(values)
    return sizes if keys is None else sizes + _measure_lengths(keys)


def _measure_lengths(column: Sequence[bytes | None]) -> Int64Array:
    """Return the length of each cell, which is 0 for None."""
    return np.fromiter(map(length_hint, column), np.int64, len(column))


def _size_bound(record: NewRecord) -> int:
    headers = sum(HEADER_OVERHEAD_BYTES + 4 * len(name) + len(value or b"") for name, value in record.headers)
    return RECORD_OVERHEAD_BYTES + len(record.key or b"") + len(record.value or b"") + headers


def _to_record(record: NewRecord, offset: int, now_ms: int) -> Record:
    timestamp_ms = now_ms if record.timestamp_ms is None else record.timestamp_ms
    return Record(offset, timestamp_ms, record.key, record.value, record.headers)
