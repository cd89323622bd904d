"""Reads a partition's committed batches by offset on any replica, across all its write splits and packs."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

import numpy as np

from raft.errors import SegmentReleasedError
from store.errors import DamagedIndexError
from store.limits.lru_cache import BytesCache
from store.limits.read_limit import charge_read
from store.model.blocks import Int32Array, Int64Array
from store.model.byte_spans import Spans
from store.model.events import Record
from store.records.batches import (
    BatchHeader,
    RecordPositions,
    locate_records,
    read_header,
    split_batches,
    try_locate_plain,
)
from store.records.erasures import Erasure, erased_rows, erasure_end_offset, parse_if_erasable
from store.records.picker import Part, RecordPicker
from store.records.tables import Headers, RecordTable, table_to_records

from ..errors import NotLeaderError, UnknownPartitionError
from .aborted_transactions import HiddenBatches
from .history_reads import HistoryReader
from .shard import Shard
from .shard_state import Chain

DECODED_BYTES_MAX = 32 << 20
# The bytes per record of the nine columns of `RecordPositions`.
COLUMN_BYTES = 72
# The array objects and the cache entry of a decoded batch, which outweigh a small one.
DECODED_BATCH_BYTES = 1_700
# The number of bytes that are searched for erased records in one step.
SEARCHED_BYTES = 1 << 20
TAIL_BYTES_MAX = 256 << 10

BatchKey = tuple[bytes, int, int]


class DecodedBatchCache:
    """A cache of decoded batches, shared by all partitions and threads.

    Reads in event-time order return to the same few batches of each partition many times.
    """

    def __init__(self, bytes_max: int = DECODED_BYTES_MAX) -> None:
        self.cache = BytesCache[BatchKey, RecordPositions](bytes_max)

    def get(self, key: BatchKey, read: Callable[[], memoryview]) -> RecordPositions:
        """Return the batch with this (topic id, partition, base offset), reading and decoding it on a cache miss.

        Raises the same errors as `locate_records`.
        """
        if (cached := self.cache.get(key)) is not None:
            return cached
        decoded = locate_records(read())
        self.cache.put(key, decoded, _estimate_size(decoded))
        return decoded


class PartitionLog:
    """Reads one partition from the log and from packs. Any thread may read records by offset.

    Concurrent reads are safe because the offset index is append-only, and is replaced when its oldest entries have
    moved to packs. Reading a segment that was deleted in the meantime raises an error and never returns wrong data.
    """

    def __init__(self, shard: Shard, topic_id: bytes, partition: int, decoded: DecodedBatchCache) -> None:
        self._shard = shard
        self._key = topic_id, partition
        self._decoded = decoded

    @property
    def chain(self) -> Chain:
        """The partition's chain of write splits. Raises UnknownPartitionError once the topic is deleted."""
        if (chain := self._shard.state.chains.get(self._key)) is None:
            raise UnknownPartitionError(
                f"Partition {self._key[1]} of topic {self._key[0].hex()} does not exist."
                " The topic may have been deleted."
            )
        return chain

    @property
    def packed(self) -> HistoryReader:
        return HistoryReader(self._shard, self.chain)

    @property
    def exists(self) -> bool:
        return self._key in self._shard.state.chains

    @property
    def committed_offset(self) -> int:
        return self.chain.newest.committed_offset

    @property
    def stable_offset(self) -> int:
        """The offset below which all transactions have ended."""
        return self.chain.stable_end

    def measure_growth(self) -> int:
        """Return the sum of the open split's records and KiB, or -1 unless all of them are stable."""
        if (chain := self._shard.state.chains.get(self._key)) is None or chain.transactions.has_records:
            return -1
        return (split := chain.splits[-1]).record_count + (split.size_bytes >> 10)

    def measure_bytes(self, offset: int, end_offset: int) -> int:
        """Return the stored size of a range of batches, or 0 if it begins in a pack."""
        return self.chain.index.size_from(offset, end_offset)

    def find_hidden(self, offset: int, end_offset: int) -> HiddenBatches:
        return self.chain.txn_snapshot.find_hidden(offset, end_offset)

    @property
    def log_start(self) -> int:
        return self.chain.newest.log_start

    @property
    def deleted_end(self) -> int:
        """The offset below which queries and views hide records, because of DeleteRecords."""
        return self.chain.splits[-1].deleted_end

    @property
    def erasures(self) -> Sequence[Erasure]:
        """The erasures whose records queries and views must hide, since the log and packs may still have them."""
        return self.chain.erasures

    def covers(self, offset: int) -> bool:
        """Return whether the log or a pack reaches back to `offset`. Offsets not yet written count as covered."""
        return offset >= self.chain.index.first_offset or self.packed.find_covered_end(offset) > offset

    def find_sender(self, offset: int) -> str | None:
        """Return the Kafka client id that produced a record. Only the leader knows it, and only for recent records."""
        chain = self._shard.state.chains.get(self._key)
        return None if chain is None else chain.newest.find_sender(offset)

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        return self._shard.watch(self.chain, on_change)

    def try_locate_tail(self, offset: int) -> RecordPositions | None:
        """Locate stable records from the batch that contains `offset`, if all of them are few and plain."""
        chain, shard = self.chain, self._shard
        end = chain.stable_end
        if offset < shard.first_log_offset(chain) or chain.index.size_from(offset, end) > TAIL_BYTES_MAX:
            return None
        try:
            is_stable = end == chain.index.end_offset
            tail = chain.index.read_tail(offset, TAIL_BYTES_MAX, shard.group.read) if is_stable else None
            return try_locate_plain(
                tail or memoryview(b"".join(shard.read_batches(chain, offset, TAIL_BYTES_MAX, end)))
            )
        except SegmentReleasedError:
            return None

    async def read_batches(
        self, offset: int, bytes_max: int, end_offset: int | None = None
    ) -> list[tuple[memoryview, BatchHeader]]:
        """Read about `bytes_max` bytes of complete, committed batches, from the one that contains `offset`.

        The batches end before `end_offset`. The result is empty at the end of the partition.

        Raises: OffsetNotAvailableError, DamagedPackError, OSError.
        """
        chain = self.chain
        end_offset = chain.newest.committed_offset if end_offset is None else end_offset
        views: list[memoryview] | None = None
        if offset >= self._shard.first_log_offset(chain):
            with suppress(SegmentReleasedError):  # A snapshot is replacing the log, and its packs have arrived.
                views = self._shard.read_batches(chain, offset, bytes_max, end_offset)
        if views is None:
            views = await self.packed.run(offset, partial(self.packed.read, offset, bytes_max, end_offset))
        batches: list[tuple[memoryview, BatchHeader]] = []
        for view in views:
            # Where partitions alternate in the log, each view is one batch.
            if view and (first := read_header(view)).length_bytes == len(view):
                batches.append((view, first))
            else:
                batches += [(view[at : at + header.length_bytes], header) for at, header in split_batches(view)]
        return batches

    async def find_erased_offsets(self, offset: int) -> Int64Array:
        """Return the offsets, at or after `offset`, of erased records that the log or the packs still contain.

        Raises: OffsetNotAvailableError, DamagedPackError, OSError.
        """
        erasures = self.chain.erasures
        end_offset = erasure_end_offset(erasures)
        found = [np.zeros(0, np.int64)]
        # Retention may have taken the records at `offset` since the caller read them; they are sealed by then.
        offset = max(offset, self.chain.first_offset)
        while offset < end_offset and (batches := await self.read_batches(offset, SEARCHED_BYTES)):
            search = partial(_find_erased, batches, erasures)
            found.append(await self._shard.run_blocking(search))
            offset = batches[-1][1].last_offset + 1
        return np.concatenate(found)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        """Read the records at these offsets as `Record` objects. See `table` for the errors."""
        return table_to_records(self.table(partitions, offsets))

    def table(self, partitions: Int32Array, offsets: Int64Array) -> RecordTable[Headers]:
        """Read the records at these offsets into a table, in the given order.

        Raises: DamagedIndexError if an offset has no record, NotLeaderError if compaction has removed one,
        BeyondAllowanceError.
        """
        del partitions  # They all equal this partition.
        order = np.argsort(offsets, kind="stable")
        ordered = offsets[order]
        found = RecordTable[Headers]()
        for decoded in self._iter_batches_with(ordered):
            batch_offsets = ordered[len(found) : int(ordered.searchsorted(int(decoded.offsets[-1]), "right"))]
            rows = decoded.offsets.searchsorted(batch_offsets)
            if decoded.offsets[rows].tolist() != batch_offsets.tolist():
                break
            found.extend(extract_records(decoded, rows))
        if len(found) < len(ordered):
            raise self._describe_missing(int(ordered[len(found)]))
        inverse = np.empty(len(order), np.int64)
        inverse[order] = np.arange(len(order))
        return found.take(inverse)

    def read_parts(self, offsets: Int64Array, parts: Sequence[Part]) -> list[Spans]:
        """Copy only these parts of the records at these offsets, in the given order. See `table` for the errors."""
        picker = RecordPicker(offsets, parts)
        while (offset := picker.next_offset) is not None:
            if (location := self._locate_batch(offset)) is None:
                raise self._describe_missing(offset)
            base_offset, _, read = location
            if not picker.add(read(), partial(self._decoded.get, (*self._key, base_offset), read)):
                raise self._describe_missing(offset)
        return picker.finish()

    def _describe_missing(self, offset: int) -> NotLeaderError | DamagedIndexError:
        if offset < self._shard.history.compacted_end(*self._key):
            return NotLeaderError(
                message="The topic was compacted during the read, and its live index is being rebuilt. Retry."
            )
        return DamagedIndexError(
            f"The index refers to offset {offset} of partition {self._key[1]}, which has no record."
        )

    def _iter_batches_with(self, offsets: Int64Array) -> Iterator[RecordPositions]:
        """Yield each decoded batch that contains one of these ascending offsets, once."""
        at = 0
        while at < len(offsets):
            if (location := self._locate_batch(int(offsets[at]))) is None:
                return
            base_offset, end, read = location
            at = max(at + 1, int(offsets.searchsorted(end)))
            decoded = self._decoded.get((*self._key, base_offset), read)
            if not len(decoded.offsets):
                return
            yield decoded

    def _locate_batch(self, offset: int) -> tuple[int, int, Callable[[], memoryview]] | None:
        """Locate the batch with a committed offset. Return its base offset, end offset and a function to read it."""
        index = self.chain.index
        if offset < self._shard.first_log_offset(self.chain):
            header = read_header(batch := self._read_packed_batch(offset))
            return header.base_offset, header.last_offset + 1, lambda: batch
        if (found := index.find(offset)) is None:
            return None

        def read() -> memoryview:
            try:
                return self._shard.group.read(found.segment, found.position, found.length)
            except SegmentReleasedError:  # The log has been truncated since the lookup.
                return self._read_packed_batch(offset)

        return found.base_offset, found.last_offset + 1, read

    def _read_packed_batch(self, offset: int) -> memoryview:
        (batch,) = self.packed.read(offset, 1, self.chain.newest.committed_offset)
        return batch


