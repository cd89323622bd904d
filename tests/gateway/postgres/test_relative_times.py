"""The literals 'now' and 'today', and ISO intervals, in plans, parameters and views. `reference/` compares values."""

import asyncio
import time
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import psycopg
import pytest

from query.sql.binding.binder import bind_names
from query.sql.pushdown.table_filters import TableFilters
from query.sql.syntax.constant_times import StatementInputs, fold_timestamp_us
from store.model.events import TimeRange
from tests.query.sql.pushdown.test_time_pruning import parse_expression, parse_tree
from tests.support.postgres_listener import postgres_listener
from tests.support.view_node import START_MS, ViewNode

POSTGRESQL = "-c TimeZone=Asia/Tokyo"
DAY_MS = 86_400_000


def to_us(text):
    return int(datetime.fromisoformat(text).timestamp()) * 1_000_000


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("'now'", "2026-03-28T23:30Z"),
        ("' Today '", "2026-03-28T23:00Z"),
        ("DATE 'now'", "2026-03-28T23:00Z"),
        ("TIMESTAMP 'yesterday 10:00'", "2026-03-28T09:00Z"),
        ("TIMESTAMPTZ 'tomorrow'", "2026-03-29T22:00Z"),
        ("now() + INTERVAL 'P1D'", "2026-03-29T22:30Z"),
        ("now() + INTERVAL 'PT24H'", "2026-03-29T23:30Z"),
        ("TIMESTAMPTZ 'today' - INTERVAL 'P1M'", "2026-02-27T23:00Z"),
    ],
)
def test_only_the_dialect_postgresql_folds_them_in_the_sessions_zone(expression, expected):
    tree, now_us, zone = parse_expression(expression), to_us("2026-03-28T23:30Z"), ZoneInfo("Europe/Berlin")
    assert fold_timestamp_us(tree, StatementInputs(now_us, zone=zone, is_postgresql=True)) == to_us(expected)
    assert fold_timestamp_us(tree, StatementInputs(None, zone=zone, is_postgresql=True)) is None
    assert fold_timestamp_us(tree, StatementInputs(now_us, zone=zone)) is None


