"""`__latest` follows deletions, and warns while a corrected record hides a newer one of its key."""

import random
import re
from datetime import datetime
from typing import NamedTuple

import pytest

from sharding.api.topics import NewTopic
from store.model.events import TIMESTAMP_MS_MAX, TimeRange
from store.query import latest_records
from tests.query.sql.sources.test_latest_cache import create, work  # noqa: F401 - a fixture
from tests.query.sql.sources.test_latest_tables import produce, read
from tests.query.sql.test_service import REQUESTER, START_MS, run_sql_service
from tests.sharding.erasure.test_deletions import plan
from tests.sharding.erasure.test_erasures import wait_for_erasure
from tests.support.fake_clock import FakeClock
from tests.support.tiers import sampled
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time

KEYS = [b"k%d" % number for number in range(8)]
NOW_MS = START_MS + 86_400_000


class Row(NamedTuple):
    ms: int
    key: bytes
    n: int | None


class Model:
    """A topic's records in log order, and its deleted ranges."""

    def __init__(self):
        self.rows = []
        self.ranges = []

    def delete(self, first_ms, end_ms, keys):
        self.ranges.append((first_ms, end_ms, keys))
        self.rows = [row for row in self.rows if not self.covers(self.ranges[-1], row)]

    def covers(self, deleted, row):
        first_ms, end_ms, keys = deleted
        return first_ms <= row.ms < end_ms and (keys is None or row.key in keys)

    def list_latest(self):
        last = {row.key: row for row in self.rows}
        return sorted((row.key, row.n) for row in last.values() if row.n is not None)

    def list_outdated(self):
        last = {row.key: row for row in self.rows}
        newest = {row.key: row for row in sorted(self.rows, key=lambda row: row.ms)}
        return {
            key
            for key, row in last.items()
            if row.ms < newest[key].ms
            and (row.n, newest[key].n) != (None, None)
            and any(self.covers(deleted, row) for deleted in self.ranges)
        }


async def delete(node, first_ms, end_ms, keys=None, name="t"):
    span = TimeRange(first_ms=START_MS + first_ms, end_ms=min(START_MS + end_ms, TIMESTAMP_MS_MAX))
    await node.node.erasures.delete_range(name, plan(node, node.node.topics.get(name), span, keys))


async def load(node, rows):
    for partition in range(2):
        own = [row for row in rows if row[1][-1] % 2 == partition]
        if own:
            await produce(node, "t", partition, own)


async def find_warning(sql, text="SELECT n FROM t.__latest"):
    result = await sql.query(text, (), REQUESTER)
    await result.batches.aclose()
    return next((warning for warning in result.meta.warnings if warning.code == "outdated_keys"), None)


async def compare(sql, model, key):
    assert await read(sql, "SELECT _key, n FROM t.__latest ORDER BY 1") == model.list_latest()
    outdated = model.list_outdated()
    for condition, keys in (("true", outdated), (f"_key = '{key.decode()}'", outdated & {key})):
        warning = await find_warning(sql, f"SELECT _ts FROM t.__latest WHERE {condition}")
        assert (0 if warning is None else warning.count) == len(keys)
        if warning is not None:
            place = f"_partition = {warning.partition} AND _offset = {warning.offset}"
            [(example,)] = await read(sql, f"SELECT _key FROM t WHERE {place}")
            assert (example in keys, warning.affects_result) == (True, True)
    return len(outdated)


def make_rows(rng, first_ms, end_ms, count):
    times = sorted(rng.randrange(first_ms, end_ms) for _ in range(count))
    return [Row(ms, rng.choice(KEYS), None if rng.random() < 0.25 else rng.randrange(999)) for ms in times]


@pytest.mark.parametrize("seed", sampled(range(2), quick_count=1))
@pytest.mark.parametrize(
    ("kind", "is_cached"),
    [("stream", True), ("plain", True), pytest.param("stream", False, marks=pytest.mark.evidence)],
)
async def test_rows_and_warnings_equal_a_model_while_deletions_are_open_after_them_and_after_a_restart(
    tmp_path, monkeypatch, kind, is_cached, seed
):
    rng, model, clock, counts = random.Random(seed), Model(), FakeClock(NOW_MS), []
    if not is_cached:
        monkeypatch.setattr(latest_records, "update_index", lambda *_: None)

    async def write(rows):
        model.rows += rows
        await load(node, rows)
        counts.append(await compare(sql, model, rng.choice(KEYS)))

    async with time_node(tmp_path, clock, is_merged_in_process=True) as node, run_sql_service(node, tmp_path) as sql:
        topic = await create(node, kind)
        await write(make_rows(rng, 0, 30, 40))
        for step in range(4):
            now_ms = 30 + 5 * step
            await write(make_rows(rng, now_ms, now_ms + 5, 4) + make_rows(rng, 0, now_ms, 2))
            first_ms = rng.randrange(now_ms)
            deleted = first_ms, first_ms + rng.randrange(1, 15), None if step % 2 else rng.sample(KEYS, 3)
            await delete(node, *deleted)
            model.delete(*deleted)
            await compare(sql, model, rng.choice(KEYS))
            await write(make_rows(rng, *deleted[:2], 6))
            if step == 1 and kind == "stream":
                await node.seal(topic)
        if kind == "stream":
            await node.settle(topic)
        await wait_for_erasure(node, topic)
        await compare(sql, model, rng.choice(KEYS))
    async with time_node(tmp_path, clock) as node, run_sql_service(node, tmp_path) as sql:
        if kind == "stream":
            await node.ready(topic)
        await compare(sql, model, rng.choice(KEYS))
        await write([Row(99, key, 1) for key in KEYS])
    assert (max(counts) > 0, counts[-1]) == (True, 0)


