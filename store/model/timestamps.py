"""Parser that converts ISO 8601-style timestamps to milliseconds, or a finer unit, since the epoch.

    2026-01-05T09:30:00Z    2026-01-05 09:30    2026-01-05T09:30:00,123+0100    2026-01-05

The time of day and the zone are optional, and the default zone is UTC. `store/native/timestamps.h` accepts the same
forms.
"""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

_TIMESTAMP: Final = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)"
    r"(?:[Tt ](\d\d):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?"
    r"(?: ?(?:[Zz]|UTC|([+-])(\d\d)(?::?(\d\d))?))?)?",
    re.ASCII,
)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND: Final = timedelta(seconds=1)
_NANOSECOND_DIGITS: Final = 9


class NanosecondTime(datetime):
    """A datetime with the digits below its microseconds, which have the same name as in `pandas.Timestamp`."""

    nanosecond: int = 0

    @staticmethod
    def of(time: datetime, nanosecond: int) -> "NanosecondTime":
        precise = NanosecondTime.combine(time.date(), time.timetz())
        precise.nanosecond = nanosecond
        return precise


def format_nanoseconds(value: object) -> str | None:
    """Format a datetime that has digits below its microseconds as text in UTC. Return None for any other value."""
    # pandas.NaT is a datetime whose nanosecond is NaN.
    if not isinstance(value, datetime) or not 0 < (nanosecond := getattr(value, "nanosecond", 0)) < 1_000:
        return None
    in_utc = datetime.combine(value.date(), value.time()) - (value.utcoffset() or timedelta())
    return f"{in_utc.isoformat(timespec='microseconds')}{nanosecond:03}Z"


def format_timestamp_ms(time_ms: int) -> str:
    """Format a time as RFC 3339 in UTC, or as a number if it is outside the years 1 to 9999."""
    try:
        time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    except OverflowError:
        return str(time_ms)
    return time.isoformat(timespec="milliseconds").removesuffix("+00:00").removesuffix(".000") + "Z"


def parse_timestamp_ms(text: str) -> int | None:
    """Parse a timestamp to epoch milliseconds, rounding down. Return None if the text is not a valid timestamp."""
    return parse_timestamp(text, 1000)


def parse_timestamp(text: str, per_second: int) -> int | None:
    """Parse a timestamp to units since the epoch, rounding down. The result may exceed int64 for nanoseconds."""
    if (found := _TIMESTAMP.fullmatch(text)) is None:
        return None
    *fields, fraction, sign, zone_hour, zone_minute = found.groups()
    offset_minutes = int(zone_hour or 0) * 60 + int(zone_minute or 0)
    if int(zone_hour or 0) > 23 or int(zone_minute or 0) > 59:
        return None
    try:
        year, month, day, hour, minute, second = (int(part or 0) for part in fields)
        parsed = datetime(year, month, day, hour, minute, second, tzinfo=UTC)
    except ValueError:
        return None
    seconds = (parsed - _EPOCH) // _SECOND - (-offset_minutes if sign == "-" else offset_minutes) * 60
    nanoseconds = int((fraction or "")[:_NANOSECOND_DIGITS].ljust(_NANOSECOND_DIGITS, "0"))
    return seconds * per_second + nanoseconds * per_second // 10**_NANOSECOND_DIGITS
