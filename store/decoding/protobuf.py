"""Protobuf decoder that extracts selected fields of a message, using the writer schema.

A value begins with message indexes, the path to its message type in the schema file. For each message type and
selection, a flat message class with only the selected fields is generated. It parses a nested message as bytes, which
the flat class of that type parses in turn, so a damaged nested message affects only its own field.

Fields keep their names from the schema, and a oneof adds no step to a path. An absent field has its default value, or
is None if the schema tracks its presence. Timestamps, dates, wrapper types, decimals, `Struct` and `Value` are
unwrapped. Sources: protobuf.dev, "Encoding", "Field Presence" and "Oneof Features"; Confluent's "Wire format".
"""

# protobuf generates its classes at run time and has no type stubs.
# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false, reportUnknownVariableType=false
# pyright: reportUnknownArgumentType=false, reportAttributeAccessIssue=false, reportUnknownParameterType=false
# pyright: reportUnknownLambdaType=false

from __future__ import annotations

from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from datetime import date
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..encoding.float32 import widen_float32
from ..encoding.varints import read_varint
from ..errors import CorruptBatchError, DamagedValueError, UnreadableSchemaError
from ..extras import describe_extra
from ..model.fields import TimeUnit
from . import wire_types
from .outlines import WHOLE_VALUE, Member, Outline, TypeKind
from .protobuf_imports import GOOGLE_FILES, load_google_file
from .protobuf_roots import MessageType, choose_type, list_type_names
from .selection import DAY_NS, MS_NS, SECOND_NS, UNUSABLE, WHOLE, Instant, Selection, read_decimal, read_utf8
from .wire_types import VARINT, Form, TypeTable, WireMember, WireType

if TYPE_CHECKING:
    from google.protobuf.descriptor_pb2 import (
        DescriptorProto,
        EnumDescriptorProto,
        FieldDescriptorProto,
        FileDescriptorProto,
    )
    from google.protobuf.message import Message

# The maximum number of message indexes, that is, the nesting depth of the message type.
DEPTH_MAX: Final = 32
# The maximum nesting depth of the messages that are decoded, as in Protobuf's own parsers. Each level copies its bytes.
NESTING_MAX: Final = 100

_EPOCH_DAY: Final = date(1970, 1, 1).toordinal()
_ALWAYS_IMPORTED: Final = [f"google/protobuf/{one}.proto" for one in ("any", "duration", "empty", "field_mask")]
_UNWRAPPED_KINDS: Final = {
    "google.protobuf.StringValue": TypeKind.TEXT,
    "google.protobuf.BytesValue": TypeKind.BYTES,
    **{f"google.protobuf.{one}": TypeKind.ANY for one in ("Struct", "ListValue", "Value")},
}
# The compatible scalar types, by their numbers in descriptor.proto.
_ENCODINGS: Final = {
    kind: name
    for name, kinds in {
        "varint": (3, 4, 5, 8, 13),
        "zigzag": (17, 18),
        "fixed32": (7, 15),
        "fixed64": (6, 16),
        "bytes": (9, 12),
    }.items()
    for kind in kinds
}
_WIRE_SCALARS: Final[Mapping[int, WireType]] = {
    1: wire_types.DOUBLE,
    2: wire_types.FLOAT,
    3: WireType(Form.SIGNED, VARINT, 64),
    4: WireType(Form.UNSIGNED, VARINT, 64),
    5: WireType(Form.SIGNED, VARINT, 32),
    6: WireType(Form.UNSIGNED, 8, 64),
    7: WireType(Form.UNSIGNED, 4, 32),
    8: WireType(Form.BOOLEAN, VARINT),
    9: wire_types.STRING,
    12: WireType(Form.CONVERTED, convert=lambda data: b64encode(data).decode()),
    13: WireType(Form.UNSIGNED, VARINT, 32),
    15: WireType(Form.SIGNED, 4, 32),
    16: WireType(Form.SIGNED, 8, 64),
    17: WireType(Form.ZIGZAG, VARINT, 32),
    18: WireType(Form.ZIGZAG, VARINT, 64),
}
_WRAPPED = {
    "Double": 1,
    "Float": 2,
    "Int64": 3,
    "UInt64": 4,
    "Int32": 5,
    "Bool": 8,
    "String": 9,
    "Bytes": 12,
    "UInt32": 13,
}
# The well-known messages that C unwraps, with the scalar type of each field number.
_WIRE_MESSAGES: Final[Mapping[str, tuple[Form, Mapping[int, int]]]] = {
    "google.protobuf.Timestamp": (Form.TIME_MESSAGE, {1: 3, 2: 5}),
    "confluent.type.Decimal": (Form.DECIMAL_MESSAGE, {1: 12, 3: 5}),
    **{f"google.protobuf.{name}Value": (Form.WRAPPER, {1: kind}) for name, kind in _WRAPPED.items()},
}

