"""One read-only partition of a view, served by the leader of the underlying partition. Implements `PartitionApi`.

Offsets are ranks, that is, positions in the order in which ticks emitted the events. The high watermark is the end rank
of the last visible tick (`visible_ticks`). All events below it are indexed and final, so both isolation levels return
the same records.

Batches are built in a worker thread at fetch time. A rank always maps to the same record, on every node and whether it
comes from the live index or from runs. Batches have no leader epoch, because a view is never truncated.

Splits whose runs are on other nodes are read there (`remote_splits`).

A deleted or erased record leaves its rank empty, and an empty batch moves consumers past it.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from uuid import UUID

import anyio

from raft.threads import run_slow_work
from store.errors import DamagedIndexError, DamagedRunError
from store.index.tick_emission import Ledger, ViewKind
from store.records.batches import BatchHeader, read_header
from store.records.empty_batches import has_empty_batch
from store.runs.manifest import SplitManifest

from ...api.partitions import (
    AppendResult,
    CheckedBatch,
    FetchResult,
    OffsetAndTimestamp,
    ProducerDescription,
    Takeover,
    TxnMembership,
)
from ...api.topics import Topic
from ...cluster.view_names import split_view_name
from ...errors import (
    FencedLeaderEpochError,
    InvalidTopicError,
    NotLeaderError,
    OffsetNotAvailableError,
    OffsetOutOfRangeError,
    UnknownLeaderEpochError,
)
from ...shards.read_barriers import wait_for_barrier
from ...shards.shard import Shard
from ...shards.shard_state import Chain
from ...shards.takeover_timers import end_takeover_soon
from ..live_index import LiveTopic
from ..local_topics import LocalTopic, LocalTopics
from ..runs.transfer import RunReplicator
from ..spread.progress import ProgressReader
from ..watermark_demand import WatermarkDemand
from .rank_ranges import EventKey
from .reader import HiddenRecords, RangeLoader, RankAndTime, ViewReader
from .remote_splits import FetchRanks, RemoteSplits
from .visible_ticks import VisibleTicks

CURSORS_MAX = 1024


class ViewRegistry:
    """The view partitions that this node serves, created on first use."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        topics: LocalTopics,
        visible_ticks: VisibleTicks,
        copies: RunReplicator,
        *,
        progress: ProgressReader,
        demand: WatermarkDemand,
        remote_splits: RemoteSplits,
        limiter: anyio.CapacityLimiter,
        tiered_limiter: anyio.CapacityLimiter,
    ) -> None:
        self.progress = progress
        self.demand = demand
        self.remote_splits = remote_splits
        self.visible_ticks = visible_ticks
        self.copies = copies
        self.limiter = limiter
        self.tiered_limiter = tiered_limiter
        # Threads that wait for the records of other nodes must not be taken from queries.
        self.remote_limiter = anyio.CapacityLimiter(limiter.total_tokens)
        self._topics = topics
        self._partitions: dict[tuple[UUID, int], ViewPartition] = {}

    def partition(self, view: Topic, topic: Topic, index: int) -> "ViewPartition":
        """Return one partition of a view.

        Raises NotLeaderError if this node does not lead it, or while its high watermark would be lower than one that
        was served before.
        """
        viewed = self._topics.find_local(topic.topic_id.bytes)
        if viewed is None:
            raise NotLeaderError
        found = split_view_name(view.name)
        assert found is not None, f"{view.name!r} is not the name of a view."
        kind = found[1]
        number = index if kind is ViewKind.KEYED else 0
        if self._topics.is_remote(viewed.topic, number):
            raise NotLeaderError
        shard, chain = self._topics.shard_and_chain(viewed.topic, number)
        cached = self._partitions.get((view.topic_id, index))
        if cached is None or cached.topic is not view or cached.chain is not chain:
            cached = ViewPartition(view, kind, index, viewed, (shard, chain), self)
            self._partitions[view.topic_id, index] = cached
        cached.check_ready()
        return cached

    def forget(self, viewed: LocalTopic) -> None:
        """Drop the view partitions of a deleted topic."""
        for key in [key for key, partition in self._partitions.items() if partition.viewed is viewed]:
            del self._partitions[key]


