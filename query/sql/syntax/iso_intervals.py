"""ISO 8601 intervals such as 'P1DT2H' and 'P0001-02-03T04:05:06', with PostgreSQL's meaning. Pure.

A fraction of a year is rounded to months. Any other fraction moves to the smaller fields, with 30 days in a month and
24 hours in a day.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

_NUMBER: Final = r"-?(?:[0-9]{1,18}(?:\.[0-9]*)?|\.[0-9]+)"
_QUANTITY: Final = re.compile(f"({_NUMBER})([A-Z])")
_DAYS_PER_UNIT: Final = {"M": 30, "W": 7, "D": 1}
_US_PER_UNIT: Final = {"H": 3_600_000_000, "M": 60_000_000, "S": 1_000_000}
_DAY_US: Final = 86_400_000_000


class IntervalFields(NamedTuple):
    months: int
    days: int
    us: int

    def spell(self) -> str:
        """Return a text that DuckDB accepts. It omits the fields that are zero, so that the node can often fold it."""
        seconds, fraction_us = divmod(self.us, _US_PER_UNIT["S"])
        clock = (self.us, "microseconds") if fraction_us else (seconds, "seconds")
        quantities = ((self.months, "months"), (self.days, "days"), clock)
        return " ".join(f"{count} {unit}" for count, unit in quantities if count) or "0 seconds"


def parse_iso_interval(text: str) -> IntervalFields | None:
    """Return None for any other text. As in PostgreSQL, that includes lower case and surrounding spaces."""
    if not text.startswith("P") or text == "P":
        return None
    date_text, _, time_text = text[1:].partition("T")
    date_quantities = _split(date_text, units="YMWD", separator="-", compact="([0-9]{4})([0-9]{2})([0-9]{2})")
    time_quantities = _split(time_text, units="HMS", separator=":", compact="([0-9]{2})([0-9]{2})([0-9]{2})")
    if date_quantities is None or time_quantities is None:
        return None

    months = days = us = 0
    for number, unit in date_quantities:
        whole, fraction = _split_number(number)
        if unit == "Y":
            months += whole * 12 + round(fraction * 12)
            continue
        if unit == "M":
            months += whole
        else:
            days += whole * _DAYS_PER_UNIT[unit]
        spilled_days = fraction * _DAYS_PER_UNIT[unit]
        days += int(spilled_days)
        us += _round_half_to_zero((spilled_days - int(spilled_days)) * _DAY_US)
    for number, unit in time_quantities:
        whole, fraction = _split_number(number)
        us += whole * _US_PER_UNIT[unit] + _round_half_to_zero(fraction * _US_PER_UNIT[unit])
    return IntervalFields(months, days, us)


def _split(text: str, *, units: str, separator: str, compact: str) -> Sequence[tuple[str, str]] | None:
    """Return the numbers and the units of the part before or after the `T`, or None if it is invalid."""
    if re.fullmatch(f"(?:{_NUMBER}[{units}])*", text):
        return _QUANTITY.findall(text)
    separated = f"({_NUMBER})(?:{separator}({_NUMBER})(?:{separator}({_NUMBER}))?)?"
    found = re.fullmatch(compact, text) or re.fullmatch(separated, text)
    is_compact_with_fraction = re.match(rf"-?{compact}(\.|$)", text) and not re.fullmatch(compact, text)
    if found is None or is_compact_with_fraction:
        return None
    return [*zip(found.groups("0"), units.replace("W", ""), strict=True)]


def _split_number(text: str) -> tuple[int, float]:
    number = float(text)
    return int(number), number - int(number)


def _round_half_to_zero(number: float) -> int:
    whole = int(number)
    return whole + (number - whole > 0.5) - (number - whole < -0.5)
