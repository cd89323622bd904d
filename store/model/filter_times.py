"""The times in filters, which have the forms of `time_arguments`, except that a number is in its column's unit."""

import math
from collections.abc import Sequence

from ..errors import InvalidQueryError, InvalidTimeError
from .fields import TimeUnit
from .queries import AnyOf, Filter
from .schema import Schema
from .time_arguments import INTEGER, parse_time_ns
from .time_numbers import check_typed_number


def parse_filter_time(name: str, text: str, unit: TimeUnit) -> int:
    """Convert a text that is compared with a time column to the column's unit. Raises InvalidQueryError."""
    if text.startswith("now"):
        advice = " For a relative time such as now-1h, use `from` and `to`." if name == "_ts" else ""
        raise InvalidQueryError(
            f"Cannot compare {name}, which is a time, with {text!r}. Use an ISO 8601 time such as"
            f" '2026-01-05T10:00:00Z', or a number of {unit.name} since 1970.{advice}"
        )
    try:
        if INTEGER.fullmatch(text):
            check_typed_number(text, is_in_ms=unit is TimeUnit.ms)
            return int(text)
        return parse_time_ns(text) * unit.per_second // TimeUnit.ns.per_second
    except InvalidTimeError as error:
        raise InvalidQueryError(
            f"Cannot compare {name}, which is a time, with {text!r}. {error} In a filter, put the time in quotes."
        ) from error


def check_time_numbers(filters: Sequence[Filter], schema: Schema | None) -> None:
    """Raise InvalidQueryError if a filter that a user has typed compares a time with a number that could be misread.

    This is not part of compiling a filter, because the nodes also compute conditions, which may have any number.
    """
    for condition in filters:
        if isinstance(condition, AnyOf):
            for alternative in condition.alternatives:
                check_time_numbers(alternative, schema)
            continue
        unit = _find_time_unit(condition.attribute, schema)
        if unit is None:
            continue
        constants = condition.value if isinstance(condition.value, tuple) else (condition.value,)
        for constant in constants:
            if isinstance(constant, int | float) and math.isfinite(constant):
                parse_filter_time(condition.attribute, str(int(constant)), unit)


def _find_time_unit(name: str, schema: Schema | None) -> TimeUnit | None:
    if name == "_ts":
        return TimeUnit.ms
    if schema is None or name not in schema.attributes:
        return None
    return schema.attributes[name].time_unit
