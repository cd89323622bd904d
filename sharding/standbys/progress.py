"""Stores in a standby's catalog how far it has come, and the problems of its topics."""

from typing import Final
from uuid import UUID

from msgspec.structs import replace

from ..api.mirrors import PROBLEM_CHARACTERS_MAX, MirrorProblem
from ..api.standby_roles import CopyProgress, Skip, Writer
from ..cluster.catalog_commands import RecordCatchUps
from ..cluster.core import ClusterCore
from ..cluster.standby_commands import RecordProgress
from ..mirrors.service import CATCH_UP_INTERVAL_MS
from .context import StandbyNode, submit
from .exactness import RoundFacts, Verdict
from .local_state import LocalState
from .messages import Round
from .topic_outcomes import TopicOutcomes

PROGRESS_INTERVAL_MS: Final = 1_000
LISTED_TOPICS_MAX: Final = 100
STALLED_MS: Final = 60_000
SKIP_REPORT_MS: Final = 7 * 86_400_000


class ProgressRecorder:
    def __init__(self, node: StandbyNode, core: ClusterCore) -> None:
        self._node = node
        self._core = core
        self._catalog = core.catalog

    async def record_topics(self, facts: RoundFacts, local: LocalState, outcomes: TopicOutcomes) -> None:
        """Store the topics' problems, and every few seconds the times up to which they are complete."""
        catalog, times = self._catalog, dict[bytes, int]()
        for cut, source_ids in facts.reached:
            for source_id in source_ids & local.copies.keys():
                times.setdefault(local.copies[source_id].topic_id, cut.read_ms)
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
                found = MirrorProblem(text, facts.cut.read_ms, is_copy_in_doubt=not problem.is_loss)
                await self._node.mirrors.report_problem(name, UUID(bytes=copy.topic_id), found)

    def make_progress(
        self, received: Round, verdict: Verdict, local: LocalState, outcomes: TopicOutcomes
    ) -> CopyProgress:
        before, written = self._catalog.role.progress, verdict.written
        reasons = outcomes.delays | {name: problem.text for name, problem in outcomes.problems.items()}
        uncopied = [(name, text) for name, text in sorted(reasons.items()) if self._catalog.find_topic(name) is None]
        stalled = [(name, text) for name, text in sorted(outcomes.delays.items()) if self._is_stalled(name)]
        return CopyProgress(
            complete_ms=before.complete_ms if written is None else written.read_ms,
            exact_ms=written.read_ms if written is not None and verdict.is_exact else before.exact_ms,
            fingerprint=local.compute_fingerprint() if verdict.is_exact else b"",
            offsets_fingerprint=before.offsets_fingerprint if written is None else local.compute_offsets_fingerprint(),
            contact_ms=self._core.now_ms(),
            change_count=received.change_count,
            uncopied=dict(uncopied[:LISTED_TOPICS_MAX]),
            stalled=dict(stalled[:LISTED_TOPICS_MAX]),
            skips=self._list_skips(outcomes),
            leader_epoch=max(before.leader_epoch, received.leader_epoch),
        )

    async def record(self, writer: Writer, progress: CopyProgress) -> None:
        """Store the progress if anything but its times has changed, and otherwise at most once a second."""
        before = self._catalog.role.progress
        is_recent = (progress.contact_ms or 0) - (before.contact_ms or 0) < PROGRESS_INTERVAL_MS
        timeless = replace(progress, complete_ms=before.complete_ms, exact_ms=before.exact_ms)
        if not is_recent or replace(timeless, contact_ms=before.contact_ms) != before:
            await submit(self._core.changes, RecordProgress(writer, progress))

    def _is_stalled(self, name: str) -> bool:
        """Return whether a copy has not been complete for a while. A view waits for the backlog of its source."""
        copy = self._catalog.find_topic(name)
        if copy is None or copy.mirror is None or copy.materialized is not None:
            return False
        return self._core.now_ms() - self._catalog.caught_up_ms.get(copy.topic_id, copy.mirror.since_ms) >= STALLED_MS

    def _list_skips(self, outcomes: TopicOutcomes) -> dict[str, Skip]:
        now_ms = self._core.now_ms()
        new = {name: Skip(text[:PROBLEM_CHARACTERS_MAX], now_ms) for name, text in outcomes.skips.items()}
        skips = sorted((self._catalog.role.progress.skips | new).items(), key=lambda one: one[1].time_ms)
        return {name: skip for name, skip in skips[-LISTED_TOPICS_MAX:] if now_ms - skip.time_ms < SKIP_REPORT_MS}
