"""Attributes, undeclared fields and materialized views report the same count of dropped values, with a remedy."""

import json
import shlex

import pytest

from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.streams import warning_monitor
from sharding.streams.runs import merger
from store.decoding.schema_cache import SchemaCache
from store.inspection import verdicts
from store.model.events import Record
from store.model.schema import Schema
from tests.query.sql.sources.fields.test_resolver import ORDERS, Registry, open_topics
from tests.support.old_runs import seal_old_runs, to_format_7, to_format_8
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import avro, prefix, protobuf, trade_file
from tests.support.view_node import START_MS, SUMS, serve_views, view_node

pytestmark = pytest.mark.virtual_time

WRAPPED = {"schema": {"type": "struct", "fields": [{"field": "n", "type": "int64"}]}, "payload": {"n": 1}}
# The field, its type, a good and a bad value, the problem, and an expression of the remedy that is 1 for both.
CASES = {
    "unreadable": ("n", "long", {"n": 1}, b'{"n": 1}\n{', "unreadable", "decode(_value)[7]::INT"),
    "lines": ("n", "long", b"m n=1i", b"m n=1i\nm n=1i", "multiline", "decode(_value)[-2]::INT"),
    "parent": (
        "a.n",
        "long",
        {"a": {"n": 1}},
        {"a": [{"n": 1}]},
        "missing",
        "coalesce(_value->>'$.a.n', _value->>'$.a[0].n')::INT",
    ),
    "wrapped": ("n", "long", {"n": 1}, WRAPPED, "missing", "coalesce(n, payload.n)"),
    "unwrapped": ("payload.n", "long", WRAPPED, {"n": 1}, "missing", "coalesce(n, payload.n)"),
    "units": (
        "n",
        "timestamp",
        {"n": START_MS},
        {"n": START_MS // 1000},
        "wrong_unit",
        f"if(n < 1e10, n * 1000, n) / {START_MS}",
    ),
}


@pytest.fixture(autouse=True)
def small_sample(monkeypatch):
    monkeypatch.setattr(warning_monitor, "SAMPLE_RECORDS", 2)
    monkeypatch.setattr(merger, "CHECK_S", 3_600)


@pytest.fixture
def no_strays(monkeypatch):
    """Lets a single fault mark the rows of a materialized view."""
    monkeypatch.setattr(verdicts, "CHANGED_PRODUCER_RECORDS_MIN", 1)


async def write(one, name, values, first_ms=0):
    encoded = [json.dumps(value).encode() if isinstance(value, dict) else value for value in values]
    records = [Record(at, START_MS + first_ms + at, b"%d" % at, value) for at, value in enumerate(encoded)]
    await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get(name), 0), records, one.node.now_ms)


async def create(one, case, name, **configs):
    field, kind, good, bad, *_ = CASES[case]
    configs |= {"value.format": "line"} if case == "lines" else {}
    await one.create_source(name, {field: f"{kind} from {field}"}, 1, configs)
    await write(one, name, [good, bad, bad, None, bad, good, good, good])


async def check(one, case, name, counts=(3, 2, 0)):
    field, *_, problem, _ = CASES[case]
    for first_ms, count in zip((0, 2, 5), counts, strict=True):
        text = f"SELECT count({field}) FROM {name} WHERE _ts >= epoch_ms({START_MS + first_ms})"
        assert await one.list_problems(text) == [(problem, count)] * bool(count), text


async def check_remedy(one, case, name):
    found = await one.sql.query(f"SELECT count({CASES[case][0]}) FROM {name}", (), None)
    await found.batches.aclose()
    [warning] = found.meta.warnings
    assert warning.affects_result
    changes = dict(word.split("=") for word in shlex.split(warning.command or "") if "=" in word)
    if changes := {"n": "double"} if "`double`" in warning.message else changes:
        await alter_topic(one.node, name, TopicChanges(schema=changes))
    text = f"SELECT sum({CASES[case][-1]}) FROM {name}"
    assert (await one.query(text), await one.list_problems(text)) == ([(7,)], []), text


