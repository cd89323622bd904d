"""COPY TO STDOUT sends the messages that PostgreSQL sends, within the limits of any query."""

import asyncpg
import psycopg
import pytest

from gateway.postgres.settings import PostgresSettings
from sharding.access.interfaces import Operation
from tests.sharding.access.samples import acl
from tests.support.postgres_listener import postgres_listener
from tests.support.postgresql_server import run_postgresql

from .test_session import fetch, fill, read_error, wait_for_queries

ROW = "(SELECT 7 AS n, 'a,\"é\"\t\\' || chr(10) AS \"x,y\", '' AS e, NULL::text AS z) TO STDOUT"
SIGNATURE = b"PGCOPY\n\xff\r\n\0" + bytes(8)
MESSAGES = {
    ROW: ['7\ta,"é"\\t\\\\\\n\t\t\\N\n'],
    f"{ROW} (DELIMITER ',', NULL 'ø', HEADER)": ["n,x\\,y,e,z\n", '7,a\\,"é"\\t\\\\\\n,,ø\n'],
    f"{ROW} WITH DELIMITER AS E'\\t' NULL AS E'\\\\0'": ['7\ta,"é"\\t\\\\\\n\t\t\\0\n'],
    f"{ROW} CSV HEADER": ['n,"x,y",e,z\n', '7,"a,""é""\t\\\n","",\n'],
    f"{ROW} CSV FORCE QUOTE n, z ESCAPE '\\'": ['"7","a,\\"é\\"\t\\\\\n","",\n'],
    f"{ROW} (FORMAT 'csv', HEADER False, QUOTE '''', FORCE_QUOTE *)": ["'7','a,\"é\"\t\\\n','',\n"],
    f"{ROW} (FORCE_QUOTE (e, z), FORMAT csv, NULL '7', DELIMITER '^', ENCODING 'UTF-8')": [
        '"7"^"a,""é""\t\\\n"^""^7\n'
    ],
    "(VALUES ('\\.'), (') to ') -- )\n) to stdout csv": ['"\\."\n', ") to \n"],
    "(SELECT 1 AS n WHERE false) TO STDOUT CSV HEADER": ["n\n"],
    "(SELECT 'k'::bytea, ARRAY['a b'], true) TO STDOUT": ['\\\\x6b\t{"a b"}\tt\n'],
    "(VALUES (7::int2), (NULL)) TO STDOUT (FORMAT binary)": [
        SIGNATURE + b"\0\1\0\0\0\2\0\7",
        b"\0\1\xff\xff\xff\xff",
        b"\xff\xff",
    ],
    "(SELECT 1 WHERE false) TO STDOUT WITH BINARY": [SIGNATURE + b"\xff\xff"],
}
INVALID_OPTIONS = (
    "(FORMAT parquet)", "(QUOTE 'x')", "BINARY HEADER", "BINARY CSV", "DELIMITER 'ab'", "DELIMITER 'n'", "(HEADER 2)",
    "CSV NULL ','", "CSV DELIMITER '\"'", "CSV FORCE QUOTE other", "(FORMAT csv", "(FORMAT csv,", "(HEADER) CSV",
)  # fmt: skip


async def copy(connection, text):
    async with connection.cursor().copy(f"COPY {text}") as messages:
        return [bytes(one) async for one in messages]


async def check_formats(connection):
    for text, messages in MESSAGES.items():
        assert await copy(connection, text) == [one.encode() if isinstance(one, str) else one for one in messages], text
    for text in ("", "TO STDOUT", "() TO STDOUT", "SELECT 1 TO STDOUT", *(f"{ROW} {one}" for one in INVALID_OPTIONS)):
        assert (await read_error(copy(connection, text))).sqlstate[:2] in {"0A", "22", "42"}, text


@pytest.mark.evidence
async def test_the_expected_messages_are_those_of_postgresql():
    with run_postgresql() as (port, _):
        uri = f"postgresql://postgres@127.0.0.1:{port}"
        async with await psycopg.AsyncConnection.connect(uri, autocommit=True) as connection:
            await check_formats(connection)


async def test_queries_and_tables_are_copied_in_each_format(tmp_path):
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:
        await check_formats(connection)
        await fill(server)
        assert await copy(connection, 'public."t" (n) TO STDOUT') == [b"%d\n" % n for n in range(20)]
        assert await copy(connection, "BINARY t TO STDOUT") == await copy(connection, "(FROM t) TO STDOUT BINARY")
        other, path = await asyncpg.connect(server.uri()), tmp_path / "rows"
        assert await other.copy_from_query("FROM range(40000)", output=path, format="binary") == "COPY 40000"
        await other.close()
        rows = b"".join(b"\0\1\0\0\0\x08" + n.to_bytes(8) for n in range(40_000))
        assert path.read_bytes() == SIGNATURE + rows + b"\xff\xff"
        assert server.metrics.queries_running == 0


async def test_a_copy_has_the_acls_and_limits_of_a_query(tmp_path):
    endless = "(SELECT repeat('x', 1000) FROM range(100000000000)) TO STDOUT"
    async with postgres_listener(tmp_path, settings=PostgresSettings(stall_s=0.5, close_s=0.1)) as server:
        await fill(server, word="long")
        await server.secure_with_users(admin="secret", al="other")
        await server.access.add_acls([acl("User:al", Operation.READ, "t")])
        async with await server.connect(user="al", password="other", options="-ctimesplit.strict=on") as connection:
            for text, state in (("secret", "42501"), ("t (word)", "22000"), ("(DELETE FROM t)", "25006")):
                assert (await read_error(copy(connection, f"{text} TO STDOUT"))).sqlstate == state
            assert await fetch(connection, "SELECT 1") == [(1,)]
            connection.pgconn.send_query(f"COPY {endless}".encode())
            await wait_for_queries(server, 1)
            await wait_for_queries(server, 0)
            await connection.close()


async def test_a_copy_has_the_zone_of_its_session_and_can_be_interrupted(tmp_path):
    endless = "COPY (SELECT repeat('x', 9000), (SELECT max(n) FROM t) FROM range(100000000000)) TO STDOUT"
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:

        async def read(interrupt):
            async with connection.cursor().copy(endless) as messages:
                await messages.read()
                await interrupt()
                for _ in range(20_000):
                    await messages.read()

        await fill(server)
        await connection.execute("SET TIME ZONE 'America/St_Johns'")
        assert (await read_error(read(connection.cancel_safe))).sqlstate == "57014"
        assert "eras" in str(await read_error(read(lambda: server.node.node.erasures.erase("t", b"k"))))
        failing = "(SELECT 1 / (300000 - range) FROM range(400000) WHERE range % 100 = 0) TO STDOUT"
        assert (await read_error(copy(connection, failing))).sqlstate == "22012"
        assert await fetch(connection, "SELECT 1 / nullif(0, 0)") == [(None,)]
        times = "(VALUES (timestamptz '2026-07-01 00:00:00Z'), (NULL)) TO STDOUT"
        assert await copy(connection, times) == [b"2026-06-30 21:30:00-02:30\n", b"\\N\n"]
        await wait_for_queries(server, 0)
