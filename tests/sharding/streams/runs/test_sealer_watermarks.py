"""Seals and ticks that no new record causes: manual seals, new schemas and splits that have only ticks."""

import asyncio
from unittest.mock import Mock

import pytest

from sharding.api.topics import NewTopic
from sharding.maintenance.disk_messages import UsageEntry, make_advice
from store.index.tick_emission import ViewKind
from tests.support.backup_nodes import backup_nodes
from tests.support.environments import merge_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


async def seal(node, at_least_ms=None):
    sealing = asyncio.ensure_future(node.node.streams.get("t").seal(at_least_ms=at_least_ms))
    await node.until(sealing.done)
    return await sealing


def watermark_ms(node):
    return node.node.streams.get("t").watermark().watermark_ms


async def test_a_seal_with_nothing_to_seal_advances_the_watermark(tmp_path):
    clock = FakeClock()
    start_ms = clock.now_ms() - 100_000
    async with time_node(tmp_path, clock) as node:
        topic = await node.create()
        assert (await seal(node), watermark_ms(node)) == (None, None)
        assert (await seal(node, start_ms), watermark_ms(node)) == (None, start_ms)
        await node.append(topic, 0, [start_ms + 10])
        assert (await seal(node)).count == 1
        assert (await seal(node, start_ms + 500), watermark_ms(node)) == (None, start_ms + 500)
        assert (await seal(node, start_ms + 400), watermark_ms(node)) == (None, start_ms + 500)
        before_ms = clock.now_ms()
        assert await seal(node, before_ms + 86_400_000) is None
        assert before_ms <= watermark_ms(node) <= clock.now_ms()
        await node.append(topic, 1, [start_ms + 20])
        assert (await seal(node)).count == 1


async def test_a_seal_that_meets_an_automatic_one_makes_the_newest_events_historic(tmp_path):
    clock, has_started, may_finish = FakeClock(), asyncio.Event(), asyncio.Event()

    async def merge(job):
        has_started.set()
        await may_finish.wait()
        return await merge_in_thread(job)

    async with time_node(tmp_path, clock, run_merge=merge) as node:
        topic = await node.create(partitions=1, idle_ms="3600000", split_ms="1000")
        newest_ms, sealer = clock.now_ms() - 50_000, node.services.sealer
        await node.append(topic, 0, [newest_ms - 10_000, newest_ms])
        await node.until(has_started.is_set, step_ms=50)
        assert watermark_ms(node) < newest_ms
        sealing = asyncio.ensure_future(node.node.streams.get("t").seal())
        await node.until(lambda: sealer._seal_ms)
        may_finish.set()
        await node.until(sealing.done)
        await sealing
        assert watermark_ms(node) >= newest_ms
        assert sum(one.count for one in node.node.streams.get("t").splits() if one.state == "historic") == 2


async def test_the_open_split_counts_carried_events_until_the_advised_seal_releases_their_records(tmp_path):
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(partitions=1, idle_ms="3600000", lateness_ms="5000")
        newest_ms, stream = clock.now_ms() - 50_000, node.node.streams.get("t")
        await node.append(topic, 0, [newest_ms - 10_000, newest_ms - 1, newest_ms])
        await node.services.sealer.end_split(topic.topic_id.bytes)
        await node.until(stream.describe_sealed_splits)
        assert [(one.state, one.count) for one in await stream.describe_splits()] == [("historic", 1), ("open", 2)]
        assert node.node.maintenance.find_sealed_end(topic.topic_id.bytes, 0) == 1

        assert "`timesplit splits t --seal`" in make_advice([UsageEntry("t", "pack", "unsealed", 1)])[0]
        await seal(node)
        assert [one.count for one in await stream.describe_splits()] == [1, 2, 0]
        await node.until(lambda: node.node.maintenance.find_sealed_end(topic.topic_id.bytes, 0) == 3)


async def test_a_topic_that_gets_its_schema_after_its_last_record_gets_a_watermark(tmp_path):
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2, configs={"idle.ms": "0"}))
        await node.append(topic, 1, [5_000, 7_000])
        await node.until(lambda: not node.services.timekeeper._due_ms, step_ms=500)
        await node.node.topic_admin.set_topic_configs("t", {"schema": '{"n": "long"}'})
        await node.until(lambda: node.services.timekeeper.last_tick(topic.topic_id.bytes).number)
        await node.settle(topic)
        assert watermark_ms(node) == 7_000


