"""Rounds the numbers of arrays as PostgreSQL does: a numeric's half away from zero, and a double's to even.

An array of numerics that DuckDB computes as doubles, such as quotients, has the type `DOUBLE[]`. So its origin decides.
"""

import re
from typing import Final

from ...binding.bindings import Column
from ...syntax.constant_times import get_arguments
from ...syntax.expressions import NULL, get_function
from ...syntax.syntax_tree import Json, get_node, walk
from .rules import Call
from .signatures import ARRAYS, based_on

_DOUBLES: Final = based_on("DOUBLE", "FLOAT", "?")
_KEEPING: Final = frozenset((
    "+", "-", "*", "/", "||", "ARRAY_CONSTRUCTOR", "ARRAY_EXTRACT", "ARRAY_SLICE", "CASE_EXPR", "COLUMN_REF",
    "OPERATOR_COALESCE", "POSITIONAL_REFERENCE", "SUBQUERY", "abs", "array_agg", "array_append", "array_cat",
    "array_prepend", "array_remove", "avg", "first_value", "greatest", "lag", "last_value", "lead", "least", "list",
    "list_value", "max", "min", "nth_value", "nullif", "sum", "unnest",
))  # fmt: skip
"""The expressions that have numerics if none of their operands is a double."""


def is_numeric_element(call: Call) -> bool:
    """Return whether the doubles of the first operand are numerics that have passed through an array."""
    types = call.rewriter.types
    pending = list[Json | Column](call.operands[:1])
    seen = set[int]()
    is_from_array = False
    for value in pending:
        kind = types.find(value)
        if id(value) in seen or kind not in _DOUBLES:
            continue
        seen.add(id(value))
        is_from_array |= kind in ARRAYS
        if isinstance(value, Column):
            inputs = _list_unnested_arrays(value) or types.list_inputs(value)
        elif value.get("subquery_type") == "SCALAR" and (columns := _list_collected_columns(call, value)):
            inputs = columns
        else:
            inputs = types.list_inputs(value) if types.get_call_name(value) in _KEEPING else ()
        if not inputs:
            return False
        pending += inputs
    return is_from_array


def _list_collected_columns(call: Call, subquery: Json) -> list[Column]:
    """Return the column of `ARRAY(SELECT …)`, which the parser has put below an aggregate without a position."""
    select = get_node(get_node(subquery, "subquery"), "node")
    calls = [node for node in walk(select.get("select_list")) if get_function(node) == "array_agg"]
    if not calls or "query_location" in calls[0]:
        return []
    queries = (query for query in call.draft.binding.queries if query.node is select)
    return [column for query in queries for source in query.sources for column in source.relation.columns]


def _list_unnested_arrays(column: Column) -> list[Json]:
    """Return the arguments of `FROM unnest(array)`, if a column comes from there."""
    function = {} if column.source is None else get_node(column.source.node, "function")
    return get_arguments(function) if get_function(function) == "unnest" else []


def convert_doubles(call: Call) -> str | None:
    """Prepare the elements for a cast to an array of integers or of numerics."""
    cast = call.draft.parser.format_expression(call.draft.connection, call.node | {"child": NULL})
    is_numeric = is_numeric_element(call)
    if re.search(r'(?i)\b(decimal|numeric)"?\(', cast):
        # DuckDB's direct cast rounds the binary value, which for 1.005 is below the half.
        digit_count = 6 if call.types[0].base_name == "FLOAT" else 15
        template = "{}::VARCHAR" if is_numeric else f"printf('%.{digit_count}g', {{}})"
    elif is_numeric and re.search(r'(?i)\b(smallint|integer|bigint|int[248]?)"?\[', cast):
        template = "round({})"
    else:
        return None
    for dimension in range(call.types[0].dimensions):
        name = f"_number{dimension}"
        template = f"list_transform({{}}, lambda {name}: {template.format(name)})"
    return f"again({cast.replace('NULL', template.format('$1'), 1)})"
