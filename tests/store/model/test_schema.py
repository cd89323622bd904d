import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import InvalidSchemaError
from store.model.schema import ATTRIBUTE_COUNT_MAX, Schema, alter_schema

ALL_TYPES = Schema.of({"l": "long", "d": "double", "s": "string", "b": "boolean", "t": "timestamp"}, ["l", "d", "t"])


def test_schema_text_is_read_back() -> None:
    assert Schema.parse(ALL_TYPES.schema_text(), ALL_TYPES.aggregates_text()) == ALL_TYPES
    assert list(Schema.parse(ALL_TYPES.schema_text()).attributes) == ["l", "d", "s", "b", "t"]


@pytest.mark.parametrize(
    ("attributes", "aggregates"),
    [
        ({}, []),
        ({f"a{i}": "long" for i in range(ATTRIBUTE_COUNT_MAX + 1)}, []),
        ({"a": "int"}, []),
        ({"": "long"}, []),
        ({"a\n": "long"}, []),
        ({"\ud800": "long"}, []),
        ({"a" * 129: "long"}, []),
        ({"a": "long as "}, []),
        ({"a": "long as _ts"}, []),
        ({"a": "long as b", "c": "long as B"}, []),
        ({"a": "long as b", "c": "long as b"}, []),
        ({"a": "long"}, ["b"]),
        ({"a": "string"}, ["a"]),
        ({"a": "boolean"}, ["a"]),
        ({"a": "long"}, ["a", "a"]),
    ],
)
def test_an_invalid_schema_is_rejected(attributes: dict[str, str], aggregates: list[str]) -> None:
    with pytest.raises(InvalidSchemaError):
        Schema.of(attributes, aggregates)


def test_any_key_can_be_an_attribute_and_gets_a_valid_column_name() -> None:
    declared = {
        "_ts": "long",
        "price": "double",
        "Price": "long",
        "PRICE": "long",
        "dep delay": "long",
        "k": "long as price_2",
    }
    schema = Schema.of(declared, ["_ts", "Price"])
    assert list(schema.attributes) == ["attr_ts", "price", "Price_3", "PRICE_4", "dep delay", "price_2"]
    assert schema.aggregates == ("attr_ts", "Price_3")
    assert {column: schema.key_of(column) for column in schema.attributes} == dict(
        zip(schema.attributes, declared, strict=True)
    )


names = st.text('aAbB_ "\\é€', min_size=1, max_size=4)


@given(st.lists(names, min_size=1, max_size=8, unique=True), st.data())
def test_column_names_are_stable_when_a_schema_is_reloaded_or_loses_attributes(
    keys: list[str], data: st.DataObject
) -> None:
    schema = Schema.of(dict.fromkeys(keys, "long"), keys[:1])
    assert Schema.parse(schema.schema_text(), schema.aggregates_text()) == schema
    assert len({column.lower() for column in schema.attributes}) == len(keys)
    assert not any(column.startswith("_") for column in schema.attributes)
    # This is the form in which runs record their attributes.
    assert dict(Schema.of(schema.attributes).attributes) == dict(schema.attributes)
    left = data.draw(st.lists(st.sampled_from(keys), min_size=1, unique=True))
    fewer = Schema.of({key: text for key, text in schema.declared().items() if key in left})
    assert {fewer.key_of(column): column for column in fewer.attributes}.items() <= {
        schema.key_of(column): column for column in schema.attributes
    }.items()


@pytest.mark.parametrize("text", ["", "{", "[]", '{"a": 1}', '{"a": {"type": "long"}}', "\ud800"])
def test_invalid_schema_text_is_rejected(text: str) -> None:
    with pytest.raises(InvalidSchemaError):
        Schema.parse(text)


def test_aggregates_text_must_be_a_list() -> None:
    with pytest.raises(InvalidSchemaError):
        Schema.parse('{"a": "long"}', '"a"')


def test_too_many_changes_are_rejected_up_front() -> None:
    with pytest.raises(InvalidSchemaError, match=r"513 attributes.*512"):
        alter_schema(ALL_TYPES, dict.fromkeys(map(str, range(2 * ATTRIBUTE_COUNT_MAX + 1)), "long"))


def test_a_schema_is_altered_by_key() -> None:
    changes = {"note": "string", "d": "long", "s": "as word", "b": None}
    assert alter_schema(ALL_TYPES, changes).declared() == {
        "l": "long",
        "d": "long",
        "t": "timestamp",
        "note": "string",
        "s": "string as word",
    }
    assert alter_schema(ALL_TYPES, {"l": None, "d": "string"}).aggregates == ("t",)
    assert alter_schema(ALL_TYPES, {}, ["l"]).aggregates == ("l",)
    assert alter_schema(None, {"a": "long"}) == Schema.of({"a": "long"})


def test_a_renamed_attribute_is_known_by_both_names() -> None:
    renamed = alter_schema(ALL_TYPES, {"s": "as word"})
    assert "s" not in alter_schema(renamed, {"word": None}).declared()
    assert alter_schema(renamed, {"word": "as name"}).declared()["s"] == "string as name"
    assert alter_schema(renamed, {"word": "long"}).declared()["word"] == "long as word_2"
    with pytest.raises(InvalidSchemaError, match="Unknown attribute 'word'"):
        alter_schema(renamed, {"s": "long", "word": None})


def test_a_column_keeps_its_name_when_its_type_changes() -> None:
    named = Schema.of({"Symbol": "string as company", "symbol": "string"})
    assert alter_schema(named, {"Symbol": "long"}).declared() == {"Symbol": "long as company", "symbol": "string"}
    assert alter_schema(named, {"Symbol": "long as firm"}).declared()["Symbol"] == "long as firm"
    with pytest.raises(InvalidSchemaError, match="already used by attribute 'symbol'"):
        alter_schema(named, {"Symbol": "as Symbol"})


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"ll": None}, "Unknown attribute 'll'.* l, d, s, b, t"),
        ({"x": "as y"}, "Unknown attribute 'x'"),
        ({"l": "as d"}, "already used by attribute 'd'"),
        ({"D": "long as d"}, "already used by attribute 'd'"),
        ({"l": "int"}, "'int'"),
        (dict.fromkeys(ALL_TYPES.attributes), "1 to 256 attributes"),
    ],
)
def test_an_invalid_schema_change_is_rejected_with_the_reason(changes: dict[str, str | None], cause: str) -> None:
    with pytest.raises(InvalidSchemaError, match=cause):
        alter_schema(ALL_TYPES, changes)
