"""Finds where a statement's rows or aggregates depend on a column of a materialized view that has gaps. Pure."""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Final

from store.inspection.topic_warnings import TopicWarning

from ...checks.reads import ColumnInspector
from ..analysis.lineage import ColumnTracer, iter_compared_columns
from ..binding.bindings import Binding, Column, Relation
from ..syntax.expressions import is_aggregate, is_constant, list_sort_keys
from ..syntax.syntax_tree import Json, get_node, get_nodes, get_text
from .table_filters import TableFilters

_CLAUSES: Final = ("where_clause", "group_expressions", "having", "qualify")


def check_gap_uses(binding: Binding, filters: TableFilters, gaps: Mapping[str, ColumnInspector]) -> list[TopicWarning]:
    """Return the warnings for a statement that no pass has changed yet. `gaps` is keyed by table name."""
    tracer = _GapTracer(binding, filters, gaps)
    warnings: list[TopicWarning] = []
    for query in binding.queries:
        warnings += tracer.trace_expressions([*_iter_deciding_expressions(query)])
        warnings += tracer.trace_columns(iter_compared_columns(query))
    return tracer.deduplicate(warnings)


def _iter_deciding_expressions(query: Relation) -> Iterator[object]:
    """Yield the parts of a query that select, group or combine rows."""
    yield from (query.node.get(clause) for clause in _CLAUSES)
    yield from (get_node(join.node, "condition") for join in query.joins)
    yield from (one for one in query.expressions if is_aggregate(one) or one["class"] == "WINDOW")
    yield from (one for one in query.expressions if one.get("subquery_type") == "ANY")
    modifiers = get_nodes(query.node, "modifiers")
    yield from (get_nodes(modifier, "distinct_on_targets") for modifier in modifiers)
    # An order alone changes no row.
    if any(get_text(modifier, "type") != "ORDER_MODIFIER" for modifier in modifiers):
        yield list_sort_keys(modifiers)


class _GapTracer(ColumnTracer[TopicWarning]):
    """Returns a warning for each column of a view that is read within its gaps."""

    def __init__(self, binding: Binding, filters: TableFilters, gaps: Mapping[str, ColumnInspector]) -> None:
        super().__init__(binding)
        self._filters = filters
        self._gaps = gaps

    def inspect(self, origin: Column) -> list[TopicWarning]:
        if origin.source is None or origin.stored is None or origin.table not in self._gaps:
            return []
        span, conditions = self._filters.get_bounds(origin.source)
        return self._gaps[origin.table].list_warnings([origin.stored.stored], span, conditions)

    def coalesce(self, operands: Sequence[Json]) -> list[TopicWarning]:
        # Another column can fill a gap, but a constant only hides it.
        parts = [self.trace_expressions(operand) for operand in operands if not is_constant(operand)]
        return [warning for part in parts for warning in part] if all(parts) else []

    def identify(self, finding: TopicWarning) -> Hashable:
        return finding.topic, finding.attribute
