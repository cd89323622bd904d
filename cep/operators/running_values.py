"""Running values over all of a group's events so far, such as a moving average, a total or the previous value."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from ..model.aggregates import Aggregate
from ..model.events import Attributes, Batch, Event, Value
from ..model.filled_attributes import copy_attributes
from ..model.group_keys import Group, format_record_key, get_groups
from .folds import Fold
from .stateful import KeyedState


@dataclass(frozen=True, slots=True)
class RunningValue:
    """The definition of a running value. `text` is its DSL form.

    `aggregate` reads the same attribute, accepts the same values and has a result of the same type.
    """

    text: str
    aggregate: Aggregate
    fold: Fold

    @property
    def attribute(self) -> str | None:
        return self.aggregate.attribute


class RunningValues:
    """The operator that adds its group's running values to each event as attributes."""

    def __init__(self, name: str, by: Sequence[str], values: Mapping[str, RunningValue]) -> None:
        self._by = by
        self._values = values
        self._attributes = [one.attribute for one in values.values()]
        self._state = KeyedState[list[object]](name)

    @property
    def replay_from_ms(self) -> int | None:
        return None

    def changes(self) -> Mapping[str, bytes | None]:
        return self._state.changes()

    def restore(self, entries: Iterable[tuple[str, bytes]]) -> None:
        self._state.restore(entries)

    def feed(self, *inputs: Batch) -> Batch:
        (batch,) = inputs
        indexes: dict[Group, list[int]] = {}
        groups = get_groups(batch.events, self._by)
        for index, group in enumerate(groups):
            if (found := indexes.get(group)) is None:
                indexes[group] = [index]
            else:
                found.append(index)
        attributes = [copy_attributes(event[4], self._values) for event in batch.events]
        for group, members in indexes.items():
            self._update_group(
                group, [batch.events[index][4] for index in members], [attributes[index] for index in members]
            )
        # 1 and 1.0 are the same group but format differently, so each event's key is computed separately.
        keys = [format_record_key(group) for group in groups] if self._by else [event[5] for event in batch.events]
        rows = [
            Event(event[0], event[1], event[2], event[3], extended, key, event[6])
            for event, extended, key in zip(batch.events, attributes, keys, strict=True)
        ]
        return Batch(rows, batch.watermark_ms)

    def _update_group(self, group: Group, originals: Sequence[Attributes], events: Sequence[dict[str, Value]]) -> None:
        """Advance a group's running values and add them to `events`, which are copies of `originals`."""
        states = self._state.view.get(group) or [None] * len(self._values)
        inputs = [events if name is None else [event.get(name) for event in originals] for name in self._attributes]
        after: list[object] = []
        for (name, running), before, values in zip(self._values.items(), states, inputs, strict=True):
            results, last = running.fold(before, values)
            after.append(last)
            for event, result in zip(events, results, strict=True):
                event[name] = result
        self._state[group] = after
