"""Measures the unsent records of a partition: their lowest timestamp and their size.

Both come from the offset index and the footers of packs. Each offset is examined once, so the cost of a delivery does
not grow with the backlog.
"""

from contextlib import suppress
from functools import partial
from typing import Final

import anyio
import numpy as np

from store.errors import BatchError, InflatedTooLargeError
from store.model.blocks import Int64Array
from store.model.events import ALL_TIME, TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records.batch_windows import OversizedRecord, iter_windows
from store.records.batches import BatchHeader, Buffer, time_bounds

from ..errors import OffsetNotAvailableError
from ..shards.history_reads import HistoryReader
from ..shards.pack_reads import find_missing_ranges
from ..shards.partition_log import DecodedBatchCache
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from ..streams.log_scans import PartitionPieceReader
from .record_codec import INFLATED_BYTES_MAX, RECORDS_MAX
from .record_reader import SMALL_BYTES_MAX

STEPS_MAX: Final = 1_024


class BacklogTimes:
    """The lowest timestamp from each offset on, as a rising step function.

    A step covers the offsets below its end. It may include the timestamps of nearby earlier records, so a result is
    never too high.
    """

    def __init__(self, shard: Shard, chain: Chain) -> None:
        self._shard = shard
        self._chain = chain
        self._lock = anyio.Lock(fast_acquire=True)
        self._first_offset = self._end_offset = 0
        self._ends: Int64Array = np.empty(0, np.int64)
        self._least_ms: Int64Array = np.empty(0, np.int64)

    def find_least_ms(self, offset: int) -> int | None:
        """Return the lowest timestamp from `offset` on as of the last update, or None if there is no record."""
        at = int(self._ends.searchsorted(offset, "right"))
        return int(self._least_ms[at]) if at < len(self._ends) else None

    async def update(self, first_offset: int, boundary: int = 0) -> None:
        """Cover all committed records from `first_offset` on, with a step at `boundary` if that is new.

        Raises: OffsetNotAvailableError, DamagedPackError, OSError.
        """
        async with self._lock:
            newest = self._chain.newest
            first_offset, end_offset = max(first_offset, newest.log_start), newest.committed_offset
            if not self._first_offset <= first_offset < self._end_offset:
                self._ends, self._least_ms, self._end_offset = self._ends[:0], self._least_ms[:0], first_offset
            self._first_offset = first_offset
            if (start := self._end_offset) >= end_offset:
                return
            key = newest.topic_id, newest.partition
            if start < self._chain.index.first_offset and any(
                end > start for *_, end in find_missing_ranges({key: self._chain}, self._shard.history)
            ):
                raise OffsetNotAvailableError("Some unsent records have not been copied to this node yet.")
            reader = PartitionPieceReader(self._shard, *key, DecodedBatchCache(0))
            bounds = start, min(max(start, boundary), end_offset), end_offset
            extend = partial(self._extend, reader, bounds)
            self._ends, self._least_ms = await HistoryReader(self._shard, self._chain).run(start, extend)
            self._end_offset = end_offset

    def _extend(self, reader: PartitionPieceReader, bounds: tuple[int, int, int]) -> tuple[Int64Array, Int64Array]:
        all_ends, all_times = [self._ends], [self._least_ms]
        for first, end in (bounds[:2], bounds[1:]):
            if first < end:
                pieces = reader.pieces(ALL_TIME, first, end)
                times = pieces.least_ms.copy()
                # Compaction and erasure leave frames whose lowest timestamp is not in the footer.
                for row in np.flatnonzero(times == TIMESTAMP_MS_MIN).tolist():
                    times[row] = _read_least_ms(reader, int(pieces.first_offsets[row]), int(pieces.end_offsets[row]))
                all_ends.append(pieces.end_offsets)
                all_times.append(times)
        ends, least_ms = np.concatenate(all_ends), np.minimum.accumulate(np.concatenate(all_times)[::-1])[::-1]
        is_step = (ends > self._first_offset) & (least_ms < np.append(least_ms[1:], TIMESTAMP_MS_MAX))
        ends, least_ms = ends[is_step], least_ms[is_step]
        if len(ends) <= STEPS_MAX:
            return ends, least_ms
        width = int(ends[-1] - ends[0]) // (STEPS_MAX // 2) + 1
        firsts = np.flatnonzero(np.diff(ends // width, prepend=-1))
        return np.maximum.reduceat(ends, firsts), least_ms[firsts]


def _read_least_ms(reader: PartitionPieceReader, first_offset: int, end_offset: int) -> int:
    least_ms = TIMESTAMP_MS_MAX
    for batch, header in reader.read(first_offset, end_offset):
        if header.record_count and not header.is_control:
            try:
                least_ms = min(least_ms, _find_batch_least_ms(batch, header))
            except BatchError:
                continue  # This batch is never sent: it blocks the channel until it is skipped.
    return least_ms


def _find_batch_least_ms(batch: Buffer, header: BatchHeader) -> int:
    with suppress(InflatedTooLargeError):
        return time_bounds(batch, header, SMALL_BYTES_MAX).least_ms
    windows = iter_windows(batch, header, count_max=RECORDS_MAX, record_bytes_max=INFLATED_BYTES_MAX)
    times = (int(one.timestamps.min()) for one in windows if not isinstance(one, OversizedRecord))
    return min(times, default=TIMESTAMP_MS_MAX)


def measure_bytes(shard: Shard, chain: Chain, offset: int) -> int:
    """Return the size, as produced, of the records from `offset` on. Within a pack it is interpolated."""
    return HistoryReader(shard, chain).measure_bytes(offset)


def find_offset_within(shard: Shard, chain: Chain, offset: int, bytes_max: int) -> int:
    """Return the lowest offset, at least `offset`, from which the records have at most `bytes_max` bytes."""
    if measure_bytes(shard, chain, offset) <= bytes_max:
        return offset
    end = chain.newest.committed_offset
    while end - offset > 1:
        middle = (offset + end) // 2
        offset, end = (offset, middle) if measure_bytes(shard, chain, middle) <= bytes_max else (middle, end)
    return end
