"""Routing of commands to shard leaders: safe retries, and leader discovery for shards on other nodes."""

import asyncio
from collections.abc import Sequence

import pytest

from raft.errors import LogBusyError
from raft.interfaces import Buffer, NodeId, Proposal
from sharding.api.topics import NewTopic
from sharding.cluster.catalog_commands import AllocateProducerIds
from sharding.cluster.router import PROPOSE, Router
from sharding.errors import InvalidRequestError, NotLeaderError
from sharding.shards.commands.append import Append
from sharding.shards.commands.splits import Drop, RaiseLogStart
from sharding.shards.commands.table import encode
from store.model.events import Record
from store.records.batches import encode_batch, read_header
from tests.support.node_cluster import NodeCluster, node_cluster

pytestmark = pytest.mark.virtual_time


def router(cluster: NodeCluster, node_id: int) -> Router:
    return cluster.node(node_id)._follower.router


def other_than(cluster: NodeCluster, node_id: int) -> int:
    return next(one for one in cluster.members if one != node_id)


def next_producer_id(cluster: NodeCluster) -> int:
    return max(member.node.catalog.next_producer_id for member in cluster.running)


async def test_any_node_can_submit_a_command_and_receives_its_result() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=3, replication_factor=1))
        for index in range(3):
            await cluster.append(topic, b"a", b"b", index=index)
            shard_id = cluster.node(1).catalog.topics[topic.topic_id.bytes].shards[index]
            for member in cluster.running:
                raise_start = RaiseLogStart(topic.topic_id.bytes, index, 1)
                assert await member.node.shard_access.submit(shard_id, raise_start) == 1
                assert await member.node.shard_access.submit(shard_id, Drop(b"?" * 16, 0)) is False


@pytest.mark.parametrize("may_repeat", [True, False])
async def test_a_command_whose_response_is_lost_is_retried_only_if_it_is_safe_to_repeat(may_repeat: bool) -> None:
    async with node_cluster() as cluster:
        leader = cluster.node(1).cluster.controller_id
        requester = other_than(cluster, leader)
        third = next(one for one in cluster.members if one not in {leader, requester})
        before = next_producer_id(cluster)
        cluster.network.hold(NodeId(leader), NodeId(requester))
        submitted = router(cluster, requester).submit(0, AllocateProducerIds(10), may_repeat=may_repeat)
        await cluster.until(lambda: cluster.node(third).catalog.next_producer_id == before + 10)
        cluster.network.cut(NodeId(leader), NodeId(requester))
        await asyncio.sleep(0.01)
        cluster.network.held.clear()
        cluster.network.heal(NodeId(leader), NodeId(requester))
        if may_repeat:
            assert await submitted == before + 10
        else:
            with pytest.raises(NotLeaderError) as error:
                await submitted
            assert not error.value.is_rejected
            assert next_producer_id(cluster) == before + 10


async def test_a_command_that_reached_no_log_is_retried_until_there_is_a_leader() -> None:
    async with node_cluster() as cluster:
        leader = cluster.node(1).cluster.controller_id
        await cluster.crash(leader)
        requester = cluster.running[0].node_id
        before = next_producer_id(cluster)
        assert await router(cluster, requester).submit(0, AllocateProducerIds(10)) == before
        cluster.network.isolate(NodeId(requester))
        await asyncio.sleep(3)
        started_s = asyncio.get_running_loop().time()
        with pytest.raises(NotLeaderError) as error:
            await router(cluster, requester).submit(0, AllocateProducerIds(10), timeout_ms=1_000)
        assert error.value.is_rejected
        assert asyncio.get_running_loop().time() - started_s < 2


@pytest.mark.parametrize("is_sent_by_leader", [True, False])
async def test_a_command_rejected_during_a_leadership_transfer_is_retried(is_sent_by_leader: bool) -> None:
    """Otherwise a node that starts during the transfer could not register and would exit."""

    async with node_cluster() as cluster:
        leader = cluster.node(1).cluster.controller_id
        before = next_producer_id(cluster)
        group = cluster.node(leader)._follower.catalog_shard.group
        rejections = [LogBusyError("leadership is being transferred") for _ in range(3)]
        propose = group.propose

        def busy_at_first(body: Sequence[Buffer]) -> Proposal:
            if rejections:
                raise rejections.pop()
            return propose(body)

        group.propose = busy_at_first
        requester = leader if is_sent_by_leader else other_than(cluster, leader)
        assert await router(cluster, requester).submit(0, AllocateProducerIds(10)) == before
        assert not rejections
        assert next_producer_id(cluster) == before + 10


async def test_a_forwarded_append_cannot_bypass_admission() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        leader = await cluster.wait_for_leader(topic)
        batch = memoryview(bytearray(encode_batch([Record(7, 5, None, b"x")], base_offset=7)))
        append = Append(topic.topic_id.bytes, 0, 0, 7, 0, 5, 5, batch, read_header(batch))
        shard_id = leader.node.partitions._shard_and_chain(topic, 0)[0].shard_id
        rpc = cluster.node(other_than(cluster, leader.node_id)).shard_access.rpc
        with pytest.raises(InvalidRequestError):
            await rpc.call_node(leader.node_id, PROPOSE, (shard_id, b"".join(encode(append))))
        assert leader.records(topic) == []


async def test_a_node_without_a_replica_tracks_the_leader_of_a_shard() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=6, replication_factor=2))
        shards = cluster.node(1).catalog.topics[topic.topic_id.bytes].shards
        for index in range(6):
            leader = (await cluster.wait_for_leader(topic, index)).node_id
            assert {member.node.partitions.get_leader(topic, index)[0] for member in cluster.running} == {leader}
        shard_id = next(one for one in shards if 3 not in cluster.node(1).catalog.shards[one].replicas)
        leader = cluster.node(3).shard_access.find_shard_leader(shard_id)
        assert leader in {1, 2}
        other = 3 - leader
        await cluster.node(leader).shards[shard_id].group.transfer(NodeId(other))
        await cluster.until(lambda: cluster.node(3).shard_access.find_shard_leader(shard_id) == other)
        await cluster.crash(other)
        await cluster.until(lambda: cluster.node(3).shard_access.find_shard_leader(shard_id) is None)
        await cluster.start(other)
        await cluster.until(lambda: cluster.node(3).shard_access.find_shard_leader(shard_id) in {1, 2})


async def test_a_node_that_probes_a_leader_still_counts_as_a_worker() -> None:
    async with node_cluster(workers={2}) as cluster:
        topic = await cluster.node(2).topic_admin.create_topic(NewTopic(name="t", replicas=[[1]]))
        await cluster.until(lambda: router(cluster, 1).workers == {2})
        await cluster.node(2).leaders.wait_for_leaders([topic])
        assert router(cluster, 1).workers == {2}
