"""Backups with mistyped arguments, deleted and renamed topics, and damaged locations."""

import asyncio
import json
import re
import shutil
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

import click
import pytest
from click.testing import CliRunner

from gateway.http.problems import HttpError
from sharding.access.interfaces import Operation
from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from tests.support.registry_fixtures import avro
from tests.support.terminal import terminal_output
from tests.support.transactions import TransactionalProducer
from timesplit.backups.storage import FolderStorage
from timesplit.backups.topic_loader import TopicLoader
from timesplit.clients.errors import BackupError
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import ClientError
from timesplit.clients.schema_registry import SchemaRegistryClient
from timesplit.commands import backup, restore, topics

from .test_generations import ADA, STREAM, T0, create, erase, find_erased, read, write


async def test_a_topic_with_erased_avro_keys_is_restored_under_its_own_name(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        registry = SchemaRegistryClient(NodeTarget(nodes.addresses[1][1]))
        found = await asyncio.to_thread(
            registry.request, "POST", "/subjects/t-key/versions", body={"schema": '"string"'}
        )
        keys = [avro("string", one, found["id"]) for one in (ADA, "b")]
        await nodes.http("POST", "/topics", {"name": "t", "configs": STREAM})
        await nodes.produce("t", 0, [Record(row, T0 + row, key, b"{}") for row, key in enumerate(keys)])
        await nodes.backup()
        await nodes.http("POST", "/topics/t/erasures", {"key": ADA})
        await nodes.http("DELETE", "/topics/t")
        await nodes.restore("t", "t")
        assert [one.key for one in (await nodes.read_log("t", 1))[0][2]] == keys[1:]


@pytest.mark.parametrize("names", [pytest.param(["t", "copy"], marks=pytest.mark.evidence), ["t", "between", "copy"]])
async def test_a_key_is_erased_from_a_topic_that_only_the_backup_has(tmp_path, names):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", ADA, "b")
        for old, new in pairwise(names):
            await nodes.backup()
            await nodes.http("DELETE", f"/topics/{old}")
            await nodes.restore(old, new)
        await erase(nodes, "copy")
        assert (await nodes.restore("t", "early", 1)).record_count == 1
        for name in "copy", "early":
            await nodes.http("DELETE", f"/topics/{name}")
        report = (await nodes.run_command(backup.command)).stdout
        assert all(one in report for one in ("erasures of t ", "rewritten: 1", f"generation {len(names)}"))
        assert not find_erased(nodes)
        assert json.loads((await nodes.run_command(backup.command, "--json")).stdout)["erasures"] == []
        await nodes.restore("t", "t", 1)
        assert await read(nodes, "t") == {1: "b"}


async def test_erasures_of_a_copy_spare_a_live_source_and_one_that_the_user_may_not_delete(tmp_path):
    def authorize(_requester, operation, _kind, name):
        if (operation, name) == (Operation.DELETE, "t"):
            raise HttpError(403, "denied")

    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", ADA, "b")
        await nodes.backup()
        await nodes.restore("t", "copy")
        await erase(nodes, "copy")
        await nodes.backup("t")
        await nodes.http("DELETE", "/topics/t")
        with patch.object(nodes.node(1).access, "require_allowed", authorize):
            assert "denied" in (await nodes.restore("t", "foreign")).notes[0]
        await erase(nodes, "foreign", "b")
        await nodes.backup()
        await nodes.restore("t", "t")
        assert await read(nodes, "t") == {0: ADA, 1: "b"}


async def test_a_deleted_topic_is_shown_apart_from_the_one_that_took_its_name(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a", "b")
        (old,) = (await nodes.backup()).topics
        await nodes.http("DELETE", "/topics/t")
        await nodes.backup()
        await create(nodes, "t", "c")
        await nodes.backup()
        lines = (await nodes.run_command(backup.command, "t", "--list")).stdout.splitlines()
        assert [one.split()[4:6] for one in lines[1:4]] == [["1", "1"], ["0", "1"], ["2", "0"]]
        assert old.topic_id in lines[-1]
        assert f"{old.topic_id} --as" in (await nodes.run_command(restore.command, "t", "--as", "new")).stderr
        assert (await nodes.run_command(restore.command, old.topic_id, "--as", "old")).stderr == ""
        assert [await read(nodes, "old"), await read(nodes, "new")] == [{0: "a", 1: "b"}, {0: "c"}]


async def test_mistyped_topics_and_locations_are_reported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "t", "a")
        nodes.backup_storage = FolderStorage(Path("s3:/backups/p"))
        with pytest.raises(click.BadParameter, match="s3://"):
            await nodes.run_command(backup.command)
        await nodes.backup()
        assert "s3://" in (await nodes.run_command(backup.command)).stderr
        for option in "--verify", "--list":
            with pytest.raises(BackupError, match="'wrong'"):
                await nodes.run_command(backup.command, "t", "wrong", option)
        (data := tmp_path / "data").mkdir()
        (data / "node.json").touch()
        nodes.backup_storage = FolderStorage(Path("data/backups/p"))
        assert str(data) in (await nodes.run_command(backup.command)).stderr


@pytest.mark.parametrize("is_missing", [False, pytest.param(True, marks=pytest.mark.evidence)])
async def test_a_topic_with_a_missing_or_truncated_pack_fails_alone(tmp_path, is_missing):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "bad", ADA, "a")
        path = nodes.backup_folder / (await nodes.backup()).files[0].name
        away = path.rename(tmp_path / "away")
        if not is_missing:
            path.write_bytes(away.read_bytes()[:-5])
        await create(nodes, "good", "b")
        await erase(nodes, "bad")
        result = await nodes.run_command(backup.command, "--json")
        report = json.loads(result.stdout)
        assert (result.return_value, report["failed_topics"], report["erasures"]) == (3, ["bad"], [])
        assert (await nodes.restore("good", "copy")).record_count == 1
        away.replace(path)
        await write(nodes, "bad", "c")
        await nodes.backup()
        await nodes.restore("bad", "repaired")
        assert await read(nodes, "repaired") == {1: "a", 2: "c"}


