"""Some clients count the entry types of maps in a record's message indexes, and others do not."""

import pytest

from gateway.registry.formats.protoc import compile_text
from store import kernel
from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from tests.support.kernel import built_kernel
from tests.support.registry_fixtures import decode_cells, make_record, prefix, protobuf, serialized

FILE = compile_text(
    """syntax = "proto3";
    message Outer {
      map<string, int64> counts = 1;
      message First { int64 id = 1; repeated int32 sizes = 4; }
      message Second { string name = 1; int64 id = 2; }
      message Third { string label = 1; int64 total = 2; }
    }""",
    [],
)
FIRST, SECOND = ("First", {"id": 7, "sizes": [1, 2]}), ("Second", {"name": "a", "id": 8})
THIRD = "Third", {"label": "b", "total": 9}


@pytest.mark.parametrize("has_header", [False, True])
@pytest.mark.parametrize("is_compiled", [False, True])
def test_a_nested_type_is_decoded_whether_or_not_its_writer_counts_maps(monkeypatch, is_compiled, has_header):
    monkeypatch.setattr(kernel, "compiled", built_kernel() if is_compiled else None)
    schemas = SchemaCache()
    schemas.add(8, SchemaKind.PROTOBUF, SchemaText(serialized(FILE)))
    records = []
    # Index 1 is First for protoc and Second for Java. A record that fits both types of index 2 is protoc's.
    for index, (name, members) in (1, FIRST), (1, SECOND), (0, FIRST), (1, FIRST), (2, SECOND), (3, THIRD):
        head, payload = prefix(8) + bytes([4, 0, 2 * index]), protobuf(FILE, f"Outer.{name}", members, b"")
        record = make_record(payload if has_header else head + payload)
        records.append(record._replace(headers=(("__value_schema_id", head),)) if has_header else record)
    assert decode_cells({"id": "long", "name": "string", "total": "long"}, records, schemas) == {
        "id": [7, 8, 7, 7, 8, None],
        "name": [None, "a", None, None, "a", None],
        "total": [None, None, None, None, None, 9],
    }
