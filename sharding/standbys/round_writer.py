"""The standby's side of a round.

It writes in this order, so that each state in between is safe to promote:

1. users and ACLs, so that no record is readable under older ones,
2. the topics (`topic_writer`),
3. the group offsets, once the copies have everything that was settled when the offsets were read,
4. the fingerprint of the result, if that equals an exact cut.
"""

from collections.abc import Iterable, Sequence
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from ..api.cuts import GroupOffset
from ..api.mirrored_offsets import NO_OFFSET
from ..api.mirrors import PROBLEM_CHARACTERS_MAX, MirrorProblem
from ..api.standby_roles import CopyProgress, Writer
from ..api.standbys import RoundReport, WriteRequest
from ..cluster.catalog_commands import RecordCatchUps
from ..cluster.core import ClusterCore
from ..cluster.standby_commands import FollowAccess, RecordProgress, check_writer
from ..cluster.view_names import split_view_name
from ..errors import InvalidRequestError, ShardingError
from ..mirrors.service import CATCH_UP_INTERVAL_MS
from ..topics.configs import is_restoring
from .context import GONE_BACK, decode_message, submit
from .group_copies import GroupCopier, plan_groups
from .local_state import LocalState, read_local_state
from .memos import Memo, SettledCut
from .messages import Round, TopicRound, unpack_offsets
from .round_reports import add_outcomes, make_report
from .topic_copies import map_topic_ids
from .topic_outcomes import Copiers, TopicOutcomes
from .topic_writer import TopicsWrite

PROGRESS_INTERVAL_MS: Final = 1_000
UNCOPIED_MAX: Final = 100
STALLED_MS: Final = 60_000
UNREACHABLE_COUNT: Final = 1 << 62


