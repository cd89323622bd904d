"""Grouped aggregation equals brute force for any blocks and order, in C and in Python."""

import math
import random

import numpy as np
import pytest

from store import kernel
from store.aggregation.group_table import GroupTable
from store.aggregation.partial_aggregate import Coverage
from store.errors import InvalidQueryError, QueryTooLargeError
from store.model.blocks import Block, Column
from store.model.events import ALL_TIME, TIMESTAMP_MS_MAX
from store.model.queries import AggregateQuery, Complete, Function, Measure
from store.model.time_zones import load_zone
from store.query.aggregate_executor import build_result, plan_grouping
from store.query.arrow_results import to_aggregate_table
from tests.fuzz.group_folds import SCHEMA, fold_differences, pass_invalid_arguments
from tests.support.kernel import built_kernel


@pytest.fixture(params=["C", "Python"])
def each_implementation(request, monkeypatch):
    monkeypatch.setattr(kernel, "compiled", built_kernel() if request.param == "C" else None)


def make_block(timestamps, partition=0, **columns) -> Block:
    size = len(timestamps)
    own = {name: one if isinstance(one, Column) else Column(np.array(one)) for name, one in columns.items()}
    return Block(np.array(timestamps, np.int64), np.full(size, partition, np.int32), np.arange(size), own)


def fold(blocks, *measures, masks=None, **spec) -> dict[str, list]:
    measures = [Measure(Function(one.split()[0]), *one.split()[1:]) for one in measures]
    query = AggregateQuery(measures=measures, complete=Complete.WATERMARK, **spec)
    table = GroupTable(plan_grouping(query, SCHEMA))
    table.fold(blocks, masks or [None] * len(blocks), ALL_TIME)
    return to_aggregate_table(build_result(query, table, Coverage(ALL_TIME, ALL_TIME, 0, frozenset()))).to_pydict()


@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 300), marks=pytest.mark.evidence)])
def test_groups_equal_brute_force(seeds):
    for seed in seeds:
        assert list(fold_differences(random.Random(seed), kernel.compiled)) == [], f"seed {seed}"


def test_the_kernel_survives_invalid_arguments(monkeypatch):
    for seed in range(8):
        pass_invalid_arguments(random.Random(seed), built_kernel())
    monkeypatch.setattr(kernel, "compiled", built_kernel())
    with pytest.raises(ValueError, match="not in its dictionary"):
        fold([make_block([1], s=Column(np.array([2], np.int32), None, ["a", "b"]))], "count", by=["s"])


@pytest.mark.usefixtures("each_implementation")
def test_sums_of_doubles_survive_cancellation_between_blocks():
    blocks = [make_block([i], x=[value]) for i, value in enumerate([1e17, 1.0, -1e17, 1e-3])]
    assert fold(blocks, "sum x") == {"sum(x)": [1.001]}


@pytest.mark.parametrize("by", [[], ["b"]])
def test_sums_of_doubles_are_correctly_rounded_in_any_order(by, monkeypatch):
    monkeypatch.setattr(kernel, "compiled", built_kernel())
    rng = np.random.default_rng(1)
    values = rng.normal(size=20_000) * 10.0 ** rng.integers(-3, 9, 20_000)
    for count in (1, 7, 300):
        parts = np.array_split(rng.permutation(values), count)
        blocks = [make_block(range(len(part)), x=part, b=np.ones(len(part), np.bool_)) for part in parts]
        assert fold(blocks, "sum x", by=by)["sum(x)"] == [math.fsum(values)]


@pytest.mark.usefixtures("each_implementation")
@pytest.mark.parametrize("by", [[], ["b"]])
@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ([1e308] * 40, [math.inf, 1e308, 1e308]),
        ([1e308, -1e308] * 20, [0.0, -1e308, 1e308]),
        ([-math.inf, *[1.0] * 40], [-math.inf, -math.inf, 1.0]),
        ([-math.nan, math.inf, *[1.0] * 40], [math.nan, 1.0, math.nan]),
        ([0.0, -0.0], [0.0, -0.0, 0.0]),
    ],
)
def test_overflow_is_infinite_and_nan_is_the_greatest_value(values, expected, by):
    block = make_block(range(len(values)), x=values, b=[True] * len(values))
    found = fold([block], "sum x", "min x", "max x", by=by)
    assert repr([found[f"{name}(x)"][0] for name in ("sum", "min", "max")]) == repr(expected)


@pytest.mark.usefixtures("each_implementation")
def test_positions_are_read_only_to_break_a_tie_between_blocks():
    def without_positions(timestamps, values) -> Block:
        return Block(np.array(timestamps), None, None, {"x": Column(np.array(values))})

    blocks = [without_positions([2, 2], [1.0, 2.0]), without_positions([1, 1, 2, 3, 3], [3.0, 4.0, 5.0, 6.0, 7.0])]
    assert fold(blocks, "first x", "last x") == {"first(x)": [3.0], "last(x)": [7.0]}


def test_more_ties_than_one_call_reports_are_all_broken():
    size = 40_000
    blocks = [make_block([5] * size, one, g=np.arange(size), n=np.full(size, one)) for one in (1, 2, 0)]
    found = fold(blocks, "first n", "last n", by=["g"])
    assert found == {"g": list(range(size)), "first(n)": [0] * size, "last(n)": [2] * size}


@pytest.mark.usefixtures("each_implementation")
def test_only_the_used_strings_of_a_large_dictionary_are_read():
    class Million:
        def __len__(self):
            return 1_000_000

        def __getitem__(self, code):
            assert code in {7, 999_999}
            return f"w{code}"

    block = make_block([1, 2, 3], s=Column(np.array([999_999, 5, 7], np.int32), None, Million()))
    found = fold([block], "last s", masks=[np.array([True, False, True])], by=["s"])
    assert found == {"s": ["w7", "w999999"], "last(s)": ["w7", "w999999"]}


@pytest.mark.usefixtures("each_implementation")
def test_the_limit_on_groups_is_exact(monkeypatch):
    monkeypatch.setattr("store.aggregation.group_table.GROUPS_MAX", 1024)
    assert fold([make_block(range(1024))], "count", every_ms=1)["count"] == [1] * 1024
    with pytest.raises(QueryTooLargeError, match="1024 groups"):
        fold([make_block(range(1025))], "count", every_ms=1)


@pytest.mark.usefixtures("each_implementation")
def test_windows_work_at_the_end_of_time():
    last_ms = TIMESTAMP_MS_MAX - 1
    found = fold([make_block([0, last_ms])], "count", every_ms=1000)
    assert found["window_end"] == [1000, last_ms // 1000 * 1000 + 1000]
    spec = {"every_ms": 3_600_000, "zone": load_zone("Asia/Tokyo")}
    assert fold([make_block([0, last_ms])], "count", masks=[np.array([True, False])], **spec)["count"] == [1]
    with pytest.raises(InvalidQueryError, match="supported years"):
        fold([make_block([0, last_ms])], "count", **spec)
    with pytest.raises(InvalidQueryError, match=str(1 << 63)):
        fold([], "count", every_ms=1 << 63)
