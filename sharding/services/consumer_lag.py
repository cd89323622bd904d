"""Consumer lag tracking, in records and in event time, with a lag history per group and topic.

Every replica of a group's slot (its coordinator partition) measures the lag itself, whether or not it leads, and asks
other nodes about the partitions that it lacks. The history therefore survives a leader change, and a file preserves it
across restarts. The time during which a node was down is reported as unknown (see `groups.lag_history`).

A group is *active* while it has members or recent commits, and active groups are always measured. Only the number of
other groups and of histories is limited. An assigned partition without a commit counts from its log start.
"""

import asyncio
import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, Protocol
from uuid import UUID

import anyio.to_thread
import msgspec

from raft.tasks import TaskSet, start_periodic

from ..api.partitions import PartitionsApi
from ..api.topics import Topic, TopicsApi
from ..cluster.shard_access import ShardAccess
from ..errors import UnknownTopicError, UnknownTopicIdError
from ..groups.consumer_lag import expects_commits
from ..groups.coordinator_state import GroupSlot, GroupSlots
from ..groups.lag_history import RETENTION_MS, LagHistory, LagPoint, SavedLagHistory
from ..groups.subscriptions import CONSUMER_PROTOCOL, read_assignment
from ..runtime.rpc import Rpc
from ..runtime.state_files import save_state
from ..shards.shard import Shard
from .partition_lag import UNKNOWN, ConsumerLag, EventLookup, LagMeter, LagQuery, PartitionLag, combine_lags
from .partition_reads import PartitionReads
from .remote_lag import LagRpcs, LagSelection, LagSeries

MEASURE_INTERVAL_S: Final = 10.0
MAX_AGE_MS: Final = 1_000
"""Requests reuse a measurement that is younger than this, and otherwise trigger a new one."""
SAVE_INTERVAL_MS: Final = 300_000
ACTIVE_MS: Final = 3_600_000
"""A group without members is active for this long after its last commit."""
INACTIVE_SERIES_MAX: Final = 1_000
"""Inactive groups are measured, latest commit first, until they have this many (group, topic) pairs."""
HISTORIES_MAX: Final = 1_000
"""The number of pairs that have a history. Those of groups with members come first."""
SLICE_PARTITIONS: Final = 100
"""A measurement yields to other tasks after about this many partitions."""
READS_MAX: Final = 500
"""The maximum number of batches that one measurement reads from disk. The index has most timestamps."""


class LagTrackerNode(Protocol):
    """The parts of `sharding.node.Node` that lag tracking uses."""

    @property
    def shards(self) -> Mapping[int, Shard]: ...
    @property
    def topics(self) -> TopicsApi: ...
    @property
    def partitions(self) -> PartitionsApi: ...
    @property
    def partition_reads(self) -> PartitionReads: ...
    @property
    def shard_access(self) -> ShardAccess: ...


class SeriesKey(NamedTuple):
    group_id: str
    topic_id: bytes


class _Group(NamedTuple):
    group_id: str
    slot: GroupSlot
    shard: Shard
    has_members: bool
    last_commit_ms: int


class _SavedSeries(msgspec.Struct, array_like=True, frozen=True):
    group_id: str
    topic_id: bytes
    history: SavedLagHistory


@dataclass(slots=True)
class _Series:
    """The lag of one group in one topic. `lookups` has the last lookup in each partition."""

    topic: str = ""
    is_led: bool = False
    lag: ConsumerLag = UNKNOWN
    history: LagHistory = field(default_factory=LagHistory)
    lookups: dict[int, EventLookup] = field(default_factory=dict[int, EventLookup])

    def add(self, queries: Sequence[LagQuery], lags: Sequence[PartitionLag | None], now_ms: int) -> None:
        """Record a measurement of all partitions."""
        self.lag = combine_lags(lags)
        self.history.add(LagPoint(max(now_ms, self.history.last_ms), self.lag.lag, self.lag.behind_ms))
        for query, one in zip(queries, lags, strict=True):
            if one is not None and one.lookup is not None:
                self.lookups[query.partition] = one.lookup


