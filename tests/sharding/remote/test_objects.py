"""The life of an object, from its upload to its deletion, and the protection against a copied cluster."""

import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.remote_catalog import DELETION_DELAY_MS, ObjectState, RemotePack
from sharding.cluster.remote_commands import ExpediteDeletions, ReplacePacks
from sharding.errors import InvalidConfigError, InvalidRequestError, MissingObjectError, RemoteStorageError
from sharding.remote import guarded_bucket, janitor, storage, uploads
from sharding.remote.uploads import UploadRejectedError
from store.errors import DamagedRunError
from tests.support.memory_bucket import MemoryBucket
from tests.support.node_cluster import NodeCluster
from tests.support.services import pause_service

pytestmark = pytest.mark.virtual_time


TIERED = {"remote.storage.enable": "true"}


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    for name in ("POLL_S", "IDLE_POLL_S", "RETRY_S", "SCAN_S"):
        monkeypatch.setattr(janitor, name, 0.01)
    monkeypatch.setattr(guarded_bucket, "TRIAL_S", 0.01)


class Site:
    def __init__(self, cluster):
        self.cluster, self.until, self.node = cluster, cluster.until, cluster.node(1)
        self.remote, self.storage = self.node.remote, self.node.remote.storage
        self.topic_id = self.node.topics.get("t").topic_id.bytes
        self.path = cluster.folder / "file"
        self.path.write_bytes(b"content")

    async def upload(self, sha256=None):
        async with self.remote.uploader.begin(self.topic_id, ["a.pack"], 7) as upload:
            stored = await upload.put("a.pack", self.path, sha256)
            assert await self.storage.submit(ReplacePacks(self.topic_id, (RemotePack(stored, ()),)))
        return stored

    async def until_evictable(self, stored):
        for _ in range(9000):
            if await self.storage.confirm_evictable([stored]):
                return
            await asyncio.sleep(0.01)
        pytest.fail("the object never became evictable")

    def advance_clock(self, by_ms):
        now_ms = self.storage.now_ms
        self.storage.now_ms = lambda: now_ms() + by_ms


@asynccontextmanager
async def site(folder, bucket, seed=0, **settings):
    folder.mkdir(exist_ok=True)
    cluster = NodeCluster(1, folder=folder, seed=seed, remote=bucket.settings(**settings))
    try:
        await cluster.start(1)
        if cluster.node(1).catalog.find_topic("t") is None:
            await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", configs=TIERED))
        yield Site(cluster)
    finally:
        await cluster.stop(1)


