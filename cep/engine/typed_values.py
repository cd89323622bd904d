"""Gives the operators of an app that is not strict the values that SQL reads, where the JSON members differ.

Most members already have the declared type. A batch is therefore only checked, and the store's decoder runs if a member
has another type. An integer counts as a double while it is exact as one, so it keeps its spelling in result rows.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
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

    @property
    def annotation(self) -> object:
        integer = Annotated[int, msgspec.Meta(ge=1 - self.integer_end, le=self.integer_end - 1)]
        return Union[*(integer if one is int else one for one in self.types)]

    def find_other_rows(self, members: Sequence[Attributes], name: str) -> list[int]:
        """Return the rows whose member with this name may differ from the attribute."""
        types, end = self
        return [
            row
            for row, one in enumerate(members)
            if type(value := one.get(name)) not in types or (type(value) is int and abs(value) >= end)
        ]


_EXACT: Final[Mapping[AttributeType, ExactMembers]] = {
    AttributeType.LONG: ExactMembers(frozenset((NoneType, int)), 1 << 63),
    AttributeType.TIMESTAMP: ExactMembers(frozenset((NoneType, int)), 1 << 63),
    AttributeType.DOUBLE: ExactMembers(frozenset((NoneType, int, float)), 1 << 53),
    AttributeType.STRING: ExactMembers(frozenset((NoneType, str))),
    AttributeType.BOOLEAN: ExactMembers(frozenset((NoneType, bool))),
    AttributeType.JSON: ExactMembers(),
}


class MemberCheck:
    """Finds the parsed members that need a conversion. msgspec checks a batch in half the time that Python takes."""

    def __init__(self, schema: Schema, names: Iterable[str]) -> None:
        self._exact = {name: ExactMembers.of(schema, name) for name in names}
        slots = {f"field_{number}": name for number, name in enumerate(self._exact)}
        fields: list[Any] = [(slot, self._exact[name].annotation, None) for slot, name in slots.items()]
        self._rows_type: Any = None
        with suppress(ValueError):  # msgspec rejects quotes and backslashes in the names of fields.
            self._rows_type = list[msgspec.defstruct("Members", fields, rename=slots, gc=False)]

    def find_inexact_rows(self, members: list[Attributes]) -> dict[str, list[int]]:
        if self._rows_type is not None:
            with suppress(msgspec.ValidationError):
                msgspec.convert(members, self._rows_type)
                return {}
        return {name: rows for name, exact in self._exact.items() if (rows := exact.find_other_rows(members, name))}


class ExactParser:
    """Parses only the named members, and checks their types in the same pass, which is faster than parsing all."""

    def __init__(self, schema: Schema, names: Iterable[str]) -> None:
        fields = {name: ExactMembers.of(schema, name).annotation for name in names}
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
