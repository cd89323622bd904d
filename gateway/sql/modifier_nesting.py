"""Moves the ORDER BY and LIMIT clauses of a query to an outer SELECT, so that the query can be rewritten. Pure."""

from functools import reduce

from .bindings import Binding, Relation
from .draft import Draft
from .expressions import get_integer, list_sort_keys
from .parser import list_misplaced_modifiers, make_select
from .syntax_tree import Json, fold_name, get_bare_name, get_nodes, get_root


def select_all(source: Json) -> Json:
    return get_root(make_select({"class": "STAR", "type": "STAR"})) | {"from_table": source}


def make_subquery(query: Json) -> Json:
    return {"type": "SUBQUERY", "subquery": {"node": query}}


def nest_query(query: Json, kept_count: int = 0) -> Json:
    """Turn a query into `SELECT * FROM (query)` in place. Return the subquery, which keeps the first modifiers."""
    modifiers, ctes = get_nodes(query, "modifiers"), query["cte_map"]
    inner = query | {"modifiers": modifiers[:kept_count], "cte_map": Json()}
    query.clear()
    query.update(select_all(make_subquery(inner)) | {"modifiers": modifiers[kept_count:], "cte_map": ctes})
    return inner


def nest_misplaced_modifiers(draft: Draft) -> bool:
    """Rewrite each `(… LIMIT 4) OFFSET 2` with a subquery, which DuckDB can format, if that is possible for all."""
    binding = draft.binding
    queries = [one for one in binding.queries if list_misplaced_modifiers(one.node)]
    # The ORDER BY of a set operation can repeat an operand's expression, which a star would hide.
    operands = set[Relation]()
    for query in binding.queries if queries else ():
        if query in operands or list_sort_keys(get_nodes(query.node, "modifiers")):
            operands.update(query.operands)
    if any(one in operands or not is_sorted_by_result(one, binding, _list_positions(one.node)[0]) for one in queries):
        return False
    for query in queries:
        reduce(nest_query, reversed(_list_positions(query.node)), query.node)
    return bool(queries)


def _list_positions(query: Json) -> list[int]:
    """Return the positions of the modifiers that follow a closing parenthesis."""
    misplaced = {id(outer) for _, outer in list_misplaced_modifiers(query)}
    return [at for at, one in enumerate(get_nodes(query, "modifiers")) if id(one) in misplaced]


def is_sorted_by_result(query: Relation, binding: Binding, start: int = 0) -> bool:
    """Return whether the clauses from a position on sort only by the names or positions of result columns."""
    # Of two columns with one name, ORDER BY prefers the alias, whereas a subquery gives the name to the first.
    names = [] if query.is_opaque else [fold_name(one.name) for one in query.columns]
    return all(
        get_integer(key) is not None or (id(key) in binding.results and names.count(get_bare_name(key)) == 1)
        for key in list_sort_keys(get_nodes(query.node, "modifiers")[start:])
    )
