"""The SQL service, which takes each statement through the stages that its use needs (`stages/`).

A statement sees only the topics that its requester may read, in snapshots that are taken when it starts. If the store
can compute all of it, DuckDB is not involved. Otherwise DuckDB runs it, on the results of the SELECTs pushed down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, tzinfo
from functools import partial
from typing import NamedTuple, TypeVar

import msgspec

from sharding.access.interfaces import Requester
from sharding.api.admission import GuardedBatches, get_ticket
from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from store.errors import InvalidQueryError
from store.limits.lru_cache import BytesCache
from store.model.events import TimeRange

from ..batched_result import BatchedResult
from ..snapshots import take_snapshots
from .binding.bindings import HiddenName
from .binding.overlays import Overlay, SnapshotChange
from .binding.postgres.dialect import PostgresDialect
from .binding.result_schema import Parameters, SqlPlan
from .engine.executor import StatementExecutor
from .engine.parser import CHARACTERS_MAX
from .passes.draft import Draft, Purpose
from .pushdown.constants import Constants
from .pushdown.plan_cache import CACHE_BYTES
from .sources.fields.attribute_types import NewAttributes
from .stages.analysis import AnalyzedStatement, analyze
from .stages.authorization import authorize
from .stages.definition import build_template, choose_attributes, inspect_statement
from .stages.description import describe_result, describe_with_parameter_types
from .stages.direct_execution import find_cached_plan, find_cached_schema, plan_directly, run_in_store
from .stages.execution import start_in_duckdb
from .stages.explain_path import add_path
from .stages.literal_results import selects_only_literals
from .stages.request import SqlContext, StatementRequest, compare_zone, make_inputs
from .stages.resolution import check_hidden_fields, report_hidden_fields, resolve_fields
from .stages.results import finish_query, finish_step
from .stages.retries import Retries
from .stages.session import configure_for_description, configure_for_query, configure_for_step
from .stages.snapshots import open_for_definition, open_for_description, open_for_query, open_for_step
from .stages.tables import open_tables
from .syntax.constant_times import StatementInputs
from .syntax.errors import reject_deep_statements

T = TypeVar("T")
ComputeCurrent = Callable[["SqlService", str, TimeRange, Requester | None], Awaitable[Overlay]]
"""Computes `view.__current`. It is injected, because materialized views are a layer above SQL."""


class _Run(NamedTuple):
    """How a statement is run."""

    is_step: bool
    """Whether it is the stored query of a materialized view, which was checked when it was defined."""
    overlays: Mapping[str, SnapshotChange]
    is_exhaustive: bool
    """Whether the types of undeclared fields are checked against all records, instead of a sample."""


async def _run_statement(request: StatementRequest, text: str, run: _Run) -> BatchedResult:
    """Let the store compute the whole statement if it can, and otherwise start it in DuckDB."""
    if request.inputs.zone is not UTC:
        request = await compare_zone(request)
    analyzed = None
    counts, literal_results = request.context.counts, request.context.literal_results
    plan = find_cached_plan(request, text)
    if plan is None:
        literal_result = None if request.parameters else literal_results.find(text, request.dialect)
        if literal_result is not None:
            counts.cached += 1
            return literal_result
        # A direct plan is bound on the event loop, which would take too long for a very long IN list.
        analyzed = await analyze(request, text, may_be_direct=len(text) <= CHARACTERS_MAX)
        plan = await plan_directly(request, text, analyzed, is_step=run.is_step)
    outcome = await run_in_store(request, plan, run.overlays, checks_hidden=not run.is_step)
    if isinstance(outcome, BatchedResult):
        if run.is_step:
            return outcome
        if analyzed is None:
            counts.cached += 1
        else:
            counts.planned += 1
        return outcome

    if analyzed is None:
        analyzed = await analyze(request, text)
    may_push_down = outcome.may_push_down
    if run.is_step:
        return await _run_step_in_duckdb(request, analyzed, run, may_push_down=may_push_down)
    has_only_literals = not request.parameters and selects_only_literals(text, analyzed.statement)
    result = await _run_query_in_duckdb(request, analyzed, run, may_push_down=may_push_down)
    counts.duckdb += 1
    if has_only_literals:
        return await literal_results.keep(text, request.dialect, result)
    return await add_path(request, text, result) if analyzed.statement.explain_prefix else result


async def _run_query_in_duckdb(
    request: StatementRequest, analyzed: AnalyzedStatement, run: _Run, *, may_push_down: bool
) -> BatchedResult:
    authorized = authorize(request, analyzed)
    sources = await open_for_query(request, authorized)
    resolved = await resolve_fields(request, authorized, sources, is_exhaustive=run.is_exhaustive)
    resolved = await check_hidden_fields(request, resolved, sources)
    session = await configure_for_query(request, resolved, sources)
    tables = await open_tables(request, resolved, sources, session)
    started = await start_in_duckdb(request, resolved, session, tables, Purpose.RUN, may_push_down=may_push_down)
    return await finish_query(request, resolved, sources, started)


async def _run_step_in_duckdb(
    request: StatementRequest, analyzed: AnalyzedStatement, run: _Run, *, may_push_down: bool
) -> BatchedResult:
    authorized = authorize(request, analyzed, is_step=True)
    sources = await open_for_step(request, authorized, run.overlays)
    resolved = await resolve_fields(request, authorized, sources, is_exhaustive=run.is_exhaustive)
    session = await configure_for_step(request)
    tables = await open_tables(request, resolved, sources, session, is_step=True)
    started = await start_in_duckdb(request, resolved, session, tables, Purpose.STEP, may_push_down=may_push_down)
    return await finish_step(request, resolved, sources, started)


class SqlService:
    """Runs, describes and defines SQL statements, for the listeners, the embedded database and materialized views.

    `requester` is None for the program that embeds the node, which may read every topic. `dialect` is the session of a
    PostgreSQL client.
    """

    def __init__(self, context: SqlContext, compute_current: ComputeCurrent) -> None:
        self._context = context
        self._compute_current = compute_current
        self.admission = context.node.streams.admission
        self.counts = context.counts
        self.typed_plans = BytesCache[object, SqlPlan](CACHE_BYTES)
        """The parameter types of PostgreSQL clients' statements. Check an entry with `has_current_types`."""
        self.view_faults = BytesCache[object, str](CACHE_BYTES)
        """What `inspect` has found in the stored queries of materialized views. The text is empty for a right one."""

    def with_catalog(self, node: NodeApi) -> SqlService:
        """Return a service that plans and defines statements for the schemas that `node` shows."""
        return SqlService(replace(self._context, node=node), self._compute_current)

    def close(self) -> None:
        self._context.engine.close()
        self._context.pattern_workers.close()

    async def query(  # noqa: PLR0913 - a statement and its context
        self,
        text: str,
        parameters: Parameters,
        requester: Requester | None,
        *,
        is_announced: bool = False,
        step_zone: tzinfo | None = None,
        dialect: PostgresDialect | None = None,
        overlays: Mapping[str, SnapshotChange] | None = None,
        untyped: frozenset[str] = frozenset(),
        checks_overflow: bool = False,
    ) -> BatchedResult:
        """Plan and start a SQL statement, and return its result as a stream of Arrow batches.

        `is_announced` means that the client has the schema from `plan`, so a value that would widen an undeclared field
        fails the statement. Only the query of a materialized view has a `step_zone`, and `overlays` for the views that
        it reads. `untyped` names the parameters that the client has bound with the types that the node described.
        With `checks_overflow`, a decimal parameter that overflows in any row fails this call, and not a later batch.

        Raises: InvalidQueryError, QueryTooLargeError, TimedOutError, ForbiddenError, SqlMissingError, and any error of
        a query on one of the statement's topics.
        """
        ticket = get_ticket()
        zone = _choose_zone(dialect, step_zone or UTC)

        async def attempt(is_exhaustive: bool) -> BatchedResult:
            inputs = make_inputs(parameters, dialect, zone, untyped)
            request = self._make_request(requester, dialect, parameters, inputs)
            if checks_overflow:
                request = request._replace(checks_overflow=True)
            run = _Run(step_zone is not None, overlays or {}, is_exhaustive)
            try:
                return await _run_statement(request, text, run)
            except BaseException:
                request.executor.close()  # After a success, the result's batches do this.
                raise

        retries = Retries(self._context, ticket, is_announced=is_announced, is_step=step_zone is not None)
        with reject_deep_statements():
            result = await ticket.start(partial(retries.run, attempt))
        return msgspec.structs.replace(result, batches=GuardedBatches(result.batches, ticket))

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

        `parameters` is None if the values are not known yet. `infer_types` also infers the types of the parameters,
        and `parameters` then has samples of the types that are known.

        Raises: the same errors as `query`, except those that arise from computing the rows.
        """
        with self._open_request(requester, dialect, parameters or ()) as request, reject_deep_statements():
            # Many PostgreSQL drivers describe each new text, which takes DuckDB longer than the store takes to run it.
            if dialect is not None and not parameters:
                schema = find_cached_schema(request, text)
                if schema is not None:
                    return SqlPlan(schema, [])

            authorized = authorize(request, await analyze(request, text))
            sources = await open_for_description(request, authorized)
            resolved = await resolve_fields(request, authorized, sources)
            session = await configure_for_description(request, resolved, sources)
            if infer_types:
                return await describe_with_parameter_types(request, authorized, resolved, session)
            return await describe_result(request, resolved, session, has_values=parameters is not None)

    def has_current_types(self, plan: SqlPlan) -> bool:
        """Return whether the parameter types of a plan still hold."""
        if plan.undeclared:  # Any event can change the type of an undeclared field.
            return False
        for name, schema in plan.schemas:
            topic = self._context.node.topics.find(name)
            if topic is None or topic.schema != schema:
                return False
        return True

    async def analyze(
        self, text: str, requester: Requester | None, dialect: PostgresDialect | None
    ) -> AnalyzedStatement:
        """Analyze the query of a new materialized view, for `choose_attributes` or `define`.

        Raises: the errors of `plan`.
        """
        # A view outlives the present, so neither `now()` nor the session's zone may narrow what it reads.
        request = self._make_request(requester, dialect, (), StatementInputs(None, {}))
        with closing(request.executor), reject_deep_statements():
            analyzed = await analyze(request, text)
        if analyzed.statement.current:
            raise InvalidQueryError(
                "A materialized view cannot read __current, whose rows change. Build it on the other view itself, and"
                " query its own __current."
            )
        return analyzed

    async def choose_attributes(
        self, analyzed: AnalyzedStatement, requester: Requester | None
    ) -> Mapping[str, NewAttributes]:
        """Read all records, and return the attributes for a statement's undeclared fields. This changes its tree."""
        with self._open_request(requester, analyzed.dialect, ()) as request:
            authorized = authorize(request, analyzed)
            sources = await open_for_description(request, authorized)
            resolved = await resolve_fields(request, authorized, sources)
            await configure_for_description(request, resolved, sources)
            return await choose_attributes(request, resolved, sources)

    async def define(
        self,
        analyzed: AnalyzedStatement,
        change: Callable[[Draft, Constants], T],
        requester: Requester | None,
    ) -> tuple[T, str]:
        """Prepare a materialized view's query, and `change` it in a thread. Return that result and the new text."""
        with self._open_request(requester, analyzed.dialect, ()) as request:
            authorized = authorize(request, analyzed)
            sources = await open_for_definition(request, authorized)
            resolved = await resolve_fields(request, authorized, sources)
            resolved = await check_hidden_fields(request, resolved, sources)
            if resolved.warnings:  # The steps would keep one meaning of an ambiguous name without a word.
                raise InvalidQueryError(resolved.warnings[0].message)
            session = await configure_for_description(request, resolved, sources)
            return await build_template(request, resolved, session, change)

    async def inspect(self, text: str, dialect: PostgresDialect | None, visit: Callable[[Draft], object]) -> None:
        """Bind the stored query of a materialized view, and `visit` it in a thread. Raises: the errors of `plan`."""
        analyzed = await self.analyze(text, None, dialect)
        with self._open_request(None, dialect, ()) as request, reject_deep_statements():
            await inspect_statement(request, authorize(request, analyzed), visit)

    async def check_spellings(self, names: Sequence[tuple[str, HiddenName]], spans: Mapping[str, TimeRange]) -> None:
        """Raise InvalidQueryError if a topic has a field whose name a view takes for an attribute in another case."""
        with self._open_request(None, None, ()) as request:
            snapshots = await take_snapshots(request.node, spans, Finality.NO_ATTRIBUTES)
            request.executor.use_snapshots([*snapshots.values()])
            request.enter_empty_sandbox()
            await report_hidden_fields(request, names, snapshots, spans)

    @contextmanager
    def _open_request(
        self, requester: Requester | None, dialect: PostgresDialect | None, parameters: Parameters
    ) -> Generator[StatementRequest]:
        """Make the request for a statement that returns no rows, and so ends with the block."""
        inputs = make_inputs(parameters, dialect, _choose_zone(dialect, UTC))
        request = self._make_request(requester, dialect, parameters, inputs)
        with closing(request.executor):
            yield request

    def _make_request(
        self,
        requester: Requester | None,
        dialect: PostgresDialect | None,
        parameters: Parameters,
        inputs: StatementInputs,
    ) -> StatementRequest:
        context = self._context
        executor = StatementExecutor(context.engine, context.turns)
        open_current = partial(self._compute_current, self)
        return StatementRequest(context, requester, dialect, parameters, inputs, executor, open_current)


def _choose_zone(dialect: PostgresDialect | None, default: tzinfo) -> tzinfo:
    return default if dialect is None else dialect.zone