def extract_records(decoded: RecordPositions, rows: Int64Array) -> RecordTable[Headers]:
    """Copy the records at these ascending row numbers of a decoded batch into a table."""
    if not len(rows):
        return RecordTable()
    if len(rows) == 1:
        return _extract_record(decoded, rows.item())
    first = int(decoded.record_ends[int(rows[0]) - 1]) if rows[0] else 0
    ends = decoded.record_ends[rows]
    end = int(ends[-1])
    is_gapless = int(rows[-1]) - int(rows[0]) == len(rows) - 1
    between = 0 if is_gapless else int((decoded.record_ends[rows[1:] - 1] - ends[:-1]).sum())
    charge_read(end - first - between)
    data = bytes(decoded.payload[first:end])

    def slice_fields(starts: Int64Array, ends: Int64Array) -> list[bytes | None]:
        ranges = zip(starts[rows].tolist(), ends[rows].tolist(), strict=True)
        return [None if start < 0 else data[start - first : end - first] for start, end in ranges]

    headers: list[Headers] = [()] * len(rows)
    # A record without headers ends with a single byte, the header count.
    for row in np.flatnonzero(ends - decoded.headers_starts[rows] > 1).tolist():
        headers[row] = decoded.headers(int(rows[row]))
    return RecordTable(
        decoded.offsets[rows].tolist(),
        decoded.timestamps[rows].tolist(),
        slice_fields(decoded.key_starts, decoded.key_ends),
        slice_fields(decoded.value_starts, decoded.value_ends),
        headers,
    )


