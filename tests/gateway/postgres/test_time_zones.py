"""A session's zone in pruning, pushdown, output and materialized views. `reference/` compares its expressions."""

import random
from collections import Counter
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from itertools import product
from zoneinfo import ZoneInfo

import duckdb
import pyarrow as pa
import pytest

from gateway.postgres.commands import parse_command
from gateway.postgres.errors import PostgresError
from gateway.postgres.text_format import format_local_timestamps
from query.materialized.definition.statements import parse_view_statement
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.syntax.constant_times import StatementInputs, fold_timestamp_us
from store.errors import InvalidQueryError
from store.model.time_zones import load_zone
from store.model.timestamps import NanosecondTime
from tests.query.sql.pushdown.test_time_pruning import parse_expression
from tests.support.postgres_listener import postgres_listener
from tests.support.view_node import ANYONE, START_MS, ViewNode, view_node

BERLIN, HOUR = ZoneInfo("Europe/Berlin"), timedelta(hours=1)
CHANGE = datetime(2023, 10, 29, 1, tzinfo=UTC)
TIMES = [CHANGE + timedelta(minutes=25 * one) for one in range(-70, 70)]
RANGE = "BETWEEN '2023-10-01T00:00:00Z' AND '2023-11-01T00:00:00Z'"
GROUPS = {
    "_ts::date": lambda local: local.date(),
    "date_trunc('day', _ts)": lambda local: local.replace(hour=0, minute=0).astimezone(UTC),
    "date_trunc('hour', _ts)": lambda local: local.replace(minute=0).astimezone(UTC),
    "extract(hour FROM _ts)": lambda local: local.hour,
    "time_bucket('1 day', _ts)": lambda local: local.astimezone(UTC).replace(hour=0, minute=0),
    "floor(extract(epoch FROM _ts) / 7200) * 7200": lambda local: local.timestamp() // 7200 * 7200,
    "floor(extract(epoch FROM time) / 7200) * 7200": lambda local: local.timestamp() // 7200 * 7200,
    "time_bucket('3600.000s', time)": lambda local: local.astimezone(UTC).replace(minute=0, tzinfo=None),
    "date_bin('1 day', time)": lambda local: local.astimezone(UTC).replace(hour=0, minute=0),
    "date_bin('1 day', time, TIMESTAMP '2000-01-01')::date": lambda local: local.astimezone(UTC).date(),
    "time::date": lambda local: local.astimezone(UTC).date(),
}


def make_dialect(zone):
    return PostgresDialect("al", {"postgres_dialect": "postgresql", "TimeZone": zone})


async def write_times(node):
    await node.create_source("e", {"time": "timestamp(ns)", "n": "long"})
    events = [
        (int(one.timestamp()) * 1_000 - START_MS, {"time": int(one.timestamp()) * 10**9, "n": 7}) for one in TIMES
    ]
    await node.write(*events, topic="e")


async def query(node, text, zone, values=()):
    found = await node.sql.query(text, values, None, dialect=make_dialect(zone))
    rows = [row.values() async for batch in found.batches for row in batch.to_pylist()]
    rows = [tuple(one.astimezone(UTC) if getattr(one, "tzinfo", None) else one for one in row) for row in rows]
    return rows, found.meta.plan["from_index"]


def test_folded_times_are_those_of_duckdb():
    texts = ("2023-10-28 02:30:00", "2023-10-28 12:00:00", "2023-10-29 02:30:00", "2023-03-25 12:00:00Z", "2023-03-26")
    forms = ("TIMESTAMP '{}'", "TIMESTAMPTZ '{}'", "'{}'::TIMESTAMPTZ::TIMESTAMP", "DATE '{:.10}'")
    shifts = ("", "+ INTERVAL 1 day", "+ INTERVAL '24 hours'", "- INTERVAL 1 hour + INTERVAL 30 hours")
    expressions = [f"{form.format(text)} {shift}" for text, form, shift in product(texts, forms, shifts)]
    folded = {one: fold_timestamp_us(parse_expression(one), StatementInputs(0, zone=BERLIN)) for one in expressions}
    folded = {one: us for one, us in folded.items() if us is not None}
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'Europe/Berlin'")
        row = database.execute(f"SELECT {', '.join(f'epoch_us(({one})::TIMESTAMPTZ)' for one in folded)}").fetchone()
    assert folded == dict(zip(folded, row, strict=True))
    assert len(folded) > 40


