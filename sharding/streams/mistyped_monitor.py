"""Finds the faults in the time range of a query, with `store.query.mistyped_counter` and `range_prober`."""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from raft.errors import RaftError
from store.decoding.untimed import UNTIMED
from store.errors import DamagedRunError, StoreError
from store.index.time_index import IndexSnapshot
from store.inspection.evolution_warnings import EvolutionWarning
from store.inspection.range_findings import Example, MistypedValues, RangeFindings, Suspicions
from store.inspection.range_warnings import QueriedRange, explain_examples, list_suspicions, merge_warnings, needs_total
from store.inspection.samples import Sample, SampledRecord
from store.inspection.time_inspector import TimeInspector
from store.inspection.topic_warnings import TopicWarning
from store.inspection.value_counts import list_sources
from store.limits.nonblocking import WouldWaitError, before_long_work, without_waiting
from store.model.events import ALL_TIME, TimeRange
from store.model.schema import Schema
from store.model.sources import Source
from store.query.mistyped_counter import MistypedCache, MistypedCounter, select_suspects, unwrap_source
from store.query.planner import ScanPlan
from store.runs.reader import RunFile

from ..errors import ShardingError
from .local_topics import LocalTopic, StreamTopic
from .query_snapshots import QuerySnapshots
from .range_prober import RangeProber

CACHE_BYTES_MAX: Final = 16 << 20
# A topic's description decodes at most about this many records whose faults are not counted yet.
DESCRIBED_RECORDS_MAX: Final = 131_072
READ_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError)

_NO_SUSPICIONS: Final = Suspicions()
_NO_FINDINGS: Final = RangeFindings()

T = TypeVar("T")


