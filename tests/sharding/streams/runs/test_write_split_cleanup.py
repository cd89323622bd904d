"""Shards forget the write splits of published runs, and keep what retention, views and producers need."""

import anyio
import pytest
from msgspec.structs import replace

from sharding.api.topics import NewTopic
from sharding.streams.runs.write_split_cleanup import WriteSplitCleaner
from tests.sharding.streams.runs.test_expiry import append_and_seal
from tests.sharding.streams.test_streams import CONFIGS, Workload, check_views
from tests.support.fake_clock import FakeClock
from tests.support.query_cluster import SCHEMA
from tests.support.spread_cluster import spread_cluster
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


def list_chains(node, topic):
    topics = node.services.topics
    return topics.open_chains(topics.get(topic.topic_id.bytes))


async def wait_for_splits(node, topic, *numbers):
    await node.until(
        lambda: {tuple(one.number for one in chain.splits) for chain in list_chains(node, topic)} == {numbers}
    )


async def test_an_idle_stream_of_format_7_shrinks_after_the_upgrade_and_reads_the_same(tmp_path, monkeypatch):
    clock, workload = FakeClock(), Workload(5)

    def measure_state(node):
        return sum(len(shard.state.snapshot()) for number, shard in node.node.shards.items() if number)

    with monkeypatch.context() as patch:
        patch.setattr(WriteSplitCleaner, "run", lambda _: anyio.sleep_forever())
        async with time_node(tmp_path, clock) as node:
            topic = await node.create(**CONFIGS)
            for _ in range(6):
                await append_and_seal(node, topic, workload)
            await node.settle(topic)
            await wait_for_splits(node, topic, *range(7))
            views, splits = await check_views(node, topic, workload), node.node.streams.get("t").splits()
            size_bytes = measure_state(node)
    for _ in range(2):
        async with time_node(tmp_path, clock) as node:
            await node.ready(topic)
            await wait_for_splits(node, topic, 5, 6)
            assert measure_state(node) < size_bytes - 1_000
            assert node.node.streams.get("t").splits() == splits
            assert await check_views(node, topic, workload) == views
            assert [chain.first_offset for chain in list_chains(node, topic)] == [0, 0]


async def test_old_events_expire_by_the_closing_time_of_their_forgotten_split(tmp_path):
    async with time_node(tmp_path, clock := FakeClock()) as node:
        topic = await node.create(**CONFIGS, history_retention_ms="1000000")
        for number in range(4):
            clock.advance(600_000 if number == 1 else 0)
            await node.append(topic, 0, [1_000 * (number + 1)])
            await node.seal(topic)
        await wait_for_splits(node, topic, 3, 4)
        # The newest split stays, as in a topic of data format 10.
        record = node.node.catalog.topics[topic.topic_id.bytes]
        node.node.catalog.topics[record.topic_id] = replace(record, expires_newest_split=False)
        first = list_chains(node, topic)[0]
        for kept in ([0, 1, 2], [1, 2], []):
            await node.services.expiry.check()
            assert [one.number for one in node.node.streams.get("t").splits()] == [*kept, 3, 4]
            await node.until(lambda kept=kept: [*first.forgotten.times] == kept)
            clock.advance(600_000)


async def test_a_merged_split_keeps_only_the_times_of_its_ends(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic, workload = await node.create(**CONFIGS), Workload(3)
        for _ in range(10):
            await append_and_seal(node, topic, workload)
        stream, first = node.node.streams.get("t"), list_chains(node, topic)[0]
        opened_ms, closed_ms = stream.splits()[0].opened_ms, [*map(first.find_closed_ms, range(10))]
        await node.merge_runs()
        await node.until(lambda: 1 not in first.forgotten.times)
        merged = stream.splits()[0]
        assert (merged.opened_ms, first.find_closed_ms(merged.number)) == (opened_ms, closed_ms[merged.number])
        assert first.find_closed_ms(1) >= closed_ms[1]


async def test_a_plain_topic_that_is_sealed_on_request_forgets_its_splits(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        for number in range(3):
            await node.append(topic, 1, [1_000 + number])
            await node.seal(topic)
        await wait_for_splits(node, topic, 2, 3)
        assert await node.append(topic, 1, [2_000]) == 3


async def test_every_shard_of_a_spread_stream_forgets_its_splits_and_erasure_still_works(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        for first_ms in (1_000, 2_000, 3_000):
            await nodes.write("s", 10, first_ms, first_ms + 1_000)
            await nodes.seal(topic)
        chains = [
            chain
            for one in (1, 2)
            for shard in nodes.node(one).shards.values()
            for chain in shard.state.chains.values()
        ]
        await nodes.until(lambda: [one.splits[0].number for one in chains] == [2, 2], what="splits are forgotten")
        assert [one.opened_ms > 0 for one in await nodes.stream(3, "s").describe_splits()] == [True] * 4
        await nodes.erase_key("s", b"k3")
        await nodes.wait_until_erased("s")
        assert b"k3" not in nodes.list_stored_keys()
        await nodes.check_views("s")
