"""Inference of parameter types from their context, for clients that bind values by the declared type.

DuckDB's plan gives a parameter the type of what it is compared with or passed to. However, DuckDB makes no plan at all
if a single parameter is ambiguous, as in `qty * ?`. Such parameters are found by bisection, with NULL in place of the
others, and each gets the first of `CANDIDATES` with which the statement is valid.
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import StrEnum
from typing import Final

from ..analysis.functions import Trait, select_names
from ..engine.parser import SqlParser
from ..engine.process import SqlConnection
from ..syntax.expressions import NULL, make_call, make_cast, make_string, replace_node
from ..syntax.syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk
from .bound_plan import fetch_plan


class ParameterType(StrEnum):
    """The types of parameters, by their SQL names. Each is the widest of its family, so that values fit."""

    TEXT = "VARCHAR"
    INTEGER = "BIGINT"
    DOUBLE = "DOUBLE"
    DECIMAL = "DECIMAL"
    BOOLEAN = "BOOLEAN"
    BINARY = "BLOB"
    DATE = "DATE"
    TIME = "TIME"
    TIMESTAMP = "TIMESTAMP"
    TIMESTAMP_UTC = "TIMESTAMP WITH TIME ZONE"
    INSTANT = "TIMESTAMP_NS"
    """A time in UTC that is described without a zone. The offset of a value still counts."""
    INTERVAL = "INTERVAL"
    TEXT_LIST = "VARCHAR[]"
    INTEGER_LIST = "BIGINT[]"
    DOUBLE_LIST = "DOUBLE[]"
    DECIMAL_LIST = "DECIMAL[]"
    BOOLEAN_LIST = "BOOLEAN[]"
    BINARY_LIST = "BLOB[]"
    DATE_LIST = "DATE[]"
    TIME_LIST = "TIME[]"
    TIMESTAMP_LIST = "TIMESTAMP[]"
    TIMESTAMP_UTC_LIST = "TIMESTAMP WITH TIME ZONE[]"
    INTERVAL_LIST = "INTERVAL[]"
    OID_LIST = "UINTEGER[]"


_SAMPLE_TIME: Final = datetime(2000, 1, 1, tzinfo=UTC)
_SCALAR_SAMPLES: Final[Mapping[ParameterType, object]] = {
    ParameterType.TEXT: "",
    ParameterType.INTEGER: 1,
    ParameterType.DOUBLE: 1.0,
    ParameterType.DECIMAL: 1.0,  # A decimal sample would fix the scale of the result.
    ParameterType.BOOLEAN: True,
    ParameterType.BINARY: b"",
    ParameterType.DATE: _SAMPLE_TIME.date(),
    ParameterType.TIME: _SAMPLE_TIME.time(),
    ParameterType.TIMESTAMP: _SAMPLE_TIME.replace(tzinfo=None),
    ParameterType.TIMESTAMP_UTC: _SAMPLE_TIME,
    ParameterType.INTERVAL: timedelta(days=1),
}
_LISTS: Final = {one: ParameterType(f"{one}[]") for one in _SCALAR_SAMPLES}
SAMPLE_VALUES: Final[Mapping[ParameterType, object]] = {
    **_SCALAR_SAMPLES,
    **{_LISTS[kind]: [value] for kind, value in _SCALAR_SAMPLES.items()},
    ParameterType.OID_LIST: [1],
}
"""A value of each type, for inferring the result schema before the real values are known."""
DECIMAL_SAMPLE: Final = Decimal("1.0")
_BY_SAMPLE: Final = {repr(one): kind for kind, one in reversed([*SAMPLE_VALUES.items()])}
_BY_SAMPLE[repr(DECIMAL_SAMPLE)] = ParameterType.DECIMAL
CANDIDATES: Final = (
    ParameterType.TEXT,
    ParameterType.DOUBLE,
    ParameterType.INTEGER,
    ParameterType.TIMESTAMP_UTC,
    ParameterType.INTERVAL,
)
"""DOUBLE precedes INTEGER, because JDBC drops the fraction of a value that is bound to an integer parameter."""
INTEGER_OPERATORS: Final = frozenset(("//", "%"))
"""Operators that accept a DOUBLE too, but whose ambiguous operands are meant to be integers."""
CHOOSING_FUNCTIONS: Final = select_names(Trait.ORDERS_ALL)
PLANS_MAX: Final = 256
PLANNED_CHARACTERS_MAX: Final = 1 << 22
"""The limits on the plans that are tried for one statement. Parameters without a type by then are text.

