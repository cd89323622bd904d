"""Reads the records of one delivery from the partition's leader, as a read_committed consumer does."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

import numpy as np

from store.decoding.schema_cache import SchemaId
from store.errors import BatchError
from store.records.aborted_transactions import AbortedRanges
from store.records.batches import BatchHeader, RecordPositions, locate_records, split_batches
from store.records.tables import RecordTable

from ..api.partitions import FetchResult
from ..errors import MessageTooLargeError, OffsetNotAvailableError
from ..shards.partition import Partition
from .record_codec import RECORDS_MAX, encode_records
from .record_filter import RecordColumns, RecordFilter

# A record counts with this many bytes besides its key, value and headers, so that empty records have a size too.
RECORD_BYTES: Final = 16
FILTERED_READ_BYTES: Final = 512 << 10
# A delivery ends after this many reads, even if the filter has let few records pass.
READS_MAX: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Excerpt:
    """The encoded records that are to be sent for the offsets below `end_offset`.

    `first_offset` is that of the first record. `size_bytes` is their size before compression. `is_last` means that no
    further records were readable.
    """

    end_offset: int
    records: bytes = b""
    record_count: int = 0
    first_offset: int = 0
    size_bytes: int = 0
    is_last: bool = False


class UnsendableRecordError(Exception):
    """The records below `end_offset` cannot be sent. Unless schemas are missing, `__cause__` is the reason."""

    def __init__(self, message: str, end_offset: int, missing_schemas: Collection[SchemaId] = ()) -> None:
        super().__init__(message)
        self.end_offset = end_offset
        self.missing_schemas = missing_schemas


async def read_excerpt(
    partition: Partition, offset: int, bytes_max: int, record_filter: RecordFilter | None
) -> Excerpt:
    """Read from an offset below the last stable one. The result covers at least one offset.

    Raises: UnsendableRecordError, and the errors of a fetch.
    """
    builder = _ExcerptBuilder(partition.index, offset, bytes_max, record_filter)
    stable_offset = partition.last_stable_offset
    for _ in range(READS_MAX):
        reached = builder.offset
        fetched = partition.read(reached, builder.read_bytes)
        fetched = fetched if isinstance(fetched, FetchResult) else await fetched
        await partition.shard.run_blocking(partial(builder.add, fetched))
        if builder.is_full or builder.offset >= stable_offset or builder.offset == reached:
            break
    if builder.offset == offset:
        raise builder.obstacle or OffsetNotAvailableError(f"No batch on this node has offset {offset}.")
    return await partition.shard.run_blocking(partial(builder.build, stable_offset))


class _ExcerptBuilder:
    """Collects records up to a size. All records below `offset` have been collected or left out."""

    def __init__(self, partition: int, offset: int, bytes_max: int, record_filter: RecordFilter | None) -> None:
        self.offset = offset
        self.is_full = False
        self.obstacle: UnsendableRecordError | None = None
        self._partition = partition
        self._bytes_max = bytes_max
        self._filter = record_filter
        self._table = RecordTable[bytes]()
        self._size_bytes = 0

    @property
    def read_bytes(self) -> int:
        return max(1, self._bytes_max - self._size_bytes) if self._filter is None else FILTERED_READ_BYTES

    def add(self, fetched: FetchResult) -> None:
        """Add batches until about `read_bytes` are decompressed, which bounds the memory of one call."""
        aborted, batches = AbortedRanges(fetched.aborted), list[RecordPositions]()
        end_offset, left_bytes, left_count = self.offset, self.read_bytes, RECORDS_MAX
        obstacle: UnsendableRecordError | None = None
        for batch, header in _iter_batches(fetched):
            is_aborted = header.is_transactional and aborted.is_aborted(header.producer_id, header.base_offset)
            if header.record_count and not header.is_control and not is_aborted and header.last_offset >= end_offset:
                try:
                    batches.append(positions := locate_records(batch, header))
                except BatchError as error:
                    message = f"The batch at offset {header.base_offset} cannot be decoded: {error}"
                    obstacle = UnsendableRecordError(message, header.last_offset + 1)
                    obstacle.__cause__ = error
                    break
                left_bytes, left_count = left_bytes - len(positions.payload), left_count - header.record_count
            end_offset = max(end_offset, header.last_offset + 1)
            if left_bytes <= 0 or left_count <= 0:
                break
        if batches:
            self._add_records(_concat(batches))
        if not self.is_full:
            self.offset, self.obstacle, self.is_full = end_offset, obstacle, obstacle is not None

    def _add_records(self, records: RecordColumns) -> None:
        records = records.take(slice(int(records.offsets.searchsorted(self.offset)), None))
        if self._filter is not None and len(records.offsets):
            is_selected, missing = self._filter.select(records, self._partition)
            if missing:
                self.offset, self.is_full = int(records.offsets[len(is_selected)]), True
                message = f"The filter cannot read the record at offset {self.offset}"
                self.obstacle = UnsendableRecordError(message, self.offset + 1, missing)
            records = records.take(np.flatnonzero(is_selected))
        keys, values, headers = (one.ends - one.starts for one in records[2:])
        sizes = self._size_bytes + np.cumsum(keys + values + headers + RECORD_BYTES)
        count = min(int(sizes.searchsorted(self._bytes_max, "right")), RECORDS_MAX - len(self._table))
        if (count := min(len(sizes), max(count, 0 if len(self._table) else 1))) < len(sizes):
            self.offset, self.is_full = int(records.offsets[count]), True
        if count:
            taken, self._size_bytes = records.take(slice(count)), int(sizes[count - 1])
            self._table.extend(
                RecordTable(
                    taken.offsets.tolist(),
                    taken.timestamps.tolist(),
                    taken.keys.to_list(),
                    taken.values.to_list(),
                    [one or b"" for one in taken.headers.to_list()],
                )
            )

    def build(self, stable_offset: int) -> Excerpt:
        table = self._table
        try:
            records = encode_records(table)
        except MessageTooLargeError as error:
            message = f"The record at offset {table.offsets[0]} has {self._size_bytes} bytes. {error}"
            raise UnsendableRecordError(message, table.offsets[0] + 1) from error
        return Excerpt(
            end_offset=self.offset,
            records=records,
            record_count=len(table),
            first_offset=table.offsets[0] if records else self.offset,
            size_bytes=self._size_bytes,
            is_last=self.offset >= stable_offset,
        )


def _iter_batches(fetched: FetchResult) -> Iterator[tuple[memoryview, BatchHeader]]:
    for view in fetched.records:
        for position, header in split_batches(view):
            yield view[position : position + header.length_bytes], header


def _concat(batches: list[RecordPositions]) -> RecordColumns:
    """Join batches into columns that share one buffer."""
    if len(batches) == 1:
        (one,) = batches
        return RecordColumns(one.offsets, one.timestamps, one.key_spans(), one.value_spans(), one.header_spans())
    offsets, timestamps, *bounds = (np.concatenate(column) for column in [*zip(*batches, strict=True)][1:])
    sizes = np.array([len(one.payload) for one in batches])
    shifts = np.repeat(np.cumsum(sizes) - sizes, [len(one.offsets) for one in batches])
    payload = memoryview(b"".join([one.payload for one in batches]))
    shifted = (np.where(column < 0, -1, column + shifts) for column in bounds)
    return _concat([RecordPositions(payload, offsets, timestamps, *shifted)])
