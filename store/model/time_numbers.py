"""Detects numbers that a user has probably not meant as a count of milliseconds, such as 20260108 or epoch seconds.

The rules depend on the number of digits, so that a user can learn them. Only 6 and 12 digits must also spell a date,
because most numbers of 12 digits are ordinary times between 1973 and 2001.
"""

import re
from datetime import UTC, datetime
from typing import Final

from ..errors import InvalidTimeError
from .events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

EXACT_PREFIX: Final = "ms:"
"""A number after this prefix is always epoch milliseconds."""
EPOCH_SECONDS_RANGE: Final = range(10**9, 10**10)
"""Epoch seconds from 2001 to 2286. Read as milliseconds, they would fall in the first months of 1970."""
PLAUSIBLE_MS_RANGE: Final = range(10**12, 10**13)
"""Epoch milliseconds from 2001 to 2286, which have 13 digits."""

_COMPACT_DATE_LENGTHS: Final = (4, 8, 14)
_COMPACT_DATE: Final = re.compile(r"((?:19|20)\d\d)(\d\d)?(\d\d)?(\d\d)?(\d\d)?(\d\d)?")
_MICROSECOND_DIGITS: Final = 16
_NANOSECOND_DIGITS: Final = 19


def check_typed_number(text: str, *, is_in_ms: bool = True) -> None:
    """Raise InvalidTimeError, with the form that works, if a whole number could be misread as a time.

    Without `is_in_ms`, the number counts the microseconds or nanoseconds of an attribute, so it may be long.
    """
    value = int(text)
    if value == 0 or value in {TIMESTAMP_MS_MIN, TIMESTAMP_MS_MAX}:  # Programs write these for an open end.
        return

    digit_count = len(text.removeprefix("-"))
    date = _format_compact_date(text)
    if value in EPOCH_SECONDS_RANGE:
        problem = f"{text} looks like seconds. In milliseconds it is {value * 1000}."
        if not is_in_ms:
            problem = f"{text} looks like seconds. For that time, write {EXACT_PREFIX}{value * 1000}."
        if date is not None:
            problem += f" For the date, write {date}."
    elif date is not None:
        problem = f"{text} could be a date or a number since 1970. For the date, write {date}."
    elif value > 0 and digit_count in _COMPACT_DATE_LENGTHS:
        problem = f"{text} could be a date or a number since 1970. Write a date with dashes, such as 2026-01-08."
    elif is_in_ms and digit_count >= _NANOSECOND_DIGITS - 1:
        problem = f"{text} looks like nanoseconds. In milliseconds it is {value // 1_000_000}."
    elif is_in_ms and digit_count >= _MICROSECOND_DIGITS:
        problem = f"{text} looks like microseconds. In milliseconds it is {value // 1_000}."
    else:
        return

    if is_in_ms and TIMESTAMP_MS_MIN <= value <= TIMESTAMP_MS_MAX:
        problem += f" If you do mean this many milliseconds, write {EXACT_PREFIX}{value}."
    raise InvalidTimeError(problem)


def _format_compact_date(text: str) -> str | None:
    """Add the separators to a date from 1900 to 2099, such as 202601080930. Return None for any other digits."""
    found = _COMPACT_DATE.fullmatch(text)
    if found is None:
        return None
    year, month, day, hour, minute, second = found.groups()
    try:
        date = datetime(int(year), int(month or 1), int(day or 1), tzinfo=UTC)
        time = date.replace(hour=int(hour or 0), minute=int(minute or 0), second=int(second or 0))
    except ValueError:
        return None
    return f"{time:%Y-%m-%d}" if hour is None else f"{time:%Y-%m-%dT%H:%M:%S}"
