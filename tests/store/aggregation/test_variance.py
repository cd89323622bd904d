"""Numerical stability of variance: a large mean costs no precision, however the values are combined."""

import math
from statistics import variance

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.aggregation.variance import convert_summaries, finish_variances, merge_variances, try_squared_deviations
from store.model.blocks import Block, Column
from store.model.summaries import summarize_column
from tests.store.aggregation.test_group_table import fold, make_block
from tests.support.tiers import example_count

numbers = st.one_of(
    st.tuples(
        st.just(np.int64), st.integers(-(1 << 62), 1 << 62), st.lists(st.integers(-9, 9), min_size=2, max_size=30)
    ),
    st.tuples(st.just(np.float64), st.floats(-1e9, 1e9), st.lists(st.floats(-9, 9), min_size=2, max_size=30)),
)


@settings(max_examples=example_count(60), deadline=None)
@given(numbers, st.integers(0, 30))
def test_variance_is_precise_for_close_values_far_from_zero(asked, cut) -> None:
    kind, base, steps = asked
    values = np.array([base + step for step in steps], kind)
    name = "x" if kind is np.float64 else "n"
    parts = [part for part in (values[:cut], values[cut:]) if len(part)]
    blocks = [make_block(range(len(part)), b=[True] * len(part), **{name: part}) for part in parts]
    found = fold(blocks, f"var {name}", f"stddev {name}", by=["b"] * (cut % 2))
    expected = float(variance([value.item() for value in values]))
    assert found[f"var({name})"] == pytest.approx([expected], rel=1e-9, abs=1e-15)
    assert found[f"stddev({name})"] == pytest.approx([math.sqrt(expected)], rel=1e-9, abs=1e-15)


def test_variance_covers_the_full_int64_range() -> None:
    found = fold([make_block([0, 1], n=[-(1 << 63), (1 << 63) - 1])], "stddev n")
    assert found["stddev(n)"] == pytest.approx([2**64 / math.sqrt(2)])


def test_summaries_are_used_only_if_their_sums_are_precise_enough() -> None:
    rng = np.random.default_rng(1)
    near_zero, far_away = rng.normal(100, 30, 500), rng.normal(1e6, 0.01, 500)
    found = np.zeros((1, 4), np.int64)
    for values, is_precise in ((near_zero, True), (far_away, False), (np.full(9, 0.1), True)):
        positions = np.arange(len(values))
        summary = summarize_column(Block(positions, positions.astype(np.int32), positions), Column(values))
        assert (try_squared_deviations(summary) is not None) == is_precise
        if is_precise:
            found = merge_variances(found, convert_summaries([summary], is_double=True), is_double=True)
    assert finish_variances(found)[0] == pytest.approx(np.var([*near_zero, *[0.1] * 9], ddof=1), rel=1e-9)
