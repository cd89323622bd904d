"""Keeps each topic's attribute warnings current without slowing its queries.

Warnings come from an inspection of the newest records, which is made on demand and cached. The live index counts the
faults of every new record anyway, so a query whose attributes have had no new fault needs no new inspection.
After a restart, the statistics of the runs show the same for the sealed records (`clean_columns`).

A query waits for a new inspection if the schema or event time has changed, a quoted record may have been removed, a
writer schema has arrived, or an attribute has its first fault of a kind. Other new records cause one only after a
pause, and it runs in the background while queries use the previous one. That does not hold if the topic is so small
that inspecting it costs little, or if it has not been queried for so long that the previous one would mislead.

For a query, these warnings are only advice and hints. Those that can fail it come from its range (`mistyped_monitor`).
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from raft.tasks import TaskSet, start_task
from store.errors import StoreError
from store.inspection.attribute_warnings import (
    MISSING_SHARE_MAX,
    NOTHING_INSPECTED,
    Inspection,
    inspect_sample,
    measure_sample,
)
from store.inspection.samples import Sample
from store.inspection.time_inspector import TimeInspector
from store.inspection.time_survey import TimeSurvey
from store.inspection.topic_warnings import TopicWarning, select_warnings
from store.inspection.value_counts import NO_FAULTS, Faults, ValueCounts, list_sources
from store.model.schema import Schema

from ..api.admission import without_ticket
from ..errors import ShardingError
from ..shards.event_time_rules import EventTimeRule
from .clean_columns import RUNS_MAX, check_columns, select_runs
from .local_topics import LocalTopic
from .mistyped_monitor import MistypedMonitor
from .record_samples import SKIPPED_OFFSETS_MAX, RecordSampler

SAMPLE_RECORDS: Final = 10_000
SMALL_RECORDS_MAX: Final = 1_000
SMALL_BYTES_MAX: Final = 256 << 10
PAUSE_MIN_S: Final = 5.0
PAUSE_MAX_S: Final = 30.0
AGE_MAX_S: Final = 60.0
# The pause is this multiple of an inspection's duration, so that inspections take about 1% of the time.
PAUSE_FACTOR: Final = 100
ATTEMPTS_MAX: Final = 3


class _Validity(IntEnum):
    """The state of a cached inspection. Queries still use one that is due, but start its replacement."""

    OUTDATED = 0
    DUE = 1
    CURRENT = 2


class _Starts(NamedTuple):
    """The start of each partition's log, and the number of the oldest sealed split. Retention advances both."""

    log_offsets: Sequence[int]
    split_number: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class _CachedInspection:
    """An inspection and the topic's state when it began. It must not be shown once `identity` has changed."""

    inspection: Inspection
    identity: object
    starts: _Starts
    end_offsets: Sequence[int]
    counts: ValueCounts | None
    counted: int
    faults: Mapping[str, Faults]
    made_s: float
    pause_s: float
    has_failed: bool


