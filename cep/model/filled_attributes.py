"""Attributes with fallback values, which can be read by name but are not members.

An app that is not strict gets a topic's computed, renamed and nested attributes this way. Iteration, `in` and JSON
encoding see only the members, so a row that passes an event through does not change when its topic's schema grows.
"""

# pyright: reportIncompatibleMethodOverride=false

from collections.abc import Collection, Mapping
from typing import Final

from .events import Attributes, Value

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


def with_fills(members: Attributes, fills: Attributes) -> FilledAttributes:
    filled = FilledAttributes(members)
    filled.fills = fills
    return filled


def get_fills(attributes: Attributes) -> Attributes:
    return attributes.fills if isinstance(attributes, FilledAttributes) else {}


def copy_attributes(attributes: Attributes, replaced: Collection[str]) -> dict[str, Value]:
    """Copy an event's attributes with their fills, except those of `replaced`, which the caller is about to set."""
    if not isinstance(attributes, FilledAttributes):
        return dict(attributes)
    fills = attributes.fills
    if not fills.keys().isdisjoint(replaced):
        fills = {name: value for name, value in fills.items() if name not in replaced}
    return with_fills(attributes, fills)


def add_attributes(attributes: Attributes, added: Mapping[str, Value]) -> dict[str, Value]:
    """Return a copy of an event's attributes with further members."""
    if not isinstance(attributes, FilledAttributes):
        return {**attributes, **added}
    extended = copy_attributes(attributes, added)
    extended.update(added)
    return extended
