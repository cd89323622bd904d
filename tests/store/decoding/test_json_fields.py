"""Paths, `json`, conversions, time units and mistyped masks. `test_attributes.py` covers the syntax of JSON itself."""

import json
import math
from decimal import Decimal
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.decoding.faults import DROP_CODES, Fault
from store.decoding.json_fields import JsonFieldReader
from store.model.byte_spans import make_spans
from store.model.field_paths import FieldPath
from store.model.fields import JSON_BYTES_MAX, AttributeType, Field, TimeUnit
from store.model.summaries import value_at

pytestmark = pytest.mark.usefixtures("twin")

MISTYPED = ...


def field(kind, path="a", unit=None):
    return Field(AttributeType(kind), FieldPath.parse(path), unit and TimeUnit(unit))


def read(fields, *values):
    """Return a row of cells for each value, with None or MISTYPED for nulls, and the count that is not JSON."""
    found = JsonFieldReader(fields).read(make_spans([one.encode("utf-8", "surrogateescape") for one in values]))
    rows = [[] for _ in values]
    for column, is_mistyped in zip(found.columns, found.is_mistyped, strict=True):
        assert is_mistyped is None or is_mistyped.any()
        for number, row in enumerate(rows):
            is_null = column.is_null is not None and column.is_null[number]
            if is_mistyped is not None and is_mistyped[number]:
                assert is_null
                row.append(MISTYPED)
            else:
                row.append(None if is_null else value_at(column, number))
            assert not is_null or column.values[number] == 0
    return rows, found.not_json_count


def cell(text, kind, **options):
    """Decode one JSON text as a top-level member and as a nested one, which must agree."""
    ([flat],), not_json_count = read([field(kind, **options)], f'{{"a":{text}}}')
    assert read([field(kind, "a[1].b", **options)], f'{{"a":[0,{{"b":{text}}}]}}') == ([[flat]], not_json_count)
    assert not_json_count == 0
    return flat


def longs(*paths):
    return [field("long", path) for path in paths]


def test_paths_select_members_and_list_elements():
    value = '{"x":{"id":9},"device":{"id":1,"at":{"id":2}},"items":[{"n":3},[4,5],{"n":6}],"a.b":{"c":7}}'
    fields = longs("device.id", "device.at.id", "items[2].n", "items[0].n", "items[1][1]", '"a.b".c', "items[3]", "id")
    assert read(fields, value) == ([[1, 2, 6, 3, 5, 7, None, None]], 0)


@pytest.mark.parametrize("parent", ["5", '"text"', "null", "[]", "{}", '[{"b":1}]', '{"0":1}'])
def test_a_field_under_a_parent_of_another_shape_is_missing(parent):
    assert read(longs("a.b", "a[0].c"), f'{{"a":{parent}}}') == ([[None, None]], 0)


def test_a_top_level_list_is_json_only_if_a_path_starts_with_an_index():
    values = ('[{"values":[7]}]', "[]", '{"a":1}', "5", '[{"values":[7]}],')
    assert read(longs("[0].values[0]", "a"), *values) == ([[7, None], [None] * 2, [None, 1], [None] * 2, [None] * 2], 2)
    assert read(longs("a[0]"), *values)[1] == 4


def test_a_path_without_steps_selects_the_whole_value():
    fields = [field("long", "_key"), field("json", "_key"), field("long", "_key.a")]
    expected = [[5, "5", None], [MISTYPED, '{"a":1,"b":2}', 1], [None] * 3, [None] * 3]
    assert read(fields, " 5 ", '{"a": 1, "b": 2}', "null", "5 5") == (expected, 1)


def test_a_member_with_the_flat_name_wins_over_the_path():
    values = ('{"a.b":1,"a":{"b":2}}', '{"a":{"b":2},"a.b":1}', '{"a":{"b":2}}', '{"a.b":null,"a":{"b":2}}')
    assert read([field("long", "a.b"), field("json", "a.b")], *values)[0] == [[1, "1"], [1, "1"], [2, "2"], [None] * 2]


@pytest.mark.parametrize(
    ("last", "expected"),
    [
        ('{"c":3}', [None, 3, None]),
        ('{"b":{"x":4},"b":[]}', [None] * 3),
        ("null", [None] * 3),
        ("[5]", [None, None, 5]),
    ],
)
def test_a_duplicate_parent_replaces_everything_in_the_earlier_one(last, expected):
    assert read(longs("a.b.x", "a.c", "a[0]"), f'{{"a":[0],"a":{{"b":{{"x":1}},"c":2}},"a":{last}}}')[0] == [expected]


def test_nested_names_may_have_escapes():
    assert read(longs('é."q\\"".b'), '{"\\u00e9":{"q\\"":{"\\u0062":1}}}')[0] == [[1]]