async def test_a_partition_that_went_back_and_grew_past_its_saved_end_fails(tmp_path):
    async with backup_nodes(tmp_path / "first") as nodes:
        await create(nodes, "t", "a")
        await nodes.stop(1)
        shutil.copytree(tmp_path / "first", tmp_path / "second")
        await nodes.start(1)
        await nodes.produce("t", 0, [Record(0, T0, b"b", b"lost")])
        for _ in range(2):
            await nodes.backup()
    async with backup_nodes(tmp_path / "second") as reset:
        reset.backup_storage = nodes.backup_storage
        await write(reset, "t", "c", "d")
        with pytest.raises(BackupError, match="another record at offset 1"):
            await reset.backup()


@pytest.mark.parametrize("case", ["erased", "marker", "expired", "same end"])
async def test_a_rollback_is_found_without_the_last_saved_record_or_a_new_one(tmp_path, case):
    async with backup_nodes(tmp_path / "first") as nodes:
        await create(
            nodes, "t", "a", configs=STREAM | {"history.retention.ms": "-1", "lateness.ms": "0", "idle.ms": "10"}
        )
        await nodes.stop(1)
        shutil.copytree(tmp_path / "first", tmp_path / "second")
        await nodes.start(1)
        await nodes.produce("t", 0, [Record(at, T0, b"b", b'{"lost":1}') for at in range(4)])
        await nodes.backup()
    async with backup_nodes(tmp_path / "second") as reset:
        reset.backup_storage = nodes.backup_storage
        if case == "marker":
            await (producer := TransactionalProducer(reset.node(1), "writer")).init()
            rows = [Record(at, T0, b"c", b"{}") for at in range(3)]
            await producer.write(reset.node(1).topics.get("t"), 0, rows, reset.now_ms())
            await producer.end(is_commit=True)
            await reset.until(lambda: reset[1].partition(reset.node(1).topics.get("t")).chain.stable_end == 5)
        else:
            await write(reset, "t", "c", ADA, ADA, ADA)
        if case == "erased":
            await erase(reset, "t")
        elif case == "expired":
            await reset.http("POST", "/topics/t/splits/seal")
            await reset.apply_retention("t", "retention.ms")
            assert await read(reset, "t") == {}
        if case != "same end":
            await write(reset, "t", "d")
        offset = {"erased": 1, "marker": 3}.get(case, 4)
        with pytest.raises(BackupError, match=f"another record at offset {offset}"):
            await reset.backup()


async def test_a_failed_restore_says_how_to_replace_the_topic_that_it_leaves(tmp_path):
    async with backup_nodes(tmp_path) as nodes:

        def run(command, *words):
            return asyncio.to_thread(CliRunner().invoke, command, [*words, "--http", nodes.addresses[1][1]])

        await create(nodes, "t", ADA)
        await nodes.backup()
        with patch.object(TopicLoader, "load", side_effect=ClientError("HTTP status 413")):
            failed = await run(restore.command, nodes.backup_storage.location, "t", "--as", "c2")
        assert isinstance(failed.exception, ClientError)
        assert f"timesplit topics delete --http {nodes.addresses[1][1]} c2" in failed.stderr
        described = await run(topics.command, "describe", "c2")
        assert described.exit_code == 0
        restore_id = re.search(r"restore\.id (\w+)", failed.stderr)[1]
        assert restore_id in described.stdout
        with terminal_output(columns=40):
            assert f"restore.id={restore_id}" in (await run(topics.command, "describe", "c2")).stdout
        await run(topics.command, "delete", "c2")
        assert (await nodes.restore("t", "c2")).record_count == 1
