"""New apps compute as SQL does, functions and rows get the written values, and older apps do not change."""

import json

import faust
import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from msgspec.structs import replace

import cep
from cep.engine.app_warnings import AppWarnings
from cep.engine.records import encode_row
from cep.engine.semantics import Semantics
from cep.model.events import Batch, Event
from cep.runtime.input_decoding import InputDecoding
from tests.support.registry_fixtures import avro, prefix, protobuf, serialized
from tests.support.schema_registry import Registered, local_registry

col = cep.col
SCHEMA = {"g": "string", "amount": "double", "n": "long", "due": "timestamp", "sent": "timestamp(us)"}
ORDERS = [
    (0, {"g": "a", "amount": "9.25", "n": 1, "due": 2_000, "sent": 1_000_000, "items": [1]}),
    (1, {"g": "a", "amount": "10.5", "n": 2, "due": 2_000, "sent": 3_000_000}),
]


def run(build, events=None, schemas=None, **options):
    events = events or {"t": ORDERS}
    app = faust.App("semantics", broker="kafka://127.0.0.1:1")
    build(cep.merge(app, *events, strict=False)).to("out", schema=False)
    return cep.testing.replay(app, events, schemas={"t": SCHEMA} if schemas is None else schemas, **options)["out"]


def aggregate(stream, *aggregates):
    return stream.tumbling("1s").agg(*aggregates).final().select(*(one.columns[0] for one in aggregates))


def list_values(rows, name):
    return [row.values.get(name) for row in rows]


@pytest.fixture
def release(monkeypatch):
    """Return a function after which `replay` uses the pins of an earlier release."""
    make_pins = InputDecoding.make_pins
    return lambda: monkeypatch.setattr(
        InputDecoding, "make_pins", lambda self: [replace(pin, is_corrected=False) for pin in make_pins(self)]
    )


CARRIERS = {
    "filter": lambda t: t.filter(lambda event: event["amount"].startswith(("9", "1"))),
    "assign": lambda t: t.assign(length=lambda event: len(event.get("amount"))),
    "select": lambda t: t.select("g", "amount"),
    "running": lambda t: t.running(total=cep.sum("n")),
    "asof_join": lambda t: t.group_by("g").asof_join(t, tolerance=0),
    "table_join": lambda t: t.group_by("g").table_join(t.group_by("g")),
}
READERS = {
    "map": lambda t: t.map(lambda event: {"amount": event["amount"]}),
    "fold": lambda t: aggregate(t, cep.fold("all", "", lambda text, event: text + event["amount"])),
    "match": lambda t: t.match(
        cep.pattern("a").next("b", lambda event, match: event["amount"] + match["a"][0]["amount"] == "10.59.25")
    ).assign(first=lambda match: match["a"][0]["amount"]),
}


@pytest.mark.parametrize("name", CARRIERS)
def test_an_aggregate_reads_the_declared_type_after_an_operator(name):
    column = "amount_right" if name.endswith("join") else "amount"
    (row,) = run(lambda t: aggregate(CARRIERS[name](t), cep.sum(column), cep.max("amount")))
    assert [*row.values.values()] == [19.75, 10.5]


@pytest.mark.parametrize("name", CARRIERS | READERS)
def test_functions_and_rows_get_the_written_values(name, release):
    def build(t):
        return (CARRIERS | READERS)[name](t.filter(~col("amount").is_null()))

    rows = run(build)
    assert rows
    assert all(row.values.get("amount", "9.25") in {"9.25", "10.5"} for row in rows)
    release()
    assert [*map(encode_row, rows)] == [*map(encode_row, run(build))]


def test_an_assigned_value_replaces_the_declared_one():
    rows = run(lambda t: t.filter(col("amount") > 0).assign(amount=col("n")).assign(twice=col("amount") * 2))
    assert list_values(rows, "twice") == [2, 4]


def test_a_value_of_the_declared_type_keeps_its_spelling():
    (row,) = run(lambda t: aggregate(t, cep.sum("x")), {"t": [(0, {"x": 5})]}, {"t": {"x": "double"}})
    assert encode_row(row) == b'{"sum(x)":5}'


