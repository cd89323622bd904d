"""Retention by time and size: advances the log start offset of partitions.

A partition's leader checks once a minute and before packing the log. Age counts from the later of a record's timestamp
and its arrival, so nothing expires earlier than in Apache Kafka, and a backfill of old events is kept for the full
period. Unsealed records of a topic with runs are kept, and so are unsent records of a synced topic. Records that
clients have deleted are hidden at once but removed in the same way. Disk space is freed when a pack is entirely below
the log starts (`packer`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

import anyio
import anyio.to_thread
import numpy as np

from raft.tasks import start_service
from store.model.blocks import Int64Array
from store.packs.directory import PackIndex

from ..errors import ShardingError
from ..shards.arrival_times import ArrivalTimes
from ..shards.commands.splits import RaiseLogStart
from ..shards.history_reads import HistoryReader
from ..shards.shard import Shard
from ..shards.shard_state import Chain

CHECK_S: Final = 60.0
# A partition whose oldest data is not due is still examined this often, because compaction may remove that data.
SKIP_MS_MAX: Final = 600_000
# Yield to the event loop after this many partitions, because a node may have thousands and clients are waiting.
YIELD_EVERY_PARTITIONS: Final = 100
# A segment number above all real ones, which selects all index rows.
END_OF_LOG: Final = (1 << 63) - 1


FreeEnd = Callable[[bytes, int], int | None]


class RetentionBounds(NamedTuple):
    """A topic's retention limits. A negative value means unlimited."""

    retention_ms: int
    retention_bytes: int

    @property
    def is_unlimited(self) -> bool:
        return self.retention_ms < 0 and self.retention_bytes < 0


class Extents(NamedTuple):
    """Consecutive frames or batches of a partition: the end offset, newest timestamp and produced size of each."""

    end_offsets: Int64Array
    newest_ms: Int64Array
    bytes: Int64Array


class _Skip(NamedTuple):
    """Nothing expires in a partition before `until_ms`, as long as its limits and offsets equal `state`."""

    state: tuple[RetentionBounds, int, int]
    until_ms: int


class Retention:
    """Runs the task that applies retention to the partitions that this node leads.

    `get_bounds` returns a topic's limits, or None if the topic does not exist. `free_end(topic_id, partition)` returns
    the offset from which records must be kept, or None if all may expire. After `barrier`, `get_bounds` reflects all
    earlier changes of settings. `on_open_split_expired` gets the id of a topic whose open split has expired records
    that must be kept.
    """

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        shards: Mapping[int, Shard],
        get_bounds: Callable[[bytes], RetentionBounds | None],
        free_end: FreeEnd,
        *,
        barrier: Callable[[], Awaitable[None]],
        on_open_split_expired: Callable[[bytes], Awaitable[None]],
        now_ms: Callable[[], int],
        limiter: anyio.CapacityLimiter,
        logger: logging.Logger,
    ) -> None:
        self._shards = shards
        self._get_bounds = get_bounds
        self._free_end = free_end
        self._barrier = barrier
        self._on_open_split_expired = on_open_split_expired
        self._now_ms = now_ms
        self._limiter = limiter
        self._logger = logger
        self._lock = anyio.Lock()
        self._skips: dict[tuple[bytes, int], _Skip] = {}
        self._task: asyncio.Task[None] | None = None
        # The produced bytes that have expired since startup in partitions that this node leads.
        self.expired_bytes = 0

    def start(self) -> None:
        self._task = start_service("retention", self._run)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        while True:
            await anyio.sleep(CHECK_S)
            await self.expire_all()

    async def expire_all(self) -> None:
        """Apply retention to all partitions that this node leads."""
        now_ms = self._now_ms()
        self._skips = {key: one for key, one in self._skips.items() if 0 < one.until_ms - now_ms <= SKIP_MS_MAX}
        for shard in tuple(self._shards.values()):
            await self.expire_shard(shard)

    async def expire_shard(self, shard: Shard) -> None:
        async with self._lock:
            for number, ((topic_id, partition), chain) in enumerate(tuple(shard.state.chains.items())):
                if number % YIELD_EVERY_PARTITIONS == 0:
                    await asyncio.sleep(0)
                if not shard.is_leader:
                    break
                try:
                    await self._expire(shard, topic_id, partition, chain)
                except (ShardingError, OSError) as error:
                    self._logger.info(
                        "Cannot apply retention to partition %d of topic %s yet: %s", partition, topic_id.hex(), error
                    )
                except Exception:
                    self._logger.exception(
                        "Unexpected error while applying retention to partition %d of topic %s.",
                        partition,
                        topic_id.hex(),
                    )

    async def _expire(self, shard: Shard, topic_id: bytes, partition: int, chain: Chain) -> None:
        now_ms, log_start, clocks = self._now_ms(), chain.newest.log_start, shard.state.clocks
        if (bounds := self._get_bounds(topic_id)) is None:
            return

        def find_expired() -> tuple[int, Sequence[Extents]]:
            pieces = list_extents(shard, chain, clocks, log_start)
            return compute_log_start(log_start, pieces, bounds, now_ms), pieces

        new_start, pieces = log_start, ()
        end = chain.newest.committed_offset
        state, skip = (
            (bounds, log_start, end if bounds.retention_bytes >= 0 else 0),
            self._skips.get((topic_id, partition)),
        )
        is_skipped = skip is not None and skip.state == state and now_ms < skip.until_ms
        if not (bounds.is_unlimited or is_skipped or log_start >= end):
            new_start, pieces = await anyio.to_thread.run_sync(find_expired, limiter=self._limiter)
            if new_start == log_start and pieces and len(times_ms := pieces[0].newest_ms):
                left_ms = int(times_ms[0]) + bounds.retention_ms - now_ms if bounds.retention_ms >= 0 else SKIP_MS_MAX
                self._skips[topic_id, partition] = _Skip(state, now_ms + min(left_ms, SKIP_MS_MAX))
        if new_start <= chain.newest.retained_from:
            return
        if (free := self._free_end(topic_id, partition)) is not None:
            if new_start > max(free, chain.newest.first_offset):
                await self._on_open_split_expired(topic_id)
            new_start = min(new_start, free)
        if new_start <= chain.newest.retained_from:
            return
        # A change of settings that this node has not applied yet may retain more.
        await self._barrier()
        free = self._free_end(topic_id, partition)
        if self._get_bounds(topic_id) == bounds and (free is None or new_start <= free):
            await shard.submit(RaiseLogStart(topic_id, partition, new_start))
            self.expired_bytes += sum(int(one.bytes[one.end_offsets <= new_start].sum()) for one in pieces)


