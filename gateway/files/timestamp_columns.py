"""Chooses the event time column of a file: a single column, or a date column plus a time-of-day column.

Files often separate the two, as in `Date` and `Time`. The date alone would put all events of a day at midnight, but a
time of day could also be a duration, so the user has to decide.
"""

from collections.abc import Callable, Collection, Sequence
from datetime import UTC, datetime
from typing import Final, cast

from store.model.identifiers import quote_name, split_at_commas, unquote_name
from store.model.schema import AttributeType

from .errors import FileError
from .nested_fields import has_column
from .options import NOW, ORIGINS_MS, UNITS, ReadOptions, fold_name
from .time_names import TIME_NAMES, find_part, is_time_of_day_name, is_usual_time_name
from .type_inference import FileColumn

# A column with one of these names is likely to be the event time, even if only another column has times as text.
_RIVAL_NAMES: Final = frozenset(("time", "timestamp", "ts"))
# Spreadsheets count days from the end of 1899. These are the years 1970 and 2100.
DAYS_FIRST: Final = 25_569.0
DAYS_LAST: Final = 73_051.0
_YEAR_2001_NS: Final = 978_307_200 * 10**9
_YEAR_2100_MS: Final = 4_102_444_800_000


def resolve_column(names: Sequence[str], requested: str | None, option: str) -> str | None:
    """Return the column that an option names, or None if it is unset or is `time=now`. Raises: FileError."""
    if requested is None or (option == "time" and requested == NOW):
        return None
    if requested in names:
        return requested
    same = [name for name in names if fold_name(name) == fold_name(requested)]
    if len(same) != 1:
        raise FileError(f"{option}: there is no column {requested!r}; the columns are {', '.join(names)}")
    return same[0]


def split_time_option(requested: str) -> list[str]:
    """Split a `time` option such as `Date,Time` into its column names."""
    parts = [unquote_name(part.strip()) for part in split_at_commas(requested)]
    return parts if len(parts) > 1 else [requested]


def find_date_and_time(names: Sequence[str]) -> list[str] | None:
    """Return the columns that are called `date` and `time`, if there are both."""
    by_folded = {fold_name(name): name for name in names}
    return [by_folded["date"], by_folded["time"]] if {"date", "time"} <= by_folded.keys() else None


def list_requested(options: ReadOptions, names: Collection[str] = ()) -> list[tuple[str, str]]:
    """Return (option, name) for each column or path that the options `time` and `key` name."""
    times: Sequence[str] = ()
    if options.time is not None and options.time != NOW:
        times = [options.time] if has_column(names, options.time) else split_time_option(options.time)
    return [*(("time", name) for name in times), *([] if options.key is None else [("key", options.key)])]


def resolve_time_columns(names: Sequence[str], requested: str | None) -> tuple[str | None, str | None]:
    """Resolve the `time` option to (timestamp or date column, time-of-day column). Raises: FileError."""
    parts = split_time_option(requested or "")
    if len(parts) != 2 or fold_name(cast("str", requested)) in map(fold_name, names):
        return resolve_column(names, requested, "time"), None
    return resolve_column(names, parts[0], "time"), resolve_column(names, parts[1], "time")


def detect_time_column(
    columns: Sequence[FileColumn], options: ReadOptions, agree: Callable[[FileColumn, FileColumn], bool]
) -> str | None:
    """Detect the event time column, or return None if there is none.

    Raise FileError if there are several candidates, if a column named like a time has other values, or if the column
    has only dates and another has times of day or is named like that. `agree` returns whether two columns have the same
    times.
    """
    if options.time == NOW:
        return None
    found = [column for column in columns if column.kind is AttributeType.TIMESTAMP and column.has_times]
    found = found or [column for column in columns if fold_name(column.name) in TIME_NAMES and column.has_times]
    # The time of day 10.05.00 would also be a date.
    found = [column for column in found if not column.has_hours] or found
    if len(found) > 1:
        raise FileError(
            f"{len(found)} columns could be the event time", None, None, [("time", column.name) for column in found[:5]]
        )
    if not found:
        # Falling back to the current time would silently give the events wrong timestamps.
        for column in columns:
            if fold_name(column.name) in TIME_NAMES and column.kind is not None:
                raise column.date_doubt or FileError(explain_invalid_time(column), None, column.name, [("time", NOW)])
        return None
    (time_column,) = found
    rivals = [one.name for one in _list_rivals(time_column, columns) if not agree(one, time_column)]
    choices = [("time", name) for name in (*rivals, time_column.name)]
    if time_column.has_only_dates:
        _check_no_time_of_day(time_column, columns, choices)
    if rivals:
        raise FileError(f"both {rivals[0]} and {time_column.name} could be the event time", None, None, choices)
    return time_column.name


