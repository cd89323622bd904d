"""Buffers values by group for quantiles and distinct counts: exactly while they fit, and then in sketches.

When the buffer is full, each group with more than `detail` values moves into a sketch, whose size stays at about that
many values. If that frees too little, the detail of all sketches is halved, down to DETAIL_MIN.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, Generic, Protocol, Self, TypeVar

import numpy as np
from numpy.typing import NDArray

from ..errors import QueryTooLargeError
from ..limits.nonblocking import reserve_memory
from ..model.blocks import BoolArray, Int32Array, Int64Array

# The limit for all measures of a query together. A value takes 12 bytes, and twice that during sorting.
SORTED_VALUE_BYTES: Final = 32
VALUES_MAX: Final = 1 << 23
DETAIL_MAX: Final = 4_096
DETAIL_MIN: Final = 256

Rows = NDArray[np.intp]


class Sketch(Protocol):
    """A bounded, approximate summary of many values."""

    @property
    def size(self) -> int:
        """The memory that the sketch uses, as an equivalent number of values."""
        ...

    def add(self, values: NDArray[np.generic], /) -> None: ...
    def merge(self, other: Self, /) -> None: ...
    def coarsen(self, detail: int, /) -> Self: ...
    def serialize(self) -> bytes: ...


S = TypeVar("S", bound=Sketch)


@dataclass(frozen=True, slots=True)
class BufferedValues(Generic[S]):
    """The contents of a `ValueBuffer`. Each group is either in `groups`, with exact values, or in `sketches`.

    `values` are sorted within each group, and those of `groups[i]` begin at `starts[i]`.
    """

    groups: Int32Array
    starts: Rows
    values: NDArray[np.generic]
    sketches: Mapping[int, S]

    @property
    def counts(self) -> Rows:
        return np.diff(self.starts, append=len(self.values))


class ValueBuffer(Generic[S]):
    """A bounded buffer of values by group. With `is_set`, equal values in a group are stored once."""

    def __init__(self, new_sketch: Callable[[int], S], capacity: int, *, is_set: bool = False) -> None:
        self._new_sketch = new_sketch
        self._capacity = capacity
        self._is_set = is_set
        self._parts: list[tuple[Int32Array, NDArray[np.generic]]] = []
        self._count = 0
        self._sketches: dict[int, S] = {}
        self._sketched_size = 0
        self._detail = DETAIL_MAX

    def add(self, numbers: Int32Array, values: NDArray[np.generic]) -> None:
        """Add values, with the group number of each. Raises QueryTooLargeError."""
        if len(values):
            self._parts.append((numbers.astype(np.int32, copy=False), values))
        self._count += len(values)
        if self._count + self._sketched_size > self._capacity:
            self._shrink()

    def merge(self, groups: Int64Array, other: BufferedValues[S]) -> None:
        """Add the contents of another buffer, whose group `i` is `groups[i]` here. Raises QueryTooLargeError."""
        for own_number, sketch in other.sketches.items():
            number = int(groups[own_number])
            if number not in self._sketches:
                self._sketches[number] = self._new_sketch(self._detail)
            self._sketches[number].merge(sketch)
        self._sketched_size = sum(sketch.size for sketch in self._sketches.values())
        self.add(np.repeat(groups[other.groups].astype(np.int32), other.counts), other.values)

    def drain(self) -> BufferedValues[S]:
        """Return all buffered values and sketches, and empty the buffer."""
        numbers, values = self._sort()
        if self._sketches:
            numbers, values = self._move_to_sketches(numbers, values, np.isin(numbers, list(self._sketches)))
        sketches, self._sketches = self._sketches, {}
        self._parts, self._count, self._sketched_size, self._detail = [], 0, 0, DETAIL_MAX
        starts = _starts(numbers)
        return BufferedValues(numbers[starts], starts, values, sketches)

    def _shrink(self) -> None:
        """Move groups into sketches until the buffer is at most half full, so that it is not sorted again soon."""
        numbers, values = self._sort()
        while len(values) + self._sketched_size > self._capacity // 2:
            counts = np.diff(_starts(numbers), append=len(numbers))
            is_large = np.repeat(counts > self._detail, counts) | np.isin(numbers, list(self._sketches))
            if is_large.any():
                numbers, values = self._move_to_sketches(numbers, values, is_large)
            elif self._detail > DETAIL_MIN:
                self._detail //= 2
                self._sketches = {number: one.coarsen(self._detail) for number, one in self._sketches.items()}
            else:
                raise QueryTooLargeError(
                    f"Quantiles and distinct counts need more than {self._capacity:,} values in memory, in too many"
                    " groups. Use shorter windows or a shorter time range."
                )
            self._sketched_size = sum(sketch.size for sketch in self._sketches.values())
        self._parts, self._count = [(numbers, values)], len(values)

    def _move_to_sketches(
        self, numbers: Int32Array, values: NDArray[np.generic], is_large: BoolArray
    ) -> tuple[Int32Array, NDArray[np.generic]]:
        """Move the values that `is_large` marks into their groups' sketches, and return the rest."""
        moved_numbers, moved = numbers[is_large], values[is_large]
        starts = _starts(moved_numbers)
        for number, part in zip(moved_numbers[starts].tolist(), np.split(moved, starts)[1:], strict=True):
            if number not in self._sketches:
                self._sketches[number] = self._new_sketch(self._detail)
            self._sketches[number].add(part)
        return numbers[~is_large], values[~is_large]

    def _sort(self) -> tuple[Int32Array, NDArray[np.generic]]:
        """Return the buffered group numbers and values, sorted by group and then by value."""
        if not self._count:
            return np.zeros(0, np.int32), np.zeros(0)
        reserve_memory(SORTED_VALUE_BYTES * self._count)
        numbers, values = (np.concatenate(columns) for columns in zip(*self._parts, strict=True))
        if (numbers == numbers[0]).all():
            values = np.sort(values)
        else:
            order = np.lexsort((values, numbers))
            numbers, values = numbers[order], values[order]
        if not self._is_set:
            return numbers, values
        is_first = np.ones(len(values), np.bool_)
        is_first[1:] = (values[1:] != values[:-1]) | (numbers[1:] != numbers[:-1])
        return numbers[is_first], values[is_first]


def _starts(numbers: Int32Array) -> Rows:
    """Return the index at which each group begins in sorted group numbers."""
    return np.flatnonzero(np.diff(numbers, prepend=-1))
