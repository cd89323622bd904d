"""Validation, canonical forms and compatibility of JSON Schemas."""

import itertools
import json
import random
from typing import Literal

import jsonschema
import pydantic
import pytest

from gateway.registry.formats.comparison import Comparison
from gateway.registry.formats.model import CompatibilityLevel, RejectedSchemaError, ResolvedReference, SchemaSource
from gateway.registry.formats.operations import check_schema, load_schema, parse_schema

DRAFT_4 = {"$schema": "http://json-schema.org/draft-04/schema#"}
DRAFT_2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
STRING, INTEGER, NUMBER = ({"type": name} for name in ("string", "integer", "number"))


def source(document, references=()):
    return SchemaSource("JSON", json.dumps(document), tuple(ResolvedReference(*one) for one in references))


def check(old, new, **options):
    return check_schema(CompatibilityLevel.BACKWARD, source(new), [source(old)], **options)


def open_model(**properties):
    return {"type": "object", "properties": properties}


def closed_model(**properties):
    return open_model(**properties) | {"additionalProperties": False}


def tree(kind):
    return closed_model(children={"type": "array", "items": {"$ref": "#"}}, value=kind)


@pytest.mark.parametrize(
    ("old", "new", "facts"),
    [
        (closed_model(), closed_model(a=STRING), ()),
        (closed_model(a=STRING), closed_model(), ("'a'", "closed content model")),
        (open_model(), open_model(a=STRING), ("'a'", "open content model", "additionalProperties")),
        (open_model(), open_model(a={"title": "Anything"}), ()),
        (open_model(a=STRING), open_model(), ()),
        (open_model(), closed_model(), ("additional properties",)),
        (closed_model(a=STRING), open_model(a=STRING, b=INTEGER), ()),
        (open_model() | {"additionalProperties": INTEGER}, open_model(a=NUMBER), ()),
        (open_model() | {"additionalProperties": INTEGER}, open_model(a=STRING), ("'a'", "integer")),
        (closed_model(x1=STRING), closed_model() | {"patternProperties": {"^x": STRING}}, ()),
        (DRAFT_2020 | open_model() | {"unevaluatedProperties": False}, DRAFT_2020 | closed_model(a=STRING), ()),
        (closed_model(), closed_model(a=STRING) | {"required": ["a"]}, ("'a'", "required")),
        (closed_model(), closed_model(a=STRING | {"default": ""}) | {"required": ["a"]}, ()),
        (open_model(a=open_model(b=NUMBER)), open_model(a=open_model(b=INTEGER)), ("'a.b'", "number", "integer")),
        (STRING, {"type": ["null", "string"]}, ()),
        ({"type": ["null", "string"]}, STRING, ("null or string",)),
        ({"oneOf": [STRING, INTEGER]}, {"oneOf": [NUMBER, {"type": "null"}, STRING]}, ()),
        ({"anyOf": [NUMBER, INTEGER]}, {"oneOf": [NUMBER, INTEGER]}, ("oneOf",)),
        (STRING | {"enum": ["a", "b"]}, STRING | {"enum": ["a"]}, ('"b"',)),
        ({"enum": [True]}, {"enum": [1]}, ("true",)),
        (STRING | {"maxLength": 5}, STRING | {"maxLength": 4}, ("maxLength 5", "maxLength 4")),
        (STRING | {"pattern": r"^\p{L}"}, STRING | {"pattern": "^a"}, ("pattern",)),
        (STRING, STRING | {"format": "email"}, ()),
        (NUMBER | {"multipleOf": 0.3}, NUMBER | {"multipleOf": 0.1}, ()),
        (
            DRAFT_4 | NUMBER | {"minimum": 0},
            DRAFT_4 | NUMBER | {"minimum": 0, "exclusiveMinimum": True},
            ("exclusive",),
        ),
        ({"items": [STRING], "additionalItems": False}, DRAFT_2020 | {"prefixItems": [STRING, INTEGER]}, ()),
        ({"items": [STRING]}, {"items": [STRING, INTEGER]}, ("[1]",)),
        ({"dependencies": {"a": ["b"]}}, DRAFT_2020 | {"dependentRequired": {"a": ["b", "c"]}}, ("'a'", "requires c")),
        ({"if": STRING, "then": {"minLength": 1}}, {"if": NUMBER, "then": {"minLength": 1}}, ("cannot be decided",)),
        (tree(INTEGER), tree(NUMBER), ()),
        (tree(NUMBER), tree(INTEGER), ("'value'",)),
    ],
)
def test_a_change_is_backward_compatible_or_the_reason_names_the_property(old, new, facts):
    reasons = check(old, new)
    assert len(reasons) == bool(facts)
    assert all(fact in reasons[0] for fact in facts), reasons


def make_schema(rng, depth):
    kind = rng.choice(
        ["integer", "number", "string", "null", *["object", "array", "anyOf", "allOf", "not"] * (depth > 0)]
    )
    if kind in {"anyOf", "allOf"}:
        return {kind: [make_schema(rng, depth - 1) for _ in range(2)]}
    if kind == "not":
        return {kind: make_schema(rng, depth - 1)}
    if kind == "object":
        properties = {name: make_schema(rng, depth - 1) for name in "ab" if rng.random() < 0.6}
        required = [name for name in properties if rng.random() < 0.3]
        return open_model(**properties) | {
            "required": required,
            "additionalProperties": rng.choice([True, False, NUMBER]),
        }
    if kind == "array":
        return {"type": kind, "items": make_schema(rng, depth - 1), "maxItems": rng.randint(0, 2)}
    limit = rng.choice(["minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum", "minLength", "const", "x"])
    return {"type": kind, limit: rng.randint(0, 1)}