def list_extents(shard: Shard, chain: Chain, clocks: ArrivalTimes, log_start: int) -> list[Extents]:
    """Return a partition's data from its log start: evicted ranges, the frames of each pack, and the log's batches.

    The evicted ranges come from the catalog, so the object store is not needed. Raises: OffsetNotAvailableError,
    DamagedPackError, OSError.
    """
    key, index = (chain.newest.topic_id, chain.newest.partition), chain.index

    def list_packed(packs: PackIndex, first: int, end: int) -> list[Extents]:
        if packs is shard.history:
            return [Extents(*columns) for columns in packs.frames_from(*key, first)]
        rows: list[tuple[int, int, int]] = []
        for span in packs.spans(*key):
            if max(first, span.first_offset) < (stop := min(end, span.end_offset)):
                rows.append((stop, span.newest_ms, span.estimate_bytes(first, stop)))
                first = stop
        return [Extents(*np.array(rows, np.int64).T)]

    found = [one for part in HistoryReader(shard, chain).visit(list_packed, log_start, END_OF_LOG) for one in part]
    reached = int(found[-1].end_offsets[-1]) if found else log_start
    rows = index.columns_before(END_OF_LOG, reached)
    if len(rows):
        # If the log has no clock entry, all batches count as having arrived long ago.
        arrived = clocks.find_arrival_times(rows[:, 0], rows[:, 1], 0)
        found.append(Extents(rows[:, 4], np.maximum(rows[:, 6], arrived), rows[:, 2]))
    return found


def compute_log_start(log_start: int, pieces: Sequence[Extents], bounds: RetentionBounds, now_ms: int) -> int:
    """Return the new log start offset: after the leading frames and batches that exceed the time or size limit."""
    remaining_bytes = sum(int(one.bytes.sum()) for one in pieces)
    for piece in pieces:
        rest = remaining_bytes - np.cumsum(piece.bytes)
        is_expired = np.zeros(len(rest), np.bool_)
        if bounds.retention_ms >= 0:
            is_expired |= piece.newest_ms < now_ms - bounds.retention_ms
        if bounds.retention_bytes >= 0:
            is_expired |= rest >= bounds.retention_bytes
        count = len(is_expired) if is_expired.all() else int(np.argmin(is_expired))
        if count:
            log_start = max(log_start, int(piece.end_offsets[count - 1]))
        if count < len(is_expired):
            break
        remaining_bytes = int(rest[-1]) if len(rest) else remaining_bytes
    return log_start
