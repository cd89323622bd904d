"""Reads the times of a file as they are written, from one column, from a date and a time of day, or from parts."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from store.model.timestamps import parse_timestamp_ms

from .arrow_cells import translate_arrow_errors
from .composed_times import CellsByName, ComposedTime
from .local_times import lacks_zone
from .timestamp_columns import combine_date_and_time
from .type_inference import FileColumn, to_milliseconds

Times = Sequence[int | None]


class TimeSource(NamedTuple):
    """A time that every row may have. The functions take the cells of `columns` and the number of rows.

    `read_ms` reads a time without a zone as if it were in UTC, and `lacks_zone` returns which times these are.
    """

    name: str
    columns: Sequence[str]
    read_ms: Callable[[CellsByName, int], Times]
    lacks_zone: Callable[[CellsByName, int], pa.Array]
    has_only_dates: bool = False
    pattern: str | None = None


def make_column_source(column: FileColumn) -> TimeSource:
    read_ms = partial(_read_by_type, column.name, column.times_ms)
    mark = partial(_mark_by_type, column.name, column.lacks_zone)
    return TimeSource(column.name, [column.name], read_ms, mark, column.has_only_dates)


def make_pair_source(dates: FileColumn, hours: FileColumn) -> TimeSource:
    def read_ms(cells: CellsByName, count: int) -> Times:
        days_ms = _read_by_type(dates.name, dates.times_ms, cells, count)
        return combine_date_and_time(days_ms, _read_by_type(hours.name, hours.hours_ms, cells, count))

    mark = partial(_mark_by_type, hours.name, hours.lacks_zone)
    return TimeSource(f"{dates.name},{hours.name}", [dates.name, hours.name], read_ms, mark)


def make_composed_source(composed: ComposedTime) -> TimeSource:
    def read_ms(cells: CellsByName, count: int) -> Times:
        return to_milliseconds(composed.parse(composed.list_texts(cells, count)))

    def mark(_: CellsByName, count: int) -> pa.Array:
        return pa.repeat(not composed.has_zone, count)

    return TimeSource(composed.name, composed.columns, read_ms, mark, composed.has_only_dates, composed.pattern)


def make_envelope_source() -> TimeSource:
    """Return the source for the timestamps of envelopes that are text. The others are in UTC."""

    def read_texts(cells: pa.Array) -> Times:
        return [parse_timestamp_ms(one) if isinstance(one, str) else None for one in cells.to_pylist()]

    def mark_texts(cells: pa.Array) -> pa.Array | None:
        return lacks_zone(cells) if pa.types.is_string(cells.type) else pa.repeat(False, len(cells))

    name = "timestamp"
    return TimeSource(name, [name], partial(_read_by_type, name, read_texts), partial(_mark_by_type, name, mark_texts))


def _read_by_type(name: str, read: Callable[[pa.Array], Times], cells: CellsByName, count: int) -> Times:
    arrays = cells[name]
    with translate_arrow_errors(name):
        found: Times = read(arrays[0]) if arrays else [None] * count
        for array in arrays[1:]:
            found = [old if new is None else new for old, new in zip(found, read(array), strict=True)]
    return found


def _mark_by_type(name: str, mark: Callable[[pa.Array], pa.Array | None], cells: CellsByName, count: int) -> pa.Array:
    marks = pa.repeat(False, count)
    with translate_arrow_errors(name):
        for array in cells[name]:
            found = mark(array)
            # A call by name spares the type checker minutes with the overloads of `pc.if_else`.
            marks = pc.call_function("if_else", [array.is_valid(), True if found is None else found, marks])
    return pc.fill_null(marks, False)
