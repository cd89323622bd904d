"""Evaluation of the constants in a plan, limited to values that the store compares exactly as DuckDB does."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC
from decimal import Decimal
from typing import Final, cast

from store.model.timestamps import format_nanoseconds

from ...decimals import EXACT_MAX
from ..syntax.constant_times import StatementInputs, fold_timestamp_us, get_arguments, get_cast_type, read_text
from ..syntax.expressions import get_function, make_string
from ..syntax.syntax_tree import Json, get_node, get_nodes, get_text
from ..syntax.time_macros import TO_BOUND
from .plans import NotPushableError, WindowWidth

Scalar = str | int | float | bool
DIGITS_MAX: Final = 15
"""A decimal with this many digits converts to a double without changing how it compares."""
LIST_LENGTH_MAX: Final = 10_000
TIMESTAMP_SQL: Final = (
    "SELECT if(instant <= ({0}) AND instant >= ({0}), epoch_us(instant), NULL)"
    " FROM (SELECT CAST({0} AS TIMESTAMPTZ) AS instant)"
)
"""The query that evaluates a constant timestamp expression to microseconds since the epoch.

Its comparisons exclude the types that DuckDB can cast to a time but does not order as one, such as VARCHAR.
"""
_WIDTH_TEMPLATE: Final = (
    "SELECT if(datepart('month', width) = 0 AND datepart('year', width) = 0 AND ({}), epoch_us(width), NULL)"
    " FROM (SELECT CAST({{}} AS INTERVAL) AS width)"
)
_HAS_ONLY_DAYS: Final = "epoch_us(width) = epoch_us(to_days(datepart('day', width)::INTEGER))"
WIDTH_SQL: Final = _WIDTH_TEMPLATE.format(f"datepart('day', width) = 0 OR {_HAS_ONLY_DAYS}")
"""The query that evaluates a window width to microseconds. DuckDB rejects a width that mixes days with a time."""
DAYS_WIDTH_SQL: Final = _WIDTH_TEMPLATE.format(_HAS_ONLY_DAYS)
_INTEGER_BITS: Final = {"SMALLINT": 15, "INT": 31, "INTEGER": 31, "BIGINT": 63, "INT8": 63, "LONG": 63}
_INTEGER: Final = re.compile(r"-?\d{1,19}", re.ASCII)
_SHORT_INTEGER: Final = re.compile(r"-?\d{1,9}", re.ASCII)
_NUMBER: Final = re.compile(r"-?(\d*\.?\d*)([eE][+-]?\d{1,2})?", re.ASCII)
_BELOW_MICROSECONDS: Final = re.compile(r"(.*\.\d{6})(\d{1,3})(.*)", re.ASCII)
_NANOSECONDS_MAX: Final = 9 * 10**18
_UNSUPPORTED: Final = "a constant is null, computed, or of a type that DuckDB would convert"


@dataclass(frozen=True, slots=True)
class Constants:
    """Evaluates the constant expressions of one execution. Every method raises NotPushableError if it cannot.

    `compute` runs a query in DuckDB, given as a template and the expression for it. Without it, only expressions that
    the node can fold are supported.
    """

    inputs: StatementInputs
    compute: Callable[[str, Json], int | None] | None = None

    def evaluate_timestamp_us(self, expression: Json) -> int:
        us = fold_timestamp_us(expression, self.inputs)
        return self._compute(TIMESTAMP_SQL, expression) if us is None else us

    def evaluate_timestamp_ns(self, expression: Json) -> int:
        """Evaluate a time that is compared with a `timestamp(ns)`, before or after `convert_times` has wrapped it."""
        if get_function(expression) == TO_BOUND and len(arguments := get_arguments(expression)) == 1:
            expression = arguments[0]
        precise = format_nanoseconds(self.inputs.parameters.get(get_text(expression, "identifier")))
        parts = _BELOW_MICROSECONDS.fullmatch(precise or read_text(expression, self.inputs) or "")
        us = fold_timestamp_us(make_string(parts[1] + parts[3]) if parts else expression, self.inputs, UTC)
        if us is None:
            ns = self._compute(f"SELECT epoch_ns({TO_BOUND}({{}}))", expression)
        else:
            ns = us * 1_000 + (int(parts[2].ljust(3, "0")) if parts else 0)
        if abs(ns) > _NANOSECONDS_MAX:
            raise NotPushableError("a time is beyond the range of nanoseconds")
        return ns

    def evaluate_width(self, expression: Json, *, has_zone: bool) -> WindowWidth:
        """Evaluate a window width in DuckDB. In a time zone, it must consist of days."""
        us = self._compute(DAYS_WIDTH_SQL if has_zone else WIDTH_SQL, expression)
        if us % 1_000:
            raise NotPushableError("the window is not a whole number of milliseconds")
        return WindowWidth(us // 1_000)

    def evaluate_count(self, expression: Json) -> int:
        """Evaluate a LIMIT or an OFFSET."""
        count = self.evaluate_scalar(expression)
        if type(count) is not int or not 0 <= count < EXACT_MAX:
            raise NotPushableError("LIMIT or OFFSET is not a row count")
        return count

    def evaluate_numbers(self, expressions: Sequence[Json], *, is_double: bool) -> list[int | float]:
        """Evaluate the constants that a numeric column is compared with.

        DuckDB converts them all to one type. If that may be a double, every value must survive the conversion.
        """
        numbers: list[int | float] = []
        for expression in expressions:
            value = self.evaluate_scalar(expression)
            if isinstance(value, str) and expression.get("class") != "CAST" and _SHORT_INTEGER.fullmatch(value):
                value = int(value)
            if isinstance(value, str | bool):
                raise NotPushableError(_UNSUPPORTED)
            numbers.append(value)
        check_exact(numbers, is_double=is_double)
        return numbers

    def evaluate_list(self, expression: Json) -> list[Scalar]:
        """Evaluate a list literal or a list parameter, or a cast of one. The list is not empty and has no nulls."""
        kind = get_node(expression, "type_expr")
        value = self.inputs.parameters.get(get_text(expression, "identifier"))
        if get_text(kind, "type_name") == "list" and len(elements := get_nodes(kind, "children")) == 1:
            type_name = get_cast_type(expression | {"type_expr": elements[0]})
            return [_cast(one, type_name) for one in self.evaluate_list(get_node(expression, "child"))]
        if expression.get("type") == "ARRAY_CONSTRUCTOR":
            values = [self.evaluate_scalar(one) for one in get_nodes(expression, "children")]
        elif isinstance(value, list) and len(items := cast("list[object]", value)) <= LIST_LENGTH_MAX:
            values = [_convert_parameter(one) for one in items]
        else:
            values = list[Scalar]()
        # DuckDB converts a mixed list to a type of its choice.
        if len({type(one) for one in values}) != 1:
            raise NotPushableError(f"a list is computed, or does not have 1 to {LIST_LENGTH_MAX} values of one type")
        return values

    def evaluate_scalar(self, expression: Json) -> Scalar:
        """Evaluate a literal or a parameter, or a cast of one that keeps its value."""
        match expression.get("class"):
            case "CONSTANT":
                return _parse_literal(*self.inputs.read_literal(expression))
            case "PARAMETER":
                return _convert_parameter(self.inputs.parameters.get(get_text(expression, "identifier")))
            case "CAST":
                return _cast(self.evaluate_scalar(get_node(expression, "child")), get_cast_type(expression))
            case _:
                raise NotPushableError(_UNSUPPORTED)

    def _compute(self, template: str, expression: Json) -> int:
        if self.compute is None:
            raise NotPushableError("only DuckDB can evaluate one of the times or intervals")
        value = self.compute(template, expression)
        if value is None:
            raise NotPushableError("a constant is not a time, or not an interval for which the store has windows")
        return value


def check_exact(numbers: Sequence[int | float], *, is_double: bool) -> None:
    """Raise NotPushableError if converting the numbers to their common type may change one."""
    is_rounded = is_double or any(isinstance(one, float) for one in numbers)
    if not all(abs(one) < (EXACT_MAX if is_rounded else 1 << 63) for one in numbers):
        raise NotPushableError("a number is too large to be compared exactly, or is not finite")


def _parse_literal(kind: str, text: str) -> Scalar:
    if kind == "STRING":
        return text
    if kind == "BOOLEAN":
        return text == "true"
    if kind == "INTEGER" and _INTEGER.fullmatch(text):
        return int(text)
    if kind == "NUMERIC":
        return _parse_fraction(text)
    raise NotPushableError(_UNSUPPORTED)


def _parse_fraction(text: str) -> float:
    found = _NUMBER.fullmatch(text)
    if found is None or not 0 < len(found[1].replace(".", "")) <= DIGITS_MAX:
        raise NotPushableError(f"a number has more than {DIGITS_MAX} digits or an unusual form")
    return float(text)


def _convert_parameter(value: object) -> Scalar:
    if isinstance(value, Decimal):
        # The shortest text of a double compares with doubles, and with integers below 2^53, as that double does.
        is_shortest = value.is_finite() and value == Decimal(repr(float(value)))
        return float(value) if is_shortest else _parse_fraction(str(value))
    if isinstance(value, bool | float) or type(value) is int:
        return value
    if isinstance(value, str) and (value.isascii() or value.encode(errors="replace").decode() == value):
        return value
    raise NotPushableError(_UNSUPPORTED)


def _cast(value: Scalar, type_name: str) -> Scalar:
    if isinstance(value, str) and type_name in {"VARCHAR", "TEXT", "STRING"}:
        return value
    if isinstance(value, bool):
        if type_name in {"BOOLEAN", "BOOL"}:
            return value
    elif type_name in _INTEGER_BITS:
        number = int(value) if isinstance(value, str) and _INTEGER.fullmatch(value) else value
        if isinstance(number, int) and number.bit_length() <= _INTEGER_BITS[type_name]:
            return number
    elif type_name in {"DOUBLE", "FLOAT8"}:
        number = _parse_fraction(value) if isinstance(value, str) else value
        if abs(number) < EXACT_MAX:
            return float(number)
    raise NotPushableError(_UNSUPPORTED)
