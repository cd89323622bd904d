"""An erasure in a topic with objects ends only once no object and no cache has the key."""

from contextlib import suppress
from unittest.mock import patch

import pytest

from sharding.cluster.remote_catalog import ObjectState
from sharding.cluster.remote_commands import BeginUpload, ReportConflict
from sharding.erasure import eraser
from sharding.erasure.locations import uploaded_packs, uploaded_runs
from sharding.erasure.locations.old_objects import OldObjects
from sharding.errors import NotLeaderError
from sharding.maintenance import object_scrub
from sharding.remote import janitor
from sharding.shards.commands.splits import RaiseLogStart
from store.model.events import Record
from tests.sharding.erasure.test_erasures import KEY, read_keys
from tests.sharding.erasure.test_erasures_on_nodes import wait_until_true
from tests.sharding.remote.pack_sites import EVICTED, make_value, pack_site
from tests.sharding.remote.pack_sites import short_pauses as short_pack_pauses  # noqa: F401 - a fixture
from tests.sharding.streams.runs.test_tiering import configure, create_history, seal_splits, wait_for_storage
from tests.sharding.streams.runs.test_tiering import short_pauses as short_run_pauses  # noqa: F401 - a fixture
from tests.support import partitions
from tests.support.disk_bytes import files_with
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.object_bytes import objects_with
from tests.support.spread_cluster import spread_cluster

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def short_erasure_pauses(monkeypatch):
    for module in (eraser, uploaded_packs, uploaded_runs):
        for name in {"POLL_S", "POLL_MAX_S", "RETRY_S"} & vars(module).keys():
            monkeypatch.setattr(module, name, 0.03)


async def append(site, keys):
    for number, key in enumerate(keys):
        rows = [Record(0, site.wall.now_ms(), key, key + make_value(number))]
        await partitions.append(site.partition, rows, now_ms=site.wall.now_ms())
    site.wall.advance(5_000)


async def write(site, keys):
    """Write records, and wait until only the bucket has them."""
    await append(site, keys)
    await site.until_evicted(site.partition.high_watermark)


async def describe(nodes, name="t"):
    found = []

    async def is_reported():
        with suppress(NotLeaderError):
            found.extend(await nodes.running[0].node.erasures.list_erasures(name))
        return bool(found)

    await wait_until_true(is_reported)
    return found[-1]


async def wait_for_status(nodes, text, name="t"):
    async def has_status():
        found = await describe(nodes, name)
        assert not found.is_over
        return any(text in left for one in found.nodes for left in one.left)

    await wait_until_true(has_status)


async def wait_until_over(nodes, name="t"):
    async def is_over():
        return (await describe(nodes, name)).is_over

    await wait_until_true(is_over)


def list_dirty(site, tmp_path):
    return objects_with(site.bucket.objects, KEY, tmp_path / "scratch")


@pytest.mark.real_time
async def test_evicted_packs_are_replaced_on_a_cluster_despite_an_outage_and_a_new_leader(tmp_path):
    async with pack_site(tmp_path, EVICTED, size=3) as site:
        for one in site.running:
            cache = one.node.remote.storage.cache
            cache._folder, cache.bytes_max = tmp_path / f"cache{one.node_id}", 1 << 20
        await write(site, [b"a", KEY, b"b"])
        await write(site, [b"c", b"d"])
        for one in site.running:
            for pack in site.packs:
                one.node.remote.storage.open(pack.stored).read(0, pack.stored.size_bytes)
            assert files_with(tmp_path / f"cache{one.node_id}", KEY)
        dirty = list_dirty(site, tmp_path)
        clean = [one.stored.key for one in site.packs if one.stored.key not in dirty]
        assert dirty
        assert clean

        site.bucket.failing |= KINDS
        await site.first.erasures.erase("t", KEY)
        await wait_for_status(site, "bucket is down")
        site.bucket.failing = {"delete"}
        await wait_for_status(site, "old objects in the bucket")
        await site.stop(old := site.leader("t").node_id)
        await site.start(old)
        site.bucket.failing.clear()
        await wait_until_over(site)

        assert list_dirty(site, tmp_path) == []
        assert [one for one in files_with(tmp_path, KEY) if f"cache{old}" not in str(one)] == []
        assert {*clean} < {one.stored.key for one in site.packs}
        assert await read_keys(site.partition) == {0: b"a", 2: b"b", 3: b"c", 4: b"d"}
        assert not (await describe(site)).versioned_objects


