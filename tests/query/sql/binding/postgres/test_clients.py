"""The catalog statements of real PostgreSQL clients."""

import asyncio
import os
import shutil
from contextlib import asynccontextmanager
from functools import partial

import anyio
import asyncpg
import pandas as pd
import pytest
import sqlalchemy

from tests.sharding.access.samples import acl
from tests.support.postgres_listener import postgres_listener
from tests.support.view_node import ViewNode

COLUMNS = ["_ts", "_partition", "_offset", "_key", "_value", "_headers", "n", "x", "word"]
needs_psql = pytest.mark.skipif(
    not (shutil.which("psql") or os.environ.get("CI")), reason="no psql: run tests/install_tools.sh"
)


async def run_psql(uri: str, command: str) -> list[list[str]]:
    done = await anyio.run_process(["psql", "-XAt", uri, "-c", command], check=False)
    assert done.stderr == b""
    return [line.split("|") for line in done.stdout.decode().splitlines()]


@asynccontextmanager
async def run_server(tmp_path):
    """Run a listener on which bob may read only the topic `web.Orders`, which has one event."""
    async with postgres_listener(tmp_path) as running:
        await running.node.append(await running.node.create("web.Orders", 1), 0, [running.node.clock.now_ms()])
        await running.node.create("payroll", 1)
        await running.secure_with_users(admin="secret", bob="secret")
        await running.access.add_acls([acl("User:bob", name="web.Orders")])
        yield running


@pytest.mark.system
async def test_sqlalchemy_reflects_a_topic_for_pandas(tmp_path):
    async with run_server(tmp_path) as server:

        def reflect() -> None:
            inspector = sqlalchemy.inspect(engine)
            assert inspector.get_table_names() == inspector.get_table_names("public") == ["web.Orders"]
            assert inspector.get_view_names() == []
            assert not inspector.has_table("payroll")
            types = [type(one["type"]).__name__ for one in inspector.get_columns("web.Orders")]
            assert types == [
                "TIMESTAMP",
                "INTEGER",
                "BIGINT",
                "BYTEA",
                "BYTEA",
                "JSON",
                "BIGINT",
                "DOUBLE_PRECISION",
                "TEXT",
            ]
            for schema in (None, "public"):
                frame = pd.read_sql_table("web.Orders", engine, schema=schema)
                assert ([*frame.columns], frame["_offset"].tolist()) == (COLUMNS, [0])

        engine = sqlalchemy.create_engine(server.uri("bob", "secret", "postgresql+psycopg"))
        try:
            await asyncio.to_thread(reflect)
        finally:
            engine.dispose()


async def test_asyncpg_learns_array_types_from_the_catalog(tmp_path):
    async with run_server(tmp_path) as server:
        connection = await asyncpg.connect(server.uri("bob", "secret"))
        try:
            text = 'SELECT [_offset, 7], [0.5::float8], [7::oid] FROM "web.Orders" WHERE _offset = ANY($1::bigint[])'
            assert tuple(await connection.fetchrow(text, [0, 1])) == ([0, 7], [0.5], [7])
        finally:
            await connection.close()


@pytest.mark.system
@needs_psql
async def test_psql_describes_the_readable_topics(tmp_path):
    async with run_server(tmp_path) as server:
        run = partial(run_psql, server.uri("bob", "secret"))
        for command in (r"\dt", r"\dt+", r"\d"):
            assert [row[:3] for row in await run(command)] == [["public", "web.Orders", "table"]]
        for command in (r'\d "web.Orders"', r"\d+ public.*"):
            rows = await run(command)
            assert [row[0] for row in rows] == COLUMNS
            assert rows[0][1] == "timestamp with time zone"
        for command, name in ((r"\l", "timesplit"), (r"\l+", "timesplit"), (r"\dn", "public")):
            assert [row[0] for row in await run(command)] == [name]
        for command in (r"\df", r"\des+", r"\dL", r"\dO", r"\dx"):
            assert await run(command) == []


@pytest.mark.system
@needs_psql
async def test_clients_find_a_materialized_view_and_see_its_query_only_with_its_source(tmp_path):
    async with run_server(tmp_path) as server:
        await ViewNode(server.node.node, server.sql).create_source()
        admin, bob = (partial(run_psql, server.uri(name, "secret")) for name in ("admin", "bob"))
        query = "SELECT _ts, n FROM t WHERE s = 'a'"
        await admin(f"CREATE MATERIALIZED VIEW v AS {query}")
        listing = "SELECT matviewname, definition, pg_get_viewdef(matviewname) FROM pg_matviews"
        definition = f"/* postgres_dialect=postgresql TimeZone=UTC */ {query}"
        assert await admin(listing) == [["v", definition, definition]]
        assert [row[0] for row in await admin(r"\d+ v")] == COLUMNS[:7]
        assert await bob(listing) == []
        await server.access.add_acls([acl("User:bob", name="v")])
        assert await bob(listing) == [["v", "", ""]]
        assert [row[1:3] for row in await bob(r"\dm+")] == [["v", "materialized view"]]
        for text in ("table_name FROM information_schema.tables", "tablename FROM pg_tables"):
            assert await bob(f"SELECT {text}") == [["v"], ["web.Orders"]]

        def reflect() -> None:
            inspector = sqlalchemy.inspect(engine)
            assert inspector.get_materialized_view_names() == ["v"]
            assert inspector.get_view_definition("v") == definition
            assert [*pd.read_sql_table("v", engine).columns] == COLUMNS[:7]

        engine = sqlalchemy.create_engine(server.uri("admin", "secret", "postgresql+psycopg"))
        try:
            await asyncio.to_thread(reflect)
        finally:
            engine.dispose()


async def test_an_untyped_parameter_is_bytea_where_the_statement_needs_bytes(tmp_path):
    async with postgres_listener(tmp_path) as server:
        assert await server.rows("SELECT %s::bytea, %s::text", [r"\x6162", r"\x6162"]) == [(b"ab", r"\x6162")]
