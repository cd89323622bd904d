"""Decides whether one Protobuf schema can read the data of another, with the verdicts of Confluent's registry.

Messages are matched by name, and fields by number. Enums may change freely, because they are numbers on the wire.
Source: protobuf.dev, "Updating a message type".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from google.protobuf.descriptor_pb2 import DescriptorProto, FeatureSet, FieldDescriptorProto, FileDescriptorProto

from .comparison import Comparison
from .protobuf_printer import name_scalar_type
from .protoc import walk_messages

ENCODINGS: Final = {
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "bool", "enum"), "varint"),
    **dict.fromkeys(("sint32", "sint64"), "zigzag"),
    **dict.fromkeys(("string", "bytes"), "bytes"),
    "sfixed32": "fixed32",
    "sfixed64": "fixed64",
}
"""Types with the same encoding are interchangeable. A type that is not listed is its own encoding."""


class _MessageType(NamedTuple):
    local_name: str
    """The name without the package."""
    descriptor: DescriptorProto
    file: FileDescriptorProto

    @property
    def fields(self) -> dict[int, FieldDescriptorProto]:
        return {field.number: field for field in self.descriptor.field}

    def find_oneof(self, field: FieldDescriptorProto) -> str | None:
        is_member = field.HasField("oneof_index") and not field.proto3_optional
        return self.descriptor.oneof_decl[field.oneof_index].name if is_member else None

    def find_label(self, field: FieldDescriptorProto) -> str | None:
        """Return the label that the field has in the text, or None if it has none."""
        if field.label == field.LABEL_REPEATED:
            return "repeated"
        if field.label == field.LABEL_REQUIRED or field.options.features.field_presence == FeatureSet.LEGACY_REQUIRED:
            return "required"
        is_proto2 = self.file.syntax in {"", "proto2"} and not self.descriptor.options.map_entry
        return "optional" if field.proto3_optional or (is_proto2 and not field.HasField("oneof_index")) else None


class ProtobufTypes:
    """The messages of a compiled file and of its imports, by the names that fields use for them."""

    def __init__(self, file: FileDescriptorProto, imports: Iterable[FileDescriptorProto]) -> None:
        self.package = file.package
        self.own = _index_messages(file)
        self._messages = {name: found for one in imports for name, found in _index_messages(one).items()} | self.own

    def find_message(self, field: FieldDescriptorProto) -> _MessageType | None:
        return self._messages.get(field.type_name)

    def name_type(self, field: FieldDescriptorProto) -> str:
        if (message := self.find_message(field)) is not None and message.descriptor.options.map_entry:
            return f"map<{', '.join(map(self.name_type, message.descriptor.field))}>"
        return f"{name_scalar_type(field)} {field.type_name.removeprefix('.')}".strip()


class _ProtobufComparison:
    def __init__(self, reader: ProtobufTypes, writer: ProtobufTypes, comparison: Comparison) -> None:
        self._readers, self._writers = reader, writer
        self._reader, self._writer = comparison.reader, comparison.writer
        self._pairs: list[tuple[_MessageType, _MessageType]] = []
        self._queued: set[tuple[int, int]] = set()

    def compare_files(self) -> Iterator[str]:
        if self._readers.package != self._writers.package:
            yield (
                f"the package is {self._writers.package!r} in {self._writer} but {self._readers.package!r} in"
                f" {self._reader}"
            )
            return
        for name, written in self._writers.own.items():
            if written.descriptor.options.map_entry:
                continue
            if name in self._readers.own:
                self._queue(self._readers.own[name], written)
            else:
                yield f"message '{written.local_name}' is missing from {self._reader}"
        # The list grows by the imported messages that fields use.
        for read, written in self._pairs:
            yield from self._compare_fields(read, written)
            yield from self._compare_oneofs(read, written)

    def _queue(self, read: _MessageType, written: _MessageType) -> None:
        if (id(read), id(written)) not in self._queued:
            self._queued.add((id(read), id(written)))
            self._pairs.append((read, written))

    def _compare_fields(self, read: _MessageType, written: _MessageType) -> Iterator[str]:
        read_fields, written_fields = read.fields, written.fields
        for number, field in read_fields.items():
            place = _name_field(read, field)
            label = read.find_label(field)
            if (other := written_fields.get(number)) is None:
                if label == "required":
                    yield f"{place} is required in {self._reader} but missing from {self._writer}"
            elif not self._can_read_type(field, other):
                yield (
                    f"{place} is {self._writers.name_type(other)} in {self._writer} but"
                    f" {self._readers.name_type(field)} in {self._reader}"
                )
            elif _is_numeric(field) and label and (was := written.find_label(other)) and label != was:
                yield f"{place} is {was} in {self._writer} but {label} in {self._reader}"
        for number, field in written_fields.items():
            if number not in read_fields and written.find_label(field) == "required":
                yield f"{_name_field(written, field)} is required in {self._writer} but missing from {self._reader}"

    def _can_read_type(self, field: FieldDescriptorProto, other: FieldDescriptorProto) -> bool:
        if _find_encoding(field) != _find_encoding(other):
            return False
        read, written = self._readers.find_message(field), self._writers.find_message(other)
        if read is None or written is None:
            return True
        if read.descriptor.options.map_entry != written.descriptor.options.map_entry:
            return False
        if read.descriptor.options.map_entry:
            return all(self._can_read_type(read.fields[number], written.fields[number]) for number in (1, 2))
        if read.local_name == written.local_name:
            self._queue(read, written)
        return read.local_name == written.local_name

    def _compare_oneofs(self, read: _MessageType, written: _MessageType) -> Iterator[str]:
        read_fields, written_fields = read.fields, written.fields
        read_oneofs = _group_by_oneof(read)
        for name, members in read_oneofs.items():
            # Fields that the writer could set together must not exclude each other in the reader.
            known = [written_fields[field.number] for field in members if field.number in written_fields]
            if len({written.find_oneof(field) or field.number for field in known}) > 1:
                yield (
                    f"the fields {', '.join(field.name for field in known)} share the oneof"
                    f" '{read.local_name}.{name}' in {self._reader}, but {self._writer} can set several of them"
                )
        for name, members in _group_by_oneof(written).items():
            missing = [field for field in members if field.number not in read_fields]
            # Deleting a whole oneof is allowed.
            if name in read_oneofs or len(missing) < len(members):
                for field in missing:
                    yield f"{_name_field(written, field)} of the oneof '{name}' is missing from {self._reader}"


def list_incompatibilities(reader: ProtobufTypes, writer: ProtobufTypes, comparison: Comparison) -> Iterator[str]:
    """List the reasons why `reader` cannot read data that was written with `writer`."""
    return _ProtobufComparison(reader, writer, comparison).compare_files()


def _index_messages(file: FileDescriptorProto) -> dict[str, _MessageType]:
    prefix = f".{file.package}." if file.package else "."
    return {prefix + name: _MessageType(name, message, file) for name, message in walk_messages("", file.message_type)}


def _group_by_oneof(message: _MessageType) -> Mapping[str, list[FieldDescriptorProto]]:
    oneofs: dict[str, list[FieldDescriptorProto]] = {}
    for field in message.descriptor.field:
        if (name := message.find_oneof(field)) is not None:
            oneofs.setdefault(name, []).append(field)
    return oneofs


def _find_encoding(field: FieldDescriptorProto) -> str:
    return ENCODINGS.get(name := name_scalar_type(field), name)


def _is_numeric(field: FieldDescriptorProto) -> bool:
    return _find_encoding(field) not in {"bytes", "message", "group"}


def _name_field(message: _MessageType, field: FieldDescriptorProto) -> str:
    return f"field '{message.local_name}.{field.name}' (number {field.number})"
