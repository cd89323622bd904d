"""After a schema change, every snapshot of a topic's table is readable, and each column that it has is correct.

These runs have no field ids, so readers depend on the name mapping.
"""

from contextlib import asynccontextmanager

import pytest
from pyiceberg.avro.file import AvroFile
from pyiceberg.exceptions import ResolveError
from pyiceberg.schema import Schema as IcebergSchema

from sharding.topics.configs import parse_topic_schema, schema_configs
from store.model.schema import Schema, alter_schema
from tests.support.iceberg_nodes import iceberg_nodes
from timesplit.iceberg.schema_evolution import PLACEHOLDER_IDS_FROM

from .test_tables import hold_uploads

SCHEMA = Schema.of({"n": "long", "x": "double", "word": "string"})


def get_schema(nodes):
    return parse_topic_schema(nodes.node(1).catalog.find_topic("s").configs)


async def alter(nodes, changes):
    await nodes.node(1).topic_admin.set_topic_configs("s", schema_configs(alter_schema(get_schema(nodes), changes)))


async def rewrite(nodes):
    await nodes[1].services.run_merges.check()


def read_columns(nodes, scan, keys):
    """Assert that each attribute in a scan has the values of its JSON key in `keys`, and return their names."""
    written = {(row["_partition"], row["_offset"]): row for row in nodes.rows["s"]}
    found = scan.to_arrow()
    names = [name for name in found.column_names if not name.startswith(("_", "kafka_"))]
    assert found.num_rows
    for row in found.to_pylist():
        record = written[row["kafka_partition"], row["_offset"]]
        assert [row[name] for name in names] == [record[keys.get(name, name)] for name in names]
    return names


def check_listing_schemas(table):
    """ClickHouse reads a file with the schema of the snapshot that added it, or else with the manifest's."""
    for manifest in table.current_snapshot().manifests(table.io):
        with AvroFile(table.io.new_input(manifest.manifest_path)) as file:
            schema = IcebergSchema.model_validate_json(file.header.meta["schema"])
        for entry in manifest.fetch_manifest_entry(table.io):
            stored, snapshot = entry.data_file.value_counts.keys(), table.snapshot_by_id(entry.snapshot_id)
            for listed in (schema, table.schemas()[snapshot.schema_id] if snapshot else schema):
                assert stored & table.schema().field_ids <= listed.field_ids
                ids = {one.name: one.field_id for one in listed.fields if one.field_id in stored}
                assert all(ids.get(one.name, one.field_id) == one.field_id for one in table.schema().fields)


async def check_table(nodes, **keys):
    """Update the table, and return its attributes and those of each snapshot."""
    table = await nodes.update()
    # Iceberg's Java library rejects a mapping that repeats a name or an id.
    names, ids = (
        [name for one in table.name_mapping() for name in one.names],
        [one.field_id for one in table.name_mapping()],
    )
    assert (len({*names}), len({*ids})) == (len(names), len(ids))
    assert max(one for one in ids if one < PLACEHOLDER_IDS_FROM) <= table.metadata.last_column_id
    check_listing_schemas(table)
    older = [read_columns(nodes, table.scan(snapshot_id=one.snapshot_id), keys) for one in table.snapshots()]
    return read_columns(nodes, table.scan(), keys), older


@asynccontextmanager
async def open_table(tmp_path, *, has_field_ids=False, **options):
    async with iceberg_nodes(tmp_path, has_field_ids=has_field_ids, **options) as found:
        await found.create_stream(schema=SCHEMA)
        await found.add_splits()
        await found.update()
        yield found


async def test_a_retyped_column_is_left_out_until_all_runs_agree_and_then_leaves_older_snapshots(tmp_path):
    async with open_table(tmp_path) as nodes:
        await alter(nodes, {"n": "double"})
        await nodes.add_splits()
        during = ["x", "word"], [["n", "x", "word"], ["x", "word"]]
        assert await check_table(nodes) == during
        with hold_uploads():
            await rewrite(nodes)
            assert await check_table(nodes) == during
        await nodes.add_splits()
        assert await check_table(nodes) == (["x", "word", "n"], [["x", "word"]] * 3 + [["x", "word", "n"]] * 2)
        table = await nodes.load()
        assert len(table.scan(row_filter="n > 9.5").to_arrow()) == sum(row["n"] > 9.5 for row in nodes.rows["s"])
        assert len(table.incremental_append_scan(selected_fields=("x",)).to_arrow()) == len(nodes.rows["s"])
        with pytest.raises(ResolveError):
            table.incremental_append_scan().to_arrow()


