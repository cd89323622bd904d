import json
from contextlib import suppress
from datetime import UTC, datetime

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.decoding import json_fields
from store.decoding.attributes import AttributeDecoder
from store.decoding.lenient_json import is_too_deep
from store.model.blocks import Column
from store.model.schema import AttributeType, Schema
from store.model.timestamps import parse_timestamp_ms
from tests.support.decoding import decode_values

pytestmark = pytest.mark.usefixtures("twin")

ALL_TYPES = Schema.of({"l": "long", "d": "double", "s": "string", "b": "boolean", "t": "timestamp"}, ["l", "d", "t"])

json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**66), 2**66)
    | st.integers(-(10**300), 10**300)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=2), inner, max_size=2),
    max_leaves=3,
)
rows = st.dictionaries(st.sampled_from("ldsbtx"), json_values, max_size=6)


def to_list(column: Column) -> list[object]:
    nulls = np.zeros(len(column), np.bool_) if column.is_null is None else column.is_null
    words = column.dictionary
    return [
        None if is_null else value if words is None else words[value]
        for value, is_null in zip(column.values.tolist(), nulls.tolist(), strict=True)
    ]


def unquote(text: str) -> object:
    """Return the number or boolean in a string, or else the string."""
    word = text.strip(" \t\r\n").lower()
    if word in {"true", "false"}:
        return word == "true"
    if set(word) <= set("0123456789+-.e"):
        for parse in (int, float):
            with suppress(ValueError):
                return parse(word)
    return text


def reference_value(kind: AttributeType, value: object) -> object:
    """Apply the decoding rules to one value, as a simple reference implementation."""
    if kind is AttributeType.STRING and type(value) in (int, float, bool):
        return json.dumps(value)
    if kind is not AttributeType.STRING and type(value) is str:
        value = unquote(value)
    is_integer = type(value) is int and -(2**63) <= value < 2**63
    if type(value) is float and abs(value) < 2**53:
        is_integer = value == int(value)
    if type(value) is str and value != value.encode("utf-8", "replace").decode():
        return None
    match kind:
        case AttributeType.LONG:
            return int(value) if is_integer else None
        case AttributeType.TIMESTAMP:
            return int(value) if is_integer else parse_timestamp_ms(value) if type(value) is str else None
        case AttributeType.DOUBLE:
            return float(value) if type(value) in (int, float) else None
        case AttributeType.BOOLEAN:
            return value if type(value) is bool else None
        case AttributeType.STRING:
            return value if type(value) is str else None


@given(st.lists(rows, max_size=30), st.booleans())
def test_decoding_equals_reading_value_by_value(objects: list[dict[str, object]], is_ascii: bool) -> None:
    values = [json.dumps(row, ensure_ascii=is_ascii).encode("utf-8", "replace") for row in objects]
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), values)
    assert not_json_count == 0
    for name, kind in ALL_TYPES.attributes.items():
        assert to_list(columns[name]) == [reference_value(kind, row.get(name)) for row in objects]


@given(st.lists(rows, min_size=1, max_size=8), st.lists(rows, min_size=1, max_size=8))
def test_strings_keep_their_dictionary_codes_across_calls(
    first: list[dict[str, object]], second: list[dict[str, object]]
) -> None:
    decoder = AttributeDecoder(ALL_TYPES)
    before, _ = decode_values(decoder, [json.dumps(row).encode() for row in first])
    seen = to_list(before["s"])
    after, _ = decode_values(decoder, [json.dumps(row).encode() for row in second])
    assert after["s"].dictionary is before["s"].dictionary
    assert to_list(before["s"]) == seen


def test_strings_with_a_common_prefix_stay_distinct() -> None:
    words = [letter * count for letter in "abcdefghijklmnopqrstuvwxyz" for count in range(40, 0, -1)]
    columns, _ = decode_values(AttributeDecoder(ALL_TYPES), [f'{{"s":"{word}"}}'.encode() for word in words])
    assert to_list(columns["s"]) == words


@pytest.mark.parametrize("odd", ['"', "\\", "\n", "\x7f", "\xe9", "\u20ac", "\U0001f600"])
def test_a_special_character_is_decoded_at_any_position_in_a_long_string(odd: str) -> None:
    texts = [f"{'a' * position}{odd}{'z' * (30 - position)}" for position in range(31)]
    values = [
        json.dumps({"s": text, "l": position}, ensure_ascii=False).encode() for position, text in enumerate(texts)
    ]
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), values)
    assert (to_list(columns["s"]), to_list(columns["l"]), not_json_count) == (texts, list(range(31)), 0)


