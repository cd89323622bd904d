"""A parameter without a type keeps its value, whether it arrives as text or the client binds it by a description."""

from decimal import Decimal

import asyncpg
import psycopg
import pytest

from gateway.postgres import messages
from gateway.postgres.settings import PostgresSettings
from tests.query.sql.sources.fields.test_resolver import Topics
from tests.support.postgres_listener import postgres_listener
from tests.support.postgresql_server import run_postgresql

from .test_listener import build_startup, open_socket
from .test_session import fill, read_error

BIG = (1 << 53) + 1
EVENTS = (
    f"WITH e AS (SELECT {BIG} AS id, 7::int8 AS qty, 2.5::float8 AS price, '007'::text AS word, 'é'::bytea AS k,"
    " timestamptz '2026-03-28 23:30:00+00' AS ts) SELECT {} FROM e"
)
IN_BOTH = [
    ("percentile_cont($1) WITHIN GROUP (ORDER BY price), $2 IN (SELECT sum(7::int8))", ["0.5", "7.2"], [2.5, False]),
    ("sum(qty) * $1, sum(qty) > $2, sum(qty) / $3", ["0.25", "6.5", "2"], [1.75, True, 3.5]),
    ("price * $1, id + $2, id * $3, qty * 1.0 / $4", ["1.5", "2", "1", "2"], [3.75, BIG + 2, BIG, 3.5]),
    ("word = $1, '007' = $2, $3, word LIKE $4 || '%', k = $5", ["7", "7", "07", "00", "é"], [0, 0, "07", 1, 1]),
    ("extract(minute FROM ts) >= $1, date_part('minute', ts) = ANY($2)", ["30.2", "{29.6,1}"], [False, False]),
    ("ts + $1 * interval '1 hour' = $2, ts > $3", ["1.5", "2026-03-29T01:00Z", "2026-03-29 +01"], [True, True]),
    ("$2 * price, substr(word, $1 + 1), round(price::numeric, $3)", ["2", "1e-1", "1"], [0.25, "7", 2.5]),
    ("$1::timestamp::text, date_trunc($2, ts) < ts", ["2026-01-05 10:00+01", "day"], ["2026-01-05 10:00:00", True]),
    ("(SELECT max(s) FROM (SELECT sum(qty) AS s FROM e) x) BETWEEN $1 AND $2", ["7.2", "9"], [False]),
    ("$1 * $2, qty = ANY($3), (qty > 0) = $4", [0.5, "1.5", "{7,8}", "on"], [0.75, True, True]),
]
IN_POSTGRESQL = [
    ("'{}'::text[], ARRAY[NULL]::text[]", [], [[], [None]]),
    ("ARRAY[repeat('é', 40), NULL]::name[], $1::name[]", ["{" + "a" * 70 + "}"], [["é" * 31, None], ["a" * 63]]),
    ("'{}'::name[], NULL::name[], ARRAY[qty]::name[], word = ANY($1::name[])", ["{007}"], [[], None, ["7"], True]),
    ("ts::date - $1, (SELECT max(n) FROM unnest($2::int[]) u(n))", ["2026-03-27", "{9,10}"], [2, 10]),
    ("qty / $1 * $2, (qty + $3) / $1, $4 / qty, $5::numeric / 2", ["2", "2", "2", "15", "7"], [6, 4, 2, 3.5]),
    ("ts = $1, ts = ANY($2)", ["2026-03-29 00:30", '{"2026-03-29 00:30"}'], [True, True]),
    ("ts + $1 = $2, ts + $3 = $4", ["24:00:00", "2026-03-29 23:30Z", "2 days", "2026-03-31 00:30"], [True, True]),
]


async def run(connection, text, *values):
    """psycopg sends a string as node-postgres sends any value: without a type, and without a description."""
    return [*await (await psycopg.AsyncRawCursor(connection).execute(text, values)).fetchone()]


async def test_a_parameter_that_is_joined_to_a_key_is_text_if_the_result_is_cast_to_text(tmp_path):
    async with postgres_listener(tmp_path) as served:
        connection = await asyncpg.connect(served.uri())
        text = "SELECT (k || $1)::text, k || $2 FROM (SELECT 'id'::bytea AS k) AS e"
        assert [*await connection.fetchrow(text, ":x", b":y")] == ["id:x", b"id:y"]
        await connection.close()


