"""SQL and the scheduler on a simulated node. DuckDB and the pattern matcher run inline instead of in processes."""

import asyncio
import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import duckdb
import pyarrow as pa

import query.materialized.steps.refresh
import query.materialized.steps.runner  # noqa: F401 - the simulator must know all modules before a history begins
from query.materialized.service import MaterializedViews
from query.patterns.worker_session import QuerySession
from query.sql.engine.databases import _open
from query.sql.engine.process import RowSource, SqlConnection
from query.sql.engine.worker import PulledTable
from query.sql.service import SqlService
from query.sql.syntax.errors import DuckDbError, SqlFault
from sharding.node import Node

from ..cluster import Cluster
from ..http_listener import listen_for_http
from ..process import NodeProcess

# DuckDB reports the objects that the simulator has frozen as leaks.
atexit.register(gc.unfreeze)


class InlineConnection(SqlConnection):
    """Reads a streamed table before the query starts, because a greenlet cannot be suspended inside DuckDB."""

    def __init__(self, database: duckdb.DuckDBPyConnection, process) -> None:
        super().__init__(process)
        self._cursor = database.cursor()

    def compute(self, text, parameters=()):
        with _convert_errors():
            return self._cursor.execute(text, parameters).fetchall()[0][0]

    def register(self, name: str, rows: pa.Table) -> None:
        self._cursor.register(name, _InlineTable(rows.schema, rows.to_batches()))

    def stream(self, name: str, rows: RowSource) -> None:
        self._cursor.register(name, _InlineTable(rows.schema, [*rows.batches()]))

    def run(self, text: str) -> None:
        with _convert_errors():
            self._cursor.execute(text)

    def query(self, text, parameters=()) -> pa.RecordBatchReader:
        with _convert_errors():
            return self._cursor.sql(text, params=parameters).to_arrow_reader().read_all().to_reader()


class _InlineTable(PulledTable):
    def __init__(self, schema: pa.Schema, batches: list[pa.RecordBatch]) -> None:
        super().__init__(None, 0, schema)
        self._batches = partial(map, self._add_missing_columns, batches)


@contextmanager
def _convert_errors() -> Iterator[None]:
    try:
        yield
    except duckdb.Error as error:
        raise DuckDbError(SqlFault.STATEMENT, str(error)) from None


class InlineMatcher:
    """Replaces a `HistoryProcess`."""

    has_pending = False

    def begin(self, query, settled_ms: int) -> None:
        self._session = QuerySession(query, settled_ms)

    def feed(self, message, _schema, events) -> Iterator[pa.RecordBatch]:
        yield from self._session.feed(message.stream, [*events], message.until_ms, is_last=message.is_last)
        self.has_pending = self._session.has_pending

    def kill(self) -> None: ...


class InlineMatcherPool:
    acquire = InlineMatcher

    def release(self, _matcher: InlineMatcher, *, is_reusable: bool) -> None: ...

    def close(self) -> None: ...


class ViewServices:
    """Starts the services whenever a node starts. `by_node` has the latest ones of each node id."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.by_node: dict[int, MaterializedViews] = {}
        self._cluster = cluster
        self._folder = folder
        for process in cluster.processes:
            process.on_started = self._start

    @contextmanager
    def patched(self, query_s: float) -> Iterator[None]:
        random, query = self._cluster.world.random("queries"), SqlService.query

        async def query_slowly(*values, **options):
            await asyncio.sleep(random.uniform(0, query_s / 2))
            result = await query(*values, **options)
            await asyncio.sleep(random.uniform(0, query_s / 2))
            return result

        with (
            # With I/O threads, real time would decide whether the rows of a run or the live ones come first.
            _open([self._folder], {"threads": 1, "async_threads": 0}, None) as database,
            patch("query.sql.engine.executor.SqlConnection", partial(InlineConnection, database)),
            patch("timesplit.assembly.sql.HistoryWorkerPool", lambda _: InlineMatcherPool()),
            patch.object(SqlService, "query", query_slowly),
        ):
            yield

    async def _start(self, process: NodeProcess, node: Node) -> None:
        _, sql, views = process.incarnation.assembly.start_queries()
        self.by_node[process.node_id] = views
        await listen_for_http(self._cluster.sockets, process, node, sql_service=sql, views=views)
