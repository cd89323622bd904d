"""Cluster administration: partition reassignment, manual placement, leader election and node removal."""

import asyncio

import pytest
from msgspec.structs import replace

from raft.formats import CURRENT_RELEASE
from sharding.api.cluster import ReplicaAssignment
from sharding.api.topics import NewTopic
from sharding.cluster.catalog import NodeRecord
from sharding.errors import (
    ElectionNotNeededError,
    InvalidReplicasError,
    InvalidRequestError,
    NoEligibleLeaderError,
    PreferredLeaderError,
    UnknownNodeError,
    UnknownPartitionError,
    UnknownTopicError,
)
from tests.support.node_cluster import NodeCluster, node_cluster

pytestmark = pytest.mark.virtual_time


def get_replicas(cluster: NodeCluster, name: str, index: int = 0) -> tuple[int, ...]:
    node = cluster.running[0].node
    return tuple(node.partitions.get_placement(node.topics.get(name), index).replicas)


async def test_a_partition_is_reassigned_during_writes_and_a_reassignment_can_be_cancelled() -> None:
    async with node_cluster(5, balance_ms=0) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="t", replicas=[(1, 2, 3), (3, 2, 1)]))
        assert (get_replicas(cluster, "t"), get_replicas(cluster, "t", 1)) == ((1, 2, 3), (3, 2, 1))
        await cluster.append("t", b"0")
        moves = [
            ReplicaAssignment("t", 0, (5, 4, 3)),
            ReplicaAssignment("t", 7, (1, 2, 3)),
            ReplicaAssignment("u", 0, (1, 2, 3)),
            ReplicaAssignment("t", 1, (1, 9, 3)),
        ]
        outcomes = await cluster.node(2).cluster_admin.reassign(moves)
        kinds = [type(one) for one in outcomes if one is not None]
        assert (outcomes[0], kinds) == (None, [UnknownPartitionError, UnknownTopicError, InvalidReplicasError])
        (moving,) = cluster.node(2).cluster_admin.reassignments()
        assert (moving.topic, moving.partition, [*moving.replicas]) == ("t", 0, [5, 4, 3, 1, 2])
        assert ([*moving.adding], [*moving.removing]) == ([5, 4], [1, 2])
        await cluster.append("t", b"1")
        await cluster.until(lambda: not node.cluster_admin.reassignments(), what="the reassignment has finished")
        assert get_replicas(cluster, "t") == (5, 4, 3)
        assert get_replicas(cluster, "t", 1) == (3, 2, 1), "the other partition has not moved"
        (leader,) = [await cluster.wait_for_leader("t")]
        assert [row.value for row in leader.records("t")] == [b"0", b"1"]
        # Start a move back, and cancel it before its first step completes.
        await node.cluster_admin.reassign([ReplicaAssignment("t", 0, (1, 2, 3))])
        assert await node.cluster_admin.reassign([ReplicaAssignment("t", 0, None)]) == [None]
        await cluster.until(lambda: not node.cluster_admin.reassignments(), what="the cancelled reassignment is undone")
        assert get_replicas(cluster, "t") == (5, 4, 3)
        await cluster.append("t", b"2")
        assert not any(member.failures for member in cluster.running)


async def test_one_of_two_concurrent_reassignments_of_a_shard_is_rejected() -> None:
    async with node_cluster(5, balance_ms=0) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="t", replicas=[(1, 2, 3)]))
        (topic,) = node.catalog.topics_by_name()
        present = node.catalog.shards[topic.shards[0]]
        moves = [
            replace(present, target=(one, 2, 3), origin=present.replicas, version=present.version + 1) for one in (4, 5)
        ]
        outcomes = await asyncio.gather(*map(node._follower.changes.set_assignment, moves), return_exceptions=True)
        assert [type(one) for one in outcomes] == [type(None), InvalidRequestError]


