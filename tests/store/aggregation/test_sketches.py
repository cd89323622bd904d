"""The sketches against exact results: their errors, their memory, merging and their encoding."""

import math

import msgspec
import numpy as np
import pytest

from store.aggregation.sketches import DistinctSketch, QuantileSketch
from store.aggregation.value_buffer import DETAIL_MAX, DETAIL_MIN

RANKS = (0.0001, 0.01, 0.25, 0.5, 0.75, 0.99, 0.9999)
ORDERS = {
    "random": lambda values: values,
    "ascending": np.sort,
    "descending": lambda values: np.sort(values)[::-1],
}


def summarize(kind, detail, parts):
    sketch = kind.of(detail)
    for part in parts:
        sketch.add(part)
    return sketch


def find_rank_error(sketch, values):
    return max(abs(float((values <= sketch.at(rank)).mean()) - rank) for rank in RANKS)


@pytest.mark.parametrize(("detail", "error"), [(DETAIL_MAX, 0.001), (DETAIL_MIN, 0.01)])
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("part_count", [1, 7, 500])
def test_quantiles_are_within_the_documented_error_in_bounded_memory(detail, error, order, part_count):
    values = ORDERS[order](np.random.default_rng(part_count).lognormal(size=200_001))
    sketch = summarize(QuantileSketch, detail, np.array_split(values, part_count))
    assert find_rank_error(sketch, values) < error
    assert sketch.size < 3.2 * detail


@pytest.mark.parametrize("size", [20, 100, 250, 300])
def test_the_errors_of_equal_batches_do_not_add_up(size):
    batch = np.random.default_rng(size).normal(size=size)
    sketch = summarize(QuantileSketch, DETAIL_MIN, [batch] * 1_000)
    for rank in np.linspace(0.01, 0.99, 99):
        assert (batch < sketch.at(rank)).mean() - 0.01 < rank < (batch <= sketch.at(rank)).mean() + 0.01


def test_quantiles_survive_encoding_merging_and_coarsening():
    rng = np.random.default_rng(1)
    parts = [rng.normal(loc=number, size=size) for number, size in enumerate((50_000, 300, 9_000, 120_000))]
    merged = QuantileSketch.of(DETAIL_MAX)
    for part in parts:
        merged.merge(QuantileSketch.deserialize(summarize(QuantileSketch, DETAIL_MAX, [part]).serialize()))
    coarse = merged.coarsen(DETAIL_MIN)
    assert find_rank_error(merged, np.concatenate(parts)) < 0.001
    assert find_rank_error(coarse, np.concatenate(parts)) < 0.01
    assert coarse.size < 3.2 * DETAIL_MIN


def test_quantiles_keep_infinities_and_skip_values_that_are_not_numbers():
    sketch = summarize(QuantileSketch, DETAIL_MIN, [np.array([math.nan, math.inf, 1.0, -math.inf])])
    assert [sketch.at(rank) for rank in (0.1, 0.5, 0.9)] == [-math.inf, 1.0, math.inf]
    assert math.isnan(summarize(QuantileSketch, DETAIL_MIN, [np.array([math.nan])]).at(0.5))


@pytest.mark.parametrize(("detail", "typical"), [(DETAIL_MAX, 0.006), (DETAIL_MIN, 0.023)])
@pytest.mark.parametrize("count", [300, 5_000, 80_000, 300_000])
def test_distinct_counts_have_the_documented_typical_error(detail, typical, count):
    numbers = np.arange(count)
    inputs = [numbers, -numbers, numbers << 32, numbers * 1_000 + 1_700_000_000_000]
    inputs += [(numbers / divisor).view(np.int64) for divisor in (1, 4, 100)]
    errors = [summarize(DistinctSketch, detail, [values, values[::3]]).count / count - 1 for values in inputs]
    assert math.sqrt(np.mean(np.square(errors))) < 1.6 * typical


def test_merged_sketches_of_distinct_values_equal_one_sketch_of_the_lowest_detail():
    first, second = np.arange(60_000), np.arange(40_000, 90_000)
    expected = summarize(DistinctSketch, DETAIL_MIN, [first, second])
    merged = summarize(DistinctSketch, DETAIL_MAX, [first])
    merged.merge(DistinctSketch.deserialize(summarize(DistinctSketch, DETAIL_MIN, [second]).serialize()))
    assert merged.serialize() == expected.serialize()
    assert summarize(DistinctSketch, DETAIL_MAX, [first, second]).coarsen(DETAIL_MIN).count == expected.count
    assert (merged.size, DistinctSketch.of(DETAIL_MIN).count) == (DETAIL_MIN, 0)


@pytest.mark.parametrize("kind", [QuantileSketch, DistinctSketch])
def test_a_sketch_that_is_cut_short_or_comes_from_another_release_is_rejected(kind):
    data = summarize(kind, DETAIL_MIN, [np.arange(1_000)]).serialize()
    for length in (4, 5, len(data) - 1):
        with pytest.raises((ValueError, msgspec.DecodeError)):
            kind.deserialize(data[:length])
    # Apache DataSketches begins with the size of its preamble, its version and the family of the sketch.
    with pytest.raises(ValueError, match="until all nodes run the same release"):
        kind.deserialize(bytes([5, 1, 15]) + data[3:])
