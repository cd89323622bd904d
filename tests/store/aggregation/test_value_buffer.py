"""Quantiles and distinct counts: exact within the limit of values, and an error above it."""

import numpy as np
import pytest

from store.aggregation.distinct import DistinctCounts
from store.aggregation.quantiles import GroupQuantiles
from store.aggregation.value_buffer import ValueBudget, ValueBuffer
from store.errors import QueryTooLargeError
from store.model.blocks import Column
from store.model.queries import Function, Measure

RANKS = (0.01, 0.5, 0.99, 0.999)


def feed(found: GroupQuantiles, values: np.ndarray, groups: np.ndarray) -> GroupQuantiles:
    for start in range(0, len(values), 8_192):
        at = slice(start, start + 8_192)
        found.fold(groups[at], values[at])
    found.finalize(int(groups.max()) + 1)
    return found


def test_quantiles_are_exact_within_the_memory_limit() -> None:
    rng = np.random.default_rng(1)
    values, groups = rng.normal(size=9_000), rng.integers(0, 40, 9_000)
    found = feed(GroupQuantiles(RANKS), values, groups)
    for group in range(40):
        for rank in RANKS:
            assert found.results[rank][group] == pytest.approx(np.quantile(values[groups == group], rank), rel=1e-12)


def test_distinct_values_of_every_type() -> None:
    found = DistinctCounts()
    columns = [
        Column(np.array([1, 1, 2, 1, 0], np.int32), None, ["a", "b", "c"]),
        Column(np.array([0, 0, 0, 0, 0], np.int32), None, ["c"]),
        Column(np.array([0.0, -0.0, 1.5, 0.1, 0.1])),
        Column(np.array([True, False, True, True, False])),
    ]
    for group, column in ((0, columns[0]), (0, columns[1]), (1, columns[2]), (2, columns[3])):
        found.fold(np.full(5, group), column, np.arange(5))
    found.finalize(4)
    assert found.counts.tolist() == [3, 3, 2, 0]


def add(buffer: ValueBuffer, values) -> None:
    buffer.add(np.zeros(len(values), np.int32), np.array(values))


def test_buffers_share_the_budget_by_need_and_a_set_needs_each_value_once(monkeypatch) -> None:
    monkeypatch.setattr("store.aggregation.value_buffer.VALUES_MAX", 1_000)
    large, small = ValueBuffer(), ValueBuffer(is_set=True)
    measures = [Measure(Function.QUANTILE, "a.b", "p99", 0.99), Measure(Function.DISTINCT, "order")]
    budget = ValueBudget([large, small], measures)
    add(large, range(990))
    for _ in range(500):
        add(small, range(10))
        budget.check()
        assert len(large) + len(small) <= 1_500
    budget.check(is_complete=True)

    add(small, [10])
    with pytest.raises(QueryTooLargeError) as raised:
        budget.check(is_complete=True)
    for remedy in ('quantile_cont("a.b", 0.99)', 'count(DISTINCT "order")', 'approx_count_distinct("order")'):
        assert remedy in str(raised.value)


def test_quantiles_fail_as_soon_as_they_exceed_the_budget(monkeypatch) -> None:
    monkeypatch.setattr("store.aggregation.value_buffer.VALUES_MAX", 1_000)
    buffer = ValueBuffer()
    add(buffer, [1] * 1_001)
    with pytest.raises(QueryTooLargeError, match="1,000 values"):
        ValueBudget([buffer], [Measure(Function.QUANTILE, "ms", "median", 0.5)]).check()
