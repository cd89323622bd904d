"""Sessions with psycopg and asyncpg: queries, transactions, cursors, cancellation and pools."""

import asyncio
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from functools import partial

import asyncpg
import psycopg
import psycopg_pool
import pytest
from psycopg.pq import TransactionStatus

from gateway.authentication.request_auth import AuthServices
from gateway.http.listen_socket import listen
from gateway.postgres.connection import ConnectionServices
from gateway.postgres.listener import PostgresListener
from gateway.postgres.login import PostgresAuthenticator
from gateway.postgres.metrics import PostgresMetrics
from gateway.postgres.portals import PORTALS_MAX
from gateway.postgres.settings import PostgresSettings
from gateway.throttle import Throttle
from sharding.access.interfaces import Operation
from sharding.api.topics import NewTopic
from store.model.schema import Schema
from tests.sharding.access.samples import acl
from tests.support.polling import until_true
from tests.support.postgres_listener import postgres_listener
from tests.support.query_cluster import SCHEMA, query_cluster
from timesplit.assembly.sql import wire_queries
from timesplit.config.settings import Settings

ENDLESS = "SELECT sum(hash(i)) FROM range(1000000000000) AS t(i)"
MANY = "SELECT i FROM range(1000000) AS t(i)"


async def fill(server, name="t", **fields):
    """Create a topic whose events have n = 0 to 19. Their `word` is undeclared, and `fields` declares more."""
    schema = Schema.of({"n": "long", **fields}, ["n"])
    topic = await server.node.node.topic_admin.create_topic(NewTopic(name=name, partitions=1, schema=schema))
    first_ms = server.node.clock.now_ms() // 1000 * 1000 - 1000
    await server.node.append(topic, 0, range(first_ms, first_ms + 20))
    return first_ms


async def fetch(connection, text, *values, **options):
    return await (await connection.execute(text, values or None, **options)).fetchall()


async def read_error(work):
    with pytest.raises((psycopg.Error, asyncpg.PostgresError)) as raised:
        await work
    return raised.value


async def wait_for_queries(server, count):
    await until_true(lambda: server.metrics.queries_running == count, deadline_s=60, what=f"{count} queries run")


@pytest.mark.flow
async def test_psycopg_runs_the_same_sql_as_the_other_listeners(tmp_path):
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:
        start = datetime.fromtimestamp(await fill(server) / 1000, UTC)
        query = partial(fetch, connection)
        for options in ({}, {"binary": True}, {"prepare": True}, {"prepare": True, "binary": True}):
            text = "SELECT n, _ts FROM t WHERE _ts <= %s AND word = %s AND n = ANY(%s)"
            assert await query(text, start, "w0", [0, 5], **options) == [(0, start)]
        assert await query("SELECT n, %s FROM t WHERE n = ANY(%s)", '{"a": 1}', "{5,50}") == [(5, '{"a": 1}')]
        assert await query("SELECT pg_backend_pid()") == [(connection.info.backend_pid,)]
        assert await query("SELECT count(*), min(n) FROM t.__latest") == [(7, 13)]
        assert "t" in (await query("SHOW TABLES"))[0]

        cursor = await connection.execute("SELECT ';'; SET application_name = 'mine'; SHOW application_name")
        results = [(one.statusmessage, one.description and await one.fetchall()) async for one in cursor.results()]
        assert results == [("SELECT 1", [(";",)]), ("SET", None), ("SHOW", [("mine",)])]
        assert connection.info.parameter_status("application_name") == "mine"
        assert (await connection.execute("-- ping")).pgresult.status == psycopg.pq.ExecStatus.EMPTY_QUERY

        async with psycopg_pool.AsyncConnectionPool(server.uri(), min_size=1, open=False) as pool:
            for _ in range(2):
                async with pool.connection() as pooled:
                    await pool.check_connection(pooled)
                    assert await fetch(pooled, "SELECT count(*) FROM t WHERE n < %s", 3, prepare=True) == [(3,)]

        notices = []
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        await fill(server, "mistyped", word="long")
        with pytest.raises(psycopg.DataError, match="word"):
            await query("SELECT max(word) FROM mistyped")
        await connection.execute("SET timesplit.strict = off")
        assert await query("SELECT max(word) FROM mistyped") == [(None,)]
        assert "word" in notices[0]

        for text, state, fact in (
            ("SELECT FROM WHERE", "42601", "WHERE"),
            ("SELECT * FROM nothing", "42P01", "nothing"),
            ("SELECT nothing()", "42000", "nothing"),
            ("INSERT INTO t VALUES (1)", "25006", "timesplit load"),
            ("WITH one AS (SELECT 1) DELETE FROM t", "25006", "timesplit load"),
            ("DELETE FROM t", "25006", "timesplit delete"),
            ("SET TIME ZONE 'Asia/Nowhere'", "22023", "Nowhere"),
            ("SET ROLE admin", "0A000", "user"),
            ("SET array_nulls = off", "42704", "array_nulls"),
            ("SELECT 1;" * 2000, "54000", "1024"),
        ):
            error = await read_error(query(text))
            assert (error.sqlstate, fact in str(error)) == (state, True), error
        assert server.metrics.queries_running == 0


