"""The rules for time windows: which expressions of `_ts` are constant within windows that the store has."""

import re
from collections.abc import Sequence
from datetime import tzinfo
from fractions import Fraction
from itertools import pairwise
from typing import Final

from store.model.events import TimeRange
from store.model.schema import AttributeType
from store.model.time_zones import DAY_MS, find_transitions, try_year
from store.model.weeks import MONDAY_MS, WEEK_MS

from ..syntax.constant_times import (
    cover_ranges,
    fold_days,
    fold_interval_us,
    fold_months,
    fold_signed_days,
    get_arguments,
    get_cast_type,
)
from ..syntax.expressions import (
    get_call_orders,
    get_function,
    get_integer,
    get_string,
    is_constant,
    is_plain_call,
    make_call,
)
from ..syntax.syntax_tree import Json, get_node, get_text
from ..syntax.time_macros import TO_INSTANT
from .plans import NotPushableError, Scope, TimeWindow, WindowWidth, find_column

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 3_600_000
YEARS_MAX: Final = 200
"""The maximum number of years for which a time zone's clock changes are checked."""
FACTOR_MAX: Final = 1 << 31
UNITS: Final = {
    "second": TimeWindow(WindowWidth(1_000), MONDAY_MS),
    "minute": TimeWindow(WindowWidth(MINUTE_MS), MONDAY_MS),
    "hour": TimeWindow(WindowWidth(HOUR_MS), MONDAY_MS),
    "day": TimeWindow(WindowWidth(DAY_MS), MONDAY_MS),
    "week": TimeWindow(WindowWidth(WEEK_MS), MONDAY_MS),
    "month": TimeWindow(WindowWidth(months=1), MONDAY_MS),
    "quarter": TimeWindow(WindowWidth(months=3), MONDAY_MS),
    "year": TimeWindow(WindowWidth(months=12), MONDAY_MS),
}
"""The calendar units in ascending order. Each consists of whole smaller ones, except that weeks divide nothing."""
DATE_PARTS: Final = UNITS | dict.fromkeys(("dow", "isodow", "doy", "dayofweek", "dayofyear"), UNITS["day"])
START_FUNCTIONS: Final = frozenset(("time_bucket", "date_trunc", "datetrunc"))
"""The functions that return the start of the window."""
_FACTOR: Final = re.compile(r"\d{1,10}(\.\d{1,5})?([eE]\+?\d{1,2})?", re.ASCII)
_EPOCH_UNITS_US: Final = {"epoch": 1_000_000, "epoch_ms": 1_000}


def find_window(expression: Json, scope: Scope) -> TimeWindow | None:
    """Return the windows within which an expression is constant, or None if it is not a known function of `_ts`."""
    function, arguments = _read_call(expression)
    if function == "time_bucket" and len(arguments) > 1 and _is_time(arguments[1], scope):
        return _read_time_bucket(arguments, scope)
    if (unit := _find_unit(expression, scope)) is not None:
        return unit._replace(is_local=not _is_precise(scope))
    return _find_computed_start(expression, scope) or _find_epoch_window(expression, scope)


def is_window_start(expression: Json, scope: Scope) -> bool:
    """Return whether an expression that `find_window` recognizes is the start of its window."""
    return get_function(expression) in START_FUNCTIONS or _find_computed_start(expression, scope) is not None


def _find_computed_start(expression: Json, scope: Scope) -> TimeWindow | None:
    """Recognize the ways in which dashboards compute the start of a window that `date_trunc` does not have."""
    if _is_precise(scope):
        return None
    function, arguments = _read_call(expression)
    window = None
    if function == "+" and len(arguments) == 2:
        window = _find_minutes(*arguments, scope=scope) or _find_shifted_week(*arguments, scope=scope)
    elif get_cast_type(expression) in {"TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE"}:
        day = get_node(expression, "child")
        window = _find_unit(day, scope) if get_cast_type(day) == "DATE" else None
    return None if window is None else window._replace(is_local=True)


def _find_minutes(hour: Json, minutes: Json, *, scope: Scope) -> TimeWindow | None:
    """Recognize Superset's `date_trunc('hour', _ts) + INTERVAL '5 minutes' * floor(extract(minute FROM _ts) / 5)`."""
    if get_function(hour) != "date_trunc" or _find_unit(hour, scope) != UNITS["hour"]:
        return None
    width, count = _read_operands(minutes, "*", 2)
    [quotient] = _read_operands(count, "floor", 1)
    minute, divisor = _read_operands(quotient, "/", 2)
    if get_function(minute) != "date_part" or _find_unit(minute, scope) != UNITS["minute"]:
        return None
    width_ms = (get_integer(divisor) or 0) * MINUTE_MS
    is_width = get_cast_type(width) == "INTERVAL" and fold_interval_us(width) == width_ms * 1_000
    if not is_width or not MINUTE_MS < width_ms < HOUR_MS or HOUR_MS % width_ms:
        return None
    return TimeWindow(WindowWidth(width_ms), MONDAY_MS)