async def test_a_split_with_only_ticks_is_sealed_and_its_ticks_leave_memory(tmp_path):
    clock = FakeClock()
    start_ms = clock.now_ms() - 100_000
    async with time_node(tmp_path, clock, idle_ticks_max=3) as node:
        topic = await node.create()
        await node.append(topic, 0, [start_ms])
        await seal(node)
        local = node.services.topics.by_id[topic.topic_id.bytes]
        splits = node.services.topics.shard_and_chain(local.topic, 0)[1].splits
        for number in (1, 2):
            for _ in range(3):
                await seal(node, watermark_ms(node) + 1_000)
            await node.until(lambda number=number: local.history.last_published.number == number)
            await node.until(lambda: all(len(split.ticks) <= 1 for split in splits))
        assert local.history.sealed.watermark_ms == start_ms + 6_000
        await node.ready(topic)
        ticks = await node.read(topic, ViewKind.TICKS)
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic)
        assert await node.read(topic, ViewKind.TICKS) == ticks
        assert len(await node.read(topic, ViewKind.TIME)) == 1


async def test_splits_with_only_ticks_are_merged_even_after_a_deletion(tmp_path):
    clock = FakeClock()
    start_ms = clock.now_ms() - 100_000
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(partitions=1)
        await node.append(topic, 0, [start_ms, start_ms])
        await seal(node)
        await node.node.partitions.get(topic, 0).raise_log_start(1)
        history = node.services.topics.by_id[topic.topic_id.bytes].history
        for number in range(1, 10):
            await seal(node, start_ms + 1_000 * number)
            await node.services.sealer.end_split(topic.topic_id.bytes, watermark_ms(node), allow_empty=True)
            await node.until(lambda number=number: history.last_published.number == number)
        await node.ready(topic)
        before = await node.read(topic, ViewKind.TICKS)
        await node.merge_runs()
        assert len(history.published) == 3
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic)
        assert await node.read(topic, ViewKind.TICKS) == before


@pytest.mark.real_time
async def test_a_restore_seals_idle_ticks_as_it_loads_them(tmp_path, monkeypatch):
    monkeypatch.setattr("timesplit.backups.topic_loader.SPLIT_TICKS", 2)
    monkeypatch.setattr("timesplit.backups.topic_loader.REQUEST_TICKS_MAX", 2)
    start_ms = 1_600_000_000_000
    async with backup_nodes(tmp_path) as nodes:
        configs = {"schema": '{"n": "long"}', "idle.advance.ms": "86400000"}
        await nodes.http("POST", "/topics", {"name": "t", "configs": configs})
        await nodes.append("t", b"{}", ts=start_ms)
        for second in range(6):
            await nodes.http("POST", "/topics/t/splits/seal", watermark=start_ms + 1_000 * second)
        await nodes.backup()
        await nodes.restore("t", "copy")
        source, copy = [await nodes.http("GET", f"/topics/{name}/backup/ticks", after=0) for name in ("t", "copy")]
        history = await nodes.http("GET", "/topics/copy/backup/history")
        assert history["split_ticks"][-1] >= 5
        assert source["ticks"][0] == copy["ticks"][0]
        original, restored = [await nodes.http("GET", f"/topics/{name}/watermark") for name in ("t", "copy")]
        assert (restored["tick"], restored["watermark"]) == (original["tick"], start_ms + 5_000)


async def test_a_quiet_split_is_measured_again_only_after_an_append(tmp_path, monkeypatch):
    async with time_node(tmp_path, FakeClock()) as node:
        topic, sealer = await node.create(), node.services.sealer
        monkeypatch.setattr(sealer.space, "is_cut_due", measured := Mock(return_value=False))
        monkeypatch.setattr(sealer, "_is_old", checked := Mock(return_value=False))
        for count in 1, 2:
            await node.append(topic, 0, [count])
            checked.reset_mock()
            await node.until(lambda: checked.call_count >= 4)
            assert measured.call_count == count
