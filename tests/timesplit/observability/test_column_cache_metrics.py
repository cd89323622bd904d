"""The metrics of the column cache follow queries on sealed events and the removal of their runs."""

import gc

from store.model.events import TimeRange
from store.model.queries import AggregateQuery, Function, Measure
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node
from timesplit.observability.metrics import collect_memory_metrics


async def test_a_repeated_query_hits_the_cache_until_its_run_is_dropped(tmp_path):
    async with time_node(tmp_path, FakeClock()) as served:
        topic = await served.create(partitions=1)
        start_ms = served.clock.now_ms() - 10_000
        # The newest split is never dropped, so there are two.
        for first_ms in (start_ms, start_ms + 1_000):
            await served.append(topic, 0, range(first_ms, first_ms + 100))
            await served.settle(topic)
            await served.seal(topic)
        history = served.services.topics.by_id[topic.topic_id.bytes].history
        await served.until(lambda: len(history.splits) == 2, what="the runs are open")

        def read(name):
            return next(one.value for one in collect_memory_metrics(served.node) if one.name == f"column_cache_{name}")

        async def query():
            found = AggregateQuery(
                span=TimeRange(end_ms=start_ms + 100), by=["word"], measures=[Measure(Function.SUM, "x")]
            )
            return (await served.node.streams.get("t").aggregate(found)).table

        first = await query()
        hits, misses = read("hits"), read("misses")
        assert misses >= 2
        assert 0 < read("bytes") < read("max_bytes")
        assert await query() == first
        assert read("misses") == misses
        assert read("hits") >= hits + 2

        # The footer of the other run stays.
        cached_bytes = served.services.caches.size_bytes - read("bytes")
        await served.node.shard_access.drop_runs(topic.topic_id, 1)
        await served.until(lambda: len(history.splits) == 1, what="the run has expired")

        def is_released():
            gc.collect()
            # The memory budget measures the caches like this.
            return served.services.caches.size_bytes < cached_bytes and read("bytes") == 0

        await served.until(is_released, what="the cache is empty")
