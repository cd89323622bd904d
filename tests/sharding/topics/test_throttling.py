"""Inserts into a throttled topic are stored at once, and their responses are delayed."""

import asyncio

import anyio
import pytest

from sharding.api.topics import NewTopic
from sharding.services.inserts import Inserts, list_failures
from sharding.topics.batch_builder import NewRecord
from sharding.topics.throttling import BATCH_DELAY_MS_MAX, INSERT_DELAY_MS_MAX
from tests.support.node_cluster import node_cluster, wall_ms

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("ack", ["quorum", "buffer"])
async def test_an_insert_on_any_node_waits_in_proportion_to_its_records_up_to_a_bound(ack):
    async with node_cluster(2) as cluster:
        topic, other = [await cluster.node(1).topic_admin.create_topic(NewTopic(name=name)) for name in "tu"]
        virtual_s = asyncio.get_running_loop().time
        for member in cluster.running:
            for shard in member.node.shards.values():
                shard.record_delays_ms = {topic.topic_id.bytes: 100.0}
        for member in cluster.running:
            inserts = Inserts(member.node, now_ms=wall_ms, limiter=anyio.CapacityLimiter(1))
            for target, count, delay_ms in ((other, 20, 0), (topic, 3, 300), (topic, 20, BATCH_DELAY_MS_MAX)):
                start_s = virtual_s()
                assert not list_failures(await inserts.insert(target, [NewRecord(b"v")] * count, ack))
                assert 1000 * (virtual_s() - start_s) == pytest.approx(delay_ms, abs=100)


@pytest.mark.parametrize("ack", ["quorum", "buffer"])
async def test_the_delays_of_many_batches_have_one_bound_on_any_node(ack):
    async with node_cluster(2) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", configs={"max.message.bytes": "300"}))
        await cluster.wait_for_leader("t")
        leader = cluster.leader("t")
        for shard in leader.node.shards.values():
            shard.record_delays_ms = {topic.topic_id.bytes: 1_000.0}
        virtual_s = asyncio.get_running_loop().time
        for member in cluster.running:
            inserts, start_s = Inserts(member.node, now_ms=wall_ms, limiter=anyio.CapacityLimiter(1)), virtual_s()
            assert not list_failures(await inserts.insert(topic, [NewRecord(b"v" * 150)] * 45, ack))
            assert 1000 * (virtual_s() - start_s) == pytest.approx(INSERT_DELAY_MS_MAX, abs=BATCH_DELAY_MS_MAX)
