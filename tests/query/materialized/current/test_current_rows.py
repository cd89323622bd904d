"""`view.__current`, compared with the events that the tests have written."""

import random
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial

import pytest
from msgspec.structs import replace

from gateway.flight.client_profile import ClientProfile
from gateway.flight.commands import FlightSql
from gateway.flight.protocol.flight_sql_pb2 import CommandGetTables
from query.materialized import service as view_service
from query.materialized.current import computed_rows
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from query.sql.stages import snapshots
from sharding.access.interfaces import Operation
from sharding.api.topics import NewTopic
from sharding.errors import ForbiddenError
from store.errors import InvalidQueryError, QueryTooLargeError
from tests.query.materialized.steps.test_step import after_first_query, expire_history, seal
from tests.query.materialized.test_service import ADMIN, ANN
from tests.sharding.access.samples import acl
from tests.sharding.streams.runs.test_tiering import SCHEMA
from tests.support.spread_cluster import spread_cluster
from tests.support.tiers import example_count, sampled
from tests.support.view_node import START_MS, SUMS, serve_views, view_node

pytestmark = pytest.mark.virtual_time

CURRENT = '"v.__current"'
ROWS = "SELECT _ts, n FROM t"


async def read(one, name="v", rest="", requester=None):
    rows = await one.query(f'SELECT _ts, n FROM "{name}.__current" {rest}', requester)
    return sorted((round(time.timestamp() * 1_000) - START_MS, n) for time, n in rows)


def add_up(events, width_ms):
    sums = Counter()
    for ms, n in events:
        sums[ms - ms % width_ms] += n
    return sorted(sums.items())


async def fill(one, query=SUMS):
    await one.define(query)
    await one.write((100, 1), (1_100, 2), (2_100, 4), (3_100, 8))
    await one.close_before(3_000)
    await one.catch_up()


@pytest.mark.system
@pytest.mark.parametrize("seed", range(example_count(6)))
async def test_cascades_have_each_event_once_whichever_views_have_run(tmp_path, seed):
    rng, events, closed_ms = random.Random(seed), [], 0
    views = {
        "r": (ROWS, sorted),
        "v": (SUMS.replace("FROM t", "FROM r"), lambda found: add_up(found, 1_000)),
        "c": ("SELECT _ts, n FROM v", lambda found: add_up(found, 1_000)),
        "w": (
            SUMS.replace("FROM t", "FROM c").replace("1 s", "3 s").replace("BY began", "BY 1"),
            lambda found: add_up(found, 3_000),
        ),
        "d": ("SELECT DISTINCT ON (_ts, n) _ts, n FROM r", lambda found: sorted({*found})),
    }
    async with view_node(tmp_path) as one:
        for name, (query, _) in views.items():
            await one.define(query, name)
        for number in range(example_count(20)):
            new = [(rng.randrange(0, closed_ms + 4_000, 250), rng.randint(1, 2)) for _ in range(5)]
            await one.write(*new, partition=number % 2)
            events += new
            await one.close_before(closed_ms := closed_ms + rng.randint(500, 3_000))
            for name in views:
                if rng.random() < 0.6:
                    await one.catch_up(name)
            if number == 3:
                await seal(one, "v")
            for name, (_, model) in views.items():
                assert await read(one, name) == model(events), (number, name)
        assert await one.list_problems('FROM "w.__current"') == []
        for name, (_, model) in views.items():
            rest = "WHERE _ts > '2023-11-14 00:00:01.5Z' AND _ts <= '2023-11-14 00:00:09Z' AND n + 1 > 0"
            assert await read(one, name, rest) == [row for row in model(events) if 1_500 < row[0] <= 9_000]
        sums = [n for _, n in add_up(events, 1_000)]
        assert await one.query(f"SELECT count(*) FROM {CURRENT}") == [(len(sums),)]
        assert await one.query(f"SELECT sum(n), first(n), last(n) FROM {CURRENT}") == [(sum(sums), sums[0], sums[-1])]
        assert await one.query(f"SELECT n FROM {CURRENT} ORDER BY began DESC LIMIT 99") == [(n,) for n in sums[::-1]]


