"""Quantiles and medians by group, interpolated between adjacent values like SQL's PERCENTILE_CONT."""

from collections.abc import Iterable

import numpy as np
from numpy.typing import NDArray

from ..model.blocks import Int32Array
from .growable_columns import grow_column
from .value_buffer import BufferedValues, ValueBuffer


class GroupQuantiles:
    """Computes quantiles of one attribute for each group, at the given ranks in (0, 1).

    `finalize` writes them to `results`.
    """

    def __init__(self, ranks: Iterable[float]) -> None:
        self.buffer = ValueBuffer()
        self.results = {rank: np.zeros(0, np.float64) for rank in ranks}

    def fold(self, numbers: Int32Array, values: NDArray[np.generic]) -> None:
        """Add values, with the group number of each."""
        self.buffer.add(numbers, values.astype(np.float64))

    def finalize(self, group_count: int) -> None:
        """Compute the quantiles of the groups seen so far. No more values may be added to those groups."""
        buffered = self.buffer.drain()
        self.results = {rank: grow_column(found, group_count) for rank, found in self.results.items()}
        for rank, found in self.results.items():
            found[buffered.groups] = _interpolate(buffered, rank)


def _interpolate(buffered: BufferedValues, rank: float) -> NDArray[np.float64]:
    values = buffered.values.astype(np.float64, copy=False)
    positions = (buffered.counts - 1) * rank
    below = np.floor(positions).astype(np.int64)
    fraction = positions - below
    low = values[buffered.starts + below]
    high = values[buffered.starts + below + (fraction > 0)]
    # This form cannot overflow for values of opposite signs, and returns equal values exactly.
    return np.where(low == high, low, low * (1 - fraction) + high * fraction)
