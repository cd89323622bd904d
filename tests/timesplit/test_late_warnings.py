"""A warning that arises after the first rows of a result reaches the client through every interface."""

import asyncio
import json
from contextlib import aclosing, asynccontextmanager
from http.client import IncompleteRead
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import adbc_driver_flightsql.dbapi as adbc
import asyncpg
import psycopg
import pyarrow as pa
import pytest
from click.testing import CliRunner
from pyarrow import flight

import timesplit
from gateway.flight.messages import encode_command
from gateway.flight.protocol.flight_sql_pb2 import CommandStatementQuery
from gateway.http.app import build_app
from gateway.http.listen_socket import listen
from gateway.http.response_frames import WARNINGS_MARK
from gateway.http.result_formats import ResultFormat
from gateway.http.server import HttpServer
from query.sql.engine.worker_messages import BATCH_ROWS
from query.sql.sources.fields.resolver import FieldResolver
from tests.query.sql.sources.fields.test_resolver import Topics, open_topics
from tests.support.fake_node import FakeNode
from tests.support.flight_listener import flight_listener
from tests.support.postgres_listener import postgres_listener
from tests.support.tiers import sampled
from timesplit import Record
from timesplit.commands.query import command as query_command
from timesplit.errors import DataWarning, UnreliableResultError

VALUES = [{"qty": 1}, b"\xff", {"qty": 1}]
LEADING_ROWS = 2 * BATCH_ROWS
ROW_COUNT = LEADING_ROWS + len(VALUES)
QUERY = f"SELECT range > 0 AS a FROM range({LEADING_ROWS}) UNION ALL SELECT qty > 0 FROM long"

pytestmark = pytest.mark.system


@pytest.fixture
def late_fault(monkeypatch):
    """Hide the faults from the start of a query, as if they were beyond the records that DuckDB has read ahead."""
    finish_start = FieldResolver.finish_start

    def finish_late(self, reported, *, is_complete):
        return finish_start(self, reported, is_complete=True) if is_complete else []

    monkeypatch.setattr(FieldResolver, "finish_start", finish_late)


@asynccontextmanager
async def serve_postgres(tmp_path):
    async with postgres_listener(tmp_path) as served:
        await Topics(served.node, served.sql).produce("long", VALUES)
        yield served


@asynccontextmanager
async def serve_http(tmp_path, values=VALUES):
    async with open_topics(tmp_path) as topics:
        await topics.produce("long", values)
        listening = listen("127.0.0.1", 0)
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        app = build_app(FakeNode(), is_ready=bool, render_metrics=bytes, now_ms=int, sql_service=topics.sql)
        server = HttpServer(app)
        await server.start(listening)
        try:
            yield address
        finally:
            await server.close()


def assert_one_warning(messages):
    assert ["unreadable in 1 of 3 records" in message for message in messages] == [True], messages


def fetch_body(address, form, headers=None):
    url = f"http://{address}/api/v1/sql?{urlencode({'q': QUERY, 'format': form})}"
    with urlopen(Request(url, headers=headers or {})) as response:
        assert "X-Warnings" not in response.headers
        return response.read()


async def run_simple(connection):
    return (await connection.execute(QUERY)).rowcount


async def run_extended(connection):
    return (await connection.execute(QUERY, binary=True)).rowcount


async def run_copy(connection):
    async with connection.cursor().copy(f"COPY ({QUERY}) TO STDOUT") as copy:
        return len([row async for row in copy])


async def run_cursor(connection):
    async with connection.transaction(), connection.cursor("rows") as cursor:
        await cursor.execute(QUERY)
        rows = [*await cursor.fetchmany(BATCH_ROWS), *await cursor.fetchall(), *await cursor.fetchall()]
        return len(rows)


@pytest.mark.usefixtures("late_fault")
@pytest.mark.parametrize("runs", sampled([[run_copy], [run_simple, run_extended, run_cursor]], quick_count=1))
async def test_postgres_sends_a_notice_before_a_command_completes(tmp_path, runs):
    async with serve_postgres(tmp_path) as postgres, await postgres.connect() as connection:
        notices = []
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        for run in runs:
            notices.clear()
            assert await run(connection) == ROW_COUNT
            assert_one_warning(notices)

        await connection.execute("SET timesplit.strict = on")
        for run in runs:
            with pytest.raises(psycopg.DataError, match="unreadable"):
                await run(connection)


