"""Wiring of SQL, of materialized views, and of the worker processes for patterns and windows."""

from functools import partial
from pathlib import Path
from typing import NamedTuple

from query.materialized.service import MaterializedViews
from query.patterns.worker_pool import HistorySettings, HistoryWorkerPool
from query.sql.binding.overlays import Overlay
from query.sql.engine.lifecycle import SqlEngine
from query.sql.service import SqlService
from query.sql.stages.request import make_sql_context
from sharding.access.interfaces import Requester
from sharding.node import Node
from store.model.events import TimeRange

from ..config.settings import Settings
from .sql_engine import fit_worker_memory, report_to_erasures, wire_sql_engine


class QueryServices(NamedTuple):
    processes: HistoryWorkerPool
    sql: SqlService
    views: MaterializedViews

    async def close(self) -> None:
        await self.views.scheduler.close()
        self.sql.close()


def wire_queries(
    settings: Settings, node: Node, engine: SqlEngine | None = None, *, is_embedded: bool = False
) -> QueryServices:
    """Assemble the services without starting the scheduler. They own `engine`, which is a new one by default."""
    processes = _make_history_processes(settings)
    engine = engine or wire_sql_engine(settings, node, Path(settings.data).absolute())
    report_to_erasures(node, engine)
    sql = SqlService(make_sql_context(node, engine, processes), partial(_compute_current, node))
    return QueryServices(processes, sql, MaterializedViews(node, sql, now_ms=node.now_ms, is_embedded=is_embedded))


def _make_history_processes(settings: Settings) -> HistoryWorkerPool:
    return HistoryWorkerPool(
        HistorySettings(
            memory_bytes=fit_worker_memory(settings.query_memory_bytes, settings),
            queries_max=settings.query_threads,
            seconds_max=settings.query_deadline_ms / 1_000,
        )
    )


async def _compute_current(node: Node, sql: SqlService, name: str, span: TimeRange, user: Requester | None) -> Overlay:
    from query.materialized.current.current_rows import compute_current  # imports Arrow

    return await compute_current(node, sql, name, span, user)
