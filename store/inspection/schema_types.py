"""Translates Avro, Protobuf and JSON Schema writer schemas into the types that their fields are decoded as.

Sources: Avro 1.12, "Schema declaration"; `descriptor.proto`; JSON Schema 2020-12, "Validation".
"""

# protobuf generates its classes at run time and has no type stubs.
# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false, reportUnknownVariableType=false
# pyright: reportUnknownArgumentType=false, reportAttributeAccessIssue=false, reportUnknownParameterType=false

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from ..decoding.avro import LOGICAL_TIMES
from ..decoding.connect_types import VARIABLE_SCALE_DECIMAL, find_logical_type
from ..decoding.protobuf import ProtobufReader
from ..decoding.protobuf_roots import MessageType
from ..decoding.schema_cache import SchemaText
from ..decoding.stated_types import OWN_TYPES, StatedType, combine_types, make_decimal
from ..model.field_paths import Step
from ..model.fields import AttributeType, TimeUnit
from .documents import as_list, as_object

if TYPE_CHECKING:
    from google.protobuf.descriptor_pb2 import FieldDescriptorProto

PROTOBUF_TIMESTAMP: Final = "google.protobuf.Timestamp"

_LONG, _DOUBLE, _STRING = AttributeType.LONG, AttributeType.DOUBLE, AttributeType.STRING
_AVRO_KINDS: Final[Mapping[str, AttributeType]] = {
    **dict.fromkeys(("int", "long"), _LONG),
    **dict.fromkeys(("float", "double"), _DOUBLE),
    **dict.fromkeys(("string", "bytes", "fixed", "enum"), _STRING),
    "boolean": AttributeType.BOOLEAN,
}
_JSON_KINDS: Final[Mapping[str, AttributeType]] = {
    "integer": _LONG,
    "number": _DOUBLE,
    "string": _STRING,
    "boolean": AttributeType.BOOLEAN,
}
_PROTOBUF_TYPES: Final[Mapping[str, StatedType]] = {
    **{f"google.protobuf.{one}Value": StatedType(_LONG) for one in ("Int32", "Int64", "UInt32", "UInt64")},
    **{f"google.protobuf.{one}Value": StatedType(_DOUBLE) for one in ("Float", "Double")},
    **{f"google.protobuf.{one}Value": StatedType(_STRING) for one in ("String", "Bytes")},
    "google.protobuf.BoolValue": StatedType(AttributeType.BOOLEAN),
    **dict.fromkeys(("google.protobuf.Struct", "google.protobuf.Value", "google.protobuf.ListValue"), OWN_TYPES),
    PROTOBUF_TIMESTAMP: StatedType(AttributeType.TIMESTAMP, PROTOBUF_TIMESTAMP, TimeUnit.ns),
    "google.type.Date": StatedType(AttributeType.TIMESTAMP, "google.type.Date", TimeUnit.ms, is_date=True),
    "confluent.type.Decimal": make_decimal("confluent.type.Decimal", None),
}


def read_avro_type(schema: SchemaText) -> StatedType:
    """Return the type of a valid Avro schema. Raises RecursionError."""
    named: dict[str, StatedType] = {}
    return [_convert_avro(json.loads(one), "", named) for one in (*schema.references, schema.text)][-1]


def read_protobuf_type(reader: ProtobufReader, message: MessageType) -> StatedType:
    """Return the type of one of a reader's messages. Raises RecursionError."""
    return _convert_message(reader, message, {})


def read_json_schema_type(schema: SchemaText) -> StatedType | None:
    """Return the type that a JSON Schema states, if any. Raises: ValueError, RecursionError."""
    root = json.loads(schema.text)
    return _convert_json(root, root, {})


def _convert_avro(declared: object, namespace: str, named: dict[str, StatedType]) -> StatedType:
    if (branches := as_list(declared)) is not None:
        present = (one for one in branches if one not in ("null", {"type": "null"}))
        return combine_types([_convert_avro(one, namespace, named) for one in present])
    if (schema := as_object(declared)) is None:
        name = str(declared)
        found = StatedType(_AVRO_KINDS[name]) if name in _AVRO_KINDS else None
        return found or named.get(f"{namespace}.{name}") or named.get(name, OWN_TYPES)
    kind, full_name = schema.get("type"), ""
    if kind in ("array", "map"):
        element = _convert_avro(schema.get("items", schema.get("values")), namespace, named)
        return StatedType(AttributeType.JSON, element=element)
    if kind in ("record", "error", "enum", "fixed"):
        prefix, _, name = str(schema.get("name")).rpartition(".")
        namespace = prefix or str(schema.get("namespace", namespace) or "")
        full_name = f"{namespace}.{name}" if namespace else name
    if kind not in ("record", "error"):
        found = _find_avro_scalar(schema) or _convert_avro(kind, namespace, named)
    elif VARIABLE_SCALE_DECIMAL in (full_name, schema.get("connect.name")):
        found = make_decimal(VARIABLE_SCALE_DECIMAL, None, is_logical=True)
    else:
        found = named[full_name] = StatedType(AttributeType.JSON, full_name)
        for one in filter(None, map(as_object, as_list(schema.get("fields")) or ())):
            found.members[str(one.get("name"))] = _convert_avro(one.get("type"), namespace, named)
    if full_name:
        named[full_name] = found
    return found


