"""Generations of a backup, the erasures that reach them, and topics that cannot be read."""

import asyncio
import json
import shutil
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from sharding.backups.service import BackupService
from sharding.cluster.erasure_commands import ClampErasures
from sharding.errors import NotLeaderError, RemoteStorageError
from store.errors import DamagedRunError
from store.model.events import Record
from store.records.erasure_ledger import LedgerEntry
from store.records.erasures import Erasure
from tests.simulation.lifecycle.disk_scan import find_key_in_folder
from tests.support.backup_nodes import backup_nodes
from tests.support.memory_bucket import MemoryBucket
from timesplit.backups import bucket_lease, retry_limit, save
from timesplit.backups.bucket_storage import BucketStorage
from timesplit.backups.generations import list_generations
from timesplit.backups.layout import commit_backup, read_backup
from timesplit.clients.errors import BackupError, RetriesExhaustedError
from timesplit.commands import backup, restore

T0 = 1_600_000_000_000
DAY_MS = 86_400_000
STREAM = {"schema": '{"n": "long"}'}
ADA = "ada@example.org"


async def create(nodes, name, *keys, configs=None):
    await nodes.http("POST", "/topics", {"name": name, "configs": configs or {}})
    await write(nodes, name, *keys)


async def write(nodes, name, *keys):
    await nodes.produce(name, 0, [Record(row, T0 + row, key.encode(), b"{}") for row, key in enumerate(keys)])


async def read(nodes, name):
    return {row.offset: row.key.decode() for row in (await nodes.read_log(name, 1))[0][2]}


async def erase(nodes, name, key=ADA):
    await nodes.node(1).erasures.erase(name, key.encode())


async def delete_records(nodes, name, end):
    await nodes.at_leader(name, 0, lambda partition: partition.raise_log_start(end))


def find_erased(nodes):
    return find_key_in_folder(nodes.backup_folder, ADA.encode())


async def back_up_without_ledgers(nodes):
    """Leave a manifest of format 2, as release 0.1.0 wrote it before clusters recorded their erasures."""
    saved = await nodes.backup()
    topics = [replace(topic, ledger_ms=None) for topic in saved.topics]
    commit_backup(nodes.backup_storage, replace(saved, format=2, topics=topics, ledgers={}))


