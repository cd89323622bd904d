"""Makes `timestamp(ns)` attributes behave as points in time, although their SQL type has no time zone. Pure.

DuckDB drops the UTC offset of text that it converts to TIMESTAMP_NS, does not compare that type with a zoned time, and
takes it for a local time in AT TIME ZONE. Its zoned type for nanoseconds supports almost no functions. So the column
keeps its type, and the operands and arguments around it are converted. No result column changes its type, except that
AT TIME ZONE gives a local time, as for `_ts`.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from store.model.schema import AttributeType

from .column_origins import ColumnTracer, list_all_expressions, list_expressions, list_lambda_parameters
from .constant_times import get_arguments, get_cast_type
from .cte_scopes import fold_name
from .expressions import get_string, iter_expressions, make_call, make_cast
from .pushdown.measures import BY_TIME_FUNCTIONS
from .syntax_tree import Json, get_node, get_nodes, get_strings, get_text
from .time_macros import TO_NANOSECONDS

_PICKING: Final = frozenset({
    *BY_TIME_FUNCTIONS, "any_value", "arbitrary", "arg_max_null", "arg_min_null", "first", "first_value", "lag", "last",
    "last_value", "lead", "max", "min", "mode", "nth_value",
})  # fmt: skip
"""The functions that return a value of their first argument."""
_CHOOSING: Final = frozenset(("greatest", "least", "ifnull", "nullif"))
"""The functions that return one of their arguments."""
_ROUNDING: Final = frozenset(("date_trunc", "datetrunc", "time_bucket"))
_IN_MICROSECONDS: Final = _ROUNDING | {
    "-", "age", "date_diff", "date_sub", "datediff", "datesub", "epoch_ms", "epoch_us", "generate_series", "range",
    "subtract",
}  # fmt: skip
"""The functions that fail on nanoseconds, or on a mix of them and zoned times."""
_LISTS: Final = frozenset(("COMPARE_IN", "COMPARE_NOT_IN", "OPERATOR_COALESCE"))


ColumnTypes = Mapping[str, Mapping[str, AttributeType | None]]
"""The types of each table's columns by their folded names."""


class _Unit(Enum):
    """The unit of a time in UTC that has no time zone. Microseconds result from computing with nanoseconds."""

    NANOSECONDS = auto()
    MICROSECONDS = auto()


def convert_times(tree: Json, tables: ColumnTypes, parameters: Mapping[str, object]) -> bool:
    """Rewrite a statement in place, and return whether it changed.

    A parameter without a value is not converted, so that DuckDB can still infer its type.
    """
    try:
        return _Converter(ColumnTracer(tree, tables), tables, parameters).rewrite()
    except RecursionError:  # Hundreds of CTEs read each other. Nothing has been changed yet.
        return False


