"""The rules for rows as values. DuckDB takes a row for a struct, which is never null and whose nulls are equal."""

import re
from itertools import pairwise
from typing import Final

from store.errors import InvalidQueryError

from ...binding.bindings import Source
from ...syntax.constant_times import get_arguments
from ...syntax.expressions import get_function, make_reference
from ...syntax.lexer import tokenize
from ...syntax.quoting import quote_literal
from ...syntax.syntax_tree import Json, fold_name, get_bare_name, get_node, get_nodes, walk
from ..draft import Draft
from ..hidden_columns import find_parent, nest_source
from .rule_actions import COMPARISONS, ORDERS
from .rules import Call, Rule

_QUOTED_MEMBER: Final = r"""CASE WHEN _member ~ '^$|[\s\v(),"\\]'
    THEN '"' || regexp_replace(_member, '["\\]', '\0\0', 'g') || '"' ELSE coalesce(_member, '') END"""


def _find_source(draft: Draft, node: Json) -> Source | None:
    sources = (source for one, source in draft.binding.whole_rows if one is node)
    is_rewritten = node.get("class") == "CASE"
    return next((one for one in sources if is_rewritten or get_bare_name(node) == fold_name(one.alias)), None)


def _list_members(draft: Draft, node: Json) -> list[Json]:
    if (source := _find_source(draft, node)) is not None:
        return [make_reference(one.name, source.alias) for one in source.columns.values()]
    return get_arguments(node) if get_function(node) == "row" else []


def _omit_missing_row(call: Call) -> Json | None:
    """Make a row null if an outer join has not found it."""
    source = _find_source(call.draft, call.node)
    if source is None or not any(
        source in {"LEFT": right, "RIGHT": left, "FULL": [*left, *right]}.get(str(join.get("join_type")), ())
        for join, left, right, _, _ in source.reader.joins
    ):
        return None
    if "_offset" in source.columns and source.relation.table:
        return call.fill("CASE WHEN $1 IS NULL THEN NULL ELSE $0 END", make_reference("_offset", source.alias))
    members = ", ".join(f"${at + 2}" for at in range(len(source.columns)))
    template = f"CASE WHEN $1 THEN struct_pack({members}) END"
    return call.fill(template, _mark_rows(call, source), *_list_members(call.draft, call.node))


def _mark_rows(call: Call, source: Source) -> Json:
    """Add a column to a source that is true in each of its rows, and return a reference to it."""
    counted = {
        id(one) for each in source.reader.expressions if each.get("function_name") == "count" for one in walk(each)
    }
    if not source.is_exact or any(
        source in one.items and id(one.node) not in counted for one in call.draft.binding.stars
    ):
        raise InvalidQueryError(f"The row {source.alias!r} cannot be a value here. Use its columns, or count(*).")
    if not any(one.get("alias") == "~found" for one in get_nodes(find_parent(source)[0], "select_list")):
        nest_source(source, call.fill("true") | {"alias": "~found"})
    return make_reference("~found", source.alias)


def _count_rows(call: Call) -> str | None:
    """Make `count(t.*)` count a row of nulls too."""
    for star, sources, _ in call.draft.binding.stars:
        if star is call.operands[0] and "relation_name" in star and "columns" not in star and sources:
            return "$0" if not sources[0].relation.table and _mark_rows(call, sources[0]) else None
    return None


def _test_members(call: Call) -> Json | None:
    members, test = _list_members(call.draft, call.operands[0]), call.name.removeprefix("OPERATOR").replace("_", " ")
    return call.fill(" AND ".join(f"${at + 1}{test}" for at in range(len(members))), *members) if members else None


def _compare(call: Call) -> Json | None:
    rows = [get_arguments(one) if get_function(one) == "row" else [] for one in call.operands]
    if not (size := len(rows[0])) or any(len(one) != size for one in rows):
        is_repeated = call.name.endswith("_IN") and "random" in map(get_function, walk(call.operands[0]))
        return call.fill("CASE WHEN $1 IS NOT NULL THEN $0 END") if is_repeated else None  # This evaluates it once.
    if call.name == "COMPARE_BETWEEN":
        return call.fill("again($1 >= $2) AND again($1 <= $3)")
    if order := ORDERS.get(call.name):
        steps = (
            f"WHEN (${at} = ${size + at}) IS NOT TRUE THEN ${at} {order} ${size + at}" for at in range(1, size + 1)
        )
        template = f"CASE {' '.join(steps)} ELSE {'=' in order} END"
    else:
        matches = (
            " AND ".join(f"${at} = ${row * size + at}" for at in range(1, size + 1)) for row in range(1, len(rows))
        )
        template = f"{'NOT' * ('NOT' in call.name)} ({' OR '.join(matches)})"
    return call.fill(template, *(one for row in rows for one in row))


