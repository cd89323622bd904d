"""Materialized views over a spread stream whose history is in a bucket, and over one whose ticks may be deferred."""

from contextlib import AsyncExitStack

import pytest

from gateway.materialized import runner
from sharding.api.topics import NewTopic
from sharding.streams.tick_deferral import FEW_STREAMS_MAX
from tests.sharding.streams.runs.test_tiering import (
    configure,
    create_history,
    short_pauses,  # noqa: F401 - a fixture
    wait_for_storage,
)
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.spread_cluster import spread_cluster
from tests.support.view_node import SUMS, serve_views, view_node

pytestmark = pytest.mark.virtual_time


@pytest.mark.system
@pytest.mark.real_time
async def test_a_backfill_waits_for_the_bucket_and_every_node_reports_that(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.1)
    monkeypatch.setattr(runner, "PATIENCE_S", 0)
    bucket = MemoryBucket()
    async with spread_cluster(tmp_path, 2, bucket.settings()) as nodes, AsyncExitStack() as stack:
        await create_history(nodes, 3, ((1,), (2,)))
        await configure(nodes, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        served = [await stack.enter_async_context(serve_views(nodes.node(at), tmp_path / f"node{at}")) for at in (1, 2)]
        await served[0].define("SELECT _ts, n FROM s")
        bucket.failing = {*KINDS}
        for one in served:
            one.views.scheduler.start()

        async def is_blocked():
            states = [await one.query("SELECT state FROM information_schema.materialized_views") for one in served]
            return states == [[("blocked",)]] * 2

        async def has_all():
            rows = await served[1].query("SELECT epoch_ms(_ts), n FROM v")
            return sorted(rows) == sorted((one["_ts"], one["n"]) for one in nodes.rows["s"])

        await nodes.wait_for(is_blocked, "the outage")
        bucket.failing = set()
        await nodes.wait_for(has_all, "the backfill")
        await nodes.write("s", 10, 0, 5_000)
        await nodes.tick("s", 5_000)
        await nodes.wait_for(has_all, "the stragglers")


async def test_a_waiting_materialized_view_is_a_reader_of_the_watermark(tmp_path):
    async with view_node(tmp_path) as one:
        for at in range(FEW_STREAMS_MAX):
            await one.node.topic_admin.create_topic(NewTopic(name=f"other{at}", partitions=1))
        await one.define(SUMS)
        deferral, source_id = one.time.services.timekeeper.deferral, one.node.topics.get("t").topic_id.bytes
        deferral._demanded_until_ms.clear()
        one.views.scheduler.start()
        await one.time.until(lambda: source_id in deferral._demanded_until_ms)
        assert [*deferral._demanded_until_ms] == [source_id]
