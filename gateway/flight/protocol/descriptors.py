"""Builds message classes from compiled .proto files, in a descriptor pool of their own.

The modules that protoc writes use the default pool, which rejects a second definition of a name. A process that runs a
node may also import another copy of Flight's messages, such as the one in `flightsql-dbapi`.
"""

# protobuf has no type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from google.protobuf import descriptor_pb2, timestamp_pb2
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass


def load_definitions(serialized_file: bytes) -> dict[str, object]:
    """Return the messages, enums and enum values of a serialized `FileDescriptorProto`, by name."""
    pool = DescriptorPool()
    for imported in (descriptor_pb2, timestamp_pb2):
        pool.AddSerializedFile(imported.DESCRIPTOR.serialized_pb)
    file = pool.AddSerializedFile(serialized_file)
    definitions: dict[str, object] = {"DESCRIPTOR": file}
    for name, message in file.message_types_by_name.items():
        definitions[name] = GetMessageClass(message)
    for name, enum in file.enum_types_by_name.items():
        definitions[name] = EnumTypeWrapper(enum)
        definitions.update({value.name: value.number for value in enum.values})
    return definitions
