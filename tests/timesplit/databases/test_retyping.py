"""Retyping an attribute reports the parts of its declaration that it drops."""

import re
import warnings

import pytest

import timesplit
from store.model.schema import Schema, alter_schema, list_dropped_parts
from timesplit.errors import DataWarning


@pytest.mark.parametrize(
    ("old", "new", "fact"),
    [
        ("timestamp(s) from a.b as at", "timestamp", "unit s"),
        ("timestamp(us)", "long", "unit us"),
        ("timestamp(ns) logical", "double = other + 1", "unit ns and `logical`"),
        ("long lenient logical", "double lenient", "drops `logical`"),
        ("timestamp(s)", "timestamp(us)", None),
        ("timestamp(s) lenient", "as at", None),
        ("timestamp(s)", None, None),
        ("long lenient", "double", None),
    ],
)
def test_a_dropped_part_is_reported_with_the_declaration_that_restores_it(old, new, fact):
    before = Schema.of({"x": old, "other": "timestamp(us)"})
    found = list_dropped_parts(before, after := alter_schema(before, {"x": new}))
    assert [fact in one for one in found] == ([True] if fact else [])
    for one in found:
        assert alter_schema(after, {"x": re.findall("'(.*?)'", one)[-1]}).declared() == before.declared()


def test_the_python_api_warns_once_the_change_is_made(tmp_path):
    with timesplit.open(tmp_path) as database:
        database.create_topic("t", schema={"at": "timestamp(s)"})
        with pytest.warns(DataWarning, match="'at' drops the unit s"):
            database.alter_topic("t", schema={"at": "timestamp"})
        with warnings.catch_warnings(record=True) as caught:
            database.alter_topic("t", schema={"at": "long"})
        assert caught == []