async def test_a_retired_object_stays_for_a_day_and_leaves_the_cache_at_once(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        stored = await one.upload()
        assert one.storage.open(stored).read(1, 99) == b"ontent"
        await one.node.topic_admin.delete_topic("t")
        await one.until(lambda: one.storage.records.objects[stored.key].delete_ms and not one.storage.cache.size_bytes)
        assert one.storage.records.objects[stored.key].delete_ms > one.storage.now_ms() + DELETION_DELAY_MS // 2
        assert bucket.keys() == [stored.key]
        one.advance_clock(DELETION_DELAY_MS)
        await one.until(lambda: not one.storage.records.objects)
        assert not bucket.keys()


async def test_an_object_or_a_file_with_other_content_is_never_listed(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        with pytest.raises(DamagedRunError):
            await one.upload("0" * 64)
        bucket.before = lambda kind, key: kind == "read" and bucket.objects.update({key: b"Content"})
        with pytest.raises(MissingObjectError, match="SHA-256"):
            await one.upload()
        await one.until(lambda: not one.storage.records.objects)
        assert not bucket.keys()


async def test_the_key_of_a_failed_put_is_deleted_only_after_its_deadline(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        bucket.before = lambda kind, key: bucket.failing.add(kind) if "/topics/" in key and kind == "put" else None
        with pytest.raises(RemoteStorageError, match="down"):
            await one.upload()
        bucket.failing.clear()
        ((key, record),) = one.storage.records.objects.items()
        assert (record.state, record.delete_ms) == (ObjectState.RETIRED, record.put_deadline_ms)
        bucket.objects[key] = b"content"
        one.advance_clock(60_000)
        await one.until(lambda: not one.storage.records.objects)
        assert not bucket.keys()


async def test_uploads_pause_while_failed_ones_cannot_be_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(uploads, "ABORTED_MAX", 1)
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        bucket.failing.add("delete")
        with pytest.raises(DamagedRunError):
            await one.upload("0" * 64)
        with pytest.raises(RemoteStorageError, match="failed uploads"):
            await one.upload()


async def test_an_aborted_upload_sends_nothing(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        async with one.remote.uploader.begin(one.topic_id, ["a.pack"], 7) as upload:
            await one.storage.submit(ExpediteDeletions(one.topic_id))
            with pytest.raises(UploadRejectedError):
                await upload.put("a.pack", one.path)
        assert not bucket.keys()


async def test_requests_fail_at_once_after_repeated_failures(tmp_path, monkeypatch):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        file = one.storage.open(await one.upload())
        monkeypatch.setattr(guarded_bucket, "TRIAL_S", 600)
        bucket.failing.add("read")
        bucket.requests.clear()
        for _ in range(10):
            with pytest.raises(RemoteStorageError, match="down"):
                file.read(0, 1)
        assert [kind for kind, _ in bucket.requests].count("read") == guarded_bucket.FAILURES_MAX


async def test_the_sweep_deletes_only_unknown_objects_of_topics_and_reports_missing_ones(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        kept, lost = await one.upload(), await one.upload()
        del bucket.objects[lost.key]
        bucket.objects |= dict.fromkeys(["c/topics/x/late", "c/iceberg/x", "other/topics/x"], b"x")
        await one.remote.janitor.sweep()
        assert {*bucket.objects} - {*bucket.keys("/markers/"), *bucket.keys("/journal/")} == {
            kept.key,
            "c/iceberg/x",
            "other/topics/x",
        }
        assert one.remote.janitor.missing_keys == {lost.key}


async def test_an_unknown_object_that_cannot_be_deleted_delays_only_the_purge_of_its_topic(tmp_path, monkeypatch):
    monkeypatch.setattr(janitor, "DENIED_RETRY_S", 0)
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        await one.node.topic_admin.create_topic(NewTopic(name="u", configs=TIERED))
        records, topic_ids = one.storage.records, [one.topic_id, one.node.catalog.find_topic("u").topic_id]
        lost = await one.upload()
        del bucket.objects[lost.key]
        unknown = [records.make_prefix(at) + name for at in topic_ids for name in "ab"]
        bucket.objects |= dict.fromkeys([*unknown, "c/topics/x/late"], b"x")
        bucket.denied.add(("delete", unknown[0]))
        for topic_id in topic_ids:
            await one.storage.submit(ExpediteDeletions(topic_id))
        await one.remote.janitor.step()
        assert (bucket.keys(), one.remote.janitor.missing_keys) == ([unknown[0]], {lost.key})
        assert [records.get_purges(at).finished for at in topic_ids] == [0, 1]
        bucket.denied.clear()
        await one.remote.janitor.step()
        assert (bucket.keys(), records.get_purges(one.topic_id).finished) == ([], 1)


async def test_a_marker_that_cannot_be_deleted_does_not_keep_later_ones(tmp_path, caplog):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        await one.remote.ownership.write_marker()
        locked = bucket.keys("/markers/")[-1]
        bucket.denied.add(("delete", locked))
        for _ in range(3):
            await one.remote.ownership.write_marker()
        assert bucket.keys("/markers/") == [locked, f"c/markers/{one.storage.records.marker.name}"]
        assert caplog.text.count(locked) == 1


async def test_many_locked_objects_cause_few_requests_and_keep_no_other_for_ever(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        locked = [f"locked/{number}" for number in range(2 * storage.REJECTIONS_MAX)]
        bucket.denied, bucket.requests = {("delete", key) for key in locked}, []
        assert await one.storage.delete_each(locked) == []
        assert len(bucket.requests) == storage.REJECTIONS_MAX
        assert ["free"] in [await one.storage.delete_each([*locked, "free"]) for _ in range(50)]


async def test_a_stale_copy_deletes_unknown_objects_only_on_request(tmp_path):
    bucket = MemoryBucket()
    async with site(tmp_path / "a", bucket) as one:
        await one.until_evictable(shared := await one.upload())
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    async with site(tmp_path / "a", bucket, seed=1) as original:
        await original.until_evictable(evicted := await original.upload())
        with pytest.raises(InvalidRequestError, match="nothing to adopt"):
            await original.remote.ownership.adopt()
    async with site(tmp_path / "b", bucket, seed=2) as copy:
        await copy.until(lambda: copy.storage.records.conflict)
        with pytest.raises(RemoteStorageError, match="remote adopt"):
            await copy.upload()
        assert not await copy.storage.confirm_evictable([shared])
        assert copy.storage.open(shared).read(0, 7) == b"content"
        assert await copy.remote.ownership.preview_adoption() == (0, 1, evicted.size_bytes)
        assert not bucket.keys("dispute")
        await copy.remote.ownership.adopt()
    async with site(tmp_path / "b", bucket, seed=3) as copy:
        records = copy.storage.records
        bucket.objects[records.make_key(copy.topic_id, copy.storage.make_token(), "late.pack")] = b"x"
        await copy.remote.janitor.sweep()
        await copy.storage.submit(ExpediteDeletions(copy.topic_id))
        await copy.until(lambda: records.get_purges(copy.topic_id).finished)
        assert ({*bucket.keys()}, records.get_purges(copy.topic_id).unknown_count) == ({shared.key, evicted.key}, 1)
        await copy.remote.adopt(deletes_unknown=True)
        await copy.until(lambda: bucket.keys() == [shared.key])


async def test_two_running_copies_both_stop(tmp_path):
    bucket = MemoryBucket()
    async with site(tmp_path / "a", bucket) as one:
        await one.until_evictable(await one.upload())
        marker = one.storage.records.marker
        bucket.objects[f"c/markers/{marker.number + 1}-abc"] = b""
        with pytest.raises(RemoteStorageError, match="Another copy"):
            await one.remote.ownership.confirm()
        (dispute,) = bucket.keys("dispute")
    async with site(tmp_path / "b", other := MemoryBucket()) as two:
        await two.until_evictable(await two.upload())
        other.objects[dispute] = b""
        with pytest.raises(RemoteStorageError, match="Another copy"):
            await two.remote.ownership.confirm()


async def test_a_node_with_another_url_names_the_right_one(tmp_path):
    async with site(tmp_path, MemoryBucket("s3://old")) as one:
        stored = await one.upload()
    async with site(tmp_path, MemoryBucket("s3://new"), seed=1) as one:
        with pytest.raises(RemoteStorageError, match="s3://old"):
            one.storage.open(stored).read(0, 1)


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"cleanup.policy": "compact"}, "compact"),
        ({"segment.bytes": str(2**30 + 1)}, "segment.bytes"),
        ({"split.bytes": str(2**30 + 1)}, "split.bytes"),
        ({"remote.storage.enable": "false"}, "remote.log.delete.on.disable"),
    ],
)
async def test_settings_that_conflict_with_remote_storage_are_rejected(tmp_path, changes, cause):
    async with site(tmp_path, MemoryBucket()) as one:
        with pytest.raises(InvalidConfigError, match=cause):
            await one.node.topic_admin.set_topic_configs("t", changes)


async def test_remote_storage_needs_a_bucket():
    cluster = NodeCluster(1)
    await cluster.start(1)
    with pytest.raises(InvalidConfigError, match="remote_url"):
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", configs=TIERED))
    await cluster.close()


async def test_old_versions_of_known_and_unknown_objects_are_reported_after_versioning_is_suspended(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        bucket.is_versioned = True
        old = (await one.upload()).key
        bucket.objects[old + "2"], bucket.is_versioned = b"x", False
        new = (await one.upload()).key
        await one.remote.janitor.sweep()
        await one.storage.submit(ReplacePacks(one.topic_id, removed=(old, new)))
        await one.storage.submit(ExpediteDeletions(one.topic_id))
        await one.remote.janitor.step()
        assert (bucket.keys(), {*one.storage.records.get_purges(one.topic_id).versioned_keys}) == ([], {old, old + "2"})
