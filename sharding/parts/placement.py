"""Decides which nodes can serve which parts of a topic. No other module of this package looks at replica sets."""

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from store.runs.manifest import SplitManifest

from ..streams.local_topics import LocalTopic, LocalTopics, StreamTopic, TimeNode
from .read_point import Part


class PartsNode(TimeNode, Protocol):
    """The node functions that this package needs. Implemented by `cluster.shard_access.ShardAccess`."""

    @property
    def catalog_position(self) -> int: ...
    @property
    def is_read_only(self) -> bool: ...
    @property
    def may_use(self) -> Callable[[int], bool]: ...


class Placement:
    """Looks up replicas and holders in this node's catalog, which may be outdated. A wrong node only costs a retry."""

    def __init__(self, node: PartsNode, topics: LocalTopics) -> None:
        self._topics = topics
        self._node = node

    def is_local(self, topic: StreamTopic) -> bool:
        """Return whether this node can run a query on the topic without parts."""
        node = self._node
        if not all(map(node.shards.__contains__, topic.partitions_by_shard)):
            return False
        if (local := self._topics.by_id.get(topic.topic_id)) is None or not local.history.is_whole:
            return False
        # The destination of a move has its shard open while it still copies the log and the runs.
        moves = node.catalog.balancing.moves
        return not moves or all(node.node_id in self._get_replicas(one) for one in moves if one in topic.shards)

    def is_copying(self, topic: StreamTopic) -> bool:
        """Return whether an automatic move is bringing one of the topic's shards here, which may take minutes."""
        catalog = self._node.catalog
        if not catalog.balancing.moves:
            return False
        node_id = self._node.node_id
        moves = ((one, catalog.balancing.moves.get(one)) for one in {*topic.shards})
        return any(move and move.destination == node_id and catalog.shards[one].is_adding(move) for one, move in moves)

    def list_complete_nodes(self, topic: StreamTopic) -> list[int]:
        """Return the nodes that have the whole topic."""
        nodes = self.list_replicas(topic, range(topic.partition_count))
        for record in self._node.catalog.holders.get(topic.topic_id, {}).values():
            if not (nodes := [one for one in nodes if one in record.nodes]):
                break
        return nodes

    def list_holders(self, topic: StreamTopic, manifest: SplitManifest) -> Sequence[int]:
        """Return the nodes that should have a split's runs. The home nodes serve an evicted split."""
        record = self._node.catalog.find_holder_record(topic.topic_id, manifest.number)
        return self._get_replicas(topic.shards[0]) if record is None else record.nodes

    def list_replicas(self, topic: StreamTopic, partitions: Iterable[int]) -> list[int]:
        """Return the nodes that have all of these partitions."""
        first, *others = (self._get_replicas(one) for one in dict.fromkeys(topic.shards[one] for one in partitions))
        return [node_id for node_id in first if all(node_id in replicas for replicas in others)]

    def list_nodes(self, local: LocalTopic, part: Part) -> Sequence[int]:
        """Return the nodes that can serve a part."""
        if part.partitions is not None:
            return self.list_replicas(local.topic, part.partitions)
        if part.until is None:
            return self.list_complete_nodes(local.topic)
        manifest = next(filter(part.overlaps_split, local.history.published), None)
        if manifest is None:
            return [self._node.node_id]  # Any node can tell that an expired split has no events.
        holders = self.list_holders(local.topic, manifest)
        is_only_in_bucket = self._topics.find_uploaded(manifest) and self.list_live_nodes().isdisjoint(holders)
        return [*holders, self._node.node_id] if is_only_in_bucket else holders

    def group_partitions(self, topic: StreamTopic) -> list[tuple[int, ...]]:
        """Group a topic's partitions by their replica sets. The first group has partition 0."""
        groups: dict[frozenset[int], list[int]] = {}
        for partition, shard_id in enumerate(topic.shards):
            groups.setdefault(frozenset(self._get_replicas(shard_id)), []).append(partition)
        return [tuple(partitions) for partitions in groups.values()]

    def has_majority(self, topic: StreamTopic, partitions: Iterable[int] | None = None) -> bool:
        """Return whether the shards of these partitions, or of all, have a leader or can elect one."""
        live = self.list_live_nodes()
        shard_ids = {*topic.shards} if partitions is None else {topic.shards[one] for one in partitions}
        return all(2 * len(live.intersection(one)) > len(one) for one in map(self._get_replicas, shard_ids))

    def list_live_nodes(self) -> set[int]:
        return {self._node.node_id, *self._node.rpc.list_peers()}

    def _get_replicas(self, shard_id: int) -> Sequence[int]:
        catalog = self._node.catalog
        return catalog.list_serving_replicas(shard_id) if shard_id in catalog.shards else ()
