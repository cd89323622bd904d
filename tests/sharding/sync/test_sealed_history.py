"""History that only runs or the bucket have is delivered. The nodes sync their stream `s` to their own topic `t`."""

import shutil
from contextlib import asynccontextmanager
from random import Random
from unittest.mock import AsyncMock

import pytest

from sharding.api.sources import Gap
from sharding.api.sync import SyncCause
from sharding.api.topics import NewTopic
from sharding.errors import SealingError
from sharding.sync import pacing, sealed_history
from store.model.events import Record
from tests.sharding.streams.runs.test_split_repair import (
    get_folder,
    scrub,
    short_repair_pauses,  # noqa: F401 - a fixture
    wait_for_lost,
)
from tests.sharding.streams.runs.test_tiering import configure, short_pauses, wait_for_storage  # noqa: F401 - a fixture
from tests.support.memory_bucket import MemoryBucket
from tests.support.node_cluster import wall_ms
from tests.support.partitions import append_with_retry
from tests.support.spread_cluster import spread_cluster
from tests.support.sync_link import SyncLink, restart_sync
from tests.support.synced_nodes import SCHEMA, make_destination, numbered

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def sealed_stream(folder, replicas=((1,),), bucket=None):
    """Yield the nodes, the link and the records of the last partition, whose log starts after three splits of 20."""
    async with spread_cluster(folder, len(replicas), *([bucket.settings()] if bucket else [])) as nodes:
        topic = await nodes.create_on("s", [[*one] for one in replicas], schema=SCHEMA, history_retention_bytes="-1")
        await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", replicas=[[1]]))
        link, index, random = SyncLink(lambda: nodes.node(1)), len(replicas) - 1, Random(1)
        for member in nodes.running:
            await restart_sync(member.node, link)
        rows = [
            Record(at, 10 * at + random.randrange(300), b"k%d" % (at % 4), value, (("h", None),) * (at % 2))
            for at, value in enumerate(numbered(0, 70))
        ]
        leader = await nodes.wait_for_leader(topic, index)
        for first in range(0, 70, 20):
            batch = [one._replace(offset=at) for at, one in enumerate(rows[first : first + 20])]
            await append_with_retry(lambda: leader.partition("s", index), batch, wall_ms)
            if first < 60:
                await nodes.seal(topic)
        await configure(nodes, retention_bytes="1")
        await nodes.until(lambda: leader.services.sealed_until(topic.topic_id.bytes, index) == 60)
        await leader.node.shard_access.catalog_barrier()
        await leader.node.maintenance.retention.expire_all()
        assert leader.partition("s", index).log_start == 60
        yield nodes, link, rows


async def deliver(nodes):
    """Return the status, and the delivered records with their edge offsets."""
    is_delivered, status = await nodes.node(1).sync.wait("s", 30)
    assert is_delivered, status
    return status, [
        one._replace(offset=int(one.headers[-1][1].split(b":")[1]), headers=one.headers[:-1])
        for one in nodes[1].records("t")
    ]


@pytest.mark.parametrize("replicas", [[[1]], [[1], [2]]], ids=["local", "spread"])
@pytest.mark.real_time
async def test_history_is_kept_until_it_has_arrived_in_order_and_above_the_watermark(tmp_path, monkeypatch, replicas):
    monkeypatch.setattr(sealed_history, "STEPS_MAX", 7)
    monkeypatch.setattr(sealed_history, "RECORDS_MAX", 11)
    monkeypatch.setattr(pacing, "FIRST_BYTES", 100)
    async with sealed_stream(tmp_path, replicas) as (nodes, link, rows):
        link.is_down = True
        status = await nodes.node(1).sync.add("s", make_destination())
        assert (status.unsent_count, status.oldest_unsent_ms) == (70, min(one.timestamp_ms for one in rows))
        await configure(nodes, history_retention_bytes="0")
        await nodes[1].services.expiry.check()
        link.is_down = False
        status, delivered = await deliver(nodes)
        assert (delivered, status.gap_offset_count) == (rows, 0)
        for _, one in link.sent:
            assert not one.records or all(one.watermark_ms < row.timestamp_ms for row in rows[one.end.offset :])
        await nodes[1].services.expiry.check()
        await nodes.until(lambda: len(nodes.history(1, "s").published) == 1)


