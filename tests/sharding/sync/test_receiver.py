"""The cloud commits each delivery once, together with the source's position."""

import asyncio
import copy
import os
from contextlib import asynccontextmanager

import pytest

from sharding.api.sources import Gap
from sharding.errors import (
    ForbiddenError,
    InvalidRequestError,
    NotLeaderError,
    PolicyViolationError,
    StorageFullError,
    UnknownSourceError,
)
from sharding.shards.commands.append import Append
from sharding.shards.commands.sources import Delivered
from sharding.sync import source_service
from sharding.sync.messages import Receipt
from tests.support.node_cluster import wall_ms
from tests.support.scripted_edge import ScriptedEdge
from tests.support.stream_cluster import VALUE, stream_cluster

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def cloud_with_edge(folder, size=1, **configs):
    async with stream_cluster(folder, size) as cloud:
        await cloud.create("in", **configs)
        yield cloud, await make_edge(cloud).open()


def make_edge(cloud, source="plant", **options):
    return ScriptedEdge(lambda: cloud.running[-1].node, source, topic="in", **options)


def stored(cloud, partition=0):
    return cloud.leader("in", partition).records("in", partition)


async def status(cloud):
    return (await cloud.running[0].node.sources.list_sources("in"))[0]


async def test_repeated_concurrent_and_delayed_deliveries_are_stored_once(tmp_path):
    async with cloud_with_edge(tmp_path, 3) as (cloud, edge):
        first = edge.make(b"a", b"b")
        receipts = await asyncio.gather(*(edge.post(first) for _ in range(5)))
        assert {one.position for one in receipts} <= {first.start, first.end}
        await edge.send(b"c")
        assert (await edge.post(first)).position == edge.position
        assert [(one.value, one.headers) for one in stored(cloud)] == [
            (value, (("timesplit.source", b"plant/0:%d" % offset),)) for offset, value in enumerate([b"a", b"b", b"c"])
        ]
        assert (await status(cloud)).delivered_count == 3


@pytest.mark.parametrize(
    ("source_count", "backlog_count", "entry_count"), [(3, 0, 1), (3, 1, 3), (2, 0, 2)], ids=["many", "backlog", "few"]
)
async def test_deliveries_of_many_sources_share_an_entry_unless_they_have_a_backlog(
    tmp_path, monkeypatch, source_count, backlog_count, entry_count
):
    monkeypatch.setattr(source_service, "ROUND_SOURCES_MIN", 3)
    monkeypatch.setattr(source_service, "ROUND_S", 10.0)
    async with cloud_with_edge(tmp_path) as (cloud, first):
        edges = [first, *[await make_edge(cloud, f"other-{at}").open() for at in range(1, source_count)]]
        await first.send()  # A round has just ended.
        shard, entries = cloud.leader("in").partition("in").shard, set()
        shard.observe_commands(Delivered, lambda _command, _result, at: entries.add(at.entry_index))
        async with asyncio.TaskGroup() as tasks:
            for edge in edges:
                tasks.create_task(edge.send(edge.source.encode(), backlog_count=backlog_count))
                await asyncio.sleep(1)
        assert len(entries) == entry_count
        assert [edge.position.offset for edge in edges] == [1] * source_count


async def test_records_and_position_share_one_entry_even_if_they_fill_the_buffer(tmp_path):
    async with cloud_with_edge(tmp_path, max_message_bytes="4000000") as (cloud, edge):
        shard, entries = cloud.leader("in").partition("in").shard, {}
        shard.observe_appends(lambda *_: entries.setdefault(Append, shard.applied))
        shard.observe_commands(Delivered, lambda *_: entries.setdefault(Delivered, shard.applied))
        await edge.send(os.urandom(2 << 20))
        assert entries[Append] == entries[Delivered]


async def test_positions_survive_cuts_checkpoints_and_the_loss_of_the_leader(tmp_path):
    async with cloud_with_edge(tmp_path, 3) as (cloud, edge):
        first = edge.make(VALUE)
        await edge.post(first)
        await cloud.node(1).shard_access.cut(cloud.node(1).topics.get("in").topic_id)
        for member in cloud.running:
            member.node.shard_access.get_shard_and_chain(member.node.topics.get("in").topic_id.bytes, 0)[
                0
            ].save_checkpoint()
        await cloud.restart(1)
        await cloud.crash((await cloud.wait_for_leader("in")).node_id)
        await cloud.wait_for_leader("in")
        assert (await edge.post(first)).position == first.end
        await edge.send(VALUE)
        assert len(stored(cloud)) == 2


async def test_a_leader_without_a_quorum_gives_no_receipt(tmp_path):
    async with cloud_with_edge(tmp_path, 3) as (cloud, edge):
        stale = edge.make(VALUE)
        await edge.send(VALUE)
        leader = cloud.leader("in")
        for node_id in [one for one in cloud.members if one != leader.node_id]:
            await cloud.crash(node_id)
        for result in await asyncio.gather(edge.post(stale), edge.send(VALUE), return_exceptions=True):
            assert isinstance(result, NotLeaderError)


async def test_a_copy_of_an_edge_cannot_continue_its_channel_until_it_replaces_it(tmp_path):
    async with cloud_with_edge(tmp_path) as (cloud, edge):
        clone, reimaged = copy.copy(edge), make_edge(cloud)
        await edge.send(b"original")
        assert (await clone.send(b"clone")).position == edge.position
        assert (await reimaged.send(is_opening=True)).position == edge.position
        await reimaged.open(replaced_id=edge.position.channel_id)
        await reimaged.send(b"reimaged")
        assert (await edge.send(b"replaced")).position == reimaged.position
        assert [one.value for one in stored(cloud)] == [b"original", b"reimaged"]


