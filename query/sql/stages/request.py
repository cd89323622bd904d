"""What every stage is given: the parts that all statements of a node share, and the request for one statement."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import tzinfo
from functools import partial
from typing import NamedTuple

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.node import NodeApi
from sharding.api.turns import Turns
from store.limits.lru_cache import BytesCache
from store.model.events import TimeRange
from store.model.time_zones import CACHED_ZONES

from ...patterns.worker_pool import HistoryWorkerPool
from ..binding.overlays import Overlay
from ..binding.postgres.dialect import PostgresDialect
from ..binding.result_schema import Parameters
from ..binding.table_index import TableIndex
from ..engine.executor import StatementExecutor
from ..engine.lifecycle import SqlEngine
from ..engine.parser import SqlParser
from ..engine.sandboxes import Sandboxes
from ..metrics import StatementCounts
from ..pushdown.plan_cache import DialectPlanCaches
from ..pushdown.time_zones import find_disputed_years
from ..sources.fields.hidden_names import HiddenFields
from ..syntax.constant_times import StatementInputs
from .literal_results import LiteralResults

OpenCurrent = Callable[[str, TimeRange, Requester | None], Awaitable[Overlay]]
"""Computes the overlay of `view.__current`, given the view's name, a time range and the reader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SqlContext:
    """The workers, caches and limits that the statements of a node share."""

    node: NodeApi
    engine: SqlEngine
    pattern_workers: HistoryWorkerPool
    parser: SqlParser
    plans: DialectPlanCaches
    disputed_years: BytesCache[tzinfo, frozenset[int]]
    """The results of `find_disputed_years`. Each counts as one byte."""
    hidden_fields: HiddenFields
    sandboxes: Sandboxes
    table_index: TableIndex
    turns: Turns
    counts: StatementCounts
    literal_results: LiteralResults


def make_sql_context(node: NodeApi, engine: SqlEngine, pattern_workers: HistoryWorkerPool) -> SqlContext:
    return SqlContext(
        node=node,
        engine=engine,
        pattern_workers=pattern_workers,
        parser=SqlParser(),
        plans=DialectPlanCaches(),
        disputed_years=BytesCache(CACHED_ZONES),
        hidden_fields=HiddenFields(node),
        sandboxes=Sandboxes(node),
        table_index=TableIndex(node),
        turns=Turns(engine.settings.statements_max),
        counts=StatementCounts(),
        literal_results=LiteralResults(),
    )


class StatementRequest(NamedTuple):
    """One attempt at a statement. Its `executor` owns the connection and the snapshots, so the caller must close it."""

    context: SqlContext
    requester: Requester | None
    """None for the program that embeds the node, which may read every topic."""
    dialect: PostgresDialect | None
    """The session of a PostgreSQL client."""
    parameters: Parameters
    inputs: StatementInputs
    executor: StatementExecutor
    open_current: OpenCurrent
    checks_overflow: bool = False
    """Whether a decimal parameter that overflows must fail the statement before its first row."""

    @property
    def node(self) -> NodeApi:
        return self.context.node

    @property
    def now_ms(self) -> int:
        return (self.inputs.now_us or 0) // 1_000

    def check_access(self, topics: Sequence[str]) -> None:
        """Raise ForbiddenError unless the requester may read all of these topics."""
        if self.requester is None:
            return
        access = self.context.node.access
        for topic in topics:
            access.require_allowed(self.requester, Operation.READ, ResourceType.TOPIC, topic)

    def enter_empty_sandbox(self) -> None:
        """Let the executor use DuckDB for work that reads no topic, such as parsing."""
        self.executor.use_sandbox(self.context.sandboxes.authorize(self.requester))


async def compare_zone(request: StatementRequest) -> StatementRequest:
    """Add the years in which DuckDB disagrees about the request's time zone. DuckDB is asked once about each zone."""
    cache, zone = request.context.disputed_years, request.inputs.zone
    years = cache.get(zone)
    if years is None:
        request.enter_empty_sandbox()
        years = await request.executor.run(partial(find_disputed_years, zone))
        request.executor.disconnect()
        cache.put(zone, years, 1)
    return request._replace(inputs=replace(request.inputs, disputed_years=years)) if years else request


def make_inputs(
    parameters: Parameters, dialect: PostgresDialect | None, zone: tzinfo, untyped: frozenset[str] = frozenset()
) -> StatementInputs:
    """Fix the values of the parameters and of `now()` for one attempt."""
    now_us = time.time_ns() // 1_000
    is_postgresql = dialect is not None and dialect.is_postgresql
    return StatementInputs(now_us, name_parameters(parameters), zone=zone, untyped=untyped, is_postgresql=is_postgresql)


def name_parameters(parameters: Parameters) -> Mapping[str, object]:
    """Return parameters by name. Positional ones are named by number, as in DuckDB."""
    if isinstance(parameters, Mapping):
        return parameters
    return {str(number): value for number, value in enumerate(parameters, 1)}
