"""Constant folding of timestamp and interval expressions, with the results that DuckDB gives in the session's zone.

This needs no round trip to the SQL worker. The functions return None for any expression that only DuckDB can evaluate.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Final

from store.model.events import ALL_TIME, TimeRange

from ...number_texts import NUMBER
from .iso_intervals import parse_iso_interval
from .local_clocks import CLOCK_UNITS, add_months, truncate_clock
from .relative_times import NOW, RelativeTime, parse_relative_time
from .syntax_tree import Json, get_node, get_nodes, get_text
from .time_macros import TO_INSTANT

UNITS_US: Final = {
    "to_microseconds": 1,
    "to_milliseconds": 1_000,
    "to_seconds": 1_000_000,
    "to_minutes": 60_000_000,
    "to_hours": 3_600_000_000,
    "to_days": 86_400_000_000,
    "to_weeks": 604_800_000_000,
}
UNITS_MONTHS: Final = {"to_months": 1, "to_quarters": 3, "to_years": 12}
INTERVAL_US_MAX: Final = 1 << 53
COMPARED_YEARS: Final = range(1840, 2100)
"""The years for which the node compares a session's time zone with DuckDB's. Others count as the nearest of these."""
TIMESTAMP_PATTERN: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?(?:Z| ?[+-]\d\d(?::?\d\d)?)?)?", re.ASCII
)
OFFSET_REPAIRS: Final = {
    "^( *[0-9]+-[0-9]+-[0-9]+[ T][0-9:.]+) +([+-][0-9][0-9:]* *)$": "",
    "^( *[0-9]+-[0-9]+-[0-9]+[ T][0-9:.]+[+-])([0-9](?:[0-5][0-9]|(?::[0-5][0-9])*) *)$": "0",
}
"""Patterns for a UTC offset after a space, and for one with a one-digit hour, with the text that joins their groups."""
_COMPILED_REPAIRS: Final = {pattern: re.compile(pattern) for pattern in OFFSET_REPAIRS}
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_LOCAL: Final = re.compile(r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?Z?)?)?", re.ASCII)
_INTERVAL: Final = re.compile(r"(?P<count>-?\d{1,9})(?:\.(?P<fraction>\d{1,3}))? ?(?P<unit>[a-z]+)", re.ASCII)
_SHORT_UNITS: Final = {"ms": "millisecond", "s": "second", "m": "minute", "h": "hour", "d": "day", "w": "week"}
"""The units in which Grafana writes `$__interval`."""
_ABBREVIATED_UNITS: Final = {"sec": "second", "min": "minute", "hr": "hour"}
_UNITS_DAYS_US: Final = {name: UNITS_US[name] for name in ("to_days", "to_weeks")}
TEXT_SHAPE: Final = "text_shape"
"""The field of a cast that stands for `to_timestamp`. It has `mask_digits` of the texts for which the two agree."""
_INTEGER: Final = re.compile(r"-?\d{1,18}", re.ASCII)
_INTEGER_TYPES: Final = frozenset(("SMALLINT", "INTEGER", "BIGINT", "INT2", "INT4", "INT8"))
_FROM_EPOCH_US: Final = {"to_timestamp": 1_000_000, "epoch_ms": 1_000}
_LITERAL_PATTERNS: Final = {
    "DATE": _DATE,
    "TIMESTAMP": _LOCAL,
    "TIMESTAMPTZ": TIMESTAMP_PATTERN,
    "TIMESTAMP WITH TIME ZONE": TIMESTAMP_PATTERN,
}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_HALF_MICROSECOND_NS: Final = 500
_MICROSECOND: Final = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True)
class StatementInputs:
    """The external inputs of a statement. `now_us` is None if the value of `now()` is not known yet.

    If the syntax tree is that of a similar statement, `literals` has this statement's literals by their positions.
    """

    now_us: int | None
    parameters: Mapping[str, object] = field(default_factory=dict[str, object])
    literals: Mapping[int, str] = field(default_factory=dict[int, str])
    zone: tzinfo = UTC
    untyped: frozenset[str] = frozenset()
    """The parameters whose types the client has left to the node."""
    disputed_years: frozenset[int] = frozenset()
    """The years in which DuckDB's database has other rules for `zone`. Their local times are not folded."""
    is_postgresql: bool = False
    """Whether 'today' is a time and 'P1D' an interval. Time ranges are folded before the translation replaces them."""

    def read_literal(self, constant: Json) -> tuple[str, str]:
        """Return the kind and the text of a literal, or empty strings for any other expression."""
        literal, location = get_node(constant, "literal"), constant.get("query_location")
        text = self.literals.get(location) if literal and isinstance(location, int) else None
        return get_text(literal, "kind"), get_text(literal, "text") if text is None else text