class ViewPartition:
    """Serves fetches and offset lookups for one view partition. `led_by` identifies the underlying partition."""

    def __init__(
        self,
        view: Topic,
        kind: ViewKind,
        index: int,
        viewed: LocalTopic,
        led_by: tuple[Shard, Chain],
        views: ViewRegistry,
    ) -> None:
        self.topic = view
        self.index = index
        self._kind = kind
        self._reader = ViewReader(kind, index)
        self.viewed = viewed
        self._shard, self._chain = led_by
        self._views = views
        # The ranks at which fetches ended, each with the preceding event, so that the next fetch resumes without a
        # search.
        self._cursors: OrderedDict[int, EventKey] = OrderedDict()
        # The last term in which this node served the partition, and its offset range then.
        self._served_term = -1
        self._start = self._end = 0

    @property
    def chain(self) -> Chain:
        return self._chain

    def check_ready(self) -> None:
        """Raise NotLeaderError unless this node leads the partition and its high watermark cannot have decreased."""
        if not self._shard.is_leader:
            raise NotLeaderError(self._shard.group.leader_id)
        if self._advance_end():
            return
        if self.viewed.is_indexing:
            name = self.viewed.topic.name
            raise NotLeaderError(message=f"Topic {name!r} is being indexed. It accepts writes meanwhile. Retry later.")
        raise NotLeaderError

    @property
    def leader_epoch(self) -> int:
        return self._chain.newest.leader_epoch(self._shard.term)

    @property
    def local_start(self) -> int:
        evicted = self.viewed.history.last_evicted
        return self.log_start if evicted is None else max(self.log_start, self._find_split_end(evicted))

    @property
    def record_delay_ms(self) -> float:
        return 0.0

    @property
    def uploaded_end(self) -> None:
        return None

    @property
    def log_start(self) -> int:
        history = self.viewed.history
        if not history.is_whole and history.published:
            tick, totals = history.origin
            self._start = totals.end_rank(self._kind, self.index, tick.number)
        elif historic := self.viewed.historic:
            first = historic[0]
            self._start = first.totals_before.end_rank(self._kind, self.index, first.first_tick - 1)
        elif (ledger := self._ledger) is not None:
            self._start = self._end_rank(ledger, ledger.before.number)
        return self._start

    @property
    def high_watermark(self) -> int:
        self._advance_end()
        return self._end

    @property
    def last_stable_offset(self) -> int:
        return self.high_watermark

    def check_records(
        self, content: memoryview, header: BatchHeader, *, is_brief: bool = False, has_point_times: bool = False
    ) -> CheckedBatch | None:
        del content, header, is_brief, has_point_times
        raise self._make_read_only_error()

    def append(
        self,
        batch: CheckedBatch,
        *,
        acks: int,
        now_ms: int,
        on_done: Callable[[AppendResult | Exception], None],
        client_id: str | None = None,
        membership: TxnMembership | None = None,
    ) -> None:
        del batch, acks, now_ms, on_done, client_id, membership
        raise self._make_read_only_error()

    async def raise_log_start(self, offset: int) -> int:
        del offset
        raise InvalidTopicError(
            f"Cannot delete records of {self.topic.name!r}, because it is a view. Delete them from its topic instead."
        )

    async def read(self, offset: int, bytes_max: int, *, is_committed_only: bool = True) -> FetchResult:
        del is_committed_only
        await self._views.demand.refresh(self.viewed, self._shard)
        self.check_ready()
        self.viewed.check_readable()
        if offset > self.high_watermark:
            # The client got this offset from a leader, possibly from this node's successor.
            await self.confirm_leadership()
            self.viewed.check_readable()
        # The erasures of remote partitions are read first, because nothing may be awaited after the ranks are located.
        hidden = await self._find_hidden() if offset < self.high_watermark else HiddenRecords(None, {})
        log_start, end = self.log_start, self.high_watermark
        if not log_start <= offset <= end:
            raise OffsetOutOfRangeError(offset, log_start, end)
        if offset == end:
            return FetchResult((), 0, end, end, log_start)
        (loaders, remote), after = self._locate(offset), self._cursors.get(offset)
        sealed_tick = self._get_sealed_tick()
        try:
            if loaders or remote is None:
                fetch = partial(self._reader.fetch, loaders, (offset, end), bytes_max, after, hidden)
                limiter = self._views.remote_limiter if self._live.remote else self._get_limiter(offset)
                with self.viewed.history.pin():
                    batches, cursor = await run_slow_work(fetch, limiter=limiter)
            else:
                deleted_ends = None if hidden.deleted_ends is None else [*hidden.deleted_ends]
                erased = {number: [*erasures] for number, erasures in hidden.erased.items()}
                operation = FetchRanks((offset, end), bytes_max, after, deleted_ends, erased)
                batches, cursor = await self._views.remote_splits.fetch(
                    self.viewed.topic, remote, self._reader, operation
                )
        except DamagedIndexError as error:
            if self._get_sealed_tick() == sealed_tick:
                raise
            # An erasure removes records from the log as soon as they are sealed, even below a read of the live index.
            raise OffsetNotAvailableError(
                f"Topic {self.viewed.topic.name!r} was sealed during the read. Retry."
            ) from error
        except DamagedRunError as error:
            if self._views.copies.request_check_all(self.viewed.topic.topic_id):
                raise OffsetNotAvailableError(
                    f"A run of topic {self.viewed.topic.name!r} is damaged on this node and is being copied again."
                    " Retry later."
                ) from error
            raise
        if cursor is not None:
            self._cursors[cursor[0]] = cursor[1]
            self._cursors.move_to_end(cursor[0])
            while len(self._cursors) > CURSORS_MAX:
                self._cursors.popitem(last=False)
        # A read stops where the next split is on another node. Waiting for `fetch.min.bytes` would add nothing to it.
        is_truncated = bool(batches) and read_header(batches[-1]).last_offset + 1 < end
        size_bytes, has_empty = sum(map(len, batches)), has_empty_batch(batches)
        return FetchResult(batches, size_bytes, end, end, log_start, is_truncated, may_have_empty_batches=has_empty)

    async def confirm_leadership(self) -> None:
        self.check_ready()
        await self._views.demand.refresh(self.viewed, self._shard)
        await wait_for_barrier(self._shard)
        self.check_ready()

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        undo_emitted = self._live.watch_emitted(on_change)
        undo_role = self._shard.observe_roles(lambda _change: on_change())
        undo_demand = self._views.demand.watch(self.viewed.topic)

        def undo() -> None:
            undo_emitted()
            undo_role()
            undo_demand()

        return undo

    async def find_offset_by_time(self, timestamp_ms: int) -> OffsetAndTimestamp | None:
        splits, live = self._capture()
        # Every event of a split is at or below the watermark of its last tick.
        first = bisect_left(splits, timestamp_ms, key=lambda one: one[0].last_tick.watermark_ms)
        with self.viewed.history.pin():
            for manifest, load in splits[first:]:
                if (found := await self._find(manifest, load, timestamp_ms)) is not None:
                    return self._to_result(found)
        return self._to_result(await self._find_locally(live, timestamp_ms))

    async def find_max_timestamp(self) -> OffsetAndTimestamp | None:
        splits, live = self._capture()
        with self.viewed.history.pin():
            best = await self._find_locally(live, None)
            for manifest, load in reversed(splits):
                if best is not None and best[1] > manifest.last_tick.watermark_ms:
                    break
                if (found := await self._find(manifest, load, None)) is not None and (
                    best is None or found[1] >= best[1]
                ):
                    best = found
        return self._to_result(best)

    async def _find(self, manifest: SplitManifest, load: RangeLoader | None, time_ms: int | None) -> RankAndTime | None:
        if load is None:
            return await self._views.remote_splits.find(self.viewed.topic, manifest, self._reader, time_ms)
        return await self._find_locally(load, time_ms)

    async def _find_locally(self, load: RangeLoader, time_ms: int | None) -> RankAndTime | None:
        """Find the first event at or after a time, or with None the first with the highest timestamp."""
        reader = self._reader
        find = partial(reader.find_latest, load) if time_ms is None else partial(reader.find_by_time, load, time_ms)
        return await run_slow_work(find, limiter=self._get_limiter(self.log_start))

    def _get_limiter(self, offset: int) -> anyio.CapacityLimiter:
        """Return the threads for a read from `offset` on. Reads that need no bucket never wait behind those that do."""
        is_remote = self.viewed.history.last_evicted is not None and offset < self.local_start
        return self._views.tiered_limiter if is_remote else self._views.limiter

    def find_epoch_end(self, leader_epoch: int) -> tuple[int, int]:
        """Return the high watermark as the end of every known epoch, because a view's records have no epochs."""
        self.check_ready()
        return (-1, -1) if leader_epoch > self.leader_epoch else (leader_epoch, self.high_watermark)

    @property
    def takeover(self) -> Takeover | None:
        return self._chain.newest.takeover

    async def find_takeover_offset(self, takeover: Takeover) -> int:
        """Return the view's end at the takeover's tick, or the start of that tick's split if this node lacks it."""
        self.check_ready()
        ledger, history, number = self._ledger, self.viewed.history, takeover.tick
        if ledger is not None and number >= ledger.before.number:
            return self._end_rank(ledger, min(number, ledger.last.number))
        manifest = next((one for one in history.published if one.last_tick.number > number), None)
        if manifest is None:
            return self.log_start
        first_tick = manifest.boundary.tick().number
        if number <= first_tick or (split := history.find_split(manifest)) is None:
            return manifest.totals_before.totals().end_rank(self._kind, self.index, first_tick)
        with history.pin():
            read = partial(split.opened.main.ledger_pages.read_after, number)
            return self._end_rank(await run_slow_work(read, limiter=self._get_limiter(self.log_start)), number)

    def end_takeover_soon(self, *, is_final: bool) -> None:
        end_takeover_soon(self._shard, self._chain, is_final=is_final)

    def check_epoch(self, leader_epoch: int) -> None:
        if leader_epoch == -1:
            return
        self.check_ready()
        current = self.leader_epoch
        if leader_epoch < current:
            raise FencedLeaderEpochError(f"Leader epoch {leader_epoch} is older than the current epoch {current}.")
        if leader_epoch > current:
            raise UnknownLeaderEpochError(f"Leader epoch {leader_epoch} is newer than this node's epoch {current}.")

    def knows_producer(self, producer_id: int) -> bool:
        del producer_id
        return False

    def producers(self) -> list[ProducerDescription]:
        """Return an empty list, because views have no producers."""
        self.check_ready()
        return []

    def _make_read_only_error(self) -> InvalidTopicError:
        return InvalidTopicError(
            f"Cannot produce to {self.topic.name!r}, because it is a read-only view. Produce to its topic instead."
        )

    def _advance_end(self) -> bool:
        """Advance the high watermark to the last visible tick. Return False if this node cannot serve the view now."""
        number = self._views.visible_ticks.find_last_visible(self.viewed.topic.topic_id, self._shard)
        ledger = self._ledger
        if number is None or ledger is None or number > ledger.last.number:
            return False
        if ledger.last.number == 0 and self._chain.newest.fence is not None and self.viewed.is_indexing:
            # The first tick emits the backlog. Until then, a consumer would take the view for empty.
            return False
        if number < ledger.before.number:
            # The tick was just sealed and no later one is confirmed yet. Ranks served in this term remain visible.
            return self._served_term == self._shard.term
        end = self._end_rank(ledger, number)
        assert end >= self._end, (
            f"The high watermark of {self.topic.name}-{self.index} would fall from {self._end} to {end}."
        )
        self._end, self._served_term = end, self._shard.term
        return True

    def _end_rank(self, ledger: Ledger, number: int) -> int:
        if self._kind is ViewKind.TICKS:
            return number
        return ledger.end_rank_at(number, self._kind, self.index)

    @property
    def _live(self) -> LiveTopic:
        """The underlying topic's live index. Raises NotLeaderError while it is being rebuilt."""
        if (live := self.viewed.live_index) is None or live.ledger is None:
            raise NotLeaderError
        return live

    @property
    def _ledger(self) -> Ledger | None:
        return self.viewed.ledger

    def _get_sealed_tick(self) -> int | None:
        """Return the number of the tick after which the live index begins, or None while that is being rebuilt."""
        return None if self._ledger is None else self._ledger.before.number

    def _to_result(self, found: tuple[int, int] | None) -> OffsetAndTimestamp | None:
        return None if found is None else OffsetAndTimestamp(found[0], found[1], self.leader_epoch)

    def _capture(self, rank: int = 0) -> tuple[list[tuple[SplitManifest, RangeLoader | None]], RangeLoader]:
        """Return the splits that end after `rank`, with None for those on other nodes, and the live rank range.

        This runs on the event loop, so that the historic splits and the live snapshot are consistent.
        """
        self.check_ready()
        self.viewed.check_readable()
        history, live = self.viewed.history, self._live.make_rank_range()
        if history.is_whole:
            splits = history.splits
            first = bisect_right(splits, rank, key=lambda one: self._find_split_end(one.manifest))
            return [(one.manifest, one.load_rank_ranges) for one in splits[first:]], lambda _: [live]
        first = bisect_right(history.published, rank, key=self._find_split_end)
        found = ((manifest, history.find_split(manifest)) for manifest in history.published[first:])
        return [(manifest, None if one is None else one.load_rank_ranges) for manifest, one in found], lambda _: [live]

    def _find_split_end(self, manifest: SplitManifest) -> int:
        return manifest.totals.totals().end_rank(self._kind, self.index, manifest.last_tick.number)

    def _locate(self, rank: int) -> tuple[list[RangeLoader], SplitManifest | None]:
        """Return the local rank ranges from `rank` on, and the lost or remote split at which they end, if any."""
        splits, live = self._capture(rank)
        loaders: list[RangeLoader] = []
        for manifest, load in splits:
            if load is None or (loaders and manifest.number in self.viewed.history.lost):
                return loaders, manifest
            loaders.append(load)
        return [*loaders, live], None

    async def _find_hidden(self) -> HiddenRecords:
        """Raises NotLeaderError if a remote partition of the view is unavailable, because it may have erasures."""
        live = self._live
        if live.remote and self._kind in {ViewKind.TIME, ViewKind.LATE}:
            found = (await self._views.progress.read(self.viewed.topic, is_linearizable=True)).get_all()
        else:
            found = [partition.log for partition in live.partitions]
        ends = [one.deleted_end for one in found]
        erased = {index: one.erasures for index, one in enumerate(found) if one.erasures}
        return HiddenRecords(ends if any(ends) else None, erased)