def _find_shifted_week(week: Json, back: Json, *, scope: Scope) -> TimeWindow | None:
    """Recognize Metabase's week from Sunday: `date_trunc('week', _ts + INTERVAL '1 day') + INTERVAL '-1 day'`."""
    unit, shifted = _read_operands(week, "date_trunc", 2)
    time, forward = _read_operands(shifted, "+", 2)
    if (get_string(unit) or "").lower() != "week" or not _is_time(time, scope):
        return None
    days = fold_signed_days(forward)
    if days is None or abs(days) > 6 or fold_signed_days(back) != -days:
        return None
    return TimeWindow(WindowWidth(WEEK_MS), MONDAY_MS - days * DAY_MS)


def _read_operands(expression: Json, function: str, count: int) -> list[Json]:
    """Return the arguments of a call of this function, or as many empty nodes for any other expression."""
    name, arguments = _read_call(expression)
    return arguments if name == function and len(arguments) == count else [{} for _ in range(count)]


def _find_unit(expression: Json, scope: Scope) -> TimeWindow | None:
    function, arguments = _read_call(expression)
    if get_cast_type(expression) == "DATE" and _is_time(get_node(expression, "child"), scope):
        return UNITS["day"]
    if function in DATE_PARTS and len(arguments) == 1 and _is_time(arguments[0], scope):
        return DATE_PARTS[function] if function not in {"dow", "doy"} else None
    if len(arguments) < 2 or not _is_time(arguments[1], scope):
        return None
    units = UNITS if function in START_FUNCTIONS else DATE_PARTS if function in {"date_part", "datepart"} else {}
    return units.get((get_string(arguments[0]) or "").lower()) if len(arguments) == 2 else None


def identifies_window(expression: Json, scope: Scope) -> bool:
    """Return whether an expression has a different value in each of its windows."""
    function, arguments = _read_call(expression)
    if function == "to_timestamp" and len(arguments) == 1:
        return identifies_window(arguments[0], scope)
    if function == "*" and len(arguments) == 2 and _read_factor(arguments[1]):
        return identifies_window(arguments[0], scope)
    if function == "+" and len(arguments) == 2 and get_function(arguments[1]) == "to_milliseconds":
        return bool(fold_interval_us(arguments[1])) and identifies_window(arguments[0], scope)
    is_unique = is_window_start(expression, scope) or function in {"floor", "//"} or get_cast_type(expression) == "DATE"
    return is_unique and find_window(expression, scope) is not None


def find_common_window(windows: Sequence[TimeWindow]) -> TimeWindow:
    """Return windows that divide all of the given ones. Raises: NotPushableError."""
    if len(windows) == 1:
        return windows[0]
    units, kinds = [*UNITS.values()], {one.is_local for one in windows}
    windows = [UNITS["minute"] if divides_local_hours(one) else one._replace(is_local=False) for one in windows]
    if not all(one in units for one in windows):
        raise NotPushableError("GROUP BY has several time windows")
    smallest = min(windows, key=units.index)
    common = UNITS["day"] if smallest == UNITS["week"] else smallest
    return common._replace(is_local=kinds.pop() if len(kinds) == 1 else None)


def divides_local_hours(window: TimeWindow) -> bool:
    """Return whether windows of several minutes are counted from the full hours of the session's zone."""
    width_ms = window.width.ms if isinstance(window.width, WindowWidth) else None
    return bool(window.is_local) and width_ms is not None and MINUTE_MS < width_ms < HOUR_MS


def has_aligned_offsets(zone: tzinfo, width_ms: int, span: TimeRange) -> bool:
    """Return whether a zone's UTC offsets and clock changes around `span` are multiples of a width."""
    first, last = try_year(span.first_ms), try_year(span.end_ms)
    if first is None or last is None or last - first > YEARS_MAX:
        return False
    changes = (change for year in range(first, last + 1) for change in find_transitions(zone, year))
    return not any(at_ms % width_ms or offset_ms % width_ms for at_ms, offset_ms in changes)


def find_epoch_unit_us(expression: Json, scope: Scope) -> int | None:
    """Return the unit in which an expression such as `epoch(_ts)` counts the event time, or None for any other."""
    function, arguments = _read_call(expression)
    if function in {"date_part", "datepart"} and arguments and (get_string(arguments[0]) or "").lower() == "epoch":
        function, arguments = "epoch", arguments[1:]
    return _EPOCH_UNITS_US.get(function) if len(arguments) == 1 and _is_time(arguments[0], scope) else None


