"""Accumulators: the running state of an aggregate function, as an int64 array with one row per group.

A row of zeros is the empty state, and doubles are stored as their bits. `store/native/accumulators.h` uses the same
layouts:

    NULLS         the number of nulls
    SUM           for longs, the low and high word of a 128-bit integer; for doubles, the sum and its rounding error
    MIN, MAX      an unsigned rank of the value, which is greater for a better value; NaN is the greatest double
    FIRST, LAST   the timestamp, a reference to the event (`event_references`), and the value
    VARIANCE      see `variance`
"""

from enum import IntEnum
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from ..model.blocks import Int64Array
from ..model.queries import Function
from ..model.segment_sums import LOW_BITS, Rows, sum_segments
from .variance import merge_variances, reduce_variances

LONG_MAX: Final = (1 << 63) - 1
# The greatest magnitude up to which a double holds every integer.
EXACT_DOUBLE_MAX: Final = 1 << 53


class Accumulator(IntEnum):
    NULLS = 0
    SUM = 1
    MIN = 2
    MAX = 3
    FIRST = 4
    LAST = 5
    VARIANCE = 6


STATE_WORDS: Final = dict(zip(Accumulator, (1, 2, 1, 1, 3, 3, 4), strict=True))
EDGES: Final = (Accumulator.FIRST, Accumulator.LAST)
TIMESTAMP, REFERENCE, VALUE = range(3)
ACCUMULATORS: Final[dict[Function, tuple[Accumulator, ...]]] = {
    Function.COUNT: (),
    Function.SUM: (Accumulator.SUM,),
    Function.MEAN: (Accumulator.SUM,),
    Function.MIN: (Accumulator.MIN,),
    Function.MAX: (Accumulator.MAX,),
    Function.FIRST: (Accumulator.FIRST,),
    Function.LAST: (Accumulator.LAST,),
    Function.OHLC: (Accumulator.MIN, Accumulator.MAX, *EDGES),
    Function.STDDEV: (Accumulator.VARIANCE,),
    Function.VAR: (Accumulator.VARIANCE,),
    Function.QUANTILE: (),
    Function.DISTINCT: (),
}
_RANK_FLIPS: Final = {Accumulator.MIN: LONG_MAX, Accumulator.MAX: ~LONG_MAX}


def to_words(values: NDArray[np.generic]) -> Int64Array:
    """Return values as they are stored in a state: doubles as their bits, and everything else as int64."""
    return values.view(np.int64) if values.dtype == np.float64 else values.astype(np.int64, copy=False)


def to_ranks(accumulator: Accumulator, values: NDArray[Any]) -> Int64Array:
    """Convert int64 or float64 values to the states of MIN or MAX."""
    words = to_words(values)
    if values.dtype == np.float64:
        words = np.where(np.isnan(values), LONG_MAX, words ^ (words >> 63 & LONG_MAX))
    return words ^ _RANK_FLIPS[accumulator]


def from_ranks(accumulator: Accumulator, ranks: Int64Array, *, is_double: bool) -> NDArray[np.generic]:
    words = ranks ^ _RANK_FLIPS[accumulator]
    return (words ^ (words >> 63 & LONG_MAX)).view(np.float64) if is_double else words


def reduce_segments(accumulator: Accumulator, values: NDArray[np.generic], starts: Rows) -> Int64Array:
    """Return the SUM, MIN, MAX or VARIANCE state of each segment of int64 or float64 values."""
    if accumulator is Accumulator.VARIANCE:
        return reduce_variances(values, starts)
    if accumulator is not Accumulator.SUM:
        return np.maximum.reduceat(to_ranks(accumulator, values).view(np.uint64), starts).view(np.int64)[:, None]
    sums = sum_segments(values, starts)
    first, second = sums["sum"], sums["rest"]
    if values.dtype == np.float64:
        return np.column_stack([first, second]).view(np.int64)
    upper = np.column_stack([first << LOW_BITS, first >> LOW_BITS])
    return _add_longs(upper, np.column_stack([second, np.zeros_like(second)]))


def merge_states(accumulator: Accumulator, left: Int64Array, right: Int64Array, *, is_double: bool) -> Int64Array:
    """Merge the states of disjoint sets of events, row by row. FIRST and LAST are merged by `EventReferences`."""
    match accumulator:
        case Accumulator.NULLS:
            return left + right
        case Accumulator.SUM:
            return _add_doubles(left, right) if is_double else _add_longs(left, right)
        case Accumulator.MIN | Accumulator.MAX:
            return np.maximum(left.view(np.uint64), right.view(np.uint64)).view(np.int64)
        case Accumulator.VARIANCE:
            return merge_variances(left, right, is_double=is_double)
        case _:
            raise AssertionError(f"{accumulator.name} needs event positions")


def finish_double_sums(states: Int64Array) -> NDArray[np.float64]:
    doubles = states.view(np.float64)
    sums, errors = doubles[:, 0], doubles[:, 1]
    # A sum that overflows is infinite, and its error is undefined.
    with np.errstate(over="ignore", invalid="ignore"):
        return np.where(np.isfinite(errors), sums + errors, sums)


def finish_long_means(states: Int64Array, counts: Int64Array) -> NDArray[np.float64]:
    """Divide exact sums by positive counts, rounding only once."""
    low, high = states.T
    means = low / counts
    rows = np.flatnonzero((high != low >> 63) | (low > EXACT_DOUBLE_MAX) | (low < -EXACT_DOUBLE_MAX))
    if len(rows):
        totals = (high[rows].astype(object) << 64) + low[rows].view(np.uint64).astype(object)
        means[rows] = totals / counts[rows].astype(object)
    return means


def _add_longs(left: Int64Array, right: Int64Array) -> Int64Array:
    total = left + right
    total[:, 1] += total[:, 0].view(np.uint64) < left[:, 0].view(np.uint64)
    return total


def _add_doubles(left: Int64Array, right: Int64Array) -> Int64Array:
    first, second = left.view(np.float64), right.view(np.float64)
    with np.errstate(over="ignore", invalid="ignore"):
        total = first + second
        part = total[:, 0] - first[:, 0]
        total[:, 1] += (first[:, 0] - (total[:, 0] - part)) + (second[:, 0] - part)
    return total.view(np.int64)
