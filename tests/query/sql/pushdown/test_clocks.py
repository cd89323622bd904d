"""A timestamp attribute is pushed down like `_ts` where the two agree, and gives DuckDB's results everywhere."""

import json
import random
from datetime import UTC, datetime

import duckdb
import pyarrow as pa
import pytest

from query.sql import service
from sharding.api.topics import NewTopic
from sharding.streams.stream import TopicStream
from store.model.events import Record
from store.model.schema import Schema
from store.model.timestamps import NanosecondTime
from store.runs import reader
from tests.gateway.test_any_node import serve_http
from tests.query.sql.sources.fields.test_resolver import open_topics
from tests.query.sql.test_service import REQUESTER, run_query, run_sql_service
from tests.support.fake_clock import FakeClock
from tests.support.old_runs import seal_old_runs, to_format_8
from tests.support.partitions import append_with_retry
from tests.support.tiers import sampled
from tests.support.time_node import time_node
from tests.support.time_nodes import time_nodes

START_MS, HOUR_MS = 1_578_182_400_000, 3_600_000
PER_MS = {"ms": 1, "us": 10**3, "ns": 10**6}
RANGE = "time >= '2020-01-05 00:10:00.000300 +0000' AND time < '2020-01-05 01:40:00.0005 +0000'"
CHART = f"SELECT time_bucket('600 seconds', time) AS b, max(n) FROM t WHERE {RANGE} GROUP BY b ORDER BY b"
NEWEST = "SELECT DISTINCT ON (host) host, time, n FROM t ORDER BY host, time DESC"
DIRECT = (
    CHART,
    NEWEST,
    "SELECT date_trunc('second', time) AS b, count(*) FROM t GROUP BY b ORDER BY b DESC LIMIT 50",
    "SELECT time_bucket('250 milliseconds', time) AS b, min(time) FROM t GROUP BY b ORDER BY b",
    "SELECT time, n FROM t WHERE host = 'a' ORDER BY time DESC NULLS FIRST LIMIT 4 OFFSET 1",
    f"SELECT n FROM t WHERE {RANGE} ORDER BY time",
    "SELECT host, arg_max(n, time), first(n ORDER BY time) FROM t GROUP BY 1 ORDER BY 1",
    "SELECT count(*) FROM t WHERE time > '2020-01-05 00:10:00' AND time <= TIMESTAMP '2020-01-05 01:40:00'",
    "SELECT count(*) FROM t WHERE time >= '2020-01-05 00:10:00' AND time < '2020-01-05 00:50:00'",
    "SELECT count(*) FROM t WHERE time = '2020-01-05 00:10:00.0002' AND time < '2020-01-06'",
    "SELECT count(*) FROM t WHERE time < '2020-01-05 00:10:00' OR time IS NULL",
)
FINISHED = (
    CHART.replace("(n)", "(extra)"),  # This field is undeclared.
    f"WITH c AS ({CHART}) FROM c ORDER BY b",
    "SELECT hour(w) AS h, w::DATE AS d, avg(n) FROM (SELECT time AS w, n FROM t) GROUP BY ALL ORDER BY ALL",
    "SELECT time_bucket('1 day', time::TIMESTAMPTZ, 'Asia/Tokyo') AS d, count(*) FROM t GROUP BY 1 ORDER BY 1",
    "SELECT floor(epoch(time) / 60) AS m, count(*) FROM t GROUP BY 1 ORDER BY 1",
    "SELECT n + 1 FROM t QUALIFY row_number() OVER (PARTITION BY host ORDER BY time DESC) = 1 ORDER BY 1",
)
SCANNED = f"SELECT median(n) FROM t WHERE {RANGE}"


