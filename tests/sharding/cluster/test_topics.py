"""Creating, cutting and deleting topics through any node of a cluster, including nodes with a stale catalog."""

import asyncio
from contextlib import suppress

import pytest

from raft.errors import RaftError
from raft.interfaces import NodeId
from sharding.api.topics import NewTopic
from sharding.cluster.catalog import TopicRecord
from sharding.cluster.catalog_commands import CreateTopic, DeleteTopic
from sharding.cluster.metadata_changes import AWAIT_TOPIC, AwaitTopic, AwaitTopicResponse, LedPartition
from sharding.errors import (
    InvalidReplicationFactorError,
    NotLeaderError,
    TimedOutError,
    TopicExistsError,
)
from store.model.schema import Schema
from tests.support.node_cluster import node_cluster

pytestmark = pytest.mark.virtual_time

SCHEMA = Schema.of({"price": "double"}, ["price"])


async def test_a_new_topic_is_immediately_known_on_all_nodes_and_writable() -> None:
    async with node_cluster() as cluster:
        for creator in (1, 2, 3):
            name = f"t{creator}"
            topic = await cluster.node(creator).topic_admin.create_topic(NewTopic(name=name, partitions=6))
            assert topic.replication_factor == 3, "the default with three nodes"
            leaders: set[int] = set()
            for member in cluster.running:
                assert member.node.topics.get(name) == topic
                found = [member.node.partitions.get_leader(topic, index) for index in range(6)]
                assert all(leader > 0 for leader, _, _ in found)
                assert all(sorted(replicas) == [1, 2, 3] for _, _, replicas in found)
                leaders |= {leader for leader, _, _ in found}
            assert leaders == {1, 2, 3}
            for index in range(6):
                assert (await cluster.append_once(topic, b"x", index=index)).base_offset == 0


async def test_all_nodes_know_the_leader_of_a_partition_with_one_replica() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=6, replication_factor=1))
        for index in range(6):
            (replica,) = cluster.node(1).partitions.get_leader(topic, index)[2]
            assert {member.node.partitions.get_leader(topic, index)[0] for member in cluster.running} == {replica}
            await cluster.append_once(topic, b"x", index=index)
            other = cluster.node(replica % 3 + 1)
            with pytest.raises(NotLeaderError) as error:
                other.partitions.get(topic, index)
            assert error.value.leader_id == replica


async def test_more_replicas_than_nodes_are_rejected() -> None:
    async with node_cluster() as cluster:
        for is_dry_run in (True, False):
            with pytest.raises(InvalidReplicationFactorError):
                await cluster.node(2).topic_admin.create_topic(
                    NewTopic(name="t", replication_factor=4), is_dry_run=is_dry_run
                )
        topic = await cluster.node(2).topic_admin.create_topic(NewTopic(name="t", replication_factor=2, partitions=3))
        assert {len(cluster.node(1).partitions.get_leader(topic, index)[2]) for index in range(3)} == {2}


async def test_only_one_of_several_concurrent_creations_of_a_topic_succeeds() -> None:
    async with node_cluster() as cluster:
        outcomes = await asyncio.gather(
            *(
                cluster.node(one).topic_admin.create_topic(NewTopic(name="t", replication_factor=1))
                for one in (1, 2, 3)
            ),
            return_exceptions=True,
        )
        assert sorted(type(one).__name__ for one in outcomes) == ["Topic", "TopicExistsError", "TopicExistsError"]
        assert len(cluster.node(1).catalog.list_usable_shards(1)) == 6, "the shards of the class were created once"
        found = await asyncio.gather(*(cluster.node(one).topic_admin.ensure_topic("u") for one in (1, 2, 3)))
        assert len({topic.topic_id for topic in found}) == 1


