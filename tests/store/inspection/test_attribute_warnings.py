"""Which samples give warnings, and that the command of a warning removes it."""

import json
import shlex

import pytest

from store.decoding.schema_cache import SchemaKind
from store.inspection.attribute_warnings import inspect_sample
from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.range_warnings import explain_examples
from store.inspection.samples import Sample
from store.inspection.topic_warnings import select_warnings
from store.model.events import Record
from store.model.schema import Schema, alter_schema
from tests.support.registry_fixtures import avro, registered

T = 1_767_605_400_000


def make_sample(values, key=None, headers=()):
    encoded = [one if one is None or isinstance(one, bytes) else json.dumps(one).encode() for one in values]
    return Sample([SampledRecord(2, Record(10 + row, T, key, one, headers)) for row, one in enumerate(encoded)])


def find(declared, values, **parts):
    return inspect_sample("t", Schema.of(declared), make_sample(values, **parts)).warnings


def apply(schema, command):
    words = shlex.split(command)
    changes = dict(words[at + 1].split("=") for at, word in enumerate(words) if word == "--attribute")
    return alter_schema(schema, changes, should_expand_names=True)


@pytest.mark.parametrize(
    ("declared", "values", "problem"),
    [
        ({"x": "long as y"}, [{"x": 1}, {"x": 2.5}], "mistyped"),
        ({"x": "string"}, [{"x": {"a": 1, "b": 2}}], "mistyped"),
        ({"x": "timestamp"}, [{"x": T // 1000}], "wrong_unit"),
        ({"x": "timestamp"}, [{"x": T * 1000}], "wrong_unit"),
        ({"x": "timestamp"}, [{"x": str(T * 10**6)}], "wrong_unit"),
        ({"x": "timestamp(s)"}, [{"x": T}], "wrong_unit"),
        ({"x": "timestamp(ns)"}, [{"x": T}], "wrong_unit"),
        ({"x": "timestamp(s)"}, [{"x": T * 10**6}], "mistyped"),
        ({"a.b": "double"}, [{"a": {"b": "1.5"}}], "missing"),
        ({"price": "double"}, [{"Price": 1}], "missing"),
        ({"price": "double"}, [{"price": 1}, {"price": 2}, {"Price": 1}], "missing"),
        ({"host": "string"}, [[{"host": "a"}]], "missing"),
        ({"t": "string from _key.Tenant"}, [{}], "missing"),
        ({"t": "string from _headers.Trace-Id"}, [{}], "missing"),
    ],
)
def test_the_command_of_a_warning_removes_it(declared, values, problem):
    schema, sample = Schema.of(declared), make_sample(values, b'{"tenant": "a"}', [("trace-id", b"7")])
    [warning] = inspect_sample("t", schema, sample).warnings
    assert warning.problem == problem
    assert warning.message.endswith(warning.command)
    assert select_warnings(inspect_sample("t", apply(schema, warning.command), sample).warnings, None) == []


def test_a_warning_has_the_share_an_example_and_the_computed_columns():
    [warning] = find({"x": "double", "y": "double = x * 2"}, [{"x": 1}] * 5 + [{"x": "many"}] + [{"x": 1}] * 194)
    assert (warning.count, warning.total, warning.partition, warning.offset) == (1, 200, 2, 15)
    assert warning.columns == ["x", "y"]
    assert all(fact in warning.message for fact in ("0.5%", '"many"', "offset 15"))


@pytest.mark.parametrize(
    ("declared", "values"),
    [
        ({"x": "long"}, [{"x": 1}, {}]),
        ({"x": "long"}, [{"x": 1}, {"x": None}, {"x": None}, None]),
        ({"x": "long from before.x"}, [{"before": {"x": 1}}, *[{"before": None, "after": {"x": 1}}] * 3]),
        ({"x": "timestamp"}, [{"x": 5}, {"x": T}, {"x": -T}]),
        ({"x": "timestamp"}, [{"x": "1970-02-01T00:00:00Z"}]),
        ({"x": "timestamp"}, [{"x": 31 * 86_400_000}]),
        ({"x": "long"}, [None] * 20),
    ],
)
def test_optional_fields_tombstones_and_plausible_times_give_no_warning(declared, values):
    assert find(declared, values) == []


def test_a_sparse_attribute_is_a_hint_that_concerns_no_query():
    warnings = find({"x": "long", "never": "long"}, [{"x": 1}, {}, {}] * 4)
    assert [one.problem for one in find({"never": "long"}, [{}])] == ["sparse"]
    assert [one.attribute for one in select_warnings(warnings, None)] == ["never"]
    assert [one.problem for one in warnings] == ["sparse", "missing"]
    assert select_warnings(warnings, ["x", "_ts"]) == []


def test_unreadable_values_give_one_warning_for_all_attributes():
    [warning] = find({"x": "long", "y": "long"}, [b"plain text", b"42", None, {"x": 1, "y": 1}])
    assert (warning.problem, warning.count, warning.columns) == ("unreadable", 2, ["x", "y"])


def test_mixed_units_get_no_command():
    [warning] = find({"x": "timestamp"}, [{"x": T}, {"x": T // 1000}])
    assert (warning.problem, warning.command) == ("wrong_unit", None)


def test_a_proposal_reads_every_field_without_a_warning():
    values = [
        {
            "device": {"id": "12", "on": True},
            "readings": {"temp_c": 20 + n / 2 if n % 2 else 20, "count": n},
            "price": f"{n}.50",
            "items": [n],
            "labels": {f"name{n}": 1},
            "mixed": n if n % 2 else "a",
            "ts": T // 1000 + n,
            "timeUnixNano": str(T * 10**6),
            "seen": "2026-01-05T09:30:00.123456Z",
            "order_id": T,
            "a.b": 1,
            "two words": {"c.d": 1},
            "bad\x1bname": 1,
        }
        for n in range(30)
    ]
    sample = make_sample([*values, None])
    proposal = propose("t", None, sample)
    assert {one.name: one.declaration for one in proposal.attributes} == {
        "device.id": "string",
        "device.on": "boolean",
        "readings.temp_c": "double",
        "readings.count": "long",
        "price": "double",
        "items": "json",
        "labels": "json",
        "mixed": "string",
        "ts": "timestamp(s)",
        "timeUnixNano": "timestamp(ns)",
        "seen": "timestamp(us)",
        "order_id": "long",
        "a.b": "long",
        '"two words"."c.d"': "long",
    }
    assert (proposal.time.path, proposal.time.format, proposal.omitted) == ("ts", "s", 1)
    schema = apply(None, proposal.command)
    inspection = inspect_sample("t", schema, sample)
    assert inspection.warnings == []
    assert {inspection.counts.get(name).set for name in schema.attributes} == {30}
    assert propose("t", schema, sample, needs_time=False).command is None


def test_a_proposal_enters_a_list_at_the_top_and_counts_unreadable_values():
    proposal = propose("t", None, make_sample([[{"host": "a", "time": T / 1000}], b"text"]))
    assert [one.name for one in proposal.attributes] == ["[0].host", "[0].time"]
    assert (proposal.time.path, proposal.unreadable) == ("[0].time", 1)


def test_a_proposal_suggests_a_copy_only_if_the_stored_timestamps_differ_from_the_time_field():
    assert propose("t", None, make_sample([{"ts": T - 500}])).time.copy_command is None
    time = propose("t", None, make_sample([{"ts": T - 60_000}])).time
    assert time.copy_command == "timesplit topics copy t t-timed --time ts --time-format ms"


def test_a_proposal_reads_the_headers_of_binary_cloud_events():
    names = ("ce_type", "ce_source", "ce_subject")
    headers = [("ce_time", b"2026-01-05T09:30:00Z"), ("ce_id", b"1"), *((name, b"7") for name in names)]
    sample = make_sample([{"created": T}], headers=headers)
    proposal = propose("t", None, sample)
    assert (proposal.time.path, proposal.time.format) == ("_headers.ce_time", "rfc3339")
    assert {one.name: one.declaration for one in proposal.attributes[1:]} == {
        name: f"string from _headers.{name}" for name in names
    }
    schema = apply(None, proposal.command)
    assert inspect_sample("t", schema, sample).warnings == []
    assert propose("t", schema, sample).attributes == []


def test_a_proposal_keeps_the_most_frequent_fields_within_the_limit():
    proposal = propose("t", None, make_sample([{f"f{n}": 1 for n in range(300)}, {"f299": 1}]))
    assert (len(proposal.attributes), proposal.omitted, proposal.attributes[-1].name) == (256, 44, "f299")


def test_a_topic_that_ignores_schema_ids_in_headers_is_given_the_setting():
    schema = Schema.of({"x": "long", "k": "long from _key.id"}).with_header_ids(is_read=False)
    headers = [(name, b"\1" + bytes(16)) for name in ("__value_schema_id", "__key_schema_id")]
    sample = make_sample([b"\2"] * 10, key=b"\2", headers=headers)
    warnings = inspect_sample("t", schema, sample).warnings
    assert [one.columns for one in warnings] == [["x"], ["k"]]
    assert all("timesplit topics alter t --config schema.ids.headers=true" in one.message for one in warnings)
    assert not sample.missing_schemas


def test_a_field_of_one_measurement_among_others_gives_no_warning():
    records = make_sample([b"cpu idle=1"] * 20 + [b"disk used=2"]).records
    schema = Schema.of({"used": "double", "free": "double"}).with_lines(is_read=True)
    warnings = inspect_sample("t", schema, Sample(records, reads_lines=True)).warnings
    assert [(one.attribute, one.problem) for one in warnings] == [("free", "missing")]


@pytest.mark.parametrize(("name", "kind", "fact"), [("note", "string", "UTF-8"), ("price", "double", "infinite")])
def test_an_unusable_avro_field_is_not_said_to_be_null(tmp_path, name, kind, fact):
    writer = {
        "type": "record",
        "name": "R",
        "fields": [{"name": "note", "type": "string"}, {"name": "price", "type": "double"}],
    }
    value = avro(writer, {"note": "abc", "price": float("inf")}).replace(b"abc", b"a\xffc")
    sample = Sample(make_sample([value]).records, registered(tmp_path, {7: (SchemaKind.AVRO, json.dumps(writer), ())}))
    schema = Schema.of({name: kind})
    [warning] = inspect_sample("t", schema, sample).warnings
    assert fact in warning.cause
    assert fact in explain_examples("t", schema, name, sample).cause
