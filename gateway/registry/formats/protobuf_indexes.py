"""Placeholder messages, which give .proto text the same message indexes in every client.

A record names its type by the positions of the nested messages. protoc counts the entry type of a `map<K, V>` field as
a nested message, and Confluent's Java clients do not when they parse text. So if an entry type precedes another
message, the text has an empty placeholder in its position, and declares the map after all nested messages.
"""

from typing import Final

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto

PLACEHOLDER_SUFFIX: Final = "_Placeholder"


def insert_placeholders(message: DescriptorProto) -> list[DescriptorProto]:
    """Return the nested messages with the entry types last, in the order of their fields."""
    # A group is declared by its field, which may follow the map.
    if any(field.type == FieldDescriptorProto.TYPE_GROUP for field in (*message.field, *message.extension)):
        return list(message.nested_type)
    positions = {field.type_name.rpartition(".")[2]: index for index, field in enumerate(message.field)}
    nested = list(message.nested_type)
    entries = sorted((one for one in nested if one.options.map_entry), key=lambda one: positions.get(one.name, -1))
    while nested and nested[-1].options.map_entry:
        nested.pop()
    placed = [DescriptorProto(name=one.name + PLACEHOLDER_SUFFIX) if one.options.map_entry else one for one in nested]
    return [*placed, *entries]


def remove_placeholders(message: DescriptorProto) -> None:
    """Move each entry type that has a placeholder back to its position."""
    entries = {one.name + PLACEHOLDER_SUFFIX: one for one in message.nested_type if one.options.map_entry}
    moved = {
        one.name: entries[one.name]
        for one in message.nested_type
        if one.name in entries and one == DescriptorProto(name=one.name)
    }
    if moved:
        kept = [moved.get(one.name, one) for one in message.nested_type if one.name + PLACEHOLDER_SUFFIX not in moved]
        copy = DescriptorProto(nested_type=kept)
        del message.nested_type[:]
        message.nested_type.extend(copy.nested_type)
