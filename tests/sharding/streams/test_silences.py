"""The watermark of a silent topic (`idle.advance.ms`), on full nodes in virtual time."""

import asyncio
from functools import partial
from unittest.mock import patch

import pytest

from raft.interfaces import NodeId
from sharding.errors import WriterSchemaPendingError
from sharding.services.inserts import Inserts, NewRecord
from sharding.shards.retimer import BatchRetiming
from store.model.events import Record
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
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time

ADVANCE_MS = 5_000
# Without a recovery hold, only the measurement of silence protects a backlog.
CONFIGS = {"idle_advance_ms": str(ADVANCE_MS), "idle_ms": "1000", "recovery_ms": "0"}
slow = partial(pytest.param, marks=pytest.mark.evidence)


@pytest.fixture
def cluster_of(tmp_path):
    return partial(stream_cluster, tmp_path, configs=CONFIGS)


def lag_ms(cluster, name="t"):
    return wall_ms() - cluster.watermark(name).watermark_ms


async def separate_leaders(cluster):
    if cluster.leader("t", 1) is cluster.leader("t", 0):
        await cluster.transfer(1)
        await cluster.produce(1)
    return NodeId(cluster.leader("t", 0).node_id), NodeId(cluster.leader("t", 1).node_id)


@pytest.mark.parametrize(
    ("size", "has_remote_producers"), [(1, True), (1, False), pytest.param(3, True, marks=pytest.mark.evidence)]
)
async def test_every_deadline_passes_within_two_seconds_plus_the_setting(cluster_of, size, has_remote_producers):
    async with cluster_of(size, has_remote_producers=has_remote_producers) as cluster:
        await asyncio.sleep(6)
        first_tick = cluster.watermark().tick
        for _ in range(100):
            await asyncio.sleep(0.1)
            assert ADVANCE_MS <= lag_ms(cluster) <= ADVANCE_MS + 2_000
        assert cluster.watermark().tick - first_tick == 10
        await cluster.append("t", VALUE, ts=wall_ms() - ADVANCE_MS + 1)
        await cluster.produce(4)
        assert cluster.watermark().late_count == 0


async def test_the_setting_takes_effect_without_a_record_and_an_empty_topic_has_no_watermark(cluster_of):
    async with cluster_of(1, configs={}) as cluster:
        await cluster.create("empty", **CONFIGS)
        await asyncio.sleep(60)
        assert lag_ms(cluster) > 60_000
        await cluster.node(1).topic_admin.set_topic_configs("t", {"idle.advance.ms": str(ADVANCE_MS)})
        await asyncio.sleep(32)
        assert lag_ms(cluster) <= ADVANCE_MS + 2_000
        await cluster.node(1).topic_admin.set_topic_configs("t", {"idle.advance.ms": None})
        await asyncio.sleep(20)
        assert lag_ms(cluster) >= ADVANCE_MS + 19_000
        assert cluster.watermark("empty").watermark_ms is None


async def isolate_timekeeper(cluster):
    keeper, _ = await separate_leaders(cluster)
    cluster.network.isolate(keeper)
    # The other nodes elect leaders, but the producers reach only the isolated node.
    await asyncio.sleep(4)
    cluster.network.rejoin(keeper)


async def partition_all(cluster):
    for node_id in cluster.members:
        cluster.network.isolate(NodeId(node_id))
    await asyncio.sleep(20)
    for node_id in cluster.members:
        cluster.network.rejoin(NodeId(node_id))


@pytest.mark.parametrize(
    ("size", "outage"),
    [
        (1, restart),
        (1, stall),
        (1, reject),
        (3, partition_all),
        slow(3, reject_on_another_node),
        slow(3, restart),
        slow(3, stall),
        slow(3, lose_quorum),
        slow(3, isolate_timekeeper),
    ],
)
async def test_an_outage_of_the_broker_is_not_silence(cluster_of, size, outage):
    async with cluster_of(size) as cluster:
        await separate_leaders(cluster) if size > 1 else None
        buffered_ms = wall_ms() + 1
        await outage(cluster)
        await asyncio.sleep(2)
        await cluster.append("t", VALUE, index=1, ts=buffered_ms)
        await asyncio.sleep(33)
        assert cluster.watermark().late_count == 0
        assert lag_ms(cluster) <= ADVANCE_MS + 2_000


