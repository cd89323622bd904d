"""The attributes that events get from their topic's schema, in strict apps and in others."""

import random
import shlex
from collections.abc import Callable
from typing import Any

import faust
import pytest

import cep
from cep.engine.attribute_usage import AttributeUsage, InputAttribute
from cep.engine.columns import Columns
from cep.engine.input_decoder import InputDecoder
from cep.engine.pins import SCHEMA_CHARS_MAX, Pin, TopicSource, pack_declarations
from cep.engine.records import encode_row
from cep.model.events import Batch, Event
from cep.model.filled_attributes import with_fills
from cep.operators.count_windows import CountWindowPlan, CountWindows
from cep.operators.join_rows import JoinKeys
from cep.operators.table_join import TableJoin
from cep.runtime.input_decoding import InputDecoding
from cep.runtime.runner import get_merge_outputs
from store.model.events import Record

SCHEMA = {
    "g": "string",
    "price": "double as cost",
    "qty": "long",
    "notional": "double = price * qty",
    "device.id": "string",
    "tenant": "string from _key.tenant",
    "trace": "string from _headers.trace-id",
}
TRADES = [
    (ms, {"g": "a", "price": price, "qty": 2, "device": {"id": "d"}}, '{"tenant": "t"}', {"trace-id": "x"})
    for ms, price in enumerate([5, 1, 7])
]
Build = Callable[[Any], Any]


def run(build: Build, events: list = TRADES, schema: dict = SCHEMA, strict: bool = False, **options: Any) -> list:
    app = faust.App("decoded", broker="kafka://127.0.0.1:1")
    build(cep.merge(app, "t", strict=strict, **options)).to("out", schema=False)
    return cep.testing.replay(app, {"t": events}, schemas={"t": schema})["out"]


@pytest.mark.parametrize(
    ("declaration", "value", "default", "strict"),
    [
        ("double", 5, 5, 5.0),
        ("double", "12.5", "12.5", 12.5),
        ("string", "a", "a", "a"),
        ("string", 7, 7, "7"),
        ("long", 3.0, 3.0, 3),
        ("long", 2.5, 2.5, 2.5),
        ("long", "2.5", "2.5", 2.5),
        ("timestamp", "1970-01-01T00:00:01Z", "1970-01-01T00:00:01Z", 1_000),
        ("timestamp(s)", 2, 2, 2_000),
        ("timestamp(ns)", 1_700_000_000_123_456_789, 1_700_000_000_123_456_789, 1_700_000_000_123_456_789),
        ("json", [1, {"a": 2}], [1, {"a": 2}], '[1,{"a":2}]'),
        ("double from other[0]", 5, 5, 9.0),
        ("double from other[0]", None, 9.0, 9.0),
    ],
)
def test_only_a_strict_app_gets_the_declared_type(declaration: str, value: Any, default: Any, strict: Any) -> None:
    events = [(0, {"x": value, "other": [9], "undeclared": "u"})]
    for is_strict, expected in ((False, default), (True, strict)):
        (row,) = run(lambda t: t.select("x", "undeclared"), events, {"x": declaration}, strict=is_strict)
        assert repr(row.values) == repr({"x": expected, "undeclared": "u"})


@pytest.mark.parametrize("strict", [False, True])
def test_paths_keys_headers_formulas_and_new_names_are_attributes(strict: bool) -> None:
    expected = {"cost": 5.0, "notional": 10.0, "device.id": "d", "tenant": "t", "trace": "x"}
    assert run(lambda t: t.select(*expected), strict=strict)[0].values == expected
    by_function = run(lambda t: t.map(lambda event: {name: event[name] for name in expected}), strict=strict)
    assert by_function[0].values == expected


CARRIERS = {
    "filter": lambda t: t.filter(cep.col("qty") > 0),
    "assign": lambda t: t.assign(fee=cep.col("qty") * 2),
    "copy": lambda t: t.map(lambda event: event.copy()),
    "running": lambda t: t.running(n=cep.count()),
    "crossing": lambda t: t.crossing("price", 3),
    "asof_join": lambda t: t.group_by("g").asof_join(t, tolerance=5),
    "interval_join": lambda t: t.group_by("g").interval_join(t, before=1, how="outer"),
    "table_join": lambda t: t.group_by("g").table_join(t.group_by("g")),
}
OTHERS = {
    "map": lambda t: t.map(lambda event: {**event, "size": len(event), "has": "notional" in event}),
    "own formula": lambda t: t.assign(z=cep.col("qty"), notional=cep.col("price") * cep.col("qty")),
    "own null": lambda t: t.assign(notional=cep.col("g") * 2).select("notional"),
    "own running value": lambda t: t.running(notional=cep.previous("qty")).select("notional"),
    "match": lambda t: t.match(cep.pattern("a").next(cep.pattern("b"))),
}


