"""Finds the faults of a query's range that nothing counts: other spellings, wrong event times and old writers.

Decoding every record for them would make each query a full scan, so they are found in two steps, from samples
(`store.query.range_samples`):

1. Each segment is *probed* once, whatever a query's range is. For another spelling, only the records in which the
   attribute is null are sampled. The result says only whether the segment is suspect.
2. A query samples its own range in the suspect segments. Only these records count, so a fault never concerns a query
   of another range.

A query probes a bounded number of sealed segments, and later ones continue, unless it finds a changed producer. New
events of a live index are probed once they have grown by a tenth, or after a pause.
"""

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, cast
from weakref import WeakKeyDictionary

from store.decoding.attributes import AttributeDecoder
from store.decoding.outlines import Writer
from store.decoding.record_parts import ParsedRecords
from store.index.time_index import OFFSET_MAX, IndexSnapshot
from store.inspection.range_findings import SampledFault, Suspicions
from store.inspection.samples import Sample
from store.inspection.spellings import find_spellings
from store.inspection.time_inspector import TimeInspector
from store.inspection.value_counts import NO_FAULTS, Faults
from store.inspection.verdicts import CHANGED_PRODUCER_RECORDS_MIN
from store.limits.nonblocking import before_long_work
from store.model.blocks import BoolArray
from store.model.events import ALL_TIME, TimeRange
from store.model.schema import Schema
from store.packs.time_scan import PackSource
from store.query.mistyped_counter import EXAMPLE_BYTES, MistypedCache, counts_untimed, unwrap_source
from store.query.planner import ScanPlan, covers, intersect
from store.query.range_samples import RangeSampler, Segment, get_file, is_stored_in, spread
from store.runs.reader import RunFile
from store.runs.schema_evolution import StoredRun

from .local_topics import LocalTopic, LocalTopics
from .query_snapshots import overlaps

PROBED_SEGMENTS_MAX: Final = 16
# The records that one step of a query samples, and the fewest for each segment.
SAMPLE_RECORDS: Final = 2_048
SEGMENT_RECORDS_MIN: Final = 64
LIVE_PAUSE_S: Final = 5.0
LIVE_GROWTH: Final = 1.1
# Beyond this many, the probes of one subject are forgotten, because most are of merged or expired segments.
PROBES_MAX: Final = 1 << 15

_NOTHING: Final = frozenset[str]()


class _Subject(NamedTuple):
    """The other spellings of a column (see `find_spellings`), or the event time if `column` is None."""

    column: str | None
    is_lacking: bool = False


class _Suspect(NamedTuple):
    """A segment in which a probe has found faults with these details."""

    segment: Segment
    details: frozenset[str]


class _LiveProbe(NamedTuple):
    """The probes of a partition's live events below `end_offset`. They found `details` within `suspect_offsets`.

    At the last one, the index had `event_count` events, and `progress` was the number of nulls or of events.
    """

    end_offset: int = 0
    event_count: int = 0
    progress: int = 0
    made_s: float = 0.0
    details: frozenset[str] = _NOTHING
    suspect_offsets: tuple[int, int] = (0, 0)

    def is_due(self, event_count: int, progress: int, now_s: float) -> bool:
        if not progress or (event_count == self.event_count and progress == self.progress):
            return False
        is_still_faulty = bool(self.details) and self.suspect_offsets[1] == self.end_offset
        # A seal removes events from the index, and a rebuilt index counts from zero again.
        has_jumped = not self.progress <= progress < LIVE_GROWTH * self.progress
        return is_still_faulty or has_jumped or now_s - self.made_s >= LIVE_PAUSE_S


_NO_PROBE: Final = _LiveProbe()


@dataclass(slots=True)
class _Probes:
    """What the probes for one subject have found: the `detail` of each fault, by segment or by partition."""

    sealed: dict[Hashable, frozenset[str]] = field(default_factory=dict[Hashable, frozenset[str]])
    live: dict[int, _LiveProbe] = field(default_factory=dict[int, _LiveProbe])

    def is_clean(self, plan: ScanPlan, span: TimeRange, null_count: int | None, now_s: float) -> bool:
        """Return True if no segment of a range is suspect or needs a probe. Every query calls this."""
        for source in plan.sources:
            if type(source) is RunFile:
                if self.sealed.get(source.description.sha256) != _NOTHING and overlaps(source.span, span):
                    return False
            elif type(source) is not IndexSnapshot:
                return False
            elif null_count != 0:
                probe = self.live.get(source.partition, _NO_PROBE)
                if probe.details or probe.is_due(source.count, null_count or source.count, now_s):
                    return False
        return True


