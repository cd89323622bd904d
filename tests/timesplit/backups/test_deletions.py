"""Deleted time ranges in backups: each generation has the deletions of its own time, wholly or not at all."""

import asyncio
import os
import subprocess
import sys
from contextlib import nullcontext
from functools import partial
from unittest.mock import AsyncMock

import pytest

from sharding.erasure.service import ErasureService
from sharding.services.materialized_views import MaterializedViewStore
from store.model.events import Record, TimeRange
from tests.support.backup_nodes import backup_nodes
from tests.support.every_query import until_equal
from tests.support.last_release import FORMAT_10_RELEASE, export_last_release
from tests.support.range_deletions import delete_range
from tests.support.services import pause_service, paused_service
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, SUMS
from timesplit.backups import deletions
from timesplit.backups.layout import read_backup
from timesplit.backups.save import ATTEMPTS_MAX, IncompleteBackupError
from timesplit.backups.topic_saver import TopicSaver
from timesplit.clients.node_client import ClientError
from timesplit.commands import backup

from .test_generations import ADA, STREAM, T0, back_up_without_ledgers, create, erase, find_erased, read
from .test_materialized import advance, cluster, roll_back

SPAN = TimeRange(first_ms=T0 + 1, end_ms=T0 + 3)
ORIGINAL = {0: "a", 1: "b", 2: "c", 3: "d"}
CORRECTED = {0: "a", 3: "d", 4: "fixed"}
both_kinds = pytest.mark.parametrize("configs", [{}, STREAM], ids=["plain", "stream"])
streams_first = pytest.mark.parametrize("configs", sampled([STREAM, {}], quick_count=1), ids=["stream", "plain"])


async def delete(nodes, name, span=SPAN, keys=None):
    await delete_range(nodes.node(1), name, span.first_ms, span.end_ms, keys=keys)


async def correct(nodes, name):
    await delete(nodes, name)
    await nodes.produce(name, 0, [Record(0, SPAN.first_ms, b"fixed", b"{}")])


async def wait_until_removed(nodes, name):
    async with asyncio.timeout(90):
        while not all(erasure.is_over for erasure in await nodes.node(1).erasures.list_erasures(name)):
            await nodes.node(1).erasures.eraser.run_pass()
            await asyncio.sleep(0.02)


def list_deletions(nodes, name):
    node = nodes.node(1)
    entries = node.erasures.list_deletions(node.topics.get(name).topic_id.bytes)
    return [(entry.scope.span, entry.end_offsets) for entry in entries]


def run_after_cuts(monkeypatch, name, action, count):
    """Run a coroutine function before each of the first `count` attempts to copy a topic's records."""
    loop, save_topic, attempts = asyncio.get_running_loop(), TopicSaver.save, []

    def act_and_save(saver, *arguments):
        if saver.source.name == name and len(attempts) < count:
            attempts.append(saver)
            asyncio.run_coroutine_threadsafe(action(), loop).result()
        return save_topic(saver, *arguments)

    monkeypatch.setattr(TopicSaver, "save", act_and_save)


@both_kinds
async def test_earlier_generations_keep_the_range_and_later_ones_lack_it(tmp_path, configs):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values(), configs=configs)
        if configs:
            await nodes.http("POST", "/topics/t/splits/seal")
        first = await nodes.backup()
        await correct(nodes, "t")
        await nodes.backup()
        await wait_until_removed(nodes, "t")
        last = await nodes.backup()
        assert set(first.topics[0].packs) < set(last.topics[0].packs)

        for generation, expected in (1, ORIGINAL), (2, CORRECTED), (3, CORRECTED):
            name = f"t{generation}"
            assert (await nodes.restore("t", name, generation)).record_count == len(expected)
            await wait_until_removed(nodes, name)
            assert await read(nodes, name) == expected
            assert list_deletions(nodes, name) == ([] if generation == 1 else [(SPAN, (4,))])
            if configs:
                # The corrected record is late, so it appears with the next tick, although no watermark advances.
                await until_equal(partial(read, nodes, f"{name}.__time"), expected)
        assert not (await nodes.run_command(backup.command, "--verify")).return_value
        assert nodes.warnings == []


@streams_first
async def test_a_first_backup_after_the_deletion_of_a_key_restores_the_other_records(tmp_path, configs):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values(), configs=configs)
        await delete(nodes, "t", keys=[b"a", b"b"])
        await nodes.backup()
        assert (await nodes.restore("t", "copy")).record_count == 3
        assert await read(nodes, "copy") == {0: "a", 2: "c", 3: "d"}


