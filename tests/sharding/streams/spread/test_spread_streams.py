"""Streams whose partitions are on different nodes have the ticks, views and runs of a stream on one node."""

import logging

import pytest

from sharding.api.topics import NewTopic
from sharding.errors import NotLeaderError, SealingError
from sharding.maintenance.memory_budget import MemoryBudget, MemorySettings
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.records.batches import read_header
from tests.support import partitions
from tests.support.node_cluster import wall_ms
from tests.support.query_cluster import SCHEMA
from tests.support.spread_cluster import spread_cluster
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


QUICK = {"lateness_ms": "0", "idle_ms": "100", "tick_ms": "20"}


async def write_two_splits_and_a_live_one(nodes, topic):
    for first_ms in (1_000, 2_000, 3_000):
        await nodes.write("s", 20, first_ms, first_ms + 1_000)
        await nodes.tick("s", first_ms + 500)
        await nodes.write("s", 10, first_ms, first_ms + 1_000)
        await (nodes.seal(topic) if first_ms < 3_000 else nodes.tick("s", 4_000))


async def wait_for_watermark(nodes, watermark_ms):
    async def is_reached():
        return ((await nodes.stream(1, "s").describe_watermark()).watermark_ms or 0) >= watermark_ms

    await nodes.wait_for(is_reached, f"the watermark is at {watermark_ms}")


@pytest.mark.real_time
async def test_views_queries_and_erasures_equal_brute_force_although_no_node_has_two_shards(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1], [2], [3], [2]], schema=SCHEMA)
        await write_two_splits_and_a_live_one(nodes, topic)
        await nodes.check_views("s")
        await nodes.check_queries("s")
        assert [nodes.list_stored_splits(one) for one in (1, 2, 3)] == [{0, 1}, set(), set()]
        indexes = [nodes[one].services.indexes.get(topic.topic_id.bytes) for one in (1, 2, 3)]
        assert [[one.event_count for one in index.local_partitions] for index in indexes] == [[30], [30, 30], [30]]
        watermark = await nodes.stream(3, "s").describe_watermark()
        late_count = sum(is_late for _, is_late in nodes.list_emitted("s", await nodes.read_ticks("s")))
        assert (watermark.watermark_ms, watermark.late_count) == (4_000, late_count)

        await nodes.erase_key("s", b"k3")
        await nodes.check_views("s")
        await nodes.wait_until_erased("s")
        assert b"k3" not in nodes.list_stored_keys()
        await nodes.check_views("s")
        await nodes.check_queries("s")
        hidden = await nodes.node(3).backups.read_hidden_events("s", 2, 0)
        assert hidden.offsets == sorted(offset for partition, offset in nodes.hidden if partition == 2)


async def test_an_append_to_a_remote_partition_becomes_final_and_is_sealed_without_a_request(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA, split_bytes="65536", **QUICK)
        keeper = nodes[1].services.timekeeper
        await nodes.until(lambda: topic.topic_id.bytes not in keeper._due_ms, what="the topic is inactive")
        records = [Record(at, 5_000 + at, b"k" * 4_000, b'{"n":1}') for at in range(20)]
        await partitions.append(nodes[2].partition("s", 1), records, now_ms=wall_ms())
        await wait_for_watermark(nodes, 5_019)
        await nodes.until(lambda: nodes.history(2, "s").published, what="the split is sealed")
        (split,) = nodes.history(2, "s").published
        assert split.row_count + split.parts[1].carried_count == 20
        assert sum(map(bool, nodes.node(2).catalog.remote.term_starts.values())) == 2


