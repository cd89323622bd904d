"""The late events of a sealed split are read in pages through the node's bounded cache."""

import random

import pytest

from sharding.streams.views import sealed_late_events
from store.index.tick_emission import ViewKind
from store.runs.ledger_pages import PageFilter
from tests.support.time_nodes import time_nodes

pytestmark = pytest.mark.virtual_time


async def test_views_stay_the_same_however_little_of_the_late_events_is_cached(tmp_path, monkeypatch):
    monkeypatch.setattr(sealed_late_events, "PAGE_BYTES", 3_000)
    async with time_nodes(tmp_path, 1) as nodes:
        topic = await nodes.create(partitions=2, lateness_ms="0", idle_ms="10", tick_ms="10")
        late = random.Random(1).sample(range(1, 900), 60)
        for step in range(7):
            await nodes.insert(1, topic, [*late[max(0, step - 1) * 10 : step * 10], 1_000 * (step + 1)])
            await nodes.settle(topic)
        await nodes.insert(1, topic, [9_000])
        await nodes.settle(topic)

        async def read_views():
            return [await nodes.read(topic, kind) for kind in (ViewKind.LATE, ViewKind.TIME, ViewKind.KEYED)]

        live = await read_views()
        assert sorted(one.timestamp_ms for one in live[0]) == sorted(late)
        await nodes.seal(topic)
        history = nodes.running[0].services.topics.by_id[topic.topic_id.bytes].history
        await nodes.until(lambda: history.splits)
        assert await read_views() == live

        events = next(history.splits[0].load_rank_ranges(PageFilter())).late
        cache, tick = events._cache, min(events)
        assert len(events._pages) > 1
        assert sum(map(len, events.values())) == len(late)
        assert events[tick] is events[tick]
        cache.resize(0)
        assert await read_views() == live
        assert events[tick] is not events[tick]
        assert cache.size_bytes == 0
