"""Sums, minimums and maximums over segments of a numeric column, the basis of block and group aggregates."""

from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from .. import kernel

LOW_BITS: Final = 32
LOW_MASK: Final = (1 << LOW_BITS) - 1

Rows = NDArray[np.intp]
Numbers = NDArray[Any]
# A row of DOUBLES or LONGS as Python numbers.
Sums = tuple[float, float, float, float, float]


def _row_dtype(kind: str) -> np.dtype[np.void]:
    return np.dtype([("sum", kind), ("rest", kind), ("squares", "f8"), ("least", kind), ("greatest", kind)])


DOUBLES: Final = _row_dtype("f8")
"""The row type for doubles: `sum` is the rounded sum, and `rest` is its rounding error."""
LONGS: Final = _row_dtype("i8")
"""The row type for longs. `sum` adds the upper 32 bits and `rest` the lower; fewer than 2^31 values cannot overflow."""


def sum_segments(values: Numbers, starts: Rows) -> NDArray[np.void]:
    """Aggregate each segment of an int64 or float64 column. A segment extends to the next start and is not empty."""
    is_double = values.dtype == np.float64
    rows = np.empty(len(starts), DOUBLES if is_double else LONGS)
    if kernel.compiled is not None:
        kernel.compiled.sum_up(np.ascontiguousarray(values), is_double, starts, rows)
        return rows
    # A sum that overflows a double is infinite, which is the intended result.
    with np.errstate(over="ignore", invalid="ignore"):
        doubles = values.astype(np.float64, copy=False)
        rows["squares"] = np.add.reduceat(doubles * doubles, starts)
        if is_double:
            sums = np.add.reduceat(values.astype(np.longdouble), starts)
            rows["sum"] = sums
            rest = sums - rows["sum"]
            rows["rest"] = np.where(np.isfinite(rest), rest, 0.0)
        else:
            longs = values.astype(np.int64, copy=False)
            rows["sum"] = np.add.reduceat(longs >> LOW_BITS, starts)
            rows["rest"] = np.add.reduceat(longs & LOW_MASK, starts)
    rows["least"], rows["greatest"] = np.minimum.reduceat(values, starts), np.maximum.reduceat(values, starts)
    return rows


def sum_column(values: Numbers) -> Sums:
    """Aggregate an entire int64 or float64 column, which is not empty."""
    if kernel.compiled is not None:
        return kernel.compiled.sum_column(np.ascontiguousarray(values), values.dtype.kind == "f")
    return sum_segments(values, np.zeros(1, np.intp))[0].item()