The characters are those of the syntax trees and plans in JSON, because a short statement can have a large plan.
"""
_INTEGERS: Final = ("TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT")
BY_DUCKDB_TYPE: Final[Mapping[str, ParameterType]] = {
    **{one.value: one for one in ParameterType},
    **{sign + name: ParameterType.INTEGER for name in _INTEGERS for sign in ("", "U")},
    "FLOAT": ParameterType.DOUBLE,
    "TIMESTAMPTZ": ParameterType.TIMESTAMP_UTC,
    **dict.fromkeys(("TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"), ParameterType.TIMESTAMP),
}


def infer_parameter_types(
    connection: SqlConnection,
    tree: Json,
    names: Sequence[str],
    parser: SqlParser,
    samples: Mapping[str, object] | None = None,
) -> list[ParameterType]:
    """Return the type of each parameter of a statement whose tables come from `create_empty_table`. Blocks.

    A parameter is text if its context accepts text, or needs a type that `ParameterType` lacks, such as a struct.
    `samples` has a value for each parameter whose type is already known.
    """
    known = {name: kind for name, one in (samples or {}).items() if (kind := _BY_SAMPLE.get(repr(one)))}
    inference = _TypeInference(connection, tree, parser, known)
    partners = _find_null_tests(tree)
    pending = [name for name in names if partners.get(name, name) == name and name not in known]
    while pending:  # Each round settles at least one parameter.
        inference.resolve(pending)
        # DuckDB omits a function call with a NULL argument from the plan, and with it the parameters inside.
        omitted = [name for name in pending if name not in inference.types]
        if len(omitted) == len(pending):
            inference.try_candidates(omitted.pop(0))
        pending = omitted if inference.can_plan else []
    types = inference.types | {
        name: _to_list(inference.types.get(name, ParameterType.TEXT)) for name in inference.lists
    }
    return [types.get(partners.get(name, name), ParameterType.TEXT) for name in names]


def apply_hint(kind: ParameterType, hint: ParameterType | None) -> ParameterType:
    """Replace DuckDB's type for a parameter by the one that its neighbours suggest, if that keeps more of a value."""
    if hint is ParameterType.INSTANT or hint is ParameterType.TIMESTAMP_UTC:
        return hint if kind is ParameterType.TIMESTAMP else kind
    if hint not in {ParameterType.DOUBLE, ParameterType.DECIMAL} or hint is None:
        return kind
    numbers = {ParameterType.INTEGER: hint, ParameterType.DOUBLE: hint, ParameterType.INTEGER_LIST: _to_list(hint)}
    return numbers.get(kind, kind)


def find_cast_parameters(tree: Json) -> frozenset[str]:
    """Return the names of the parameters in `CAST(? AS type)` and `?::type`, and of the null tests that guard them."""
    names = {
        get_text(child, "identifier")
        for node in walk(tree)
        # The casts that the parser adds, as for `INTERVAL (?) DAY`, have no location.
        if node.get("class") == "CAST" and "query_location" in node
        if (child := get_node(node, "child")).get("class") == "PARAMETER"
    }
    return frozenset(names.union(test for test, other in _find_null_tests(tree).items() if other in names))


