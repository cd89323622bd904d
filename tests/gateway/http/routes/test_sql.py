"""SQL over HTTP: small results in one piece, errors after the first rows, and cancellation before them."""

import asyncio
import json
from functools import partial
from http.client import IncompleteRead
from pathlib import Path
from urllib.request import urlopen

import adbc_driver_flightsql.dbapi as adbc
import anyio
import httpx
import pyarrow as pa
import pytest
from click.testing import CliRunner
from starlette.requests import Request

import timesplit
from gateway.audit import AuditLog
from gateway.authentication.request_auth import RequestIdentity
from gateway.http.admission import Admission
from gateway.http.app import build_app
from gateway.http.listen_socket import listen
from gateway.http.metrics import HttpMetrics
from gateway.http.request_access import RequestAccess
from gateway.http.result_formats import ResultFormat
from gateway.http.routes.sql import SqlEndpoint
from gateway.http.server import HttpServer
from gateway.http.settings import HttpSettings
from gateway.http.streaming_response import CLIENT_CLOSED_STATUS, FULL_BATCH_ROWS
from query.batched_result import BatchedResult
from sharding.api.streams import ResultMetadata
from store.errors import InvalidQueryError
from tests.query.sql.test_service import REQUESTER, START_MS, run_query, run_sql_service
from tests.support.asgi import Client
from tests.support.fake_clock import FakeClock
from tests.support.fake_node import FakeNode
from tests.support.flight_listener import flight_listener
from tests.support.polling import until_true
from tests.support.time_node import time_node
from timesplit.commands.query import command as query_command

FOREVER = b"SELECT count(*) FROM range(1000000000) a, range(1000000) b"


class EndlessSqlService:
    """A fake SQL service whose queries never finish."""

    def __init__(self) -> None:
        self.is_called = anyio.Event()
        self.is_ended = False

    async def query(self, *_, **__):
        self.is_called.set()
        try:
            await anyio.sleep_forever()
        finally:
            self.is_ended = True


async def test_a_statement_is_cancelled_if_its_client_disconnects_before_the_first_row() -> None:
    for method, query, body in (("GET", "q=SELECT%201", None), ("POST", "", [b"SELECT 1"])):
        service, counted = EndlessSqlService(), HttpMetrics()
        app = build_app(
            FakeNode(), is_ready=bool, render_metrics=bytes, now_ms=int, http_metrics=counted, sql_service=service
        )
        client = Client(app)
        with anyio.fail_after(20):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(partial(client.request, method, "/api/v1/sql", body, query=query))
                await service.is_called.wait()
                assert counted.queries_running == 1
                client.disconnect()
        assert (service.is_ended, counted.queries_running, counted.responses_aborted) == (True, 0, 1)


async def test_duckdb_is_interrupted_when_the_client_disconnects(tmp_path: Path) -> None:
    has_left, settings, counted = asyncio.Event(), HttpSettings(), HttpMetrics()
    messages = [{"type": "http.request", "body": FOREVER, "more_body": False}]

    async def receive() -> dict[str, object]:
        if messages:
            return messages.pop()
        await has_left.wait()
        return {"type": "http.disconnect"}

    scope = {"type": "http", "method": "POST", "path": "/api/v1/sql", "query_string": b"", "headers": [], "state": {}}
    request = Request(scope, receive)
    async with (
        time_node(tmp_path, FakeClock(START_MS)) as node,
        run_sql_service(node, tmp_path, statements_max=1, seconds_max=600) as sql,
    ):
        request.state.access = RequestAccess(
            node.node.access, RequestIdentity(REQUESTER.principal), REQUESTER.host, int
        )
        api = SqlEndpoint(sql, node.node, Admission(settings, counted), settings, counted, views=None, audit=AuditLog())
        request_task = asyncio.ensure_future(api.run_query(request))
        await until_true(lambda: counted.queries_running and not messages, what="the statement is running")
        has_left.set()
        assert (await asyncio.wait_for(request_task, 60)).status_code == CLIENT_CLOSED_STATUS
        assert counted.queries_running == 0
        assert (await run_query(sql, "SELECT 1 AS a")).to_pylist() == [{"a": 1}]


class BatchedSqlService:
    """A fake SQL service whose result has batches of the sizes in the statement."""

    async def query(self, text, *_, **__):
        async def make_batches():
            for count in text.split():
                yield pa.record_batch({"a": [7] * int(count)})

        meta = ResultMetadata(as_of="", watermark_ms=None, live_splits=0, historic_splits=0, served_by=1, plan={})
        return BatchedResult(schema=pa.schema({"a": pa.int64()}), batches=make_batches(), meta=meta)