# Converts a parsed field, which is nested in the given number of messages, to its content.
_Convert = Callable[[Any, int], object]


class _Conversion(NamedTuple):
    """How to read a field: the type to parse it as, its converter, and its content if it is absent.

    With `is_merged`, the converter gets the bytes of all occurrences, because Protobuf merges those of a message.
    """

    kind: int
    convert: _Convert
    default: object = None
    is_merged: bool = False


class _Oneofs(NamedTuple):
    """The members of some oneofs: their layout, each one's oneof, a parser of them, and the selected ones' names.

    Of several members on the wire, only the last counts. A flat class cannot apply that rule, because it parses nested
    messages as repeated fields.
    """

    layout: Sequence[tuple[int, int, bool]]
    indexes: Mapping[int, int]
    parse: Callable[[bytes], Any]
    names: Mapping[int, str]


class _FlatMessage(NamedTuple):
    """A parser for the selected fields and their oneofs, their names and converters by number, and their defaults."""

    parse: Callable[[bytes], Any]
    fields: Mapping[int, tuple[str, _Convert]]
    defaults: Mapping[str, object]
    oneofs: _Oneofs | None

    def read(self, data: bytes, depth: int) -> dict[str, object]:
        """Decode the selected fields. Raises DecodeError."""
        parse, fields, defaults, oneofs = self
        found, member_count = dict(defaults), 0
        for descriptor, content in parse(data).ListFields():
            number = descriptor.number
            if oneofs is not None and number in oneofs.indexes:
                member_count += 1
                if number not in fields:
                    continue
            name, convert = fields[number]
            found[name] = convert(content, depth)
        if member_count > 1 and oneofs is not None:
            is_set = oneofs.parse(data).HasField
            found |= {name: None for number, name in oneofs.names.items() if not is_set(f"f{number}")}
        return found