def _find_null_tests(tree: Json) -> dict[str, str]:
    """Map the first parameter of each `? IS NULL OR qty = ?` to the second, because programs bind one value to both."""
    partners: dict[str, str] = {}
    for node in walk(tree):
        if node.get("type") == "CONJUNCTION_OR" and len(terms := get_nodes(node, "children")) == 2:
            for test, other in (terms, reversed(terms)):
                if (tested := _get_null_tested(test)) is not None and (uses := _list_uses(other)):
                    partners[get_text(tested, "identifier")] = get_text(uses[0], "identifier")
    counts = Counter(get_text(one, "identifier") for one in _list_uses(tree))
    return {name: other for name, other in partners.items() if counts[name] == 1}


def _get_null_tested(node: Json) -> Json | None:
    """Return the parameter of `? IS NULL`, or None for another expression."""
    children = get_nodes(node, "children") if node.get("type") == "OPERATOR_IS_NULL" else []
    return next((child for child in children if child.get("class") == "PARAMETER"), None)


def get_quantified(node: Json) -> Json | None:
    """Return the parameter of `n = ANY(?)`, which is parsed as `n = ANY(SELECT unnest(?))`, or None."""
    if node.get("subquery_type") != "ANY":
        return None
    match get_nodes(get_node(get_node(node, "subquery"), "node"), "select_list"):
        case [call] if call.get("function_name") == "unnest":
            arguments = (get_node(one, "expression") for one in get_nodes(call, "arguments"))
            return next((one for one in arguments if one.get("class") == "PARAMETER"), None)
        case _:
            return None


def _list_uses(tree: Json) -> list[Json]:
    return [node for node in walk(tree) if node.get("class") == "PARAMETER"]


def _iter_alternatives(expression: Json) -> Iterator[Json]:
    """Yield an expression of a plan, and those inside whose value it may return unchanged, as `coalesce` does."""
    pending = [expression]
    while pending:
        yield (node := pending.pop())
        if node.get("type") == "CASE_EXPR":
            pending += [get_node(check, "then_expr") for check in get_nodes(node, "case_checks")]
            pending.append(get_node(node, "else_expr"))
        elif node.get("type") == "OPERATOR_COALESCE" or CHOOSING_FUNCTIONS.intersection(
            get_strings(get_node(node, "qname"), "path")
        ):
            pending += get_nodes(node, "children")


def _get_type(expression: Json) -> ParameterType:
    kind = get_node(expression, "return_type")
    if kind.get("id") != "LIST":
        return BY_DUCKDB_TYPE.get(get_text(kind, "id"), ParameterType.TEXT)
    if (name := get_text(get_node(get_node(kind, "type_info"), "child_type"), "id")) == "UINTEGER":
        return ParameterType.OID_LIST
    element = BY_DUCKDB_TYPE.get(name)
    return ParameterType.TEXT if element is None else _to_list(element)


def _to_list(element: ParameterType) -> ParameterType:
    return _LISTS.get(element, element)


def _read_types(plan: Json) -> dict[str, ParameterType]:
    """Return the types of the parameters in a plan.

    DuckDB makes the parameter of `price > coalesce(?, 0)` an integer, which would lose its fraction. It gets DOUBLE,
    because the plan converts it to that anyway.
    """
    types: dict[str, ParameterType] = {}
    for node in walk(plan):
        if node.get("expression_class") == "BOUND_PARAMETER":
            types.setdefault(get_text(node, "identifier"), _get_type(node))
        elif node.get("type") == "OPERATOR_CAST" and _get_type(node) in {ParameterType.DOUBLE, ParameterType.DECIMAL}:
            for child in get_nodes(node, "children"):
                for one in _iter_alternatives(child):
                    if one.get("expression_class") == "BOUND_PARAMETER" and _get_type(one) is ParameterType.INTEGER:
                        types.setdefault(get_text(one, "identifier"), ParameterType.DOUBLE)
    return types