class MistypedMonitor:
    """Finds the faults in snapshots of this node's data. The caller must have pinned their runs."""

    def __init__(self, snapshots: QuerySnapshots, monotonic: Callable[[], float], now_ms: Callable[[], int]) -> None:
        self._snapshots = snapshots
        self._now_ms = now_ms
        self._cache = MistypedCache(CACHE_BYTES_MAX)
        self._prober = RangeProber(snapshots.topics, self._cache, monotonic, now_ms)

    async def find_warnings(
        self,
        local: LocalTopic,
        plan: ScanPlan,
        span: TimeRange,
        columns: Collection[str] | None,
        *,
        newest: Sequence[TopicWarning],
        evolved: Sequence[EvolutionWarning],
    ) -> list[TopicWarning]:
        """Return the warnings about the records in a query's range. Raises: the errors of a query."""
        suspicions = _NO_SUSPICIONS
        if newest or evolved:
            suspicions = list_suspicions(newest, () if span == ALL_TIME else evolved)
        found = await self.find(local, plan, span, columns, suspicions)
        if found is _NO_FINDINGS and suspicions is _NO_SUSPICIONS:
            return []
        total = await self._run(local, partial(_count_events, plan, span)) if needs_total(found, newest) else 0
        queried = QueriedRange(local.topic.name, plan.schema, total, is_whole_topic=span == ALL_TIME, span=span)
        return merge_warnings(queried, found, newest, evolved)

    async def add_older(self, sampled: Sequence[TopicWarning], local: LocalTopic) -> list[TopicWarning]:
        """Add the faults of a whole topic that are all older than the sample, as far as they are cheap to count."""
        found: list[TopicWarning] = []
        if local.topic.schema is not None or local.topic.event_time is not None:
            with suppress(*READ_ERRORS), local.history.pin():
                plan = (await self._snapshots.take_local(local, ALL_TIME)).reading
                plan = replace(plan, sources=await self._run(local, partial(_select_cheap, plan.sources)))
                counted = await self._count(local, plan, ALL_TIME, _list_used(plan, None))
                total = await self._run(local, partial(_count_events, plan, ALL_TIME)) if counted else 0
                found = merge_warnings(QueriedRange(local.topic.name, plan.schema, total), RangeFindings(counted))
        known = {(one.problem, one.attribute) for one in sampled}
        return [*sampled, *(one for one in found if (one.problem, one.attribute) not in known)]

    async def find(
        self,
        local: LocalTopic,
        plan: ScanPlan,
        span: TimeRange,
        columns: Collection[str] | None,
        suspicions: Suspicions,
    ) -> RangeFindings:
        """Examine the event time and the attributes behind `columns`. Raises: the errors of a query."""
        used = _list_used(plan, columns)
        counted = await self._count(local, plan, span, used)
        search = self._prober.prepare(local, plan, span, used, suspicions)
        if search is None:
            return RangeFindings(counted) if counted else _NO_FINDINGS
        sampled = await self._run(local, search.find_faults)
        writers = await self._run(local, partial(search.find_writers, suspicions.writers)) if suspicions.writers else ()
        return RangeFindings(counted, sampled, writers) if counted or sampled or writers else _NO_FINDINGS

    async def _count(
        self, local: LocalTopic, plan: ScanPlan, span: TimeRange, used: Collection[str]
    ) -> list[MistypedValues]:
        topic, schema = local.topic, plan.schema
        names = used if topic.event_time is None else [*used, UNTIMED]
        suspects = select_suspects(plan.sources) if names else ()
        if not suspects:
            return []
        registered = self._snapshots.topics.schemas.registered

        def count() -> MistypedCounter:
            return MistypedCounter(local.topic.topic_id, schema, names, span, registered, self._cache).count(suspects)

        counter = await self._run(local, count)
        settings = topic.event_time, () if schema is None else tuple(schema.attributes)
        found: list[MistypedValues] = []
        for key, tally in counter.tallies.items():
            if tally.count:
                example: Example | None = None
                diagnose = partial(self._diagnose, topic, schema, key, self._now_ms())
                # Retention may have removed the records, which does not change the count.
                with suppress(*READ_ERRORS):
                    example = await self._run(local, partial(counter.explain, key, diagnose, settings))
                found.append(MistypedValues(key, tally.count, is_complete=True, example=example))
        return found

    def _diagnose(
        self, topic: StreamTopic, schema: Schema | None, key: str, now_ms: int, records: Sequence[SampledRecord]
    ) -> Example:
        sample = Sample(records, self._snapshots.topics.schemas.registered, reads_lines=topic.reads_lines)
        if key != UNTIMED:
            assert schema is not None, "Only attributes have other faults."
            return explain_examples(topic.name, schema, key, sample)
        rule = topic.event_time
        assert rule is not None, "Only a topic with a rule counts untimed records."
        inspector = TimeInspector(sample, rule.path, rule.time_format, rule.compute_bounds(now_ms))
        return inspector.explain_untimed(topic.name)

    async def _run(self, local: LocalTopic, work: Callable[[], T]) -> T:
        try:
            with without_waiting():
                return work()
        # The retry in a thread also reports the damage.
        except WouldWaitError, DamagedRunError:
            pass
        return await self._snapshots.run_in_thread(local, work)


def _list_used(plan: ScanPlan, columns: Collection[str] | None) -> list[str]:
    return [] if plan.schema is None else sorted(list_sources(plan.schema, columns))


def _select_cheap(sources: Sequence[Source]) -> list[Source]:
    """Return the sources that know their faults, and a few of the newest local ones that must be decoded."""
    selected: list[Source] = []
    records_left = DESCRIBED_RECORDS_MAX
    for source in reversed(sources):
        stored = unwrap_source(source)[0]
        is_counted = isinstance(stored, IndexSnapshot) or (isinstance(stored, RunFile) and stored.mistyped is not None)
        if is_counted:
            selected.append(source)
        elif getattr(stored, "is_local", True):
            before_long_work()
            records_left -= stored.count
            if records_left >= 0:
                selected.append(source)
    return selected[::-1]


def _count_events(plan: ScanPlan, span: TimeRange) -> int:
    if not plan.has_summaries:
        before_long_work()
    return sum(source.summary(span, ()).count for source in plan.sources_in(span))
