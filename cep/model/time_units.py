"""The units of times and durations, as part of the inferred type of a column.

A unit is given as the number of its steps in a millisecond. A timestamp's type states it. A number that is computed
from times, such as their mean or difference, has the type `double#1000` if it counts microseconds.
"""

from typing import Final

NANOSECONDS: Final = 1_000_000
SECONDS: Final = "timestamp(s)"
"""The type of a time that is not converted from seconds, in an app that is not strict. It has no unit."""
_SEPARATOR: Final = "#"
_TIMESTAMP_UNITS: Final = {"timestamp": 1, "timestamp(ms)": 1, "timestamp(us)": 1_000, "timestamp(ns)": NANOSECONDS}


def get_unit(kind: str | None) -> int | None:
    """Return the unit of a type, or None unless it is a time or a duration."""
    base, _, unit = (kind or "").partition(_SEPARATOR)
    return int(unit) if unit else _TIMESTAMP_UNITS.get(base.partition(" ")[0])


def is_seconds(kind: str | None) -> bool:
    return (kind or "").startswith(SECONDS)


def is_number(kind: str | None) -> bool:
    return (kind or "").partition(" ")[0] in {"long", "double"}


def guess_unit(value: object) -> int | None:
    """Return the unit in which an integer is a time between 2001 and 2065, or None. Seconds count as the unit 0."""
    if type(value) is not int:
        return None
    return next((steps // 1_000 for steps in (1, 10**3, 10**6, 10**9) if 10**9 <= value // steps < 3 * 10**9), None)


def make_double_type(unit: int | None) -> str:
    return "double" if unit is None else f"double{_SEPARATOR}{unit}"


def strip_unit(kind: str) -> str:
    """Return a type as a schema declares it."""
    return kind.partition(_SEPARATOR)[0]
