"""Constant-size accumulators for window aggregates: count, sum, OHLC, variance, first and last.

An accumulator receives values in total order, and its result does not depend on how they are divided into batches.
Integer sums are exact, and floating-point sums use Neumaier compensation. `merge` combines two accumulators without
changing either, so that overlapping windows can share them.
"""

import builtins
import math
from collections.abc import Callable, Sequence
from copy import copy
from typing import Any, NamedTuple, Protocol, Self, cast

from ..model.aggregates import Aggregate, Kind
from ..model.events import Event, Value
from ..model.group_keys import BooleanKey

Number = int | float
_NUMBER_TYPES = frozenset((int, float))


class AggregateState(Protocol):
    """The state from which one or more aggregates of a window are computed."""

    def add(self, values: Sequence[Any], /) -> None: ...
    def merge(self, later: Self, /) -> Self:
        """Return the combined state of this accumulator and `later`, whose values come after this one's."""
        ...

    def get_result(self, aggregate: Aggregate, /) -> tuple[Value, ...]: ...


class OtherValues(NamedTuple):
    """A summary of the values that are not numbers. `extremes` has the lowest and highest string or boolean, if any."""

    value_count: int
    true_count: int | None
    extremes: Sequence[Value]

    @staticmethod
    def of(values: Sequence[Value]) -> "OtherValues":
        booleans = [one for one in values if isinstance(one, bool)]
        return OtherValues(len(values), builtins.sum(booleans) if booleans else None, _find_extremes(values))

    def merge(self, other: "OtherValues | None") -> "OtherValues":
        if other is None:
            return self
        true_count = other.true_count if self.true_count is None else self.true_count + (other.true_count or 0)
        extremes = _find_extremes([*self.extremes, *other.extremes])
        return OtherValues(self.value_count + other.value_count, true_count, extremes)

    def get_result(self, kind: Kind) -> Value:
        if kind is Kind.SUM:
            return self.true_count
        return self.extremes[kind is Kind.MAX] if self.extremes and kind in {Kind.MIN, Kind.MAX} else None


def _find_extremes(values: Sequence[Value]) -> Sequence[Value]:
    """Return the lowest and highest string, or else boolean."""
    found: list[Any] = [one for one in values if isinstance(one, str)] or [v for v in values if isinstance(v, bool)]
    return (builtins.min(found), builtins.max(found)) if found else ()


class _MixedValues(list[Number]):
    """The numbers of an attribute that also has other values."""

    __slots__ = ("others",)
    others: OtherValues


class Accumulator:
    """Accumulates the count, the sum and the open, high, low and close values of numbers.

    Values of other types, which only `read_all_types` provides, are counted, and give the result if there is no number.
    """

    __slots__ = ("close", "count", "has_total", "high", "low", "open", "others", "total", "total_error")

    def __init__(self, *, has_total: bool = True) -> None:
        self.has_total = has_total
        self.count = 0
        self.total: Number = 0
        self.total_error = 0.0
        self.open: Number | None = None
        self.high: Number | None = None
        self.low: Number | None = None
        self.close: Number | None = None
        self.others: OtherValues | None = None

    def add(self, numbers: Sequence[Number]) -> None:
        if type(numbers) is _MixedValues:
            self.others = numbers.others.merge(self.others)
        if not numbers:
            return
        if self.open is None:
            self.open = self.high = self.low = numbers[0]
        assert self.high is not None
        assert self.low is not None
        highest, lowest = builtins.max(numbers), builtins.min(numbers)
        self.high = builtins.max(self.high, highest)  # Of equal values, the first is kept.
        self.low = builtins.min(self.low, lowest)
        self.close = numbers[-1]
        self.count += len(numbers)
        if self.has_total:
            self.add_total(numbers)

    def merge(self, later: Self) -> Self:
        merged = self._merge_numbers(later)
        if self.others is not None or later.others is not None:
            merged = copy(merged)
            merged.others = later.others if self.others is None else self.others.merge(later.others)
        return merged

    def _merge_numbers(self, later: Self) -> Self:
        if self.high is None or self.low is None:
            return later
        if later.high is None or later.low is None:
            return self
        merged = self.__class__(has_total=self.has_total)
        merged.count = self.count + later.count
        merged.open, merged.close = self.open, later.close
        merged.high = builtins.max(self.high, later.high)
        merged.low = builtins.min(self.low, later.low)
        if self.has_total:
            merged.total, merged.total_error = self.total, self.total_error + later.total_error
            merged.add_total((later.total,))
        return merged

    def add_total(self, numbers: Sequence[Number]) -> None:
        if isinstance(self.total, int) and isinstance(batch_sum := builtins.sum(numbers), int):
            self.total += batch_sum
            return
        for value in numbers:
            if isinstance(value, int) and isinstance(self.total, int):
                self.total += value
                continue
            total = self.total + value
            if abs(self.total) >= abs(value):
                self.total_error += (self.total - total) + value
            else:
                self.total_error += (value - total) + self.total
            self.total = total

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        match aggregate.kind:
            case Kind.OHLC:
                return (self.open, self.high, self.low, self.close)
            case Kind.COUNT:
                return (self.count + (0 if self.others is None else self.others.value_count),)
            case kind if not self.count:
                return (None if self.others is None else self.others.get_result(kind),)
            case Kind.MIN:
                return (self.low,)
            case Kind.MAX:
                return (self.high,)
            case kind:
                total = self.total if isinstance(self.total, int) else self.total + self.total_error
                return (total if kind is Kind.SUM else total / self.count,)