@pytest.mark.parametrize("name", [*CARRIERS, *OTHERS])
def test_a_schema_does_not_change_rows_that_pass_events_through(name: str) -> None:
    def build(t: Any) -> Any:
        t.select("notional", "cost").to("other")
        return (CARRIERS | OTHERS)[name](t)

    rows = list(map(encode_row, run(build)))
    assert rows
    assert rows == list(map(encode_row, run(build, schema={}, optional=["cost", "notional"])))


@pytest.mark.parametrize("name", CARRIERS)
def test_filled_attributes_can_be_read_after_an_operator(name: str) -> None:
    suffix = "_right" if name.endswith("join") else ""
    rows = run(lambda t: CARRIERS[name](t).select("price", "notional", f"price{suffix}", f"notional{suffix}"))
    assert rows
    for row in rows:
        assert row.values["notional"] == 2 * row.values["price"]
        assert row.values[f"notional{suffix}"] == 2 * row.values[f"price{suffix}"]


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(("name", "total"), [("qty", 3), ("notional", 15)])
def test_a_fold_reads_attributes_that_the_plan_does_not_name(name: str, total: int, strict: bool) -> None:
    fold = cep.fold("total", 0, lambda total, event: total + event[name])
    events = [(0, b'{"price": 5, "qty": 1}'), (1, b'{"price": 5, "qty": 2}')]  # A mapping would not be decoded.
    (row,) = run(lambda t: t.tumbling("1s").agg(fold).final(), events, strict=strict)
    assert row.values["total"] == total


@pytest.mark.parametrize("total", [cep.sum("twice"), cep.fold("sum(twice)", 0, lambda sum_, one: sum_ + one["twice"])])
def test_a_restored_count_window_keeps_filled_attributes(total: Any) -> None:
    plan = CountWindowPlan(name="pairs", by=("id",), aggregates=(total,), size=2, every=2)
    first, second = (Event(ms, 0, 0, ms, with_fills({"n": 1}, {"id": "a", "twice": 2}), None) for ms in range(2))
    windows, restored = CountWindows(plan), CountWindows(plan)
    windows.feed(Batch([first], 0))
    restored.restore(windows.changes().items())
    (row,) = restored.feed(Batch([second], 1)).events
    assert (row.attributes["id"], row.attributes["sum(twice)"]) == ("a", 4)


def test_a_function_in_a_pattern_reads_filled_attributes() -> None:
    (row,) = run(lambda t: t.match(cep.pattern("a", lambda event: event["notional"] > 10)))
    assert row.values["a"] == [TRADES[2][1]]


def test_a_restored_table_keeps_filled_attributes() -> None:
    table, restored = (TableJoin(JoinKeys(name="join", by=("g",))) for _ in range(2))
    table.feed(Batch([], 0), Batch([Event(0, 1, 0, 0, with_fills({"n": 1}, {"twice": 2}), b"a")], 0))
    restored.restore(table.changes().items())
    (row,) = restored.feed(Batch([Event(1, 0, 0, 0, {"g": "a"})], 1), Batch([], 1)).events
    assert (row.attributes, row.attributes["twice_right"]) == ({"g": "a", "n_right": 1}, 2)


@pytest.mark.parametrize("strict", [False, True])
def test_a_tombstone_deletes_its_row_although_its_key_is_an_attribute(strict: bool) -> None:
    app = faust.App("tables", broker="kafka://127.0.0.1:1")
    both = cep.merge(app, "t", "table", strict=strict)
    both.only("t").group_by("g").table_join(both.only("table")).select("id_right").to("out")
    events = {"t": [(1, {"g": "a"}), (3, {"g": "a"})], "table": [(0, {"n": 1}, "a"), (2, None, "a")]}
    rows = cep.testing.replay(app, events, schemas={"table": {"id": "string from _key"}})["out"]
    assert [row.values["id_right"] for row in rows] == ["a", None]