def make_events(hour, unit, shape):
    """Return pairs of an event time and a value. Within a millisecond, the later record has the earlier time."""
    rng, per_ms, events = random.Random(hour), PER_MS[unit], []
    for minute in range(0, 60, 5):
        ms, host = START_MS + hour * HOUR_MS + minute * 60_000, rng.choice("abc")
        rests = [per_ms * 7 // 10, per_ms // 5] if shape == "fine" and per_ms > 1 else [0]
        times = [(ms, ms * per_ms + rest) for rest in rests]
        if shape == "rounded":
            times += [(ms + 299_999, (ms + 300_000) * per_ms - 1)]
        if shape == "apart" and minute in {20, 30}:
            times = [(ms, None if minute == 20 else (START_MS + 1_234_567) * per_ms)]
        events += [(at, {"time": time, "host": host, "extra": minute, "n": rng.randrange(1_000)}) for at, time in times]
    return events


def make_schema(unit):
    return Schema.of({"time": f"timestamp({unit})", "host": "string", "n": "long"})


def adapt_to_duckdb(text):
    """DuckDB alone rejects a spaced offset, and truncates nanoseconds in some functions instead of rounding them."""
    text = text.replace(" +0000", "")
    return text.replace("hour(w)", "hour(w::TIMESTAMP)").replace("epoch(time)", "epoch(time::TIMESTAMP)")


def compute_expected(events, unit, texts):
    table = pa.Table.from_pylist([value for _, value in events])
    time = table["time"].cast(pa.timestamp(unit, None if unit == "ns" else "UTC"))
    with duckdb.connect(config={"threads": 1}) as plain:
        plain.execute("SET TimeZone = 'UTC'")
        plain.from_arrow(table.set_column(0, "time", time)).create("t")
        return {text: plain.sql(adapt_to_duckdb(text)).to_arrow_table() for text in texts}


async def append(node, topic, events):
    records = [Record(at, ms, None, json.dumps(value).encode()) for at, (ms, value) in enumerate(events)]
    await append_with_retry(lambda: node.node.partitions.get(topic, 0), records, node.clock.now_ms)


@pytest.mark.parametrize("case", sampled([("ns", False), ("ns", True), ("us", False), ("ms", True)], quick_count=1))
async def test_results_follow_the_attribute_as_it_departs_from_event_time(tmp_path, monkeypatch, case):
    unit, is_old = case
    if is_old:
        seal_old_runs(monkeypatch, to_format_8)
    else:
        monkeypatch.delattr(reader, "profile_times")  # The manifest has the profile.
    async with time_node(tmp_path, FakeClock(START_MS + 9 * HOUR_MS)) as node, run_sql_service(node, tmp_path) as sql:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, schema=make_schema(unit)))
        events = []
        for hour, (shape, direct, pushed) in enumerate(
            [
                ("exact", DIRECT, FINISHED),
                ("fine", [CHART], [NEWEST]),
                ("rounded", [CHART], [NEWEST]),
                ("apart", (), [CHART]),
            ]
        ):
            await append(node, topic, added := make_events(hour, unit, shape))
            events += added
            results = compute_expected(events, unit, [*DIRECT, *FINISHED, SCANNED])
            for is_sealed in (False, True):
                if is_sealed:
                    await node.seal(topic)
                for text, expected in [*results.items()][: 4 if is_sealed and not is_old else None]:
                    with monkeypatch.context() as patch:
                        if text in direct:
                            patch.delattr(service, "_run_query_in_duckdb")
                        found = await run_query(sql, text)
                    assert found.equals(expected), (shape, is_sealed, text)
                    assert text not in pushed or found.schema.metadata[b"from_index"] == b"1", (shape, text)
            if shape == "rounded":
                assert "windows of" in (await run_query(sql, f"EXPLAIN {FINISHED[0]}"))[1][0].as_py()
                assert "2 Parquet files" in (await run_query(sql, f"EXPLAIN {SCANNED}"))[1][0].as_py()
        assert (await sql.plan(CHART, (), REQUESTER)).schema == results[CHART].schema
        if unit == "ns":
            await check_literals(sql)


async def test_a_snapshot_omits_only_the_runs_without_a_match(tmp_path, monkeypatch):
    async def check(condition, count, split_count):
        for call in ("count(*)", "count(DISTINCT n + 1)"):
            result = await sql.query(f"SELECT {call} FROM t WHERE {condition}", (), REQUESTER)
            found = [one[0][0].as_py() async for one in result.batches]
            assert (found, result.meta.historic_splits) == ([count], split_count)

    async def add(ms, time_us):
        await append(node, topic, [(ms, {"time": time_us, "n": ms})])
        await node.seal(topic)

    async def add_and_take(*arguments):
        monkeypatch.undo()
        await add(START_MS + 3 * HOUR_MS, START_MS * 1_000 + 800)
        return await TopicStream.take_readable(*arguments)

    async with time_node(tmp_path, FakeClock(START_MS + 9 * HOUR_MS)) as node, run_sql_service(node, tmp_path) as sql:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, schema=make_schema("us")))
        for ms in range(START_MS, START_MS + 3 * HOUR_MS, HOUR_MS):
            await add(ms, ms * 1_000 + 700)
        await check(first := "time > '2020-01-05 00:00:00.0005' AND time < '2020-01-05 00:30:00'", 1, 1)
        await check("time > '2020-01-06' AND time < '2020-01-05'", 0, 0)
        monkeypatch.setattr(TopicStream, "take_readable", add_and_take)
        await check(first, 2, 4)


