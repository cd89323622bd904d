"""MATCH_RECOGNIZE results as DuckDB tables. Every scan runs the pattern again in a history worker process."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING

from sharding.access.interfaces import Requester
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.topics.text_numbers import list_text_numbers
from store.errors import InvalidQueryError
from store.model.events import TimeRange
from store.model.identifiers import unquote_name
from store.model.queries import iter_conditions
from store.model.schema import AttributeType
from store.runs.format import attribute_field
from store.runs.timestamp_units import with_time_unit

from ...patterns.errors import HistoryEndedError
from ...patterns.execution import EventSelection, HistoryExecutor
from ...patterns.parser import NameScope, parse_condition
from ...patterns.plan import BUILTIN_COLUMNS, QueryPlan
from ...patterns.planner import plan_query
from ...patterns.predicate_pushdown import to_exact_conditions
from ...patterns.query_specs import CepQuery, RecognizeSpec
from ...patterns.result_schema import to_arrow_type
from ...patterns.worker_pool import HistoryWorkerPool
from ..binding.binder import check_spelling
from ..binding.statement import NoTableError
from ..binding.table_names import TableResolver
from ..engine.infinite_times import to_sql_column
from ..engine.process import SqlConnection
from ..syntax.constant_times import to_time_range
from ..syntax.errors import SqlEndedError
from ..syntax.lexer import tokenize
from ..syntax.match_recognize_parser import MatchClause
from ..syntax.quoting import quote_name

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class PlannedMatch:
    """A validated and planned MATCH_RECOGNIZE clause. `description` names its pattern and input for EXPLAIN."""

    topic: str
    query: CepQuery
    plan: QueryPlan
    selection: EventSelection
    description: str

    @property
    def schema(self) -> "pa.Schema":
        import pyarrow as pa

        fields = [
            attribute_field(name, kind) if isinstance(kind, AttributeType) else pa.field(name, to_arrow_type(kind))
            for name, kind in self.plan.columns.items()
        ]
        return with_time_unit(pa.schema(fields), "us")


def plan_match(
    clause: MatchClause, node: NodeApi, requester: Requester | None, now_ms: int, *, is_postgresql: bool, is_step: bool
) -> PlannedMatch:
    """Resolve the topic of a MATCH_RECOGNIZE clause, and validate and plan the clause. Raises: InvalidQueryError."""
    tables = TableResolver(node, requester)
    if (name := tables.resolve(clause.table)) is None:
        if (whole := tables.resolve_derived(clause.table)) is not None:
            raise InvalidQueryError(f"MATCH_RECOGNIZE needs all events of a topic, so use {whole} as its input.")
        raise NoTableError(".".join(clause.table))
    topic = node.topics.get(name)
    if topic.is_view:
        raise InvalidQueryError(f"MATCH_RECOGNIZE reads only topics, but {name} is a view.")
    clauses = (clause.where, *map(quote_name, clause.by), *clause.measures.values(), *clause.define.values())
    for token, following in pairwise(tokenize(" ; ".join([*clauses, ""]))):
        if token.is_name and following.text != ".":
            check_spelling(unquote_name(token.text), topic.schema)
    attributes = {} if topic.schema is None else topic.schema.attributes
    names = NameScope({**attributes, **BUILTIN_COLUMNS}, now_ms=now_ms)
    rows = RecognizeSpec(
        pattern=clause.pattern,
        define=dict(clause.define),
        measures=dict(clause.measures),
        skip=clause.skip,
        within=clause.within,
        now_ms=now_ms,
        is_postgresql=is_postgresql,
        # One event with a zero must not block a materialized view, which stores null for any quotient by zero.
        rejects_zero_divisor=not is_step,
    )
    by = [names.resolve_attribute(one) for one in clause.by]
    query = CepQuery(topics=[name], attributes=attributes, asked=rows, by=by)
    events = f"the events where {clause.where}" if clause.where else "all events"
    description = f"PATTERN ({clause.pattern}) in {events} of {name}"
    plan, selection = plan_query(query), _select_events(clause.where, names)
    text_numbers = list_text_numbers(topic.configs, topic.schema)
    plan.reject_text_order(text_numbers)
    for condition in iter_conditions(selection.conditions):
        if condition.attribute in text_numbers and condition.operator in {"<", "<=", ">", ">="}:
            raise InvalidQueryError(
                f"The values of {condition.attribute} are numbers in text, so their order is ambiguous. Move the"
                " comparison to DEFINE, and cast the attribute there."
            )
    return PlannedMatch(name, query, plan, selection, description)


def _select_events(where: str, names: NameScope) -> EventSelection:
    """Convert the WHERE clause of MATCH_RECOGNIZE's input to a time range and predicates for the scan.

    Raises: InvalidQueryError.
    """
    if not where:
        return EventSelection(span=TimeRange())
    conditions = to_exact_conditions(parse_condition(where, names))
    if conditions is None:
        raise InvalidQueryError(
            f"MATCH_RECOGNIZE does not support the filter WHERE {where}. Use only comparisons of attributes with"
            " constants, joined by AND, and move other conditions to DEFINE."
        )
    times = [(one.operator, one.value) for one in conditions if one.attribute == "_ts" and one.operator != "!="]
    span = to_time_range([(sign, value * 1_000) for sign, value in times if isinstance(value, int)])
    return EventSelection(span=span, conditions=conditions)


class MatchTable:
    """The matches of one MATCH_RECOGNIZE clause, streamed to DuckDB as a table.

    `error` keeps the exception that ended a scan, because DuckDB reports only its text.
    """

    def __init__(self, planned: PlannedMatch, snapshot: StreamSnapshot, pool: HistoryWorkerPool) -> None:
        self.schema = planned.schema
        self.error: Exception | None = None
        self._planned = planned
        self._scan = snapshot.scan_plan
        self._pool = pool
        self._searches: list[HistoryExecutor] = []

    @property
    def description(self) -> str:
        """The EXPLAIN line for this table: its pattern, and how much of the topic has been read so far."""
        counts = self._scan.counts
        return f"{self._planned.description}; {counts.events} events and {counts.row_groups} row groups read"

    def define(self, connection: SqlConnection, name: str) -> None:
        connection.stream(name, self)

    def find_cause(self, message: str) -> Exception | None:
        del message
        return self.error

    def cancel(self) -> None:
        """Cancel all scans of this table. Does not block."""
        for one in self._searches:
            one.cancel()

    def batches(self) -> "Iterator[pa.RecordBatch]":
        planned = self._planned
        search = HistoryExecutor(planned.query, planned.plan, planned.selection, [self._scan], self._pool)
        self._searches.append(search)
        try:
            for batch in search.batches():
                yield self._convert_batch(batch)
        except HistoryEndedError as error:
            self.error = SqlEndedError(error.reason)
            raise self.error from error
        except Exception as error:
            self.error = error
            raise

    def _convert_batch(self, batch: "pa.RecordBatch") -> "pa.RecordBatch":
        import pyarrow as pa

        columns = [to_sql_column(batch.column(field.name), field) for field in self.schema]
        return pa.RecordBatch.from_arrays(columns, schema=self.schema)