@pytest.mark.parametrize("kind", ["stream", "plain"])
async def test_a_deletion_makes_the_previous_record_the_latest_also_behind_a_tombstone(tmp_path, kind):
    text = "SELECT _key, n FROM t.__latest ORDER BY 1"
    async with time_node(tmp_path, FakeClock(NOW_MS)) as node, run_sql_service(node, tmp_path) as sql:
        topic = await create(node, kind)
        await load(node, [(0, b"a", 1), (0, b"b", 1), (5, b"a", 2), (5, b"b", None), (5, b"c", 2)])
        assert await read(sql, text) == [(b"a", 2), (b"c", 2)]
        await delete(node, 5, 6)
        assert await read(sql, text) == [(b"a", 1), (b"b", 1)]
        if kind == "stream":
            await node.settle(topic)
        await wait_for_erasure(node, topic)
        assert (await read(sql, text), await find_warning(sql)) == ([(b"a", 1), (b"b", 1)], None)


@pytest.mark.parametrize("kind", ["stream", "plain"])
async def test_only_a_row_in_a_deleted_range_causes_a_second_scan_which_is_cached(tmp_path, kind, work):  # noqa: F811
    async with time_node(tmp_path, FakeClock(NOW_MS)) as node, run_sql_service(node, tmp_path) as sql:
        await create(node, kind)
        await load(node, [(ms, KEYS[ms % 8], 1) for ms in range(100)] + [(50, KEYS[0], 2)])
        assert (await find_warning(sql), work["scanned"]) == (None, 101)
        await delete(node, 0, 10)
        assert (await find_warning(sql), work["scanned"]) == (None, 101 + 91)
        await load(node, [(1, KEYS[1], 2)])
        assert (await find_warning(sql)).count == 1
        work["scanned"] = 0
        await load(node, [(2, KEYS[2], 2)])
        for text in ("SELECT n FROM t.__latest", "SELECT count(*) FROM t.__latest a, t.__latest b") * 2:
            assert ((await find_warning(sql, text)).count, work["scanned"]) == (2, 2)


async def test_a_corrected_record_does_not_hide_a_newer_one_in_another_partition(tmp_path):
    async with time_node(tmp_path, FakeClock(NOW_MS)) as node, run_sql_service(node, tmp_path) as sql:
        await create(node, "plain")
        await produce(node, "t", 0, [(1, b"a", 0), (20, b"a", 1)])
        await delete(node, 0, 10)
        await produce(node, "t", 1, [(1, b"a", 2)])
        assert (await read(sql, "SELECT n FROM t.__latest"), await find_warning(sql)) == ([(1,)], None)
        await produce(node, "t", 0, [(2, b"a", 3)])
        assert (await read(sql, "SELECT n FROM t.__latest"), (await find_warning(sql)).count) == ([(3,)], 1)


@pytest.mark.parametrize("remedy", ["produce", "reload"])
async def test_each_remedy_of_the_warning_repairs_the_rows(tmp_path, remedy):
    columns = f"epoch_ms(_ts) - {START_MS}, _key, n"
    async with time_node(tmp_path, FakeClock(NOW_MS)) as node, run_sql_service(node, tmp_path) as sql:
        await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        await load(node, [(1, b"a", 0), (10, b"a", 1), (20, b"a", 2), (25, b"c", 3), (30, b"b", None), (40, b"c", 4)])
        await delete(node, 0, 10)
        await load(node, [(1, b"a", 7), (2, b"b", 8)])
        before = await read(sql, f"SELECT {columns} FROM t ORDER BY 1")
        message = (await find_warning(sql)).message
        newest = await read(sql, f"SELECT {columns} FROM ({message.partition('by time: ')[2]})")
        assert newest == [(20, b"a", 2), (30, b"b", None), (40, b"c", 4)]

        if remedy == "produce":
            await load(node, newest)
        else:
            first = datetime.fromisoformat(re.search(r"delete all records from (\S+) on", message)[1])
            first_ms = round(first.timestamp() * 1_000) - START_MS
            await delete(node, first_ms, NOW_MS - START_MS)
            await load(node, [row for row in before if row[0] >= first_ms])
            assert (first_ms, await read(sql, f"SELECT {columns} FROM t ORDER BY 1")) == (20, before)
        assert await read(sql, "SELECT _key, n FROM t.__latest ORDER BY 1") == [(b"a", 2), (b"c", 4)]
        assert await find_warning(sql) is None