async def check_values(uri, *, is_postgresql):
    async with await psycopg.AsyncConnection.connect(uri, autocommit=True) as connection:
        if is_postgresql:
            await connection.execute("SET TIME ZONE 'Europe/Berlin'")
            assert (await read_error(run(connection, EVENTS.format("qty = $1"), "6.5"))).sqlstate == "22P02"
        else:
            assert await run(connection, EVENTS.format("qty = $1, ts > $2"), "6.5", "2026/01/05") == [False, True]
        for items, values, expected in IN_BOTH + IN_POSTGRESQL * is_postgresql:
            assert await run(connection, EVENTS.format(items), *values) == expected, items
    described = await asyncpg.connect(uri)
    text = EVENTS.format("sum(qty) >= $1, max(extract(minute FROM ts)) < $2, max(id) + $3 = max(id), sum(qty) * $4")
    assert [*await described.fetchrow(text, 7.1, 30.5, -1, 0.25)] == [False, True, False, 1.75]
    row = await described.fetchrow(EVENTS.format("max(qty) + $1, max(qty) / $2, sum(qty) * $3"), 1, 2, 2)
    assert repr([*row]) == repr([8, 3, Decimal(14)] if is_postgresql else [8.0, 3.5, 14.0])
    if is_postgresql:
        assert [*await described.fetchrow("SELECT abs($1), to_json($2::int)", -1.5, 1)] == [1.5, "1"]
    else:
        for item, factor in (("id * $1", 1), ("id * (SELECT $1)", 1), ("id + qty * $1", 2), ("qty * $1", BIG)):
            with pytest.raises(asyncpg.PostgresError, match="bigint"):
                await described.fetchval(EVENTS.format(item), factor)
        assert await described.fetchval(EVENTS.format("$1 * sum(id) = -3 * max(id)"), -3) is True
        assert await described.fetchval(EVENTS.format("id * $1"), 10**6) == float(BIG * 10**6)
        for item, small in (("id * ($1 + 1)", 21), ("sum(id) * ($1 + 1)", 21), ("id * -$1", -14), ("3 * $1 * id", 42)):
            with pytest.raises(asyncpg.PostgresError):
                await described.fetchval(EVENTS.format(item), 2)
            assert await described.fetchval(EVENTS.format(item.replace("id", "qty")), 2) == small
            assert await described.fetchval(EVENTS.format(item.replace("$1", "$1::bigint")), 2) == small // 7 * BIG
        assert await described.fetchval(EVENTS.format("qty * $1" + " * 2 * $1" * 4) + " GROUP BY ALL", 1) == 112
        text = EVENTS.format("id * $1::bigint, id * $2::float8, id * $3, (id - 1) * $4, qty * $5") + " GROUP BY ALL"
        assert [*await described.fetchrow(text, 3, 1, 0.5, 2, 2)] == [3 * BIG, BIG - 1, BIG / 2, 2 * BIG - 2, 14]
        assert await described.fetchval(EVENTS.format("rank() OVER (ORDER BY qty * $1)") + " LIMIT 2 * $2", 2, 1) == 1
    await described.close()


@pytest.mark.evidence
async def test_the_expected_values_are_those_of_postgresql():
    with run_postgresql() as (port, _):
        await check_values(f"postgresql://postgres@127.0.0.1:{port}", is_postgresql=True)


