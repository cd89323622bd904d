"""Replicas that missed their removal are closed and deleted, but only once the shard no longer needs them."""

import asyncio

import pytest
from msgspec.structs import replace

from raft.core.conf_change import next_configuration
from raft.core.follower import FollowerRole
from raft.interfaces import Role
from raft.storage.disk import create_durably
from raft.storage.removed_member import RETAINED_NAMES, TOMBSTONE_NAME
from sharding.api.topics import NewTopic
from sharding.cluster.replicas.cleanup import CHECK_INTERVAL_S
from tests.support.node_cluster import DIRECTORY, node_cluster
from tests.support.tiers import sampled

from .test_membership import get_voters, make_peers

pytestmark = pytest.mark.virtual_time


def has_log(cluster, node_id, shard_id):
    return bool({*cluster.disks[node_id].names(f"{DIRECTORY}/{shard_id}")} - RETAINED_NAMES)


def write_released_tombstone(cluster, node_id, shard_id):
    """Replace a tombstone with one of format 6, which has no vote floor."""
    create_durably(cluster.disks[node_id], f"{DIRECTORY}/{shard_id}/{TOMBSTONE_NAME}", 2, [b"[]"]).close()


async def create_shard(cluster, replication_factor):
    """Create topic `t` with one record. Return its shard, the shard's replicas and the other nodes."""
    topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=replication_factor))
    await cluster.append(topic, b"0")
    await cluster.until_settled()
    catalog = cluster.node(1).catalog
    (shard_id,) = catalog.topics[topic.topic_id.bytes].shards
    await cluster.until_equal(shard_id)
    replicas = catalog.shards[shard_id].replicas
    return shard_id, replicas, sorted(cluster.members.keys() - {*replicas})


async def move(cluster, shard_id, *replicas):
    await cluster.until_settled()
    await cluster.running[0].node.cluster_admin.move_shard(shard_id, replicas)
    await cluster.until(lambda: get_voters(cluster, shard_id) == make_peers(*replicas), what="the shard has moved")


async def test_the_learner_of_a_redirected_move_is_deleted_after_the_only_voter_that_it_knows_has_left(monkeypatch):
    async with node_cluster(3, shards_per_node=1, balance_ms=0) as cluster:
        shard_id, (source,), (learner, target) = await create_shard(cluster, 1)
        with monkeypatch.context() as patch:
            patch.setattr("raft.core.leader.next_configuration", add_learners_only)
            await cluster.node(source).cluster_admin.move_shard(shard_id, (learner,))
            shards = cluster.node(learner).shards
            await cluster.until(lambda: shard_id in shards and shards[shard_id].group.configuration.learners)
            await asyncio.sleep(1)
            await cluster.stop(learner)
        await move(cluster, shard_id, target)
        await cluster.until(lambda: not has_log(cluster, source, shard_id), what="the source has deleted its log")

        # While no leader confirms the removal, the learner's log may be the only one left.
        await cluster.stop(target)
        await cluster.start(learner)
        await asyncio.sleep(2.5 * CHECK_INTERVAL_S)
        assert shard_id in cluster.node(learner).shards
        assert has_log(cluster, learner, shard_id)

        await cluster.start(target)
        await cluster.until(lambda: not has_log(cluster, learner, shard_id), what="the learner has deleted its log")
        await cluster.until(lambda: len(cluster.replicas(shard_id)) == 1, what="only the target has the shard open")
        assert (await cluster.append("t", b"1")).base_offset == 1
        assert not any(member.failures for member in cluster.running)


@pytest.mark.parametrize("is_released_tombstone", sampled([False, True], quick_count=1))
async def test_a_voter_that_missed_its_removal_is_not_elected_by_nodes_that_have_deleted_their_logs(
    is_released_tombstone,
):
    async with node_cluster(6, shards_per_node=1, balance_ms=0) as cluster:
        shard_id, (stale, second, third), others = await create_shard(cluster, 3)
        await cluster.stop(stale)
        await move(cluster, shard_id, others[0], second, third)
        await move(cluster, shard_id, *others[:2], third)
        await move(cluster, shard_id, *others)
        await cluster.append("t", b"1")
        await cluster.until(lambda: not any(has_log(cluster, one, shard_id) for one in (second, third)))
        for one in (second, third) if is_released_tombstone else ():
            write_released_tombstone(cluster, one, shard_id)

        await cluster.start(stale)
        roles = []
        cluster.node(stale).shards[shard_id].observe_roles(lambda change: roles.append(change.role))
        await cluster.until(lambda: Role.LEADER in roles or not has_log(cluster, stale, shard_id))
        assert Role.LEADER not in roles
        assert (await cluster.append("t", b"2")).base_offset == 2
        await cluster.until(lambda: len(cluster.replicas(shard_id)) == 3, what="only the new replicas are open")
        await cluster.until(lambda: not any(has_log(cluster, one, shard_id) for one in (stale, second, third)))
        assert not any(member.failures for member in cluster.running)


@pytest.mark.parametrize("is_released_tombstone", [False, True])
async def test_returning_nodes_with_part_of_the_log_elect_no_leader_of_an_old_configuration(
    monkeypatch, is_released_tombstone
):
    async with node_cluster(4, shards_per_node=1, balance_ms=0) as cluster:
        shard_id, (first,), (second, *_) = await create_shard(cluster, 1)
        old_end = cluster.node(first).shards[shard_id].group.log_end
        await move(cluster, shard_id, second)
        await cluster.append("t", b"1")
        await cluster.until(lambda: not has_log(cluster, first, shard_id), what="the first node has deleted its log")
        if is_released_tombstone:
            write_released_tombstone(cluster, first, shard_id)

        # The node returns, but receives only the entries from the time when it was the sole voter.
        on_append_request = FollowerRole.on_append_request
        shards = cluster.node(first).shards

        def drop_newer_entries(self, request):
            if shard_id in shards and self is shards[shard_id].group._core._follower:
                if request.prev_index == old_end[1]:
                    return
                request = replace(request, entries=[one for one in request.entries if one.index <= old_end[1]])
            on_append_request(self, request)

        with monkeypatch.context() as patch:
            patch.setattr(FollowerRole, "on_append_request", drop_newer_entries)
            await cluster.node(second).cluster_admin.move_shard(shard_id, (first,))
            await cluster.until(lambda: shard_id in shards and shards[shard_id].group.log_end == old_end)
            await cluster.stop(second)
            await asyncio.sleep(10)
            assert shards[shard_id].group.log_end == old_end, "it has not elected itself"

        await cluster.start(second)
        await cluster.until(lambda: get_voters(cluster, shard_id) == make_peers(first), what="the shard has moved back")
        assert (await cluster.append("t", b"2")).base_offset == 2
        assert not any(member.failures for member in cluster.running)


def add_learners_only(current, target, _caught_up, leader):
    return next_configuration(current, target, (), leader)
