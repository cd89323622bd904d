"""A SQL service for a node that a test has assembled itself."""

from functools import partial

from query.materialized.current.current_rows import compute_current
from query.patterns.worker_pool import HistorySettings, HistoryWorkerPool
from query.sql.engine.lifecycle import SqlEngine
from query.sql.service import SqlService
from query.sql.stages.request import make_sql_context


def make_sql_service(node, engine: SqlEngine, pattern_workers: HistoryWorkerPool | None = None) -> SqlService:
    context = make_sql_context(node, engine, pattern_workers or HistoryWorkerPool(HistorySettings()))
    return SqlService(context, partial(compute_current, node))
