"""Packs in the object store: what is uploaded, evicted and retired, and what replicas keep."""

import asyncio
from itertools import pairwise

import pytest
from msgspec.structs import replace

from raft.interfaces import NodeId
from sharding.api.topics import NewTopic
from sharding.cluster.remote_catalog import ObjectState
from sharding.errors import RemoteStorageError, StorageFullError
from sharding.maintenance.disk_budget import DiskSettings
from sharding.maintenance.disk_rules import DiskSpace
from sharding.maintenance.disk_usage import UsageReason
from sharding.remote import pack_evictor, pack_uploader
from store.model.events import Record
from tests.sharding.remote.pack_sites import (  # noqa: F401 - one is a fixture
    EVICTED,
    TIERED,
    VALUE_BYTES,
    make_value,
    make_values,
    pack_site,
    short_pauses,
)
from tests.support.memory_bucket import KINDS
from tests.support.partitions import append
from tests.support.services import pause_service
from tests.support.transactions import TransactionalProducer, committed_records

pytestmark = pytest.mark.virtual_time


HOUR_MS = 3_600_000
DISABLED = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}


@pytest.mark.real_time
async def test_evicted_records_are_found_by_offset_and_time_and_an_outage_is_an_error(tmp_path):
    async with pack_site(tmp_path, TIERED) as site:
        first_ms = site.wall.now_ms()
        await site.write(0, 120, step_ms=10)
        assert site.partition.uploaded_end is None
        await site.configure(EVICTED)
        await site.until_evicted(120)
        assert (site.partition.log_start, site.partition.uploaded_end) == (0, 120)
        site.bucket.failing = {"read"}
        for request in (site.read, lambda: site.partition.find_offset_by_time(first_ms)):
            with pytest.raises(RemoteStorageError):
                await request()
        site.bucket.failing = set()
        assert (await site.partition.find_max_timestamp()).offset == 119
        assert (await site.partition.find_offset_by_time(first_ms + 305)).offset == 30
        await site.stop(1)
        await site.start(1)
        await site.wait_for_leader("t")
        assert site.partition.local_start == 120
        assert await site.read() == make_values(0, 120)
        assert not site.list_gaps()

        # The catalog of a replica may be behind its shard.
        topics, topic_id = site.first.catalog.remote.topics, site.topic_id
        topics[topic_id] = replace(topics[topic_id], packs=())
        for request in (site.read, lambda: site.partition.find_offset_by_time(first_ms)):
            with pytest.raises(RemoteStorageError, match="Offset 0"):
                await request()
        assert not site.list_gaps()


@pytest.mark.evidence
async def test_small_and_merged_packs_are_uploaded_once_in_few_objects(tmp_path):
    async with pack_site(tmp_path, {**TIERED, "segment.ms": str(HOUR_MS)}) as site:
        await site.write(0, 130)
        await site.until_packed()
        assert len(site.list_local_packs()) > 1
        assert not await site.first.remote_packs.uploader.upload_due()
        assert not site.packs
        site.wall.advance(HOUR_MS)
        await site.until(lambda: site.packs)
        assert site.list_ranges() == [(0, 130)]
        await site.write(130, 500)
        await site.until_packed()
        count = len(site.list_local_packs())
        await site.first.maintenance.packer.rewriter.rewrite_due()
        assert len(site.list_local_packs()) < count
        await site.configure({"segment.ms": "1"})
        site.wall.advance(1)
        await site.until(lambda: site.partition.uploaded_end == 500)
        assert all(one[1] == following[0] for one, following in pairwise(site.list_ranges()))
        assert len(site.packs) <= 3
        assert site.partition.local_start == 0


async def test_local_retention_keeps_the_newest_bytes_and_copying_can_be_paused(tmp_path, monkeypatch):
    monkeypatch.setattr(pack_uploader, "SMALL_OBJECT_BYTES", 1)
    configs = {**TIERED, "local.retention.bytes": "30000", "remote.log.copy.disable": "true"}
    async with pack_site(tmp_path, configs) as site:
        await site.write(0, 150)
        await site.until_packed()
        assert not await site.first.remote_packs.uploader.upload_due()
        assert not site.bucket.keys()
        await site.configure({"remote.log.copy.disable": None})
        await site.until_evicted(1)
        assert site.partition.local_start <= 150 - 30_000 // VALUE_BYTES
        assert await site.read() == make_values(0, 150)


