"""Counts the faults (`store.decoding.faults`) that a query's sources have in its time range, and finds the newest.

A live index lists these events, and a run's description counts them, so usually no record is read. Records are decoded
only where that does not suffice:

- in the row groups of a run whose faults the range or a filter may cut, or that lacks some counts,
- for attributes that were declared or changed after a run was written, and
- in the packs and the log of a topic without a live index.

That work is limited for each query, begins with the newest source, and is cached. A later query therefore gets further.
A run in the object store is read only if the range cuts it, because its description may otherwise serve the query.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

import numpy as np

from ..decoding.attributes import AttributeDecoder
from ..decoding.faults import Fault, is_plausible
from ..decoding.schema_cache import SchemaCache
from ..index.filtered_source import FilteredSource
from ..index.time_index import IndexSnapshot, find_rows
from ..inspection.range_warnings import Example, explain_examples
from ..inspection.samples import Sample, SampledRecord
from ..inspection.value_counts import map_fault_keys
from ..limits.lru_cache import BytesCache
from ..limits.nonblocking import before_long_work
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import Block
from ..model.events import ALL_TIME, TIMESTAMP_MS_MIN, TimeRange
from ..model.schema import Schema
from ..model.sources import Source
from ..packs.time_scan import PackSource
from ..runs.manifest import MistypedCount, add_mistyped
from ..runs.reader import NO_EVENTS, ROW_NUMBER, RunFile
from ..runs.schema_evolution import EvolvedRun, StoredRun
from .planner import covers, intersect

# A query decodes about this many records. Opening a run and using a cached event count towards the limit too.
RECORDS_MAX: Final = 131_072
RECORDS_PER_RUN: Final = 512
INLINE_EVENTS_MAX: Final = 65_536
EXAMPLES_MAX: Final = 20
# The estimated memory of a cache entry, of each column in its key, of an event's key, and of an `Example`.
ENTRY_BYTES: Final = 256
COLUMN_BYTES: Final = 8
EVENT_BYTES: Final = 20
EXAMPLE_BYTES: Final = 2_048

MistypedCache = BytesCache[Hashable, object]
EventsByColumn = Mapping[str, Block]
Filters = Sequence[FilteredSource]

_NOT_NULL: Final = (Fault.MULTILINE, Fault.WRONG_UNIT)
_NOTHING: Final[Mapping[str, object]] = {}


@dataclass(slots=True)
class Tally:
    """The events with one fault. `load_newest` returns some of the newest events, which are in `source`."""

    count: int = 0
    is_complete: bool = True
    last_ms: int = TIMESTAMP_MS_MIN
    source: Source | None = None
    load_newest: Callable[[], Block] = lambda: NO_EVENTS


def select_suspects(sources: Sequence[Source]) -> list[Source]:
    """Return the sources that are not known to be free of faults. Every query calls this."""
    return [
        one
        for one in sources
        if getattr(one, "mistyped", None) != _NOTHING and getattr(_unwrap(one)[0], "mistyped", None) != _NOTHING
    ]


class MistypedCounter:
    """Counts the faults of some decoded columns by their keys, within a time range, for one query.

    Its methods block, and raise WouldWaitError and the errors of the sources. `has_advanced` says that the cache has
    gained a result, and `is_exhausted` that records were left out because of the limit.
    """

    def __init__(
        self,
        topic_id: bytes,
        schema: Schema,
        names: Collection[str],
        span: TimeRange,
        registered: SchemaCache,
        cache: MistypedCache,
    ) -> None:
        self._columns = map_fault_keys(schema, names)
        self.tallies: Final = {key: Tally() for key in self._columns}
        self.has_advanced = False
        self.is_exhausted = False
        self._topic_id = topic_id
        self._schema = schema
        self._span = span
        self._registered = registered
        self._cache = cache
        self._records_left = RECORDS_MAX
        self._definitions: dict[tuple[str, ...], Hashable] = {}

    def count(self, sources: Sequence[Source]) -> "MistypedCounter":
        """Add the values of these sources, which are ordered from old to new."""
        for source, filters in map(_unwrap, reversed(sources)):
            if isinstance(source, IndexSnapshot):
                self._count_indexed(source, filters)
            elif isinstance(source, StoredRun):
                self._count_run(source, filters)
            elif isinstance(source, PackSource):
                self._count_pieces(source, filters)
        return self

    def explain(self, topic: str, name: str) -> Example | None:
        """Diagnose some of the newest events with a fault, if they can be read."""
        tally, self._records_left = self.tallies[name], RECORDS_MAX
        if tally.source is None or not len(newest := tally.load_newest()):
            return None
        events = take_rows(newest, np.linspace(0, len(newest) - 1, min(EXAMPLES_MAX, len(newest))).astype(np.intp))
        # The key has every record that the result may quote, so an erased one is not shown again.
        key = (
            self._topic_id,
            events.partitions.tobytes(),
            events.offsets.tobytes(),
            self._define((name,)),
            *self._schema.attributes,
        )
        if (example := cast("Example | None", self._cache.get(key))) is None:
            before_long_work()
            records = tally.source.records(events.partitions, events.offsets)
            sampled = [*map(SampledRecord, events.partitions.tolist(), records)]
            sample = Sample(sampled, self._registered, reads_lines=self._schema.reads_lines)
            self._cache.put(key, example := explain_examples(topic, self._schema, name, sample), EXAMPLE_BYTES)
        return example

    def _count_indexed(self, index: IndexSnapshot, filters: Filters) -> None:
        for name in self.tallies.keys() & index.mistyped.keys():
            if index.mistyped[name].count > INLINE_EVENTS_MAX:
                before_long_work()
            for block in index.mistyped[name].blocks(self._span, ()):
                self._add_events(index, {name: block}, filters)

    def _count_run(self, run: StoredRun, filters: Filters) -> None:
        file, changed = (run.file, run.decoded_names) if isinstance(run, EvolvedRun) else (run, ())
        if intersect(file.span, self._span).is_empty:
            return
        may_read = file.is_local or bool(filters) or not covers(self._span, file.span)
        stored = file.description.mistyped
        totals = {key: one for key, one in (stored or {}).items() if self._columns.get(key, "") not in changed}
        unknown = tuple(
            key
            for key, name in self._columns.items()
            if name in changed
            or (file.mistyped is None and (stored is None or key != name) and self._may_have(file, key))
        )
        if unknown:
            key = file.description.sha256, self._define(unknown)
            if (known := cast("dict[str, MistypedCount] | None", self._cache.get(key))) is not None:
                totals |= known
            elif (known := self._scan_run(run, unknown, filters, may_read=may_read)) is not None:
                self._store(key, known, len(unknown) * COLUMN_BYTES + len(known) * ENTRY_BYTES)
        cut: list[str] = []
        for name, total in totals.items():
            if (tally := self.tallies.get(name)) is None or intersect(total.span, self._span).is_empty:
                continue
            if filters or not covers(self._span, total.span):
                cut.append(name)
                continue
            tally.count += total.count
            if may_read and total.last_ms > tally.last_ms:
                tally.last_ms, tally.source = total.last_ms, file
                tally.load_newest = partial(self._load_last, file, name, total.last_ms)
        if cut:
            self._scan_run(run, tuple(cut), filters, may_read=may_read)

    def _may_have(self, file: RunFile, key: str) -> bool:
        """Return False if the summary of a run rules a fault out."""
        if not key.startswith(Fault.WRONG_UNIT):
            return key == Fault.MULTILINE or not file.is_full(self._columns[key])
        name = self._columns[key]
        known, unit = file.summary(ALL_TIME, [name]).attributes[name], self._schema.field(name).cell_unit
        return bool(known.count) and not is_plausible(int(known.min or 0), int(known.max or 0), unit.per_second)

    def _scan_run(
        self, run: StoredRun, names: tuple[str, ...], filters: Filters, *, may_read: bool
    ) -> dict[str, MistypedCount] | None:
        """Add the values of the row groups in the range. Return the run's counts if no row group was left out."""
        if not may_read or not self._try_spend(RECORDS_PER_RUN):
            self._give_up(names)
            return None
        before_long_work()
        file, changed = (run.file, run.decoded_names) if isinstance(run, EvolvedRun) else (run, ())
        groups = file.groups_in(self._span)
        columns = [*{self._columns[key] for key in names}]
        needs_all = any(self._columns[key] in changed or key.startswith(_NOT_NULL) for key in names)
        suspects = groups if needs_all else [*file.find_null_groups(columns, groups)]
        totals: dict[str, MistypedCount] = {}
        for group in reversed(suspects):
            if (found := self._read_group(file, group, names)) is None:
                self._give_up(names)
                return None
            self._add_events(file, found, filters)
            for name, events in found.items():
                add_mistyped(totals, name, events.timestamps)
        return totals if len(groups) == file.group_count else None

    def _load_last(self, file: RunFile, name: str, last_ms: int) -> Block:
        for group in reversed(file.groups_in(TimeRange(first_ms=last_ms, end_ms=last_ms + 1))):
            if found := self._read_group(file, group, (name,)):
                return found[name]
        return NO_EVENTS

    def _read_group(self, file: RunFile, group: int, names: tuple[str, ...]) -> EventsByColumn | None:
        """Return the mistyped events of a row group, or None if the query may not examine further records."""
        key = file.description.sha256, group, self._define(names)
        if (found := cast("EventsByColumn | None", self._cache.get(key))) is not None:
            return found if not found or self._try_spend(_count_events(found)) else None
        before_long_work()
        if not self._try_spend(file.group_extent(group)[2]):
            return None
        block = file.read_row_group(group, [ROW_NUMBER])
        records = file.record_parts(block.columns[ROW_NUMBER].values.astype(np.int64, copy=False))
        keys = Block(block.timestamps, block.partitions, block.offsets)
        masks = self._make_decoder(names).decode_parts(records).faults
        found = {name: take_rows(keys, mask) for name, mask in masks.items() if name in names and mask.any()}
        self._store(key, found, len(names) * COLUMN_BYTES + _count_events(found) * EVENT_BYTES)
        return found

    def _count_pieces(self, source: PackSource, filters: Filters) -> None:
        """Cache only that a piece has no mistyped value, because compaction and erasure may remove one at any time."""
        before_long_work()
        names = tuple(self.tallies)
        for row, identity in reversed(source.identify_pieces(self._span)):
            key = self._topic_id, source.partition, identity, self._define(names)
            if self._cache.get(key) is not None:
                continue
            if not self._try_spend(0):
                self._give_up(names)
                return
            before_long_work()
            record_count, found = source.find_mistyped(row, self._make_decoder(names))
            self._records_left -= record_count
            if found := {key: one for key, one in found.items() if key in self.tallies}:
                self._add_events(source, found, filters)
            else:
                self._store(key, found, len(names) * COLUMN_BYTES)

    def _add_events(self, source: Source, found: EventsByColumn, filters: Filters) -> None:
        for name, block in found.items():
            events, tally = slice_block(*find_rows(block, self._span)), self.tallies[name]
            for one in filters:
                events = take_rows(events, one.is_visible(events))
            tally.count += len(events)
            if len(events) and (last_ms := int(events.timestamps[-1])) > tally.last_ms:
                tally.last_ms, tally.source, tally.load_newest = last_ms, source, lambda events=events: events

    def _try_spend(self, record_count: int) -> bool:
        if self._records_left <= 0:
            self.is_exhausted = True
            return False
        self._records_left -= record_count
        return True

    def _give_up(self, names: Iterable[str]) -> None:
        for name in names:
            self.tallies[name].is_complete = False

    def _store(self, key: Hashable, value: object, size_bytes: int) -> None:
        self._cache.put(key, value, ENTRY_BYTES + size_bytes)
        self.has_advanced = True

    def _make_decoder(self, names: Sequence[str]) -> AttributeDecoder:
        schema = self._schema.only({self._columns[key] for key in names}) or self._schema
        return AttributeDecoder(schema, self._registered, checks_units=True)

    def _define(self, names: tuple[str, ...]) -> Hashable:
        """Return everything that determines which events have these faults."""
        if (found := self._definitions.get(names)) is None:
            schema = self._schema
            settings = schema.reads_header_ids, schema.reads_lines, len(self._registered.kinds)
            found = self._definitions[names] = (
                names,
                frozenset((one, schema.field(self._columns[one])) for one in names),
                settings,
            )
        return found


def _unwrap(source: Source) -> tuple[Source, Filters]:
    filters: list[FilteredSource] = []
    while isinstance(source, FilteredSource):
        filters.append(source)
        source = source.unfiltered
    return source, filters


def _count_events(found: EventsByColumn) -> int:
    return sum(map(len, found.values()))
