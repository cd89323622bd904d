"""Prints a Protobuf descriptor as .proto text, which the protobuf library cannot do.

A record names its type by the positions of the nested messages, so the text keeps their order. Maps need placeholders
for that (see `protobuf_indexes`). Where even those do not suffice, as with a map before a group, the entry type is
spelled out as Confluent's Java clients do it.
"""

# Options are parsed with classes that protobuf generates at run time:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

from google.protobuf import descriptor_pb2, message_factory, text_encoding, text_format, unknown_fields
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    ServiceDescriptorProto,
)
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import Message

from .model import RejectedSchemaError
from .protobuf_indexes import insert_placeholders

FIELD_NUMBER_MAX: Final = (1 << 29) - 1
VISIBILITIES: Final = {1: "local ", 2: "export "}
Numbered = TypeVar("Numbered", FieldDescriptorProto, descriptor_pb2.EnumValueDescriptorProto)


def print_file(file: FileDescriptorProto, pool: DescriptorPool, *, is_sorted: bool = False) -> str:
    """Print a file, which `pool` must contain. `is_sorted` orders imports by name, and fields and values by number."""
    # Building the classes registers the extensions that define custom options.
    message_factory.GetMessageClassesForFiles([file.name], pool)
    return "\n".join(_ProtoPrinter(file, pool, is_sorted=is_sorted).print_file()) + "\n"


def name_scalar_type(field: FieldDescriptorProto) -> str:
    return FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()


class _NestedMessages:
    """The messages of one scope that are not printed yet. Maps and groups define theirs where the field stands."""

    def __init__(self, scope: str, messages: Sequence[DescriptorProto], fields: Sequence[FieldDescriptorProto]) -> None:
        self.scope = scope
        self.pending = list(messages)
        self._by_name = {message.name: message for message in messages}
        users = [found.name for field in fields if (found := self._find(field)) is not None]
        entries = [message.name for message in messages if message.options.map_entry]
        maps = [field for field in fields if (found := self._find(field)) is not None and found.options.map_entry]
        self.has_short_maps = (
            list(self._by_name)[len(messages) - len(entries) :] == entries
            and [name for name in users if name in entries] == entries
            and [f"{_to_camel_case(f'_{field.name}')}Entry" for field in maps] == entries
            and all(field.label == field.LABEL_REPEATED for field in maps)
        )

    def find_inline(self, field: FieldDescriptorProto) -> DescriptorProto | None:
        """Return the message that this field's declaration defines, if any."""
        found = self._find(field)
        is_map = found is not None and found.options.map_entry and self.has_short_maps
        return found if is_map or field.type == field.TYPE_GROUP else None

    def _find(self, field: FieldDescriptorProto) -> DescriptorProto | None:
        scope, _, name = field.type_name.rpartition(".")
        return self._by_name.get(name) if f".{self.scope}".rstrip(".").endswith(scope) else None


