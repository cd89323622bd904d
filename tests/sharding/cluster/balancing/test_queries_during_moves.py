"""Queries on every node while the partition manager moves a stream, with real files and threads."""

import asyncio
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from sharding.api.balancing import MoveCause
from sharding.api.consistency import Consistency, ConsistencyLevel
from sharding.cluster.balancing.commands import SetDraining, StartMove
from sharding.cluster.balancing.state import MoveRecord
from sharding.cluster.catalog import ShardRecord
from sharding.cluster.catalog_commands import AddPartitions, CreateShard
from sharding.errors import SealingError
from store.model.queries import EventsQuery
from tests.sharding.cluster.balancing.test_partition_manager import list_drained, wait_for_status
from tests.support.query_cluster import SCHEMA, QueryCluster, query_cluster

pytestmark = pytest.mark.virtual_time


QUERY = EventsQuery(columns=["_ts", "_partition", "_offset", "n"])


async def fill_stream(nodes: QueryCluster, replicas: list[list[int]]) -> None:
    """Create a stream with sealed and live events, and let the managers move replicas without delay."""
    topic = await nodes.create_on("s", replicas, schema=SCHEMA)
    await nodes.write("s", 20, 0, 1_000)
    await nodes.seal(topic)
    await nodes.write("s", 20, 1_000, 2_000)
    for member in nodes.running:
        manager = member.node._follower.manager
        manager._policy, manager._round_interval_s = replace(manager._policy, delay_ms=1), 0.05


async def test_a_destination_forwards_queries_and_its_source_stays_until_it_has_the_runs(tmp_path: Path) -> None:
    async with query_cluster(tmp_path, 2) as nodes:
        await fill_stream(nodes, [[1]])

        async def fail_to_fetch(*_) -> None:
            raise SealingError("The test withholds the runs.")

        nodes[2].services.copies._fetch = fail_to_fetch
        node = nodes.node(2)
        (shard_id,) = node.catalog.find_topic("s").shards
        # The coordinators' shards have two replicas, so the drain itself would be rejected.
        await node.shard_access.submit(0, SetDraining((), (1,)))
        await nodes.until(
            lambda: shard_id in node.shards and len(node.shards[shard_id].group.configuration.voters) == 2, what="added"
        )
        assert await nodes._retry(lambda: nodes.events(1, "s", QUERY)) == nodes.expect("s", QUERY)
        eventual = Consistency(level=ConsistencyLevel.EVENTUAL)
        assert await nodes._retry(lambda: nodes.events(2, "s", QUERY, consistency=eventual)) == nodes.expect("s", QUERY)
        assert await node._follower.manager.find_ready_moves([shard_id]) == set()


async def test_a_move_ends_although_a_partition_was_added_on_a_shard_that_stays_behind(tmp_path: Path) -> None:
    async with query_cluster(tmp_path, 2) as nodes:
        await fill_stream(nodes, [[1]])
        node = nodes.node(1)
        topic = node.catalog.find_topic("s")
        moving, staying = node.catalog.shards[topic.shards[0]], max(node.catalog.shards) + 1
        await node.shard_access.submit(0, CreateShard(ShardRecord(staying, 1, (1,), moving.founders, is_placed=True)))
        # The partition manager planned this move before the partition was added.
        await node.shard_access.submit(0, AddPartitions(topic.topic_id, 1, (staying,)))
        record = msgspec.structs.replace(moving, replicas=(1, 2), target=(2,), origin=(1,), version=moving.version + 1)
        assert await node.shard_access.submit(0, StartMove((record,), MoveRecord(MoveCause.DRAIN, 1, 2, 0, "", 0)))
        await nodes.until(lambda: 1 not in node.catalog.shards[moving.shard_id].replicas, what="the source is dropped")
        assert nodes[1].services.has_files(topic.topic_id)


@pytest.mark.evidence
@pytest.mark.parametrize("replicas", [[[4], [4]], [[4, 1, 2], [1, 2, 4], [2, 4, 1]]])
async def test_every_node_returns_all_events_throughout_a_drain(tmp_path: Path, replicas: list[list[int]]) -> None:
    async with query_cluster(tmp_path, 4) as nodes:
        await fill_stream(nodes, replicas)
        expected, is_done = nodes.expect("s", QUERY), asyncio.Event()

        async def query(node_id: int) -> None:
            while not is_done.is_set():
                # Only a pause of this process, which causes elections, makes a retry necessary.
                assert await nodes._retry(lambda: nodes.events(node_id, "s", QUERY)) == expected
                await asyncio.sleep(0.05)

        async with asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            for node_id in nodes.members:
                tasks.create_task(query(node_id))
            await nodes.node(1).balancer.drain(4)
            await wait_for_status(nodes, lambda status: list_drained(status) == [4])
            is_done.set()
        assert not nodes[4].services.has_files(nodes.node(1).catalog.find_topic("s").topic_id)
        await nodes.stop(4)
        await nodes.write("s", 5, 2_000, 3_000)
        assert await nodes._retry(lambda: nodes.events(1, "s", QUERY)) == nodes.expect("s", QUERY)
