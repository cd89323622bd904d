"""Buffers values by group for quantiles and distinct counts, which are exact or fail."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..errors import QueryTooLargeError
from ..limits.nonblocking import reserve_memory
from ..model.blocks import Int32Array, Int64Array
from ..model.queries import Function, Measure

# The limit for all measures of a query together. A value takes 12 bytes, and more during sorting.
VALUES_MAX: Final = 1 << 23
SORTED_VALUE_BYTES: Final = 32

Rows = NDArray[np.intp]


@dataclass(frozen=True, slots=True)
class BufferedValues:
    """The contents of a `ValueBuffer`.

    `values` are sorted within each group, and those of `groups[i]` begin at `starts[i]`.
    """

    groups: Int32Array
    starts: Rows
    values: NDArray[np.generic]

    @property
    def counts(self) -> Rows:
        return np.diff(self.starts, append=len(self.values))


class ValueBuffer:
    """Values by group. With `is_set`, equal values in a group count once. A `ValueBudget` limits its size."""

    def __init__(self, *, is_set: bool = False) -> None:
        self._is_set = is_set
        self._parts: list[tuple[Int32Array, NDArray[np.generic]]] = []
        self._count = 0
        self._unique_count = 0

    def __len__(self) -> int:
        return self._count

    @property
    def needed_count(self) -> int:
        """How many values will at least remain after `remove_duplicates`."""
        return self._unique_count if self._is_set else self._count

    def add(self, numbers: Int32Array, values: NDArray[np.generic]) -> None:
        """Add values, with the group number of each."""
        if len(values):
            self._parts.append((numbers.astype(np.int32, copy=False), values))
        self._count += len(values)

    def merge(self, groups: Int64Array, other: BufferedValues) -> None:
        """Add the contents of another buffer, whose group `i` is `groups[i]` here."""
        self.add(np.repeat(groups[other.groups].astype(np.int32), other.counts), other.values)

    def remove_duplicates(self) -> None:
        if self._count > self.needed_count:
            numbers, values = self._sort()
            self._parts = [(numbers, values)]
            self._count = self._unique_count = len(values)

    def drain(self) -> BufferedValues:
        """Return all buffered values, and empty the buffer."""
        numbers, values = self._sort()
        self._parts = []
        self._count = self._unique_count = 0
        starts = _starts(numbers)
        return BufferedValues(numbers[starts], starts, values)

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


class ValueBudget:
    """The limit on the values of a query's buffers, of which each takes as much as it needs."""

    def __init__(self, buffers: Sequence[ValueBuffer], measures: Sequence[Measure]) -> None:
        self._buffers = buffers
        self._measures = measures

    @property
    def capacity(self) -> int | None:
        """How many events always fit, or None if there is no buffer."""
        return VALUES_MAX // len(self._buffers) if self._buffers else None

    def check(self, *, is_complete: bool = False) -> None:
        """Raise QueryTooLargeError if the buffers need more than VALUES_MAX values.

        Until they are complete, sets may hold some more, so that a nearly full one is not sorted after every batch.
        """
        count = sum(map(len, self._buffers))
        if count <= VALUES_MAX:
            return
        needed_count = self._count_needed()
        may_wait = not is_complete and count - needed_count <= VALUES_MAX // 2
        if needed_count <= VALUES_MAX and not may_wait:
            for buffer in self._buffers:
                buffer.remove_duplicates()
        if self._count_needed() > VALUES_MAX:
            raise make_limit_error(self._measures)

    def _count_needed(self) -> int:
        return sum(buffer.needed_count for buffer in self._buffers)


def make_limit_error(measures: Sequence[Measure]) -> QueryTooLargeError:
    """Build the error for too many values, with SQL's forms of the first quantile and the first distinct count."""
    exact: dict[Function, str] = {}
    approximate: dict[Function, str] = {}
    for measure in measures:
        if measure.attribute is None or measure.function in exact:
            continue
        # SQL needs quotes around more names than `aggregate` does, such as `order` and `a.b`.
        name = '"' + measure.attribute.replace('"', '""') + '"'
        if measure.function is Function.QUANTILE:
            exact[measure.function] = f"`quantile_cont({name}, {measure.rank})`"
            approximate[measure.function] = f"`approx_quantile({name}, {measure.rank})`"
        elif measure.function is Function.DISTINCT:
            exact[measure.function] = f"`count(DISTINCT {name})`"
            approximate[measure.function] = f"`approx_count_distinct({name})`"
    return QueryTooLargeError(
        f"The percentiles and distinct counts need more than {VALUES_MAX:,} values in memory. Query a shorter time"
        f" range or fewer attributes, or use SQL: {' and '.join(exact.values())} for an exact result, or"
        f" {' and '.join(approximate.values())} for an estimate, which needs little memory."
    )


def _starts(numbers: Int32Array) -> Rows:
    """Return the index at which each group begins in sorted group numbers."""
    return np.flatnonzero(np.diff(numbers, prepend=-1))
