"""Parses time arguments: RFC 3339, epoch milliseconds, `now`, or a relative time such as `now-15m`.

The HTTP API, the commands and the embedded database share this syntax, and `durations` defines the duration part. The
timestamps of records from Kafka clients are never parsed here.
"""

import re
from datetime import UTC, datetime
from typing import Final

from ..errors import InvalidTimeError
from .durations import NUMBER_PATTERN, UNIT_PATTERN, parse_duration_ms
from .events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from .timestamps import parse_timestamp_ms

_NOW: Final = re.compile(rf"now(?:-({NUMBER_PATTERN}(?:{UNIT_PATTERN})))?")
# Matches likely misspellings of now-1h, such as 1h, -1h and "now - 1 h".
_AGO: Final = re.compile(rf"(?:(?:now\s*)?-\s*)?({NUMBER_PATTERN})\s*({UNIT_PATTERN})")
_INTEGER: Final = re.compile(r"-?\d{1,19}")
# Epoch seconds from 2001 to 2286. Read as milliseconds, they would fall in the first months of 1970.
EPOCH_SECONDS_RANGE: Final = range(10**9, 10**10)
_PLAUSIBLE_MS_RANGE: Final = range(10**12, 10**13)
"""Epoch milliseconds from 2001 to 2286, which have 13 digits."""
_USUAL_TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d([.,]\d+)?)?( ?(Z|UTC|[-+ ]\d\d(:?\d\d(:\d\d)?)?))?)?", re.IGNORECASE
)
"""`fromisoformat` takes any character for a separator, and so reads `2026-01-06+09:00` as nine o'clock in UTC."""
_PART_OF_MILLISECOND: Final = re.compile(r"[.,]\d{3}0*[1-9]")


def parse_time_ms(text: str, now_ms: int) -> int:
    """Parse a time argument into epoch milliseconds. Raises InvalidTimeError."""
    if relative := _NOW.fullmatch(text):
        value = now_ms - (parse_duration_ms(relative[1]) if relative[1] else 0)
        if value >= TIMESTAMP_MS_MIN:
            return value
    if _INTEGER.fullmatch(text):
        value = int(text)
        if TIMESTAMP_MS_MIN <= value <= TIMESTAMP_MS_MAX:
            return check_epoch_ms(value)
    if (timestamp_ms := parse_timestamp_ms(text)) is not None:
        return timestamp_ms
    try:
        # An unescaped + in a URL arrives as a space.
        parsed = datetime.fromisoformat(text.replace(" ", "+") if "T" in text else text)
    except ValueError as error:
        ago = _AGO.fullmatch(text.strip())
        hint = f" Did you mean now-{ago[1]}{ago[2]}?" if ago else ""
        raise InvalidTimeError(
            f"{text!r} is not a valid time. Use RFC 3339, epoch milliseconds or a relative time such as now-15m.{hint}"
        ) from error
    return to_epoch_ms(parsed)


def parse_deletion_bound_ms(text: str, now_ms: int) -> int:
    """Parse a bound of a range that is deleted, where a misreading cannot be undone. Raises InvalidTimeError.

    A number such as 20260109 would be a time in 1970, and nanoseconds one in the far future. A part of a millisecond is
    rounded up, so the range has the timestamps that a comparison with the exact bounds selects.
    """
    time_ms = parse_time_ms(text, now_ms)
    if _INTEGER.fullmatch(text):
        is_clear = time_ms == 0 or time_ms in _PLAUSIBLE_MS_RANGE
    else:
        is_clear = text.startswith("now") or _USUAL_TIME.fullmatch(text) is not None
    if not is_clear:
        raise InvalidTimeError(
            f"{text!r} could be misread. Write a date such as 2026-01-09, a timestamp such as"
            " 2026-01-09T08:00:00+01:00, or epoch milliseconds with 13 digits."
        )
    has_part = not text.startswith("now") and _PART_OF_MILLISECOND.search(text) is not None
    return time_ms + 1 if has_part else time_ms


def check_epoch_ms(value: int) -> int:
    """Return an epoch timestamp in milliseconds unchanged. Raises InvalidTimeError if it looks like seconds."""
    if value in EPOCH_SECONDS_RANGE:
        raise InvalidTimeError(
            f"{value} looks like seconds. In milliseconds it is {value * 1000}. For a time in 1970, give a date."
        )
    return value


def to_epoch_ms(value: datetime) -> int:
    """Convert a datetime to epoch milliseconds. A naive datetime is taken as UTC."""
    if value.tzinfo is None:
        value = value.replace(tzinfo=UTC)
    truncated = value.replace(microsecond=0)
    return int(truncated.timestamp()) * 1000 + value.microsecond // 1000


def parse_positive_duration_ms(text: str) -> int:
    """Parse a duration of at least 1 ms, such as 250ms, 1.5s or 1h, into milliseconds. Raises InvalidTimeError."""
    value = parse_duration_ms(text)
    if not 0 < value <= TIMESTAMP_MS_MAX:
        raise InvalidTimeError(f"{text!r} is not a duration between 1ms and {TIMESTAMP_MS_MAX}ms")
    return value
