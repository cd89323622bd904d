"""Stateless operators that filter or transform one event at a time."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import cast

from ..model.events import Attributes, Batch, Event, Value
from ..model.expressions import make_function_error
from ..model.filled_attributes import add_attributes


class StatelessOperator(ABC):
    """Base class of operators without state. They preserve the order of events, and process late events too."""

    @property
    def replay_from_ms(self) -> int | None:
        return None

    @property
    def lookback_ms(self) -> int | None:
        return 0

    def feed(self, *inputs: Batch) -> Batch:
        (batch,) = inputs
        deferred = [(due_ms, one) for due_ms, event in batch.deferred for one in self.apply([event])]
        return Batch(self.apply(batch.events), batch.watermark_ms, self.apply(batch.late), deferred)

    @abstractmethod
    def apply(self, events: Sequence[Event]) -> Sequence[Event]: ...


class Filter(StatelessOperator):
    """Keeps the events that satisfy a condition."""

    def __init__(self, predicate: Callable[[Event], Value]) -> None:
        self._predicate = predicate

    def apply(self, events: Sequence[Event]) -> Sequence[Event]:
        predicate = self._predicate
        return [event for event in events if predicate(event)]


class TopicFilter(StatelessOperator):
    """Keeps the events of some of the merged topics, selected by stream number."""

    def __init__(self, streams: frozenset[int]) -> None:
        self._streams = streams

    def apply(self, events: Sequence[Event]) -> Sequence[Event]:
        streams = self._streams
        return [event for event in events if event[1] in streams]


class Map(StatelessOperator):
    """Replaces each event's attributes with the result of a function."""

    def __init__(self, change: Callable[[Event], Attributes]) -> None:
        self._change = change

    def apply(self, events: Sequence[Event]) -> Sequence[Event]:
        change, changed = self._change, list[Event]()
        for event in events:
            attributes = change(event)
            if attributes.__class__ is not dict and not isinstance(cast("object", attributes), Mapping):
                raise make_function_error(
                    event,
                    "map()",
                    TypeError(f"the function returned {attributes!r:.80} instead of a dict of attributes"),
                )
            changed.append(event._replace(attributes=attributes))
        return changed


class Assign(StatelessOperator):
    """Adds attributes to each event. All of them are computed from the event's original attributes."""

    def __init__(self, values: Mapping[str, Callable[[Event], Value]]) -> None:
        self._values = list(values.items())

    def apply(self, events: Sequence[Event]) -> Sequence[Event]:
        values = self._values
        return [
            event._replace(attributes=add_attributes(event[4], {name: value(event) for name, value in values}))
            for event in events
        ]


class Select(StatelessOperator):
    """Keeps only the named attributes of each event. A missing attribute becomes null."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names

    def apply(self, events: Sequence[Event]) -> Sequence[Event]:
        names = self._names
        return [event._replace(attributes=_project(event[4], names)) for event in events]


def _project(attributes: Attributes, names: Sequence[str]) -> Attributes:
    return {name: attributes.get(name) for name in names}
