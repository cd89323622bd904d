"""The SQL service and query planner: parses, authorizes and plans statements, and returns Arrow batches.

A statement sees only the topics that its requester may read, in snapshots that are taken when it starts. If the store
can compute all of it, DuckDB is not involved. Otherwise DuckDB runs it, on the results of the SELECTs pushed down.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.admission import GuardedBatches, get_ticket
from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.streams import ResultMetadata, StreamSnapshot
from sharding.api.topics import Topic
from sharding.api.turns import Turns
from store.errors import InvalidQueryError
from store.inspection.time_inspector import omit_mistimed
from store.inspection.topic_warnings import TopicWarning
from store.model.events import ALL_TIME, TimeRange
from store.model.fields import AttributeType
from store.model.queries import RECORD_COLUMNS
from store.model.schema import Schema
from store.model.timestamps import format_nanoseconds
from store.query.planner import ScanPlan

from ..batched_result import BatchedResult
from ..history.service import list_used_columns, merge_freshness
from ..history.snapshots import retry_after_damage, take_snapshots
from ..history.worker_pool import HistorySettings, HistoryWorkerPool
from .constant_times import StatementInputs
from .direct_queries import build_direct_plan, stream_rows, try_collect_rows
from .engine import SqlEngine
from .errors import reject_deep_statements
from .execution import BatchChunk, StatementExecutor, Table, read_chunk
from .explain import add_scan_summary
from .fields.resolver import FieldResolver
from .fields.scopes import StatementNames, find_names
from .fields.source import MisfitError
from .information_schema import build_listing, list_readable_topics
from .json_arguments import decode_json_arguments
from .json_subscripts import check_subscripts
from .latest_tables import open_latest_tables
from .match_recognize_parser import MatchClause, extract_match_clauses
from .match_recognize_table import MatchTable, PlannedMatch, plan_match
from .materialized_listing import MATERIALIZED_VIEWS, build_view_listing, fetch_view_rows, list_view_queries
from .parameter_types import ParameterType, create_empty_table, find_cast_parameters, infer_parameter_types
from .parser import CHARACTERS_MAX, SqlParser, check_formattable
from .plan_cache import DirectPlan, PlanCache
from .postgres.catalog import Catalog
from .postgres.dialect import PostgresDialect
from .postgres.macros import define_macros, list_macros
from .process import SqlConnection
from .pushdown.binding import bind_plan
from .pushdown.constants import Constants
from .pushdown.plans import NotPushableError
from .pushdown.rewriting import Pushdown, compute_constant, push_down
from .pushdown.rules import plan_whole_statement
from .pushdown.table_filters import find_table_filters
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
from .statement import NoTableError, Path, Statement, analyze_statement, is_description, is_listing
from .syntax_tree import Json, get_text, walk
from .table_names import LATEST_SUFFIX, TableResolver
from .tables import COLUMNS, TopicTable, deduplicate_names
from .tie_breaking import TIE_COLUMNS
from .time_pruning import cover_ranges, find_time_ranges
from .time_rewriting import rewrite_times
from .views import ViewTable

if TYPE_CHECKING:
    import pyarrow as pa

T = TypeVar("T")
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
        self._plans = PlanCache()
        self._postgres_plans = PlanCache()
        self._sandboxes = Sandboxes(node)
        self._turns = Turns(engine.settings.statements_max)
        self.admission = node.streams.admission

    async def query(
        self,
        text: str,
        parameters: Parameters,
        requester: Requester | None,
        *,
        is_announced: bool = False,
        dialect: PostgresDialect | None = None,
    ) -> BatchedResult:
        """Plan and start a SQL statement, and return its result as a stream of Arrow batches.

        `requester` is None for the program that embeds the node, which may read every topic. `is_announced` means that
        the client has the schema from `plan`, so a value that would widen an undeclared field fails the statement.
        `dialect` is the session of a PostgreSQL client.

        Raises: InvalidQueryError, QueryTooLargeError, TimedOutError, ForbiddenError, SqlMissingError, and any error of
        a query on one of the statement's topics.
        """
        start = partial(self._start_statement, text, parameters, requester, dialect)
        ticket = get_ticket()

        async def begin() -> BatchedResult:
            try:
                return await retry_after_damage(start)
            except MisfitError as error:
                if is_announced or not error.can_widen:
                    raise
            return await retry_after_damage(partial(start, is_exhaustive=True))

        with reject_deep_statements():
            result = await ticket.start(begin)
        return replace(result, batches=GuardedBatches(result.batches, ticket))

    async def _start_statement(
        self,
        text: str,
        parameters: Parameters,
        requester: Requester | None,
        dialect: PostgresDialect | None,
        *,
        is_exhaustive: bool = False,
    ) -> BatchedResult:
        """`is_exhaustive` checks the types of undeclared fields against all records of the time range."""
        inputs, executor = _make_inputs(parameters), StatementExecutor(self._engine, self._turns)
        try:
            analyzed = None
            plans = self._select_plans(text, dialect)
            if (found := plans and plans.get(text, partial(self._is_current, requester, dialect))) is None:
                # A direct plan is bound on the event loop, which takes too long for a very long IN list.
                is_short = len(text) <= CHARACTERS_MAX
                analyzed = await self._parse_statement(
                    text, requester, executor, inputs, dialect=dialect, plans_direct=is_short
                )
                found = await self._plan_directly(text, analyzed, requester, executor)
            may_push_down = True
            if found is not None:
                try:
                    result = await self._run_in_store(*found, inputs, requester, executor)
                except NotPushableError:
                    result, may_push_down = None, False
                if result is not None:
                    return result
            analyzed = analyzed or await self._parse_statement(text, requester, executor, inputs, dialect=dialect)
            fields = self._make_resolver(analyzed, is_exhaustive=is_exhaustive)
            return await self._run_in_duckdb(
                analyzed, parameters, inputs, requester, executor, fields=fields, may_push_down=may_push_down
            )
        except BaseException:
            executor.close()
            raise

    async def plan(
        self,
        text: str,
        parameters: Parameters | None,
        requester: Requester | None,
        *,
        infer_types: bool = False,
        dialect: PostgresDialect | None = None,
    ) -> SqlPlan:
        """Return the result schema and parameter names of a statement. Only undeclared fields make it read events.

        `parameters` is None if the values are not known yet. `infer_types` also infers the types of the parameters.

        Raises: the same errors as `query`, except those that arise from computing the rows.
        """
        with reject_deep_statements():
            return await self._plan(text, parameters, requester, infer_types=infer_types, dialect=dialect)

    async def _plan(
        self,
        text: str,
        parameters: Parameters | None,
        requester: Requester | None,
        *,
        infer_types: bool,
        dialect: PostgresDialect | None,
    ) -> SqlPlan:
        if dialect and not parameters and (schema := self._find_direct_schema(text, requester, dialect)) is not None:
            return SqlPlan(schema, [])
        executor = StatementExecutor(self._engine, self._turns)
        try:
            known = StatementInputs(None, _name_parameters(parameters or ()))
            analyzed = await self._parse_statement(text, requester, executor, known, dialect=dialect)
            statement, matches = analyzed.statement, self._plan_matches(analyzed.clauses, requester, _make_inputs(()))
            topics = _list_topics(statement, matches)
            executor.use_sandbox(self._sandboxes.authorize(requester, topics))
            extended: Mapping[str, Topic] = {}
            if (fields := self._make_resolver(analyzed)) is not None:
                inputs = _make_inputs(parameters or ())
                spans = await executor.run(lambda _: find_time_ranges(analyzed.statement.tree, inputs))
                merged = self._merge_spans(statement, spans, matches)
                snapshots = await take_snapshots(self._node, merged, Finality.NO_ATTRIBUTES)
                executor.use_snapshots([*snapshots.values()])
                statement, _ = await fields.resolve(snapshots, merged, inputs, executor)
                extended = fields.extend_topics()
            read = {
                name: extended.get(name) or self._node.topics.get(one)
                for name, one in statement.tables.items()
                if not is_listing(one) and name not in matches
            }
            schemas = {name: one.schema for name, one in read.items()}
            if parameters is not None:
                matched = [self._node.topics.get(one.topic).schema for one in matches.values()]
                parameters = _keep_nanoseconds(parameters, [*schemas.values(), *matched])
            if (catalog := self._open_catalog(analyzed, requester)) is not None:
                await executor.run(partial(define_macros, names=analyzed.macros, catalog=catalog))
            tables = {
                name: Catalog(dialect, {}).build_table(one) if dialect else build_listing(one, {})
                for name, one in statement.tables.items()
                if is_listing(one) and one != MATERIALIZED_VIEWS
            }
            tables |= {
                name: build_view_listing(()) for name, one in statement.tables.items() if one == MATERIALIZED_VIEWS
            }
            tables |= {name: one.schema.empty_table() for name, one in matches.items()}
            tables |= {
                name: (view_schema() if one.is_view else table_schema(one)).empty_table() for name, one in read.items()
            }
            rewrite = partial(rewrite_times, statement.tree, schemas, known.parameters, parser=self._parser)
            await executor.run(
                partial(rewrite, matches={name: one.schema for name, one in matches.items()}, may_break_ties=False)
            )
            with nullcontext() if fields is None else fields.explain_errors():
                plan = await self._infer_plan(statement, tables, parameters, executor, infer_types=infer_types)
            return plan if fields is None else replace(plan, undeclared=fields.describe_used())
        finally:
            executor.close()

    async def analyze(
        self, text: str, requester: Requester | None, dialect: PostgresDialect | None
    ) -> AnalyzedStatement:
        """Parse a statement and resolve its tables. The caller owns the tree. Raises: the errors of `plan`."""
        with closing(StatementExecutor(self._engine, self._turns)) as executor, reject_deep_statements():
            return await self._parse_statement(text, requester, executor, StatementInputs(None, {}), dialect=dialect)

    async def rewrite(self, tree: Json, change: Callable[[Constants], T], requester: Requester | None) -> tuple[T, str]:
        """Call `change` in a thread, where it can evaluate constants. Return its result and the new text of `tree`."""

        def change_and_format(connection: SqlConnection) -> tuple[T, str]:
            inputs = StatementInputs(None, {})
            result = change(Constants(inputs, partial(compute_constant, connection, self._parser)))
            return result, self._parser.format_sql(connection, tree)

        with closing(StatementExecutor(self._engine, self._turns)) as executor:
            executor.use_sandbox(self._sandboxes.authorize(requester))
            return await executor.run(change_and_format)

    def _find_direct_schema(self, text: str, requester: Requester | None, dialect: PostgresDialect) -> pa.Schema | None:
        """Return the result schema of a statement without parameters, if it has a cached plan. Raises: ForbiddenError.

        Many PostgreSQL drivers describe each new text, which takes DuckDB longer than the store takes to compute it.
        """
        plans = self._select_plans(text, dialect)
        if (found := plans and plans.get(text, partial(self._is_current, requester, dialect))) is None:
            return None
        plan, literals = found
        if plan.parameters:
            return None
        self._check_access(requester, [plan.topic])
        try:
            bind_plan(plan.select, Constants(replace(_make_inputs(()), literals=literals)))
        except NotPushableError:
            return None  # DuckDB reports the invalid literal.
        return plan.schema

    async def _infer_plan(
        self,
        statement: Statement,
        tables: Mapping[str, pa.Table],
        parameters: Parameters | None,
        executor: StatementExecutor,
        *,
        infer_types: bool,
    ) -> SqlPlan:
        """Bind a statement to empty tables."""
        names = list_parameters(statement)
        is_typed = infer_types and bool(names)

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

    def _make_resolver(self, analyzed: AnalyzedStatement, *, is_exhaustive: bool = False) -> FieldResolver | None:
        """Return a resolver if the statement has names that may be undeclared fields."""
        if not analyzed.names.references:
            return None
        return FieldResolver(self._node, analyzed.statement, analyzed.names, is_exhaustive=is_exhaustive)

    def close(self) -> None:
        self._engine.close()
        self._pool.close()

    def _select_plans(self, text: str, dialect: PostgresDialect | None) -> PlanCache | None:
        """Return the cache for a statement's plan, or None if it must not be cached."""
        if dialect is None:
            return self._plans
        # A cached plan would take another statement's literals as they are, although the dialect rewrites these.
        return self._postgres_plans if text.isascii() and "\\" not in text and "'{" not in text else None

    def _open_catalog(self, analyzed: AnalyzedStatement, requester: Requester | None) -> Catalog | None:
        """Return PostgreSQL's catalog if the statement uses its tables or functions."""
        if analyzed.dialect is None or not (
            analyzed.macros or any(map(is_listing, analyzed.statement.tables.values()))
        ):
            return None
        topics = list_readable_topics(self._node, requester)
        return Catalog(analyzed.dialect, topics, list_view_queries(self._node, topics))

    def _is_current(self, requester: Requester | None, dialect: PostgresDialect | None, plan: DirectPlan) -> bool:
        """Return whether a cached plan reads the topic that its table name means to this requester now."""
        names = TableResolver(self._node, requester, is_postgres=dialect is not None)
        if {*map(names.resolve, plan.paths)} - {plan.topic}:
            return False
        return (topic := self._node.topics.find(plan.topic)) is not None and plan.has_schema(topic.schema)

    async def _plan_directly(
        self, text: str, analyzed: AnalyzedStatement, requester: Requester | None, executor: StatementExecutor
    ) -> tuple[DirectPlan, Mapping[int, str]] | None:
        """Complete and cache the plan of a statement that needs no DuckDB, or return None for any other."""
        if (build := analyzed.build_direct) is None:
            return None

        def build_and_cache(connection: SqlConnection) -> DirectPlan:
            plan = build(partial(self._parser.format_expression, connection))
            plans = self._select_plans(text, analyzed.dialect)
            if plans and (parsed_text := self._parser.get_parsed_text(text, analyzed.serialized)) is not None:
                plans.put(text, parsed_text, plan)
            return plan

        executor.use_sandbox(self._sandboxes.authorize(requester))
        return await executor.run(build_and_cache), {}

    async def _run_in_store(
        self,
        plan: DirectPlan,
        literals: Mapping[int, str],
        inputs: StatementInputs,
        requester: Requester | None,
        executor: StatementExecutor,
    ) -> BatchedResult | None:
        """Compute a statement without DuckDB, on the event loop if it is short and otherwise in a thread.

        Return None if the plan does not fit the constants or the snapshot. Raises: NotPushableError if the store has
        tried the query and cannot compute it.
        """
        if plan.parameters != inputs.parameters.keys():
            return None
        try:
            bound = bind_plan(plan.select, Constants(StatementInputs(inputs.now_us, inputs.parameters, literals)))
        except NotPushableError:
            return None
        check_access = partial(self._check_access, requester, [plan.topic])
        check_access()
        executor.ticket.watch_erasures([plan.topic])
        finality = Finality.IF_PASSED if plan.reads_attributes else Finality.NO_ATTRIBUTES
        snapshot = (await take_snapshots(self._node, {plan.topic: bound.query.span}, finality))[plan.topic]
        executor.use_snapshots([snapshot])
        if not plan.has_schema((scan := snapshot.scan_plan).schema):
            return None
        warnings = await snapshot.find_warnings(plan.attributes)
        warnings = warnings if plan.reads_time else omit_mistimed(warnings)

        def start(_: SqlConnection) -> _StartedQuery:
            batches = stream_rows(plan, bound, scan)
            return _StartedQuery(plan.schema, batches, 1, read_chunk(batches))

        if (rows := try_collect_rows(plan, bound, scan)) is None:
            batches = ResultStream(await executor.run(start), executor, check_access)
        else:
            executor.ticket.check()
            executor.close()
            batches = _yield_batches(rows, check_access)
        meta = _merge_metadata(self._node, [snapshot], 1, warnings)
        return BatchedResult(schema=plan.schema, batches=batches, meta=meta, check_access=check_access)

    async def _run_in_duckdb(  # noqa: PLR0913 - a statement and its context
        self,
        analyzed: AnalyzedStatement,
        parameters: Parameters,
        inputs: StatementInputs,
        requester: Requester | None,
        executor: StatementExecutor,
        *,
        fields: FieldResolver | None,
        may_push_down: bool,
    ) -> BatchedResult:
        statement, spans = analyzed.statement, analyzed.spans
        matches = self._plan_matches(analyzed.clauses, requester, inputs)
        reads_attributes = matches or statement.columns is None or not statement.columns <= RECORD_COLUMNS
        finality = Finality.IF_PASSED if reads_attributes else Finality.NO_ATTRIBUTES
        merged = self._merge_spans(statement, spans, matches)
        topics = _list_topics(statement, matches)
        executor.watch_erasures(topics)
        by_topic = await take_snapshots(self._node, merged, finality)
        executor.use_snapshots([*by_topic.values()])
        executor.use_sandbox(self._sandboxes.authorize(requester, topics))
        if fields is not None:
            statement, spans = await fields.resolve(by_topic, merged, inputs, executor)
        latest, omissions = await open_latest_tables(self._node, statement, by_topic, inputs, executor)
        scans = {name: by_topic[one].scan_plan for name, one in statement.tables.items() if one in by_topic} | latest
        if fields is not None:
            scans = {name: fields.extend_scan(name, one, spans[name.lower()]) for name, one in scans.items()}
        executor.matches = {name: MatchTable(one, by_topic[one.topic], self._pool) for name, one in matches.items()}
        tables: dict[str, Table] = {
            name: TopicTable(one, statement.columns, spans[name.lower()]) for name, one in scans.items()
        }
        others = {name: one for name, one in statement.tables.items() if name not in {*scans, *matches}}
        catalog = self._open_catalog(analyzed, requester)
        listings = {
            name: partial(catalog.build_table, one)
            if catalog
            else partial(build_listing, one, list_readable_topics(self._node, requester))
            for name, one in others.items()
            if is_listing(one)
        }
        for name in [name for name, one in others.items() if one == MATERIALIZED_VIEWS]:
            listings[name] = partial(build_view_listing, await fetch_view_rows(self._node, requester))
        tables |= {
            name: await ViewTable.open(self._node.partition_reads, self._node.topics.get(one))
            for name, one in others.items()
            if name not in listings
        }
        tables |= executor.matches
        warnings = [*omissions, *await _find_warnings(statement, matches, by_topic)]

        executor.tables = [*tables.values()]
        parameters = _keep_nanoseconds(
            parameters, [one.schema for one in (*scans.values(), *map(self._node.topics.get, topics))]
        )
        bound = _BoundStatement(statement, parameters, scans, tables, listings, inputs, may_push_down)
        schemas = bound.list_schemas()
        declared = {
            name: (one, by_topic[one].scan_plan.schema if name in scans else None)
            for name, one in statement.tables.items()
            if name in schemas
        }

        def start(connection: SqlConnection) -> _StartedQuery:
            if catalog is not None:
                define_macros(connection, analyzed.macros, catalog)
            warnings.extend(check_subscripts(statement.tree, schemas, declared))
            return _start_query(bound, connection, self._parser, executor)

        with nullcontext() if fields is None else fields.explain_errors():
            started = await executor.run(start)
        if fields is not None:
            warnings += await executor.run(lambda _: fields.finish_start(warnings, is_complete=started.first.is_last))
        if warnings and is_description(statement):
            warnings[:] = [one.to_advice() for one in warnings]
        meta = _merge_metadata(self._node, [*by_topic.values()], started.pushed_count + len(latest), warnings)
        check_access = partial(self._check_access, requester, topics)
        batches = ResultStream(started, executor, check_access)
        final = None if fields is None or started.first.is_last else partial(fields.finish_start, (), is_complete=True)
        return BatchedResult(
            schema=started.schema, batches=batches, meta=meta, check_access=check_access, list_final_warnings=final
        )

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
        *,
        dialect: PostgresDialect | None,
        plans_direct: bool = False,
    ) -> AnalyzedStatement:
        """Parse and analyze a statement, on the event loop if its tree is cached and small, otherwise in a thread.

        `plans_direct` also checks whether the store can compute all of it. Raises: InvalidQueryError, ForbiddenError.
        """
        text, clauses = extract_match_clauses(text)
        analyze = partial(self._analyze, text, requester, inputs, clauses, dialect=dialect, plans_direct=plans_direct)
        cached = self._parser.get_cached(text)
        if cached is not None and len(cached) <= INLINE_CHARACTERS_MAX:
            return analyze(lambda _: cached)
        executor.use_sandbox(self._sandboxes.authorize(requester))
        return await executor.run(lambda connection: analyze(partial(self._parser.parse, connection)))

    def _analyze(  # noqa: PLR0913 - a statement and its context
        self,
        text: str,
        requester: Requester | None,
        inputs: StatementInputs,
        clauses: Mapping[str, MatchClause],
        parse: Callable[[str], str],
        *,
        dialect: PostgresDialect | None,
        plans_direct: bool,
    ) -> AnalyzedStatement:
        is_postgres = dialect is not None
        names, paths, trees = TableResolver(self._node, requester, is_postgres=is_postgres), list[Path](), list[str]()
        if is_postgres:  # A pattern's input may be in the schema `public` too.
            inputs_by_name = {name: names.resolve(one.table) for name, one in clauses.items()}
            clauses = {**clauses} | {
                name: replace(clauses[name], table=(topic,)) for name, topic in inputs_by_name.items() if topic
            }

        def parse_and_keep(query: str) -> str:
            trees.append(parse(query))
            return trees[-1]

        def resolve(path: Path) -> str | None:
            paths.append(path)
            return path[0] if path[0] in clauses else names.resolve(path)

        with self._hide_missing_topics(requester):
            statement = analyze_statement(
                text, parse_and_keep, resolve, names.resolve_latest, inputs.parameters, is_postgres
            )
            topics = {
                name: self._node.topics.get(one)
                for name, one in statement.tables.items()
                if not is_listing(one) and name not in clauses
            }
            check_statement(statement.tree, {name: one.schema for name, one in topics.items()})
        schemas = {name: one.schema for name, one in topics.items() if not one.is_view}
        may_be_direct = (
            plans_direct and len(statement.tables) == 1 and not (statement.explain_prefix or statement.latest)
        )
        select = plan_whole_statement(statement.tree, schemas) if may_be_direct else None
        others = dict[str, Sequence[str]].fromkeys(topics.keys() - schemas.keys(), COLUMNS)
        others |= {name: [*one.by, *one.measures] for name, one in clauses.items()}
        # A direct plan has resolved all of its names.
        unresolved = find_names(statement.tree, schemas, others) if select is None else StatementNames()
        if unresolved.dotted:
            used = statement.columns and statement.columns | {one.lower() for one in unresolved.dotted}
            statement = replace(statement, text=None, columns=used)
            select = (
                plan_whole_statement(statement.tree, schemas) if may_be_direct and not unresolved.references else None
            )
        build = select and partial(build_direct_plan, statement, select, paths, schemas[select.scope.table])
        spans = find_time_ranges(statement.tree, inputs)
        macros = list_macros(statement.tree) if is_postgres else frozenset[str]()
        return AnalyzedStatement(statement, spans, clauses, trees[-1], build, unresolved, dialect, macros)

    @contextmanager
    def _hide_missing_topics(self, requester: Requester | None) -> Generator[None]:
        try:
            yield
        except NoTableError as error:
            if requester is not None:
                # A requester who may not read a topic must not learn whether it exists.
                self._check_access(requester, [error.name.removesuffix(LATEST_SUFFIX), error.name])
            raise

    def _merge_spans(
        self, statement: Statement, spans: Mapping[str, TimeRange], matches: Mapping[str, PlannedMatch]
    ) -> Mapping[str, TimeRange]:
        """Return, for each topic that the statement reads, the time range that covers all of its uses."""
        named = [
            (topic, ALL_TIME if name in statement.latest else spans[name.lower()])
            for name, topic in statement.tables.items()
            if not is_listing(topic) and name not in matches and not self._node.topics.get(topic).is_view
        ]
        merged: dict[str, TimeRange] = {}
        for topic, span in [*named, *((one.topic, one.selection.span) for one in matches.values())]:
            merged[topic] = cover_ranges(merged.get(topic, span), span)
        return merged


