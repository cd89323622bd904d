"""The admission of queries on a real node, through each listener: memory, turns, erasures and deep statements."""

import asyncio
import logging
from contextlib import AsyncExitStack

import pytest

import timesplit
from gateway.postgres.settings import PostgresSettings
from query.sql.stages import direct_execution, snapshots
from raft.observers import Observers
from sharding.access.interfaces import WILDCARD, Operation
from sharding.api import admission
from sharding.api.topics import NewTopic
from sharding.maintenance.memory_budget import MemoryBudget, MemorySettings
from sharding.maintenance.memory_rules import MemoryState
from sharding.services.stream_access import open_stream
from store.errors import InvalidQueryError, QueryTooLargeError
from store.limits.lru_cache import BytesCache
from store.model.queries import AggregateQuery
from store.model.schema import Schema
from store.query import latest_records
from tests.gateway.postgres.test_session import ENDLESS, fetch, read_error, wait_for_queries
from tests.gateway.test_any_node import serve_http
from tests.query.sql.sources.test_latest_tables import produce, read
from tests.query.sql.test_service import START_MS, run_query, run_sql_service
from tests.sharding.access.samples import acl
from tests.sharding.erasure.test_erasures import wait_for_erasure
from tests.support.fake_clock import FakeClock
from tests.support.flight_listener import flight_listener
from tests.support.polling import until_true
from tests.support.postgres_listener import postgres_listener
from tests.support.time_node import time_node
from tests.support.time_nodes import time_nodes
from tests.support.view_node import view_node

MIB = 1 << 20
EXPORTS = ["SELECT _key, n FROM t ORDER BY _ts", "SELECT _key, n + i FROM t, range(1000) r(i)"]


async def fill(node, count=70):
    topic = await node.create(partitions=1)
    await node.append(topic, 0, range(node.clock.now_ms() - count, node.clock.now_ms()))
    return topic


def limit_memory(node, bytes_max, measure):
    settings, logger = MemorySettings(bytes_max=bytes_max, measure=measure), logging.getLogger("test")
    queries = node.node.streams.admission
    queries.bytes_max, queries._measure, queries.on_shortage = bytes_max, measure, Observers()
    budget = MemoryBudget(settings, node.node.shards, node.services, [BytesCache(1)], logger=logger)
    budget.check()
    return budget


