"""Group coordinator failover: generations and committed offsets survive, and a deposed coordinator is fenced."""

import asyncio

import pytest

from raft.interfaces import NodeId
from sharding.api.groups import CommittedOffset, JoinResult, JoinSpec
from sharding.api.topics import NewTopic
from sharding.errors import (
    CoordinatorLoadingError,
    CoordinatorNotAvailableError,
    NotCoordinatorError,
)
from sharding.groups.coordinator_state import compute_slot
from tests.support.node_cluster import NodeCluster, NodeInstance, node_cluster

pytestmark = pytest.mark.virtual_time

RETRIABLE = (NotCoordinatorError, CoordinatorLoadingError, CoordinatorNotAvailableError, KeyError)


async def find_coordinator(cluster: NodeCluster, group: str) -> NodeInstance:
    """Find the group's coordinator as a client does: query any node, then check with the node that it names."""
    while True:
        for member in cluster.running:
            try:
                found = cluster[member.node.coordinators.find_coordinator("group", group).node_id]
                found.groups._get_coordinator(group)
            except RETRIABLE:
                continue
            return found
        await asyncio.sleep(0.05)


async def join(cluster: NodeCluster, group: str, member_id: str = "") -> JoinResult:
    found = await find_coordinator(cluster, group)
    request = JoinSpec(
        group_id=group,
        member_id=member_id,
        instance_id=None,
        client_id="c",
        client_host="h",
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        protocol_type="consumer",
        protocols=[("range", b"m")],
        needs_known_member_id=False,
    )
    joined = await found.node.groups.join(request)
    await found.node.groups.sync(group, joined.generation, joined.member_id, None, {joined.member_id: b"a"})
    return joined


async def commit(cluster: NodeCluster, group: str, joined: JoinResult | None, offset: int) -> None:
    while True:
        found = await find_coordinator(cluster, group)
        generation, member_id = (-1, "") if joined is None else (joined.generation, joined.member_id)
        try:
            await found.node.groups.commit(
                group, generation, member_id, None, {("t", 0): CommittedOffset(offset=offset)}
            )
        except RETRIABLE:
            await asyncio.sleep(0.05)
        else:
            return


async def fetch_offset(cluster: NodeCluster, group: str) -> int:
    while True:
        found = await find_coordinator(cluster, group)
        try:
            return (await found.node.groups.fetch(group, [("t", 0)]))["t", 0].offset
        except RETRIABLE:
            await asyncio.sleep(0.05)


async def test_members_keep_their_generation_over_a_failover() -> None:
    async with node_cluster() as cluster:
        joined = await join(cluster, "g")
        await commit(cluster, "g", joined, 5)
        for _ in range(3):
            old = await find_coordinator(cluster, "g")
            await cluster.crash(old.node_id)
            new = await find_coordinator(cluster, "g")
            assert new is not old
            new.node.groups.heartbeat("g", joined.generation, joined.member_id, None)
            description = new.node.groups.describe("g")
            assert (description.state, description.generation) == ("Stable", joined.generation)
            assert await fetch_offset(cluster, "g") == 5
            await commit(cluster, "g", joined, 5)
            await cluster.start(old.node_id)


async def test_a_member_that_is_silent_after_a_failover_expires_after_its_session_timeout() -> None:
    async with node_cluster() as cluster:
        joined = await join(cluster, "g")
        await cluster.crash((await find_coordinator(cluster, "g")).node_id)
        new = await find_coordinator(cluster, "g")
        await asyncio.sleep(5)
        assert new.node.groups.describe("g").state == "Stable"
        await cluster.until(lambda: new.node.groups.describe("g").state == "Empty")
        assert new.node.groups.describe("g").generation >= joined.generation