async def test_computed_rows_equal_those_that_are_written_later(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("u", {"s": "string", "x": "double", "j": "json"})
        await one.define('SELECT _ts, _key, s, 1 / x AS "a.b", x > 0 AS b, j, _ts::DATE AS d, 0.1 AS e FROM u')
        await one.write((1, {"s": "é", "x": 0, "j": {"k": 1}}), (2, {"x": 2, "j": "a"}), (3, {}), topic="u")
        texts = ["SELECT * EXCLUDE (_offset) FROM {} ORDER BY _ts", "SELECT j.k FROM {} ORDER BY _ts"]
        computed = [await one.query(text.format(CURRENT)) for text in texts]
        assert await one.list_problems(f"FROM {CURRENT}") == [("non_finite", 1)]
        await one.close_before(10, "u")
        await one.catch_up()
        assert computed == [await one.query(text.format("v")) for text in texts]


async def test_only_open_windows_get_a_new_definition(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((200, 16), (2_200, 32))
        await one.catch_up()
        await one.define(SUMS.replace("sum(n)", "-sum(n)"))
        assert await read(one) == [(0, 1), (1_000, 2), (2_000, 4), (3_000, -8)]
        both = f"SELECT (SELECT sum(n) FROM v), (SELECT sum(n) FROM {CURRENT})"
        assert await one.query(both) == [(7, -1)]
        assert await one.list_problems(f"FROM {CURRENT}") == [("missed", 2)]
        assert await one.list_problems(f"FROM {CURRENT} WHERE began = '2023-11-14 00:00:01Z'") == []


@pytest.mark.parametrize("loss", ["retention", "deletion", "topic"])
async def test_a_stored_row_stands_if_the_source_lacks_part_of_its_window(tmp_path, loss):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        for event in ((100, 1), (600, 2)):
            await one.write(event)
            await seal(one)
        await one.close_before(1_000)
        await one.catch_up()
        if loss == "topic":
            await one.node.topic_admin.delete_topic("t")
            assert (await read(one), await one.list_problems(f"FROM {CURRENT}")) == ([(0, 3)], [("blocked", 1)])
            await one.create_source()
            await one.define(SUMS)
        elif loss == "retention":
            await expire_history(one)
        else:
            await one.node.partitions.get(one.node.topics.get("t"), 0).raise_log_start(1)
        await one.write((1_100, 4))
        await one.close_before(2_000)
        await one.catch_up()
        await one.write((700, 8), (1_200, 16))
        for _ in range(2):
            assert await read(one) == [(0, 3), (1_000, 20)]
            assert "missed" in dict(await one.list_problems(f"FROM {CURRENT}"))
            later = await one.list_problems(f"FROM {CURRENT} WHERE began >= '2023-11-14 00:00:01Z'")
            assert [*dict(later)] == (["skipped"] if loss == "topic" else [])
            await one.catch_up()


@pytest.mark.parametrize("query", [SUMS, ROWS])
async def test_a_step_during_a_statement_neither_repeats_nor_loses_rows(tmp_path, monkeypatch, query):
    async with view_node(tmp_path) as one:
        await fill(one, query)
        await one.close_before(4_000)
        fetch = snapshots.fetch_view_rows

        async def fetch_and_step(*arguments):
            found = await fetch(*arguments)
            await one.catch_up()
            return found

        monkeypatch.setattr(snapshots, "fetch_view_rows", fetch_and_step)
        rest = "SELECT n FROM t WHERE _ts >= (SELECT complete_before FROM information_schema.materialized_views)"
        assert await one.query(f"SELECT sum(n) FROM (SELECT n FROM v UNION ALL {rest})") == [(15,)]
        await one.write((200, 16), (4_100, 32))
        await one.close_before(5_000)
        started = one.sql.query(f"SELECT sum(n) FROM {CURRENT}", (), None)
        after_first_query(one, monkeypatch, one.catch_up)
        assert [batch[0][0].as_py() async for batch in (await started).batches] == [63]


async def test_a_time_filter_limits_the_computed_rows(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.write(*((at * 1_000, 1) for at in range(100)))
        monkeypatch.setattr(computed_rows, "COMPUTED_BYTES_MAX", 200)
        with pytest.raises(QueryTooLargeError, match="_ts"):
            await read(one)
        for column in ("_ts", "began", "n + 1 > 0 AND began"):
            assert await read(one, rest=f"WHERE {column} = '2023-11-14 00:00:07Z'") == [(7_000, 1)]
        assert await read(one, rest="WHERE began = '2023-11-14 00:00:07.5Z'") == []


async def test_it_is_readable_and_listed_only_with_read_on_the_whole_chain(tmp_path):
    async def run(text, dialect="postgresql"):
        found = await one.sql.query(text, (), ANN, dialect=PostgresDialect("ann", {DIALECT: dialect}))
        return [cell async for batch in found.batches for cell in batch[0].to_pylist()]

    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define("SELECT _ts, n FROM v", "w")
        await read(one, "w")  # This caches the plan.
        await one.node.access.add_acls([ADMIN, *(acl("User:ann", Operation.READ, name) for name in "vw")])
        for rest in ("", "WHERE n + 1 > 0"):
            with pytest.raises(ForbiddenError) as raised:
                await read(one, "w", rest, ANN)
            assert "'t'" not in str(raised.value)
        assert await run("SELECT viewname FROM pg_views") == []
        await one.node.access.add_acls([acl("User:ann", Operation.READ, "t")])
        assert await run("SELECT viewname FROM pg_views") == ["v.__current", "w.__current"]
        for dialect in ("postgresql", "duckdb"):
            assert await run('SELECT sum(n + 0) FROM public."w.__current"', dialect) == [15]


async def test_a_real_topic_wins_and_other_uses_are_rejected(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        assert len(await read(one)) == 4
        assert await one.query("DESCRIBE v.__current") == await one.query("DESCRIBE v")
        for rejected in (read(one, "t"), one.define(f"SELECT _ts, n FROM {CURRENT}", "w")):
            with pytest.raises(InvalidQueryError, match="__current"):
                await rejected
        await one.create_source("v.__current")
        assert await read(one) == []


@pytest.mark.system
@pytest.mark.real_time
async def test_every_node_of_a_cluster_has_the_same_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(view_service, "NewTopic", partial(NewTopic, replication_factor=1))
    async with spread_cluster(tmp_path, 2) as nodes, AsyncExitStack() as stack:
        await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        served = [await stack.enter_async_context(serve_views(nodes.node(at), tmp_path / f"node{at}")) for at in (1, 2)]
        await served[0].define(SUMS.replace("FROM t", "FROM s"))
        await nodes.write("s", 30, 0, 5_000)
        await nodes.tick("s", 3_000)
        await nodes.wait_for_leader("v")
        await next(one for one in served if one.node.materialized.list_led()).catch_up()
        await nodes.write("s", 5, 1_000, 1_900)
        sums = add_up([(one["_ts"] - START_MS, one["n"] or 0) for one in nodes.rows["s"]], 1_000)
        for one in served:
            for rest in ("", "ORDER BY _ts DESC LIMIT 9", "WHERE octet_length(_value) > 0", "WHERE _key IS NULL"):
                assert await read(one, rest=rest) == sums
            assert await one.query(f"SELECT count(*) FROM {CURRENT}") == [(len(sums),)]


async def test_computed_rows_use_the_current_lookups(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await one.write((0, 10), topic="z")
        await fill(one, 'SELECT t._ts, t.n * z.n AS n FROM t JOIN "z.__latest" z ON z.s = t.s')
        await one.write((1, 100), topic="z")
        await one.write((200, 3))
        assert await read(one) == [(100, 10), (200, 300), (1_100, 20), (2_100, 40), (3_100, 800)]
        await one.node.access.add_acls([ADMIN, *(acl("User:ann", Operation.READ, name) for name in "vt")])
        with pytest.raises(ForbiddenError):
            await read(one, requester=ANN)


async def test_the_remedies_for_missed_events_work(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((200, 16))
        await one.catch_up()
        [warning] = await one.node.streams.get("v").warnings(None)
        assert CURRENT in warning.message
        assert await one.query(f"SELECT sum(n) FROM {CURRENT}") == [(31,)]
        await one.execute(f"CREATE OR REPLACE MATERIALIZED VIEW v WITH ('delay.ms' = '1000') AS {SUMS}")
        for closed_ms in (4_000, 5_000):
            await one.write((3_200, 1))
            await one.close_before(closed_ms)
            await one.catch_up()
        assert await one.rows() == [(0, 1), (1_000, 2), (2_000, 4), (3_000, 10)]
        await one.execute("DROP MATERIALIZED VIEW v")
        await one.define(SUMS)
        await one.catch_up()
        assert ((await one.rows())[0], await one.list_problems()) == ((0, 17), [])


async def test_local_days_and_added_columns_are_computed(tmp_path):
    days, hour_ms = "SELECT time_bucket(INTERVAL 1 day, _ts, 'Europe/Berlin') AS day, {} FROM t GROUP BY 1", 3_600_000
    async with view_node(tmp_path) as one:
        await one.define(days.format("sum(n) AS n"))
        await one.write((-30 * hour_ms, 1), (-2 * hour_ms, 2), (-hour_ms, 4))
        await one.close_before(0)
        await one.catch_up()
        await one.define(days.format("count(*) AS c, sum(n) / 2 AS n"))
        await one.write((-25 * hour_ms, 3), (hour_ms, 1))
        assert await one.query(f"SELECT n, c FROM {CURRENT} ORDER BY day") == [(1, None), (2, None), (2.5, 2)]


async def test_an_erased_key_is_in_neither_part(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one, "SELECT _ts, _key, n FROM t")
        await one.write((200, 16), (300, {"s": "b", "n": 32}))
        assert len(await read(one)) == 6
        await one.node.erasures.erase("t", b"a")
        assert await read(one) == [(300, 32)]


async def test_flight_sql_lists_it_except_for_a_pattern(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.define(
            "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY _ts MEASURES LAST(_ts) AS _ts, b.n AS n AFTER MATCH SKIP TO NEXT"
            " ROW PATTERN (a b) WITHIN INTERVAL 1 minute DEFINE b AS b.n < a.n)",
            "p",
        )
        command = CommandGetTables(table_name_filter_pattern="%current", include_schema=True)
        found = await FlightSql(one.node, one.sql, "").execute(command, ANN, ClientProfile())
        assert [batch["table_name"].to_pylist() async for batch in found.batches] == [["v.__current"]]
        with pytest.raises(InvalidQueryError, match="MATCH_RECOGNIZE"):
            await read(one, "p")


@pytest.mark.parametrize("is_sealed", sampled([True, False], quick_count=1))
async def test_a_deletion_leaves_the_other_windows_current(tmp_path, is_sealed):
    async with view_node(tmp_path) as one:
        await fill(one)
        if is_sealed:
            await seal(one)
        await one.node.partitions.get(one.node.topics.get("t"), 0).raise_log_start(1)
        await one.write((200, 16), (1_200, 32))
        for _ in range(2):
            assert await read(one) == [(0, 1), (1_000, 34), (2_000, 4), (3_000, 8)]
            assert "missed" in dict(await one.list_problems(f"FROM {CURRENT}"))
            assert await one.list_problems(f"FROM {CURRENT} WHERE began >= '2023-11-14 00:00:01Z'") == []
            await one.catch_up()


async def change_position(one, **changes):
    writer = one.node.materialized.open_step(one.node.topics.get("v").topic_id.bytes, one.make_context().definition)
    await writer.commit((), replace(writer.position, **changes))


@pytest.mark.parametrize("query", [SUMS, ROWS])
async def test_open_windows_above_a_restored_view_are_marked(tmp_path, query):
    async with view_node(tmp_path) as one:
        await fill(one, query)
        await one.define("SELECT date_trunc('second', _ts) AS second, sum(n) AS n FROM v GROUP BY 1", "w")
        await one.catch_up("w")
        await change_position(one, is_restored=True)
        await one.write((5_100, 16))
        for _ in range(2):
            assert await read(one, "w") == [(0, 1), (1_000, 2), (2_000, 4), (3_000, 8), (5_000, 16)]
            for bound, problems in (("> '2023-11-14 00:00:04Z'", ["skipped"]), ("< '2023-11-14 00:00:03Z'", [])):
                assert [*dict(await one.list_problems(f'FROM "w.__current" WHERE _ts {bound}'))] == problems
            await one.catch_up()
            await one.catch_up("w")


async def test_a_blocked_view_shows_the_stored_part_of_a_millisecond(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one, ROWS)
        await change_position(one, complete_before_ms=START_MS + 2_100, partial_offsets=(3, 0))
        await one.node.topic_admin.delete_topic("t")
        assert await read(one) == await one.rows()


async def test_the_remedies_for_inherited_misses_and_for_mistyped_and_infinite_values_work(tmp_path):
    inverses = "SELECT _ts, n, 1 / (n - 2) AS inverse FROM v"
    guarded = inverses.replace("(n - 2)", "nullif(n - 2, 0)")
    async with view_node(tmp_path) as one:
        await one.write(*[(300, {"n": "unread"})] * 10)
        await fill(one)
        await one.define(inverses, "w")
        await one.write((200, 16))
        for name in "vw":
            await one.catch_up(name)
        assert {*dict(await one.list_problems("FROM w"))} == {"missed", "mistyped", "non_finite"}
        assert (await read(one, "w"))[0] == (0, 17)
        assert "mistyped" in dict(await one.list_problems(SUMS))
        await one.delete(300, 301)
        await one.write((300, 32))
        await one.execute("DROP MATERIALIZED VIEW v CASCADE")
        for name, query in (("v", SUMS), ("w", guarded)):
            await one.define(query, name)
            await one.catch_up(name)
        assert await one.rows("n, inverse", "w") == [(0, 49, 1 / 47), (1_000, 2, None), (2_000, 4, 0.5)]
        assert await one.list_problems("FROM w") == []