async def test_a_topic_is_cut_by_a_node_that_leads_none_of_it() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=3, replication_factor=1))
        for index, count in enumerate((2, 0, 1)):
            for _ in range(count):
                await cluster.append(topic, b"x", index=index)
        assert await cluster.node(2).shard_access.cut(topic.topic_id) == (0, (2, 0, 1))
        assert await cluster.node(3).shard_access.cut(topic.topic_id) is None, "nothing was appended since the last cut"
        assert (await cluster.append(topic, b"y", index=0)).base_offset == 2
        cuts = await asyncio.gather(*(cluster.node(one).shard_access.cut(topic.topic_id) for one in (1, 2, 3)))
        assert (1, (3, 0, 1)) in cuts
        record = cluster.node(1).catalog.topics[topic.topic_id.bytes]
        assert record.split_number == 2
        for index in range(3):
            member = await cluster.wait_for_leader(topic, index)
            assert member.node.partitions._shard_and_chain(topic, index)[1].newest.number == 2


async def test_appends_during_cuts_succeed_and_are_stored_once() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=3))
        count = 0

        async def produce(index: int) -> None:
            nonlocal count
            while not is_over:
                await cluster.append_once(topic, b"%d" % count, index=index)
                count += 1
                await asyncio.sleep(0.001)

        is_over = False
        producing = asyncio.gather(*(produce(index) for index in range(3)))
        for cutter in (1, 2, 3, 1):
            await asyncio.sleep(0.05)
            assert await cluster.node(cutter).shard_access.cut(topic.topic_id) is not None
        is_over = True
        await producing
        members = [await cluster.wait_for_leader(topic, index) for index in range(3)]
        assert sum(len(member.records(topic, index)) for index, member in enumerate(members)) == count


async def test_a_deleted_topic_is_gone_everywhere_and_dropped_by_each_leader() -> None:
    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=6))
        await cluster.append(topic, b"x")
        await cluster.node(2).topic_admin.delete_topic("t")
        for member in cluster.running:
            assert member.node.topics.all() == []
        shards = [shard for member in cluster.running for shard in member.node.shards.values()]
        assert not any(shard.state.chains for shard in shards if shard.is_leader)
        await cluster.until(lambda: not any(shard.state.chains for shard in shards))
        again = await cluster.node(3).topic_admin.create_topic(NewTopic(name="t"))
        assert again.topic_id != topic.topic_id


async def test_a_leader_with_a_stale_catalog_does_not_drop_a_topic_that_it_does_not_know_yet() -> None:

    async with node_cluster() as cluster:
        first = await cluster.node(1).topic_admin.create_topic(NewTopic(name="first"))
        shard_id = cluster.node(1).catalog.topics[first.topic_id.bytes].shards[0]
        catalog_leader = cluster.node(1).cluster.controller_id
        stale = next(one for one in (1, 2, 3) if one != catalog_leader)
        other = next(one for one in (1, 2, 3) if one not in {catalog_leader, stale})
        await cluster.until(lambda: cluster.node(other).shards[shard_id].is_leader or True)
        # From now on, node `stale` receives the messages of all Raft groups except the catalog's.
        catalog_group = cluster[stale].host._groups.pop(0)
        record = TopicRecord(b"n" * 16, "new", 3, {}, 5, (shard_id,))
        await cluster.node(catalog_leader)._follower.changes.submit(CreateTopic(record))
        await cluster.until(lambda: (record.topic_id, 0) in cluster.node(stale).shards[shard_id].state.chains)
        await cluster.append("new", b"kept")
        leader = (await cluster.wait_for_leader("new")).node_id
        if leader != stale:
            await cluster.node(leader).shards[shard_id].group.transfer(NodeId(stale))
            await cluster.until(lambda: cluster.node(stale).shards[shard_id].is_leader)
        assert "new" not in [topic.name for topic in cluster.node(stale).topics.all()]
        cluster.node(stale)._follower._reconciler.schedule_all()
        await asyncio.sleep(3)
        assert (record.topic_id, 0) in cluster.node(stale).shards[shard_id].state.chains, (
            "the leader waits for its catalog"
        )
        cluster[stale].host._groups[0] = catalog_group
        await cluster.until(lambda: "new" in [topic.name for topic in cluster.node(stale).topics.all()])
        await asyncio.sleep(3)
        assert [row.value for row in (await cluster.wait_for_leader("new")).records("new")] == [b"kept"]
        # A topic that really was deleted is dropped.
        await cluster.node(catalog_leader)._follower.changes.submit(DeleteTopic(record.topic_id))
        chains = cluster.node(stale).shards[shard_id].state.chains
        await cluster.until(lambda: (record.topic_id, 0) not in chains)


