"""`insert` warns if an attribute loses digits. The reference is what a query of the attribute returns."""

import ast
import json
import re
import warnings
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count
from unittest.mock import Mock

import pandas as pd
import pyarrow as pa
import pytest

import timesplit
from timesplit.databases import known_topics, parts
from timesplit.errors import DataWarning

BIG = 2**53 + 1
NS = 1_700_000_000_123_456_789
NUMBERS = [
    *(BIG, -BIG, BIG + 1, 7, 0.1 + 0.2, 1e15 + 0.5, 1e300),
    *map(Decimal, ("0.1234567890123456789", "99999999999999.99", "0.10000000000000000000", str(BIG))),
]
TOPIC_NUMBERS = count()


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    with timesplit.open(tmp_path_factory.mktemp("digits") / "data") as opened:
        yield opened


def create(database, schema):
    return database.create_topic(f"t{next(TOPIC_NUMBERS)}", partitions=1, schema=schema).name


def insert(database, topic, records):
    """Return the messages of the warnings about digits."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        database.insert(topic, records, time="now")
    found = [one for one in caught if "digits" in str(one.message)]
    assert all((one.category, one.filename) == (DataWarning, __file__) for one in found)
    return [str(one.message) for one in found]


def list_forms(row):
    table = pa.Table.from_pylist([row])
    return [row, [timesplit.Record(row)], iter([row]), table, table.to_reader()]


def apply_remedy(database, topic, message):
    database.alter_topic(topic, schema=ast.literal_eval(re.search(r"schema=(\{.*\})", message)[1]))


@pytest.mark.parametrize("path", ["x", "box.x", "items[1]"])
def test_a_number_gets_a_warning_exactly_if_the_double_differs(database, path):
    topic = create(database, {"v": f"double from {path}", "id": "long"})
    warned = []
    for number in NUMBERS:
        nested = {"x": {"x": number}, "box.x": {"box": {"x": number}, "x": BIG}, "items[1]": {"items": [None, number]}}
        for records in list_forms({**nested[path], "id": BIG}):
            messages = insert(database, topic, records)
            assert all(repr(path) in message for message in messages)
            warned.append((number, len(messages)))
    stored = database.events(topic, columns="v", order="arrival")["v"].to_pylist()
    expected = [
        (number, int(Decimal(repr(double)) != Decimal(str(number))))
        for (number, _), double in zip(warned, stored, strict=True)
    ]
    assert warned == expected


@pytest.mark.parametrize(("kind", "unit_ns"), [("timestamp", 10**6), ("timestamp(us)", 10**3), ("timestamp(ns)", 1)])
def test_a_time_gets_a_warning_exactly_if_it_is_finer_than_its_attribute(database, kind, unit_ns):
    topic = create(database, {"at": kind})
    for time_ns in (NS, NS - 789, NS - 456_789, NS - 456_788):
        time = pd.Timestamp(time_ns, tz=UTC)
        forms = [{"at": time}, pd.DataFrame({"at": [time]}), *list_forms({"at": time.isoformat()})]
        for records in forms:
            assert len(insert(database, topic, records)) == bool(time_ns % unit_ns), (time, records)


def test_other_spellings_get_the_warning(database):
    topic = create(database, {"a.b": "double", "at": "timestamp"})
    for records in (
        *list_forms({"a.b": str(BIG)}),
        timesplit.Record(json.dumps({"a": {"b": BIG}}).encode()),
        pa.table({"a.b": pa.array([BIG, None]).dictionary_encode()}),
        pd.DataFrame({"a.b": [BIG], "mixed": [1]}).reindex([0, 0]).assign(mixed=[1, "a"]),
        {"at": datetime(2026, 1, 5, 9, 30, 0, 7)},  # noqa: DTZ001 - a time without a zone is in UTC
    ):
        assert len(insert(database, topic, records)) == 1, records
    assert insert(database, topic, [timesplit.Record(None), timesplit.Record(b'\xff\0"b":%d' % BIG)]) == []


def test_a_call_warns_once_for_each_column_and_the_remedy_gives_the_digits(database, monkeypatch):
    monkeypatch.setattr(parts, "ROWS_MAX", 2)
    topic = create(database, {"x": "double", "at": "timestamp"})
    rows = [{"x": Decimal("0.1234567890123456789"), "at": pd.Timestamp(NS, tz=UTC)}] * 5
    messages = insert(database, topic, rows)
    assert len(messages) == 2
    for message in messages:
        apply_remedy(database, topic, message)
    assert insert(database, topic, rows) == []
    exact = database.events(topic, columns="x_exact,at_exact").to_pylist()
    assert exact == [{"x_exact": "0.1234567890123456789", "at_exact": NS}] * 10


def test_the_warning_never_raises(database, caplog):
    topic = create(database, {"x": "double"})
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert len(database.insert(topic, {"x": BIG})) == 1
    assert "rounds" in caplog.text


def test_ordinary_rows_need_no_schema_and_others_fetch_it_once_in_a_while(database, monkeypatch):
    topic = create(database, {"x": "double", "id": "long"})
    fetch = Mock(wraps=database._node.describe_for_insert)
    monkeypatch.setattr(database._node, "describe_for_insert", fetch)
    monkeypatch.setattr(known_topics, "AGE_S_MAX", 3_600)
    insert(database, topic, {"x": 0.1 + 0.2, "id": 1})
    assert fetch.call_count == 0
    for _ in range(3):
        insert(database, topic, {"x": 1.5, "id": BIG})
    assert fetch.call_count == 1
    monkeypatch.setattr(known_topics, "AGE_S_MAX", 0)
    insert(database, topic, {"x": 1.5, "id": BIG})
    assert fetch.call_count == 2
