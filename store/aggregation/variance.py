"""Numerically stable variance by group.

A state is a row of four words: the count, a pivot, the mean relative to the pivot, and the sum of squared deviations
from the mean. The pivot is one of the group's values. The differences from it are small, and exact for longs, which
avoids cancellation for similar prices or nanosecond timestamps. States are combined as in Chan, Golub and LeVeque,
"Updating formulae and a pairwise algorithm for computing sample variances", 1979.
"""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..model.blocks import Int64Array
from ..model.segment_sums import LOW_BITS, LOW_MASK, Rows
from ..model.summaries import AttributeSummary

# A sum of squares has a relative error of about 1e-14. If at least this fraction remains after subtracting the mean's
# share, the remainder has a relative error of about 1e-9.
REMAINDER_MIN: Final = 1e-5
COUNT, PIVOT, MEAN, SQUARES = range(4)

Doubles = NDArray[np.float64]


def reduce_variances(values: NDArray[np.generic], starts: Rows) -> Int64Array:
    """Return the state of each segment of int64 or float64 values."""
    counts, words = np.diff(starts, append=len(values)), values.view(np.int64)
    # Values that overflow a double give an infinite or undefined variance.
    with np.errstate(over="ignore", invalid="ignore"):
        remainder = _subtract(words, np.repeat(words[starts], counts), is_double=values.dtype == np.float64)
        means = np.add.reduceat(remainder, starts) / counts
        remainder -= np.repeat(means, counts)
        return _pack(counts, words[starts], means, np.add.reduceat(remainder * remainder, starts))


def merge_variances(left: Int64Array, right: Int64Array, *, is_double: bool) -> Int64Array:
    before, added = left[:, COUNT], right[:, COUNT]
    first, second = left.view(np.float64), right.view(np.float64)
    with np.errstate(over="ignore", invalid="ignore"):
        between = _subtract(right[:, PIVOT], left[:, PIVOT], is_double=is_double) + (second[:, MEAN] - first[:, MEAN])
        share = added / (before + added)
        squares = first[:, SQUARES] + second[:, SQUARES] + between * between * (before * share)
        merged = _pack(before + added, left[:, PIVOT], first[:, MEAN] + between * share, squares)
    return np.where((before == 0)[:, None], right, np.where((added == 0)[:, None], left, merged))


def finish_variances(states: Int64Array) -> Doubles:
    """Return the sample variances. They are meaningless for fewer than two values."""
    return states.view(np.float64)[:, SQUARES] / np.maximum(1, states[:, COUNT] - 1)


def convert_summaries(summaries: Sequence[AttributeSummary], *, is_double: bool) -> Int64Array:
    """Convert precomputed summaries to states. `try_squared_deviations` must succeed for each."""
    pivots = [one.min if isinstance(one.min, int | float) else 0 for one in summaries]
    means = [
        (one.sum - one.count * pivot + one.sum_error) / max(1, one.count)
        for one, pivot in zip(summaries, pivots, strict=True)
    ]
    squares = [try_squared_deviations(one) for one in summaries]
    assert None not in squares, "the sums are too imprecise for a variance"
    words = np.array(pivots, np.float64 if is_double else np.int64).view(np.int64)
    counts = np.array([one.count for one in summaries], np.int64)
    return _pack(counts, words, np.array(means, np.float64), np.array(squares, np.float64))


def try_squared_deviations(summary: AttributeSummary) -> float | None:
    """Return the sum of squared deviations from the mean, or None if the summary's sums are too imprecise."""
    if summary.count < 2 or summary.min == summary.max:
        return 0.0
    squares = summary.sum_of_squares
    remainder = squares - summary.total * summary.total / summary.count
    return remainder if remainder >= REMAINDER_MIN * squares and math.isfinite(remainder) else None


def _pack(counts: Int64Array, pivots: Int64Array, means: Doubles, squares: Doubles) -> Int64Array:
    return np.column_stack([counts, pivots, means.view(np.int64), squares.view(np.int64)])


def _subtract(words: Int64Array, pivots: Int64Array, *, is_double: bool) -> Doubles:
    """Subtract pivots from values. A difference of int64 values may need 65 bits, and is rounded only once."""
    if is_double:
        return words.view(np.float64) - pivots.view(np.float64)
    high = ((words >> LOW_BITS) - (pivots >> LOW_BITS)).astype(np.float64)
    return high * float(1 << LOW_BITS) + ((words & LOW_MASK) - (pivots & LOW_MASK))