@pytest.mark.parametrize(
    ("name", "schema", "fact", "fix"),
    [
        ("amount", {"amount": "double"}, '"many"', "amount=string"),
        ("twice", {"amount": "double", "twice": "double = amount * 2"}, "'amount'", None),
        ("device.id", {"g": "string"}, "nested", "device.id=string"),
        ("temp", {"g": "string"}, "device.temp", "temp=double from device.temp"),
        ("amont", {"amount": "string"}, "'amount'", None),
    ],
)
def test_a_strict_app_stops_with_the_cause_of_a_null_attribute(name: str, schema: dict, fact: str, fix: str) -> None:
    events = [(ms, {"amount": "many", "device": {"id": "d", "temp": temp}}) for ms, temp in enumerate([20, 20.5])]
    with pytest.raises(cep.PlanError) as stopped:
        run(lambda t: t.select(name), events, schema, strict=True)
    line = str(stopped.value).splitlines()[0]
    assert repr(name) in line
    assert fact in line
    command = shlex.split(line.partition("Fix: ")[2])
    assert command == (["timesplit", "topics", "alter", "t", "--attribute", fix] if fix else [])
    assert len(run(lambda t: t.select(name), events, schema, strict=True, optional=[name])) == 2


@pytest.mark.parametrize(
    ("name", "declaration", "strict", "fact"),
    [
        ("x", "timestamp(s)", False, "do not pass strict=False"),
        ("x", "timestamp", False, "x=timestamp("),
        ("x", "timestamp", True, "x=timestamp("),
    ],
)
def test_an_unusable_attribute_causes_a_warning_with_its_fix(
    name: str, declaration: str, strict: bool, fact: str, caplog: pytest.LogCaptureFixture
) -> None:
    events = [(0, {"x": "12.5", "device": {"id": "d"}}), (1, {"x": 1, "device": {"id": "d"}})]
    run(lambda t: t.select(name), events, {"x": declaration}, strict=strict)
    assert any(fact in message for message in caplog.messages), caplog.messages


@pytest.mark.parametrize("declaration", ["double", "double from _key"])
def test_only_the_log_quotes_input_values(declaration: str) -> None:
    app = faust.App("quoted", broker="kafka://127.0.0.1:1")
    cep.merge(app, "t", strict=False).select("x").to("out")
    (merge,) = get_merge_outputs(app)
    decoding = InputDecoding(merge, (logged := []).append)
    decoding.update_sources([TopicSource("", {"x": declaration})])
    (decoder,) = decoding.make_decoders(decoding.make_pins())
    decoding.decode_blocking(0, decoder, Columns.of(0, [Record(0, 0, b"1", b'{"x": "no. 4711"}', ())]))
    decoding.check_samples(None)
    assert ["4711" in text for text in logged] == [True]
    assert ["4711" in text for text in decoding.warnings.texts] == [False]


def test_a_rare_mistyped_value_is_counted_and_an_optional_attribute_is_not_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    events = [(ms, {"x": "a" if ms == 1_100 else 1}) for ms in range(1_200)]
    run(lambda t: t.select("x", "y", "z"), events, {"x": "long", "y": "long"}, strict=True, optional=["y", "z"])
    (message,) = caplog.messages
    assert "'x'" in message
    assert "so far 1." in message


def test_names_are_traced_to_the_topics_that_can_provide_them() -> None:
    app = faust.App("traced", broker="kafka://127.0.0.1:1")
    both = cep.merge(app, "left", "right", optional=["rare"])
    left = both.only("left").assign(own=cep.col("a") + cep.col("rare"))
    joined = left.group_by("g").asof_join(both.only("right"), tolerance=1)
    joined.tumbling("1s").agg(cep.sum("own"), cep.sum("b_right")).final().filter(lambda _: True).select("c").to("out")
    (merge,) = get_merge_outputs(app)
    assert merge.usage.required == [[(0, "a")], [(0, "b_right"), (1, "b")], [(0, "g")], [(1, "g")]]
    assert InputAttribute(0, "rare") in merge.usage.named
    assert not merge.usage.whole_streams
    left.to("passed")
    assert get_merge_outputs(app)[0].usage.whole_streams == {0}


