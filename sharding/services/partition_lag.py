"""Consumer lag: its measurement on a local replica of one partition, and its total for a topic."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from store.errors import StoreError
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

from ..api.partitions import PartitionsApi
from ..api.topics import Topic
from ..cluster.shard_access import ShardAccess
from ..errors import ShardingError
from ..groups.consumer_lag import consumer_lag
from ..shards.event_times import find_by_offset
from ..shards.shard import Shard
from ..shards.shard_state import Chain

PRECISION_MS: Final = 1_000
"""If a batch's timestamps span less than this, its earliest timestamp is used for all of its events."""


class EventLookup(NamedTuple):
    """An offset, and the timestamp of the first event at or after it, which was read from disk."""

    offset: int
    timestamp_ms: int


class LagQuery(NamedTuple):
    """A committed offset in a partition. `lookup` comes from the previous measurement, and may save a read."""

    topic: Topic
    partition: int
    offset: int
    lookup: EventLookup | None


class PartitionLag(NamedTuple):
    """The number of unread records, the partition's largest timestamp, and that of its first unread event."""

    lag: int
    newest_ms: int = TIMESTAMP_MS_MIN
    unread_ms: int | None = None
    lookup: EventLookup | None = None


class ConsumerLag(NamedTuple):
    """A group's lag in one topic. A field is None if a partition cannot be read.

    `event_ms` is the timestamp of the first unread event, or of the newest event if all are read. `behind_ms` is the
    time from that event to the newest one.
    """

    lag: int | None
    behind_ms: int | None
    event_ms: int | None


UNKNOWN: Final = ConsumerLag(None, None, None)


def combine_lags(partitions: Sequence[PartitionLag | None]) -> ConsumerLag:
    """Return a group's lag in a topic from that in each partition."""
    known = [one for one in partitions if one is not None]
    if len(known) < len(partitions):
        return UNKNOWN
    lag, newest_ms = sum(one.lag for one in known), max((one.newest_ms for one in known), default=TIMESTAMP_MS_MIN)
    if newest_ms == TIMESTAMP_MS_MIN:
        return ConsumerLag(lag, None if lag else 0, None)
    event_ms = min((one.unread_ms for one in known if one.unread_ms is not None), default=newest_ms)
    return ConsumerLag(lag, min(max(0, newest_ms - event_ms), TIMESTAMP_MS_MAX), event_ms)


class LagMeter:
    """Measures partitions with at most `reads_max` batch reads in all. The index has most timestamps."""

    def __init__(self, partitions: PartitionsApi, access: ShardAccess, reads_max: int) -> None:
        self._partitions = partitions
        self._access = access
        self._reads_left = reads_max

    async def measure(self, query: LagQuery) -> PartitionLag | None:
        """Return None if the partition is not on this node, was deleted, or cannot be read."""
        topic = query.topic
        try:
            if (bounds := self._partitions.get_offset_range(topic, query.partition)) is None:
                return None
            lag = consumer_lag(query.offset, bounds)
            if topic.is_view:
                return PartitionLag(lag)
            shard, chain = self._access.get_shard_and_chain(topic.topic_id.bytes, query.partition)
            return PartitionLag(lag, chain.newest.greatest_ms, *await self._find_event_time(query, shard, chain))
        except ShardingError, StoreError, OSError:
            return None

    async def _find_event_time(
        self, query: LagQuery, shard: Shard, chain: Chain
    ) -> tuple[int | None, EventLookup | None]:
        """Return the timestamp of the first unread event, or None if there is none yet, and the lookup to keep."""
        offset, lookup = max(query.offset, chain.newest.log_start), query.lookup
        if offset >= chain.newest.committed_offset:
            return None, lookup
        if lookup is not None and lookup.offset == offset:
            return lookup.timestamp_ms, lookup
        indexed = chain.index.find(offset)
        if (
            indexed is not None
            # At the log start, the batch's earliest event may be a deleted one.
            and indexed.base_offset >= chain.newest.log_start
            # A gap in a restored log has no timestamp.
            and indexed.least_ms != TIMESTAMP_MS_MIN
            and 0 <= indexed.greatest_ms - indexed.least_ms < PRECISION_MS
        ):
            return indexed.least_ms, lookup
        if not self._reads_left:
            return None if lookup is None else lookup.timestamp_ms, lookup
        self._reads_left -= 1
        found = await find_by_offset(shard, chain, offset)
        if found is None:
            # Only transaction markers may follow so far. Do not keep this, so that the next measurement looks again.
            return None, lookup
        return found.timestamp_ms, EventLookup(offset, found.timestamp_ms)
