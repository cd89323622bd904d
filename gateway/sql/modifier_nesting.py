"""Moves the ORDER BY and LIMIT clauses of a query to an outer SELECT, so that the query can be rewritten. Pure."""

from collections.abc import Container, Mapping

from .column_origins import ColumnTracer, get_result_name, has_star, iter_operands, make_subquery, select_all
from .cte_scopes import fold_name
from .expressions import get_integer
from .parser import list_misplaced_modifiers
from .syntax_tree import Json, get_node, get_nodes, get_strings


def nest_query(query: Json, kept_count: int = 0) -> Json:
    """Turn a query into `SELECT * FROM (query)` in place. Return the subquery, which keeps the first modifiers."""
    modifiers, ctes = get_nodes(query, "modifiers"), query["cte_map"]
    inner = query | {"modifiers": modifiers[:kept_count], "cte_map": Json()}
    query.clear()
    query.update(select_all(make_subquery(inner)) | {"modifiers": modifiers[kept_count:], "cte_map": ctes})
    return inner


def list_sort_keys(modifiers: list[Json]) -> list[Json]:
    return [get_node(order, "expression") for one in modifiers for order in get_nodes(one, "orders")]


def nest_misplaced_modifiers(tree: Json, tables: Mapping[str, Container[str]]) -> bool:
    """Rewrite each `(… LIMIT 4) OFFSET 2` with a subquery, which DuckDB can format. Return whether that was possible.

    Otherwise nothing has changed. `tables` has the topics' folded column names.
    """
    tracer = ColumnTracer(tree, tables)
    queries = [one for one in tracer.nodes if list_misplaced_modifiers(one)]
    # The ORDER BY of a set operation can repeat an operand's expression, which a star would hide.
    ordered = [one for one in tracer.nodes if list_sort_keys(get_nodes(one, "modifiers"))]
    operands = {id(one) for query in ordered for one in iter_operands(query) if one is not query}
    if any(id(one) in operands or not _is_sorted_by_result(one, tracer) for one in queries):
        return False
    for query in queries:
        for position in reversed(_list_positions(query)):
            query = nest_query(query, position)  # noqa: PLW2901 - the remaining modifiers are in the subquery
    return True


def _list_positions(query: Json) -> list[int]:
    """Return the positions of the modifiers that follow a closing parenthesis."""
    misplaced = {id(outer) for _, outer in list_misplaced_modifiers(query)}
    return [at for at, one in enumerate(get_nodes(query, "modifiers")) if id(one) in misplaced]


def _is_sorted_by_result(query: Json, tracer: ColumnTracer) -> bool:
    """Return whether the clauses after the parentheses sort only by the names or positions of result columns."""
    keys, source = list_sort_keys(get_nodes(query, "modifiers")[_list_positions(query)[0] :]), make_subquery(query)
    paths = [get_strings(one, "column_names") for one in keys if get_integer(one) is None]
    items = next(get_nodes(one, "select_list") for one in iter_operands(query) if "children" not in one)

    def is_result(name: str) -> bool:
        # Of two columns with one name, ORDER BY prefers the alias, whereas a subquery gives the name to the first.
        is_unique = sum(has_star(item) or get_result_name(item) == name for item in items) == 1
        return is_unique and tracer.trace_in(source, name) is not None

    return all(len(path) == 1 and is_result(fold_name(path[0])) for path in paths)
