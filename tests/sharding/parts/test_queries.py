"""Queries on a node without the data give the results of brute force, and those of a replica."""

import asyncio
from collections import Counter
from dataclasses import replace
from zoneinfo import ZoneInfo

import anyio.to_thread
import msgspec
import pytest

from sharding.api.consistency import Consistency, ConsistencyLevel
from sharding.cluster.catalog_commands import SetReplicas
from sharding.errors import NotLeaderError, NotReplicatedHereError, SnapshotGoneError
from sharding.parts import cluster_stream, row_merge, topic_read
from sharding.runtime import replica_calls
from store.errors import InvalidQueryError
from store.limits.nonblocking import WouldWaitError, without_waiting
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.queries import AggregateQuery, AnyOf, Complete, Condition, EventsQuery, Fill, Function, Measure, Order
from store.query.arrow_results import aggregate_table
from store.query.planner import count_in
from tests.support.event_tables import events_table
from tests.support.node_cluster import wall_ms
from tests.support.query_cluster import SCHEMA, collect, query_cluster, read_in_parts
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


RECORD = ["_ts", "_partition", "_offset", "_key", "_value"]
MIDDLE = TimeRange(first_ms=1_500, end_ms=3_300)
EVERYTHING = EventsQuery(columns=RECORD)
EVENTUAL = Consistency(level=ConsistencyLevel.EVENTUAL)
# Each query, and its conditions as a function.
RECORD_QUERIES = [
    (EVERYTHING, lambda _: True),
    (EventsQuery(columns=["_value"], order=Order.TIME_DESCENDING, span=MIDDLE), lambda _: True),
    (EventsQuery(columns=["_offset", "_key"], order=Order.ARRIVAL, limit_count=150), lambda _: True),
    (
        EventsQuery(columns=["_ts"], conditions=[Condition("_key", "in", ("k1", "\udcff"))]),
        lambda r: r["_key"] == b"k1",
    ),
    (EventsQuery(columns=["_value"], order=Order.TIME_DESCENDING, newest_by=["_key", "_partition"]), lambda _: True),
    (EventsQuery(columns=["_key"], order=Order.TIME_DESCENDING, newest_by=["_key"], limit_count=4), lambda _: True),
    (EventsQuery(columns=RECORD, span=TimeRange(end_ms=5)), lambda _: True),
]
EITHER = AnyOf([[Condition("word", "=", "é")], [Condition("n", "<", 9), Condition("x", "!=", None)]])
REPLICA_QUERIES = [
    EventsQuery(),
    EventsQuery(columns=["_late", "n", "_unsettled"], conditions=[EITHER]),
    EventsQuery(columns=["flag"], conditions=[Condition("_late", "=", True)]),
    EventsQuery(complete=Complete.WATERMARK, order=Order.TIME_DESCENDING, limit_count=70),
    EventsQuery(order=Order.TIME_DESCENDING, newest_by=["word", "flag"]),
]
MEASURES = [
    Measure(Function.COUNT),
    Measure(Function.SUM, "n"),
    Measure(Function.OHLC, "x"),
    Measure(Function.LAST, "word"),
    Measure(Function.QUANTILE, "n", "median", 0.5),
    Measure(Function.DISTINCT, "_key"),
]
AGGREGATES = [
    AggregateQuery(),
    AggregateQuery(measures=MEASURES, by=["word"], every_ms=700, fill=Fill.NULL),
    AggregateQuery(measures=MEASURES, span=MIDDLE, conditions=[EITHER], complete=Complete.WATERMARK),
    AggregateQuery(every_months=1, zone=ZoneInfo("Asia/Tokyo"), by=["_key"]),
    AggregateQuery(measures=MEASURES, span=TimeRange(end_ms=5)),
]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(row_merge, "FIRST_PAGE_BYTES", 1_000)
    monkeypatch.setattr(cluster_stream, "FIRST_PAGE_BYTES", 1_000)
    monkeypatch.setattr(replica_calls, "CHUNK_BYTES", 5_000)
    monkeypatch.setattr(topic_read, "PAGE_BYTES_MAX", 1_500)