async def test_an_erasure_outwaits_stale_uploads_and_copies_and_reads_each_pack_once(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY, b"a"])
        await write(site, [b"b"])
        storage, bucket = site.first.remote.storage, site.bucket
        # The key is below the log start, but still inside a listed pack.
        await site.first.shards[site.first.catalog.topics[site.topic_id].shards[0]].submit(
            RaiseLogStart(site.topic_id, 0, 1)
        )
        await site.configure({"remote.log.copy.disable": "true", "local.retention.ms": None})
        await storage.cluster.barrier()
        stale, unknown = (storage.records.make_key(site.topic_id, token, "stale") for token in "01")
        await storage.submit(BeginUpload(bucket.url, site.topic_id, (stale,), storage.now_ms() + 60_000, None, True))
        last = site.packs[-1].stored.key
        bucket.requests.clear()
        with storage.track_copy(site.topic_id):
            await site.first.erasures.erase("t", KEY)
            await site.until(lambda: storage.records.has_state(stale, ObjectState.RETIRED))
            await wait_for_status(site, "aborted uploads")
            bucket.objects |= {stale: KEY, unknown: KEY}
            site.wall.advance(61_000)
            await wait_for_status(site, "cached copies of objects on nodes 1")
        await wait_until_over(site)
        assert list_dirty(site, tmp_path) == []
        assert bucket.requests.count(("read", last)) == 1
        assert await read_keys(site.partition) == {1: b"a", 2: b"b"}


async def test_an_erasure_ends_if_it_is_extended_during_the_search_of_uploaded_packs(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY, b"a"])
        clean_pack = uploaded_packs.UploadedPacks._clean_pack

        async def extend_first(*arguments):
            if site.partition.high_watermark == 2:
                await append(site, [KEY])
                await site.first.erasures.erase("t", KEY)
            return await clean_pack(*arguments)

        with patch.object(uploaded_packs.UploadedPacks, "_clean_pack", extend_first):
            await site.first.erasures.erase("t", KEY)
            await wait_until_over(site)
        assert (await describe(site)).end_offsets == {0: 3}
        assert list_dirty(site, tmp_path) == []
        assert await read_keys(site.partition) == {1: b"a"}


async def test_a_damaged_pack_and_a_conflict_keep_an_erasure_open_but_a_lost_pack_does_not(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY])
        await write(site, [KEY])
        storage, bucket, (damaged, intact) = site.first.remote.storage, site.bucket, site.packs
        bucket.objects[damaged.stored.key] = bucket.objects[damaged.stored.key][:-1] + b"?"
        await storage.submit(ReportConflict(storage.records.marker, "9-other"))
        await site.first.erasures.erase("t", KEY)
        await wait_for_status(site, "Another copy of this cluster")
        bucket.is_versioned = True
        await site.first.remote.adopt()
        await wait_for_status(site, damaged.stored.key)
        del bucket.objects[damaged.stored.key]
        await wait_until_over(site)
        assert list_dirty(site, tmp_path) == []
        assert f"{bucket.url}/{intact.stored.key}" in (await describe(site)).versioned_objects


async def test_uploads_continue_while_a_damaged_pack_keeps_an_erasure_open(tmp_path, monkeypatch):
    monkeypatch.setattr(uploaded_packs, "DAMAGED_RETRY_S", 0)
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY, b"a"])
        bucket, damaged = site.bucket, site.packs[0].stored.key
        content = bucket.objects[damaged]
        bucket.objects[damaged] = content[:-1] + b"?"
        await site.first.erasures.erase("t", KEY)
        await wait_for_status(site, f"{damaged} is damaged")

        bucket.is_holding = True
        await append(site, [b"b"])
        await site.until(lambda: bucket.held)
        bucket.requests.clear()
        await site.until(lambda: bucket.requests.count(("head", damaged)) > 6, what="the erasure retries")
        bucket.is_holding = False
        await site.until_evicted(3)
        assert [*bucket.held] == [site.packs[-1].stored.key]
        await wait_for_status(site, f"{damaged} is damaged")

        bucket.objects[damaged] = content
        await wait_until_over(site)
        assert list_dirty(site, tmp_path) == []
        assert await read_keys(site.partition) == {1: b"a", 2: b"b"}


