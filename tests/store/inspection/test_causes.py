"""The causes of null attributes, and the declarations that would read the values."""

import shlex

import pytest

from store.inspection.causes import Unreadable, diagnose
from store.inspection.fix_commands import declare, fix_command, topics_command
from store.model.schema import Schema


def explain(name, declaration, *documents, has_values=False):
    schema = Schema.of({name: declaration})
    _, cause = diagnose(schema.field(name), documents, has_values=has_values)
    return cause.kind, cause.fix and declare(name, cause.fix, schema)


@pytest.mark.parametrize(
    ("name", "declaration", "document", "kind", "fix"),
    [
        ("x", "double", {"x": "N/A"}, "null", None),
        ("x", "long", {"x": "12.5"}, "wrong_type", "double"),
        ("x", "long", {"x": 12.5}, "wrong_type", "double"),
        ("x", "long", {"x": "7 kg"}, "wrong_type", "string"),
        ("x", "long", {"x": 2**63 + 1}, "wrong_type", "string"),
        ("x", "long", {"x": str(2**63 + 1)}, "wrong_type", "string"),
        ("x", "long", {"X": 2**63 + 1}, "other_spelling", "string from X"),
        ("x", "double", {"x": {"value": 3, "unit": "C"}}, "wrong_type", "double from x.value"),
        ("x", "double", {"x": [1, 2]}, "wrong_type", "json"),
        ("x", "timestamp", {"x": 1767605400}, "wrong_unit", "timestamp(s)"),
        ("x", "timestamp", {"x": 1767605400.5}, "wrong_unit", "timestamp(s)"),
        ("x", "timestamp", {"x": 1767605400000.5}, "wrong_type", "timestamp(ms)"),
        ("x", "timestamp(s)", {"x": 1767605400000000}, "wrong_unit", "timestamp(us)"),
        ("price", "double", {"Price": 1}, "other_spelling", "double from Price"),
        ("device_id", "string", {"deviceId": "a"}, "other_spelling", "string from deviceId"),
        ("ammount", "double", {"amount": "1.5"}, "other_spelling", "double from amount"),
        ("device_id", "string", {"device": {"id": "a"}}, "other_path", "string from device.id"),
        ("a.b", "long", {"a": {"b": 1}}, "other_path", "long from a.b"),
        ("n", "long", {"before": {"n": 1}, "after": {"n": 2}}, "other_path", "long from after.n"),
        ("sku", "string", {"items": [{"sku": "a"}]}, "other_path", "string from items[0].sku"),
        ("host", "string", [{"host": "a"}], "other_path", "string from [0].host"),
        ("n", "long from after.n", {"before": {"n": 1}, "after": None}, "null", None),
        ("n", "long from data.n", {"data": '{"n": 1}'}, "absent", None),
        ("n", "long", {"other": 1}, "absent", None),
        ("n", "long", {"\x1b[2J": {"n": 1}}, "absent", None),
        ("n", "long", Unreadable("empty"), "unreadable", None),
    ],
)
def test_each_cause_names_the_declaration_that_reads_the_value(name, declaration, document, kind, fix):
    assert explain(name, declaration, document) == (kind, fix)


def test_a_fix_suits_all_examples():
    assert explain("x", "long", {"x": "3"}, {"x": "4"}, {"x": "2.5"}) == ("wrong_type", "double")


def test_no_fix_is_offered_that_would_lose_the_values_of_other_records():
    assert explain("x", "double", {"x": "many"}, has_values=True) == ("wrong_type", None)
    assert explain("code", "long", {"country": {"code": 1}}, has_values=True) == ("absent", None)


@pytest.mark.parametrize(
    ("declaration", "values", "fix"),
    [
        ("long", [2.5], "double"),
        ("long", [" +.5"], "double"),
        ("long", [1e19], "double"),
        ("long", [2**63 + 1], "string"),
        ("long", ["00" + "9" * 40], "string"),
        ("timestamp", [1767605400000.5], "timestamp(ms)"),
        ("timestamp", ["1767605400.5"], "timestamp(ms)"),
    ],
)
def test_a_narrow_number_has_a_fix_that_keeps_the_other_values(declaration, values, fix):
    assert explain("x", declaration, *({"x": one} for one in values), has_values=True)[1] == fix


def test_an_example_value_is_short_and_has_no_control_characters():
    _, cause = diagnose(Schema.of({"x": "long"}).field("x"), [{"x": "\x1b[2J\n\x9b" + "a" * 1000}])
    assert cause.text.isprintable()
    assert len(cause.text) < 120


def test_commands_keep_names_as_single_shell_words():
    name = "it's $(x)"
    schema = Schema.of({name: "long"})
    _, cause = diagnose(schema.field(name), [{name: 1.5}])
    assert shlex.split(fix_command("t", schema, name, cause.fix))[3:] == ["t", "--attribute", f"{name}=double"]
    assert topics_command("propose", "-t", ["--apply"]) == "timesplit topics propose --apply -- -t"


def test_no_command_retypes_an_operand_of_a_formula_to_text():
    schema = Schema.of({"x": "long", "y": "double = x * 2"})
    _, cause = diagnose(schema.field("x"), [{"x": "a"}])
    assert fix_command("t", schema, "x", cause.fix) is None
