"""Reads single series from a run's series copy (`series_format`), without the run's footer."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Final, NamedTuple, TypeVar, cast

import numpy as np

from ..closed_files import SparseFile
from ..encoding.int_columns import unpack_columns
from ..errors import DamagedRunError
from ..limits.nonblocking import before_short_work
from ..model.blocks import Block, Column, Int32Array, Int64Array
from ..model.dictionaries import STRING_BYTES, measure_strings
from ..model.events import TimeRange
from ..model.summaries import Summary
from .columns import ENTRY_BYTES, POSITION_COLUMNS, TIMES, RunBlock, RunColumns, measure_column
from .format import ROW_GROUP_EVENTS
from .manifest import SeriesLocation
from .predicate_pushdown import Conditions
from .predicates import IN, Predicate
from .series_format import (
    DIRECTORY,
    FRAME_FIELD_COUNT,
    SECTIONS,
    ColumnLayout,
    Extent,
    SeriesDirectory,
    SeriesFrame,
    SeriesSection,
    compute_ids,
    unpack_checked,
)

# The estimated times that decide between the copy and a scan, whose columns may or may not be cached.
READ_NS: Final = 40_000
CACHED_PIECE_NS: Final = 10_000
COPIED_VALUE_NS: Final = 8
SCANNED_VALUE_NS: Final = 5
LOOKUP_VALUES_MAX: Final = 1_024

Loader = Callable[[Sequence[str]], Block]
"""Reads a block with these columns."""
Fetch = Callable[[int, int], bytes] | None
T = TypeVar("T")


class SectionPlan(NamedTuple):
    """The pieces of each wanted series in time order, which may be empty, or None if `groups` must be scanned."""

    groups: range
    series: list[list[Loader]] | None


class SeriesReader:
    """Thread-safe, and reads through the run's cache. The methods and the loaders raise DamagedRunError."""

    def __init__(self, name: str, location: SeriesLocation, summary: Summary, columns: RunColumns) -> None:
        self._name = name
        self._location = location
        self._summary = summary
        self._columns = columns
        self._read_exact = columns.content.read_exact if isinstance(columns.content, SparseFile) else None

    def list_lookups(self, conditions: Conditions) -> list[Predicate]:
        """Return the conditions that the copy may serve. This reads nothing."""
        return [
            term
            for term in conditions.terms
            if isinstance(term, Predicate) and term.operator == IN and term.name in self._location.copied
            if len(term.values) <= LOOKUP_VALUES_MAX
        ]

    def plan(
        self, span: TimeRange, names: Sequence[str], conditions: Conditions, *, descending: bool = False
    ) -> Iterator[SectionPlan]:
        """Lazily choose the cheapest way to read these columns of each section in `span`."""
        if not conditions.may_match(self._summary):
            return
        lookups = [(one.name, sorted({*compute_ids(one.values)})) for one in self.list_lookups(conditions)]
        for section in self._load_sections()[:: -1 if descending else 1]:
            inside_ms = min(span.end_ms, section.last_ms + 1) - max(span.first_ms, section.first_ms)
            if inside_ms <= 0:
                continue
            row_count = ROW_GROUP_EVENTS + section.row_count * inside_ms // (section.last_ms + 1 - section.first_ms)
            best_ns, best = SCANNED_VALUE_NS * row_count * (1 + len(names)), None
            for index, ids in lookups:
                extent = section.directories.get(index)
                if extent and (found := self._find_pieces(extent, ids, span, names, best_ns)):
                    best_ns, best = found
            yield SectionPlan(range(*section.groups), best)

    def check(self) -> None:
        """Verify that the directories are where the manifest says. The run's SHA-256 covers the frames."""
        for section in self._load_sections():
            for extent in section.directories.values():
                self._read(extent, _unpack_directory)

    def _find_pieces(
        self, extent: Extent, ids: Sequence[int], span: TimeRange, names: Sequence[str], cost_ns_max: int
    ) -> tuple[int, list[list[Loader]]] | None:
        """Return the cost and the pieces of some series, or None if the copy lacks any data or is too expensive."""
        directory, frames = self._load(extent, _unpack_directory, _measure_directory)
        if not directory.columns.keys() >= {*names} or any(one in ids for one in directory.omitted_ids):
            return None
        first_ids, last_ids = frames[:, 0].data, frames[:, 1].data
        cost_ns, series = 0, list[list[Loader]]()
        for series_id in ids:
            extents = list[Extent]()
            own = frames[bisect_left(last_ids, series_id) : bisect_right(first_ids, series_id)]
            for _, _, first_ms, last_ms, row_count, position, length in own.tolist():
                if first_ms < span.end_ms and span.first_ms <= last_ms:
                    cost_ns += READ_NS + row_count * (directory.plane_count + COPIED_VALUE_NS * (1 + len(names)))
                    extents.append((position, length))
            fetch = self._join_requests(extents) if self._read_exact and extents else None
            series.append([partial(self._load_block, directory.columns, one, fetch, series_id) for one in extents])
            if cost_ns > cost_ns_max:
                return None
        return cost_ns, series

    def _join_requests(self, extents: Sequence[Extent]) -> Fetch:
        """Return a reader that gets these adjacent frames from the bucket with one request."""
        first = extents[0][0]
        fetch = cache(partial(self._fetch, first, sum(extents[-1]) - first))
        return lambda position, length: fetch()[position - first : position - first + length]

    def _load_block(
        self, layouts: Mapping[str, ColumnLayout], extent: Extent, fetch: Fetch, series_id: int, names: Sequence[str]
    ) -> Block:
        def decode(wanted: Sequence[str]) -> list[Column]:
            frame = self._load(extent, SeriesFrame.unpack, _measure_frame, fetch)
            if series_id not in frame.ids:
                return [Column(np.empty(0, layouts[name].dtype)) for name in wanted]
            piece = frame if len(frame.ids) == 1 else frame.select(frame.ids.index(series_id))
            before_short_work(COPIED_VALUE_NS * piece.counts[0] * len(wanted))
            return [piece.decode(layouts[name]) for name in wanted]

        def load(*wanted: str) -> list[Column]:
            return self._columns.cached(extent[0], f"#{series_id}{wanted}", _measure_columns, partial(decode, wanted))

        def read_positions() -> tuple[Int32Array, Int64Array]:
            partitions, offsets = load(*POSITION_COLUMNS)
            return cast("Int32Array", partitions.values), cast("Int64Array", offsets.values)

        before_short_work(CACHED_PIECE_NS)
        times, *found = load(TIMES, *names)
        columns = dict(zip(names, found, strict=True))
        return RunBlock(cast("Int64Array", times.values), columns, read_positions, slice(0, len(times)))

    def _load_sections(self) -> list[SeriesSection]:
        unpack = partial(unpack_checked, decoder=SECTIONS)
        return self._load(self._location.sections, unpack, lambda found: ENTRY_BYTES * (1 + len(found)))

    def _load(
        self, extent: Extent, unpack: Callable[[bytes], T], measure: Callable[[T], int], fetch: Fetch = None
    ) -> T:
        return self._columns.cached(extent[0], "#series", measure, partial(self._read, extent, unpack, fetch))

    def _fetch(self, position: int, length: int) -> bytes:
        return (self._read_exact or self._columns.content.read)(self._location.start + position, length)

    def _read(self, extent: Extent, unpack: Callable[[bytes], T], fetch: Fetch = None) -> T:
        before_short_work(READ_NS + 2 * extent[1])
        try:
            return unpack((fetch or self._fetch)(*extent))
        except (OSError, DamagedRunError) as error:
            raise DamagedRunError(f"Cannot read run {self._name}: {error}") from error


def _unpack_directory(packed: bytes) -> tuple[SeriesDirectory, Int64Array]:
    directory = unpack_checked(packed, DIRECTORY)
    return directory, unpack_columns(directory.frames, (directory.frame_count, FRAME_FIELD_COUNT))


def _measure_directory(found: tuple[SeriesDirectory, Int64Array]) -> int:
    return ENTRY_BYTES * len(found[0].columns) + len(found[0].frames) + found[1].nbytes


def _measure_frame(frame: SeriesFrame) -> int:
    text_bytes = sum([STRING_BYTES + len(text) for texts in frame.dictionaries for text in texts])
    return 2 * ENTRY_BYTES + 2 * frame.firsts.nbytes + frame.planes.nbytes + text_bytes


def _measure_columns(columns: Sequence[Column]) -> int:
    return sum([measure_column(one) + measure_strings(one.dictionary or ()) for one in columns])
