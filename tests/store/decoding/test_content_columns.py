"""Paths, `json` subtrees and time types in Avro and Protobuf values."""

import json
import random
from decimal import Decimal

import fastavro.utils
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from store.decoding.attributes import AttributeDecoder
from store.decoding.documents import read_document
from store.decoding.schema_cache import SchemaKind
from store.encoding.varints import encode_varint
from store.model.schema import Schema
from tests.support.decoding import decode_values
from tests.support.registry_fixtures import (
    MISTYPED,
    avro,
    decode_cells,
    make_record,
    prefix,
    protobuf,
    registered,
    serialized,
)

pytestmark = pytest.mark.usefixtures("twin")

NS = 1_767_605_400_123_456_789
US, MS, DAYS = NS // 10**3, NS // 10**6, NS // (86_400 * 10**9)


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": one, "type": kind} for one, kind in fields.items()]}


def array(items):
    return {"type": "array", "items": items}


def avro_schemas(folder, schema):
    return registered(folder, {7: (SchemaKind.AVRO, json.dumps(schema), ())})


def decode_one(schemas, value, **declarations):
    return {name: cells[0] for name, cells in decode_cells(declarations, [make_record(value)], schemas).items()}


def add_message(container, name, **fields):
    """Add a message type. A field is a scalar type or a type name, in a list if it is repeated."""
    message = container.add(name=name)
    for number, (field_name, kind) in enumerate(fields.items(), 1):
        label = "LABEL_REPEATED" if isinstance(kind, list) else "LABEL_OPTIONAL"
        single = kind[0] if isinstance(kind, list) else kind
        typed = {"type": single} if single.startswith("TYPE_") else {"type_name": single}
        message.field.add(name=field_name, number=number, label=label, **typed)
    return message


def order_file():
    file = FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
    file.dependency.extend(f"google/protobuf/{name}.proto" for name in ("timestamp", "wrappers", "struct", "duration"))
    add_message(file.message_type, "Item", sku="TYPE_STRING", count="TYPE_INT64")
    order = add_message(
        file.message_type,
        "Order",
        id="TYPE_INT64",
        first="Item",
        items=["Item"],
        sizes=["TYPE_SINT32"],
        labels=["LabelsEntry"],
        bins=["BinsEntry"],
        at=".google.protobuf.Timestamp",
        notes=[".google.protobuf.StringValue"],
        extra=".google.protobuf.Struct",
        wait=".google.protobuf.Duration",
        parent="Order",
        card="Item",
        cash="TYPE_INT64",
    )
    for name, key, value in (("LabelsEntry", "TYPE_STRING", "TYPE_STRING"), ("BinsEntry", "TYPE_INT32", "Item")):
        add_message(order.nested_type, name, key=key, value=value).options.map_entry = True
    order.oneof_decl.add(name="payment")
    order.field[-1].oneof_index = order.field[-2].oneof_index = 0
    return file


def order(**members):
    return prefix(8) + protobuf(order_file(), "shop.Order", members, b"\x02\x02")


ITEM = record("Item", sku="string", count="long")
ORDER = record(
    "Order",
    id="long",
    first=["null", ITEM],
    items=array("Item"),
    sizes=array("int"),
    labels={"type": "map", "values": "string"},
)
CONTENT = {
    "id": 1,
    "first": {"sku": "a", "count": 2},
    "items": [{"sku": "b", "count": 3}, {"sku": "ü", "count": 0}],
    "sizes": [4, -5],
    "labels": {"a.b": "c"},
}


@pytest.fixture
def schemas(tmp_path):
    return registered(
        tmp_path, {7: (SchemaKind.AVRO, json.dumps(ORDER), ()), 8: (SchemaKind.PROTOBUF, serialized(order_file()), ())}
    )


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ("string from first.sku", "a"),
        ("string from items[1].sku", "ü"),
        ("long from items[1].count", 0),
        ("long from items[2].count", None),
        ("long from sizes[1]", -5),
        ('string from labels."a.b"', "c"),
        ("string from labels.other", None),
        ("string from first.count", "2"),
        ("long from first", MISTYPED),
        ("long from sizes", MISTYPED),
        ("long from id.deeper", None),
        ("long from first[0]", None),
        ("long from items.count", None),
        ("json from items", '[{"sku":"b","count":3},{"sku":"ü","count":0}]'),
        ("json from items[0]", '{"sku":"b","count":3}'),
        ("json from labels", '{"a.b":"c"}'),
        ("json from first.sku", '"a"'),
    ],
)
def test_a_path_reads_the_same_in_every_format_whatever_else_is_declared(schemas, declaration, expected):
    values = [avro(ORDER, CONTENT), json.dumps(CONTENT, ensure_ascii=False).encode(), None, order(**CONTENT)]
    subtrees = dict.fromkeys(CONTENT, "json")
    for others in ({}, subtrees, {"y": "string from items[0].sku", "z": "long from first.count"}):
        cells = decode_cells({"x": declaration, **others}, [make_record(value) for value in values], schemas)
        assert cells["x"] == [expected, expected, None, expected]


