"""Reads a standby's own ends and group offsets, and derives the checksums that show whether they have changed."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from uuid import UUID

from ..api.standby_roles import UNBOUND
from ..backups.checksums import compute_checksum
from ..backups.cut_readings import PartitionKey, PartitionReading, ShardQuery, ShardReading
from ..backups.offset_tables import OffsetDecoder, OffsetTable
from ..cluster.catalog import Catalog, TopicRecord
from ..errors import ShardingError
from .context import StandbyNode, list_user_topics


@dataclass(frozen=True)
class LocalState:
    """`partitions` lacks the topics of which a partition is not available. `obstacle` is the first error.

    `offsets` is None if a group coordinator is not available. `busy_groups` have members. `view_inputs` has, for each
    materialized view, the ids and ledger numbers of the topics that it reads.
    """

    records: list[TopicRecord]
    partitions: Mapping[bytes, list[PartitionReading]]
    offsets: OffsetTable | None
    busy_groups: set[str]
    obstacle: str
    view_inputs: Mapping[bytes, list[tuple[bytes, int]]]

    def list_ends(self, topic_id: bytes) -> list[int]:
        return [reading.offsets.end_offset for reading in self.partitions.get(topic_id, ())]

    def get_tick(self, topic_id: bytes) -> int:
        return self.partitions[topic_id][0].tick

    def list_followed_groups(self) -> frozenset[str]:
        return frozenset() if self.offsets is None else self.offsets.followed_groups

    @cached_property
    def copies(self) -> dict[bytes, TopicRecord]:
        """The bound copies, by the id of their source."""
        bound = ((one.mirror.topic_id, one) for one in self.records if one.mirror and one.mirror.topic_id != UNBOUND)
        return {UUID(source_id).bytes: copy for source_id, copy in bound}

    @cached_property
    def topic_checksums(self) -> dict[bytes, bytes]:
        """The checksums of the available copies, by the id of their source."""
        return {
            source_id: compute_checksum((copy, self.partitions[copy.topic_id], self.view_inputs.get(copy.topic_id)))
            for source_id, copy in self.copies.items()
            if copy.topic_id in self.partitions
        }

    @property
    def group_checksums(self) -> dict[str, bytes]:
        return {} if self.offsets is None else self.offsets.checksums

    def compute_fingerprint(self) -> bytes:
        """Summarize everything that decides whether an exactly-once application would repeat or miss a result."""
        return self._fingerprint

    def compute_offsets_fingerprint(self) -> bytes:
        """Summarize the followed offsets, and the topics that have their results. New records do not change it."""
        return self._offsets_fingerprint

    @cached_property
    def _fingerprint(self) -> bytes:
        ends = {
            topic_id: [(reading.offsets.end_offset, reading.deleted_end) for reading in readings]
            for topic_id, readings in sorted(self.partitions.items())
        }
        return compute_checksum((self._offsets_fingerprint, ends))

    @cached_property
    def _offsets_fingerprint(self) -> bytes:
        commits = () if self.offsets is None else self.offsets.followed_commits
        return compute_checksum((self.obstacle, sorted(self.partitions), commits))


class LocalReader:
    """Keeps the last state, and returns it again while neither the catalog nor a shard has changed."""

    def __init__(self, node: StandbyNode) -> None:
        self._node = node
        self._decoder = OffsetDecoder()
        self._last: tuple[dict[int, ShardReading], LocalState] | None = None

    async def read(self) -> LocalState:
        """Read all partitions and groups, with one call to each node. Raises NotLeaderError without the catalog."""
        await self._node.shard_access.catalog_barrier()
        catalog = self._node.shard_access.catalog
        records, group_shards = list_user_topics(catalog), {*catalog.slots.get("group", ())}
        view_inputs = _list_view_inputs(catalog, records)
        by_shard: dict[int, list[PartitionKey]] = {shard_id: [] for shard_id in group_shards}
        for record in records:
            for index, shard_id in enumerate(record.shards):
                by_shard.setdefault(shard_id, []).append((record.topic_id, index))
        queries = {
            one: ShardQuery(wants_offsets=one in group_shards, partitions=keys, wants_channels=True)
            for one, keys in by_shard.items()
        }
        failures: list[ShardingError] = []
        shards = await self._node.cut_reader.read(queries, failures=failures)
        obstacle = str(failures[0]) if failures else ""
        if self._last is not None:
            last_shards, last = self._last
            if (last_shards, last.records, last.view_inputs, last.obstacle) == (shards, records, view_inputs, obstacle):
                return last

        found = {reading.key: reading for shard in shards.values() for reading in shard.partitions}
        partitions: dict[bytes, list[PartitionReading]] = {}
        for record in records:
            keys = [(record.topic_id, index) for index in range(record.partition_count)]
            if all(map(found.__contains__, keys)):
                partitions[record.topic_id] = [found[key] for key in keys]
        captured = [shard.offsets for shard in shards.values() if shard.offsets is not None]
        state = LocalState(
            records=records,
            partitions=partitions,
            offsets=await self._decoder.decode(captured, records) if shards.keys() >= group_shards else None,
            busy_groups={group for shard in shards.values() for group in shard.busy_groups},
            obstacle=obstacle,
            view_inputs=view_inputs,
        )
        self._last = shards, state
        return state


def _list_view_inputs(catalog: Catalog, records: list[TopicRecord]) -> dict[bytes, list[tuple[bytes, int]]]:
    inputs: dict[bytes, list[tuple[bytes, int]]] = {}
    for record in records:
        if record.materialized is not None:
            topics = filter(None, map(catalog.find_topic, record.materialized.topics))
            inputs[record.topic_id] = [(one.topic_id, catalog.get_ledger(one.topic_id).number) for one in topics]
    return inputs