class AnalyzedStatement(NamedTuple):
    """An analyzed statement, with the time range that it can read from each table.

    `serialized` is the tree as it was parsed. If the store can compute the whole statement, `build_direct` completes
    that plan, given a function that formats expressions.
    """

    statement: Statement
    spans: Mapping[str, TimeRange]
    clauses: Mapping[str, MatchClause]
    serialized: str
    build_direct: Callable[[Callable[[Json], str]], DirectPlan] | None
    names: StatementNames
    dialect: PostgresDialect | None
    macros: frozenset[str]


@dataclass(frozen=True, slots=True)
class _BoundStatement:
    """A statement with its parameters and all of its data sources."""

    statement: Statement
    parameters: Parameters
    scans: Mapping[str, ScanPlan]
    tables: Mapping[str, Table]
    listings: Mapping[str, Callable[[], pa.Table]]
    inputs: StatementInputs
    may_push_down: bool

    def list_schemas(self) -> dict[str, Schema | None]:
        """Return the schema of each table of records. A view has none."""
        views = {name: None for name, one in self.tables.items() if isinstance(one, ViewTable)}
        return {**views, **{name: one.schema for name, one in self.scans.items()}}


@dataclass(frozen=True, slots=True)
class _StartedQuery:
    """A running query and the first chunk of its result.

    `schema` is the reader's schema with unique column names, because JSON would merge two columns of the same name.
    """

    schema: pa.Schema
    reader: pa.RecordBatchReader | Iterator[pa.RecordBatch]
    pushed_count: int
    first: BatchChunk


