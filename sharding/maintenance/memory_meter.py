"""Estimates the memory that each topic holds, and how much of it sealing or packing would free.

Only topics that have changed are measured again, so idle ones cost nothing.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from store.index.time_index import OFFSET_MAX
from store.model.events import TIMESTAMP_MS_MAX

from ..shards.idempotent_producers import PRODUCER_BYTES
from ..shards.shard import Shard
from ..streams.local_topics import LocalTopic, LocalTopics
from ..streams.time_services import TimeServices
from .memory_rules import TopicMemory

# One row of an offset index, plus its serialized form for the next checkpoint.
INDEXED_BATCH_BYTES: Final = 72
# Less than this share of the limit is not worth counting batches or searching an index for.
PRECISION_SHARE: Final = 1 / 1024
# Packing shrinks the offset indexes without a command, so they are also counted at this interval.
RECOUNT_S: Final = 15.0


class StreamSize(NamedTuple):
    """The bytes in a stream's live index and ticks, those still to be indexed, and their average for one event."""

    memory: TopicMemory
    live_bytes: int
    tick_bytes: int
    unindexed_bytes: int
    event_bytes: float
    is_split_empty: bool


class MemoryMeter:
    """`streams` and `offset_bytes` have the sizes by topic id, as of the last `update`."""

    def __init__(self, shards: Mapping[int, Shard], time: TimeServices, bytes_max: int) -> None:
        self.streams: dict[bytes, StreamSize] = {}
        self.offset_bytes: Counter[bytes] = Counter()
        self.producer_bytes = 0
        self._shards = shards
        self._time = time
        self._precision_bytes = PRECISION_SHARE * bytes_max
        self._command_count = 0
        self._recount_s = 0.0
        self._changed: set[bytes] = set()
        if bytes_max:  # Otherwise no update would empty the set.
            self._changed.update(time.topics.by_id)
            time.indexes.on_resized.subscribe(self._changed.add)

    def update(self, now_s: float, *, is_packing: bool) -> None:
        command_count = sum(shard.applied_command_count for shard in self._shards.values())
        added_bytes = abs(command_count - self._command_count) * INDEXED_BATCH_BYTES
        if is_packing or added_bytes > self._precision_bytes or now_s >= self._recount_s:
            self._command_count, self._recount_s = command_count, now_s + RECOUNT_S
            self._count_batches()
        for topic_id in [*self._changed]:
            local = self._time.topics.by_id.get(topic_id)
            if local is None or local.live_index is None or not local.live.exists:
                self.streams.pop(topic_id, None)
                self._changed.discard(topic_id)
                continue
            size = self.streams[topic_id] = self._measure_stream(local, self._time.topics)
            # Indexing and sealing continue without a change of the log.
            if not size.memory.closed_bytes and not local.live.lag:
                self._changed.discard(topic_id)

    def list_topics(self, unindexed: Collection[bytes] = ()) -> list[TopicMemory]:
        topics = {at: one.memory for at, one in self.streams.items() if one.memory.total_bytes and at not in unindexed}
        for topic_id, size_bytes in self.offset_bytes.items():
            topics[topic_id] = (topics.get(topic_id) or TopicMemory(topic_id))._replace(offset_bytes=size_bytes)
        return [*topics.values()]

    def _count_batches(self) -> None:
        self.offset_bytes.clear()
        chains = (chain for shard in self._shards.values() for chain in shard.state.producer_marks)
        self.producer_bytes = PRODUCER_BYTES * sum(len(chain.newest.producers) for chain in chains)
        for shard in self._shards.values():
            for (topic_id, _), chain in shard.state.chains.items():
                if count := len(chain.index):
                    self.offset_bytes[topic_id] += count * INDEXED_BATCH_BYTES

    def _measure_stream(self, local: LocalTopic, topics: LocalTopics) -> StreamSize:
        topic, partitions, sealed = local.topic, local.live.local_partitions, local.history.sealed
        chains, number = topics.find_local_chains(topic).values(), topics.target_split_number(topic)
        if indexed_count := sum(one.event_count for one in partitions):
            event_bytes = sum(one.size_bytes for one in partitions) / indexed_count
        else:
            event_bytes = before.event_bytes if (before := self.streams.get(topic.topic_id)) else 0.0
        # Sealing may overtake the index, which then skips those events.
        lag = sum(min(one.lag, max(0, one.log.stable_offset - sealed.cut_offset(one.partition))) for one in partitions)
        live_bytes, unindexed_bytes = local.live.size_bytes - local.live.tick_bytes, int(lag * event_bytes)
        tick_bytes = local.live.tick_bytes + sum(chain.tick_bytes for chain in chains)
        total_bytes = live_bytes + tick_bytes + unindexed_bytes
        open_count = sum(chain.newest.record_count for chain in chains if chain.newest.number >= number)
        open_bytes = min(total_bytes, int(open_count * event_bytes))
        last = local.history.last_published
        if not topics.makes_runs(topic):
            memory = TopicMemory(topic.topic_id, held_bytes=total_bytes)
        elif number > (0 if last is None else last.number + 1) or local.history.awaited:
            memory = TopicMemory(topic.topic_id, open_bytes, closed_bytes=total_bytes - open_bytes)
        else:
            # The last seal has left the events above its watermark. Another one frees those that are final by now.
            held_bytes = max(0, int((indexed_count + lag - open_count) * event_bytes))
            if held_bytes > self._precision_bytes:
                held_bytes = min(held_bytes, int(count_pending_events(local, topics) * event_bytes))
            # An empty split is cut only for such events, and only once all of them are final.
            if not open_count and not local.live.is_mirroring and (held_bytes or not indexed_count):
                held_bytes = total_bytes
            memory = TopicMemory(topic.topic_id, total_bytes - held_bytes, held_bytes=held_bytes)
        return StreamSize(memory, live_bytes, tick_bytes, unindexed_bytes, event_bytes, not open_count)


def count_pending_events(local: LocalTopic, topics: LocalTopics) -> int:
    """Count the events above the watermark, as far as this node's fences show it. Unindexed ones may all be."""
    splits = [chain.newest for chain in topics.find_local_chains(local.topic).values()]
    fence_ms = max((one.fence_ms for one in splits), default=TIMESTAMP_MS_MAX)
    if all(one.greatest_ms <= fence_ms for one in splits):
        return 0
    return sum(
        one.event_count + one.lag - one.snapshot().count_emitted(OFFSET_MAX, fence_ms)
        for one in local.live.local_partitions
    )
