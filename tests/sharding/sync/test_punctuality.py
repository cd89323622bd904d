"""An event that was on time at its edge is on time in the cloud, with real senders in virtual time."""

import asyncio

import pytest

from store.model.events import Record
from tests.support import partitions
from tests.support.node_cluster import HOUR_MS, wall_ms
from tests.support.synced_nodes import SCHEMA, numbered, synced_nodes

pytestmark = pytest.mark.virtual_time

CLOUD = {"schema": SCHEMA, "sync_hold_ms": 8_000, "idle_ms": 500}
YEAR_MS = 8_760 * HOUR_MS
OLD_MS = 1_600_000_000_000


@pytest.fixture(autouse=True)
def small_deliveries(monkeypatch):
    for name in "FIRST_BYTES", "BYTES_MAX":
        monkeypatch.setattr(f"sharding.sync.pacing.{name}", 100)


async def insert(edge, hours, index=0):
    rows = [Record(row, OLD_MS + hour * HOUR_MS, None, b'{"n": 1}') for row, hour in enumerate(hours)]
    await partitions.append(edge[1].partition("t", index), rows, now_ms=wall_ms())


async def count_when_final(cloud, hour):
    stream = cloud.node(1).streams.get("t")
    await cloud.until(lambda: (stream.watermark().watermark_ms or 0) >= OLD_MS + hour * HOUR_MS)
    source = await cloud.source()
    return source.delivered_count, source.late_count


@pytest.mark.parametrize(
    ("is_synced_first", "count"),
    [
        (False, 6),
        (True, 1),
        pytest.param(False, 1, marks=pytest.mark.evidence),
        pytest.param(True, 6, marks=pytest.mark.evidence),
    ],
)
async def test_an_unsorted_insert_whose_delivery_outlasts_the_hold_is_on_time(is_synced_first, count):
    async with synced_nodes(partitions=count, cloud_configs=CLOUD, schema=SCHEMA) as (edge, cloud):
        edge.link.latency_s = 1.0
        if is_synced_first:
            await edge.add()
            await asyncio.sleep(4)
        await asyncio.gather(*(insert(edge, [*range(index, 16)] * 3, index) for index in range(count)))
        await edge.add()
        await edge.drain()
        assert await count_when_final(cloud, 15) == (sum(3 * (16 - one) for one in range(count)), 0)


async def test_an_import_is_on_time_while_another_partition_holds_the_watermark_of_the_edge():
    async with synced_nodes(partitions=2, cloud_configs=CLOUD, schema=SCHEMA, idle_ms=15_000) as (edge, cloud):
        await edge.add(linger_ms=200)
        for hours in [5, 9], [1, 2]:
            await insert(edge, hours)
            await asyncio.sleep(4)
        assert await count_when_final(cloud, 9) == (4, 0)


@pytest.mark.parametrize("is_synced_first", [False, True])
async def test_one_late_record_does_not_make_the_rest_of_an_import_late(is_synced_first):
    async with synced_nodes(cloud_configs=CLOUD) as (edge, cloud):
        edge.link.latency_s = 1.0
        await insert(cloud, [0])
        await asyncio.sleep(2)
        if is_synced_first:
            await edge.add()
            await asyncio.sleep(4)
        await insert(edge, [*range(12, 0, -1), -5])
        await edge.add()
        await edge.drain()
        assert await count_when_final(cloud, 12) == (13, 1)


async def test_rows_that_wait_under_a_lease_at_the_edge_are_on_time():
    cloud_configs = CLOUD | {"lateness_ms": 0}
    async with synced_nodes(partitions=2, cloud_configs=cloud_configs, schema=SCHEMA, lateness_ms=0) as (edge, cloud):
        await edge.add(linger_ms=1_000)
        await asyncio.sleep(4)
        topic, streams, buffered_ms = edge.node(1).topics.get("t"), edge.node(1).streams, wall_ms()
        await streams.set_lease(topic, "writer", buffered_ms)
        await asyncio.sleep(5)
        await cloud.append("t", b'{"n": 0}')
        await asyncio.sleep(5)
        for index in range(2):
            rows = [Record(0, buffered_ms, None, b'{"n": 1}')]
            await partitions.append(edge[1].partition("t", index), rows, now_ms=wall_ms())
        await streams.set_lease(topic, "writer", None)
        await edge.drain()
        stream = cloud.node(1).streams.get("t")
        await cloud.until(lambda: (stream.watermark().watermark_ms or 0) > buffered_ms)
        source = await cloud.source()
        assert (source.delivered_count, source.late_count) == (2, 0)


async def test_one_skip_gives_up_exactly_the_records_of_a_wrong_clock():
    async with synced_nodes(cloud_configs=CLOUD) as (edge, cloud):
        await edge.append("t", *numbered(0, 2))
        for value in numbered(2, 30):
            wrong_ms = wall_ms() + YEAR_MS
            await partitions.append(edge[1].partition("t"), edge[1].rows(value, ts=wrong_ms), now_ms=wrong_ms)
        await edge.append("t", *numbered(30, 33))
        await edge.add()
        assert "2 to 29" in (await edge.until_stopped()).channels[0].problem.message
        await edge.sync.skip("t")
        await edge.drain()
        assert (cloud.values(), (await cloud.source()).late_count) == (numbered(0, 2) + numbered(30, 33), 0)
