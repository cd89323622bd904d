"""Materialized views over a spread stream whose history is in a bucket, and over one whose ticks may be deferred."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from query.materialized.steps import runner
from sharding.api.topics import NewTopic
from sharding.streams.tick_deferral import FEW_STREAMS_MAX
from store.model.events import TIMESTAMP_MS_MAX
from store.model.schema import Schema
from tests.query.materialized.current.test_current_rows import CURRENT, add_up, read
from tests.query.materialized.steps.test_lookups import COMPACTED, NAMES, ZONES, forbid_reads, look_up, put
from tests.sharding.streams.runs.test_tiering import (
    configure,
    create_history,
    short_pauses,  # noqa: F401 - a fixture
    wait_for_storage,
)
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.polling import until_true
from tests.support.spread_cluster import spread_cluster
from tests.support.tiers import sampled
from tests.support.view_node import ATTRIBUTES, START_MS, SUMS, serve_views, view_node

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


@pytest.mark.parametrize("configs", sampled([COMPACTED, {}], quick_count=1))
async def test_a_node_without_a_replica_caches_a_lookup_table_until_it_changes(tmp_path, monkeypatch, configs):
    time = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
    async with spread_cluster(tmp_path, 2) as nodes, AsyncExitStack() as stack:
        served = {at: await stack.enter_async_context(serve_views(nodes.node(at), tmp_path, time)) for at in (1, 2)}
        await served[1].create_source(partitions=1)
        await served[1].define("SELECT _ts, _key, s AS name FROM t")
        one, source = [served[(await nodes.wait_for_leader(name)).node.node_id] for name in "vt"]
        other = served[3 - one.node.node_id]
        one.write, one.close_before = source.write, source.close_before
        table = NewTopic(name="z", replicas=[(other.node.node_id,)], configs=configs, schema=Schema.of(ZONES))
        await other.node.topic_admin.create_topic(table)
        await put(other, {1: "old", 2: "two"})
        await one.define(NAMES)
        if not configs:
            # CREATE rejects a table that can expire, so it gets its limit afterwards.
            await one.node.topic_admin.set_topic_configs("z", {"history.retention.ms": "999999999"})
        assert await look_up(one, 0) == "old"
        with monkeypatch.context() as patch:
            forbid_reads(patch)
            assert await look_up(one, 1, key=2) == "two"
        await put(other, {1: "new"})
        assert await look_up(one, 2) == "new"
        await other.node.erasures.erase("z", b"1")
        await one.node.materialized.catch_up()
        assert one.node.streams.get("z")._local.prefix_cache is None
        assert await look_up(one, 3) is None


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


@pytest.mark.parametrize("replicas", sampled([[(1,), (2,)], [(1,), (1,)]], quick_count=1))
@pytest.mark.parametrize("sealed_count", sampled([1, 0, 2], quick_count=1))
async def test_every_node_recomputes_the_windows_that_a_deletion_left_whole(tmp_path, replicas, sealed_count):
    time = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
    async with spread_cluster(tmp_path, 2) as nodes, AsyncExitStack() as stack:
        served = {at: await stack.enter_async_context(serve_views(nodes.node(at), tmp_path, time)) for at in (1, 2)}
        writers, configs = [served[at] for (at,) in replicas], {"lateness.ms": str(TIMESTAMP_MS_MAX)}
        topic = await served[1].node.topic_admin.create_topic(
            NewTopic(name="t", replicas=replicas, configs=configs, schema=Schema.of(ATTRIBUTES))
        )
        await served[1].define(SUMS)
        for partition, event in enumerate([(100, 1), (1_100, 2)]):
            await writers[partition].write(event, partition=partition)
            if partition + 1 == sealed_count:
                await nodes.seal(topic)
        await served[1].close_before(2_000)
        await served[(await nodes.wait_for_leader("v")).node.node_id].catch_up()
        await served[1].node.partitions.get(topic, 0).raise_log_start(1)
        await writers[1].write((200, 4), (1_200, 8), partition=1)
        for one in served.values():
            assert await read(one) == [(0, 1), (1_000, 10)]


@pytest.mark.system
@pytest.mark.real_time
async def test_current_rows_combine_late_events_with_evicted_history(tmp_path):
    async with spread_cluster(tmp_path, 2, MemoryBucket().settings()) as nodes, AsyncExitStack() as stack:
        await create_history(nodes, 3)
        served = [await stack.enter_async_context(serve_views(nodes.node(at), tmp_path / f"node{at}")) for at in (1, 2)]
        for name in ("v", "unwritten"):
            await served[0].define(SUMS.replace("FROM t", "FROM s"), name)
        await served[(await nodes.wait_for_leader("v")).node.node_id - 1].catch_up()
        await configure(nodes, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        await nodes.write("s", 10, 1_000, 3_000)
        sums = add_up([(one["_ts"] - START_MS, one["n"] or 0) for one in nodes.rows["s"]], 1_000)
        for one in served:
            assert await read(one) == await read(one, "unwritten") == sums
            assert await one.list_problems(f"FROM {CURRENT}") == []


@pytest.mark.system
@pytest.mark.real_time
async def test_every_node_warns_of_a_deletion_at_once_and_accepts_the_refresh(tmp_path):
    async with spread_cluster(tmp_path, 2, MemoryBucket().settings()) as nodes, AsyncExitStack() as stack:
        served = [await stack.enter_async_context(serve_views(nodes.node(at), tmp_path / f"node{at}")) for at in (1, 2)]
        await create_history(nodes, 3, ((1,), (2,)))
        await served[0].define("SELECT _ts, n FROM s")
        for one in served:
            one.views.scheduler.start()
        count = "SELECT count(*), sum(n) FROM {}"

        async def has_all():
            return await served[0].query(count.format("v")) == await served[0].query(count.format("s"))

        await nodes.wait_for(has_all, "the backfill")
        times_ms = sorted({row["_ts"] - START_MS for row in nodes.rows["s"]})
        for time_ms, (one, other) in zip(times_ms, (served, served[::-1]), strict=False):
            await one.delete(time_ms, time_ms + 1, "s")
            [warning] = await other.list_warnings("v", time_ms, time_ms + 1)
            assert warning.code == "view_deleted_events"
            await other.refresh(time_ms, time_ms + 1)
            assert await one.list_warnings("v", time_ms, time_ms + 1) == []
            assert await has_all()
