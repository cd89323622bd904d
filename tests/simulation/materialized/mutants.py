"""Planted bugs, each of which removes one protection of materialized views. The check that a bug names must find it."""

from collections.abc import Callable
from unittest.mock import patch

from msgspec.structs import replace

from query.materialized import step_sql
from query.materialized.steps import decisions, step_queries
from query.materialized.steps.scheduler import ViewScheduler
from query.materialized.steps.source_reader import SourceReader
from sharding.api.cuts import TopicCut
from sharding.services.materialized_views import MaterializedViewStore, ShardStepWriter
from sharding.shards.commands.materialized import SetViewPosition
from sharding.shards.shard import Shard
from store.model.events import TIMESTAMP_MS_MIN
from timesplit.backups.topic_saver import TopicSaver

from ..mutants import BugPatch, Mutant
from .schedules import BackupDuringSteps, ErasureDuringStep, LongRevocation
from .story import MaterializedScenario

QUIET = {
    "nodes": 1,
    "operations": (),
    "faults": {},
    "query_s": 0.3,
    "has_transactions": False,
    "has_retention": False,
    "has_small_budgets": False,
    "has_large_windows": False,
}


def rows_and_position_in_separate_entries() -> BugPatch:
    submit = Shard.submit

    def submit_separately(shard: Shard, command):
        if isinstance(command, SetViewPosition) and shard._queued:
            shard._propose()
        return submit(shard, command)

    return patch.object(Shard, "submit", submit_separately)


def position_is_not_in_the_checkpoint() -> BugPatch:
    restore = Shard.restore

    def forget(shard: Shard, state: bytes) -> None:
        restore(shard, state)
        for chain in shard.state.chains.values():
            chain.view_position = None

    return patch.object(Shard, "restore", forget)


def straggler_query_ignores_the_end_offsets() -> BugPatch:
    def format_unlimited(query, span, firsts, ends) -> str:
        return step_sql.format_straggler_query(query, span, firsts, [1 << 40] * len(ends))

    return patch.object(step_queries, "format_straggler_query", format_unlimited)


def straggler_count_ignores_the_end_offsets() -> BugPatch:
    find = SourceReader.find_stragglers

    async def find_all(reader: SourceReader, before_ms, firsts, ends, **options):
        found = await find(reader, before_ms, firsts, (await reader.read_ends()).offsets, **options)
        return found._replace(offsets=tuple(ends))

    return patch.object(SourceReader, "find_stragglers", find_all)


def duplicate_wins_over_its_original() -> BugPatch:
    def format_reversed(query, *limits) -> str:
        template = query.template.replace(step_sql.PREFERENCE, f"NOT ({step_sql.PREFERENCE})")
        return step_sql.format_straggler_query(replace(query, template=template), *limits)

    return patch.object(step_queries, "format_straggler_query", format_reversed)


def pattern_without_lookback() -> BugPatch:
    def format_narrow(query, span) -> str:
        return step_sql.format_range_query(replace(query, lookback_ms=0), span)

    return patch.object(step_queries, "format_range_query", format_narrow)


def delay_is_ignored() -> BugPatch:
    find = decisions.find_limit_ms
    return patch.object(decisions, "find_limit_ms", lambda one, closed_ms: find(replace(one, delay_ms=0), closed_ms))


def no_erasure_fence() -> BugPatch:
    return patch.object(ShardStepWriter, "_read_fence", lambda writer: (writer._shard.term, 0))


def retention_is_ignored() -> BugPatch:
    return patch.object(MaterializedViewStore, "get_expired_ms", lambda *_: TIMESTAMP_MS_MIN)


def no_owner_check() -> BugPatch:
    return patch("query.materialized.steps.scheduler.Requester", lambda *_: None)


def replacement_is_not_scheduled() -> BugPatch:
    reconcile = ViewScheduler._reconcile
    return patch.object(ViewScheduler, "_reconcile", lambda one: None if one._running else reconcile(one))


def backup_reads_the_position_after_the_source_ends() -> BugPatch:
    set_cut = TopicSaver.set_cut

    def read_again(saver: TopicSaver, cut: TopicCut) -> None:
        set_cut(saver, replace(cut, view=cut.view and saver.source.read_view()))

    return patch.object(TopicSaver, "set_cut", read_again)


def _mutant(
    plant: Callable[[], BugPatch], rule: str, view: str, scenario: type = MaterializedScenario, **fixed: object
) -> Mutant:
    plan = QUIET | {"views": (view,)} | fixed
    return Mutant(plant.__name__.replace("_", " "), plant, plan, scenario.simulate, rule)


MATERIALIZED_MUTANTS = (
    _mutant(rows_and_position_in_separate_entries, "rows without a position", "sums"),
    _mutant(position_is_not_in_the_checkpoint, "repeated row", "sums", faults={"stop": 1.0}),
    _mutant(straggler_query_ignores_the_end_offsets, "repeated row", "filtered", has_small_budgets=True),
    _mutant(straggler_count_ignores_the_end_offsets, "wrong missed_count", "keyed_sums", nodes=3),
    _mutant(duplicate_wins_over_its_original, "repeated row", "originals"),
    _mutant(pattern_without_lookback, "missing row", "pairs"),
    _mutant(delay_is_ignored, "step is early", "sums", delay_ms=300),
    _mutant(no_erasure_fence, "erased key", "filtered", ErasureDuringStep),
    _mutant(retention_is_ignored, "missing row", "sums", LongRevocation, operations=("revoke",), has_retention=True),
    _mutant(no_owner_check, "progress without an ACL", "sums", LongRevocation, operations=("revoke",)),
    _mutant(replacement_is_not_scheduled, "no catch-up", "sums", operations=("replace",)),
    _mutant(
        backup_reads_the_position_after_the_source_ends,
        "source is behind",
        "filtered",
        BackupDuringSteps,
        query_s=0.005,
    ),
)