async def test_an_open_transaction_stays_local_and_an_aborted_one_stays_hidden(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        producer, topic = TransactionalProducer(site.first, "p"), site.first.topics.get("t")
        await producer.init()
        await site.write(0, 5)
        await producer.write(topic, 0, site[1].rows(b"aborted"), site.wall.now_ms())
        site.wall.advance(10)
        # A pack that contains the open transaction would not be uploaded at all.
        await site.until(lambda: site.partition.local_start == 5)
        await site.write(5, 100)
        await site.until_packed()
        await asyncio.sleep(0.2)
        assert site.partition.uploaded_end == 5
        await producer.end(is_commit=False)
        await site.until_evicted(102)
        assert [one.value for one in await committed_records(site.partition, 50_000)] == make_values(0, 100)


async def test_an_upload_omits_the_records_of_an_open_erasure(tmp_path):
    async with pack_site(tmp_path, TIERED) as site:
        await pause_service("erase")
        secret = make_value(-1_000)
        await append(site.partition, [Record(0, site.wall.now_ms(), b"key", secret)], now_ms=site.wall.now_ms())
        await site.write(1, 100)
        await site.first.erasures.erase("t", b"key")
        await site.configure(EVICTED)
        await site.until_evicted(100)
        stored = b"".join(site.bucket.objects.values())
        assert make_value(50)[:100] in stored
        assert secret[:100] not in stored
        assert await site.read() == make_values(1, 100)


async def test_damaged_packs_are_not_uploaded_and_lost_objects_are_uploaded_again(tmp_path):
    async with pack_site(tmp_path, TIERED) as site:
        await site.write(0, 80)
        await site.until_packed()
        content = (path := site.list_local_packs()[0]).read_bytes()
        path.write_bytes(content[:5_000] + bytes(9) + content[5_009:])
        await site.configure({"segment.ms": "1"})
        site.wall.advance(1)
        await site.until(lambda: "damaged" in site.lag.error)
        assert not site.packs
        assert site.lag.size_bytes > 80 * VALUE_BYTES
        path.write_bytes(content)
        await site.until(lambda: site.partition.uploaded_end == 80 and site.lag == (0, None, ""))
        del site.bucket.objects[site.packs[0].stored.key]
        await site.configure(EVICTED)
        await site.until_evicted(80)
        assert await site.read() == make_values(0, 80)


async def test_retention_and_deleted_records_retire_packs_during_an_outage(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        for first in (0, 40, 80):
            site.wall.advance(HOUR_MS)
            await site.write(first, first + 40)
            await site.until_evicted(first + 40)
        site.bucket.failing = set(KINDS)
        site.wall.advance(HOUR_MS)
        await site.write(120, 200)

        async def expire(changes, log_start):
            await site.configure(changes)
            await site.first.maintenance.retention.expire_all()
            assert site.partition.log_start == log_start
            await site.until(lambda: all(end > log_start for _, end in site.list_ranges()))

        await expire({"retention.ms": str(5 * HOUR_MS // 2)}, 40)
        await expire({"retention.bytes": str(120 * VALUE_BYTES + 1_000 * 9 // 2)}, 80)
        assert site.list_ranges()[0][0] == 80
        await site.partition.raise_log_start(150)
        await expire({"retention.bytes": "-1"}, 150)
        site.bucket.failing = set()
        await site.until_evicted(200)
        assert site.list_ranges()[0][0] >= 120
        assert await site.read() == make_values(150, 200)


async def test_disabling_gives_up_evicted_records_even_if_it_is_undone_halfway(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await site.write(0, 80)
        await site.until_evicted(80)
        await site.configure({"local.retention.ms": None})
        await site.write(80, 100, step_ms=1)
        site.wall.advance(1)
        await site.until(lambda: site.partition.uploaded_end == 100)
        keys = site.bucket.keys()
        async with site.first.remote_packs.evictor._lock:
            await site.configure(DISABLED)
            await site.until(lambda: all(one.is_abandoned for one in site.packs))
            await site.configure(EVICTED)
            assert await site.read() == make_values(0, 100)
        await site.until_evicted(100)
        assert all(site.first.catalog.remote.has_state(key, ObjectState.RETIRED) for key in keys)
        assert site.partition.log_start == 80
        assert await site.read() == make_values(80, 100)
        await site.configure(DISABLED)
        await site.until(lambda: not site.packs)
        assert site.partition.log_start == 100


@pytest.mark.evidence
async def test_a_topic_that_was_compacted_keeps_its_gaps_when_it_is_evicted(tmp_path):
    async with pack_site(tmp_path, {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}) as site:

        async def write(first, end):
            for number in range(first, end):
                row = Record(0, site.wall.now_ms(), b"%d" % (number % 3 if number else -1), make_value(number))
                await append(site.partition, [row], now_ms=site.wall.now_ms())

        await write(0, 30)
        site.wall.advance(HOUR_MS)
        await site.first.maintenance.packer.rewriter.rewrite_due()
        # The log still has the superseded records, which must not be uploaded.
        await site.configure({"cleanup.policy": "delete", **EVICTED})
        await site.until(lambda: site.partition.local_start == 30)
        assert await site.read() == [make_value(0), *make_values(27, 30)]
        await write(30, 110)
        await site.until_evicted(110)
        await site.stop(1)
        await site.start(1)
        await site.wait_for_leader("t")
        assert await site.read() == [make_value(0), *make_values(27, 110)]
        assert await site.read(offset=10) == make_values(27, 110)
        assert make_value(10)[:100] not in b"".join(site.bucket.objects.values())
        assert not site.list_gaps()
        assert site.partition.chain.evicted_compacted_end == 30


def measured_disks(free_bytes):
    def make_options(folder):
        folder.mkdir(exist_ok=True)
        measure = lambda _: DiskSpace(1 << 30, free_bytes[folder.name])  # noqa: E731
        return {"budget": DiskSettings(folder=folder, reserve_bytes=1 << 20, measure=measure)}

    return make_options


async def test_a_full_disk_names_the_upload_lag_and_the_cache_gives_way(tmp_path):
    free_bytes = {"node1": 100 << 20}
    async with pack_site(tmp_path, EVICTED, options=measured_disks(free_bytes)) as site:
        await site.write(0, 120)
        await site.until_evicted(120)
        await site.read()
        disk, cache = site.first.maintenance.disk, site.first.remote.storage.cache
        usage = {why: size for (_, _, why), size in (await disk.scan_usage()).by_category.items()}
        assert usage[UsageReason.CACHED] == cache.size_bytes > 1 << 18
        held = (await disk._describe_with_usage()).held
        assert {(one.topic == "(node)", one.is_tiered) for one in held} == {(True, False), (False, True)}
        site.bucket.failing = {"put"}
        await site.write(120, 130)
        await site.until(lambda: site.lag.error and site.lag.size_bytes > 10 * VALUE_BYTES)
        free_bytes["node1"] = 0
        await disk.check()
        await disk.check()
        assert cache.size_bytes <= 1 << 18
        with pytest.raises(
            StorageFullError, match=r"only local\.retention.* 30\.0 KiB .* upload.* test bucket is down"
        ):
            await site[1].append("t", b"")
        assert await site.read() == make_values(0, 130)


async def test_a_short_disk_evicts_the_oldest_records_first(tmp_path, monkeypatch):
    monkeypatch.setattr(pack_evictor, "SHORT_DISK_STEP_BYTES", 1)
    configs = {**TIERED, "segment.ms": "1"}
    async with pack_site(tmp_path, configs) as site:
        await site.first.topic_admin.create_topic(NewTopic(name="u", configs=configs))
        for name, end in (("t", 1), ("u", 1), ("t", 2)):
            await site.append(name, b"value")
            site.wall.advance(HOUR_MS)
            await site.until(lambda name=name, end=end: site[1].partition(name).uploaded_end == end)
        await site.until(lambda: not site.first.catalog.remote.needs_marker)
        await pause_service("evict packs")
        site.first.remote.storage.cluster.short_nodes.add(1)
        starts = [(0, 0)]
        while starts[-1] != (2, 1):
            await site.first.remote_packs.evictor.evict_due()
            starts.append((site.partition.local_start, site[1].partition("u").local_start))
        assert [*dict.fromkeys(starts)] == [(0, 0), (1, 0), (1, 1), (2, 1)]


@pytest.mark.evidence
async def test_a_followers_short_disk_evicts_and_a_returning_replica_copies_no_evicted_pack(tmp_path, monkeypatch):
    monkeypatch.setattr(pack_uploader, "SHORT_DISK_OBJECT_BYTES", 1)
    free_bytes = dict.fromkeys(["node1", "node2", "node3"], 100 << 20)
    async with pack_site(tmp_path, TIERED, size=3, options=measured_disks(free_bytes)) as site:
        leader = site.leader("t")
        short, absent = (int(one.node_id) for one in site.running if one is not leader)
        await site.stop(absent)
        await site.write(0, 200)
        free_bytes[f"node{short}"] = 5 << 19
        await site.until_evicted(100)
        await site.start(absent)
        shard_id = site.partition.shard.shard_id
        await site.until(lambda: shard_id in site.node(absent).shards)
        await site.until_equal(shard_id)
        assert not site.list_local_packs()
        assert not site.list_gaps()
        assert await site.read(site[absent].partition("t")) == make_values(0, 200)
        await site.partition.shard.transfer(NodeId(absent))
        await site.until(lambda: site.node(absent).shards[shard_id].is_leader)
        await site.write(200, 400)
        await site.until_evicted(300)
        assert await site.read() == make_values(0, 400)


async def test_the_status_has_the_records_that_are_not_due_for_upload(tmp_path):
    async with pack_site(tmp_path, TIERED) as site:
        await site.write(0, 10)
        await site.until(site.first.remote_packs.topics.list_led)
        (before,) = (await site.first.remote.describe()).topics
        await site.configure(EVICTED)
        await site.until_evicted(10)
        (after,) = (await site.first.remote.describe()).topics
        assert (before.lag_bytes, before.local_only_bytes > 0, after.local_only_bytes) == (0, True, 0)
