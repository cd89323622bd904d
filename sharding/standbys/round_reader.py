"""The primary's side of a round.

It first applies the erasures that a former primary returns. Then it reads whatever refers to something before the
thing that it refers to:

1. a cut of all topics,
2. the ticks and then the records up to that cut, within a limit,
3. the erasures, and the users and ACLs, which are therefore at least as new as the records.

A deletion hides records below the cut while their replacements go above it. An attempt that overlaps one is repeated.
The cut has every topic and group, but the round leaves out those that are settled (`settlements`).
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from ..access.state import AccessState
from ..api.standby_roles import describe_other_primary
from ..api.standbys import ReadRequest
from ..backups.checksums import compute_checksum
from ..backups.cuts import ATTEMPT_PAUSE_S, CutReadings, is_registry
from ..backups.offset_tables import OffsetDecoder
from ..cluster.catalog import TopicRecord
from ..errors import ClosingError, InvalidRequestError, ShardingError
from ..topics.configs import is_restoring, makes_runs
from .context import StandbyNode, decode_message, gather_outcomes, list_user_topics
from .cursor_patches import CursorPatch, RecentCursors
from .ledger_pages import LedgerCursor, LedgerPage, compute_page_size, read_page
from .messages import Cursor, Receipt, Round, TopicRound, pack_offsets
from .record_reads import RecordReader
from .returned_erasures import accept_returned, is_promoted_from
from .tick_copies import TickCopier
from .topic_plans import TopicPlan, share_tick_bytes

ATTEMPTS_MAX: Final = 3
RESTORING: Final = "It is being restored on the primary, and is copied when that has finished."


class _InexactRoundError(ShardingError):
    """An attempt has found no exact cut."""


class RoundReader:
    def __init__(self, node: StandbyNode, rules: AccessState, records: RecordReader, ticks: TickCopier) -> None:
        self._node = node
        self._access = node.shard_access
        self._catalog = node.shard_access.catalog
        self._rules = rules
        self._records = records
        self._ticks = ticks
        self._needed_delay = False
        self._decoder = OffsetDecoder()
        self._cursors = RecentCursors()

    async def read(self, request: ReadRequest) -> Round:
        cursor = self._decode_cursor(request)
        await self._access.catalog_barrier()
        self._check_roles(cursor, is_switch=request.is_switch)
        receipts: dict[bytes, Receipt] = {}
        if cursor.returned and not self._catalog.role.is_standby:
            receipts = await accept_returned(self._node, cursor, _sort_for_writing(list_user_topics(self._catalog)))
        found = await self._read_cut(cursor, request)
        if not receipts or found.topics is None:
            return found
        return replace(found, topics=[replace(one, receipt=receipts.get(one.record.topic_id)) for one in found.topics])

    def _decode_cursor(self, request: ReadRequest) -> Cursor:
        if request.is_patch:
            patch = decode_message(request.cursor, CursorPatch)
            cursor_id, cursor = patch.cursor_id, self._cursors.apply_patch(patch)
        else:
            cursor_id, cursor = compute_checksum(request.cursor), decode_message(request.cursor, Cursor)
        if cursor is None:
            raise InvalidRequestError("This node lacks the previous cursor. Send the whole one.")
        self._cursors.add(cursor_id, cursor)
        return cursor

    async def _read_cut(self, cursor: Cursor, request: ReadRequest) -> Round:
        obstacle = ""
        for attempt in range(ATTEMPTS_MAX):
            # A cluster with few commits needs no delay, and one that has just needed it will need it again.
            delays_commits = attempt > 0 or self._needed_delay
            self._needed_delay = attempt == 1
            try:
                return await self._attempt(cursor, request, delays_commits=delays_commits)
            except ClosingError:
                raise
            except ShardingError as error:
                obstacle = str(error)
            if delays_commits and not request.accepts_inexact:
                await asyncio.sleep(ATTEMPT_PAUSE_S / 2)
        return Round(primary_id=self._node.cluster_id, obstacle=obstacle)

    def _check_roles(self, cursor: Cursor, *, is_switch: bool) -> None:
        role, own_id = self._catalog.role, self._node.cluster_id
        if cursor.primary_id != own_id:
            raise InvalidRequestError(describe_other_primary(cursor.primary_id, own_id))
        if role.is_standby and not (is_switch and role.is_switching and role.standby_of == cursor.standby_id):
            raise InvalidRequestError(f"Cluster {own_id} is itself a standby, and so cannot be copied.")
        if self._catalog.format > cursor.data_format:
            raise InvalidRequestError(
                f"The primary has data format {self._catalog.format}, and the standby only {cursor.data_format}."
                " Upgrade the standby."
            )

    async def _attempt(self, cursor: Cursor, request: ReadRequest, *, delays_commits: bool) -> Round:
        await self._access.catalog_barrier()
        listed = _sort_for_writing(list_user_topics(self._catalog))
        plans = [self._make_plan(record, cursor) for record in listed if not is_restoring(record.configs)]
        readings = await self._node.cuts.read(
            [plan.record for plan in plans],
            self._decoder,
            cursor.id_marks,
            delays_commits=delays_commits or request.accepts_inexact,
            accepts_inexact=request.accepts_inexact,
            wants_channels=True,
        )
        for plan in plans:
            plan.take_cut(readings)
        obstacle = readings.obstacle or _find_obstacle(plans)
        if obstacle and not request.accepts_inexact:
            raise _InexactRoundError(obstacle)

        # A switch needs every topic, because any of them may be an obstacle to it.
        omits_settled = cursor.id_marks is not None and not request.is_switch
        if omits_settled:
            plans = [plan for plan in plans if not self._is_settled(plan, cursor)]
        share_tick_bytes(plans, request.bytes_max)
        await gather_outcomes([self._read_ticks(plan) for plan in plans])
        results = await self._records.read([one for plan in plans for one in plan.list_queries()], request.bytes_max)
        await self._access.catalog_barrier()
        if _identify(list_user_topics(self._catalog)) != _identify(listed):
            raise _InexactRoundError("Topics were created, restored or deleted during each attempt.")
        for plan in plans:
            plan.take_records(results)
            self._check_unchanged(plan)
        obstacle = obstacle or _find_obstacle(plans)
        if obstacle and not request.accepts_inexact:
            raise _InexactRoundError(obstacle)

        topics: dict[str, TopicRound] = {}
        for plan in plans:
            topics[plan.record.name] = self._make_topic_round(plan, topics)
        restoring = [TopicRound(record=record, delay=RESTORING) for record in listed if is_restoring(record.configs)]
        rules = self._rules.export_rules()
        found = Round(
            primary_id=self._node.cluster_id,
            change_count=self._catalog.change_count,
            obstacle=obstacle,
            access=None if compute_checksum(rules) == cursor.access_checksum else rules,
            topics=[*topics.values(), *restoring],
            deleted_ids=sorted(cursor.positions.keys() & self._catalog.deleted_topic_ids),
            omits_settled=omits_settled,
            missing_ids=sorted(cursor.settled_topics.keys() - {record.topic_id for record in listed}),
            leader_epoch=max((reading.leader_epoch for plan in plans for reading in plan.cut), default=0),
        )
        return _add_groups(found, readings, cursor.settled_groups if omits_settled else {})

    def _is_settled(self, plan: TopicPlan, cursor: Cursor) -> bool:
        known = cursor.settled_topics.get(plan.record.topic_id)
        is_present = plan.record.topic_id in self._catalog.topics
        return known is not None and is_present and not plan.delay and self._compute_checksum(plan) == known

    def _compute_checksum(self, plan: TopicPlan) -> bytes:
        """Summarize everything on which a topic's part of a round depends."""
        topic_id, topics, sync = plan.record.topic_id, self._node.time.topics, self._catalog.sync
        record, history = self._catalog.topics[topic_id], topics.get_history(topics.get(topic_id))
        position = plan.view_position
        if record.materialized is not None and position is not None:
            position = self._node.materialized.mark_deletions(record.materialized, position)
        from_cut = plan.position, plan.cut, plan.cut_tick, position
        from_history = history.origin[0].number, history.boundary.number, self._catalog.get_ledger(topic_id).number
        from_sync = topic_id in sync.destinations, dict(sync.get_sources(topic_id))
        return compute_checksum((record, from_cut, from_history, from_sync))

    def _make_plan(self, record: TopicRecord, cursor: Cursor) -> TopicPlan:
        position, ledger = cursor.positions.get(record.topic_id), self._catalog.get_ledger(record.topic_id)
        if position is None and record.name in cursor.unbound:
            position = cursor.unbound[record.name]
            if not is_promoted_from(record, cursor.standby_id):
                position = replace(position, is_stopped=True)  # Another topic of this name gets only the erasures.
        return TopicPlan(record, position, ledger.number, ledger.deletion_number)

    async def _read_ticks(self, plan: TopicPlan) -> None:
        if (query := plan.make_tick_query()) is not None:
            try:
                plan.take_ticks(await self._ticks.read(plan.record.topic_id, query))
            except ShardingError as error:
                plan.reject(f"Its ticks cannot be read on the primary. {error}")
        plan.choose_start()

    def _check_unchanged(self, plan: TopicPlan) -> None:
        before, now = plan.record, self._catalog.topics[plan.record.topic_id]
        if self._catalog.get_ledger(before.topic_id).deletion_number != plan.deletion_number:
            plan.reject("A time range was deleted from it during each attempt.")
        elif now.materialized != before.materialized or makes_runs(now.configs) != makes_runs(before.configs):
            plan.reject("Its definition changed during each attempt.")

    def _make_topic_round(self, plan: TopicPlan, earlier: dict[str, TopicRound]) -> TopicRound:
        record = self._catalog.topics[plan.record.topic_id]
        history = self._node.time.topics.get_history(self._node.time.topics.get(record.topic_id))
        erasures, deletions = self._read_ledger(record, plan)
        definition, position = record.materialized, plan.view_position
        if definition is not None and position is not None:
            # A position must not precede the records and the ticks that it accounts for.
            behind = [name for name in definition.topics if name in earlier and not earlier[name].is_whole]
            plan.delay = plan.delay or (f"It waits for the copy of {behind[0]!r}." if behind else "")
            position = self._node.materialized.mark_deletions(definition, position)
        if erasures.has_more or deletions.has_more:
            plan.delay = plan.delay or "Its erasures are being copied."
        has_entries = any(page.new or page.repeated for page in (erasures, deletions))
        is_idle = plan.is_idle and not has_entries and plan.record == record
        return TopicRound(
            record=record,
            expired_tick=history.origin[0].number,
            sealed_tick=plan.split_tick or history.boundary.number,
            has_destination=record.topic_id in self._catalog.sync.destinations
            or bool(record.mirror and record.mirror.was_synced),
            sources=dict(self._catalog.sync.get_sources(record.topic_id)),
            start=plan.start,
            delay=plan.delay,
            cut=plan.cut,
            cut_tick=plan.cut_tick,
            partition_count=plan.partition_count,
            records=[] if plan.delay else plan.records,
            last_tick=plan.last_tick,
            totals=plan.totals,
            ticks=[] if plan.delay else plan.ticks,
            position=position,
            erasures=erasures,
            deletions=deletions,
            read_after_number=plan.ledger_number,
            placeholder_salt=next(iter(self._catalog.get_ledger(record.topic_id).salts), record.topic_id),
            is_whole=plan.is_whole,
            checksum=self._compute_checksum(plan) if is_idle else b"",
        )

    def _read_ledger(self, record: TopicRecord, plan: TopicPlan) -> tuple[LedgerPage, LedgerPage]:
        """Return the next erasures of keys, and the next deletions."""
        ledger, position = self._catalog.get_ledger(record.topic_id), plan.position
        erased = LedgerCursor() if position is None else position.erasures
        deleted = LedgerCursor() if position is None else position.deletions
        size = compute_page_size(record.partition_count)
        erasures = read_page(ledger, erased, size, has_deletions=False, repeats=plan.is_whole)
        # The deletions of a view's refreshes take effect together with its rows, so they cannot be sent ahead.
        size = size if record.materialized is None else len(ledger)
        return erasures, read_page(ledger, deleted, size, has_deletions=True, repeats=plan.is_whole)