def test_fields_may_share_a_path_or_contain_each_other():
    fields = [field("json"), field("long", "a.b"), field("string", "a.b")]
    assert read(fields, '{"a":{"b":1}}')[0] == [['{"b":1}', 1, "1"]]
    assert read([field("long"), field("double")], '{"a":1}')[0] == [[1, 1.0]]


def test_the_depth_limit_includes_the_steps_of_a_path():
    values = [f'{{"a":[{{"b":1,"x":{"[" * depth}{"]" * depth}}}]}}' for depth in (509, 510)]
    assert read(longs("a[0].b"), *values) == ([[1], [None]], 1)


def test_a_value_with_an_error_after_its_fields_has_no_cells():
    assert read([field("long", "a.b"), field("string", "a.b")], '{"a":{"b":1},}') == ([[None, None]], 1)


@pytest.mark.parametrize("kind", ["long", "double", "string", "boolean", "timestamp"])
def test_null_is_missing_and_unusable_values_are_mistyped(kind):
    assert cell("null", kind) is None
    assert cell("NaN", kind) is None
    for text in ("[]", '{"a":1}', "Infinity", "-Infinity", '"\\ud800"', '"\udcff"'):
        assert cell(text, kind) is MISTYPED


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        ("double", '"12.5"', 12.5),
        ("double", '"-.5e1"', -5.0),
        ("double", '"\\u0031.00000000000000000000001"', 1.0),
        ("long", '" 42\\n"', 42),
        ("long", '"+007"', 7),
        ("long", '"3.0"', 3),
        ("long", '"-9223372036854775808"', -(2**63)),
        ("long", f'"{"0" * 5000}1"', 1),
        ("boolean", '"true"', True),
        ("boolean", '" FALSE "', False),
        ("string", "1.50", "1.50"),
        ("string", "-1E999", "-1E999"),
        ("string", "false", "false"),
        ("timestamp", '"1766700000123"', 1_766_700_000_123),
    ],
    ids=lambda one: str(one)[:30],
)
def test_a_value_with_the_other_quoting_is_converted(kind, text, expected):
    assert repr(cell(text, kind)) == repr(expected)


@pytest.mark.parametrize("kind", ["long", "double", "boolean", "timestamp"])
def test_a_conversion_does_not_guess(kind):
    for text in (".", "--", "1,5", "1_000", "0x10", "12 kg", "1 2", "n a", "inf", "1e999", "1e", "\u0661", "yes"):
        assert cell(f'"{text}"', kind) is MISTYPED
    assert cell("1" if kind == "boolean" else "true", kind) is MISTYPED


@pytest.mark.parametrize(
    ("unit", "text", "expected"),
    [
        ("s", "1766700000", 1_766_700_000_000),
        ("s", "1766700000.123", 1_766_700_000_123),
        ("s", "1766700000.12399999999999999999999", 1_766_700_000_123),
        ("s", "1.766700000123E9", 1_766_700_000_123),
        ("s", "-1.00000000000000000000000001", -1001),
        ("s", "-1e-99999999999999999999", -1),
        ("s", "0e99999999999999999999", 0),
        ("s", "1e99999999999999999999", MISTYPED),
        ("s", "9223372036854776", MISTYPED),
        ("s", "9223372036854775.8079", 2**63 - 1),
        ("s", "-9223372036854775.808", -(2**63)),
        ("s", "-9223372036854775.8081", MISTYPED),
        ("s", '"2025-12-25T22:00:00.123456Z"', 1_766_700_000_123),
        ("s", '"1766700000"', 1_766_700_000_000),
        ("ms", "1766700000123.9", 1_766_700_000_123),
        (None, "1766700000123.9", MISTYPED),
        ("us", '"2025-12-25T23:00:00.1234569+01:00"', 1_766_700_000_123_456),
        ("ns", "1766700000123456789", 1_766_700_000_123_456_789),
        ("ns", "1.766700000123456789e18", 1_766_700_000_123_456_789),
        ("ns", '"2262-04-11T23:47:16.854775807Z"', 2**63 - 1),
        ("ns", '"2262-04-11T23:47:16.854775808Z"', MISTYPED),
        ("ns", '"1677-09-21T00:12:43.145224192Z"', -(2**63)),
        ("ns", '"1677-09-21T00:12:43.145224191Z"', MISTYPED),
    ],
)
def test_a_timestamp_is_exact_in_its_cell_unit(unit, text, expected):
    assert cell(text, "timestamp", unit=unit) == expected


