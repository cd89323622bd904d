"""A list of dicts is converted by column, with the same outcome as an iterator, which is converted row by row."""

import random
import tracemalloc
import warnings
from collections import OrderedDict
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import numpy as np
import pandas as pd
import pytest

import timesplit
from sharding.topics.batch_builder import RecordColumns, build_batches, compute_size_bounds
from timesplit.databases import parts
from timesplit.databases.parts import split_into_parts
from timesplit.databases.records import EVENT_COLUMNS, Record, RecordConverter
from timesplit.errors import DataWarning, InvalidArgumentError

T = 1_767_605_400_000
AT = datetime(2026, 1, 5, 9, 30, tzinfo=UTC)
VALUES = [None, True, 1.5, float("nan"), 2**60 + 1, 'é"\n', b"\xff", Decimal("0.12345678901234567891"), AT, pd.NA]
VALUES += [timedelta(seconds=1), np.float32(0.1), np.arange(3), [{"a": 1}, {"b": []}]]
TIMES = [T, AT, "2026-01-05T09:30:01Z", pd.Timestamp(AT), np.int64(T + 5)]
KEYS = [None, None, "a", "é", b"b", 5, 5.0, float("nan")]
ODD_ROWS = [
    {},
    7,
    Record(b"raw"),
    OrderedDict(at=T, k="a", meta={"id": 1}),
    {"at": None, "k": "a", "meta": None},
    {"at": T // 1000, "k": 1.5, "meta": {"id": []}},
    {"at": T, "k": "a", "meta": {"id": 1}, "v": object()},
    {"at": T, "k": "a", "meta": {"id": 1}, 1: 2},
    {**dict.fromkeys(EVENT_COLUMNS), "_ts": T, "_value": b"original"},
]


def make_rows(rng: random.Random, count: int) -> list:
    return [
        {"at": rng.choice(TIMES), "k": rng.choice(KEYS), "meta": {"id": rng.choice(KEYS)}, "v": rng.choice(VALUES)}
        for _ in range(count)
    ]


def convert(given: object, converter: RecordConverter) -> list:
    """Return the records, size bounds and encoded batch of each part, followed by the error if there is one."""
    found = []
    try:
        for part in split_into_parts(given, converter):
            (batch,) = build_batches(part, {0: range(len(part))}, T, 1 << 20).batches
            found.append((list(part), compute_size_bounds(part), bytes(batch.content)))
    except InvalidArgumentError as error:
        found.append((str(error), type(error.__cause__)))
    return found


def test_a_list_gives_the_same_parts_and_errors_as_an_iterator(monkeypatch):
    monkeypatch.setattr(parts, "ROWS_MAX", 5)
    monkeypatch.setattr(parts, "READ_AHEAD_MAX", 10)
    for seed in range(300):
        rng = random.Random(seed)
        rows = make_rows(rng, rng.randrange(2, 25))
        converter = RecordConverter(rng.choice([None, "at"]), rng.choice([None, "k", "meta.id"]), T)
        assert all(isinstance(part, RecordColumns) for part in split_into_parts(rows, converter))
        if seed % 2:
            rows.insert(rng.randrange(len(rows)), rng.choice(ODD_ROWS))
        assert convert(rows, converter) == convert(iter(rows), converter), seed


def test_a_list_gets_the_same_positions_and_warnings_as_an_iterator(tmp_path):
    found = []
    for wrap in (list, iter):
        rng = random.Random(1)
        with timesplit.open(tmp_path / wrap.__name__) as database, warnings.catch_warnings(record=True) as issued:
            warnings.simplefilter("always", DataWarning)
            database.create_topic("t", partitions=3, schema={"v": "double"})
            positions = [
                database.insert(
                    "t", wrap(make_rows(rng, rng.randrange(1, 20))), time="now", key=rng.choice([None, "k"])
                )
                for _ in range(20)
            ]
        messages = [str(warning.message) for warning in issued if warning.category is DataWarning]
        assert messages
        found.append((positions, messages))
    assert found[0] == found[1]


def test_an_iterator_may_yield_one_dict_again_with_other_values():
    def reuse():
        row = {}
        for number in range(2):
            row["n"] = number
            yield row

    (part,) = split_into_parts(reuse(), RecordConverter(None, None, T))
    assert [record.value for record in part] == [b'{"n":0}', b'{"n":1}']


@pytest.mark.parametrize(
    "wrap",
    [
        list,
        iter,
        lambda rows: [Record(row) for row in rows],
        lambda rows: pd.DataFrame([{"n": "mixed"}, *rows]),
        lambda rows: pd.DataFrame({"nested": rows}),
    ],
    ids=["list", "iterator", "records", "mixed frame", "nested frame"],
)
def test_a_short_record_that_is_read_ahead_holds_little_memory(wrap):
    rows = [{"n": number} for number in range(2_000)]
    converter = RecordConverter(None, None, T)
    list(split_into_parts(wrap(rows[:2]), converter))  # Imports would be counted.
    given = wrap(rows)
    tracemalloc.start()
    try:
        found = list(split_into_parts(given, converter))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert sum(map(len, found)) >= len(rows)
    assert peak_bytes < 700 * len(rows)
