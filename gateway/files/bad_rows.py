"""Finds the rows that are to blame when a file has malformed values, untypable columns or invalid event times.

Type inference sees one column at a time, so a row of units or a total looks like a fault of each column. The event
times are examined first, because a row without a time is no event, and its other cells mean nothing.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice, pairwise
from statistics import median_low
from typing import Final, NamedTuple, cast

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from store.model.schema import AttributeType

from .arrow_cells import translate_arrow_errors
from .composed_times import ComposedTime
from .errors import UNKNOWN_VALUE, BadRow, BadRowsError, FileError
from .json_values import RawValues
from .line_protocol import PointBatch
from .options import NOW, UNITS, ReadOptions, fold_name
from .time_names import TIME_NAMES
from .time_remedies import SAMPLE_ROWS, lacks_year, reads_most, suggest_formats, suggest_parts
from .timestamp_columns import DAYS_FIRST, DAYS_LAST, find_date_and_time, resolve_time_columns
from .type_inference import CellRule, FileColumn, RowLocator
from .value_formats import COMMA, POINT, get_time_formats

SHOWN_CHARACTERS_MAX: Final = 60
# The bounds of dates as digits, and then of epoch times in s, ms, us and ns.
_MAGNITUDES: Final = (1970_01_01, 2099_12_32, 1e8, 1e11, 1e14, 1e17, 9.3e18)


class Cells(NamedTuple):
    """Some columns of the rows with the numbers `rows`. A column has one array for each type of its values."""

    rows: Sequence[int]
    columns: Mapping[str, Sequence[pa.Array]]


CellReader = Callable[[Collection[str]], Iterator[Cells]]
"""Reads the named columns from the start of a file."""
_Piece = RawValues | PointBatch
_CellTest = Callable[[pa.Array], pa.Array]


class _Check(NamedTuple):
    column: str
    rule: CellRule
    is_required: bool = False


@contextmanager
def blame_rows(
    columns: Sequence[FileColumn], options: ReadOptions, read_cells: CellReader, locate: RowLocator
) -> Generator[None]:
    """Replace a FileError from finalizing the columns with a BadRowsError, if particular rows have caused it.

    If it is about the event times as a whole, add the options that would read them.
    """
    try:
        yield
    except FileError as error:
        if error.column is None:
            raise
        found = None
        with suppress(FileError):
            found = _blame_times(error, _list_time_checks(columns, options, read_cells), read_cells, locate)
        if found is None and (sample := _find_time_without_year(error, columns, options)):
            problem = f"times such as {sample!r} have no year: add it to the file"
            raise FileError(problem, None, error.column, [("time", NOW)]) from error
        if found is None and (remedies := _suggest_time_options(error, columns, options, read_cells)):
            raise FileError(error.problem, error.location, error.column, [*remedies, *error.remedies]) from error
        if found := found or _blame_types(error, columns, read_cells, locate):
            raise found from error
        raise


def _find_time_without_year(error: FileError, columns: Sequence[FileColumn], options: ReadOptions) -> str | None:
    """Return the first value of the event time column if that column has failed, and the value lacks a year."""
    is_event_time = ("time", NOW) in error.remedies or fold_name(error.column or "") == fold_name(options.time or NOW)
    sample = next((column.sample for column in columns if column.name == error.column), None)
    return sample if is_event_time and lacks_year(sample or "") else None


def suggest_for_columns(names: Sequence[str], read_cells: CellReader) -> list[tuple[str, str]]:
    """Return the options that would read these columns as the event time. Raises: FileError."""
    return suggest_formats(names, _read_sample(names, read_cells))


def _read_sample(names: Sequence[str], read_cells: CellReader) -> list[pa.Array]:
    cells = next(read_cells(names), Cells((), dict.fromkeys(names, ())))
    return [texts[:SAMPLE_ROWS] for texts in ComposedTime(names).list_texts(cells.columns, len(cells.rows))]


def _suggest_time_options(
    error: FileError, columns: Sequence[FileColumn], options: ReadOptions, read_cells: CellReader
) -> list[tuple[str, str]]:
    """Return the options that would read the event time, if that is what has failed. Raises: FileError."""
    by_name = {column.name: column for column in columns}
    failed, names = by_name.get(error.column or ""), list(by_name)
    if failed is None or any(remedy != ("time", NOW) for remedy in error.remedies):
        return []
    requested = [name for name in resolve_time_columns(names, options.time) if name is not None]
    is_invalid_time = failed.name in requested and (not failed.has_times or failed.name != requested[0])
    if not is_invalid_time and not error.remedies:
        return []
    remedies: list[tuple[str, str]] = []
    if (parts := suggest_parts(names)) and reads_most(parts, _read_sample(parts.columns, read_cells)):
        remedies.append(("time", parts.name))
    if not requested and (pair := find_date_and_time(names)):
        remedies += suggest_for_columns(pair, read_cells)
    remedies = remedies or suggest_for_columns(requested or [failed.name], read_cells)
    if remedies or not any(map(str.isdecimal, failed.sample or "")):
        return remedies
    number = cast("float | None", _to_numbers(pa.array([failed.sample]))[0].as_py())
    if number is None:
        return [("time_format", UNKNOWN_VALUE)]
    # The message already says what to do with a spreadsheet's count of days.
    may_be_seconds = len(requested) == 1 and options.unit is None and not DAYS_FIRST <= number <= DAYS_LAST
    if not may_be_seconds or not 0 <= number < _MAGNITUDES[2]:
        return []
    # A number such as 2020001 is more often a date than a second of 1970.
    return [("time_format", UNKNOWN_VALUE), ("unit", "s")]


@contextmanager
def blame_values(read: Callable[[], Iterator[_Piece]], check: Callable[[_Piece], None]) -> Generator[None]:
    """Replace a FileError from parsing or converting JSON values with a BadRowsError for all that fail `check`."""
    try:
        yield
    except FileError as error:
        raise BadRowsError(error.problem, error.location, find_rows=partial(_find_malformed, read, check)) from error


def _find_malformed(read: Callable[[], Iterator[_Piece]], check: Callable[[_Piece], None]) -> Iterator[BadRow]:
    first = 0
    for piece in read():
        try:
            check(piece)
        except FileError:
            for at, (line, content) in enumerate(zip(piece.lines, piece.contents, strict=True)):
                try:
                    check(RawValues([line], [content]))
                except FileError as error:
                    yield BadRow(first + at, None, error.problem)
        first += len(piece.lines)


def _blame_times(
    error: FileError, checks: Sequence[_Check], read_cells: CellReader, locate: RowLocator
) -> BadRowsError | None:
    """Blame the first row without a valid time, unless no row has one."""
    first, has_good_row = None, False
    for cells in read_cells({check.column for check in checks}) if checks else ():
        bad_rows = _apply_checks(checks, cells)
        first = first or next(iter(bad_rows), None)
        has_good_row |= len(bad_rows) < len(cells.rows)
        if first is not None and has_good_row:
            return BadRowsError(
                f"{first.problem}: correct or remove the row",
                locate(first.row),
                first.column,
                [one for one in error.remedies if one == ("time", NOW) or one[0] == "dates"],
                find_rows=partial(_find_rows, checks, read_cells),
            )
    return None


def _blame_types(
    error: FileError, columns: Sequence[FileColumn], read_cells: CellReader, locate: RowLocator
) -> BadRowsError | None:
    checks = [_Check(column.name, column.broken_rule) for column in columns if column.broken_rule is not None]
    if not (own := [check for check in checks if check.column == error.column]):
        return None
    problem, location = error.problem, error.location
    if location is None and (first := next(_find_rows(own, read_cells), None)):
        problem, location = first.problem, locate(first.row)
    find_rows = partial(_find_rows, checks, read_cells)
    return BadRowsError(problem, location, error.column, error.remedies, find_rows=find_rows)


def _list_time_checks(columns: Sequence[FileColumn], options: ReadOptions, read_cells: CellReader) -> list[_Check]:
    """Return the checks of the event time, or none if it is unclear which column has it. Raises: FileError."""
    by_name = {column.name: column for column in columns}
    clock, hours = resolve_time_columns(list(by_name), options.time)
    if options.time is None:
        found = [column for column in columns if _has_mostly_times(column)]
        found = found or [one for one in columns if fold_name(one.name) in TIME_NAMES and one.sample is not None]
        clock = found[0].name if len(found) == 1 else None
    if clock is None:
        return []
    column = by_name[clock]
    if options.unit is None:
        bounds = _find_magnitude(clock, islice(read_cells([clock]), 1))
    else:
        bounds = 0, min(1e14 * UNITS[options.unit], _MAGNITUDES[-1])
    may_be_times = partial(_may_be_times, options.dates, bounds)
    are_times = partial(_are_times, column, may_be_times)
    checks = [_Check(clock, CellRule(are_times, "is not a time such as 2026-01-05 09:30"), is_required=True)]
    if column.has_times:
        checks.append(_Check(clock, CellRule(partial(_are_since_1970, column, may_be_times), "is before 1970")))
    if hours is not None:
        rule = CellRule(partial(_are_hours, by_name[hours]), "is not a time of day such as 09:30")
        checks.append(_Check(hours, rule, is_required=True))
    return checks


def _has_mostly_times(column: FileColumn) -> bool:
    if column.broken_rule is not None:
        return column.broken_rule.is_time
    return column.kind is AttributeType.TIMESTAMP and column.has_times


def _find_magnitude(name: str, sample: Iterable[Cells]) -> tuple[float, float]:
    """Return the range of numbers that are times like most in the sample. A count or a sum of times is outside it."""
    with translate_arrow_errors(name):
        arrays = [array for cells in sample for array in cells.columns[name] if not pa.types.is_nested(array.type)]
        numbers = [one for array in arrays for one in _to_numbers(array).to_pylist() if one is not None]
    median = median_low([one for one in numbers if one >= _MAGNITUDES[0]] or [0])  # pyright: ignore[reportOperatorIssue] - the stubs assume structs
    return next(((least, end) for least, end in pairwise(_MAGNITUDES) if least <= median < end), (0, 0))


def _to_numbers(cells: pa.Array) -> pa.Array:
    texts = cells.cast(pa.string())
    return cast("pa.Array", pc.coalesce(POINT.read(texts), COMMA.read(texts)).cast(pa.float64()))


def _are_times(column: FileColumn, may_be_times: _CellTest, cells: pa.Array) -> pa.Array:
    """Return which cells are times in the column's format or, if it has none, in any format."""
    return _read_times_ms(column, may_be_times, cells).is_valid() if column.has_times else may_be_times(cells)