@given(st.integers(-(10**26), 10**26), st.integers(-30, 4), st.sampled_from(TimeUnit), st.sampled_from("fe"))
def test_any_number_is_scaled_exactly_and_rounded_down(digits, exponent, unit, notation):
    text = format(Decimal(f"{digits}e{exponent}"), notation)
    exact = math.floor(Fraction(text) * (1000 if unit is TimeUnit.s else 1))
    expected = exact if -(2**63) <= exact < 2**63 else MISTYPED
    assert cell(text, "timestamp", unit=unit) == cell(f'"{text}"', "timestamp", unit=unit) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{ "b" : [1.50, 1e999, null],\n"c": "x \\u0079" }', '{"b":[1.50,1e999,null],"c":"x \\u0079"}'),
        ('"é NaN"', '"é NaN"'),
        ("true", "true"),
        ("-1", "-1"),
        ("null", None),
        ("NaN", '"NaN"'),
        ("[Infinity, -Infinity, -1]", '["Infinity","-Infinity",-1]'),
        ('{"\t": "\x00\x1f"}', '{"\\u0009":"\\u0000\\u001f"}'),
        ('["\\ud83d\\ude00"]', '["\\ud83d\\ude00"]'),
        ('["\\ud83d"]', MISTYPED),
        ('{"\udcff":1}', MISTYPED),
    ],
)
def test_json_is_strict_text_without_whitespace(text, expected):
    assert cell(text, "json") == expected


def test_the_limit_for_json_applies_to_the_bytes_of_the_result():
    fitting = "é" * (JSON_BYTES_MAX // 2 - 2)
    assert cell(f'[ "{fitting}" ]', "json") == f'["{fitting}"]'
    assert cell(f'["{fitting}x"]', "json") is MISTYPED
    assert cell(f'"{chr(1) * (JSON_BYTES_MAX // 2)}"', "json") is MISTYPED


def test_json_texts_are_not_retained_between_calls():
    reader = JsonFieldReader([field("json")])
    first, second = (reader.read(make_spans([value])).columns[0] for value in (b'{"a":[1]}', b'{"a":[2]}'))
    assert ([*first.dictionary], [*second.dictionary]) == (["[1]"], ["[2]"])


def test_no_fields_or_no_values_give_empty_results():
    assert read([], "{}", "[]") == ([[], []], 1)
    assert read([field("string", "a.b"), field("json")]) == ([], 0)


names = st.sampled_from(["a", "b", "a.b"])
documents = st.recursive(
    st.none() | st.integers(-9, 9) | st.text('xé"\\\x01\U0001f600', min_size=1, max_size=2),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(names, inner),
    max_leaves=8,
)
paths = st.lists(names | st.integers(0, 1), min_size=1, max_size=3).map(lambda steps: FieldPath(tuple(steps)))


@given(st.lists(paths, max_size=6), st.dictionaries(names, documents), st.sampled_from([None, 2]))
def test_the_reader_finds_what_the_path_finds(chosen, document, indent):
    fields = [Field(kind, path) for path in chosen for kind in (AttributeType.JSON, AttributeType.LONG)]
    expected = []
    for found in (path.find(document) for path in chosen):
        expected.append(None if found is None else json.dumps(found, separators=(",", ":")))
        expected.append(found if found is None or isinstance(found, int) else MISTYPED)
    assert read(fields, json.dumps(document, indent=indent)) == ([expected], 0)


@pytest.mark.parametrize(
    ("path", "fault", "values"),
    [
        ("a", Fault.UNREADABLE, [b"", b"7", b'{"a":1}{"a":1}', b"[INFO]"]),
        ("a.b", Fault.PARENT, [b'{"a":[{"b":1}]}', b'{"a":"x"}', b'{"a":0}', b"[1]", b'{"a":{"b":1},"a":false}']),
        ("a[0]", Fault.PARENT, [b'{"a":{"b":1}}']),
        ("a.b", None, [None, b"{}", b"[]", b'{"a":null}', b'{"a":[ ]}', b'{"a":""}', b'{"a":1,"a.b":null}']),
        ("a", Fault.ENVELOPE, [b'{"schema":{},"payload":{"a":1}}', b'{"payload":{"a":1},"schema":null}']),
        ("a", None, [b'{"payload":{"a":1}}', b'{"schema":"v1","payload":{"a":1}}', b'{"schema":null,"payload":null}']),
        ("payload.a", Fault.ENVELOPE, [b'{"a":1}']),
        ("payload.a", None, [b'{"a":1,"payload":{}}', b'{"a":null}', b'{"a":1,"payload":null}']),
    ],
)
def test_a_field_that_its_path_cannot_reach_has_a_drop_code(path, fault, values):
    drops = JsonFieldReader([field("long", path)]).read(make_spans(values)).drops
    assert [one.tolist() for one in drops.values()] == ([] if fault is None else [[DROP_CODES[fault]] * len(values)])
