"""One read-only partition of a view, served by the leader of the underlying partition. Implements `PartitionApi`.

Offsets are ranks, that is, positions in the order in which ticks emitted the events. The high watermark is the end rank
of the last visible tick (`visible_ticks`). All events below it are indexed and final, so both isolation levels return
the same records.

Batches are built in a worker thread at fetch time. A rank always maps to the same record, on every node and whether it
comes from the live index or from runs. Batches have no leader epoch, because a view is never truncated.

A deleted or erased record leaves its rank empty, and an empty batch moves consumers past it.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

import anyio
import anyio.to_thread
import msgspec
import numpy as np

from store.errors import DamagedRunError
from store.index.tick_emission import Ledger, ViewKind
from store.limits.read_limit import BeyondAllowanceError, limit_reads
from store.model.block_merge import slice_block
from store.model.blocks import Int64Array
from store.model.events import Record
from store.records.batches import BatchHeader, build_table, empty_batch, encode_batch
from store.records.erasures import Erasure
from store.records.tables import RecordTable

from ...api.partitions import (
    AppendResult,
    CheckedBatch,
    FetchResult,
    OffsetAndTimestamp,
    ProducerDescription,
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
from ..live_index import LiveTopic
from ..local_topics import LocalTopic, LocalTopics
from ..runs.transfer import RunReplicator
from .rank_ranges import (
    EmittedEvents,
    EventKey,
    RankRange,
    find_latest_rank,
    find_rank_by_timestamp,
    iter_emitted,
    read_view_records,
)
from .visible_ticks import VisibleTicks

BATCH_RECORDS_MAX = 1000
FIRST_RECORDS = 64
READ_RECORDS_MAX = 4096
# If the records of a read turn out to be too large, it is retried with their count divided by this.
RETRY_DIVISOR = 8
# The approximate overhead of a record in a batch, besides its key, value and headers.
RECORD_BYTES = 12
CURSORS_MAX = 1024
NO_EPOCH = -1

RangeLoader = Callable[[], RankRange]


class HiddenRecords(NamedTuple):
    """The records that a view omits: each partition's end of deleted records (None if none), and its erasures."""

    deleted_ends: Int64Array | None
    erased: Mapping[int, Sequence[Erasure]]


