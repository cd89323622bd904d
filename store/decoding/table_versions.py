"""The columns that a source table had when Kafka Connect wrote a record, as the record's schema states them. Pure."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ..model.field_paths import RecordPart, Step
from ..model.fields import Field
from .connect_types import ENVELOPE_PAYLOAD
from .outlines import NULL_TYPE, Member, Outline, TypeKind
from .resolution import resolve

AFTER: Final = "after"
_EVENT_MEMBERS: Final = frozenset((AFTER, "op", "source"))
"""The members of Debezium's change event. Without them, the record is the row itself."""
ROW_SUFFIX: Final = "Value"
"""The end of the name that Debezium gives the row of a relational table."""


class SourceColumn(NamedTuple):
    """`type_name` is equal for columns that may have the same type."""

    type_name: str
    is_optional: bool
    has_default: bool


class TableVersion(NamedTuple):
    """The columns of a table in their order, and the path of the row in its records. Only Avro has an `outline`."""

    root: tuple[Step, ...]
    columns: Mapping[str, SourceColumn]
    outline: Outline | None = None
    name: str = ""
    """The name of a flattened row's schema."""

    @property
    def is_change_event(self) -> bool:
        return self.root[-1:] == (AFTER,)

    @property
    def is_from_debezium(self) -> bool:
        return self.is_change_event or self.name.endswith(f".{ROW_SUFFIX}")

    def name_column(self, field: Field) -> str | None:
        """Return the name of the column that a field reads or is part of, whether or not this version has it."""
        steps, depth = field.path.steps, len(self.root)
        is_in_row = field.path.part is RecordPart.VALUE and len(steps) > depth and steps[:depth] == self.root
        return str(steps[depth]) if is_in_row else None

    def has_field(self, field: Field) -> bool:
        if self.name_column(field) in self.columns:
            return True
        # The declaration may give the column another name in this version.
        return self.outline is not None and field.binding is not None and resolve(field, self.outline).is_found


class _ConnectSchema(msgspec.Struct):
    type: str
    field: str = ""
    name: str | None = None
    optional: bool = False
    default: object = None
    fields: "Sequence[_ConnectSchema]" = ()


def parse_connect_version(schema_text: bytes) -> TableVersion | None:
    """Return the version that the `schema` of a JSON record states, or None if that describes no table."""
    try:
        row = msgspec.json.decode(schema_text, type=_ConnectSchema)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    root: tuple[Step, ...] = (ENVELOPE_PAYLOAD,)
    members = {member.field: member for member in row.fields}
    is_change_event = members.keys() >= _EVENT_MEMBERS and members[AFTER].type == "struct"
    if is_change_event:
        root, row = (*root, AFTER), members[AFTER]
    columns = {
        column.field: SourceColumn(f"{column.type} {column.name}", column.optional, column.default is not None)
        for column in row.fields
    }
    version = TableVersion(root, columns, name=row.name or "")
    # Without a name, nothing says that two schemas are versions of one table.
    is_named_table = bool(version.name) and _has_required(columns)
    return version if is_change_event or version.is_from_debezium or is_named_table else None


def parse_avro_version(outline: Outline) -> TableVersion | None:
    """Return the version that an Avro record states, or None unless Connect has written it for a table."""
    members = outline.get_members()
    if members.keys() >= _EVENT_MEMBERS:
        rows = [branch for branch in members[AFTER].list_types() if branch.kind is TypeKind.RECORD]
        return TableVersion((AFTER,), _list_avro_columns(rows[0]), outline) if rows else None
    version = TableVersion((), _list_avro_columns(outline), outline, outline.tag)
    is_table = outline.is_from_connect and (version.is_from_debezium or _has_required(version.columns))
    return version if is_table else None


def _has_required(columns: Mapping[str, SourceColumn]) -> bool:
    """A connector for documents infers each record's schema, so there an absent field says nothing about the others."""
    return not all(column.is_optional for column in columns.values())


def _list_avro_columns(row: Outline) -> dict[str, SourceColumn]:
    return {name: _describe_avro_column(member) for name, member in row.get_members().items()}


def _describe_avro_column(member: Member) -> SourceColumn:
    return SourceColumn(member.encoding, NULL_TYPE in member.list_types(), member.read_default() is not None)