async def test_history_is_on_time_in_a_stream_that_is_further_ahead_than_the_hold(tmp_path, monkeypatch):
    for name in "FIRST_BYTES", "BYTES_MAX":
        monkeypatch.setattr(pacing, name, 300)
    async with sealed_stream(tmp_path) as (nodes, link, rows):
        node, link.latency_s = nodes.node(1), 0.03
        configs = {"idle.ms": "0", "tick.ms": "10", "lateness.ms": "0"}
        await node.topic_admin.create_topic(NewTopic(name="u", replicas=[[1]], schema=SCHEMA, configs=configs))
        await node.sources.add("u", "plant")
        await nodes.append("u", *numbered(0, 1))
        await node.sync.add("s", make_destination(topic="u"))
        assert (await node.sync.wait("s", 30))[0]
        await nodes.until(lambda: (node.streams.get("u").watermark().watermark_ms or 0) > 1_000)
        (source,) = await node.sources.list_sources("u")
        assert (source.delivered_count, source.late_count) == (len(rows), 0)


async def test_deletions_erasures_and_the_filter_apply_to_history(tmp_path):
    async with sealed_stream(tmp_path) as (nodes, link, rows):
        link.is_down = True
        await nodes[1].partition("s").raise_log_start(5)
        await nodes.node(1).sync.add("s", make_destination(where="n != 30"))
        await nodes[1].partition("s").raise_log_start(9)
        await nodes.node(1).erasures.erase("s", b"k0")
        link.is_down = False
        status, delivered = await deliver(nodes)
        assert delivered == [one for one in rows[9:] if one.key != b"k0" and one.offset != 30]
        assert status.channels[0].gaps == [Gap(5, 9, "deleted")]


async def test_evicted_history_waits_for_the_bucket(tmp_path):
    async with sealed_stream(tmp_path, bucket=(bucket := MemoryBucket())) as (nodes, _, rows):
        await configure(nodes, remote_storage_enable="true", local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        bucket.failing = {"read"}
        await nodes.node(1).sync.add("s", make_destination())
        is_delivered, status = await nodes.node(1).sync.wait("s", 30)
        assert (is_delivered, status.problem.cause) == (False, SyncCause.OBJECT_STORE)
        bucket.failing = set()
        assert (await deliver(nodes))[1] == rows


async def test_adding_a_destination_again_delivers_only_the_history_that_it_had_left_out(tmp_path, monkeypatch, caplog):
    async with sealed_stream(tmp_path) as (nodes, _, rows):
        sync = nodes.node(1).sync
        with monkeypatch.context() as patch:
            patch.setattr(sealed_history.SealedHistory, "find_first_offset", lambda _, log_start: log_start)
            await sync.add("s", make_destination())
        await deliver(nodes)
        assert "sealed offsets 0 to 59" in (await sync.wait("s", 30))[1].channels[0].warning
        await sync.remove("s")
        await sync.add("s", make_destination())
        assert not (await sync.wait("s", 30))[0]
        await sync.resume("s")
        assert (await deliver(nodes))[1] == rows[60:] + rows[:60]
        assert caplog.text.count("sealed offsets") == caplog.text.count("sealed offsets 0 to 59") == 1
        assert "sealed offsets" not in (await sync.wait("s", 30))[1].channels[0].warning


@pytest.mark.parametrize("replicas", [[[1]], [[1], [2]]], ids=["local", "spread"])
async def test_a_lost_split_blocks_the_channel_and_a_skip_gives_up_only_its_records(tmp_path, replicas):
    async with sealed_stream(tmp_path, replicas) as (nodes, _, rows):
        # Retention has removed the records, so the copies of their ticks may or may not be deleted by now.
        for member in nodes.running:
            member.services.tick_copies.read = AsyncMock(side_effect=SealingError("No node has the ticks."))
        shutil.rmtree(get_folder(nodes, 1, nodes.history(1, "s").published[1].number))
        await scrub(nodes)
        await wait_for_lost(nodes, 1)
        sync = nodes.node(1).sync
        await sync.add("s", make_destination())
        is_delivered, status = await sync.wait("s", 10)
        assert (is_delivered, status.problem.cause) == (False, SyncCause.LOCAL_DISK)
        assert status.channels[-1].offset == 20
        await sync.skip("s")
        status, delivered = await deliver(nodes)
        assert (delivered, status.channels[-1].gaps) == (rows[:20] + rows[40:], [Gap(20, 40, "skipped")])