@pytest.mark.usefixtures("late_fault")
async def test_a_portal_with_a_row_limit_warns_once(tmp_path):
    async with serve_postgres(tmp_path) as postgres:
        connection = await asyncpg.connect(postgres.uri())
        notices = []
        connection.add_log_listener(lambda _, notice: notices.append(notice.message))

        async def count_rows():
            async with connection.transaction():
                return len([row async for row in connection.cursor(QUERY, prefetch=5_000)])

        try:
            assert await count_rows() == ROW_COUNT
            assert_one_warning(notices)
            await connection.execute("SET timesplit.strict = on")
            with pytest.raises(asyncpg.DataError, match="unreadable"):
                await count_rows()
        finally:
            await connection.close()


@pytest.mark.usefixtures("late_fault")
async def test_a_cursor_that_is_closed_early_gets_the_warning_with_the_affected_row(tmp_path):
    filler = f"SELECT true AS a FROM range({LEADING_ROWS})"
    query = f"{filler} UNION ALL SELECT qty > 0 FROM long UNION ALL {filler} UNION ALL {filler}"

    async def read_until_null():
        async with connection.transaction(), connection.cursor("rows") as cursor:
            await cursor.execute(query)
            await cursor.scroll(LEADING_ROWS - BATCH_ROWS)
            assert (None,) in await cursor.fetchmany(2 * BATCH_ROWS)

    async with serve_postgres(tmp_path) as postgres, await postgres.connect() as connection:
        notices = []
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        await read_until_null()
        assert_one_warning(notices)
        await connection.execute("SET timesplit.strict = on")
        with pytest.raises(psycopg.DataError, match="unreadable"):
            await read_until_null()


@pytest.mark.usefixtures("late_fault")
@pytest.mark.parametrize("clause", sampled(["", "ORDER BY _ts", "WHERE _offset > 5", "LIMIT 190000"], quick_count=1))
async def test_no_affected_row_of_a_long_topic_precedes_its_warning(tmp_path, clause):
    async with open_topics(tmp_path) as topics:
        for part in range(20):
            await topics.produce("long", [b"\xff" if part == 8 else b'{"qty":1}', *[b'{"qty":1}'] * 9_999])
        result = await topics.sql.query(f"SELECT qty FROM long {clause}", (), None)
        async with aclosing(result.batches) as batches:
            async for batch in batches:
                if batch["qty"].null_count:
                    break
        warnings = [*result.meta.warnings, *result.list_late_warnings()]
        assert "unreadable" in [warning.problem for warning in warnings]


async def test_a_warning_that_preceded_the_rows_is_not_repeated(tmp_path):
    async with serve_postgres(tmp_path) as postgres, await postgres.connect() as connection:
        notices = []
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        await run_copy(connection)
        assert_one_warning(notices)


@pytest.mark.usefixtures("late_fault")
async def test_json_and_arrow_have_the_warnings(tmp_path):
    async with serve_http(tmp_path) as address:
        body = json.loads(await asyncio.to_thread(fetch_body, address, "json"))
        assert len(body["rows"]) == ROW_COUNT
        assert_one_warning([warning["message"] for warning in body["warnings"]])

        content = await asyncio.to_thread(fetch_body, address, "arrow")
        assert pa.ipc.open_stream(content).read_all().num_rows == ROW_COUNT
        batches = [*pa.ipc.open_stream(content).iter_batches_with_custom_metadata()]
        [metadata] = [metadata for _, metadata in batches if metadata]
        assert batches[-1].custom_metadata is None, "The warning precedes the rows that it concerns."
        assert json.loads(metadata["warnings"]) == body["warnings"]


@pytest.mark.usefixtures("late_fault")
async def test_only_a_client_that_names_the_version_of_the_frames_gets_them(tmp_path):
    async with serve_http(tmp_path) as address:
        assert WARNINGS_MARK not in await asyncio.to_thread(fetch_body, address, "csv", {"X-Accept-Frames": "1"})
        assert WARNINGS_MARK in await asyncio.to_thread(fetch_body, address, "csv", {"X-Accept-Frames": "2"})


