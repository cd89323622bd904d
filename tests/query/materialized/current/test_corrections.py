"""A closed window of `__current` differs from its stored rows only by its own late events."""

import pytest

from query.materialized.current import corrections
from query.materialized.steps import positions
from sharding.api.admission import QueryTicket
from sharding.api.materialized import RANGES_MAX
from store.errors import QueryTooLargeError
from tests.query.materialized.current.test_current_rows import CURRENT, change_position, fill, read
from tests.query.materialized.steps.test_lookups import let_table_expire
from tests.query.materialized.steps.test_step import seal
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time

PRICED = (
    "SELECT time_bucket(INTERVAL 1 second, t._ts) AS began, sum(t.n * z.n) AS n"
    ' FROM t JOIN "z.__latest" z USING (s) GROUP BY began'
)


async def set_prices(one, **prices):
    await one.write(*((0, {"s": key, "n": price}) for key, price in prices.items()), topic="z")


def sell(ms, key, count=1):
    return ms, {"s": key, "n": count}


async def list_causes(one, second, name="v"):
    text = f"""FROM "{name}.__current" WHERE _ts = to_timestamp({START_MS // 1_000 + second})"""
    return [problem for problem, _ in await one.list_problems(text)]


async def fill_sales(one):
    """Sell `a` in the first second, and `b` in the next."""
    await one.create_source("z")
    await set_prices(one, a=10, b=100, c=1_000)
    await one.define(PRICED)
    await one.write(sell(100, "a"), sell(1_100, "b"))
    await one.close_before(3_000)
    await one.catch_up()


@pytest.mark.parametrize("is_counted", [False, True])
async def test_only_a_window_whose_joined_rows_have_changed_keeps_its_stored_row(tmp_path, is_counted):
    async with view_node(tmp_path) as one:
        await fill_sales(one)
        await set_prices(one, a=20, b=100, c=2_000)
        await one.write(sell(200, "a"), sell(1_200, "b"), sell(2_200, "c"))
        if is_counted:
            await one.catch_up()
        assert await read(one) == [(0, 10), (1_000, 200), (2_000, 2_000)]
        assert [await list_causes(one, second) for second in range(3)] == [["missed"], [], []]
        await set_prices(one, a=10)
        assert (await read(one), await one.list_problems(f"FROM {CURRENT}")) == (
            [(0, 20), (1_000, 200), (2_000, 2_000)],
            [],
        )


async def test_a_new_key_does_not_bring_back_the_events_that_the_join_has_dropped(tmp_path):
    async with view_node(tmp_path) as one:
        await fill_sales(one)
        await one.write(sell(3_100, "d", 5))
        await one.close_before(4_000)
        await one.catch_up()
        await set_prices(one, d=7)
        await one.write(sell(3_200, "d"))
        assert (await read(one), await list_causes(one, 3)) == ([(0, 10), (1_000, 100)], ["missed"])