class _ProtoPrinter:
    def __init__(self, file: FileDescriptorProto, pool: DescriptorPool, *, is_sorted: bool) -> None:
        self._file, self._pool, self._is_sorted = file, pool, is_sorted
        self._syntax = file.syntax or "proto2"

    def print_file(self) -> Iterator[str]:
        file = self._file
        if self._syntax == "editions":
            yield f"edition = {_quote(descriptor_pb2.Edition.Name(file.edition).removeprefix('EDITION_'))};"
        else:
            yield f"syntax = {_quote(self._syntax)};"
        if file.package:
            yield f"package {file.package};"
        kinds = dict.fromkeys(file.weak_dependency, "weak ") | dict.fromkeys(file.public_dependency, "public ")
        imports = [f"import {kinds.get(index, '')}{_quote(name)};" for index, name in enumerate(file.dependency)]
        imports = sorted(imports) if self._is_sorted else imports
        imports += [f"import option {_quote(name)};" for name in file.option_dependency]
        nested = _NestedMessages(file.package, file.message_type, file.extension)
        definitions = [
            *self._print_extensions(file.extension, nested),
            *self._print_pending(nested),
            *(line for enum in file.enum_type for line in self._print_enum(enum)),
            *(line for service in file.service for line in self._print_service(service)),
        ]
        for section in (imports, self._print_options(file.options), definitions):
            if section:
                yield from ("", *section)

    def _print_pending(self, nested: _NestedMessages, before: DescriptorProto | None = None) -> Iterator[str]:
        while nested.pending and (before is None or nested.pending[0].name != before.name):
            message = nested.pending.pop(0)
            heading = f"{VISIBILITIES.get(message.visibility, '')}message {message.name}"
            yield from _block(heading, self._print_members(message, nested.scope))

    def _print_members(self, message: DescriptorProto, scope: str) -> Iterator[str]:
        name = f"{scope}.{message.name}" if scope else message.name
        fields: Sequence[FieldDescriptorProto] = message.field
        nested = _NestedMessages(name, insert_placeholders(message), [*fields, *message.extension])
        if not nested.has_short_maps:
            nested = _NestedMessages(name, message.nested_type, [*fields, *message.extension])
        if self._is_sorted and all(field.type != field.TYPE_GROUP for field in fields):
            fields = _sort_by_number(fields)
            if nested.has_short_maps:
                # Entry types come last here, so their order moves no other message.
                entries = [found for field in fields if (found := nested.find_inline(field)) is not None]
                nested.pending[len(nested.pending) - len(entries) :] = entries
        yield from self._print_options(message.options)
        yield from self._print_reserved([(one.start, one.end - 1) for one in message.reserved_range], message)
        oneofs: dict[int, list[FieldDescriptorProto]] = {}
        for field in fields:
            if field.HasField("oneof_index") and not field.proto3_optional:
                oneofs.setdefault(field.oneof_index, []).append(field)
        for field in fields:
            if not field.HasField("oneof_index") or field.proto3_optional:
                yield from self._print_preceding([field], nested)
                yield from self._print_field(field, nested)
            elif members := oneofs.pop(field.oneof_index, None):
                oneof = message.oneof_decl[field.oneof_index]
                yield from self._print_preceding(members, nested)
                lines = [line for member in members for line in self._print_field(member, nested)]
                yield from _block(f"oneof {oneof.name}", [*self._print_options(oneof.options), *lines])
        for one in message.extension_range:
            yield f"extensions {_print_range(one.start, one.end - 1)}{_bracket(self._list_options(one.options))};"
        yield from self._print_extensions(message.extension, nested)
        yield from self._print_pending(nested)
        for enum in message.enum_type:
            yield from self._print_enum(enum)

    def _print_preceding(self, fields: Iterable[FieldDescriptorProto], nested: _NestedMessages) -> Iterator[str]:
        """Print the messages that come before the first one that these fields define."""
        first = next((found for field in fields if (found := nested.find_inline(field)) is not None), None)
        return iter(()) if first is None else self._print_pending(nested, first)

    def _print_extensions(self, fields: Iterable[FieldDescriptorProto], nested: _NestedMessages) -> Iterator[str]:
        for field in fields:
            yield from self._print_preceding([field], nested)
            yield from _block(f"extend {field.extendee}", self._print_field(field, nested))

    def _print_field(self, field: FieldDescriptorProto, nested: _NestedMessages) -> Iterator[str]:
        options = self._list_options(field.options)
        if field.HasField("json_name") and field.json_name != _to_camel_case(field.name):
            options.insert(0, f"json_name = {_quote(field.json_name)}")
        if field.HasField("default_value"):
            # A descriptor holds a default of bytes with its escapes, and a default of text without.
            quoted = {field.TYPE_STRING: _quote(field.default_value), field.TYPE_BYTES: f'"{field.default_value}"'}
            options.insert(0, f"default = {quoted.get(field.type, field.default_value)}")
        ending = f" = {field.number}{_bracket(options)}"
        if (inline := nested.find_inline(field)) is None:
            yield f"{self._print_label(field)}{_print_type(field)} {field.name}{ending};"
            return
        nested.pending = [message for message in nested.pending if message.name != inline.name]
        if field.type == field.TYPE_GROUP:
            heading = f"{self._print_label(field)}group {inline.name}{ending}"
            yield from _block(heading, self._print_members(inline, nested.scope))
        else:
            yield f"map<{', '.join(map(_print_type, _sort_by_number(inline.field)))}> {field.name}{ending};"

    def _print_label(self, field: FieldDescriptorProto) -> str:
        if field.label == field.LABEL_REPEATED:
            return "repeated "
        if field.label == field.LABEL_REQUIRED:
            return "required "
        is_explicit = field.proto3_optional or (self._syntax == "proto2" and not field.HasField("oneof_index"))
        return "optional " if is_explicit else ""

    def _print_enum(self, enum: EnumDescriptorProto) -> Iterator[str]:
        # The first value is the default, so it stays first.
        values = [*enum.value[:1], *_sort_by_number(enum.value[1:])] if self._is_sorted else enum.value
        lines = [
            *self._print_options(enum.options),
            *self._print_reserved([(one.start, one.end) for one in enum.reserved_range], enum),
            *(f"{value.name} = {value.number}{_bracket(self._list_options(value.options))};" for value in values),
        ]
        return _block(f"{VISIBILITIES.get(enum.visibility, '')}enum {enum.name}", lines)

    def _print_service(self, service: ServiceDescriptorProto) -> Iterator[str]:
        lines = self._print_options(service.options)
        for method in service.method:
            request = f"{'stream ' if method.client_streaming else ''}{method.input_type}"
            response = f"{'stream ' if method.server_streaming else ''}{method.output_type}"
            heading = f"rpc {method.name}({request}) returns ({response})"
            options = self._print_options(method.options)
            lines += _block(heading, options) if options else [f"{heading};"]
        return _block(f"service {service.name}", lines)

    def _print_reserved(self, ranges: list[tuple[int, int]], owner: DescriptorProto | EnumDescriptorProto) -> list[str]:
        names = list(owner.reserved_name)
        if self._is_sorted:
            ranges, names = sorted(ranges), sorted(names)
        is_enum = isinstance(owner, EnumDescriptorProto)
        items = [f"{start} to {end}" if is_enum and start != end else _print_range(start, end) for start, end in ranges]
        items += names if self._syntax == "editions" else map(_quote, names)
        return [f"reserved {item};" for item in items]

    def _print_options(self, options: Message) -> list[str]:
        return [f"option {option};" for option in self._list_options(options)]

    def _list_options(self, options: Message) -> list[str]:
        if not (data := options.SerializeToString()):
            return []
        # Only a file that imports descriptor.proto can have custom options, and then the pool contains it.
        with suppress(KeyError):
            kind = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
            options = message_factory.GetMessageClass(kind).FromString(data)
        if unknown := [str(field.field_number) for field in unknown_fields.UnknownFieldSet(options)]:
            raise RejectedSchemaError(
                f"The descriptor uses the custom option {unknown[0]} of {options.DESCRIPTOR.name}, which none of its"
                " imports defines. Import the file that defines it."
            )
        return list(_list_assignments(options, "", self._file.package))


