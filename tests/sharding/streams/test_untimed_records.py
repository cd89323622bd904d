"""Records without a usable time neither move nor hold the watermark, on full nodes in virtual time."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from tests.support.node_cluster import wall_ms
from tests.support.stream_cluster import Cluster

pytestmark = pytest.mark.virtual_time

HEARTBEAT = b'{"status": "up"}'
HOUR_MS = 3_600_000


@asynccontextmanager
async def timed_cluster(folder, size, **configs):
    cluster = Cluster(folder, size, balance_ms=0, recovery_ms=0)
    try:
        await cluster.start(*cluster.disks)
        await cluster.create(event_time_path="at", **configs)
        await cluster.wait_for_leader("t")
        yield cluster
    finally:
        await cluster.close()


async def send_reading(cluster, time_ms, partition=0):
    await cluster.append("t", json.dumps({"at": time_ms, "n": 1}).encode(), index=partition, ts=wall_ms())


async def send_heartbeats(cluster, seconds, partition):
    for _ in range(seconds):
        await cluster.append("t", HEARTBEAT, index=partition, ts=wall_ms())
        await asyncio.sleep(1)


@pytest.mark.parametrize(("size", "policy"), [(1, "accept"), (1, "reject"), (3, "accept")])
@pytest.mark.parametrize("partition", [0, 1])
async def test_heartbeats_in_the_pause_of_a_backlog_leave_the_watermark_at_its_last_reading(
    tmp_path, size, policy, partition
):
    async with timed_cluster(tmp_path, size, late_policy=policy) as cluster:
        if size > 1 and cluster.leader("t", 1) is cluster.leader("t", 0):
            await cluster.transfer(1)
        await send_heartbeats(cluster, 8, partition)
        assert cluster.watermark().tick == 0

        last_ms = wall_ms() - HOUR_MS
        await send_reading(cluster, last_ms)
        await send_heartbeats(cluster, 15, partition)
        assert cluster.watermark().watermark_ms == last_ms

        await send_reading(cluster, last_ms + 2)
        await asyncio.sleep(8)
        assert cluster.watermark().watermark_ms == last_ms + 2


async def test_heartbeats_do_not_keep_a_silent_topic_from_following_the_clock(tmp_path):
    async with timed_cluster(tmp_path, 1, idle_advance_ms="5000") as cluster:
        last_ms = wall_ms()
        await send_reading(cluster, last_ms)
        await send_heartbeats(cluster, 20, partition=0)
        assert cluster.watermark().watermark_ms >= last_ms + 10_000
