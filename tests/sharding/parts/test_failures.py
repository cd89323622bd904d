"""Queries while replicas die, lag or have damaged files."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from threading import Event
from types import SimpleNamespace

import anyio.to_thread
import pytest

from raft.core.codec import HEARTBEAT_KINDS
from raft.transport.rpc import HEADER, RAFT
from sharding.api.consistency import Consistency, ConsistencyLevel, Finality
from sharding.errors import NotLeaderError, NotReplicatedHereError, SchemaUnavailableError
from sharding.parts import cluster_stream, row_merge
from sharding.parts.placement import Placement
from sharding.parts.read_point import WHOLE_TOPIC
from sharding.streams import missing_schemas, schema_lookup
from sharding.streams.as_of import cover_sealed
from store.errors import DamagedRunError
from store.limits.nonblocking import before_long_work
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.queries import AggregateQuery, Complete, EventsQuery, Function, Measure, Order
from store.model.schema import Schema
from store.model.ticks import Tick
from store.query.arrow_results import aggregate_table
from store.runs.manifest import TickValue
from tests.sharding.streams.test_schema_lookup import TRADE, FakeRegistry, lookup
from tests.support import partitions
from tests.support.event_tables import events_table
from tests.support.query_cluster import SCHEMA, QueryCluster, collect, query_cluster, read_in_parts
from tests.support.registry_fixtures import avro
from tests.support.time_nodes import DEADLINE_S

pytestmark = pytest.mark.virtual_time


EVERYTHING = EventsQuery(columns=["_ts", "_partition", "_offset", "_value", "n"])
QUERIES = [
    EVERYTHING,
    replace(EVERYTHING, order=Order.TIME_DESCENDING, limit_count=150),
    replace(EVERYTHING, order=Order.ARRIVAL),
    replace(EVERYTHING, order=Order.TIME_DESCENDING, newest_by=["n"]),
]
SUM = AggregateQuery(measures=[Measure(Function.SUM, "n")])


def get_sum(table):
    return table.column(0)[0].as_py()


def drop_raft_messages(nodes, node_id, shard_id):
    def drop(_sender, to, frame):
        # The heartbeats of all groups are sent together, as group 0.
        frame_class, group, kind = HEADER.unpack_from(frame)
        return (to, frame_class, group) == (node_id, RAFT, shard_id) and kind not in HEARTBEAT_KINDS

    nodes.network.drop = drop


async def test_a_result_continues_on_a_replica_that_has_sealed_further_when_its_node_dies(tmp_path, monkeypatch):
    for module in (row_merge, cluster_stream):
        monkeypatch.setattr(module, "FIRST_PAGE_BYTES", 500)
    async with query_cluster(tmp_path) as nodes:
        topic = await nodes.create_on("s", [[1, 2, 3]] * 2, schema=SCHEMA)
        await nodes.write("s", 50, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.write("s", 50, 1_500, 3_000)
        expected = [nodes.expect("s", query) for query in QUERIES]
        total = sum(one["n"] for one in nodes.rows["s"])
        stream, results, plans = nodes.stream(4, "s"), [], []
        for _ in range(2):
            results += [await stream.events(query) for query in QUERIES]
            plans.append((await stream.take_snapshot(ALL_TIME)).scan_plan)
            read_in_parts(monkeypatch)
        monkeypatch.undo()

        await nodes.write("s", 20, 1_000, 3_500)
        await nodes.seal(topic)
        await nodes.until(lambda: all(len(nodes.history(one, "s").splits) == 2 for one in (1, 2, 3)))
        servers = {one: nodes.node(one).part_service._server for one in (1, 2, 3)}
        await nodes.crash(max(servers, key=lambda one: len(servers[one]._scans._entries)))
        for server in servers.values():
            server.close()
        assert [await collect(result) for result in results] == expected * 2
        for plan in plans:
            assert get_sum(await anyio.to_thread.run_sync(aggregate_table, plan, SUM)) == total
        assert await nodes.events(4, "s", EVERYTHING) == nodes.expect("s", EVERYTHING)


async def test_a_damaged_local_run_is_read_from_another_replica(tmp_path, monkeypatch):
    monkeypatch.setattr("sharding.runtime.replica_calls.AVOID_S", 3_600)
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1, 2]], schema=SCHEMA)
        for first_ms in (1_000, 2_000):
            await nodes.write("s", 300, first_ms, first_ms + 1_000)
            await nodes.seal(topic)
        await nodes.until(lambda: all(len(nodes.history(one, "s").splits) == 2 for one in (1, 2)))
        monkeypatch.setattr(nodes[2].services.copies, "request_check_all", lambda _: None)
        path = nodes.history(2, "s").splits[1].opened.main.path
        path.write_bytes(bytes(path.stat().st_size))
        stream, calls = nodes.stream(2, "s"), nodes.node(2).part_service._calls

        for query in QUERIES:
            calls._avoided.clear()
            assert await nodes.events(2, "s", query) == nodes.expect("s", query)
            assert calls.is_avoided(2, topic.topic_id.bytes)
        calls._avoided.clear()
        by_word = await stream.aggregate(replace(SUM, by=["word"]))
        assert sum(by_word.table.column(1).to_pylist()) == sum(one["n"] for one in nodes.rows["s"])
        assert (by_word.meta.served_by, by_word.meta.plan["remote_calls"]) == (2, 1)

        calls._avoided.clear()
        snapshot = await stream.take_snapshot(ALL_TIME)
        with pytest.raises(DamagedRunError) as raised:
            events_table(snapshot.scan_plan, EVERYTHING)
        assert isinstance(snapshot.report_damage(raised.value), NotReplicatedHereError)
        plan = (await stream.take_snapshot(ALL_TIME)).scan_plan
        table = await anyio.to_thread.run_sync(events_table, plan, EVERYTHING)
        assert table.to_pylist() == nodes.expect("s", EVERYTHING)


@pytest.mark.evidence
async def test_a_coordinator_with_old_manifests_does_not_count_erased_events(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1, 2, 3]], schema=SCHEMA)
        await nodes.write("s", 50, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.until(lambda: all(nodes.history(one, "s").splits for one in (1, 2, 3)))
        leader = await nodes.wait_for_leader(topic)
        catalog = leader.node._follower.catalog_shard.group
        stale = min({1, 2, 3} - {leader.node_id, catalog.leader_id})
        drop_raft_messages(nodes, stale, 0)

        await nodes.erase("s", b"k3")
        (manifest,) = nodes.history(leader.node_id, "s").published
        await nodes.until(lambda: leader.services.sealer.is_running)
        await leader.services.run_merges.erase(manifest.topic_id, {(0, run.name) for run in manifest.runs})
        await nodes.erase("s", b"k3", is_over=True)
        await nodes.until_equal(leader.node.catalog.find_topic("s").shards[0])
        assert nodes.history(stale, "s").published == [manifest] != nodes.history(leader.node_id, "s").published

        access = nodes.node(stale).shard_access
        barrier = access.catalog_barrier

        async def reconnect():
            nodes.network.drop = lambda *_: False
            await barrier()

        monkeypatch.setattr(access, "catalog_barrier", reconnect)
        monkeypatch.setattr(Placement, "is_local", lambda *_: False)
        read_in_parts(monkeypatch)
        result = await nodes._retry(lambda: nodes.stream(stale, "s").aggregate(SUM))
        assert get_sum(result.table) == sum(one["n"] for one in nodes.rows["s"] if one["_key"] != b"k3")


@pytest.mark.evidence
async def test_a_survivor_whose_log_lacks_the_last_tick_serves_sealed_history(tmp_path, monkeypatch):
    async with query_cluster(tmp_path) as nodes:
        topic = await nodes.create_on("s", [[1, 2, 3]], schema=SCHEMA)
        await nodes.write("s", 50, 1_000, 2_000)
        await nodes.until(lambda: len(nodes.replicas(nodes.node(1).catalog.find_topic("s").shards[0])) == 3)
        await nodes.until_settled()
        survivor = max({1, 2, 3} - {(await nodes.wait_for_leader(topic)).node_id})
        drop_raft_messages(nodes, survivor, nodes.node(1).catalog.find_topic("s").shards[0])
        await nodes.write("s", 50, 1_000, 2_000)
        split = await nodes.seal(topic)
        await nodes.until(lambda: nodes.history(survivor, "s").splits and nodes.history(4, "s").published)
        assert nodes.stream(survivor, "s").watermark().tick < nodes.history(survivor, "s").sealed.number
        for node_id in {1, 2, 3} - {survivor}:
            await nodes.crash(node_id)

        query = replace(EVERYTHING, span=TimeRange(end_ms=split.last_ms + 1))
        as_of, eventual = None, Consistency(level=ConsistencyLevel.EVENTUAL)
        for _ in range(2):
            result = await nodes.stream(4, "s").events(query, consistency=eventual)
            assert await collect(result) == nodes.expect("s", query)
            as_of = as_of or result.meta.as_of
            assert await nodes.events(4, "s", query, after=result.meta.as_of, consistency=eventual) == []
            session = Consistency(level=ConsistencyLevel.SESSION, tokens=[as_of])
            result = await nodes.stream(4, "s").events(query, consistency=session)
            assert await collect(result) == nodes.expect("s", query)
            assert result.meta.freshness.level is ConsistencyLevel.SEALED
            read_in_parts(monkeypatch)


async def test_a_token_from_runs_that_are_ahead_of_the_log_repeats_and_skips_no_event(tmp_path, monkeypatch):
    eventual = Consistency(level=ConsistencyLevel.EVENTUAL)
    async with query_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1, 2, 3]], schema=SCHEMA)
        await nodes.write("s", 5, 1_000, 2_000)
        await nodes.until_settled()
        leader = await nodes.wait_for_leader(topic)
        stale = max({1, 2, 3} - {leader.node_id})
        drop_raft_messages(nodes, stale, nodes.node(1).catalog.find_topic("s").shards[0])
        await nodes.write("s", 20, 1_000, 2_000)
        # An event in the future is carried over, and the events behind it are sealed.
        await nodes.write("s", 1, future_ms := leader.now_ms() + 3_000_000, future_ms + 1)
        await nodes.write("s", 20, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.until(lambda: nodes.history(stale, "s").splits)
        *sealed, carried = nodes.expect("s", EVERYTHING)

        for _ in range(2):
            with monkeypatch.context() as patch:
                patch.setattr("sharding.parts.server.wait_for_barriers", lambda _: pytest.fail("a barrier was awaited"))
                first = await nodes.stream(stale, "s").events(EVERYTHING, consistency=eventual)
                assert await collect(first) == sealed
                second = await nodes.stream(stale, "s").events(EVERYTHING, consistency=eventual, after=first.meta.as_of)
                assert await collect(second) == []
            assert await nodes.events(leader.node_id, "s", EVERYTHING, after=second.meta.as_of) == [carried]
            read_in_parts(monkeypatch)
            monkeypatch.setattr(Placement, "is_local", lambda *_: False)


@pytest.mark.evidence
async def test_nodes_that_query_each_other_finish_and_send_a_small_share_of_what_they_scan(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 2) as nodes:
        for node_id in (1, 2):
            topic = await nodes.create_on(f"s{node_id}", [[node_id]] * 2, schema=SCHEMA)
            for round_number in range(4):
                await nodes.write(topic.name, 5_000, 1_000 * round_number, 1_000 * round_number + 1_000)
                if round_number == 1:
                    await nodes.seal(topic)
        query = AggregateQuery(measures=[Measure(Function.MEAN, "x")], by=["word"])

        async def read(node_id):
            stream = nodes.stream(node_id, f"s{3 - node_id}")
            plan = (await stream.take_snapshot(ALL_TIME)).scan_plan
            table = await anyio.to_thread.run_sync(events_table, plan, EventsQuery(columns=["n"]))
            counts = (await stream.aggregate(query)).meta.plan
            # A scan reads the time, the mean's column and the codes of the groups.
            assert 100 * counts["remote_bytes"] < counts["events"] * (8 + 8 + 4)
            return len(table)

        for _ in range(2):
            assert await asyncio.gather(*(read(1 + one % 2) for one in range(24))) == [40_000] * 24
            read_in_parts(monkeypatch)


@pytest.mark.parametrize(("span", "expected"), [(TimeRange(end_ms=101), [9, 12, 2]), (ALL_TIME, [5, 12, 2])])
def test_a_token_covers_runs_that_are_ahead_of_the_log_but_no_event_that_they_lack(span, expected):
    last = SimpleNamespace(
        last_tick=TickValue.of(Tick(7, 100, [9, 8])), parts=[SimpleNamespace(carried_first=one) for one in (5, 8)]
    )
    assert cover_sealed([3, 12, 2], last, span) == expected


@pytest.mark.real_time
async def test_a_cancelled_query_stops_on_the_node_that_serves_it(tmp_path, monkeypatch):
    has_started, has_stopped, is_test_over = Event(), Event(), Event()

    def scan_endlessly(*_):
        before_long_work()
        has_started.set()
        try:
            while not is_test_over.wait(0.005):
                before_long_work()
        finally:
            has_stopped.set()

    monkeypatch.setattr("sharding.parts.server.execute", scan_endlessly)
    async with query_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("p", [[1]])
        query = asyncio.ensure_future(nodes.stream(2, "p").aggregate(AggregateQuery()))
        try:
            await nodes.until(has_started.is_set, what="the query runs")
            query.cancel()
            await nodes.until(has_stopped.is_set, what="the query has stopped")
        finally:
            is_test_over.set()
        assert query.cancelled()


async def test_a_replica_without_an_index_rejects_a_part_whose_records_have_left_its_log(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA)
        await nodes.write("s", 20, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.write("s", 20, 2_000, 3_000)
        await nodes.until(lambda: nodes.history(1, "s").splits)
        point = (await nodes.stream(2, "s").take_snapshot(ALL_TIME)).scan_plan.remote._read.opened.point
        local, parts = nodes.stream(1, "s")._local, nodes.node(1).part_service._server._parts
        chain = parts.streams.topics.shard_and_chain(local.topic, 0)[1]

        async def read(*, log_start, retained_from, has_runs):
            with monkeypatch.context() as patch:
                patch.setattr(local, "live_index", None)
                patch.setattr(local.history, "splits", local.history.splits if has_runs else ())
                patch.setattr(chain.newest, "log_start", log_start)
                patch.setattr(chain.newest, "retained_from", retained_from)
                found = await parts.take(local, point, WHOLE_TOPIC)
                return events_table(found.view.reading, EVERYTHING).to_pylist()

        assert await read(log_start=0, retained_from=0, has_runs=False) == nodes.expect("s", EVERYTHING)
        assert await read(log_start=20, retained_from=20, has_runs=True) == nodes.expect("s", EVERYTHING)
        # A new replica has not copied the runs yet.
        with pytest.raises(NotReplicatedHereError, match="partition 0"):
            await read(log_start=20, retained_from=20, has_runs=False)
        # Retention has passed unsealed events, which the index of another replica still has.
        with pytest.raises(NotReplicatedHereError, match="partition 0"):
            await read(log_start=30, retained_from=20, has_runs=True)


@pytest.mark.evidence
async def test_a_final_result_needs_the_writer_schemas_on_the_nodes_that_serve_it(tmp_path, monkeypatch):
    registry, make_options = FakeRegistry(), QueryCluster._node_options
    registry.is_down = True
    for name in ("WAIT_S", "RETRY_S", "NOTIFY_DELAY_S"):
        monkeypatch.setattr(schema_lookup, name, 0.01)
    monkeypatch.setattr(missing_schemas, "WAIT_S", 0.1)
    monkeypatch.setattr(
        QueryCluster,
        "_node_options",
        lambda self, one: {**make_options(self, one), "schemas": lookup(tmp_path / f"schemas{one}", registry)},
    )
    now = AggregateQuery(measures=[Measure(Function.SUM, "quantity")])
    final = replace(now, complete=Complete.WATERMARK)
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=Schema.of({"quantity": "long"}, ["quantity"]))
        leader = await nodes.wait_for_leader(topic)
        stream = nodes.stream(2, "s")
        for time_ms in (1_000, 2_000):
            record = Record(0, time_ms, None, avro(TRADE, {"quantity": 3}, 7))
            await partitions.append(leader.partition("s", 0), [record], now_ms=leader.now_ms())
            await (nodes.seal(topic) if time_ms == 1_000 else nodes.stream(1, "s").tick(time_ms))
        await nodes.until(lambda: nodes.history(1, "s").splits and nodes.history(2, "s").published)

        async def check(read):
            await read()
            with monkeypatch.context() as patch:
                read_in_parts(patch)
                patch.setattr(Placement, "list_holders", lambda *_: [1])
                await read()

        async def check_missing():
            for span in (TimeRange(end_ms=1_500), TimeRange(first_ms=1_500)):
                result = await stream.aggregate(replace(now, span=span))
                assert (get_sum(result.table), [*result.meta.freshness.missing_schemas]) == (None, [7])
                with pytest.raises(SchemaUnavailableError, match="schema 7"):
                    await stream.aggregate(replace(final, span=span))
                with pytest.raises(SchemaUnavailableError, match="schema 7"):
                    await stream.events(EventsQuery(span=span, complete=Complete.WATERMARK))
                with pytest.raises(SchemaUnavailableError, match="schema 7"):
                    await stream.take_snapshot(span, finality=Finality.ALWAYS)

        async def check_first_final_result():
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    with suppress(SchemaUnavailableError):
                        assert get_sum((await stream.aggregate(final)).table) == 6
                        return

        await check(check_missing)
        registry.is_down = False
        await check(check_first_final_result)


async def test_nodes_whose_state_may_be_outdated_do_not_serve_other_nodes(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA)
        await nodes.write("s", 5, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.until(lambda: nodes.history(2, "s").published)
        stream, eventual = nodes.stream(2, "s"), Consistency(level=ConsistencyLevel.EVENTUAL)
        total = sum(one["n"] for one in nodes.rows["s"])

        with monkeypatch.context() as patch:
            # Node 1 stands for a former replica that still has the runs.
            read_in_parts(patch)
            patch.setattr(Placement, "list_holders", lambda *_: [])
            assert get_sum((await stream.aggregate(SUM)).table) == total
            assert (await stream.aggregate(SUM, consistency=eventual)).meta.freshness.incomplete_splits == (0,)

        nodes[1].services.replica_calls._rpc._is_read_only = True
        with pytest.raises(NotLeaderError, match="read-only"):
            await stream.aggregate(SUM)