@pytest.mark.usefixtures("no_strays")
async def test_every_fault_has_one_count_for_the_range_and_a_remedy(tmp_path):
    async with view_node(tmp_path) as one:
        for case, (field, _, good, bad, *_) in CASES.items():
            await create(one, case, case)
            await check(one, case, case)
            await one.time.seal(one.node.topics.get(case))
            await check(one, case, case)
            await one.define(f"SELECT _ts, {field} AS x FROM {case}", f"{case}_view")
            await one.catch_up(f"{case}_view")
            assert await one.list_problems(f"FROM {case}_view") == [("mistyped", 3)]
            await check_remedy(one, case, case)
            await create(one, case, f"{case}_compact", **{"cleanup.policy": "compact", "view.enabled": "false"})
            await check(one, case, f"{case}_compact")
            if case != "units":
                await one.node.topic_admin.create_topic(NewTopic(name=(name := f"{case}_plain"), partitions=1))
                await write(one, name, [good, bad, bad, None, bad, good, good, good])
                await check(one, case, name)
                await check_remedy(one, case, name)


async def test_runs_of_format_8_are_counted_and_an_erasure_stores_the_counts(tmp_path, monkeypatch):
    seal_old_runs(monkeypatch, to_format_8)
    async with view_node(tmp_path) as one:
        for case in ("unreadable", "lines", "parent", "units"):
            await create(one, case, case)
            await one.time.seal(one.node.topics.get(case))

            def list_counts(case=case):
                run = one.node.streams.get(case)._local.history.published[0].runs[0]
                return [total.count for total in run.mistyped.values()]

            assert list_counts() == []
            await check(one, case, case)
            for key, count in ((b"1", 2), (b"2", 1)):
                await one.node.erasures.erase(case, key)
                await one.time.until(lambda count=count: list_counts() == [count])
                await check(one, case, case, (count, count, 0))


async def test_a_materialized_view_declares_the_type_that_avro_states(tmp_path, monkeypatch):
    monkeypatch.setitem(ORDERS, 7, {"type": "record", "name": "A", "fields": [{"name": "n", "type": "long"}]})
    schemas = {"registry": Registry(), "registered": SchemaCache(tmp_path / "s")}
    async with open_topics(tmp_path, schemas=schemas) as topics, serve_views(topics.node.node, tmp_path) as one:
        await topics.produce("t", [avro(ORDERS[7], {"n": 3}, 7)])
        await one.define(SUMS)
        assert one.node.topics.get("t").schema.unbound() == {"n": "long"}
        assert await one.query("SELECT sum(n) FROM t") == [(3,)]


async def test_a_lost_envelope_and_a_changed_parent_are_reported_in_avro(tmp_path, monkeypatch):
    inner = {"type": "record", "name": "A", "fields": [{"name": "n", "type": ["null", "long"]}]}
    monkeypatch.setitem(ORDERS, 7, inner)
    for number, kind in ((8, inner), (9, {"type": "array", "items": inner})):
        monkeypatch.setitem(ORDERS, number, {"type": "record", "name": "R", "fields": [{"name": "a", "type": kind}]})
    schemas = {"registry": Registry(), "registered": SchemaCache(tmp_path / "s")}
    async with open_topics(tmp_path, schemas=schemas) as topics:
        values = [*(avro(inner, {"n": n}, 7) for n in (1, None, 1)), *[WRAPPED] * 3]
        await topics.produce("t", values, schema=Schema.of({"payload.n": "long from payload.n"}))
        [warning] = await topics.warnings("SELECT sum(payload.n) FROM t")
        assert (warning.problem, warning.count) == ("missing", 2)
        await topics.run_command(warning.command)
        text = "SELECT sum(coalesce(n, payload.n)) FROM t"
        assert await topics.rows(text) == [(5,)]
        assert not any(one.affects_result for one in await topics.warnings(text))
        values = [avro(ORDERS[9], {"a": [{"n": 1}]}, 9), *[avro(ORDERS[8], {"a": {"n": 1}}, 8)] * 3]
        for name, schema in (("plain", None), ("declared", Schema.of({"a.n": "long from a.n"}))):
            await topics.produce(name, values, schema=schema)
            records, writers = await topics.warnings(f"SELECT sum(a.n) FROM {name}")
            assert (records.affects_result, records.count, records.total) == (True, 1, 4)
            assert (writers.affects_result, "schema 9" in writers.message) == (True, True)


