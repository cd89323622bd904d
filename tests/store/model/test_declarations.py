"""Declarations are parsed exactly, survive storage, and keep their paths when a schema changes."""

import numpy as np
import pytest

from store.errors import InvalidSchemaError
from store.model.blocks import Column
from store.model.declarations import implied_path
from store.model.field_paths import FieldPath, RecordPart
from store.model.fields import AttributeType, Field, TimeUnit
from store.model.schema import Schema, alter_schema

STRING, TIMESTAMP = AttributeType.STRING, AttributeType.TIMESTAMP
OWN = FieldPath(("a",))


@pytest.mark.parametrize(
    ("text", "column", "field"),
    [
        ("string from items[0].sku", "a", Field(STRING, FieldPath(("items", 0, "sku")))),
        ("timestamp(s) lenient as at", "at", Field(TIMESTAMP, OWN, TimeUnit.s)),
        ("string from _key", "a", Field(STRING, FieldPath((), RecordPart.KEY))),
        ('string from "x as y"."p = q lenient" as c', "c", Field(STRING, FieldPath(("x as y", "p = q lenient")))),
        (r'string from "\" as "', "a", Field(STRING, FieldPath(('" as ',)))),
        ("string from as as from", "from", Field(STRING, FieldPath(("as",)))),
        ("string from lenient lenient", "a", Field(STRING, FieldPath(("lenient",)))),
        ("string as b from c lenient", "b from c lenient", Field(STRING, OWN)),
        ("string as x = y as z", "x = y as z", Field(STRING, OWN)),
    ],
)
def test_a_declaration_gives_its_field_and_is_stored_unchanged(text, column, field):
    schema = Schema.of({"a": text})
    assert schema.field(column) == field
    assert schema.declared() == {"a": text}
    assert Schema.parse(schema.schema_text()) == schema


@pytest.mark.parametrize(
    ("text", "fact"),
    [
        ("timestamp(m)", "timestamp(ns)"),
        ("long(ms)", "long(ms)"),
        ("string from", "from PATH"),
        ("string lenient from b", "lenient from b"),
        ('string from "b as c', "b as c"),
        ("json logical", "logical"),
        ("double from b = b", "FORMULA"),
        ("double lenient = b", "FORMULA"),
        ("string from _headers.timesplit.rank", "reserved"),
        ("string from _headers.a." + "b" * 501, "512"),
    ],
)
def test_an_invalid_declaration_is_rejected(text, fact):
    with pytest.raises(InvalidSchemaError) as raised:
        Schema.of({"a": text, "b": "long"})
    assert fact in str(raised.value)


def test_json_cannot_be_indexed_aggregated_or_computed_from():
    for arguments in (({"j": "json"}, ["j"]), ({"j": "json"}, (), ["j"]), ({"j": "json", "c": "double = j"},)):
        with pytest.raises(InvalidSchemaError, match="json"):
            Schema.of(*arguments)


def test_a_name_is_expanded_only_if_a_flat_member_of_that_name_still_wins():
    assert [implied_path(name).text for name in ("a.b", "a[0]", "[0].b")] == ["a.b", "a[0]", "[0].b"]
    for name in ("a", "[0]", "a[01]", "a..b", "v1.", "weight [kg]", "Mr. X", "_key.a", "_headers.a"):
        assert implied_path(name) is None, name


def test_expansion_leaves_stated_paths_and_formulas_alone():
    written = {"a.b": "long lenient as c", "d.e": 'long from "d.e"', "f.g": "long from h", "i.j": "double = a.b"}
    expanded = Schema.of(written, ["a.b"], ["a.b"]).with_expanded_names()
    assert expanded.declared() == written | {"a.b": "long from a.b lenient as c"}
    assert (expanded.aggregates, expanded.indexes) == (("c",), ("c",))


def test_a_simplified_schema_has_the_same_columns_in_the_earlier_syntax():
    simplified = {
        "double from x.y lenient as c": "double as c",
        "json from _key": "string",
        "timestamp(ms)": "timestamp",
        "timestamp(s)": "long",
        "timestamp(ns) from _headers.t": "long",
        "double = a0 * a4": "double = a0 * a4",
    }
    names = [f"a{number}" for number in range(len(simplified))]
    schema = Schema.of(dict(zip(names, simplified, strict=True)))
    assert [*schema.simplified().values()] == [*simplified.values()]
    parsed = Schema.of(schema.simplified(), ["a0", "a3"], ["a4"])
    assert (parsed.declared(), [*parsed.attributes]) == (parsed.simplified(), [*schema.attributes])


@pytest.mark.parametrize(
    ("before", "change", "after"),
    [
        (None, "long", "long from a.b"),
        ("long", "double lenient", "double lenient"),
        ("long", "long lenient as c", "long as c"),
        ("long lenient", "long", "long lenient"),
        ("long", "json lenient", "json"),
        ("long", "long from a.b", "long from a.b"),
        ('long from "x as y" lenient as c', "double", 'double from "x as y" as c'),
        ('long from "x as y"', "as c", 'long from "x as y" as c'),
        ("long from x", "double = n", "double = n"),
        ("double = n", "double", "double from a.b"),
    ],
)
def test_a_change_expands_only_a_new_name_and_keeps_an_existing_path(before, change, after):
    schema = Schema.of({"n": "long"} | ({"a.b": before} if before else {}))
    assert alter_schema(schema, {"a.b": change}, should_expand_names=True).declared()["a.b"] == after


@pytest.mark.parametrize("text", ["timestamp(ms) from b", "timestamp(s)", "timestamp(ms) logical", "timestamp"])
def test_another_path_unit_or_conversion_outdates_a_column_and_those_computed_from_it(text):
    others = {"c": "double = a", "n": "long"}
    lacking = Schema.of({"a": text, **others}).lacking_in(Schema.of({"a": "timestamp(ms)", **others}))
    assert lacking.declared() == {"a": text, "c": "double = a"}


def test_the_word_lenient_stays_in_the_text_and_outdates_no_column():
    declared = {"a": "long lenient", "c": "double = a"}
    assert Schema.of(declared).declared() == declared
    assert Schema.of(declared).lacking_in(Schema.of(declared | {"a": "long"})) is None


def test_a_formula_reads_its_operands_fields_and_counts_milliseconds():
    schema = Schema.of({"a": "timestamp(us) from t.sent", "b": "timestamp", "c": "double = a - b"})
    hidden = schema.only(["c"]).read()
    assert [hidden.field(column) for column in hidden.attributes] == [schema.field("a"), schema.field("b")]
    operands = {"a": Column(np.array([5_250])), "b": Column(np.array([5]))}
    assert schema.computed["c"].evaluate(operands).values.tolist() == [0.25]
