"""State for aggregates that cannot be merged from panes: quantiles, distinct counts and user-defined folds.

A moving window evicts its oldest values with `drop`, which undoes an earlier `add`.
"""

from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any, Final, Protocol, Self

from ..errors import FunctionError
from ..model.aggregates import Aggregate, Fold
from ..model.events import Event, Value
from ..model.expressions import USER_CALLS, make_function_error
from .accumulators import AggregateState, Number

INCREMENTAL_MAX: Final = 64
"""Up to this many values are inserted into or removed from a sorted list one by one. More cause a new sort."""


class RetractableState(AggregateState, Protocol):
    """Aggregate state from which a moving window can evict its oldest values."""

    def drop(self, values: Sequence[Any], /) -> None: ...


class _Unmergeable:
    """Base class of aggregate states that do not support `merge`."""

    __slots__ = ()

    def merge(self, later: Self) -> Self:
        raise AssertionError(f"{self} cannot be merged with {later}, because it needs the individual values.")


class Quantiles(_Unmergeable):
    """A sorted list of numbers. Quantiles are interpolated linearly, as in SQL's PERCENTILE_CONT."""

    __slots__ = ("_numbers",)

    def __init__(self) -> None:
        self._numbers: list[Number] = []

    def add(self, numbers: Sequence[Number]) -> None:
        numbers = _drop_nan(numbers)
        if len(numbers) <= min(INCREMENTAL_MAX, len(self._numbers) // 4):
            for number in numbers:
                insort(self._numbers, number)
        else:
            self._numbers += numbers
            self._numbers.sort()

    def drop(self, numbers: Sequence[Number]) -> None:
        numbers = _drop_nan(numbers)
        if len(numbers) <= INCREMENTAL_MAX:
            for number in numbers:
                del self._numbers[bisect_left(self._numbers, number)]
        else:
            self._numbers = sorted((Counter(self._numbers) - Counter(numbers)).elements())

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        numbers = self._numbers
        if not numbers:
            return (None,)
        position = (len(numbers) - 1) * aggregate.rank
        below = int(position)
        fraction = position - below
        low, high = float(numbers[below]), float(numbers[below + (fraction > 0)])
        return (low if low == high else low * (1 - fraction) + high * fraction,)


def _drop_nan(numbers: Sequence[Number]) -> Sequence[Number]:
    """Return the numbers without NaN, which cannot be sorted."""
    return [number for number in numbers if number == number]  # noqa: PLR0124 - NaN is not itself


class Distinct(_Unmergeable):
    """The number of occurrences of each value, for exact distinct counts."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: Counter[object] = Counter()

    def add(self, keys: Sequence[object]) -> None:
        self._counts.update(keys)

    def drop(self, keys: Sequence[object]) -> None:
        counts = self._counts
        for key in keys:
            if counts[key] == 1:
                del counts[key]
            else:
                counts[key] -= 1

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        del aggregate
        return (len(self._counts),)


class FoldState(_Unmergeable):
    """The state of a user-defined fold, updated with each event."""

    __slots__ = ("_fold", "_state")

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.begin()

    def add(self, events: Sequence[Event]) -> None:
        add, state = self._fold.add, self._state
        for event in events:
            USER_CALLS.count += 1
            try:
                state = add(state, event[4])
            except Exception as error:
                raise make_function_error(event, f"fold({self._fold.name!r})", error) from error
        self._state = state

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        del aggregate
        name, show = self._fold.name, self._fold.show
        USER_CALLS.count += 1
        try:
            result = self._state if show is None else show(self._state)
        except Exception as error:
            raise FunctionError(
                f"The show= function of fold({name!r}) failed for the state {self._state!r:.80}: {error!r}"
            ) from error
        if result is not None and not isinstance(result, str | int | float):
            raise FunctionError(
                f"fold({name!r}) produced {result!r:.80}. Pass a show= function that converts the state to a number"
                " or a string."
            )
        return (result,)


class MovingFold(_Unmergeable):
    """The events of a user-defined fold in a moving window. A fold has no inverse, so each window is recomputed."""

    __slots__ = ("_events", "_fold")

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._events: deque[Event] = deque()

    def add(self, events: Sequence[Event]) -> None:
        self._events += events

    def drop(self, events: Sequence[Event]) -> None:
        for _ in events:
            self._events.popleft()

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        fold_state = FoldState(self._fold)
        fold_state.add(self._events)
        return fold_state.get_result(aggregate)


class PaneValues:
    """The raw values of a pane, which are added to and later evicted from the windows that contain the pane."""

    __slots__ = ("values",)

    def __init__(self) -> None:
        self.values: list[Any] = []

    def add(self, values: Sequence[Any]) -> None:
        self.values += values

    def merge(self, later: Self) -> Self:
        del later
        return self

    def get_result(self, aggregate: Aggregate) -> tuple[Value, ...]:
        raise AssertionError(f"{aggregate.columns} must be computed from a window's values, not from a pane.")
