"""Memory budget: measures usage, then shrinks caches, seals splits early and rejects writes as the limit nears.

`memory_rules` has the thresholds. Only memory that the operating system cannot reclaim is counted, which excludes
mapped files. Worker processes (merges, packing) are not counted, because their work frees the memory that is.
"""

import asyncio
import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from oscompat.memory import anonymous_bytes
from raft.tasks import TaskSet, start_periodic
from store.index.time_index import OFFSET_MAX
from store.model.events import TIMESTAMP_MS_MAX

from ..errors import ShardingError
from ..shards.shard import Shard
from ..shards.source_holds import UNLIMITED
from ..streams.local_topics import LocalTopic, LocalTopics, StreamTopic
from ..streams.time_services import TimeServices
from . import memory_rules
from .disk_messages import format_size
from .memory_rules import MemoryState, UnsealedSize

# One row of an offset index, plus its serialized form for the next checkpoint.
INDEXED_BATCH_BYTES: Final = 72
ARROW_BYTES: Final = 40 << 20
LOG_INTERVAL_S: Final = 10.0
SEAL_PAUSE_S: Final = 1.0


def node_bytes() -> int:
    """Return the process's anonymous memory, plus an allowance for pyarrow until the first query loads it."""
    return anonymous_bytes() + (0 if "pyarrow" in sys.modules else ARROW_BYTES)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemorySettings:
    """Settings of the memory budget. `measure` returns the bytes that the node uses.

    If `measure` is None, the sizes that the node's components report are summed instead. An embedded node needs that,
    because the user's program has memory of its own.
    """

    bytes_max: int
    measure: Callable[[], int] | None = node_bytes


