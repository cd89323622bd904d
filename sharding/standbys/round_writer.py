"""The standby's side of a round. `exactness` has the rules, and this module performs the steps between them."""

from typing import Final

from msgspec.structs import replace

from ..api.data_formats import TAKEOVER_MIN_FORMAT
from ..api.mirrored_offsets import NO_OFFSET
from ..api.standby_roles import Writer
from ..api.standbys import RoundReport, WriteRequest
from ..cluster.core import ClusterCore
from ..cluster.standby_commands import FollowAccess, RecordProgress, check_writer
from ..errors import InvalidRequestError, ShardingError
from .context import GONE_BACK, decode_message, submit
from .exactness import find_due_cut, judge_round
from .group_copies import GroupCopier, plan_groups
from .local_state import LocalState
from .memos import Memo, SettledCut
from .messages import Round
from .progress import ProgressRecorder
from .round_facts import collect_facts, list_omitted_topics, select_offsets, settle_groups, settle_topics
from .round_reports import Reporter, add_outcomes
from .settlements import select_valid
from .topic_outcomes import Copiers
from .topic_writer import TopicsWrite

UNREACHABLE_COUNT: Final = 1 << 62
"""The stored change count of a primary that is never followed again."""


class RoundWriter:
    def __init__(self, copiers: Copiers, core: ClusterCore) -> None:
        self._copiers = copiers
        self._local = copiers.local
        self._core = core
        self._catalog = core.catalog
        self._access = copiers.node.shard_access
        self._groups = GroupCopier(self._access)
        self._progress = ProgressRecorder(copiers.node, core)
        self._reporter = Reporter(core, copiers.node.cluster_id)

    async def write(self, request: WriteRequest, *, is_super_user: bool) -> RoundReport:
        """Write a round in such an order that each state in between is safe to promote."""
        memo = decode_message(request.memo, Memo) if request.memo else Memo()
        received = decode_message(request.round, Round) if request.round else None
        before, writer = await self._local.read(), request.writer
        check_writer(self._catalog, writer)
        may_settle = self._access.may_use(TAKEOVER_MIN_FORMAT)
        if received is None or received.topics is None:
            report = self._reporter.make_report(before, memo, {}, may_settle=may_settle)
            return replace(report, obstacle="" if received is None else received.obstacle)
        await self._check_source(writer, received)

        # The users and ACLs come first, so that no record is readable under older ones.
        await self._follow_access(writer, received, is_super_user=is_super_user)
        omitted = list_omitted_topics(memo, received)
        outcomes = await TopicsWrite(self._copiers, request, memo, before).run(received, omitted)

        # The decision rests on what the shards have committed, and not on what the writes have reported.
        local = await self._local.read()
        # The cut was taken after this time, however the clocks of the two sites differ.
        read_ms = min(memo.issued_ms + request.waited_ms, self._core.now_ms())
        facts = collect_facts(received, read_ms, memo, omitted, local, outcomes)

        # The offsets follow their results. They are read back, because clients here can commit too.
        due, obstacle = find_due_cut(facts), local.obstacle
        if due is not None:
            local, obstacle = await self._follow_groups(writer, due, local, outcomes.notices)
        verdict = judge_round(facts, due, obstacle)

        # The fingerprint comes last, so that it vouches only for a state that has been verified.
        await self._progress.record_topics(facts, local, outcomes)
        await self._progress.record(writer, self._progress.make_progress(received, verdict, local, outcomes))

        next_memo = replace(
            memo, copies=outcomes.memos, waiting=verdict.waiting, local_settings=outcomes.local_settings
        )
        if may_settle:
            topics = settle_topics(received, omitted, before, outcomes)
            groups = settle_groups(received, memo, facts.cut, verdict, local)
            id_marks = memo.id_marks if verdict.written is None else memo.id_marks | verdict.written.id_marks
            next_memo = replace(next_memo, settled_topics=topics, settled_groups=groups, id_marks=id_marks)
        report = self._reporter.make_report(local, next_memo, outcomes.problems, may_settle=may_settle)
        return replace(
            add_outcomes(report, received.topics, facts.cut.offsets or (), local, outcomes),
            cursor_patch=report.cursor_patch if received.omits_settled else b"",
            has_new_access=received.access is not None,
            is_exact=verdict.is_exact,
            is_complete=verdict.is_complete,
            obstacle=received.obstacle or obstacle,
        )

    async def _check_source(self, writer: Writer, received: Round) -> None:
        role = self._catalog.role
        if received.primary_id != role.standby_of or role.is_switching:
            raise InvalidRequestError(f"This cluster does not follow cluster {received.primary_id}.")
        if received.change_count < role.progress.change_count:
            # The primary's count would pass the copied one again, and its older users and ACLs would then be copied.
            reset = replace(role.progress, change_count=UNREACHABLE_COUNT)
            await submit(self._core.changes, RecordProgress(writer, reset))
            raise InvalidRequestError(
                f"{GONE_BACK}, because its catalog is older than the one that was copied. Nothing was changed here."
                " Promote this cluster to keep its records, or empty it to copy the primary again."
            )

    async def _follow_access(self, writer: Writer, received: Round, *, is_super_user: bool) -> None:
        if received.access is None:
            return
        if received.access.acls and not is_super_user:
            raise InvalidRequestError(
                "The primary has ACLs, which would exclude this user here. Add it to the standby's super_users."
            )
        await submit(self._core.changes, FollowAccess(writer, received.access))

    async def _follow_groups(
        self, writer: Writer, due: SettledCut, local: LocalState, notices: list[str]
    ) -> tuple[LocalState, str]:
        """Return the state afterwards, and an obstacle unless it has exactly the offsets of the cut."""
        if local.offsets is None:
            return local, local.obstacle
        offsets, omitted = select_offsets(due, local), due.omitted_groups
        role, own_groups = self._catalog.role, set[str]()
        if role.generation and role.progress.complete_ms is None:
            # The groups of a former primary may have offsets whose results were lost or discarded.
            own_groups = {offset.group for offset in local.offsets} - {offset.group for offset in offsets}
            committed = {offset.group for offset in local.offsets if offset.offset != NO_OFFSET}
            notices += [
                f"Group {group!r} loses its offsets here, because the primary lacks it."
                for group in sorted(own_groups & committed)
            ]
        commands = plan_groups(offsets, omitted, local, self._core.now_ms(), own_groups)
        if commands or due.changed_ids:
            try:
                await self._groups.follow(writer, commands, due.changed_ids)
            except ShardingError as error:
                check_writer(self._catalog, writer)
                return local, f"The offsets of a group cannot be written here. {error}"
        if commands:
            local = await self._local.read()
        if local.offsets is None:
            return local, local.obstacle
        differing = [command.group_id for command in plan_groups(offsets, omitted, local, 0)] if commands else []
        differing += sorted(omitted.keys() - select_valid(omitted, local.group_checksums).keys())
        return local, f"A client commits offsets of group {differing[0]!r} here." if differing else local.obstacle