def _are_since_1970(column: FileColumn, may_be_times: _CellTest, cells: pa.Array) -> pa.Array:
    return pc.greater_equal(_read_times_ms(column, may_be_times, cells), 0)


def _read_times_ms(column: FileColumn, may_be_times: _CellTest, cells: pa.Array) -> pa.Array:
    # A column of JSON cannot convert the cells of a stray type, such as an object among strings.
    if pc.any(may_be_times(cells)).as_py():
        return pa.array(column.times_ms(cells), pa.int64())
    return pa.nulls(len(cells), pa.int64())


def _may_be_times(dates: str | None, bounds: tuple[float, float], cells: pa.Array) -> pa.Array:
    """Return which cells are times in any format, or numbers within the bounds."""
    if pa.types.is_nested(cells.type):
        return pa.repeat(False, len(cells))
    if pa.types.is_timestamp(cells.type) or pa.types.is_date(cells.type):
        return cells.is_valid()
    texts, is_time = cells.cast(pa.string()), np.zeros(len(cells), np.bool_)
    for form in get_time_formats(dates):
        is_time[~is_time] = np.asarray(form.read(texts.filter(~is_time)).is_valid())
    numbers = _to_numbers(texts.filter(~is_time)).to_numpy(zero_copy_only=False)
    is_time[~is_time] = (numbers >= bounds[0]) & (numbers < bounds[1])
    return pa.array(is_time)