class _Converter:
    def __init__(self, tracer: ColumnTracer, tables: ColumnTypes, parameters: Mapping[str, object]) -> None:
        self._tracer = tracer
        self._tables = tables
        self._parameters = parameters
        self._units: dict[int, tuple[Json, _Unit | None]] = {}
        """The unit of each expression by its id. The expression is kept, so that the id is not reused."""

    def rewrite(self) -> bool:
        changes: list[tuple[Json, str]] = []
        for select in self._tracer.selects:
            self._note_group_aliases(select)
            self._note_lambda_parameters(select)
            for one in list_all_expressions(select):
                changes += self._list_changes(select, one)
        for expression, conversion in changes:
            inner = {**expression}
            expression.clear()
            is_macro = conversion == TO_NANOSECONDS
            expression.update(make_call(conversion, inner) if is_macro else make_cast(inner, conversion))
        return bool(changes)

    def _note_group_aliases(self, select: Json) -> None:
        """Resolve the names in HAVING that are outside aggregates, where an alias takes precedence over a column."""
        for one in iter_expressions(select.get("having")):
            if (item := self._tracer.find_aliased(select, one)) is not None:
                self._units[id(one)] = one, self._find_unit(select, item)

    def _note_lambda_parameters(self, select: Json) -> None:
        """Note that the parameters of lambdas are not times, even if a column has the same name."""
        for function in list_expressions(select):
            if names := list_lambda_parameters(function):
                for one in iter_expressions(function):
                    if not names.isdisjoint(map(fold_name, get_strings(one, "column_names")[:1])):
                        self._units[id(one)] = one, None

    def _list_changes(self, select: Json, expression: Json) -> list[tuple[Json, str]]:
        """Return the operands of an expression that need a conversion, each with its macro or its type."""
        name, arguments = _get_name(expression), get_arguments(expression)
        if name == "timezone" and len(arguments) == 2:
            # `AT TIME ZONE 'UTC'` is the usual way to give such a time its zone, and is right as it is.
            is_shifted = (get_string(arguments[0]) or "").upper() != "UTC" and self._find_unit(select, arguments[1])
            return [(arguments[1], "TIMESTAMPTZ")] if is_shifted else []
        if name == "time_bucket" and len(arguments) == 3 and self._is_text(arguments[2]):
            return [(arguments[1], "TIMESTAMPTZ")] if self._find_unit(select, arguments[1]) else []
        if name in _IN_MICROSECONDS:
            return [(one, "TIMESTAMP") for one in arguments if self._find_unit(select, one) is _Unit.NANOSECONDS]
        operands = _list_alike(expression)
        units = [self._find_unit(select, one) for one in operands]
        others = [one for one, unit in zip(operands, units, strict=True) if unit is None]
        if _Unit.NANOSECONDS in units:
            return [(one, TO_NANOSECONDS) for one in others if self._is_known(one)]
        if _Unit.MICROSECONDS in units and not _is_choice(expression):
            return [(one, "TIMESTAMPTZ") for one in others if self._is_text(one)]
        return []

    def _is_known(self, expression: Json) -> bool:
        return expression["class"] != "PARAMETER" or get_text(expression, "identifier") in self._parameters

    def _is_text(self, expression: Json) -> bool:
        value = self._parameters.get(get_text(expression, "identifier"))
        return get_string(expression) is not None or isinstance(value, str)

    def _find_unit(self, select: Json, expression: Json) -> _Unit | None:
        if id(expression) not in self._units:
            self._units[id(expression)] = expression, None  # An alias may refer to itself.
            self._units[id(expression)] = expression, self._derive_unit(select, expression)
        return self._units[id(expression)][1]

    def _derive_unit(self, select: Json, expression: Json) -> _Unit | None:
        name, arguments = _get_name(expression), get_arguments(expression)
        if expression.get("class") == "COLUMN_REF":
            return self._find_column_unit(select, expression)
        if expression.get("subquery_type") == "SCALAR":
            inner = get_node(get_node(expression, "subquery"), "node")
            return self._find_unit(inner, self._tracer.find_at(inner, 0) or {})
        if name in _PICKING and arguments:
            return self._find_unit(select, arguments[0])
        if _is_choice(expression):
            is_precise = any(self._find_unit(select, one) is _Unit.NANOSECONDS for one in _list_alike(expression))
            return _Unit.NANOSECONDS if is_precise else None
        if name in _ROUNDING and len(arguments) == 2:
            return self._find_unit(select, arguments[1]) and _Unit.MICROSECONDS
        if name in {"+", "-"} and len(arguments) == 2 and _is_interval(arguments[1]):
            return self._find_unit(select, arguments[0]) and _Unit.MICROSECONDS
        return None

    def _find_column_unit(self, select: Json, column: Json) -> _Unit | None:
        tracer = self._tracer
        origin = tracer.trace(select, column)
        while origin is None and len(get_strings(column, "column_names")) > 1 and id(select) in tracer.outer:
            origin = tracer.trace(select := tracer.outer[id(select)], column)
        if origin is None:
            return self._find_unit(select, tracer.find_aliased(select, column) or {})
        if origin.items:
            units = {self._find_unit(*one) for one in origin.items}
            return units.pop() if len(units) == 1 else None
        kind = self._tables[get_text(origin.source, "table_name")][origin.column]
        return _Unit.NANOSECONDS if kind is AttributeType.TIMESTAMP_NS else None


def _get_name(call: Json) -> str:
    return fold_name(get_text(call, "function_name"))


def _is_choice(expression: Json) -> bool:
    return expression.get("type") in {"CASE_EXPR", "OPERATOR_COALESCE"} or _get_name(expression) in _CHOOSING


def _list_alike(expression: Json) -> list[Json]:
    """Return the operands that DuckDB converts to one type."""
    if expression["class"] == "COMPARISON" or expression["class"] == "BETWEEN":
        return [get_node(expression, one) for one in ("left", "right", "input", "lower", "upper") if one in expression]
    if expression["class"] == "CASE":
        results = [get_node(check, "then_expr") for check in get_nodes(expression, "case_checks")]
        return [*results, get_node(expression, "else_expr")]
    if expression["type"] in _LISTS:
        return get_nodes(expression, "children")
    return get_arguments(expression) if _get_name(expression) in _CHOOSING else []


def _is_interval(expression: Json) -> bool:
    name = _get_name(expression)
    return get_cast_type(expression) == "INTERVAL" or (name.startswith("to_") and name.endswith("s"))
