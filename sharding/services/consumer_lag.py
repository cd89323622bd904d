"""Consumer lag tracking, in records and in event time, with a lag history per group and topic.

Every replica of a group's slot (its coordinator partition) measures the lag itself, whether or not it leads, and asks
other nodes about the partitions that it lacks. The history therefore survives a leader change, and a file preserves it
across restarts. The time during which a node was down is reported as unknown (see `groups.lag_history`).
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import anyio.to_thread
import msgspec

from raft.tasks import TaskSet, start_periodic

from ..api.partitions import PartitionsApi
from ..api.topics import Topic, TopicsApi
from ..cluster.shard_access import ShardAccess
from ..errors import UnknownTopicError
from ..groups.coordinator_state import GroupSlots
from ..groups.lag_history import RETENTION_MS, LagHistory, LagPoint, SavedLagHistory
from ..groups.offsets import Offsets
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
SERIES_MAX: Final = 1_000
"""The maximum number of tracked (group, topic) pairs. Beyond it, the pairs that were tracked first are kept."""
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
            meter, found = LagMeter(self._node.partitions, self._node.shard_access, READS_MAX), set[SeriesKey]()
            queries, lags = list[LagQuery](), list[PartitionLag | None]()
            positions: list[tuple[_Series, slice]] = []
            stale = sorted(
                self._series.keys() - self._present, key=lambda one: (-self._series[one].history.last_ms, one)
            )
            work = 0
            for group_id, topic, committed, is_led in self._iter_committed():
                if (work := work + 1) >= SLICE_PARTITIONS:
                    work = 0
                    await asyncio.sleep(0)
                key = SeriesKey(group_id, topic.topic_id.bytes)
                if key not in self._series and len(self._series) >= SERIES_MAX and not stale:
                    continue
                offsets = _read_offsets(committed, topic)
                work += len(offsets)
                if not offsets or (series := self._get_series(key, found, stale)) is None:
                    continue
                found.add(key)
                series.topic, series.is_led = topic.name, is_led
                positions.append((series, slice(len(queries), len(queries) + len(offsets))))
                for partition, offset in offsets.items():
                    queries.append(LagQuery(topic, partition, offset, series.lookups.get(partition)))
                    lags.append(await meter.measure(queries[-1]))
            await self._node.partition_reads.fill_lags(queries, lags)
            for series, at in positions:
                series.add(queries[at], lags[at], self._now_ms())
            self._present, self._is_measured, self._measured_ms = found, True, self._now_ms()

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

    def _iter_committed(self) -> Iterator[tuple[str, Topic, Offsets, bool]]:
        """Yield (group, topic, the group's offsets, whether this node coordinates the group).

        Topics that no longer exist are skipped.
        """
        for shard in tuple(self._node.shards.values()):
            slots = shard.state.section(GroupSlots)
            for slot in [slots[number] for number in slots.numbers()]:
                for group_id in tuple(slot):
                    offsets = slot.offsets(group_id)
                    for name in offsets.list_topics():
                        try:
                            topic = self._node.topics.get(name)
                        except UnknownTopicError:
                            continue
                        yield group_id, topic, offsets, shard.is_leader

    def _get_series(self, key: SeriesKey, found: set[SeriesKey], stale: list[SeriesKey]) -> _Series | None:
        """Return the series for a key. At the limit, a new one replaces the last of `stale`, or None is returned."""
        if (known := self._series.get(key)) is not None:
            return known
        while len(self._series) >= SERIES_MAX:
            if not stale:
                return None
            if (oldest := stale.pop()) not in found:
                self._series.pop(oldest, None)
        series = self._series[key] = _Series()
        return series

    # Persistence

    def _restore(self, saved: Iterable[_SavedSeries]) -> None:
        for one in saved:
            with suppress(ValueError):
                self._series[SeriesKey(one.group_id, one.topic_id)] = _Series(
                    history=LagHistory.from_saved(one.history)
                )

    async def _save(self) -> None:
        self._saved_ms = now_ms = self._now_ms()
        for key in [key for key, one in self._series.items() if now_ms - one.history.last_ms > RETENTION_MS]:
            if key not in self._present:
                del self._series[key]
        saved = [_SavedSeries(*key, one.history.to_saved()) for key, one in self._series.items()]
        await save_state(_write, self._path, saved)


def _read_offsets(committed: Offsets, topic: Topic) -> dict[int, int]:
    found = committed.find(committed.list_topic_partitions(topic.name), {topic.name: topic.topic_id.bytes})
    # Clients can commit offsets for partitions that do not exist.
    return {at: one.offset for (_, at), one in found.items() if at < topic.partition_count}


def _load(path: Path) -> list[_SavedSeries]:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=list[_SavedSeries])[:SERIES_MAX]
    except (OSError, msgspec.DecodeError):
        return []


def _write(path: Path, saved: list[_SavedSeries]) -> None:
    """Replace the history file without fsync. A crash can lose only lag history, normally a few minutes of it."""
    new = path.with_name(f"{path.name}.new")
    with suppress(OSError):
        new.write_bytes(msgspec.msgpack.encode(saved))
        new.replace(path)
