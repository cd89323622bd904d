"""Gives the operators of an app that is not strict the values that SQL reads, where the JSON members differ.

Most members already have the declared type. A batch is therefore only checked, and the store's decoder runs if a member
has another type. An integer counts as a double while it is exact as one, so it keeps its spelling in result rows.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import repeat
from types import NoneType
from typing import Annotated, Any, Final, NamedTuple, TypedDict, Union, cast

import msgspec

from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, TimeUnit
from store.model.schema import Schema

from ..model.events import Attributes, Value
from ..model.filled_attributes import get_fills, get_typed, with_fills
from .columns import Columns

SKIPPED_AFTER_FAILURE: Final = 16


class ExactMembers(NamedTuple):
    """The members that need no conversion: those of these types, and of integers those below a magnitude."""

    types: frozenset[type] = frozenset((NoneType,))
    integer_end: int = 0

    @staticmethod
    def of(schema: Schema, column: str) -> "ExactMembers":
        field = schema.field(column)
        is_converted = field.is_logical or field.unit is TimeUnit.s or column in schema.computed
        return ExactMembers() if is_converted or field.path != FieldPath((column,)) else _EXACT[field.kind]

    def find_other_rows(self, members: Sequence[Attributes], name: str) -> list[int]:
        """Return the rows whose member with this name may differ from the attribute."""
        values: list[Any] = list(map(_get, cast("Sequence[dict[str, Value]]", members), repeat(name)))
        found, types, end = {*map(type, values)}, self.types, self.integer_end
        if found <= types and (
            int not in found or max(map(abs, filter(None, cast("list[float]", values))), default=0) < end
        ):
            return []
        return [
            row for row, one in enumerate(values) if type(one) not in types or (type(one) is int and abs(one) >= end)
        ]


_get: Final = dict[str, Value].get
_EXACT: Final[Mapping[AttributeType, ExactMembers]] = {
    AttributeType.LONG: ExactMembers(frozenset((NoneType, int)), 1 << 63),
    AttributeType.TIMESTAMP: ExactMembers(frozenset((NoneType, int)), 1 << 63),
    AttributeType.DOUBLE: ExactMembers(frozenset((NoneType, int, float)), 1 << 53),
    AttributeType.STRING: ExactMembers(frozenset((NoneType, str))),
    AttributeType.BOOLEAN: ExactMembers(frozenset((NoneType, bool))),
    AttributeType.JSON: ExactMembers(),
}


class ExactParser:
    """Parses only the named members, and checks their types in the same pass, which is faster than parsing all."""

    def __init__(self, schema: Schema, names: Iterable[str]) -> None:
        fields: dict[str, Any] = {}
        for name in names:
            types, end = ExactMembers.of(schema, name)
            integer = Annotated[int, msgspec.Meta(ge=1 - end, le=end - 1)]
            fields[name] = Union[*(integer if one is int else one for one in types)]
        members = cast("Any", TypedDict)("Members", fields, total=False)
        self._parse = msgspec.json.Decoder[Any](list[members]).decode
        self._skip_count = 0

    def try_parse(self, records: Columns) -> list[Attributes] | None:
        """Return the members if all are exact. A record with none of them would be mistaken for a tombstone."""
        if self._skip_count:
            self._skip_count -= 1
        elif (members := records.try_parse_flat(self._parse)) is not None and all(members):
            return members
        else:
            self._skip_count = SKIPPED_AFTER_FAILURE
        return None


def set_typed_values(
    events: list[Attributes], name: str, rows: Sequence[int], values: Sequence[Value], *, keeps_members: bool
) -> None:
    """Give these rows their `values`. With `keeps_members`, a function or a row needs the members as they are."""
    for row in rows:
        event, value = cast("dict[str, Value]", events[row]), values[row]
        if not keeps_members:
            event[name] = value
        elif (member := event[name]).__class__ is not value.__class__ or member != value:
            events[row] = with_fills(event, get_fills(event), {**get_typed(event), name: value})
