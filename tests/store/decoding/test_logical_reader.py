"""Attributes with `logical` convert the decimals, dates and times of Kafka Connect and Debezium."""

import json

import pytest

from store import kernel
from store.decoding.schema_cache import NO_SCHEMAS, SchemaKind
from store.errors import InvalidSchemaError
from store.model.schema import Schema
from tests.support.connect_records import decimal, envelope, temporal, variable_decimal
from tests.support.registry_fixtures import MISTYPED, avro, decode_cells, make_record, registered

DAYS, DAY_MS = 20_458, 20_458 * 86_400_000


def read(declaration, values, schemas=NO_SCHEMAS):
    return decode_cells({"x": declaration}, [*map(make_record, values)], schemas)["x"]


@pytest.mark.parametrize("has_kernel", [True, False])
def test_each_record_states_the_scale_of_its_decimal(has_kernel, monkeypatch):
    if not has_kernel:
        monkeypatch.setattr(kernel, "compiled", None)
    texts = ["0.99", "9.9", "-1.28", "12345678901234567890.12", "0.00"]
    values = [envelope(x=encode(text)) for encode in (decimal, variable_decimal) for text in texts]
    assert read("double from payload.x logical", values) == [*map(float, texts)] * 2
    assert read("string from payload.x logical", values) == texts * 2
    assert read("long from payload.x logical", [envelope(x=decimal(str(2**63 - 1))), values[0]]) == [
        2**63 - 1,
        MISTYPED,
    ]


def test_base64_that_looks_like_a_number_is_not_read_as_one():
    assert read("double from payload.x logical", [envelope(x=(decimal("1.00")[0], "1234"))]) == [-26_588.24]


def test_declarations_without_logical_read_the_written_values():
    assert read("string from payload.x", [envelope(x=decimal("0.99"))]) == ["Yw=="]
    assert read("double from payload.x", [envelope(x=decimal("0.99"))]) == [MISTYPED]
    assert read("timestamp from payload.x", [envelope(x=temporal("Date", DAYS))]) == [DAYS]


def test_other_values_are_read_as_without_logical_and_undecodable_ones_are_mistyped():
    schema = decimal("0.99")[0]
    values = [
        envelope(x=(schema, 1.5)),
        envelope(x=(schema, None)),
        None,
        b"text",
        b"\xef\xbb\xbf" + envelope(x=decimal("2.5"), y=({"type": "double"}, float("nan"))),
        envelope(x=(schema, "not base64")),
        envelope(x=({**schema, "parameters": {}}, "Yw==")),
        b'{"payload": {"x": "Yw=="}}',
        b'{"payload": {"x": {"scale": 2147483647000, "value": "Yw=="}}}',
    ]
    assert read("double from payload.x logical", values) == [1.5, None, None, None, 2.5, *[MISTYPED] * 4]


def test_each_record_states_the_unit_of_its_time():
    written = {
        "Date": DAYS,
        "IsoDate": "2026-01-05Z",
        "Timestamp": DAY_MS,
        "MicroTimestamp": DAY_MS * 10**3,
        "NanoTimestamp": DAY_MS * 10**6,
        "ZonedTimestamp": "2026-01-05T01:00:00.000000+01:00",
    }
    values = [envelope(x=temporal(*one)) for one in written.items()]
    assert read("timestamp from payload.x logical", values) == [DAY_MS] * 6
    assert read("timestamp(us) from payload.x logical", values) == [DAY_MS * 1_000] * 6
    assert read("long from payload.x logical", [values[0], envelope(x=temporal("MicroTime", 7))]) == [DAYS, 7]


def test_keys_and_list_elements_are_converted_beside_other_attributes():
    schema, written = decimal("0.99")
    value = envelope(xs=({"type": "array", "items": schema}, [written]), op=({"type": "string"}, "c"))
    declared = {
        "id": "long from _key.payload.id logical",
        "first": "double from payload.xs[0] logical",
        "op": "string from payload.op",
    }
    found = decode_cells(declared, [make_record(value, envelope(id=decimal("17")))], NO_SCHEMAS)
    assert found == {"id": [17], "first": [0.99], "op": ["c"]}


def test_avro_has_variable_scale_decimals_and_top_level_dates(tmp_path):
    parts = [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]
    fields = [
        {"name": "x", "type": ["null", {"type": "record", "name": "VariableScaleDecimal", "fields": parts}]},
        {"name": "day", "type": {"type": "int", "connect.name": "io.debezium.time.Date"}},
    ]
    schema = {"type": "record", "name": "Value", "fields": fields}
    schemas = registered(tmp_path, {7: (SchemaKind.AVRO, json.dumps(schema), ())})
    records = [make_record(avro(schema, {"x": x, "day": DAYS})) for x in ({"scale": 2, "value": b"\x63"}, None)]
    found = decode_cells({"x": "double logical", "day": "timestamp logical"}, records, schemas)
    assert found == {"x": [0.99, None], "day": [DAY_MS] * 2}


def test_logical_is_kept_in_the_schema_and_rejected_where_it_has_no_effect():
    declared = {"a": "double logical", "b": "string from x.y lenient logical as c"}
    assert Schema.of(declared).declared() == declared
    for text in ("json logical", "long from _key logical", "long from _headers.a logical"):
        with pytest.raises(InvalidSchemaError, match="logical"):
            Schema.of({"a": text})
