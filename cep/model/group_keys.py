"""Group keys: the attribute values by which events are grouped. 1, "1", null and true are four different groups."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from enum import Enum
from functools import lru_cache
from typing import Final, NamedTuple, cast

from .events import Attributes, Event, Value


class BooleanKey(Enum):
    """A boolean in a group key, wrapped because Python treats True as equal to 1."""

    FALSE = False
    TRUE = True


KeyPart = str | int | float | BooleanKey | None
Group = tuple[KeyPart, ...]
LABEL_CACHE_SIZE: Final = 1 << 14
SortKey = tuple[tuple[str, str], ...]


class GroupLabels(NamedTuple):
    """A group's representations in result rows: record key, row id component, column values and sort key."""

    key: str
    identity: str
    values: tuple[Value, ...]
    order: SortKey


def split_by_group(events: Sequence[Event], by: Sequence[str]) -> dict[Group, list[Event]]:
    """Partition events by group, preserving their order. The groups are in order of first appearance."""
    if not by:
        return {(): list(events)} if events else {}
    if len(by) > 1:
        several: defaultdict[Group, list[Event]] = defaultdict(list)
        for event in events:
            several[get_group(event[4], by)].append(event)
        return several
    name = by[0]
    single: defaultdict[KeyPart, list[Event]] = defaultdict(list)
    for event in events:
        part = event[4].get(name)
        single[part if part.__class__ is str else _to_key_part(part)].append(event)
    return {(part,): found for part, found in single.items()}


def get_group(attributes: Attributes, by: Sequence[str]) -> Group:
    return tuple(_to_key_part(attributes.get(name)) for name in by)


def get_groups(events: Sequence[Event], by: Sequence[str]) -> list[Group]:
    """Return the group of each event."""
    if len(by) != 1:
        return [get_group(event[4], by) for event in events]
    parts = [event[4].get(by[0]) for event in events]
    return [(part if part.__class__ is str else _to_key_part(part),) for part in parts]


def to_values(group: Group) -> list[Value]:
    """Convert a group key to the values that result rows show."""
    return [_to_value(part) for part in group]


def from_values(values: Iterable[object]) -> Group:
    """Build a group key from values. This is the inverse of `to_values`."""
    return tuple(_to_key_part(value) for value in values)


def format_record_key(group: Group) -> str:
    """Format a group as the record key of its result rows, with several values separated by `|`."""
    if len(group) == 1 and isinstance(part := group[0], str):
        return part
    return "|".join("" if part is None else str(_to_value(part)) for part in group)


def to_sort_key(group: Group) -> SortKey:
    return tuple((type(value).__name__, str(value)) for value in to_values(group))


def format_group_id(group: Group) -> str:
    """Format a group for use in row ids. Different groups always get different strings."""
    return ",".join(
        f"{type(part).__name__}:{part!s}".replace("\\", "\\\\").replace(",", "\\,") for part in to_values(group)
    )


def get_labels(group: Group) -> GroupLabels:
    """Return a group's representations in rows. Groups with floats are not cached, because 0.0 equals -0.0."""
    return _make_labels(*group) if float in map(type, group) else _get_cached_labels(*group)


def _make_labels(*group: KeyPart) -> GroupLabels:
    return GroupLabels(format_record_key(group), format_group_id(group), tuple(to_values(group)), to_sort_key(group))


_get_cached_labels = lru_cache(LABEL_CACHE_SIZE, typed=True)(_make_labels)


def _to_key_part(value: object) -> KeyPart:
    """Convert an attribute value to a group key component. Lists and objects become null, as in the store."""
    if isinstance(value, bool):
        return BooleanKey(value)
    return cast("KeyPart", value) if isinstance(value, str | int | float) else None


def _to_value(part: KeyPart) -> Value:
    return part is BooleanKey.TRUE if isinstance(part, BooleanKey) else part