async def check_records(nodes, node_id, name):
    stream = nodes.stream(node_id, name)
    for query, matches in RECORD_QUERIES:
        assert await nodes.events(node_id, name, query) == nodes.expect(name, query, matches), query
    for order in Order:
        query, rows, cursor = replace(EVERYTHING, order=order, span=MIDDLE), [], None
        while not rows or cursor is not None:
            result = await stream.events(replace(query, limit_count=70, cursor=cursor))
            rows += await collect(result)
            cursor = result.cursor()
        assert rows == nodes.expect(name, query)
    inside = [one for one in nodes.rows[name] if MIDDLE.covers(one["_ts"])]
    result = await stream.aggregate(AggregateQuery(span=MIDDLE, by=["_key"]))
    assert {one["_key"]: one["count"] for one in result.table.to_pylist()} == Counter(one["_key"] for one in inside)
    assert result.meta.served_by == node_id
    for found in (await stream.offsets(MIDDLE)).partitions:
        offsets = [one["_offset"] for one in inside if one["_partition"] == found.partition]
        assert (found.first_offset, found.end_offset, found.count) == (min(offsets), max(offsets) + 1, len(offsets))
    with pytest.raises(InvalidQueryError, match="nothing"):
        await stream.events(EventsQuery(columns=["nothing"]))
    with pytest.raises(InvalidQueryError, match="nothing"):
        await stream.aggregate(AggregateQuery(conditions=[Condition("nothing", "=", 1 << 70)]))


async def check_tokens(nodes, node_id, name):
    stream, before = nodes.stream(node_id, name), nodes.expect(name, EVERYTHING)
    as_of = (await stream.aggregate(AggregateQuery())).meta.as_of
    assert not await stream.wait_for_records(as_of, 0)
    waiting = asyncio.ensure_future(stream.wait_for_records(as_of, 60))
    await nodes.write(name, 3, 3_500, 4_000)
    assert await waiting
    result = await stream.events(EVERYTHING, after=as_of)
    assert await collect(result) == [one for one in nodes.expect(name, EVERYTHING) if one not in before]
    as_then = Consistency(level=ConsistencyLevel.SNAPSHOT, tokens=[as_of])
    assert await nodes.events(node_id, name, EVERYTHING, consistency=as_then) == before
    for consistency in (
        Consistency(level=ConsistencyLevel.SESSION, tokens=[result.meta.as_of]),
        Consistency(level=ConsistencyLevel.BOUNDED, age_ms_max=-1),
    ):
        found = await stream.aggregate(AggregateQuery(), consistency=consistency)
        assert (found.table["count"][0].as_py(), found.meta.freshness.level) == (
            len(nodes.rows[name]),
            consistency.level,
        )
    return as_then