def test_a_compatible_schema_accepts_every_value_that_the_old_one_accepts():
    rng, scalars = random.Random(1), [None, -1, 0, 0.5, 1, 2, "", "a"]
    values = [*scalars, [], {}, [0, 0], *([one] for one in scalars), *({key: one} for key in "abc" for one in scalars)]
    schemas = [make_schema(rng, 2) for _ in range(90)]
    accepted = [{at for at, one in enumerate(values) if jsonschema.Draft7Validator(s).is_valid(one)} for s in schemas]
    loaded, compatible_count = [load_schema(source(schema)) for schema in schemas], 0
    for old, new in itertools.product(range(len(schemas)), repeat=2):
        if list(loaded[new].compare(loaded[old], Comparison("new", "old"))):
            assert old != new, schemas[old]
        else:
            compatible_count += 1
            assert accepted[old] <= accepted[new], (schemas[old], schemas[new])
    assert compatible_count > 3 * len(schemas)


def test_a_pair_that_was_accepted_inside_a_rejected_cycle_is_compared_again():
    def definitions(kind):
        return {"A": closed_model(b={"$ref": "#/$defs/B"}, x=kind), "B": closed_model(a={"$ref": "#/$defs/A"})}

    a, b = {"$ref": "#/$defs/A"}, {"$ref": "#/$defs/B"}
    old = closed_model(first=a, second=b) | {"$defs": definitions(STRING)}
    new = closed_model(first={"anyOf": [a, {"type": "object"}]}, second=b) | {"$defs": definitions(INTEGER)}
    (reason,) = check(old, new)
    assert "'second.a.x'" in reason


@pytest.mark.parametrize("draft", [{}, DRAFT_2020], ids=["as generated", "2020-12"])
def test_pydantic_models_evolve(draft):
    def model(extra, side=Literal["buy"], zip_type=int, **more):
        config = pydantic.ConfigDict(extra=extra)
        address = pydantic.create_model("Address", __config__=config, zip=(zip_type, ...))
        fields = {"side": (side, ...), "to": (address | None, None), "at": (tuple[float, float], ...), **more}
        document = draft | pydantic.create_model("Order", __config__=config, **fields).model_json_schema()
        parse_schema(source(document))
        return document

    note = (str | None, None)
    assert check(model("forbid"), model("forbid", Literal["buy", "sell"], int | None, note=note)) == []
    assert "'to.zip'" in check(model("forbid"), model("forbid", zip_type=str))[0]
    assert "open content model" in check(model("ignore"), model("ignore", note=note))[0]
    assert check(model("ignore"), model("ignore", note=note), is_lenient=True) == []
    assert "required" in check(model("ignore"), model("ignore", note=(str, ...)), is_lenient=True)[0]


@pytest.mark.parametrize("root", [{}, {"$id": "https://shop.example/order.json"}, DRAFT_2020 | {"$id": "urn:order"}])
def test_a_ref_resolves_to_a_registered_reference(root):
    def order(kind):
        code = source({"$defs": {"zip": kind}})
        address = source(open_model(zip={"$ref": "codes.json#/$defs/zip"}), [("codes.json", code)])
        return source(root | open_model(to={"$ref": "geo/address.json"}), [("geo/address.json", address)])

    (reason,) = check_schema(CompatibilityLevel.BACKWARD, order(INTEGER), [order(STRING)])
    assert "'to.zip'" in reason


def test_a_ref_never_reads_a_file(tmp_path):
    (path := tmp_path / "local.json").write_text("{}")
    with pytest.raises(RejectedSchemaError, match=r"local\.json"):
        parse_schema(source({"$ref": path.as_uri()}))


def test_only_the_normalized_form_sorts_keys():
    parsed = parse_schema(SchemaSource("JSON", '{ "type": "integer",\n "maximum": 18446744073709551617 }'))
    assert parsed == (
        '{"type":"integer","maximum":18446744073709551617}',
        '{"maximum":18446744073709551617,"type":"integer"}',
    )


@pytest.mark.parametrize(
    ("document", "fact"),
    [
        ([], "not of type"),
        (open_model(a={"type": "text"}), "#/properties/a/type"),
        ({"$ref": "#/$defs/missing"}, "#/$defs/missing"),
        ({"$ref": "#/$defs/a", "$defs": {"a": {"minLength": -1}}}, "#/$defs/a/minLength"),
    ],
)
def test_an_invalid_schema_is_rejected_with_the_cause(document, fact):
    with pytest.raises(RejectedSchemaError) as caught:
        parse_schema(source(document))
    assert fact in str(caught.value)


@pytest.mark.parametrize("number", ["99999999999999999999.99", "0.10000000000000000001", "1e-400", "1" * 30, "0.5"])
def test_a_number_keeps_all_its_digits(number):
    text = f'{{"maximum":{number}}}'
    assert set(parse_schema(SchemaSource("JSON", text))) == {text}


def test_a_reason_has_no_control_characters():
    (reason,) = check(closed_model(**{"\x1b[2J\n\x9b": STRING}), closed_model())
    assert reason.isprintable()
    assert r"\x1b[2J" in reason