NO_INPUTS: Final = StatementInputs(None)


def fold_timestamp_us(expression: Json, inputs: StatementInputs, local: tzinfo | None = None) -> int | None:
    """Evaluate a constant timestamp expression to microseconds since the epoch, or return None if unsupported.

    A result without a time zone is in the zone `local`, by default the session's.
    """
    local = local or inputs.zone
    match expression.get("class"):
        case "CONSTANT":
            return _fold_text_us(read_text(expression, inputs), inputs, local)
        case "PARAMETER":
            value = inputs.parameters.get(get_text(expression, "identifier"))
            if isinstance(value, datetime):
                # Like a literal with that many digits, it is left to the passes, which may round it up.
                return (
                    None
                    if getattr(value, "nanosecond", 0) >= _HALF_MICROSECOND_NS
                    else _to_epoch_us(value, local, inputs)
                )
            if type(value) is date:
                return _parse_text_us(str(value), _DATE, local, inputs)
            return _fold_text_us(read_text(expression, inputs), inputs, local)
        case "CAST":
            return _fold_cast_us(expression, inputs, local)
        case _:
            return _fold_function_us(expression, inputs, local)


def fold_interval_us(expression: Json, inputs: StatementInputs = NO_INPUTS) -> int | None:
    """Evaluate a fixed-length interval such as `INTERVAL 5 MINUTES` to microseconds, or return None.

    Intervals of months give None, because months have no fixed length. Negative intervals give None too.
    """
    us = _fold_interval(expression, UNITS_US, inputs)
    return us if us is not None and 0 <= us < INTERVAL_US_MAX else None


def fold_days(expression: Json, inputs: StatementInputs = NO_INPUTS) -> int | None:
    """Evaluate an interval that is written in days or weeks to microseconds, or return None."""
    us = _fold_interval(expression, _UNITS_DAYS_US, inputs)
    return us if us is not None and 0 <= us < INTERVAL_US_MAX else None


def fold_signed_days(expression: Json) -> int | None:
    """Evaluate a literal such as `INTERVAL '-1 day'` to a number of days, or return None."""
    return _fold_interval(expression, {"to_days": 1}, NO_INPUTS) if expression.get("class") != "CONSTANT" else None


def fold_months(expression: Json) -> int | None:
    """Evaluate an interval of months, quarters or years to a number of months, or return None."""
    months = _fold_interval(expression, UNITS_MONTHS, NO_INPUTS)
    return months if months is not None and months >= 0 else None


def fold_local_date(instant_us: int, inputs: StatementInputs) -> date | None:
    """Return the date of a time in the session's zone, or None if DuckDB may have another."""
    clock = _to_clock(instant_us, inputs.zone, inputs)
    return None if clock is None else clock.date()


def mask_digits(text: str) -> str:
    return re.sub(r"\d", "0", text)


def _spell_time(expression: Json, inputs: StatementInputs) -> str | None:
    """Return text as it is, and the text of a parameter that is a date, a local time or a number of days."""
    value = inputs.parameters.get(get_text(expression, "identifier"))
    if isinstance(value, timedelta) and value == timedelta(value.days):
        return f"{value.days} days"
    is_local = type(value) in {date, datetime} and getattr(value, "tzinfo", None) is None
    return str(value) if is_local else read_text(expression, inputs)


def _fold_interval(expression: Json, units: Mapping[str, int], inputs: StatementInputs) -> int | None:
    if get_cast_type(expression) == "INTERVAL" or expression.get("class") == "CONSTANT":
        text = _spell_time(get_node(expression, "child") or expression, inputs) or ""
        iso_interval = parse_iso_interval(text) if inputs.is_postgresql else None
        return _parse_interval(text if iso_interval is None else iso_interval.spell(), units)
    unit, arguments = units.get(get_text(expression, "function_name")), get_arguments(expression)
    if unit is None or len(arguments) != 1:
        return None
    _, text = inputs.read_literal(_strip_casts(arguments[0]))
    return int(text) * unit if text.isascii() and text.isdigit() and len(text) < 20 else None