@pytest.mark.parametrize("dialect", [pytest.param("duckdb", marks=pytest.mark.evidence), "postgresql"])
async def test_parameters_keep_their_values(tmp_path, dialect):
    async with postgres_listener(tmp_path, settings=PostgresSettings(dialect=dialect)) as server:
        await check_values(server.uri(), is_postgresql=dialect == "postgresql")
        await Topics(server.node, server.sql).produce("u", [{"x": 2, "id": BIG}])
        text = "SELECT x >= $1, x >= coalesce($2, 0), x = ANY($3), id = $4, x * $5 FROM u"
        described = await asyncpg.connect(server.uri())
        assert [*await described.fetchrow(text, 2.1, 2.5, [2.5, 1], BIG - 1, 0.25)] == [False] * 4 + [0.5]
        await described.close()
        zone = "Asia/Tokyo" if dialect == "postgresql" else "UTC"
        async with await server.connect(options=f"-cTimeZone={zone}") as connection:
            assert await run(connection, text, "1.9", "2", "{2,1.5}", str(BIG), "2") == [True] * 4 + [4]
            await fill(server, due="timestamp(ns)")
            text = "SELECT coalesce(due, $1) = '2026-01-05 01:00:00.000000007' FROM t"
            for value in ("2026-01-05 02:00:00.000000007+01", "2026-01-05 01:00:00.000000007"):
                assert await run(connection, text, value) == [True]


async def test_decoded_times_are_pushed_down_like_literals(tmp_path):
    text = "EXPLAIN SELECT count(*) FROM t WHERE _ts >= %s::date AND _ts < %s::timestamp + %s::interval"
    values, berlin = ["2026-03-27", "2026-03-28 10:00:00.5", "2 days"], "-cTimeZone=Europe/Berlin"
    async with postgres_listener(tmp_path, settings=PostgresSettings(dialect="postgresql")) as server:
        await fill(server)
        plan = str(await server.rows(text, values, options=berlin))
        assert "not pushed down" not in plan
        assert "2026-03-26 23:00" in plan
        assert "2026-03-30 08:00" in plan


async def test_connections_share_inferred_types_until_the_schema_changes(tmp_path, monkeypatch):
    async with postgres_listener(tmp_path) as server:
        text = "SELECT coalesce(a, %s) FROM t LIMIT 1"
        await fill(server, a="long")
        assert await server.rows(text, ["007"]) == [(7,)]
        with monkeypatch.context() as patch:
            patch.setattr(server.sql, "plan", None)
            assert await server.rows(text, ["008"]) == [(8,)]
        await server.node.node.topic_admin.delete_topic("t")
        await fill(server, a="string")
        assert await server.rows(text, ["007"]) == [("007",)]


async def test_a_driver_prepares_a_statement_again_when_its_values_no_longer_fit(tmp_path):
    async with postgres_listener(tmp_path) as server:
        connection = await asyncpg.connect(server.uri())
        for dialect, expected in (("postgresql", 3), ("duckdb", 3.5)):
            await connection.execute(f"SET postgres_dialect = {dialect}")
            assert await connection.fetchval("SELECT 7 / 2 AS n") == expected
        await connection.close()


async def test_a_statement_that_fails_at_once_does_not_keep_its_name(tmp_path):
    invalid, valid = ((b"P", b"s\0%b\0\0\0" % one) for one in (b"FROM nothing", b"SELECT 1"))
    execution = [(b"B", b"\0s\0" + bytes(6)), (b"E", bytes(5))]
    async with postgres_listener(tmp_path) as server, open_socket(server, build_startup()) as (reader, writer):
        await reader.readuntil(ready := messages.build_ready(b"I"))
        for sent, fact in (
            ([invalid, (b"D", b"Ss\0")], b"42P01"),
            (execution, b"26000"),
            ([invalid, *execution], b"42P01"),
            (execution, b"42P01"),  # node-postgres relies on ParseComplete.
            ([valid, *execution], b"SELECT 1"),
            ([valid], b"42P05"),
        ):
            writer.writelines(messages.build_message(*one) for one in [*sent, (b"S",)])
            assert fact in await reader.readuntil(ready)


async def test_a_rounded_parameter_fails_in_duckdb_although_the_result_is_small(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(dialect="duckdb")) as postgres:
        connection = await asyncpg.connect(postgres.uri())
        try:
            for expression in ("id - (SELECT $1)", "id - abs($1)", "abs($1) - id", "abs($1) % qty"):
                with pytest.raises(asyncpg.PostgresError, match="may have been rounded"):
                    await connection.fetchval(EVENTS.format(expression), BIG + 2)
            assert await connection.fetchval(EVENTS.format("id - abs($1::bigint)"), BIG + 2) == -2
            assert await connection.fetchval(EVENTS.format("qty * $1"), 1e20) == 7e20
        finally:
            await connection.close()
