"""The order in which a node starts and stops its services, and what it serves in between."""

import asyncio
import re

import pytest

from raft.configuration import Peer
from raft.errors import RaftError
from raft.interfaces import NodeId
from raft.transport.rpc import FAULT, NOT_SERVED
from sharding.api.topics import NewTopic
from sharding.cluster.balancing.load_meter import FETCH_LOAD
from sharding.errors import NotLeaderError
from sharding.node import run_steps
from sharding.runtime.rpc import CallFailedError
from sharding.streams.runs.transfer import COPY_SPLIT, FETCH_RUN
from sharding.streams.spread.progress import READ_PROGRESS
from sharding.streams.time_services import TimeServices
from store.model.schema import Schema
from tests.sharding.runtime.test_declared_calls import RECORDED
from tests.support.faulty_disk import FaultyDisk
from tests.support.memory_transport import Network
from tests.support.node_cluster import NodeInstance, node_cluster

pytestmark = pytest.mark.virtual_time

# A read-only node omits the steps with an asterisk.
STARTS = """
    BufferService.start *DiskCheck.detect_new_disk *ClockGuard.load CatalogFollower.start DiskCheck.hide_missed
    RemoteService.start Packer.load *Packer.start *DiskBudget.start
    TimeServices.start IcebergService.start MemoryBudget.start *Retention.start *TransactionalIdExpiry.start
    *Eraser.start DiskCheck.start *Scrubber.start *RemotePackService.start *IdleExpiry.start
    TransactionCoordinator.start *SyncService.start *ClockGuard.start
"""
STOPS = """
    SyncService.close IcebergService.close Node.hand_over TransactionCoordinator.close
    RemotePackService.close DiskBudget.close MemoryBudget.close Retention.close TransactionalIdExpiry.close
    IdleExpiry.close Eraser.close PeerRestrictions.close PartService.close TimeServices.close Scrubber.close
    Packer.close DiskCheck.close RemoteService.close ClockGuard.close GroupService.close PartitionService.close
    Deduplication.close CatalogFollower.stop
"""


def get_names(steps):
    return [getattr(one, "func", one).__qualname__ for one in steps]


@pytest.mark.parametrize("is_read_only", [False, True])
async def test_a_node_is_constructed_without_tasks_and_has_a_fixed_order_of_starts_and_stops(tmp_path, is_read_only):
    tasks = asyncio.all_tasks()
    member = NodeInstance(
        Peer(NodeId(1), "disk"),
        tmp_path,
        seed=0,
        disk=FaultyDisk(0),
        network=Network(),
        node={"is_read_only": is_read_only},
    )
    try:
        assert asyncio.all_tasks() == tasks
        starts = [one.lstrip("*") for one in STARTS.split() if not (is_read_only and one.startswith("*"))]
        if is_read_only:
            starts[starts.index("DiskCheck.start")] = "PeerRestrictions.start"
        assert get_names(member.node.list_starts()) == starts
        assert get_names(member.node.list_stops()) == STOPS.split()
    finally:
        await member.stop()


async def test_a_node_reports_nothing_about_runs_or_event_time_until_it_has_looked_for_its_runs(monkeypatch):
    async with node_cluster(3) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", partitions=1, schema=Schema.of({"n": "long"}, []))
        )
        await cluster.stop(3)
        has_catalog, may_continue, start = asyncio.Event(), asyncio.Event(), TimeServices.start

        async def start_later(services):
            has_catalog.set()
            await may_continue.wait()
            await start(services)

        monkeypatch.setattr(TimeServices, "start", start_later)
        starting = asyncio.ensure_future(cluster.start(3))
        await has_catalog.wait()
        node, rpc, topic_id = cluster.node(3), cluster.node(1).shard_access.rpc, topic.topic_id.bytes
        for call in (FETCH_RUN, COPY_SPLIT, READ_PROGRESS):
            with pytest.raises(CallFailedError) as caught:
                await rpc.send_encoded(3, call, (), None)
            assert caught.value.code == NOT_SERVED
        with pytest.raises(NotLeaderError):
            node.partitions.get(node.topics.get("t.__time"), 0)
        assert (await rpc.call_node(3, FETCH_LOAD, None)).replicas
        assert node.maintenance.find_sealed_end(topic_id, 0) == 0, "no record may be deleted"
        assert (node.time.topics.by_id, node.time.measure_run_moves()) == ({}, None)

        may_continue.set()
        await starting
        await cluster.until(lambda: node.time.topics.by_id[topic_id].live_index is not None, what="it is indexed")


async def test_no_call_faults_between_the_steps_of_a_start_or_a_stop(monkeypatch):
    async with node_cluster(3) as cluster:
        spec = NewTopic(name="t", partitions=4, schema=Schema.of({"n": "long"}, []))
        topic = await cluster.node(1).topic_admin.create_topic(spec)
        faults, served = [], set()

        async def send(name):
            # The last PROPOSE is for the catalog. The first 16-byte string of a request is a topic id.
            text = RECORDED[name]["exchanges"][-1][0]
            body = bytes.fromhex(re.sub(r"(?<=c410).{32}", topic.topic_id.hex, text, count=1))
            try:
                await cluster[1].peers.call(NodeId(3), RECORDED[name]["kind"], [body], 200)
                served.add(name)
            except (RaftError, TimeoutError) as error:
                if getattr(error, "code", "") == FAULT:
                    faults.append((name, str(error)))

        async def call_between(steps):
            await cluster.until(lambda: 3 in cluster[1].peers.live_nodes(), what="node 3 is connected")
            for step in steps:
                # The recorded terms would mislead this cluster.
                await asyncio.gather(*(send(one) for one in RECORDED if one != "ANNOUNCE_LEADERS"))
                await run_steps([step])

        with monkeypatch.context() as patch:
            patch.setattr("sharding.node.run_steps", call_between)
            await cluster.stop(3)
            await cluster.start(3)
        assert sorted({*faults}) == []
        assert len(served) > len(RECORDED) / 2
