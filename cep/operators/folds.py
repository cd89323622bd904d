"""Fold functions that compute the running values of a group.

Each takes its previous state (None at first, then a JSON value) and the next values, and returns one result per value
and the new state. The numeric folds ignore values that are not numbers.
"""

from collections.abc import Callable, Sequence
from functools import partial
from math import isnan
from typing import Any, Final, cast

from ..model.aggregates import Kind
from ..model.events import Value
from .accumulators import OtherValues

Number = int | float
Fold = Callable[[object, Sequence[object]], tuple[Sequence[Value], object]]

NUMBER_END: Final = 1 << 1_000
"""Integers of this magnitude or more are ignored, because adding them to a float could overflow."""


def ema(count: float, start: float | None) -> Fold:
    """Create a fold for an exponential moving average with smoothing factor 2 / (1 + count).

    The average starts at `start`, or at the first value if `start` is None.
    """
    alpha = 2 / (1 + count)

    def fold(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
        last, results = cast("float | None", state), list[Value]()
        for value in _to_numbers(values):
            if value is not None:
                before = start if last is None else last
                last = float(value) if before is None else value * alpha + before * (1 - alpha)
            results.append(last)
        return results, last

    return fold


def previous(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    """Return the previous event's value for each event."""
    scalars = [value if isinstance(value, str | int | float) else None for value in values]
    return [cast("Value", state), *scalars[:-1]], scalars[-1]


def count_events(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    """Compute the running count of events."""
    before = cast("int", state or 0)
    return range(before + 1, before + len(values) + 1), before + len(values)


def minimum(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    return _fold_extreme(min, state, values)


def maximum(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    return _fold_extreme(max, state, values)


def _fold_extreme(
    choose: Callable[..., Number], state: object, values: Sequence[object]
) -> tuple[Sequence[Value], object]:
    best, results = cast("Number | None", state), list[Value]()
    for value in _to_numbers(values):
        if value is not None:
            best = value if best is None else choose(best, value)
        results.append(best)
    return results, best


def total(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    return _fold_sum(state, values, lambda count, total: total if count else None)


def mean(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    return _fold_sum(state, values, lambda count, total: total / count if count else None)


def count_numbers(state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    """Compute the running count of numeric values."""
    return _fold_sum(state, values, lambda count, _: count)


def read_parsed(parse: Callable[[Any], Value], fold: Fold) -> Fold:
    return lambda state, values: fold(state, [*map(parse, values)])


def read_all_types(kind: Kind, fold: Fold) -> Fold:
    """Extend the fold of `count`, `sum`, `min` or `max` to values other than numbers, as in windows."""
    if kind is Kind.COUNT:
        return lambda state, values: fold(
            state, [one if one is None or one.__class__ is float else 0 for one in values]
        )
    return partial(_fold_all_types, kind, fold)


def _fold_all_types(kind: Kind, fold: Fold, state: object, values: Sequence[object]) -> tuple[Sequence[Value], object]:
    own_state, stored = cast("tuple[object, Sequence[Any] | None]", state or (None, None))
    results, own_state = fold(own_state, values)
    if results[0] is not None:  # After the first number, other values no longer matter.
        return results, [own_state, None]
    others, results = OtherValues(*stored) if stored else OtherValues.of(()), [*results]
    for index, value in enumerate(cast("Sequence[Value]", values)):
        if results[index] is None:
            others = OtherValues.of([value]).merge(others)
            results[index] = others.get_result(kind)
    return results, [own_state, others]


def _fold_sum(
    state: object, values: Sequence[object], to_result: Callable[[int, Number], Value]
) -> tuple[Sequence[Value], object]:
    """Keep a running count and sum, and derive each result from them with `to_result`.

    As in windows, integer sums are exact and floating-point sums use Neumaier compensation.
    """
    count, total, error = cast("tuple[int, Number, float]", state or (0, 0, 0.0))
    results: list[Value] = []
    for value in _to_numbers(values):
        if value is not None:
            count += 1
            after = total + value
            if after.__class__ is float:
                error += (total - after) + value if abs(total) >= abs(value) else (value - after) + total
            total = after
        results.append(to_result(count, total if total.__class__ is int else total + error))
    return results, [count, total, error]


def _to_numbers(values: Sequence[object]) -> list[Number | None]:
    """Replace non-numbers with None, including booleans and NaN, which would stay in the state forever."""
    return [
        value
        if (isinstance(value, float) and not isnan(value))
        or (isinstance(value, int) and value.__class__ is not bool and -NUMBER_END < value < NUMBER_END)
        else None
        for value in values
    ]
