"""The one parser of the times that users type, in commands, HTTP, filters, Python and the console.

    2026-01-08    2026-01-08 09:30    2026-01-08T09:30:00.250+01:00    1767830400000    ms:1000    now    now-15m

`timestamps` defines the dates, `durations` the part after `now-`, and `time_numbers` the numbers that are rejected. The
timestamps of records from Kafka clients are never parsed here.
"""

import re
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from ..errors import InvalidTimeError
from .durations import NUMBER_PATTERN, UNIT_PATTERN, parse_duration_ms
from .events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from .time_numbers import EPOCH_SECONDS_RANGE, EXACT_PREFIX, PLAUSIBLE_MS_RANGE, check_typed_number
from .timestamps import format_timestamp_ms, parse_timestamp

NS_PER_MS: Final = 1_000_000
_NS_PER_SECOND: Final = 1_000_000_000
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - the origin of wall-clock times
_SHOWN_CHARACTERS_MAX: Final = 60

INTEGER: Final = re.compile(r"-?\d{1,40}", re.ASCII)
_NOW: Final = re.compile(rf"now(?:-({NUMBER_PATTERN}(?:{UNIT_PATTERN})))?")
_WITHOUT_ZONE: Final = re.compile(r"(\d{4}-\d\d-\d\d)([Tt ][\d:.,]+)?")
# An unescaped + in a URL arrives as a space.
_OFFSET_WITHOUT_SIGN: Final = re.compile(r"(.{10}T[\d:.,]+) (\d[\d:]+)")
# Zones had offsets such as +00:53:28 before standard time, and Python writes them so.
_OFFSET_WITH_SECONDS: Final = re.compile(r"(.{16,}([+-])\d\d:\d\d):([0-5]\d)")

# Likely misspellings of now-1h, such as 1h, -1h and "now - 1 h".
_AGO: Final = re.compile(rf"(?:(?:now\s*)?-\s*)?({NUMBER_PATTERN})\s*({UNIT_PATTERN})")
_DATE_WITH_ZONE: Final = re.compile(r"(\d{4}-\d\d-\d\d)(Z|[+-]\d\d(?::?\d\d)?)")
_COMPACT_TIME: Final = re.compile(r"(\d{4})(\d\d)(\d\d)T(\d\d):?(\d\d):?(\d\d)(.*)")


def parse_time_ms(text: str, now_ms: int | None = None, zone: tzinfo | None = UTC) -> int:
    """Parse a time into epoch milliseconds, rounding down. See `parse_time_ns`."""
    return parse_time_ns(text, now_ms, zone) // NS_PER_MS


def parse_time_ns(text: str, now_ms: int | None = None, zone: tzinfo | None = UTC) -> int:
    """Parse a time into epoch nanoseconds. Raises InvalidTimeError.

    A relative time needs `now_ms`. `zone` applies to a time that names none, and None is the zone of this machine.
    """
    relative = _NOW.fullmatch(text)
    if relative is not None and now_ms is not None:
        time_ms = now_ms - parse_duration_ms(relative[1] or "0ms")
    elif INTEGER.fullmatch(text):
        check_typed_number(text)
        time_ms = int(text)
    elif INTEGER.fullmatch(text.removeprefix(EXACT_PREFIX)):
        time_ms = int(text.removeprefix(EXACT_PREFIX))
    else:
        time_ns = _parse_calendar_time_ns(add_utc_offset(text, zone))
        if time_ns is None:
            raise _make_invalid_error(text, may_be_relative=now_ms is not None)
        return time_ns

    if not TIMESTAMP_MS_MIN <= time_ms <= TIMESTAMP_MS_MAX:
        raise _make_invalid_error(text, may_be_relative=now_ms is not None)
    return time_ms * NS_PER_MS