def _are_hours(column: FileColumn, cells: pa.Array) -> pa.Array:
    return pa.array(column.hours_ms(cells), pa.int64()).is_valid()


def _find_rows(checks: Sequence[_Check], read_cells: CellReader) -> Iterator[BadRow]:
    for cells in read_cells({check.column for check in checks}):
        yield from _apply_checks(checks, cells)


def _apply_checks(checks: Sequence[_Check], cells: Cells) -> list[BadRow]:
    """Return the rows that fail a check, in order, each with its first failure. Raises: FileError."""
    found: dict[int, BadRow] = {}
    for column, rule, is_required in checks:
        is_empty = np.ones(len(cells.rows), np.bool_)
        for array in cells.columns[column]:
            is_empty &= np.asarray(array.is_null())
            with translate_arrow_errors(column):
                is_bad = pc.and_not(array.is_valid(), pc.fill_null(rule.fits(array), False))
                for at, value in zip(
                    pc.indices_nonzero(is_bad).to_pylist(), array.filter(is_bad).to_pylist(), strict=True
                ):
                    found.setdefault(at, BadRow(int(cells.rows[at]), column, f"{show_value(value)} {rule.problem}"))
        for at in np.flatnonzero(is_empty).tolist() if is_required else ():
            found.setdefault(at, BadRow(int(cells.rows[at]), column, "the time is missing"))
    return sorted(found.values())


def show_value(value: object) -> str:
    text = str(value)
    return repr(text if len(text) <= SHOWN_CHARACTERS_MAX else text[:SHOWN_CHARACTERS_MAX] + "…")