class VarianceAccumulator:
    """Accumulates variance with Welford's algorithm, and merges with that of Chan, Golub and LeVeque.

    The first number (`pivot`) is subtracted from every number. This is exact for integers, so that large values such as
    nanosecond timestamps keep their precision.
    """

    __slots__ = ("count", "mean", "pivot", "squares")

    def __init__(self) -> None:
        self.count = 0
        self.pivot: Number = 0
        self.mean = self.squares = 0.0

    def add(self, numbers: Sequence[Number]) -> None:
        if not self.count and numbers:
            self.pivot = numbers[0]
        pivot, count, mean, squares = self.pivot, self.count, self.mean, self.squares
        for number in numbers:
            count += 1
            shifted = number - pivot
            delta = shifted - mean
            mean += delta / count
            squares += delta * (shifted - mean)
        self.count, self.mean, self.squares = count, mean, squares

    def merge(self, later: Self) -> Self:
        if not self.count:
            return later
        if not later.count:
            return self
        merged = self.__class__()
        merged.count, merged.pivot = self.count + later.count, self.pivot
        mean_delta = (later.pivot - self.pivot) + later.mean - self.mean
        share = later.count / merged.count
        merged.mean = self.mean + mean_delta * share
        merged.squares = self.squares + later.squares + mean_delta * mean_delta * (self.count * share)
        return merged

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        if self.count < 2:
            return (None,)
        variance = self.squares / (self.count - 1)
        return (variance if aggregate.kind is Kind.VAR else math.sqrt(variance),)


class FirstLastAccumulator:
    """Accumulates the first and the last value, of any type."""

    __slots__ = ("first", "last")

    def __init__(self) -> None:
        self.first: Value = None
        self.last: Value = None

    def add(self, values: Sequence[Value]) -> None:
        if values:
            self.first = values[0] if self.first is None else self.first
            self.last = values[-1]

    def merge(self, later: Self) -> Self:
        merged = self.__class__()
        merged.first = later.first if self.first is None else self.first
        merged.last = self.last if later.last is None else later.last
        return merged

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        return (self.first if aggregate.kind is Kind.FIRST else self.last,)


def read_numbers(events: Sequence[Event], name: str) -> list[Number]:
    """Return the attribute's numeric values in the events. Booleans and NaN are skipped."""
    numbers = [
        v
        for event in events
        if ((v := event[4].get(name)).__class__ is float and v == v) or v.__class__ is int  # noqa: PLR0124 - no NaN
    ]
    return cast("list[Number]", numbers)


def read_all_types(events: Sequence[Event], name: str) -> list[Number]:
    """Return the attribute's numbers like `read_numbers`, with a summary of its other values if it has any."""
    if len(numbers := read_numbers(events, name)) == len(events):
        return numbers
    others = [v for event in events if (v := event[4].get(name)) is not None and v.__class__ not in _NUMBER_TYPES]
    if not others:
        return numbers
    mixed = _MixedValues(numbers)
    mixed.others = OtherValues.of(others)
    return mixed


def read_parsed(
    parse: Callable[[Value], Value], read: "ValueReader", events: Sequence[Event], name: str
) -> Sequence[Any]:
    """Apply `read` to the attribute's values after `parse` has converted those that are not numbers."""
    if len(numbers := read_numbers(events, name)) == len(events):
        return numbers
    return read([Event(0, 0, 0, 0, {name: parse(event[4].get(name))}) for event in events], name)


def read_values(events: Sequence[Event], name: str) -> list[Value]:
    """Return the attribute's non-null values in the events. Lists and objects count as null."""
    return [v for event in events if isinstance(v := event[4].get(name), str | int | float)]


def read_distinct_keys(events: Sequence[Event], name: str) -> list[object]:
    """Return the attribute's non-null values in the events, with booleans wrapped so that True differs from 1."""
    return [BooleanKey(value) if value.__class__ is bool else value for value in read_values(events, name)]


def read_events(events: Sequence[Event], name: str) -> Sequence[Event]:
    del name
    return events


ValueReader = Callable[[Sequence[Event], str], Sequence[Any]]
