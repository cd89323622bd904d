"""Planted bugs, at least one for each rule of the life cycle histories. The rule that a bug names must find it."""

from collections.abc import Callable
from unittest.mock import AsyncMock, patch

import msgspec

from gateway.http import parameters
from sharding.api.backups import LedgerPage
from sharding.backups.service import BackupService
from sharding.cluster.catalog import Catalog
from sharding.erasure.locations.former_replicas import FormerReplicas
from sharding.files.rule import FileAction, decide
from sharding.shards.partition import Partition
from sharding.shards.shard import Shard
from sharding.shards.write_split import WriteSplit
from sharding.streams.runs.local_runs import LocalRuns
from sharding.streams.time_services import TimeServices
from sharding.streams.watermark_timekeeper import Timekeeper
from store.runs.reader import RunFile
from timesplit.backups import restore as restoring
from timesplit.backups.topic_loader import TopicLoader
from timesplit.backups.topic_saver import TopicSaver
from timesplit.clients import kafka

from ..mutants import BugPatch, Mutant, make_directed
from .schedules import ErasureAfterMove
from .story import simulate_lifecycle

# A mutant switches on only what it needs, which keeps its search short.
MINIMAL_PLAN = {
    "nodes": 1,
    "replication_factor": 1,
    "faults": {},
    "seconds": 2.5,
    "late_policy": "accept",
    "outage": None,
    "has_transactions": False,
    "has_retention": False,
    "seals_table": False,
    "replaces_node": False,
    "restores_busy_backup": False,
    "has_faults_during_restore": False,
    "advances_when_idle": False,
}


def restore_ignores_deletions() -> BugPatch:
    return patch.object(TopicLoader, "_hide_placeholders", lambda _: [])


def backup_reuses_compacted_records() -> BugPatch:
    return patch.object(TopicSaver, "_label", "log0")


def backup_misses_erasures() -> BugPatch:
    return patch.object(BackupService, "read_ledgers", AsyncMock(return_value=LedgerPage({}, None, 1, 0, None)))


def backup_keeps_aborted_records() -> BugPatch:
    hidden = kafka.find_hidden_batches
    return patch.object(kafka, "find_hidden_batches", lambda batches, _aborted: hidden(batches, []))


def restore_forgets_view_offsets() -> BugPatch:
    commit_offsets = restoring._commit_offsets

    def without_views(cluster, topic, *others):
        commits = [commit for commit in topic.commits if not commit.view]
        return commit_offsets(cluster, msgspec.structs.replace(topic, commits=commits), *others)

    return patch.object(restoring, "_commit_offsets", without_views)


def restore_applies_one_late_policy() -> BugPatch:
    read_ticks = TopicLoader._read_ticks
    return patch.object(
        TopicLoader, "_read_ticks", lambda self: (msgspec.structs.replace(tick, policy=0) for tick in read_ticks(self))
    )


def deletion_takes_one_record_more() -> BugPatch:
    raise_log_start = Partition.raise_log_start
    return patch.object(Partition, "raise_log_start", lambda self, offset: raise_log_start(self, offset + 1))


def erasure_skips_runs() -> BugPatch:
    return patch.object(TimeServices, "run_paths", lambda *_: [])


def erasure_skips_former_replicas() -> BugPatch:
    return patch.object(FormerReplicas, "find", AsyncMock(return_value={}))


def replaced_node_keeps_its_runs() -> BugPatch:
    """A node never deletes the files that it had before its restart."""
    return patch(
        "sharding.files.collector.decide",
        lambda file, split: FileAction.KEEP if file.version is None else decide(file, split),
    )


def catalog_allows_compaction_with_runs() -> BugPatch:
    return patch.object(Catalog, "_forbids_runs", lambda *_: False)


def unpublished_runs_stay() -> BugPatch:
    """A compacted topic still expects seals, so a node keeps the runs that the catalog has rejected."""
    describe = LocalRuns.describe

    def ignore_compaction(runs, split):
        (topic_id, number), catalog = split, runs._node.catalog
        is_next = topic_id in catalog.topics and number > max(catalog.get_manifests(topic_id), default=-1)
        return describe(runs, split)._replace(accepts_seal=is_next)

    return patch.object(LocalRuns, "describe", ignore_compaction)


def late_events_count_as_on_time() -> BugPatch:
    conditions = parameters.parse_conditions
    return patch.object(
        parameters, "parse_conditions", lambda query: [] if query.get("where") == "_late=false" else conditions(query)
    )


def no_hold_after_an_outage() -> BugPatch:
    return patch.object(Timekeeper, "recovery_hold", lambda *_: None)


def lateness_is_checked_before_duplicates() -> BugPatch:
    return patch.object(Shard, "acknowledge_retry", lambda *_: False)


def aborts_count_as_activity() -> BugPatch:
    return patch.object(WriteSplit, "record_outcome", lambda *_, **__: None)


def new_attributes_come_from_other_rows() -> BugPatch:
    record_parts = RunFile.record_parts
    return patch.object(RunFile, "record_parts", lambda run, rows: record_parts(run, rows[::-1]))


def _mutant(plant: Callable[[], BugPatch], rule: str, *operations: str, **fixed: object) -> Mutant:
    plan = {**MINIMAL_PLAN, "operations": operations, **fixed}
    return Mutant(plant.__name__.replace("_", " "), plant, plan, simulate_lifecycle, rule)


LIFECYCLE_MUTANTS = (
    # A restore equals its source.
    _mutant(restore_ignores_deletions, "deleted record returns", "backup", "delete_records"),
    _mutant(backup_reuses_compacted_records, "deleted key returns", "backup", "compact"),
    _mutant(backup_keeps_aborted_records, "wrong record", "backup", has_transactions=True),
    _mutant(restore_forgets_view_offsets, "restore differs: group offsets", "backup"),
    _mutant(restore_applies_one_late_policy, "restore differs: records in .__time", "backup", late_policy="side"),
    _mutant(deletion_takes_one_record_more, "lost record", "delete_records"),
    # Erased keys are gone.
    _mutant(backup_misses_erasures, "erased key is read", "backup", "erase"),
    _mutant(backup_misses_erasures, "erased key in backup", "backup", "erase"),
    _mutant(erasure_skips_runs, "erased key on disk", "erase"),
    make_directed(erasure_skips_former_replicas, "erased key on disk", ErasureAfterMove, **MINIMAL_PLAN),
    _mutant(
        replaced_node_keeps_its_runs, "erased key stays on disk", nodes=4, replication_factor=3, replaces_node=True
    ),
    _mutant(catalog_allows_compaction_with_runs, "compacted topic keeps runs", "compact", seals_table=True),
    _mutant(unpublished_runs_stay, "compacted topic keeps runs", "compact", seals_table=True),
    # Final results do not change.
    _mutant(late_events_count_as_on_time, "final result changed"),
    _mutant(new_attributes_come_from_other_rows, "wrong attribute", "change_schema", seconds=5.0),
    _mutant(no_hold_after_an_outage, "buffered record is late", outage="kill"),
    _mutant(lateness_is_checked_before_duplicates, "retry rejected", late_policy="reject"),
    _mutant(aborts_count_as_activity, "watermark held by aborts", has_transactions=True),
)