def _parse_interval(text: str, units: Mapping[str, int]) -> int | None:
    """Parse a number with one unit, such as `-30 day` or `60.000s`. Only seconds may have a fraction."""
    found = _INTERVAL.fullmatch(text.lower())
    if found is None:
        return None
    name = _SHORT_UNITS.get(found["unit"]) or found["unit"].removesuffix("s")
    name = _ABBREVIATED_UNITS.get(name, name)
    unit = units.get(f"to_{name}s")
    if unit is None:
        return None
    if found["fraction"] is None:
        return int(found["count"]) * unit
    if name != "second":
        return None
    milliseconds = int(found["count"] + found["fraction"].ljust(3, "0"))
    return milliseconds * 1_000


def get_cast_type(expression: Json) -> str:
    """Return the upper-case type of a cast. It is empty for TRY_CAST, a type with a precision, or anything else."""
    kind = get_node(expression, "type_expr")
    is_plain = expression.get("class") == "CAST" and "try_cast" not in expression and "children" not in kind
    return get_text(kind, "type_name").upper() if is_plain else ""


def get_arguments(expression: Json) -> list[Json]:
    return [get_node(argument, "expression") for argument in get_nodes(expression, "arguments")]


def _strip_casts(value: Json) -> Json:
    """Remove the casts and the `trunc` call that DuckDB's parser puts around the number in an interval."""
    while True:
        arguments = get_arguments(value)
        if get_cast_type(value) in {"DOUBLE", "BIGINT", "INTEGER"}:
            value = get_node(value, "child")
        elif get_text(value, "function_name") == "trunc" and len(arguments) == 1:
            value = arguments[0]
        else:
            return value


def _fold_text_us(text: str | None, inputs: StatementInputs, local: tzinfo) -> int | None:
    relative = _read_relative_time(text, inputs)
    if relative is None:
        return _parse_text_us(text, TIMESTAMP_PATTERN, local, inputs)
    if relative == NOW:
        return inputs.now_us
    clock = _fold_relative_clock(relative, inputs)
    return None if clock is None else _to_epoch_us(clock, local, inputs)


def _read_relative_time(text: str | None, inputs: StatementInputs) -> RelativeTime | None:
    return parse_relative_time(text) if text and inputs.is_postgresql else None


def _fold_relative_clock(relative: RelativeTime, inputs: StatementInputs) -> datetime | None:
    now = _to_clock(inputs.now_us, inputs.zone, inputs)
    return None if now is None else relative.resolve(now)


def _fold_cast_us(cast: Json, inputs: StatementInputs, local: tzinfo) -> int | None:
    pattern, child = _LITERAL_PATTERNS.get(get_cast_type(cast)), get_node(cast, "child")
    if pattern is None:
        return None
    if TEXT_SHAPE in cast and mask_digits(read_text(child, inputs) or "") != cast[TEXT_SHAPE]:
        return None
    if pattern is TIMESTAMP_PATTERN:
        return fold_timestamp_us(child, inputs)
    text = _spell_time(child, inputs)
    relative = _read_relative_time(text, inputs)
    if relative is not None:
        clock = _fold_relative_clock(relative, inputs)
    elif text is not None:
        return _parse_text_us(text.removesuffix("Z") if pattern.fullmatch(text) else None, pattern, local, inputs)
    elif pattern is _LOCAL and inputs.zone is UTC:
        return fold_timestamp_us(child, inputs)
    else:
        clock = _to_clock(fold_timestamp_us(child, inputs, local), _find_zone(child, inputs, local), inputs)
    if clock is not None and pattern is _DATE:
        clock = truncate_clock(clock, "day")
    return None if clock is None else _to_epoch_us(clock, local, inputs)


