"""Steps account for every event of the source exactly once, and report what they cannot include."""

from random import Random

import pytest
from msgspec.structs import replace

from query.materialized.errors import BlockedError, StaleSnapshotError
from query.materialized.steps import step_queries
from sharding.errors import ChangedMeanwhileError
from store.errors import InvalidQueryError, QueryTooLargeError
from store.model.events import Record
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time


ROWS = "SELECT _ts, _key, n FROM t WHERE n > 0"
UNIQUE = "SELECT DISTINCT ON (_ts, s) _ts, s, n FROM t WHERE n > 0"
RISES = """SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY s ORDER BY _ts MEASURES LAST(_ts) AS _ts, LAST(b.n) - a.n AS n
    AFTER MATCH SKIP TO NEXT ROW PATTERN (a b{2}) WITHIN INTERVAL 1 second DEFINE b AS n > PREV(n))"""
QUERIES = (
    SUMS,
    "SELECT date_trunc('second', _ts) AS w, _key, median(x) m, last(n ORDER BY _ts) l FROM t GROUP BY ALL",
    "SELECT date_bin(INTERVAL 2 seconds, a._ts) w, count(DISTINCT s) c FROM main.t a GROUP BY 1 HAVING sum(n) > 9",
    "SELECT _ts, s.upper() AS \"a.b\", unnest([n, 1]) AS n FROM t WHERE n > 4 OR s = 'a' -- comment",
    "SELECT DISTINCT ON (1, low) _ts, n < 3 AS low FROM t",
    RISES,
    RISES.replace("FROM t", "FROM (SELECT * FROM t WHERE n > 1)") + " AS m WHERE m.n > 2",
)


async def expire_history(one):
    """Drop all sealed splits but the newest."""
    await one.node.shard_access.drop_runs(one.node.topics.get("t").topic_id, 1 << 20)


async def seal(one, name="t"):
    await one.time.seal(one.node.topics.get(name))


def after_first_query(one, monkeypatch, action):
    query = one.sql.query

    async def query_and_act(*arguments, **options):
        monkeypatch.setattr(one.sql, "query", query)
        result = await query(*arguments, **options)
        await action()
        return result

    monkeypatch.setattr(one.sql, "query", query_and_act)


@pytest.mark.flow
async def test_the_steps_of_every_kind_add_up_to_the_plain_query(tmp_path):
    random = Random(1)
    async with view_node(tmp_path) as one:
        for at, query in enumerate(QUERIES):
            await one.define(query, f"v{at}")
        for first_ms in range(0, 6_000, 1_500):
            for partition in range(2):
                times = [first_ms + 50 * random.randrange(30) for _ in range(20)]
                values = [{"s": random.choice("ab"), "n": random.randrange(9), "x": ms / 4} for ms in times]
                await one.write(*zip(times, values, strict=True), partition=partition)
            if first_ms == 1_500:
                await seal(one)
            await one.close_before(first_ms + 1_500)
            for at in range(len(QUERIES)):
                await one.catch_up(f"v{at}")
        for at, query in enumerate(QUERIES):
            columns = ", ".join(f'"{name}"' for name in one.make_context(f"v{at}").definition.query.columns)
            expected = await one.query(query)
            assert expected, query
            assert sorted(await one.query(f"SELECT {columns} FROM v{at}")) == sorted(expected), query
            assert (await one.node.streams.get(f"v{at}").describe_watermark()).late_count == 0


async def test_a_window_includes_late_events_until_it_closes_and_then_counts_them(tmp_path):
    async with view_node(tmp_path) as one:
        await one.execute(f"CREATE MATERIALIZED VIEW v WITH (delay.ms = 500) AS {SUMS}")
        await one.write((100, 1))
        await one.close_before(1_499)
        await one.catch_up()
        assert await one.rows() == []
        await one.write((200, 2), (1_000, 4))
        await one.close_before(1_500)
        await one.catch_up()
        await one.write((300, 8), (999, 8), partition=1)
        await one.catch_up()
        await one.close_before(2_500)
        await one.catch_up()
        assert await one.rows() == [(0, 3), (1_000, 4)]
        assert await one.list_problems() == [("missed", 2)]
        assert await one.list_problems("SELECT n FROM v WHERE _ts >= '2023-11-14 00:00:01Z'") == []
        await one.define("SELECT _ts, n FROM v", "chained")
        await one.catch_up("chained")
        await one.write((1_001, 8))
        for name in ("v", "chained"):
            await one.catch_up(name)
        assert await one.list_problems("FROM chained") == [("missed", 3)]