async def test_a_recreated_topic_has_no_position_and_registers_no_source(tmp_path):
    async with cloud_with_edge(tmp_path) as (cloud, edge):
        await cloud.node(1).topic_admin.delete_topic("in")
        await cloud.create("in")
        assert await edge.send(VALUE) == Receipt(None, drops_repeats=True, allows_metered=True)
        assert cloud.node(1).sources.list_topics() == []


@pytest.mark.parametrize(
    ("value", "fields", "fact"),
    [
        (VALUE, {"ts": 1 << 50}, "message.timestamp.after.max.ms"),
        (os.urandom(20_000), {}, "max.message.bytes"),
        # The second header's value would swallow the origin.
        (VALUE, {"headers": b"\x02\x20timesplit.source\x02x\x02y\x36"}, "malformed headers"),
        (VALUE, {"headers": b"\x02"}, "fewer headers"),
    ],
    ids=["future", "large", "forged", "truncated"],
)
async def test_a_rejected_record_moves_nothing_and_can_be_skipped(tmp_path, value, fields, fact):
    async with cloud_with_edge(tmp_path, max_message_bytes="10000") as (cloud, edge):
        start = edge.position
        receipt = await edge.send(value, **fields)
        assert (receipt.position, stored(cloud)) == (start, [])
        assert fact in receipt.rejection
        await edge.send(skipped=1, gap_cause="skipped", backlog_count=7)
        found = await status(cloud)
        assert ([*found.channels[0].gaps], found.gap_offset_count, found.backlog_count) == (
            [Gap(0, 1, "skipped")],
            1,
            7,
        )


async def test_a_delivery_that_outgrows_the_batch_limit_is_stored_compressed(tmp_path):
    async with cloud_with_edge(tmp_path, max_message_bytes="10000") as (cloud, edge):
        await edge.send(*[VALUE] * 1_000, headers=[("timesplit.source", b"sensor/0:1")])
        last = stored(cloud)[-1]
        assert (last.offset, last.value) == (999, VALUE)
        assert [value for _, value in last.headers] == [b"sensor/0:1", b"plant/0:999"]


async def test_a_full_disk_rejects_records_but_not_heartbeats(tmp_path):
    async with cloud_with_edge(tmp_path) as (cloud, edge):
        shard, delivery = cloud.leader("in").partition("in").shard, edge.make(VALUE)
        shard.replica_disk_error = "The disk is full."
        with pytest.raises(StorageFullError):
            await edge.post(delivery)
        assert (await edge.send()).position == delivery.start
        shard.replica_disk_error = ""
        assert (await edge.post(delivery)).position == delivery.end


async def test_the_receipt_for_a_throttled_stream_is_delayed(tmp_path):
    async with cloud_with_edge(tmp_path) as (cloud, edge):
        partition, delivery = cloud.leader("in").partition("in"), edge.make(VALUE, VALUE)
        partition.shard.record_delays_ms = {partition.topic.topic_id.bytes: 300.0}
        receipt = asyncio.ensure_future(edge.post(delivery))
        await asyncio.sleep(0.5)
        assert (len(stored(cloud)), receipt.done()) == (2, False)
        assert (await receipt).position == delivery.end


async def test_the_source_field_overrides_what_a_device_claims(tmp_path):
    async with cloud_with_edge(tmp_path, sync_source_field="site") as (cloud, edge):
        await edge.send(b'{"site":"other"}', b"text")
        assert [one.value for one in stored(cloud)] == [b'{"site":"plant"}', b"text"]


async def test_a_source_belongs_to_its_first_user_until_an_administrator_changes_that(tmp_path):
    async with cloud_with_edge(tmp_path) as (cloud, edge):
        sources, edge.principal = cloud.node(1).sources, "User:other"
        with pytest.raises(ForbiddenError, match="--owner"):
            await edge.send(VALUE)
        await sources.add("in", "plant", owner="User:other")
        await edge.send(VALUE)
        await sources.retire("in", "plant")
        with pytest.raises(PolicyViolationError, match="retired"):
            await edge.send(VALUE)
        await sources.add("in", "plant")
        await edge.send(VALUE)
        assert (len(stored(cloud)), (await status(cloud)).owner) == (2, "User:other")
        with pytest.raises(UnknownSourceError):
            await sources.retire("in", "unknown")


async def test_sources_are_spread_over_the_partitions_and_late_records_are_counted(tmp_path):
    async with cloud_with_edge(tmp_path, 3, sync_hold_ms="0") as (cloud, edge):
        await (await make_edge(cloud, "second").open()).send(VALUE)
        await asyncio.sleep(10)
        await edge.send(VALUE, VALUE, ts=[wall_ms() - 60_000, wall_ms()])
        found = await cloud.node(1).sources.list_sources("in")
        assert [(one.name, one.partition, one.late_count) for one in found] == [("plant", 0, 1), ("second", 1, 0)]
        led = [one.name for member in cloud.running for one in member.node.sources.list_led_sources().get("in", ())]
        assert sorted(led) == ["plant", "second"]


async def test_topics_that_cannot_have_sources_say_so(tmp_path):
    async with cloud_with_edge(tmp_path) as (cloud, _):
        node = cloud.node(1)
        with pytest.raises(PolicyViolationError, match=r"late\.policy"):
            await node.topic_admin.set_topic_configs("in", {"late.policy": "reject"})
        await cloud.create("strict", late_policy="reject")
        with pytest.raises(PolicyViolationError, match=r"late\.policy"):
            await node.sources.add("strict", "plant")
        with pytest.raises(InvalidRequestError, match="view"):
            await node.sources.add("in.__time", "plant")
        with pytest.raises(InvalidRequestError, match="source name"):
            await node.sources.add("in", "a/b")