def _fold_function_us(expression: Json, inputs: StatementInputs, local: tzinfo) -> int | None:
    name, arguments = get_text(expression, "function_name"), get_arguments(expression)
    if name == "now" and not arguments:
        return inputs.now_us
    if name == TO_INSTANT and len(arguments) == 1:
        return fold_timestamp_us(arguments[0], inputs, UTC)
    if name == "date_trunc" and len(arguments) == 2:
        return _fold_truncation_us(arguments[0], arguments[1], inputs, local)
    if name in _FROM_EPOCH_US and len(arguments) == 1 and (local is UTC or name == "to_timestamp"):
        kind, text = inputs.read_literal(arguments[0])
        us = int(text) * _FROM_EPOCH_US[name] if kind == "INTEGER" and text.isdigit() and len(text) < 20 else None
        return us if us is not None and us < INTERVAL_US_MAX else None
    # The type of text depends on the other operand.
    if name not in {"+", "-"} or len(arguments) != 2 or any(read_text(one, inputs) is not None for one in arguments):
        return None
    return _fold_shift_us(arguments[0], arguments[1], 1 if name == "+" else -1, inputs, local)


def _fold_truncation_us(unit: Json, time: Json, inputs: StatementInputs, local: tzinfo) -> int | None:
    is_date = get_cast_type(time) == "DATE" or type(inputs.parameters.get(get_text(time, "identifier"))) is date
    # The truncation of a date has a time zone only in the dialect `postgresql`, and text has no type.
    if (is_date and inputs.zone is not UTC) or read_text(time, inputs) is not None:
        return None
    name = (read_text(unit, inputs) or "").lower()
    instant, zone = fold_timestamp_us(time, inputs, local), _find_zone(time, inputs, local)
    clock = _to_clock(instant, zone, inputs)
    start = None if clock is None else truncate_clock(clock, name)
    if instant is None or clock is None or start is None:
        return None
    start_us = _to_epoch_us(start, zone, inputs)
    keeps_offset = start_us == instant - (clock - start) // _MICROSECOND
    return start_us if keeps_offset or name not in CLOCK_UNITS else None


def _fold_shift_us(time: Json, interval: Json, sign: int, inputs: StatementInputs, local: tzinfo) -> int | None:
    """Add an interval to a time. Hours added to a zoned time are exact, and anything else moves the local clock."""
    instant, zone = fold_timestamp_us(time, inputs, local), _find_zone(time, inputs, local)
    if instant is None:
        return None
    length = _fold_interval(interval, UNITS_US, inputs)
    if length is None:
        clock, months = _to_clock(instant, zone, inputs), _fold_interval(interval, UNITS_MONTHS, inputs)
        moved = None if clock is None or months is None else add_months(clock, sign * months)
        return None if moved is None else _to_epoch_us(moved, zone, inputs)
    if abs(length) >= INTERVAL_US_MAX:
        return None
    if inputs.zone is UTC or (_is_zoned(time, inputs) and _fold_interval(interval, _UNITS_DAYS_US, inputs) is None):
        return instant + sign * length
    clock = _to_clock(instant, zone, inputs)
    try:
        moved_us = None if clock is None else _to_epoch_us(clock + sign * length * _MICROSECOND, zone, inputs)
    except OverflowError:
        return None
    # If the zone crosses the date line in between, PostgreSQL counts the skipped day and DuckDB does not.
    crosses_date_line = moved_us is not None and abs(moved_us - instant - sign * length) >= UNITS_US["to_days"] // 2
    return None if crosses_date_line else moved_us


def _is_zoned(time: Json, inputs: StatementInputs) -> bool:
    """Return whether an expression that can be folded has a time zone."""
    name = get_text(time, "function_name")
    if name in {"+", "-", "date_trunc"}:
        arguments = get_arguments(time)
        return len(arguments) == 2 and _is_zoned(arguments[1 if name == "date_trunc" else 0], inputs)
    if name in {"now", "to_timestamp", TO_INSTANT} or _LITERAL_PATTERNS.get(get_cast_type(time)) is TIMESTAMP_PATTERN:
        return True
    return getattr(inputs.parameters.get(get_text(time, "identifier")), "tzinfo", None) is not None


def _find_zone(time: Json, inputs: StatementInputs, local: tzinfo) -> tzinfo:
    """Return the zone whose calendar applies to an expression."""
    return inputs.zone if _is_zoned(time, inputs) else local


def _to_clock(instant_us: int | None, zone: tzinfo, inputs: StatementInputs) -> datetime | None:
    if instant_us is None:
        return None
    try:
        clock = (_EPOCH + instant_us * _MICROSECOND).astimezone(zone).replace(tzinfo=None, fold=0)
    except OverflowError:
        return None
    return None if _is_disputed(clock, zone, inputs) else clock