async def test_an_infinite_time_is_after_every_bound(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"time": (1 << 63) - 1}], schema=make_schema("ms"))
        assert await topics.rows("SELECT count(*) FROM t WHERE time > '2100-01-01'") == [(1,)]


async def test_an_offset_may_have_a_one_digit_hour(tmp_path):
    async with open_topics(tmp_path) as topics:
        times = ["10:00:00+10", "01:00+1", "05:30:00.0 +530", "08:00:00 +8:00", "01:02:03+1:02:03", "00:53:00+053"]
        texts = [*(f"2020-01-05 {one}" for one in times), "2020-01-04 16:00:00-800"]
        await topics.produce("t", [{"time": START_MS, "host": one} for one in texts], schema=make_schema("ms"))
        for operand in ["host::TIMESTAMPTZ", *map(repr, texts)]:
            assert await topics.rows(f"SELECT count(*) FROM t WHERE time = {operand}") == [(len(texts),)], operand
        assert await topics.rows("SELECT count(*) FROM t WHERE time = '2020-01-05 01:00+2'") == [(0,)]
        assert await topics.rows(f"SELECT count(*) FROM t WHERE host = '{texts[1]}'") == [(1,)]
        assert await topics.rows("SELECT TRY_CAST('2020-01-05 01:00:00+160' AS TIMESTAMPTZ)") == [(None,)]


async def check_literals(sql):
    last = NanosecondTime.of(datetime(2020, 1, 5, 2, 4, 59, 999_999, UTC), 999)
    spaced, precise = "2020-01-05 01:05:00 +0100", "2020-01-05 03:04:59.999999999 +01:00"
    for condition, *parameters in [
        (f"time = '{precise}'",),
        ("time = TIMESTAMP_NS '2020-01-05 02:04:59.999999999'",),
        ("time = ?", precise),
        ("time = ?", last),
        ("time = ?", precise.replace(" +01", "+1")),
        ("_ts = ?", spaced),
        ("_ts = ?", spaced.replace("+0100", "+1")),
        ("_ts = ?::TIMESTAMPTZ", spaced),
        (f"_ts IN ('{spaced}', NULL) AND length('{spaced}') = 25 AND '{spaced}' = concat('{spaced}')",),
        (f"date_trunc('minute', _ts) BETWEEN '{spaced}' AND TIMESTAMPTZ '{spaced}'",),
        (f"date_trunc('minute', time) = '{spaced}'",),
        (f"_ts = TRY_CAST(left(host, 0) || '{spaced}' AS TIMESTAMPTZ)",),
    ]:
        for count in ("count(*)", "count(DISTINCT n)"):
            found = await run_query(sql, f"SELECT {count} FROM t WHERE {condition}", parameters)
            assert found[0].to_pylist() == [1], condition


async def test_other_nodes_report_the_agreement(tmp_path):
    async with time_nodes(tmp_path) as nodes, serve_http(nodes.node(3), tmp_path / "node3/topics") as (_, client):
        new = NewTopic(name="t", replicas=[[1], [2]], schema=make_schema("ns"))
        topic, events = await nodes.node(3).topic_admin.create_topic(new), []

        async def check(*, is_pushed):
            for text, expected in compute_expected(events, "ns", [CHART, NEWEST]).items():
                rows = (await client.post("/api/v1/sql", json={"q": text})).json()["rows"]
                assert [[*one.values()][-1] for one in rows] == expected.columns[-1].to_pylist()
            explained = await client.post("/api/v1/sql", json={"q": f"EXPLAIN {CHART}"})
            assert ("windows of" in explained.text) == is_pushed

        for hour, shape in enumerate(["exact", "fine", "apart"]):
            events += (added := make_events(hour, "ns", shape))
            records = [{"timestamp": ms, "key": value["host"], "value": value} for ms, value in added]
            response = await client.post("/api/v1/topics/t/records", json={"records": records})
            assert response.is_success, response.text
            if shape == "exact":
                await nodes.seal(topic)
            await check(is_pushed=shape != "apart")
