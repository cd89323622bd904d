"""Follows a statement's expressions back to the stored columns, and collects findings about those. Pure."""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Generic, TypeVar

from ..binding.bindings import Binding, Column, Relation
from ..syntax.expressions import iter_expressions, keeps_rows
from ..syntax.syntax_tree import Json, get_node, get_nodes

Finding = TypeVar("Finding")


class ColumnTracer(ABC, Generic[Finding]):
    """Traces a statement that no pass has changed yet. A subclass says what it finds, and what `coalesce` repairs."""

    def __init__(self, binding: Binding) -> None:
        self._binding = binding
        self._by_origin: dict[Column, list[Finding]] = {}
        self._unnamed: dict[int, list[Column]] = {}
        """The columns behind each whole row and `COLUMNS`, and the results of each subquery that IN compares."""
        for node, source in binding.whole_rows:
            self._unnamed.setdefault(id(node), []).extend(source.columns.values())
        for star in binding.stars:
            self._unnamed[id(star.node)] = [column for source in star.items for column in source.columns.values()]
        queries = {id(query.node): query for query in binding.queries}
        for node in binding.expressions:
            subquery = queries.get(id(get_node(get_node(node, "subquery"), "node")))
            if subquery is not None and node.get("subquery_type") == "ANY":
                self._unnamed[id(node)] = subquery.columns

    @abstractmethod
    def inspect(self, origin: Column) -> list[Finding]:
        """Return the findings about a stored column of a source."""

    @abstractmethod
    def coalesce(self, operands: Sequence[Json]) -> list[Finding]:
        """Return the findings that remain in the `coalesce` of some operands."""

    @abstractmethod
    def identify(self, finding: Finding) -> Hashable:
        """Return a key that is equal for findings of which one suffices."""

    def trace_expressions(self, root: object) -> list[Finding]:
        findings: list[Finding] = []
        for node in iter_expressions(root, _is_coalesce):
            if _is_coalesce(node):
                findings += self.coalesce(get_nodes(node, "children"))
                continue
            if node["class"] == "SUBQUERY":
                findings += self.trace_expressions(node.get("child"))
            column = self._binding.resolve(node) or self._binding.receivers.get(id(node))
            findings += self.trace_columns([column] if column else self._unnamed.get(id(node), ()))
        return self.deduplicate(findings)

    def trace_columns(self, columns: Iterable[Column]) -> list[Finding]:
        findings: list[Finding] = []
        for origin in (origin for column in columns for origin in column.list_origins()):
            if origin not in self._by_origin:
                self._by_origin[origin] = []  # This ends a cycle.
                is_stored = origin.source is not None and origin.stored is not None
                self._by_origin[origin] = (
                    self.inspect(origin) if is_stored else self.trace_expressions(origin.expression)
                )
            findings += self._by_origin[origin]
        return findings

    def trace_result(self) -> list[Finding]:
        """Trace all that the statement's result depends on. That omits the columns of a subquery that nothing reads."""
        findings: list[Finding] = []
        for position, query in enumerate(self._binding.queries):
            findings += self.trace_expressions([*_iter_clauses(query)])
            findings += self.trace_columns(iter_compared_columns(query))
            has_unknown_readers = query.is_opaque or query.sure_count is not None or "cte_name" in query.node
            if not position or has_unknown_readers:
                findings += self.trace_columns(query.columns)
            for operand in query.operands if has_unknown_readers else ():
                findings += self.trace_columns(operand.columns)
        for node, source in self._binding.whole_rows:
            if "class" not in node:  # PIVOT, UNPIVOT and NATURAL JOIN read columns without an expression.
                findings += self.trace_columns(source.columns.values())
        return self.deduplicate(findings)

    def deduplicate(self, findings: Iterable[Finding]) -> list[Finding]:
        return [*{self.identify(finding): finding for finding in findings}.values()]


def iter_compared_columns(query: Relation) -> Iterator[Column]:
    """Yield the columns that USING, DISTINCT, GROUP BY ALL or a set operation compares without an expression."""
    for join in query.joins:
        yield from join.using
        yield from join.partners
    if not keeps_rows(query.node):
        yield from query.columns


def _iter_clauses(query: Relation) -> Iterator[object]:
    """Yield the parts of a query that have its expressions, except for the select list."""
    for clause in ("where_clause", "group_expressions", "having", "qualify", "modifiers"):
        yield query.node.get(clause)
    for join in query.joins:
        yield get_node(join.node, "condition")
    for source in query.sources:
        if source.node.get("type") not in {"SUBQUERY", "BASE_TABLE"}:
            yield source.node


def _is_coalesce(node: Json) -> bool:
    return node.get("type") == "OPERATOR_COALESCE"
