"""Cluster cuts on three nodes in virtual time, while transactions commit on all of them."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from sharding.api.groups import CommittedOffset
from sharding.api.partitions import TxnMembership
from sharding.api.topics import NewTopic
from sharding.api.transactions import OffsetCommitSpec
from sharding.backups.cut_readings import CutReader
from sharding.transactions.commit_gate import CLOSED_S_MAX, DELAY_S_MAX, CommitGate
from store.model.events import Record
from store.records.batches import Producer
from tests.support.node_cluster import NodeCluster, node_cluster, wall_ms
from tests.support.partitions import append

pytestmark = pytest.mark.virtual_time

PARTITIONS = range(3)


def find_coordinator(cluster: NodeCluster, kind: str):
    return cluster.node(cluster.running[0].node.coordinators.find_coordinator(kind, "app").node_id)


async def transact(cluster: NodeCluster, number: int) -> None:
    """Write one record to each partition, and commit the number of transactions so far as the group's offset."""
    transactions = find_coordinator(cluster, "transaction").transactions
    identity = await transactions.init("app", 60_000, None)
    topic = cluster.running[0].node.topics.get("t")
    await transactions.add("app", identity, [(topic.topic_id.bytes, index) for index in PARTITIONS], ["app"])
    for index in PARTITIONS:
        leader = cluster.node(cluster.running[0].node.shard_access.find_partition_leader(topic.topic_id.bytes, index))
        await append(
            leader.partitions.get(topic, index),
            [Record(0, wall_ms(), None, b"")],
            now_ms=wall_ms(),
            producer=Producer(*identity, 0, is_transactional=True),
            membership=TxnMembership("app"),
        )
    offsets = OffsetCommitSpec("app", -1, "", None, {("t", 0): CommittedOffset(offset=number)})
    await find_coordinator(cluster, "group").transactions.commit_offsets("app", identity, offsets, may_add=False)
    await transactions.end("app", identity, is_commit=True)


@asynccontextmanager
async def transacted_cluster():
    async with node_cluster(3, shards_per_node=1, balance_ms=0) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=len(PARTITIONS)))
        await cluster.until_settled()
        await transact(cluster, 1)
        yield cluster


async def count_transactions(node) -> set[int]:
    """Return how many transactions the group and each partition have in a cut. Each has a record and a marker."""
    cut = (await node.cuts.take([node.topics.get("t").topic_id])).cut
    return {cut.offsets[0].offset, *(partition.stable_end // 2 for partition in cut.topics[0].partitions)}


async def test_every_node_takes_exact_cuts_of_a_busy_cluster(monkeypatch):
    read = CutReader.read

    async def read_slowly(*arguments, **options):
        await asyncio.sleep(0.02)
        return await read(*arguments, **options)

    monkeypatch.setattr(CutReader, "read", read_slowly)
    async with transacted_cluster() as cluster:

        async def run():
            for number in range(2, 1_000):
                await transact(cluster, number)
                await asyncio.sleep(0.01)

        task = asyncio.create_task(run())
        counts = [await count_transactions(cluster.node(node_id)) for node_id in (1, 2, 3)]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        assert [len(found) for found in counts] == [1] * 3
        assert min(counts[-1]) > max(counts[0])


async def test_a_cut_waits_for_the_successor_of_a_crashed_coordinator():
    async with transacted_cluster() as cluster:
        await cluster.crash(find_coordinator(cluster, "transaction").node_id)
        assert await count_transactions(cluster.running[0].node) == {1}


async def test_without_a_quorum_the_result_names_the_obstacle():
    async with transacted_cluster() as cluster:
        await cluster.crash(2)
        await cluster.crash(3)
        result = await cluster.node(1).cuts.take([cluster.node(1).topics.get("t").topic_id])
        assert result.cut is None
        assert "leader" in result.obstacle


async def test_the_gate_delays_a_commit_once_and_is_open_at_least_half_of_the_time():
    gate, now = CommitGate(), asyncio.get_running_loop().time

    async def measure_delay_s() -> float:
        started_s = now()
        async with gate.admit():
            return now() - started_s

    delays = []
    for _ in range(100):
        gate.close()
        delays.append(asyncio.create_task(measure_delay_s()))
        await asyncio.sleep(DELAY_S_MAX / 10)
    delays_s = await asyncio.gather(*delays)
    assert max(delays_s) == pytest.approx(DELAY_S_MAX, abs=0.01)
    assert delays_s.count(0) >= 45


async def test_the_gate_stays_closed_for_longer_while_no_commit_waits():
    gate = CommitGate()
    gate.close()
    await asyncio.sleep(CLOSED_S_MAX - 0.01)
    assert gate.is_closed
    await asyncio.sleep(0.02)
    assert not gate.is_closed