class ViewRegistry:
    """The view partitions that this node serves, created on first use."""

    def __init__(
        self, topics: LocalTopics, visible_ticks: VisibleTicks, copies: RunReplicator, *, limiter: anyio.CapacityLimiter
    ) -> None:
        self.visible_ticks = visible_ticks
        self.copies = copies
        self.limiter = limiter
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
        shard, chain = self._topics.shard_and_chain(viewed.topic, index if kind is ViewKind.KEYED else 0)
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
        if not self._advance_end():
            raise NotLeaderError

    @property
    def leader_epoch(self) -> int:
        return self._chain.newest.leader_epoch(self._shard.term)

    @property
    def log_start(self) -> int:
        if historic := self.viewed.historic:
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
        self.check_ready()
        self.viewed.check_readable()
        if offset > self.high_watermark:
            # The client got this offset from a leader, possibly from this node's successor.
            await self.confirm_leadership()
            self.viewed.check_readable()
        log_start, end = self.log_start, self.high_watermark
        if not log_start <= offset <= end:
            raise OffsetOutOfRangeError(offset, log_start, end)
        if offset == end:
            return FetchResult((), 0, end, end, log_start)
        loaders, after, hidden = self._make_loaders(offset), self._cursors.get(offset), self._hidden

        def fetch() -> tuple[list[memoryview], tuple[int, EventKey] | None]:
            if self._kind is ViewKind.TICKS:
                return _build_tick_batches(list(_iter_tick_records(loaders, offset, end, bytes_max))), None
            rows, cursor = self._read_records(loaders, (offset, end), bytes_max, after, hidden)
            if not rows and cursor is not None:
                return [memoryview(empty_batch(offset, cursor[0] - 1, NO_EPOCH))], cursor
            return _build_batches(rows), cursor

        try:
            batches, cursor = await anyio.to_thread.run_sync(fetch, limiter=self._views.limiter)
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
        return FetchResult(batches, sum(map(len, batches)), end, end, log_start)

    async def confirm_leadership(self) -> None:
        self.check_ready()
        await wait_for_barrier(self._shard)
        self.check_ready()

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        undo_emitted = self._live.watch_emitted(on_change)
        undo_role = self._shard.observe_roles(lambda _change: on_change())

        def undo() -> None:
            undo_emitted()
            undo_role()

        return undo

    async def find_offset_by_time(self, timestamp_ms: int) -> OffsetAndTimestamp | None:
        self.check_ready()
        self.viewed.check_readable()
        loaders = self._make_loaders(self.log_start)

        def find() -> tuple[int, int] | None:
            for load in loaders:
                rank_range = load()
                if self._kind is ViewKind.TICKS:
                    tick = rank_range.ledger.tick_at_time(timestamp_ms)
                    found = None if tick is None else (tick.number - 1, tick.watermark_ms)
                else:
                    found = find_rank_by_timestamp(rank_range, self._kind, self.index, timestamp_ms)
                if found is not None:
                    return found
            return None

        return self._to_result(await anyio.to_thread.run_sync(find, limiter=self._views.limiter))

    async def find_max_timestamp(self) -> OffsetAndTimestamp | None:
        self.check_ready()
        self.viewed.check_readable()
        loaders = self._make_loaders(self.log_start)

        def find() -> tuple[int, int] | None:
            best: tuple[int, int] | None = None
            for load in loaders:
                ledger = (rank_range := load()).ledger
                if self._kind is ViewKind.TICKS:
                    found = (ledger.last.number - 1, ledger.last.watermark_ms) if ledger.ticks else None
                else:
                    found = find_latest_rank(rank_range, self._kind, self.index)
                if found is not None and (best is None or found[1] > best[1]):
                    best = found
            return best

        return self._to_result(await anyio.to_thread.run_sync(find, limiter=self._views.limiter))

    def find_epoch_end(self, leader_epoch: int) -> tuple[int, int]:
        """Return the high watermark as the end of every known epoch, because a view is never truncated."""
        self.check_ready()
        return (-1, -1) if leader_epoch > self.leader_epoch else (leader_epoch, self.high_watermark)

    def check_epoch(self, leader_epoch: int) -> None:
        if leader_epoch == -1:
            return
        self.check_ready()
        current = self.leader_epoch
        if leader_epoch < current:
            raise FencedLeaderEpochError(f"Leader epoch {leader_epoch} is older than the current epoch {current}.")
        if leader_epoch > current:
            raise UnknownLeaderEpochError(f"Leader epoch {leader_epoch} is newer than this node's epoch {current}.")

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

    def _to_result(self, found: tuple[int, int] | None) -> OffsetAndTimestamp | None:
        return None if found is None else OffsetAndTimestamp(found[0], found[1], self.leader_epoch)

    def _make_loaders(self, rank: int) -> list[RangeLoader]:
        """Return functions that load the rank ranges from `rank` on, in order, to be called in a worker thread.

        This runs on the event loop, so that the historic splits and the live snapshot are consistent.
        """
        loaders: list[RangeLoader] = [
            split.load_rank_range
            for split in self.viewed.historic
            if split.totals.end_rank(self._kind, self.index, split.last_tick.number) > rank
        ]
        live = self._live.make_rank_range()
        return [*loaders, lambda: live]

    @property
    def _hidden(self) -> HiddenRecords:
        logs = [partition.log for partition in self._live.partitions]
        ends = [log.deleted_end for log in logs]
        erased = {index: log.erasures for index, log in enumerate(logs) if log.erasures}
        return HiddenRecords(np.array(ends, np.int64) if any(ends) else None, erased)

    def _read_records(
        self,
        loaders: Sequence[RangeLoader],
        ranks: tuple[int, int],
        bytes_max: int,
        after: EventKey | None,
        hidden: HiddenRecords,
    ) -> tuple[RecordTable[bytes], tuple[int, EventKey] | None]:
        """Read about `bytes_max` bytes of records in the half-open range `ranks`.

        Also return the rank reached and the event before it. If no record is returned, all ranks up to that one are
        empty. The number of records per read is estimated from earlier ones. A read of several records is abandoned if
        the total would exceed twice `bytes_max`.
        """
        rows = RecordTable[bytes]()
        rank, end_rank = ranks
        size, count_max = 0, READ_RECORDS_MAX
        last: EmittedEvents | None = None
        for load in loaders:
            rank_range = load()
            for part in iter_emitted(rank_range, self._kind, self.index, rank, end_rank, after):
                done = 0
                while done < len(part.block):
                    mean = size / len(rows) if rows else bytes_max / FIRST_RECORDS
                    count = min(count_max, len(part.block) - done, max(1, int((bytes_max - size) / max(1.0, mean))))
                    batch = EmittedEvents(
                        slice_block(part.block, done, done + count), part.first_rank + done, part.is_late
                    )
                    try:
                        with limit_reads(2 * bytes_max - size if count > 1 else None) as allowance:
                            read = read_view_records(rank_range, batch, *hidden)
                    except BeyondAllowanceError:
                        # The fetch will end within these records, so no later read needs to be larger.
                        count_max = max(1, count // RETRY_DIVISOR)
                        continue
                    last, rank = batch, batch.end_rank
                    done += count
                    # Empty ranks and the bytes of erased records count towards the limit. The next fetch continues
                    # after them.
                    kept_bytes = _count_bytes(read)
                    erased_bytes = max(0, allowance.read_bytes - kept_bytes)
                    size += kept_bytes + erased_bytes + RECORD_BYTES * count
                    if size >= bytes_max:
                        read, last = _trim_excess(read, last, size - erased_bytes - bytes_max)
                        rows.extend(read)
                        return rows, _make_cursor(last)
                    rows.extend(read)
            after = None
        return rows, None if last is None else _make_cursor(last)


def _trim_excess(
    read: RecordTable[bytes], part: EmittedEvents, excess_bytes: int
) -> tuple[RecordTable[bytes], EmittedEvents]:
    """Drop the trailing records that lie entirely within `excess_bytes`, since the read's size was an estimate."""
    count = len(read)
    while count > 1:
        row = count - 1
        pieces = read.keys[row], read.values[row], read.headers[row]
        excess_bytes -= RECORD_BYTES + sum(map(len, filter(None, pieces)))
        if excess_bytes < 0:
            break
        count = row
    if count == len(read):
        return read, part
    block = slice_block(part.block, 0, read.offsets[count - 1] + 1 - part.first_rank)
    return read.slice_rows(0, count), EmittedEvents(block, part.first_rank, part.is_late)


def _make_cursor(part: EmittedEvents) -> tuple[int, EventKey]:
    block = part.block
    return part.end_rank, (int(block.timestamps[-1]), int(block.partitions[-1]), int(block.offsets[-1]))


def _count_bytes(rows: RecordTable[bytes]) -> int:
    return sum(sum(map(len, filter(None, column))) for column in (rows.keys, rows.values, rows.headers))


def _build_batches(rows: RecordTable[bytes]) -> list[memoryview]:
    firsts = range(0, len(rows), BATCH_RECORDS_MAX)
    return [memoryview(build_table(rows.slice_rows(first, first + BATCH_RECORDS_MAX))) for first in firsts]


def _build_tick_batches(rows: Sequence[Record]) -> list[memoryview]:
    parts = (rows[first : first + BATCH_RECORDS_MAX] for first in range(0, len(rows), BATCH_RECORDS_MAX))
    return [memoryview(encode_batch(part, base_offset=part[0].offset)) for part in parts]


class _Ends(msgspec.Struct):
    time: int
    keyed: list[int]
    late: int


class _TickValue(msgspec.Struct):
    """The value of a record in `t.__ticks`: the tick number, its watermark in ms, and each view's end ranks."""

    n: int
    watermark: int
    ends: _Ends


def _iter_tick_records(loaders: Sequence[RangeLoader], first: int, end: int, bytes_max: int) -> Iterator[Record]:
    size = 0
    for load in loaders:
        ledger = load().ledger
        for tick in ledger.ticks[max(0, first - ledger.before.number) :]:
            number = tick.number
            if number > end or size >= bytes_max:
                return
            ends = _Ends(
                ledger.end_ranks_at(number, ViewKind.TIME)[0],
                ledger.end_ranks_at(number, ViewKind.KEYED),
                ledger.end_ranks_at(number, ViewKind.LATE)[0],
            )
            value = msgspec.json.encode(_TickValue(number, tick.watermark_ms, ends))
            size += RECORD_BYTES + len(value)
            yield Record(number - 1, tick.watermark_ms, None, value)
