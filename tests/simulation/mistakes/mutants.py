"""Planted bugs, each of which removes one protection against a mistake. The check that a bug names must find it."""

from collections.abc import Callable
from unittest.mock import AsyncMock, patch

from sharding.erasure.disk_check import DiskCheck
from sharding.erasure.returned_files import ReturnedFiles
from sharding.runtime.clock_guard import ClockGuard
from sharding.streams.runs.historic_splits import TopicHistory
from sharding.sync.repeats import Repeats

from ..mutants import BugPatch, Mutant
from .clock import SMALL_ERROR_MS, YEAR_MS, WrongClock
from .disk import ReturningDisk
from .objects import ReturningObjects
from .restores import CloudRestore, EdgeRestore, RestoreAfterRecreation, RestoreThroughLaggingNode

ONE_NODE = {"nodes": 1, "replication_factor": 1, "partitions": 1}


class ReturningPacks(ReturningDisk):
    """The volume is taken only once its oldest records are in packs, which few random histories reach by then."""

    def _has_history(self) -> bool:
        folders = [self._folder / one.host_name / "packs" for one in self.cluster.processes]
        return super()._has_history() and all(any(one.rglob("*.pack")) for one in folders)


def returning_disk_is_not_searched() -> BugPatch:
    return patch.object(DiskCheck, "_search", AsyncMock(return_value={}))


def returning_object_is_not_rewritten() -> BugPatch:
    return patch.object(ReturnedFiles, "_list_work", lambda *_: iter(()))


def returning_split_is_served_unfiltered() -> BugPatch:
    return patch.object(TopicHistory, "follow_ledger", lambda *_: None)


def restore_trusts_a_lagging_node() -> BugPatch:
    return patch("sharding.backups.service.BackupService.catch_up", AsyncMock())


def resume_repeats_records() -> BugPatch:
    return patch("sharding.sync.batch_preparer._is_compared", lambda *_: False)


def resume_drops_reused_offsets() -> BugPatch:
    async def find_all(_stream, _partition, _source, batch):
        return Repeats({*range(batch.header.record_count)})

    return patch("sharding.sync.batch_preparer.find_repeats", find_all)


def backlog_ignores_erasures() -> BugPatch:
    return patch("sharding.sync.batch_preparer.find_erased", lambda *_: [])


def erasure_covers_later_deliveries() -> BugPatch:
    def find_by_key(ledger, table, *_):
        return [row for row, key in enumerate(table.keys) if ledger.find_time_ms(key) is not None]

    return patch("sharding.sync.batch_preparer.find_erased", find_by_key)


def watermark_follows_a_jump() -> BugPatch:
    return patch.object(ClockGuard, "read_watermark_ms", lambda guard: guard.local_ms)


def retention_follows_a_jump() -> BugPatch:
    return patch.object(ClockGuard, "read_expiry_ms", lambda guard: guard.local_ms)


def watermark_ahead_is_not_reported() -> BugPatch:
    return patch("timesplit.observability.clock_health.SKEW_MS_MAX", YEAR_MS)


def _mutant(plant: Callable[[], BugPatch], rule: str, scenario: type, **fixed: object) -> Mutant:
    return Mutant(plant.__name__.replace("_", " "), plant, fixed, scenario.simulate, rule)


MISTAKE_MUTANTS = (
    _mutant(
        returning_disk_is_not_searched,
        "erased key stays on disk",
        ReturningPacks,
        replication_factor=3,
        log_keep_bytes=2 << 10,
        has_retention=False,
        faults={},
    ),
    _mutant(returning_object_is_not_rewritten, "erased key stays in the bucket", ReturningObjects, **ONE_NODE),
    _mutant(returning_split_is_served_unfiltered, "wrong result", ReturningObjects, cache_bytes=0, **ONE_NODE),
    _mutant(restore_trusts_a_lagging_node, "already exist", RestoreThroughLaggingNode),
    _mutant(resume_repeats_records, "duplicate record", RestoreAfterRecreation, has_link_outages=False),
    _mutant(backlog_ignores_erasures, "erased record is back", CloudRestore, erases_in_cloud=True),
    _mutant(resume_drops_reused_offsets, "lost record", EdgeRestore),
    _mutant(erasure_covers_later_deliveries, "later write is erased", EdgeRestore, erases_in_cloud=True),
    _mutant(watermark_follows_a_jump, "late after a wrong clock", WrongClock, error_ms=YEAR_MS, **ONE_NODE),
    _mutant(retention_follows_a_jump, "lost record", WrongClock, error_ms=YEAR_MS, **ONE_NODE),
    _mutant(watermark_ahead_is_not_reported, "without a report", WrongClock, error_ms=SMALL_ERROR_MS, **ONE_NODE),
)