def test_a_column_is_formatted_with_the_offset_of_each_time():
    rng = random.Random(1)
    times = [*TIMES, None, *(CHANGE + rng.randrange(-(10**7), 10**7) * HOUR for _ in range(50))]
    expected = [one and str(one.astimezone(BERLIN)).removesuffix(":00").encode() for one in times]
    assert format_local_timestamps(pa.array(times, pa.timestamp("us")), BERLIN).to_pylist() == expected


@pytest.mark.parametrize(
    "zones", [["Europe/Berlin"], pytest.param(["UTC", "Asia/Kolkata"], marks=pytest.mark.evidence)]
)
async def test_time_groups_are_pushed_down_in_each_zone(tmp_path, zones):
    async with view_node(tmp_path) as node:
        await write_times(node)
        for zone, (group, compute) in product(zones, GROUPS.items()):
            text = f"SELECT {group} AS g, count(*) FROM e WHERE time {RANGE} GROUP BY 1 ORDER BY 1"
            expected = sorted(Counter(compute(one.astimezone(ZoneInfo(zone))) for one in TIMES).items())
            assert await query(node, text, zone) == (expected, 1), (zone, group)


async def test_filters_select_the_same_events_in_the_store_and_in_duckdb(tmp_path):
    async with view_node(tmp_path) as node:
        await write_times(node)
        end = datetime(2023, 10, 29, 11, tzinfo=UTC)
        for condition, *values in (
            ("_ts < '2023-10-29 12:00'",),
            ("_ts < TIMESTAMPTZ '2023-10-28 12:00' + INTERVAL '1 day'",),
            ("_ts < $1", "2023-10-29 03:00:00 PST"),
            ("_ts AT TIME ZONE $1 < '2023-10-29 03:00'", "PST"),
            ("time < '2023-10-29 11:00'",),
            ("time < '2023-10-29 03:00:00 PST'",),
            ("time < TIMESTAMPTZ '2023-10-29 12:00'",),
            ("time < $1 AND time = _ts AND _ts - time = INTERVAL '0 seconds'", end),
            ("time::timestamptz < '2023-10-29 12:00'",),
            ("time AT TIME ZONE 'Asia/Tokyo' < '2023-10-29 20:00'",),
            ("date_trunc('minute', time) < '2023-10-29 11:00:00Z'",),
            ("date_trunc('minute', time) < $1", end),
        ):
            for measure in ("count(*)", "count(DISTINCT _ts)"):
                rows, _ = await query(node, f"SELECT {measure} FROM e WHERE {condition}", "Europe/Berlin", values)
                assert rows == [(sum(one < end for one in TIMES),)], (measure, condition)
        pattern = "SELECT count(*) FROM e MATCH_RECOGNIZE (ORDER BY _ts MEASURES a.n AS m"
        pattern += " PATTERN (a) DEFINE a AS _ts < TIMESTAMP '{}')"
        with pytest.raises(InvalidQueryError, match="UTC offset"):
            await query(node, pattern.format("2023-10-29 12:00:00"), "Europe/Berlin")
        assert (await query(node, pattern.format("2023-10-29 12:00:00+01:00"), "Europe/Berlin"))[0] == rows


async def test_a_nanosecond_column_is_never_combined_as_a_local_time(tmp_path):
    async with view_node(tmp_path) as node:
        await write_times(node)
        for source in (
            "(SELECT {} FROM e UNION SELECT _ts FROM e)",
            "(SELECT max(_ts) FROM e UNION SELECT date_trunc('minute', {}) FROM e GROUP BY 1)",
            "e JOIN (SELECT {} AS _ts FROM e) o USING (_ts)",
            "e WHERE {} IN (SELECT _ts FROM e)",
            "e WHERE (n, _ts) IN (SELECT n, {} FROM e)",
            "e WHERE date_trunc('minute', {}) IN (SELECT _ts FROM e)",
        ):
            text = f"SELECT count(*) FROM {source}"
            with pytest.raises(InvalidQueryError, match="time::timestamptz"):
                await query(node, text.format("time"), "Europe/Berlin")
            assert (await query(node, text.format("time::timestamptz"), "Europe/Berlin"))[0] == [(len(TIMES),)], source
        assert (await query(node, "SELECT n FROM e WHERE time IN (SELECT max(time) FROM e)", "CET"))[0] == [(7,)]


