"""Takes cluster cuts. Implements `api.cuts.CutsApi`, and docs/decisions/0156 gives the reasons.

A cut reads whatever refers to something before the thing that it refers to:

1. the transaction coordinators,
2. the group offsets, which refer to records, and through views such as `__time` to ticks,
3. the materialized views, the last of a cascade first, whose positions refer to the records of their sources,
4. the other topics' ticks, which refer to records,
5. the ends of the partitions,
6. the transaction coordinators again.

It is exact if no commit was incomplete in step 1, and none was decided before step 6. Each transaction then has either
all of its commit markers in the cut, or none. Delaying the commits only makes that likely.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from ..api.backups import list_source_chain
from ..api.cuts import CUT_MIN_FORMAT, ClusterCut, CutResult, GroupOffset, TopicCut
from ..api.materialized import MaterializedApi, ViewDefinition, ViewPosition
from ..api.mirrored_offsets import NO_OFFSET
from ..cluster.catalog import TopicRecord
from ..cluster.shard_access import ShardAccess
from ..cluster.view_names import KINDS_BY_LENGTH, view_id, view_name
from ..errors import ClosingError, ShardingError
from ..groups.coordinator_state import CapturedOffsets
from ..groups.offset_origins import OffsetOrigins
from ..transactions.commit_gate import DELAY_S_MAX, CommitGate
from .cut_readings import CommitReading, CutReader, GateChange, PartitionKey, PartitionReading, ShardQuery
from .materialized import save_view

ATTEMPTS_S: Final = 10.0
# A gate stays open for as long as it has delayed commits.
ATTEMPT_PAUSE_S: Final = DELAY_S_MAX


class _InexactCutError(ShardingError):
    """The cluster has changed during an attempt."""


class _Layout(NamedTuple):
    """The shards that a cut must read. `partition_shards` is by topic id."""

    transaction_shards: frozenset[int]
    group_shards: frozenset[int]
    partition_shards: Mapping[bytes, tuple[int, ...]]


class CutService:
    def __init__(self, access: ShardAccess, materialized: MaterializedApi, gate: CommitGate) -> None:
        self._access = access
        self._materialized = materialized
        self._reader = CutReader(access, gate)

    async def take(self, topic_ids: list[UUID]) -> CutResult:
        if not self._access.may_use(CUT_MIN_FORMAT):
            return CutResult(None, "Not all nodes are upgraded.")
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + ATTEMPTS_S
        # A cluster with few commits needs no delay.
        delays_commits = False
        while True:
            try:
                return CutResult(await self._attempt(topic_ids, delays_commits=delays_commits))
            except ClosingError:
                raise
            except ShardingError as error:
                if loop.time() >= deadline_s:
                    return CutResult(None, str(error))
            if delays_commits:
                await asyncio.sleep(ATTEMPT_PAUSE_S)
            delays_commits = True

    async def _attempt(self, topic_ids: Sequence[UUID], *, delays_commits: bool) -> ClusterCut:
        await self._access.catalog_barrier()
        records = self._find_records(topic_ids)
        layout = self._find_layout(records)
        definitions = self._materialized.list_definitions()

        before = await self._read_commits(layout, GateChange.CLOSE if delays_commits else GateChange.NONE)
        if any(reading.is_committing for reading in before.values()):
            raise _InexactCutError("A committed transaction has not reached all of its partitions.")
        groups = await self._reader.read(dict.fromkeys(layout.group_shards, ShardQuery(wants_offsets=True)))
        heads: dict[PartitionKey, PartitionReading] = {}
        for level in _order_by_depth(records, definitions):
            heads |= await self._read_partitions((record, 0) for record in level)
        ends = await self._read_partitions(
            (record, index) for record in records for index in range(record.partition_count)
        )
        after = await self._read_commits(layout, GateChange.OPEN if delays_commits else GateChange.NONE)
        if after != before:
            raise _InexactCutError("Transactions were committed, or their coordinator moved, during each attempt.")

        await self._access.catalog_barrier()
        if self._find_layout(self._find_records(topic_ids)) != layout:
            raise _InexactCutError("Partitions were added or deleted during each attempt.")
        captured = [reading.offsets for reading in groups.values() if reading.offsets is not None]
        topics = [_make_topic_cut(record, self._materialized, definitions, heads, ends) for record in records]
        return ClusterCut(topics, await _list_offsets(captured, records))

    def _find_records(self, topic_ids: Sequence[UUID]) -> list[TopicRecord]:
        known = self._access.catalog.topics
        return [known[topic_id.bytes] for topic_id in dict.fromkeys(topic_ids) if topic_id.bytes in known]

    def _find_layout(self, records: Sequence[TopicRecord]) -> _Layout:
        slots = self._access.catalog.slots
        partition_shards = {record.topic_id: tuple(record.shards) for record in records}
        return _Layout(frozenset(slots.get("transaction", ())), frozenset(slots.get("group", ())), partition_shards)

    async def _read_commits(self, layout: _Layout, gate_change: GateChange) -> dict[int, CommitReading]:
        queries = dict.fromkeys(layout.transaction_shards, ShardQuery(wants_commits=True))
        readings = await self._reader.read(queries, gate_change)
        return {shard_id: reading.commits for shard_id, reading in readings.items() if reading.commits is not None}

    async def _read_partitions(
        self, partitions: Iterable[tuple[TopicRecord, int]]
    ) -> dict[PartitionKey, PartitionReading]:
        by_shard: dict[int, list[PartitionKey]] = {}
        for record, index in partitions:
            by_shard.setdefault(record.shards[index], []).append((record.topic_id, index))
        queries = {shard_id: ShardQuery(partitions=keys) for shard_id, keys in by_shard.items()}
        readings = await self._reader.read(queries)
        return {partition.key: partition for reading in readings.values() for partition in reading.partitions}


def _order_by_depth(
    records: Sequence[TopicRecord], definitions: Mapping[str, ViewDefinition]
) -> list[list[TopicRecord]]:
    """Group the topics so that each materialized view is in an earlier group than its source."""
    sources = {name: definition.source for name, definition in definitions.items()}
    by_depth: dict[int, list[TopicRecord]] = {}
    for record in records:
        by_depth.setdefault(len(list_source_chain(record.name, sources)), []).append(record)
    return [by_depth[depth] for depth in sorted(by_depth, reverse=True)]


def _make_topic_cut(
    record: TopicRecord,
    materialized: MaterializedApi,
    definitions: Mapping[str, ViewDefinition],
    heads: Mapping[PartitionKey, PartitionReading],
    ends: Mapping[PartitionKey, PartitionReading],
) -> TopicCut:
    head = heads[record.topic_id, 0]
    topic_id = str(UUID(bytes=record.topic_id))
    if record.materialized is None:
        partitions = [ends[record.topic_id, index].offsets for index in range(record.partition_count)]
        return TopicCut(record.name, topic_id, head.tick, partitions)
    # The position accounts for exactly the rows that the view had at that reading.
    position = materialized.mark_deletions(record.materialized, head.view_position or ViewPosition())
    view = save_view(record.name, definitions, position, head.offsets.end_offset)
    return TopicCut(record.name, topic_id, head.tick, [head.offsets], view)


async def _list_offsets(captured: Sequence[CapturedOffsets], records: Sequence[TopicRecord]) -> list[GroupOffset]:
    """Return the offsets in these topics and their views."""
    ids = {record.name: record.topic_id for record in records}
    for record in records:
        for kind in KINDS_BY_LENGTH:
            ids[view_name(record.name, kind)] = view_id(UUID(bytes=record.topic_id), kind).bytes
    offsets: list[GroupOffset] = []
    for shard_offsets in captured:
        origins = OffsetOrigins(shard_offsets.origins)
        for group_id in dict.fromkeys([*shard_offsets.encoded, *origins]):
            offsets += _list_group_offsets(group_id, shard_offsets, origins, ids)
            await asyncio.sleep(0)
    return offsets


def _list_group_offsets(
    group_id: str, captured: CapturedOffsets, origins: OffsetOrigins, ids: Mapping[str, bytes]
) -> Iterator[GroupOffset]:
    committed = captured.decode(group_id).find(None, ids)
    for key in dict.fromkeys([*committed, *origins.list_partitions(group_id)]):
        if key[0] not in ids:
            continue
        commit = committed.get(key)
        origin = origins.find(group_id, key, ids[key[0]])
        # Clients can commit a negative offset, which means none.
        if commit is not None and commit.offset >= 0:
            yield GroupOffset(group_id, *key, commit.offset, commit.metadata, origin)
        elif origin is not None:
            yield GroupOffset(group_id, *key, NO_OFFSET, "", origin)
