"""The index of a query's groups, which numbers their keys in order of appearance.

A key is a row of int64: the window start (0 without windows), and then two words for each `by` column, which are
(0, 0) for null and (1, value) otherwise. A string's value is its number in the column's `StringNumbers`.
"""

import secrets
from typing import Final

import numpy as np

from .. import kernel
from ..errors import QueryTooLargeError
from ..limits.nonblocking import before_long_work, reserve_memory
from ..model.blocks import Int32Array, Int64Array
from .growable_columns import grow_column

INITIAL_GROUPS: Final = 128
# Small tables grow by this factor. Large ones double, because clearing their unused rows would cost more than copying.
GROWTH: Final = 8
SLOT_BYTES: Final = 16
# Creating and sorting more groups takes too long for the event loop.
INLINE_GROUPS_MAX: Final = 8192
# A secret seed keeps producers from choosing values that collide. Group numbers do not depend on it.
_SEED: Final = secrets.randbits(64)


class GroupIndex:
    """The keys and event counts of up to `groups_max` groups. The arrays have `capacity` rows, and `size` are used."""

    def __init__(self, by_count: int, groups_max: int, group_bytes: int = 0) -> None:
        """`group_bytes` is the memory to reserve for each group, including its accumulators."""
        self._group_bytes = group_bytes
        self.size = 0
        self.keys = np.zeros((min(INITIAL_GROUPS, groups_max + 1), 1 + 2 * by_count), np.int64)
        self.counts = np.zeros(len(self.keys), np.int64)
        self._groups_max = groups_max
        # The kernel's hash table, and its counterpart for the Python twin.
        self._slots = np.zeros(2 * INITIAL_GROUPS, np.int32)
        self._numbers: dict[tuple[int, ...], int] = {}

    @property
    def capacity(self) -> int:
        return len(self.keys)

    @property
    def kernel_arguments(self) -> tuple[Int64Array, Int32Array, int, int, int]:
        return self.keys, self._slots, self.keys.shape[1], self.size, _SEED

    def number_keys(self, keys: Int64Array) -> Int64Array:
        """Return the group number of each key, adding new groups. Raises QueryTooLargeError."""
        if kernel.compiled is None:
            return self._number_in_python(keys)
        numbers, done = np.empty(len(keys), np.int64), 0
        while done < len(keys):
            size, count = kernel.compiled.number_groups(self.kernel_arguments, keys[done:], numbers[done:])
            done += count
            self.resize(size)
        return numbers

    def resize(self, size: int) -> None:
        """Record the number of groups, and make room for at least one more. Raises QueryTooLargeError."""
        self.size = size
        if size < self.capacity:
            return
        if size > self._groups_max:
            raise QueryTooLargeError(
                f"The query has more than {self._groups_max} groups. Use longer windows or a shorter time range."
            )
        if size >= INLINE_GROUPS_MAX:
            before_long_work()
        capacity = min((GROWTH if size < INLINE_GROUPS_MAX else 2) * size, self._groups_max + 1)
        reserve_memory(capacity * (self._group_bytes + SLOT_BYTES))
        self.keys, self.counts = grow_column(self.keys, capacity), grow_column(self.counts, capacity)
        if kernel.compiled is not None:
            self._slots, self.size = np.zeros(2 << (capacity - 1).bit_length(), np.int32), 0
            self.number_keys(self.keys[:size])

    def _number_in_python(self, keys: Int64Array) -> Int64Array:
        known = self._numbers
        rows: list[list[int]] = keys.tolist()
        numbers = np.array([known.setdefault(tuple(row), len(known)) for row in rows], np.int64)
        self.resize(len(known))
        self.keys[numbers] = keys
        return numbers
