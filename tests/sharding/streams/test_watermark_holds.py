"""The watermark hold after an outage (`recovery.ms`), on full nodes in virtual time."""

import asyncio
import logging
from functools import partial

import pytest

from sharding.cluster.catalog import TopicRecord
from sharding.errors import OverloadedError
from sharding.maintenance.memory_budget import MemoryBudget, MemorySettings
from sharding.streams.watermark_timekeeper import TickRequest
from tests.support.node_cluster import wall_ms
from tests.support.stream_cluster import (
    VALUE,
    lose_quorum,
    reject,
    reject_on_another_node,
    restart,
    stall,
    stream_cluster,
)

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def cluster_of(tmp_path):
    return partial(stream_cluster, tmp_path)


@pytest.mark.parametrize(
    ("size", "outage", "causes"),
    [
        (1, restart, {"restart"}),
        pytest.param(3, restart, {"restart"}, marks=pytest.mark.evidence),
        (3, lose_quorum, {"restart", "leader_change"}),
        (1, stall, {"stall"}),
        (1, reject, {"rejections"}),
        (3, reject_on_another_node, {"rejections"}),
    ],
)
async def test_the_first_producer_to_reconnect_makes_no_backlog_late(cluster_of, size, outage, causes):
    async with cluster_of(size) as cluster:
        await outage(cluster)
        buffered_ms = wall_ms() - 19_000
        await cluster.produce(12)
        held = cluster.watermark()
        assert held.watermark_ms < buffered_ms
        assert held.recovery.cause in causes
        assert 0 < held.recovery.remaining_ms <= 30_000
        await cluster.append("t", VALUE, index=1, ts=buffered_ms)
        assert await cluster.measure_hold_s() < 20
        await cluster.produce(1)
        after = cluster.watermark()
        assert (after.late_count, after.recovery) == (0, None)
        assert after.watermark_ms > wall_ms() - 4_000


@pytest.mark.parametrize(
    "settings", [{"configs": {"recovery_ms": "0"}}, {"recovery_ms": 0}, {"has_remote_producers": False}]
)
async def test_no_hold_without_the_setting_or_in_an_embedded_database(cluster_of, settings):
    async with cluster_of(1, **settings) as cluster:
        await cluster.restart(20)
        buffered_ms = wall_ms() - 19_000
        await cluster.produce(1)
        await cluster.append("t", VALUE, ts=buffered_ms)
        await cluster.produce(1)
        assert (cluster.watermark().late_count, cluster.watermark().recovery) == (1, None)


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.evidence)])
async def test_a_first_start_and_a_new_topic_are_not_delayed(cluster_of, size):
    async with cluster_of(size) as cluster:
        assert cluster.watermark().tick >= 6
        await cluster.restart(20)
        await cluster.create("new")
        await cluster.produce(1, name="new")
        assert cluster.watermark("new").tick >= 1
        assert cluster.watermark("new").recovery is None
        assert cluster.watermark().recovery is not None


@pytest.mark.parametrize("behind_ms", [pytest.param(0, marks=pytest.mark.evidence), 86_400_000])
async def test_a_leader_transfer_holds_for_seconds_even_while_history_is_loaded(cluster_of, behind_ms):
    async with cluster_of(3) as cluster:
        await cluster.create("loaded")
        await cluster.produce(2, name="loaded", behind_ms=behind_ms)
        for partition in range(2):
            await cluster.transfer(partition)
        await cluster.produce(5, name="loaded", behind_ms=behind_ms)
        found = cluster.watermark("loaded")
        assert found.recovery is None
        assert found.watermark_ms > wall_ms() - behind_ms - 4_000


@pytest.mark.evidence
async def test_a_rolling_restart_holds_a_busy_topic_for_seconds(cluster_of):
    async with cluster_of(3) as cluster:
        for node_id in cluster.disks:
            await cluster.stop(node_id)
            await cluster.produce(5)
            await cluster.start(node_id)
            await cluster.transfer()
            await cluster.produce(5)
            assert cluster.watermark().watermark_ms > wall_ms() - 4_000


async def test_the_next_leader_continues_the_hold(cluster_of):
    async with cluster_of(3) as cluster:
        await cluster.restart(20)
        await cluster.produce(2)
        await cluster.transfer()
        assert 24 < await cluster.measure_hold_s() < 30


async def test_a_node_that_gets_the_shard_during_a_hold_continues_it(cluster_of):
    async with cluster_of(2) as cluster:
        await cluster.create("moved", replicas=[(1,), (1,)])
        await cluster.produce(4, name="moved")
        node = cluster.leader("moved").node
        shard_ids, source = {*node.catalog.find_topic("moved").shards}, node.node_id
        await cluster.crash(source)
        await asyncio.sleep(20)
        await cluster.start(source)
        await cluster.wait_for_leader("moved")
        before = cluster.watermark("moved").watermark_ms
        for shard_id in shard_ids:
            await cluster[source].node.cluster_admin.move_shard(shard_id, [3 - source])
        await cluster.until(lambda: all(one not in cluster[source].node.shards for one in shard_ids))
        await cluster.produce(10, name="moved")
        assert cluster.watermark("moved").watermark_ms == before