class ProtobufReader:
    """Decodes the values of one Protobuf schema into selected documents (`store.decoding.selection`).

    `text` is a FileDescriptorProto in base64, and `references` are the schemas that it imports. The constructor raises
    UnreadableSchemaError.
    """

    has_message_indexes = True

    def __init__(self, text: str, references: Sequence[str], selection: Selection) -> None:
        try:
            from google.protobuf.descriptor_pb2 import FileDescriptorProto
            from google.protobuf.message import DecodeError
        except ImportError:
            raise UnreadableSchemaError(f"decoding Protobuf needs {describe_extra('registry')}") from None
        self._selection = selection
        self._decode_error = DecodeError
        self._top_levels: dict[str, _FlatMessage] = {}
        self._candidates: dict[tuple[int, ...], Sequence[MessageType]] = {}
        self._flats: dict[tuple[str, Selection], _FlatMessage] = {}
        self._enums: dict[str, EnumDescriptorProto] = {}
        self._messages: dict[str, MessageType] = {}
        try:
            files = [FileDescriptorProto.FromString(b64decode(one, validate=True)) for one in (*references, text)]
        except (ValueError, DecodeError) as error:
            raise UnreadableSchemaError(
                "the registry returns it only as text and does not support ?format=serialized"
            ) from error
        for file in (*_load_imports(files), *files):
            self._register_types(file, file.package, file.message_type, file.enum_type)
        self._file = files[-1]
        self.is_edition = self._file.syntax == "editions"

    def read(self, value: bytes, position: int) -> object:
        """Decode the selected fields of a value whose message indexes start at `position`.

        Raises DamagedValueError.
        """
        indexes, position = _read_message_indexes(value, position)
        message = choose_type(self._list_candidates(indexes), value, position)
        if (flat := self._top_levels.get(message.name)) is None:
            flat = self._top_levels[message.name] = self._get_flat(message, self._selection)
        try:
            return flat.read(value[position:], 0)
        except self._decode_error as error:
            raise DamagedValueError("the value is not a valid Protobuf message") from error

    @property
    def outline(self) -> ProtobufReader:
        return self

    @property
    def roots(self) -> Mapping[str, Outline]:
        return self._roots

    @cached_property
    def _roots(self) -> Mapping[str, Outline]:
        """The file's message types. Those that no field has come first, because the others are parts of them."""
        own = [one for one in self._messages.values() if one.file is self._file]
        parts = {self._full_name(field.type_name, one.name) for one in own for field in one.descriptor.field}
        return {one.name: self._outline_message(one) for one in sorted(own, key=lambda one: one.name in parts)}

    def find_root(self, value: bytes, position: int) -> tuple[str, int]:
        indexes, end = _read_message_indexes(value, position)
        candidates = self._list_candidates(indexes)
        return choose_type(candidates, value, end).name, end if len(candidates) == 1 else WHOLE_VALUE

    def list_wire_types(self, root: str) -> tuple[WireType, ...]:
        table = TypeTable()
        table.add(None, partial(self._describe_message, table, self._messages[root]))
        return table.describe_all()

    def _describe_message(self, table: TypeTable, message: MessageType) -> WireType:
        fields, members = message.descriptor.field, list[WireMember]()
        if min(len({one.name for one in fields}), len({one.number for one in fields})) < len(fields):
            return wire_types.UNUSUAL
        sizes = Counter(one.oneof_index for one in fields if one.HasField("oneof_index"))
        for field in fields:
            oneof = field.oneof_index if field.HasField("oneof_index") and sizes[field.oneof_index] > 1 else -1
            is_group, absent = self._is_delimited(field, message), None
            index = table.add_unusual() if is_group else self._add_type(table, field, message.name)
            if field.label == field.LABEL_REPEATED:
                index = table.add(
                    (message.name, field.number), partial(self._describe_repeated, table, field, message, index)
                )
            elif _has_implicit_presence(field, message.file):
                absent = self._plan_single(field, message.name, WHOLE).default
            members.append(WireMember(field.name, index, field.number, oneof, absent))
        return WireType(Form.RECORD, members=tuple(members))

    def _describe_repeated(
        self, table: TypeTable, field: FieldDescriptorProto, message: MessageType, item: int
    ) -> WireType:
        entry = self._messages.get(self._full_name(field.type_name, message.name)) if field.type_name else None
        if entry is None or not _is_map_entry(entry):
            return WireType(Form.ARRAY, members=(WireMember("", item),))
        pair = enumerate(sorted(entry.descriptor.field, key=lambda one: one.number), 1)
        members = (WireMember("", self._add_type(table, one, entry.name), number) for number, one in pair)
        return WireType(Form.MAP, members=tuple(members))

    def _add_type(self, table: TypeTable, field: FieldDescriptorProto, scope: str) -> int:
        if not field.type_name:
            return _add_scalar(table, field.type)
        name = self._full_name(field.type_name, scope)
        return table.add(name, partial(self._describe_named, table, name))

    def _describe_named(self, table: TypeTable, name: str) -> WireType:
        """Describe a type as `_plan_single` reads it."""
        if (enum := self._enums.get(name)) is not None:
            symbols = {one.number: one.name or str(one.number) for one in reversed(enum.value)}
            return WireType(Form.SYMBOL, VARINT, convert=symbols)
        if (unwrap := _find_unwrapper(name)) is not None:
            form, kinds = _WIRE_MESSAGES.get(name, (Form.CONVERTED, {}))
            members = tuple(WireMember("", _add_scalar(table, kind), number) for number, kind in kinds.items())
            return WireType(form, convert=lambda data: unwrap(data, 0), members=members)
        return self._describe_message(table, self._messages[name]) if name in self._messages else wire_types.UNUSUAL

    def _outline_message(self, message: MessageType) -> Outline:
        def get_members() -> Mapping[str, Member]:
            return {one.name: self._outline_field(one, message) for one in message.descriptor.field}

        return Outline(TypeKind.RECORD, (message.name,), cache(get_members), siblings=self._messages.keys())

    def _outline_field(self, field: FieldDescriptorProto, message: MessageType) -> Member:
        is_repeated = field.label == field.LABEL_REPEATED
        may_be_unset = not is_repeated and not _has_implicit_presence(field, message.file)

        def read_default() -> object:
            if may_be_unset:
                return self._read_default(field, message.name) if field.HasField("default_value") else None
            return (self._plan_repeated if is_repeated else self._plan_single)(field, message.name, WHOLE).default

        list_types = cache(partial(self._list_types, field, message.name, is_repeated=is_repeated))
        encoding = _ENCODINGS.get(field.type, str(field.type))
        if field.type_name:
            encoding = "varint" if self._full_name(field.type_name, message.name) in self._enums else "message"
        return Member(field.name, list_types, read_default, field.number, may_be_unset=may_be_unset, encoding=encoding)

    def _read_default(self, field: FieldDescriptorProto, scope: str) -> object:
        """Convert the option `default`. That of an enum may be an alias, and gets the name that values have."""
        if not field.type_name or (enum := self._enums.get(self._full_name(field.type_name, scope))) is None:
            return _parse_default(field)
        numbers = [one.number for one in enum.value if one.name == field.default_value]
        return next((one.name for one in enum.value if one.number in numbers), field.default_value)

    def _list_types(self, field: FieldDescriptorProto, scope: str, *, is_repeated: bool = False) -> Sequence[Outline]:
        name = self._full_name(field.type_name, scope) if field.type_name else ""
        message = self._messages.get(name)
        if is_repeated and message is not None and _is_map_entry(message):
            value = max(message.descriptor.field, key=lambda one: one.number)
            return [Outline(TypeKind.MAP, list_items=cache(partial(self._list_types, value, name)))]
        if is_repeated:
            return [Outline(TypeKind.LIST, list_items=cache(partial(self._list_types, field, scope)))]
        if message is not None and _find_unwrapper(name) is None:
            return [self._outline_message(message)]
        if (enum := self._enums.get(name)) is not None:
            return [Outline(TypeKind.OTHER, symbols=[(one.number, one.name) for one in reversed(enum.value)])]
        scalars = {field.TYPE_STRING: TypeKind.TEXT, field.TYPE_BYTES: TypeKind.BYTES}
        return [Outline(_UNWRAPPED_KINDS.get(name) or scalars.get(field.type, TypeKind.OTHER))]

    def find_message_type(self, value: bytes, position: int) -> MessageType:
        """Return the type of a value whose message indexes start at `position`. Raises DamagedValueError."""
        indexes, end = _read_message_indexes(value, position)
        return choose_type(self._list_candidates(indexes), value, end)

    def resolve_type(self, name: str, scope: str) -> tuple[str, MessageType | None]:
        """Return the full name of a field's type, and its definition if it is a known message."""
        return (full_name := self._full_name(name, scope)), self._messages.get(full_name)

    def _register_types(
        self,
        file: FileDescriptorProto,
        scope: str,
        messages: Sequence[DescriptorProto],
        enums: Sequence[EnumDescriptorProto],
    ) -> None:
        for enum in enums:
            self._enums[_qualify(scope, enum.name)] = enum
        for message in messages:
            name = _qualify(scope, message.name)
            self._messages[name] = MessageType(name, message, file)
            self._register_types(file, name, message.nested_type, message.enum_type)

    def _list_candidates(self, indexes: tuple[int, ...]) -> Sequence[MessageType]:
        """Return the one or two message types that these indexes can mean. Raises DamagedValueError."""
        if (found := self._candidates.get(indexes)) is None:
            found = self._candidates[indexes] = [self._messages[one] for one in list_type_names(self._file, indexes)]
        return found

    def _get_flat(self, message: MessageType, selection: Selection) -> _FlatMessage:
        """Return the flat parser of a message type. It is generated at its first use, as types may be recursive."""
        if (flat := self._flats.get((message.name, selection))) is None:
            flat = self._flats[message.name, selection] = self._make_flat(message, selection)
        return flat

    def _make_flat(self, message: MessageType, selection: Selection) -> _FlatMessage:
        layout: list[tuple[int, int, bool]] = []
        fields: dict[int, tuple[str, _Convert]] = {}
        defaults: dict[str, object] = {}
        for field in message.descriptor.field:
            if (inner := selection.child(field.name)) is None:
                continue
            is_repeated = field.label == field.LABEL_REPEATED
            if is_repeated and inner.is_scalar:
                defaults[field.name] = UNUSABLE
                continue
            found = (self._plan_repeated if is_repeated else self._plan_single)(field, message.name, inner)
            if self._is_delimited(field, message):
                found = found._replace(kind=field.TYPE_GROUP, convert=partial(_convert_groups, found.convert))
            layout.append((field.number, found.kind, is_repeated or found.is_merged))
            fields[field.number] = field.name, found.convert
            defaults[field.name] = found.default if is_repeated or _has_implicit_presence(field, message.file) else None
        if (oneofs := self._plan_oneofs(message, fields)) is not None:
            layout += [one for one in oneofs.layout if one[0] not in fields]
        return _FlatMessage(_make_class(layout).FromString, fields, defaults, oneofs)

    def _is_delimited(self, field: FieldDescriptorProto, message: MessageType) -> bool:
        """Return whether a field is encoded as a group, which an edition can choose for any message but a map."""
        inner = self._messages.get(self._full_name(field.type_name, message.name)) if field.type_name else None
        if inner is None or _is_map_entry(inner):
            return False
        features = field.options.features
        encoding = features.message_encoding or message.file.options.features.message_encoding
        return field.type == field.TYPE_GROUP or encoding == features.DELIMITED

    def _plan_oneofs(self, message: MessageType, selected: Container[int]) -> _Oneofs | None:
        """Plan how to read the oneofs that have a selected member and another one."""
        members = [one for one in message.descriptor.field if one.HasField("oneof_index")]
        sizes = Counter(one.oneof_index for one in members)
        if not (own := [one for one in members if one.number in selected and sizes[one.oneof_index] > 1]):
            return None
        used = sorted({one.oneof_index for one in own})
        members = sorted((one for one in members if one.oneof_index in used), key=lambda one: one.oneof_index)
        layout: list[tuple[int, int, bool]] = []
        for one in members:
            kind = self._plan_single(one, message.name, WHOLE).kind
            layout.append((one.number, one.TYPE_GROUP if self._is_delimited(one, message) else kind, False))
        indexes = {one.number: used.index(one.oneof_index) for one in members}
        return _Oneofs(layout, indexes, _make_class(layout, indexes).FromString, {one.number: one.name for one in own})

    def _plan_single(self, field: FieldDescriptorProto, scope: str, selection: Selection) -> _Conversion:
        """Plan how to read one value of a field.

        Registries do not mark whether a named type is an enum, so the name is resolved here.
        """
        if not field.type_name:
            # Strings are parsed as bytes, so that invalid UTF-8 affects only that field.
            special = {
                field.TYPE_STRING: _Conversion(field.TYPE_BYTES, lambda data, _: read_utf8(data), ""),
                field.TYPE_BYTES: _Conversion(field.TYPE_BYTES, lambda data, _: _base64(data), ""),
                field.TYPE_FLOAT: _Conversion(field.TYPE_FLOAT, lambda number, _: widen_float32(number), 0),
                field.TYPE_BOOL: _Conversion(field.TYPE_BOOL, _identity, default=False),
            }
            return special.get(field.type, _Conversion(field.type, _identity, 0))
        name = self._full_name(field.type_name, scope)
        if (enum := self._enums.get(name)) is not None:
            # If a number has several names, use the first, as Protobuf's JSON mapping does.
            symbols = {one.number: one.name for one in reversed(enum.value)}
            # Enums are open, so a number without a name is valid.
            return _Conversion(field.TYPE_INT32, lambda number, _: symbols.get(number) or str(number), symbols.get(0))
        if (unwrap := _find_unwrapper(name)) is not None:
            return _Conversion(field.TYPE_BYTES, lambda parts, depth: unwrap(b"".join(parts), depth), is_merged=True)
        if selection.is_scalar or (message := self._messages.get(name)) is None:
            return _Conversion(field.TYPE_BYTES, lambda _parts, _depth: UNUSABLE, is_merged=True)

        def read_nested(parts: Sequence[bytes], depth: int) -> object:
            try:
                is_allowed = depth < NESTING_MAX
                return self._get_flat(message, selection).read(b"".join(parts), depth + 1) if is_allowed else UNUSABLE
            except self._decode_error:
                return UNUSABLE

        return _Conversion(field.TYPE_BYTES, read_nested, is_merged=True)

    def _plan_element(self, field: FieldDescriptorProto, scope: str, selection: Selection) -> _Conversion:
        """Plan how to read one element of a repeated field."""
        kind, convert, default, is_merged = self._plan_single(field, scope, selection)
        return _Conversion(kind, (lambda data, depth: convert((data,), depth)) if is_merged else convert, default)

    def _plan_repeated(self, field: FieldDescriptorProto, scope: str, selection: Selection) -> _Conversion:
        entry = self._messages.get(self._full_name(field.type_name, scope)) if field.type_name else None
        if entry is not None and _is_map_entry(entry):
            return _Conversion(field.TYPE_BYTES, self._plan_map(entry, selection), {})
        kind, convert, _, _ = self._plan_element(field, scope, selection)
        if selection.is_whole:
            return _Conversion(kind, lambda items, depth: [convert(item, depth) for item in items], [])
        wanted = [
            (index, self._plan_element(field, scope, inner).convert)
            for index, inner in selection.children.items()
            if isinstance(index, int)
        ]
        return _Conversion(
            kind, lambda items, depth: {at: read(items[at], depth) for at, read in wanted if at < len(items)}, {}
        )

    def _plan_map(self, entry: MessageType, selection: Selection) -> _Convert:
        """Plan how to read the entries of a map. Keys become text, as in Protobuf's JSON mapping."""
        key_field, value_field = sorted(entry.descriptor.field, key=lambda one: one.number)
        key = self._plan_element(key_field, entry.name, Selection())
        value = self._plan_element(value_field, entry.name, selection)
        readers = {
            step: self._plan_element(value_field, entry.name, inner).convert
            for step, inner in selection.children.items()
        }
        read_other = value.convert if selection.is_whole else None
        parse = _make_class([(1, key.kind, False), (2, value.kind, False)]).FromString

        def read_map(entries: Sequence[bytes], depth: int) -> object:
            found: dict[str, object] = {}
            try:
                for pair in map(parse, entries):
                    name = key.convert(pair.f1, depth)
                    name = str(name).lower() if isinstance(name, int) else name
                    if isinstance(name, str) and (read := readers.get(name, read_other)) is not None:
                        found[name] = read(pair.f2, depth)
            except self._decode_error:
                return UNUSABLE
            return found

        return read_map

    def _full_name(self, name: str, scope: str) -> str:
        """Resolve a type name to its full name, searching from the innermost scope outwards."""
        if name.startswith("."):
            return name[1:]
        while scope:
            if (found := f"{scope}.{name}") in self._messages or found in self._enums:
                return found
            scope = scope.rpartition(".")[0]
        return name


