"""The passes that translate a PostgreSQL client's statement, and that name and type its result columns. They block."""

from functools import partial
from typing import Final

from ..bindings import Column
from ..draft import Draft
from ..expressions import get_string, make_cast, wrap
from ..postgres.result_names import TYPE_NAMES, name_results
from ..postgres.types import TYPES
from ..result_schema import Label
from ..syntax_tree import Json
from . import format_rules, function_rules, numbers, pattern_rules, row_values, zone_rules
from .expression_types import ExpressionTypes
from .parameters import add_inference
from .rules import Call, Rewriter, Rule, copy_repeats, index_rules

_LABELS: Final = {
    "NUMERIC": "numeric",
    "DECIMAL": "numeric",
    "HUGEINT": "numeric",
    "DIGITS": "numeric",
    "JSON": "json",
    "UUID": "uuid",
}
"""PostgreSQL's names of the types that a result's Arrow type may not tell."""
_OTHERS: Final = {"VARCHAR": "text", "BLOB": "bytea", "NULL": "unknown"}


def _name_type(call: Call) -> str:
    kind, bracket, _ = call.types[0].partition("[")
    name = (_LABELS | _OTHERS).get(kind) or TYPE_NAMES.get(kind.lower(), kind.lower())
    return f"'{next((one.sql_name for one in TYPES if one.name == name), name)}{'[]' * len(bracket)}'"


_RULES: Final = index_rules(
    [
        *row_values.RULES,
        *zone_rules.RULES,
        *pattern_rules.RULES,
        *function_rules.RULES,
        *format_rules.RULES,
        *numbers.RULES,
        Rule("pg_typeof", 1, _name_type),
    ]
)


def name_columns(draft: Draft) -> bool:
    """Give the names that could have hidden an undeclared field before those were resolved."""
    return draft.is_postgresql and name_results(draft.tree, is_postgresql=True, may_hide=True)


def translate_expressions(draft: Draft) -> bool:
    if draft.dialect is None:
        return False
    rules = _RULES if draft.parameter_hints is None else add_inference(_RULES)
    rewriter = Rewriter(draft, rules)
    is_changed = rewriter.rewrite()
    if draft.is_postgresql:
        function_rules.reject_json_order(rewriter.types)
        is_changed |= _cast_united_literals(rewriter.types)
        draft.labels = [_label(one, rewriter.types) for one in draft.binding.queries[0].columns]
    if is_changed:
        copy_repeats(draft.tree)
    return is_changed


def _cast_united_literals(types: ExpressionTypes) -> bool:
    """Give each text literal and untyped parameter in a set operation the type of the other operands."""
    columns = [one for query in types.draft.binding.queries if query.operands for one in query.columns]
    items = [(one.expression, column) for column in columns for one in column.inputs if one.expression]
    literals = [(one, types.find_name(column)) for one, column in items if _is_untyped(one, types)]
    for one, kind in literals:
        if kind.isalpha() and kind not in {"VARCHAR", "UNKNOWN", "NULL", "STRUCT", "MAP"}:
            is_numeric = kind in {"NUMERIC", "DIGITS", "DECIMAL", "HUGEINT"}
            wrap(one, partial(make_cast, type_name="DOUBLE" if is_numeric else kind))
    return bool(literals)


def _is_untyped(item: Json, types: ExpressionTypes) -> bool:
    return get_string(item) is not None or (item["class"] == "PARAMETER" and types.find(item) in {"NULL", "UNKNOWN"})


def _label(column: Column, types: ExpressionTypes) -> Label:
    row_values.reject_row(types.draft, item := column.expression or {})
    original = column.list_origins()[0].name
    is_numbered = column.star and original and column.name.rpartition("_")[0] == original
    is_listed = types.draft.listings and "column_names" in item
    return original if is_numbered else column.name, "" if is_listed else _LABELS.get(types.find_name(column), "")
