"""The cloud leaves out repeated, returned and erased records, and no others."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from sharding.api.sync import SyncCause, SyncState
from sharding.shards import inbound_channels
from sharding.sync import batch_preparer, source_service
from sharding.sync.messages import encode_message
from sharding.sync.repeats import select_compacted_repeats
from store.model.events import Record
from tests.support.node_cluster import wall_ms
from tests.support.partitions import append
from tests.support.synced_nodes import SCHEMA, make_destination, numbered, synced_nodes
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


async def write(edge, *rows):
    """Append (timestamp, key, value) rows."""
    await append(edge[1].partition("t"), [Record(at, *row) for at, row in enumerate(rows)], now_ms=wall_ms())


async def add_again(edge, rows=None):
    """Replace the destination, and with `rows` also the topic, and resume."""
    await edge.sync.remove("t")
    if rows is not None:
        await edge.node(1).topic_admin.delete_topic("t")
        await edge.create()
        await write(edge, *rows)
    await edge.add()
    assert (await edge.until_stopped()).state is SyncState.DIVERGED
    await edge.sync.resume("t")


def list_numbers(nodes, topic="t"):
    return [json.loads(one)["n"] for one in nodes.values(topic)]


@pytest.mark.parametrize(
    "configs",
    [
        {},
        {"schema": SCHEMA, "sync_source_field": "s"},
        {"message_timestamp_type": "LogAppendTime"},
        {"event_time_path": "time"},
        {"cleanup_policy": "compact"},
    ],
    ids=" ".join,
)
async def test_a_restored_edge_repeats_nothing_and_loses_no_record_with_a_reused_offset(configs):
    async with synced_nodes(cloud_configs=configs) as (edge, cloud):
        now_ms = wall_ms()
        rows = [(now_ms - n % 7, b"k%d" % n, b'{"n":%d,"time":%d}' % (n, now_ms - n)) for n in range(700)]
        await write(edge, *rows[:600])
        await edge.add()
        await edge.drain()
        await add_again(edge, rows[:551] + rows[600:])
        await edge.drain()
        assert (list_numbers(cloud), (await cloud.source()).repeated_count) == ([*range(700)], 551)


@pytest.mark.parametrize("timestamp_type", ["CreateTime", "LogAppendTime"])
async def test_a_new_device_may_write_the_same_value_at_the_same_offset(timestamp_type):
    async with synced_nodes(cloud_configs={"message_timestamp_type": timestamp_type}) as (edge, cloud):
        await write(edge, (wall_ms(), None, b"on"))
        await edge.add()
        await edge.drain()
        await asyncio.sleep(1)
        await add_again(edge, [(wall_ms(), None, b"on")])
        await edge.drain()
        assert cloud.values() == [b"on", b"on"]


async def test_without_timestamps_an_equal_value_after_a_different_one_is_new_and_one_before_it_is_reported(caplog):
    async with synced_nodes(cloud_configs={"message_timestamp_type": "LogAppendTime"}) as (edge, cloud):
        await write(edge, (1, None, b"on"), (2, None, b"on"), (3, None, b"on"), (3, None, b"on"))
        await edge.add()
        await edge.drain()
        await add_again(edge, [(1, None, b"on"), (4, None, b"off"), (5, None, b"on")])
        await edge.drain()
        await write(edge, (6, None, b"on"))
        await edge.drain()
        assert cloud.values() == [b"on"] * 4 + [b"off", b"on", b"on"]
        assert ((await cloud.source()).unverified_count, "offsets 0 to 2" in caplog.text) == (1, True)


async def test_a_resumed_channel_waits_for_a_transaction_that_hides_its_records_also_across_a_restart():
    async with synced_nodes() as (edge, cloud):
        producer = TransactionalProducer(cloud.node(1), "app")
        await producer.init()
        await producer.write(cloud.node(1).topics.get("t"), 0, cloud[1].rows(b"own"), wall_ms())
        await edge.append("t", b"a")
        await edge.add()
        await edge.drain()
        await add_again(edge)
        assert "open transaction" in (await edge.sync.wait("t", 8))[1].problem.message
        await edge.sync.pause("t")
        await producer.end(is_commit=True)
        await cloud.stop(1)
        await cloud.start(1)
        await edge.sync.resume("t")
        await edge.drain()
        assert ((source := await cloud.source()).delivered_count, source.repeated_count) == (1, 1)


def test_a_value_that_compaction_has_removed_never_ends_up_as_the_latest():
    assert select_compacted_repeats([b"a", b"b", b"a"], {1, 2}) == {0, 1, 2}
    assert select_compacted_repeats([b"a", b"b", b"c"], {0, 2}) == {0}


@asynccontextmanager
async def linked_topics(sources, targets, **configs):
    """Yield a node whose topic `t{i}` has the record `i` twice, and is synced to `t{targets[i]}` as `sources[i]`."""
    async with synced_nodes() as (edge, _):
        edge.link.get_node = lambda: edge.node(1)
        for at in range(max(len(sources), max(targets) + 1)):
            await edge.create(f"t{at}", **(configs if at == 1 else {}))
            await edge.append(f"t{at}", *numbered(at, at + 1) * 2)
        for at, (source, target) in enumerate(zip(sources, targets, strict=True)):
            await edge.sync.add(f"t{at}", make_destination(topic=f"t{target}", source=source, linger_ms=100))
        await asyncio.sleep(3)
        yield edge


@pytest.mark.parametrize(
    ("sources", "configs"),
    [
        ("ab", {"message_timestamp_type": "LogAppendTime"}),
        ("abcde", {"schema": SCHEMA, "sync_source_field": "s"}),
        ("aaa", {}),
    ],
)
async def test_every_topic_of_a_cycle_gets_each_record_once_and_reports_the_cycle(sources, configs):
    count = len(sources)
    async with linked_topics(sources, [*range(1, count), 0], **configs) as edge:
        for name in edge.sync.list_topics():
            assert (await edge.drain(name)).problem.cause is SyncCause.CYCLE
            assert sorted(list_numbers(edge, name)) == sorted([*range(count)] * 2)
            (source,) = await edge.node(1).sources.list_sources(name)
            assert (source.cycle_count, source.unverified_count) == (2, 0)
        await edge.sync.remove("t0")
        assert (await edge.sync.resume("t1")).problem is None


async def test_neither_forwarded_nor_deleted_records_return_through_a_cycle():
    async with linked_topics("abc", [1, 0, 0]) as edge:
        assert sorted(list_numbers(edge, "t0")) == sorted(list_numbers(edge, "t1")) == [0, 0, 1, 1, 2, 2]
        await edge.sync.pause("t1")
        await edge.append("t0", b"deleted")
        await edge.drain("t0")
        await edge[1].partition("t0").raise_log_start(7)
        await edge.sync.resume("t1")
        await edge.drain("t1")
        assert edge[1].partition("t0").high_watermark == 7


async def test_a_chain_whose_hops_share_a_name_is_no_cycle():
    async with linked_topics("aaaa", [1, 2, 3, 4]) as edge:
        assert sorted(list_numbers(edge, "t4")) == sorted([*range(5)] * 2)
        assert not any(one.problem for one in edge.sync.list_led_statuses())


@pytest.mark.parametrize("ids_max", [16, 0])
async def test_a_chain_with_one_name_and_identical_records_is_no_cycle(ids_max, monkeypatch):
    monkeypatch.setattr(inbound_channels, "UPSTREAM_IDS_MAX", ids_max)
    async with linked_topics("aaa", [1, 2, 3]) as edge:
        now_ms = wall_ms()
        # The last record has the same offset as the first.
        for name, values in ("t2", [b"on"]), ("t0", [b"off"] * 4), ("t0", [b"on"]):
            await append(edge[1].partition(name), edge[1].rows(*values, ts=now_ms), now_ms=now_ms)
            await asyncio.sleep(2)
        assert edge.values("t3").count(b"on") == 2


@pytest.mark.parametrize(("second", "dropped_count"), [(b"on", 5), (b"off", 0)])
async def test_behind_an_older_relay_only_equal_records_are_dropped_and_reported(
    second, dropped_count, monkeypatch, caplog
):
    monkeypatch.setattr(inbound_channels.InboundChannels, "list_upstream_ids", lambda _: None)
    async with linked_topics("aba", [1, 2, 3]) as edge:
        now_ms = wall_ms()
        for name, values in ("t2", [b"on"] * 5), ("t0", [b"off"] * 4), ("t0", [b"on", second, b"on", b"on", b"on"]):
            await append(edge[1].partition(name), edge[1].rows(*values, ts=now_ms), now_ms=now_ms)
            await asyncio.sleep(2)
        (source,) = await edge.node(1).sources.list_sources("t2")
        assert (source.unverified_count, len(edge.values("t2"))) == (dropped_count, 20 - dropped_count)
        assert ("5 records of source 'b'" in caplog.text) == bool(dropped_count)


async def test_a_device_with_the_name_of_a_site_in_a_cycle_loses_nothing_at_offsets_that_the_site_has_deleted():
    async with linked_topics("abca", [1, 0, 1, 2]) as edge:
        await edge[1].partition("t0").raise_log_start(8)
        await edge.append("t3", b"new")
        await asyncio.sleep(2)
        assert edge[1].partition("t0").high_watermark == 9


async def test_a_topic_that_is_synced_to_itself_is_blocked():
    async with linked_topics("a", [0]) as edge:
        is_delivered, status = await edge.sync.wait("t0", 60)
        assert (is_delivered, status.state, status.problem.cause) == (False, SyncState.BLOCKED, SyncCause.CYCLE)
        assert (list_numbers(edge, "t0"), edge.node(1).sources.list_topics()) == ([0, 0], [])


@pytest.mark.parametrize("is_concurrent", [False, True])
async def test_records_that_precede_an_erasure_are_counted_and_not_stored(monkeypatch, is_concurrent):
    async def erase(*arguments):
        monkeypatch.setattr(batch_preparer, "validate_produced_batch", validate)
        await cloud.node(1).erasures.erase("t", b"ann")
        return arguments and await validate(*arguments)

    async with synced_nodes() as (edge, cloud):
        validate, before_ms = batch_preparer.validate_produced_batch, wall_ms() - 1
        await write(edge, (before_ms, b"ann", b"old"), (before_ms, b"bob", b"other"), (before_ms, None, b"keyless"))
        monkeypatch.setattr(batch_preparer, "validate_produced_batch", erase)
        if not is_concurrent:
            await erase()
        await edge.add()
        await edge.drain()
        for row in ((before_ms, b"ann", b"backdated"), (wall_ms(), b"ann", b"new")):
            await write(edge, row)
            await edge.drain()
        source = await cloud.source()
        assert cloud.values() == [b"other", b"keyless", b"new"]
        assert (source.erased_count, source.delivered_count, source.gap_offset_count) == (2, 3, 0)


@pytest.mark.parametrize("is_old_cloud", [True, False])
async def test_a_diverged_channel_warns_of_repeats_only_if_the_cloud_would_store_them(monkeypatch, is_old_cloud):
    if is_old_cloud:
        # The defaults of a receipt describe a cloud of release 0.1.
        monkeypatch.setattr(source_service, "_encode_receipt", encode_message)
    async with synced_nodes() as (edge, _):
        await edge.add()
        await edge.drain()
        await edge.sync.remove("t")
        await edge.add()
        await edge.until_stopped()
        _, status = await edge.sync.wait("t", 0)
        assert any("twice" in one.warning for one in status.channels) == is_old_cloud
