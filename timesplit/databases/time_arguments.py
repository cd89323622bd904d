"""Converts time and duration arguments: datetimes, timedeltas, numbers, text, and the types of numpy and pandas.

Queries need them as parameters of the HTTP API, and records as epoch milliseconds. A Python datetime must have a time
zone, because `datetime.now()` is local time, whereas text, dates and tables without a zone are UTC.
"""

import math
import operator
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import TypeVar, cast

import numpy as np

from gateway.http.parameters import parse_time_ms
from gateway.http.problems import HttpError
from store.errors import InvalidTimeError
from store.model.durations import parse_duration_ms
from store.model.events import TIMESTAMP_MS_MAX
from store.model.time_arguments import check_epoch_ms
from store.model.timestamps import format_timestamp_ms

from ..errors import InvalidArgumentError

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)
EXPECTED = "milliseconds since the epoch, a datetime with a time zone, or RFC 3339 text"

T = TypeVar("T")
TimeArgument = int | str | datetime | date | timedelta
DurationArgument = int | str | timedelta
# The Python names of HTTP parameters, which differ because `from` is a keyword.
_PYTHON_NAMES = {"from": "start", "to": "end"}


def format_time_argument(name: str, value: TimeArgument) -> str:
    """Format a time as a query parameter. A timedelta means that long ago. Raises InvalidArgumentError."""
    if isinstance(value, timedelta):
        return f"now-{_ago_ms(name, value)}ms"
    if isinstance(value, str):
        return value
    found = _to_epoch_ms(name, value)
    # Dates are sent as text, because a small number could be mistaken for epoch seconds.
    return (EPOCH + found * MILLISECOND).isoformat() if isinstance(value, date | np.datetime64) else str(found)


def format_deletion_bound(name: str, value: TimeArgument) -> str:
    """Format a time like `format_time_argument`, but raise InvalidArgumentError for a part of a millisecond."""
    text = format_time_argument(name, value)
    if isinstance(value, datetime):
        has_part = bool(value.microsecond % 1_000 or getattr(value, "nanosecond", 0))  # pandas has nanoseconds.
    else:
        has_part = isinstance(value, np.datetime64) and value != np.datetime64(_to_epoch_ms(name, value), "ms")
    if has_part:
        time_ms = _to_epoch_ms(name, value)
        raise InvalidArgumentError(
            f"{name}: {value} is not a whole millisecond, and a deletion compares the timestamps of records, which are."
            f' Round it, or pass "{format_timestamp_ms(time_ms)}" or "{format_timestamp_ms(time_ms + 1)}".'
        )
    return text


def format_origin(origin: TimeArgument) -> str:
    """Format the origin of windows as a query parameter.

    A timedelta is an offset: 6 hours makes days start at 06:00.
    """
    if isinstance(origin, timedelta):
        origin = EPOCH + to_whole_ms("origin", origin) * MILLISECOND
    return format_time_argument("origin", origin)


def format_duration_argument(name: str, duration: DurationArgument) -> str:
    if isinstance(duration, str):
        return duration
    return f"{to_whole_ms(name, duration) if isinstance(duration, timedelta) else duration}ms"


def parse_duration_argument_ms(name: str, duration: DurationArgument) -> int:
    """Convert a duration to milliseconds. Raises InvalidArgumentError."""
    try:
        return parse_duration_ms(format_duration_argument(name, duration))
    except InvalidTimeError as error:
        raise InvalidArgumentError(f"{name}: {error}.") from error


def _ago_ms(name: str, duration: timedelta) -> int:
    if duration < timedelta(0):
        raise InvalidArgumentError(f"{name}: A timedelta means that long ago, so it cannot be negative.")
    return to_whole_ms(name, duration)


def to_whole_ms(name: str, duration: timedelta) -> int:
    """Convert a timedelta to milliseconds. Raises InvalidArgumentError if it has a fraction of a millisecond."""
    if duration % MILLISECOND:
        raise InvalidArgumentError(f"{name}: {duration} is not a whole number of milliseconds.")
    return duration // MILLISECOND


def parse_record_time_ms(value: object, now_ms: int) -> int:
    """Convert a record's timestamp to epoch milliseconds. Raises InvalidArgumentError if invalid or out of range."""
    if isinstance(value, str):
        found = parse_arguments(lambda: parse_time_ms(value, "timestamp", now_ms))
    elif isinstance(value, timedelta):
        found = now_ms - _ago_ms("timestamp", value)
    else:
        found = value if type(value) is int else _to_epoch_ms("timestamp", value)
        if not isinstance(value, date | np.datetime64):
            try:
                check_epoch_ms(found)
            except InvalidTimeError as error:
                raise InvalidArgumentError(f"The timestamp {error}") from error
    if not 0 <= found <= TIMESTAMP_MS_MAX:
        raise InvalidArgumentError(f"The timestamp {found} is not between 0 and {TIMESTAMP_MS_MAX}.")
    return found


def parse_arguments(parse: Callable[[], T]) -> T:
    """Call a parameter parser of the HTTP API, and raise its errors as InvalidArgumentError with the Python names."""
    try:
        return parse()
    except HttpError as error:
        # Only a parameter name before the colon is replaced, because "from" and "to" also occur as ordinary words.
        name, colon, rest = error.detail.partition(":")
        raise InvalidArgumentError(f"{_PYTHON_NAMES.get(name, name)}{colon}{rest}") from error


def try_to_int(value: object) -> int | None:
    """Convert a number of any library to int, or return None if it is not a whole number.

    Floats are accepted because pandas stores 3 as 3.0 in a column that has a missing value.
    """
    if isinstance(value, bool | np.bool_):
        return None
    if isinstance(value, float | np.floating | Decimal):
        number = cast("float", value)
        return int(number) if math.isfinite(number) and number == int(number) else None
    try:
        return operator.index(cast("int", value))
    except TypeError:
        return None


def _to_epoch_ms(name: str, value: object) -> int:
    """Convert a datetime, date or whole number to epoch milliseconds. Raises InvalidArgumentError for anything else."""
    if isinstance(value, datetime):
        if value.tzinfo is None:
            raise InvalidArgumentError(
                f"{name}: {value} has no time zone. Use .replace(tzinfo=UTC) for UTC, or .astimezone() for local time."
            )
        return (value - EPOCH) // MILLISECOND
    if isinstance(value, date):
        return (datetime(value.year, value.month, value.day, tzinfo=UTC) - EPOCH) // MILLISECOND
    if isinstance(value, np.datetime64):
        time = cast("np.datetime64[int]", value)
        if np.isnat(time):
            raise InvalidArgumentError(f"{name}: NaT is not a valid time. Expected {EXPECTED}.")
        value = time.astype("datetime64[ms]").astype(np.int64)
    if (integer := try_to_int(value)) is None:
        raise InvalidArgumentError(f"{name}: {value!r} is not a valid time. Expected {EXPECTED}.")
    return integer