@pytest.mark.parametrize("wrong", [b"\x80", b"\xff", b"\xc3", b"\xed\xa0\x80", b"\\ud800", b"\\udfff"])
def test_an_invalid_string_makes_only_its_own_attribute_null(wrong: bytes) -> None:
    values = [b'{"s":"%b%b%b","l":7}' % (b"a" * position, wrong, b"z" * (30 - position)) for position in range(31)]
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), [*values, b'{"%b":1,"l":8}' % wrong])
    assert (to_list(columns["s"]), to_list(columns["l"]), not_json_count) == ([None] * 32, [7] * 31 + [8], 0)


def test_an_invalid_escape_makes_the_value_invalid_json() -> None:
    values = [b'{"s":"%b%b"}' % (b"a" * position, wrong) for position in range(31) for wrong in (b"\\x", b"\\ud80g")]
    assert decode_values(AttributeDecoder(ALL_TYPES), values)[1] == 62


@pytest.mark.parametrize("name", ["d", "l", "x"])
@pytest.mark.parametrize("number", ["NaN", "Infinity", "-Infinity"])
def test_a_non_json_number_makes_only_its_own_attribute_null(number: str, name: str) -> None:
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), [f'{{"{name}":{number},"s":"a"}}'.encode()])
    assert (to_list(columns["s"]), to_list(columns["d"]), not_json_count) == (["a"], [None], 0)


@pytest.mark.parametrize("prefix", [b"\xef\xbb\xbf", b"\x00\x00\x00\x01\x02", b"\x00{{{{"])
def test_a_prefix_before_the_json_is_skipped(prefix: bytes) -> None:
    columns, not_json_count = decode_values(
        AttributeDecoder(ALL_TYPES), [prefix + b'{"l":7}', prefix, prefix * 2 + b'{"l":7}']
    )
    assert (to_list(columns["l"]), not_json_count) == ([7, None, None], 2)


def test_integers_may_have_a_decimal_point() -> None:
    numbers = ["4.0", "-4.0", "4e0", "35.0e-1", "2.50e2", "4.5", "9007199254740991.0", "9007199254740992.0", "1e400"]
    columns, _ = decode_values(AttributeDecoder(ALL_TYPES), [f'{{"l":{one},"t":{one}}}'.encode() for one in numbers])
    assert to_list(columns["l"]) == to_list(columns["t"]) == [4, -4, 4, None, 250, None, 2**53 - 1, None, None]


def test_a_full_dictionary_is_replaced_and_old_columns_stay_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_fields, "DICTIONARY_SIZE_MAX", 2)
    decoder = AttributeDecoder(ALL_TYPES)
    old, _ = decode_values(decoder, [b'{"s":"a"}', b'{"s":"b"}', b'{"s":"c"}'])
    new, _ = decode_values(decoder, [b'{"s":"c"}', b'{"s":"a"}'])
    assert (to_list(old["s"]), to_list(new["s"])) == (["a", "b", "c"], ["c", "a"])
    assert list(new["s"].dictionary) == ["c", "a"]


def test_only_large_dictionaries_are_released(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_fields, "RETAINED_STRINGS_MAX", 2)
    decoder = AttributeDecoder(ALL_TYPES)
    short, _ = decode_values(decoder, [b'{"s":"a"}', b'{"s":"b"}'])
    decoder.release_dictionaries()
    long, _ = decode_values(decoder, [b'{"s":"c"}'])
    assert long["s"].dictionary is short["s"].dictionary
    decoder.release_dictionaries()
    new, _ = decode_values(decoder, [b'{"s":"c"}'])
    assert (to_list(short["s"]), to_list(long["s"]), [*new["s"].dictionary]) == (["a", "b"], ["c"], ["c"])


@pytest.mark.parametrize(
    "value", [None, b"", b"[1]", b"1", b'"x"', b"null", b'{"l":1', b"\xff", b'{"l":nan}', b"[" * 9999]
)
def test_a_value_that_is_not_an_object_is_all_null_and_counted(value: bytes | None) -> None:
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), [b'{"l":1,"s":"a"}', value])
    assert not_json_count == 1
    assert [to_list(columns[name])[1] for name in ALL_TYPES.attributes] == [None] * 5
    assert to_list(columns["l"])[0] == 1


