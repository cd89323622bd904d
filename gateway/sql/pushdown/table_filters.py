"""Filters for the topics that DuckDB scans itself, so that the node streams only the events that can matter.

The statement is not changed, and DuckDB evaluates its whole WHERE again. A filter therefore only has to keep every
event that can affect the result. It consists of those conjuncts that the store evaluates as DuckDB does, and of the
substrings that LIKE requires. They reach a topic through joins and subqueries whose other rows do not depend on the
omitted event.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from typing import Final, NamedTuple

from store.errors import InvalidQueryError
from store.limits.nonblocking import before_long_work
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AnyOf, Condition, Filter
from store.query.planner import ScanPlan, intersect
from store.runs.predicate_pushdown import Conditions
from store.runs.predicates import CONTAINS, SUBSTRING_LENGTH_MAX

from ..column_origins import get_alias, get_result_name, has_star, iter_joins, list_expressions
from ..constant_times import StatementInputs, get_arguments
from ..cte_scopes import fold_name
from ..expressions import PER_ROW_FUNCTIONS, find_column, get_function, is_plain_call
from ..fields.source import FieldSource
from ..syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk
from ..time_pruning import cover_ranges
from .binding import bind_filter
from .constants import Constants
from .filters import iter_comparisons, read_filter
from .plans import NotPushableError, Scope, TopicColumn
from .scopes import DEPTH_MAX, ScopeResolver, expand_star, is_projection

REFERENCES_MAX: Final = 64
"""A statement with more references to topics gets no filters, because each reference may read all of WHERE."""
_FILTERED_SIDES: Final = {
    "INNER": ("left", "right"), "LEFT": ("left",), "SEMI": ("left",), "ANTI": ("left",), "RIGHT": ("right",),
}  # fmt: skip
"""The sides of each type of join from which an omitted row removes only the result rows that it is part of."""
_LIKE: Final = "~~"
_SUBSTRING_FUNCTIONS: Final = frozenset((_LIKE, "contains", "starts_with", "ends_with"))


class TableFilter(NamedTuple):
    span: TimeRange = ALL_TIME
    conditions: Sequence[Filter] = ()


def find_table_filters(tree: Json, scans: Mapping[str, ScanPlan], inputs: StatementInputs) -> dict[str, TableFilter]:
    """Return a filter that serves all references to a table, by the table's lower-case name."""
    nodes = [*walk(tree)]
    selects = [one for one in nodes if "where_clause" in one and one.get("type") == "SELECT_NODE"]
    if not selects:
        return {}
    resolver = ScopeResolver(tree, {name: scan.schema for name, scan in scans.items()})
    tables = [one for one in nodes if one.get("type") == "BASE_TABLE" and not resolver.is_cte(one)]
    tables = [one for one in tables if get_text(one, "table_name") in scans]
    if len(tables) > REFERENCES_MAX:
        return {}
    # DuckDB has its own value of `now()`.
    constants, filters = Constants(replace(inputs, now_us=None)), {id(one): TableFilter() for one in tables}
    for select in selects:
        for table, scope in _iter_scopes(select, resolver, DEPTH_MAX):
            scan, columns = scans[scope.table], scope.columns
            if isinstance(source := scan.remote, FieldSource):
                scan, columns = (
                    source.inner,
                    {name: one for name, one in columns.items() if one.stored not in source.fields},
                )
            where, stored = get_node(select, "where_clause"), replace(scope, columns=columns)
            for span, conditions in _bind_conjuncts(where, stored, constants, is_local=scan.remote is None):
                known = filters[id(table)]
                filters[id(table)] = TableFilter(intersect(known.span, span), [*known.conditions, *conditions])
    by_name: dict[str, list[TableFilter]] = {}
    for one in tables:
        by_name.setdefault(get_text(one, "table_name").lower(), []).append(filters[id(one)])
    return {key: _unite(by_name[key], scan) for name, scan in scans.items() if (key := name.lower()) in by_name}


def _bind_conjuncts(
    where: Json, scope: Scope, constants: Constants, *, is_local: bool
) -> Iterator[tuple[TimeRange, Sequence[Filter]]]:
    pending = [where]
    while pending:
        before_long_work()
        if (condition := pending.pop()).get("type") == "CONJUNCTION_AND":
            pending += reversed(get_nodes(condition, "children"))
            continue
        with suppress(NotPushableError, RecursionError):
            if is_local and get_function(condition) in _SUBSTRING_FUNCTIONS:
                yield ALL_TIME, _bind_substring(condition, scope, constants)
                continue
            predicates = read_filter(condition, scope)
            # The epoch of an infinite time is null, but the store's time is not.
            if all(one.operands or one.unit_us is None for one in iter_comparisons(predicates)):
                yield bind_filter(predicates, constants)


