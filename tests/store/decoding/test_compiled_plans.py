"""The C extension decodes Avro and Protobuf as the Python readers do, and leaves unusual records to them."""

import json
import random
import struct

import pytest

from store import kernel
from store.decoding import part_readers
from store.decoding.attributes import AttributeDecoder
from store.decoding.documents import read_binary_documents
from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from store.encoding.float32 import widen_float32
from store.encoding.varints import encode_varint
from store.errors import LongCheckError
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.fuzz.binary_values import binary_differences, encode_unsigned
from tests.store.decoding.test_content_columns import CONTENT, ORDER, array, order, order_file, record
from tests.support.decoding import decode_spans
from tests.support.kernel import built_kernel
from tests.support.registry_fixtures import MISTYPED, avro, column_cells, decode_cells, make_record, prefix, serialized
from tests.support.tiers import sampled


@pytest.fixture(autouse=True)
def declined(monkeypatch):
    """The rows that the Python readers have decoded."""
    rows, read = [], part_readers._read_documents
    monkeypatch.setattr(kernel, "compiled", built_kernel())
    monkeypatch.setattr(part_readers, "_read_documents", lambda *args: rows.extend(args[-1].tolist()) or read(*args))
    return rows


def make_schemas(schema=ORDER):
    schemas = SchemaCache()
    schemas.add(7, SchemaKind.AVRO, SchemaText(json.dumps(schema)))
    schemas.add(8, SchemaKind.PROTOBUF, SchemaText(serialized(order_file())))
    return schemas


def decode(declaration, values, schema=ORDER):
    return decode_cells({"x": declaration}, [*map(make_record, values)], make_schemas(schema))["x"]


@pytest.mark.parametrize("seed", sampled(range(20), quick_count=3))
def test_the_kernel_and_python_agree_on_random_schemas_and_records(seed):
    assert list(binary_differences(random.Random(seed), built_kernel())) == []


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ("string from items[1].sku", "ü"),
        ("long from sizes[1]", -5),
        ('string from labels."a.b"', "c"),
        ("json from first", '{"sku":"a","count":2}'),
        ("long from renamed of Order,shop.Order alias id", 1),
        ('string from first.added of Order,shop.Order default "EUR"', "EUR"),
    ],
)
def test_only_a_damaged_record_is_left_to_python(declaration, expected, declined):
    values = [avro(ORDER, CONTENT), avro(ORDER, CONTENT)[:-1], None, order(**CONTENT)]
    assert decode(declaration, values) == [expected, None, None, expected]
    assert declined == [1]


@pytest.mark.parametrize("other", [None, b"", prefix(7), prefix(7)[:2], prefix(7) + b'{"id": 5}', b'{"id": 5}'])
def test_a_record_is_read_alike_whether_or_not_the_others_have_its_prefix(other):
    value = avro(ORDER, CONTENT)
    assert decode("long from id", [value, other]) == decode("long from id", [value, other, b"{}"])[:2]


def test_whole_documents_are_read_unless_they_may_be_json():
    values = make_spans([avro(ORDER, CONTENT), prefix(7) + b'{"id": 1}', None, prefix(9) + b"\2", order(id=3)])
    *first, last = read_binary_documents(values, None, make_schemas())
    assert first == [CONTENT, None, None, None]
    assert (last["id"], last["items"], last["first"]) == (3, [], None)


def test_floats_get_their_shortest_decimal_form():
    rng = random.Random(1)
    numbers = [round(rng.random(), rng.randint(1, 9)) * 10 ** rng.randint(-5, 7) for _ in range(3_000)]
    written = [struct.pack("<f", one) for one in (*numbers, 1e-4, 999_999.94, 1e6, 0.5**13, 262_144.5)]
    expected = [widen_float32(struct.unpack("<f", one)[0]) for one in written]
    assert decode("double", [prefix(7) + one for one in written], record("R", x="float")) == expected


def test_a_huge_count_of_items_without_bytes_takes_no_time():
    schema = record("R", nulls=array("null"), x="long")
    value = prefix(7) + encode_varint(1 << 60) + b"\0\x06"
    assert decode("long", [value], schema) == [3]
    assert decode("json from nulls", [value], schema) == [MISTYPED]


def test_records_beyond_the_limits_are_left_to_python(declined):
    wide = record("Wide", flag="boolean", **{f"f{number}": "null" for number in range(1_000)})
    schema = record("R", next=["null", "R"], wide=array(wide), many=array("boolean"), text="string")
    deep = b"\2" * 40 + b"\0" + b"\0\0\0" * 41
    laborious = b"\0\x14" + bytes(10) + b"\0\0\0"
    numerous = b"\0\0" + encode_varint(40_000) + bytes(40_000) + b"\0\0"
    large = b"\0\0\0" + encode_varint(1 << 20) + bytes(1 << 20)
    values = [prefix(7) + one for one in (bytes(4), deep, laborious, numerous, large)]
    assert decode("boolean from many[0]", values, schema) == [None, None, None, False, None]
    assert declined == [1, 2, 3, 4]


def test_deeply_nested_messages_are_left_to_python(declined):
    message = b""
    for _ in range(2_000):
        message = b"\x5a" + encode_unsigned(len(message)) + message
    assert decode("json from parent", [order() + message]) == [MISTYPED]
    assert declined == [0]


def test_a_quick_check_decodes_only_what_is_compiled_and_needs_no_python():
    decoder, value = AttributeDecoder(Schema.of({"id": "long"}), make_schemas()), avro(ORDER, CONTENT)
    with pytest.raises(LongCheckError):
        decode_spans(decoder, [make_spans([value])], is_brief=True)
    decode_spans(decoder, [make_spans([value])])
    assert column_cells(decode_spans(decoder, [make_spans([value])], is_brief=True)[0]["id"]) == [1]
    with pytest.raises(LongCheckError):
        decode_spans(decoder, [make_spans([value, value[:-1]])], is_brief=True)


def test_a_quick_check_is_bounded_by_the_fields_of_tiny_records(declined):
    schema = record("Wide", id="long", **{f"f{number}": "null" for number in range(1_000)})
    decoder, value = AttributeDecoder(Schema.of({"id": "long"}), make_schemas(schema)), prefix(7) + b"\2"
    assert column_cells(decode_spans(decoder, [make_spans([value] * 1_000)])[0]["id"]) == [1] * 1_000
    assert column_cells(decode_spans(decoder, [make_spans([value] * 100)], is_brief=True)[0]["id"]) == [1] * 100
    with pytest.raises(LongCheckError):
        decode_spans(decoder, [make_spans([value] * 1_000)], is_brief=True)
    assert not declined
