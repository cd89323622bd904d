"""Rejects an event time that is valid, but is not the time that its row describes.

Names alone do not show these cases, so each check also reads the rows. It stops at the first batch that decides it.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import re
from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Final

from store.model.identifiers import quote_name

from .bad_rows import CellReader, Cells
from .composed_times import ComposedTime
from .errors import FileError
from .time_names import is_time_of_day_name, split_words
from .time_sources import TimeSource
from .type_inference import FileColumn

_HOUR_MS: Final = 3_600_000
_DAY_MS: Final = 24 * _HOUR_MS
# In UTC, the midnights of a zone with daylight saving time have two times of day.
_MIDNIGHTS_MAX: Final = 2
# The shortest day has this many hours. The periods of a game or a fiscal year are fewer.
_SLOTS_MIN: Final = 23
_SLOT_WORDS: Final = frozenset(("period", "interval", "slot"))
_WHOLE_NUMBER: Final = re.compile(r"\d{1,6}(?:\.0)?")
_MERIDIEM: Final = re.compile(r"([AaPp])\.? ?[Mm]\.?")
_WESTMOST_OFFSET: Final = timedelta(hours=12)
# After the T of ISO 8601, this is always an offset.
_RANGE: Final = re.compile(r"(?:.* )?(\d\d?):(\d\d) ?-(\d\d):(\d\d)")


def check_whole_days(time: TimeSource, columns: Sequence[FileColumn], read_cells: CellReader) -> None:
    """Raise FileError if a detected event time has only days, in any zone, and another column divides them."""
    others = [column for column in columns if column.name not in time.columns and column.sample is not None]
    candidates = [column for column in others if _may_divide_day(column.name, time.name)]
    if not candidates or not _has_only_days(time, read_cells):
        return
    for column in candidates:
        if not _divides_day(column, time.name, read_cells):
            continue
        if time.has_only_dates and column.has_hours:
            cause = f"this column has only dates, and there are times of day in {column.name}"
            both = ",".join(map(quote_name, [time.name, column.name]))
            raise FileError(cause, None, time.name, [("time", both), ("time", time.name)])
        cause = (
            f"this column has only days, and {column.name} may have the part of the day: either combine the two into"
            " one column of times, or choose the day alone"
        )
        raise FileError(cause, None, time.name, [("time", time.name)])


def _may_divide_day(name: str, date_name: str) -> bool:
    words = split_words(name)
    return is_time_of_day_name(name, date_name) or words[-1:] == ["time"] or not _SLOT_WORDS.isdisjoint(words)


def _has_only_days(time: TimeSource, read_cells: CellReader) -> bool:
    if time.has_only_dates:
        return True
    times_of_day: set[int] = set()
    for cells in read_cells(time.columns):
        times_ms = time.read_ms(cells.columns, len(cells.rows))
        times_of_day.update(time_ms % _DAY_MS for time_ms in times_ms if time_ms is not None)
        if len(times_of_day) > _MIDNIGHTS_MAX:
            return False
    return True


def _divides_day(column: FileColumn, date_name: str, read_cells: CellReader) -> bool:
    """Return whether a column has hours, times such as 0930, or the numbers of periods such as half hours."""
    is_named_like_hours = is_time_of_day_name(column.name, date_name)
    is_named_like_slots = not _SLOT_WORDS.isdisjoint(split_words(column.name))
    if not column.has_hours and not is_named_like_slots:
        return False
    # With a name such as dep_time, the column could have durations. Many of those are not all valid as 0930.
    count_min = _MIDNIGHTS_MAX + 1 if is_named_like_hours else _SLOTS_MIN
    distinct: set[str] = set()
    for texts in _read_distinct(column.name, read_cells):
        if not is_named_like_hours and not all(map(_WHOLE_NUMBER.fullmatch, texts)):
            return False
        distinct.update(texts)
        # Periods are counted from the start of the day, unlike the lengths in a column such as grace_period.
        has_start = column.has_hours or not distinct.isdisjoint(("0", "1", "01", "0.0", "1.0"))
        if len(distinct) >= count_min and has_start:
            return True
    return False


def check_no_ranges(time: TimeSource, columns: Sequence[FileColumn], read_cells: CellReader) -> None:
    """Raise FileError if the event times are ranges such as 09:00-09:30, whose ends would be read as UTC offsets."""
    for column in columns:
        may_have_ranges = column.name in time.columns and _RANGE.fullmatch(column.sample or "")
        if may_have_ranges and _has_ranges(column.name, read_cells):
            cause = f"{column.sample!r} is a range, whose end would be read as a UTC offset: keep only the starts"
            raise FileError(cause, None, column.name)


def _has_ranges(name: str, read_cells: CellReader) -> bool:
    """Return whether an end is too large for an offset, or the ends advance with the starts, as no offset does."""
    starts: set[timedelta] = set()
    ends: set[timedelta] = set()
    for texts in _read_distinct(name, read_cells):
        ranges = [_parse_range(found) for found in map(_RANGE.fullmatch, texts) if found]
        if any(end > _WESTMOST_OFFSET for _, end in ranges):
            return True
        if any(end < start for start, end in ranges):
            return False
        starts.update(start for start, _ in ranges)
        ends.update(end for _, end in ranges)
    return len(starts) > 1 and len(ends) > 1


def _parse_range(found: re.Match[str]) -> tuple[timedelta, timedelta]:
    start_hour, start_minute, end_hour, end_minute = map(int, found.groups())
    return timedelta(hours=start_hour, minutes=start_minute), timedelta(hours=end_hour, minutes=end_minute)


def check_half_of_day(time: TimeSource, columns: Sequence[FileColumn], read_cells: CellReader) -> None:
    """Raise FileError if the event times are on a 12-hour clock, and their AM or PM is in another column."""
    for column in columns:
        if column.name in time.columns or not _MERIDIEM.fullmatch(column.sample or ""):
            continue
        if not _contradicts_times(column.name, time, read_cells):
            continue
        named = ",".join(map(quote_name, [*time.columns, column.name]))
        cause = (
            f"the event times lack the AM or PM that this column has: name {named} as the time, and give a time format"
            " with %I and %p"
        )
        # For three columns, the next error suggests the format. Two would be taken for a date and a time of day.
        remedies = [("time", named)] if len(time.columns) > 1 else []
        raise FileError(cause, None, column.name, remedies)


def _contradicts_times(name: str, time: TimeSource, read_cells: CellReader) -> bool:
    """Return whether all hours are from 1 to 12, and the column puts one of them in the other half of the day."""
    has_contradiction = False
    for cells in read_cells([*time.columns, name]):
        times_ms = time.read_ms(cells.columns, len(cells.rows))
        for time_ms, text in zip(times_ms, _list_texts(name, cells), strict=True):
            if time_ms is None:
                continue
            hour = time_ms % _DAY_MS // _HOUR_MS
            if not 1 <= hour <= 12:
                return False
            if found := _MERIDIEM.fullmatch(text or ""):
                has_contradiction |= (found[1] in "Pp") != (hour == 12)
    return has_contradiction


def _read_distinct(name: str, read_cells: CellReader) -> Iterator[set[str]]:
    for cells in read_cells([name]):
        yield {text for text in _list_texts(name, cells) if text is not None}


def _list_texts(name: str, cells: Cells) -> list[str | None]:
    (texts,) = ComposedTime([name]).list_texts(cells.columns, len(cells.rows))
    return texts.to_pylist()