def _bind_substring(call: Json, scope: Scope, constants: Constants) -> list[Condition]:
    """Return a condition on a text that every match of LIKE or a similar function has. Raises: NotPushableError."""
    arguments = get_arguments(call)
    column = find_column(arguments[0], scope) if len(arguments) == 2 and is_plain_call(call) else None
    if column is None or column.kind is None or not column.kind.is_text:
        return []
    if not isinstance(pattern := constants.evaluate_scalar(arguments[1]), str):
        return []
    text = max(re.split("[%_]", pattern), key=len) if get_function(call) == _LIKE else pattern
    return [Condition(column.stored, CONTAINS, text[:SUBSTRING_LENGTH_MAX])] if text else []


def _unite(filters: Sequence[TableFilter], scan: ScanPlan) -> TableFilter:
    span, alternatives = reduce(cover_ranges, (one.span for one in filters)), [one.conditions for one in filters]
    if all(alternatives):
        conditions = alternatives[0] if len(alternatives) == 1 else [AnyOf(alternatives)]
        with suppress(InvalidQueryError):  # The conditions are nested too deeply.
            Conditions(conditions, scan.schema)
            return TableFilter(span, conditions)
    return TableFilter(span)


def _iter_scopes(select: Json, resolver: ScopeResolver, depth_left: int) -> Iterator[tuple[Json, Scope]]:
    """Yield the references to topics that a SELECT may filter, each with those of its columns that the SELECT sees."""
    for source, merged in _iter_filtered_sources(select) if depth_left and "sample" not in select else ():
        found: list[tuple[Json, Scope]] = []
        if inner := resolver.find_private_input({"from_table": source}):
            if _computes_row_by_row(inner):
                found = [(table, _project(inner, one)) for table, one in _iter_scopes(inner, resolver, depth_left - 1)]
        elif source.get("type") == "BASE_TABLE" and not resolver.is_cte(source):
            found = [] if (scope := resolver.find_topic({"from_table": source})) is None else [(source, scope)]
        for table, scope in found:
            columns = {name: one for name, one in scope.columns.items() if name not in merged}
            yield table, replace(scope, alias=get_alias(source), columns=columns)


def _iter_filtered_sources(select: Json) -> Iterator[tuple[Json, set[str]]]:
    """Yield the tables and subqueries of FROM that WHERE may filter, each with the names that may not mean its columns.

    A name in USING means the column on the left of that join, even if a table outside of the join has it too.
    """
    first, leading = get_node(select, "from_table"), set[int]()
    while first.get("type") == "JOIN":
        leading.add(id(first))
        first = get_node(first, "left")
    joins = [one for one in iter_joins(select) if "using_columns" in one or one.get("ref_type") == "NATURAL"]
    pending = [get_node(select, "from_table")]
    while pending:
        if (source := pending.pop()).get("type") != "JOIN":
            others = [one for one in joins if source is not first or id(one) not in leading]
            if all("using_columns" in one for one in others):
                yield source, {fold_name(name) for one in others for name in get_strings(one, "using_columns")}
        elif not {"alias", "sample"} & source.keys():
            sides, kind = _FILTERED_SIDES.get(get_text(source, "join_type"), ()), source.get("ref_type")
            is_plain = kind in {"REGULAR", "CROSS", "NATURAL"}
            pending += [get_node(source, one) for one in sides if is_plain or (kind, one) == ("ASOF", "left")]


def _computes_row_by_row(select: Json) -> bool:
    """Return whether each result row of a query depends on only one row of its FROM. An aggregate has no columns."""
    expressions = list_expressions(select, ["select_list"])
    needs_others = any(one["class"] == "WINDOW" or get_function(one) in PER_ROW_FUNCTIONS for one in expressions)
    return is_projection(select) and not needs_others


def _project(select: Json, scope: Scope) -> Scope:
    """Return the columns of a scope that a SELECT passes on, up to the first that DuckDB might give another name."""
    columns: dict[str, TopicColumn] = {}
    names = set[str]()
    for item in get_nodes(select, "select_list"):
        if item.get("class") == "STAR" and not names and get_node(select, "from_table").get("type") != "JOIN":
            with suppress(NotPushableError):
                columns = {fold_name(one.name): one for one in expand_star(item, scope)}
        if has_star(item) or not (name := get_result_name(item)) or name in names:
            break
        names.add(name)
        if (column := find_column(item, scope)) is not None:
            columns[name] = column._replace(name=name)
    return replace(scope, columns=columns)
