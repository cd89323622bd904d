"""Validation, canonical forms and compatibility of Avro schemas, and the compatibility levels."""

import json

import pytest

from gateway.registry.formats.model import CompatibilityLevel, RejectedSchemaError, ResolvedReference, SchemaSource
from gateway.registry.formats.operations import check_schema, load_schema, parse_schema


def avro(document, **references):
    named = tuple(ResolvedReference(name, source) for name, source in references.items())
    return SchemaSource("AVRO", json.dumps(document), named)


def field(name, kind, **more):
    return {"name": name, "type": kind, **more}


def record(*fields, name="Order", **more):
    return {"type": "record", "name": name, "namespace": "shop", "fields": list(fields), **more}


def holding(kind):
    return record(field("x", kind))


def decimal(precision, scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def enum(*symbols, **more):
    return {"type": "enum", "name": "Side", "symbols": list(symbols), **more}


def address(kind):
    return ["null", record(field("zip", kind), name="Address")]


@pytest.mark.parametrize(
    ("old", "new", "facts"),
    [
        (record(), record(field("x", "int", default=0)), ()),
        (record(), holding("int"), ("'x'", "no default")),
        (holding("int"), record(), ()),
        (holding("int"), holding("double"), ()),
        (holding("long"), holding("int"), ("'x'", "long", "int")),
        (holding("string"), holding("bytes"), ()),
        (holding("int"), holding(["null", "long"]), ()),
        (holding(["null", "int"]), holding("int"), ("'x'", "null")),
        (holding("int"), record(field("y", "int", aliases=["x"])), ()),
        (holding("int"), record(field("x", "int", aliases=["x"])), ()),
        (record(field("x", "int"), field("y", "int")), record(field("y", "int", aliases=["x"])), ("y and x",)),
        (record(), record(name="Purchase"), ("shop.Order", "shop.Purchase")),
        (record(), record(name="Purchase", aliases=["Order"]), ()),
        (record(), record(namespace="other"), ()),
        (holding(enum("BUY", "SELL")), holding(enum("BUY")), ("'x'", "SELL")),
        (holding(enum("BUY", "SELL")), holding(enum("BUY", default="BUY")), ()),
        (holding(decimal(9, 2)), holding(decimal(9, 3)), ("'x'", "decimal(9, 3)")),
        (holding(decimal(9, 2)), holding(["null", decimal(8, 2)]), ("'x'", "decimal(8, 2)")),
        (holding(decimal(9, 2)), holding(decimal(12, 2)), ()),
        (holding(address("string")), holding(address("int")), ("'x.zip'",)),
        (holding({"type": "array", "items": "long"}), holding({"type": "array", "items": "int"}), ("'x[]'",)),
        (
            holding({"type": "fixed", "name": "F", "size": 4}),
            holding({"type": "fixed", "name": "F", "size": 8}),
            ("8",),
        ),
        (holding(["null", "Order"]), record(field("x", ["null", "Order"]), field("y", "int", default=1)), ()),
        (record(type="error"), record(field("x", "int"), type="error"), ("'x'",)),
    ],
)
def test_a_change_is_backward_compatible_or_the_reason_names_the_field(old, new, facts):
    reasons = check_schema(CompatibilityLevel.BACKWARD, avro(new), [avro(old)])
    assert len(reasons) == bool(facts)
    assert all(fact in reasons[0] for fact in facts), reasons


def test_the_direction_of_a_level_decides_which_schema_reads():
    def passed(new, old):
        return {
            level
            for level in ("BACKWARD", "FORWARD", "FULL")
            if not check_schema(CompatibilityLevel(level), new, [old])
        }

    narrow, wide = avro(holding("int")), avro(holding("long"))
    assert (passed(wide, narrow), passed(narrow, wide), len(passed(wide, wide))) == ({"BACKWARD"}, {"FORWARD"}, 3)


def test_a_schema_of_another_type_is_incompatible():
    (reason,) = check_schema(CompatibilityLevel.FORWARD, avro("string"), [SchemaSource("JSON", "{}")])
    assert "AVRO" in reason
    assert "JSON" in reason


def test_the_canonical_form_is_the_one_that_java_prints():
    written = {
        "fields": [
            {"default": None, "type": ["null", "shop.Order"], "name": "next", "order": "ascending"},
            {"type": {"type": "string"}, "z": 1, "a": 2, "name": "note", "doc": "Größe"},
        ],
        "name": "shop.Order",
        "type": "record",
    }
    parsed = parse_schema(avro(written))
    assert parsed.canonical == (
        '{"type":"record","name":"Order","namespace":"shop","fields":['
        '{"name":"next","type":["null","Order"],"default":null},'
        '{"name":"note","type":"string","doc":"Größe","z":1,"a":2}]}'
    )
    assert parsed.normalized == parsed.canonical.replace('"z":1,"a":2', '"a":2,"z":1')
    assert parse_schema(SchemaSource("AVRO", parsed.canonical)) == parsed


def test_an_alias_without_a_namespace_keeps_its_meaning_in_the_canonical_form():
    stored = SchemaSource("AVRO", parse_schema(avro(record(aliases=[".Purchase"]))).canonical)
    assert stored.text != parse_schema(avro(record(aliases=["Purchase"]))).canonical
    assert check_schema(CompatibilityLevel.BACKWARD, stored, [avro(record(name="Purchase", namespace=""))]) == []


def test_references_stay_names_in_the_canonical_form_and_count_in_comparisons():
    def order(zip_type):
        country = avro({"type": "enum", "name": "Country", "symbols": ["DE"]})
        place = avro(record(field("zip", zip_type), field("country", "Country"), name="Address"), Country=country)
        return avro(record(field("to", "Address"), field("from", "shop.Address")), Address=place)

    assert "zip" not in parse_schema(order("int")).canonical
    assert parse_schema(SchemaSource("AVRO", load_schema(order("int")).render())).canonical.count("zip") == 1
    (reason,) = check_schema(CompatibilityLevel.BACKWARD, order("int"), [order("string")])
    assert "'to.zip'" in reason


def test_a_type_that_many_paths_share_is_compared_once():
    def tower(kind):
        node = record(field("x", kind), name="T0")
        for level in range(1, 40):
            node = record(field("a", node), field("b", f"T{level - 1}"), name=f"T{level}")
        return avro(node)

    assert len(check_schema(CompatibilityLevel.BACKWARD, tower("int"), [tower("string")])) == 1


@pytest.mark.parametrize(
    ("text", "fact"),
    [
        ("{", "not valid JSON"),
        ("NaN", "NaN"),
        ("7", "must be a name"),
        (holding("Missing"), "shop.Order.x"),
        (holding({"type": "array"}), '"items"'),
        (record(field("x", "int"), field("x", "long")), "x"),
        (record(field("a-b", "int")), "a-b"),
        (record({"name": "x"}), '"type"'),
        (record(field("x", "int", default="1")), "shop.Order.x"),
        (record(field("x", "int", default=2**31)), "2147483648"),
        (holding(["int", "int"]), "union"),
        (holding([enum("A"), "Side"]), "'shop.Side' twice"),
        (record(field("a", enum("A", namespace="")), field("b", "typo.Side")), "typo.Side"),
        (record(field("a", enum("A", namespace="")), field("b", enum("B")), field("c", ".Side")), "hidden"),
        (holding(record()), "defined twice"),
        (enum("A", "A"), "Duplicate"),
    ],
)
def test_an_invalid_schema_is_rejected_with_the_cause(text, fact):
    with pytest.raises(RejectedSchemaError) as caught:
        parse_schema(SchemaSource("AVRO", text) if isinstance(text, str) else avro(text))
    assert fact.lower() in str(caught.value).lower()