def _add_groups(found: Round, readings: CutReadings, settled: Mapping[str, bytes]) -> Round:
    """Add the offsets of the groups that are not settled, and the transactional ids that have changed."""
    if (table := readings.offsets) is None:
        return found
    checksums = {group: checksum for group, checksum in table.checksums.items() if settled.get(group) != checksum}
    return replace(
        found,
        packed_offsets=pack_offsets([offset for group in checksums for offset in table.groups[group].offsets]),
        group_checksums=checksums,
        missing_groups=sorted(settled.keys() - table.checksums.keys()),
        changed_ids=readings.changed_ids,
        id_marks=readings.id_marks,
    )


def _identify(records: Sequence[TopicRecord]) -> set[tuple[bytes, bool]]:
    return {(record.topic_id, is_restoring(record.configs)) for record in records}


def _sort_for_writing(records: Sequence[TopicRecord]) -> list[TopicRecord]:
    depths = measure_depths(records)
    return sorted(records, key=lambda record: depths[record.name])


def measure_depths(records: Sequence[TopicRecord]) -> dict[str, int]:
    """Return 0 for the registry, 1 for other topics, and for a view more than for any topic that it reads."""
    depths = {record.name: int(not is_registry(record)) for record in records}
    views = [(record.name, record.materialized.topics) for record in records if record.materialized is not None]
    # No chain is longer, unless a topic was dropped and created again so that the names form a cycle.
    for _ in views:
        raised = {name: 1 + max(depths.get(source, 1) for source in sources) for name, sources in views}
        if raised.items() <= depths.items():
            break
        depths |= raised
    return depths


def _find_obstacle(plans: Sequence[TopicPlan]) -> str:
    for plan in plans:
        if plan.conflict:
            return f"Topic {plan.record.name!r}: {plan.conflict}"
        if (index := plan.find_blocked_partition()) is not None:
            return f"In partition {index} of topic {plan.record.name!r}, an open transaction precedes other records."
    return ""
