"""Leases hold the watermark during a load, within bounds, on full nodes in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import anyio
import pytest

from sharding.cluster.data_shards import new_sections
from sharding.services.inserts import Inserts
from sharding.shards.shard_state import ShardState
from sharding.shards.watermark_leases import LEASES_MAX, Leases
from sharding.streams import lease_holds
from sharding.topics.batch_builder import NewRecord, RecordColumns
from tests.sharding.streams.test_source_holds import short_memory
from tests.support.node_cluster import wall_ms
from tests.support.stream_cluster import VALUE, stream_cluster

pytestmark = pytest.mark.virtual_time

T0 = 1_600_000_000_000
SPREAD = {"replicas": [[1], [2]]}
SHAPES = pytest.mark.parametrize(
    ("size", "options"),
    [(1, {}), pytest.param(3, {}, marks=pytest.mark.evidence), (2, SPREAD)],
    ids=["one", "three", "spread"],
)


class Load:
    """A writer of the empty stream `in`, which uses the last node."""

    def __init__(self, cluster):
        self.cluster = cluster

    @property
    def node(self):
        return self.cluster.running[-1].node

    async def lease(self, floor_ms, lease_id="a"):
        return (await self.node.streams.set_lease(self.node.topics.get("in"), lease_id, floor_ms)).watermark

    async def write(self, time_ms):
        for partition in range(2):
            await self.cluster.append("in", VALUE, index=partition, ts=time_ms)

    async def settle(self, seconds=8):
        """Wait, and return the watermark's distance from `T0` and the number of late events."""
        await asyncio.sleep(seconds)
        found = await self.cluster.leader("in").node.streams.get("in").describe_watermark()
        return found.watermark_ms - T0, found.late_count


@asynccontextmanager
async def loading(folder, size=1, **options):
    async with stream_cluster(folder, size, recovery_ms=0) as cluster:
        await cluster.create("in", **options)
        await cluster.wait_for_leader("in")
        yield Load(cluster)


@SHAPES
async def test_the_watermark_follows_the_floor_until_the_lease_is_released(tmp_path, size, options):
    async with loading(tmp_path, size, **options) as load:
        assert await load.lease(T0) is None
        await load.write(T0 + 60_000)
        assert await load.settle() == (-2_001, 0)
        assert (await load.node.streams.get("in").describe_watermark()).is_leased
        await load.write(T0)
        assert await load.lease(T0 + 30_000) == T0 - 2_001
        assert await load.settle() == (27_999, 0)
        await load.write(T0 + 30_000)
        await load.lease(None)
        assert await load.settle() == (60_000, 0)


async def test_a_lease_survives_a_leader_change_and_ends_if_its_client_dies(tmp_path):
    async with loading(tmp_path, 3) as load:
        await load.lease(T0)
        await load.write(T0 + 60_000)
        await asyncio.sleep(1)
        await load.cluster.crash(load.cluster.leader("in").node_id)
        assert await load.settle(35) == (-2_001, 0)
        await load.write(T0)
        await load.lease(T0 + 1)
        assert await load.settle(28) == (-2_000, 0)
        assert await load.settle(4) == (60_000, 0)


async def test_a_lease_survives_a_checkpoint_and_an_outage_that_is_longer_than_itself(tmp_path):
    async with loading(tmp_path) as load:
        await load.lease(T0)
        await load.write(T0 + 60_000)
        record = load.node.catalog.find_topic("in")
        (restored := ShardState(new_sections())).restore(load.node.shards[record.shards[0]].state.snapshot())
        assert restored.chains[record.topic_id, 0].leases.find_floor_ms(wall_ms(), None) == T0
        await load.cluster.restart(100)
        assert await load.settle(20) == (-2_001, 0)
        assert await load.settle(40) == (60_000, 0)