def _add_scalar(table: TypeTable, kind: int) -> int:
    return table.add((kind,), lambda: _WIRE_SCALARS.get(kind, wire_types.UNUSUAL))


def _is_map_entry(message: MessageType) -> bool:
    return message.descriptor.options.map_entry and len(message.descriptor.field) == 2


def _has_implicit_presence(field: FieldDescriptorProto, file: FileDescriptorProto) -> bool:
    """Return whether an absent field means its default value. In an edition, the field overrides its file."""
    if field.proto3_optional or field.HasField("oneof_index"):
        return False
    if file.syntax != "editions":
        return file.syntax == "proto3"
    features = field.options.features
    return (features.field_presence or file.options.features.field_presence) == features.IMPLICIT


def _read_message_indexes(value: bytes, position: int) -> tuple[tuple[int, ...], int]:
    """Parse the message indexes, and return them with the position of the message. Raises DamagedValueError.

    An empty list means the first message type.
    """
    try:
        count, position = read_varint(value, position, len(value))
        if not 0 <= count <= DEPTH_MAX:
            raise DamagedValueError(f"the value has {count} message indexes, but the limit is {DEPTH_MAX}")
        indexes: list[int] = []
        for _ in range(count):
            index, position = read_varint(value, position, len(value))
            indexes.append(index)
    except CorruptBatchError as error:
        raise DamagedValueError("the value is truncated") from error
    return tuple(indexes) or (0,), position