async def test_backlog_extends_the_hold_up_to_ten_times(cluster_of):
    async with cluster_of(1, {"recovery_ms": "3000"}) as cluster:
        await cluster.restart(20)
        assert 28 < await cluster.measure_hold_s(behind_ms=10_000) < 32


async def test_continuous_outages_do_not_hold_the_watermark_forever(cluster_of):
    async with cluster_of(1, {"recovery_ms": "3000"}) as cluster:

        async def flap():
            while True:
                cluster.shard(0).rejection_count += 1
                await asyncio.sleep(1)

        flapping = asyncio.ensure_future(flap())
        await cluster.produce(1)
        held_s = await cluster.measure_hold_s()
        flapping.cancel()
        assert 27 < held_s < 32


async def test_overlapping_holds_of_two_nodes_do_not_hold_the_watermark_forever(cluster_of):
    async with cluster_of(2, {"recovery_ms": "3000"}) as cluster:
        topic_id = (await cluster.create("spread", replicas=[(1,), (2,)], recovery_ms="3000")).topic_id.bytes
        await cluster.produce(4, name="spread")

        async def flap(node_id):
            node = cluster.node(node_id)
            await asyncio.sleep(10 * (node_id - 1))
            while True:
                node.shards[node.catalog.topics[topic_id].shards[node_id - 1]].rejection_count += 1
                await asyncio.sleep(1)

        flapping = [asyncio.ensure_future(flap(one)) for one in (1, 2)]
        await cluster.produce(2, name="spread")
        keeper = cluster[1].services.timekeeper
        before = keeper.last_tick(topic_id)
        await cluster.produce(24, name="spread")
        assert keeper.last_tick(topic_id) == before
        await cluster.produce(8, name="spread")
        assert keeper.last_tick(topic_id).watermark_ms > before.watermark_ms
        for task in flapping:
            task.cancel()


async def test_a_seal_passes_the_hold_and_a_cut_moves_one_millisecond(cluster_of):
    async with cluster_of(1) as cluster:
        await cluster.restart(20)
        await cluster.produce(1)
        keeper, topic_id = cluster[1].services.timekeeper, cluster.node(1).topics.get("t").topic_id.bytes
        before = keeper.last_tick(topic_id)
        cut = await keeper.request_tick(topic_id, TickRequest(ends=[10, 10], after_number=before.number))
        assert cut.watermark_ms == before.watermark_ms + 1
        seal_ms = keeper.compute_seal_ms(await cluster[1].services.progress.catch_up(topic_id))
        sealed = await keeper.request_tick(
            topic_id, TickRequest(ends=[10, 10], after_number=cut.number, seal_ms=seal_ms)
        )
        assert sealed.watermark_ms == seal_ms > wall_ms() - 1_000


async def test_a_hold_that_fills_the_memory_is_lifted(cluster_of, caplog):
    async with cluster_of(1) as cluster:
        await cluster.restart(20)
        await cluster.produce(3)
        settings = MemorySettings(bytes_max=1_000, measure=lambda: 600)
        budget = MemoryBudget(settings, {}, cluster[1].services, [_Cache()], logger=logging.getLogger("test"))
        budget.start()
        held_s = await cluster.measure_hold_s()
        await budget.close()
        assert held_s < 2
        assert "memory_bytes_max" in caplog.text


class _Cache:
    configured_bytes_max, size_bytes = 1, 0

    def resize(self, share):
        """Do nothing, since this cache is always empty."""


async def test_a_topic_from_before_data_format_7_is_held_only_once_it_has_the_setting(cluster_of, monkeypatch):
    def make_old_record(**fields):
        return TopicRecord(**fields | {"recovery_ms": 0})

    monkeypatch.setattr("sharding.services.topic_admin.TopicRecord", make_old_record)
    async with cluster_of(1) as cluster:
        monkeypatch.setattr("sharding.services.topic_admin.TopicRecord", TopicRecord)
        await cluster.restart(20)
        await cluster.create("new")
        node = cluster.node(1)
        shown = {
            name: next(
                one.value for one in node.topic_admin.topic_configs(node.topics.get(name)) if one.name == "recovery.ms"
            )
            for name in ("t", "new")
        }
        assert shown == {"t": "0", "new": "30000"}
        assert await cluster.measure_hold_s() < 2
        await node.topic_admin.set_topic_configs("t", {"recovery.ms": "5000"})
        await cluster.restart(20)
        assert 4 < await cluster.measure_hold_s() < 7


async def test_a_brief_rejection_for_memory_holds_only_its_topic(cluster_of):
    async with cluster_of(2) as cluster:
        await cluster.create("u")
        await cluster.produce(4, name="u")
        shard = cluster.shard(1)
        shard.memory_errors = {cluster.node(1).topics.get("t").topic_id.bytes: "no memory"}
        with pytest.raises(OverloadedError):
            await cluster.append_once("t", VALUE, index=1)
        shard.memory_errors = {}
        for expected in (["t"], []):
            await asyncio.sleep(1.5 if expected else 5)
            for member in cluster.running:
                assert [name for name in "tu" if member.node.streams.get(name).watermark().recovery] == expected