async def test_new_leases_with_a_creeping_floor_cannot_stall_the_watermark(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(lease_holds, "HOLD_MS_MAX", 60_000)
    async with loading(tmp_path, sync_hold_ms="-1") as load:
        await load.lease(T0)
        await load.write(T0 + 60_000)
        watermarks = []
        for number in range(4):
            await load.lease(T0 + number, f"lease {number}")
            watermarks.append((await load.settle(18))[0])
        assert watermarks == [-2_001, -2_000, -1_999, 60_000]
        assert caplog.text.count("topic in passes a load") == 1


@pytest.mark.parametrize("is_silent", [False, True], ids=["late event", "idle advance"])
async def test_a_lease_without_newer_events_is_bounded_too(tmp_path, monkeypatch, is_silent):
    monkeypatch.setattr(lease_holds, "HOLD_MS_MAX", 20_000)
    async with loading(tmp_path, sync_hold_ms="-1", **({"idle_advance_ms": "10000"} if is_silent else {})) as load:
        await load.write(T0)
        await load.settle(20)
        held_ms = await load.lease(T0) - T0
        if not is_silent:
            await load.write(T0 - 5)
        assert await load.settle(15) == (held_ms, 0)
        await load.lease(T0)
        watermark_ms, late_count = await load.settle(15)
        assert (watermark_ms > held_ms, late_count) == (True, 0 if is_silent else 2)


@pytest.mark.parametrize(("size", "options"), [(1, {}), (2, SPREAD)], ids=["one", "spread"])
async def test_a_node_that_is_short_of_memory_lifts_the_leases(tmp_path, size, options, caplog):
    async with loading(tmp_path, size, **options) as load:
        await load.lease(T0)
        await load.write(T0 + 60_000)
        assert await load.settle() == (-2_001, 0)
        async with short_memory(load.cluster.running[-1], used_bytes=1):
            assert await load.settle(4) == (60_000, 0)
        assert "memory is short" in caplog.text


async def test_a_seal_does_not_pass_a_lease(tmp_path):
    async with loading(tmp_path) as load:
        await load.lease(T0)
        await load.write(T0 + 60_000)
        time = load.cluster.running[0].services
        progress = time.progress.get(time.topics.get(load.node.catalog.find_topic("in").topic_id))
        assert [time.timekeeper.compute_seal_ms(progress, one) for one in (None, T0 + 5)] == [T0 - 2_001, T0 + 5]


@SHAPES
@pytest.mark.parametrize("configs", [{}, {"event_time_path": "at"}], ids=["timestamps", "payload"])
async def test_the_batches_of_an_upload_cannot_make_each_other_late(tmp_path, size, options, configs, monkeypatch):
    async with loading(tmp_path, size, **options, **configs, max_message_bytes="200") as load:
        inserts = Inserts(load.node, now_ms=wall_ms, limiter=anyio.CapacityLimiter(1))

        async def upload(*seconds):
            times = [T0 + 1_000 * one for one in seconds]
            records = RecordColumns([b'{"at": %d}' % one for one in times], None, None if configs else times)
            result = await inserts.insert_batches(load.node.topics.get("in"), records, is_upload=True)
            assert result.accepted_count == len(times)
            return result.lateness

        with monkeypatch.context() as patch:
            # This leaves time for ticks between the batches.
            patch.setattr(anyio.lowlevel, "checkpoint", lambda: asyncio.sleep(0.5))
            assert await upload(*range(200, 0, -10)) == (0, "")
        assert await load.settle() == (200_000, 0)
        assert await upload(5, 200, 201) == (2, "")
        assert await load.settle() == (201_000, 2)


async def test_a_record_without_a_time_cannot_make_the_rest_of_its_upload_late(tmp_path, monkeypatch):
    async with loading(tmp_path, max_message_bytes="200") as load:
        inserts = Inserts(load.node, now_ms=wall_ms, limiter=anyio.CapacityLimiter(1))
        records = [NewRecord(value=VALUE, timestamp_ms=one) for one in [None] * 2 + [T0] * 40]
        with monkeypatch.context() as patch:
            patch.setattr(anyio.lowlevel, "checkpoint", lambda: asyncio.sleep(0.5))
            await inserts.insert_batches(load.node.topics.get("in"), records, is_upload=True)
        assert (await load.settle())[1] == 0


def test_the_lowest_leases_are_kept_and_expired_ones_are_dropped():
    leases = Leases()
    for number in range(LEASES_MAX + 5, 0, -1):
        leases.commit(str(number), number, 0)
    assert (len(leases.snapshot()), leases.find_floor_ms(0, None)) == (LEASES_MAX, 1)
    leases.commit("other", None, 150_000)
    assert not leases
