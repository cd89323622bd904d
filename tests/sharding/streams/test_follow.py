"""Follow queries: a client that passes back its last token gets every event once, even across seals."""

import asyncio
from pathlib import Path

import pytest

from sharding.streams.as_of_tokens import AsOfToken
from store.errors import InvalidQueryError
from store.model.queries import Condition, EventsQuery, Order
from tests.sharding.packs.test_plain_topics import plain_topic
from tests.sharding.streams.test_streams import CONFIGS, Workload, collect_events
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize(
    ("order", "has_index"),
    [
        (Order.TIME, True),
        (Order.ARRIVAL, False),
        pytest.param(Order.TIME, False, marks=pytest.mark.evidence),
        pytest.param(Order.ARRIVAL, True, marks=pytest.mark.evidence),
    ],
)
async def test_each_event_is_delivered_once_across_seals(tmp_path: Path, order: Order, has_index: bool) -> None:
    clock, story, received = FakeClock(), Workload(3), []
    async with time_node(tmp_path, clock) as node:
        topic = await (node.create(**CONFIGS) if has_index else plain_topic(node))
        await story.append(node, topic)
        stream, after = node.node.streams.get("t"), None
        for step in range(12):
            result = await stream.events(EventsQuery(order=order), after=after)
            found = await collect_events(result)
            assert order is not Order.TIME or found == sorted(found)
            received += found
            assert sorted(received) == sorted(story.events)
            if step != 5:
                after = result.meta.as_of
                assert await collect_events(await stream.events(EventsQuery(), after=after)) == []
            else:
                received = received[: -len(found)]  # Simulate a lost response: the next one must repeat its events.
            await story.append(node, topic, 3)
            if step % 4 == 2:
                await node.seal(topic)
        some = await stream.events(EventsQuery(conditions=[Condition("_partition", "=", 1)]), after=after)
        assert {partition for _, partition, _ in await collect_events(some)} <= {1}


@pytest.mark.parametrize("has_index", [True, False])
async def test_partitions_can_be_added_while_a_client_follows(tmp_path: Path, has_index: bool) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await (node.create(**CONFIGS) if has_index else plain_topic(node))
        stream = node.node.streams.get("t")
        after = (await stream.events(EventsQuery())).meta.as_of
        for count in range(topic.partition_count + 1, topic.partition_count + 11):
            growing = asyncio.ensure_future(node.node.topic_admin.create_partitions("t", count))
            while not growing.done():
                asked = asyncio.ensure_future(stream.events(EventsQuery(), after=after))
                await asyncio.sleep(0)
                assert await collect_events(await asked) == []
            await growing


async def test_waiting_client_is_woken_only_by_the_next_record(tmp_path: Path) -> None:
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        await node.append(topic, 0, [clock.now_ms()])
        stream = node.node.streams.get("t")
        as_of = (await stream.events(EventsQuery())).meta.as_of
        assert not await stream.wait_for_records(as_of, 0.001)
        waiting = asyncio.ensure_future(stream.wait_for_records(as_of, 1_000))
        await asyncio.sleep(0)
        assert not waiting.done()
        await node.append(topic, 1, [clock.now_ms()])
        async with asyncio.timeout(10):
            assert await waiting
            assert await stream.wait_for_records(as_of, 1_000)


async def test_invalid_tokens_and_tokens_of_other_topics_are_rejected(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        await node.create(**CONFIGS)
        for as_of in ("", "x", "\u00fc", "AAAA", AsOfToken(1, bytes(16), 0, [0, 0]).pack()):
            with pytest.raises(InvalidQueryError, match=r"(value of|token in) after"):
                await node.node.streams.get("t").events(EventsQuery(), after=as_of)
