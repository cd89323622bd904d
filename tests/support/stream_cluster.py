"""Complete nodes with one stream in virtual time, and outages of 20 seconds. Nothing is sealed."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raft.interfaces import NodeId
from sharding.api.topics import NewTopic
from sharding.errors import OverloadedError
from store.model.schema import Schema
from tests.support.node_cluster import NodeCluster, wall_ms

VALUE = b'{"n": 1}'


class Cluster(NodeCluster):
    """Nodes with one stream, `t`, of two partitions."""

    def __init__(self, folder, size, *, has_remote_producers=True, **settings):
        super().__init__(
            size, folder=folder, is_in_memory=True, **{"recovery_ms": 30_000, "shards_per_node": 1, **settings}
        )
        # Added to the wall clocks of the nodes, but not to those of producers.
        self.stepped_ms = 0
        self.components |= {
            "now_ms": lambda: wall_ms() + self.stepped_ms,
            "is_embedded": not has_remote_producers,
            "sealing": {"check_ms": 1_000},
        }

    async def create(self, name="t", replication_factor=-1, replicas=(), **configs):
        named = {key.replace("_", "."): text for key, text in configs.items()}
        placement = {"replicas": replicas} if replicas else {"partitions": 2, "replication_factor": replication_factor}
        wanted = NewTopic(name=name, configs=named, schema=Schema.of({"n": "long"}, []), **placement)
        return await self.running[0].node.topic_admin.create_topic(wanted)

    def watermark(self, name="t"):
        return self.leader(name).node.streams.get(name).watermark()

    def shard(self, partition):
        node = self.leader("t", partition).node
        return node.shards[node.catalog.find_topic("t").shards[partition]]

    async def produce(self, seconds, *, partitions=(0, 1), behind_ms=0, name="t"):
        """Write to each partition twice a second."""
        for _ in range(int(2 * seconds)):
            for partition in partitions:
                await self.append(name, VALUE, index=partition, ts=wall_ms() - behind_ms)
            await asyncio.sleep(0.5)

    async def restart(self, down_s):
        for node_id in list(self.members):
            await self.crash(node_id)
        await asyncio.sleep(down_s)
        await self.start(*self.disks)
        await self.wait_for_leader("t")

    async def transfer(self, partition=0):
        """Move the leadership of a partition to the next node."""
        target = self.leader("t", partition).node_id % len(self.disks) + 1
        await self.shard(partition).transfer(NodeId(target))
        await self.until(
            lambda: self[target].node.partitions.get_leader(self[target].node.topics.get("t"), partition)[0] == target
        )

    async def measure_hold_s(self, **how):
        """Keep producing, and return how long it takes until the watermark moves."""
        began_ms, before = wall_ms(), self.watermark().watermark_ms
        while self.watermark().watermark_ms == before:
            assert wall_ms() - began_ms < 400_000, f"the watermark is still held: {self.watermark()}"
            await self.produce(0.5, **how)
        return (wall_ms() - began_ms) / 1000


@asynccontextmanager
async def stream_cluster(folder, size, configs=None, **settings):
    """Run a cluster whose stream has been written to for four seconds."""
    cluster = Cluster(folder, size, balance_ms=0, **settings)
    try:
        await cluster.start(*cluster.disks)
        await cluster.create(**(configs or {}))
        await cluster.produce(4)
        yield cluster
    finally:
        await cluster.close()


async def restart(cluster):
    await cluster.restart(20)


async def lose_quorum(cluster):
    others = [one for one in cluster.members if one != cluster.leader("t").node_id]
    for node_id in others:
        await cluster.crash(node_id)
    await asyncio.sleep(20)
    await cluster.start(*others)


async def stall(_cluster):
    asyncio.get_running_loop().passed_s += 20


async def reject(cluster):
    shard = cluster.shard(1)
    shard.memory_errors = {topic_id: "no memory" for topic_id, _ in shard.state.chains}
    with pytest.raises(OverloadedError):
        await cluster.append_once("t", VALUE, index=1)
    await asyncio.sleep(20)
    shard.memory_errors = {}


async def reject_on_another_node(cluster):
    if cluster.leader("t", 1) is cluster.leader("t", 0):
        await cluster.transfer(1)
        await cluster.produce(4)
    assert cluster.leader("t", 1) is not cluster.leader("t", 0)
    await reject(cluster)
