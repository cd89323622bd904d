"""The SQL service and query planner: parses, authorizes and plans statements, and returns Arrow batches.

A statement sees only the topics that its requester may read, in snapshots that are taken when it starts.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

import time
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Container, Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.streams import ResultMetadata, StreamSnapshot
from sharding.api.topics import TopicsApi
from store.errors import InvalidQueryError
from store.inspection.topic_warnings import TopicWarning
from store.model.events import TimeRange
from store.model.fields import AttributeType
from store.model.queries import RECORD_COLUMNS
from store.model.timestamps import format_nanoseconds
from store.query.planner import ScanPlan

from ..batched_result import BatchedResult
from ..history.colocation import take_snapshots as readings_of
from ..history.service import list_used_columns, merge_freshness
from ..history.worker_pool import HistorySettings, HistoryWorkerPool
from .constant_times import StatementInputs
from .engine import SqlEngine
from .execution import BatchChunk, StatementExecutor, Table, read_chunk
from .explain import add_scan_summary
from .index_only import plan_index_only
from .information_schema import build_listing, list_readable_topics
from .json_arguments import decode_json_arguments
from .match_recognize_parser import MatchClause, extract_match_clauses
from .match_recognize_table import MatchTable, PlannedMatch, plan_match
from .parameter_types import ParameterType, create_empty_table, find_cast_parameters, infer_parameter_types
from .parser import SqlParser
from .process import SqlConnection
from .pushdown_tables import (
    ConstantEvaluator,
    build_index_only_result,
    name_subqueries,
    push_down_aggregates,
    substitute_result,
)
from .result_schema import (
    Parameters,
    SqlPlan,
    check_bindable,
    infer_schema,
    list_parameters,
    list_stand_ins,
    table_schema,
    view_schema,
)
from .sandboxes import Sandboxes
from .shadowed_keys import check_statement
from .statement import LISTINGS, NoTableError, Statement, analyze_statement
from .syntax_tree import Json, get_nodes, get_text, walk
from .table_names import TableResolver
from .tables import TopicTable, deduplicate_names
from .time_pruning import cover_ranges, find_time_ranges
from .views import ViewTable
from .worker_messages import BATCH_ROWS

if TYPE_CHECKING:
    import pyarrow as pa

INLINE_CHARACTERS_MAX: Final = 1 << 15
"""The largest cached syntax tree that is analyzed on the event loop, which takes about two milliseconds."""


class SqlService:
    """Runs SQL statements. It owns the engine and limits how many statements run at once."""

    def __init__(self, node: NodeApi, engine: SqlEngine, pool: HistoryWorkerPool | None = None) -> None:
        """Create the service. `pool` provides the worker processes for MATCH_RECOGNIZE."""
        self._node = node
        self._engine = engine
        self._pool = pool or HistoryWorkerPool(HistorySettings())
        self._parser = SqlParser()
        self._sandboxes = Sandboxes(node)
        self._limiter = anyio.CapacityLimiter(engine.settings.statements_max)

    async def query(self, text: str, parameters: Parameters, requester: Requester | None) -> BatchedResult:
        """Plan and start a SQL statement, and return its result as a stream of Arrow batches.

        `requester` is None for the program that embeds the node, which may read every topic.

        Raises: InvalidQueryError, QueryTooLargeError, TimedOutError, ForbiddenError, SqlMissingError, and any error of
        a query on one of the statement's topics.
        """
        inputs, executor = _make_inputs(parameters), StatementExecutor(self._engine, self._limiter)
        try:
            text, clauses = extract_match_clauses(text)
            statement, spans = await self._parse_statement(text, requester, executor, inputs, clauses)
            matches = self._plan_matches(clauses, requester, inputs)
            reads_attributes = matches or statement.columns is None or not statement.columns <= RECORD_COLUMNS
            finality = Finality.IF_PASSED if reads_attributes else Finality.NO_ATTRIBUTES
            by_topic = await readings_of(self._node, self._merge_spans(statement, spans, matches), finality)
            topics = _list_topics(statement, matches)
            executor.use_sandbox(self._sandboxes.authorize(requester, topics))
            snapshots = {name: by_topic[one] for name, one in statement.tables.items() if one in by_topic}
            executor.matches = {name: MatchTable(one, by_topic[one.topic], self._pool) for name, one in matches.items()}
            tables: dict[str, Table] = {
                name: TopicTable(one.scan_plan, statement.columns, spans[name.lower()])
                for name, one in snapshots.items()
            }
            others = {name: one for name, one in statement.tables.items() if name not in {*snapshots, *matches}}
            listings = {
                name: partial(build_listing, one, list_readable_topics(self._node, requester))
                for name, one in others.items()
                if one in LISTINGS
            }
            tables |= {
                name: ViewTable(self._node, self._node.topics.get(one))
                for name, one in others.items()
                if name not in listings
            }
            tables |= executor.matches
            scans = {name: one.scan_plan for name, one in snapshots.items()}
            warnings = await _find_warnings(statement, matches, by_topic)

            executor.tables, executor.snapshots = [*tables.values()], [*by_topic.values()]
            parameters = _keep_nanoseconds(parameters, topics, self._node.topics)
            bound = _BoundStatement(statement, parameters, scans, tables, listings, inputs)
            started = await executor.run(lambda connection: _start_query(bound, connection, self._parser))
        except BaseException:
            executor.close()
            raise
        meta = replace(_merge_metadata(self._node, [*by_topic.values()], started.from_index), warnings=warnings)
        batches = ResultStream(started, executor, partial(self._check_access, requester, topics))
        return BatchedResult(schema=started.schema, batches=batches, meta=meta)

    async def plan(
        self, text: str, parameters: Parameters | None, requester: Requester | None, *, infer_types: bool = False
    ) -> SqlPlan:
        """Return the result schema and parameter names of a statement without reading events.

        `parameters` is None if the values are not known yet. `infer_types` also infers the types of the parameters.

        Raises: the same errors as `query`, except those that arise from reading events.
        """
        executor = StatementExecutor(self._engine, self._limiter)
        try:
            text, clauses = extract_match_clauses(text)
            inputs = _make_inputs(())
            statement, _ = await self._parse_statement(text, requester, executor, StatementInputs(None), clauses)
            matches = self._plan_matches(clauses, requester, inputs)
            topics = _list_topics(statement, matches)
            executor.use_sandbox(self._sandboxes.authorize(requester, topics))
            if parameters is not None:
                parameters = _keep_nanoseconds(parameters, topics, self._node.topics)
            names = list_parameters(statement)
            is_typed = infer_types and bool(names)
            tables = {
                name: matches[name].schema.empty_table()
                if name in matches
                else _make_empty_table(one, self._node.topics)
                for name, one in statement.tables.items()
            }

            def define_tables(connection: SqlConnection) -> tuple[Sequence[ParameterType], frozenset[str]]:
                casts = find_cast_parameters(statement.tree) if is_typed else frozenset[str]()
                for name, table in tables.items():
                    if is_typed:
                        create_empty_table(connection, name, table)
                    else:
                        connection.register(name, table)
                if not statement.explain_prefix:
                    decode_json_arguments(statement.tree, partial(self._parser.format_expression, connection))
                return infer_parameter_types(connection, statement.tree, names, self._parser) if is_typed else (), casts

            types, casts = await executor.run(define_tables)
            for values in list_stand_ins(names, types) if parameters is None else [parameters]:
                try:
                    infer = partial(infer_schema, statement=statement, values=values, parser=self._parser)
                    return SqlPlan(await executor.run(infer), names, types, casts)
                except InvalidQueryError:
                    if parameters is not None or not names:
                        raise
            if is_typed:
                await executor.run(partial(check_bindable, statement=statement, parser=self._parser))
            return SqlPlan(None, names, types, casts)
        finally:
            executor.close()

    def close(self) -> None:
        self._engine.close()
        self._pool.close()

    def _check_access(self, requester: Requester | None, topics: Sequence[str]) -> None:
        """Raise ForbiddenError unless the requester may read all of these topics."""
        if requester is not None:
            for topic in topics:
                self._node.access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, topic)

    def _plan_matches(
        self, clauses: Mapping[str, MatchClause], requester: Requester | None, inputs: StatementInputs
    ) -> dict[str, PlannedMatch]:
        """Plan the MATCH_RECOGNIZE clauses of a statement. Raises: InvalidQueryError, ForbiddenError."""
        now_ms = (inputs.now_us or 0) // 1_000
        with self._hide_missing_topics(requester):
            return {name: plan_match(one, self._node, requester, now_ms) for name, one in clauses.items()}

    async def _parse_statement(
        self,
        text: str,
        requester: Requester | None,
        executor: StatementExecutor,
        inputs: StatementInputs,
        matches: Container[str],
    ) -> _AnalyzedStatement:
        """Parse and analyze a statement, on the event loop if its tree is cached and small, otherwise in a thread.

        `matches` has the table names that stand for MATCH_RECOGNIZE clauses. Raises: InvalidQueryError, ForbiddenError.
        """
        cached = self._parser.get_cached(text)
        if cached is not None and len(cached) <= INLINE_CHARACTERS_MAX:
            return self._analyze(text, requester, lambda _: cached, inputs, matches)
        executor.use_sandbox(self._sandboxes.authorize(requester))
        return await executor.run(
            lambda connection: self._analyze(
                text, requester, lambda sql: self._parser.parse(connection, sql), inputs, matches
            )
        )

    def _analyze(
        self,
        text: str,
        requester: Requester | None,
        parse: Callable[[str], str],
        inputs: StatementInputs,
        matches: Container[str],
    ) -> _AnalyzedStatement:
        names = TableResolver(self._node, requester)
        with self._hide_missing_topics(requester):
            statement = analyze_statement(
                text, parse, lambda path: path[0] if path[0] in matches else names.resolve(path)
            )
            topics = {
                name: one for name, one in statement.tables.items() if one not in LISTINGS and name not in matches
            }
            check_statement(statement.tree, {name: self._node.topics.get(one).schema for name, one in topics.items()})
            return _AnalyzedStatement(statement, find_time_ranges(statement.tree, inputs))

    @contextmanager
    def _hide_missing_topics(self, requester: Requester | None) -> Generator[None]:
        try:
            yield
        except NoTableError as error:
            if requester is not None:
                # A requester who may not read a topic must not learn whether it exists.
                self._node.access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, error.name)
            raise

    def _merge_spans(
        self, statement: Statement, spans: Mapping[str, TimeRange], matches: Mapping[str, PlannedMatch]
    ) -> Mapping[str, TimeRange]:
        """Return, for each topic that the statement reads, the time range that covers all of its uses."""
        named = [
            (topic, spans[name.lower()])
            for name, topic in statement.tables.items()
            if topic not in LISTINGS and name not in matches and not self._node.topics.get(topic).is_view
        ]
        merged: dict[str, TimeRange] = {}
        for topic, span in [*named, *((one.topic, one.selection.span) for one in matches.values())]:
            merged[topic] = cover_ranges(merged.get(topic, span), span)
        return merged


class _AnalyzedStatement(NamedTuple):
    """An analyzed statement, with the time range that it can read from each table."""

    statement: Statement
    spans: Mapping[str, TimeRange]


@dataclass(frozen=True, slots=True)
class _BoundStatement:
    """A statement with its parameters and all of its data sources."""

    statement: Statement
    parameters: Parameters
    scans: Mapping[str, ScanPlan]
    tables: Mapping[str, Table]
    listings: Mapping[str, Callable[[], pa.Table]]
    inputs: StatementInputs


@dataclass(frozen=True, slots=True)
class _StartedQuery:
    """A running query and the first chunk of its result.

    `schema` is the reader's schema with unique column names, because JSON would merge two columns of the same name.
    """

    schema: pa.Schema
    reader: pa.RecordBatchReader
    from_index: Sequence[str]
    first: BatchChunk


def _list_topics(statement: Statement, matches: Mapping[str, PlannedMatch]) -> list[str]:
    """Return every topic and view whose records or schema the node gives to the statement."""
    tables = [topic for name, topic in statement.tables.items() if topic not in LISTINGS and name not in matches]
    return [*tables, *(one.topic for one in matches.values())]


async def _find_warnings(
    statement: Statement, matches: Mapping[str, PlannedMatch], snapshots: Mapping[str, StreamSnapshot]
) -> list[TopicWarning]:
    """Return the warnings about the attributes that a statement may use, from all of its topics."""
    tables = {topic for name, topic in statement.tables.items() if name not in matches}
    found: list[TopicWarning] = []
    for topic, snapshot in snapshots.items():
        used = {
            name
            for one in matches.values()
            if one.topic == topic
            for name in list_used_columns(one.plan, one.selection)
        }
        if topic in tables and statement.columns is not None and (schema := snapshot.scan_plan.schema) is not None:
            used.update(one for one in schema.attributes if one.lower() in statement.columns)
        found += await snapshot.find_warnings(None if topic in tables and statement.columns is None else used)
    return found


def _keep_nanoseconds(parameters: Parameters, names: Sequence[str], topics: TopicsApi) -> Parameters:
    """Convert times with digits below the microsecond to text, if one of the topics has a `timestamp(ns)` attribute.

    DuckDB would drop those digits of a datetime. It converts text to the type of the other operand, so the parameter
    can still be compared with `_ts`.
    """
    if not any(map(format_nanoseconds, parameters.values() if isinstance(parameters, Mapping) else parameters)):
        return parameters
    schemas = (topics.get(name).schema for name in names)
    if not any(one is not None and AttributeType.TIMESTAMP_NS in one.attributes.values() for one in schemas):
        return parameters
    if isinstance(parameters, Mapping):
        return {name: format_nanoseconds(one) or one for name, one in parameters.items()}
    return [format_nanoseconds(one) or one for one in parameters]


def _make_inputs(parameters: Parameters) -> StatementInputs:
    """Combine the current time with a statement's parameters. Positional ones are named by number, as in DuckDB."""
    named = parameters if isinstance(parameters, Mapping) else {str(i): one for i, one in enumerate(parameters, 1)}
    return StatementInputs(time.time_ns() // 1_000, named)


def _has_exact_parameters(tree: Json, inputs: StatementInputs) -> bool:
    """Return whether the supplied parameters are exactly those that the statement uses."""
    (statement,) = get_nodes(tree, "statements")
    return {get_text(one, "key") for one in get_nodes(statement, "named_param_map")} == set(inputs.parameters)


def _start_query(bound: _BoundStatement, connection: SqlConnection, parser: SqlParser) -> _StartedQuery:
    """Push down aggregates, define the remaining tables, start the query and read its first rows. Blocks."""
    statement = bound.statement
    allow_index_only = not statement.explain_prefix and _has_exact_parameters(statement.tree, bound.inputs)
    constants = ConstantEvaluator(connection, parser, bound.inputs)
    results = push_down_aggregates(statement.tree, bound.scans, constants, allow_index_only=allow_index_only)
    from_index = [one.description for one in results]
    if len(results) == 1 and allow_index_only:
        index_only = plan_index_only(statement.tree, results[0].part)
        if index_only is not None:
            items = get_nodes(results[0].part.node, "select_list")
            names = [get_text(item, "alias") or parser.format_expression(connection, item) for item in items]
            reader = build_index_only_result(results[0], index_only, names).to_reader(BATCH_ROWS)
            return _StartedQuery(_deduplicate_columns(reader.schema), reader, from_index, read_chunk(reader))
    if results:
        name_subqueries(statement.tree, connection, parser)
    for number, one in enumerate(results):
        substitute_result(one, number, connection, parser)
    remaining = {get_text(node, "table_name") for node in walk(statement.tree)}
    for name in remaining & bound.tables.keys():
        bound.tables[name].define(connection, name)
    for name, rows in bound.listings.items():
        connection.register(name, rows())
    has_json = decode_json_arguments(statement.tree, partial(parser.format_expression, connection))
    is_changed = from_index or has_json or statement.text is None
    text = parser.format_sql(connection, statement.tree) if is_changed else statement.text
    reader = connection.query(f"{statement.explain_prefix}{text}", bound.parameters)
    if statement.explain_prefix:
        reader = add_scan_summary(reader, bound.scans, bound.tables, from_index)
    return _StartedQuery(_deduplicate_columns(reader.schema), reader, from_index, read_chunk(reader))


def _deduplicate_columns(schema: pa.Schema) -> pa.Schema:
    import pyarrow as pa

    return pa.schema([one.with_name(name) for one, name in zip(schema, deduplicate_names(schema.names), strict=True)])


def _make_empty_table(name: str, topics: TopicsApi) -> pa.Table:
    """Return an empty table with the schema of a topic, a view or an `information_schema` table."""
    if name in LISTINGS:
        return build_listing(name, {})
    topic = topics.get(name)
    return (view_schema() if topic.is_view else table_schema(topic)).empty_table()


class ResultStream(AsyncGenerator["pa.RecordBatch", None]):
    """An async generator of result batches that releases its connection even if it is closed before it starts."""

    def __init__(self, started: _StartedQuery, executor: StatementExecutor, check_access: Callable[[], None]) -> None:
        """`check_access` runs before each batch, because access can be revoked while the result is being read."""
        self._rows = _stream_batches(started, executor, check_access)
        self._executor = executor
        if started.first.is_last:
            executor.close()

    async def asend(self, value: None) -> pa.RecordBatch:
        return await self._rows.asend(value)

    async def athrow(self, *error: Any) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        return await self._rows.athrow(*error)

    async def aclose(self) -> None:
        await self._rows.aclose()
        self._executor.close()


async def _stream_batches(
    started: _StartedQuery, executor: StatementExecutor, check_access: Callable[[], None]
) -> AsyncGenerator[pa.RecordBatch]:
    import pyarrow as pa

    chunk = started.first
    try:
        while True:
            for batch in chunk.batches:
                check_access()
                yield pa.RecordBatch.from_arrays(batch.columns, schema=started.schema)
            if chunk.is_last:
                return
            chunk = await executor.run(lambda _: read_chunk(started.reader))
    finally:
        executor.close()


def _merge_metadata(node: NodeApi, snapshots: Sequence[StreamSnapshot], from_index: Sequence[str]) -> ResultMetadata:
    """Combine the result metadata of all topics. `as_of` and the watermark are set only for a single topic."""
    metas = [one.meta() for one in snapshots]
    is_single = len(metas) == 1
    plan = Counter[str]()
    for meta in metas:
        plan.update({name: count for name, count in meta.plan.items() if isinstance(count, int)})
    return ResultMetadata(
        as_of=metas[0].as_of if is_single else "",
        watermark_ms=metas[0].watermark_ms if is_single else None,
        live_splits=sum(meta.live_splits for meta in metas),
        historic_splits=sum(meta.historic_splits for meta in metas),
        served_by=node.node_id,
        plan={**plan, "from_index": len(from_index)},
        freshness=merge_freshness(metas),
    )