async def test_a_deposed_coordinator_rejects_offset_fetches_and_commits() -> None:
    async with node_cluster() as cluster:
        await commit(cluster, "g", None, 5)
        old = await find_coordinator(cluster, "g")
        cluster.network.isolate(NodeId(old.node_id))
        fetching = asyncio.ensure_future(old.node.groups.fetch("g", [("t", 0)]))
        committing = asyncio.ensure_future(
            old.node.groups.commit("g", -1, "", None, {("t", 0): CommittedOffset(offset=1)})
        )
        others = [member for member in cluster.running if member is not old]
        shard_id = old.node.shard_access.get_slot_shard_id("group", "g")
        await cluster.until(lambda: others[0].node.shard_access.find_shard_leader(shard_id) not in {None, old.node_id})
        new = cluster[others[0].node.shard_access.find_shard_leader(shard_id) or 0]
        await new.node.groups.commit("g", -1, "", None, {("t", 0): CommittedOffset(offset=9)})
        with pytest.raises(NotCoordinatorError):
            await fetching
        with pytest.raises(NotCoordinatorError):
            await committing
        with pytest.raises(RETRIABLE):
            await old.node.groups.fetch("g", [("t", 0)])
        cluster.network.rejoin(NodeId(old.node_id))
        assert await fetch_offset(cluster, "g") == 9


async def test_committed_offsets_never_regress_when_nodes_crash() -> None:
    async with node_cluster(checkpoint_bytes=2_000) as cluster:
        groups = [f"g{number}" for number in range(8)]
        assert len({compute_slot(group) for group in groups}) > 4
        is_over = False

        async def consume(group: str) -> int:
            offset = 0
            while not is_over:
                offset += 1
                await commit(cluster, group, None, offset)
                assert await fetch_offset(cluster, group) == offset
                await asyncio.sleep(0.12)
            return offset

        consuming = [asyncio.ensure_future(consume(group)) for group in groups]
        for victim in (1, 2, 3, 1):
            await asyncio.sleep(1)
            await cluster.crash(victim, seed=victim)
            await asyncio.sleep(1)
            await cluster.start(victim)
        is_over = True
        counts = await asyncio.gather(*consuming)
        assert min(counts) > 20
        for group, count in zip(groups, counts, strict=True):
            assert await fetch_offset(cluster, group) == count


async def test_every_node_names_the_same_coordinator() -> None:
    async with node_cluster() as cluster:
        for number in range(20):
            named = {
                member.node.coordinators.find_coordinator("group", f"g{number}").node_id for member in cluster.running
            }
            assert len(named) == 1
        assert {
            cluster.node(1).coordinators.find_coordinator("group", f"g{number}").node_id for number in range(20)
        } == {
            1,
            2,
            3,
        }


async def test_deleting_a_topic_deletes_its_offsets_on_all_coordinators() -> None:
    async with node_cluster() as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        groups = [f"g{number}" for number in range(9)]
        for group in groups:
            await commit(cluster, group, None, 5)
        assert {(await find_coordinator(cluster, group)).node_id for group in groups} == {1, 2, 3}
        await cluster.node(2).topic_admin.delete_topic("t")
        for group in groups:
            found = await find_coordinator(cluster, group)
            assert not await found.node.groups.fetch(group, [("t", 0)])


async def test_deleting_a_topic_deletes_the_offsets_of_its_views() -> None:
    async with node_cluster() as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        found = await find_coordinator(cluster, "g")
        kept = {("u.__time", 0): CommittedOffset(offset=7)}
        deleted = {("t.__time", 0): CommittedOffset(offset=5), ("t.__time.keyed", 0): CommittedOffset(offset=6)}
        await found.node.groups.commit("g", -1, "", None, {**deleted, **kept})
        await cluster.node(2).topic_admin.delete_topic("t")
        assert {*(await found.node.groups.fetch("g", None))} == {*kept}


async def test_offsets_of_a_deleted_topic_are_deleted_even_if_their_coordinator_crashes_first() -> None:
    async with node_cluster() as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        await commit(cluster, "g", None, 5)
        old = await find_coordinator(cluster, "g")

        async def forget_topic(_topic: str) -> None:
            await asyncio.get_running_loop().create_future()

        old.groups.forget_topic = forget_topic  # type: ignore[method-assign]
        await next(one for one in cluster.running if one is not old).node.topic_admin.delete_topic("t")
        await cluster.crash(old.node_id)
        new = await find_coordinator(cluster, "g")
        await asyncio.sleep(1)
        assert not await new.node.groups.fetch("g", [("t", 0)])