@dataclass(slots=True)
class _TopicState:
    cached: _CachedInspection | None = None
    # Whether each column is clean in the newest runs, for these splits and this schema.
    clean: tuple[object, Schema | None, dict[str, bool]] | None = None
    generation: int = 0
    refresh: asyncio.Task[None] | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class WarningMonitor:
    """Inspects the topics of a node on demand. `monotonic` returns seconds."""

    def __init__(
        self, sampler: RecordSampler, monotonic: Callable[[], float], now_ms: Callable[[], int], logger: logging.Logger
    ) -> None:
        self.sampler: Final = sampler
        self._topics = sampler.snapshots.topics
        self._monotonic = monotonic
        self._now_ms = now_ms
        self._logger = logger
        self._states = WeakKeyDictionary[LocalTopic, _TopicState]()
        self._tasks = TaskSet()
        self.mistyped: Final = MistypedMonitor(sampler.snapshots, monotonic, now_ms)

    async def close(self) -> None:
        await self._tasks.close()

    def invalidate(self, local: LocalTopic) -> None:
        """Stop showing the topic's inspection, because compaction may have removed a record that it quotes."""
        if (state := self._states.get(local)) is not None:
            state.generation += 1

    async def find_warnings(self, local: LocalTopic, columns: Collection[str] | None) -> list[TopicWarning]:
        """Return the warnings for a query that has taken its snapshot and uses these columns, or all if None."""
        schema = local.topic.schema
        decoded = set[str]() if schema is None else list_sources(schema, columns)
        # The counts of attributes say nothing about the event time.
        if local.topic.event_time is None and (
            schema is None or not decoded or await self._are_clean(local, schema, decoded)
        ):
            return []
        return select_warnings((await self._get_inspection(local, decoded, _Validity.DUE)).warnings, columns)

    async def inspect(self, local: LocalTopic) -> Inspection:
        """Return a current inspection of all columns. It is empty if reading fails."""
        return await self._get_inspection(local, None, _Validity.CURRENT)

    async def _are_clean(self, local: LocalTopic, schema: Schema, names: set[str]) -> bool:
        """Return True if the newest records are known to have no fault in these decoded columns."""
        live, counts, splits = local.live_index, local.find_value_counts(), local.history.splits
        if live is None or counts is None or not names.isdisjoint(counts.faults):
            return False
        if not splits or counts.record_count >= SAMPLE_RECORDS:
            return True
        if live.lag:
            return False
        state = self._states.setdefault(local, _TopicState())
        # A reference to the splits themselves would keep dropped runs and their cached columns alive.
        versions = [(one.manifest.number, one.manifest.version, type(one)) for one in splits[-RUNS_MAX:]]
        if state.clean is None or state.clean[0] != versions or state.clean[1] is not schema:
            state.clean = versions, schema, {}
        is_clean = state.clean[2]
        if unknown := names - is_clean.keys():
            checked = dict.fromkeys(unknown, False)
            with suppress(ShardingError, StoreError, OSError):  # The sample or the query itself reports these.
                if (runs := select_runs(local.history, schema, self._list_sample_starts(local))) is not None:
                    checked = await self.sampler.snapshots.run_in_thread(
                        local, partial(check_columns, runs, schema, unknown)
                    )
            is_clean |= checked
        return all(is_clean[name] for name in names)

    def _list_sample_starts(self, local: LocalTopic) -> list[int]:
        """Return the lowest offset that a sample may have in each partition. That of a short log also reads runs."""
        chains = [chain for _, chain in self._topics.shards_and_chains(local.topic)]
        starts = [(one.last_stable_offset - SAMPLE_RECORDS - SKIPPED_OFFSETS_MAX, one.newest) for one in chains]
        return [start if start >= newest.log_start else newest.deleted_end for start, newest in starts]

    async def _get_inspection(
        self, local: LocalTopic, columns: Collection[str] | None, accepted: _Validity
    ) -> Inspection:
        state = self._states.setdefault(local, _TopicState())
        try:
            for _ in range(ATTEMPTS_MAX):
                before = state.cached
                if before is not None and (validity := self._assess(local, before, columns)) >= accepted:
                    if validity is _Validity.DUE and (state.refresh is None or state.refresh.done()):
                        state.refresh = self._tasks.add(start_task("inspection", self._refresh(local, columns)))
                    return before.inspection
                async with state.lock:
                    if state.cached is not before:
                        continue
                    state.cached = made = await self._make_inspection(local)
                if self._can_show(local, made):
                    return made.inspection
            last = state.cached
            return last.inspection if last and self._can_show(local, last) else NOTHING_INSPECTED
        except ShardingError:  # The partitions are not open on this node, and the result itself reports that.
            return NOTHING_INSPECTED

    async def _refresh(self, local: LocalTopic, columns: Collection[str] | None) -> None:
        await self._get_inspection(local, columns, _Validity.CURRENT)

    def _can_show(self, local: LocalTopic, cached: _CachedInspection) -> bool:
        """Return whether an inspection is of the current settings, and the records that it quotes still exist."""
        if cached.identity != self._identify(local):
            return False
        starts = self._get_starts(local)
        return starts == cached.starts or all(
            one.offset >= starts.log_offsets[one.partition] for one in cached.inspection.warnings
        )

    def _assess(self, local: LocalTopic, cached: _CachedInspection, columns: Collection[str] | None) -> _Validity:
        if not self._can_show(local, cached):
            return _Validity.OUTDATED
        age_s = self._monotonic() - cached.made_s
        if cached.has_failed:
            return _Validity.CURRENT if age_s < cached.pause_s else _Validity.DUE
        if cached.end_offsets == self._list_end_offsets(local):
            return _Validity.CURRENT
        may_be_old = False
        if (counts := local.find_value_counts()) is not None:
            known: Mapping[str, Faults] = cached.faults if counts is cached.counts else {}
            changes = [
                (before, after)
                for name, after in counts.faults.items()
                if (columns is None or name in columns) and (before := known.get(name, NO_FAULTS)) != after
            ]
            if any(new and not old for pair in changes for old, new in zip(*pair, strict=True)):
                return _Validity.OUTDATED
            has_warnings = columns is None or bool(select_warnings(cached.inspection.warnings, columns))
            if not has_warnings and local.topic.event_time is None:
                if not changes:
                    return _Validity.CURRENT
                added_count = counts.record_count - cached.counted
                may_be_old = all(_is_optional(*pair, added_count) for pair in changes)
        if self._is_small(local, cached) or (age_s >= AGE_MAX_S and not may_be_old):
            return _Validity.OUTDATED
        return _Validity.CURRENT if age_s < cached.pause_s else _Validity.DUE

    def _is_small(self, local: LocalTopic, cached: _CachedInspection) -> bool:
        """Count offsets rather than sampled records, because few records can be spread over a long log or many runs."""
        chains = self._topics.shards_and_chains(local.topic)
        offset_count = sum(chain.last_stable_offset - chain.newest.deleted_end for _, chain in chains)
        return offset_count <= SMALL_RECORDS_MAX and cached.inspection.size_bytes <= SMALL_BYTES_MAX

    async def _make_inspection(self, local: LocalTopic) -> _CachedInspection:
        topic, counts, started_s = local.topic, local.find_value_counts(), self._monotonic()
        identity, starts, end_offsets = self._identify(local), self._get_starts(local), self._list_end_offsets(local)
        counted, faults = (0, {}) if counts is None else (counts.record_count, dict(counts.faults))
        inspection = None
        try:
            with without_ticket():
                inspection = await self.inspect_newest(local)
        except (ShardingError, StoreError, OSError) as error:
            self._logger.warning("Cannot read the newest records of topic %r for warnings: %s", topic.name, error)
        except Exception:  # A query must not fail because its warnings do.
            self._logger.exception("The inspection of the newest records of topic %r failed.", topic.name)
        made_s = self._monotonic()
        return _CachedInspection(
            inspection=inspection or NOTHING_INSPECTED,
            identity=identity,
            starts=starts,
            end_offsets=end_offsets,
            counts=counts,
            counted=counted,
            faults=faults,
            made_s=made_s,
            pause_s=min(max(PAUSE_MIN_S, PAUSE_FACTOR * (made_s - started_s)), PAUSE_MAX_S),
            has_failed=inspection is None,
        )

    async def inspect_newest(self, local: LocalTopic) -> Inspection:
        """Inspect the newest records, without the cache. Raises: the errors of an events query."""
        name, schema, rule = local.topic.name, local.topic.schema, local.topic.event_time
        if schema is None and rule is None:
            return NOTHING_INSPECTED
        now_ms = self._now_ms()

        def inspect(sample: Sample) -> Inspection:
            found = measure_sample(sample) if schema is None else inspect_sample(name, schema, sample)
            warning = None if rule is None else _make_time_inspector(sample, rule, now_ms).find_warning(name)
            return found if warning is None else replace(found, warnings=[warning, *found.warnings])

        return await self.sampler.analyze(local, SAMPLE_RECORDS, inspect)

    async def survey_time(self, local: LocalTopic, rule: EventTimeRule) -> TimeSurvey:
        """Examine how the newest records would fare under a rule for event time."""
        now_ms = self._now_ms()
        return await self.sampler.analyze(
            local, SAMPLE_RECORDS, lambda sample: _make_time_inspector(sample, rule, now_ms).survey()
        )

    def _identify(self, local: LocalTopic) -> object:
        """Return a value that changes whenever an earlier inspection may be wrong or show a hidden record."""
        hidden = [
            (chain, chain.applied_erasure_count, chain.newest.deleted_end)
            for _, chain in self._topics.shards_and_chains(local.topic)
        ]
        schema_count = len(self._topics.schemas.registered.kinds)
        return local.topic.schema, local.topic.event_time, schema_count, hidden, self._states[local].generation

    def _get_starts(self, local: LocalTopic) -> _Starts:
        offsets = [chain.newest.log_start for _, chain in self._topics.shards_and_chains(local.topic)]
        return _Starts(offsets, next((one.numbers.start for one in local.history.published), None))

    def _list_end_offsets(self, local: LocalTopic) -> list[int]:
        return [chain.last_stable_offset for _, chain in self._topics.shards_and_chains(local.topic)]


def _make_time_inspector(sample: Sample, rule: EventTimeRule, now_ms: int) -> TimeInspector:
    return TimeInspector(sample, rule.path, rule.time_format, rule.compute_bounds(now_ms))


def _is_optional(before: Faults, after: Faults, added_count: int) -> bool:
    """Return whether the only new faults are missing values, and too few for a warning."""
    missing_count = after.missing - before.missing
    return after._replace(missing=before.missing) == before and missing_count <= MISSING_SHARE_MAX * added_count
