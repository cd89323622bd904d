"""A table does not list a run that was lost during an erasure."""

import pytest

from sharding.cluster.erasure_commands import RecordErasures
from store.records.erasure_ledger import LedgerEntry
from store.records.erasures import Erasure
from tests.support.iceberg_nodes import (
    iceberg_nodes,
    list_operations,
    read_rows,
)
from tests.support.services import pause_service


@pytest.mark.parametrize("is_merged", [False, True])
async def test_a_run_that_missed_an_erasure_leaves_the_table_until_it_is_rewritten(tmp_path, is_merged):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        await nodes.update()
        first, node = [*nodes.rows["s"]], nodes.node(1)
        await nodes.add_splits()
        await pause_service("erase")
        entry = LedgerEntry.of(Erasure.of(key := first[0]["_key"], bytes(16)), 0, [1_000] * 8)
        await node.remote.storage.submit(RecordErasures(nodes.topic_id, (entry,), ("0.1",)))
        await (updater := await nodes.make_updater()).update()
        assert "split 0" in updater.error
        assert read_rows(await nodes.load()) == nodes.expect_rows(lambda row: row not in first)
        await node.erasures.eraser.returned_files.step()
        await nodes.wait_for_uploads()
        if is_merged:
            await nodes.merge(0, 2)
            await nodes.wait_for_uploads()
        table = await nodes.update()
        assert list_operations(table) == ["append", "delete", "append", "overwrite"]
        assert read_rows(table) == nodes.expect_rows(lambda row: row not in first or row["_key"] != key)