async def test_an_open_transaction_in_a_remote_partition_holds_the_watermark_and_its_abort_is_never_sealed(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:

        async def find_coordinator():
            return nodes.node(1).coordinators.find_coordinator("transaction", "tx").node_id

        node_id = await nodes._retry(find_coordinator)
        topic = await nodes.create_on("s", [[3 - node_id], [node_id]], schema=SCHEMA, **QUICK)
        producer = TransactionalProducer(nodes.node(node_id), "tx")
        await nodes._retry(producer.init)
        await producer.write(topic, 1, [Record(0, 1_500, b"aborted", b'{"n":7}')], wall_ms())
        await nodes.write("s", 10, 2_000, 3_000)
        await wait_for_watermark(nodes, 1_499)
        watermark = await nodes.stream(1, "s").describe_watermark()
        assert (watermark.watermark_ms, watermark.transaction.partition) == (1_499, 1)
        await producer.end(is_commit=False)
        await nodes.seal(topic)
        assert b"aborted" not in nodes.list_stored_keys()
        await nodes.check_views("s")


async def test_the_watermark_waits_for_an_unreachable_shard_and_names_it(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        await nodes.create_on("s", [[1], [3]], schema=SCHEMA, **QUICK)
        await nodes.write("s", 5, 1_000, 2_000)
        await wait_for_watermark(nodes, newest_ms := max(row["_ts"] for row in nodes.rows["s"]))
        await nodes.crash(3)
        shards = (await nodes.node(1).cluster.describe()).shards
        assert [one.partition_count for one in shards if tuple(one.target_replicas) == (3,)][-1] == 1
        await partitions.append(nodes[1].partition("s", 0), [Record(0, 9_000, b"k", b'{"n":1}')], now_ms=wall_ms())
        nodes.rows["s"].append({"_ts": 9_000, "_partition": 0, "_offset": 5, "_value": b'{"n":1}'})
        watermark = await nodes.stream(2, "s").describe_watermark()
        assert (watermark.watermark_ms, watermark.held_by.partition) == (newest_ms, 1)
        await nodes.start(3)
        await wait_for_watermark(nodes, 9_000)
        await nodes.check_views("s")


async def test_a_view_is_not_served_from_a_replica_that_may_have_missed_an_erasure(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1, 2], [2, 3]], schema=SCHEMA)
        await nodes.write("s", 5, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.check_views("s")
        await nodes.until(lambda: nodes.leader("s").node_id == 1, what="node 1 leads partition 0")
        await nodes.crash(3)
        with pytest.raises(NotLeaderError, match="Cannot read shard"):
            await nodes[1].partition("s.__time", 0).read(0, 1 << 20)


async def test_a_fetch_of_a_view_that_ends_with_a_split_has_records_and_does_not_wait_for_more(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA, history_replication="1")
        await write_two_splits_and_a_live_one(nodes, topic)
        await nodes.until(lambda: len(nodes.list_stored_splits(1)) == 1, what="node 1 has handed a split over")
        await nodes.check_views("s")
        sealed = nodes.stream(2, "s").describe_sealed_splits()
        assert sorted(one.holders for one in sealed) == [[1], [2]]
        view, offset, fetch_count = nodes[1].partition("s.__time", 0), 0, 0
        while offset < view.high_watermark:
            fetched = await view.read(offset, 1 << 20)
            offset, fetch_count = read_header(fetched.records[-1]).last_offset + 1, fetch_count + 1
            assert fetched.is_truncated == (offset < view.high_watermark)
        assert fetch_count > 1


async def test_a_topic_with_a_remote_partition_that_was_compacted_is_not_sealed(tmp_path, monkeypatch):
    async with spread_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        await nodes.write("s", 5, 1_000, 2_000)
        history = nodes.node(2).shards[nodes.node(2).catalog.find_topic("s").shards[1]].history
        monkeypatch.setattr(history, "compacted_end", lambda _topic_id, _partition: 3)
        with pytest.raises(SealingError, match="was compacted"):
            await nodes[1].services.sealer.seal(nodes.topic("s").topic_id.bytes)


@pytest.mark.parametrize("replicas", [[[1], [2]], [[1, 2], [1, 2]]], ids=["spread", "follower"])
async def test_an_idle_watermark_advances_and_a_node_without_memory_has_the_split_ended(tmp_path, replicas):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", replicas, schema=SCHEMA, idle_advance_ms="0", recovery_ms="0", **QUICK)
        await nodes.write("s", 200, 1_000, 2_000)
        await wait_for_watermark(nodes, 2_100)
        time = nodes[2].services
        budget = MemoryBudget(MemorySettings(bytes_max=1, measure=None), {}, time, (), logger=logging.getLogger("test"))
        budget.check()
        await budget._seal_early()
        time.indexes.pause(())
        await nodes.until(lambda: nodes.history(2, "s").published, what="the split is sealed")
        assert sum(one.event_count for one in time.indexes.get(topic.topic_id.bytes).partitions) < 200


async def test_views_continue_when_partitions_are_added_on_a_new_shard_and_partition_0_moves(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA)
        await write_two_splits_and_a_live_one(nodes, topic)
        await nodes.node(1).topic_admin.create_partitions("s", 2, replicas=[[2]])
        await nodes.write("s", 10, 3_500, 5_000)
        await nodes.tick("s", 5_000)
        await nodes.check_views("s")
        await nodes.node(1).cluster_admin.move_shard(nodes.node(1).catalog.find_topic("s").shards[0], [3])
        await nodes.until(lambda: nodes.list_stored_splits(3) == {0, 1}, what="the runs have followed partition 0")
        await nodes.until(nodes[3].services.topics.list_led, what="node 3 leads partition 0")
        await nodes.write("s", 10, 4_500, 6_000)
        await nodes.seal(topic)
        await nodes.check_views("s")
        await nodes.check_queries("s")


@pytest.mark.evidence
async def test_final_results_survive_the_loss_of_each_node_in_turn(tmp_path):
    async with spread_cluster(tmp_path, 5) as nodes:
        spec = NewTopic(
            name="s", partitions=6, replication_factor=3, schema=SCHEMA, configs={"lateness.ms": str(10**15)}
        )
        topic = await nodes.node(1).topic_admin.create_topic(spec)
        catalog, nodes.rows["s"] = nodes.node(1).catalog, []
        assert {one for shard in catalog.find_topic("s").shards for one in catalog.shards[shard].replicas} == {
            *range(1, 6)
        }
        await nodes.until(lambda: all(one.node.topics.find("s") for one in nodes.running))
        for node_id in range(1, 6):
            await nodes.write("s", 10, 1_000 * node_id - 300, 1_000 * node_id + 700)
            await (nodes.seal(topic) if node_id % 2 else nodes.tick("s", 1_000 * node_id + 700))
            await nodes.crash(node_id)
            await nodes.check_views("s")
            await nodes.check_queries("s")
            await nodes.start(node_id)
        assert len(await nodes.read(topic, ViewKind.TIME)) == 300