@given(
    at=st.integers(0, 200),
    byte=st.sampled_from(b'{}[]",:ux0e1-.+nt \xff\x80\x01'),
    text=st.sampled_from(("x", "\u20ac")),
)
def test_damaged_value_is_read_as_json_or_not_at_all(at: int, byte: int, text: str) -> None:
    whole = json.dumps({"l": 12, "s": text, "z": [1, {"q": None}], "d": -1.5, "b": True}, ensure_ascii=False).encode()
    value = bytearray(whole)
    value[at % len(value)] = byte
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), [bytes(value)])
    try:
        text = value.removeprefix(b"\xef\xbb\xbf").decode("utf-8", "surrogateescape")
        row = json.loads(text, strict=False, parse_constant=lambda _: None)
    except ValueError:
        row = None
    assert not_json_count == (not isinstance(row, dict))
    for name, kind in ALL_TYPES.attributes.items():
        assert to_list(columns[name]) == [reference_value(kind, row.get(name) if isinstance(row, dict) else None)]


@pytest.mark.parametrize("text", ["x", "\u20ac"])
@pytest.mark.parametrize("huge", ["1e999", "-1e999", "9" * 400, "1" * 5000, "-0.1e+400", "1" * 300 + "e99"])
def test_a_number_that_overflows_a_double_makes_only_its_own_attribute_null(huge: str, text: str) -> None:
    around = f'"s":"{text} 1e999","l":7'
    values = [f'{{"{name}":{huge},{around}}}'.encode() for name in ("d", "x", "t", "b")]
    columns, not_json_count = decode_values(
        AttributeDecoder(ALL_TYPES), [*values, f'{{"d":0{huge},{around}}}'.encode()]
    )
    assert not_json_count == 1
    assert [to_list(columns[name]) for name in "dtb"] == [[None] * 5] * 3
    assert (to_list(columns["l"]), to_list(columns["s"])) == ([7] * 4 + [None], [f"{text} 1e999"] * 4 + [None])


def test_a_long_exponent_makes_up_for_a_long_fraction() -> None:
    numbers = ["0." + "0" * 12_000 + "25e12001", "25" + "0" * 12_000 + "e-12001", "1e00000000000000000000000000000002"]
    columns, _ = decode_values(AttributeDecoder(ALL_TYPES), [f'{{"d":{number}}}'.encode() for number in numbers])
    assert to_list(columns["d"]) == [2.5, 2.5, 100.0]


@pytest.mark.parametrize("opening", ["[", '{"a":'])
def test_nesting_is_limited_to_512_levels(opening: str) -> None:
    closing = {"[": "]"}.get(opening, "}")
    values = [f'{{"l":1,"x":{opening * depth}1{closing * depth}}}'.encode() for depth in (10, 511, 512, 5000)]
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), values)
    assert (to_list(columns["l"]), not_json_count) == ([1, 1, None, None], 2)


@pytest.mark.parametrize(
    ("value", "is_deep"),
    [
        (b"[" * 512 + b"]" * 512, False),
        (b"[" * 513 + b"]" * 513, True),
        (b"[]" * 5_000, False),
        (b'["[",' * 5_000, True),
        (b'["[","\\"["],' * 5_000, False),
        # This value spans several of the chunks in which the depth is checked.
        (b"[" * 300 + b'"",' * 10_000 + b"{" * 212, False),
        (b"[" * 300 + b'"",' * 10_000 + b"{" * 213, True),
    ],
)
def test_depth_counts_only_brackets_outside_strings(value: bytes, is_deep: bool) -> None:
    assert is_too_deep(value) == is_deep


def test_a_dense_list_between_line_breaks_is_json() -> None:
    value = '{\n\t"l":1,"é":[' + ",".join("1" * 2000) + "]}"
    columns, not_json_count = decode_values(AttributeDecoder(ALL_TYPES), [value.encode()])
    assert (to_list(columns["l"]), not_json_count) == ([1], 0)


def test_attribute_names_need_not_be_python_identifiers() -> None:
    schema = Schema.of({"a.b": "long", "a-b": "long", "class": "long"})
    columns, _ = decode_values(AttributeDecoder(schema), [b'{"a.b":1,"a-b":2,"class":3}', b'{"a-b":[4],"class":5}'])
    assert [to_list(columns[name]) for name in schema.attributes] == [[1, None], [2, None], [3, 5]]


