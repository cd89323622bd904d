"""A new app reads values as SQL does, and one that an earlier release started reads them as that release did."""

import json
import random
from unittest.mock import patch

import faust
import msgspec
import pytest

import cep
from cep.engine.pins import Pin, pack_declarations
from cep.runtime.input_decoding import InputDecoding

SCHEMA = {"price": "double", "qty": "long", "code": "string", "twice": "double = price * 2", "units": "long"}
# Release 0.5 wrote this pin. It has the attributes above, but declares `qty` as `long lenient`.
RELEASED_PIN = msgspec.json.decode(
    '{"packed_schema":"c-pI0Dk#cKPF1o}O35!x%1KqyQ7SB{1afoo^U@V^Qu8uX^Gbk%$@wWDMa3mWnR)3zen~m9E(Kc!urUf+3PwQ5(!9))VyGEP'
    'wE$QWANB","is_strict":true,"is_corrected":true}',
    type=Pin,
)
WRITTEN = [
    {"price": 1.5, "qty": 2, "code": "a", "units": 3},
    {"price": "12.5", "qty": "2", "code": 17, "units": 2.5},
    {"price": "N/A", "qty": "", "code": "N/A", "units": 2**63},
]


def run(build, values, schema=SCHEMA, *, pin=None, strict=True):
    app = faust.App("pinned", broker="kafka://127.0.0.1:1")
    build(cep.merge(app, "t", strict=strict, optional=list(schema))).to("out", schema=False)
    events = [(time_ms, json.dumps(value).encode()) for time_ms, value in enumerate(values)]
    make_pins = InputDecoding.make_pins if pin is None else lambda _: [pin]
    with patch.object(InputDecoding, "make_pins", make_pins):
        rows = cep.testing.replay(app, {"t": events}, schemas={"t": schema})["out"]
    return [tuple(row.values.values()) for row in rows]


def test_a_new_app_converts_values_and_keeps_fractions():
    rows = run(lambda events: events.select(*SCHEMA), WRITTEN)
    assert repr(rows) == repr([(1.5, 2, "a", 3.0, 3), (12.5, 2, "17", 25.0, 2.5), (None, None, "N/A", None, None)])


def test_a_formula_gets_the_fraction_of_a_long_even_if_the_app_does_not_read_that():
    schema = {"box.n": "long", "twice": "double = box.n * 2"}
    for strict in (True, False):
        values = [{"box": {"n": number}} for number in (1, 0.25, None)]
        assert run(lambda events: events.select("twice"), values, schema, strict=strict) == [(2,), (0.5,), (None,)]


def test_an_app_of_a_release_converts_only_its_lenient_attributes(caplog):
    rows = run(lambda events: events.select(*SCHEMA), WRITTEN, pin=RELEASED_PIN)
    assert rows == [(1.5, 2, "a", 3.0, 3), (None, 2, None, None, None), (None, None, "N/A", None, None)]
    assert any("'price'" in message and "version" in message for message in caplog.messages)


def test_an_app_of_a_release_that_is_not_strict_parses_only_its_lenient_attributes():
    def build(events):
        return events.tumbling(10).agg(cep.sum("price"), cep.sum("qty")).final().select("sum(price)", "sum(qty)")

    pin = msgspec.structs.replace(RELEASED_PIN, is_strict=False)
    assert run(build, WRITTEN, pin=pin, strict=False) == [(1.5, 4)]
    assert run(build, WRITTEN, strict=False) == [(14, 4)]


def test_an_operand_of_a_release_keeps_the_word_lenient():
    schema = {"box.n": "long from box.n lenient", "twice": "double = box.n * 2"}
    pin = Pin(packed_schema=pack_declarations(schema), is_corrected=True)
    assert run(lambda events: events.select("twice"), [{"box": {"n": "4"}}], schema, pin=pin, strict=False) == [(8,)]


@pytest.mark.parametrize("kind", ["long", "double", "boolean", "string", "timestamp"])
def test_operators_that_are_not_strict_read_members_as_the_store_does(kind):
    def build(events):
        column = cep.col("x")
        same = {"is_null": column.is_null(), "is_same": column == cep.col("y"), "differs": column != cep.col("y")}
        return events.assign(**same).select(*same)

    rng = random.Random(kind)
    members = [7, "7", " 7 ", "7e0", "+07", "", "N/A", "NaN", "inf", "many", "\u0667", "7_0"]
    members += [True, "TRUE", "t", None, [7], "20260105"]
    members += [] if kind == "timestamp" else [2.5, "2.5"]
    values = [{"x": member, "y": rng.choice(members)} for member in members for _ in range(8)]
    schema = {"x": kind, "y": kind}
    assert run(build, values, schema, strict=False) == run(build, values, schema)
