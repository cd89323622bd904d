"""Attributes from keys and headers, and schema ids in headers."""

import json
import random

import pyarrow as pa
import pytest

from store.decoding.attributes import AttributeDecoder
from store.decoding.decode_failures import diagnose_value
from store.decoding.documents import read_document
from store.decoding.record_parts import EncodedRecords, ParsedRecords
from store.decoding.schema_cache import NO_SCHEMAS, SchemaCache, SchemaKind
from store.errors import DamagedValueError, LongCheckError, MissingSchemaError
from store.model.byte_spans import make_spans
from store.model.events import Record
from store.model.field_paths import RecordPart
from store.model.schema import Schema
from store.records.batches import encode_batch, locate_records, read_header
from store.runs.format import record_schema
from store.runs.run_records import RunRecords
from tests.support.decoding import decode_values
from tests.support.registry_fixtures import (
    MISTYPED,
    TRADE,
    avro,
    column_cells,
    decode_cells,
    make_record,
    prefix,
    registered,
    serialized,
    trade_file,
)

pytestmark = pytest.mark.usefixtures("twin")

KEY = {"type": "record", "name": "Key", "fields": [{"name": "tenant", "type": "string"}]}
KEY_GUID = "2695bdef-ab1a-402b-83de-a82a63ad3ae7"
AVRO_GUID = "c03ffb71-bb66-4b3f-8090-c5cbe9415d5d"
PROTOBUF_GUID = "e8021f3c-b9c0-41d1-9daf-ea02c34afab5"
# Written by the serializers of confluent-kafka 2.16.1 with `header_schema_id_serializer`. The Avro value starts with
# zero, like a prefix.
KEY_HEADER = bytes.fromhex("012695bdefab1a402b83dea82a63ad3ae7")
AVRO_HEADER = bytes.fromhex("01c03ffb71bb664b3f8090c5cbe9415d5d")
PROTOBUF_HEADER = bytes.fromhex("01e8021f3cb9c041d19dafea02c34afab50202")
AVRO_VALUE = bytes.fromhex("0000020278000280e1d1bf96e8a3060106")
PROTOBUF_VALUE = bytes.fromhex("0a01501a0b089889eeca0610959aef3a3008a2010179")
CONFLUENT = [
    make_record(value, b"\x10tenant-1", __key_schema_id=KEY_HEADER, __value_schema_id=header)
    for value, header in ((AVRO_VALUE, AVRO_HEADER), (PROTOBUF_VALUE, PROTOBUF_HEADER))
]


@pytest.fixture
def schemas(tmp_path):
    known = {
        5: (SchemaKind.AVRO, json.dumps(KEY), ()),
        6: (SchemaKind.AVRO, '"long"', ()),
        7: (SchemaKind.AVRO, json.dumps(TRADE), ()),
        9: (SchemaKind.JSON, "", ()),
        KEY_GUID: (SchemaKind.AVRO, '{"type":"string"}', ()),
        AVRO_GUID: (SchemaKind.AVRO, json.dumps(TRADE), ()),
        PROTOBUF_GUID: (SchemaKind.PROTOBUF, serialized(trade_file()), ()),
    }
    # A new cache must find all of them on disk.
    return SchemaCache(registered(tmp_path, known).folder)


@pytest.mark.parametrize(
    ("key", "text", "number", "tenant", "as_json"),
    [
        (None, None, None, None, None),
        (b"", "", None, None, MISTYPED),
        (b"42", "42", 42, None, "42"),
        (b"\xff", MISTYPED, MISTYPED, None, MISTYPED),
        (b'{"tenant": "a"}', '{"tenant": "a"}', MISTYPED, "a", '{"tenant":"a"}'),
        (prefix(99) + b'{"tenant":"a"}', '{"tenant":"a"}', MISTYPED, "a", '{"tenant":"a"}'),
        (avro(KEY, {"tenant": "a"}, 5), '{"tenant":"a"}', MISTYPED, "a", '{"tenant":"a"}'),
        (avro(KEY, {"tenant": "a"}, 5)[:-1], MISTYPED, MISTYPED, None, MISTYPED),
        (avro("long", 42, 6), "42", 42, None, "42"),
        (avro("string", "unknown schema", 99), None, None, None, None),
        (avro("string", '{"user":"alice"}', 99), None, None, None, None),
    ],
)
def test_a_tombstone_has_the_attributes_of_its_key(schemas, key, text, number, tenant, as_json):
    declared = {"a": "string from _key", "b": "long from _key", "c": "string from _key.tenant", "d": "json from _key"}
    cells = decode_cells({**declared, "e": "long"}, [make_record(None, key)], schemas)
    assert cells == {"a": [text], "b": [number], "c": [tenant], "d": [as_json], "e": [None]}


def test_the_last_header_of_a_name_is_converted_from_text():
    headers = [
        [("n", b"1"), ("other", b"x"), ("n", b"2")],
        [("n", b"1"), ("n", None)],
        [],
        [("n", b"x")],
        [("N", b"1")],
    ]
    declared = {"n": "long from _headers.n", "v": "long", "twice": "double = n * 2", "none": "string from _headers.z"}
    assert decode_cells(declared, [Record(0, 0, None, b'{"v": 1}', one) for one in headers], NO_SCHEMAS) == {
        "n": [2, None, None, MISTYPED, None],
        "v": [1] * 5,
        "twice": [4, None, None, None, None],
        "none": [None] * 5,
    }


