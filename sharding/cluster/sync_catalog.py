"""The catalog's records for edge sync: where topics are delivered, and which sources deliver to them. Pure."""

from collections import Counter
from collections.abc import Mapping

import msgspec

from ..api.sync import Destination, Start


class DestinationRecord(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A topic's destination. `sync_id` is random, and distinguishes it from one that was removed before."""

    sync_id: bytes
    destination: Destination
    start: Start = "earliest"
    is_paused: bool = False


class SourceRecord(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A source, whose `partition` never changes. `registered_ms` is also updated when it is reactivated."""

    partition: int
    owner: str | None
    registered_ms: int
    is_retired: bool = False


class SyncCatalog(msgspec.Struct, array_like=True):
    """Destinations and sources by topic id. Every replica inserts them in log order, so snapshots are equal."""

    destinations: dict[bytes, DestinationRecord] = {}
    sources: dict[bytes, dict[str, SourceRecord]] = {}

    def get_sources(self, topic_id: bytes) -> Mapping[str, SourceRecord]:
        return self.sources.get(topic_id, {})

    def choose_partition(self, topic_id: bytes, partition_count: int) -> int:
        """Return the first partition with the fewest active sources."""
        counts = Counter(one.partition for one in self.get_sources(topic_id).values() if not one.is_retired)
        return min(range(partition_count), key=counts.__getitem__)

    def remove_topic(self, topic_id: bytes) -> None:
        self.destinations.pop(topic_id, None)
        self.sources.pop(topic_id, None)