async def test_a_leader_with_a_stale_catalog_does_not_reopen_a_deleted_topic() -> None:
    """Otherwise it would accept records from offset 0 for a topic that all other nodes know to be deleted."""

    async with node_cluster() as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        topic_id = topic.topic_id.bytes
        shard_id = cluster.node(1).catalog.topics[topic_id].shards[0]
        await cluster.append(topic, b"0")
        catalog_leader = cluster.node(1).cluster.controller_id
        stale = next(one for one in (1, 2, 3) if one != catalog_leader)
        leader = (await cluster.wait_for_leader("t")).node_id
        if leader == stale:
            other = next(one for one in (1, 2, 3) if one != stale)
            await cluster.node(leader).shards[shard_id].group.transfer(NodeId(other))
            await cluster.until(lambda: cluster.node(other).shards[shard_id].is_leader)
            leader = other
        # From now on, node `stale` receives the messages of all Raft groups except the catalog's.
        catalog_group = cluster[stale].host._groups.pop(0)
        await cluster.node(catalog_leader)._follower.changes.submit(DeleteTopic(topic_id))
        shard = cluster.node(stale).shards[shard_id]
        await cluster.until(lambda: (topic_id, 0) not in shard.state.chains, what="the partition is dropped")
        assert topic_id in cluster.node(stale).catalog.topics
        await cluster.node(leader).shards[shard_id].group.transfer(NodeId(stale))
        await cluster.until(lambda: shard.is_leader)
        await asyncio.sleep(3)
        assert (topic_id, 0) not in shard.state.chains
        cluster[stale].host._groups[0] = catalog_group
        await cluster.until(lambda: topic_id not in cluster.node(stale).catalog.topics)
        await asyncio.sleep(3)
        assert (topic_id, 0) not in shard.state.chains
        again = await cluster.node(stale).topic_admin.create_topic(NewTopic(name="t"))
        assert (await cluster.append(again, b"1")).base_offset == 0


async def test_a_metadata_change_skips_dead_nodes_and_waits_only_briefly_for_silent_ones() -> None:
    async with node_cluster() as cluster:
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t0"))
        assert loop.time() - started_s < 0.3
        await cluster.crash(3)
        await asyncio.sleep(3)
        started_s = loop.time()
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t1", partitions=6))
        assert loop.time() - started_s < 0.5
        await cluster.start(3)
        assert {topic.name for topic in cluster.node(3).topics.all()} == {"t0", "t1"}
        await asyncio.sleep(1)
        for sender in (1, 2):
            cluster.network.hold(NodeId(sender), NodeId(3))
        leaders = {
            cluster.node(1).partitions.get_leader(cluster.node(1).topics.get("t1"), index)[0] for index in range(6)
        }
        assert 3 not in leaders
        started_s = loop.time()
        await cluster.node(2).topic_admin.create_topic(NewTopic(name="t2", partitions=6))
        assert loop.time() - started_s < 2


async def test_a_partition_without_a_leader_is_reported_and_is_opened_when_its_node_returns() -> None:
    async with node_cluster() as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="r1", partitions=6, replication_factor=1))
        victim = next(one for one in (2, 3) if one != cluster.node(1).cluster.controller_id)
        await cluster.crash(victim)
        await asyncio.sleep(3)
        placed = await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="live", partitions=4, replication_factor=1)
        )
        leaders = {cluster.node(1).partitions.get_leader(placed, index)[0] for index in range(4)}
        assert leaders <= {1, 2, 3} - {victim}, "new partitions are placed on live nodes"
        dead = next(one.shard_id for one in cluster.node(1).catalog.list_usable_shards(1) if one.replicas == (victim,))
        record = TopicRecord(b"d" * 16, "dead", 1, {}, 5, (dead,))
        await cluster.node(1)._follower.changes.submit(CreateTopic(record))
        with pytest.raises(TimedOutError, match="1 of 1 partitions"):
            await cluster.node(1).shard_access.cut(cluster.node(1).topics.get("dead").topic_id)
        with pytest.raises(TopicExistsError):
            await cluster.node(1).topic_admin.create_topic(NewTopic(name="dead"))
        await cluster.start(victim)
        assert (await cluster.append("dead", b"x")).base_offset == 0