@pytest.mark.parametrize("odd", ["a b", '"', "\\", 'é"\\'])
def test_any_key_is_read_into_its_column(odd: str) -> None:
    schema = Schema.of({"_ts": "long", odd: "string", "A": "long", "a": "long"})
    value = json.dumps({"_ts": 1, odd: "x", "A": 2, "a": 3, "attr_ts": 4}).encode()
    columns, _ = decode_values(AttributeDecoder(schema), [value, b'{"a":[]}'])
    found = [to_list(columns[name]) for name in ("attr_ts", odd, "A", "a_2")]
    assert found == [[1, None], ["x", None], [2, None], [3, None]]


def test_a_column_without_nulls_has_no_null_mask() -> None:
    columns, _ = decode_values(AttributeDecoder(ALL_TYPES), [b'{"l":1,"d":2,"s":"a","b":true,"t":5}'] * 3)
    assert [column.is_null for column in columns.values()] == [None] * 5
    assert [column.values.dtype for column in columns.values()] == [np.int64, np.float64, np.int32, np.bool_, np.int64]


def test_a_null_is_stored_as_zero() -> None:
    columns, _ = decode_values(AttributeDecoder(ALL_TYPES), [b"{}", b'{"l":7,"d":7,"s":"a","b":true,"t":7}'])
    for column in columns.values():
        assert column.is_null is not None
        assert column.is_null.tolist() == [True, False]
        assert column.values[0] == 0


def test_unsigned_integer_beyond_int64_is_null() -> None:
    columns, _ = decode_values(
        AttributeDecoder(ALL_TYPES), [b'{"l":9223372036854775807,"t":1}', b'{"l":9223372036854775808}']
    )
    assert to_list(columns["l"]) == [2**63 - 1, None]


@pytest.mark.parametrize(
    ("text", "milliseconds"),
    [
        ("1970-01-01T00:00:00Z", 0),
        ("1969-12-31T23:59:59.9999Z", -1),
        ("2024-02-29T12:00:00.123456789+02:00", 1_709_200_800_123),
        ("2024-02-29t12:00:00z", 1_709_208_000_000),
        ("2024-02-29 12:00:00-00:30", 1_709_209_800_000),
        ("2024-02-29T12:00:00", 1_709_208_000_000),
        ("2024-02-29 12:00", 1_709_208_000_000),
        ("2024-02-29", 1_709_164_800_000),
        ("2024-02-29T12:00:00,5", 1_709_208_000_500),
        ("2024-02-29T12:00:00+0130", 1_709_202_600_000),
        ("2024-02-29 12:00:00.5 -01", 1_709_211_600_500),
        ("2024-02-29 12:00:00 UTC", 1_709_208_000_000),
    ],
)
def test_a_timestamp_string_is_rounded_down_to_milliseconds(text: str, milliseconds: int) -> None:
    assert read(text) == milliseconds


@pytest.mark.parametrize(
    "text",
    [
        "",
        "2024-02",
        "2024-02-29T12",
        "2024-02-29Z",
        "2024-02-29T12:00:00 ",
        "2024-02-29T12:00:00 CET",
        "20240229T120000Z",
        "2023-02-29T12:00:00Z",
        "2024-02-29T25:00:00Z",
        "2024-02-29T24:00:00Z",
        "2024-02-29T12:00:60Z",
        "2024-02-29T12:00:00+24:00",
        "2024-02-29T12:00:00+01:75",
        "2024-02-29T12:00:00.Z",
        "0000-01-01T12:00:00Z",
        "12:00",
    ],
)
def test_other_strings_are_not_timestamps(text: str) -> None:
    assert read(text) is None


def read(text: str) -> object:
    """Parse a timestamp string, also with the compiled kernel if it is in use."""
    columns, _ = decode_values(AttributeDecoder(ALL_TYPES), [json.dumps({"t": text}).encode()])
    (found,) = to_list(columns["t"])
    assert found == parse_timestamp_ms(text)
    return found


@given(st.datetimes(timezones=st.just(UTC)))
def test_any_utc_time_is_read(moment: datetime) -> None:
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    difference = moment - epoch
    exact = difference.days * 86_400_000 + difference.seconds * 1000 + difference.microseconds // 1000
    assert read(moment.isoformat()) == exact
