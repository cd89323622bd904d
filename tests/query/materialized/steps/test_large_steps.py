"""A large window is compressed into one step, and a large millisecond of rows is written in parts."""

import json
import re
from inspect import isawaitable
from random import Random

import pytest
from aiokafka.record.memory_records import MemoryRecords

from query.materialized.steps import step_queries
from store.errors import QueryTooLargeError
from tests.query.materialized.steps.test_step import ROWS, UNIQUE, seal
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time

DEVICES = (
    "SELECT date_trunc('hour', _ts) AS w, s, sum(n) n, min(x) lo, max(x) hi, avg(x) mean, sum(x) x FROM t GROUP BY ALL"
)


async def test_the_suggested_limit_lets_a_window_through_in_one_step(tmp_path, monkeypatch):
    monkeypatch.setattr(step_queries, "STEP_BYTES_MAX", 1_000)
    async with view_node(tmp_path) as one:
        await one.define(DEVICES, "v WITH (materialized.step.bytes = 1000)")
        await one.write(*((n, {"s": str(n), "n": n}) for n in range(500)))
        await one.close_before(3_600_000)
        with pytest.raises(QueryTooLargeError) as raised:
            await one.catch_up()
        assert await one.rows() == []
        await one.define(DEVICES, f"v {re.search(r'WITH .*', str(raised.value))[0]}")
        assert await one.catch_up() == 1
        found = one.node.partitions.get(one.node.topics.get("v"), 0).read(0, 1)
        batch = MemoryRecords(b"".join((await found if isawaitable(found) else found).records)).next_batch()
        assert (batch.validate_crc(), batch.compression_type) == (True, batch.CODEC_GZIP)
        assert [(each.timestamp - START_MS, json.loads(each.value)["n"]) for each in batch] == await one.rows()
        await seal(one, "v")
        assert sorted(await one.rows()) == [(0, n) for n in range(500)]


@pytest.mark.parametrize("query", [ROWS, UNIQUE])
async def test_a_millisecond_has_each_row_once_although_events_arrive_between_its_parts(tmp_path, monkeypatch, query):
    monkeypatch.setattr(step_queries, "STEP_BYTES_MAX", 2_000)
    async with view_node(tmp_path) as one:
        await one.define(query)
        for partition in range(2):
            await one.write(*((1, {"s": str(n), "n": n}) for n in range(80)), (0, 1), (2, 1), partition=partition)
        await one.close_before(3)
        context, part_count = one.make_context(), 0
        while await one.open_step(context=context).run():
            if (position := await one.position()).partial_offsets:
                assert position.complete_before_ms == START_MS + 1
                part_count, context.budget.straggler_count = part_count + 1, 30
                await one.write(*((ms, {"s": str(n), "n": n}) for ms in (0, 1) for n in (79, 100 + part_count)))
                if query == ROWS and part_count == 3:
                    current = await one.query('SELECT _ts, _key, n FROM "v.__current"')
                    assert sorted(current) == sorted(await one.query(query))
        assert part_count > 1
        assert sorted(await one.query("SELECT _ts, n FROM v")) == sorted(
            await one.query(f"SELECT _ts, n FROM ({query})")
        )
        assert await one.list_problems() == []


@pytest.mark.evidence
@pytest.mark.parametrize(
    ("query", "count", "text_bytes"),
    [(DEVICES, 250_000, 16), ("SELECT _ts, s, n FROM t", 100_000, 500)],
    ids=["rollup", "snapshot"],
)
async def test_a_large_fleet_and_a_snapshot_of_100_mb_need_no_setting(tmp_path, query, count, text_bytes):
    random = Random(1)
    async with view_node(tmp_path) as one:
        for first in range(0, count, 400):
            texts = {n: random.randbytes(text_bytes).hex() for n in range(first, first + 400)}
            await one.write(*((0, {"s": s, "n": n, "x": random.random()}) for n, s in texts.items()))
        await one.close_before(3_600_000)
        await one.define(query)
        await one.catch_up()
        assert await one.query("SELECT count(*), count(DISTINCT n) FROM v") == [(count, count)]
