"""pyiceberg reads evicted history from an S3 server, through the node's REST catalog and through an export."""

import asyncio
from unittest.mock import patch

import pytest
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import NoSuchTableError, RESTError

from sharding.api.iceberg import TableJob
from sharding.errors import RemoteStorageError
from sharding.remote.storage import RemoteSettings
from store.errors import JobError
from tests.support.iceberg_nodes import iceberg_nodes, list_data_files, list_operations, read_rows
from tests.support.old_runs import writing_old_runs
from tests.support.s3_servers import REGION
from tests.support.services import paused_service
from timesplit.assembly import table_builder
from timesplit.commands import export
from timesplit.iceberg.catalogs import IcebergError, open_catalog

LATER = "_ts >= '1970-01-01T00:00:01.5+00:00'"
ONE_REQUEST = """import os, signal, msgspec
message = msgspec.msgpack.encode({"type": "BeginCopy"})
os.write(1, len(message).to_bytes(8) + message)
signal.pause()"""


@pytest.fixture
def s3_properties(moto_bucket, monkeypatch):
    for name, text in moto_bucket.aws_environment.items():
        monkeypatch.setenv(name, text)
    return {
        "s3.endpoint": moto_bucket.endpoint,
        "s3.region": REGION,
        "s3.access-key-id": moto_bucket.access_key,
        "s3.secret-access-key": moto_bucket.secret_key,
    }


def open_nodes(folder, bucket):
    settings = RemoteSettings(bucket=bucket.open(), build_table=table_builder.build_table)
    return iceberg_nodes(folder, settings=settings, has_listeners=True)


async def evict_history(nodes, **configs):
    await nodes.create_stream(local_retention_ms="0", **configs)
    with writing_old_runs(unit="ms"):
        await nodes.add_splits()
    await nodes.add_splits(2, has_late=True)
    await nodes.until(lambda: nodes.records.get_topic(nodes.topic_id).splits[1].is_evicted, what="the eviction")


async def test_pyiceberg_reads_through_the_catalog_and_cannot_write(tmp_path, moto_bucket, s3_properties):
    def check():
        catalog = RestCatalog("test", uri=f"http://{nodes.addresses[1][1]}/iceberg", **s3_properties)
        assert (catalog.list_namespaces(), catalog.list_tables("timesplit")) == ([("timesplit",)], [("timesplit", "s")])
        assert (catalog.table_exists("timesplit.s"), catalog.table_exists("timesplit.none")) == (True, False)
        assert (catalog.namespace_exists("timesplit"), catalog.namespace_exists("none")) == (True, False)
        table = catalog.load_table("timesplit.s")
        assert read_rows(table) == nodes.expect_rows()
        assert read_rows(table, row_filter=LATER) == nodes.expect_rows(lambda row: row["_ts"] >= 1_500)
        with pytest.raises(NoSuchTableError, match="none"):
            catalog.load_table("timesplit.none")
        with pytest.raises(NotImplementedError, match="DELETE"):
            catalog.purge_table("timesplit.s")
        # Older clients do not know which operations a server supports.
        with patch.object(catalog, "_check_endpoint"), pytest.raises(RESTError, match="read-only"):
            catalog.purge_table("timesplit.s")
        catalog.close()

    async with open_nodes(tmp_path, moto_bucket) as nodes:
        await evict_history(nodes)
        await (updater := await nodes.make_updater()).update()
        assert updater.error is None
        await asyncio.to_thread(check)


async def test_an_export_has_all_history_and_exchanges_links_for_objects(
    tmp_path, moto_bucket, s3_properties, monkeypatch, capsys
):
    def run_export():
        folder, tables = tmp_path / "node1", str(tmp_path / "tables")
        (folder / "node.json").touch()
        arguments = ["s", "--http", nodes.addresses[1][1], "--data", str(folder), "--catalog", tables]
        export.iceberg.main(arguments, standalone_mode=False)
        catalog = open_catalog(tables, None)
        catalog.properties |= s3_properties
        table = catalog.load_table("timesplit.s")
        assert read_rows(table, row_filter=LATER) == nodes.expect_rows(lambda row: row["_ts"] >= 1_500)
        return list_operations(table), [one.partition(":")[0] for one in list_data_files(table)]

    async with open_nodes(tmp_path, moto_bucket) as nodes:
        await evict_history(nodes, iceberg_enable="false")
        async with paused_service("run uploads"):
            await nodes.add_splits(is_uploaded=False)
            assert await asyncio.to_thread(run_export) == (["append"], ["file"] * 2 + ["s3"] * 4)
        assert "2 of the table's files" in capsys.readouterr().err
        await nodes.wait_for_uploads()
        for _ in range(2):
            assert await asyncio.to_thread(run_export) == (["append", "replace"], ["file"] + ["s3"] * 5)
        await nodes.add_splits()
        moto_bucket.delete(nodes.records.get_topic(nodes.topic_id).splits[4].objects[0].key)
        with pytest.raises(IcebergError, match=r"--remote-endpoint.*4-main"):
            await asyncio.to_thread(run_export)


async def test_an_export_warns_about_runs_without_field_ids(tmp_path, capsys):
    async with iceberg_nodes(tmp_path, has_field_ids=False, has_listeners=True) as nodes:
        await nodes.create_stream(remote_storage_enable="false", iceberg_enable="false")
        await nodes.add_splits(is_uploaded=False)
        (tmp_path / "node1" / "node.json").touch()
        arguments = ["s", "--http", nodes.addresses[1][1], f"--data={tmp_path}/node1", f"--catalog={tmp_path}/tables"]
        await asyncio.to_thread(export.iceberg.main, arguments, standalone_mode=False)
        assert f"splits --http {nodes.addresses[1][1]} s --rewrite" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("program", "error", "cause"),
    [
        ("import sys; sys.exit(7)", JobError, "code 7"),
        ("import signal; signal.pause()", JobError, "no progress"),
        (ONE_REQUEST, RemoteStorageError, "down"),
    ],
)
async def test_a_job_fails_with_the_cause_if_its_worker_or_the_bucket_does(
    tmp_path, monkeypatch, program, error, cause
):
    async def serve(_):
        raise RemoteStorageError("The bucket is down.")

    (tmp_path / "fake_worker.py").write_text(program)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(table_builder, "WORKER", table_builder.WORKER._replace(module="fake_worker"))
    if cause == "no progress":
        monkeypatch.setattr(table_builder, "SILENCE_MAX_S", 0.01)
    with pytest.raises(error, match=cause):
        await table_builder.build_table(TableJob(**dict.fromkeys(TableJob.__struct_fields__)), serve)
