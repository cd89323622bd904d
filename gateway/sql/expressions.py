"""Classification and traversal of the expressions in a SELECT."""

from collections.abc import Callable, Iterator
from typing import Final, cast

from .cte_scopes import fold_name
from .pushdown.plans import Scope, TopicColumn
from .syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk

AGGREGATE_FUNCTIONS: Final = frozenset({
    "any_value", "approx_count_distinct", "approx_quantile", "approx_top_k", "arbitrary", "arg_max", "arg_max_null",
    "arg_max_nulls_last", "arg_min", "arg_min_null", "arg_min_nulls_last", "argmax", "argmin", "array_agg", "avg",
    "bit_and", "bit_or", "bit_xor", "bitstring_agg", "bool_and", "bool_or", "combine_aggr", "corr", "count", "count_if",
    "count_star", "countif", "covar_pop", "covar_samp", "decimal_average", "entropy", "favg", "first", "fsum",
    "geomean", "geometric_mean", "group_concat", "histogram", "histogram_exact", "json_group_array",
    "json_group_object", "json_group_structure", "kahan_sum", "kurtosis", "kurtosis_pop", "last", "list", "listagg",
    "lttb", "mad", "max", "max_by", "mean", "median", "min", "min_by", "mode", "product", "quantile", "quantile_cont",
    "quantile_disc", "regr_avgx", "regr_avgy", "regr_count", "regr_intercept", "regr_r2", "regr_slope", "regr_sxx",
    "regr_sxy", "regr_syy", "reservoir_quantile", "sem", "skewness", "stddev", "stddev_pop", "stddev_samp",
    "string_agg", "sum", "sum_no_overflow", "sumkahan", "var_pop", "var_samp", "variance", "variant_group_array",
    "variant_group_object", "wavg", "weighted_avg",
})  # fmt: skip
"""DuckDB's aggregate functions and the macros that call one. A test compares this list with DuckDB's catalog."""
PER_ROW_FUNCTIONS: Final = frozenset({
    "error", "gen_random_uuid", "generate_subscripts", "random", "regexp_split_to_table", "unlist", "unnest", "uuid",
    "uuidv4", "uuidv7", "vector_type",
})  # fmt: skip
"""Functions that must see every row, because they are volatile or change the number of rows."""
NAMING_FUNCTIONS: Final = frozenset(("alias", "struct_insert", "struct_pack", "struct_update", "union_value"))
"""Functions whose result contains the text of each argument that has no name."""
NON_CONSTANT_CLASSES: Final = frozenset(("COLUMN_REF", "LAMBDA", "POSITIONAL_REFERENCE", "STAR", "SUBQUERY", "WINDOW"))


def get_function(expression: Json) -> str:
    """Return the folded name of the function that an expression calls, or an empty string."""
    is_call = expression.get("class") == "FUNCTION" and "schema" not in expression
    return fold_name(get_text(expression, "function_name")) if is_call else ""


def is_aggregate(expression: Json) -> bool:
    return get_function(expression) in AGGREGATE_FUNCTIONS


def is_plain_call(expression: Json) -> bool:
    """Return whether a call has only positional arguments, and none of DISTINCT, FILTER and EXPORT_STATE."""
    is_positional = all(argument.keys() == {"expression"} for argument in get_nodes(expression, "arguments"))
    return is_positional and not {"filter", "distinct", "export_state"} & expression.keys()


def get_call_orders(expression: Json) -> list[Json]:
    return get_nodes(get_node(expression, "order_bys"), "orders")


def is_constant(expression: Json) -> bool:
    """Return whether an expression refers to no column or table and has one value for the whole statement."""
    return not any(
        node.get("class") in NON_CONSTANT_CLASSES
        or "schema" in node
        or is_aggregate(node)
        or get_function(node) in PER_ROW_FUNCTIONS
        for node in walk(expression)
    )


def get_integer(expression: Json) -> int | None:
    """Return the value of an integer literal, or None for any other expression."""
    literal = get_node(expression, "literal")
    text = get_text(literal, "text")
    return int(text) if literal.get("kind") == "INTEGER" and text.isdigit() and len(text) < 19 else None


def get_string(expression: Json) -> str | None:
    """Return the value of a string literal, or None for any other expression."""
    literal = get_node(expression, "literal")
    return get_text(literal, "text") if literal.get("kind") == "STRING" else None


def find_column(expression: Json, scope: Scope) -> TopicColumn | None:
    """Return the column that an expression names, or None if it is anything else."""
    if expression.get("class") != "COLUMN_REF":
        return None
    *qualifiers, name = map(fold_name, get_strings(expression, "column_names"))
    return scope.columns.get(name) if qualifiers in ([], [fold_name(scope.alias)]) else None


def iter_expressions(value: object, is_leaf: Callable[[Json], bool] = is_aggregate) -> Iterator[Json]:
    """Yield the expressions in a part of a syntax tree, without descending into leaves or subqueries."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            pending += reversed(cast("list[object]", item))
        elif isinstance(item, dict):
            node = cast("Json", item)
            if "class" in node:
                yield node
                if node["class"] == "SUBQUERY" or is_leaf(node):
                    continue
            pending += reversed(node.values())


def replace_expressions(node: Json, find_replacement: Callable[[Json], Json | None]) -> Json:
    """Return a copy of a node, in which the outermost expressions that have a replacement are replaced."""

    def copy(value: object) -> object:
        if isinstance(value, list):
            return [copy(one) for one in cast("list[object]", value)]
        return replace_expressions(cast("Json", value), find_replacement) if isinstance(value, dict) else value

    return find_replacement(node) or {name: copy(value) for name, value in node.items()}


def make_call(function: str, *arguments: Json) -> Json:
    return {
        "class": "FUNCTION",
        "type": "FUNCTION",
        "function_name": function,
        "qualified_name": {"path": [function]},
        "order_bys": {"type": "ORDER_MODIFIER"},
        "arguments": [{"expression": one} for one in arguments],
    }


def make_cast(child: Json, type_name: str) -> Json:
    kind = {"class": "TYPE", "type": "TYPE", "type_name": type_name, "qualified_name": {"path": [type_name]}}
    return {"class": "CAST", "type": "OPERATOR_CAST", "child": child, "type_expr": kind}


def make_integer(number: int) -> Json:
    return {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "INTEGER", "text": str(number)}}
