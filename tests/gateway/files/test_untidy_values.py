"""Markers and values of another type in JSON files, for new topics and for those with a schema."""

import json

import pytest

from gateway.files.errors import FileError
from gateway.files.options import ReadOptions, required_types
from gateway.files.reader import read_file
from gateway.files.schema_proposal import propose_schema
from store.model.schema import Schema


def read_values(values, **options):
    content = "".join(json.dumps({"v": value}) + "\n" for value in values).encode()
    return read_file(content, ReadOptions(time="now", **options), name="a.jsonl")


@pytest.mark.parametrize(
    ("values", "declaration"),
    [
        ([1, "N/A", 2, ""], "long"),
        ([1.5, "-", "null"], "double"),
        (["9.50", "n/a", "18.50"], "double"),
        ([True, ""], "boolean"),
        (["2026-01-05T09:30:00Z", "NaT"], "timestamp"),
        (["NA", "US"], "string"),
        (["NA", ""], "string"),
        ([1, "N/A", "many"], None),
        (["Dune"] * 99 + [1984], "string"),
        (["2026-01-05T09:30:00Z"] * 99 + [1767605400000], None),
    ],
)
def test_markers_do_not_decide_the_type_of_a_column(values, declaration):
    assert propose_schema([read_values(values)])[0].get("v") == declaration


@pytest.mark.parametrize(
    ("declaration", "fitting", "misfit"),
    [
        ("double", [1, "12.5", "N/A"], "1,5"),
        ("long", [1, "007", ""], "2.5"),
        ("boolean", [True, "false", "-"], "yes"),
        ("timestamp", ["2026-01-05T09:30:00Z", "1767605400000", ""], "soon"),
        ("string", ["a", 17, 1.5, True], [1]),
    ],
)
def test_a_file_may_have_the_values_that_its_attribute_converts(declaration, fitting, misfit):
    types = required_types(Schema.of({"v": declaration}))
    (piece,) = read_values(fitting, types=types).records()
    assert [json.loads(value)["v"] for value in piece.values] == fitting
    with pytest.raises(FileError, match=f"line {len(fitting) + 1}"):
        read_values([*fitting, misfit], types=types)


def test_a_guessed_long_takes_quoted_fractions():
    types = required_types(Schema.of({"v": "long"}))
    (piece,) = read_values([1, "2.5"], types=types, guessed=frozenset({"v"})).records()
    assert len(piece.values) == 2


def test_a_column_that_is_read_as_a_long_and_as_a_double_requires_neither():
    assert required_types(Schema.of({"v": "double", "exact": "long from v"})) == {}