@pytest.mark.parametrize("size", [pytest.param(1, marks=pytest.mark.evidence), 3])
async def test_rejections_for_a_missing_writer_schema_are_not_silence(cluster_of, size):
    async with cluster_of(size) as cluster:
        await separate_leaders(cluster) if size > 1 else None
        await cluster.node(1).topic_admin.set_topic_configs("t", {"event.time.path": "ts"})
        await asyncio.sleep(0.5)
        buffered_ms = wall_ms() + 1
        with patch.object(BatchRetiming, "check_schemas", side_effect=WriterSchemaPendingError("schema 7")):
            for _ in range(10):
                with pytest.raises(WriterSchemaPendingError):
                    await cluster.append_once("t", VALUE, index=1)
                await asyncio.sleep(1)
        assert cluster.watermark().watermark_ms < buffered_ms
        await asyncio.sleep(9)
        assert cluster.watermark().watermark_ms > buffered_ms


async def test_a_replica_that_lags_does_not_feign_silence(cluster_of):
    async with cluster_of(3) as cluster:
        keeper, other = await separate_leaders(cluster)
        before_ms = wall_ms()
        cluster.network.hold(other, keeper)
        # This producer is ten seconds behind at the end, so it would be late if the watermark followed the clock.
        for number in range(20):
            await cluster.append("t", VALUE, index=1, ts=before_ms + number)
            await asyncio.sleep(0.5)
        assert cluster.watermark().watermark_ms <= before_ms + 20
        cluster.network.release(other, keeper)
        await asyncio.sleep(3)
        assert cluster.watermark().late_count == 0


@pytest.mark.parametrize(("size", "step_ms"), [(1, 600_000), slow(1, 86_400_000), (1, -20_000), slow(3, 600_000)])
async def test_a_clock_step_makes_no_punctual_event_late(cluster_of, size, step_ms):
    async with cluster_of(size) as cluster:
        await asyncio.sleep(8)
        before_ms = cluster.watermark().watermark_ms
        cluster.stepped_ms = step_ms
        await asyncio.sleep(35)
        assert before_ms < cluster.watermark().watermark_ms <= wall_ms() - ADVANCE_MS
        await cluster.append("t", VALUE, ts=wall_ms())
        await asyncio.sleep(2)
        assert cluster.watermark().late_count == 0


async def test_old_data_advances_at_the_speed_of_the_clock_and_its_lag_is_reported(cluster_of, caplog):
    async with cluster_of(1) as cluster:
        await cluster.create("old", **CONFIGS)
        await cluster.produce(1, name="old", behind_ms=86_400_000)
        await asyncio.sleep(40)
        assert 0 <= lag_ms(cluster, "old") - 86_400_000 - ADVANCE_MS <= 2_000
        assert caplog.text.count("timesplit splits old --seal --watermark now") == 1


async def test_an_open_transaction_holds_the_watermark(cluster_of):
    async with cluster_of(1) as cluster:
        producer, opened_ms = TransactionalProducer(cluster.node(1), "x"), wall_ms()
        await producer.init()
        await producer.write(cluster.node(1).topics.get("t"), 1, [Record(0, opened_ms, None, VALUE)], opened_ms)
        await asyncio.sleep(20)
        assert cluster.watermark().watermark_ms < opened_ms
        await producer.end(is_commit=True)
        await asyncio.sleep(8)
        found = cluster.watermark()
        assert (found.late_count, found.watermark_ms > opened_ms) == (0, True)


async def test_a_buffered_insert_is_flushed_before_the_watermark_passes_it(cluster_of):
    async with cluster_of(1, configs={**CONFIGS, "buffer_ms": "60000"}) as cluster:
        node, inserted_ms = cluster.node(1), wall_ms()
        record = NewRecord(key=None, value=VALUE, timestamp_ms=inserted_ms, partition=1)
        await Inserts(node, now_ms=wall_ms, limiter=None).insert(node.topics.get("t"), [record], "buffer")
        assert node.buffers.state().records == 1
        await asyncio.sleep(15)
        found = cluster.watermark()
        assert (node.buffers.state().records, found.late_count, found.watermark_ms > inserted_ms) == (0, 0, True)
