"""Schema registry framing: Avro and Protobuf values decode to the same columns as equivalent JSON."""

import json
from pathlib import Path

import numpy as np
import pytest

from store.decoding.attributes import AttributeDecoder
from store.decoding.decode_failures import FailureCause, diagnose_value
from store.decoding.registry_framing import find_registry_rows
from store.decoding.schema_cache import SCHEMAS_MAX, SchemaCache, SchemaKind, SchemaText
from store.errors import LongCheckError, UnreadableSchemaError
from store.extras import describe_extra
from store.model.blocks import Column
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.support.decoding import decode_spans, decode_values
from tests.support.registry_fixtures import TRADE, avro, prefix, protobuf, registered, serialized, trade_file

pytestmark = pytest.mark.usefixtures("twin")

SCHEMA = Schema.of(
    {"symbol": "string", "price": "double", "quantity": "long", "at": "timestamp", "is_final": "boolean"}
)
AT_MS = 1_767_605_400_123


@pytest.fixture
def schemas(tmp_path: Path) -> SchemaCache:
    return registered(
        tmp_path / "schemas",
        {
            7: (SchemaKind.AVRO, json.dumps(TRADE), ()),
            8: (SchemaKind.PROTOBUF, serialized(trade_file()), ()),
            9: (SchemaKind.JSON, "", ()),
        },
    )


def trade(number: int) -> dict[str, object]:
    """Return fields that all three formats support, in the form that their libraries accept."""
    return {"symbol": f"S{number % 3}", "quantity": number, "is_final": number % 2 == 0}


def as_avro(number: int) -> bytes:
    price = None if number % 5 == 0 else number / 4
    return avro(TRADE, {**trade(number), "price": price, "at": (AT_MS + number) * 1_000, "tags": [], "side": "BUY"})


def as_protobuf(number: int) -> bytes:
    at = {"seconds": (AT_MS + number) // 1_000, "nanos": (AT_MS + number) % 1_000 * 1_000_000}
    price = {} if number % 5 == 0 else {"price": {"value": number / 4}}
    return prefix(8) + protobuf(trade_file(), "acme.Trade", {**trade(number), **price, "at": at}, b"\x02\x02")


def as_json(number: int, before: bytes = b"") -> bytes:
    price = None if number % 5 == 0 else number / 4
    return before + json.dumps({**trade(number), "price": price, "at": AT_MS + number}).encode()


def cells(found: tuple[dict, int]) -> tuple[dict[str, list], int]:
    columns, not_json_count = found
    return {name: to_list(column) for name, column in columns.items()}, not_json_count


def to_list(column: Column) -> list[object]:
    found = [value if column.dictionary is None else column.dictionary[value] for value in column.values.tolist()]
    return (
        found
        if column.is_null is None
        else [None if is_null else value for value, is_null in zip(found, column.is_null, strict=True)]
    )


def test_all_formats_give_the_same_columns(schemas: SchemaCache) -> None:
    plain = cells(decode_values(AttributeDecoder(SCHEMA), [as_json(number) for number in range(40)]))
    forms = [as_json, as_avro, as_protobuf, lambda number: as_json(number, prefix(9))]
    for form in forms:
        assert cells(decode_values(AttributeDecoder(SCHEMA, schemas), [form(number) for number in range(40)])) == plain
    mixed = [forms[number % 4](number) for number in range(40)]
    parts = [make_spans(mixed[:13]), make_spans([]), make_spans(mixed[13:])]
    assert cells(decode_spans(AttributeDecoder(SCHEMA, schemas), parts)) == plain


def test_a_missing_schema_is_reported_and_does_not_affect_other_values(schemas: SchemaCache) -> None:
    reported: list[set[int]] = []
    schemas.missing_observers.append(lambda ids: reported.append(set(ids)))
    decoder = AttributeDecoder(SCHEMA, schemas)
    unknown = prefix(10) + as_avro(1)[5:]
    values = [as_avro(1), unknown, None, b"", b"\0", as_json(3, prefix(11)), as_avro(1)[:-1], prefix(9) + b"{}"]
    columns, not_json_count = decode_values(decoder, values)
    assert to_list(columns["quantity"]) == [1, None, None, None, None, 3, None, None]
    assert not_json_count == 5
    assert reported == [{10}] == [decoder.missing_schemas]


def test_a_brief_decode_raises_for_avro_but_not_for_json(schemas: SchemaCache) -> None:
    decoder = AttributeDecoder(SCHEMA, schemas)
    with pytest.raises(LongCheckError):
        decode_spans(decoder, [make_spans([as_json(1), as_avro(1)])], is_brief=True)
    columns, _ = decode_spans(decoder, [make_spans([as_json(1), as_json(2, prefix(9))])], is_brief=True)
    assert to_list(columns["quantity"]) == [1, 2]


def test_the_cause_of_a_decode_failure_is_described(schemas: SchemaCache, monkeypatch: pytest.MonkeyPatch) -> None:
    assert diagnose_value(as_avro(1), schemas) is None
    assert diagnose_value(as_protobuf(1), schemas) is None
    assert diagnose_value(prefix(9) + b"{}", schemas) is None
    assert diagnose_value(prefix(9) + b"{", schemas) == FailureCause(
        "not JSON, and written with schema 9 of a schema registry"
    )
    assert diagnose_value(prefix(10) + b"\1", schemas) == FailureCause(
        "not JSON, and written with schema 10 of a schema registry", 10
    )
    assert diagnose_value(as_avro(1) + b"\1", schemas) == FailureCause(
        "does not match schema 7 of the schema registry: 1 bytes are left over"
    )
    for name in ("fastavro", "google.protobuf.descriptor_pb2"):
        monkeypatch.setitem(__import__("sys").modules, name, None)
    fresh = SchemaCache(schemas.folder)
    for schema_id, form in ((7, "Avro"), (8, "Protobuf")):
        cause = diagnose_value(prefix(schema_id) + b"\1", fresh)
        assert cause is not None
        assert cause.text == (
            f"schema {schema_id} of the schema registry is unusable: decoding {form} needs {describe_extra('registry')}"
        )
        assert not fresh.can_read(schema_id)


def test_schemas_are_persisted_and_damaged_ones_count_as_unknown(schemas: SchemaCache) -> None:
    assert schemas.folder is not None
    (schemas.folder / "7.avro").write_bytes(b"{")
    (schemas.folder / "5.avro.tmp").write_bytes(b"")
    fresh = SchemaCache(schemas.folder)
    assert dict(fresh.kinds) == {7: "avro", 8: "protobuf", 9: "json"}
    assert [one for one in (7, 8, 9, 10) if fresh.can_read(one)] == [8, 9]
    assert fresh.kinds.keys() == {8, 9}
    fresh._kinds = dict.fromkeys(range(SCHEMAS_MAX), SchemaKind.JSON)
    with pytest.raises(UnreadableSchemaError, match="10000 schemas"):
        fresh.add(SCHEMAS_MAX, SchemaKind.JSON, SchemaText(""))


def test_registry_rows_finds_only_values_with_a_registry_prefix() -> None:
    assert find_registry_rows(make_spans([b'{"a": 1}', None, b""])) is None
    assert find_registry_rows(make_spans([])) is None
    assert find_registry_rows(make_spans([b"\0\0", None])) is None
    found = find_registry_rows(make_spans([None, b"x", prefix(2**32 - 1) + b"x", b""]))
    assert found is not None
    assert (found.rows.tolist(), found.schema_ids.tolist()) == ([2], [2**32 - 1])
    assert found.schema_ids.dtype == np.int64
