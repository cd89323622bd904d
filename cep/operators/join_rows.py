"""Construction of join output rows from the attributes of a left and a right event."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ..model.events import Attributes, Event, Value
from ..model.filled_attributes import FilledAttributes, add_attributes, get_fills, with_fills
from ..model.group_keys import Group, to_values

NAMES_MAX: Final = 1_000


class _SuffixedNames(dict[str, str]):
    """A bounded cache of attribute names with the suffix appended."""

    def __init__(self, suffix: str) -> None:
        super().__init__()
        self._suffix = suffix

    def __missing__(self, name: str) -> str:
        suffixed = name + self._suffix
        if len(self) < NAMES_MAX:
            self[name] = suffixed
        return suffixed


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinKeys:
    """The join keys of both streams, and the naming of the output attributes.

    Right attributes get `suffix` appended, and left attributes keep their names. The join keys appear once, under their
    left names. A null key matches nothing, as in SQL.
    """

    name: str
    by: tuple[str, ...] = ()
    right_by: tuple[str, ...] = ()
    suffix: str = "_right"
    _names: _SuffixedNames = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_names", _SuffixedNames(self.suffix))

    def rename_right(self, attributes: Attributes) -> dict[str, Value]:
        """Return a right event's attributes with the suffix appended to their names and without the join keys."""
        by, names = self.right_by, self._names
        renamed = {names[name]: value for name, value in attributes.items() if name not in by}
        if isinstance(attributes, FilledAttributes):
            return with_fills(renamed, self.rename_right(attributes.fills))
        return renamed

    def make_right_only(self, group: Group, attributes: Attributes) -> dict[str, Value]:
        return add_attributes(self.rename_right(attributes), dict(zip(self.by, to_values(group), strict=True)))


def merge_attributes(left: Attributes, right: Mapping[str, Value]) -> dict[str, Value]:
    both = {**left, **right}
    if len(both) != len(left) + len(right):
        both.update(left)
    if isinstance(left, FilledAttributes) or isinstance(right, FilledAttributes):
        right_fills = {name: value for name, value in get_fills(right).items() if name not in left}
        return with_fills(both, {**right_fills, **get_fills(left)})
    return both


def format_join_id(event: Event) -> str:
    """Return an id for use in row ids that is unique within the event's stream and the same on every replay."""
    if row_id := event[6]:
        return row_id.replace("\\", "\\\\").replace("+", "\\+") if "+" in row_id or "\\" in row_id else row_id
    return f"{event[1]}.{event[2]}.{event[3]}"


def has_null(group: Sequence[object]) -> bool:
    return None in group