@pytest.mark.parametrize("replicas", [((1,), (1,)), pytest.param(((1, 2), (2, 3)), marks=pytest.mark.evidence)])
async def test_evicted_runs_are_rewritten_while_the_stream_keeps_uploading(tmp_path, replicas, monkeypatch):
    monkeypatch.setattr(uploaded_runs, "REWRITTEN_BYTES_MAX", 1)
    bucket = MemoryBucket()
    async with spread_cluster(tmp_path / "nodes", replicas[1][-1], bucket.settings()) as nodes:
        await create_history(nodes, 3, replicas, local_retention_ms="0", segment_ms="1")
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        key = nodes.rows["s"][0]["_key"]
        assert key in read_run_keys(bucket)

        bucket.failing.add("read")
        await nodes.erase_key("s", key)
        await wait_for_status(nodes, "bucket is down", "s")
        bucket.failing.clear()
        erased_end = len(nodes.rows["s"])
        await seal_splits(nodes, [3])
        await wait_until_over(nodes, "s")
        assert not read_run_keys(bucket).get(key, set()) & nodes.hidden
        assert erased_end < len(nodes.rows["s"])
        await wait_for_storage(nodes, "remote", "remote", "remote", "uploaded")
        await nodes.check_queries("s")
        await nodes.check_views("s")

        await configure(nodes, remote_log_copy_disable="true", local_retention_ms=None)
        await nodes.erase_key("s", key := nodes.rows["s"][1]["_key"])
        await nodes.wait_until_erased("s")
        assert key not in read_run_keys(bucket)
        assert key not in nodes.list_stored_keys()
        await nodes.check_queries("s")


