"""Reads by offset on a node without a replica, in virtual time."""

import pytest

from sharding.api.topics import NewTopic, Topic
from sharding.errors import NotLeaderError
from tests.support.node_cluster import NodeCluster, node_cluster

pytestmark = pytest.mark.virtual_time


async def create_topic(cluster: NodeCluster) -> Topic:
    """Create a topic on nodes 1 to 3, with records at 1, 2 and 3 s in partition 1."""
    topic = await cluster.node(4).topic_admin.create_topic(NewTopic(name="t", replicas=[[1, 2, 3], [2, 3, 1]]))
    for ts in (1_000, 2_000, 3_000):
        await cluster.append("t", b"a", index=1, ts=ts)
    await cluster.until_settled()
    return topic


async def test_reads_continue_on_another_replica_and_name_the_nodes_when_none_is_left() -> None:
    async with node_cluster(4) as cluster:
        topic, reads = await create_topic(cluster), cluster.node(4).partition_reads
        partitions = [(topic, 0), (topic, 1)]
        assert await reads.list_offset_ranges(partitions) == [(0, 0), (0, 3)]
        await cluster.crash(cluster.leader(topic, 1).node.node_id)
        assert await reads.read_offset_ranges(partitions) == [(0, 0), (0, 3)]
        assert (await reads.find_by_time(topic, 1, 1_500)).offset == 1
        assert (await reads.find_by_offset(topic, 1, 2)).timestamp_ms == 3_000
        assert await reads.find_by_offset(topic, 1, 3) is None

        await cluster.crash(cluster.running[0].node.node_id)
        assert await reads.list_offset_ranges(partitions) == [(0, 0), (0, 3)]
        await cluster.crash(cluster.running[0].node.node_id)
        assert await reads.list_offset_ranges(partitions) == [None, None]
        with pytest.raises(NotLeaderError, match=r"partition 1 of 't'.*nodes \d, \d, \d"):
            await reads.find_by_time(topic, 1, 0)