def test_a_schema_that_is_too_large_to_pin_stops_only_a_strict_app(caplog: pytest.LogCaptureFixture) -> None:
    schema = SCHEMA | {f"a{n}": f"long from p{pow(7, n + 99, 10**40)}" for n in range(200)}
    assert len(run(lambda t: t.filter(cep.col("notional") > 3), schema=schema)) == 2
    assert any("too large" in message for message in caplog.messages)
    with pytest.raises(cep.PlanError, match="select"):
        run(lambda t: t.filter(cep.col("notional") > 3), schema=schema, strict=True)
    assert len(run(lambda t: t.select("notional"), schema=schema, strict=True)) == 3


def test_an_app_that_is_not_strict_may_name_more_attributes_than_a_pin_holds(caplog: pytest.LogCaptureFixture) -> None:
    wide = {f"a{pow(7, n + 99, 10**40)}": n for n in range(200)}
    schema = dict.fromkeys(wide, "long") | {"qty": "long", "twice": "double = qty * 2"}
    (row,) = run(lambda t: t.select(*wide, "twice"), [(0, wide | {"qty": 2})], schema)
    assert row.values == wide | {"twice": 4}
    assert any("too large" in message for message in caplog.messages)


@pytest.mark.parametrize("options", [{"optional": "x"}, {"optional": [1]}, {"schema_registry": "me:secret@host"}])
def test_invalid_options_are_rejected_without_showing_a_password(options: dict) -> None:
    with pytest.raises(cep.PlanError) as rejected:
        run(lambda t: t, **options)
    assert "secret" not in str(rejected.value)


def make_wide_decoding(operator_count: int, *, strict: bool) -> tuple[InputDecoding, dict[str, str]]:
    """Return the decoding of an app that passes whole events on, and its schema, which nearly fills a pin."""
    rng = random.Random(1)
    schema = {f"a{rng.getrandbits(64):016x}": "long" for _ in range(200)}
    assert SCHEMA_CHARS_MAX - 400 < len(pack_declarations(schema)) <= SCHEMA_CHARS_MAX
    app = faust.App("wide", broker="kafka://127.0.0.1:1")
    events = cep.merge(app, "t", strict=strict)
    events.to("all", schema=False)
    for number in range(operator_count):
        events.tumbling(number + 1).agg(cep.count()).final().to(f"out{number}", schema=False)
    decoding = InputDecoding(*get_merge_outputs(app), lambda _: None)
    decoding.update_sources([TopicSource("", schema)])
    return decoding, schema


def test_a_strict_app_whose_operators_leave_no_room_for_its_schema_fails_at_start() -> None:
    decoding, schema = make_wide_decoding(10, strict=True)
    assert decoding.make_pins()[0].declarations == schema
    with pytest.raises(cep.PlanError, match=r"200 attributes of 't'.* 150 operators"):
        make_wide_decoding(150, strict=True)[0].make_pins()


def test_another_app_whose_operators_leave_no_room_for_its_schema_pins_less_and_warns() -> None:
    decoding, _ = make_wide_decoding(150, strict=False)
    decoding.check_pins(pins := decoding.make_pins())
    assert pins[0].declarations == {}
    assert ["too large" in text for text in decoding.warnings.texts] == [True]


@pytest.mark.parametrize("strict", [False, True])
def test_a_pin_that_left_no_room_for_the_operators_is_kept_without_a_warning(strict: bool) -> None:
    decoding, schema = make_wide_decoding(150, strict=strict)
    decoding.check_pins([Pin("", pack_declarations(schema), strict)])
    assert not decoding.warnings.texts


@pytest.mark.parametrize("strict", [False, True])
def test_the_members_of_a_point_are_attributes(strict: bool) -> None:
    app = faust.App("decoded", broker="kafka://127.0.0.1:1")
    cep.merge(app, "t", strict=strict).select("host", "n", "twice").to("out", schema=False)
    events = {"t": [(0, b"cpu,host=a n=1i 5\n"), (1, {"host": "b", "n": 2})]}
    schemas = {"t": {"n": "long", "twice": "double = n * 2"}}
    rows = cep.testing.replay(app, events, schemas=schemas, value_formats={"t": "line"})["out"]
    assert [row.values for row in rows] == [{"host": "a", "n": 1, "twice": 2.0}, {"host": "b", "n": 2, "twice": 4.0}]


def test_an_avro_value_that_passes_for_json_waits_for_its_schema() -> None:
    decoder = InputDecoder(Pin("id", has_registry=True), AttributeUsage(whole_streams=frozenset({0})), 0)
    assert decoder.decode(Columns.of(0, [Record(0, 0, None, b'\0\0\0\0\7 {"t":1700000000}')])) == {7}
