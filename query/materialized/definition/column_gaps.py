"""Follows the times for which a source view lacks a column into the columns that are computed from it. Pure."""

from collections.abc import Mapping, Sequence
from functools import reduce

from msgspec.structs import replace

from sharding.api.materialized import Ranges, StepQuery

from ...sql.binding.bindings import Binding, Column
from ...sql.pushdown.plans import Scope, SelectItem
from ...sql.syntax.expressions import is_aggregate, is_constant, iter_expressions
from ...sql.syntax.syntax_tree import Json, get_node, get_nodes, walk
from ..range_sets import cover_windows, intersect_ranges, merge_ranges


def inherit_gaps(query: StepQuery, items: Sequence[SelectItem], scope: Scope, gaps: Mapping[str, Ranges]) -> StepQuery:
    """`gaps` is keyed by the source's stored names. Those of `_ts` are the times in which a filter lacked its input."""
    finder = _GapFinder(scope, gaps)
    row_gaps = finder.find_row_gaps()
    column_gaps: dict[str, Ranges] = {}
    null_ranges: dict[str, Ranges] = {}
    for name, expression in items:
        found = finder.find(expression) + row_gaps
        if not found:
            continue
        column_gaps[name] = cover_windows(query.grid, found)
        if _has_aggregate(expression, scope.binding):
            null_ranges[name] = column_gaps[name]
    return replace(query, column_gaps=column_gaps, null_ranges=null_ranges)


class _GapFinder:
    """Finds the times in which an expression of a view's query lacks an input."""

    def __init__(self, scope: Scope, gaps: Mapping[str, Ranges]) -> None:
        self._scope = scope
        self._gaps = gaps
        self._select = scope.binding.queries[0]
        self._lookup_gaps: Ranges = ()
        """The times in which a join lacked its key, and so the columns of the lookup tables."""
        self._inner_join_gaps: Ranges = ()
        for join in self._select.joins:
            key_gaps = self.find(get_node(join.node, "condition"))
            key_gaps += self._find_in_columns([*join.partners, *join.using])
            self._lookup_gaps += key_gaps
            if join.node["join_type"] != "LEFT":
                self._inner_join_gaps += key_gaps

    def find_row_gaps(self) -> Ranges:
        """Return the times in which whole rows may be missing, because a filter lacked its input."""
        found = self._gaps.get("_ts", ()) + self._inner_join_gaps
        found += self.find(get_node(self._select.node, "where_clause"))
        found += self.find(get_node(self._select.node, "having"))
        return found

    def find(self, expression: Json) -> Ranges:
        if not expression:
            return ()
        binding = self._scope.binding
        found: Ranges = ()
        for node in iter_expressions(expression, _is_coalesce):
            if _is_coalesce(node):  # Another column can fill a gap, but a constant only hides it.
                parts = [self.find(child) for child in get_nodes(node, "children") if not is_constant(child)]
                found += reduce(intersect_ranges, parts or [()])
            elif node.get("class") == "COLUMN_REF" or id(node) in binding.receivers:
                found += self._find_in_columns(binding.list_inputs(node))
        return merge_ranges(found)

    def _find_in_columns(self, columns: Sequence[Column]) -> Ranges:
        found: Ranges = ()
        for column in columns:
            for origin in column.list_origins():
                found += self._find_in_origin(origin)
        return found

    def _find_in_origin(self, origin: Column) -> Ranges:
        is_of_source = origin.source is not None and origin.source.alias == self._scope.alias
        if origin.stored is None or not is_of_source:
            return self._lookup_gaps
        if origin.stored.stored == "_value":  # The value has all columns.
            return tuple(gap for ranges in self._gaps.values() for gap in ranges)
        return self._gaps.get(origin.stored.stored, ())


def _is_coalesce(node: Json) -> bool:
    return node.get("type") == "OPERATOR_COALESCE"


def _has_aggregate(expression: Json, binding: Binding) -> bool:
    aliased = (one.expression for node in walk(expression) for one in binding.list_origins(node) if one.expression)
    return any(map(is_aggregate, walk(expression))) or any(_has_aggregate(one, binding) for one in aliased)
