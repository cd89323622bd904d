"""Leader epochs on a node that has no replica of the partition."""

import pytest

from tests.support.spread_cluster import spread_cluster

pytestmark = pytest.mark.virtual_time


async def test_a_node_without_a_replica_reports_the_epoch_of_each_new_leader(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("t", [[1, 2]])
        await nodes.write("t", 1, 0, 1)
        outsider, shard_id = nodes.node(3), nodes.node(1).catalog.find_topic("t").shards[0]

        async def check() -> tuple[int, int]:
            leader = await nodes.wait_for_leader(topic)
            expected = leader.node.partitions.get_leader(topic, 0)[:2]

            async def is_reported():
                await outsider.leaders.wait_for_leaders([topic])
                return outsider.partitions.get_leader(topic, 0)[:2] == expected

            await nodes.wait_for(is_reported, "node 3 reports the leader and its epoch")
            return expected

        leader_id, epoch = await check()
        await nodes.node(leader_id).shards[shard_id].group.transfer(3 - leader_id)
        assert (await check())[1] > epoch >= 0
