"""Unsent records survive packing and compaction, but not an erasure. The edge has real files."""

from contextlib import asynccontextmanager

import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.sync_catalog import DestinationRecord, SyncCatalog
from sharding.maintenance.disk_messages import format_disk_full
from sharding.sync.channel_rules import make_channel
from store.model.events import Record
from tests.sharding.maintenance.test_disk_budget import FULL, start_cluster
from tests.sharding.packs.test_compaction import MINUTE, SOON
from tests.sharding.packs.test_packer import packing_node, read_records
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append
from tests.support.sync_link import SyncLink, restart_sync
from tests.support.synced_nodes import make_destination

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def paused_edge(folder, configs):
    """Yield a node that syncs its topic `t` to its own topic `copy`, and its link."""
    async with packing_node(folder, FakeClock()) as edge:
        node = edge.node
        await restart_sync(node, link := SyncLink(lambda: node))
        await node.topic_admin.create_topic(NewTopic(name="t", partitions=1, configs=configs))
        await node.topic_admin.create_topic(NewTopic(name="copy", partitions=1))
        await node.sync.add("t", make_destination(topic="copy"))
        await node.sync.pause("t")
        yield edge, link


async def write(edge, first, end):
    for number in range(first, end):
        now_ms = edge.clock.now_ms()
        row = Record(0, now_ms - 1_000 + number, b"k%d" % (number % 2), b"%03d" % number * 300)
        await append(edge.instance.partition("t"), [row], now_ms=now_ms)


async def deliver(edge):
    await edge.node.sync.resume("t")
    assert (await edge.node.sync.wait("t", 30))[0]
    await edge.node.sync.pause("t")
    return [int(one.value[:3]) for one in await read_records(edge.instance.partition("copy"))]


async def compact(edge):
    edge.clock.advance(3 * MINUTE)
    await edge.node.maintenance.packer.rewriter.rewrite_due()
    return [one.offset for one in await read_records(edge.instance.partition("t"))]


async def test_compaction_leaves_unsent_records_alone(tmp_path):
    async with paused_edge(tmp_path, SOON) as (edge, link):
        await write(edge, 0, 10)
        await deliver(edge)
        await write(edge, 10, 60)
        await edge.until(lambda: edge.instance.partition("t").chain.index.first_offset > 10, step_ms=0)
        kept = await compact(edge)
        assert kept[-50:] == [*range(10, 60)]
        await write(edge, 60, 61)
        times = {one.offset: one.timestamp_ms for one in await read_records(edge.instance.partition("t"))}
        link.sent.clear()
        assert await deliver(edge) == [*range(61)]
        for _, one in link.sent:
            unsent = [ts for offset, ts in times.items() if offset >= one.end.offset]
            assert not unsent or min(times.values()) - 1 <= one.watermark_ms < min(unsent)
        assert await compact(edge) == [59, 60]


async def test_an_erasure_neither_waits_for_sync_nor_lets_its_records_be_sent(tmp_path):
    async with paused_edge(tmp_path, {}) as (edge, _):
        await write(edge, 0, 60)
        await edge.until(lambda: edge.instance.partition("t").chain.index.first_offset > 0, step_ms=0)
        assert 60 * 900 < (await edge.node.sync.get_status("t")).unsent_bytes < 60 * 1_000
        await edge.node.erasures.erase("t", b"k0")
        await edge.until(lambda: not edge.instance.partition("t").chain.erasures, step_ms=1_000)
        assert await deliver(edge) == [*range(1, 60, 2)]
        assert (await edge.node.sync.get_status("t")).gap_offset_count == 0


def test_a_replica_keeps_unsent_records_if_either_its_catalog_or_its_partition_is_behind():
    record = DestinationRecord(sync_id=b"new", destination=make_destination(), start_offsets=(5,))
    current, behind = SyncCatalog({b"t": record}), SyncCatalog()
    channel, outdated = make_channel(b"new", 9, bytes(8)), make_channel(b"old", 9, bytes(8))
    assert [current.find_unsent_offset(b"t", 0, one) for one in (channel, outdated, None)] == [9, 5, 5]
    assert [behind.find_unsent_offset(b"t", 0, one) for one in (channel, None)] == [9, None]
    assert current.find_unsent_offset(b"t", 1, None) == 0


async def test_the_error_of_a_full_disk_counts_only_unsent_records(tmp_path):
    async with start_cluster(tmp_path, 1) as cluster:
        node = cluster.node(1)
        await restart_sync(node, SyncLink(lambda: None))
        topic = await node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        for index in (0, 0, 0, 1):
            await cluster.append(topic, bytes(100), index=index)
        batch_bytes = (await node.sync.add("t", make_destination())).channels[1].unsent_bytes
        await node.sync.skip("t", partition=0, to_offset=1)
        cluster.spaces[1] = FULL
        await node.storage.describe_disks()
        await cluster.until(lambda: cluster.leader_and_rejection(topic)[1], what="records are rejected")
        assert f"{3 * batch_bytes} bytes of unsent records" in cluster.leader_and_rejection(topic)[1]
    assert "unsent" not in format_disk_full(1, 2, [])
