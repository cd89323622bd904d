"""Attributes with fallback values, which can be read by name but are not members.

An app that is not strict gets a topic's computed, renamed and nested attributes this way. Iteration, `in` and JSON
encoding see only the members, so a row that passes an event through does not change when its topic's schema grows.

If a member differs from the value that SQL reads, such as a decimal in quotes, operators get that value from
`TypedAttributes`. Whatever passes attributes to a function, an agent or a row calls `as_written` first.
"""

# pyright: reportIncompatibleMethodOverride=false

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from .events import Attributes, Event, Value

_get: Final = dict[str, Value].get


class FilledAttributes(dict[str, Value]):
    """An event's members. `fills` provides the value of a name whose member is missing or null."""

    __slots__ = ("fills",)
    fills: Attributes

    def get(self, name: str, default: Value = None) -> Value:
        if (value := _get(self, name)) is not None or (value := self.fills.get(name)) is not None:
            return value
        return _get(self, name, default)

    def __getitem__(self, name: str) -> Value:
        if (value := _get(self, name)) is not None or (value := self.fills.get(name)) is not None:
            return value
        return super().__getitem__(name)

    def copy(self) -> dict[str, Value]:
        return with_fills(self, self.fills)


class TypedAttributes(FilledAttributes):
    """An event's members and fills. `typed` overrides both when an attribute is read by name."""

    __slots__ = ("typed",)
    typed: Attributes

    def get(self, name: str, default: Value = None) -> Value:
        return self.typed[name] if name in self.typed else super().get(name, default)

    def __getitem__(self, name: str) -> Value:
        return self.typed[name] if name in self.typed else super().__getitem__(name)


def with_fills(members: Attributes, fills: Attributes, typed: Attributes | None = None) -> FilledAttributes:
    if typed:
        filled = TypedAttributes(members)
        filled.typed = typed
    else:
        filled = FilledAttributes(members)
    filled.fills = fills
    return filled


def as_written(attributes: Attributes) -> Attributes:
    """Return the attributes without their typed values."""
    if not isinstance(attributes, TypedAttributes):
        return attributes
    return with_fills(attributes, attributes.fills) if attributes.fills else dict(attributes)


def list_as_written(events: Sequence[Event]) -> Sequence[Event]:
    return [
        one._replace(attributes=as_written(one[4])) if one[4].__class__ is TypedAttributes else one for one in events
    ]


def split_attributes(attributes: Attributes) -> tuple[Attributes, ...]:
    """Return the members, followed by the other arguments of `with_fills` if they are needed, for a changelog."""
    if isinstance(attributes, TypedAttributes):
        return dict(attributes), attributes.fills, attributes.typed
    return (dict(attributes), attributes.fills) if isinstance(attributes, FilledAttributes) else (attributes,)


def get_typed(attributes: Attributes) -> Attributes:
    return attributes.typed if isinstance(attributes, TypedAttributes) else {}


def get_fills(attributes: Attributes) -> Attributes:
    return attributes.fills if isinstance(attributes, FilledAttributes) else {}


def copy_attributes(attributes: Attributes, replaced: Collection[str]) -> dict[str, Value]:
    """Copy an event's attributes with their fills, except those of `replaced`, which the caller is about to set."""
    if not isinstance(attributes, FilledAttributes):
        return dict(attributes)
    fills = attributes.fills
    if not fills.keys().isdisjoint(replaced):
        fills = {name: value for name, value in fills.items() if name not in replaced}
    if not isinstance(attributes, TypedAttributes):
        return with_fills(attributes, fills)
    return with_fills(attributes, fills, {name: one for name, one in attributes.typed.items() if name not in replaced})


def add_attributes(attributes: Attributes, added: Mapping[str, Value]) -> dict[str, Value]:
    """Return a copy of an event's attributes with further members."""
    if not isinstance(attributes, FilledAttributes):
        return {**attributes, **added}
    extended = copy_attributes(attributes, added)
    extended.update(added)
    return extended
