"""The journal follows the catalog, at a cost that follows the changes."""

import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.remote_commands import ExpediteDeletions, ReplacePacks
from sharding.errors import MissingObjectError, RemoteStorageError
from sharding.remote import journal_writer
from sharding.remote.journal_reader import read_journal
from tests.support.memory_bucket import MemoryBucket
from tests.support.services import pause_service, resume_service

from .test_objects import short_pauses, site  # noqa: F401 - a fixture

pytestmark = pytest.mark.virtual_time


async def list_packs(one, bucket):
    return [*(await read_journal(bucket, "c")).topics[one.topic_id].packs]


@pytest.mark.real_time
async def test_an_entry_has_only_the_changes_and_a_marker_alone_causes_none(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")  # The test takes the janitor's steps.
        keys = [(await one.upload()).key for _ in range(40)]
        await one.remote.janitor.step()
        large = bucket.keys("/journal/")[-1]
        keys.append((await one.upload()).key)
        await one.storage.submit(ReplacePacks(one.topic_id, removed=(keys.pop(0),)))
        await one.remote.janitor.step()
        entries = bucket.keys("/journal/")
        assert entries[-2] == large
        assert 3 * len(bucket.objects[entries[-1]]) < len(bucket.objects[large])
        assert await list_packs(one, bucket) == keys
        await one.remote.ownership.write_marker()
        await one.remote.janitor.step()
        assert bucket.keys("/journal/") == entries
        for content in (b"damaged", None):
            bucket.objects[large] = content
            bucket.objects = {key: value for key, value in bucket.objects.items() if value is not None}
            with pytest.raises(MissingObjectError, match=large):
                await read_journal(bucket, "c")
    resume_service("object store maintenance")
    async with site(tmp_path, bucket, seed=1) as one:
        await one.until(lambda: entries[-1] not in bucket.objects)
        assert await list_packs(one, bucket) == keys


async def test_snapshots_bound_the_number_of_entries(tmp_path, monkeypatch):
    monkeypatch.setattr(journal_writer, "GENERATION_BYTES_MIN", 3 * journal_writer.REQUEST_BYTES)
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        for number in range(10):
            await one.node.topic_admin.create_topic(NewTopic(name=f"u{number}"))
            if number:
                await one.node.topic_admin.delete_topic(f"u{number - 1}")
            await one.remote.janitor.step()
            assert len(bucket.keys("/journal/")) <= 4
            topics = (await read_journal(bucket, "c")).topics
            assert {at: topic.record for at, topic in topics.items()} == one.node.catalog.topics


async def test_a_failed_entry_is_repeated_and_no_purge_ends_before_it(tmp_path):
    def fail(kind, key):
        if kind == "put" and "/journal/" in key:
            raise RemoteStorageError("down")

    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        bucket.before, keys = fail, [(await one.upload()).key]
        await one.storage.submit(ExpediteDeletions(one.topic_id))
        await one.remote.janitor.step()
        assert not one.storage.records.get_purges(one.topic_id).finished
        bucket.before = lambda *_: None
        keys.append((await one.upload()).key)
        await one.remote.janitor.step()
        assert (await list_packs(one, bucket), one.storage.records.get_purges(one.topic_id).finished) == (keys, 1)


@pytest.mark.parametrize("kinds", [["read"], ["delete"], pytest.param(["read", "delete"], marks=pytest.mark.evidence)])
async def test_a_denied_entry_of_an_earlier_leader_delays_nothing(tmp_path, kinds):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        await one.remote.janitor.step()
        keys = [(await one.upload()).key]
        await one.remote.janitor.step()
    old = bucket.keys("/journal/")
    bucket.denied = {(kind, old[0]) for kind in kinds}
    resume_service("object store maintenance")
    async with site(tmp_path, bucket, seed=1) as one:
        await one.storage.submit(ExpediteDeletions(one.topic_id))
        await one.until(lambda: one.storage.records.get_purges(one.topic_id).finished)
        assert await list_packs(one, bucket) == keys
        assert [key for key in old if key in bucket.objects] == old[: "delete" in kinds]


async def test_a_node_that_may_read_nothing_keeps_the_journal(tmp_path):
    def deny(kind, _key):
        if kind in {"read", "head"}:
            raise RemoteStorageError("denied", is_rejected=True)

    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        await one.remote.janitor.step()
    old, bucket.before = bucket.keys("/journal/"), deny
    resume_service("object store maintenance")
    async with site(tmp_path, bucket, seed=1) as one:
        await pause_service("object store maintenance")
        await one.remote.janitor.step()
        assert bucket.keys("/journal/") == old


async def test_a_new_generation_follows_an_entry_that_cannot_be_written(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        await one.remote.janitor.step()
        generation, _, number = bucket.keys("/journal/")[-1].rpartition("/")
        bucket.denied.add(("put", f"{generation}/{int(number) + 1:06}"))
        keys = [(await one.upload()).key]
        await one.remote.janitor.step()
        assert await list_packs(one, bucket) == []
        await one.remote.ownership.write_marker()
        for _ in range(2):
            await one.remote.janitor.step()
        assert (await list_packs(one, bucket), bucket.keys(generation)) == (keys, [])


async def test_an_object_that_is_retired_during_a_flush_is_deleted_only_after_the_next(tmp_path, monkeypatch):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        key, delete, named = (await one.upload()).key, bucket.delete, []

        async def record_and_delete(deleted):
            named.append(await list_packs(one, bucket))
            await delete(deleted)

        await one.remote.janitor.step()
        await one.storage.submit(ReplacePacks(one.topic_id, removed=(key,)))
        await one.storage.submit(ExpediteDeletions(one.topic_id))
        monkeypatch.setattr(bucket, "delete", record_and_delete)
        await one.remote.janitor._delete_due()
        assert named == [[]]


async def test_a_reader_starts_again_if_a_running_cluster_replaces_the_generation(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket()) as one:
        await pause_service("object store maintenance")
        key = (await one.upload()).key
        await one.remote.janitor.step()

    def replace_generation(kind, _key):
        if kind == "read":
            bucket.objects = {at.replace("/journal/0", "/journal/1"): data for at, data in bucket.objects.items()}

    bucket.before = replace_generation
    assert await list_packs(one, bucket) == [key]