@pytest.mark.parametrize("count", [5, 400])
def test_headers_are_found_alike_in_batches_runs_and_records(count):
    generator = random.Random(count)
    names, values = ["a", "b", "ab", "ü" * 70], [None, b"", b"a", b"x" * 200]
    headers = [
        [(generator.choice(names), generator.choice(values)) for _ in range(generator.choice([0, 1, 3, 40]))]
        for _ in range(count)
    ]
    records = [Record(row, 0, None, None, one) for row, one in enumerate(headers)]
    batches = [encode_batch(some, base_offset=some[0].offset) for some in (records[:2], records[2:])]
    located = [locate_records(batch, read_header(batch)) for batch in batches]
    encoded = EncodedRecords([one.value_spans() for one in located], None, [one.header_spans() for one in located])
    stored = pa.array([headers[-1], *headers], record_schema(is_late=False).field("_headers").type).slice(1)
    for chunks in ([stored], [stored[:2], stored[2:]]):
        in_run = RunRecords(count, {"_headers": pa.chunked_array(chunks)}.__getitem__)
        for name in (*names, "absent"):
            for parts in (encoded, in_run, ParsedRecords(records)):
                found = parts.find_header(name)
                assert ([None] * count if found is None else found.to_list()) == [
                    dict(one).get(name) for one in headers
                ]


def test_only_the_parts_that_attributes_use_are_read():
    class OnlyValues:
        count = 2

        def read_values(self):
            return make_spans([b'{"n": 1}', None])

    found = AttributeDecoder(Schema.of({"n": "long"})).decode_parts(OnlyValues())
    assert column_cells(found.columns["n"]) == [1, None]
    decoder = AttributeDecoder(Schema.of({"n": "long from _key"}))
    found = decoder.decode_parts(ParsedRecords([make_record(prefix(7) + b"\1", b"1")]))
    assert (found.not_json_count, decoder.missing_schemas) == (0, set())


def test_records_of_confluent_serializers_with_guids_in_headers_are_decoded(schemas):
    declared = {"key": "string from _key", "quantity": "long", "at": "timestamp(ns)", "tag": "string from tags[0]"}
    assert decode_cells(declared, CONFLUENT, schemas) == {
        "key": ["tenant-1", "tenant-1"],
        "quantity": [3, 4],
        "at": [1_767_605_400_123_456_000, 1_767_605_400_123_456_789],
        "tag": ["x", "y"],
    }
    for record, tag in zip(CONFLUENT, "xy", strict=True):
        assert read_document(record.value, record.headers, schemas)["tags"] == [tag]
        assert read_document(record.key, record.headers, schemas, RecordPart.KEY) == "tenant-1"
        assert diagnose_value(record.value, schemas, record.headers) is None
    with pytest.raises(LongCheckError):
        AttributeDecoder(Schema.of(declared), schemas).decode_parts(ParsedRecords(CONFLUENT), is_brief=True)


@pytest.mark.parametrize(
    ("value", "header", "quantity"),
    [
        (AVRO_VALUE, prefix(7), 3),
        (b"", PROTOBUF_HEADER, 0),
        (None, PROTOBUF_HEADER, None),
        (AVRO_VALUE[:-1], AVRO_HEADER, None),
        # A header that was copied from another record does not hide JSON, and an invalid one is ignored.
        (b'{"quantity": 8}', AVRO_HEADER, 8),
        (prefix(9) + b'{"quantity": 8}', PROTOBUF_HEADER, 8),
        (prefix(7) + AVRO_VALUE, AVRO_HEADER[:-1], 3),
        (prefix(7) + AVRO_VALUE, None, 3),
    ],
)
def test_a_header_decides_the_schema_unless_it_is_invalid_or_the_value_is_json(schemas, value, header, quantity):
    record = make_record(value, __value_schema_id=header)
    assert decode_cells({"quantity": "long"}, [record], schemas) == {"quantity": [quantity]}
    if quantity is not None:
        assert read_document(value, record.headers, schemas)["quantity"] == quantity


def test_missing_schemas_of_keys_and_values_are_reported_although_other_attributes_are_set():
    declared = {"key": "string from _key", "tenant": "string from _key.tenant", "quantity": "long"}
    decoder = AttributeDecoder(Schema.of(declared))
    records = [*CONFLUENT, make_record(b'{"quantity": 1}', prefix(5) + b"\0"), make_record(prefix(7) + b"\1", b"k")]
    found = decoder.decode_parts(ParsedRecords(records))
    assert column_cells(found.columns["key"]) == [None, None, None, "k"]
    assert decoder.missing_schemas == {KEY_GUID, AVRO_GUID, PROTOBUF_GUID, 5, 7}
    cause = diagnose_value(AVRO_VALUE, NO_SCHEMAS, CONFLUENT[0].headers)
    assert cause is not None
    assert cause.missing_schema_id == AVRO_GUID


def test_a_value_that_is_an_avro_scalar_is_counted_and_explained(schemas):
    value = avro("long", 42, 6)
    assert decode_values(AttributeDecoder(Schema.of({"n": "long"}), schemas), [value])[1] == 1
    cause = diagnose_value(value, schemas)
    assert cause is not None
    assert "not a record" in cause.text


def test_read_document_tells_a_missing_schema_from_damaged_data(schemas):
    assert read_document(prefix(99) + b'{"a": [NaN]}', (), schemas) == {"a": [None]}
    with pytest.raises(MissingSchemaError) as raised:
        read_document(prefix(99) + b"2", (), schemas)
    assert raised.value.schema_id == 99
    for damaged in (b"text", b"[" * 2_000, prefix(9) + b"{", prefix(7) + AVRO_VALUE[:-1]):
        with pytest.raises(DamagedValueError):
            read_document(damaged, (), schemas)