async def test_a_failed_transaction_runs_nothing_and_its_cursors_end_with_it(tmp_path):
    async with postgres_listener(tmp_path) as server, await server.connect(autocommit=False) as connection:
        async with connection.cursor("numbers") as cursor:
            await cursor.execute(f"{MANY} WHERE i >= %s", [10])
            assert await cursor.fetchmany(2) == [(10,), (11,)]
            await cursor.scroll(20_000)
            await read_error(fetch_in_savepoint(connection, "SELECT nothing()"))
            assert await cursor.fetchone() == (20_012,)
            assert (connection.info.transaction_status, server.metrics.queries_running) == (
                TransactionStatus.INTRANS,
                1,
            )

            await read_error(fetch(connection, "SELECT nothing(%s)", 1))
            assert (await read_error(fetch(connection, "SELECT 1"))).sqlstate == "25P02"
            assert (await connection.execute("COMMIT")).statusmessage == "ROLLBACK"
            assert (connection.info.transaction_status, server.metrics.queries_running) == (TransactionStatus.IDLE, 0)

        async with connection.cursor("held", withhold=True) as cursor:
            await cursor.execute("FROM range(3)")
            await connection.commit()
            assert await cursor.fetchall() == [(0,), (1,), (2,)]

        for number in range(PORTALS_MAX):
            await connection.execute(f"DECLARE c{number} CURSOR FOR SELECT 1")
        assert (await read_error(connection.execute("DECLARE more CURSOR FOR SELECT 1"))).sqlstate == "54000"
        await connection.close()
        await wait_for_queries(server, 0)


async def test_a_rollback_undoes_the_cursors_and_settings_of_its_transaction(tmp_path):
    declare = "DECLARE c CURSOR WITH HOLD FOR SELECT 1; SET application_name = 'mine'"
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:
        for texts, is_kept in (
            ([f"BEGIN; SAVEPOINT s; {declare}; ROLLBACK TO s; COMMIT"], False),
            ([f"BEGIN; {declare}; SAVEPOINT s; ROLLBACK TO s; COMMIT"], True),
            ([f"BEGIN; {declare}; ROLLBACK"], False),
            ([f"{declare}; CLOSE nothing"], False),
            ([declare, "BEGIN; ROLLBACK", "CLOSE nothing"], True),
        ):
            for text in texts:
                with suppress(psycopg.errors.InvalidCursorName):
                    await connection.execute(text)
            assert await fetch(connection, "SHOW application_name") == [("mine" if is_kept else "",)], texts
            with nullcontext() if is_kept else pytest.raises(psycopg.errors.InvalidCursorName):
                assert await fetch(connection, "FETCH c") == [(1,)]
            await connection.execute("DISCARD ALL")

        assert (await read_error(fetch(connection, f"SET LOCAL statement_timeout = 20; {ENDLESS}"))).sqlstate == "57014"
        assert await fetch(connection, "SHOW statement_timeout") == [("0",)]


async def test_rows_have_the_described_columns_or_the_statement_fails(tmp_path):
    async with postgres_listener(tmp_path) as server:
        await fill(server, a="long")
        connection = await asyncpg.connect(server.uri(), statement_cache_size=0)
        named = await connection.prepare("FROM t", name="named")
        # asyncpg replaces the unnamed statement to look up the array type, and then does not describe it again.
        text = "SELECT coalesce($1, 1), $2 * 2.0 WHERE 1 = ANY($3)"
        assert [*await connection.fetchrow(text, 5, 1.5, [1])] == [5, 3]
        await server.node.node.topic_admin.delete_topic("t")
        await fill(server, b="long")
        assert (await read_error(named.fetch())).sqlstate == "0A000"
        await connection.close()


async def fetch_in_savepoint(connection, text):
    async with connection.transaction():
        return await fetch(connection, text)


@pytest.mark.parametrize("statement_cache_size", [100, 0])
async def test_an_asyncpg_pool_binds_by_described_types_and_follows_a_schema_change(tmp_path, statement_cache_size):
    async with (
        postgres_listener(tmp_path) as server,
        asyncpg.create_pool(server.uri(), min_size=1, max_size=1, statement_cache_size=statement_cache_size) as pool,
    ):
        start = datetime.fromtimestamp(await fill(server) / 1000, UTC)
        assert await pool.fetchval("SELECT sum(n) FROM t WHERE n < $2 AND _ts > $1 AND word = $3", start, 4, "w0") == 6
        assert await pool.fetchval("SELECT coalesce($1, 1)", 5) == 5
        assert [*await pool.fetchrow("SELECT *, n, n FROM (SELECT max(n) AS n FROM t)")] == [19] * 3
        await pool.execute("SET application_name = 'mine'")
        assert await pool.fetchval("SHOW application_name") == ""

        async with pool.acquire() as connection, connection.transaction():
            assert [row["n"] async for row in connection.cursor("SELECT n FROM t ORDER BY n", prefetch=5)] == [
                *range(20)
            ]

        assert "x" not in await pool.fetchrow("SELECT * FROM t")
        await server.node.node.topic_admin.delete_topic("t")
        await fill(server, x="double")
        assert "x" in await pool.fetchrow("SELECT * FROM t")
        assert server.metrics.queries_running == 0


