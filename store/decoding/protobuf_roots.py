"""Chooses the message type of a Protobuf value from its message indexes.

protoc counts the entry type of a `map<K, V>` field as a nested message. Confluent's Java clients do not when they parse
or normalize a schema's text, and a value does not say who wrote it. Where the two counts give different types, the
value's field numbers and wire types decide. protoc's count is preferred, because it is that of the descriptor.
"""

# protobuf has no type stubs.
# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false, reportUnknownVariableType=false
# pyright: reportUnknownArgumentType=false, reportUnknownParameterType=false

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ..errors import DamagedValueError

if TYPE_CHECKING:
    from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto

_LENGTH_DELIMITED: Final = 2
# The wire types of each field type in descriptor.proto. A field without a type is an enum or a message.
_WIRE_TYPES: Final[dict[int | None, tuple[int, ...]]] = {
    **dict.fromkeys((3, 4, 5, 8, 13, 14, 17, 18), (0,)),
    **dict.fromkeys((1, 6, 16), (1,)),
    **dict.fromkeys((9, 12), (2,)),
    **dict.fromkeys((10, 11), (2, 3)),
    **dict.fromkeys((2, 7, 15), (5,)),
    None: (0, 2, 3),
}


class MessageType(NamedTuple):
    """A message type with its full name, and the file whose syntax applies to it."""

    name: str
    descriptor: DescriptorProto
    file: FileDescriptorProto


def list_type_names(file: FileDescriptorProto, indexes: Sequence[int]) -> list[str]:
    """Return the full names of the types that the indexes can mean, protoc's first. Raises DamagedValueError."""
    names: list[str] = []
    for counts_maps in (True, False):
        path, messages = [file.package] if file.package else [], file.message_type
        for index in indexes:
            counted = [one for one in messages if counts_maps or not one.options.map_entry]
            if not 0 <= index < len(counted) or counted[index].options.map_entry:
                break
            path, messages = [*path, counted[index].name], counted[index].nested_type
        else:
            names.append(".".join(path))
    if not names:
        raise DamagedValueError(f"the message indexes {[*indexes]} are out of range for the schema's messages")
    return [*dict.fromkeys(names)]


def choose_type(candidates: Sequence[MessageType], value: bytes, position: int) -> MessageType:
    """Return the first candidate that declares all fields of the message at `position`, or else the first of all."""
    if len(candidates) == 1:
        return candidates[0]
    from google.protobuf.empty_pb2 import Empty
    from google.protobuf.message import DecodeError
    from google.protobuf.unknown_fields import UnknownFieldSet

    try:
        tags = {(one.field_number, one.wire_type) for one in UnknownFieldSet(Empty.FromString(value[position:]))}
    except DecodeError:
        return candidates[0]
    return next((one for one in candidates if all(_declares(one.descriptor, *tag) for tag in tags)), candidates[0])


def _declares(message: DescriptorProto, number: int, wire_type: int) -> bool:
    for field in message.field:
        if field.number == number:
            is_packed = field.label == field.LABEL_REPEATED and wire_type == _LENGTH_DELIMITED
            return is_packed or wire_type in _WIRE_TYPES[field.type if field.HasField("type") else None]
    return any(one.start <= number < one.end for one in message.extension_range)
