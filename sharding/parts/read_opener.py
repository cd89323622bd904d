"""Chooses the read point of a query on a node that does not have the whole topic.

A node that has the whole topic chooses it as for a local query. If there is none, the coordinator divides the topic at
the last tick of its own manifests, the *boundary*, and asks one replica of each shard for its position. The last tick
must have reached the boundary, and every partition that tick's cut.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from store.index.time_index import OFFSET_MAX
from store.model.ticks import Tick, no_tick
from store.runs.manifest import TickValue

from ..api.consistency import FULLY_FRESH, ConsistencyLevel, Freshness
from ..errors import LostSplitError, NotLeaderError, OpenTransactionError, TimedOutError
from ..runtime.replica_calls import PartUnavailableError, gather_all
from ..streams.as_of import check_snapshot, cover_sealed, hash_removals
from ..streams.as_of_tokens import (
    TOKEN_FORMAT,
    AsOfToken,
    merge_sealed_ticks,
    parse_offsets,
    parse_query_token,
    parse_sealed_ticks,
    parse_session_offsets,
)
from ..streams.local_topics import LocalTopic
from ..streams.query_snapshots import overlaps
from .messages import (
    READ_POSITIONS,
    CountEvents,
    OpenedRead,
    OpenRequest,
    Operation,
    PartitionPosition,
    PartResponse,
    Positions,
    PositionsRequest,
    ReadOptions,
)
from .read_point import WHOLE_TOPIC, Part, ReadPoint, digest_schema
from .topic_read import Coordinator, TopicRead

# The number of attempts while partitions are being added.
ATTEMPTS_MAX: Final = 4

# A partition without a reachable replica. Its sealed events are hidden, because any of them may be deleted or erased.
_UNKNOWN: Final = PartitionPosition(
    stable_end=0, log_start=0, deleted_end=OFFSET_MAX, erasures=(), split_number=0, was_compacted=False
)


async def open_read(
    coordinator: Coordinator, local: LocalTopic, options: ReadOptions, operation: Operation
) -> tuple[TopicRead, PartResponse | None]:
    """Choose a read point. If one node has the whole topic, also return its response to the first operation.

    Raises: PartUnavailableError, and the errors of a local query.
    """
    if coordinator.placement.list_complete_nodes(local.topic):
        request = OpenRequest(options, coordinator.node.catalog_position, operation)
        try:
            node_id, response, size_bytes = await coordinator.read_part(
                coordinator.make_target(local, WHOLE_TOPIC), request
            )
        except PartUnavailableError as error:
            if error.is_leaderless:
                raise
        else:
            assert response.opened is not None, "The response to an OpenRequest has no read point."
            read = TopicRead(coordinator, local, response.opened, [WHOLE_TOPIC])
            read.prefer(WHOLE_TOPIC, node_id)
            read.record(node_id, response, size_bytes)
            return read, response
    for _ in range(ATTEMPTS_MAX):
        if (divided := await _PartsOpener(coordinator, local, options).open()) is not None:
            return divided, None
    raise TimedOutError(f"Partitions are being added to topic {local.topic.name!r}. Retry.")


async def read_positions(
    coordinator: Coordinator, local: LocalTopic, request: PositionsRequest, *, may_wait: bool = True
) -> tuple[int, Positions]:
    """Ask one replica for the positions of some partitions, and return its id too. Raises: PartUnavailableError."""
    target = coordinator.make_target(local, Part(partitions=request.partitions))
    node_id, positions, _ = await coordinator.calls.call_any(target, READ_POSITIONS, request, may_wait=may_wait)
    return node_id, positions


async def find_catalog_position(coordinator: Coordinator) -> int:
    """Return a catalog position that includes the rewritten runs of every erasure that has ended.

    The shards no longer list such an erasure, so a node with older manifests would return the erased events.
    """
    await coordinator.node.catalog_barrier()
    return coordinator.node.catalog_position


@dataclass(frozen=True, slots=True)
class _Reply:
    node_id: int
    positions: Positions


class _PartsOpener:
    """One attempt to choose a read point from the positions of a topic's shards."""

    def __init__(self, coordinator: Coordinator, local: LocalTopic, options: ReadOptions) -> None:
        self._coordinator = coordinator
        self._local = local
        self._topic = topic = local.topic
        self._options = options
        self._level = options.consistency.level
        # A result that may lack splits must name each one.
        self._is_coarse = self._level is ConsistencyLevel.LINEARIZABLE
        self._parts = coordinator.list_parts(local, options.span, is_coarse=self._is_coarse)
        self._groups = [one.partitions for one in self._parts if one.partitions is not None]
        self._published = () if topic.is_compacted else local.history.published
        self._boundary = no_tick(0) if topic.is_compacted else local.history.boundary
        self._expired_ms = local.history.expired_ms
        self._replies: dict[tuple[int, ...], _Reply] = {}
        self._catalog_position = coordinator.node.catalog_position

    @property
    def _is_best_effort(self) -> bool:
        return self._level in {ConsistencyLevel.EVENTUAL, ConsistencyLevel.SEALED}

    async def open(self) -> TopicRead | None:
        """Return None if the topic has partitions that this node did not know."""
        failure: Exception | None = None
        if not self._is_best_effort:
            try:
                if not await self._confirm_positions():
                    return None
            except OpenTransactionError:
                raise
            except (NotLeaderError, TimedOutError) as error:
                is_sealed = self._boundary.number > 0 and self._options.span.end_ms <= self._boundary.watermark_ms + 1
                if not is_sealed or self._level not in {ConsistencyLevel.SESSION, ConsistencyLevel.BOUNDED}:
                    raise
                self._level, failure = ConsistencyLevel.SEALED, error
        if self._is_best_effort:
            await gather_all([self._try_ask(group) for group in self._groups])
        parts = [one for one in self._parts if one.partitions is None or one.partitions in self._replies]
        read = self._make_read(parts, ())
        if self._is_best_effort and (lacking := await self._find_lacking(read)):
            read = self._make_read([one for one in parts if one not in lacking], lacking)
        if failure is not None and read.opened.freshness.incomplete_splits:
            raise failure
        return read

    async def _confirm_positions(self) -> bool:
        """Collect positions that satisfy the consistency level, and return whether they cover all partitions."""
        consistency, topic_id, count = self._options.consistency, self._topic.topic_id, self._topic.partition_count
        seen: Sequence[int] = ()
        if self._level in {ConsistencyLevel.SESSION, ConsistencyLevel.SNAPSHOT}:
            seen = parse_session_offsets(consistency.tokens, topic_id)
        ends = [max(self._boundary.cut_offset(one), seen[one] if one < len(seen) else 0) for one in range(count)]
        await gather_all([self._ask(group, ends) for group in self._groups])
        cut = [*map(self._get_last_tick().cut_offset, range(count))]
        behind = [one for one in self._groups if any(self._get(number).stable_end < cut[number] for number in one)]
        await gather_all([self._ask(group, cut) for group in behind])
        known_count = max(len(seen), *(one.positions.partition_count for one in self._replies.values()))
        if self._published or known_count > count:
            self._catalog_position = await find_catalog_position(self._coordinator)
        return self._local.topic.partition_count == count and self._local.topic.schema == self._topic.schema

    async def _ask(self, group: tuple[int, ...], ends_min: Sequence[int]) -> None:
        request = PositionsRequest(
            topic_id=self._topic.topic_id,
            partitions=group,
            age_ms_max=self._options.consistency.age_ms_max if self._level is ConsistencyLevel.BOUNDED else None,
            end_offsets_min=[ends_min[one] for one in group],
            is_linearizable=self._level is ConsistencyLevel.LINEARIZABLE,
        )
        self._replies[group] = _Reply(*await read_positions(self._coordinator, self._local, request))

    async def _try_ask(self, group: tuple[int, ...]) -> None:
        request = PositionsRequest(topic_id=self._topic.topic_id, partitions=group, is_eventual=True)
        try:
            self._replies[group] = _Reply(
                *await read_positions(self._coordinator, self._local, request, may_wait=False)
            )
        except PartUnavailableError:
            self._replies.pop(group, None)

    async def _find_lacking(self, read: TopicRead) -> list[Part]:
        """Return the historic parts that no node serves, which the result must name before its first row."""

        async def is_lacking(part: Part) -> bool:
            try:
                await read.call(part, CountEvents())
            except PartUnavailableError, LostSplitError:
                return True
            return False

        historic = [one for one in read.parts if one.until is not None]
        found = await gather_all([*map(is_lacking, historic)])
        return [part for part, is_missing in zip(historic, found, strict=True) if is_missing]

    def _get(self, partition: int) -> PartitionPosition:
        found = (one.positions.partitions.get(partition) for one in self._replies.values())
        return next(filter(None, found), _UNKNOWN)

    def _get_last_tick(self) -> Tick:
        first = self._replies.get(self._groups[0])
        tick = None if first is None else first.positions.tick
        return self._boundary if tick is None or tick.number < self._boundary.number else tick.tick()

    def _make_read(self, parts: Sequence[Part], lacking: Sequence[Part]) -> TopicRead:
        topic, options = self._topic, self._options
        positions = [self._get(one) for one in range(topic.partition_count)]
        ends = [max(one.stable_end, one.log_start) for one in positions]
        after = [0] * len(ends) if options.after is None else parse_offsets(options.after, topic.topic_id, len(ends))
        tick = self._get_last_tick()
        if any(end < tick.cut_offset(number) for number, end in enumerate(ends)):
            tick = self._boundary
        first_number = self._published[-1].number + 1 if self._published else 0
        newest = max(
            self._coordinator.streams.topics.target_split_number(topic), *(one.split_number for one in positions)
        )
        unsealed = range(first_number, newest + 1)
        if len(self._replies) < len(self._groups):
            lacks = [*(one.number for one in self._published if overlaps(one.span, options.span)), *unsealed]
        else:
            lacks = [one.number for one in self._published if Part.of_split(one) in lacking]
        checksum = self._compute_checksum(positions)
        covered = cover_sealed(ends, self._published[-1], options.span) if self._published else ends
        # A lagging replica may have seen less than the client has.
        seen = [
            first if one is _UNKNOWN else max(end, first)
            for one, end, first in zip(positions, covered, after, strict=True)
        ]
        hidden_ticks = parse_sealed_ticks(options.after)
        sealed = merge_sealed_ticks([*hidden_ticks, self._find_read_boundary(positions)], seen)
        if self._level is ConsistencyLevel.SNAPSHOT:
            as_of = options.consistency.tokens[0]
            token = parse_query_token(as_of, topic.topic_id, len(ends), "consistency")
            is_compacted = topic.is_compacted or any(one.was_compacted for one in positions)
            may_lack = options.consistency.allow_partial
            check_snapshot(self._local, options.span, token, None if is_compacted else checksum, may_lack=may_lack)
            ends, tick = [*token.offsets, *[0] * (len(ends) - len(token.offsets))], token.last_tick()
        elif lacks:
            as_of = AsOfToken(TOKEN_FORMAT, topic.topic_id, tick.number, seen, sealed=sealed).pack()
        else:
            as_of = AsOfToken.from_tick(
                topic.topic_id, tick, seen, expired_ms=self._expired_ms, removed=checksum, sealed=sealed
            ).pack()
        point = ReadPoint(
            query_id=self._coordinator.calls.make_query_id(),
            topic_id=topic.topic_id,
            span=options.span,
            tick=TickValue.of(tick),
            first_offsets=[max(one.deleted_end, first) for one, first in zip(positions, after, strict=True)],
            end_offsets=ends,
            erasures={number: one.erasures for number, one in enumerate(positions) if one.erasures},
            shard_positions={
                shard_id: position
                for one in self._replies.values()
                for shard_id, position in one.positions.shard_positions.items()
            },
            catalog_position=self._catalog_position,
            schema_digest=digest_schema(topic.schema),
            finality=options.finality,
            is_best_effort=self._is_best_effort,
            is_reused=options.is_reused,
            hidden_ticks=hidden_ticks,
        )
        warnings = [warning for reply in self._replies.values() for warning in reply.positions.warnings]
        append_times = [position.append_ms for position in positions]
        opened = OpenedRead(
            point=point,
            as_of=as_of,
            live_splits=len(unsealed),
            historic_splits=sum(overlaps(one.span, options.span) for one in self._published) - len(lacking),
            freshness=self._make_freshness(lacks),
            warnings=() if self._level is ConsistencyLevel.SNAPSHOT else warnings[:1],
            append_times=append_times if all(append_times) else (),
        )
        read = TopicRead(self._coordinator, self._local, opened, parts)
        read.is_coarse = self._is_coarse
        for part in parts:
            if part.partitions is not None:
                read.prefer(part, self._replies[part.partitions].node_id)
                if not any(self._has_unsealed(point, number) for number in part.partitions):
                    read.mark_empty(part)
        return read

    def _has_unsealed(self, point: ReadPoint, partition: int) -> bool:
        """Return whether a partition may have events that are not in the published splits."""
        sealed = self._published[-1].parts if self._published else ()
        first_unsealed = sealed[partition].carried_first if partition < len(sealed) else 0
        return point.end_offsets[partition] > max(first_unsealed, point.first_offsets[partition])

    def _find_read_boundary(self, positions: Sequence[PartitionPosition]) -> TickValue:
        """Return the last sealed tick, with a cut of 0 for the partitions that the query omits."""
        boundary = TickValue.of(self._boundary if self._published else no_tick(0))
        cut = [0 if one is _UNKNOWN else end for one, end in zip(positions, boundary.cut, strict=False)]
        return msgspec.structs.replace(boundary, cut=cut)

    def _compute_checksum(self, positions: Sequence[PartitionPosition]) -> int:
        """Compute what `as_of.compute_removal_checksum` does on a node that has the whole topic."""
        sealed = self._published[-1].parts if self._published else ()
        starts: list[int] = []
        for number, one in enumerate(positions):
            first_live = sealed[number].carried_first if number < len(sealed) else 0
            starts += [one.deleted_end, 0 if self._topic.is_live else max(0, one.log_start - first_live)]
        erased = [erasure for one in positions for erasure in one.erasures]
        return hash_removals(starts, erased, self._local.history.removed_count)

    def _make_freshness(self, lacks: Sequence[int]) -> Freshness:
        if self._level is ConsistencyLevel.LINEARIZABLE:
            return FULLY_FRESH
        ages = [age_ms for one in self._replies.values() if (age_ms := one.positions.age_ms) is not None]
        is_known = len(ages) == len(self._groups) and self._level is not ConsistencyLevel.SNAPSHOT
        missing = sorted(number for group in self._groups if group not in self._replies for number in group)
        return Freshness(
            level=self._level,
            age_ms=max(ages) if is_known else None,
            incomplete_splits=lacks,
            missing_partitions=missing,
        )
