"""This release continues the tables of a release of format 7."""

import os
import subprocess
import sys
from contextlib import ExitStack

import httpx
import msgspec
import pytest

from sharding.api.iceberg import FileRequest, TableResult
from store.jobs.base import read_frame, write_frames
from tests.sharding.iceberg.test_field_ids import count_files_without_ids
from tests.sharding.iceberg.test_schema_changes import SCHEMA, alter, read_columns
from tests.support import iceberg_nodes
from tests.support.last_release import FORMAT_7_RELEASE, ROOT, export_last_release, use_source
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from timesplit.assembly.table_builder import JobEnd
from timesplit.iceberg.catalogs import open_catalog


@pytest.fixture(scope="module")
def start_released():
    source = export_last_release(FORMAT_7_RELEASE)
    environment = {**os.environ, "PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"}
    return lambda *arguments: subprocess.Popen(
        [sys.executable, *map(str, arguments)],
        cwd=source,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )


@pytest.mark.evidence
async def test_an_automatic_table_keeps_its_ids_and_rows(tmp_path, monkeypatch, start_released):
    def run_released_job(job, send):
        with start_released("-m", "timesplit.iceberg.worker", os.getpid()) as worker:
            frame = msgspec.msgpack.encode(job)
            while True:
                write_frames(worker.stdin, frame)
                message = msgspec.msgpack.decode(read_frame(worker.stdout), type=FileRequest | JobEnd)
                if isinstance(message, JobEnd):
                    assert message.outcome.result, message.outcome.error
                    return msgspec.msgpack.decode(message.outcome.result, type=TableResult)
                frame = send(message)

    async with iceberg_nodes.iceberg_nodes(tmp_path, has_field_ids=False) as nodes:
        await nodes.create_stream(schema=SCHEMA)
        await nodes.add_splits()
        await alter(nodes, {"x": None, "word": "as label", "flag": "boolean"})
        await nodes.add_splits()
        with monkeypatch.context() as patch:
            patch.setattr(iceberg_nodes, "run_job", run_released_job)
            before = await nodes.update()
        assert "last_mapped" not in before.properties["timesplit.column-history"], "the release did not write it"
        nodes.upgrade()
        await nodes.add_splits()  # The table has not supplied its ids yet.
        await nodes.update()
        await nodes.add_splits()
        assert count_files_without_ids(await nodes.update()) == 3
        await nodes.stream(1, "s").add_field_ids()
        await nodes.until(lambda: all(one.field_ids for one in nodes.history(1, "s").published), what="the rewrite")
        await nodes.wait_for_uploads()
        table = await nodes.update()
        assert (table.schema(), count_files_without_ids(table)) == (before.schema(), 0)
        assert iceberg_nodes.read_rows(table) == nodes.expect_rows()
        assert read_columns(nodes, table.scan(), {"label": "word"}) == ["n", "label", "flag"]


async def test_an_upgraded_topic_gets_no_ids_until_they_are_requested(tmp_path):
    async with iceberg_nodes.iceberg_nodes(tmp_path, has_field_ids=False) as nodes:
        await nodes.create_stream(schema=SCHEMA, iceberg_enable="false")
        await nodes.add_splits()
        nodes.upgrade()
        await alter(nodes, {"flag": "boolean"})
        await nodes.add_splits()
        assert not any(one.field_ids for one in nodes.history(1, "s").published)
        assert (await nodes.stream(1, "s").add_field_ids()).error is None
        await nodes.until(lambda: all(one.field_ids for one in nodes.history(1, "s").published), limit_s=20)


@pytest.mark.evidence
@pytest.mark.timeout(600)
def test_an_exported_table_is_continued_after_the_upgrade_and_after_the_rewrite(tmp_path):
    released = export_last_release(FORMAT_7_RELEASE)
    node, catalog = NodeProcess(tmp_path / "data"), open_catalog(str(tmp_path / "tables"), None)
    events = []

    def run(source, *arguments):
        command = [sys.executable, "-m", "timesplit", *map(str, arguments), "--http", node.http]
        environment = {**os.environ, "PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"}
        return subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True, check=False)

    def request(method, path, body=None):
        return httpx.request(
            method, f"http://{node.http}/api/v1/topics{path}", json=body, timeout=60
        ).raise_for_status()

    def add_and_export(source):
        events.append({"a": len(events), "b": 100 + len(events)})
        request("POST", "/t/records", {"records": [{"value": events[-1]}]})
        request("POST", "/t/splits/seal")
        done = run(source, "export", "iceberg", "t", "--data", node.data, "--catalog", tmp_path / "tables")
        rows = catalog.load_table("timesplit.t").scan().to_arrow().sort_by("_offset")
        return done.returncode, done.stderr, rows.select([one for one in "ab" if one in rows.column_names]).to_pylist()

    use_source(node, released)
    with ExitStack() as stack:
        stack.callback(node.start().stop)
        request("POST", "", {"name": "t", "partitions": 1, "schema": {"a": "long"}})
        assert add_and_export(released) == (0, "", [{"a": 0}])
        request("PATCH", "/t", {"schema": {"b": "long"}})
        wait_until(lambda: all(one["has_schema"] for one in request("GET", "/t/splits").json()["splits"]), what="b")
        assert add_and_export(released) == (0, "", events)
        node.stop()
        use_source(node, ROOT)
        node.start()
        assert add_and_export(ROOT)[::2] == (0, events)
        assert run(ROOT, "splits", "t", "--rewrite").returncode == 0
        assert add_and_export(ROOT)[::2] == (0, events)