def test_a_zone_that_is_an_interval_needs_its_unit():
    for offset in ("'2' HOUR", "'2 hours'", "'+02:00'", "'2:00' HOUR TO MINUTE"):
        assert parse_command(f"SET TIME ZONE INTERVAL {offset}").value == "<+02>-02"
    for offset in ("'2'", "'2' HOUR TO MINUTE"):  # PostgreSQL counts seconds and minutes.
        with pytest.raises(PostgresError):
            parse_command(f"SET TIME ZONE INTERVAL {offset}")


async def test_the_dates_of_a_materialized_view_are_not_shifted(tmp_path):
    async with view_node(tmp_path) as node:
        await write_times(node)
        await node.close_before(0, "e")
        await node.define(
            'SELECT _ts, _ts::date AS "Day", date(_ts) + 0 AS d, year(_ts::date) AS y,'
            " make_date(year(_ts), month(_ts), day(_ts)) AS made, _ts::date + INTERVAL 1 hour AS early FROM e"
        )
        await node.catch_up()
        count = sum(one.day == 29 for one in TIMES)
        for name, form in (("day", "{}::date"), ("d", "{}"), ("made", "{}"), ("early", "{}::date")):
            text = f"SELECT count(*) FROM v WHERE y > 0 AND {form} = '2023-10-29'"
            assert (await query(node, text.format(name), "UTC"))[0] == [(count,)]
            with pytest.raises(InvalidQueryError, match="AT TIME ZONE 'UTC'"):
                await query(node, text.format(name), "America/Denver")
            assert (await query(node, text.format(f"({name} AT TIME ZONE 'UTC')"), "America/Denver"))[0] == [(count,)]


