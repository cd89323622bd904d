"""The type that a writer schema states for a field, in terms of attributes and independent of the format."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from ..model.field_paths import Step
from ..model.fields import AttributeType, TimeUnit

NUMBERS: Final = frozenset((AttributeType.LONG, AttributeType.DOUBLE))
# A double keeps this many decimal digits.
EXACT_DIGITS_MAX: Final = 15


@dataclass(frozen=True, slots=True, eq=False)
class StatedType:
    """A field's type. The types of a recursive schema form a cycle.

    `kind` is JSON for records, maps and lists, and None if each value states its own type, as in line protocol. `name`
    is that of the logical type, or of a record of Avro or Connect. `unit` and `is_logical` are as in
    `Field`. `may_round` marks a decimal that can have more digits than a double keeps. `element` is the type of the
    items of a list or map.
    """

    kind: AttributeType | None
    name: str = ""
    unit: TimeUnit | None = None
    scale: int | None = None
    is_date: bool = False
    is_logical: bool = False
    may_round: bool = False
    members: dict[Step, "StatedType"] = field(default_factory=dict[Step, "StatedType"])
    element: "StatedType | None" = None

    def find_child(self, step: Step) -> "StatedType | None":
        return self if self is OWN_TYPES else self.members.get(step, self.element)

    def find_descendant(self, steps: Iterable[Step]) -> "StatedType | None":
        found: StatedType | None = self
        for step in steps:
            found = found and found.find_child(step)
        return found


OWN_TYPES: Final = StatedType(None)


def make_decimal(name: str, scale: int | None, precision: object = None, *, is_logical: bool = False) -> StatedType:
    """Return the type of a decimal. `scale` is None if each value has its own."""
    kind = AttributeType.LONG if scale == 0 else AttributeType.DOUBLE
    may_round = not isinstance(precision, int) or not 0 < precision <= EXACT_DIGITS_MAX
    return StatedType(kind, name, scale=scale, is_logical=is_logical, may_round=may_round)


def combine_types(types: Iterable[StatedType]) -> StatedType:
    """Return one type for the branches of a union, or for the versions of a field."""
    if len(found := [*dict.fromkeys(types)]) <= 1:
        return found[0] if found else OWN_TYPES
    members: dict[Step, StatedType] = {}
    for name, member in (pair for one in found for pair in one.members.items()):
        members[name] = member if members.get(name, member).kind is member.kind else OWN_TYPES
    return StatedType(
        _combine_kinds({one.kind for one in found}),
        max(one.name for one in found),
        find_finest_unit(one.unit for one in found),
        is_date=all(one.is_date for one in found),
        is_logical=any(one.is_logical for one in found),
        may_round=any(one.may_round for one in found),
        members=members,
        element=next((one.element for one in found if one.element is not None), None),
    )


def find_finest_unit(units: Iterable[TimeUnit | None]) -> TimeUnit | None:
    return max(filter(None, units), key=lambda one: one.per_second, default=None)


def _combine_kinds(kinds: set[AttributeType | None]) -> AttributeType | None:
    if len(kinds) == 1:
        return next(iter(kinds))
    if AttributeType.JSON in kinds:
        return AttributeType.JSON
    if kinds <= NUMBERS:
        return AttributeType.DOUBLE
    return None if None in kinds or AttributeType.TIMESTAMP in kinds else AttributeType.STRING
