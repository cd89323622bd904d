"""Deferred ticks, and the readers that end the deferral, on complete nodes in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from sharding.api.consistency import Finality
from sharding.streams import tick_deferral
from sharding.streams.watermark_timekeeper import TickRequest
from store.model.events import TimeRange
from store.model.queries import AggregateQuery, Complete, EventsQuery, Function, Measure
from tests.support.node_cluster import wall_ms
from tests.support.scripted_edge import ScriptedEdge
from tests.support.stream_cluster import VALUE, reject, stream_cluster

pytestmark = pytest.mark.virtual_time

FINAL_SUM = AggregateQuery(measures=[Measure(Function.SUM, "n")], complete=Complete.WATERMARK)
# Longer than the demand of one read lasts.
EXPIRY_S = 6


@pytest.fixture(autouse=True)
def one_stream_is_many(monkeypatch):
    monkeypatch.setattr(tick_deferral, "FEW_STREAMS_MAX", 0)


@asynccontextmanager
async def written_cluster(folder, size, configs=None, **settings):
    """Run a cluster whose stream could tick twice a second."""
    async with stream_cluster(folder, size, configs, **settings) as cluster:
        producer = asyncio.ensure_future(cluster.produce(1_000))
        try:
            yield cluster
        finally:
            producer.cancel()
            await asyncio.gather(producer, return_exceptions=True)


def get_id(cluster):
    return cluster.running[0].node.topics.get("t").topic_id.bytes


def last_tick(cluster):
    return cluster.leader("t").services.timekeeper.last_tick(get_id(cluster))


async def count_ticks(cluster):
    """Count the ticks of five seconds."""
    before = last_tick(cluster).number
    await asyncio.sleep(5)
    return last_tick(cluster).number - before


async def wait_until_stale(cluster):
    await cluster.until(lambda: 4_000 < wall_ms() - last_tick(cluster).watermark_ms < 5_000)
    return last_tick(cluster)


async def test_only_a_node_with_many_active_streams_defers_ticks(tmp_path, monkeypatch):
    monkeypatch.setattr(tick_deferral, "FEW_STREAMS_MAX", 1)
    async with written_cluster(tmp_path, 1) as cluster:
        await cluster.create("u")
        assert await count_ticks(cluster) >= 9
        await cluster.produce(1, name="u")
        count, _ = await asyncio.gather(count_ticks(cluster), cluster.produce(5, name="u"))
        assert count == 1
        await asyncio.sleep(15)
        assert cluster.watermark("u").cut == [12, 12]
        assert await count_ticks(cluster) >= 9


@pytest.mark.parametrize(
    "configs",
    [{"tick_ms": "250"}, {"late_policy": "side"}, pytest.param({"late_policy": "reject"}, marks=pytest.mark.evidence)],
)
async def test_an_explicit_interval_and_strict_late_policies_are_never_deferred(tmp_path, configs):
    async with written_cluster(tmp_path, 1, configs) as cluster:
        assert await count_ticks(cluster) >= 9


@pytest.mark.parametrize(
    "replicas", [[[1, 2], [1, 2]], [[1], [1]], [[1], [2]]], ids=["follower", "no replica", "spread"]
)
async def test_the_first_query_on_another_node_gets_the_deferred_tick(tmp_path, replicas):
    async with written_cluster(tmp_path, 2, {"replicas": replicas}) as cluster:
        stream = cluster.node(3 - cluster.leader("t").node_id).streams.get("t")
        for read, get_watermark in (
            (stream.describe_watermark, lambda found: found.watermark_ms),
            (lambda: stream.aggregate(FINAL_SUM), lambda found: found.meta.watermark_ms),
            (lambda: stream.events(EventsQuery()), lambda found: found.meta.watermark_ms),
            (
                lambda: stream.take_snapshot(TimeRange(), finality=Finality.ALWAYS),
                lambda found: found.scan_plan.tick.watermark_ms,
            ),
        ):
            stale = await wait_until_stale(cluster)
            assert get_watermark(await read()) > stale.watermark_ms + 1_000


async def test_backups_tick_lists_view_offsets_and_seals_get_the_deferred_tick(tmp_path):
    async with written_cluster(tmp_path, 1) as cluster:
        node = cluster.node(1)
        stale = await wait_until_stale(cluster)
        assert (await node.backups.read_partition_state("t", 0)).tick > stale.number
        stale = await wait_until_stale(cluster)
        assert await node.streams.get("t").ticks(stale.number)
        stale = await wait_until_stale(cluster)
        ranges = await node.partition_reads.read_offset_ranges([(node.topics.get("t.__ticks"), 0)])
        assert ranges == [(0, stale.number + 1)]
        stale = await wait_until_stale(cluster)
        request = TickRequest(ends=(), after_number=stale.number)
        tick = await cluster[1].services.timekeeper.request_tick(get_id(cluster), request)
        assert tick.watermark_ms < stale.watermark_ms + 4_000


async def test_sql_and_offset_listings_are_not_readers(tmp_path):
    async with written_cluster(tmp_path, 1) as cluster:
        node = cluster.node(1)
        await node.streams.get("t").take_snapshot(TimeRange(), finality=Finality.IF_PASSED)
        await node.partition_reads.list_offset_ranges([(node.topics.get("t.__time"), 0)])
        assert await count_ticks(cluster) == 1


@pytest.mark.parametrize(
    "replicas", [pytest.param([[1, 2], [2, 1]], marks=pytest.mark.evidence), [[1], [2]]], ids=["follower", "spread"]
)
async def test_a_view_on_another_node_is_fresh_from_its_first_read_until_its_last_wait(tmp_path, replicas):
    async with written_cluster(tmp_path, 2, {"replicas": replicas}) as cluster:
        assert cluster.leader("t", 1) is not cluster.leader("t", 0)
        await wait_until_stale(cluster)
        view = cluster.leader("t", 1).partition("t.__time.keyed", 1)
        stale_end = sum(one.timestamp_ms <= last_tick(cluster).watermark_ms for one in cluster[2].records("t", 1))
        assert (await view.read(0, 1_000)).high_watermark > stale_end
        unwatch = view.watch(lambda: None)
        await asyncio.sleep(EXPIRY_S)
        assert await count_ticks(cluster) >= 9
        unwatch()
        await asyncio.sleep(EXPIRY_S)
        assert await count_ticks(cluster) == 1


async def test_demand_survives_the_loss_of_the_timekeeper(tmp_path):
    async with written_cluster(tmp_path, 3, {"recovery_ms": "0"}) as cluster:
        first = cluster.leader("t").node_id
        waiter = asyncio.ensure_future(cluster.node(first % 3 + 1).streams.get("t").wait_for_tick(10**6, 20))
        await asyncio.sleep(1)
        await cluster.crash(first)
        await cluster.wait_for_leader("t")
        assert await count_ticks(cluster) >= 7
        assert await count_ticks(cluster) >= 9
        assert not await waiter


async def test_a_reader_continues_with_the_last_tick_if_the_timekeeper_does_not_respond(tmp_path):
    async with written_cluster(tmp_path, 2) as cluster:
        leader = cluster.leader("t")
        leader.services.demand._serve = lambda *_: asyncio.Event().wait()
        stale = await wait_until_stale(cluster)
        assert (await cluster.node(3 - leader.node_id).streams.get("t").describe_watermark()).tick == stale.number


async def test_a_stall_between_two_turns_makes_no_partition_idle(tmp_path):
    async with stream_cluster(tmp_path, 1, {"recovery_ms": "0", "idle_ms": "3000"}) as cluster:
        before = last_tick(cluster).number
        await cluster.until(lambda: last_tick(cluster).number > before)
        newest_ms = wall_ms()
        for partition in (0, 1):
            await cluster.append("t", VALUE, index=partition, ts=newest_ms)
        await asyncio.sleep(0.1)
        asyncio.get_running_loop().passed_s += 3.5
        assert (await cluster.node(1).streams.get("t").describe_watermark()).watermark_ms < newest_ms


async def test_a_reader_of_a_silent_stream_gets_the_watermark_that_follows_the_clock(tmp_path):
    async with stream_cluster(tmp_path, 1, {"idle_advance_ms": "2000"}) as cluster:
        await asyncio.sleep(10)
        assert await count_ticks(cluster) == 1
        stale = await wait_until_stale(cluster)
        assert (await cluster.node(1).streams.get("t").describe_watermark()).tick > stale.number


async def test_an_erasure_that_waits_for_the_watermark_is_a_reader(tmp_path):
    async with written_cluster(tmp_path, 1) as cluster:
        stale = await wait_until_stale(cluster)
        await cluster[1].services.notifier.end_split(cluster[1].services.topics.find(get_id(cluster)), wall_ms())
        await asyncio.sleep(1)
        assert last_tick(cluster).number >= stale.number + 2


async def test_a_recovery_hold_protects_the_backlog_of_a_deferred_stream_and_ends(tmp_path):
    async with stream_cluster(tmp_path, 1, {"recovery_ms": "12000"}) as cluster:
        await reject(cluster)
        buffered_ms = wall_ms() - 19_000
        await cluster.produce(10)
        assert last_tick(cluster).watermark_ms < buffered_ms
        assert await cluster.measure_hold_s() < 4
        count, _ = await asyncio.gather(count_ticks(cluster), cluster.produce(5))
        assert count == 1


async def test_a_stream_that_gets_an_edge_source_is_no_longer_deferred(tmp_path):
    async with stream_cluster(tmp_path, 1, {"sync_hold_ms": "30000"}) as cluster:
        edge = ScriptedEdge(lambda: cluster.node(1), "a", topic="t")
        await edge.open()
        numbers = []
        for _ in range(12):
            await edge.send(VALUE, ts=wall_ms())
            await asyncio.sleep(1)
            numbers.append(last_tick(cluster).number)
        assert len({*numbers[-4:]}) == 4
