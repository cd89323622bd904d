"""Graceful shutdown: leadership is transferred, nothing is lost, and the next start replays nothing."""

import asyncio

import pytest

from raft.interfaces import NodeId
from sharding.api.cluster import NodeAddress
from sharding.api.topics import NewTopic
from sharding.errors import ClosingError, NotLeaderError
from sharding.services.cluster_info import FAILOVER_S
from tests.support.node_cluster import node_cluster

pytestmark = pytest.mark.virtual_time


async def test_leadership_is_transferred_before_a_node_stops() -> None:
    async with node_cluster() as cluster:
        loop = asyncio.get_running_loop()
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=6))
        gaps: list[float] = []
        is_over = False

        async def produce(index: int) -> int:
            # The producers take turns, so that one of them writes every 10 ms.
            await asyncio.sleep(0.01 * index)
            last, count = loop.time(), 0
            while not is_over:
                await cluster.append(topic, b"%d" % count, index=index)
                gaps.append(loop.time() - last)
                last, count = loop.time(), count + 1
                await asyncio.sleep(0.06)
            return count

        producing = asyncio.gather(*(produce(index) for index in range(6)))
        for node_id in (1, 2, 3):
            await asyncio.sleep(0.5)
            started_s = loop.time()
            await cluster.stop(node_id)
            assert loop.time() - started_s < 2
            await asyncio.sleep(1)
            await cluster.start(node_id)
        is_over = True
        counts = await producing
        # An election would take longer than this.
        assert max(gaps) < 0.4
        for index, count in enumerate(counts):
            rows = (await cluster.wait_for_leader(topic, index)).records(topic, index)
            assert [row.value for row in rows] == [b"%d" % number for number in range(count)]


async def test_leaders_and_followers_save_checkpoints_at_shutdown() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=6))
        for index in range(6):
            await cluster.append(topic, b"x", index=index)
        await asyncio.sleep(1)
        for node_id in (1, 2, 3):
            await cluster.stop(node_id)
        await cluster.start(1, 2, 3)
        for index in range(6):
            assert [row.value for row in (await cluster.wait_for_leader(topic, index)).records(topic, index)] == [b"x"]
        for member in cluster.running:
            assert [shard.applied for shard in member.node.shards.values()] == [0] * 6, "something was replayed"


async def test_followers_also_save_checkpoints_while_running() -> None:
    async with node_cluster(checkpoint_bytes=3_000) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        for number in range(100):
            await cluster.append("t", b"%d" % number)
        shard_id = cluster.node(1).catalog.find_topic("t").shards[0]
        await cluster.until_equal(shard_id)
        assert not any(member.failures for member in cluster.running)
        for node_id in (1, 2, 3):
            names = cluster.disks[node_id].names(f"/data/shards/{shard_id}")
            assert "checkpoint" in names


async def test_an_isolated_node_still_stops_and_fails_its_pending_appends() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        old = await cluster.wait_for_leader(topic)
        cluster.network.isolate(NodeId(old.node_id))
        pending = asyncio.ensure_future(cluster.append_once(topic, b"x", member=old))
        await asyncio.sleep(0)
        started_s = asyncio.get_running_loop().time()
        await cluster.stop(old.node_id)
        assert asyncio.get_running_loop().time() - started_s < 10
        with pytest.raises((NotLeaderError, ClosingError)):
            await pending


async def test_a_node_can_be_closed_while_its_startup_waits_for_a_quorum() -> None:
    async with node_cluster() as cluster:
        for node_id in (1, 2, 3):
            await cluster.stop(node_id)
        starting = asyncio.ensure_future(cluster.start(1))
        await asyncio.sleep(10)
        assert not starting.done()
        await cluster[1].node.close()
        with pytest.raises(ClosingError):
            await starting


async def test_registration_waits_until_the_catalog_has_a_leader_again() -> None:
    async with node_cluster() as cluster:
        for node_id in (2, 3):
            await cluster.crash(node_id)
        await cluster.until(lambda: cluster.node(1).cluster.controller_id == -1)
        address = NodeAddress(node_id=1, host="elsewhere", kafka_port=1, http_port=2)
        registering = asyncio.ensure_future(cluster.node(1).registration.register(address))
        await asyncio.sleep(25)
        assert not registering.done()
        await cluster.start(2)
        await registering
        assert address in cluster.node(2).cluster.nodes()
        assert [cluster.node(one).cluster.unreachable_nodes() for one in (1, 2)] == [{3}, {3}]
        await cluster.crash(2)
        waiting = asyncio.ensure_future(cluster.node(1).registration.register(address))
        await asyncio.sleep(5)
        await cluster[1].node.close()
        with pytest.raises(ClosingError):
            await waiting


async def test_a_node_that_has_announced_its_stop_counts_as_unreachable_until_it_has_restarted() -> None:
    async with node_cluster() as cluster:
        await cluster.until_settled()
        await cluster.node(3).cluster.announce_stop()
        assert [cluster.node(one).cluster.unreachable_nodes() for one in (1, 2)] == [{3}, {3}]
        await cluster.stop(3)
        assert cluster.node(1).cluster.departed_nodes() == {3}
        await cluster.start(3)
        await cluster.until(lambda: not any(member.node.cluster.unreachable_nodes() for member in cluster.running))


async def test_a_crashed_node_counts_as_departed_only_after_its_failover() -> None:
    async with node_cluster() as cluster:
        await cluster.until_settled()
        await cluster.crash(3)
        await cluster.until(lambda: cluster.node(1).cluster.unreachable_nodes() == {3})
        assert not cluster.node(1).cluster.departed_nodes()
        await asyncio.sleep(FAILOVER_S)
        assert cluster.node(1).cluster.departed_nodes() == {3}


@pytest.mark.parametrize(("size", "has_successor"), [(1, False), (3, True)])
async def test_a_handover_reports_whether_clients_must_move(size: int, has_successor: bool) -> None:
    async with node_cluster(size) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        await cluster.until_settled()
        leader = await cluster.wait_for_leader(topic)
        assert await leader.node.hand_over() == has_successor
