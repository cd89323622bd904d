"""Time pruning: derives from a statement's WHERE clauses the time range to read from each table.

Data outside that range is neither opened nor read. This module does no I/O.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from store.model.events import ALL_TIME, TimeRange

from .column_origins import iter_joins, iter_sources
from .constant_times import StatementInputs, fold_timestamp_us
from .cte_scopes import fold_name
from .syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk

OPERATORS: Final = {
    "COMPARE_GREATERTHANOREQUALTO": ">=",
    "COMPARE_GREATERTHAN": ">",
    "COMPARE_LESSTHANOREQUALTO": "<=",
    "COMPARE_LESSTHAN": "<",
    "COMPARE_EQUAL": "=",
}
MIRRORED: Final = {">=": "<=", ">": "<", "<=": ">=", "<": ">", "=": "="}
INNER_JOINS: Final = frozenset(("REGULAR", "CROSS"))

Bound = tuple[str, Json]
"""The operator and the right operand of a comparison, normalized so that `_ts` is on the left."""


def find_time_ranges(tree: Json, inputs: StatementInputs) -> Mapping[str, TimeRange]:
    """Return the time range outside which events cannot affect the result, by lower-case table name.

    `inputs.now_us` must not be later than DuckDB's value of `now()`.
    """
    by_source: dict[int, TimeRange] = {}
    all_nodes = [*walk(tree)]
    for node in all_nodes:
        if node.get("type") == "SELECT_NODE" and "sample" not in node and (where := get_node(node, "where_clause")):
            sources = list(_iter_prunable_tables(get_node(node, "from_table")))
            for source in sources:
                is_alone = len(sources) == 1 and all(one is source for one in _iter_merged_times(node))
                by_source[id(source)] = _find_range(where, source, inputs, is_alone=is_alone)
    spans: dict[str, TimeRange] = {}
    for node in all_nodes:
        if node.get("type") == "BASE_TABLE":
            name, span = get_text(node, "table_name").lower(), by_source.get(id(node), ALL_TIME)
            spans[name] = cover_ranges(spans.get(name, span), span)
    return spans


def cover_ranges(left: TimeRange, right: TimeRange) -> TimeRange:
    return TimeRange(first_ms=min(left.first_ms, right.first_ms), end_ms=max(left.end_ms, right.end_ms))


def iter_time_bounds(where: Json, is_time: Callable[[Json], bool]) -> Iterator[Bound | None]:
    """Yield the time bounds among the AND-ed predicates of a WHERE clause, and None for each other predicate."""
    if where.get("type") == "CONJUNCTION_AND":
        for child in get_nodes(where, "children"):
            yield from iter_time_bounds(child, is_time)
        return
    operator = OPERATORS.get(get_text(where, "type"))
    if where.get("type") == "COMPARE_BETWEEN" and is_time(get_node(where, "input")):
        yield ">=", get_node(where, "lower")
        yield "<=", get_node(where, "upper")
    elif operator is not None and is_time(get_node(where, "left")):
        yield operator, get_node(where, "right")
    elif operator is not None and is_time(get_node(where, "right")):
        yield MIRRORED[operator], get_node(where, "left")
    else:
        yield None


def to_time_range(comparisons: Sequence[tuple[str, int]]) -> TimeRange:
    """Return the range of millisecond timestamps that satisfy all of these (operator, microseconds) comparisons."""
    first_ms, end_ms = ALL_TIME.first_ms, ALL_TIME.end_ms
    for operator, us in comparisons:
        below, above = us // 1_000, -(-us // 1_000)
        if operator in {">=", "="}:
            first_ms = max(first_ms, above)
        if operator == ">":
            first_ms = max(first_ms, below + 1)
        if operator in {"<=", "="}:
            end_ms = min(end_ms, below + 1)
        if operator == "<":
            end_ms = min(end_ms, above)
    return TimeRange(first_ms=first_ms, end_ms=max(first_ms, end_ms))


def _iter_prunable_tables(source: Json) -> Iterator[Json]:
    """Yield the tables whose rows reach WHERE unchanged. Only inner and cross joins are followed.

    Other joins choose among rows before WHERE applies, so pruning their inputs could change the result.
    """
    if source.get("type") == "BASE_TABLE" and not {"sample", "column_name_alias"} & source.keys():
        yield source
    elif source.get("type") == "JOIN" and source.get("join_type") == "INNER" and source.get("ref_type") in INNER_JOINS:
        yield from _iter_prunable_tables(get_node(source, "left"))
        yield from _iter_prunable_tables(get_node(source, "right"))


def _iter_merged_times(select: Json) -> Iterator[Json]:
    """Yield the first source of each join that may merge `_ts`. A merged name hides the `_ts` of all other tables."""
    for join in iter_joins(select):
        if join.get("ref_type") == "NATURAL" or "_ts" in map(fold_name, get_strings(join, "using_columns")):
            yield next(iter_sources({"from_table": join}))


def _find_range(where: Json, source: Json, inputs: StatementInputs, *, is_alone: bool) -> TimeRange:
    table = source.get("alias") or source.get("table_name")

    def is_time(expression: Json) -> bool:
        names = get_strings(expression, "column_names")
        return names == [table, "_ts"] or (is_alone and names == ["_ts"])

    comparisons: list[tuple[str, int]] = []
    for bound in iter_time_bounds(where, is_time):
        if bound is None:
            continue
        operator, expression = bound
        # DuckDB evaluates `now()` later, so the current time is valid only as a lower bound.
        us = fold_timestamp_us(expression, inputs if operator in {">=", ">"} else replace(inputs, now_us=None))
        if us is not None:
            comparisons.append((operator, us))
    return to_time_range(comparisons)
