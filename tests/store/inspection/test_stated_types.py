"""Proposals use the types that writer schemas, Kafka Connect's envelope and line protocol state."""

import json
import shlex
from decimal import Decimal

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from store.decoding.schema_cache import NO_SCHEMAS, SchemaKind
from store.inspection.attribute_warnings import inspect_sample
from store.inspection.field_inference import find_fields
from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from store.model.declarations import expand_names
from store.model.schema import Schema
from tests.support.connect_records import decimal, envelope, struct, temporal, variable_decimal
from tests.support.registry_fixtures import (
    avro,
    column_cells,
    decode_cells,
    make_record,
    prefix,
    protobuf,
    registered,
    serialized,
    trade_file,
)

T, DAYS = 1_767_605_400_000, 20_458


def make_sample(values, schemas=NO_SCHEMAS, **options):
    return Sample([SampledRecord(0, make_record(one)) for one in values], schemas, **options)


def get_declarations(proposal):
    return {one.name: one.declaration for one in proposal.attributes}


def record(name, /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": one} for key, one in fields.items()]}


def test_a_debezium_envelope_states_its_columns():
    row = struct(
        amount=decimal("0.99"),
        id=decimal("17"),
        rate=variable_decimal("1.125"),
        day=temporal("Date", DAYS),
        paid=temporal("MicroTimestamp", T * 1_000),
        zoned=temporal("ZonedTimestamp", "2026-01-05T09:30:00Z"),
        start_time=temporal("MicroTime", 1_500_000_000),
        account=({"type": "string"}, "1500000000"),
        weight=({"type": "double"}, 1),
        note=({"type": "string"}, None),
    )
    value = envelope(before=(row[0], None), after=row, source=struct(ts_ms=({"type": "int64"}, T)))
    proposal = propose("t", None, sample := make_sample([value, None]))
    assert get_declarations(proposal) == {
        "payload.after.amount": "double logical",
        "payload.after.id": "long logical",
        "payload.after.rate": "double logical",
        "payload.after.day": "timestamp(ms) logical",
        "payload.after.paid": "timestamp(us) logical",
        "payload.after.zoned": "timestamp(us)",
        "payload.after.start_time": "long",
        "payload.after.account": "string",
        "payload.after.weight": "double",
        "payload.after.note": "string",
        "payload.source.ts_ms": "long",
    }
    assert (proposal.time.path, proposal.time.format) == ("payload.source.ts_ms", "ms")
    cells = decode_cells(expand_names(get_declarations(proposal)), [make_record(value)], NO_SCHEMAS)
    expected = [0.99, 17, 1.125, DAYS * 86_400_000, T * 1_000, T * 1_000, 1_500_000_000, "1500000000", 1.0, None, T]
    assert [one for (one,) in cells.values()] == expected
    (note,) = proposal.notes
    name, exact = shlex.split(note.splitlines()[-1])[-1].split("=")
    assert decode_cells({name: exact}, [make_record(value)], NO_SCHEMAS) == {"payload_after_rate_exact": ["1.125"]}
    unset = {one.field.path.text: one.field for one in find_fields(sample) if not one.values}
    assert (unset["payload.after.note"].kind, unset["payload.before.amount"].is_logical) == ("string", True)


def test_members_named_schema_and_payload_are_not_always_an_envelope():
    value = json.dumps({"schema": {"type": "order", "version": 2}, "payload": {"n": 1}}).encode()
    assert [*get_declarations(propose("t", None, make_sample([value])))] == [
        "schema.type",
        "schema.version",
        "payload.n",
    ]


def test_the_warning_about_an_encoded_decimal_has_the_command_that_reads_it():
    sample = make_sample([envelope(x=decimal("0.99"))])
    (warning,) = inspect_sample("t", Schema.of({"x": "long from payload.x"}), sample).warnings
    assert shlex.split(warning.command)[-1] == "x=double logical"


def test_an_avro_schema_states_its_fields(tmp_path):
    variable = {**record("VariableScaleDecimal", scale="int", value="bytes"), "namespace": "io.debezium.data"}
    schema = record(
        "Row",
        firmware="string",
        heap_bytes="long",
        price={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
        rate=["null", variable],
        other_rate="io.debezium.data.VariableScaleDecimal",
        day={"type": "int", "logicalType": "date"},
        start_time={"type": "long", "connect.name": "io.debezium.time.MicroTime"},
        either=["long", "string"],
        labels={"type": "map", "values": "string"},
        next=["null", "Row"],
    )
    rate = {"scale": 1, "value": b"\x0f"}
    row = {"firmware": "2.10", "heap_bytes": 1_500_000_000, "price": Decimal(1), "rate": rate, "other_rate": rate}
    row |= {"day": DAYS, "start_time": 1_500_000_000, "either": 1, "labels": {"zone": "1"}, "next": None}
    sample = make_sample([avro(schema, row)], registered(tmp_path, {7: (SchemaKind.AVRO, json.dumps(schema), ())}))
    proposal = propose("t", None, sample)
    assert get_declarations(proposal) == {
        "firmware": "string",
        "heap_bytes": "long",
        "price": "double",
        "rate": "double logical",
        "other_rate": "double logical",
        "day": "timestamp(ms)",
        "start_time": "long",
        "either": "string",
        "labels.zone": "string",
    }
    assert proposal.time is None
    assert len(find_fields(sample)) == 10


def test_versions_of_a_schema_are_combined(tmp_path):
    old, new = (
        record("Row", n="int", at={"type": "long", "logicalType": "timestamp-millis"}),
        record("Row", n="double", at={"type": "long", "logicalType": "timestamp-micros"}),
    )
    schemas = registered(tmp_path, {at: (SchemaKind.AVRO, json.dumps(one), ()) for at, one in ((7, old), (8, new))})
    values = [avro(old, {"n": 1, "at": T}), avro(new, {"n": 2, "at": T * 1_000}, 8), avro(old, {"n": 3, "at": T})]
    assert get_declarations(propose("t", None, make_sample(values, schemas))) == {"n": "double", "at": "timestamp(us)"}


def test_a_protobuf_schema_states_its_fields_even_at_their_defaults(tmp_path):
    file = trade_file()
    file.message_type[1].field.add(name="zero", number=30, type=FieldDescriptorProto.TYPE_DOUBLE, label=1)
    schemas = registered(tmp_path, {7: (SchemaKind.PROTOBUF, serialized(file), ())})
    members = {"symbol": "7203", "quantity": 1_500_000_000, "other": {"x": T}, "at": {"seconds": 253_402_300_799}}
    sample = make_sample([prefix(7) + protobuf(file, "acme.Trade", members, b"\2\2")], schemas)
    assert get_declarations(propose("t", None, sample)) == {
        "symbol": "string",
        "at": "timestamp(us)",
        "side": "string",
        "is_final": "boolean",
        "quantity": "long",
        "other.x": "long",
        "ratio": "double",
        "tags": "json",
        "zero": "double",
    }
    unset = {one.field.path.text: one.field.kind for one in find_fields(sample) if not one.values}
    assert unset == {"price": "double", "note": "string"}


def test_a_json_schema_states_its_fields_and_the_others_are_guessed(tmp_path):
    properties = {
        "firmware": {"type": ["string", "null"]},
        "price": {"oneOf": [{"type": "null"}, {"type": "number"}]},
        "seen": {"type": "string", "format": "date-time"},
        "paid": {"type": "integer", "title": "io.debezium.time.MicroTimestamp"},
        "memory": {"$ref": "#/$defs/memory"},
        "broken": {"type": "integer"},
        "parent": {"$ref": "#"},
    }
    memory = {"type": "object", "properties": {"heap_bytes": {"type": "integer"}}}
    text = json.dumps({"type": "object", "properties": properties, "$defs": {"memory": memory}})
    row = {"firmware": "2.10", "price": 1, "seen": "2026-01-05T09:30:00Z", "paid": T * 1_000}
    row |= {"memory": {"heap_bytes": 1_500_000_000}, "broken": "1234", "extra": "2.5"}
    values = [prefix(7) + json.dumps(row).encode()]
    proposal = propose("t", None, make_sample(values, registered(tmp_path, {7: (SchemaKind.JSON, text, ())})))
    assert get_declarations(proposal) == {
        "firmware": "string",
        "price": "double",
        "seen": "timestamp",
        "paid": "timestamp(us)",
        "memory.heap_bytes": "long",
        "broken": "string",
        "extra": "double",
    }
    propose("t", None, without_schema := make_sample(values))
    assert without_schema.missing_schemas == {7}


def test_text_in_one_measurement_does_not_make_the_numbers_of_another_text():
    lines = [b"boiler,cpu=0 value=9.5,used=1500000000i", b"boiler value=100", b'door value="open"', b"car,value=7 on=t"]
    proposal = propose("t", None, sample := make_sample(lines, reads_lines=True))
    declared = get_declarations(proposal)
    assert declared == {
        "measurement": "string",
        "cpu": "string",
        "value": "double",
        "used": "long",
        "on": "boolean",
        "value_text": "string from value",
    }
    columns = sample.decode(schema := Schema.of(declared).with_lines(is_read=True)).columns
    assert column_cells(columns["value"]) == [9.5, 100, None, 7]
    assert column_cells(columns["value_text"])[2:] == ["open", "7"]
    assert "value_text" in proposal.notes[0]
    assert propose("t", schema, sample).attributes == []
    assert "value_text" in get_declarations(propose("t", schema.only(["value"]), sample))
    (warning,) = [
        one
        for one in inspect_sample("t", schema, make_sample(lines[:3], reads_lines=True)).warnings
        if one.attribute == "value"
    ]
    assert "value_text" in warning.message
