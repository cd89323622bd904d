"""Applies the option `tz` to a file, which gives a UTC offset to each time without a zone.

The file is read once in advance to decide the times that clock changes repeat. The offset of a time then depends only
on its own row, so it does not matter how the rows are divided into batches.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, timezone, tzinfo
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from .bad_rows import CellReader, Cells
from .composed_times import ComposedTime
from .errors import BadRow, BadRowsError, FileError
from .local_times import find_offsets, list_changes, parse_zone
from .options import AFTER, BEFORE, ReadOptions, fold_name
from .repeated_hours import RowOrder, Run
from .stated_zones import parse_zone_cell
from .time_names import is_utc_name
from .time_sources import TimeSource
from .type_inference import RowLocator
from .value_formats import Int64Array

# About 30 bytes are kept for each row within an hour of a repeated hour.
NEAR_ROWS_MAX: Final = 10_000_000
_REMEDIES: Final = (("clock_change", BEFORE), ("clock_change", AFTER))


class DividedHourError(FileError):
    """A part of a file ends near a repeated hour. It must end after `row_count` rows instead."""

    def __init__(self, row_count: int) -> None:
        super().__init__("the part ends near an hour that a clock change repeats")
        self.row_count = row_count


class _WallTimes(NamedTuple):
    """The times of a batch that lack a zone and belong to `zone`. `places` has their indexes in the batch."""

    zone: tzinfo
    places: Int64Array
    rows: Int64Array
    wall_ms: Int64Array


class FileZone:
    """The zone of a file's times, or the column with the zone of each row. `columns` is what `find_offsets` reads."""

    def __init__(
        self,
        options: ReadOptions,
        sources: Sequence[TimeSource],
        names: Sequence[str],
        read_cells: CellReader,
        locate: RowLocator,
    ) -> None:
        """Decide the offset of every time of the sources. `names` has all columns of the file. Raises: FileError."""
        assert options.tz is not None, "The options have no zone."
        self._options = options
        self._sources = {source.name: source for source in sources}
        self._names = names
        self._read_cells = read_cells
        self._locate = locate
        self._zone = _resolve_zone(options.tz, names)
        self._utc_sources = _find_utc_sources(sources)
        self.columns = {name for source in sources for name in source.columns}
        if isinstance(self._zone, str):
            self.columns.add(self._zone)
        # For each source, the rows whose repeated times get the offset from after the change, in ascending order.
        self._later_rows = {name: np.empty(0, np.int64) for name in self._sources}
        if sources and not isinstance(self._zone, timezone):
            self._decide_runs(self._observe_rows())

    def find_offsets(self, cells: Cells) -> dict[str, pa.Array]:
        """Return the offsets of each source in seconds, with null where a time is missing or has its own zone."""
        return {name: self._find_source_offsets(source, cells) for name, source in self._sources.items()}

    def _find_source_offsets(self, source: TimeSource, cells: Cells) -> pa.Array:
        offsets_ms = np.zeros(len(cells.rows), np.int64)
        is_missing = np.ones(len(cells.rows), np.bool_)
        for zone, places, rows, wall_ms in self._split_by_zone(source, cells):
            before_ms, after_ms = find_offsets(zone, wall_ms)
            is_later = before_ms > after_ms
            if is_later.any():
                is_later &= _mark_members(rows, self._later_rows[source.name])
            # A date stands for the first instant of its day, which always has the offset from before the change.
            if self._options.clock_change == AFTER and not source.has_only_dates:
                is_later |= before_ms < after_ms
            offsets_ms[places] = np.where(is_later, after_ms, before_ms)
            is_missing[places] = False
        return pa.array(offsets_ms // 1_000, mask=is_missing)

    def _split_by_zone(self, source: TimeSource, cells: Cells) -> Iterator[_WallTimes]:
        count = len(cells.rows)
        is_naive = source.lacks_zone(cells.columns, count)
        if not pc.any(is_naive).as_py():
            return
        times_ms = pa.array(source.read_ms(cells.columns, count), pa.int64())
        naive_places = np.flatnonzero(np.asarray(pc.and_(is_naive, times_ms.is_valid())))
        rows, wall_ms = np.asarray(cells.rows, np.int64), np.asarray(pc.fill_null(times_ms, 0))
        if not len(naive_places):
            return
        known_zone = UTC if source.name in self._utc_sources else self._zone
        if not isinstance(known_zone, str):
            yield _WallTimes(known_zone, naive_places, rows[naive_places], wall_ms[naive_places])
            return
        (texts,) = ComposedTime([known_zone]).list_texts(cells.columns, count)
        encoded = pc.fill_null(texts, "").take(naive_places).dictionary_encode()
        codes = np.asarray(encoded.indices)
        for code, text in enumerate(map(str, encoded.dictionary.to_pylist())):
            places = naive_places[codes == code]
            if (zone := parse_zone_cell(text)) is None:
                problem = f"{text[:60]!r} is not a time zone such as Europe/Berlin or an offset such as -05:00"
                raise FileError(f"{problem}: correct {self._zone} in {self._locate(int(rows[places[0]]))}")
            yield _WallTimes(zone, places, rows[places], wall_ms[places])

    def _iter_changing(self) -> Iterator[tuple[TimeSource, _WallTimes]]:
        """Yield the file's times of day in zones that may change their clocks."""
        for cells in self._read_cells(self.columns):
            for source in self._sources.values():
                for times in self._split_by_zone(source, cells):
                    if not source.has_only_dates and not isinstance(times.zone, timezone):
                        yield source, times

    def _observe_rows(self) -> Mapping[tuple[str, tzinfo], RowOrder]:
        orders: dict[tuple[str, tzinfo], RowOrder] = defaultdict(RowOrder)
        kept_count = 0
        for source, times in self._iter_changing():
            skipped = next(_list_skipped(source, times), None) if self._options.clock_change is None else None
            if skipped is not None:
                cause = (
                    f"{skipped.problem}: if the file's clock ignores daylight saving time, give its fixed offset as tz,"
                    " and otherwise correct the row or choose the offset from before or after the change"
                )
                location = self._locate(skipped.row)
                raise BadRowsError(cause, location, source.name, _REMEDIES, find_rows=self._find_skipped)
            starts_ms, before_ms, after_ms = list_changes(times.zone, times.wall_ms)
            is_back = after_ms < before_ms
            order = orders[source.name, times.zone]
            kept_count -= order.kept_count
            order.observe(times.rows, times.wall_ms, starts_ms[is_back], (before_ms - after_ms)[is_back])
            kept_count += order.kept_count
            if kept_count > NEAR_ROWS_MAX:
                raise FileError(
                    f"more than {NEAR_ROWS_MAX:,} times are near an hour that a clock change repeats: divide the file"
                    " at the change, and give the fixed offset of each piece as tz"
                )
        return orders

    def _find_skipped(self) -> Iterator[BadRow]:
        found = {bad.row: bad for source, times in self._iter_changing() for bad in _list_skipped(source, times)}
        for row in sorted(found):
            yield found[row]

    def _decide_runs(self, orders: Mapping[tuple[str, tzinfo], RowOrder]) -> None:
        if self._options.has_more:
            _check_end_of_part(list(orders.values()))
        runs = [(name, zone, run) for (name, zone), order in orders.items() for run in order.list_runs()]
        labels = self._read_labels([group for _, _, run in runs for group in run.groups])
        later: dict[str, list[Int64Array]] = defaultdict(list)
        for name, zone, run in runs:
            if run.later_rows is not None and _has_same_devices(run, labels):
                later[name].append(run.later_rows)
            elif self._options.clock_change == AFTER:
                later[name].append(run.rows)
            elif self._options.clock_change is None:
                cause = (
                    f"this time occurs twice in {zone}, because the clocks go back, and the order of the rows does not"
                    " show which is meant: write the offsets in the file, or choose the offset from before or after the"
                    " change for all such times"
                )
                raise FileError(cause, self._locate(int(run.rows[0])), name, _REMEDIES)
        for name, pieces in later.items():
            self._later_rows[name] = np.sort(np.concatenate(pieces))

    def _read_labels(self, groups: Sequence[Int64Array]) -> Mapping[int, tuple[object, ...]]:
        """Return the cells of these rows that could name a device, as text."""
        names = [name for name in self._names if name not in self.columns]
        if not groups or not names:
            return {}
        wanted = np.unique(np.concatenate(groups))
        labels: dict[int, tuple[object, ...]] = {}
        for cells in self._read_cells(names):
            rows = np.asarray(cells.rows, np.int64)
            places = np.flatnonzero(_mark_members(rows, wanted))
            if len(places):
                taken = {name: [array.take(places) for array in cells.columns[name]] for name in names}
                columns = [texts.to_pylist() for texts in ComposedTime(names).list_texts(taken, len(places))]
                labels.update(zip(rows[places].tolist(), zip(*columns, strict=True), strict=True))
        return labels


def _resolve_zone(requested: str | tzinfo, names: Sequence[str]) -> tzinfo | str:
    """Return the zone that the option `tz` gives, or the column that it names. Raises: FileError."""
    if isinstance(requested, tzinfo):
        return requested
    if zone := parse_zone(requested):
        return zone
    if requested in names:
        return requested
    for name in names:
        if fold_name(name) == fold_name(requested):
            return name
    raise FileError(
        f"tz: {requested[:60]!r} is not a time zone such as Europe/Berlin, an offset such as -05:00, or a column"
    )


def _find_utc_sources(sources: Sequence[TimeSource]) -> set[str]:
    """Return the sources that stay in UTC because their names say so, as `time_utc` does beside `time_local`."""
    names = {source.name for source in sources if any(map(is_utc_name, source.columns))}
    # If the file has no other times, the user can only have meant these.
    return names if len(names) < len(sources) else set()


def _list_skipped(source: TimeSource, times: _WallTimes) -> Iterator[BadRow]:
    before_ms, after_ms = find_offsets(times.zone, times.wall_ms)
    for at in np.flatnonzero(before_ms < after_ms).tolist():
        shown = str(np.datetime64(int(times.wall_ms[at]) // 1_000, "s")).replace("T", " ")
        problem = f"{shown} does not exist in {times.zone}, because the clocks go forward"
        yield BadRow(int(times.rows[at]), source.name, problem)


def _check_end_of_part(orders: Sequence[RowOrder]) -> None:
    """Raise FileError if the rest of the file is needed to decide the last rows."""
    for order in orders:
        if cuts := [row for row in order.list_cuts() if row > 1]:
            raise DividedHourError(cuts[0])
        if order.ends_in_run:
            raise FileError(
                "an hour that a clock change repeats has more rows than one part of an upload can hold: use the command"
                " timesplit load instead"
            )


def _has_same_devices(run: Run, labels: Mapping[int, tuple[object, ...]]) -> bool:
    """Return whether a column has the same distinct values in each group of a run, as that of the device would."""
    if not run.groups:
        return True
    if not labels:
        return False
    groups = [[labels[row] for row in group.tolist()] for group in run.groups]
    for at in range(len(groups[0][0])):
        devices = [{cells[at] for cells in group} for group in groups]
        is_distinct = len(devices[0]) == len(groups[0])
        if is_distinct and all(group_devices == devices[0] for group_devices in devices):
            return True
    return False


def _mark_members(rows: Int64Array, sorted_rows: Int64Array) -> np.ndarray:
    return np.searchsorted(sorted_rows, rows, "right") > np.searchsorted(sorted_rows, rows)