def _extract_record(decoded: RecordPositions, row: int) -> RecordTable[Headers]:
    """Copy one record without the fixed cost of array operations. Reads by time often need one of each small batch."""
    end = decoded.record_ends.item(row)
    charge_read(end - (decoded.record_ends.item(row - 1) if row else 0))

    def copy_field(starts: Int64Array, ends: Int64Array) -> bytes | None:
        return None if (start := starts.item(row)) < 0 else bytes(decoded.payload[start : ends.item(row)])

    return RecordTable(
        [decoded.offsets.item(row)],
        [decoded.timestamps.item(row)],
        [copy_field(decoded.key_starts, decoded.key_ends)],
        [copy_field(decoded.value_starts, decoded.value_ends)],
        [decoded.headers(row) if end - decoded.headers_starts.item(row) > 1 else ()],
    )


def _find_erased(batches: Sequence[tuple[memoryview, BatchHeader]], erasures: Sequence[Erasure]) -> Int64Array:
    end_offset = erasure_end_offset(erasures)
    decoded = [parse_if_erasable(batch, header, end_offset) for batch, header in batches]
    return np.concatenate([np.zeros(0, np.int64), *(one.offsets[erased_rows(one, erasures)] for one in decoded if one)])


def _estimate_size(decoded: RecordPositions) -> int:
    return DECODED_BATCH_BYTES + len(decoded.payload) + COLUMN_BYTES * len(decoded.offsets)
