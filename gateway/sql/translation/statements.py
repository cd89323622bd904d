"""The passes that translate a PostgreSQL client's statement, and that name and type its result columns. They block."""

from functools import partial
from typing import Final

from store.errors import InvalidQueryError

from ..draft import Draft
from ..expressions import get_function, get_string, make_cast, wrap
from ..postgres.result_names import name_results
from ..postgres.types import TYPES
from . import format_rules, function_rules, numbers, pattern_rules, row_values, zone_rules
from .parameters import add_inference
from .rules import Call, Rewriter, Rule, copy_repeats, index_rules

_LABELS: Final = {
    "INTEGER": "int4", "BIGINT": "int8", "DOUBLE": "float8", "NUMERIC": "numeric", "DIGITS": "numeric", "JSON": "json",
    "UUID": "uuid", "INTEGER[]": "_int4",
}  # fmt: skip
"""PostgreSQL's names of the types that a result's Arrow type may not tell."""
_OTHERS: Final = {"VARCHAR": "text", "DECIMAL": "numeric", "HUGEINT": "numeric", "FLOAT": "float4", "BLOB": "bytea"}


def _name_type(call: Call) -> str:
    kind, bracket, _ = call.types[0].partition("[")
    name = (_LABELS | _OTHERS | {"NULL": "unknown"}).get(kind, kind.lower())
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
    rewriter, binding = Rewriter(draft, rules), draft.binding
    types, is_changed = rewriter.types, rewriter.rewrite()
    if draft.is_postgresql:
        function_rules.reject_json_order(rewriter.types)
        # In a set operation, a text literal takes the type of the other operands.
        for column in (one for query in binding.queries if query.operands for one in query.columns):
            for literal in (one.expression or {} for one in column.inputs):
                if get_string(literal) is not None and (kind := types.find_name(column)) not in {"VARCHAR", "?"}:
                    wrap(
                        literal,
                        partial(make_cast, type_name="DOUBLE" if kind in {"NUMERIC", "DIGITS", "DECIMAL"} else kind),
                    )
                    is_changed = True
        root, rows = (
            binding.queries[0],
            {id(one) for one, _ in binding.whole_rows if one.get("class") in {"COLUMN_REF", "CASE"}},
        )
        for column in root.columns[: root.sure_count]:
            if id(item := column.expression or {}) in rows or get_function(item) == "row":
                raise InvalidQueryError(row_values.NO_TEXT)
            is_listed = draft.listings and "column_names" in item
            draft.labels.append((column.name, "" if is_listed else _LABELS.get(types.find(column), "")))
    if is_changed:
        copy_repeats(draft.tree)
    return is_changed
