"""A faulty record concerns `__latest`, and the views that join it, only until a later record replaces it."""

import json

import pytest

from store.inspection import verdicts
from store.model.events import Record
from store.query.latest_faults import LatestFaultCounter
from store.query.prefix_cache import PrefixCache
from tests.support.partitions import append_with_retry
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time

PRICES = {"id": "long", "price": "double", "note": "long"}
KINDS = {"stream": {}, "compacted": {"cleanup.policy": "compact", "view.enabled": "false"}}
JOINED = 'SELECT t._ts, price FROM t LEFT JOIN "p.__latest" p ON p.id = t.n'
IN_STORE = 'SELECT sum(price) FROM "p.__latest"'
IN_DUCKDB = 'SELECT sum(price) FROM (SELECT price FROM "p.__latest" ORDER BY md5(_key) LIMIT 99)'


async def put(one, *pairs, ms=0):
    """A value is an object, the bytes of one, or None for a tombstone."""
    records = [
        Record(at, START_MS + ms, key.encode(), json.dumps(value).encode() if isinstance(value, dict) else value)
        for at, (key, value) in enumerate(pairs)
    ]
    await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("p"), 0), records, one.node.now_ms)


async def list_faults(one, text):
    result = await one.sql.query(text, (), None)
    await result.batches.aclose()
    return sorted((each.code, each.count, each.offset) for each in result.meta.warnings if each.affects_result)


@pytest.fixture
def decoded_counts(monkeypatch):
    """The number of rows in each batch that is decoded to find their faults."""
    counts, decode = [], LatestFaultCounter._decode_marks

    def count(counter, events, entries):
        counts.append(len(events))
        return decode(counter, events, entries)

    monkeypatch.setattr(LatestFaultCounter, "_decode_marks", count)
    return counts


@pytest.mark.parametrize("kind", ["stream", "sealed", "compacted"])
async def test_only_the_faults_of_current_rows_are_reported(tmp_path, kind, decoded_counts):
    async with view_node(tmp_path) as one:
        await one.create_source("p", PRICES, 1, KINDS.get(kind))
        await put(one, *((f"fine {n}", {"id": n, "price": 1, "note": 1}) for n in range(10)))
        assert (await list_faults(one, IN_STORE), decoded_counts) == ([], [])

        await put(one, ("a", {"price": "cheap"}), ("b", b"{broken"), ("c", {"price": "cheap"}), ("d", b"{broken"))
        await put(one, ("a", {"price": 10, "note": "unused"}), ("b", None))
        if kind == "sealed":
            await one.close_before(10, "p")
            assert await one.time.seal(one.node.topics.get("p"))
        for text in (IN_STORE, IN_DUCKDB):
            assert await list_faults(one, text) == [("mistyped_value", 1, 12), ("unreadable_value", 1, 13)]
            assert await list_faults(one, text.replace('latest"', "latest\" WHERE _key = 'a'")) == []

        await put(one, ("c", None), ("d", {"price": 100}), ms=20)
        for text in (IN_STORE, IN_DUCKDB):
            assert (await one.query(text), await list_faults(one, text)) == ([(120.0,)], [])
        assert decoded_counts == [13, 1]

        assert await list_faults(one, 'SELECT sum(note) FROM "p.__latest"') == [("mistyped_value", 1, 14)]
        with_history = f"SELECT sum(price) FROM p UNION ALL {IN_STORE}"
        assert [fault[:2] for fault in await list_faults(one, with_history)] == [
            ("mistyped_value", 2),
            ("unreadable_value", 2),
        ]


async def test_a_misspelled_field_is_reported_until_its_record_is_replaced(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("p", PRICES, 1)
        await put(one, ("a", {"Price": 1}), ("b", {"Price": 2}), ("a", {"price": 1}))
        assert [fault[0] for fault in await list_faults(one, IN_STORE)] == ["missing_field"]
        await put(one, ("b", {"price": 2}))
        assert await list_faults(one, IN_STORE) == []
        assert [fault[0] for fault in await list_faults(one, "SELECT sum(price) FROM p")] == ["missing_field"]


@pytest.mark.parametrize("is_probed", [False, True])
async def test_a_view_marks_only_the_rows_that_it_computes_while_a_fault_is_current(tmp_path, monkeypatch, is_probed):
    monkeypatch.setattr(verdicts, "CHANGED_PRODUCER_RECORDS_MIN", 1)  # Strays would mark no row of the view.
    if is_probed:
        monkeypatch.setattr(PrefixCache, "joined_keys_max", 0)
    good = {"id": 1, "price": 10}
    # A probe by the value 1 does not find the last two.
    faults = {"id": 1, "price": "cheap"}, {"id": "one", "price": 10}, b"{broken"
    async with view_node(tmp_path) as one:
        await one.create_source("p", PRICES, 1, KINDS["compacted"] | {"retention.ms": "-1"})
        await put(one, *(("old", fault) for fault in faults), ("old", None))
        for number, fault in enumerate(faults):
            key, first_ms = f"key {number}", 2_000 * number
            await put(one, (key, fault))
            [notice] = await one.define(JOINED)
            assert (notice.topic, notice.count, notice.affects_result) == ("p", 1, False)
            await one.write((first_ms, 1))
            await one.close_before(first_ms + 1_000)
            await one.catch_up()

            await put(one, (key, good))
            assert await one.define(JOINED) == []
            await one.write((first_ms + 1_000, 1))
            await one.close_before(first_ms + 2_000)
            await one.catch_up()
            assert (await one.rows("price"))[-2:] == [(first_ms, None), (first_ms + 1_000, 10.0)]
            marks = await one.list_warnings("v", first_ms, first_ms + 1_000)
            assert [mark.code for mark in marks] == ["view_faulty_input"]
            assert await one.list_warnings("v", first_ms + 1_000, first_ms + 2_000) == []
            await put(one, (key, None))
