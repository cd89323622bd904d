"""Buffered inserts on full nodes: flush timing, rejections, and no lost or duplicated records."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import anyio
import pytest

from raft.errors import RaftError
from raft.interfaces import NodeId
from sharding.api.buffers import Flushed
from sharding.api.topics import NewTopic, Topic
from sharding.buffers import dirty_marker as notice
from sharding.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    MessageTooLargeError,
    OverloadedError,
    ShardingError,
    StorageFullError,
    TimedOutError,
)
from sharding.services.inserts import Buffered, Inserts, Outcome, Stored
from sharding.shards.commands.erase import Erase
from sharding.shards.commands.ticks import Fence
from sharding.shards.shard import Shard, ShardSettings
from sharding.topics.batch_builder import NewRecord
from store.model.events import Record
from store.records.batches import encode_batch
from store.records.erasures import SALT_BYTES, Erasure
from tests.support.node_cluster import NodeCluster, NodeInstance, node_cluster, wall_ms
from tests.support.range_deletions import delete_range
from tests.support.tiers import sampled
from tests.support.transactions import committed_records

pytestmark = pytest.mark.virtual_time
LONG = "60000"


async def create(cluster: NodeCluster, partitions: int = 1, **configs: str) -> Topic:
    named = {name.replace("_", "."): text for name, text in configs.items()}
    return await cluster.running[0].node.topic_admin.create_topic(
        NewTopic(name="t", partitions=partitions, configs=named)
    )


async def insert(life: NodeInstance, records: Sequence[NewRecord]) -> list[Outcome]:
    inserts = Inserts(life.node, now_ms=wall_ms, limiter=anyio.CapacityLimiter(1))
    return await inserts.insert(life.node.topics.get("t"), records, "buffer")


async def buffer(life: NodeInstance, *times: int) -> None:
    outcomes = await insert(life, [NewRecord(b"v", b"k%d" % time_ms, time_ms) for time_ms in times])
    assert all(isinstance(outcome, Buffered) for outcome in outcomes), outcomes


def times(cluster: NodeCluster) -> list[int]:
    return [record.timestamp_ms for record in cluster.leader("t").records("t")]


def shard_of(life: NodeInstance) -> Shard:
    return life.node.shard_access.get_shard_and_chain(life.node.topics.get("t").topic_id.bytes, 0)[0]


def other_than(cluster: NodeCluster, life: NodeInstance) -> NodeInstance:
    return next(one for one in cluster.running if one is not life)


async def depose(cluster: NodeCluster, old: NodeInstance) -> NodeInstance:
    """Partition the leader away, and return its successor."""
    cluster.network.isolate(old.node_id)

    def has_successor() -> bool:
        # A follower may not have applied the partition's creation yet.
        with suppress(LookupError):
            return cluster.leader("t") is not old
        return False

    await cluster.until(has_successor)
    return cluster.leader("t")


async def test_the_deadline_counts_from_the_first_record_and_the_flush_is_sorted() -> None:
    async with node_cluster(1) as cluster:
        await create(cluster, buffer_ms="500")
        assert await insert(cluster[1], [NewRecord(b"a", timestamp_ms=30)]) == [Buffered(0, -1, 500)]
        await asyncio.sleep(0.4)
        await insert(cluster[1], [NewRecord(b"b", None, 10), NewRecord(None, b"k", 30, headers=[("h", b"x")])])
        state = cluster.node(1).buffers.state()
        assert (times(cluster), state.records, state.rpo_ms, round(state.oldest_ms, -1)) == ([], 3, 500, 400)
        await asyncio.sleep(0.15)
        found = [(one.timestamp_ms, one.key, one.value, list(one.headers)) for one in cluster[1].records("t")]
        assert found == [(10, None, b"b", []), (30, None, b"a", []), (30, b"k", None, [("h", b"x")])]
        state = cluster.node(1).buffers.state()
        assert (state.records, state.size_bytes, state.flushes) == (0, 0, 1)


async def test_full_buffer_is_flushed_as_one_entry_for_all_partitions_of_the_shard() -> None:
    async with node_cluster(1, shards_per_node=1, shard=ShardSettings(buffer_bytes=100)) as cluster:
        await create(cluster, 3, buffer_ms=LONG, buffer_bytes="3000")
        before = shard_of(cluster[1]).applied
        await insert(cluster[1], [NewRecord(bytes(1000), partition=index) for index in range(3)])
        await asyncio.sleep(0.1)
        assert [len(cluster[1].records("t", index)) for index in range(3)] == [1, 1, 1]
        assert shard_of(cluster[1]).applied == before + 1


@pytest.mark.parametrize(
    ("record", "configs", "kind"),
    [
        (NewRecord(bytes(500)), {"max_message_bytes": "200"}, MessageTooLargeError),
        (NewRecord(b"v", timestamp_ms=1 << 60), {}, InvalidTimestampError),
        (NewRecord(b"v", timestamp_ms=5), {"late_policy": "reject"}, InvalidTimestampError),
        (NewRecord(b"v"), {"cleanup_policy": "compact"}, InvalidRecordError),
    ],
)
async def test_invalid_records_are_rejected_before_the_acknowledgement(
    record: NewRecord, configs: dict[str, str], kind: type[Exception]
) -> None:
    async with node_cluster(1) as cluster:
        topic = await create(cluster, **configs)
        await shard_of(cluster[1]).submit(Fence(topic.topic_id.bytes, 0, 1, 5))
        assert [type(one) for one in await insert(cluster[1], [record])] == [kind]
        assert cluster.node(1).buffers.state().taken_records == 0


async def test_budgets_reject_new_records_but_not_acknowledged_ones() -> None:
    async with node_cluster(1) as cluster:
        topic = await create(cluster, buffer_ms=LONG)
        await buffer(cluster[1], 1)
        shard = shard_of(cluster[1])
        shard.memory_errors = {topic.topic_id.bytes: "no memory"}
        assert isinstance((await insert(cluster[1], [NewRecord(b"v")]))[0], OverloadedError)
        shard.replica_disk_error = "no disk"
        assert isinstance((await insert(cluster[1], [NewRecord(b"v")]))[0], StorageFullError)
        await cluster.node(1).topic_admin.set_topic_configs("t", {"message.timestamp.before.max.ms": "1"})
        assert await cluster.node(1).buffers.flush(topic.topic_id) == Flushed(0, [])
        assert times(cluster) == [1]


async def test_neither_a_fence_nor_a_cut_nor_an_erasure_overtakes_a_buffered_record() -> None:
    async with node_cluster(1) as cluster:
        topic = await create(cluster, buffer_ms=LONG, late_policy="reject")
        topic_id, shard = topic.topic_id.bytes, shard_of(cluster[1])
        await buffer(cluster[1], 20, 10)
        assert (await shard.submit(Fence(topic_id, 0, 1, 9))).cut == 0
        assert (await shard.submit(Fence(topic_id, 0, 2, 10))).cut == 2
        await buffer(cluster[1], 30)
        assert await shard.submit(Erase(topic_id, 0, Erasure.of(b"k30", bytes(SALT_BYTES)))) == 3
        await buffer(cluster[1], 40)
        cutting = asyncio.create_task(cluster.node(1).shard_access.cut(topic.topic_id))
        await cluster.until(lambda: not cluster.node(1).buffers.state().records)
        assert (await cutting)[1] == (4,)


async def test_deleting_a_topic_drops_its_buffer() -> None:
    async with node_cluster(1) as cluster:
        await create(cluster)
        await buffer(cluster[1], 1)
        await cluster.node(1).topic_admin.delete_topic("t")
        await create(cluster)
        await asyncio.sleep(1)
        state = cluster.node(1).buffers.state()
        assert (times(cluster), state.records, state.size_bytes, state.lost_records) == ([], 0, 0, 0)


async def test_log_append_time_keeps_the_order_of_arrival() -> None:
    async with node_cluster(1) as cluster:
        topic = await create(cluster, message_timestamp_type="LogAppendTime")
        await buffer(cluster[1], 2, 1)
        await cluster.node(1).buffers.flush(topic.topic_id)
        assert [one.key for one in cluster[1].records("t")] == [b"k2", b"k1"]
        assert min(times(cluster)) > wall_ms() - 1_000


async def test_any_node_accepts_the_request_and_only_the_leader_buffers() -> None:
    async with node_cluster() as cluster:
        topic = await create(cluster, buffer_ms=LONG)
        leader = cluster.leader("t")
        for number, life in enumerate(cluster.running):
            await buffer(life, 9 - number)
        assert [one.node.buffers.state().records for one in cluster.running] == [
            3 * (one is leader) for one in cluster.running
        ]
        assert await other_than(cluster, leader).node.buffers.flush(topic.topic_id) == Flushed(0, [])
        assert times(cluster) == [7, 8, 9]


async def test_full_buffer_delays_a_batch_and_then_rejects_it() -> None:
    async with node_cluster() as cluster:
        topic = await create(cluster, buffer_bytes="1")
        leader = cluster.leader("t")
        for time_ms in range(5):
            await buffer(leader, time_ms)
        assert await leader.node.buffers.flush(topic.topic_id) == Flushed(0, [])
        # The node stays connected and remains the leader, but commits nothing.
        shard_of(leader)._propose = lambda: None
        await buffer(leader, 5)
        (refusal,) = await insert(leader, [NewRecord(b"v")])
        assert isinstance(refusal, OverloadedError)
        assert "buffer.bytes" in str(refusal)
        with pytest.raises(TimedOutError, match="keeps them"):
            await leader.node.buffers.flush(topic.topic_id)
        state = leader.node.buffers.state()
        assert (state.records, state.refused_batches) == (1, 1)


async def test_a_node_whose_buffers_are_full_flushes_before_their_deadline() -> None:
    async with node_cluster(1, shard=ShardSettings(inflight_bytes=500)) as cluster:
        await create(cluster, buffer_ms=LONG)
        await buffer(cluster[1], 1, 2, 3, 4)
        await buffer(cluster[1], 5)
        assert times(cluster) == [1, 2, 3, 4]


@pytest.mark.parametrize("were_flushes_replicated", [True, False])
async def test_deposed_leader_forwards_its_buffer_without_duplicates(were_flushes_replicated: bool) -> None:
    async with node_cluster() as cluster:
        topic = await create(cluster, buffer_ms="10")
        old = cluster.leader("t")
        await buffer(old, 0)
        await old.node.buffers.flush(topic.topic_id)
        for other in (one for one in cluster.running if one is not old):
            cluster.network.hold(other.node_id, old.node_id)
            if not were_flushes_replicated:
                cluster.network.cut(old.node_id, other.node_id)
        # Use more flushes than the batches that a partition remembers per producer.
        for time_ms in range(1, 9):
            await asyncio.sleep(0.015)
            await buffer(old, time_ms)
        await depose(cluster, old)
        assert len(times(cluster)) == (8 if were_flushes_replicated else 1)
        for other in (one for one in cluster.running if one is not old):
            cluster.network.release(other.node_id, old.node_id)
        cluster.network.rejoin(old.node_id)
        assert (await old.node.buffers.flush(topic.topic_id)).lost_records == 0
        assert times(cluster) == list(range(9))
        await shard_of(cluster.leader("t")).transfer(NodeId(old.node_id))
        await buffer(old, 9)
        await old.node.buffers.flush(topic.topic_id)
        assert times(cluster) == list(range(10))


async def test_records_erased_or_rejected_by_the_next_leader_are_dropped_and_the_loss_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with node_cluster() as cluster:
        topic = await create(cluster, buffer_ms="10", late_policy="reject")
        old, topic_id = cluster.leader("t"), topic.topic_id.bytes
        await buffer(old, 1)
        await old.node.buffers.flush(topic.topic_id)
        cluster.network.isolate(old.node_id)
        for some in ((10,), (11, 20, 21), (22,)):
            await buffer(old, *some)
            await asyncio.sleep(0.015)
        new = await depose(cluster, old)
        await shard_of(new).submit(Fence(topic_id, 0, 1, 11))
        await shard_of(new).submit(Erase(topic_id, 0, Erasure.of(b"k21", bytes(SALT_BYTES))))
        assert await new.node.buffers.flush(topic.topic_id) == Flushed(0, [old.node_id])
        cluster.network.rejoin(old.node_id)
        assert (await old.node.buffers.flush(topic.topic_id)).lost_records == 2
        _, chain = new.node.shard_access.get_shard_and_chain(topic_id, 0)
        assert (chain.newest.committed_offset, chain.newest.greatest_ms) == (3, 22)
        assert (old.node.buffers.state().records, old.node.buffers.state().size_bytes) == (0, 0)
        assert "1 buffered records of topic t are lost" in caplog.text
        assert "up to timestamp 11," in caplog.text


async def test_leader_commits_its_buffer_before_a_transfer_or_stop() -> None:
    async with node_cluster() as cluster:
        await create(cluster, buffer_ms=LONG)
        first = cluster.leader("t")
        second = other_than(cluster, first)
        await buffer(first, 1)
        await shard_of(first).transfer(NodeId(second.node_id))
        await cluster.wait_for_leader("t")
        assert times(cluster) == [1]
        await buffer(first, 2)
        await second.node.buffers.drain()
        assert await insert(first, [NewRecord(b"v", timestamp_ms=3)]) == [Stored(0, 2)]
        await cluster.stop(second.node_id)
        await cluster.wait_for_leader("t")
        assert times(cluster) == [1, 2, 3]


async def test_node_that_stops_without_a_majority_logs_the_loss(caplog: pytest.LogCaptureFixture) -> None:
    async with node_cluster() as cluster:
        await create(cluster, buffer_ms=LONG)
        leader = cluster.leader("t")
        await buffer(leader, 1, 2)
        cluster.network.isolate(leader.node_id)
        begun_ms = wall_ms()
        await cluster.stop(leader.node_id)
        assert wall_ms() - begun_ms < 10_000
        assert leader.node.buffers.state().lost_records == 2
        assert "2 buffered records of topic t are lost: the node is stopping" in caplog.text


async def test_a_fence_above_an_already_stored_flush_causes_no_loss_or_duplicates() -> None:
    async with node_cluster() as cluster:
        topic = await create(cluster, buffer_ms="10", late_policy="reject")
        old = cluster.leader("t")
        await buffer(old, 1)
        await old.node.buffers.flush(topic.topic_id)
        others = [one for one in cluster.running if one is not old]
        for other in others:
            cluster.network.hold(other.node_id, old.node_id)
        for time_ms in (10, 20):
            await buffer(old, time_ms)
            await asyncio.sleep(0.015)
        new = await depose(cluster, old)
        await shard_of(new).submit(Fence(topic.topic_id.bytes, 0, 1, 10))
        for other in others:
            cluster.network.release(other.node_id, old.node_id)
        cluster.network.rejoin(old.node_id)
        lost_count = (await old.node.buffers.flush(topic.topic_id)).lost_records
        assert (times(cluster), lost_count) == ([1, 10, 20], 0)


@pytest.mark.parametrize("committed", [[], [0]])
async def test_flush_does_not_overtake_one_that_the_log_has_just_rejected(committed: list[int]) -> None:
    async with node_cluster(1) as cluster:
        topic, buffers = await create(cluster, buffer_ms=LONG), cluster.node(1).buffers
        shard = shard_of(cluster[1])
        for time_ms in committed:
            await buffer(cluster[1], time_ms)
            await buffers.flush(topic.topic_id)
        await buffer(cluster[1], 1)
        # All of this happens in one event loop iteration, and the flush queue sees the rejection in the next.
        shard.flush_buffers(shard, None)
        with patch.object(shard.group, "propose", side_effect=RaftError("not now")):
            shard._propose()
        batch = memoryview(encode_batch([Record(0, 2, None, b"v", ())], base_offset=0))
        assert await buffers.buffer_batch(topic.topic_id, 0, batch) == 0
        shard.flush_buffers(shard, None)
        lost_count = (await buffers.flush(topic.topic_id)).lost_records
        assert (times(cluster), lost_count) == ([*committed, 1, 2], 0)


async def test_startup_after_a_lossy_stop_reports_possible_loss(tmp_path: Path) -> None:
    async with node_cluster() as cluster:
        topic = await create(cluster, buffer_ms=LONG)
        leader = cluster.leader("t")
        leader.node.buffers._marker._path = tmp_path / notice.NAME
        leader.node.buffers._marker._listed.add(topic.topic_id)
        (tmp_path / notice.NAME).write_bytes(topic.topic_id.bytes)
        await buffer(leader, 1)
        cluster.network.isolate(leader.node_id)
        await cluster.stop(leader.node_id)
        assert (tmp_path / notice.NAME).exists()


async def test_each_buffer_of_a_topic_is_flushed_in_its_own_loop_iteration() -> None:
    async with node_cluster(1, shards_per_node=3) as cluster:
        topic, buffers = await create(cluster, 3, buffer_ms=LONG), cluster.node(1).buffers
        await insert(cluster[1], [NewRecord(b"v", partition=index) for index in range(3)])
        flushing, seen = asyncio.create_task(buffers.flush(topic.topic_id)), set()
        while buffers.state().flushes < 3:
            seen.add(buffers.state().flushes)
            await asyncio.sleep(0)
        await flushing
        assert seen == {0, 1, 2}


@pytest.mark.parametrize("seed", sampled(range(2), quick_count=1))
async def test_acknowledged_records_are_stored_once_across_link_failures_and_leader_changes(seed: int) -> None:
    random, numbers = Random(seed), count()
    acknowledged: list[int] = []
    async with node_cluster(seed=seed) as cluster:
        topic = await create(
            cluster, buffer_ms=str(random.choice((20, 300))), buffer_bytes=str(random.choice((150, 9999)))
        )

        async def write(life: NodeInstance) -> None:
            while True:
                number = next(numbers)
                if isinstance((await insert(life, [NewRecord(b"v", None, number)]))[0], Stored):
                    acknowledged.append(number)
                await asyncio.sleep(random.random() / 10)

        writers = [asyncio.create_task(write(life)) for life in cluster.running]
        for _ in range(8):
            leader, other = await cluster.wait_for_leader("t"), random.choice(cluster.running)
            with suppress(RaftError, ShardingError):
                match random.randrange(4):
                    case 0:
                        await shard_of(leader).transfer(NodeId(other.node_id))
                    case 1:
                        await other.node.shard_access.cut(topic.topic_id)
                    case kind:
                        if kind == 2:
                            for one in cluster.running:
                                cluster.network.hold(one.node_id, leader.node_id)
                            await asyncio.sleep(0.2)
                        cluster.network.isolate(leader.node_id)
                        await asyncio.sleep(random.random() * 3)
            for one in cluster.running:
                cluster.network.release(one.node_id, leader.node_id)
            cluster.network.rejoin(leader.node_id)
            await asyncio.sleep(random.random() / 2)
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
        assert await cluster.node(1).buffers.flush(topic.topic_id) == Flushed(0, [])
        await cluster.wait_for_leader("t")
        stored = times(cluster)
        assert len(stored) == len(set(stored))
        assert set(stored) >= set(acknowledged) != set()


async def test_a_deletion_spares_the_records_that_were_buffered_after_its_count() -> None:
    async with node_cluster(1) as cluster:
        topic = await create(cluster, buffer_ms=LONG)
        await buffer(cluster[1], 10, 20)
        await cluster.node(1).buffers.flush(topic.topic_id)
        await buffer(cluster[1], 10, 11)
        await delete_range(cluster.node(1), "t", 10, 20, ends=[2])
        await cluster.node(1).buffers.flush(topic.topic_id)
        stored = await committed_records(cluster[1].partition("t"))
        assert [(record.offset, record.timestamp_ms) for record in stored] == [(1, 20), (2, 10), (3, 11)]
