"""Pausing services, and waiting until a cluster is settled."""

import asyncio

import anyio
import pytest

from raft.tasks import start_periodic, start_service
from sharding.api.topics import NewTopic
from tests.support.async_tests import run_test
from tests.support.memory_bucket import MemoryBucket
from tests.support.node_cluster import node_cluster
from tests.support.services import list_services, pause_service, paused_service

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("is_periodic", [False, True])
async def test_a_paused_service_finishes_its_round_and_begins_no_other_until_it_resumes(is_periodic):
    events = []

    async def step():
        events.append("begin")
        await asyncio.create_task(asyncio.sleep(1))
        events.append("end")
        return 1

    async def repeat():
        while True:
            with anyio.move_on_after(await step()):
                await anyio.Event().wait()

    task = start_periodic("work", step) if is_periodic else start_service("work", repeat)
    await asyncio.sleep(0.5)
    async with paused_service("work"):
        assert events == ["begin", "end"]
        await asyncio.sleep(10)
        assert events == ["begin", "end"]
    await asyncio.sleep(0.5)
    await pause_service("work")
    assert events == ["begin", "end"] * 2
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_every_service_of_a_node_can_be_paused(tmp_path):
    async with node_cluster(1, folder=tmp_path, remote=MemoryBucket().settings()):
        assert {"ticks", "sealing", "upload packs", "expiry of groups"} <= {*list_services()}
        for name in list_services():
            await pause_service(name)


def test_pausing_an_unknown_service_fails_the_test():
    with pytest.raises(AssertionError, match="eraser"):
        run_test(pause_service("eraser"), is_virtual=True)


async def test_a_cluster_is_not_settled_while_a_paused_node_holds_up_a_move():
    async with node_cluster(2, shards_per_node=1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=1))
        await cluster.append("t", b"a")
        old, (shard_id,) = cluster.leader("t").node_id, cluster.node(1).catalog.find_topic("t").shards
        await pause_service("membership", 3 - old)
        async with paused_service("membership", old):
            await cluster.node(old).cluster_admin.move_shard(shard_id, [3 - old])
            settling = asyncio.ensure_future(cluster.until_settled())
            await asyncio.sleep(3)
            assert not settling.done()
        await settling
        assert [one.value for one in cluster[3 - old].records("t")] == [b"a"]


async def test_a_settled_cluster_has_replaced_a_crashed_leader():
    async with node_cluster(3, shards_per_node=1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=3))
        await cluster.append("t", b"a")
        await cluster.crash(cluster.leader("t").node_id)
        await cluster.until_settled()
        assert (await cluster.append_once("t", b"b")).base_offset == 1