class ConsumerLagTracker:
    """Measures consumer lag periodically, and saves the lag history to a file."""

    def __init__(self, node: LagTrackerNode, path: Path, *, now_ms: Callable[[], int], rpc: Rpc) -> None:
        self._node = node
        self._path = path
        self._now_ms = now_ms
        self._series: dict[SeriesKey, _Series] = {}
        # The series of the last measurement. Others are retained in case their group or its shard returns.
        self._present: set[SeriesKey] = set()
        self._measured_ms = self._saved_ms = now_ms()
        self._is_measured = False
        # The inactive groups that this node coordinates and that the last measurement left out.
        self.omitted_group_count = 0
        self._lock = asyncio.Lock()
        self._tasks = TaskSet()
        self._rpcs = LagRpcs(node.shard_access, rpc, self._list_local)

    async def start(self) -> None:
        self._restore(await anyio.to_thread.run_sync(_load, self._path))
        self._tasks.add(start_periodic("standings", self._measure_and_save))

    async def close(self) -> None:
        await self._tasks.close()
        await self._save()

    async def measure(self, *, has_changed: bool = False) -> None:
        """Measure the lag of all groups, unless a recent measurement exists.

        `has_changed` forces a new measurement, because a group's offsets were changed.
        """
        async with self._lock:
            if self._is_measured and not has_changed and 0 <= self._now_ms() - self._measured_ms < MAX_AGE_MS:
                return
            meter = LagMeter(self._node.partitions, self._node.shard_access, READS_MAX)
            queries, lags = list[LagQuery](), list[PartitionLag | None]()
            positions: dict[SeriesKey, slice] = {}
            active, inactive, omitted_count = await self._list_groups()
            work = inactive_count = 0
            for number, group in enumerate([*active, *inactive]):
                if inactive_count >= INACTIVE_SERIES_MAX:
                    break
                is_inactive = number >= len(active)
                omitted_count -= is_inactive and group.shard.is_leader
                for topic, offsets in self._list_positions(group):
                    inactive_count += is_inactive
                    key = SeriesKey(group.group_id, topic.topic_id.bytes)
                    series = self._series.get(key) or self._series.setdefault(key, _Series())
                    series.topic, series.is_led = topic.name, group.shard.is_leader
                    positions[key] = slice(len(queries), len(queries) + len(offsets))
                    for partition, offset in offsets.items():
                        queries.append(LagQuery(topic, partition, offset, series.lookups.get(partition)))
                        lags.append(await meter.measure(queries[-1]))
                    if (work := work + len(offsets)) >= SLICE_PARTITIONS:
                        work = 0
                        await asyncio.sleep(0)
            await self._node.partition_reads.fill_lags(queries, lags)
            for number, (key, at) in enumerate(positions.items()):
                if number >= HISTORIES_MAX:
                    self._series[key].history = LagHistory()
                self._series[key].add(queries[at], lags[at], self._now_ms())
            self._retain(positions)
            self.omitted_group_count, self._is_measured, self._measured_ms = omitted_count, True, self._now_ms()

    async def list_series(self, selection: LagSelection) -> list[LagSeries]:
        """Return the current lag of the selected groups and topics of the whole cluster, by group and topic."""
        return await self._rpcs.list_all(selection)

    async def _list_local(self, selection: LagSelection) -> list[LagSeries]:
        await self.measure()
        return [
            LagSeries(key.group_id, one.topic, one.lag, [] if selection.group_id is None else [*one.history])
            for key, one in self._iter_current()
            if selection.topic_id in {None, key.topic_id} and selection.group_id in {None, key.group_id}
        ]

    def iter_coordinated(self) -> Iterator[tuple[str, str, ConsumerLag]]:
        """Yield (group, topic, lag) for the groups that this node coordinates."""
        return ((key.group_id, one.topic, one.lag) for key, one in self._iter_current() if one.is_led)

    # Measurement

    async def _measure_and_save(self) -> float:
        await self.measure()
        if not 0 <= self._now_ms() - self._saved_ms < SAVE_INTERVAL_MS:
            await self._save()
        return MEASURE_INTERVAL_S

    def _iter_current(self) -> Iterator[tuple[SeriesKey, _Series]]:
        return ((key, self._series[key]) for key in sorted(self._present))

    async def _list_groups(self) -> tuple[list[_Group], list[_Group], int]:
        """Return the active groups, the latest inactive ones, and the number of all inactive ones that are led here.

        Groups are in order of their claim to a history.
        """
        active, inactive, led_count = list[_Group](), list[_Group](), 0
        since_ms, work = self._now_ms() - ACTIVE_MS, 0
        for shard in tuple(self._node.shards.values()):
            slots = shard.state.section(GroupSlots)
            for slot in [slots[number] for number in slots.numbers()]:
                for group_id in slot:
                    group = _Group(
                        group_id, slot, shard, slot.has_members(group_id), slot.offsets(group_id).last_commit_ms
                    )
                    if group.has_members or group.last_commit_ms >= since_ms:
                        active.append(group)
                    elif group.last_commit_ms:
                        inactive.append(group)
                        led_count += shard.is_leader
                if (work := work + len(slot)) >= INACTIVE_SERIES_MAX:
                    work, inactive = 0, heapq.nlargest(INACTIVE_SERIES_MAX, inactive, _get_last_commit_ms)
                    await asyncio.sleep(0)
        # Groups with members are sorted by name, or their commits would make them take turns at the limit.
        active.sort(key=lambda one: (0, 0, one.group_id) if one.has_members else (1, -one.last_commit_ms, one.group_id))
        return active, heapq.nlargest(INACTIVE_SERIES_MAX, inactive, _get_last_commit_ms), led_count

    def _list_positions(self, group: _Group) -> list[tuple[Topic, dict[int, int]]]:
        """Return the offset from which a group has yet to read each partition that it has committed or is assigned."""
        assigned, committed = self._find_assigned(group), group.slot.offsets(group.group_id)
        positions: list[tuple[Topic, dict[int, int]]] = []
        for name in dict.fromkeys([*committed.list_topics(), *assigned]):
            try:
                topic = self._node.topics.get(name)
            except UnknownTopicError:
                continue
            found = committed.find(committed.list_topic_partitions(name), {name: topic.topic_id.bytes})
            offsets = dict.fromkeys(assigned.get(name, ()), 0) | {at: one.offset for (_, at), one in found.items()}
            # Clients can commit and assign partitions that do not exist.
            if offsets := {at: offset for at, offset in offsets.items() if 0 <= at < topic.partition_count}:
                positions.append((topic, offsets))
        return positions

    def _find_assigned(self, group: _Group) -> dict[str, list[int]]:
        """Return the partitions of a group's members by topic, as of the last stored assignment."""
        assigned: dict[str, list[int]] = {}
        classic, state = group.slot.find_classic_group(group.group_id), group.slot.find_consumer_group(group.group_id)
        if classic is not None and classic.protocol_type == CONSUMER_PROTOCOL:
            for member in classic.members:
                with suppress(ValueError):
                    for name, partition in read_assignment(member.assignment):
                        if expects_commits(group.group_id, classic.protocol, name):
                            assigned.setdefault(name, []).append(partition)
        for member in state.members.values() if state is not None else ():
            for topic_id, partition in sorted(member.assigned | member.revoking | member.target):
                with suppress(UnknownTopicIdError):
                    assigned.setdefault(self._node.topics.get_by_id(UUID(bytes=topic_id)).name, []).append(partition)
        return assigned

    def _retain(self, measured: Collection[SeriesKey]) -> None:
        """Keep the measured series in their order, followed by the latest others for which there is room."""
        since_ms = self._now_ms() - RETENTION_MS
        others = [key for key, one in self._series.items() if key not in measured and one.history.last_ms >= since_ms]
        kept = heapq.nlargest(HISTORIES_MAX - len(measured), others, lambda key: self._series[key].history.last_ms)
        self._series, self._present = {key: self._series[key] for key in (*measured, *kept)}, set(measured)

    # Persistence

    def _restore(self, saved: Iterable[_SavedSeries]) -> None:
        for one in saved:
            with suppress(ValueError):
                self._series[SeriesKey(one.group_id, one.topic_id)] = _Series(
                    history=LagHistory.from_saved(one.history)
                )

    async def _save(self) -> None:
        self._saved_ms = self._now_ms()
        saved = [_SavedSeries(*key, one.history.to_saved()) for key, one in islice(self._series.items(), HISTORIES_MAX)]
        await save_state(_write, self._path, saved)


def _get_last_commit_ms(group: _Group) -> int:
    return group.last_commit_ms


def _load(path: Path) -> list[_SavedSeries]:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=list[_SavedSeries])[:HISTORIES_MAX]
    except OSError, msgspec.DecodeError:
        return []


def _write(path: Path, saved: list[_SavedSeries]) -> None:
    """Replace the history file without fsync. A crash can lose only lag history, normally a few minutes of it."""
    new = path.with_name(f"{path.name}.new")
    with suppress(OSError):
        new.write_bytes(msgspec.msgpack.encode(saved))
        new.replace(path)
