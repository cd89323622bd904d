"""Converted values, markers and narrow numbers, compared with a reference that shares no code with the decoders."""

import json
import math
import random
from decimal import Decimal, InvalidOperation

import pytest

from store.decoding.attributes import AttributeDecoder
from store.decoding.faults import Fault, split_key
from store.decoding.markers import MARKERS
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from store.model.summaries import value_at

pytestmark = pytest.mark.usefixtures("twin")

SET, CONVERTED, MISSING, MARKER, NARROW, MISTYPED = "set", "converted", "missing", "marker", "narrow", "mistyped"
NUMBERS = ("0", "17", "-3", "3.0", "2.5", "-0.25", "1e3", "1e-3", "1e18", "1e999", "1.50", "1766700000123.5")
INTEGERS = tuple(map(str, (2**53 + 1, 2**63 - 1, 2**63, -(2**63), -(2**63) - 1, 10**30, 10**400)))
TEXTS = ("007", "+5", ".5", "5.", "1,5", "12 kg", "true", "false", "yes", "inf", "Infinity", "--", "n\x0fa", "\r")
OTHERS = ("null", "true", "false", "NaN", "Infinity", "-Infinity", "[]", '{"a":1}')


def generate_value(rng):
    if rng.random() < 0.4:
        return rng.choice((*NUMBERS, *INTEGERS, *OTHERS))
    text = rng.choice((*NUMBERS, *INTEGERS, *TEXTS, *MARKERS))
    text = "".join(rng.choice((letter.lower(), letter.upper())) for letter in text)
    return json.dumps(
        rng.choice(("", "", " ", "\t")) + text + rng.choice(("", "", " \n")), ensure_ascii=rng.random() < 0.5
    )


def expect(kind, written):
    """Return what an attribute makes of a JSON value, and its cell."""
    if written in {"null", "NaN"}:
        return (MISSING if written == "null" else MARKER), None
    if written[0] in "[{" or written.removeprefix("-") == "Infinity":
        return MISTYPED, None
    is_quoted = written[0] == '"'
    if kind == "string":
        return (SET, json.loads(written)) if is_quoted else (CONVERTED, written)
    text = json.loads(written).strip().lower() if is_quoted else written
    if text in MARKERS:
        return MARKER, None
    outcome = CONVERTED if is_quoted else SET
    if kind == "boolean":
        return (outcome, text == "true") if text in {"true", "false"} else (MISTYPED, None)
    return expect_number(kind, text, outcome)


def expect_number(kind, text, outcome):
    try:
        number = Decimal(text)
    except InvalidOperation:
        return MISTYPED, None
    if math.isinf(float(number)):
        return MISTYPED, None
    if kind == "double":
        return outcome, float(number)
    if number != int(number):
        return NARROW, None
    limit = 2**63 if text.lstrip("+-").isdigit() else 2**53
    if -limit <= number < limit:
        return outcome, int(number)
    return (NARROW if kind == "long" else MISTYPED), None


def describe_cell(decoded, row):
    column = decoded.columns["a"]
    masks = {
        CONVERTED: decoded.is_converted.get("a"),
        MARKER: decoded.is_marker.get("a"),
        NARROW: decoded.faults.get(Fault.NARROW + "a"),
        MISTYPED: decoded.faults.get("a"),
    }
    is_null = column.is_null is not None and column.is_null[row]
    outcomes = [outcome for outcome, mask in masks.items() if mask is not None and mask[row]]
    (outcome,) = outcomes or [MISSING if is_null else SET]
    assert decoded.is_mistyped["a"][row] == (outcome in {NARROW, MISTYPED})
    return outcome, None if is_null else value_at(column, row)


def decode(attributes, values, keys=None):
    decoder = AttributeDecoder(Schema.of(attributes))
    return decoder.decode_records([make_spans(values)], keys and [make_spans(keys)], None)


@pytest.mark.parametrize("kind", ["long", "double", "timestamp", "boolean", "string"])
@pytest.mark.parametrize(("path", "template"), [("a", '{"a":%s}'), ("b[0]", '{"b":[%s]}')])
def test_each_value_is_converted_a_marker_narrow_or_mistyped(kind, path, template):
    rng = random.Random(kind)
    written = [generate_value(rng) for _ in range(1_000)]
    decoded = decode({"a": f"{kind} from {path}"}, [(template % one).encode() for one in written])
    for row, one in enumerate(written):
        assert describe_cell(decoded, row) == expect(kind, one), one


def test_clean_values_have_no_masks():
    attributes = {"n": "long", "x": "double", "s": "string", "at": "timestamp", "k": "long from _key"}
    decoded = decode(attributes, [b'{"n":3.0,"x":1,"s":"N/A","at":"2026-01-05T09:30:00Z"}'], [b"17"])
    assert (decoded.is_converted, decoded.is_marker, decoded.is_mistyped, decoded.faults) == ({}, {}, {}, {})


@pytest.mark.parametrize("kind", ["timestamp", "timestamp(s)", "timestamp(us)"])
def test_a_date_without_separators_is_not_read_as_an_epoch_number(kind):
    texts = ["2026", " 20260105", "199912312359", "20260105123000", "1767571200", "2026010", "20260105."]
    decoded = decode({"a": kind}, [json.dumps({"a": text}).encode() for text in texts])
    assert [describe_cell(decoded, row)[0] for row in range(len(texts))] == [MISTYPED] * 4 + [CONVERTED] * 3


def test_a_key_has_markers_and_narrow_numbers():
    decoded = decode({"a": "long from _key"}, [None] * 4, [b"7", b"N/A", b"2.5", b"x"])
    assert [describe_cell(decoded, row)[0] for row in range(4)] == [SET, MARKER, NARROW, MISTYPED]


def test_the_key_of_a_narrow_number_has_no_start_that_release_0_5_rejects():
    key = Fault.NARROW + "qty"
    assert split_key(key) == (Fault.NARROW, "qty")
    assert "\0" not in key