def has_same_windows(zone: tzinfo, width_ms: int | None, span: TimeRange) -> bool:
    """Return whether the store and DuckDB agree about a zone's hours, days, weeks or months around `span`.

    They disagree if a clock change occurs at midnight or crosses it. Also, a zone that crosses the date line skips a
    day, so DuckDB's weeks, which are counted from 2000, begin on another weekday.
    """
    if span.is_empty:
        return True
    changes = _find_clock_changes(zone, span)
    if changes is not None and width_ms == HOUR_MS:
        return not any((at_ms + one) % HOUR_MS for at_ms, *offsets_ms in changes for one in offsets_ms)
    if changes is None or any(
        len({(at_ms - 1 + before_ms) // DAY_MS, (at_ms + before_ms) // DAY_MS, (at_ms + after_ms) // DAY_MS}) > 1
        for at_ms, before_ms, after_ms in changes
    ):
        return False
    if width_ms != WEEK_MS:
        return True
    changes = _find_clock_changes(zone, cover_ranges(span, TimeRange(first_ms=MONDAY_MS, end_ms=MONDAY_MS)))
    return changes is not None and all(abs(after_ms - before_ms) < DAY_MS // 2 for _, before_ms, after_ms in changes)


def _read_call(expression: Json) -> tuple[str, list[Json]]:
    is_scalar = is_plain_call(expression) and not get_call_orders(expression)
    return (get_function(expression), get_arguments(expression)) if is_scalar else ("", [])


def _is_precise(scope: Scope) -> bool:
    return scope.clock is not None and scope.clock.kind is AttributeType.TIMESTAMP_NS


def _is_time(expression: Json, scope: Scope) -> bool:
    if get_function(expression) == TO_INSTANT and len(arguments := get_arguments(expression)) == 1:
        expression = arguments[0]
    if _is_precise(scope) and get_cast_type(expression) in {"TIMESTAMP", "TIMESTAMPTZ"}:  # `convert_times` adds these.
        expression = get_node(expression, "child")
    return (column := find_column(expression, scope)) is not None and column.stored == scope.time


def _read_time_bucket(arguments: Sequence[Json], scope: Scope) -> TimeWindow | None:
    width, _, *others = arguments
    if len(others) > 1 or not all(map(is_constant, (width, *others))):
        return None
    zone = (get_string(others[0]) or "") if others else ""
    window = TimeWindow(_fold_width(width, has_zone=bool(zone)) or width, MONDAY_MS, zone)
    if zone or not others:
        return window
    if _is_precise(scope) and get_cast_type(others[0]).startswith(("TIMESTAMP", "DATE")):
        return window._replace(origin=make_call(TO_INSTANT, others[0]))
    return window._replace(origin=others[0]) if get_cast_type(others[0]) else None


def _fold_width(interval: Json, *, has_zone: bool) -> WindowWidth | None:
    """Evaluate a literal window width, or return None if only DuckDB can.

    In a time zone the store has only calendar windows, whereas DuckDB treats 24 hours as a fixed length.
    """
    if (months := fold_months(interval)) is not None:
        return WindowWidth(months=months)
    us = fold_days(interval) if has_zone else fold_interval_us(interval)
    return None if us is None or us % 1_000 else WindowWidth(us // 1_000)


def _find_epoch_window(expression: Json, scope: Scope) -> TimeWindow | None:
    """Recognize `floor(epoch(_ts) / n)`, the same with `epoch_ms`, and `epoch_ms(_ts) // n`."""
    function, arguments = _read_call(expression)
    truncates = function == "//"
    if function == "floor" and len(arguments) == 1:
        function, arguments = _read_call(arguments[0])
        if function != "/":
            return None
    elif not truncates:
        return None
    if len(arguments) != 2:
        return None
    unit_us, count = find_epoch_unit_us(arguments[0], scope), _read_factor(arguments[1])
    if unit_us is None or count is None or count * unit_us % 1_000:
        return None
    # `//` rounds only integers, and `epoch` is a double.
    if truncates and (unit_us != 1_000 or get_integer(arguments[1]) is None):
        return None
    return TimeWindow(WindowWidth(count * unit_us // 1_000), 0, truncates=truncates)


def _read_factor(expression: Json) -> Fraction | None:
    """Return a positive literal such as `60`, `0.5` or `2.592e+06`, if it is a whole number of eighths.

    Such a number of seconds is exact both in binary and in milliseconds. Dividing by 0.1 instead rounds some times into
    the neighbouring window.
    """
    literal = get_node(expression, "literal")
    if literal.get("kind") not in {"INTEGER", "NUMERIC"} or not _FACTOR.fullmatch(text := get_text(literal, "text")):
        return None
    return factor if 0 < (factor := Fraction(text)) < FACTOR_MAX and 8 % factor.denominator == 0 else None


def _find_clock_changes(zone: tzinfo, span: TimeRange) -> Sequence[tuple[int, int, int]] | None:
    """Return a zone's clock changes in the years of `span` as (time, UTC offset before, UTC offset after).

    Return None if the span covers too many years.
    """
    first, last = try_year(span.first_ms), try_year(span.end_ms)
    if first is None or last is None or last - first > YEARS_MAX:
        return None
    changes = [change for year in range(first, last + 1) for change in find_transitions(zone, year)]
    transitions = [(at_ms, before_ms, after_ms) for (_, before_ms), (at_ms, after_ms) in pairwise(changes)]
    return [one for one in transitions if one[1] != one[2]]
