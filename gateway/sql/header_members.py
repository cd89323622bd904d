"""Finds the reads of `_headers` as a JSON object, such as `_headers->>'name'`, which are always null. Pure."""

from collections.abc import Iterator
from typing import Final

from .column_origins import ColumnTracer, list_all_expressions, list_lambda_parameters
from .constant_times import get_arguments
from .cte_scopes import fold_name
from .fields.scopes import get_path
from .json_arguments import get_member_document
from .syntax_tree import Json, get_node, get_nodes, get_text, walk

_PASSING_FUNCTIONS: Final = frozenset({
    "any_value", "arg_max", "arg_min", "first", "first_value", "json", "lag", "last", "last_value", "lead",
    "list_filter", "max", "max_by", "min", "min_by", "nth_value", "to_json",
})  # fmt: skip
"""Functions that return a list of headers if their first argument is one."""


def may_read_header_members(tree: Json) -> bool:
    names = (fold_name(name) for node in walk(tree) for name in get_path(node))
    return any(map(get_member_document, walk(tree))) and "_headers" in names


def iter_misread_tables(tracer: ColumnTracer) -> Iterator[str]:
    """Yield the table of each such read, also through aliases, casts and subqueries."""
    # A SELECT precedes those inside it, so each node ends up with the innermost one around it.
    around = {id(node): select for select in tracer.selects for node in walk([*select.values()])}
    parameters = {
        (id(select), name)
        for select in tracer.selects
        for one in list_all_expressions(select)
        for name in list_lambda_parameters(one)
    }
    pending = [(around.get(id(node)), one) for node in tracer.nodes if (one := get_member_document(node))]
    seen: dict[tuple[int, int], Json] = {}  # The values keep their ids from being reused.
    while pending:
        select, value = pending.pop()
        if select is None or (id(select), id(value)) in seen:
            continue
        seen[id(select), id(value)] = value
        if value.get("class") != "COLUMN_REF":
            pending += [(around.get(id(one)), one) for one in _list_passed_values(value)]
        elif (id(select), fold_name(".".join(get_path(value)))) in parameters:
            continue
        elif (origin := tracer.trace(select, value)) is None:
            item = tracer.find_aliased(select, value)
            pending.append((select, item) if item and item is not value else (around.get(id(select)), value))
        elif origin.column == "_headers":
            yield get_text(origin.source, "table_name")
        else:
            pending += origin.items


def _list_passed_values(expression: Json) -> list[Json]:
    """Return the operands whose value an expression may return, or convert to JSON."""
    if expression.get("class") == "CAST":
        return [get_node(expression, "child")]
    if expression.get("class") == "SUBQUERY":
        return [*get_nodes(get_node(get_node(expression, "subquery"), "node"), "select_list")]
    if expression.get("type") == "OPERATOR_COALESCE":
        return [*get_nodes(expression, "children")]
    return get_arguments(expression)[:1] if get_text(expression, "function_name").lower() in _PASSING_FUNCTIONS else []