async def test_a_node_without_a_replica_knows_when_each_partition_was_last_appended_to(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("s", [[1]] * 2, schema=SCHEMA)
        await nodes.write("s", 20, 1_000, 2_000)
        expected = (await nodes.stream(1, "s").take_snapshot(ALL_TIME)).list_append_times()
        assert len(expected) == 2
        for _ in range(2):
            snapshot = await nodes.stream(2, "s").take_snapshot(ALL_TIME)
            assert [*snapshot.list_append_times()] == expected
            read_in_parts(monkeypatch)


async def test_a_node_that_may_estimate_returns_only_partial_aggregates(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("s", [[1]] * 2, schema=SCHEMA)
        await nodes.write("s", 20, 1_000, 4_000)
        queries = AGGREGATES[1:]
        tables = [(await nodes.stream(1, "s").aggregate(query)).table for query in queries]
        monkeypatch.setattr(topic_read, "EXACT_AGGREGATES_MIN_FORMAT", 1_000)
        monkeypatch.setattr("sharding.parts.operations.aggregate_table", None)
        assert [(await nodes.stream(2, "s").aggregate(query)).table for query in queries] == tables


async def remove_some(nodes, name):
    """Delete the first records of partition 1, and erase a key."""
    await (await nodes.wait_for_leader(name, 1)).partition(name, 1).raise_log_start(10)
    await nodes.erase(name, b"k3")
    nodes.rows[name] = [
        one for one in nodes.rows[name] if one["_key"] != b"k3" and (one["_partition"] != 1 or one["_offset"] >= 10)
    ]


async def check_like_replica(nodes):
    replica, other = nodes.stream(1, "s"), nodes.stream(4, "s")
    snapshot = await other.take_snapshot(ALL_TIME)
    plan = snapshot.scan_plan
    expected = [await nodes.events(1, "s", query) for query in REPLICA_QUERIES]
    tables = [(await replica.aggregate(query)).table for query in AGGREGATES]
    assert all(expected)
    assert [await nodes.events(4, "s", query) for query in REPLICA_QUERIES] == expected
    assert [(await other.aggregate(query)).table for query in AGGREGATES] == tables
    meta, wanted = (await other.offsets(MIDDLE)).meta, (await replica.offsets(MIDDLE)).meta
    assert replace(meta, served_by=1, plan={}) == replace(wanted, plan={})
    rows = nodes.expect("s", EventsQuery(columns=[*RECORD, *SCHEMA.attributes]))
    # The snapshot does not see these.
    await nodes.write("s", 2, 3_000, 4_000)

    def read_snapshot():
        assert [events_table(plan, query).to_pylist() for query in REPLICA_QUERIES] == expected
        assert [aggregate_table(plan, query) for query in AGGREGATES] == tables
        assert count_in(plan.sources, MIDDLE) == sum(MIDDLE.covers(one["_ts"]) for one in rows)
        (source,), found = plan.sources, {name: [] for name in SCHEMA.attributes}
        for block in source.blocks(ALL_TIME, [*found]):
            for name, column in block.columns.items():
                nulls = [False] * len(block) if column.is_null is None else column.is_null
                cells = zip(column.values.tolist(), nulls, strict=True)
                found[name] += [
                    None if null else column.dictionary[one] if name == "word" else one for one, null in cells
                ]
        assert found == {name: [one[name] for one in rows] for name in found}
        assert source.records(block.partitions[-1:], block.offsets[-1:])[0].value == rows[-1]["_value"]

    await anyio.to_thread.run_sync(read_snapshot)
    assert snapshot.meta().plan["remote_calls"]
    with pytest.raises(WouldWaitError), without_waiting():
        aggregate_table(plan, AggregateQuery())


@pytest.mark.evidence
async def test_a_node_without_a_replica_queries_a_stream_as_a_whole_and_in_parts(tmp_path, monkeypatch):
    async with query_cluster(tmp_path) as nodes:
        topic = await nodes.create_on("s", [[1, 2], [2, 1], [1, 2]], schema=SCHEMA)
        for end_ms in (2_000, 3_000):
            await nodes.write("s", 30, end_ms - 1_200, end_ms)
            await nodes.seal(topic)
        await nodes.write("s", 30, 2_800, 4_000)
        assert not await nodes.stream(4, "s").wait_for_tick(99, 0)
        tick = await nodes.stream((await nodes.wait_for_leader(topic)).node_id, "s").tick(3_200)
        assert await nodes.stream(4, "s").wait_for_tick(tick.number - 1, 60)
        await nodes.until_settled()
        await nodes.until(lambda: len(nodes.history(1, "s").splits) == len(nodes.history(2, "s").splits) == 2)
        replica, other = nodes.stream(1, "s"), nodes.stream(4, "s")
        assert [one[:2] for one in await other.ticks(0)] == [one[:2] for one in await replica.ticks(0)]
        with pytest.raises(NotReplicatedHereError):
            await other.seal()
        for is_divided in (False, True):
            if is_divided:
                read_in_parts(monkeypatch)
            await check_records(nodes, 4, "s")
            await check_like_replica(nodes)
            as_then = await check_tokens(nodes, 4, "s")
            await nodes.until_settled()
            remote, local = (
                [
                    replace(one, opened_ms=0, files=[*one.files], holders=[*one.holders], objects=[*one.objects])
                    for one in splits
                ]
                for splits in (await other.describe_splits(), replica.splits())
            )
            assert remote == local
            assert (await other.describe_watermark()).watermark_ms == 3_200
            assert (await other.inspect()).counts.record_count == len(nodes.rows["s"])
            warnings = (await other.aggregate(AggregateQuery(measures=[Measure(Function.SUM, "x")]))).meta.warnings
            assert [one.attribute for one in warnings] == ["x"]
        await remove_some(nodes, "s")
        with pytest.raises(SnapshotGoneError):
            await other.events(EVERYTHING, consistency=as_then)
        assert await nodes.events(4, "s", EVERYTHING) == nodes.expect("s", EVERYTHING)
        monkeypatch.undo()
        assert await nodes.events(4, "s", EVERYTHING) == nodes.expect("s", EVERYTHING)


async def test_any_node_queries_a_topic_that_no_node_has_entirely(tmp_path):
    async with query_cluster(tmp_path, 3) as nodes:

        async def find_coordinator():
            return nodes.node(1).coordinators.find_coordinator("transaction", "tx")

        topic = await nodes.create_on("p", [[1], [2], [3], [2]])
        await nodes.write("p", 50, 1_000, 4_000)
        await check_records(nodes, 1, "p")
        as_then = await check_tokens(nodes, 2, "p")
        stream = nodes.stream(1, "p")
        assert [(one.state, one.count, one.end_offsets) for one in await stream.describe_splits()] == [
            ("open", 212, [53] * 4)
        ]
        assert [one.last_ms for one in await stream.list_partition_ends()] == [
            max(one["_ts"] for one in nodes.rows["p"] if one["_partition"] == partition) for partition in range(4)
        ]
        assert (await stream.describe_watermark()).watermark_ms is None
        proposal = await stream.propose()
        assert (proposal.sampled, {one.name for one in proposal.attributes}) == (212, {*SCHEMA.attributes})
        assert (await stream.survey_time("n", "auto")).sampled == 212
        assert await stream.list_decode_failures() == []

        node_id = (await nodes._retry(find_coordinator)).node_id
        producer, partition = TransactionalProducer(nodes.node(node_id), "tx"), node_id - 1
        await nodes._retry(producer.init)
        await producer.write(topic, partition, [Record(0, 2_000, None, b"aborted")], wall_ms())
        other = node_id % 3 + 1
        assert (await nodes.stream(other, "p").describe_watermark()).transaction.partition == partition
        assert await nodes.events(other, "p", EVERYTHING) == nodes.expect("p", EVERYTHING)
        await producer.end(is_commit=False)
        await nodes.until(lambda: nodes[node_id].partition("p", partition).last_stable_offset == 55)
        assert await nodes.events(other, "p", EVERYTHING) == nodes.expect("p", EVERYTHING)

        await remove_some(nodes, "p")
        assert await nodes.events(3, "p", EVERYTHING) == nodes.expect("p", EVERYTHING)
        with pytest.raises(SnapshotGoneError):
            await stream.events(EVERYTHING, consistency=as_then)

        await nodes.crash(3)
        with pytest.raises(NotLeaderError, match=r"partition 2 of topic 'p'.*Node 3.*=eventual.*recovery\.md"):
            await stream.events(EVERYTHING)
        result = await stream.events(EVERYTHING, consistency=EVENTUAL)
        assert await collect(result) == nodes.expect("p", EVERYTHING, lambda one: one["_partition"] != 2)
        assert list(result.meta.freshness.incomplete_splits) == [0]
        assert result.meta.freshness.missing_partitions == (2,)


@pytest.mark.evidence
@pytest.mark.parametrize("schema", [None, SCHEMA], ids=["plain", "stream"])
async def test_a_sealed_topic_is_read_while_its_shards_are_on_different_nodes(tmp_path, schema):
    async with query_cluster(tmp_path) as nodes:
        topic = await nodes.create_on("t", [[1, 2], [2, 1]], schema=schema)
        await nodes.write("t", 100, 1_000, 2_500)
        await nodes.seal(topic)
        await nodes.write("t", 100, 2_000, 4_000)
        node = nodes.node(1)
        shard = node.catalog.shards[node.catalog.find_topic("t").shards[1]]
        moved = msgspec.structs.replace(shard, replicas=(3, 4), version=shard.version + 1)
        assert await node._follower.changes.submit(SetReplicas(moved), may_repeat=True)
        await nodes.until(lambda: [shard.shard_id in one.node.shards for one in nodes.running] == [0, 0, 1, 1])
        await nodes.until_settled()
        for node_id in (2, 3):
            await check_records(nodes, node_id, "t")
        if schema is not None:
            query = EventsQuery(columns=["n", "word"], conditions=[Condition("n", "<", 50)])
            assert await nodes.events(4, "t", query) == nodes.expect("t", query, lambda one: one["n"] < 50)
        await check_tokens(nodes, 4, "t")
        assert nodes.node(4).part_service._services.status.is_spread(nodes.stream(4, "t")._local)
        await remove_some(nodes, "t")
        assert await nodes.events(3, "t", EVERYTHING) == nodes.expect("t", EVERYTHING)
