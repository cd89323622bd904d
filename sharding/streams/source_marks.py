"""Reads the watermarks of a topic's sources from this node's replicas, for `shards.source_holds`."""

from collections.abc import Callable
from typing import NamedTuple

from ..shards.shard import Shard
from ..shards.source_holds import ChannelMark, iter_marks
from ..shards.watermark_rules import STALL_MS
from .local_topics import StreamTopic, TimeNode


class _Leadership(NamedTuple):
    """A shard's term and the wall clock minus the monotonic clock, which have been unchanged since `since_ms`."""

    term: int
    clock_offset_ms: int
    since_ms: int


class SourceMarks:
    """Lists marks. `crowded_topics` have too many events in memory for a hold that has no limit (`sync.hold.ms=-1`)."""

    def __init__(self, node: TimeNode, monotonic_ms: Callable[[], int]) -> None:
        self.crowded_topics: set[bytes] = set()
        self._node = node
        self._monotonic_ms = monotonic_ms
        self._leaderships: dict[int, _Leadership] = {}

    def has_holds(self, topic: StreamTopic) -> bool:
        return topic.source_hold_ms != 0 and topic.topic_id in self._node.catalog.sync.sources

    def list_marks(self, topic: StreamTopic, shard: Shard) -> list[ChannelMark]:
        """Return the marks of the active sources in one shard that may still hold the watermark."""
        if not self.has_holds(topic):
            return []
        hold_ms, now_ms = topic.source_hold_ms, self._node.now_ms()
        chains = {
            partition: shard.state.chains.get((topic.topic_id, partition))
            for partition in topic.partitions_by_shard[shard.shard_id]
        }
        marks: list[ChannelMark] = []
        for name, record in self._node.catalog.sync.get_sources(topic.topic_id).items():
            if not record.is_retired and (chain := chains.get(record.partition)) is not None:
                channels = chain.inbound.by_source.get(name, {})
                marks += iter_marks(name, record.registered_ms, channels, hold_ms=hold_ms, now_ms=now_ms)
        is_leader_new = self._measure_leadership_ms(shard, now_ms) < hold_ms
        return marks if is_leader_new else [one for one in marks if not one.is_stalled]

    def _measure_leadership_ms(self, shard: Shard, now_ms: int) -> int:
        """Return for how long the shard is known to have had its leader, without a step of the wall clock."""
        monotonic_ms, known = self._monotonic_ms(), self._leaderships.get(shard.shard_id)
        offset_ms, term = now_ms - monotonic_ms, shard.group.term
        is_same = known is not None and known.term == term and abs(known.clock_offset_ms - offset_ms) <= STALL_MS
        since_ms = known.since_ms if known is not None and is_same else monotonic_ms
        self._leaderships[shard.shard_id] = _Leadership(term, offset_ms, since_ms)
        return monotonic_ms - since_ms