async def test_a_mistaken_deletion_is_undone_from_an_earlier_generation(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a", "b")
        (pack,) = (await nodes.backup()).files
        await delete_records(nodes, "t", 2)
        await write(nodes, "t", "c")
        for _ in range(2):
            await nodes.run_command(backup.command)
        rows = map(str.split, (await nodes.run_command(backup.command, "t", "--list")).stdout.splitlines()[1:])
        assert [(row[0], row[4]) for row in rows] == [("3", "1"), ("2", "1"), ("1", "2")]
        assert (await nodes.run_command(restore.command, "t", "--generation", "1", "--as", "old")).stderr == ""
        await nodes.restore("t", "new")
        assert [await read(nodes, "old"), await read(nodes, "new")] == [{0: "a", 1: "b"}, {2: "c"}]
        with pytest.raises(BackupError, match=r"4.*1 to 3"):
            await nodes.restore("t", "none", 4)
        nodes.backup_storage.delete(pack.name)
        verified = await nodes.run_command(backup.command, "t", "--verify")
        assert (verified.return_value, pack.name in verified.stdout) == (3, True)


@pytest.mark.parametrize("is_bucket", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_generations_expire_with_their_files_but_never_the_previous_one(tmp_path, monkeypatch, is_bucket):
    async with backup_nodes(tmp_path) as nodes:
        if is_bucket:
            nodes.backup_storage = BucketStorage(MemoryBucket())
        await create(nodes, "t", "0")
        steps = [(0, None, 1), (1, None, 1), (7, None, 1), (8, None, 2), (99, None, 4), (99, 0, 5), (99, None, 6)]
        for number, (day, keep_ms, oldest) in enumerate(steps, 1):
            monkeypatch.setattr(save, "_now_ms", lambda day=day: T0 + day * DAY_MS)
            await write(nodes, "t", str(number))
            await delete_records(nodes, "t", number)
            kept = list_generations(await nodes.backup("t", keep_ms=keep_ms))
            assert kept == [*range(oldest, number + 1)]
            files = [await asyncio.to_thread(nodes.backup_storage.list_files, one) for one in ("topics", "generations")]
            assert [*map(len, files)] == [len(kept), len(kept) - 1]
        await nodes.restore("t", "copy", 6)
        assert await read(nodes, "copy") == {6: "6"}


async def test_generations_share_the_packs_of_unchanged_tables_and_of_erased_topics(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "table", "a", configs={"cleanup.policy": "compact"})
        await create(nodes, "t", ADA)
        await nodes.backup()
        await erase(nodes, "t")
        await write(nodes, "t", ADA)
        assert (await nodes.backup()).earlier[0].files == []
        await nodes.restore("t", "copy")
        assert await read(nodes, "copy") == {1: ADA}


@pytest.mark.parametrize("configs", [pytest.param({}, marks=pytest.mark.evidence), STREAM], ids=["plain", "stream"])
async def test_an_erasure_that_found_nothing_reaches_every_generation(tmp_path, monkeypatch, configs):
    monkeypatch.setattr("sharding.backups.service.PAGE_ERASURES_MAX", 0)
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "other", "x")
        await create(nodes, "t", "a", ADA, "b", "c", configs=configs)
        if configs:
            await nodes.http("POST", "/topics/t/splits/seal")
        await nodes.backup()
        await write(nodes, "t", ADA, "d")
        await delete_records(nodes, "t", 5)
        await nodes.backup()
        await erase(nodes, "t")
        assert find_erased(nodes)
        assert (await nodes.restore("t", "early", 1)).record_count == 3
        await nodes.backup("other")
        assert not find_erased(nodes)
        await erase(nodes, "t", "b")
        await nodes.backup("t")
        assert (await nodes.restore("t", "late", 1)).record_count == 2
        for name, expected in ("early", {0: "a", 2: "b", 3: "c"}), ("late", {0: "a", 3: "c"}):
            assert await read(nodes, name) == expected
            if configs:
                await nodes.settle(nodes.node(1).topics.get(name))
                assert await read(nodes, f"{name}.__time") == expected
        # The source's erasure covered this offset.
        await write(nodes, "late", ADA)
        await nodes.backup("late")
        await nodes.restore("late", "again")
        assert await read(nodes, "again") == {0: "a", 3: "c", 4: ADA}


@pytest.mark.parametrize("is_recreated", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_an_erasure_reaches_the_generations_of_a_deleted_topic(tmp_path, is_recreated):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a")
        await erase(nodes, "t", "a")
        await write(nodes, "t", ADA, "a")
        await nodes.backup()
        if is_recreated:
            await nodes.http("DELETE", "/topics/t")
            await nodes.restore("t", "t")
        nodes.skipped_ms += 10
        await erase(nodes, "t")
        await nodes.http("DELETE", "/topics/t")
        assert (await nodes.restore("t", "early")).unknown_erasures_ms is None
        await nodes.backup()
        assert not find_erased(nodes)
        await nodes.restore("t", "late", 1)
        assert await read(nodes, "early") == await read(nodes, "late") == {2: "a"}


async def test_a_restore_warns_if_the_cluster_has_forgotten_a_ledger(tmp_path, monkeypatch):
    monkeypatch.setattr("sharding.cluster.catalog.LEDGER_KEYS_MAX", 0)
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", ADA)
        (saved,) = (await nodes.backup()).topics
        await erase(nodes, "t")
        await nodes.http("DELETE", "/topics/t")
        assert (await nodes.restore("t", "t")).unknown_erasures_ms == saved.ledger_ms
        await nodes.backup()
        assert ["forgotten" in one for one in nodes.warnings] == [True]


async def test_a_backup_warns_until_a_cluster_that_was_reset_repeats_its_erasure(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", ADA)
        await erase(nodes, "t")
        await nodes.backup()
        with patch.object(nodes.node(1).erasures, "list_ledgers", return_value=[]):
            await nodes.backup()
        await erase(nodes, "t")
        await nodes.backup()
        assert ["was reset" in one for one in nodes.warnings] == [True]


async def test_a_named_topic_that_was_deleted_fails_alone(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "gone", ADA)
        await create(nodes, "t", "a")
        await nodes.backup("gone")
        await erase(nodes, "gone")
        await nodes.http("DELETE", "/topics/gone")
        assert (await nodes.run_command(backup.command, "gone", "t")).return_value == 1
        assert ((await nodes.restore("t", "copy")).record_count, find_erased(nodes)) == (1, [])


async def test_a_wrong_clock_of_the_backup_neither_expires_nor_pins_generations(tmp_path, monkeypatch):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a")
        for days in 0, 0, 365, 0:
            monkeypatch.setattr(save, "_now_ms", Mock(return_value=nodes.now_ms() + days * DAY_MS))
            assert list_generations(await nodes.backup())[0] == 1
        assert list_generations(await nodes.backup(keep_ms=0)) == [4, 5]


async def test_a_new_cluster_gets_the_ledger_and_a_warning_even_if_a_pack_missed_the_erasure(tmp_path):
    async with backup_nodes(tmp_path / "old") as nodes:
        await create(nodes, "t", ADA, "b")
        path = nodes.backup_folder / (await nodes.backup()).files[0].name
        await delete_records(nodes, "t", 2)
        await nodes.backup()
        await erase(nodes, "t")
        away = path.rename(tmp_path / "away")
        with pytest.raises(save.IncompleteBackupError, match=path.name):
            await nodes.backup()
        away.rename(path)
        async with backup_nodes(tmp_path / "new", seed=1) as target:
            # All test clusters have the same id.
            shutil.copytree(nodes.backup_folder, target.backup_folder)
            commit_backup(target.backup_storage, replace(read_backup(target.backup_storage), cluster_id="lost"))
            assert "Erasures of t after" in (await target.run_command(restore.command, "--generation", "1")).stderr
            assert await read(target, "t") == {1: "b"}
            (entry,) = await target.node(1).erasures.read_ledger("t")
            assert entry.to_erasure(0).matches_key(ADA.encode())
        await nodes.backup()
        assert not find_erased(nodes)


@pytest.mark.parametrize(
    "configs",
    [STREAM, pytest.param({"cleanup.policy": "compact"}, marks=pytest.mark.evidence)],
    ids=["stream", "table"],
)
async def test_erasures_from_before_the_cluster_had_ledgers_are_inferred(tmp_path, monkeypatch, configs):
    fetch_ledgers = save.fetch_ledgers
    monkeypatch.setattr(save, "fetch_ledgers", lambda *arguments: fetch_ledgers(*arguments)._replace(entries={}))
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a", ADA, "b", configs=configs)
        await back_up_without_ledgers(nodes)
        await back_up_without_ledgers(nodes)
        await erase(nodes, "t")
        await nodes.backup()
        assert (find_erased(nodes), len(nodes.warnings)) == ([], 1)
        await nodes.restore("t", "copy", 1)
        assert await read(nodes, "copy") == {0: "a", 2: "b"}


async def test_a_file_that_cannot_be_deleted_does_not_keep_the_erased_records_of_others(tmp_path):
    def reject_first_deletion(kind, key):
        if kind == "delete" and key == names[0]:
            raise RemoteStorageError("AccessDenied", is_rejected=True)

    bucket = MemoryBucket()
    async with backup_nodes(tmp_path) as nodes:
        nodes.backup_storage = BucketStorage(bucket)
        for topic in "tu":
            await create(nodes, topic, ADA, "b")
        names = sorted(one.name for one in (await nodes.backup()).files)
        for topic in "tu":
            await erase(nodes, topic)
        bucket.before = reject_first_deletion
        with pytest.raises(BackupError, match=r"erased records may remain.*AccessDenied"):
            await nodes.backup()
        assert [name in bucket.objects for name in names] == [True, False]


async def test_a_locked_bucket_is_reported_when_it_keeps_erased_records(tmp_path, monkeypatch):
    def reject_deletions(kind, key):
        if kind == "delete" and key.startswith("topics/"):
            raise RemoteStorageError("AccessDenied")

    monkeypatch.setattr(bucket_lease, "STALE_S", 0)
    bucket = MemoryBucket()
    async with backup_nodes(tmp_path) as nodes:
        nodes.backup_storage = BucketStorage(bucket)
        await create(nodes, "t", ADA, "b", "c")
        (pack,) = (await nodes.backup()).files
        await erase(nodes, "t")
        bucket.before = reject_deletions
        for _ in range(2):
            with pytest.raises(BackupError, match=r"erased records may remain.*locked"):
                await nodes.backup()
        bucket.before, bucket.is_versioned = lambda *_: None, True
        await erase(nodes, "t", "b")
        await nodes.backup()
        assert (pack.name in bucket.objects, "erasures of t are incomplete" in nodes.warnings[-1]) == (False, True)
        await nodes.restore("t", "copy", 1)
        assert await read(nodes, "copy") == {2: "c"}
        # Suspending versioning does not affect the objects that exist.
        bucket.is_versioned, nodes.warnings = False, []
        await erase(nodes, "t", "c")
        await nodes.backup()
        assert "erasures of t are incomplete" in nodes.warnings[-1]


@pytest.mark.parametrize("error", [DamagedRunError("lost"), NotLeaderError()], ids=["final", "retriable"])
async def test_an_unreadable_topic_fails_alone_and_still_gets_its_erasures(tmp_path, monkeypatch, error):
    read_state = BackupService.read_partition_state

    async def fail(service, name, index):
        if name == "bad":
            raise error
        return await read_state(service, name, index)

    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "bad", ADA, "a")
        await nodes.backup()
        await create(nodes, "good", "b")
        await erase(nodes, "bad")
        monkeypatch.setattr(BackupService, "read_partition_state", fail)
        monkeypatch.setattr(retry_limit, "TOPIC_RETRY_S", 0)
        monkeypatch.setattr(retry_limit, "REPEATED_RETRY_S", 0)
        for names, generation in (["bad"], None), ([], 2):
            result = await nodes.run_command(backup.command, *names, "--json")
            report = json.loads(result.stdout)
            assert (result.return_value, report["failed_topics"], report["generation"]) == (1, ["bad"], generation)
            assert not find_erased(nodes)
        for name in "bad", "good":
            await nodes.http("DELETE", f"/topics/{name}")
        assert "failed to save topic 'bad'" in (await nodes.run_command(restore.command)).stderr
        assert [await read(nodes, "bad"), await read(nodes, "good")] == [{1: "a"}, {0: "b"}]


def test_only_the_first_failing_topic_waits_and_a_restarting_node_gets_longer(monkeypatch):
    state, limit = SimpleNamespace(now_s=0, is_down=False), retry_limit.TopicRetryLimit(None)
    monkeypatch.setattr(retry_limit, "time", SimpleNamespace(monotonic=lambda: state.now_s))
    monkeypatch.setattr(limit, "_is_any_node_down", lambda: state.is_down)

    def count_retry_s(outage_s):
        for waited_s in range(121):
            state.now_s, state.is_down = state.now_s + 1, waited_s <= outage_s
            if limit.is_reached(OSError(), waited_s):
                break
        limit.record_failure(RetriesExhaustedError())
        return waited_s

    assert [count_retry_s(one) for one in (50, 0, 999, 999)] == [70, 3, 120, 3]


@pytest.mark.evidence
async def test_the_topics_of_a_dead_node_do_not_stop_the_others(tmp_path, monkeypatch):
    async with backup_nodes(tmp_path, 3) as nodes:
        await nodes.http("POST", "/topics", {"name": "bad", "partitions": 3, "replication_factor": 1})
        await create(nodes, "good", "a")
        await nodes.stop(3)
        await write(nodes, "good", "b")
        monkeypatch.setattr("timesplit.clients.retry.RETRY_TIMEOUT_S", 5)
        with pytest.raises(save.IncompleteBackupError) as failure:
            await nodes.backup()
        assert failure.value.failed_topics == ["bad"]
        assert [(one.name, one.offset_count) for one in failure.value.backup.topics] == [("good", 2)]


async def test_a_location_never_applies_an_erasure_to_the_offsets_that_a_partition_has_reused(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", ADA, "b")
        await nodes.backup()
        node, topic_id = nodes.node(1), nodes.node(1).topics.get("t").topic_id.bytes
        await node.erasures.import_ledger("t", [LedgerEntry.of(Erasure.of(ADA.encode(), bytes(16)), 1, [100])])
        await nodes.backup()
        await node.shard_access.submit(0, ClampErasures(topic_id, 0, 2, 99))
        await write(nodes, "t", ADA)
        await nodes.backup()
        await nodes.restore("t", "copy")
        assert await read(nodes, "copy") == {1: "b", 2: ADA}
        await node.shard_access.submit(0, ClampErasures(topic_id, 0, 1, 99))
        with pytest.raises(save.IncompleteBackupError, match="new location"):
            await nodes.backup()


@pytest.mark.parametrize("is_topic_older", [True, False])
async def test_an_erasure_that_was_dated_in_the_future_is_corrected_in_the_backup_too(tmp_path, caplog, is_topic_older):
    async with backup_nodes(tmp_path) as nodes:
        node = nodes.node(1)
        node.shard_access.common_time.jump_ms_min = DAY_MS
        await create(nodes, "t", ADA)
        nodes.skipped_ms += 2 * DAY_MS
        await erase(nodes, "t")
        assert "erased just after the clock" in caplog.text
        await nodes.backup()
        nodes.skipped_ms -= (2 if is_topic_older else 3) * DAY_MS
        await node.erasures.disk_check.step()
        assert "dated in the future" in caplog.text
        if not is_topic_older:
            assert (await node.erasures.read_ledger("t"))[0].time_ms > nodes.now_ms()
            await erase(nodes, "t")
        ledger = node.catalog.get_ledger(node.topics.get("t").topic_id.bytes)
        assert ledger.find_time_ms(ADA.encode()) == ledger.newest_ms <= nodes.now_ms()
        await nodes.backup()
        await nodes.restore("t", "copy")
        assert [one.time_ms for one in await node.erasures.read_ledger("copy")] == [ledger.newest_ms]
        assert nodes.warnings == []
