"""Background jobs on a small disk: which of them may write into the reserve, and how much."""

import asyncio
from dataclasses import replace

import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.remote_catalog import RemoteCatalog
from sharding.maintenance.disk_budget import DiskSettings
from sharding.maintenance.disk_rules import GIB, MIB, SEAL_UNSPILLED_BYTES, DiskSpace, DiskState, compute_seal_bytes
from sharding.remote import pack_uploader
from store.jobs.seal_job import BUFFERED_BYTES_MAX, CHUNK_BYTES_MAX
from store.worker import NICE
from tests.sharding.packs.test_packer import fill_log, packing_node, recording_runner, write
from tests.sharding.remote.pack_sites import (  # noqa: F401 - one is a fixture
    EVICTED,
    TIERED,
    VALUE_BYTES,
    make_values,
    pack_site,
    short_pauses,
)
from tests.sharding.remote.test_packs import measured_disks
from tests.support.environments import merge_in_thread, pack_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.memory_bucket import MemoryBucket
from tests.support.services import pause_service, resume_service

pytestmark = pytest.mark.virtual_time


def watch_jobs(site, before_job):
    """Await `before_job(job)` before each job that writes packs."""

    async def run(job):
        await before_job(job)
        return await pack_in_thread(job)

    packer = site.first.maintenance.packer
    packer._settings = packer._normal_settings = replace(packer._normal_settings, run_pack=run)


async def write_small_packs(site):
    await pause_service("erase")
    site.first.maintenance.packer.urgent.add(shard := site.partition.shard)
    for first in range(0, 100, 10):
        await site.write(first, first + 10)
        await site.until(lambda: len(shard.group.segments()) == 1, limit_s=10)


async def test_a_full_disk_merges_no_packs_and_uploads_them_without_a_large_copy(tmp_path, monkeypatch):
    monkeypatch.setattr(pack_uploader, "JOINED_BYTES_MIN", 1)
    free_bytes, rewrites = {"node1": 100 * MIB}, []

    async def record(job):
        rewrites.extend(job.rewrites)

    async with pack_site(tmp_path, TIERED, options=measured_disks(free_bytes)) as site:
        watch_jobs(site, record)
        await write_small_packs(site)
        site.bucket.failing = {"put"}
        free_bytes["node1"] = 10 * VALUE_BYTES
        await site.first.maintenance.disk.check()
        await site.first.maintenance.packer.rewriter.rewrite_due()
        site.bucket.failing = set()
        await site.until_evicted(90)
        assert not rewrites
        assert await site.read() == make_values(0, 100)


@pytest.mark.evidence
async def test_a_merge_claims_its_space_and_ends_quietly_if_its_input_is_evicted(tmp_path, caplog):
    claims = []

    async def evict_first(job):
        if job.rewrites and not claims:
            await disk.check()
            claims.append(99 * MIB - site.partition.shard.disk_allowance.remaining_bytes)
            await site.configure(EVICTED)
            await site.until_evicted(100)

    async with pack_site(tmp_path, TIERED, options=measured_disks({"node1": 100 * MIB})) as site:
        disk = site.first.maintenance.disk
        await write_small_packs(site)
        watch_jobs(site, evict_first)
        await site.first.maintenance.packer.rewriter.rewrite_due()
        await disk.check()
        assert claims[0] > 8 * VALUE_BYTES
        assert site.partition.shard.disk_allowance.claimed_bytes == 0
        assert "Cannot rewrite" not in caplog.text
        assert await site.read() == make_values(0, 100)