def _check_no_time_of_day(dates: FileColumn, columns: Sequence[FileColumn], choices: Sequence[tuple[str, str]]) -> None:
    others = [column for column in columns if column is not dates]
    found = [column for column in others if _has_hours(column) or _is_named_like_hours(column, dates)][:5]
    if not found:
        return
    names = [column.name for column in columns]
    minutes = [name for name in names if find_part(name) == "minute" and fold_name(name) != "min"]
    remedies: list[tuple[str, str]] = []
    for column in found:
        if column.has_hours:
            finer = minutes[:1] if find_part(column.name) == "hour" else []
            remedies.append(("time", ",".join(map(quote_name, [dates.name, column.name, *finer]))))
    listed = ", ".join(column.name for column in found)
    if remedies:
        cause = f"this column has only dates, and there are times of day in {listed}"
    else:
        cause = (
            f"this column has only dates, and {listed} may have the time of day: either name both as the time and give"
            " a time format, or choose the date alone"
        )
    raise FileError(cause, None, dates.name, [*remedies, *choices])


def _is_named_like_hours(column: FileColumn, dates: FileColumn) -> bool:
    """Return whether a column may have the time of day of the dates. Words such as Lunch are none."""
    has_digits = any(map(str.isdecimal, column.sample or ""))
    is_whole_time = column.has_times and not column.has_hours
    return has_digits and not is_whole_time and is_time_of_day_name(column.name, dates.name)


def check_ticks(column: FileColumn) -> None:
    """Raise FileError if the column's numbers would be nanoseconds before 2001, as today's ticks and FILETIMEs are."""
    least = column.least_number
    if column.unit != "ns" or least is None or least >= _YEAR_2001_NS:
        return
    units = [unit for unit, origin_ms in ORIGINS_MS.items() if 0 <= least / UNITS[unit] + origin_ms < _YEAR_2100_MS]
    year = datetime.fromtimestamp(least / 1e9, UTC).year
    cause = (
        f"as nanoseconds since 1970, these numbers begin in {year}, but .NET ticks and FILETIMEs also have 18 digits"
    )
    raise FileError(cause, None, column.name, [("unit", unit) for unit in (*units, "ns")])


def _list_rivals(found: FileColumn, columns: Sequence[FileColumn]) -> list[FileColumn]:
    """Return the columns, such as one with epoch times, whose names make them at least as likely as the one found."""
    if not found.has_only_dates and is_usual_time_name(found.name):
        return []
    others = [one for one in columns if one is not found and one.has_times and not one.has_hours]
    return [one for one in others if fold_name(one.name) in _RIVAL_NAMES]


def _has_hours(column: FileColumn) -> bool:
    """Return whether a column has times of day. Digits such as 093000 count only if it is named like a time."""
    return column.has_hours and (column.has_colons or fold_name(column.name) in TIME_NAMES)


def explain_invalid_time(column: FileColumn) -> str:
    cause = f"{column.sample!r} is not a time such as 2026-01-05 09:30"
    if len(column.sample or "") == len("YYMMDDhhmmss") and (column.sample or "").isdecimal():
        return (
            f"{cause}; write the year with four digits or, for epoch milliseconds, specify the time column and the"
            " unit ms"
        )
    day = _try_format_serial_date(column.sample or "")
    # Only suggest this, because an ordinary count could have the same magnitude.
    return (
        cause
        if day is None
        else (f"{cause}; if it is the spreadsheet date {day}, format the column as a date in the spreadsheet")
    )


def _try_format_serial_date(text: str) -> str | None:
    """Interpret a number as a spreadsheet serial date, which is what a cell without a date format is saved as."""
    try:
        days = float(text)
    except ValueError:
        return None
    if not DAYS_FIRST <= days <= DAYS_LAST:
        return None
    return f"{datetime.fromtimestamp(round((days - DAYS_FIRST) * 86_400), UTC):%Y-%m-%d %H:%M}"


def check_time_columns(locate: Callable[[int], str], time_column: FileColumn, hours: FileColumn | None) -> None:
    """Raise FileError unless the chosen columns contain timestamps, or dates and times of day."""
    if time_column.date_doubt is not None:
        raise time_column.date_doubt
    if not time_column.has_times:
        raise FileError(explain_invalid_time(time_column), locate(0), time_column.name)
    if hours is not None and not time_column.has_only_dates:
        raise FileError(
            "this column already includes the time of day", None, time_column.name, [("time", time_column.name)]
        )
    if hours is not None and not hours.has_hours:
        raise FileError(f"{hours.sample!r} is not a time of day such as 09:30", locate(0), hours.name)


def combine_date_and_time(days_ms: Sequence[int | None], hours_ms: Sequence[int | None]) -> Sequence[int | None]:
    """Add times of day to dates, in milliseconds. The result is None where either is missing."""
    return [
        None if day_ms is None or hour_ms is None else day_ms + hour_ms
        for day_ms, hour_ms in zip(days_ms, hours_ms, strict=True)
    ]


def check_times(times: Sequence[int | None], locate: Callable[[int], str], name: str) -> None:
    """Raise FileError for the first event time that is missing, invalid or before 1970."""
    if None not in times and min(cast("Sequence[int]", times), default=0) >= 0:
        return
    for row, found in enumerate(times):
        if found is None or found < 0:
            raise FileError(
                "the time is missing or invalid" if found is None else "the time is before 1970",
                locate(row),
                name,
            )