@pytest.mark.parametrize("count_max", [1, 100])
async def test_stragglers_become_rows_unless_they_repeat_an_event_that_passed_the_filter(tmp_path, count_max):
    async with view_node(tmp_path) as one:
        await one.define(ROWS, "r")
        await one.define(UNIQUE, "u")
        await one.write((10, 1), (10, 2), (20, 0), partition=1)
        await one.close_before(1_000)
        for name in "ru":
            await one.catch_up(name)
        await one.node.topic_admin.create_partitions("t", 3)
        await one.write((10, 3), (20, 4), (1_500, 5), (-900_000, 6))
        await one.write((20, 7), (30, 8), partition=2)
        await one.close_before(2_000)
        for name in "ru":
            (context := one.make_context(name)).budget.straggler_count = count_max
            await one.catch_up(name, context)
            assert (await one.position(name)).missed.count == 0
        assert sorted(n for _, n in await one.rows(name="r")) == [*range(1, 9)]
        assert sorted(n for _, n in await one.rows(name="u")) == [1, 4, 5, 6, 8]


async def test_events_that_arrive_during_a_step_are_left_to_the_next(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await one.define(ROWS)
        await one.close_before(1_000)
        await one.catch_up()
        await one.write((5, 1), (1_005, 2))
        await one.close_before(2_000)
        after_first_query(one, monkeypatch, lambda: one.write((5, 3), (1_005, 4)))
        await one.catch_up()
        assert await one.rows() == [(5, 1), (1_005, 2)]
        await one.catch_up()
        assert await one.rows() == [(5, 1), (1_005, 2), (5, 3), (1_005, 4)]


async def test_an_idle_step_commits_nothing_and_empty_years_take_few_steps(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.write((-START_MS, 1), (0, 2))
        await one.close_before(1_000)
        assert await one.catch_up() <= 2
        await one.write((1_200, 4))
        await one.close_before(1_999)
        before = await one.position()
        await one.catch_up()
        assert await one.position() is before
        assert await one.rows() == [(-START_MS, 1), (0, 2)]


async def test_queries_of_a_chain_are_warned_until_it_has_processed_the_history(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((1, 1), (60_000, 2))
        await one.close_before(61_000)
        await one.define(ROWS)
        await one.define("SELECT _ts, n FROM v", "w")
        for expected in ([("catching_up", 1)], [("catching_up", 1)], []):
            await one.catch_up("w")
            assert [await one.list_problems(f"SELECT count(*) FROM {name}") for name in "vw"] == [expected] * 2
            await one.open_step().run()
        assert await one.rows(name="w") == [(1, 1), (60_000, 2)]


@pytest.mark.flow
async def test_a_restarted_node_continues_at_the_position(tmp_path):
    clock = FakeClock()
    for at in range(2):
        async with view_node(tmp_path, clock) as one:
            await one.execute(f"CREATE MATERIALIZED VIEW IF NOT EXISTS v AS {SUMS}")
            await one.write((1_000 * at, 1), (1_000 * at + 1_000, 2))
            await one.close_before(1_000 * at + 1_000)
            await one.catch_up()
            assert await one.rows() == [(0, 1), (1_000, 3)][: at + 1]


async def test_a_step_is_rejected_after_another_step_or_a_replacement(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.write((0, 1))
        await one.close_before(1_000)
        for change in (lambda: one.define(SUMS.replace("sum(n)", "sum(2 * n)")), one.catch_up):
            stale = one.open_step()
            await change()
            with pytest.raises(ChangedMeanwhileError):
                await stale.run()
        assert await one.rows() == [(0, 2)]


async def test_a_failing_row_blocks_at_its_time_until_the_query_is_replaced(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, s::INTEGER AS n FROM t")
        await one.write((10, {"s": "1"}), (777, {"s": "x"}), (900, {"s": "3"}))
        await one.close_before(1_000)
        with pytest.raises(InvalidQueryError, match="'x'"):
            await one.catch_up()
        assert await one.rows() == [(10, 1)]
        await one.define("SELECT _ts, TRY_CAST(s AS INTEGER) AS n FROM t")
        await one.catch_up()
        assert await one.rows() == [(10, 1), (777, None), (900, 3)]


async def test_a_range_is_halved_until_it_fits_but_a_window_is_never_split(tmp_path, monkeypatch):
    monkeypatch.setattr(step_queries, "STEP_BYTES_MAX", 1_000)
    async with view_node(tmp_path) as one:
        await one.define("SELECT date_trunc('second', _ts) AS w, n FROM t GROUP BY ALL")
        await one.node.topic_admin.set_topic_configs("v", {"materialized.step.bytes": "400"})
        await one.write(*((ms, ms) for ms in (*range(0, 4_000, 100), *range(4_000, 4_100))))
        await one.close_before(5_000)
        with pytest.raises(QueryTooLargeError):
            await one.catch_up()
        assert sorted(n for _, n in await one.rows()) == [*range(0, 4_000, 100)]


async def test_values_keep_their_meaning_or_are_reported(tmp_path):
    columns = """0.1 AS a, 0.1::FLOAT AS b, _ts::DATE AS c, TIMESTAMP_NS '1960-01-01 00:00:00.000000001' AS d,
        to_json([s]) AS e, n > 0 AS f, x / 0 AS g"""
    async with view_node(tmp_path) as one:
        await one.define(f"SELECT _ts, s AS _key, {columns} FROM t")
        await one.write((0, {"s": 'é"\n', "n": "many", "x": 1}))
        await one.close_before(1)
        await one.catch_up()
        assert await one.rows("decode(_key), a, b, epoch_ms(c), epoch_ns(d), e, f, g") == [
            (0, 'é"\n', 0.1, 0.1, START_MS, -315_619_199_999_999_999, '["é\\"\\n"]', None, None)
        ]
        assert await one.list_problems() == [("mistyped", 1), ("non_finite", 1)]
        for at, value in enumerate((f"{1 << 63}::HUGEINT", "'infinity'::TIMESTAMP", "repeat('x', 2000000)")):
            await one.define(f"SELECT _ts, {value} AS big FROM t", f"v{at}")
            with pytest.raises(InvalidQueryError, match=r"'big'|max\.message\.bytes"):
                await one.catch_up(f"v{at}")


async def test_a_partly_expired_window_is_skipped_and_reported_down_the_chain(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.write((0, 1))
        await one.close_before(1_000)
        await one.catch_up()
        for event in ((2_100, 2), (2_600, 4)):
            await one.write(event)
            await seal(one)
        await expire_history(one)
        await one.write((3_000, 8), (4_000, 16))
        await one.close_before(6_000)
        await one.define(SUMS, "fresh")
        await one.define(SUMS.replace("1 second", "2 seconds").replace("t GROUP BY began", "v GROUP BY 1"), "pairs")
        await one.define(ROWS, "r")
        for name in ("v", "fresh", "pairs", "r"):
            await one.catch_up(name)
        assert await one.rows() == [(0, 1), (3_000, 8), (4_000, 16)]
        assert (await one.position()).skipped_before_ms == START_MS + 3_000
        assert await one.list_problems() == [("skipped", 1)]
        assert await one.rows(name="fresh") == [(3_000, 8), (4_000, 16)]
        assert await one.list_problems("FROM fresh") == []
        assert await one.rows(name="pairs") == [(4_000, 16)]
        assert await one.rows(name="r") == [(2_600, 4), (3_000, 8), (4_000, 16)]


async def test_losses_are_reported_before_any_window_is_written(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS, "unstarted")
        await one.define(SUMS)
        await one.close_before(1)
        await one.catch_up()
        for event in ((100, 1), (600, 2)):
            await one.write(event)
            await seal(one)
        await expire_history(one)
        await one.write((-5_000, 4))
        await one.define(SUMS, "loaded")
        for name in ("v", "unstarted", "loaded"):
            for _ in range(2):
                await one.catch_up(name)
            assert ("skipped", 1) in await one.list_problems(f"FROM {name}"), name


async def test_a_chain_skips_only_the_windows_in_a_gap_of_its_source(tmp_path):
    async with view_node(tmp_path) as one:
        for first_ms in (0, 2_500):
            await one.node.topic_admin.delete_topic("t")
            await one.create_source()
            await one.define(ROWS)
            await one.write(*((first_ms + ms, 1) for ms in (0, 1_000, 2_000)))
            await one.close_before(first_ms + 2_500)
            await one.catch_up()
        await one.define(SUMS.replace("FROM t", "FROM v"), "sums")
        await one.catch_up("sums")
        assert [ms for ms, _ in await one.rows(name="sums")] == [0, 1_000, 3_000, 4_000]
        assert await one.list_problems("FROM sums") == [("skipped", 1)]


async def test_a_straggler_that_expires_unread_is_reported_for_its_time(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(ROWS)
        await one.close_before(5_000)
        await one.catch_up()
        for event in ((100, 1), (6_000, 2)):
            await one.write(event)
            await seal(one)
        await expire_history(one)
        await one.catch_up()
        assert await one.list_problems("FROM v WHERE _ts < '2023-11-14 00:00:01Z'") == [("skipped", 1)]


async def test_an_unreadable_value_is_reported_for_its_time_although_an_earlier_step_saw_it(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.write((0, 1))
        records = [Record(0, START_MS + 1_000, None, b"{broken")]
        await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("t"), 0), records, one.node.now_ms)
        for end_ms in (1_000, 2_000):
            await one.close_before(end_ms)
            await one.catch_up()
        assert await one.list_problems("FROM v WHERE _ts >= '2023-11-14 00:00:01Z'") == [("mistyped", 1)]


async def test_retention_during_a_step_repeats_it(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        for event in ((100, 1), (600, 2)):
            await one.write(event)
            await seal(one)
        await one.close_before(1_000)
        opened = one.open_step()
        await expire_history(one)
        with pytest.raises(StaleSnapshotError):
            await opened.run()
        assert await one.rows() == []


async def test_a_retry_whose_original_has_expired_is_missed_instead_of_duplicated(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(UNIQUE)
        for event in ((100, 1), (600, 2)):
            await one.write(event)
            await seal(one)
        await one.catch_up()
        await expire_history(one)
        await one.write((100, 1), (600, 2), (300, 3))
        await one.catch_up()
        assert await one.rows() == [(100, 1), (600, 2), (300, 3)]
        assert await one.list_problems() == [("missed", 1)]


@pytest.mark.parametrize(("query", "problems"), [(UNIQUE, []), (UNIQUE.replace("n > 0", "n > 1"), [("missed", 1)])])
async def test_a_replaced_deduplication_gives_no_group_a_second_row(tmp_path, query, problems):
    async with view_node(tmp_path) as one:
        for text, event, end_ms in ((UNIQUE, (100, 1), 1_000), (query, (1_100, 2), 2_000)):
            await one.define(text)
            await one.write(event)
            await one.close_before(end_ms)
            await one.catch_up()
        await one.write((100, 3), (1_100, 4), (1_200, 5))
        await one.catch_up()
        assert await one.rows() == [(100, 1), (1_100, 2), (1_200, 5)]
        assert await one.list_problems() == problems


async def test_a_recreated_source_blocks_and_a_replacement_skips_its_past(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(ROWS)
        await one.write((1, 1), (2, 2), (3, 3))
        await one.close_before(1_000)
        await one.catch_up()
        await one.node.topic_admin.delete_topic("t")
        await one.create_source()
        await one.write((1, 1), (1_000, 4))
        await one.close_before(2_000)
        with pytest.raises(BlockedError, match="OR REPLACE"):
            await one.catch_up()
        await one.define(ROWS)
        await one.catch_up()
        await one.write((2, 2), (1_005, 5))
        await one.catch_up()
        assert [n for _, n in await one.rows()] == [1, 2, 3, 4, 5]
        assert (await one.position()).skipped_before_ms == START_MS + 1_000
        assert await one.list_problems() == [("missed", 1), ("skipped", 1)]


async def test_a_source_that_ends_before_the_position_is_reported_as_a_gap(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(ROWS)
        await one.close_before(1_000)
        await one.catch_up()
        writer = one.node.materialized.open_step(one.node.topics.get("v").topic_id.bytes, one.make_context().definition)
        await writer.commit((), replace(writer.position, offsets=(5, 0)))
        await one.catch_up()
        await one.write((1, 1))
        await one.catch_up()
        assert await one.list_problems() == [("missed", 1), ("skipped", 1)]


async def test_only_a_change_to_a_name_of_the_query_blocks(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.write((0, 1))
        await one.close_before(1_000)
        for schema in ('{"n": "double"}', '{"n": "long from x"}', '{"s": "string"}', '{"n": "long", "Began": "long"}'):
            await one.node.topic_admin.set_topic_configs("t", {"schema": schema})
            with pytest.raises(BlockedError, match=r"'n'|'began'"):
                await one.catch_up()
        await one.node.topic_admin.set_topic_configs("t", {"schema": '{"other": "string", "n": "long"}'})
        await one.catch_up()
        assert await one.rows() == [(0, 1)]


async def test_the_watermark_follows_the_position_and_a_seal_makes_no_row_late(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(ROWS)
        stream = one.node.streams.get("v")
        await one.close_before(1_000)
        await one.catch_up()
        await one.time.until(lambda: stream.watermark().watermark_ms == START_MS + 899)
        for ms in (1_000, 1_001):
            await one.write((ms, 1))
            await one.close_before(ms + 1)
            await one.catch_up()
            await seal(one, "v")
            assert (stream.watermark().watermark_ms, stream.watermark().late_count) == (START_MS + ms, 0)
