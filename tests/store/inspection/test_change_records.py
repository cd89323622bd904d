"""Proposals and warnings for the changes of a table, in each form that Debezium and Connect's converters write."""

import json

import pytest

from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from store.inspection.attribute_warnings import inspect_sample
from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from store.model.declarations import expand_names
from store.model.events import Record
from store.model.schema import ATTRIBUTE_COUNT_MAX, Schema
from tests.support.registry_fixtures import avro


def make_struct(columns, **more):
    fields = [{"field": name, "optional": True, **kind} for name, kind in columns.items()]
    return {"type": "struct", "fields": fields, **more}


def make_sample(values, registered=None):
    values = [value if isinstance(value, bytes) else json.dumps(value).encode() for value in values]
    records = [SampledRecord(0, Record(offset, 5, b"k", value)) for offset, value in enumerate(values)]
    return Sample(records, registered or SchemaCache())


def make_event(row, snapshot, columns=None):
    source = {"snapshot": snapshot, "ts_ms": 1_700_000_000_000}
    event = {"before": None, "after": row, "source": source, "op": "r", "ts_ms": 1_700_000_000_001}
    if columns is None:
        return event
    source_type = make_struct({"snapshot": {"type": "string"}, "ts_ms": {"type": "int64"}})
    types = {"before": make_struct(columns), "after": make_struct(columns), "source": source_type}
    return {"schema": make_struct(types | {"op": {"type": "string"}, "ts_ms": {"type": "int64"}}), "payload": event}


def declare(proposal):
    return Schema.of(expand_names({one.name: one.declaration for one in proposal.attributes}))


def test_a_column_of_nulls_gets_the_type_that_it_gets_with_values():
    columns = {
        "id": {"type": "int32"},
        "paid": {"type": "boolean"},
        "note": {"type": "string"},
        "tags": {"type": "array", "items": {"type": "string"}},
        "price": {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}},
        "day": {"type": "int32", "name": "io.debezium.time.Date"},
        "at": {"type": "int64", "name": "io.debezium.time.MicroTimestamp"},
        "zoned": {"type": "string", "name": "io.debezium.time.ZonedTimestamp"},
        "point": make_struct({"x": {"type": "double"}}),
    }
    row = {"id": 1, "paid": True, "note": "a", "tags": ["b"], "price": "Yw==", "day": 20_000, "at": 17 * 10**14}
    row |= {"zoned": "2026-01-05T00:00:00Z", "point": {"x": 0.5}}
    nulls = make_sample([make_event(dict.fromkeys(row) | {"id": 1}, "true", columns)] * 20)
    schema = declare(propose("t", None, nulls))
    assert schema.declared() == declare(propose("t", None, make_sample([make_event(row, "true", columns)]))).declared()
    assert inspect_sample("t", schema, nulls).warnings == []


def test_a_column_of_nulls_in_avro_is_proposed_but_only_debeziums_row_is_a_change():
    for name, is_change in (("shop.orders.Value", True), ("shop.Click", False)):
        fields = [{"name": "id", "type": "int"}, {"name": "note", "type": ["null", "string"]}]
        writer, registered = {"type": "record", "name": name, "fields": fields}, SchemaCache()
        registered.add(1, SchemaKind.AVRO, SchemaText(json.dumps(writer)))
        sample = make_sample([avro(writer, {"id": 1, "note": None}, 1)] * 20, registered)
        proposal = propose("t", None, sample, may_list_latest=True)
        assert declare(proposal).declared() == {"id": "long", "note": "string"}
        assert proposal.lists_latest == is_change == ("sql.latest.listed=true" in proposal.command)
        assert not propose("t", None, sample).lists_latest
        assert inspect_sample("t", declare(proposal), sample).warnings == []


@pytest.mark.parametrize("columns", [None, {"id": {"type": "int32"}}])
def test_the_state_of_the_snapshot_never_causes_a_warning(columns):
    def make_events(*states):
        return make_sample([make_event({"id": 1}, state, columns) for state in states])

    schema = declare(propose("t", None, make_events(*["true"] * 50)))
    for states in ([None] * 20, ["false"] * 20, ["first", "true", "last_in_data_collection", "last", "incremental"]):
        assert inspect_sample("t", schema, make_events(*states)).warnings == []


def test_metadata_is_left_out_on_request_and_before_any_column():
    sample = make_sample([make_event({"id": 1, "ts_ms": 2}, "true")])
    row = ["after.id", "after.ts_ms"]
    names = [one.name for one in propose("t", None, sample).attributes]
    assert names == [*row, "source.snapshot", "source.ts_ms", "op", "ts_ms"]
    without = propose("t", None, sample, omits_metadata=True)
    assert ([one.name for one in without.attributes], without.time.path) == ([*row, "op"], "source.ts_ms")

    columns = {f"c{number}": {"type": "int32"} for number in range(ATTRIBUTE_COUNT_MAX - 1)}
    wide = propose("t", None, make_sample([make_event(dict.fromkeys(columns) | {"c0": 1}, "true", columns)]))
    assert {one.name for one in wide.attributes} == {"payload.op", *(f"payload.after.{name}" for name in columns)}


def test_an_ordinary_record_has_no_metadata_and_is_no_change():
    sample = make_sample([{"op": "d", "source": {"snapshot": 1}, "ts_ms": 2, "gone": None}] * 20)
    proposal = propose("t", None, sample, may_list_latest=True, omits_metadata=True)
    assert [one.name for one in proposal.attributes] == ["op", "source.snapshot", "ts_ms"]
    assert not proposal.lists_latest
    assert [one.problem for one in inspect_sample("t", Schema.of({"gone": "long"}), sample).warnings] == ["missing"]
