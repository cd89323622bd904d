"""An exported table takes the field ids of the runs, unless it already has others."""

import pyarrow.parquet as pq
import pytest
from pyiceberg.schema import assign_fresh_schema_ids

from store.model.field_ids import FieldIds
from store.model.schema import Schema, alter_schema
from tests.sharding.iceberg.test_field_ids import count_files_without_ids
from tests.sharding.iceberg.test_schema_changes import check_listing_schemas
from tests.store.history import SCHEMA
from tests.support.iceberg_runs import NAME, Runs
from timesplit.iceberg.catalogs import open_catalog
from timesplit.iceberg.errors import IcebergError

from .test_tables import matches_runs


@pytest.mark.parametrize("has_same_ids", [True, False])
def test_an_older_table_keeps_its_ids_and_gets_copies_only_if_the_runs_have_others(tmp_path, has_same_ids):
    catalog, runs = open_catalog(str(tmp_path / "tables"), None), Runs(tmp_path)
    if not has_same_ids:
        runs.field_ids = FieldIds.create({})
    runs.add(has_ids=False)
    runs.export(catalog)
    before = catalog.load_table(NAME).schema()
    assert before == assign_fresh_schema_ids(before), "earlier releases left the numbering to the catalog"
    run = runs.add()
    assert (len(runs.export(catalog).warnings), run.stat().st_nlink) == ((0, 2) if has_same_ids else (1, 1))
    table = catalog.load_table(NAME)
    assert (table.schema(), count_files_without_ids(table)) == (before, 1)
    assert matches_runs(table, runs)
    assert not runs.export(catalog, ("timesplit", "new")).warnings
    assert count_files_without_ids(catalog.load_table("timesplit.new")) == 1


def test_a_table_follows_renames_and_new_definitions_without_copies(tmp_path):
    catalog, runs = open_catalog(str(tmp_path / "tables"), None), Runs(tmp_path)
    values = []
    for changes, name in [({}, "qty"), ({"qty": "as size"}, "size"), ({"qty": "long logical"}, "qty"), ({}, "qty")]:
        run = runs.add(alter_schema(SCHEMA, changes))
        values.append((changes.get("qty") == "long logical", pq.read_table(run)[name].drop_null().to_pylist()))
        runs.export(catalog)
        found = catalog.load_table(NAME).scan(row_filter=f"{name} is not null").to_arrow()
        assert (run.stat().st_nlink, {"qty", "size"} & {*found.column_names}) == (2, {name})
        expected = [one for is_logical, stored in values if is_logical == values[-1][0] for one in stored]
        assert sorted(found[name].to_pylist()) == sorted(expected)


def test_older_files_are_listed_again_when_two_columns_exchange_names(tmp_path):
    catalog, runs = open_catalog(str(tmp_path / "tables"), None), Runs(tmp_path)
    first = pq.read_table(runs.add(schema := alter_schema(SCHEMA, {"qty": "double"})))
    runs.export(catalog)
    second = pq.read_table(runs.add(alter_schema(schema, {"qty": "as price", "price": "as qty"})))
    runs.export(catalog)
    table = catalog.load_table(NAME)
    check_listing_schemas(table)
    found = table.scan().to_arrow().sort_by("_offset")["price"].to_pylist()
    assert found == first.sort_by("_offset")["qty"].to_pylist() + second.sort_by("_offset")["price"].to_pylist()
    assert len(table.incremental_append_scan().to_arrow()) == len(found)


@pytest.mark.parametrize("recovered", [{"price": "double", "other": "long"}, {"price": "double"}])
def test_a_table_rejects_runs_whose_ids_a_recovery_has_assigned_again(tmp_path, recovered):
    catalog, runs = open_catalog(str(tmp_path / "tables"), None), Runs(tmp_path)
    lost = {"price": "double", "qty": "long"}
    runs.field_ids = FieldIds.create(lost)
    runs.add(Schema.of(lost))
    before = runs.export(catalog)
    runs.field_ids = FieldIds.create(recovered)
    runs.add(Schema.of(recovered))
    with pytest.raises(IcebergError, match=r"17.*--table"):
        runs.export(catalog)
    assert catalog.load_table(NAME).metadata_location == before.metadata
    del runs.current[0]
    assert runs.export(catalog, ("timesplit", "new")).files == 1
