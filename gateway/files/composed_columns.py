"""Resolves the options `time` and `time_format` to a `ComposedTime`, and validates it against a file's rows."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, cast

import pyarrow.compute as pc

from .bad_rows import CellReader, Cells, show_value, suggest_for_columns
from .composed_times import ComposedTime, check_pattern, standardize_pattern
from .errors import UNKNOWN_VALUE, BadRow, BadRowsError, FileError
from .members import RowMembers
from .nested_fields import has_column
from .options import NOW, ReadOptions, fold_name
from .time_names import TIME_NAMES, is_time_of_day_name, match_parts, may_name_time
from .timestamp_columns import find_date_and_time, resolve_column, split_time_option
from .type_inference import RowLocator

_TOO_EARLY: Final = "is before 1970"


def is_composed(options: ReadOptions, names: Sequence[str]) -> bool:
    """Return whether the options ask for a `ComposedTime`. Two columns that are no parts are a date and a time."""
    if options.time_format is not None:
        return True
    if options.time is None or has_column(names, options.time):
        return False
    requested = split_time_option(options.time)
    return len(requested) > 2 or match_parts(requested) is not None


def choose_pattern_columns(options: ReadOptions, get_examples: Callable[[], Sequence[object]]) -> ReadOptions:
    """Check `time_format`, and set `time` to the columns that match it, unless it is set. Raises: FileError."""
    if (pattern := options.time_format) is None:
        return options
    check_pattern(pattern)
    if options.time == NOW:
        raise FileError("a time format does not apply to the time now: remove one of the two options")
    if options.time is not None:
        return options
    rows = cast("Sequence[Mapping[str, object]]", get_examples())
    members = RowMembers(rows)
    cells = {name: members.split_by_type(name) for name in members.count_names()}
    standard = standardize_pattern(pattern)
    candidates = [ComposedTime([name], standard) for name in cells]
    if pair := find_date_and_time(list(cells)):
        candidates.append(ComposedTime(pair, standard))
    found = [one for one in candidates if one.parse(one.list_texts(cells, len(rows))).null_count < len(rows)]
    if len(found) > 1:
        found = [one for one in found if fold_name(one.columns[0]) in TIME_NAMES] or found
        found = [one for one in found if may_name_time(one.columns[0])] or found
    if len(found) != 1:
        remedies = [("time", one.name) for one in found[:5]] or [("time", UNKNOWN_VALUE)]
        raise FileError(f"{len(found) or 'no'} columns have times in the format {pattern!r}", remedies=remedies)
    (time,) = found
    others = [name for name in cells if name not in time.columns and cells[name]]
    hours = [name for name in others if is_time_of_day_name(name, time.columns[0])]
    if time.has_only_dates and hours:
        both = ComposedTime([*time.columns, hours[0]]).name
        cause = (
            f"the time format reads only dates, and {hours[0]} may have the time of day: either extend the format and"
            f" name {both} as the time, or choose the date alone"
        )
        raise FileError(cause, None, time.name, [("time", time.name)])
    return replace(options, time=time.name)


def resolve_composed_time(options: ReadOptions, names: Sequence[str]) -> ComposedTime:
    """Return the time for options that are `is_composed`. Raises: FileError."""
    if options.unit is not None:
        raise FileError("the option unit applies only to epoch times in one column: remove it")
    option = cast("str", options.time)
    requested = [option] if has_column(names, option) else split_time_option(option)
    columns = [cast("str", resolve_column(names, name, "time")) for name in requested]
    if options.time_format is not None:
        return ComposedTime(columns, standardize_pattern(options.time_format))
    return ComposedTime(columns, parts=match_parts(columns) or ())


def check_composed_time(time: ComposedTime, read_cells: CellReader, locate: RowLocator) -> None:
    """Raise FileError unless every row has a valid time. It is a BadRowsError if some rows have one."""
    if time.pattern is None and not time.parts:
        cause = f"the names {', '.join(time.columns)} do not say which is the year, the month, the day and so on"
        remedies = suggest_for_columns(time.columns, read_cells) or [("time_format", UNKNOWN_VALUE)]
        raise FileError(cause, remedies=remedies)
    first, has_good_row = None, False
    for cells in read_cells(time.columns):
        bad_rows = _list_bad_rows(time, cells)
        first = first or next(iter(bad_rows), None)
        has_good_row |= len(bad_rows) < len(cells.rows)
        if first is not None and has_good_row:
            find_rows = partial(_find_bad_rows, time, read_cells)
            problem = f"{first.problem}: correct or remove the row"
            raise BadRowsError(problem, locate(first.row), first.column, find_rows=find_rows)
    if first is not None and first.problem.endswith(_TOO_EARLY):
        raise FileError(first.problem, locate(first.row), first.column)
    if first is not None:
        remedies = [one for one in suggest_for_columns(time.columns, read_cells) if one[0] == "time_format"]
        raise FileError(first.problem, locate(first.row), first.column, remedies or [("time_format", UNKNOWN_VALUE)])


def _find_bad_rows(time: ComposedTime, read_cells: CellReader) -> Iterator[BadRow]:
    for cells in read_cells(time.columns):
        yield from _list_bad_rows(time, cells)


def _list_bad_rows(time: ComposedTime, cells: Cells) -> list[BadRow]:
    texts = time.list_texts(cells.columns, len(cells.rows))
    times_us = time.parse(texts)
    found: list[BadRow] = []
    for at in pc.indices_nonzero(pc.fill_null(pc.less(times_us, 0), True)).to_pylist():
        values = [column[at].as_py() for column in texts]
        if None in values:
            found.append(BadRow(int(cells.rows[at]), time.columns[values.index(None)], "the time is missing"))
            continue
        problem = _TOO_EARLY if times_us[at].is_valid else f"is not {time.expectation}"
        found.append(BadRow(int(cells.rows[at]), time.name, f"{show_value(' '.join(values))} {problem}"))
    return found
