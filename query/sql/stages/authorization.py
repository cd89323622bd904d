"""Finds every topic that a statement reads, also behind patterns and `__current`, and checks the requester's ACLs.

The plain table names need no check here, because the analysis resolves a name only to a topic that may be read.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC

from sharding.api.node import NodeApi
from store.model.events import ALL_TIME, TimeRange

from ...checks.view_spans import narrow_view_span
from ..binding.current_tables import authorize_current
from ..binding.statement import Statement, is_listing
from ..passes.local_times import reject_local_times
from ..pushdown.table_filters import TableFilters
from ..sources.match_recognize_table import PlannedMatch, plan_match
from ..syntax.constant_times import cover_ranges
from ..syntax.match_recognize_parser import MatchClause
from .analysis import AnalyzedStatement, hide_missing_topics
from .request import StatementRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorizedStatement:
    """A statement, and all that it reads."""

    analyzed: AnalyzedStatement
    filters: TableFilters
    matches: Mapping[str, PlannedMatch]
    """The plans of the MATCH_RECOGNIZE clauses, by table name."""
    topics: Sequence[str]
    """The topics and views on which the requester must keep Read until the last row is sent."""
    spans: Mapping[str, TimeRange]
    """For each topic that needs a snapshot, the time range that covers all of its uses."""


def authorize(request: StatementRequest, analyzed: AnalyzedStatement, *, is_step: bool = False) -> AuthorizedStatement:
    """Raises: InvalidQueryError, ForbiddenError."""
    statement = analyzed.statement
    filters = analyzed.pushdown
    if not isinstance(filters, TableFilters):  # The store has declined to compute the whole statement.
        filters = TableFilters(statement.tree, analyzed.binding, request.inputs)
    matches = _plan_matches(request, analyzed.clauses, is_step=is_step)

    topics = _list_topics(statement, matches)
    for name in statement.current:
        topics += authorize_current(request.node, statement.tables[name], request.requester)

    spans = _merge_spans(request.node, analyzed, filters, matches)
    return AuthorizedStatement(analyzed=analyzed, filters=filters, matches=matches, topics=topics, spans=spans)


def _plan_matches(
    request: StatementRequest, clauses: Mapping[str, MatchClause], *, is_step: bool
) -> dict[str, PlannedMatch]:
    """Plan the MATCH_RECOGNIZE clauses, which also resolves and authorizes their inputs."""
    if request.inputs.zone is not UTC:
        for clause in clauses.values():
            reject_local_times(clause)
    is_postgresql = request.dialect is not None and request.dialect.is_postgresql
    with hide_missing_topics(request):
        return {
            name: plan_match(
                clause, request.node, request.requester, request.now_ms, is_postgresql=is_postgresql, is_step=is_step
            )
            for name, clause in clauses.items()
        }


def _list_topics(statement: Statement, matches: Mapping[str, PlannedMatch]) -> list[str]:
    """Return every topic and view whose records or schema the node gives to the statement."""
    tables = [topic for name, topic in statement.tables.items() if not is_listing(topic) and name not in matches]
    return tables + [match.topic for match in matches.values()]


def _merge_spans(
    node: NodeApi, analyzed: AnalyzedStatement, filters: TableFilters, matches: Mapping[str, PlannedMatch]
) -> dict[str, TimeRange]:
    statement = analyzed.statement
    uses: list[tuple[str, TimeRange]] = []
    for name in analyzed.schemas:
        topic = statement.tables[name]
        # The last record of a key may have any time.
        references = [] if name in statement.latest else filters.list_bounds(name)
        for span, conditions in references or [(ALL_TIME, ())]:
            uses.append((topic, narrow_view_span(node, topic, span, conditions)))
    uses += [(match.topic, match.selection.span) for match in matches.values()]

    spans: dict[str, TimeRange] = {}
    for topic, span in uses:
        spans[topic] = cover_ranges(spans.get(topic, span), span)
    return spans
