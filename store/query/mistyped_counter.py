"""Counts the faults (`store.decoding.faults`) that a query's sources have in its time range, and finds the newest.

A live index lists these events, and a run's description counts them, so usually no record is read. Records are decoded
only where that does not suffice:

- in the row groups of a run whose faults the range or a filter may cut, or that lacks some counts,
- for attributes that were declared or changed after a run was written, and
- in the packs and the log of a topic without a live index.

Untimed records (`store.decoding.untimed`) are counted in the same way, except where `counts_untimed` leaves them to a
sample.

The count is exact, so that work ends only with the query's deadline. Its results are cached for each row group, piece
and run, so a query that is repeated continues where the last one stopped.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, cast

import numpy as np

from ..decoding.attributes import AttributeDecoder
from ..decoding.faults import Fault, is_plausible
from ..decoding.record_parts import RecordParts
from ..decoding.schema_cache import SchemaCache
from ..decoding.untimed import UNTIMED, find_untimed
from ..index.filtered_source import FilteredSource
from ..index.time_index import IndexSnapshot, find_rows
from ..inspection.range_findings import Example
from ..inspection.samples import SampledRecord
from ..inspection.value_counts import map_fault_keys
from ..inspection.verdicts import are_strays
from ..limits.lru_cache import BytesCache
from ..limits.nonblocking import before_long_work
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import Block, BoolArray
from ..model.events import ALL_TIME, TIMESTAMP_MS_MIN, TimeRange
from ..model.schema import Schema
from ..model.sources import Source
from ..packs.time_scan import PackSource
from ..runs.manifest import MistypedCount, add_mistyped
from ..runs.reader import NO_EVENTS, ROW_NUMBER, RunFile
from ..runs.schema_evolution import EvolvedRun, StoredRun
from .planner import covers, intersect

INLINE_EVENTS_MAX: Final = 65_536
EXAMPLES_MAX: Final = 20
# The most events of a partition without a live index that are read only to count the untimed ones.
UNTIMED_SEARCH_EVENTS_MAX: Final = 1_000_000
# The estimated memory of a cache entry, of each column in its key, of an event's key, and of an `Example`.
ENTRY_BYTES: Final = 256
COLUMN_BYTES: Final = 8
EVENT_BYTES: Final = 20
EXAMPLE_BYTES: Final = 2_048

MistypedCache = BytesCache[Hashable, object]
EventsByColumn = Mapping[str, Block]
Counts = Mapping[str, MistypedCount]
Filters = Sequence[FilteredSource]
Diagnosis = Callable[[Sequence[SampledRecord]], Example]

_NOT_NULL: Final = (Fault.MULTILINE, Fault.WRONG_UNIT, UNTIMED)
_NOTHING: Final[Mapping[str, object]] = {}


@dataclass(slots=True)
class Tally:
    """The events with one fault. `load_newest` returns some of the newest events, which are in `source`."""

    count: int = 0
    last_ms: int = TIMESTAMP_MS_MIN
    source: Source | None = None
    load_newest: Callable[[], Block] = lambda: NO_EVENTS


class _Piece(NamedTuple):
    """A row group, or a piece of a pack or the log. `key` changes with everything that `decode` depends on."""

    key: Hashable
    decode: Callable[[], EventsByColumn]


def select_suspects(sources: Sequence[Source]) -> list[Source]:
    """Return the sources that are not known to be free of faults. Every query calls this."""
    return [
        one
        for one in sources
        if getattr(one, "mistyped", None) != _NOTHING and getattr(unwrap_source(one)[0], "mistyped", None) != _NOTHING
    ]


def counts_untimed(source: Source) -> bool:
    """Return False if a source may have untimed records that are not counted. An earlier release counted none."""
    if isinstance(source, StoredRun):
        file = source.file if isinstance(source, EvolvedRun) else source
        return UNTIMED in (file.counted_faults or ())
    if isinstance(source, PackSource):
        return source.count <= UNTIMED_SEARCH_EVENTS_MAX
    return True


class MistypedCounter:
    """Counts the faults of some decoded columns by their keys, within a time range, for one query.

    `names` has these columns, and `UNTIMED` to count the untimed records too.

    Its methods block, and raise WouldWaitError and the errors of the sources.
    """

    def __init__(
        self,
        topic_id: bytes,
        schema: Schema | None,
        names: Collection[str],
        span: TimeRange,
        registered: SchemaCache,
        cache: MistypedCache,
    ) -> None:
        self._columns = {} if schema is None else map_fault_keys(schema, names)
        self.tallies: Final = {key: Tally() for key in self._columns}
        if UNTIMED in names:
            self.tallies[UNTIMED] = Tally()
        self._topic_id = topic_id
        self._schema = schema
        self._span = span
        self._registered = registered
        self._cache = cache
        self._definitions: dict[tuple[str, ...], Hashable] = {}

    def count(self, sources: Sequence[Source]) -> "MistypedCounter":
        """Add the values of these sources, which are ordered from old to new."""
        for source, filters in map(unwrap_source, reversed(sources)):
            if isinstance(source, IndexSnapshot):
                self._count_indexed(source, filters)
            elif isinstance(source, StoredRun):
                self._count_run(source, filters)
            elif isinstance(source, PackSource):
                self._count_pieces(source, filters)
        return self

    def explain(self, name: str, diagnose: Diagnosis, settings: Hashable) -> Example | None:
        """Diagnose some of the newest events with a fault, if they can be read. `diagnose` depends on `settings`."""
        tally = self.tallies[name]
        if tally.source is None or not len(newest := tally.load_newest()):
            return None
        events = take_rows(newest, np.linspace(0, len(newest) - 1, min(EXAMPLES_MAX, len(newest))).astype(np.intp))
        # The key has every record that the result may quote, so an erased one is not shown again.
        key = self._topic_id, events.partitions.tobytes(), events.offsets.tobytes(), self._define((name,)), settings
        if (example := cast("Example | None", self._cache.get(key))) is None:
            before_long_work()
            records = tally.source.records(events.partitions, events.offsets)
            sampled = [*map(SampledRecord, events.partitions.tolist(), records)]
            example = diagnose(sampled)
            self._cache.put(key, example, EXAMPLE_BYTES)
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
        stored = file.counted_faults
        unknown = tuple(
            key
            for key, name in self._columns.items()
            if name in changed
            or (file.mistyped is None and (stored is None or key != name) and self._may_have(file, key))
        )
        totals = {key: one for key, one in (stored or {}).items() if key in self.tallies and key not in unknown}
        if unknown:
            cache_key = file.description.sha256, self._define(unknown)
            known = cast("Counts | None", self._cache.get(cache_key))
            if known is not None:
                totals |= known
            else:
                known = self._scan_run(run, unknown, filters)
                if len(file.groups_in(self._span)) == file.group_count:
                    self._store_counts(cache_key, known, unknown)

        cut: list[str] = []
        for name, total in totals.items():
            if intersect(total.span, self._span).is_empty:
                continue
            if filters or not covers(self._span, total.span):
                cut.append(name)
                continue
            # The manifest may serve the whole query, which then must not wait for the bucket only to quote a stray.
            may_be_error = name.startswith(Fault.NARROW) or not are_strays(total.count, file.count)
            may_read = file.is_local or may_be_error or not covers(self._span, file.span)
            load_last = partial(self._load_last, file, name, total.last_ms)
            self._add_total(file, name, total, load_last if may_read else None)
        if cut:
            self._scan_run(run, tuple(cut), filters)

    def _may_have(self, file: RunFile, key: str) -> bool:
        """Return False if the summary of a run rules a fault out."""
        if not key.startswith(Fault.WRONG_UNIT):
            return key == Fault.MULTILINE or not file.is_full(self._columns[key])
        name = self._columns[key]
        assert self._schema is not None, "The column is an attribute."
        known, unit = file.summary(ALL_TIME, [name]).attributes[name], self._schema.field(name).cell_unit
        return bool(known.count) and not is_plausible(int(known.min or 0), int(known.max or 0), unit.per_second)

    def _scan_run(self, run: StoredRun, names: tuple[str, ...], filters: Filters) -> Counts:
        """Add the values of the row groups in the range, and return the counts of those whole row groups."""
        before_long_work()
        file, changed = (run.file, run.decoded_names) if isinstance(run, EvolvedRun) else (run, ())
        groups = file.groups_in(self._span)
        columns = self._list_columns(names)
        needs_all = any(key.startswith(_NOT_NULL) for key in names) or any(column in changed for column in columns)
        suspects = groups if needs_all else [*file.find_null_groups(columns, groups)]
        totals: dict[str, MistypedCount] = {}
        for group in reversed(suspects):
            for name, total in self._add_piece(file, self._open_group(file, group, names), names, filters).items():
                later = totals.get(name) or MistypedCount(0, total.first_ms, total.last_ms)
                totals[name] = MistypedCount(total.count + later.count, total.first_ms, later.last_ms)
        return totals

    def _load_last(self, file: RunFile, name: str, last_ms: int) -> Block:
        for group in reversed(file.groups_in(TimeRange(first_ms=last_ms, end_ms=last_ms + 1))):
            found = self._load_events(self._open_group(file, group, (name,)))
            if found:
                return found[name]
        return NO_EVENTS

    def _open_group(self, file: RunFile, group: int, names: tuple[str, ...]) -> _Piece:
        def decode() -> EventsByColumn:
            block = file.read_row_group(group, [ROW_NUMBER])
            records = file.record_parts(block.columns[ROW_NUMBER].values.astype(np.int64, copy=False))
            keys = Block(block.timestamps, block.partitions, block.offsets)
            masks = self._find_faults(names, records)
            return {name: take_rows(keys, mask) for name, mask in masks.items() if mask.any()}

        return _Piece((file.description.sha256, group, self._define(names)), decode)

    def _count_pieces(self, source: PackSource, filters: Filters) -> None:
        before_long_work()
        names = tuple(self.tallies if counts_untimed(source) else self._columns)
        if not names:
            return
        find_faults = partial(self._find_faults, names)
        for row, identity in reversed(source.identify_pieces(self._span)):
            key = self._topic_id, identity, self._define(names)
            self._add_piece(source, _Piece(key, partial(source.find_mistyped, row, find_faults)), names, filters)

    def _add_piece(self, source: Source, piece: _Piece, names: Sequence[str], filters: Filters) -> Counts:
        """Add the faults of a piece that the query sees, and return the counts of the whole piece.

        The counts are cached apart from the events, because those of a changed producer would not fit into the cache.
        """
        events: EventsByColumn | None = None
        counts = cast("Counts | None", self._cache.get(piece.key))
        if counts is None:
            events = self._load_events(piece)
            counts = dict[str, MistypedCount]()
            for name, block in events.items():
                add_mistyped(counts, name, block.timestamps)
            self._store_counts(piece.key, counts, names)

        for name, total in counts.items():
            if not filters and covers(self._span, total.span):
                self._add_total(source, name, total, lambda name=name: self._load_events(piece).get(name, NO_EVENTS))
            elif not intersect(total.span, self._span).is_empty:
                if events is None:
                    events = self._load_events(piece)
                self._add_events(source, {name: events.get(name, NO_EVENTS)}, filters)
        return counts

    def _load_events(self, piece: _Piece) -> EventsByColumn:
        key = piece.key, "events"
        events = cast("EventsByColumn | None", self._cache.get(key))
        if events is None:
            before_long_work()
            events = piece.decode()
            if events:
                self._cache.put(key, events, ENTRY_BYTES + sum(map(len, events.values())) * EVENT_BYTES)
        return events

    def _add_total(self, source: Source, name: str, total: MistypedCount, load: Callable[[], Block] | None) -> None:
        tally = self.tallies[name]
        tally.count += total.count
        if load is not None and total.last_ms > tally.last_ms:
            tally.last_ms, tally.source, tally.load_newest = total.last_ms, source, load

    def _add_events(self, source: Source, found: EventsByColumn, filters: Filters) -> None:
        for name, block in found.items():
            events, tally = slice_block(*find_rows(block, self._span)), self.tallies[name]
            for one in filters:
                events = take_rows(events, one.is_visible(events))
            tally.count += len(events)
            if len(events) and (last_ms := int(events.timestamps[-1])) > tally.last_ms:
                tally.last_ms, tally.source, tally.load_newest = last_ms, source, lambda events=events: events

    def _store_counts(self, key: Hashable, counts: Counts, names: Sequence[str]) -> None:
        self._cache.put(key, counts, len(names) * COLUMN_BYTES + (1 + len(counts)) * ENTRY_BYTES)

    def _list_columns(self, names: Sequence[str]) -> list[str]:
        """Return the columns that must be decoded to find the faults with these keys."""
        return [*{self._columns[key] for key in names if key != UNTIMED}]

    def _find_faults(self, names: Sequence[str], records: RecordParts) -> dict[str, BoolArray]:
        masks = find_untimed(records) if UNTIMED in names else {}
        columns = self._list_columns(names)
        if self._schema is not None and columns:
            schema = self._schema.only(columns) or self._schema
            faults = AttributeDecoder(schema, self._registered, checks_units=True).decode_parts(records).faults
            masks |= {key: mask for key, mask in faults.items() if key in names}
        return masks

    def _define(self, names: tuple[str, ...]) -> Hashable:
        """Return everything that determines which events have these faults."""
        schema = self._schema
        if schema is None:
            return names
        if (found := self._definitions.get(names)) is None:
            settings = schema.reads_header_ids, schema.reads_lines, len(self._registered.kinds)
            fields = frozenset((key, schema.field(self._columns[key])) for key in names if key != UNTIMED)
            found = self._definitions[names] = names, fields, settings
        return found


def unwrap_source(source: Source) -> tuple[Source, Filters]:
    """Return the source inside all filters, and those filters."""
    filters: list[FilteredSource] = []
    while isinstance(source, FilteredSource):
        filters.append(source)
        source = source.unfiltered
    return source, filters