class RoundWriter:
    def __init__(self, copiers: Copiers, core: ClusterCore) -> None:
        self._copiers = copiers
        self._node = copiers.node
        self._core = core
        self._catalog = core.catalog
        self._groups = GroupCopier(copiers.node.shard_access)

    async def write(self, request: WriteRequest, *, is_super_user: bool) -> RoundReport:
        memo = decode_message(request.memo, Memo) if request.memo else Memo()
        received = decode_message(request.round, Round) if request.round else None
        local = await read_local_state(self._node)
        check_writer(self._catalog, request.writer)
        if received is None or received.topics is None:
            report = make_report(self._core, self._node.cluster_id, local, memo)
            return replace(report, obstacle="" if received is None else received.obstacle)
        await self._check_source(request.writer, received)
        await self._follow_access(request.writer, received, is_super_user=is_super_user)
        outcomes = await TopicsWrite(self._copiers, request, memo, local).run(received.topics, received.deleted_ids)
        sources = [source for source in received.topics if not is_restoring(source.record.configs)]

        # The cut was taken after this time, however the clocks of the two sites differ.
        read_ms = min(memo.issued_ms + request.waited_ms, self._core.now_ms())
        offsets = None if received.packed_offsets is None else unpack_offsets(received.packed_offsets)
        cuts = [_make_settled_cut(read_ms, offsets, sources), *filter(None, [memo.waiting])]
        local = await read_local_state(self._node)
        reached = [self._list_reached(cut, local, outcomes, sources) for cut in cuts]
        due = next((cut for cut, ids in zip(cuts, reached, strict=True) if _is_due(cut, ids, sources)), None)
        local, obstacle = await self._follow_groups(
            request.writer, _select_offsets(due, sources), local, outcomes.notices
        )
        due = None if obstacle else due
        is_whole = all(source.record.name in outcomes.whole for source in sources) and not outcomes.problems
        is_exact = due is cuts[0] and is_whole and not (received.obstacle or local.obstacle)

        await self._record_topics(outcomes, zip(cuts, reached, strict=True), read_ms)
        progress = self._make_progress(received, outcomes, due, local, is_exact=is_exact)
        await self._record_progress(request.writer, progress)
        is_waiting = due is None and memo.waiting is not None and memo.waiting.offsets is not None
        waiting = None if due is cuts[0] else memo.waiting if is_waiting else cuts[0]
        report = make_report(self._core, self._node.cluster_id, local, Memo(0, outcomes.memos, waiting), outcomes)
        report = add_outcomes(report, received.topics, offsets or (), local, outcomes)
        obstacle = received.obstacle or obstacle or local.obstacle
        report = replace(report, has_new_access=received.access is not None)
        return replace(report, is_exact=is_exact, is_complete=due is not None and is_whole, obstacle=obstacle)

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

    def _list_reached(
        self, cut: SettledCut, local: LocalState, outcomes: TopicOutcomes, sources: Sequence[TopicRound]
    ) -> set[bytes]:
        """Return the ids of the primary's topics whose copies have everything that was settled at a cut."""
        ids, reached = map_topic_ids(self._catalog), set[bytes]()
        for source in sources:
            source_id, name = source.record.topic_id, source.record.name
            copy_id = ids.get(str(UUID(bytes=source_id)), b"")
            if source_id not in cut.ends or copy_id not in local.partitions or name in outcomes.problems:
                continue
            ends, wanted = local.list_ends(copy_id), cut.ends[source_id]
            has_records = len(ends) >= len(wanted) and all(map(int.__ge__, ends, wanted))
            if has_records and local.get_tick(copy_id) >= cut.ticks[source_id] and name not in outcomes.delays:
                reached.add(source_id)
        return reached

    async def _follow_groups(
        self, writer: Writer, offsets: Sequence[GroupOffset] | None, local: LocalState, notices: list[str]
    ) -> tuple[LocalState, str]:
        """Return the state afterwards, and an obstacle unless it has exactly these offsets."""
        if offsets is None:
            return local, ""
        role, own_groups = self._catalog.role, set[str]()
        if role.generation and role.progress.complete_ms is None:
            # The groups of a former primary may have offsets whose results were lost or discarded.
            own_groups = {offset.group for offset in local.offsets or ()} - {offset.group for offset in offsets}
            committed = {offset.group for offset in local.offsets or () if offset.offset != NO_OFFSET}
            notices += [
                f"Group {group!r} loses its offsets here, because the primary lacks it."
                for group in sorted(own_groups & committed)
            ]
        if local.offsets is not None and (commands := plan_groups(offsets, local, self._core.now_ms(), own_groups)):
            try:
                await self._groups.follow(writer, commands)
            except ShardingError as error:
                check_writer(self._catalog, writer)
                return local, f"The offsets of a group cannot be written here. {error}"
            local = await read_local_state(self._node)
            if local.offsets is not None and (commands := plan_groups(offsets, local, 0)):
                return local, f"A client commits offsets of group {commands[0].group_id!r} here."
        return local, local.obstacle

    async def _record_topics(
        self, outcomes: TopicOutcomes, reached: Iterable[tuple[SettledCut, set[bytes]]], read_ms: int
    ) -> None:
        """Store the topics' problems, and every few seconds the times up to which they are complete."""
        catalog, ids, times = self._catalog, map_topic_ids(self._catalog), dict[bytes, int]()
        for cut, source_ids in reached:
            for source_id in source_ids:
                times.setdefault(ids.get(str(UUID(bytes=source_id)), b""), cut.read_ms)
        stored = catalog.caught_up_ms
        if any(
            time_ms - stored.get(copy_id, 0) >= CATCH_UP_INTERVAL_MS or catalog.ends_mirror_problem(copy_id, time_ms)
            for copy_id, time_ms in times.items()
        ):
            await submit(self._core.changes, RecordCatchUps(times, {}))
        for name, problem in outcomes.problems.items():
            if (copy := catalog.find_topic(name)) is None:
                continue
            known, text = catalog.mirror_problems.get(copy.topic_id), problem.text[:PROBLEM_CHARACTERS_MAX]
            if known is None or known.text != text:
                found = MirrorProblem(text, read_ms, is_copy_in_doubt=not problem.is_loss)
                await self._node.mirrors.report_problem(name, UUID(bytes=copy.topic_id), found)

    def _make_progress(
        self, received: Round, outcomes: TopicOutcomes, due: SettledCut | None, local: LocalState, *, is_exact: bool
    ) -> CopyProgress:
        before = self._catalog.role.progress
        reasons = outcomes.delays | {name: problem.text for name, problem in outcomes.problems.items()}
        uncopied = [(name, text) for name, text in sorted(reasons.items()) if self._catalog.find_topic(name) is None]
        return CopyProgress(
            complete_ms=before.complete_ms if due is None else due.read_ms,
            exact_ms=due.read_ms if due is not None and is_exact else before.exact_ms,
            fingerprint=local.compute_fingerprint() if is_exact else b"",
            offsets_fingerprint=before.offsets_fingerprint if due is None else local.compute_offsets_fingerprint(),
            contact_ms=self._core.now_ms(),
            change_count=received.change_count,
            uncopied=dict(uncopied[:UNCOPIED_MAX]),
            stalled=dict([one for one in sorted(outcomes.delays.items()) if self._is_stalled(one[0])][:UNCOPIED_MAX]),
        )

    def _is_stalled(self, name: str) -> bool:
        """Return whether a copy has not been complete for a while. A view waits for the backlog of its source."""
        copy = self._catalog.find_topic(name)
        if copy is None or copy.mirror is None or copy.materialized is not None:
            return False
        return self._core.now_ms() - self._catalog.caught_up_ms.get(copy.topic_id, copy.mirror.since_ms) >= STALLED_MS

    async def _record_progress(self, writer: Writer, progress: CopyProgress) -> None:
        before = self._catalog.role.progress
        is_recent = (progress.contact_ms or 0) - (before.contact_ms or 0) < PROGRESS_INTERVAL_MS
        timeless = replace(progress, complete_ms=before.complete_ms, exact_ms=before.exact_ms)
        if not is_recent or replace(timeless, contact_ms=before.contact_ms) != before:
            await submit(self._core.changes, RecordProgress(writer, progress))


def _make_settled_cut(read_ms: int, offsets: list[GroupOffset] | None, sources: Sequence[TopicRound]) -> SettledCut:
    ends = {
        source.record.topic_id: [max(one.offsets.stable_end, one.settled_end) for one in source.cut]
        for source in sources
        if source.cut
    }
    return SettledCut(read_ms, offsets, ends, {one.record.topic_id: one.cut_tick for one in sources})


def _is_due(cut: SettledCut, reached: set[bytes], sources: Sequence[TopicRound]) -> bool:
    """Return whether a cut's offsets can be written. Topics that were deleted since then do not count."""
    needed = cut.ticks.keys() & {source.record.topic_id for source in sources}
    return cut.offsets is not None and needed <= reached


def _select_offsets(due: SettledCut | None, sources: Sequence[TopicRound]) -> list[GroupOffset] | None:
    """Return a cut's offsets, without those in a topic that has been replaced by another of its name since then."""
    if due is None or due.offsets is None:
        return None
    names = {source.record.name for source in sources if source.record.topic_id in due.ticks}
    return [offset for offset in due.offsets if (split_view_name(offset.topic) or [offset.topic])[0] in names]
