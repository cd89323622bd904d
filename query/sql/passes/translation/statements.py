"""The passes that translate a PostgreSQL client's statement, and that name and type its result columns. They block."""

from functools import partial
from typing import Final

from store.errors import InvalidQueryError

from ...binding.bindings import Column
from ...binding.postgres.result_names import TYPE_NAMES, name_results
from ...binding.postgres.types import ARRAY, TYPES
from ...binding.result_schema import Label
from ...syntax.constant_times import get_arguments
from ...syntax.error_hints import OWN_ERROR_MARK
from ...syntax.expressions import (
    NULL,
    get_function,
    get_string,
    keeps_rows,
    list_sort_keys,
    make_call,
    make_case,
    make_cast,
    make_string,
    wrap,
)
from ...syntax.syntax_tree import Json, get_node, get_nodes, walk
from ..draft import Draft
from . import (
    calendar_rules,
    format_rules,
    function_rules,
    json_rules,
    nested_arrays,
    numbers,
    pattern_rules,
    row_values,
    zone_rules,
)
from .expression_types import ExpressionTypes
from .parameters import add_inference
from .range_frames import type_range_frames
from .rules import Call, Rewriter, Rule, copy_repeats, index_rules
from .signatures import ARRAYS, DECIMAL, HUGEINT, INEXACT_NUMERICS, UNRESOLVED, UNTYPED
from .whole_parameters import restore_integers

_NUMERICS: Final = ("NUMERIC", "DECIMAL", "HUGEINT", "DIGITS")
_LABELS: Final = dict.fromkeys(_NUMERICS, "numeric") | {"JSON": "json", "UUID": "uuid"}
"""PostgreSQL's names of the types that a result's Arrow type may not tell."""
_KEY_LISTS: Final = ("group_expressions", "partitions", "distinct_on_targets")
_OTHERS: Final = {"VARCHAR": "text", "BLOB": "bytea", "NULL": "unknown"}


def _name_type(call: Call) -> str:
    kind, brackets = call.types[0].base_name, "[]" if call.types[0] in ARRAYS else ""
    name = (_LABELS | _OTHERS).get(kind) or TYPE_NAMES.get(kind.lower(), kind.lower())
    return f"'{next((one.sql_name for one in TYPES if one.name == name), name)}{brackets}'"


_MODULES: Final = (
    row_values,
    zone_rules,
    pattern_rules,
    json_rules,
    nested_arrays,
    function_rules,
    calendar_rules,
    format_rules,
    numbers,
)
_RULES: Final = index_rules([*(rule for one in _MODULES for rule in one.RULES), Rule("pg_typeof", 1, _name_type)])


def name_columns(draft: Draft) -> bool:
    """Give PostgreSQL's names to the columns whose alias could have hidden an undeclared field, such as `length`.

    The other columns have got theirs before the fields were resolved.

    Session:
        postgres_dialect = postgresql
    Before:
        SELECT length(s) FROM events WHERE length > 0
    After:
        SELECT length(s) AS length FROM events WHERE length > 0
    """
    return draft.is_postgresql and name_results(draft.tree, is_postgresql=True, may_hide=True)


def translate_expressions(draft: Draft) -> bool:
    """Rewrite a PostgreSQL client's expressions that a rule matches, so that DuckDB computes PostgreSQL's results.

    Session:
        postgres_dialect = postgresql
    Before:
        SELECT n / 2 AS half FROM events
    After:
        SELECT n // 2 AS half FROM events
    """
    if draft.dialect is not None:
        rules = _RULES if draft.parameter_hints is None else add_inference(_RULES)
    elif draft.inputs.untyped:
        rules = index_rules(())  # A client of Flight SQL needs only its integers restored.
    else:
        return False
    rewriter = Rewriter(draft, rules)
    is_changed = rewriter.rewrite()
    is_changed |= restore_integers(rewriter)
    if draft.is_postgresql:
        _reject_json_keys(rewriter.types)
        _reject_rounded_recursion(rewriter.types)
        is_changed |= _cast_united_literals(rewriter.types)
        is_changed |= type_range_frames(rewriter.types)
        draft.labels = [_label(one, rewriter.types) for one in draft.binding.queries[0].columns]
    if is_changed:
        copy_repeats(draft.tree)
        if any(one.get("class") == "WINDOW" for one in walk(draft.tree)):
            _replace_error_calls(draft.tree)
    return is_changed