async def test_a_lost_envelope_is_reported_in_protobuf(tmp_path):
    trade = prefix(3) + protobuf(trade_file(), "acme.Trade", {"quantity": 3}, b"\x02\x02")
    values = [trade, trade, *[{"schema": None, "payload": {"quantity": 1}}] * 3]
    schemas = {"registry": Registry(), "registered": SchemaCache(tmp_path / "s")}
    async with open_topics(tmp_path, schemas=schemas) as topics:
        await topics.produce("t", values, schema=Schema.of({"payload.quantity": "long from payload.quantity"}))
        [warning] = await topics.warnings("SELECT sum(payload.quantity) FROM t")
        assert (warning.problem, warning.count) == ("missing", 2)
        await topics.run_command(warning.command)
        assert await topics.rows("SELECT sum(coalesce(quantity, payload.quantity)) FROM t") == [(9,)]


async def test_valid_data_and_tombstones_give_no_warning(tmp_path):
    event = {"id": 1, "born": "1970-02-01T10:11:12Z", "payload": {"id": 2}}
    async with view_node(tmp_path) as one:
        await one.create_source("s", {"id": "long", "born": "timestamp", "payload.id": "long from payload.id"})
        for name in ("s", "t"):
            await write(one, name, [event, {"id": 1}, {"payload": None}, {"payload": {"id": 3}}, event, None, None])
            for field in ("id", "born", "payload.id"):
                assert await one.list_problems(f"SELECT count({field}) FROM {name}") == [], (name, field)


@pytest.mark.usefixtures("no_strays")
async def test_a_view_counts_each_event_once_and_is_repaired_by_creating_it_again(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, n FROM t")
        await one.write((1, "one"))
        await one.close_before(1_000)
        await one.catch_up()
        await one.write((0, 1), (1, "one"), (2, 1))
        await one.catch_up()
        assert await one.list_problems() == [("mistyped", 2)]
        await one.execute("DROP MATERIALIZED VIEW v")
        await one.define(SUMS.replace("sum(n)", "sum(TRY_CAST(n AS BIGINT))"))
        await one.catch_up()
        assert (await one.rows(), await one.list_problems()) == ([(0, 2)], [])
        await one.write((1_000, 1), (1_001, {"N": 1}))
        await one.close_before(2_000)
        await one.catch_up()
        assert await one.list_problems() == [("mistyped", 1)]


async def test_a_view_checks_runs_without_counts_and_accepts_faults_with_a_cast(tmp_path, monkeypatch):
    seal_old_runs(monkeypatch, to_format_7)
    async with view_node(tmp_path) as one:
        await write(one, "t", [{"n": 1}, {"n": "many"}] * 10)
        await one.time.seal(one.node.topics.get("t"))
        await one.close_before(1_000)
        for name, value, problems in (("plain", "n", [("mistyped", 10)]), ("accepting", "TRY_CAST(n AS BIGINT)", [])):
            await one.define(f"SELECT _ts, {value} AS n FROM t", name)
            await one.catch_up(name)
            assert await one.query(f"SELECT sum(n) FROM {name}") == [(10,)]
            assert await one.list_problems(f"FROM {name}") == problems