def parse_deletion_bound_ms(text: str, now_ms: int, zone: tzinfo | None = UTC) -> int:
    """Parse a bound of a range that is deleted, where a misreading cannot be undone. Raises InvalidTimeError."""
    time_ms, rest_ns = divmod(parse_time_ns(text, now_ms, zone), NS_PER_MS)
    if rest_ns:
        raise InvalidTimeError(
            f"{text!r} is not a whole millisecond, and a deletion compares the timestamps of records, which are. Write"
            f" {format_timestamp_ms(time_ms)} or {format_timestamp_ms(time_ms + 1)}."
        )
    is_plausible = time_ms == 0 or time_ms in PLAUSIBLE_MS_RANGE
    if INTEGER.fullmatch(text) and not is_plausible:
        raise InvalidTimeError(
            f"{text!r} could be misread. Write a date such as 2026-01-09, or epoch milliseconds with 13 digits. If you"
            f" do mean this many milliseconds, write {EXACT_PREFIX}{time_ms}."
        )
    return time_ms


def format_time_ms(time_ms: int) -> str:
    """Format a computed time so that the parser accepts it, whatever its digits are."""
    return str(time_ms) if time_ms in PLAUSIBLE_MS_RANGE else f"{EXACT_PREFIX}{time_ms}"


def add_utc_offset(text: str, zone: tzinfo | None) -> str:
    """Add the offset of `zone`, or of this machine, to a time that has none. Return any other text unchanged.

    Raises InvalidTimeError for a time of day that a clock change repeats or skips. A date is always its first instant.
    """
    found = _WITHOUT_ZONE.fullmatch(text)
    wall_s = parse_timestamp(text, 1)
    if zone is UTC or found is None or wall_s is None:
        return text

    wall = _EPOCH + timedelta(seconds=wall_s)
    try:
        before = _format_utc_offset(wall, zone)
        after = _format_utc_offset(wall.replace(fold=1), zone)
    except OverflowError, ValueError:
        return text  # Python cannot convert the first and last day of its calendar, which stand for an open end.

    date, time_of_day = found.groups()
    if time_of_day is None:
        return f"{date}T00:00:00{before}"
    written = f"{date}T{time_of_day[1:]}"
    if before != after:
        raise InvalidTimeError(
            f"A clock change repeats or skips {text!r} in {zone or 'the local time zone'}. Write {written}{before} or"
            f" {written}{after}."
        )
    return written + before


def _format_utc_offset(wall: datetime, zone: tzinfo | None) -> str:
    offset_s = round((wall - _EPOCH).total_seconds() - wall.replace(tzinfo=zone).timestamp())
    minutes, seconds = divmod(abs(offset_s), 60)
    sign = "-" if offset_s < 0 else "+"
    text = f"{sign}{minutes // 60:02}:{minutes % 60:02}"
    return f"{text}:{seconds:02}" if seconds else text


def _parse_calendar_time_ns(text: str) -> int | None:
    unsigned = _OFFSET_WITHOUT_SIGN.fullmatch(text)
    if unsigned is not None:
        text = f"{unsigned[1]}+{unsigned[2]}"

    offset_s = 0
    with_seconds = _OFFSET_WITH_SECONDS.fullmatch(text)
    if with_seconds is not None:
        text, sign, seconds = with_seconds.groups()
        offset_s = int(sign + seconds)

    time_ns = parse_timestamp(text, _NS_PER_SECOND)
    return None if time_ns is None else time_ns - offset_s * _NS_PER_SECOND


def _make_invalid_error(text: str, *, may_be_relative: bool) -> InvalidTimeError:
    message = f"{text[:_SHOWN_CHARACTERS_MAX]!r} is not a valid time. Use a date such as 2026-01-05, RFC 3339"
    if may_be_relative:
        message += ", epoch milliseconds or a relative time such as now-15m."
    else:
        message += " or epoch milliseconds."

    ago = _AGO.fullmatch(text.strip())
    if ago is not None and may_be_relative:
        message += f" Did you mean now-{ago[1]}{ago[2]}?"
    for pattern, template in ((_DATE_WITH_ZONE, r"\1T00:00\2"), (_COMPACT_TIME, r"\1-\2-\3T\4:\5:\6\7")):
        found = pattern.fullmatch(text)
        if found is not None and _parse_calendar_time_ns(found.expand(template)) is not None:
            message += f" Did you mean {found.expand(template)}?"
    return InvalidTimeError(message)


def check_epoch_ms(value: int) -> int:
    """Return the integer timestamp of a record unchanged. Raises InvalidTimeError if it looks like seconds.

    Programs compute these, so a record is never rejected because its timestamp happens to spell a date.
    """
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
