"""The scrub finds lost and damaged objects, and repairs them from the nodes or reports their ranges."""

from functools import partial
from pathlib import Path
from random import Random

import pytest

from sharding.errors import MissingObjectError, RemoteStorageError, ShardingError
from sharding.maintenance import object_scrub
from sharding.maintenance.repair import FileKind
from sharding.maintenance.scrub import DAY_MS, ScrubProgress, ScrubSettings
from sharding.remote.guarded_bucket import RequestKind
from sharding.streams.runs import evictor
from tests.sharding.maintenance.test_scrub import closed_segments, flip
from tests.sharding.remote.pack_sites import EVICTED, TIERED, make_values, pack_site
from tests.sharding.remote.pack_sites import short_pauses as short_pack_pauses  # noqa: F401 - a fixture
from tests.sharding.streams.runs.test_split_repair import prevent_reseal
from tests.sharding.streams.runs.test_tiering import EVENTS, configure, create_history, wait_for_storage
from tests.sharding.streams.runs.test_tiering import short_pauses as short_run_pauses  # noqa: F401 - a fixture
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.spread_cluster import SpreadCluster, spread_cluster

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def short_scrub_pauses(monkeypatch):
    for name in ("POLL_S", "RETRY_S"):
        monkeypatch.setattr(object_scrub, name, 0.02)
    monkeypatch.setattr(object_scrub, "WINDOW_MS", DAY_MS)


def with_scrub(folder, reread_days=0):
    paths = {"packs": folder / "packs", "progress": folder / "scrub.json"}
    return {"scrub": ScrubSettings(**paths, days=int(not reread_days), reread_days=reread_days, bytes_per_s=0)}


def list_damage(nodes):
    return [what for one in nodes.running for _, what in one.node.maintenance.scrubber.describe_all()]