@streams_first
async def test_an_erased_key_leaves_all_generations_although_only_the_earlier_ones_show_it(tmp_path, configs):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a", ADA, "c", "d", configs=configs)
        await nodes.backup()
        await correct(nodes, "t")
        await nodes.backup()
        await erase(nodes, "t")
        await nodes.backup()
        assert not find_erased(nodes)
        for generation, expected in (1, {0: "a", 2: "c", 3: "d"}), (2, CORRECTED), (3, CORRECTED):
            assert (await nodes.restore("t", f"t{generation}", generation)).record_count == 3
            assert await read(nodes, f"t{generation}") == expected


async def test_a_range_reaches_neither_an_earlier_topic_of_the_name_nor_the_original_of_a_copy(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values())
        (old,) = (await nodes.backup()).topics
        await nodes.restore("t", "copy")
        await nodes.node(1).topic_admin.delete_topic("t")
        await create(nodes, "t", *"wxyz")
        for name in "t", "copy":
            await delete(nodes, name)
        await nodes.backup()
        await nodes.restore(old.topic_id, "old")
        assert await read(nodes, "old") == ORIGINAL

        await nodes.node(1).topic_admin.delete_topic("t")
        (_, _, deleted) = read_backup(nodes.backup_storage).topics
        await nodes.run_command(backup.command, "--forget", deleted.topic_id)
        assert [topic.name for topic in read_backup(nodes.backup_storage).topics] == ["copy", "t"]
        assert not (await nodes.run_command(backup.command, "--verify")).return_value


async def test_a_deletion_stays_in_later_generations_after_the_ledger_has_forgotten_it(tmp_path, monkeypatch):
    monkeypatch.setattr("store.records.erasure_ledger.LEDGER_KEYS_MAX", 1)
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values())
        await nodes.backup()
        await correct(nodes, "t")
        await wait_until_removed(nodes, "t")
        await nodes.backup()
        await erase(nodes, "t")
        assert list_deletions(nodes, "t") == []
        await nodes.backup()
        await nodes.restore("t", "copy")
        assert await read(nodes, "copy") == CORRECTED


async def test_a_range_is_not_mistaken_for_keys_that_were_erased_before_the_cluster_had_ledgers(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values())
        await back_up_without_ledgers(nodes)
        await delete(nodes, "t")
        await nodes.backup()
        await nodes.restore("t", "old", 1)
        assert await read(nodes, "old") == ORIGINAL


@streams_first
async def test_a_correction_after_the_cut_causes_a_later_cut(tmp_path, monkeypatch, configs):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values(), configs=configs)
        await nodes.backup()
        run_after_cuts(monkeypatch, "t", lambda: correct(nodes, "t"), 1)
        assert (await nodes.backup()).topics[0].is_exact
        await nodes.restore("t", "copy")
        assert await read(nodes, "copy") == CORRECTED


async def test_a_deletion_after_the_last_cut_is_saved_wholly_with_a_warning(tmp_path, monkeypatch):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values())
        await nodes.backup()
        run_after_cuts(monkeypatch, "t", lambda: correct(nodes, "t"), ATTEMPTS_MAX)
        assert not (await nodes.backup()).topics[0].is_exact
        assert "time range was deleted from topic t" in nodes.warnings[0]
        await nodes.restore("t", "copy")
        assert await read(nodes, "copy") == {0: "a", 3: "d"}


async def correct_event(one):
    """Replace the event at 100 ms, which the view has summed up, with one that has the value 5."""
    await delete_range(one.node, "t", START_MS, START_MS + 1_000)
    await one.write((100, 5))


async def test_a_restored_view_warns_only_if_its_generation_precedes_the_refresh(tmp_path):
    async with cluster(tmp_path, SUMS) as (nodes, one):
        await nodes.backup()
        await correct_event(one)
        await nodes.backup()
        await one.refresh(0, 1_000)
        await wait_until_removed(nodes, "v")
        await nodes.backup()
        for generation, total, is_outdated in (1, 1, False), (2, 1, True), (3, 5, False):
            await roll_back(nodes, "vt", generation=generation)
            await one.define(SUMS)
            await one.catch_up()
            assert await one.rows() == [(0, total)]
            assert ("REFRESH" in str(await one.list_warnings())) == is_outdated