DAYS = [(0, {"day": "2026-01-05", "sec": 1_767_600_000, "n": 2.5, "g": 7, "amount": "9.250", "doc": "a"})] * 2
DAY_SCHEMA = SCHEMA | {"day": "timestamp", "sec": "timestamp(s)", "doc": "json"}
UNCHANGED = {
    "groups": lambda t: t.group_by(*DAYS[0][1]).tumbling("1s").agg(cep.count()).final(),
    "first and last": lambda t: aggregate(t, *map(cep.first, DAYS[0][1]), *map(cep.last, DAYS[0][1])),
    "previous": lambda t: t.running(**{f"{name}_before": cep.previous(name) for name in DAYS[0][1]}),
    "copies": lambda t: t.assign(**{f"{name}_copy": col(name) for name in DAYS[0][1]}),
    "join keys": lambda t: t.group_by("day").asof_join(t.map(dict).group_by("day"), tolerance=0),
    "mistyped": lambda t: aggregate(t.filter(col("n") > 2), cep.sum("n"), cep.count("n"), cep.max("g")),
    "seconds": lambda t: aggregate(t.filter(col("sec") - col("sec") + col("sec") == 1_767_600_000), cep.max("sec")),
    "text": lambda t: t.filter((col("day") >= "2026") & (col("doc") == "a")).assign(noon=col("day") + "T12:00"),
    "concatenation": lambda t: t.assign(unit=lambda _: "!").assign(
        a=col("amount") + " USD", b=col("day") + col("unit")
    ),
    "undeclared": lambda t: t.assign(same=lambda event: event["amount"]).filter(col("amount") == col("same")),
}


@pytest.mark.parametrize("name", UNCHANGED)
def test_a_new_app_publishes_what_was_right_in_the_last_release(name, release):
    def publish():
        return [(row.key, encode_row(row)) for row in run(UNCHANGED[name], {"t": DAYS}, {"t": DAY_SCHEMA})]

    rows = publish()
    release()
    assert rows
    assert rows == publish()


def test_a_written_value_is_parsed_after_an_operator_has_published_it():
    def build(t):
        lasts = t.tumbling("1s").agg(amount=cep.last("amount"), day=cep.last("day"), sec=cep.max("sec")).final()
        return lasts.filter((col("amount") > 9) & (col("day") > 0)).assign(ms=col("sec") - col("day"))

    (row,) = run(build, {"t": DAYS}, {"t": DAY_SCHEMA})
    assert (row.values["amount"], row.values["ms"]) == ("9.250", 8 * 3_600_000)


def test_a_decimal_is_summed_whatever_its_spelling_and_topic():
    events = {"t": [(0, {"x": "1.5"}), (0, {"x": 2.5})], "u": [(0, {"x": 2})]}
    rows = run(lambda both: aggregate(both, cep.sum("x")), events, {"t": {"x": "double"}, "u": {"x": "long"}})
    assert list_values(rows, "sum(x)") == [6]
    events = {"t": [(0, {"x": {"scale": 1, "value": "GQ=="}})]}
    assert list_values(run(lambda t: aggregate(t, cep.sum("x")), events, {"t": {"x": "double logical"}}), "sum(x)") == [
        2.5
    ]