async def test_a_statement_ends_on_a_cancel_request_a_timeout_or_a_disconnect(tmp_path):
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:
        running = asyncio.create_task(read_error(fetch(connection, ENDLESS)))
        await wait_for_queries(server, 1)
        await connection.cancel_safe()
        error = await running
        assert (error.sqlstate, "user request" in str(error)) == ("57014", True)
        assert await fetch(connection, "SELECT 1") == [(1,)]

        error = await read_error(fetch(connection, f"SET statement_timeout = 20; {ENDLESS}"))
        assert (error.sqlstate, "timeout" in str(error)) == ("57014", True)

        other = await asyncpg.connect(server.uri())
        running = asyncio.create_task(other.execute(ENDLESS))
        await wait_for_queries(server, 1)
        other.terminate()
        await asyncio.gather(running, return_exceptions=True)
        await wait_for_queries(server, 0)


async def test_a_cursor_that_is_not_read_is_closed_and_then_fails(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(stall_s=0.2)) as server:
        async with await server.connect() as connection:
            await connection.execute(f"DECLARE c CURSOR WITH HOLD FOR {MANY}")
            await wait_for_queries(server, 0)
            error = await read_error(fetch(connection, "FETCH c"))
        assert (error.sqlstate, "0.2 s" in str(error)) == ("57014", True)


async def test_every_execution_and_fetch_is_authorized(tmp_path):
    async with postgres_listener(tmp_path) as server:
        await fill(server)
        await server.secure_with_users(admin="secret", al="other")
        await server.access.add_acls([acl("User:al", Operation.READ, name) for name in ("t", "more")])
        connection = await asyncpg.connect(server.uri("al", "other"))
        assert (await read_error(connection.fetch("SELECT * FROM nothing"))).sqlstate == "42501"
        statement = await connection.prepare("SELECT count(*) FROM t")
        assert await statement.fetchval() == 20
        await connection.execute("DECLARE c CURSOR WITH HOLD FOR SELECT n FROM t ORDER BY n")
        assert [await connection.fetchval("FETCH c") for _ in range(2)] == [0, 1]

        await server.access.add_acls([acl("User:al", Operation.READ, "t", is_denied=True)])
        assert (await read_error(statement.fetchval())).sqlstate == "42501"
        assert (await read_error(connection.fetch("FETCH c"))).sqlstate == "42501"
        await connection.close()


@pytest.mark.system
async def test_a_node_without_a_replica_serves_the_topic(tmp_path):
    async with query_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("t", [[1], [1]], schema=SCHEMA)
        await nodes.write("t", 50, 1_000, 9_000)
        node, logins = nodes.running[1].node, AuthServices()
        assert node.node_id == 2
        _, sql, views = wire_queries(Settings(data=str(tmp_path / "sql")), node)
        services = ConnectionServices(
            sql=sql,
            views=views,
            access=node.access,
            audit=logins.audit,
            quotas=Throttle(node.access, logins.now_ms),
            metrics=PostgresMetrics(),
            settings=PostgresSettings(),
        )
        listener = PostgresListener(services, PostgresAuthenticator(node.access, logins), None, lambda: True)
        with listen("127.0.0.1", 0) as listening:
            listener.start(listening)
            try:
                connection = await asyncpg.connect(f"postgresql://al@127.0.0.1:{listening.getsockname()[1]}")
                rows = await connection.fetch("SELECT n FROM t WHERE n >= $1 ORDER BY n", 50)
                await connection.close()
            finally:
                await listener.close()
                sql.close()
        assert [row["n"] for row in rows] == sorted(row["n"] for row in nodes.rows["t"] if row["n"] >= 50)


@pytest.mark.system
async def test_patterns_are_matched(tmp_path):
    async with postgres_listener(tmp_path) as server:
        await fill(server)
        text = "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY _ts MEASURES b.n AS n PATTERN (a b) DEFINE a AS n = 4)"
        assert await server.rows(text) == [(5,)]
        connection = await asyncpg.connect(server.uri())
        assert await connection.fetchval(f"{text} WHERE n > $1", 1) == 5
        await connection.close()


async def test_drivers_recognize_a_standby_until_it_is_promoted(tmp_path):
    query = "SELECT pg_is_in_recovery(), current_setting('in_hot_standby'), current_setting('transaction_read_only')"
    is_standby = True
    async with postgres_listener(tmp_path, is_standby=lambda: is_standby) as server:
        for role in ("primary", "read-write"):
            with pytest.raises(psycopg.OperationalError, match=r"standby|read-only"):
                await server.connect(target_session_attrs=role)
        async with await server.connect(target_session_attrs="standby") as connection:
            assert await fetch(connection, query) == [(True, "on", "on")]
            error = await read_error(connection.execute("DROP MATERIALIZED VIEW v"))
            assert (error.sqlstate, "standby" in str(error)) == ("25006", True)
            is_standby = False
            assert await fetch(connection, query) == [(False, "off", "off")]