@pytest.mark.parametrize("is_recorded", [True, False])
async def test_a_refresh_after_the_cut_never_leaves_a_generation_without_rows(tmp_path, monkeypatch, is_recorded):
    monkeypatch.setattr(deletions, "RECORDING_TIMEOUT_S", 0)
    if not is_recorded:
        monkeypatch.setattr(MaterializedViewStore, "record_refreshes", AsyncMock())
        await pause_service("erase")
    async with cluster(tmp_path, SUMS) as (nodes, one):
        await nodes.backup()
        await correct_event(one)
        run_after_cuts(monkeypatch, "v", lambda: one.refresh(0, 1_000), 1)
        with nullcontext() if is_recorded else pytest.raises(IncompleteBackupError, match="waiting for a deletion"):
            await nodes.backup()
        assert (await nodes.restore("v", "copy")).record_count == 1
        assert await one.rows(name="copy") == [(0, 5 if is_recorded else 1)]


async def test_a_view_that_loses_rows_after_every_cut_keeps_its_last_saved_state(tmp_path, monkeypatch):
    async with cluster(tmp_path) as (nodes, one):
        await nodes.backup()
        await advance(one, 2_000, (1_100, 2))
        ends = iter(range(2**50, 2**51))
        run_after_cuts(
            monkeypatch, "v", lambda: delete(nodes, "v", TimeRange(first_ms=0, end_ms=next(ends))), ATTEMPTS_MAX
        )
        with pytest.raises(IncompleteBackupError, match="replaced or deleted") as caught:
            await nodes.backup()
        assert caught.value.failed_topics == ["v"]
        await nodes.restore("v", "copy")
        assert await one.rows(name="copy") == [(100, 1)]


async def test_a_topic_is_not_saved_while_it_hides_records_that_its_ledger_does_not_cover(tmp_path, monkeypatch):
    monkeypatch.setattr(deletions, "RECORDING_TIMEOUT_S", 0)
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values())
        await nodes.backup()
        record = ErasureService._record

        async def record_only_announcements(self, topic_id, entries):
            await record(self, topic_id, [entry for entry in entries if not entry.end_offsets])

        async with paused_service("erase"):
            with monkeypatch.context() as patch:
                patch.setattr(ErasureService, "_record", record_only_announcements)
                await correct(nodes, "t")
            with pytest.raises(IncompleteBackupError, match="waiting for a deletion"):
                await nodes.backup()
        await wait_until_removed(nodes, "t")
        await nodes.backup()
        await nodes.restore("t", "copy")
        assert await read(nodes, "copy") == CORRECTED


async def test_a_client_that_does_not_know_deletions_gets_no_ledger_that_has_one(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", *ORIGINAL.values())
        await erase(nodes, "t")
        assert (await nodes.http("GET", "/topics/t/backup/erasures", after=0))["ledgers"]
        await delete(nodes, "t")
        with pytest.raises(ClientError, match="Upgrade the client"):
            await nodes.http("GET", "/topics/t/backup/erasures", after=0)


@pytest.mark.system
async def test_the_commands_of_release_0_4_bring_back_no_erased_or_deleted_record(tmp_path):
    source = export_last_release(FORMAT_10_RELEASE)
    environment = {**os.environ, "PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"}
    async with backup_nodes(tmp_path) as nodes:

        async def run_release(verb, *arguments):
            words = [sys.executable, "-m", "timesplit", verb, nodes.backup_folder, *arguments]
            words += ["--http", nodes.addresses[1][1]]
            return await asyncio.to_thread(
                subprocess.run, words, cwd=source, env=environment, capture_output=True, text=True, check=False
            )

        await create(nodes, "t", *ORIGINAL.values(), ADA)
        assert (await run_release("backup")).returncode == 0
        await erase(nodes, "t")
        assert (await run_release("restore", "t", "--as", "erased")).returncode == 0
        assert await read(nodes, "erased") == ORIGINAL

        # Its next generation would keep the packs that have the deleted records, and know of no deletion.
        await delete(nodes, "t")
        before = read_backup(nodes.backup_storage)
        for words in ("backup",), ("restore", "t", "--as", "deleted"):
            refused = await run_release(*words)
            assert (refused.returncode, "Upgrade the client" in refused.stderr) == (1, True)
        assert (read_backup(nodes.backup_storage), nodes.node(1).topics.find("deleted")) == (before, None)

        # Today's command continues the location, which the old one can then no longer read.
        await nodes.backup("t")
        assert "has format 5" in (await run_release("restore", "t", "--as", "deleted")).stderr
        await nodes.restore("t", "deleted")
        assert (await read(nodes, "deleted"), find_erased(nodes)) == ({0: "a", 3: "d"}, [])
