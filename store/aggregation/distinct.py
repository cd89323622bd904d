"""Distinct counts by group. Numbers are compared directly, and strings by a 64-bit hash."""

from hashlib import blake2b

import numpy as np

from ..model.blocks import Column, Int32Array, Int64Array
from ..model.dictionaries import hash_strings
from .growable_columns import grow_column
from .value_buffer import Rows, ValueBuffer


class DistinctCounts:
    """Counts the distinct values of one attribute in each group. `finalize` writes the results to `counts`."""

    def __init__(self, *, is_portable: bool = False) -> None:
        """Create the state. A portable one hashes strings alike in every process, which is slower."""
        self.buffer = ValueBuffer(is_set=True)
        self.counts = np.zeros(0, np.int64)
        self._is_portable = is_portable

    def fold(self, numbers: Int32Array, column: Column, rows: Rows) -> None:
        """Add non-null rows of a column, with the group number of each."""
        self.buffer.add(numbers, self._fingerprints(column, rows))

    def finalize(self, group_count: int) -> None:
        """Compute the counts of the groups seen so far. No more values may be added to those groups."""
        buffered = self.buffer.drain()
        self.counts = grow_column(self.counts, group_count)
        self.counts[buffered.groups] = buffered.counts

    def _fingerprints(self, column: Column, rows: Rows) -> Int64Array:
        """Map values to int64 fingerprints: the number's bits, or a string's hash."""
        values = column.values[rows]
        if column.dictionary is not None:
            if not self._is_portable:
                return hash_strings(column.dictionary, values)
            # The dictionary may be much larger than the block.
            codes, inverse = np.unique(values, return_inverse=True)
            strings = map(column.dictionary.__getitem__, codes.tolist())
            return np.fromiter(map(_hash_portably, strings), np.int64, len(codes))[inverse]
        if values.dtype == np.float64:
            # Adding 0.0 turns -0.0 into 0.0, so that both count as one value.
            return (values.astype(np.float64) + 0.0).view(np.int64)
        return values.astype(np.int64)


def _hash_portably(string: str) -> int:
    return int.from_bytes(blake2b(string.encode("utf-8", "surrogatepass"), digest_size=8).digest(), signed=True)