def _find_avro_scalar(schema: Mapping[str, object]) -> StatedType | None:
    if (kind := _AVRO_KINDS.get(str(schema.get("type")))) is None:
        return None
    logical, name = str(schema.get("logicalType", "")), str(schema.get("connect.name", ""))
    if kind is _LONG and logical in LOGICAL_TIMES:
        return StatedType(AttributeType.TIMESTAMP, logical, LOGICAL_TIMES[logical][1], is_date=logical == "date")
    if logical == "decimal" and isinstance(scale := schema.get("scale", 0), int):
        return make_decimal(logical, scale, schema.get("precision"))
    return find_logical_type(name, is_logical=False) or StatedType(kind, logical or name)


def _convert_message(reader: ProtobufReader, message: MessageType, named: dict[str, StatedType]) -> StatedType:
    # Confluent's Protobuf converter keeps only the last part of a Connect name.
    if message.descriptor.name == VARIABLE_SCALE_DECIMAL.rpartition(".")[2]:
        return make_decimal(VARIABLE_SCALE_DECIMAL, None, is_logical=True)
    if (found := named.get(message.name)) is None:
        found = named[message.name] = StatedType(AttributeType.JSON)
        for field in message.descriptor.field:
            one = _convert_protobuf_field(reader, field, message.name, named)
            if field.label == field.LABEL_REPEATED and one.element is None:
                one = StatedType(AttributeType.JSON, element=one)
            found.members[field.name] = one
    is_map = message.descriptor.options.map_entry
    return StatedType(AttributeType.JSON, element=found.members.get("value", OWN_TYPES)) if is_map else found


def _convert_protobuf_field(
    reader: ProtobufReader, field: FieldDescriptorProto, scope: str, named: dict[str, StatedType]
) -> StatedType:
    if not field.type_name:
        kinds = {
            **dict.fromkeys((field.TYPE_STRING, field.TYPE_BYTES), _STRING),
            **dict.fromkeys((field.TYPE_FLOAT, field.TYPE_DOUBLE), _DOUBLE),
            field.TYPE_BOOL: AttributeType.BOOLEAN,
        }
        return StatedType(kinds.get(field.type, _LONG))
    name, message = reader.resolve_type(field.type_name, scope)
    if name in _PROTOBUF_TYPES:
        return _PROTOBUF_TYPES[name]
    return StatedType(_STRING, name) if message is None else _convert_message(reader, message, named)


def _convert_json(declared: object, root: object, seen: dict[int, StatedType | None]) -> StatedType | None:
    """Return the type of a subschema, or None if it allows several. `seen` has the results by identity."""
    if (schema := as_object(declared)) is None or id(schema) in seen:
        return seen.get(id(schema))
    seen[id(schema)] = found = None
    stated = schema.get("type")
    names = [str(one) for one in as_list(stated) or [stated] if one not in (None, "null")]
    if names == ["object"] or (not names and "properties" in schema):
        members: dict[Step, StatedType] = {}
        element = _convert_json(schema.get("additionalProperties"), root, seen)
        seen[id(schema)] = found = StatedType(AttributeType.JSON, members=members, element=element)
        for name, one in (as_object(schema.get("properties")) or {}).items():
            if (member := _convert_json(one, root, seen)) is not None:
                members[name] = member
        for part in as_list(schema.get("allOf")) or ():
            members |= (_convert_json(part, root, seen) or OWN_TYPES).members
    elif names == ["array"]:
        found = StatedType(AttributeType.JSON, element=_convert_json(schema.get("items"), root, seen))
    elif names:
        found = combine_types([_find_json_scalar(one, schema) for one in names])
    elif "enum" in schema or "const" in schema:
        found = OWN_TYPES
    elif parts := [one for part in _list_subschemas(schema, root) if (one := _convert_json(part, root, seen))]:
        found = combine_types(parts)
    seen[id(schema)] = found
    return found


def _list_subschemas(schema: Mapping[str, object], root: object) -> Sequence[object]:
    """Return the schemas that a schema combines or refers to. References to other documents are not followed."""
    found = [one for keyword in ("oneOf", "anyOf", "allOf") for one in as_list(schema.get(keyword)) or ()]
    first, *steps = str(schema.get("$ref")).split("/")
    for step in steps:
        root = (as_object(root) or {}).get(unquote(step).replace("~1", "/").replace("~0", "~"))
    return [*found, root] if first == "#" else found


def _find_json_scalar(type_name: str, schema: Mapping[str, object]) -> StatedType:
    # Confluent's JSON Schema converter writes a Connect name as the title. Days and decimals stay as they are written.
    title, text_format = str(schema.get("title", "")), schema.get("format")
    if (time := find_logical_type(title, is_logical=False)) is not None and time.unit and not time.is_date:
        return time
    if type_name == "string" and text_format in ("date-time", "date"):
        return StatedType(AttributeType.TIMESTAMP, str(text_format), is_date=text_format == "date")
    is_connect_name = title.startswith(("io.debezium.", "org.apache.kafka."))
    return StatedType(_JSON_KINDS.get(type_name, AttributeType.JSON), title if is_connect_name else "")