async def test_a_rename_and_a_drop_take_effect_at_once_and_older_snapshots_keep_their_columns(tmp_path):
    async with open_table(tmp_path) as nodes:
        await alter(nodes, {"word": "as a.b", "x": None})
        keys, first = {"a.b": "word", "label": "word"}, ["n", "x", "word"]
        await nodes.add_splits()
        assert await check_table(nodes, **keys) == (["n", "a.b"], [first, ["n", "a.b"]])
        await alter(nodes, {"word": "as label"})
        assert await check_table(nodes, **keys) == (["n", "label"], [first, ["n", "a.b"]])
        await rewrite(nodes)
        await nodes.wait_for_uploads()
        assert await check_table(nodes, **keys) == (["n", "label"], [first, ["n", "a.b"], ["n", "label"]])
        assert read_columns(nodes, (await nodes.load()).incremental_append_scan(), keys) == ["n", "label"]

        nodes.node(1).remote.storage.now_ms = lambda: 1 << 42
        assert await check_table(nodes, **keys) == (["n", "label"], [["n", "label"]])
        assert [one.names for one in (await nodes.load()).name_mapping()][-2:] == [["n"], ["label"]]


@pytest.mark.evidence
async def test_attributes_that_share_a_name_are_left_out_and_the_snapshots_with_its_old_meaning_expire(tmp_path):
    async with open_table(tmp_path) as nodes:
        await alter(nodes, {"n": "as total"})
        await nodes.update()
        await alter(nodes, {"x": "as n"})
        await nodes.add_splits()
        assert await check_table(nodes) == (["word"], [["word"]] * 2)
        await rewrite(nodes)
        await nodes.wait_for_uploads()
        assert await check_table(nodes, total="n", n="x") == (["word", "total", "n"], [["word", "total", "n"]])


@pytest.mark.evidence
@pytest.mark.parametrize(("changes", "snapshot_count"), [({"n": "timestamp"}, 2), ({"x": "double = n * 2"}, 4)])
async def test_a_new_definition_with_the_same_parquet_type_is_never_mixed_with_the_old(
    tmp_path, changes, snapshot_count
):
    async with open_table(tmp_path) as nodes:
        await alter(nodes, changes)
        await nodes.add_splits()
        assert (await check_table(nodes))[0] == [name for name in SCHEMA.attributes if name not in changes]
        await rewrite(nodes)
        await nodes.wait_for_uploads()
        table = await nodes.update()
        assert (table.schema().column_names[-1:], len(table.snapshots())) == ([*changes], snapshot_count)
        assert len(table.scan().to_arrow()) == len(nodes.rows["s"])


@pytest.mark.evidence
async def test_a_type_change_that_is_undone_keeps_the_column_in_older_snapshots(tmp_path):
    async with open_table(tmp_path) as nodes:
        await alter(nodes, {"n": "double", "flag": "boolean"})
        await nodes.add_splits()
        await alter(nodes, {"n": "long", "flag": None})
        assert (await check_table(nodes))[0] == ["x", "word"]
        await rewrite(nodes)
        await nodes.wait_for_uploads()
        every = ["n", "x", "word"]
        assert await check_table(nodes) == (every, [every, ["x", "word"], every, every])


async def test_a_rewritten_split_is_outdated_until_the_table_has_the_values_of_an_added_column(tmp_path):
    async with open_table(tmp_path, has_field_ids=True) as nodes:
        service = nodes.node(1).iceberg
        await service.close()
        service._updaters[nodes.topic_id] = updater = await nodes.make_updater()

        async def update():
            await updater.update()
            filled = (await nodes.load()).scan(row_filter="flag IS NOT NULL").to_arrow()
            return service.list_statuses()[0].outdated_splits, len(filled)

        await alter(nodes, {"flag": "boolean"})
        assert await update() == (0, 0)
        with hold_uploads():
            await rewrite(nodes)
            assert await update() == (1, 0)
        await nodes.wait_for_uploads()
        assert service.list_statuses()[0].outdated_splits == 1
        assert await update() == (0, sum(row["flag"] is not None for row in nodes.rows["s"]))