@pytest.mark.evidence
async def test_a_seal_keeps_its_space_from_new_records_and_from_packing(tmp_path):
    clock, free_bytes, may_merge = FakeClock(), [100 * MIB], asyncio.Event()

    async def merge_later(job):
        await may_merge.wait()
        return await merge_in_thread(job)

    budget = DiskSettings(folder=tmp_path, reserve_bytes=20_000, measure=lambda _: DiskSpace(GIB, free_bytes[0]))
    remote = MemoryBucket().settings()
    async with packing_node(tmp_path, clock, budget=budget, remote=remote, run_merge=merge_later) as node:
        disk, packer = node.node.maintenance.disk, node.node.maintenance.packer
        await pause_service("pack logs")
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs={**TIERED, "runs.enabled": "true"}))
        await write(node, partition := node.node.partitions.get(topic, 0), clock, 180)
        sealing = asyncio.ensure_future(node.seal(topic))
        await node.until(lambda: node.services.files.reservations)
        free_bytes[0] = partition.chain.index.size_bytes
        await disk.check()
        assert disk.state is DiskState.FULL
        assert disk.seal_bytes == free_bytes[0] - 5_000 > 45_000
        assert "set aside to seal" in partition.shard.disk_error
        assert not await packer.pack_if_due(partition.shard)
        may_merge.set()
        await sealing
        await node.until(lambda: disk.state is DiskState.ROOMY and not disk.seal_bytes)
        assert await packer.pack_if_due(partition.shard)


@pytest.mark.parametrize("size_mib", [1, 60, 120, 512])
def test_the_space_for_a_seal_includes_what_its_sort_may_spill(size_mib):
    assert SEAL_UNSPILLED_BYTES <= BUFFERED_BYTES_MAX - CHUNK_BYTES_MAX
    spilled_bytes = max(0, size_mib * MIB - SEAL_UNSPILLED_BYTES)
    assert compute_seal_bytes(size_mib * MIB, 0) == size_mib * MIB + spilled_bytes


async def test_records_between_two_checks_leave_the_space_for_their_seal(tmp_path):
    clock, budget = FakeClock(), DiskSettings(folder=tmp_path, measure=lambda _: DiskSpace(GIB, GIB))
    async with packing_node(tmp_path, clock, budget=budget, remote=MemoryBucket().settings()) as node:
        await pause_service("disk space")
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs={**TIERED, "runs.enabled": "true"}))
        partition = node.node.partitions.get(topic, 0)
        before = partition.shard.disk_allowance.remaining_bytes
        await write(node, partition, clock, 2)
        assert before - partition.shard.disk_allowance.remaining_bytes == 3 * partition.chain.index.size_bytes > 0


async def test_space_is_set_aside_before_the_catalog_knows_the_bucket(tmp_path, monkeypatch):
    monkeypatch.setattr(RemoteCatalog, "url", property(lambda _: "", lambda *_: None), raising=False)
    clock, budget = FakeClock(), DiskSettings(folder=tmp_path, reserve_bytes=1, measure=lambda _: DiskSpace(GIB, MIB))
    async with packing_node(tmp_path, clock, budget=budget, remote=MemoryBucket().settings()) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs={**TIERED, "runs.enabled": "true"}))
        await write(node, partition := node.node.partitions.get(topic, 0), clock, 2)
        await node.node.maintenance.disk.check()
        assert node.node.maintenance.disk.seal_bytes == partition.chain.index.size_bytes > 0


async def test_a_full_disk_is_packed_at_normal_priority(tmp_path, monkeypatch):
    clock, priorities = FakeClock(), []

    async def run(job, *_, nice):
        priorities.append(nice)
        return await pack_in_thread(job)

    monkeypatch.setattr("sharding.packs.packer.run_in_subprocess", run)
    async with packing_node(tmp_path, clock, None) as node:
        packer, shard = await fill_log(node, clock, 50)
        packer.hurry(1)
        monkeypatch.setattr(packer, "_has_backlog", lambda _: False)
        for remaining_bytes in (0, -1):
            shard.disk_allowance.remaining_bytes = remaining_bytes
            assert await packer.pack_if_due(shard)
    assert priorities == [NICE, 0]


async def test_shards_are_packed_in_turn_and_in_jobs_that_fit_the_disk(tmp_path):
    clock, jobs = FakeClock(), []
    async with packing_node(tmp_path, clock, recording_runner(jobs)) as node:
        packer = node.node.maintenance.packer
        await pause_service("pack logs")
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        for partition in (node.node.partitions.get(topic, index) for index in range(2)):
            await write(node, partition, clock, 80)
            partition.shard.disk_allowance.job_bytes_max = 1
        packer.hurry(GIB)
        resume_service("pack logs")
        await node.until(lambda: len(jobs) >= 4)
    assert jobs[0].folder == jobs[2].folder != jobs[1].folder == jobs[3].folder
    assert {len(job.segments) for job in jobs} == {1}
