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

from .number_texts import NUMBER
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
TIMESTAMP_PATTERN: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?(?:Z| ?[+-]\d\d(?::?\d\d)?)?)?", re.ASCII
)
OFFSET_REPAIRS: Final = {
    "^( *[0-9]+-[0-9]+-[0-9]+[ T][0-9:.]+) +([+-][0-9][0-9:]* *)$": "",
    "^( *[0-9]+-[0-9]+-[0-9]+[ T][0-9:.]+[+-])([0-9](?:[0-5][0-9]|(?::[0-5][0-9])*) *)$": "0",
}
"""Patterns for a UTC offset after a space, and for one with a one-digit hour, with the text that joins their groups."""
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_LOCAL: Final = re.compile(r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?Z?)?)?", re.ASCII)
_INTERVAL: Final = re.compile(r"(\d{1,9}) ?([a-z]{3,}?)s?", re.ASCII)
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
            return _parse_text_us(read_text(expression, inputs), TIMESTAMP_PATTERN, local)
        case "PARAMETER":
            value = inputs.parameters.get(get_text(expression, "identifier"))
            if isinstance(value, datetime):
                # Like a literal with that many digits, it is left to the passes, which may round it up.
                return None if getattr(value, "nanosecond", 0) >= _HALF_MICROSECOND_NS else _to_epoch_us(value, local)
            return _parse_text_us(read_text(expression, inputs), TIMESTAMP_PATTERN, local)
        case "CAST":
            pattern, child = _LITERAL_PATTERNS.get(get_cast_type(expression)), get_node(expression, "child")
            if pattern in {_DATE, _LOCAL} and pattern and (text := _spell_time(child, inputs)) is not None:
                return _parse_text_us(text.removesuffix("Z") if pattern.fullmatch(text) else None, pattern, local)
            is_kept = pattern is TIMESTAMP_PATTERN or (pattern is _LOCAL and inputs.zone is UTC)
            return fold_timestamp_us(child, inputs) if is_kept else None
        case _:
            return _fold_function_us(expression, inputs, local)


def fold_interval_us(expression: Json, inputs: StatementInputs = NO_INPUTS) -> int | None:
    """Evaluate a fixed-length interval such as `INTERVAL 5 MINUTES` to microseconds, or return None.

    Intervals of months give None, because months have no fixed length.
    """
    us = _fold_interval(expression, UNITS_US, inputs)
    return us if us is not None and us < INTERVAL_US_MAX else None


def fold_days(expression: Json, inputs: StatementInputs = NO_INPUTS) -> int | None:
    """Evaluate an interval that is written in days or weeks to microseconds, or return None."""
    us = _fold_interval(expression, {name: UNITS_US[name] for name in ("to_days", "to_weeks")}, inputs)
    return us if us is not None and us < INTERVAL_US_MAX else None


def fold_months(expression: Json) -> int | None:
    """Evaluate an interval of months, quarters or years to a number of months, or return None."""
    return _fold_interval(expression, UNITS_MONTHS, NO_INPUTS)


def _spell_time(expression: Json, inputs: StatementInputs) -> str | None:
    """Return text as it is, and the text of a parameter that is a date, a local time or a number of days."""
    value = inputs.parameters.get(get_text(expression, "identifier"))
    if isinstance(value, timedelta) and value == timedelta(value.days):
        return f"{value.days} days"
    is_local = type(value) in {date, datetime} and getattr(value, "tzinfo", None) is None
    return str(value) if is_local else read_text(expression, inputs)


def _fold_interval(expression: Json, units: Mapping[str, int], inputs: StatementInputs) -> int | None:
    if get_cast_type(expression) == "INTERVAL" or expression.get("class") == "CONSTANT":
        found = _INTERVAL.fullmatch((_spell_time(get_node(expression, "child") or expression, inputs) or "").lower())
        unit = None if found is None else units.get(f"to_{found[2]}s")
        return None if found is None or unit is None else int(found[1]) * unit
    unit, arguments = units.get(get_text(expression, "function_name")), get_arguments(expression)
    if unit is None or len(arguments) != 1:
        return None
    _, text = inputs.read_literal(_strip_casts(arguments[0]))
    return int(text) * unit if text.isascii() and text.isdigit() and len(text) < 20 else None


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


def _fold_function_us(expression: Json, inputs: StatementInputs, local: tzinfo) -> int | None:
    name, arguments = get_text(expression, "function_name"), get_arguments(expression)
    if name == "now" and not arguments:
        return inputs.now_us
    if name == TO_INSTANT and len(arguments) == 1:
        return fold_timestamp_us(arguments[0], inputs, UTC)
    if name in _FROM_EPOCH_US and len(arguments) == 1 and (local is UTC or name == "to_timestamp"):
        kind, text = inputs.read_literal(arguments[0])
        us = int(text) * _FROM_EPOCH_US[name] if kind == "INTEGER" and text.isdigit() and len(text) < 20 else None
        return us if us is not None and us < INTERVAL_US_MAX else None
    # The type of text depends on the other operand.
    if name not in {"+", "-"} or len(arguments) != 2 or any(read_text(one, inputs) is not None for one in arguments):
        return None
    return _fold_shift_us(arguments[0], arguments[1], 1 if name == "+" else -1, inputs, local)


def _fold_shift_us(time: Json, interval: Json, sign: int, inputs: StatementInputs, local: tzinfo) -> int | None:
    """Add an interval to a time. Hours added to a zoned time are exact, and anything else moves the local clock."""
    instant, length = fold_timestamp_us(time, inputs, local), fold_interval_us(interval, inputs)
    if instant is None or length is None:
        return None
    while time.get("function_name") in {"+", "-"}:
        time = get_arguments(time)[0]
    is_zoned = (
        time.get("function_name") in {"now", "to_timestamp", TO_INSTANT}
        or _LITERAL_PATTERNS.get(get_cast_type(time)) is TIMESTAMP_PATTERN
    )
    is_zoned |= getattr(inputs.parameters.get(get_text(time, "identifier")), "tzinfo", None) is not None
    if inputs.zone is UTC or (is_zoned and fold_days(interval, inputs) is None):
        return instant + sign * length
    zone = inputs.zone if is_zoned else local
    try:
        return _to_epoch_us(
            (_EPOCH + instant * _MICROSECOND).astimezone(zone).replace(tzinfo=None) + sign * length * _MICROSECOND, zone
        )
    except OverflowError:
        return None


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
        text = re.sub(pattern, rf"\g<1>{OFFSET_REPAIRS[pattern]}\2", text)
    return text


def _parse_text_us(text: str | None, pattern: re.Pattern[str], local: tzinfo) -> int | None:
    if text is None or pattern.fullmatch(text) is None:
        return None
    try:
        timestamp = datetime.fromisoformat(repair_offset(text))
    except ValueError:
        return None
    return _to_epoch_us(timestamp, local)


def _to_epoch_us(timestamp: datetime, local: tzinfo) -> int | None:
    """Convert a datetime to microseconds since the epoch, unless it is naive and a clock change repeats or skips it."""
    if timestamp.tzinfo is None and local.utcoffset(timestamp) != local.utcoffset(timestamp.replace(fold=1)):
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
