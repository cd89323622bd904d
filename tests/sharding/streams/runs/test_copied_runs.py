"""A run whose row groups a merge has copied works with object storage, Iceberg, erasure, retention and backups."""

import pytest

from store.runs import writer
from tests.sharding.iceberg.test_schema_changes import alter, read_columns, rewrite
from tests.support.backup_nodes import backup_nodes
from tests.support.iceberg_nodes import iceberg_nodes, read_appended, read_rows
from tests.support.row_group_copies import record_copies
from tests.timesplit.backups.test_backup_histories import COPY, SOURCE, TIMING, History, describe

pytestmark = pytest.mark.system


@pytest.fixture
def copies(monkeypatch):
    monkeypatch.setattr(writer, "ROW_GROUP_EVENTS", 4)
    with record_copies() as recorded:
        yield recorded


async def test_a_copy_is_uploaded_read_from_the_bucket_erased_and_given_a_new_schema(tmp_path, copies):
    def is_evicted():
        return nodes[1].services.topics.is_evicted(nodes.history(1, "s").published[0])

    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream(local_retention_ms="0", indexes='["word"]')
        await nodes.add_splits(4, has_late=True)
        await nodes.update()
        await nodes.merge(0, 3)
        assert [run.sha256 for run in copies] == [nodes.history(1, "s").published[0].runs[0].sha256]
        await nodes.wait_for_uploads()
        table = await nodes.update()
        assert read_rows(table) == read_appended(table) == nodes.expect_rows()
        assert read_rows(table, row_filter="word = 'a'") == nodes.expect_rows(lambda row: row["word"] == "a")
        await nodes.until(is_evicted, what="the eviction")
        await nodes.check_queries("s")
        await nodes.check_views("s")

        await alter(nodes, {"x": None})
        await rewrite(nodes)
        key = next(row["_key"] for row in nodes.rows["s"] if row["_key"])
        await nodes.erase_key("s", key)
        await nodes.wait_until_erased("s")
        await nodes.wait_for_uploads()
        await nodes.check_queries("s")
        table = await nodes.update()
        assert read_rows(table) == nodes.expect_rows(lambda row: row["_key"] != key)
        assert read_columns(nodes, table.scan(), {}) == ["n", "word", "flag"]
        assert len(copies) == 1


async def test_a_backup_restores_events_that_only_a_copy_has_and_retention_then_drops_it(tmp_path, copies):
    async with backup_nodes(tmp_path) as nodes:
        configs = TIMING | {"schema": '{"n": "long"}'}
        await nodes.http("POST", "/topics", {"name": SOURCE, "partitions": 2, "configs": configs})
        history = History(nodes, 1)
        for _ in range(3):
            for _ in range(5):
                await history.produce()
            await history.seal()
        services = nodes[1].services
        topic = services.topics.get(history.topic.topic_id.bytes)
        splits = services.topics.get_history(topic)
        await services.run_merges._merge(topic, splits.published[:2])
        assert [run.sha256 for run in copies] == [splits.published[0].runs[0].sha256]

        await history.expire_log()
        (saved,) = (await nodes.backup(SOURCE)).topics
        assert (await nodes.restore(SOURCE, COPY)).notes == []
        assert await describe(nodes, COPY, saved.tick) == await describe(nodes, SOURCE, saved.tick)

        await history.expire_history()
        assert copies[0].sha256 not in [manifest.runs[0].sha256 for manifest in splits.published]