def test_they_narrow_the_time_range_as_now_does():
    def find_span(condition):
        tree = parse_tree(f"SELECT median(_offset) FROM e WHERE {condition}")
        inputs = StatementInputs(to_us("2026-03-28T23:30Z"), {"1": "today"}, is_postgresql=True)
        return TableFilters(tree, bind_names(tree, {"e": None}, {}), inputs).get_span("e")

    since_midnight = TimeRange(first_ms=to_us("2026-03-28T00:00Z") // 1_000)
    for bound in ("current_date", "'today'", "$1", "DATE 'now'", "now() - INTERVAL 'PT23H30M'"):
        assert find_span(f"_ts >= {bound}") == since_midnight, bound
    # DuckDB may begin the statement on the next day.
    assert find_span("_ts BETWEEN 'today' AND 'tomorrow'") == since_midnight


@asynccontextmanager
async def serve(folder):
    async with postgres_listener(folder) as served:
        node = ViewNode(served.node.node, served.sql)
        configs = {"message.timestamp.after.max.ms": str(1 << 50)}  # The node has a fake clock, but `now()` does not.
        await node.create_source("e", {"s": "string", "time": "timestamp(ns)"}, configs=configs)
        now_ms = time.time_ns() // 1_000_000
        for days, word in ((-5, "today"), (0, "now"), (5, "P1D")):
            at_ms = now_ms + days * DAY_MS
            await node.write((at_ms - START_MS, {"s": word, "time": at_ms * 1_000_000}), topic="e")
        yield served


@pytest.mark.system
async def test_literals_and_parameters_select_the_same_events_in_the_store_and_in_duckdb(tmp_path):
    cases = [
        ("_ts >= {}", "yesterday", 2),
        ("_ts > {}", "now", 1),
        ("time > {}", "now", 1),
        ("time >= {}", "yesterday", 2),
        ("_ts::date < {}", "yesterday", 1),
        ("_ts < {}::date", "yesterday", 1),
        ("_ts < {}::timestamp", "tomorrow 10:00", 2),
        ("_ts > now() - {}::interval", "P2D", 2),
        ("_ts > now() - {}::interval", "P1MT1H", 3),
        ("s = {}", "today", 1),
        ("s = {}", "P1D", 1),
    ]
    async with serve(tmp_path) as served, await served.connect(options=POSTGRESQL) as connection:
        for condition, text, count in cases:
            for measure in ("count(*)", "length(string_agg('x', ''))"):
                statement = f"SELECT {measure} FROM e WHERE {condition}"
                for operand, values in ((f"'{text}'", None), ("%s", [text])):
                    cursor = await connection.execute(statement.format(operand), values)
                    assert await cursor.fetchall() == [(count,)], (statement, operand, text)


@pytest.mark.system
async def test_a_repeated_statement_gets_the_current_time(tmp_path):
    async with serve(tmp_path) as served, await served.connect(options=POSTGRESQL) as connection:
        node = ViewNode(served.node.node, served.sql)
        for count in (2, 3, 4):
            before = datetime.now(UTC)
            [(literal, parameter, now)] = await (
                await connection.execute("SELECT timestamptz 'now', %s::timestamptz, now()", ["now"], prepare=True)
            ).fetchall()
            assert before <= literal == parameter == now
            assert await (await connection.execute("SELECT 'now'::timestamptz")).fetchone() > (now,)
            assert await (await connection.execute("SELECT count(*) FROM e WHERE _ts <= 'now'")).fetchone() == (count,)
            await node.write((time.time_ns() // 1_000_000 - START_MS, {"s": "new"}), topic="e")


@pytest.mark.system
async def test_parameters_with_declared_types_accept_them(tmp_path):
    async with serve(tmp_path) as served, await served.connect(options=POSTGRESQL) as connection:
        statement = b"SELECT $1 = now(), $2 = timestamptz 'today', $3 = now()::time, now() - $4 = now() - $5"
        values = [b"now", b"now", b"now", b"PT1H30M", str(timedelta(minutes=90)).encode()]
        result = connection.pgconn.exec_params
        result = await asyncio.to_thread(result, statement, values, [1184, 1082, 1083, 1186, 1186])
        assert [result.get_value(0, at) for at in range(result.nfields)] == [b"t"] * 4, result.error_message


@pytest.mark.system
async def test_they_pass_a_cast_to_text_and_keep_their_time_beside_a_date(tmp_path):
    async with serve(tmp_path) as served, await served.connect(options=POSTGRESQL) as connection:
        for condition, parameters in (
            ("%s::text::date = current_date", ["today"]),
            ("'now'::text::date = current_date", None),
            ("%s::text::interval = interval '1 hour'", ["PT1H"]),
            ("'P1D'::text::interval = interval '1 day'", None),
            ("age('tomorrow 10:00', current_date) = interval '1 day 10 hours'", None),
            ("CASE WHEN true THEN NULL ELSE current_date END IS NULL", None),
        ):
            cursor = await connection.execute(f"SELECT {condition}", parameters)
            assert await cursor.fetchall() == [(True,)], condition
        cursor = await connection.execute("SELECT CASE WHEN true THEN NULL ELSE current_date END")
        assert await cursor.fetchall() == [(None,)]


@pytest.mark.system
async def test_views_and_the_dialect_duckdb_reject_them(tmp_path):
    create = "CREATE MATERIALIZED VIEW v AS SELECT _ts, s FROM e WHERE "
    async with serve(tmp_path) as served, await served.connect(options=POSTGRESQL) as connection:
        for condition in ("_ts > 'today'", "_ts::date = date 'now' - 1"):
            with pytest.raises(psycopg.Error, match="depend only on the source's events"):
                await connection.execute(create + condition)
        await connection.execute(create + "s = 'today' AND _ts + interval 'P1D' > '2026-01-01'")
        await connection.execute("CREATE MATERIALIZED VIEW w AS SELECT _ts, statement_timestamp() AS at FROM e")
        for bound in ("'today'", "now() - interval 'P1D'"):
            with pytest.raises(psycopg.Error, match="Conversion Error"):
                await served.rows(f"SELECT count(*) FROM e WHERE _ts >= {bound}", options="-c postgres_dialect=duckdb")