class _TypeInference:
    """Plans variants of one statement. `types` has the parameters that are settled so far."""

    def __init__(
        self, connection: SqlConnection, tree: Json, parser: SqlParser, known: Mapping[str, ParameterType]
    ) -> None:
        self.types = {**known}
        self.lists: set[str] = set()
        """The parameters in `ANY(?)`. They are planned as one of their elements, whose type `types` has."""
        self._connection = connection
        self._parser = parser
        serialized = json.dumps(tree)
        self._tree_characters = len(serialized)
        self._tree: Json = json.loads(serialized)
        for node in walk(self._tree):
            # A null test accepts any type, which would make the parameter ambiguous.
            if _get_null_tested(node) is not None:
                node["children"] = [NULL]
            elif (parameter := get_quantified(node)) is not None:
                self.lists.add(get_text(parameter, "identifier"))
                operands = {"left": node.pop("child"), "right": parameter}
                node.update({"class": "COMPARISON", "type": node.pop("comparison_type"), **operands})
                del node["subquery"], node["subquery_type"]
        for node in _list_uses(self._tree):
            # `round`, `quantile_cont` and table functions need constants.
            if (kind := known.get(name := get_text(node, "identifier"))) is not None:
                element = ParameterType(kind.removesuffix("[]"))
                text = make_string(str(SAMPLE_VALUES[element]).partition(",")[0])
                value = make_cast(text, element.replace("BIGINT", "INTEGER"))
                replace_node(node, value if kind is element or name in self.lists else make_call("list_value", value))
        self._uses = [(node, {**node}) for node in _list_uses(self._tree)]
        self._arguments = {
            get_text(get_node(argument, "expression"), "identifier"): get_text(node, "function_name")
            for node in walk(tree)
            if node.get("class") == "FUNCTION"
            for argument in get_nodes(node, "arguments")
        }
        """The function or operator that each parameter is an argument of, if any."""
        self._casts: dict[str, ParameterType] = {}
        """The types that DuckDB cannot infer, and that every later plan therefore states."""
        self._plans = self._characters = 0

    @property
    def can_plan(self) -> bool:
        return self._plans < PLANS_MAX and self._characters < PLANNED_CHARACTERS_MAX

    def resolve(self, names: Sequence[str]) -> None:
        """Settle these parameters, except those that DuckDB omits from its plans."""
        if not self.can_plan:
            return
        if (plan := self._plan(frozenset(names))) is None:
            # Ambiguous parameters are mostly arguments. They go first, because they decide the others in `? < qty * ?`.
            arguments = [name for name in names if name in self._arguments]
            if 0 < len(arguments) < len(names):
                self.resolve(arguments)
                self.resolve([name for name in names if name not in self._arguments])
            elif half := len(names) // 2:
                self.resolve(names[:half])
                self.resolve(names[half:])
            else:
                self.try_candidates(names[0])
            return
        self.types = _read_types(plan) | self.types

    def try_candidates(self, name: str) -> None:
        """Settle a parameter with the first type that makes the statement valid, or else as text."""
        for kind in (ParameterType.INTEGER,) if self._arguments.get(name) in INTEGER_OPERATORS else CANDIDATES:
            self._casts[name] = kind
            if self._plan(frozenset()) is not None:
                break
            del self._casts[name]
        self.types[name] = self._casts.get(name, ParameterType.TEXT)

    def _plan(self, untyped: frozenset[str]) -> Json | None:
        """Plan the statement with NULL for the parameters that have no cast and are not `untyped`, or return None."""
        if not self.can_plan:
            return None
        for node, original in self._uses:
            name = get_text(original, "identifier")
            node.clear()
            if name in self._casts:
                node.update(make_cast(original, self._casts[name]))
            else:
                node.update(original if name in untyped else NULL)
            if "alias" in original:
                node["alias"] = original["alias"]
        self._plans += 1
        plan, length = fetch_plan(self._connection, self._parser, self._tree)
        self._characters += self._tree_characters + length
        return plan