def _find_unwrapper(name: str) -> _Convert | None:
    """Return a function that unwraps a message of a well-known type, or None for other types."""
    from google.protobuf import json_format, struct_pb2, timestamp_pb2, wrappers_pb2
    from google.protobuf.descriptor_pb2 import FieldDescriptorProto

    package, _, short_name = name.rpartition(".")
    int32 = FieldDescriptorProto.TYPE_INT32
    # Clients bundle these types, and registries do not serve them.
    match name:
        case "google.protobuf.Timestamp":
            return _unwrapper(timestamp_pb2.Timestamp, _read_timestamp)
        case "google.type.Date":
            return _unwrapper(_make_class([(number, int32, False) for number in (1, 2, 3)]), _read_date)
        case "confluent.type.Decimal":
            decimal = _make_class([(1, FieldDescriptorProto.TYPE_BYTES, False), (3, int32, False)])
            return _unwrapper(decimal, lambda one: read_decimal(one.f1, one.f3))
        case "google.protobuf.Struct" | "google.protobuf.ListValue" | "google.protobuf.Value":
            return _unwrapper(getattr(struct_pb2, short_name), json_format.MessageToDict)
        case _ if package == "google.protobuf" and short_name.endswith("Value") and hasattr(wrappers_pb2, short_name):
            special: dict[str, Callable[[Any], object]] = {
                "FloatValue": lambda one: widen_float32(one.value),
                "BytesValue": lambda one: _base64(one.value),
            }
            return _unwrapper(getattr(wrappers_pb2, short_name), special.get(short_name, lambda one: one.value))
        case _:
            return None