@pytest.mark.usefixtures("late_fault")
@pytest.mark.parametrize("is_complete", sampled([False, True], quick_count=1))
async def test_the_command_prints_the_warning_for_every_output(tmp_path, is_complete):
    async with serve_http(tmp_path) as address:
        files = [["--output", str(tmp_path / f"result.{form}")] for form in ResultFormat]
        outputs = [[], ["--json"], ["--output", "-"], *files]
        for options in outputs if is_complete else [["--output", str(tmp_path / "result.csv")]]:
            arguments = [QUERY, "--http", address, *options]
            rejected = await asyncio.to_thread(CliRunner().invoke, query_command, [*arguments, "--strict"])
            assert rejected.exit_code == 1
            assert "--no-strict" in f"{rejected.stderr}{rejected.exception}"

            found = await asyncio.to_thread(CliRunner().invoke, query_command, arguments)
            assert (found.exit_code, found.stderr.count("unreadable in 1 of 3")) == (0, 1), options
            assert "unreadable" not in found.stdout
        assert len((tmp_path / "result.csv").read_text().splitlines()) == 1 + ROW_COUNT


@pytest.mark.usefixtures("late_fault")
async def test_a_changed_producer_fails_a_result_by_default_after_its_first_rows(tmp_path):
    values = [*VALUES, *[b"\xff"] * 10]
    async with serve_http(tmp_path, values) as address:
        with pytest.raises(IncompleteRead) as aborted:
            await asyncio.to_thread(fetch_body, address, "csv")
        *rows, _, error = aborted.value.partial.splitlines()
        assert 1 < len(rows) <= 1 + LEADING_ROWS
        assert json.loads(error.removeprefix(b"ERROR: "))["code"] == "unreadable_value"
        with pytest.raises(UnreliableResultError, match="strict=False"):
            await asyncio.to_thread(lambda: timesplit.connect(address).sql(QUERY))


def check_database(database):
    with pytest.warns(DataWarning) as caught:
        table = database.sql(QUERY)
    assert_one_warning([str(warning.message) for warning in caught])
    assert table.num_rows == ROW_COUNT
    assert b"warnings" not in table.schema.metadata
    with pytest.raises(UnreliableResultError, match="unreadable"):
        database.sql(QUERY, strict=True)


@pytest.mark.usefixtures("late_fault")
async def test_a_connected_database_warns(tmp_path):
    async with serve_http(tmp_path) as address:
        await asyncio.to_thread(lambda: check_database(timesplit.connect(f"http://{address}")))


@pytest.mark.usefixtures("late_fault")
async def test_an_embedded_database_and_its_asynchronous_form_warn(tmp_path):
    async with timesplit.open_async(tmp_path) as database:
        await database.create_topic("long")
        await database.insert("long", [Record(value=value) for value in VALUES])
        await database.run(lambda: check_database(database.database))
        with pytest.warns(DataWarning, match="unreadable"):
            await database.sql(QUERY)


@pytest.mark.usefixtures("late_fault")
async def test_a_flight_has_the_warnings_before_their_rows(tmp_path):
    def read_chunks(uri):
        descriptor = flight.FlightDescriptor.for_command(encode_command(CommandStatementQuery(query=QUERY)))
        with flight.connect(uri) as client:
            return list(client.do_get(client.get_flight_info(descriptor).endpoints[0].ticket))

    async with flight_listener(tmp_path) as served:
        await Topics(served.node, served.sql).produce("long", VALUES)
        *chunks, _ = await asyncio.to_thread(read_chunks, served.uri())
        [metadata] = [chunk.app_metadata for chunk in chunks if chunk.app_metadata]
        warnings = json.loads(metadata.to_pybytes())["warnings"]
        assert_one_warning([warning["message"] for warning in warnings])
        assert len(await served.rows(QUERY)) == ROW_COUNT
        with pytest.raises(adbc.Error, match="unreadable"):
            await served.rows(QUERY, strict="true")