def _list_topics(statement: Statement, matches: Mapping[str, PlannedMatch]) -> list[str]:
    """Return every topic and view whose records or schema the node gives to the statement."""
    tables = [topic for name, topic in statement.tables.items() if not is_listing(topic) and name not in matches]
    return [*tables, *(one.topic for one in matches.values())]


async def _find_warnings(
    statement: Statement, matches: Mapping[str, PlannedMatch], snapshots: Mapping[str, StreamSnapshot]
) -> list[TopicWarning]:
    """Return the warnings about the attributes that a statement may use, from all of its topics."""
    tables = {topic for name, topic in statement.tables.items() if name not in matches}
    found = [warning for one in matches.values() for warning in one.plan.warnings]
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
    return found if matches or statement.columns is None or "_ts" in statement.columns else omit_mistimed(found)


def _keep_nanoseconds(parameters: Parameters, schemas: Sequence[Schema | None]) -> Parameters:
    """Convert times with digits below the microsecond to text, if one of the schemas has a `timestamp(ns)` attribute.

    DuckDB would drop those digits of a datetime. It converts text to the type of the other operand, so the parameter
    can still be compared with `_ts`.
    """
    if not any(map(format_nanoseconds, parameters.values() if isinstance(parameters, Mapping) else parameters)):
        return parameters
    if not any(one is not None and AttributeType.TIMESTAMP_NS in one.attributes.values() for one in schemas):
        return parameters
    if isinstance(parameters, Mapping):
        return {name: format_nanoseconds(one) or one for name, one in parameters.items()}
    return [format_nanoseconds(one) or one for one in parameters]


