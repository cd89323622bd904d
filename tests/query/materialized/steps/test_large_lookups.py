"""A step reads only the needed keys of a large lookup table, and counts the events that an inner join drops."""

import json
from collections import Counter
from random import Random

import pytest

from query.materialized.steps.step_planner import StepBudget
from query.materialized.steps.unmatched_events import build_counting_query
from store.model.events import Record
from store.query import latest_source
from store.query.key_scan import KeyScan
from store.query.prefix_cache import PrefixCache
from tests.query.materialized.steps.test_lookups import COMPACTED, JOIN, NAMES, ZONES, create_table, look_up, put
from tests.query.materialized.steps.test_step import seal
from tests.support.partitions import append_with_retry
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time

PROBED = (
    NAMES,
    'SELECT t._ts, name FROM t JOIN "z.__latest" USING (s)',
    'SELECT t._ts, name FROM t JOIN "z.__latest" USING (_key)',
    'SELECT t._ts, name FROM t LEFT JOIN "z.__latest" z ON z._key = t.s',
    'SELECT t._ts, name FROM "z.__latest" z, t WHERE id = n',
    f"SELECT time_bucket(INTERVAL 1 second, t._ts) w, name, count(*) c, last(n) n FROM t {JOIN} GROUP BY ALL",
)
UNPROBED = (
    f"SELECT t._ts, name FROM t {JOIN} OR z.id = 3",
    f"SELECT t._ts, z.name, y.name AS next FROM t {JOIN} LEFT JOIN z.__latest y ON y.id = z.id + 1",
    'SELECT t._ts, name FROM t JOIN "z.__latest" z ON z.s = t.n',
)
UNMATCHED_COUNTS = {
    f"SELECT t._ts, name FROM t {JOIN}": 4,
    f"SELECT t._ts, name FROM t {JOIN} WHERE n{' + 0' * 100} > 0": 4,
    f"SELECT date_trunc('second', t._ts) w, count(*) c FROM t {JOIN} GROUP BY w HAVING c > 99": 2,
    f"SELECT t._ts, name, n + 1 AS m FROM t {JOIN} WHERE n < 4 AND name <> 'old' AND m > 0": 4,
    'SELECT t._ts, name FROM t JOIN "z.__latest" z ON if(z.id = 1, z.id::TEXT, name)::BIGINT = t.n WHERE z.id = 1': 6,
    f"SELECT t._ts, y.name FROM t {JOIN} JOIN z.__latest y ON y.id = z.id + 1": 6,
    f"SELECT t._ts, z.name FROM t LEFT {JOIN} JOIN z.__latest y ON y.id = t.n - 1": 4,
    'SELECT t._ts, name FROM "z.__latest" z, t WHERE id > n': 6,
    'SELECT t._ts, name FROM t JOIN "z.__latest" z ON id <= n': 0,
    "SELECT t._ts, name FROM t JOIN \"z.__latest\" USING (s) WHERE s <> '4'": 2,
    f"SELECT t._ts, unnest(range(n - 1)) AS i FROM t {JOIN}": 4,
    "SELECT t._ts, name FROM \"z.__latest\" JOIN t USING (s) WHERE s <> '4'": 2,
    NAMES: 0,
}


@pytest.fixture
def small_cache(monkeypatch):
    monkeypatch.setattr(PrefixCache, "joined_keys_max", 0)


async def change_table(one, random):
    """Update or delete some keys. Their join values change, and several keys may share one."""
    records = []
    for at in range(12):
        row = {"s": str(random.randrange(8)), "id": random.choice([None, *range(8)]), "name": f"n{random.random()}"}
        value = None if random.random() < 0.25 else json.dumps(row).encode()
        records.append(Record(at, START_MS + random.randrange(99), b"%d" % random.randrange(12), value))
    await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("z"), 0), records, one.node.now_ms)


@pytest.mark.parametrize("queries", sampled([PROBED[-1:], PROBED[:-1], UNPROBED], quick_count=1))
async def test_a_large_table_gives_the_rows_of_the_plain_query_through_every_change(tmp_path, small_cache, queries):
    random = Random(1)
    async with view_node(tmp_path) as one:
        compaction = {"max.compaction.lag.ms": "1", "delete.retention.ms": "1"}
        await one.create_source("z", ZONES, configs=COMPACTED | compaction)
        for at, query in enumerate(queries):
            await one.define(query, f"v{at}")
        contexts = [one.make_context(f"v{at}") for at in range(len(queries))]
        for second, change in enumerate(["append", "compact", "erase"]):
            await change_table(one, random)
            if change == "compact":
                one.time.clock.advance(200_000)
                await one.wait(one.node.maintenance.packer.rewriter.rewrite_due())
                assert await one.query("SELECT count(*) <= 12 FROM z") == [(True,)]
            elif change == "erase":
                [(key,), *_] = await one.query("SELECT _key FROM z.__latest ORDER BY 1")
                await one.wait(one.node.erasures.erase("z", key))
            await one.write(*((1_000 * second + n, {"s": str(n), "n": n}) for n in random.sample(range(8), 5)))
            await one.close_before(1_000 * second + 1_000)
            if change == "compact":
                await seal(one)
            for at, context in enumerate(contexts):
                await one.catch_up(f"v{at}", context)
                stored = await one.query(f"SELECT {', '.join(context.definition.query.columns)} FROM v{at}")
                new = [
                    Counter(row for row in rows if row[0].timestamp() >= START_MS / 1_000 + second)
                    for rows in (stored, await one.query(queries[at]))
                ]
                assert new[0] == new[1] != Counter(), (queries[at], change)