def read_run_keys(bucket):
    """Return the partitions and offsets of each key in all uploaded runs."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    found = {}
    for data in (data for key, data in bucket.objects.items() if key.endswith(".parquet")):
        for row in pq.read_table(pa.BufferReader(data), columns=["_key", "_partition", "_offset"]).to_pylist():
            found.setdefault(row["_key"], set()).add((row["_partition"], row["_offset"]))
    return found


async def test_a_node_that_missed_the_request_to_drop_its_cache_is_called_again(tmp_path, monkeypatch):
    call, missed, dropped = OldObjects._call, [], []

    async def miss_node_once(purge, node_id, request):
        if not missed and node_id != purge._cluster.node_id:
            missed.append(node_id)
            return None
        dropped.append(node_id)
        return await call(purge, node_id, request)

    monkeypatch.setattr(OldObjects, "_call", miss_node_once)
    async with pack_site(tmp_path, EVICTED, size=3) as site:
        await write(site, [KEY, b"a"])
        await site.first.erasures.erase("t", KEY)
        await wait_until_over(site)
        await site.until(lambda: missed[0] in dropped, what="the node is called again")


async def test_a_pack_that_returns_just_after_a_failed_read_is_read_again_at_once(tmp_path, monkeypatch):
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY, b"a"])
        storage, key = site.first.remote.storage, site.packs[0].stored.key
        missing, confirm_lost = {key: site.bucket.objects.pop(key)}, storage.confirm_lost

        async def put_back_and_confirm(name):
            site.bucket.objects.update(missing)
            missing.clear()
            return await confirm_lost(name)

        monkeypatch.setattr(storage, "confirm_lost", put_back_and_confirm)
        await site.first.erasures.erase("t", KEY)
        await wait_until_over(site)
        assert (missing, list_dirty(site, tmp_path)) == ({}, [])
        assert await read_keys(site.partition) == {1: b"a"}


async def test_evicted_records_are_counted_with_the_local_ones(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY, b"a", KEY])
        await site.configure({"remote.log.copy.disable": "true", "local.retention.ms": None})
        await append(site, [KEY])
        await site.first.erasures.erase("t", KEY)
        await wait_until_over(site)
        assert [one.found for one in (await describe(site)).nodes] == [3]


@pytest.mark.parametrize("has_records", [True, False])
async def test_events_in_evicted_runs_are_counted_once(tmp_path, has_records):
    async with spread_cluster(tmp_path, 1, MemoryBucket().settings()) as nodes:
        topic = await create_history(nodes, 0, [[1]], local_retention_ms="0", segment_ms="1")
        partition = nodes[1].partition("s", 0)
        for number in range(3):
            rows = [Record(at, 1_000 * number + at, key, b"{}") for at, key in enumerate([KEY, b"a", KEY])]
            await partitions.append(partition, rows, now_ms=nodes.node(1).remote.storage.now_ms())
            await nodes.seal(topic)
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        if not has_records:
            await partition.shard.submit(RaiseLogStart(topic.topic_id.bytes, 0, 9))
            await nodes.until(lambda: not nodes.node(1).catalog.remote.get_topic(topic.topic_id.bytes).packs)
        await nodes.node(1).erasures.erase("s", KEY)
        await wait_until_over(nodes, "s")
        assert [one.found for one in (await describe(nodes, "s")).nodes] == [6]


@pytest.mark.parametrize("kinds", [pytest.param(["read"], marks=pytest.mark.evidence), ["read", "head"], ["delete"]])
async def test_a_denied_pack_keeps_an_erasure_open_while_the_others_are_cleaned(tmp_path, monkeypatch, kinds):
    monkeypatch.setattr(object_scrub, "RETRY_S", 0.03)
    monkeypatch.setattr(janitor, "DENIED_RETRY_S", 0.03)
    async with pack_site(tmp_path, EVICTED) as site:
        await write(site, [KEY, b"a"])
        await write(site, [KEY])
        denied, other = site.packs[0].stored.key, site.packs[-1].stored.key
        site.bucket.denied = {(kind, denied) for kind in kinds}
        await site.first.erasures.erase("t", KEY)
        if "delete" in kinds:
            await site.until(lambda: other not in site.first.catalog.remote.objects)
        else:
            await wait_for_status(site, f"{denied} is unreadable")
            await site.until(lambda: not site.first.remote.storage.is_listed(other))
        assert not (await describe(site)).is_over
        assert not site.first.catalog.remote.damaged
        assert not site.first.catalog.get_ledger(site.topic_id).unsearched
        site.bucket.denied.clear()
        await wait_until_over(site)
        assert (list_dirty(site, tmp_path), await read_keys(site.partition)) == ([], {1: b"a"})


async def test_an_archived_run_keeps_an_erasure_open_until_it_is_restored(tmp_path, monkeypatch):
    monkeypatch.setattr(object_scrub, "RETRY_S", 0.03)
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        topic = await create_history(nodes, 2, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "uploaded")
        catalog, key = nodes.node(1).catalog, nodes.rows["s"][0]["_key"]
        archived = catalog.remote.get_topic(topic.topic_id.bytes).splits[0].objects[0].key
        bucket.denied.add(("read", archived))
        await nodes.erase_key("s", key)
        await wait_for_status(nodes, f"{archived} is unreadable", "s")
        assert not catalog.remote.damaged
        assert not catalog.get_ledger(topic.topic_id.bytes).unsearched
        bucket.denied.clear()
        await wait_until_over(nodes, "s")
        assert key not in read_run_keys(bucket)
        await nodes.check_queries("s")


async def test_false_version_ids_that_were_recorded_earlier_do_not_fail_an_erasure(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        site.bucket.is_versioned = True
        await write(site, [KEY, b"a"])
        site.first.catalog.remote.add_versioned_key(site.topic_id, "deleted earlier")
        site.bucket.is_versioned, site.bucket.has_false_versions = False, True
        await site.first.erasures.erase("t", KEY)
        await wait_until_over(site)
        assert not (await describe(site)).versioned_objects