class ShrinkableCache(Protocol):
    """A cache that can be shrunk. `store.limits.lru_cache.BytesCache` implements it."""

    @property
    def configured_bytes_max(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    def resize(self, share: float) -> None: ...


class MemoryBudget:
    """Runs the tasks that monitor memory and seal early. `state` and `used_bytes` are from the latest check."""

    def __init__(
        self,
        settings: MemorySettings,
        shards: Mapping[int, Shard],
        time: TimeServices | None,
        caches: Sequence[ShrinkableCache],
        *,
        logger: logging.Logger,
    ) -> None:
        self.state = MemoryState.ROOMY
        self.used_bytes = 0
        self.bytes_max = settings.bytes_max
        self._measure = settings.measure
        self._measured_bytes = self._live_bytes = self._reusable_bytes = 0
        self._shards = shards
        self._time = time
        self._caches = caches
        self._logger = logger
        self._logged_state, self._logged_s = MemoryState.ROOMY, -LOG_INTERVAL_S
        self._tasks = TaskSet()

    def start(self) -> None:
        for name, work in (("memory", self._watch), ("seal early", self._seal_early)):
            self._tasks.add(start_periodic(name, work))

    async def close(self) -> None:
        await self._tasks.close()

    # Measuring.

    def measure_components(self) -> dict[str, int]:
        """Return the approximate bytes used by each of the node's main memory consumers."""
        shards = self._shards.values()
        batch_count = sum(len(chain.index) for shard in shards for chain in shard.state.chains.values())
        return {
            "live": sum(
                partition.size_bytes for topic in self._list_live_topics() for partition in topic.live.partitions
            ),
            "offsets": batch_count * INDEXED_BATCH_BYTES,
            "caches": sum(cache.size_bytes for cache in self._caches),
            "inflight": sum(shard.inflight_bytes for shard in shards),
            "inflation": max((shard.decompression.held_bytes for shard in shards), default=0),
        }

    def _list_live_topics(self) -> list[LocalTopic]:
        topics = () if self._time is None else self._time.topics.by_id.values()
        return [one for one in topics if one.live_index is not None]

    # Enforcing the limit.

    async def _watch(self) -> float:
        self.check()
        return memory_rules.compute_pause_s(self.used_bytes, self.bytes_max, self.state)

    def check(self) -> None:
        """Measure memory usage, and adjust caches, write admission and index growth to it. Raises: OSError."""
        parts = self.measure_components()
        measured_bytes = sum(parts.values()) if self._measure is None else self._measure()
        changes = measured_bytes - self._measured_bytes, parts["live"] - self._live_bytes
        self._reusable_bytes = memory_rules.estimate_reusable_bytes(self._reusable_bytes, *changes, self.bytes_max)
        self._measured_bytes, self._live_bytes = measured_bytes, parts["live"]
        self.used_bytes = measured_bytes - self._reusable_bytes
        freeable_bytes = parts["live"] + parts["offsets"]
        self.state = memory_rules.compute_memory_state(self.used_bytes, freeable_bytes, self.bytes_max, self.state)
        usual_bytes = sum(cache.configured_bytes_max for cache in self._caches)
        for cache in self._caches:
            cache.resize(memory_rules.compute_cache_share(usual_bytes, self.bytes_max, self.state))
        if self._time is not None and sum(cache.size_bytes for cache in self._caches) < parts["caches"] / 2:
            self._time.heap_trimmer.request()
        rejection = "" if self.state < MemoryState.FULL else self._format_rejection()
        for shard in self._shards.values():
            shard.memory_error = rejection
        if self._time is not None:
            self._time.indexes.set_growth(is_allowed=self.state is not MemoryState.SPENT)
        self._log_state()

    def _format_rejection(self) -> str:
        used, limit = format_size(self.used_bytes), format_size(self.bytes_max)
        return (
            f"The node uses {used} of its {limit} of memory. It rejects records until some have been written to"
            " files. Retry later, or raise memory_bytes_max."
        )

    def _log_state(self) -> None:
        """Log when rejection of records starts or stops, at most every `LOG_INTERVAL_S`, as it flaps under load."""
        now_s = asyncio.get_running_loop().time()
        is_full, was_full = self.state >= MemoryState.FULL, self._logged_state >= MemoryState.FULL
        if is_full is was_full or now_s - self._logged_s < LOG_INTERVAL_S:
            return
        if is_full:
            parts = ", ".join(f"{name} {format_size(size)}" for name, size in self.measure_components().items())
            self._logger.warning("%s Usage: %s.", self._format_rejection(), parts)
        else:
            self._logger.info("Records are accepted again. The node uses %s of memory.", format_size(self.used_bytes))
        self._logged_state, self._logged_s = self.state, now_s

    @property
    def needs_packing(self) -> bool:
        """Whether memory is tight and the offset indexes are large.

        Small batches fill them; only packing shrinks them.
        """
        offsets_bytes = self.measure_components()["offsets"] if self.state >= MemoryState.TIGHT else 0
        return offsets_bytes > memory_rules.NOTABLE_SHARE * self.bytes_max

    async def _seal_early(self) -> float:
        if self._time is None:
            return LOG_INTERVAL_S
        if self.state >= MemoryState.TIGHT:
            self._time.heap_trimmer.request()
        live = {local.topic.topic_id: local.live for local in self._list_live_topics()}
        unsealed = [self._estimate_unsealed(local, self._time.topics) for local in self._list_live_topics()]
        largest = memory_rules.choose_topics_to_seal(unsealed, self.used_bytes, self.bytes_max, self.state)
        await self._limit_source_holds(self._time)
        lifted = self._lift_recovery_holds(self._time)
        for topic_id in dict.fromkeys([*lifted, *largest]):
            topic = self._time.topics.find(topic_id)
            if topic is not None and self._time.topics.makes_runs(topic):
                try:
                    # Without a leader, the cut would wait for its timeout, and delay the seals of the other topics.
                    if topic_id not in lifted and (await self._time.progress.read(topic)).leaderless is not None:
                        continue
                    number = self._time.topics.target_split_number(topic)
                    await self._time.notifier.end_split(topic, lifts_hold=topic_id in lifted)
                    for partition in (
                        live[topic_id].partitions if self._time.topics.target_split_number(topic) > number else ()
                    ):
                        partition.reset_dictionaries()
                except ShardingError as error:
                    self._logger.info("Cannot seal topic %s early: %s", topic_id.hex(), error)
        return SEAL_PAUSE_S

    async def _limit_source_holds(self, time: TimeServices) -> None:
        """Keep the events that wait for sources within a share of the memory, starting with the largest topic.

        A topic whose hold has no limit makes the sources that are ahead wait instead.
        """
        marks = time.progress.sources
        held = [
            (_measure_pending_bytes(one, time.topics), one.topic)
            for one in self._list_live_topics()
            if marks.has_holds(one.topic)
        ]
        excess_bytes = sum(size for size, _ in held) - memory_rules.HELD_SHARE * self.bytes_max
        crowded: list[StreamTopic] = []
        for size_bytes, topic in sorted(held, key=lambda one: -one[0]):
            if excess_bytes > 0:
                crowded.append(topic)
                excess_bytes -= size_bytes
        marks.crowded_topics = {one.topic_id for one in crowded if one.source_hold_ms == UNLIMITED}
        for topic in crowded:
            try:
                await time.notifier.release_sources(topic)
            except ShardingError as error:
                self._logger.info("Cannot release the sources of topic %s: %s", topic.name, error)

    def _lift_recovery_holds(self, time: TimeServices) -> list[bytes]:
        """Lift the recovery holds if they keep too many events in memory, and return the ids of their topics.

        Only final events can be sealed and leave memory.
        """
        if time.holds is None or self.state < MemoryState.TIGHT:
            return []
        counts = time.holds.record_counts()
        held = [one for one in self._list_live_topics() if counts.get(one.topic.topic_id)]
        held_bytes = sum(counts[one.topic.topic_id] * _event_bytes(one) for one in held)
        if held_bytes < memory_rules.NOTABLE_SHARE * self.bytes_max:
            return []
        for one in held:
            time.holds.lift(one.topic.topic_id)
        self._logger.warning(
            "Memory is short, so the recovery hold of %d topics is lifted and buffered records may become late."
            " Raise memory_bytes_max to hold a larger backlog.",
            len(held),
        )
        return [one.topic.topic_id for one in held]

    def _estimate_unsealed(self, topic: LocalTopic, topics: LocalTopics) -> UnsealedSize:
        """Estimate the live index bytes of a topic's open and closed splits from the average event size."""
        partitions = topic.live.local_partitions
        indexed_count = sum(partition.event_count for partition in partitions)
        local_bytes = sum(partition.size_bytes for partition in partitions)
        event_bytes = local_bytes / max(1, indexed_count)
        open_count = sum(chain.newest.record_count for chain in topics.find_local_chains(topic.topic).values())
        closed_count = max(0, indexed_count + topic.live.lag - open_count)
        open_bytes, closed_bytes = int(open_count * event_bytes), int(closed_count * event_bytes)
        # Mirrored events are not counted by split. A pending seal is expected to release them.
        mirrored_bytes = sum(partition.size_bytes for partition in topic.live.partitions) - local_bytes
        last = topic.history.last_published
        if topics.target_split_number(topic.topic) > (0 if last is None else last.number + 1):
            return UnsealedSize(topic.topic.topic_id, open_bytes, closed_bytes + mirrored_bytes)
        return UnsealedSize(topic.topic.topic_id, open_bytes + mirrored_bytes, closed_bytes)


def _event_bytes(topic: LocalTopic) -> float:
    """Return the average size of the live index for each event of a local partition."""
    count = sum(one.event_count for one in topic.live.local_partitions)
    return sum(one.size_bytes for one in topic.live.partitions) / max(1, count)


def _measure_pending_bytes(topic: LocalTopic, topics: LocalTopics) -> float:
    """Estimate the live index bytes of the events above the watermark, as far as this node's fences show it."""
    fences = [chain.newest.fence_ms for chain in topics.find_local_chains(topic.topic).values()]
    fence_ms = max(fences, default=TIMESTAMP_MS_MAX)
    indexes = [one.snapshot() for one in topic.live.local_partitions]
    count = sum(one.event_count for one in topic.live.local_partitions)
    return (count - sum(one.count_emitted(OFFSET_MAX, fence_ms) for one in indexes)) * _event_bytes(topic)
