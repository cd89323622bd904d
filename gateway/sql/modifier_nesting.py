"""Moves the ORDER BY and LIMIT clauses of a query to an outer SELECT, so that the query can be rewritten. Pure."""

from functools import reduce

from .bindings import Binding, Relation
from .draft import Draft
from .expressions import (
    NON_CONSTANT_CLASSES,
    get_integer,
    has_star,
    is_aggregate,
    is_constant,
    list_sort_keys,
    make_reference,
    replace_node,
)
from .parser import list_misplaced_modifiers, make_select
from .syntax_tree import Json, fold_name, get_bare_name, get_nodes, get_root, walk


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
    keys = {one: _list_inner_keys(one, binding, _list_positions(one.node)[0]) for one in queries}
    if any(one in operands or not all(_can_select(key, one, binding) for key in keys[one]) for one in queries):
        return False
    for query in queries:
        names = [f"(sort key {number})" for number in range(len(keys[query]))]
        for key, name in zip(keys[query], names, strict=True):
            get_nodes(query.node, "select_list").append(key | {"alias": name})
            replace_node(key, make_reference(name))
        reduce(nest_query, reversed(_list_positions(query.node)), query.node)
        if names:
            get_nodes(query.node, "select_list")[0]["exclude_list"] = names
    return bool(queries)


def _list_positions(query: Json) -> list[int]:
    """Return the positions of the modifiers that follow a closing parenthesis."""
    misplaced = {id(outer) for _, outer in list_misplaced_modifiers(query)}
    return [at for at, one in enumerate(get_nodes(query, "modifiers")) if id(one) in misplaced]


def is_sorted_by_result(query: Relation, binding: Binding) -> bool:
    return not _list_inner_keys(query, binding, 0)


def _list_inner_keys(query: Relation, binding: Binding, start: int) -> list[Json]:
    """Return the sort keys, in the clauses from a position on, that need more than the result columns."""
    # Of two columns with one name, ORDER BY prefers the alias, whereas a subquery gives the name to the first.
    names = [] if query.is_opaque else [fold_name(one.name) for one in query.columns]

    def is_visible(node: Json) -> bool:
        if node.get("class") not in NON_CONSTANT_CLASSES:
            return not is_aggregate(node) and "schema" not in node and node.get("type") != "GROUPING_FUNCTION"
        if not (name := get_bare_name(node)) or names.count(name) != 1:
            return False
        result = query.columns[names.index(name)]
        return binding.resolve(node) in (result, *result.inputs)

    keys = list_sort_keys(get_nodes(query.node, "modifiers")[start:])
    return [
        key for key in keys if get_integer(key) is None and (is_constant(key) or not all(map(is_visible, walk(key))))
    ]


def _can_select(key: Json, query: Relation, binding: Binding) -> bool:
    """Return whether a sort key means the same in the select list, and changes neither rows nor names there."""
    names = [fold_name(one.name) for one in query.columns if one.name]
    return (
        query.node.get("aggregate_handling") == "STANDARD_HANDLING"
        and all(one.get("type") != "DISTINCT_MODIFIER" for one in get_nodes(query.node, "modifiers"))
        and len(names) == len({*names})
        and key["class"] not in {"COLLATE", "POSITIONAL_REFERENCE"}
        and not (query.is_opaque or id(key) in binding.results or is_constant(key) or has_star(key))
    )