async def test_new_partitions_follow_a_manual_replica_assignment() -> None:
    async with node_cluster(4, balance_ms=0) as cluster:
        node = cluster.node(2)
        await node.topic_admin.create_topic(NewTopic(name="t", replicas=[(4, 1)]))
        await node.topic_admin.create_partitions("t", 3, replicas=[(2, 4), (4, 1)])
        assert [get_replicas(cluster, "t", index) for index in range(3)] == [(4, 1), (2, 4), (4, 1)]
        for index in range(3):
            await cluster.append("t", b"x", index=index)
        with pytest.raises(InvalidReplicasError, match="1 additional partition"):
            await node.topic_admin.create_partitions("t", 4, replicas=[(2, 4), (4, 1)])
        with pytest.raises(InvalidReplicasError, match="not consistent"):
            await node.topic_admin.create_topic(NewTopic(name="u", replicas=[(4, 1), (4,)]))
        stream = NewTopic(name="u", replicas=[(4, 1), (4, 2)], configs={"view.enabled": "true"})
        await node.topic_admin.create_topic(stream)
        assert [get_replicas(cluster, "u", index) for index in range(2)] == [(4, 1), (4, 2)]
        # Automatic placement does not use the shards that were created for manual assignments.
        chosen = {one for one, record in node.catalog.shards.items() if record.is_placed}
        await node.topic_admin.create_topic(NewTopic(name="v", partitions=12, replication_factor=2))
        assert chosen
        assert not chosen & {*node.catalog.topics[node.topics.get("v").topic_id.bytes].shards}


async def test_the_preferred_leader_is_elected_on_request() -> None:
    async with node_cluster(3, balance_ms=0) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replicas=[(2, 1, 3)]))
        await cluster.crash(2)
        leader = (await cluster.wait_for_leader("t")).node_id
        admin = cluster.node(1 if leader == 3 else 3).cluster_admin
        (unavailable,) = await admin.elect([("t", 0)])
        assert isinstance(unavailable, PreferredLeaderError)
        await cluster.start(2)
        await asyncio.sleep(5)
        assert (await cluster.wait_for_leader("t")).node_id == leader
        assert await admin.elect([("t", 0)]) == [None]
        assert (await cluster.wait_for_leader("t")).node_id == 2
        for is_unclean in (False, True):
            (not_needed,) = await admin.elect([("t", 0)], is_unclean=is_unclean)
            assert isinstance(not_needed, ElectionNotNeededError)
        await cluster.crash(2)
        await cluster.crash(3)
        await asyncio.sleep(10)
        (impossible,) = await cluster.node(1).cluster_admin.elect([("t", 0)], is_unclean=True)
        assert isinstance(impossible, NoEligibleLeaderError)


async def test_a_dead_node_without_replicas_can_be_removed_and_can_rejoin() -> None:
    async with node_cluster(4, balance_ms=0, replace_after_ms=20_000) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="t", partitions=4))
        with pytest.raises(UnknownNodeError):
            await node.cluster_admin.remove_node(9)
        with pytest.raises(InvalidRequestError, match=r"node 4 .* is running"):
            await node.cluster_admin.remove_node(4)
        await cluster.crash(4)
        await asyncio.sleep(5)
        with pytest.raises(InvalidRequestError, match="has replicas of"):
            await node.cluster_admin.remove_node(4)
        await cluster.until(
            lambda: not node.catalog.list_node_shards(4), limit_s=120, what="the node's replicas are replaced"
        )
        await node.cluster_admin.remove_node(4)

        def voters_and_learners() -> set[int]:
            leader = next(one for one in cluster.running if one.node._follower.catalog_shard.is_leader)
            return {int(one.node_id) for one in leader.node._follower.catalog_shard.group.configuration.peers}

        await cluster.until(lambda: voters_and_learners() == {1, 2, 3}, what="the node has left the catalog's group")
        assert [one.node_id for one in node.cluster.nodes()] == [1, 2, 3]
        # A starting process first sends a request to join.
        await node.registration.register_node(
            NodeRecord(4, b"disk-4", "host4", "", 0, 0, None, 0, release=CURRENT_RELEASE)
        )
        await cluster.start(4)
        await cluster.until(lambda: voters_and_learners() == {1, 2, 3, 4}, what="the node has rejoined the cluster")
