"""The delays of late events, the advice, the metrics of finality and the reasons why a watermark waits."""

import re
from random import Random

import pytest
from msgspec.structs import replace

from sharding.api.lateness import LateClient
from sharding.api.mirrors import MirrorMark, MirrorRequest
from sharding.errors import InvalidTimestampError, NotLeaderError
from sharding.services.lateness_advice import add_advice
from sharding.services.watermark_reasons import explain_watermark
from sharding.shards import delay_recorder
from sharding.shards.delay_counts import CLIENTS_MAX
from store.model.events import Record
from store.model.schema import Schema
from store.records.batches import Producer, encode_batch, read_header
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append
from tests.support.spread_cluster import spread_cluster
from tests.support.time_node import time_node
from timesplit.observability.finality_metrics import collect_finality_metrics
from timesplit.observability.mirror_metrics import collect_mirror_metrics

pytestmark = pytest.mark.virtual_time

HOUR_MS = 3_600_000


def make_records(now_ms, delays_ms):
    return [Record(at, now_ms - ms, None, b"{}") for at, ms in enumerate(delays_ms)]


async def send(one, delays_ms, partition=0, **options):
    found, now_ms = one.node.partitions.get(one.node.topics.get("t"), partition), one.clock.now_ms()
    await append(found, make_records(now_ms, delays_ms), now_ms=now_ms, **options)


async def start(one, age_ms=0, **configs):
    """Create the stream `t` with one event, and wait for its first watermark."""
    topic = await one.create(partitions=1, **configs)
    await send(one, [age_ms])
    await one.until(lambda: one.node.streams.get("t").watermark().tick)
    return topic


async def describe(node, target=0.99):
    return await node.streams.describe_lateness(node.topics.get("t"), target)


def read_metrics(node):
    return {one.name: one.value for one in collect_finality_metrics(node.time.topics, node.now_ms())}


