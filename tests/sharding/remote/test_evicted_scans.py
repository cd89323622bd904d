"""Time scans, seals, live indexes and edge sync's backlog on records that only the object store has."""

import pytest

from sharding.errors import RemoteStorageError, SealingError
from sharding.sync.backlog import BacklogTimes, measure_bytes
from store.model.queries import EventsQuery
from tests.sharding.packs.test_packer import is_log_truncated, packing_node
from tests.sharding.packs.test_plain_topics import check, plain_topic
from tests.sharding.remote.pack_sites import EVICTED, short_pauses  # noqa: F401 - a fixture
from tests.sharding.streams.test_streams import Workload, query_events
from tests.support.fake_clock import FakeClock
from tests.support.memory_bucket import MemoryBucket


async def fill(node, topic, workload):
    for _ in range(20):
        for partition in range(2):
            times = [node.clock.now_ms() - workload.random.randrange(500) for _ in range(24)]
            first = await node.append(topic, partition, times)
            workload.events += [(one, partition, first + at) for at, one in enumerate(times)]
        node.clock.advance(20)


async def until_evicted(node, topic):
    partitions = [node.node.partitions.get(topic, index) for index in range(2)]
    await node.until(
        lambda: is_log_truncated(node) and all(one.local_start == one.high_watermark for one in partitions)
    )
    await node.until(lambda: not any(shard.history.files() for shard in node.node.shards.values()))


@pytest.mark.parametrize("change", ["seal", pytest.param("schema", marks=pytest.mark.evidence)])
async def test_an_evicted_plain_topic_is_scanned_and_sealed(tmp_path, change):
    bucket, workload = MemoryBucket(), Workload(1)
    async with packing_node(tmp_path, FakeClock(), remote=bucket.settings()) as node:
        topic = await plain_topic(node, **EVICTED)
        await fill(node, topic, workload)
        await until_evicted(node, topic)
        bucket.failing = {"read"}
        with pytest.raises(RemoteStorageError):
            await query_events(node, topic, EventsQuery())
        partition = node.node.partitions.get(topic, 0)
        assert measure_bytes(partition.shard, partition.chain, 0) == pytest.approx(
            partition.chain.newest.size_bytes, 0.1
        )
        bucket.failing = set()
        await check(node, topic, workload)
        await (backlog := BacklogTimes(partition.shard, partition.chain)).update(0)
        assert backlog.find_least_ms(0) == min(one[0] for one in workload.events if one[1] == 0)
        if change == "schema":
            await node.node.topic_admin.set_topic_configs("t", {"schema": '{"n": "long"}'})
            await node.until(lambda: node.services.topics.by_id[topic.topic_id.bytes].live_index is not None)
            await node.settle(topic)
            await check(node, topic, workload)
        await node.seal(topic)
        assert node.services.sealed_until(topic.topic_id.bytes, 0) == 480
        await check(node, topic, workload)


@pytest.mark.evidence
async def test_a_seal_of_more_evicted_records_than_fit_is_reported_and_the_topic_can_be_plain_again(tmp_path):
    async with packing_node(tmp_path, FakeClock(), remote=MemoryBucket().settings()) as node:
        topic, workload = await plain_topic(node, **EVICTED), Workload(1)
        await fill(node, topic, workload)
        await until_evicted(node, topic)
        packs = node.node.catalog.remote.get_topic(topic.topic_id.bytes).packs
        for shard in node.node.shards.values():
            # The download would fit, but not the runs too.
            shard.disk_allowance.remaining_bytes = sum(one.stored.size_bytes for one in packs)
            shard.disk_allowance.job_bytes_max = 1
        await node.node.topic_admin.set_topic_configs("t", {"schema": '{"n": "long"}'})
        with pytest.raises(SealingError, match=r"bytes of disk space.*plain topic again"):
            await node.seal(topic)
        assert not [*tmp_path.glob("topics/**/evicted")]
        assert node.node.maintenance._measure_unsealed() == 0
        for shard in node.node.shards.values():
            shard.disk_allowance.remaining_bytes = 1 << 30
        await fill(node, topic, workload)
        await node.node.topic_admin.set_topic_configs("t", {"schema": None})
        await until_evicted(node, topic)
        await check(node, topic, workload)


async def test_a_stream_uploads_only_sealed_records(tmp_path):
    async with packing_node(tmp_path, FakeClock(), remote=MemoryBucket().settings()) as node:
        topic = await node.create(**EVICTED)
        await fill(node, topic, Workload(1))
        await node.settle(topic)
        assert not await node.node.remote_packs.uploader.upload_due()
        assert node.node.partitions.get(topic, 0).uploaded_end is None
        await node.seal(topic)
        await until_evicted(node, topic)