@pytest.mark.parametrize(("sizes", "is_whole"), [([1], True), ([700, 3], True), ([8_192], False), ([8_000] * 3, False)])
async def test_a_small_result_is_sent_in_one_piece_and_a_large_one_is_streamed(sizes, is_whole) -> None:
    counted, service = HttpMetrics(), BatchedSqlService()
    app = build_app(
        FakeNode(), is_ready=bool, render_metrics=bytes, now_ms=int, http_metrics=counted, sql_service=service
    )
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
        response = await client.get("/api/v1/sql", params={"q": " ".join(map(str, sizes))})
    assert response.json()["rows"] == [{"a": 7}] * sum(sizes)
    assert response.headers.get("content-length") == (str(len(response.content)) if is_whole else None)
    assert (counted.queries_running, counted.responses_aborted) == (0, 0)


async def test_a_small_result_with_a_large_body_keeps_its_query_slot_until_it_is_sent() -> None:
    class RepeatingSqlService(BatchedSqlService):
        async def query(self, text, *_, **__):
            found = await super().query(text)
            batches = (batch.rename_columns(["a" * 2_000]) async for batch in found.batches)
            return BatchedResult(schema=pa.schema({"a" * 2_000: pa.int64()}), batches=batches, meta=found.meta)

    counted, running = HttpMetrics(), []
    app = build_app(
        FakeNode(),
        is_ready=bool,
        render_metrics=bytes,
        now_ms=int,
        http_metrics=counted,
        sql_service=RepeatingSqlService(),
    )

    async def observe(scope, receive, send) -> None:
        await app(scope, receive, lambda message: running.append(counted.queries_running) or send(message))

    async with httpx.AsyncClient(transport=httpx.ASGITransport(observe), base_url="http://localhost") as client:
        response = await client.get("/api/v1/sql", params={"q": "600 5"})
    assert response.json()["rows"] == [{"a" * 2_000: 7}] * 605
    assert set(running) == {1}
    assert (counted.queries_running, counted.responses_aborted) == (0, 0)


class FailingSqlService:
    """A fake SQL service whose results fail after a full batch."""

    def __init__(self, error) -> None:
        self.error = error

    async def query(self, *_, **__):
        batch = pa.record_batch({"a": [1] * FULL_BATCH_ROWS})

        async def batches():
            yield batch
            raise self.error

        meta = ResultMetadata(as_of="", watermark_ms=None, live_splits=0, historic_splits=0, served_by=1, plan={})
        return BatchedResult(schema=batch.schema, batches=batches(), meta=meta)


async def test_an_error_after_the_first_rows_reaches_every_client() -> None:
    service, listening = FailingSqlService(InvalidQueryError("a late cause")), listen("127.0.0.1", 0)
    address = f"127.0.0.1:{listening.getsockname()[1]}"

    def read_problem(form):
        with (
            urlopen(f"http://{address}/api/v1/sql?q=x&format={form}") as response,
            pytest.raises(IncompleteRead) as aborted,
        ):
            response.read()
        return json.loads(aborted.value.partial.rpartition(b"\nERROR: ")[2])

    def use_clients():
        assert {read_problem(form)["detail"] for form in ResultFormat} == {"a late cause"}
        with pytest.raises(InvalidQueryError, match="a late cause"):
            timesplit.connect(f"http://{address}").sql("x")
        found = CliRunner().invoke(query_command, ["x", "--json", "--http", address])
        assert (found.exit_code, found.stdout) == (1, '{"a":1}\n' * FULL_BATCH_ROWS)
        assert "a late cause" in f"{found.stderr}{found.exception}"
        service.error = KeyError("secret")
        problem = read_problem("csv")
        assert (problem["status"], "secret" in problem["detail"]) == (500, False)

    server = HttpServer(build_app(FakeNode(), is_ready=bool, render_metrics=bytes, now_ms=int, sql_service=service))
    await server.start(listening)
    try:
        await asyncio.to_thread(use_clients)
    finally:
        await server.close()


async def test_an_error_after_the_first_rows_is_the_status_of_a_flight(tmp_path, monkeypatch) -> None:
    async with flight_listener(tmp_path) as flight:
        monkeypatch.setattr(flight.sql, "query", FailingSqlService(InvalidQueryError("a late cause")).query)
        with pytest.raises(adbc.Error, match="a late cause"):
            await flight.rows("SELECT 1::BIGINT AS a")
