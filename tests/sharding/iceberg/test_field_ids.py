"""Runs have the field ids of their topic's table, and `timesplit splits --rewrite` adds them to older runs."""

import asyncio
from unittest.mock import patch

import pyarrow.parquet as pq
import pytest

from sharding.streams.runs.merger import RunMerger
from store.errors import JobError
from store.model.queries import EventsQuery
from store.runs.parquet_ids import read_ids
from tests.support.iceberg_nodes import iceberg_nodes, list_data_files, read_appended, read_rows
from timesplit.commands import remote, splits
from timesplit.errors import TimesplitError

from .test_schema_changes import SCHEMA, alter, check_listing_schemas, check_table, open_table, read_columns, rewrite
from .test_tables import configure, hold_uploads


@pytest.fixture(autouse=True)
def _poll_often(monkeypatch):
    monkeypatch.setattr(splits, "POLL_INTERVAL_S", 0.05)


def count_files_without_ids(table):
    """Also assert that every field of the other files has the table's id."""
    schemas = [pq.read_schema(table.io.new_input(one).open()) for one in list_data_files(table)]
    for schema in filter(read_ids, schemas):
        paths = [*schema.names, "_headers.element", "_headers.element.key", "_headers.element.value"]
        fields = {one: table.schema().find_field(one.replace("_partition", "kafka_partition")) for one in paths}
        assert read_ids(schema) == {path: one.field_id for path, one in fields.items()}
    return sum(not read_ids(one) for one in schemas)


async def run_command(nodes, module, *arguments, node_id=1):
    arguments = [*arguments, "--http", nodes.addresses[node_id][1]]
    await asyncio.to_thread(module.command.main, arguments, standalone_mode=False)


async def test_a_table_that_is_enabled_later_has_the_ids_of_sealed_merged_and_erased_runs(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream(schema=SCHEMA, iceberg_enable="false")
        await alter(nodes, {"x": None, "flag": "boolean"})
        await nodes.add_splits(2, has_late=True)
        await nodes.merge(0, 2)
        await nodes.erase_key("s", key := nodes.rows["s"][0]["_key"])
        await nodes.wait_until_erased("s")
        nodes.rows["s"] = [row for row in nodes.rows["s"] if row["_key"] != key]
        await nodes.add_splits()
        await configure(nodes, iceberg_enable="true")
        table = await nodes.update()
        assert (count_files_without_ids(table), read_rows(table)) == (0, nodes.expect_rows())
        result = await nodes.stream(1, "s").events(EventsQuery(columns=["_headers", "n"]))
        assert {bool(read_ids(batch.schema)) async for batch in result.batches} == {False}


async def test_with_ids_names_are_exchanged_at_once_and_older_snapshots_keep_a_retyped_column(tmp_path):
    async with open_table(tmp_path, has_field_ids=True) as nodes:
        first = (await nodes.load()).current_snapshot().snapshot_id
        before = (await nodes.load()).scan().to_arrow().to_pylist()
        await alter(nodes, {"x": "as word", "word": "as x", "n": "double"})
        await nodes.add_splits()
        keys = {"x": "word", "word": "x"}
        assert read_columns(nodes, (await nodes.update()).scan(), keys) == ["word", "x"]
        check_listing_schemas(await nodes.load())
        await rewrite(nodes)
        await nodes.wait_for_uploads()
        table = await nodes.update()
        assert read_columns(nodes, table.scan(), keys) == ["word", "x", "n"]
        check_listing_schemas(table)
        assert [one.field_id for one in table.schema().fields[-3:]] == [17, 18, table.metadata.last_column_id]
        assert count_files_without_ids(table) == 0
        assert table.scan(snapshot_id=first).to_arrow().to_pylist() == before


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.evidence)])
async def test_an_upgrade_keeps_the_table_s_ids_and_the_command_rewrites_evicted_runs(tmp_path, capsys, size):
    async with iceberg_nodes(tmp_path, size, has_field_ids=False, has_listeners=True) as nodes:
        await nodes.create_stream(schema=SCHEMA, local_retention_ms="0")
        await nodes.update()
        await alter(nodes, {"x": None, "flag": "boolean"})
        await nodes.add_splits(2)
        before = (await nodes.update()).schema()
        with pytest.raises(TimesplitError, match="update of its Iceberg table"):
            await run_command(nodes, splits, "s", "--rewrite")
        nodes.upgrade()
        await nodes.update()
        await nodes.add_splits()
        await nodes.until(lambda: nodes.records.get_topic(nodes.topic_id).splits[1].is_evicted, what="the eviction")
        table = await nodes.update()
        assert (count_files_without_ids(table), read_rows(table)) == (2, nodes.expect_rows())
        await run_command(nodes, remote)
        assert f"splits --http {nodes.addresses[1][1]} s --rewrite" in capsys.readouterr().out

        await configure(nodes, remote_log_copy_disable="true")
        with pytest.raises(TimesplitError, match=r"remote\.log\.copy\.disable"):
            await run_command(nodes, splits, "s", "--rewrite")
        await configure(nodes, remote_log_copy_disable="false")
        with hold_uploads():
            command = asyncio.create_task(run_command(nodes, splits, "s", "--rewrite", node_id=size))
            await nodes.until(lambda: all(one.field_ids for one in nodes.history(1, "s").published), what="the rewrite")
            await nodes.update()
            assert (await nodes.stream(1, "s").add_field_ids()).table_splits == 2
            assert not command.done()
        await nodes.wait_for_uploads()
        table = await nodes.update()
        await command
        assert (table.schema(), count_files_without_ids(table)) == (before, 0)
        assert read_rows(table) == read_appended(table) == nodes.expect_rows()
        assert (await check_table(nodes))[0] == ["n", "word", "flag"]


async def test_the_command_reports_a_failure_and_then_rewrites_runs_whose_schema_was_removed(tmp_path):
    async with iceberg_nodes(tmp_path, has_field_ids=False, has_listeners=True) as nodes:
        await nodes.create_stream(schema=SCHEMA, iceberg_enable="false", runs_enabled="true")
        await nodes.add_splits()
        await configure(nodes, schema=None, aggregates=None, indexes=None)
        nodes.upgrade()
        with (
            patch.object(RunMerger, "_run_job", side_effect=JobError("killed")),
            pytest.raises(TimesplitError, match="killed"),
        ):
            await run_command(nodes, splits, "s", "--rewrite")
        await run_command(nodes, splits, "s", "--rewrite")
        assert [one.has_field_ids for one in nodes.stream(1, "s").describe_sealed_splits()] == [True]
        query = EventsQuery(columns=["_ts", "_partition", "_offset", "_value"])
        assert await nodes.events(1, "s", query) == nodes.expect("s", query)