async def test_the_memory_of_a_query_restricts_no_writer_and_is_taken_back(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await fill(node, 2_000)
        await node.node.streams.get("t").aggregate(AggregateQuery())  # This indexes the events.
        sizes = [30_000]
        budget = limit_memory(node, 100_000, lambda: sum(sizes))
        with node.node.streams.admission.open("reader") as ticket:
            await ticket.run_in_thread(lambda: sizes.append(55_000))
            budget.check()
            assert (budget.state, budget.relief.rejected, ticket.error) == (MemoryState.ROOMY, (), None)
            assert budget.measure_components()["queries"] == pytest.approx(55_000, abs=5_000)
            sizes.append(10_000)
            budget.check()
            assert (budget.relief.rejected, type(ticket.error)) == ((), QueryTooLargeError)
        sizes[:] = [30_000]
        budget.check()
        sizes[:] = [95_000]
        budget.check()
        assert budget.relief.rejected


async def test_without_room_sql_spills_its_groups_to_duckdb_and_http_is_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(admission, "RECLAIM_S", 0.01)
    text = "SELECT _key, count(*) FROM t GROUP BY _key"
    async with time_node(tmp_path, FakeClock()) as node, serve_http(node.node, tmp_path / "topics") as (_, client):
        await node.create(partitions=1)
        await produce(node, "t", 0, [(0, b"%d" % n, n) for n in range(20_000)])
        for used_mib, is_roomy in ((1, True), (28, False)):
            limit_memory(node, 32 * MIB, lambda used_mib=used_mib: used_mib * MIB)
            found = (await client.get("/api/v1/sql", params={"q": f"SELECT count(*) AS c FROM ({text})"})).json()
            assert (found["rows"], bool(found["meta"]["plan"]["from_index"])) == ([{"c": 20_000}], is_roomy)
            response = await client.get("/api/v1/topics/t/aggregate", params={"by": "_key"})
            assert response.status_code == (200 if is_roomy else 413)


async def test_latest_applies_only_filters_on_the_key_before_the_choice(tmp_path, monkeypatch):
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        await node.create("t")
        await produce(node, "t", 0, [(ms, b"%d" % key, 10 * ms + key) for ms in range(2) for key in range(9)])
        await produce(node, "t", 0, [(2, b"3", None)])
        both = "SELECT n FROM t.__latest WHERE _key = '1' UNION ALL SELECT count(*) FROM t.__latest"
        assert sorted(await read(sql, both)) == [(8,), (11,)]
        assert await read(sql, "SELECT n FROM t.__latest WHERE _key = '1' OR n = 2") == [(11,)]
        monkeypatch.setattr(latest_records, "RESULT_KEYS_MAX", 2)
        assert await read(sql, "SELECT n FROM t.__latest WHERE _key IN ('1', '2', '3') ORDER BY n") == [(11,), (12,)]
        assert await read(sql, "SELECT n FROM t.__latest WHERE _key = '1' AND n = 1") == []
        assert (await run_query(sql, "SELECT n + 1 AS n FROM t.__latest WHERE _key = ?", [b"4"]))["n"].to_pylist() == [
            15
        ]


async def test_keys_in_parameters_are_pushed_down_with_the_result_of_duckdb(tmp_path):
    keys = [b"a", b"it's", "東京".encode(), b"\xff\x00", b""]
    async with time_node(tmp_path, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, tmp_path) as sql:
        topic = await node.create("t")
        await produce(node, "t", 0, [(0, key, n) for n, key in enumerate([*keys, None])])
        await node.seal(topic)
        await produce(node, "t", 0, [(1, key, n) for n, key in enumerate(keys)])
        for key in [*keys, "a", "it's"]:
            for test in ("_key = $1", "_key != $1", "_key IN ($1, 'a')"):
                pushed = await run_query(sql, f"SELECT count(*) AS c FROM t WHERE {test}", [key])
                plain = await run_query(sql, f"SELECT count(*) FILTER ({test} AND n + 1 > 0) AS c FROM t", [key])
                assert (pushed["c"], pushed.schema.metadata[b"from_index"]) == (plain["c"], b"1"), (test, key)


async def test_slow_statements_and_idle_cursors_of_one_user_leave_room_for_another(tmp_path):
    async with postgres_listener(tmp_path, settings=PostgresSettings(queries_max=6)) as server:
        await server.set_password("bob", "secret")
        await server.secure_with_users(admin="secret")
        await server.access.add_acls([acl("User:bob", Operation.READ, WILDCARD)])
        idle, *busy = [await server.connect(user="bob", password="secret") for _ in range(5)]
        for name in "ab":
            await idle.execute(f"DECLARE {name} CURSOR WITH HOLD FOR SELECT * FROM range(1000000)")
        slow = [asyncio.create_task(read_error(one.execute(ENDLESS))) for one in busy]
        await wait_for_queries(server, 6)
        await until_true(lambda: server.sql._context.turns.places.counts["User:bob"] == 4, deadline_s=60)
        assert (await read_error(idle.execute("SELECT 1"))).sqlstate == "53000"
        assert await server.rows("SELECT 1", user="admin", password="secret") == [(1,)]
        for one in busy:
            await one.cancel_safe()
        await asyncio.gather(*slow)
        for one in (idle, *busy):
            await one.close()


async def test_an_erasure_ends_the_cursors_of_its_topic_and_does_not_wait_for_them(tmp_path):
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:
        topic, erasures = await fill(server.node), server.node.node.erasures
        await server.node.create("u")
        await server.node.seal(topic)
        for number, text in enumerate([*EXPORTS, "SELECT i FROM range(99999) r(i) LEFT JOIN u ON i = n"]):
            await connection.execute(f"DECLARE c{number} CURSOR WITH HOLD FOR {text}")
            await fetch(connection, f"FETCH 1 FROM c{number}")
        await erasures.erase("t", b"k3")
        await connection.execute(f"DECLARE later CURSOR WITH HOLD FOR {EXPORTS[0]}")
        await wait_for_queries(server, 2)
        await wait_for_erasure(server.node, topic)
        for number in range(2):
            assert (await read_error(fetch(connection, f"FETCH 1 FROM c{number}"))).sqlstate == "57P03"
        assert len(await fetch(connection, "FETCH 5 FROM c2")) == 5
        assert len(await fetch(connection, "FETCH ALL FROM later")) == 60


async def test_an_erasure_ends_the_cursors_of_a_deleted_topic(tmp_path):
    async with postgres_listener(tmp_path) as server, await server.connect() as connection:
        await fill(server.node)
        source = await server.node.create("u")
        await server.node.append(source, 0, range(server.node.clock.now_ms() - 10, server.node.clock.now_ms()))
        await connection.execute(f"DECLARE c CURSOR WITH HOLD FOR {EXPORTS[0]}")
        await server.node.node.topic_admin.delete_topic("t")
        assert len(await fetch(connection, "FETCH 1 FROM c")) == 1
        await server.node.node.erasures.erase("u", b"k3")
        await wait_for_erasure(server.node, source)
        assert (await read_error(fetch(connection, "FETCH 1 FROM c"))).sqlstate == "57P03"


async def test_the_inspection_that_all_queries_wait_for_takes_no_turn_of_one_user(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node, AsyncExitStack() as turns:
        topic, snapshots = await fill(node), node.services.snapshots
        for _ in range(snapshots.turns.places.limit):
            await turns.enter_async_context(snapshots.turns.take("busy"))
        with snapshots.admission.open("busy"):
            async with asyncio.timeout(20):
                inspection = await node.services._monitor.inspect(node.services.topics.by_id[topic.topic_id.bytes])
        assert inspection.size_bytes


async def test_an_erasure_ends_a_flight_result_that_is_not_being_read(tmp_path):
    async with flight_listener(tmp_path) as server:
        await fill(server.node)
        loop, queries = asyncio.get_running_loop(), server.node.node.streams.admission

        async def erase():
            await server.node.node.erasures.erase("t", b"k3")
            await until_true(lambda: not queries.tickets, deadline_s=60)

        def export(cursor):
            cursor.execute("SELECT _key, n + i FROM t, range(100000000) r(i)")
            reader = cursor.fetch_record_batch()
            reader.read_next_batch()
            asyncio.run_coroutine_threadsafe(erase(), loop).result()
            reader.read_all()

        with pytest.raises(Exception, match="erased"):
            await server.with_cursor(export)


@pytest.mark.parametrize("path", ["topics/t/events", "sql?q=FROM%20t"])
async def test_an_erasure_ends_an_http_response_whose_client_is_slow(tmp_path, path):
    async with time_node(tmp_path, FakeClock()) as node, serve_http(node.node, tmp_path / "topics") as (client, _):
        await fill(node, 10_000)
        route, _, query = path.partition("?")
        bodies, is_sending = [], asyncio.Event()

        async def send(message):
            if message.get("body") and not is_sending.is_set():
                is_sending.set()
                await asyncio.Event().wait()
            bodies.append(message.get("body", b""))

        scope = {"type": "http", "method": "GET", "path": f"/api/v1/{route}", "query_string": query.encode()}
        scope |= {"headers": [(b"host", b"localhost")], "client": ("127.0.0.1", 1)}
        response = asyncio.create_task(client.app(scope, asyncio.Event().wait, send))
        await until_true(is_sending.is_set, deadline_s=60)
        await node.node.erasures.erase("t", b"k3")
        await until_true(response.done, deadline_s=60)
        assert response.exception() or not response.result()
        assert b"_offset" not in b"".join(bodies)
        assert (b"erased" in b"".join(bodies)) == (route == "sql")
        assert not node.node.streams.admission.tickets


def test_an_embedded_query_starts_again_after_an_erasure(tmp_path, monkeypatch):
    with timesplit.open(tmp_path) as db:
        db.create_topic("t", schema={"n": "long"})
        db.insert("t", [timesplit.Record(key=key, value={"n": 1}) for key in (b"a", b"b")])
        take, taken = snapshots.take_snapshots, []

        async def take_and_erase(node, *arguments, **options):
            taken.append(await take(node, *arguments, **options))
            if len(taken) == 1:
                await node.erasures.erase("t", b"a")
            return taken[-1]

        for stage in (direct_execution, snapshots):
            monkeypatch.setattr(stage, "take_snapshots", take_and_erase)
        assert db.sql("SELECT _key FROM t")["_key"].to_pylist() == [b"b"]


async def test_a_deep_statement_is_computed_or_rejected_as_invalid(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node, run_sql_service(node, tmp_path) as sql:
        await fill(node, 1)
        grouped = "+".join(["(" + "+".join(["1"] * 30) + ")"] * 30)
        assert await read(sql, f"SELECT {grouped} FROM t") == [(900,)]
        assert await read(sql, f"SELECT count(*) FROM {'(FROM ' * 900}t{')' * 900}") == [(1,)]
        with pytest.raises(InvalidQueryError, match=r"deeply|depth limit"):
            await read(sql, f"SELECT {'+'.join(['n'] * 995)} FROM t")
        for text in (f"SELECT {'+'.join(['n'] * 1500)} FROM t", f"FROM {'(FROM ' * 1500}t{')' * 1500}"):
            for run in (sql.query, sql.plan, lambda text, _, user: sql.analyze(text, user, None)):
                with pytest.raises(InvalidQueryError, match=r"deeply|depth limit"):
                    await run(text, (), None)


async def test_a_materialized_view_runs_while_users_hold_every_turn(tmp_path):
    async with view_node(tmp_path) as one, AsyncExitStack() as turns:
        await one.define("SELECT _ts, n * 2 AS n FROM t")
        with pytest.raises(InvalidQueryError, match=r"deeply|depth limit"):
            await one.define(f"SELECT _ts, {'+'.join(['n'] * 995)} AS n FROM t", "deep")
        await one.write((1, 21))
        await one.close_before(10)
        for user in range(2 * one.sql._context.turns.places.limit + 2):
            await turns.enter_async_context(one.sql._context.turns.take(str(user)))
        await one.catch_up()
        await turns.aclose()
        assert await one.rows() == [(1, 42)]


async def test_another_node_admits_its_part_of_a_query_under_the_same_user(tmp_path, monkeypatch):
    # A short part would run on the event loop, and need no turn.
    monkeypatch.setattr("sharding.parts.server.try_without_thread", lambda _: None)
    async with time_nodes(tmp_path, 2) as cluster, AsyncExitStack() as turns:
        await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", replicas=[[1]], schema=Schema.of({"n": "long"}))
        )
        await until_true(lambda: cluster.node(2).topics.find("t"))
        lane = cluster.node(1).time.snapshots.turns
        for _ in range(lane.places.limit):
            await turns.enter_async_context(lane.take("greedy"))

        async def count(user):
            with cluster.node(2).streams.admission.open(user):
                return (await (await open_stream(cluster.node(2), "t")).aggregate(AggregateQuery())).table["count"]

        waiting = asyncio.create_task(count("greedy"))
        await until_true(lambda: [*lane.waiting.values()] == ["greedy"], deadline_s=60)
        assert (await count("other")).to_pylist() == [0]
        assert not waiting.done()
        await turns.aclose()
        await waiting