@pytest.mark.parametrize("is_sealed", sampled([True, False], quick_count=1))
async def test_windows_between_many_late_events_stay_as_they_are(tmp_path, is_sealed):
    seconds = range(4 * RANGES_MAX)
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await set_prices(one, a=1, b=10)
        await one.define(PRICED)
        for first in (0, len(seconds) // 2):  # The two halves are written at different offsets.
            half = seconds[first : first + len(seconds) // 2]
            await one.write(*(sell(1_000 * second, "ab"[second % 2]) for second in half))
            await one.close_before(1_000 * half.stop)
            await one.catch_up()
            await one.write(*(sell(1_000 * second + 1, "a") for second in half[::2]), partition=1)
            await one.catch_up()
        if is_sealed:
            await seal(one)
        await set_prices(one, b=0)
        assert await read(one) == [(1_000 * second, 10 if second % 2 else 2) for second in seconds]
        assert await one.list_problems(f"FROM {CURRENT}") == []


async def test_the_oldest_late_windows_are_forgotten_and_then_keep_their_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(positions, "PAST_POSITIONS_MAX", 2)
    async with view_node(tmp_path) as one:
        await fill_sales(one)
        for second in range(3, 7):
            await one.write(sell(1_000 * second, "a"))
            await one.close_before(1_000 * (second + 1))
            await one.catch_up()
            await one.write(sell(1_000 * second + 1, "a"))
            await one.catch_up()
        assert [n for _, n in await read(one)][2:] == [20, 20, 20, 20]
        await set_prices(one, c=0)
        assert [n for _, n in await read(one)][2:] == [10, 10, 20, 20]
        assert [await list_causes(one, second) for second in (4, 5)] == [["missed"], []]
        assert len((await one.position()).past_positions) == 3


@pytest.mark.parametrize("is_released", [False, True])
async def test_a_replacement_by_the_same_query_needs_no_test(tmp_path, monkeypatch, is_released):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((200, 16))
        await one.catch_up()
        if is_released:
            await change_position(one, input_checksum=0, past_positions=())
        monkeypatch.delattr(corrections.RowCheck, "_read_stored")
        for _ in range(2):
            assert ((await read(one))[0], await one.list_problems(f"FROM {CURRENT}")) == ((0, 17), [])
            await one.define(SUMS.replace(" ", "  "))
        await one.close_before(4_000)
        await one.catch_up()
        assert (await read(one))[0] == (0, 17)


async def test_a_released_view_that_was_changed_keeps_its_rows(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((200, 16))
        await one.catch_up()
        await one.define(SUMS.replace("sum(n)", "sum(2 * n)"))
        await change_position(one, input_checksum=0, past_positions=())
        assert ((await read(one))[0], await list_causes(one, 0)) == ((0, 1), ["missed"])


async def test_an_erasure_does_not_change_a_window_that_has_a_late_event(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write(sell(50, "gone", 64))
        await fill(one)
        await one.node.erasures.erase("t", b"gone")
        await one.write((200, 16), (1_200, 32))
        assert (await read(one))[:2] == [(0, 65), (1_000, 34)]
        assert [await list_causes(one, second) for second in (0, 1)] == [["missed"], []]


@pytest.mark.parametrize("columns", ["v._ts", "time_bucket(INTERVAL 1 second, v._ts) AS began"])
async def test_a_cascade_does_not_reprice_the_corrected_rows_of_the_view_below(tmp_path, columns):
    is_window = "AS" in columns
    total, groups = ("sum(v.n * z.n)", " GROUP BY 1") if is_window else ("v.n * z.n", "")
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await set_prices(one, a=10, b=100)
        await one.define(SUMS.replace("sum(n)", "s, sum(n)") + ", s")
        await one.define(f'SELECT {columns}, {total} AS n FROM v JOIN "z.__latest" z USING (s){groups}', "w")
        await one.write(sell(100, "a"), sell(1_100, "b"))
        await one.close_before(2_000)
        for name in "vw":
            await one.catch_up(name)
        await one.write(sell(200, "a"), sell(1_200, "b"))
        assert await read(one, "w") == [(0, 20), (1_000, 200)]
        await set_prices(one, a=20)
        assert await read(one, "w") == [(0, 10), (1_000, 200)]
        assert [await list_causes(one, second, "w") for second in (0, 1)] == [["missed"], []]


async def test_the_number_of_queries_does_not_grow_with_the_late_events(tmp_path, monkeypatch):
    async def count_queries(rest=""):
        texts.clear()
        await read(one, rest=rest)
        return len(texts) - 1

    async def query(text, *arguments, **options):
        texts.append(text)
        return await run(text, *arguments, **options)

    async with view_node(tmp_path) as one:
        await fill_sales(one)
        await one.close_before(200_000)
        await one.catch_up()
        await one.write(*(sell(3_000 * at, "a") for at in range(60)))
        run, texts = one.sql.query, []
        monkeypatch.setattr(one.sql, "query", query)
        assert await count_queries() == 1
        await set_prices(one, c=0)
        assert await count_queries() == 3
        assert await count_queries("WHERE began = '2023-11-14 00:00:01Z'") == 0


async def test_memory_is_reserved_for_the_rows_before_they_are_converted(tmp_path, monkeypatch):
    async def reserve(_, size_bytes):
        if size_bytes > 2 << 20:
            raise QueryTooLargeError("No room.")

    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, n FROM t")
        await one.write(*((ms, 1) for ms in range(12_000)))
        monkeypatch.setattr(QueryTicket, "reserve", reserve)
        with pytest.raises(QueryTooLargeError, match="shorter range of _ts"):
            await read(one)
        assert len(await read(one, rest="WHERE _ts < '2023-11-14 00:00:05Z'")) == 5_000


async def test_events_after_the_year_9999_get_a_warning_whose_remedy_works(tmp_path):
    async with view_node(tmp_path) as one:
        await one.node.topic_admin.set_topic_configs("t", {"message.timestamp.after.max.ms": str((1 << 63) - 1)})
        await fill(one)
        await one.define("SELECT _ts, n FROM v", "w")
        await one.write((1_000 * START_MS, 1))
        for name in "vw":
            assert dict(await one.list_problems(f'FROM "{name}.__current"')) == {"skipped": 1}
            assert await one.list_problems(f"""FROM "{name}.__current" WHERE _ts < '9999-01-01'""") == []


@pytest.mark.parametrize(
    ("result", "causes"),
    [
        ("count(z.n) AS c, avg(z.n) AS a, 2 * max(z.n) - 1", []),
        ("count(*) AS c, avg(z.n)", ["missed"]),
        ("last(t.n)", ["missed"]),
        ("max(z.n) - min(z.n)", ["missed"]),
        ("count(DISTINCT z.n)", ["missed"]),
        ("round(sum(z.n), -2)", ["missed"]),
    ],
)
async def test_equal_rows_prove_nothing_if_they_hide_the_state_of_their_aggregates(tmp_path, result, causes):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await set_prices(one, a=10)
        await one.define(PRICED.replace("sum(t.n * z.n)", result))
        await one.write(sell(100, "a"))
        await one.close_before(3_000)
        await one.catch_up()
        await set_prices(one, b=14)
        await one.write(sell(200, "a"))
        assert await list_causes(one, 0) == causes


@pytest.mark.parametrize(("columns", "causes"), [("z.n AS price, ", []), ("", ["missed"])])
async def test_equal_rows_prove_nothing_about_a_group_key_that_they_omit(tmp_path, columns, causes):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await set_prices(one, a=10)
        await one.define(PRICED.replace("sum(", f"{columns}sum(") + ", z.n")
        await one.write(sell(100, "a"))
        await one.close_before(3_000)
        await one.catch_up()
        await set_prices(one, b=14)
        await one.write(sell(200, "a"))
        assert await list_causes(one, 0) == causes


async def test_a_group_that_having_has_dropped_is_not_repriced(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await set_prices(one, a=10)
        await one.define(f"{PRICED} HAVING sum(t.n * z.n) > 15")
        await one.write(sell(100, "a"))
        await one.close_before(3_000)
        await one.catch_up()
        await one.write(sell(200, "a"))
        assert (await read(one), await list_causes(one, 0)) == ([(0, 20)], [])
        await set_prices(one, a=14)
        assert (await read(one), await list_causes(one, 0)) == ([], ["missed"])


async def test_a_key_that_retention_has_removed_takes_no_event_from_a_window(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        for ms, row in enumerate(({"s": "a", "n": 10}, {"s": "b", "n": 1})):
            await one.write((ms, row), topic="z")
            await one.close_before(ms + 1, "z")
            await seal(one, "z")
        await one.define(PRICED)
        await let_table_expire(one)
        await one.write(sell(100, "a", 100), sell(100, "b"))
        await one.close_before(3_000)
        await one.catch_up()
        await one.node.shard_access.drop_runs(one.node.topics.get("z").topic_id, 1 << 20)
        assert await one.query('SELECT s FROM "z.__latest"') == [("b",)]
        await one.define(PRICED)
        await one.write(sell(200, "b"))
        assert (await read(one), await list_causes(one, 0)) == ([(0, 1_001)], ["missed"])