@pytest.mark.parametrize("query", PROBED)
async def test_a_step_fetches_only_the_keys_that_it_needs(tmp_path, small_cache, monkeypatch, query):
    fetched, read_arrays = set(), latest_source.read_arrays

    def note_fetch(source, events, names):
        fetched.update(events.offsets.tolist())
        return read_arrays(source, events, names)

    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES, configs=COMPACTED)
        await put(one, {key: f"n{key}" for key in range(200)})
        await one.define(query)
        monkeypatch.setattr(latest_source, "read_arrays", note_fetch)
        await one.write((0, {"s": "7", "n": 7}))
        await one.close_before(1_000)
        await one.catch_up()
        assert (await one.rows("name"), fetched) == ([(0, "n7")], {7})


async def test_a_large_table_reports_a_tombstone_in_another_spelling(tmp_path, small_cache):
    async with view_node(tmp_path) as one:
        await create_table(one)
        tombstone = [Record(0, START_MS, b'"1"', None)]
        await append_with_retry(
            lambda: one.node.partitions.get(one.node.topics.get("z"), 0), tombstone, one.node.now_ms
        )
        await one.define(NAMES)
        assert await look_up(one, 0) == "old"
        assert (await one.position()).mistyped.count == 1


async def test_a_slow_table_shrinks_no_range_and_an_empty_range_does_not_read_it(tmp_path, monkeypatch):
    durations, fit_range = [], StepBudget.fit_range
    monkeypatch.setattr(StepBudget, "fit_range", lambda *given: durations.append(given[-1]) or fit_range(*given))
    async with view_node(tmp_path) as one:
        await create_table(one)
        await one.define(NAMES)
        await look_up(one, 0)
        await put(one, {1: "new"})
        monkeypatch.delattr(KeyScan, "read_candidates")
        await one.close_before(2_000)
        await one.catch_up()
        assert ((await one.position()).complete_before_ms, durations) == (START_MS + 2_000, [0])


async def test_a_millisecond_that_is_written_in_parts_is_counted_once(tmp_path, monkeypatch):
    monkeypatch.setattr("query.materialized.steps.step_queries.STEP_BYTES_MAX", 2_000)
    async with view_node(tmp_path) as one:
        await create_table(one)
        await one.define(f"SELECT t._ts, name FROM t {JOIN}")
        await one.write(*((0, n % 3) for n in range(150)))
        await one.close_before(1_000)
        assert await one.catch_up() > 2
        assert (len(await one.rows("name")), (await one.position()).unmatched_count) == (100, 50)


async def test_each_event_without_a_joined_row_is_counted_once(tmp_path):
    async with view_node(tmp_path) as one:
        await create_table(one)
        for at, query in enumerate(UNMATCHED_COUNTS):
            await one.define(query, f"v{at}")
        # The second events are stragglers, which a window misses.
        for partition in range(2):
            await one.write(*((n, {"s": str(n), "n": n}) for n in range(1, 5)), partition=partition)
            await one.close_before(1_000 + partition)
            for at in range(len(UNMATCHED_COUNTS)):
                await one.catch_up(f"v{at}")
        counts = {query: (await one.position(f"v{at}")).unmatched_count for at, query in enumerate(UNMATCHED_COUNTS)}
        assert counts == UNMATCHED_COUNTS
        await one.define(NAMES)
        definition = one.make_context().definition
        assert await build_counting_query(one.sql, definition, None) is definition.query


async def test_a_probe_finds_the_keys_that_the_query_compares_as_text(tmp_path, small_cache, monkeypatch):
    keys = [b"other", "Köln".encode(), b"baker's", b"\xff"]
    conditions = ["z._key = t.s", "t.s = z._key::VARCHAR", "t.s::BLOB = z._key"]
    fetched, read_arrays = set(), latest_source.read_arrays

    def note_fetch(source, events, names):
        fetched.update(events.offsets.tolist())
        return read_arrays(source, events, names)

    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES, configs=COMPACTED)
        records = [Record(at, START_MS, key, b'{"id": %d}' % at) for at, key in enumerate(keys)]
        await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("z"), 0), records, one.node.now_ms)
        for at, condition in enumerate(conditions):
            await one.define(f'SELECT t._ts, id FROM t JOIN "z.__latest" z ON {condition}', f"v{at}")
        monkeypatch.setattr(latest_source, "read_arrays", note_fetch)
        await one.write((0, {"s": "Köln"}), (1, {"s": "baker's"}))
        await one.close_before(1_000)
        for at in range(len(conditions)):
            await one.catch_up(f"v{at}")
            assert (await one.rows("id", f"v{at}"), fetched) == ([(0, 1), (1, 2)], {1, 2}), conditions[at]

        await one.write((1_000, {"s": "\\xFF"}))
        await one.close_before(2_000)
        for at in range(len(conditions)):
            await one.catch_up(f"v{at}")
            assert (await one.rows("id", f"v{at}"))[2:] == [(1_000, 3)], conditions[at]