def _make_inputs(parameters: Parameters) -> StatementInputs:
    return StatementInputs(time.time_ns() // 1_000, _name_parameters(parameters))


def _name_parameters(parameters: Parameters) -> Mapping[str, object]:
    """Return parameters by name. Positional ones are named by number, as in DuckDB."""
    return parameters if isinstance(parameters, Mapping) else {str(i): one for i, one in enumerate(parameters, 1)}


def _start_query(
    bound: _BoundStatement, connection: SqlConnection, parser: SqlParser, executor: StatementExecutor
) -> _StartedQuery:
    """Push down what the store can compute, define the other tables, start the query and read some rows. Blocks."""
    statement, parameters, pushdown = bound.statement, bound.parameters, Pushdown([], [])
    schemas = bound.list_schemas()
    matches = {name: one.schema for name, one in executor.matches.items()}
    times = rewrite_times(statement.tree, schemas, bound.inputs.parameters, connection, parser, matches=matches)
    for table in bound.tables.values():
        if times.breaks_ties and isinstance(table, TopicTable):
            table.streamed.include(TIE_COLUMNS)
    # DuckDB reports missing and excess parameters, so it must see the statement as it is.
    if bound.may_push_down and bound.scans and {*list_parameters(statement)} == {*bound.inputs.parameters}:
        pushdown = push_down(statement.tree, bound.scans, bound.inputs, connection, parser)
        executor.tables = [*executor.tables, *pushdown.tables]
    if pushdown.tables and parameters:
        used = {get_text(node, "identifier") for node in walk(statement.tree) if node.get("class") == "PARAMETER"}
        parameters = {name: one for name, one in _name_parameters(parameters).items() if name in used} or ()
    remaining = {get_text(node, "table_name") for node in walk(statement.tree)}
    filters = find_table_filters(statement.tree, bound.scans, bound.inputs) if remaining & bound.scans.keys() else {}
    for name in remaining & bound.tables.keys():
        if isinstance(table := bound.tables[name], TopicTable) and name.lower() in filters:
            table.restrict(*filters[name.lower()])
        table.define(connection, name)
    for name, rows in bound.listings.items():
        connection.register(name, rows())
    has_json = decode_json_arguments(statement.tree, partial(parser.format_expression, connection))
    is_changed = pushdown.tables or has_json or times.is_changed or statement.text is None
    if is_changed:
        check_formattable(statement.tree)
    text = parser.format_sql(connection, statement.tree) if is_changed else statement.text
    reader = connection.query(f"{statement.explain_prefix}{text}", parameters)
    if statement.explain_prefix:
        reader = add_scan_summary(reader, bound.scans, bound.tables, pushdown, remaining, statement.latest)
    return _StartedQuery(_deduplicate_columns(reader.schema), reader, len(pushdown.tables), read_chunk(reader))


def _deduplicate_columns(schema: pa.Schema) -> pa.Schema:
    import pyarrow as pa

    return pa.schema([one.with_name(name) for one, name in zip(schema, deduplicate_names(schema.names), strict=True)])


class ResultStream(AsyncGenerator["pa.RecordBatch", None]):
    """An async generator of result batches that releases its connection even if it is closed before it starts."""

    def __init__(self, started: _StartedQuery, executor: StatementExecutor, check_access: Callable[[], None]) -> None:
        """`check_access` runs before each batch, because access can be revoked while the result is being read."""
        executor.ticket.check()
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


async def _yield_batches(
    batches: Sequence[pa.RecordBatch], check_access: Callable[[], None]
) -> AsyncGenerator[pa.RecordBatch]:
    for batch in batches:
        check_access()
        yield batch


async def _stream_batches(
    started: _StartedQuery, executor: StatementExecutor, check_access: Callable[[], None]
) -> AsyncGenerator[pa.RecordBatch]:
    import pyarrow as pa

    chunk = started.first
    try:
        while True:
            for batch in chunk.batches:
                check_access()
                is_named = batch.schema == started.schema
                yield batch if is_named else pa.RecordBatch.from_arrays(batch.columns, schema=started.schema)
            if chunk.is_last:
                return
            chunk = await executor.run(lambda _: read_chunk(started.reader))
    finally:
        executor.close()


def _merge_metadata(
    node: NodeApi, snapshots: Sequence[StreamSnapshot], pushed_count: int, warnings: Sequence[TopicWarning]
) -> ResultMetadata:
    """Combine the result metadata of all topics. `as_of` and the watermark are set only for a single topic."""
    metas = [one.meta() for one in snapshots]
    if len(metas) == 1:
        [meta] = metas
        return replace(meta, plan={**meta.plan, "from_index": pushed_count}, warnings=[*warnings])
    plan: dict[str, int] = {}
    for meta in metas:
        plan |= {name: plan.get(name, 0) + count for name, count in meta.plan.items() if isinstance(count, int)}
    return ResultMetadata(
        as_of="",
        watermark_ms=None,
        live_splits=sum(meta.live_splits for meta in metas),
        historic_splits=sum(meta.historic_splits for meta in metas),
        served_by=node.node_id,
        plan={**plan, "from_index": pushed_count},
        freshness=merge_freshness(metas),
        warnings=[*warnings],
    )