async def test_a_materialized_view_keeps_its_zone_and_dialect(tmp_path):
    async with view_node(tmp_path) as node:

        async def create(name, text, zone="Europe/Berlin"):
            statement = parse_view_statement(f"CREATE MATERIALIZED VIEW {name} AS {text}")
            await node.views.execute(statement, ANYONE, make_dialect(zone))

        await write_times(node)
        await node.close_before(0, "e")
        windows = "SELECT date_trunc('{}', _ts) AS began, count(*) AS n FROM e GROUP BY 1"
        await create("hours", windows.format("hour"))
        await create(
            "v", "SELECT _ts, extract(hour FROM _ts)::int / 2 AS n, _ts::date::timestamptz AS d FROM e", "GMT-05:30"
        )
        listed = node.node.materialized.list_definitions()["v"].text
        await node.execute("DROP MATERIALIZED VIEW v")
        for text in (listed, listed.partition("*/ ")[2]):  # as after a restore, without a PostgreSQL session
            await node.define(text)
        for name, expected in (
            ("hours", Counter(one.replace(minute=0) for one in TIMES).items()),
            ("v", [(one, (one + 5.5 * HOUR).hour // 2) for one in TIMES]),
        ):
            await node.catch_up(name)
            assert await node.query(f"SELECT _ts, n FROM {name} ORDER BY 1") == [*expected]
        with pytest.raises(InvalidQueryError, match="TIMESTAMPTZ"):
            await create("other", "SELECT _ts, _ts::date AS d FROM e")
        await create("quarters", windows.replace("date_trunc", "time_bucket").format("15 minutes"), "Asia/Kolkata")
        await create("other", windows.format("hour"), "UTC")


async def test_a_replacement_never_takes_another_dialect_or_zone_from_its_session(tmp_path):
    async with view_node(tmp_path) as node:

        async def define(name, text, dialect):
            statement = parse_view_statement(f"CREATE OR REPLACE MATERIALIZED VIEW {name} AS {text}")
            await node.views.execute(statement, ANYONE, dialect)
            return node.node.materialized.list_definitions()[name].query.template

        await write_times(node)
        text, utc = "SELECT _ts, n / 2 AS n FROM e", make_dialect("UTC")
        for name, own in (("v", make_dialect("CET")), ("w", PostgresDialect("al", {"postgres_dialect": "duckdb"}))):
            assert await define(name, text, own) == await define(name, text, utc) == await define(name, text, None)
            with pytest.raises(InvalidQueryError, match="postgres_dialect"):
                await define(name, f"{text} WHERE n > 0", utc)
            await define(name, f"{text} WHERE n > 0", own)
        assert "CET" in await define("v", f"/* postgres_dialect=postgresql TimeZone=CET */ {text}", utc)

        # A query that means the same in both dialects needs no choice, and leaves the view its own.
        for name, own, other in (("x", None, utc), ("y", utc, None)):
            await define(name, "SELECT _ts, n FROM e", own)
            await define(name, "SELECT _ts, n FROM e WHERE n > 0", other)
            stored = node.node.materialized.list_definitions()[name].text
            assert (stored.endswith("n > 0"), "postgres_dialect" in stored) == (True, own is utc)
            with pytest.raises(InvalidQueryError, match="postgres_dialect"):
                await define(name, "SELECT _ts, n FROM e WHERE n / 2 > 0", other)


@pytest.mark.system
async def test_a_prepared_statement_follows_the_settings(tmp_path):
    async with postgres_listener(tmp_path) as served, await served.connect() as connection:
        await write_times(ViewNode(served.node.node, served.sql))
        notices = []
        connection.add_notice_handler(lambda one: notices.append(one.message_primary))
        await connection.execute("SET postgres_dialect = duckdb; SET timesplit.strict = off")
        for command, zone, expected in (
            ("SET TIME ZONE 'asia/tokyo'", "UTC", b"00:10:00+00"),
            ("SET postgres_dialect = postgresql", "Asia/Tokyo", b"00:00:00+09"),
            ("BEGIN; SET LOCAL TimeZone = 'GMT-01:00'", "GMT-01:00", b"00:20:00+01"),
            ("COMMIT; SET SESSION AUTHORIZATION DEFAULT; SET ROLE NONE", "Asia/Tokyo", b"00:00:00+09"),
            ("RESET ALL; SET enable_sort = off; SET app.user = 'al'", "UTC", b"00:10:00+00"),
        ):
            await connection.execute(command)
            found = await connection.execute("SELECT min(_ts) FROM e WHERE _ts >= '2023-10-29'", prepare=True)
            assert (connection.info.parameter_status("TimeZone"), found.pgresult.get_value(0, 0)[11:]) == (
                zone,
                expected,
            )
        assert await (await connection.execute("SHOW app.user")).fetchall() == [("al",)]
        assert ["postgres_dialect" in one for one in notices] == [True]


@pytest.mark.parametrize(("version", "is_system"), [("2020a", False), ("2999a", True)])
def test_the_newer_time_zone_database_is_used(tmp_path, monkeypatch, version, is_system):
    (tmp_path / "tzdata.zi").write_text(f"# version {version}\n")
    monkeypatch.setattr("store.model.time_zones.TZPATH", [tmp_path])
    zone = load_zone.__wrapped__("Europe/Berlin")
    assert (zone is BERLIN, str(zone)) == (is_system, "Europe/Berlin")
    assert deepcopy(CHANGE.astimezone(zone)).utcoffset() == HOUR


async def test_a_time_with_more_than_six_digits_is_the_same_as_a_parameter(tmp_path):
    async with view_node(tmp_path) as node:
        await write_times(node)
        time = f"{TIMES[1]:%Y-%m-%d %H:%M:%S}.0000006Z"
        for column, operator, form in product(("_ts", "time"), ("=", "<"), ("{}::timestamptz", "{}")):
            text = f"SELECT count(*) FROM e WHERE {column} {operator} {form}"
            expected, _ = await query(node, text.format(f"'{time}'"), "UTC")
            assert (await query(node, text.format("$1"), "UTC", [NanosecondTime.of(TIMES[1], 600)]))[0] == expected, (
                text
            )


async def test_the_zone_of_a_time_with_nanoseconds_may_be_a_parameter(tmp_path):
    async with view_node(tmp_path) as node:
        await write_times(node)
        text = "SELECT (time AT TIME ZONE {})::TEXT FROM e ORDER BY _ts"
        expected, _ = await query(node, text.format("'Asia/Tokyo'"), "Europe/Berlin")
        assert (await query(node, text.format("$1"), "Europe/Berlin", ["Asia/Tokyo"]))[0] == expected