def _list_assignments(options: Message, prefix: str, package: str) -> Iterator[str]:
    fields: list[tuple[Any, Any]] = sorted(options.ListFields(), key=lambda pair: pair[0].number)
    for field, content in fields:
        # An inner part of the package would hide an option's package. Java clients know Confluent's without the dot.
        is_hidden = field.full_name.partition(".")[0] in set(package.split(".")[1:]) - {"confluent"}
        name = prefix + (f"({'.' * is_hidden}{field.full_name})" if field.is_extension else field.name)
        if name == "features":
            yield from _list_assignments(content, "features.", package)
            continue
        for value in content if field.is_repeated else [content]:
            yield f"{name} = {_print_value(field, value)}"


def _print_value(field: Any, value: Any) -> str:  # noqa: ANN401 - generated classes
    if isinstance(value, Message):
        return f"{{ {text_format.MessageToString(value, as_one_line=True, as_utf8=True)} }}"
    if isinstance(value, str | bytes):
        return _quote(value)
    if field.enum_type is not None:
        return field.enum_type.values_by_number[value].name
    return str(value).lower()


def _print_type(field: FieldDescriptorProto) -> str:
    return field.type_name or name_scalar_type(field)


def _print_range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first} to {'max' if last >= FIELD_NUMBER_MAX else last}"


def _sort_by_number(items: Iterable[Numbered]) -> list[Numbered]:
    return sorted(items, key=lambda item: item.number)


def _to_camel_case(name: str) -> str:
    return re.sub(r"_+(.?)", lambda match: match[1].upper(), name)


def _quote(text: str | bytes) -> str:
    data = text.encode() if isinstance(text, str) else text
    return f'"{text_encoding.CEscape(data, as_utf8=True)}"'


def _bracket(options: Sequence[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _block(heading: str, lines: Iterable[str]) -> Iterator[str]:
    yield f"{heading} {{"
    yield from (f"  {line}" for line in lines)
    yield "}"
