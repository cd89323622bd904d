"""The aggregation state of a window, and the aggregator that updates it and computes the result values."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, Self

from ..model.aggregates import Aggregate, Kind
from ..model.events import Event, Value
from ..model.group_keys import Group
from .accumulators import (
    Accumulator,
    AggregateState,
    FirstLastAccumulator,
    ValueReader,
    VarianceAccumulator,
    read_all_types,
    read_distinct_keys,
    read_events,
    read_numbers,
    read_parsed,
    read_values,
)
from .value_buffers import Distinct, FoldState, MovingFold, PaneValues, Quantiles, RetractableState

_PARTS: Final[Mapping[Kind, tuple[ValueReader, Callable[[], AggregateState]]]] = {
    Kind.FIRST: (read_values, FirstLastAccumulator),
    Kind.LAST: (read_values, FirstLastAccumulator),
    Kind.STDDEV: (read_numbers, VarianceAccumulator),
    Kind.VAR: (read_numbers, VarianceAccumulator),
    Kind.QUANTILE: (read_numbers, Quantiles),
    Kind.DISTINCT: (read_distinct_keys, Distinct),
}
"""The value reader and state class per aggregate kind. Other built-in kinds use `Accumulator`."""
_CONTENTS: Final[Mapping[Kind, Callable[[], RetractableState]]] = {Kind.QUANTILE: Quantiles, Kind.DISTINCT: Distinct}


class WindowState:
    """The aggregation state of one group in a window or pane.

    1 and 1.0 are the same group; `group` has the form that the first event had.
    """

    __slots__ = ("count", "group", "parts")

    def __init__(self, group: Group, parts: list[AggregateState]) -> None:
        self.count = 0
        self.group = group
        self.parts = parts

    def merge(self, later: Self) -> Self:
        """Return the combination of this state and a later one, without changing either."""
        merged = self.__class__(
            self.group, [one.merge(other) for one, other in zip(self.parts, later.parts, strict=True)]
        )
        merged.count = self.count + later.count
        return merged


class WindowAggregator:
    """Creates, updates and evaluates window states. Aggregates that need the same state of an attribute share it.

    Set `is_moving` for windows that are merged from panes and evict them. `contents` then maps the index of each state
    that needs all values to a factory for the window's buffer, and the panes keep the raw values. `buffers_values` is
    true if any aggregate buffers values.
    """

    def __init__(self, aggregates: Sequence[Aggregate], *, is_moving: bool = False) -> None:
        summed = {one.attribute for one in aggregates if one.kind in {Kind.SUM, Kind.MEAN}}
        mixed = {one.attribute for one in aggregates if one.reads_all_types}
        indexes: dict[object, int] = {}
        self._readers: list[tuple[ValueReader, str]] = []
        self._factories: list[Callable[[], AggregateState]] = []
        self._outputs: list[tuple[Aggregate, int | None]] = []
        self.columns = [column for one in aggregates for column in one.columns]
        self.contents: dict[int, Callable[[], RetractableState]] = {}
        self.buffers_values = any(one.kind in _CONTENTS or (is_moving and one.fold is not None) for one in aggregates)
        for one in aggregates:
            name, content = one.attribute, _CONTENTS.get(one.kind)
            if one.fold is not None:
                key, read, make = one.fold, read_events, partial(FoldState, one.fold)
                content = partial(MovingFold, one.fold)
            elif name is None:
                self._outputs.append((one, None))
                continue
            elif one.kind in _PARTS:
                read, make = _PARTS[one.kind]
                key = name, make
            else:
                key, make = name, partial(Accumulator, has_total=name in summed)
                read = read_all_types if name in mixed else read_numbers
            if key not in indexes:
                index = indexes[key] = len(indexes)
                if is_moving and content is not None:
                    self.contents[index], make = content, PaneValues
                self._readers.append((read if one.parse is None else partial(read_parsed, one.parse, read), name or ""))
                self._factories.append(make)
            self._outputs.append((one, indexes[key]))

    def new(self, group: Group) -> WindowState:
        return WindowState(group, [make() for make in self._factories])

    def add(self, state: WindowState, events: Sequence[Event]) -> None:
        state.count += len(events)
        for part, (read, name) in zip(state.parts, self._readers, strict=True):
            part.add(read(events, name))

    def get_results(self, state: WindowState) -> list[Value]:
        """Return the result values of a window, in the order of `columns`."""
        values: list[Value] = []
        for aggregate, index in self._outputs:
            if index is None:
                values.append(state.count)
            else:
                values += state.parts[index].get_result(aggregate)
        return values