_NO_PROBES: Final = _Probes()


@dataclass(slots=True)
class _TopicState:
    """The probes that were made with these settings. Query threads may race, which only repeats a probe."""

    settings: tuple[object, ...]
    probes: dict[tuple[str | None, bool], _Probes] = field(default_factory=dict[tuple[str | None, bool], _Probes])
    token: object = field(default_factory=object)


class RangeProber:
    """Keeps the probes of a node's topics. `monotonic` returns seconds."""

    def __init__(
        self, topics: LocalTopics, cache: MistypedCache, monotonic: Callable[[], float], now_ms: Callable[[], int]
    ) -> None:
        self._topics = topics
        self._cache = cache
        self._monotonic = monotonic
        self._now_ms = now_ms
        self._states = WeakKeyDictionary[LocalTopic, _TopicState]()

    def prepare(
        self, local: LocalTopic, plan: ScanPlan, span: TimeRange, columns: Collection[str], suspicions: Suspicions
    ) -> "RangeSearch | None":
        """Return the search for a query of these decoded columns, or None if it is known to find nothing."""
        rule = local.topic.event_time
        if not columns and rule is None:
            return None
        registered = self._topics.schemas.registered
        settings = plan.schema, rule, len(registered.kinds)
        state = self._states.get(local)
        if state is None or state.settings != settings:
            state = self._states[local] = _TopicState(settings)

        counts = local.find_value_counts()
        live_faults = None if counts is None else counts.faults
        now_s = self._monotonic()
        subjects: list[_Subject] = []
        for column in columns if rule is None else (*columns, None):
            is_lacking = column in suspicions.lacking
            probes = state.probes.get((column, is_lacking), _NO_PROBES)
            if not probes.is_clean(plan, span, _count_nulls(live_faults, column), now_s):
                subjects.append(_Subject(column, is_lacking))
        if not subjects and not suspicions.writers:
            return None
        now_ms = self._now_ms()

        def examine(subject: _Subject, sample: Sample, is_counted: BoolArray | None) -> list[SampledFault]:
            name = local.topic.name
            if subject.column is not None:
                assert plan.schema is not None, "The column is an attribute."
                return find_spellings(name, plan.schema, subject.column, sample, is_lacking=subject.is_lacking)
            assert rule is not None, "Only a topic with a rule has this subject."
            bounds = rule.compute_bounds(now_ms)
            return TimeInspector(sample, rule.path, rule.time_format, bounds, is_counted).list_faults(name)

        return RangeSearch(
            plan=plan,
            span=span,
            columns=columns,
            subjects=subjects,
            live_faults=live_faults,
            now_s=now_s,
            state=state,
            cache=self._cache,
            sampler=RangeSampler(plan.schema, registered, local.topic.reads_lines),
            examine=examine,
        )


