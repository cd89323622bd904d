"""SQL and materialized views on Kafka Connect's JSON."""

import json

import pytest

from store.errors import InvalidQueryError
from store.inspection import verdicts
from tests.support.view_node import START_MS, view_node

ATTRIBUTES = {"payload.op": "string from payload.op", "payload.after.n": "long from payload.after.n", "time": "long"}


def make_change(n, key_type="int32"):
    key = json.dumps({"schema": {"type": key_type}, "payload": n}, separators=(",", ":"))
    schema = {"type": "struct", "fields": [{"field": "op", "type": "string"}]}
    return n, {"s": key, "schema": schema, "payload": {"op": "c", "after": {"n": n, "m": 7}, "ms": START_MS - 9_000}}


async def test_short_names_mean_attributes_only_in_an_envelope(tmp_path):
    async with view_node(tmp_path) as one:
        for name in ("c", "plain"):
            await one.create_source(name, ATTRIBUTES)
        await one.write(make_change(1), make_change(2), topic="c")
        await one.write((0, {"op": "outer", "payload": {"op": "inner"}}), topic="plain")
        for text, rows in {
            "SELECT -after.n FROM c ORDER BY ALL": [(-2,), (-1,)],
            "SELECT op FROM plain": [("outer",)],
            "SELECT op, op.upper(), sum(after.n + after.m) FROM c.__latest GROUP BY op ORDER BY op": [("c", "C", 17)],
            "SELECT max(op), sum(after.n) FROM (SELECT op, after.n FROM c)": [("c", 3)],
            "SELECT sum(after.n) FROM (FROM c)": [(3,)],
            "SELECT sum(a.after.n) FROM c a JOIN c b USING (op)": [(6,)],
            "SELECT plain.op, after.n FROM c, plain WHERE after.n = 2": [("outer", 2)],
            r"SELECT sum(n) FROM (SELECT COLUMNS('\.after\.(.*)') AS '\1' FROM c)": [(3,)],
        }.items():
            assert await one.query(text) == rows, text
        assert "not pushed down" not in str(await one.query("EXPLAIN SELECT sum(after.n) FROM c"))
        for text, hint in {
            "SELECT after.* FROM c": "COLUMNS",
            "SELECT time_bucket('60s', _ts) AS time, count(*) FROM c GROUP BY time": "GROUP BY ALL",
        }.items():
            with pytest.raises(InvalidQueryError, match=hint):
                await one.query(text)
        await one.define("SELECT _ts, op FROM plain", "outer_ops")
        assert one.make_context("outer_ops").definition.pins["op"] == "op=string"
        await one.define("SELECT _ts, op, after.n AS n FROM c WHERE after.n > 1")
        assert "payload.after.n" in one.make_context().definition.pins
        await one.close_before(10, "c")
        await one.catch_up()
        assert await one.rows("op, n") == [(2, "c", 2)]


async def test_warnings_appear_only_where_the_result_may_be_wrong(tmp_path, monkeypatch):
    monkeypatch.setattr(verdicts, "CHANGED_PRODUCER_RECORDS_MIN", 1)  # Strays would mark no row of the view.
    async with view_node(tmp_path) as one:
        await one.write(make_change(1), make_change(2))
        await one.node.topic_admin.set_topic_configs("t", {"event.time.path": "payload.ms"})
        for table in ("t", "t.__latest"):
            assert await one.list_problems(f"SELECT max(_ts) FROM {table}") == [("event_time", 2)]
            assert await one.list_problems(f"SELECT count(*) FROM {table}") == []
            assert await one.list_problems(f"SELECT s, count(*) FROM {table} GROUP BY ALL ORDER BY ALL") == []
        await one.define("SELECT _ts, _key, s FROM t")
        await one.close_before(10)
        await one.catch_up()
        assert await one.list_problems("SELECT count(*) FROM v.__latest") == [("mistyped", 1)]
        await one.write(make_change(1, "int64"))
        assert await one.list_problems("SELECT count(*) FROM t.__latest") == [("unchecked", 3)]