def test_all_formats_share_one_string_dictionary(schemas):
    decoder = AttributeDecoder(Schema.of({"sku": "string from first.sku"}), schemas)
    values = [avro(ORDER, CONTENT), json.dumps(CONTENT).encode()]
    columns = [decode_values(decoder, some)[0]["sku"] for some in (values[:1], values[1:], values)]
    assert all(column.dictionary is columns[0].dictionary for column in columns)
    assert list(columns[0].dictionary) == ["a"]


def test_protobuf_oneofs_maps_and_well_known_types_are_followed(schemas):
    value = order(
        card={"sku": "visa"},
        bins={5: {"count": 6}},
        notes=[{"value": "n"}],
        extra={"depth": {"m": 1.5}},
        wait={"seconds": 9},
        parent={"parent": {"at": {"seconds": NS // 10**9, "nanos": NS % 10**9}}},
    )
    expected = {
        "string from card.sku": "visa",
        "long from card.count": 0,
        "long from cash": None,
        "long from first.count": None,
        "long from bins.5.count": 6,
        "string from notes[0]": "n",
        "double from extra.depth.m": 1.5,
        "long from wait.seconds": 9,
        "json from items": "[]",
        "json from parent.parent.at": '"2026-01-05T09:30:00.123456789Z"',
        "timestamp(ns) from parent.parent.at": NS,
        "timestamp(us) from parent.parent.at": US,
        "timestamp(s) from parent.parent.at": MS,
    }
    found = decode_one(schemas, value, **{f"a{number}": text for number, text in enumerate(expected)})
    assert dict(zip(expected, found.values(), strict=True)) == expected


def test_occurrences_of_a_nested_message_are_merged_and_a_damaged_one_affects_only_itself(schemas):
    declared = {"id": "long", "sku": "string from first.sku", "count": "long from first.count"}
    merged = order(id=1, first={"sku": "a"}) + order(first={"count": 2})[7:]
    assert decode_one(schemas, merged, **declared) == {"id": 1, "sku": "a", "count": 2}
    damaged = order(id=1) + b"\x12\x01\xff"
    assert decode_one(schemas, damaged, **declared) == {"id": 1, "sku": MISTYPED, "count": MISTYPED}


def test_a_protobuf_subtree_that_is_nested_too_deeply_is_mistyped(schemas):
    nested = b""
    for _ in range(1_000):
        size = len(nested)
        nested = b"\x5a" + bytes([size & 0x7F | 0x80, size >> 7]) + nested
    assert decode_one(schemas, order(id=1) + nested, id="long", parent="json") == {"id": 1, "parent": MISTYPED}


def test_kafka_connect_dates_in_protobuf_need_a_unit_or_a_path(tmp_path):
    file = FileDescriptorProto(name="row.proto", syntax="proto3")
    add_message(file.message_type, "Row", day=".google.type.Date")
    schemas = registered(tmp_path, {8: (SchemaKind.PROTOBUF, serialized(file), ())})
    value = prefix(8) + b"\0\x0a\x07\x08\xea\x0f\x10\x01\x18\x05"
    found = decode_one(schemas, value, day="timestamp", new="timestamp(ms) from day")
    assert found == {"day": MISTYPED, "new": DAYS * 86_400_000}


@pytest.mark.parametrize(
    ("mark", "written", "ns", "plain"),
    [
        ({"logicalType": "timestamp-millis"}, MS, MS * 10**6, MS),
        ({"logicalType": "timestamp-micros"}, US, US * 10**3, MS),
        ({"logicalType": "local-timestamp-nanos"}, NS, NS, MS),
        ({"logicalType": "timestamp-micros"}, -1, -1_000, -1),
        ({"connect.name": "io.debezium.time.Timestamp"}, MS, MS * 10**6, MS),
        ({"connect.name": "io.debezium.time.MicroTimestamp"}, US, US * 10**3, US),
        ({"connect.name": "io.debezium.time.NanoTimestamp"}, NS, NS, NS),
        ({"connect.name": "io.debezium.time.Date", "type": "int"}, DAYS, DAYS * 86_400 * 10**9, DAYS),
        ({"connect.name": "org.apache.kafka.connect.data.Date", "type": "int"}, DAYS, DAYS * 86_400 * 10**9, DAYS),
        (
            {"connect.name": "io.debezium.time.IsoDate", "type": "string"},
            "2026-01-05Z",
            DAYS * 86_400 * 10**9,
            MISTYPED,
        ),
        (
            {"connect.name": "io.debezium.time.ZonedTimestamp", "type": "string"},
            "2026-01-05T10:30:00.123456+01:00",
            US * 10**3,
            MS,
        ),
    ],
)
def test_a_marked_time_is_the_same_instant_in_every_declared_unit(tmp_path, mark, written, ns, plain):
    kind = ["null", {"type": "long", **mark}]
    schema = record("Envelope", at=kind, after=["null", record("Value", at=kind)])
    declared = {unit: f"timestamp({unit}) from at" for unit in ("s", "ms", "us", "ns")}
    value = avro(schema, {"at": written, "after": {"at": written}})
    found = decode_one(
        avro_schemas(tmp_path, schema), value, at="timestamp", path="timestamp from after.at", **declared
    )
    ms = ns // 10**6
    assert found == {"at": plain, "path": ms, "s": ms, "ms": ms, "us": ns // 10**3, "ns": ns}


def test_unmarked_numbers_and_times_of_day_are_read_in_the_declared_unit(tmp_path):
    schema = record("R", n="long", clock={"type": "long", "connect.name": "io.debezium.time.MicroTime"})
    value, schemas = avro(schema, {"n": 5, "clock": 7}), avro_schemas(tmp_path, schema)
    assert decode_one(schemas, value, n="timestamp(s)", clock="long") == {"n": 5_000, "clock": 7}


def test_special_contents_in_subtrees_and_documents(tmp_path):
    inner = record(
        "Inner",
        at={"type": "long", "logicalType": "timestamp-micros"},
        changed={"type": "long", "connect.name": "io.debezium.time.NanoTimestamp"},
        price={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
        ratio="double",
    )
    schema = record("R", rows=array(inner))
    value = avro(schema, {"rows": [{"at": US, "changed": NS, "price": Decimal("12.50"), "ratio": float("nan")}]})
    schemas = avro_schemas(tmp_path, schema)
    assert decode_one(schemas, value, rows="json", ratio="double from rows[0].ratio") == {
        "rows": f'[{{"at":"2026-01-05T09:30:00.123456Z","changed":{NS},"price":12.50,"ratio":"NaN"}}]',
        "ratio": None,
    }
    assert read_document(value, (), schemas) == {"rows": [{"at": MS, "changed": NS, "price": 12.5, "ratio": None}]}


def test_avro_elements_are_found_across_blocks_with_and_without_sizes(tmp_path):
    schemas = avro_schemas(tmp_path, record("R", items=array("long"), end="long"))
    value = prefix(7) + b"".join(map(encode_varint, (2, 10, 11, -2, 2, 12, 13, 1, 14, 0, 5)))
    declared = {"a": "long from items[1]", "b": "long from items[2]", "c": "long from items[4]", "end": "long"}
    assert decode_one(schemas, value, **declared) == {"a": 11, "b": 12, "c": 14, "end": 5}
    assert decode_one(schemas, value, items="json") == {"items": "[10,11,12,13,14]"}


def test_avro_values_that_take_no_bytes_cannot_make_decoding_slow(tmp_path):
    doubled = record("E0")
    for level in range(1, 60):
        doubled = record(f"E{level}", a=doubled, b=f"E{level - 1}")
    schemas = avro_schemas(tmp_path, record("R", nulls=array("null"), doubled=doubled, end="long"))
    value = prefix(7) + b"".join(map(encode_varint, (2**60, 0, 5)))
    found = decode_one(schemas, value, nulls="json", doubled="json", end="long")
    assert found == {"nulls": MISTYPED, "doubled": MISTYPED, "end": 5}
    assert decode_one(schemas, value, last="long from nulls[999999999]", end="long") == {"last": None, "end": 5}


@pytest.mark.parametrize("depth", [150, 600])
def test_an_avro_subtree_that_is_nested_too_deeply_affects_only_itself(tmp_path, depth):
    schemas = avro_schemas(tmp_path, record("R", next=["null", record("Node", next=["null", "Node"])], end="long"))
    value = prefix(7) + b"\x02" * (depth // 2) + b"\0\x0a"
    found = decode_one(schemas, value, next="json", end="long")
    assert (found["next"] == MISTYPED, found["end"]) == (depth > 200, 5)


def test_a_subtree_above_the_size_limit_is_mistyped(schemas):
    value = avro(ORDER, {**CONTENT, "sizes": [1] * 40_000})
    assert decode_one(schemas, value, sizes="json", id="long") == {"sizes": MISTYPED, "id": 1}


def test_random_avro_values_read_like_their_json(tmp_path):
    leaf = record("Leaf", text=["null", "string"], count=["long", "boolean"])
    schema = record("R", one=["null", leaf, "long"], many=array(array("Leaf")), end="int")
    declared = {
        "one": "json",
        "text": "string from one.text",
        "count": "long from many[2][9].count",
        "row": "json from many[3]",
        "end": "long",
    }
    random.seed(1)
    contents = list(fastavro.utils.generate_many(schema, 20))
    schemas = avro_schemas(tmp_path, schema)
    as_json = decode_cells(declared, [make_record(json.dumps(one).encode()) for one in contents], schemas)
    assert decode_cells(declared, [make_record(avro(schema, one)) for one in contents], schemas) == as_json
    assert [read_document(avro(schema, one), (), schemas) for one in contents] == contents


def test_mutated_values_never_raise(schemas):
    generator = random.Random(1)
    declared = {"items": "json", "labels": "json", "sku": "string from first.sku", "size": "long from sizes[1]"}
    records = []
    for original in (avro(ORDER, CONTENT), order(**CONTENT)) * 300:
        value = bytearray(original)
        value[generator.randrange(5, len(value))] = generator.randrange(256)
        records.append(make_record(bytes(value)))
    assert {-5, None} <= set(decode_cells(declared, records, schemas)["size"])
