"""The cluster event history (absences, leader terms, replica moves) is equal on all nodes, even after a restart."""

import asyncio

import pytest

from raft.interfaces import NodeId
from sharding.api.cluster import LeaderTerm
from sharding.api.topics import NewTopic
from sharding.cluster.catalog import Catalog
from sharding.cluster.event_history import TERMS_MAX, ClusterEventHistory
from tests.support.node_cluster import NodeCluster, NodeInstance, node_cluster
from tests.support.rpcs import make_rpc

pytestmark = pytest.mark.virtual_time


def find_events(member: NodeInstance, kind: str) -> list[dict[str, object]]:
    return [dict(note.about) for note in member.node.cluster.event_history().notes if note.kind == kind]


def leaders(cluster: NodeCluster, shard_id: int) -> list[list[tuple[int, int]]]:
    """Return the shard's (term, leader) pairs as recorded by each running node."""
    return [[(one.term, one.node_id) for one in it.node.cluster.list_leader_terms(shard_id)] for it in cluster.running]


async def test_a_restarted_node_has_the_same_event_history_as_the_others() -> None:
    async with node_cluster() as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        first = await cluster.wait_for_leader("t")
        shard_id = first.node.shard_access.find_partition_shard(first.node.topics.get("t").topic_id.bytes, 0)
        since_ms = min(one.node.cluster.event_history().since_ms for one in cluster.running)
        await cluster.crash(int(first.node_id))
        await cluster.wait_for_leader("t")
        absences = [find_events(one, "away") for one in cluster.running]
        assert absences == [[{"node_id": first.node_id}]] * 2, "an ongoing absence has no end time"
        await asyncio.sleep(10)
        await cluster.start(int(first.node_id))

        def histories_agree() -> bool:
            seen = leaders(cluster, shard_id)
            return len(seen[0]) > 1 and seen[0] == seen[1] == seen[2]

        await cluster.until(histories_agree)
        assert leaders(cluster, shard_id)[0][0][1] == first.node_id
        for one in cluster.running:
            (absence,) = find_events(one, "away")
            assert absence["node_id"] == first.node_id
            assert len([it for it in find_events(one, "started") if it["node_id"] == first.node_id]) == 2
            assert one.node.cluster.event_history().since_ms == since_ms


async def test_an_isolated_node_records_its_own_absence_and_not_that_of_the_others() -> None:
    async with node_cluster() as cluster:
        cluster.network.isolate(NodeId(2))
        await asyncio.sleep(30)
        assert find_events(cluster[2], "away") == []
        cluster.network.rejoin(NodeId(2))
        await cluster.until(lambda: all(find_events(one, "away") for one in cluster.running))
        for one in cluster.running:
            assert [it["node_id"] for it in find_events(one, "away")] == [2]


async def test_a_node_that_is_still_down_after_a_network_partition_heals_is_recorded_as_absent() -> None:
    async with node_cluster() as cluster:
        cluster.network.isolate(NodeId(1))
        await asyncio.sleep(5)
        await cluster.crash(3)
        cluster.network.rejoin(NodeId(1))
        await cluster.until(lambda: {"node_id": 3} in find_events(cluster[1], "away"))
        assert not [one for one in find_events(cluster[1], "away") if one["node_id"] == 2]


async def test_only_the_latest_leader_terms_of_each_shard_are_kept() -> None:
    history = ClusterEventHistory(Catalog(), make_rpc(), now_ms=lambda: 5)
    for term in range(1, 2 * TERMS_MAX):
        history.on_leader(1, term, 1 + term % 3)
    history.on_leader(2, 1, 3)
    assert [one.term for one in history.get_terms(1)] == [*range(TERMS_MAX, 2 * TERMS_MAX)]
    assert history.get_terms(2) == [LeaderTerm(2, 1, 3, 5)]


async def test_a_replica_move_is_recorded_once() -> None:
    async with node_cluster(4) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1, replication_factor=3))
        leader = await cluster.wait_for_leader("t")
        shard_id = leader.node.shard_access.find_partition_shard(leader.node.topics.get("t").topic_id.bytes, 0)
        other = next(one for one in cluster.members if one not in leader.node.catalog.shards[shard_id].replicas)
        before = leader.node.catalog.shards[shard_id].replicas
        await leader.node.cluster_admin.move_shard(shard_id, [*before[:2], other])
        expected = {"shard_id": shard_id, "replicas": (*before[:2], other)}
        await cluster.until(lambda: all(expected in find_events(one, "moved") for one in cluster.running))
        assert [find_events(one, "moved").count(expected) for one in cluster.running] == [1] * 4
