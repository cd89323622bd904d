"""Avro and Protobuf count the same parents of another type as JSON."""

import json

import pytest

from store import kernel
from store.decoding.attributes import AttributeDecoder
from store.decoding.faults import Fault
from store.decoding.schema_cache import SchemaKind
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.support.registry_fixtures import avro, prefix, protobuf, registered, serialized, trade_file

LIST = {"type": "array", "items": "long"}
MAP = {"type": "map", "values": "long"}
INNER = {"type": "record", "name": "I", "fields": [{"name": "b", "type": ["null", "long", MAP]}]}
ROOT = [{"type": "record", "name": "R", "fields": [{"name": "a", "type": ["null", "string", LIST, INNER]}]}, LIST]
VALUES = [*({"a": one} for one in (None, "", "x", [], [1], {"b": None}, {"b": 0}, {"b": {"c": 1}})), [1], []]


@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize("path", ["a.b", "a.b.c", "a[0]", "symbol.x"])
def test_a_parent_of_another_type_is_a_fault_in_every_format(tmp_path, monkeypatch, path, is_compiled):
    def find_faults(values):
        decoder = AttributeDecoder(Schema.of({"n": f"long from {path}"}), schemas)
        return {
            key: one.tolist() for key, one in decoder.decode_records([make_spans(values)], None, None).faults.items()
        }

    monkeypatch.setattr(kernel, "compiled", kernel.compiled if is_compiled else None)
    texts = {7: (SchemaKind.AVRO, json.dumps(ROOT), ()), 8: (SchemaKind.PROTOBUF, serialized(trade_file()), ())}
    schemas, trades = registered(tmp_path, texts), [{"symbol": "x"}, {"symbol": ""}]
    binary = [avro(ROOT, one) for one in VALUES]
    binary += [prefix(8) + protobuf(trade_file(), "acme.Trade", one, b"\2\2") for one in trades]
    expected = find_faults([json.dumps(one).encode() for one in (*VALUES, *trades)])
    assert Fault.PARENT + "n" in expected
    assert find_faults(binary) == expected
