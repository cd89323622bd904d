"""An attribute's field id belongs to its definition."""

import msgspec

from store.model import field_ids
from store.model.field_ids import FieldIds, define_columns, select_ids

FIRST = {"a": "long", "b": "double = a * 2"}


def test_an_id_survives_renames_and_drops_and_never_gets_another_meaning():
    assigned = FieldIds.create(FIRST)
    for attributes, expected in [
        ({"b": "double = a * 2 as a", "a": "long as b"}, [17, 16]),
        ({"c": "long as a"}, [21]),
        ({"a": "long from other", "b": "double = a * 2"}, [22, 23]),
        ({"a": "string"}, [24]),
        (FIRST, [16, 17]),
    ]:
        assigned = assigned.extend(attributes)
        assert select_ids(assigned, attributes) == [18, *expected]


def test_the_ids_that_release_0_5_stored_with_the_digest_of_a_schema_are_read():
    assigned = FieldIds.create(FIRST)
    stored = msgspec.msgpack.encode([assigned.header_id, assigned.last_id, assigned.by_digest, "9fd7f830278727d2"])
    assert msgspec.msgpack.decode(stored, type=FieldIds) == assigned


def test_only_the_definitions_that_were_dropped_first_are_forgotten(monkeypatch):
    monkeypatch.setattr(field_ids, "DEFINITIONS_MAX", 2)
    assigned = FieldIds.create(FIRST).extend({"a": "long", "c": "long"})
    assert select_ids(assigned, FIRST) == []
    assert select_ids(assigned.extend(FIRST), FIRST) == [18, 16, 22]


def test_definitions_and_digests_are_those_that_tables_and_catalogs_have_stored():
    found = define_columns({"a": "timestamp(s) from x.y[0] lenient as t", "b": "double=-(a+1)*2"})["b"]
    assert (*found, found.digest) == (
        "b",
        "double",
        "double = -(a+1)*2; timestamp(s) from x.y[0] lenient",
        "9fd7f830278727d2",
    )
