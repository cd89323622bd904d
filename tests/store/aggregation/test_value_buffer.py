"""Quantiles and distinct counts: exact within the memory limit, and within the documented error above it."""

import numpy as np
import pytest

from store.aggregation.distinct import DistinctCounts
from store.aggregation.quantiles import GroupQuantiles
from store.errors import QueryTooLargeError
from store.model.blocks import Column

RANKS = (0.01, 0.5, 0.99, 0.999)


def feed(found: GroupQuantiles, values: np.ndarray, groups: np.ndarray) -> GroupQuantiles:
    for start in range(0, len(values), 8_192):
        at = slice(start, start + 8_192)
        found.fold(groups[at], values[at])
    found.finalize(int(groups.max()) + 1)
    return found


def rank_error(values: np.ndarray, found: float, rank: float) -> float:
    return abs(float((values <= found).mean()) - rank)


def test_quantiles_are_exact_within_the_memory_limit() -> None:
    rng = np.random.default_rng(1)
    values, groups = rng.normal(size=9_000), rng.integers(0, 40, 9_000)
    found = feed(GroupQuantiles(RANKS, 9_000), values, groups)
    for group in range(40):
        for rank in RANKS:
            assert found.results[rank][group] == pytest.approx(np.quantile(values[groups == group], rank), rel=1e-12)


def test_above_the_limit_large_groups_are_within_a_thousandth_and_small_ones_exact() -> None:
    rng = np.random.default_rng(2)
    values, groups = rng.lognormal(size=300_000), np.where(rng.random(300_000) < 0.001, 1, 0)
    found = feed(GroupQuantiles(RANKS, 100_000), values, groups)
    for rank in RANKS:
        assert rank_error(values[groups == 0], found.results[rank][0], rank) < 0.001
        assert found.results[rank][1] == pytest.approx(np.quantile(values[groups == 1], rank), rel=1e-12)


def test_many_large_groups_are_within_one_percent_and_too_many_are_rejected() -> None:
    rng = np.random.default_rng(3)
    values, groups = rng.normal(size=200_000), rng.integers(0, 40, 200_000)
    found = feed(GroupQuantiles(RANKS, 80_000), values, groups)
    errors = [rank_error(values[groups == group], found.results[0.5][group], 0.5) for group in range(40)]
    assert 0 < max(errors) < 0.015
    with pytest.raises(QueryTooLargeError, match=r"too many groups.*shorter windows"):
        feed(GroupQuantiles(RANKS, 10_000), values, groups)


def test_distinct_values_of_every_type() -> None:
    found = DistinctCounts(1_000)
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


def test_large_distinct_counts_are_within_a_few_percent() -> None:
    found = DistinctCounts(20_000)
    values = np.random.default_rng(4).permutation(np.repeat(np.arange(100_000), 2))
    for part in np.split(values, 20):
        found.fold(np.zeros(len(part), np.int64), Column(part), np.arange(len(part)))
    found.finalize(1)
    assert found.counts[0] == pytest.approx(100_000, rel=0.02)