def _keep_null_array(call: Call) -> Json | None:
    """Make `x = ANY(array)` null for a null array. The parser turns it into a subquery, which then has no rows."""
    item, *_ = get_nodes(get_node(get_node(call.node, "subquery"), "node"), "select_list") or [call.node]
    if get_function(item) != "unnest" or "query_location" in item:
        return None
    value = array = get_arguments(item)[0]
    while value["class"] == "CAST":
        value = get_node(value, "child")
    is_given = "identifier" in value and call.draft.inputs.parameters.get(str(value["identifier"]), ()) is not None
    if is_given or value["type"] == "ARRAY_CONSTRUCTOR" or get_function(value) == "list_value":
        return None
    return call.fill("CASE WHEN $1 IS NOT NULL THEN $0 END", array)


def reject_row(draft: Draft, node: Json) -> None:
    if _list_members(draft, node):
        raise InvalidQueryError("A row cannot be returned. Select its columns, cast it to text, or use to_json().")


def _list_member_names(call: Call) -> list[str]:
    """Return the names in the type of the first operand, which is a struct or an array of structs."""
    tokens = pairwise(tokenize(call.rewriter.types.find(call.operands[0]).sql))
    names = [token.text for before, token in tokens if token.depth == 1 and before.text in "(,"]
    return [re.sub('"("?)', r"\1", name.removeprefix('"')) for name in names if name != '"~found"']


def list_member_keys(call: Call) -> list[tuple[str, str]]:
    """Return SQL for the name of each member of the first operand, and for its key in `struct_extract`."""
    names = _list_member_names(call)
    if call.types[0].name == "TUPLE":
        return [(f"'f{number}'", str(number)) for number in range(1, len(names) + 1)]
    return [(quote_literal(name), quote_literal(name)) for name in names]


def has_table_rows(call: Call) -> bool:
    """Return whether the structs of the first operand are rows of a table, instead of DuckDB's own structs."""
    names = {*map(fold_name, _list_member_names(call))}
    return any(names <= source.columns.keys() for _, source in call.draft.binding.whole_rows)


def _is_shadowed(draft: Draft, source: Source) -> bool:
    """Return whether the binder takes a source's name for a result such as `t::text`, which DuckDB does not."""
    binding = draft.binding
    references = (node for node in binding.expressions if get_bare_name(node) == fold_name(source.alias))
    return any(binding.resolve(node) is not None for node in references)


def print_row(call: Call) -> Json | None:
    """Write a row as `(1,"a b",)`, where DuckDB would write `(1, a b, NULL)`."""
    [row] = call.operands
    if call.types[0].name == "STRUCT" and not has_table_rows(call):
        return None
    source = _find_source(call.draft, row)
    if source is not None and _is_shadowed(call.draft, source):
        raise InvalidQueryError(f"{source.alias!r} is both a row and a column. Name the column with AS.")
    is_constructor = get_function(row) == "row"
    operands = get_arguments(row) if is_constructor else [row]
    if is_constructor:
        members = [f"${number}" for number in range(1, len(operands) + 1)]
    else:
        members = [f"struct_extract($1, {key})" for _, key in list_member_keys(call)]
    texts = ", ".join(f"CASE WHEN {member} IS NOT NULL THEN again(concat({member})) END" for member in members)
    text = f"'(' || array_to_string(list_transform([{texts}]::VARCHAR[], lambda _member: {_QUOTED_MEMBER}), ',') || ')'"
    return call.fill(text if is_constructor else f"CASE WHEN $1 IS NOT NULL THEN {text} END", *operands)


RULES: Final = (
    Rule("COLUMN_REF", None, _omit_missing_row),
    Rule("OPERATOR_IS_NULL OPERATOR_IS_NOT_NULL", 1, _test_members),
    Rule(re.sub(r"\w+_FROM", "", COMPARISONS), None, _compare),
    Rule("count", 1, _count_rows),
    Rule("SUBQUERY", 1, _keep_null_array),
)