def _is_disputed(clock: datetime, zone: tzinfo, inputs: StatementInputs) -> bool:
    if zone is UTC or not inputs.disputed_years:
        return False
    # Around New Year, the local year is not that of UTC.
    neighbor = clock.year + {(1, 1): -1, (12, 31): 1}.get((clock.month, clock.day), 0)
    years = {min(max(year, COMPARED_YEARS[0]), COMPARED_YEARS[-1]) for year in (clock.year, neighbor)}
    return bool(years & inputs.disputed_years)


def read_text(expression: Json, inputs: StatementInputs) -> str | None:
    """Return the value of a string literal or a string parameter, or None for any other expression."""
    if expression.get("class") == "PARAMETER":
        value = inputs.parameters.get(get_text(expression, "identifier"))
        return value if isinstance(value, str) else None
    if expression.get("function_name") == "regexp_replace":  # `spaced_offsets.py` puts this around a parameter.
        texts = [read_text(one, inputs) for one in get_arguments(expression)]
        patterns = [one for one, filler in OFFSET_REPAIRS.items() if texts[1:] == [one, rf"\1{filler}\2"]]
        return texts[0] and repair_offset(texts[0], patterns) if patterns else None
    kind, text = inputs.read_literal(expression)
    return text if kind == "STRING" else None


def read_number(expression: Json, inputs: StatementInputs) -> Decimal | None:
    """Return the value of a numeric literal or parameter, also within casts that keep it, or else None."""
    if get_cast_type(expression) in _INTEGER_TYPES:
        child = get_node(expression, "child")
        text = read_text(child, inputs) or ""
        number = Decimal(text) if _INTEGER.fullmatch(text) else read_number(child, inputs)
        is_kept = number is not None and number == number.to_integral_value()
        return number if is_kept else None
    if expression.get("class") == "PARAMETER":
        value = inputs.parameters.get(get_text(expression, "identifier"))
        text = str(value) if type(value) in {int, float, Decimal} else ""
    else:
        kind, text = inputs.read_literal(expression)
        text = text if kind in {"INTEGER", "NUMERIC"} else ""
    return Decimal(text) if re.match(NUMBER, text) else None


def repair_offset(text: str, patterns: Iterable[str] = OFFSET_REPAIRS) -> str:
    for pattern in patterns:
        compiled = _COMPILED_REPAIRS[pattern]
        if compiled.match(text):  # A substitution is slow even without a match.
            text = compiled.sub(rf"\g<1>{OFFSET_REPAIRS[pattern]}\2", text)
    return text


def _parse_text_us(text: str | None, pattern: re.Pattern[str], local: tzinfo, inputs: StatementInputs) -> int | None:
    if text is None or pattern.fullmatch(text) is None:
        return None
    try:
        timestamp = datetime.fromisoformat(repair_offset(text))
    except ValueError:
        return None
    return _to_epoch_us(timestamp, local, inputs)


def _to_epoch_us(timestamp: datetime, local: tzinfo, inputs: StatementInputs) -> int | None:
    """Convert a datetime to microseconds since the epoch, unless it is naive and a clock change repeats or skips it."""
    if timestamp.tzinfo is None:
        is_ambiguous = local.utcoffset(timestamp) != local.utcoffset(timestamp.replace(fold=1))
        if is_ambiguous or _is_disputed(timestamp, local, inputs):
            return None
    return ((timestamp if timestamp.tzinfo else timestamp.replace(tzinfo=local)) - _EPOCH) // _MICROSECOND


def cover_ranges(left: TimeRange, right: TimeRange) -> TimeRange:
    return TimeRange(first_ms=min(left.first_ms, right.first_ms), end_ms=max(left.end_ms, right.end_ms))


def to_time_range(comparisons: Sequence[tuple[str, int]]) -> TimeRange:
    """Return the range of millisecond timestamps that satisfy all of these (operator, microseconds) comparisons."""
    first_ms, end_ms = ALL_TIME.first_ms, ALL_TIME.end_ms
    for operator, us in comparisons:
        below, above = us // 1_000, -(-us // 1_000)
        if operator in {">=", "="}:
            first_ms = max(first_ms, above)
        if operator == ">":
            first_ms = max(first_ms, below + 1)
        if operator in {"<=", "="}:
            end_ms = min(end_ms, below + 1)
        if operator == "<":
            end_ms = min(end_ms, above)
    return TimeRange(first_ms=first_ms, end_ms=max(first_ms, end_ms))