async def test_topics_can_be_created_across_crashes_of_the_catalog_leader() -> None:
    async with node_cluster() as cluster:
        for number in range(4):
            leader = cluster.node(1 if 1 in cluster.members else 2).cluster.controller_id
            creator = next(one for one in cluster.members if one != leader)
            creating = asyncio.ensure_future(
                cluster.node(creator).topic_admin.create_topic(NewTopic(name=f"t{number}"))
            )
            if number % 2:
                await asyncio.sleep(0)
            await cluster.crash(leader)
            try:
                await creating
            except NotLeaderError, TimedOutError:
                await asyncio.sleep(2)
                await cluster.node(creator).topic_admin.ensure_topic(f"t{number}")
            await cluster.append(f"t{number}", b"x")
            await cluster.start(leader)
        for member in cluster.running:
            assert [topic.name for topic in member.node.topics.all()] == [f"t{number}" for number in range(4)]


async def test_a_stale_report_of_a_deposed_leader_does_not_make_a_cut_skip_a_split() -> None:
    async with node_cluster(balance_ms=0) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t"))
        await cluster.append(topic, b"0")
        leader = await cluster.wait_for_leader(topic)
        first, last = (one for one in cluster.running if one is not leader)

        async def stale(_request: AwaitTopic) -> AwaitTopicResponse:
            """Respond like a former leader that reports the state from before it was paused."""
            return AwaitTopicResponse(True, (LedPartition(0, 0, 0, 0),))

        for one in (first, last):
            del one.node.shard_access.rpc._peers._served[AWAIT_TOPIC.kind]
            one.node.shard_access.rpc.serve(AWAIT_TOPIC, stale)
        assert await leader.node.shard_access.cut(topic.topic_id) == (0, (1,))


async def test_a_topic_created_while_its_leader_is_starting_is_opened() -> None:
    """A shard can be opened before its node follows the catalog, so no observer sees the topic's creation."""

    async with node_cluster() as cluster:
        first = await cluster.node(1).topic_admin.create_topic(NewTopic(name="first"))
        shard_id = cluster.node(1).catalog.topics[first.topic_id.bytes].shards[0]
        late = next(one for one in (1, 2, 3) if one != cluster.node(1).cluster.controller_id)
        await cluster.crash(late)
        member = cluster.members[late] = cluster._new_instance(late, 99)
        follower = member.node._follower
        until_known, may_continue = follower._wait_for_catalog, asyncio.Event()

        async def wait_until_known_and_released() -> None:
            await until_known()
            await may_continue.wait()

        follower._wait_for_catalog = wait_until_known_and_released
        starting = asyncio.create_task(member.start())
        await cluster.until(lambda: shard_id in member.node.shards, what="the shard is open")
        shard = member.node.shards[shard_id]

        async def lead() -> None:
            while not shard.is_leader:
                with suppress(RaftError):
                    leader = next(one for one in cluster.replicas(shard_id) if one.is_leader)
                    await leader.group.transfer(NodeId(late))
                await asyncio.sleep(0.5)

        await asyncio.wait_for(lead(), 60)
        record = TopicRecord(b"n" * 16, "new", 3, {}, 5, (shard_id,))
        other = next(one for one in cluster.running if one is not member)
        await other.node._follower.changes.submit(CreateTopic(record))
        await cluster.until(lambda: member.node.catalog.find_topic("new") is not None)
        assert shard.is_leader, "the node was the leader before the topic was created"
        may_continue.set()
        await starting
        await cluster.until(lambda: (record.topic_id, 0) in shard.state.chains or not shard.is_leader, limit_s=5)
        assert shard.is_leader, "another leader would open the topic anyway"


async def test_a_stream_is_spread_like_a_plain_topic_which_can_get_views_later() -> None:
    async with node_cluster(5) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="s", partitions=10, schema=SCHEMA, replication_factor=3))
        assert len({*node.catalog.find_topic("s").shards}) == 10
        await node.topic_admin.create_topic(NewTopic(name="t", partitions=3, replication_factor=1))
        await node.topic_admin.set_topic_configs("t", {"view.enabled": "true"})
        assert node.catalog.find_topic("t").configs["view.enabled"] == "true"