LATE = col("sent") > col("due")
CORRECTED = {
    "decimal": (lambda t: aggregate(t, cep.sum("amount")), "sum(amount)", [19.75], [None]),
    "count": (lambda t: aggregate(t, cep.count("g")), "count(g)", [2], [0]),
    "count of lists": (lambda t: aggregate(t, cep.count("items")), "count(items)", [1], [0]),
    "list is null": (lambda t: t.filter(col("items").is_null()), "n", [2], [1, 2]),
    "running": (lambda t: t.running(most=cep.max("g")), "most", ["a", "a"], [None, None]),
    "units": (lambda t: t.filter(LATE), "n", [2], [1, 2]),
    "text": (lambda t: t.filter(col("sent") > "1970-01-01T01:00:02+01:00"), "n", [2], []),
    "crossing": (lambda t: t.crossing("sent", "due"), "n", [2], []),
    "pattern": (lambda t: t.match(cep.pattern("a", LATE)), "match_start", [1], [0, 1]),
    "durations": (
        lambda t: t.assign(took=col("sent") - 0, allowed=col("due") - 0).filter(col("took") > col("allowed")),
        "n", [2], [1, 2],
    ),
    "window": (
        lambda t: t.tumbling("5s").agg(cep.mean("sent"), cep.count()).final()
        .filter(col("mean(sent)") < col("window_end")),
        "count", [2], [],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", CORRECTED)
def test_only_a_new_app_is_corrected_and_an_affected_one_logs_how_to_move_on(name, release, caplog):
    build, column, corrected, released = CORRECTED[name]
    assert (list_values(run(build), column), caplog.messages) == (corrected, [])
    release()
    assert list_values(run(build), column) == released
    assert any("results of SQL" in one and "version=2" in one for one in caplog.messages), caplog.messages


def test_an_unaffected_app_of_an_earlier_release_logs_nothing(release, caplog):
    def build(t):
        recent = t.filter((col("due") > "1970-01-01") & ~col("amount").is_null() & (col("sent") > 0))
        return aggregate(recent, cep.count("n"), cep.sum("amount"), cep.max("sent"), cep.last("g"))

    events = {"t": [(ms, value | {"amount": 2, "due": "1970-01-02"}) for ms, value in ORDERS]}
    rows = run(build, events)
    release()
    assert (len(rows), run(build, events), caplog.messages) == (1, rows, [])


def test_revisions_count_strings():
    app = faust.App("revised", broker="kafka://127.0.0.1:1")
    node = cep.merge(app, "t").tumbling(10).agg(cep.count("g")).revised("1s").node
    operator = Semantics({}, AppWarnings(print), is_corrected=True).make_operator(node)
    operator.feed(Batch([], 10))
    (row,) = operator.feed(Batch([], 11, [Event(1, 0, 0, 0, {"g": "a"})])).late
    assert row.attributes["count(g)"] == 1


@pytest.mark.parametrize(
    ("build", "fact"),
    [
        (lambda both: aggregate(both, cep.max("due")), "timestamp(us) in u"),
        (lambda both: both.only("t").filter(col("due") > "yesterday"), "'yesterday'"),
        (lambda both: aggregate(both.only("t").map(dict), cep.sum("amount")), "'amount' has text"),
        (lambda both: both.only("t").group_by("due").asof_join(both.only("u"), tolerance=1), "(timestamp(us))"),
        (lambda both: both.only("t").group_by("n").asof_join(both.only("u").group_by("g"), tolerance=1), "(string)"),
    ],
)
def test_values_that_cannot_be_converted_cause_a_warning(build, fact, caplog):
    run(build, {"t": ORDERS, "u": ORDERS}, {"t": SCHEMA, "u": {"due": "timestamp(us)", "g": "string"}})
    assert [fact in one for one in caplog.messages] == [True]


@pytest.mark.parametrize(
    ("sent", "count"), [(1_767_600_000_000_000, 1), (1_767_600_000, 1), (1_767_600_000_001, 0), (5, 0)]
)
def test_undeclared_times_of_different_units_cause_a_warning(sent, count, caplog):
    run(lambda t: t.filter(LATE), {"t": [(0, {"sent": sent, "due": 1_767_600_000_000})]}, {})
    assert ["'sent' and 'due'" in one for one in caplog.messages] == [True] * count


def make_key_file():
    file = FileDescriptorProto(name="key.proto", package="acme", syntax="proto3")
    file.message_type.add(name="Key").field.add(name="id", number=1, type=Field.TYPE_STRING, label=1)
    return file


KEY_RECORD = {"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]}


@pytest.fixture(scope="module")
def registry_url():
    with local_registry() as registry:
        registry.schemas |= {n: Registered(json.dumps(one)) for n, one in enumerate(("string", "long", KEY_RECORD), 1)}
        registry.schemas[4] = Registered("", "PROTOBUF", serialized(make_key_file()))
        registry.schemas[5] = Registered('{"type": "string"}', "JSON")
        yield f"http://{registry.address}"


def join_table(both):
    return both.only("t").group_by("id").table_join(both.only("table"))


@pytest.mark.parametrize(
    ("value", "key"),
    [
        ("c-17", [avro("string", "c-17", 1)]),
        ("c-17", [avro("string", "c-17", 1)[5:], {"__key_schema_id": prefix(1)}]),
        (17, [avro("long", 17, 2)]),
        (17.0, [avro(KEY_RECORD, {"id": 17}, 3)]),
        ("c-17", [prefix(4) + protobuf(make_key_file(), "acme.Key", {"id": "c-17"}, b"\0")]),
        ("c-17", [prefix(5) + b'"c-17"']),
        ("é", ['"\\u00e9"']),
        (True, ['{"id": true}']),
        (17, ['{"schema": {"type": "struct"}, "payload": {"id": 17}}']),
    ],
)
def test_a_table_join_decodes_scalar_keys_unless_the_app_is_older(value, key, registry_url, release, caplog):
    events = {"t": [(ms, {"id": value}) for ms in (1, 3)], "table": [(0, {"n": 1}, *key), (2, None, *key)]}
    rows = run(join_table, events, {}, schema_registry=registry_url, shuffle=1)
    assert (list_values(rows, "n_right"), caplog.messages) == ([1, None], [])
    release()
    assert list_values(run(join_table, events, {}, schema_registry=registry_url), "n_right") == [None, None]
    assert ["version=2" in one for one in caplog.messages] == [True]


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("key", ["007", "1.50", '"quoted"', '{"a": 1, "b": 2}', "{", "2026-01-05"])
def test_a_key_that_equals_the_attribute_as_text_still_matches(key, is_released, release, caplog):
    if is_released:
        release()
    schemas = {"t": {"id": "timestamp"}} if key.startswith("2026") else {}
    rows = run(join_table, {"t": [(1, {"id": key})], "table": [(0, {"n": 1}, key)]}, schemas)
    assert (list_values(rows, "n_right"), caplog.messages) == ([1], [])


@pytest.mark.parametrize(("table", "count"), [([], 0), ([(0, {"n": 1}, "C-17")], 1)])
def test_a_join_that_never_matches_warns_if_its_table_has_rows(table, count, caplog):
    run(join_table, {"t": [(1, {"id": "c-17"})], "table": table}, {})
    assert ["'c-17'" in one and "'C-17'" in one for one in caplog.messages] == [True] * count