def _unwrapper(kind: type[Message], convert: Callable[[Any], object]) -> _Convert:
    from google.protobuf.json_format import Error as JsonFormatError
    from google.protobuf.message import DecodeError

    parse = kind.FromString

    def read(data: bytes, _depth: int) -> object:
        try:
            return convert(parse(data))
        except DecodeError, JsonFormatError, ValueError:
            return UNUSABLE

    return read


def _read_timestamp(message: Any) -> Instant:  # noqa: ANN401 - a generated class
    ns = message.seconds * SECOND_NS + message.nanos
    return Instant(ns, TimeUnit.ns, ns // MS_NS)


def _read_date(message: Any) -> Instant:  # noqa: ANN401 - a generated class
    """Convert a `google.type.Date`, which is how Kafka Connect writes dates. Raises ValueError for a partial date."""
    days = date(message.f1, message.f2, message.f3).toordinal() - _EPOCH_DAY
    return Instant(days * DAY_NS, TimeUnit.ms, UNUSABLE, is_connect_type=True)


def _convert_groups(convert: _Convert, groups: Sequence[Message], depth: int) -> object:
    return convert([one.SerializeToString() for one in groups], depth)


def _make_class(layout: Sequence[tuple[int, int, bool]], oneofs: Mapping[int, int] | None = None) -> type[Any]:
    """Generate a message class from (number, type, is repeated) for each field. Field 1 is called `f1`.

    `oneofs` has the index of each field's oneof. A group is a message that keeps all its fields as unknown ones.
    """
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    file = descriptor_pb2.FileDescriptorProto(name="flat.proto", syntax="proto2")
    flat = file.message_type.add(name="Flat")
    for number, kind, is_repeated in layout:
        label = "LABEL_REPEATED" if is_repeated else "LABEL_OPTIONAL"
        field = flat.field.add(name=f"f{number}", number=number, type=kind, label=label)
        if kind == field.TYPE_GROUP:
            field.type_name = f".Flat.{flat.nested_type.add(name=f'F{number}').name}"
        if oneofs:
            field.oneof_index = oneofs[number]
    for index in sorted({*(oneofs or {}).values()}):
        flat.oneof_decl.add(name=f"o{index}")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Flat"))


def _load_imports(files: Sequence[FileDescriptorProto]) -> Sequence[FileDescriptorProto]:
    """Return Google's files that these files import, directly or not."""
    found: dict[str, FileDescriptorProto] = {}
    names = [*_ALWAYS_IMPORTED, *(name for one in files for name in one.dependency)]
    for name in names:
        if name in GOOGLE_FILES and name not in found:
            # Without the `registry` extra, only the fields of these types are unusable.
            with suppress(ImportError):
                found[name] = load_google_file(name)
                names += found[name].dependency
    return [*found.values()]


def _parse_default(field: FieldDescriptorProto) -> object:
    """Convert the text of the option `default`, which proto2 and editions have."""
    text = field.default_value
    if field.type_name or field.type == field.TYPE_STRING:
        return text
    try:
        if field.type == field.TYPE_BYTES:
            return _base64(text.encode().decode("unicode_escape").encode("latin-1"))
        if field.type in {field.TYPE_FLOAT, field.TYPE_DOUBLE}:
            return float(text)
        return text == "true" if field.type == field.TYPE_BOOL else int(text)
    except ValueError:
        return None


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _identity(content: object, _depth: int) -> object:
    return content


def _qualify(scope: str, name: str) -> str:
    return f"{scope}.{name}" if scope else name