@pytest.mark.parametrize("count", [2_000, 12_000])
async def test_the_histogram_has_each_late_event_and_the_advice_covers_the_quantile(tmp_path, count):
    random = Random(count)
    delays_ms = [0 if at % 10 else random.randrange(10_000, 40_000) for at in range(count)] + [800_000_000_000]
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await start(one, idle_advance_ms="3000")
        await send(one, delays_ms)
        await one.until(lambda: read_metrics(one.node).get("late_events") == count // 10 + 1, step_ms=100)
        found = await describe(one.node)
        assert (found.event_count, found.late_count, found.is_sampled) == (count + 2, count // 10 + 1, False)
        for bucket in found.buckets:
            assert bucket.count == sum(bucket.from_ms < ms <= bucket.to_ms for ms in delays_ms)
        exact_ms = sorted(delays_ms)[int(0.99 * count)]
        assert 1.2 * exact_ms <= found.suggested_lateness_ms <= 1.5 * exact_ms + 1_000
        assert re.findall(r"--config ([a-z.]+)", found.advice) == ["lateness.ms", "idle.advance.ms"]
        assert "memory_bytes_max" in add_advice(found, topic, 0.99, now_ms=one.clock.now_ms(), capacity_count=9).advice
        for target, cause in ((0.8, "is met"), (0.9995, "20,000 events"), (0.99999, "wrong clock")):
            other = await describe(one.node, target)
            assert (other.suggested_lateness_ms, cause in other.advice) == (None, True)


async def test_retries_do_not_count_and_rejected_batches_do(tmp_path):
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await start(one, late_policy="reject")
        options = {"producer": Producer(7, 0, 0)}
        for _ in range(2):
            await send(one, [0, 0], **options)
        with pytest.raises(InvalidTimestampError):
            await send(one, [0, 9_000, 9_000])
        found = await describe(one.node)
        assert (found.event_count, found.late_count) == (6, 2)
        recorder = one.services.delays.open(topic.topic_id.bytes, topic.configs)
        assert [recorder.summarize(one.clock.now_ms() + n * HOUR_MS).event_count for n in (23, 24)] == [6, 0]


async def test_a_high_load_is_sampled_without_bias(tmp_path, monkeypatch):
    reads, read = [], delay_recorder.timestamps_and_offsets
    monkeypatch.setattr(delay_recorder, "timestamps_and_offsets", lambda *given: reads.append(1) or read(*given))
    async with time_node(tmp_path, FakeClock()) as one:
        topic, now_ms = await start(one), one.clock.now_ms()
        recorder = one.services.delays.open(topic.topic_id.bytes, topic.configs)
        split = one.node.partitions.get(topic, 0).chain.newest
        batches = [memoryview(encode_batch(make_records(now_ms, [0, ms]), base_offset=0)) for ms in (9_000, 90_000)]
        for at in range(20_000):
            batch = batches[at % 2]
            recorder.add(batch, read_header(batch), now_ms - 9_000, split, now_ms, "main" if at % 4 else f"c{at}")
        found = await describe(one.node)
        assert (found.late_count, found.is_sampled, found.clients[0].client_id) == (20_000, True, "main")
        assert [one.count for one in found.buckets] == pytest.approx([10_000] * 2, rel=0.3)
        assert len(reads) < 500
        assert len(recorder.summarize(now_ms).clients) <= CLIENTS_MAX


async def test_a_pause_in_a_replay_is_named_as_the_cause(tmp_path):
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await start(one, 100 * HOUR_MS, lateness_ms=str(3 * HOUR_MS))
        await send(one, [104 * HOUR_MS, 101 * HOUR_MS])
        assert "idle.ms" not in (await describe(one.node)).advice
        await one.settle(topic)
        await send(one, [104 * HOUR_MS, 101 * HOUR_MS])
        found = await describe(one.node)
        assert (found.late_count, found.idle_late_count, "idle.ms=5000" in found.advice) == (3, 1, True)


async def test_the_reason_and_the_lag_follow_the_state_of_the_topic(tmp_path):
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await one.create()
        await send(one, [0])
        assert "an event in partition 1" in await explain_watermark(one.node, "t")
        await send(one, [HOUR_MS], 1)
        await one.until(lambda: read_metrics(one.node).get("watermark_lag_seconds") == 3_600)
        assert "slowest partition, 1" in await explain_watermark(one.node, "t")
        await one.settle(topic)
        assert "is idle" in await explain_watermark(one.node, "t")
        assert read_metrics(one.node) == {"late_events": 0, "watermark_lag_seconds": 0}
        await send(one, [-60_000])
        assert "future" in await explain_watermark(one.node, "t")
        await one.node.streams.set_lease(topic, "load", one.clock.now_ms())
        assert "lease" in await explain_watermark(one.node, "t")


async def test_every_node_reports_the_whole_of_a_spread_stream(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        configs = {"lateness_ms": "0", "idle_ms": str(HOUR_MS), "recovery_ms": "0"}
        await nodes.create_on("t", [[1], [2]], schema=Schema.of({"n": "long"}), **configs)
        await nodes.write("t", 1, 9_000, 9_001)
        await nodes.until(lambda: "watermark_lag_seconds" in read_metrics(nodes.node(1)), what="a tick")
        await nodes.write("t", 5, 0, 1_000)
        await append(
            nodes.node(2).partitions.get(nodes.topic("t"), 1), make_records(70_000, [0]), now_ms=nodes.node(2).now_ms()
        )
        await nodes.write("t", 1, 10_000, 10_001)
        expected = {"late_events": 10, "watermark_lag_seconds": 60}
        await nodes.until(lambda: read_metrics(nodes.node(1)) == expected, what="the metrics")
        assert read_metrics(nodes.node(2)) == {}
        for node in map(nodes.node, (1, 2)):
            found = await describe(node)
            assert (found.event_count, found.late_count, found.is_partial) == (15, 10, False)
            assert "slowest partition, 0" in await explain_watermark(node, "t")


@pytest.mark.parametrize("was_scraped", [False, True])
async def test_the_counter_does_not_fall_while_the_index_is_rebuilt(tmp_path, was_scraped):
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await start(one)
        await send(one, [9_000])
        await one.settle(topic)
        assert not was_scraped or read_metrics(one.node)["late_events"] == 1
        indexes, local = one.services.indexes, one.services.topics.by_id[topic.topic_id.bytes]
        indexes.drop(local, NotLeaderError())
        assert "late_events" not in read_metrics(one.node)
        indexes.follow(local)
        assert read_metrics(one.node).get("late_events", 1) == 1
        await one.until(lambda: read_metrics(one.node).get("late_events") == 1)


async def test_neither_a_mirror_nor_a_client_id_leads_to_a_command(tmp_path):
    async with time_node(tmp_path, FakeClock()) as one:
        await start(one)
        await send(one, [9_000])
        mirror = await one.create("mirror", lateness_ms=str(2**63 - 1))
        found = replace(await describe(one.node), idle_late_count=1, clients=[LateClient("`hostname`\n", 1)])
        advice = add_advice(found, mirror, 0.99, now_ms=one.clock.now_ms(), capacity_count=0).advice
        assert "hostname" in advice
        assert not re.search(r"[`\n]|\.ms", advice)


async def test_a_stopped_mirror_is_the_reason_and_its_lag_grows_until_its_promotion(tmp_path):
    async with time_node(tmp_path, FakeClock()) as one:
        node = one.node
        await node.mirrors.follow("t", MirrorRequest("cluster", "id", [0], {}))
        await node.topic_admin.set_topic_configs("t", {"view.enabled": "true"})
        assert "has not caught up" in await explain_watermark(node, "t")
        assert [sample.value for sample in collect_mirror_metrics(node)] == [0, 0]
        await node.mirrors.load([MirrorMark(node.topics.get("t").topic_id, read_ms := node.now_ms())])
        assert "mirror" not in await explain_watermark(node, "t")
        one.clock.advance(20_000)
        assert "was last caught up" in await explain_watermark(node, "t")
        assert [sample.value for sample in collect_mirror_metrics(node)] == [read_ms / 1_000, 20]
        await node.mirrors.promote("t", [0])
        assert [*collect_mirror_metrics(node)] == []