def _replace_error_calls(tree: Json) -> None:
    """Make the rules' checks fail through a cast, because a window's keys must not be volatile, which `error` is."""
    for check in [one for node in walk(tree) for one in get_nodes(node, "case_checks")]:
        if get_function(call := get_node(check, "then_expr")) == "error" and "query_location" not in call:
            text = make_call("concat", make_string(OWN_ERROR_MARK), *get_arguments(call), make_string(OWN_ERROR_MARK))
            failure = make_cast(make_case(get_node(check, "when_expr"), text, {**NULL}), "BOOLEAN")
            check.update(when_expr=failure, then_expr={**NULL})


def _reject_json_keys(types: ExpressionTypes) -> None:
    """DuckDB would compare the texts, so that 10 comes before 9, and 1.0 differs from 1."""
    if not any("JSON" in name.upper() or name == "LAMBDA" for _, name, _, _ in types.calls.values()):
        return
    binding, nodes = types.draft.binding, [*walk(types.draft.tree)]
    keys = [key for one in nodes for name in _KEY_LISTS for key in get_nodes(one, name)] + list_sort_keys(nodes)
    keys += [key for one in nodes if one.get("distinct") for key in get_arguments(one)]
    values = [binding.resolve(one) or one for one in keys]
    for query in binding.queries:
        is_set = query.operands and not (keeps_rows(query.node) or query.node.get("union_all"))
        values += query.columns if is_set or {"type": "DISTINCT_MODIFIER"} in get_nodes(query.node, "modifiers") else ()
        values += [one for join in query.joins for one in join.using]
    if any(types.find(one).base_name == "JSON" for one in values):
        raise InvalidQueryError("JSON values cannot be sorted, grouped or made distinct. Use ->>, or cast to text.")


def _reject_rounded_recursion(types: ExpressionTypes) -> None:
    for query in (one for one in types.draft.binding.queries if "cte_name" in one.node):
        for first, later in zip(*(one.columns for one in query.operands), strict=False):
            is_finer = types.find(later) in INEXACT_NUMERICS or types.find(later).scale > types.find(first).scale
            if is_finer and types.find(first) in DECIMAL | HUGEINT:
                raise InvalidQueryError("A recursive query would round a numeric. Cast both parts to double precision.")


def _cast_united_literals(types: ExpressionTypes) -> bool:
    """Give each text literal and untyped parameter in a set operation the type of the other operands."""
    columns = [one for query in types.draft.binding.queries if query.operands for one in query.columns]
    items = [(one.expression, column) for column in columns for one in column.inputs if one.expression]
    literals = [(one, types.find(column).name) for one, column in items if _is_untyped(one, types)]
    for one, kind in literals:
        if kind.isalpha() and kind not in {"VARCHAR", "UNKNOWN", "NULL", "STRUCT", "MAP"}:
            wrap(one, partial(make_cast, type_name="DOUBLE" if kind in _NUMERICS else kind))
    return bool(literals)


def _is_untyped(item: Json, types: ExpressionTypes) -> bool:
    return get_string(item) is not None or (item["class"] == "PARAMETER" and types.find(item) in UNTYPED)


def _label(column: Column, types: ExpressionTypes) -> Label:
    row_values.reject_row(types.draft, item := column.expression or {})
    kind = types.find(item if item and types.find(column) in UNRESOLVED and not types.draft.listings else column).name
    if kind == "TIMETZ":
        raise InvalidQueryError("A time of day with a zone cannot be returned. Cast it to text.")
    label = ARRAY if kind.endswith("[]") else _LABELS.get(kind, "")
    original = column.list_origins()[0].name
    is_numbered = column.star and original and column.name.rpartition("_")[0] == original
    is_listed = types.draft.listings and "column_names" in item
    return original if is_numbered else column.name, "" if is_listed else label