async def scrub_for_a_day(site):
    """Make each node check the objects that are due in the whole next interval."""
    now_ms = site.first.remote.storage.now_ms()
    first_ms = (now_ms // DAY_MS + 1) * DAY_MS
    site.wall.advance(first_ms + DAY_MS + 1_000 - now_ms)
    for one in site.running:
        scrubber = one.node.maintenance.scrubber.objects
        (schedule,) = scrubber._schedules
        schedule.done_ms = first_ms
        await scrubber.scrub_step(schedule)


@pytest.mark.real_time
async def test_each_object_is_reread_by_one_node_and_a_damaged_one_is_uploaded_again(tmp_path):
    options = partial(with_scrub, reread_days=1)
    async with pack_site(tmp_path, {**TIERED, "segment.ms": "1"}, size=2, options=options) as site:
        for first in (0, 3):
            await site.write(first, first + 3)
            site.wall.advance(5_000)
            await site.until(lambda end=first + 3: site.packs and site.list_ranges()[-1][1] == end)
        bucket, damaged, intact = site.bucket, site.packs[0].stored.key, site.packs[-1].stored.key
        bucket.objects[damaged] = b"?" + bucket.objects[damaged][1:]
        bucket.requests.clear()
        await scrub_for_a_day(site)
        assert bucket.requests.count(("read", intact)) == 1
        await site.until(lambda: any(first == 0 for first, _ in site.list_ranges()) and damaged not in str(site.packs))
        assert sum(one.node.maintenance.scrubber.count_repaired()[FileKind.OBJECT] for one in site.running) == 1
        await site.configure({"local.retention.ms": "0"})
        await site.until_evicted(6)
        assert await site.read() == make_values(0, 6)
        assert list_damage(site) == []


async def test_a_lost_pack_is_reported_until_it_is_restored_but_an_outage_or_a_late_listing_is_not(tmp_path):
    async with pack_site(tmp_path, EVICTED, options=with_scrub) as site:
        await site.write(0, 3)
        site.wall.advance(5_000)
        await site.until_evicted(3)
        bucket, remote, scrubber = site.bucket, site.first.remote, site.first.maintenance.scrubber
        key, (_, end) = site.packs[0].stored.key, site.list_ranges()[0]
        remote.janitor.missing_keys.add(key)
        await site.until(lambda: not remote.janitor.missing_keys)
        bucket.failing |= KINDS
        await scrub_for_a_day(site)
        assert not remote.storage.records.damaged
        bucket.failing.clear()
        await site.until(lambda: not remote.storage.records.needs_marker)

        content = bucket.objects.pop(key)
        remote.storage.suspect(key)
        await site.until(lambda: list_damage(site))
        assert key in list_damage(site)[0]
        assert f"t-0, offsets 0 to {end - 1}" in list_damage(site)[0]
        assert scrubber.count_damaged()[FileKind.OBJECT] == 1
        assert "lost or damaged" in remote.monitor.list_problems()[0]

        bucket.objects[key] = content
        scrubber.objects._recheck_s[key] = 0
        await site.until(lambda: not list_damage(site))
        assert await site.read() == make_values(0, 3)


async def test_a_lost_run_is_uploaded_again_or_else_reported_with_its_times(tmp_path, monkeypatch):
    options = SpreadCluster._node_options
    monkeypatch.setattr(
        SpreadCluster, "_node_options", lambda self, at: options(self, at) | with_scrub(Path(f"{tmp_path}/node{at}"))
    )
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        topic = await create_history(nodes, 2)
        await wait_for_storage(nodes, "uploaded", "uploaded")
        remote = nodes.running[0].node.remote

        def get_key():
            return remote.storage.records.get_topic(topic.topic_id.bytes).splits[0].objects[0].key

        content = bucket.objects.pop(lost := get_key())
        await remote.janitor.sweep()
        await nodes.until(lambda: get_key() != lost)
        assert bucket.objects[get_key()] == content

        await configure(nodes, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "uploaded")
        await prevent_reseal(nodes)
        del bucket.objects[get_key()]
        with pytest.raises(MissingObjectError):
            await nodes.events(1, "s", EVENTS)
        await nodes.until(lambda: list_damage(nodes))
        assert "s, events from 1970-01-01T00:00:0" in list_damage(nodes)[0]
        await nodes.erase_key("s", b"unknown")
        await nodes.wait_until_erased("s")


@pytest.mark.parametrize("kind", ["pack", "log"])
async def test_a_damaged_file_without_another_replica_is_replaced_by_its_uploaded_copy(tmp_path, kind):
    async with pack_site(tmp_path, {**TIERED, "segment.ms": "1"}, options=with_scrub) as site:
        await site.write(0, 80)
        await site.until_packed()
        site.wall.advance(5_000)
        await site.until(lambda: site.partition.uploaded_end == 80)
        remote = site.first.remote.storage
        while not await remote.confirm_evictable(one.stored for one in site.packs):
            await site.until(lambda: not remote.records.needs_marker)
        path = site.list_local_packs()[0] if kind == "pack" else closed_segments(site.running[0])[-1][0]
        flip(path, Random(1), 5_000, 5_009)
        await site.first.maintenance.scrubber.run_pass(ScrubProgress(0))
        await site.until(lambda: not list_damage(site))
        assert await site.read() == make_values(0, 80)
        await site.until(lambda: kind == "log" or not path.exists())  # A segment waits for two checkpoints.


@pytest.mark.parametrize("is_rejected", [True, False])
async def test_a_scrub_downloads_nothing_and_continues_after_unreadable_objects(tmp_path, is_rejected):
    def fail_reads(kind, key):
        if kind == "read" and key in unreadable:
            raise RemoteStorageError("It is archived.", is_rejected=is_rejected)

    async with pack_site(tmp_path, EVICTED, options=with_scrub) as site:
        for first in range(3):
            await site.write(first, first + 1)
            site.wall.advance(5_000)
            await site.until_evicted(first + 1)
        bucket, remote, keys = site.bucket, site.first.remote, [one.stored.key for one in site.packs]
        bucket.requests.clear()
        remote.storage.bucket.byte_counts.clear()
        await scrub_for_a_day(site)
        assert [kind for kind, key in bucket.requests if key in keys] == ["head", "read"] * 3
        assert remote.storage.bucket.byte_counts[RequestKind.READ] == 3

        unreadable, content, bucket.before = {*keys[:2]}, bucket.objects.pop(keys[2]), fail_reads
        await scrub_for_a_day(site)
        assert ({*remote.storage.unreadable}, [*remote.storage.records.damaged]) == (unreadable, keys[2:])
        (problem,) = (one for one in remote.monitor.list_problems() if "archived" in one)
        assert "2 known" in problem

        unreadable.clear()
        bucket.objects[keys[2]] = content
        site.first.maintenance.scrubber.objects._recheck_s[keys[2]] = 0
        await site.until(lambda: not remote.monitor.list_problems())
        assert await site.read() == make_values(0, 3)


async def test_an_archived_split_stays_on_its_nodes_while_later_ones_are_evicted(tmp_path, monkeypatch):
    monkeypatch.setattr(evictor, "MISSING_RETRY_S", 0.05)
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        topic = await create_history(nodes, 3)
        await wait_for_storage(nodes, "uploaded", "uploaded", "uploaded")
        splits = nodes.node(1).catalog.remote.get_topic(topic.topic_id.bytes).splits
        bucket.denied.add(("read", splits[0].objects[0].key))
        await configure(nodes, local_retention_ms="0")
        await wait_for_storage(nodes, "uploaded", "remote", "uploaded")
        await nodes.check_queries("s")
        bucket.denied.clear()
        await wait_for_storage(nodes, "remote", "remote", "uploaded")


async def test_a_query_that_finds_changed_content_has_the_run_repaired_without_rereads(tmp_path):
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        topic = await create_history(nodes, 2, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "uploaded")
        storage = nodes.node(1).remote.storage
        stored = storage.records.get_topic(topic.topic_id.bytes).splits[0].objects[0]
        bucket.objects[stored.key] = bytes(stored.size_bytes)
        with pytest.raises(ShardingError):
            await nodes.events(1, "s", EVENTS)
        await nodes.until(lambda: not storage.is_listed(stored.key))
        await wait_for_storage(nodes, "remote", "uploaded")
        await nodes.check_queries("s")
