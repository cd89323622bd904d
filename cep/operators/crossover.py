"""Crossover detection: emits the event at which an attribute crosses another attribute or a constant.

Events in which the two values are equal, or one of them is not a number, are ignored.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeGuard

from ..model.events import Batch, Event
from ..model.expressions import Expression
from ..model.filled_attributes import add_attributes
from ..model.group_keys import format_record_key, get_groups
from .stateful import KeyedState

ATTRIBUTE: Final = "crossing"


class Crossing:
    """Tracks for each group whether `attribute` was last above `other`, which is an attribute name or a number."""

    def __init__(
        self, name: str, by: Sequence[str], attribute: str, other: str | float, operands: Sequence[Expression] = ()
    ) -> None:
        """Create the operator. `operands` are compared instead if the attributes need conversions."""
        self._operands = operands
        self._by = by
        self._attribute = attribute
        self._other = other
        self._is_above = KeyedState[bool](name)

    @property
    def replay_from_ms(self) -> int | None:
        return None

    def changes(self) -> Mapping[str, bytes | None]:
        return self._is_above.changes()

    def restore(self, entries: Iterable[tuple[str, bytes]]) -> None:
        self._is_above.restore(entries)

    def feed(self, *inputs: Batch) -> Batch:
        (batch,) = inputs
        known, attribute, other = self._is_above.view, self._attribute, self._other
        rows: list[Event] = []
        for event, group in zip(batch.events, get_groups(batch.events, self._by), strict=True):
            left = event[4].get(attribute)
            right = event[4].get(other) if isinstance(other, str) else other
            if self._operands:
                left, right = (one.compute(event[4]) for one in self._operands)
            # NaN is neither greater nor less.
            if not _is_number(left) or not _is_number(right) or not (left > right or left < right):
                continue
            is_above = left > right
            was_above = known.get(group)
            if was_above is is_above:
                continue
            self._is_above[group] = is_above
            if was_above is not None:
                attributes = add_attributes(event[4], {ATTRIBUTE: "up" if is_above else "down"})
                rows.append(Event(*event[:4], attributes, format_record_key(group) if group else event[5], event[6]))
        return Batch(rows, batch.watermark_ms)


def _is_number(value: object) -> TypeGuard[int | float]:
    return value.__class__ is float or value.__class__ is int