@dataclass(slots=True, kw_only=True)
class RangeSearch:
    """The search of one query. Its methods block, and raise WouldWaitError and the errors of the sources."""

    plan: ScanPlan
    span: TimeRange
    columns: Collection[str]
    subjects: Sequence[_Subject]
    live_faults: Mapping[str, Faults] | None
    now_s: float
    state: _TopicState
    cache: MistypedCache
    sampler: RangeSampler
    examine: Callable[[_Subject, Sample, BoolArray | None], list[SampledFault]]

    def find_faults(self) -> list[SampledFault]:
        sealed, live = self._list_segments()
        faults: list[SampledFault] = []
        for subject in self.subjects:
            probes = self.state.probes.setdefault(subject, _Probes())
            suspects = [*self._probe_sealed(subject, probes, sealed), *self._probe_live(subject, probes, live)]
            if suspects:
                faults += self._sample_suspects(subject, suspects)
        return faults

    def find_writers(self, suspected: Collection[Writer]) -> list[Writer]:
        """Return those of some writers that the records in the range use."""
        schema = self.plan.schema
        if schema is None or not suspected:
            return []
        found = set[Writer]()
        unknown: list[Segment] = []
        sealed, live = self._list_segments()
        for segment in (*sealed, *live):
            listed = _list_writers(segment)
            if listed is not None and listed.isdisjoint(suspected):
                continue
            if listed is not None and not segment.filters and covers(self.span, segment.source.span):
                found |= listed
            else:
                unknown.append(segment)

        chosen = [unknown[at] for at in spread(len(unknown), SAMPLE_RECORDS // SEGMENT_RECORDS_MIN)]
        for segment in chosen:
            if found.issuperset(suspected):
                break
            read = partial(self._read_writers, schema, segment, _share_records(len(chosen)))
            found.update(self._cache_result("writers", segment, read))
        return [writer for writer in suspected if writer in found]

    def _read_writers(self, schema: Schema, segment: Segment, count: int) -> list[Writer]:
        sample = self.sampler.take(segment, self.span, None, count).sample
        decoder = AttributeDecoder(schema, self.sampler.registered)
        decoder.decode_parts(ParsedRecords([sampled.record for sampled in sample.records]))
        return [*decoder.writers]

    def _list_segments(self) -> tuple[list[Segment], list[Segment]]:
        """Return the segments that overlap the range: those that no longer change, and the live indexes."""
        sealed: list[Segment] = []
        live: list[Segment] = []
        for source, filters in map(unwrap_source, self.plan.sources):
            if isinstance(source, PackSource):
                before_long_work()
                sealed += [Segment(key, source, filters, row) for row, key in source.identify_pieces(self.span)]
            elif isinstance(source, IndexSnapshot) and overlaps(source.span, self.span):
                live.append(Segment((source.partition, source.count, source.span.end_ms), source, filters))
            elif isinstance(source, StoredRun) and overlaps(source.span, self.span):
                sealed.append(Segment(get_file(source).description.sha256, source, filters))
        return sealed, live

    def _probe_sealed(self, subject: _Subject, probes: _Probes, segments: Sequence[Segment]) -> list[_Suspect]:
        known = probes.sealed
        due = [segment for segment in segments if segment.key not in known]
        if due:
            if len(known) > PROBES_MAX:
                known.clear()
            due = [segment for segment in due if not self._rule_out(subject, probes, segment)]
            cheap = [segment for segment in due if not self._avoids_bucket(subject, segment)]
            chosen = [cheap[at] for at in spread(len(cheap), PROBED_SEGMENTS_MAX)] if cheap else []
            # The share of faulty records decides whether the query fails, so it needs all segments once there are many.
            if self._probe_each(subject, probes, chosen) >= CHANGED_PRODUCER_RECORDS_MIN:
                self._probe_each(subject, probes, [segment for segment in due if segment.key not in known])
        return [_Suspect(segment, details) for segment in segments if (details := known.get(segment.key))]

    def _rule_out(self, subject: _Subject, probes: _Probes, segment: Segment) -> bool:
        """Record that a run is not suspect if it has no null in the subject's column."""
        run, column = segment.source, subject.column
        if column is None or not isinstance(run, StoredRun) or not is_stored_in(run, column):
            return False
        file = get_file(run)
        is_full = file.is_full(column)
        if not is_full and file.is_local:
            before_long_work()
            is_full = not file.has_nulls([column])
        if is_full:
            probes.sealed[segment.key] = _NOTHING
        return is_full

    def _avoids_bucket(self, subject: _Subject, segment: Segment) -> bool:
        """Return whether a run is in the bucket, and its manifest may serve the query and gives no cause for doubt."""
        run, column = segment.source, subject.column
        if not isinstance(run, StoredRun) or run.is_local:
            return False
        if column is None:
            return covers(self.span, run.span)
        if not is_stored_in(run, column):
            return False
        summary = get_file(run).description.summary.attributes.get(column)
        has_no_value = summary is not None and not summary.count
        return covers(self.span, run.span) and not has_no_value

    def _probe_each(self, subject: _Subject, probes: _Probes, segments: Sequence[Segment]) -> int:
        """Probe some segments, and return the number of faulty records that were found."""
        found_count = 0
        for segment in segments:
            # Other queries may see the events of a run that this one does not.
            probed = segment._replace(filters=()) if isinstance(segment.source, StoredRun) else segment
            count = _share_records(2 * len(segments) * len(self.subjects))
            sample = self.sampler.take(probed, ALL_TIME, subject.column, count).sample
            faults = self.examine(subject, sample, None) if len(sample) else []
            probes.sealed[segment.key] = frozenset(fault.detail for fault in faults)
            found_count += sum(fault.found_count for fault in faults)
        return found_count

    def _probe_live(self, subject: _Subject, probes: _Probes, segments: Sequence[Segment]) -> Iterator[_Suspect]:
        null_count = _count_nulls(self.live_faults, subject.column)
        for segment in segments:
            index = cast("IndexSnapshot", segment.source)
            probe = probes.live.get(index.partition, _NO_PROBE)
            progress = index.count if null_count is None else null_count
            if probe.is_due(index.count, progress, self.now_s):
                new_events = segment._replace(offsets=(probe.end_offset, OFFSET_MAX))
                count = _share_records(4 * len(segments) * len(self.subjects))
                probe = self._probe_new(subject, probe, new_events, count)
                probe = probe._replace(event_count=index.count, progress=progress, made_s=self.now_s)
                probes.live[index.partition] = probe
            # Once the suspect events are sealed, their run has its own probe.
            if probe.details and not index.count_between(ALL_TIME, 0, probe.suspect_offsets[1]):
                probe = probes.live[index.partition] = probe._replace(details=_NOTHING)
            if probe.details:
                yield _Suspect(segment._replace(offsets=probe.suspect_offsets), probe.details)

    def _probe_new(self, subject: _Subject, probe: _LiveProbe, segment: Segment, count: int) -> _LiveProbe:
        sample, _, end_offset = self.sampler.take(segment, ALL_TIME, subject.column, count)
        end_offset = max(end_offset, probe.end_offset)
        faults = self.examine(subject, sample, None) if len(sample) else []
        if not faults:
            return probe._replace(end_offset=end_offset)
        first_offset = probe.suspect_offsets[0] if probe.details else probe.end_offset
        details = probe.details | {fault.detail for fault in faults}
        return probe._replace(end_offset=end_offset, details=details, suspect_offsets=(first_offset, end_offset))

    def _sample_suspects(self, subject: _Subject, suspects: Sequence[_Suspect]) -> list[SampledFault]:
        schema = self.plan.schema
        # A query that uses the attributes of both spellings loses nothing.
        read_paths = set[str]()
        if schema is not None and subject.column is not None:
            read_paths = {schema.field(column).path.text for column in self.columns}
        segments = [suspect.segment for suspect in suspects if not suspect.details <= read_paths]

        faults: list[SampledFault] = []
        for segment in segments:
            omits_untimed = subject.column is None and counts_untimed(segment.source)
            count = _share_records(len(segments))
            count_faults = partial(self._count_faults, subject, segment, count, omits_untimed=omits_untimed)
            faults += self._cache_result((subject, omits_untimed), segment, count_faults)
        return [fault for fault in faults if fault.detail not in read_paths]

    def _count_faults(
        self, subject: _Subject, segment: Segment, count: int, *, omits_untimed: bool
    ) -> list[SampledFault]:
        sample, weight, _ = self.sampler.take(segment, self.span, subject.column, count)
        is_counted = sample.is_untimed if omits_untimed else None
        faults = self.examine(subject, sample, is_counted) if len(sample) else []
        return [fault._replace(estimated_count=round(fault.found_count * weight)) for fault in faults]

    def _cache_result[T](self, subject: Hashable, segment: Segment, compute: Callable[[], list[T]]) -> list[T]:
        """Cache a result about the range of a segment, unless filters hide events of it, which may have been erased."""
        if segment.filters:
            return compute()
        source = segment.source
        span = self.span if isinstance(source, PackSource) else intersect(self.span, source.span)
        key = self.state.token, subject, segment.key, segment.offsets, span.first_ms, span.end_ms
        found = cast("list[T] | None", self.cache.get(key))
        if found is None:
            found = compute()
            self.cache.put(key, found, (1 + len(found)) * EXAMPLE_BYTES)
        return found


def _count_nulls(live_faults: Mapping[str, Faults] | None, column: str | None) -> int | None:
    """Return in how many records the live index has found a column null without a fault, if it counts that."""
    return None if column is None or live_faults is None else live_faults.get(column, NO_FAULTS).missing


def _list_writers(segment: Segment) -> set[Writer] | None:
    """Return the writers of a run if its manifest lists them for the present attributes."""
    run = segment.source
    if not isinstance(run, StoredRun) or get_file(run) is not run:
        return None
    listed = get_file(run).description.writers
    return {Writer(*writer) for writer in listed} if listed else None


def _share_records(segment_count: int) -> int:
    return max(SEGMENT_RECORDS_MIN, SAMPLE_RECORDS // segment_count)
