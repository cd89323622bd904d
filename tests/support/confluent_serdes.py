"""Confluent's Python serializers for one kind of record in all three formats, set up as an application does it.

Each schema has a reference, and each deserializer knows only what the registry tells it, as far as its format allows.
"""

import json
from collections.abc import Callable
from typing import NamedTuple

from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, text_format, timestamp_pb2

FORMATS = ("avro", "protobuf", "json")
ORDER = {"symbol": "ACME", "quantity": 3, "buyer": {"city": "Köln"}}

BUYER_PROTO = """
name: "shop/buyer.proto" package: "shop" syntax: "proto3"
message_type { name: "Buyer" field { name: "city" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING } }
"""
# Order is the second message, so that a record has a message index.
ORDER_PROTO = """
name: "shop/order.proto" package: "shop" syntax: "proto3"
dependency: "shop/buyer.proto" dependency: "google/protobuf/timestamp.proto"
message_type { name: "Cancellation" }
message_type {
  name: "Order"
  field { name: "symbol" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING }
  field { name: "quantity" number: 2 label: LABEL_OPTIONAL type: TYPE_INT32 }
  field { name: "buyer" number: 3 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".shop.Buyer" }
  field { name: "at" number: 4 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
}
"""


class Serde(NamedTuple):
    """Functions of a topic and a value, between dictionaries and record values."""

    serialize: Callable[[str, dict], bytes]
    deserialize: Callable[[str, bytes], dict]


def make_serde(name: str, client: SchemaRegistryClient, extra_field: str, *, has_text_quantity: bool = False) -> Serde:
    """Build the serde of a format. Its records have the members of `ORDER`, and an optional string `extra_field`."""
    make = {"avro": _make_avro, "protobuf": _make_protobuf, "json": _make_json}[name]
    serialize, deserialize = make(client, extra_field, has_text_quantity)
    return Serde(
        lambda topic, value: serialize(value, SerializationContext(topic, MessageField.VALUE)),
        lambda topic, data: deserialize(data, SerializationContext(topic, MessageField.VALUE)),
    )


def read_schema_id(value: bytes) -> int:
    return int.from_bytes(value[1:5])


def _register_buyer(client, kind, name, document):
    subject = f"buyer-{kind.lower()}"
    client.register_schema(subject, Schema(json.dumps(document), kind))
    return [SchemaReference(name, subject, 1)]


def _make_avro(client, extra_field, has_text_quantity):
    buyer = {"type": "record", "name": "shop.Buyer", "fields": [{"name": "city", "type": "string"}]}
    fields = [
        {"name": "symbol", "type": "string"},
        {"name": "quantity", "type": "string" if has_text_quantity else "int"},
        {"name": "buyer", "type": "shop.Buyer"},
        {"name": extra_field, "type": ["null", "string"], "default": None},
    ]
    text = json.dumps({"type": "record", "name": "Order", "namespace": "shop", "fields": fields})
    schema = Schema(text, "AVRO", _register_buyer(client, "AVRO", "shop.Buyer", buyer))
    return AvroSerializer(client, schema), AvroDeserializer(client)


def _make_json(client, extra_field, has_text_quantity):
    buyer = {"type": "object", "properties": {"city": {"type": "string"}}}
    order = {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Order",
        "type": "object",
        "properties": {
            "symbol": {"type": "string"},
            "quantity": {"type": "string" if has_text_quantity else "integer"},
            "buyer": {"$ref": "buyer.json"},
            extra_field: {"type": "string"},
        },
        # Any other string is allowed, so that the extra field may change from version to version.
        "additionalProperties": {"type": "string"},
    }
    schema = Schema(json.dumps(order), "JSON", _register_buyer(client, "JSON", "buyer.json", buyer))
    return JSONSerializer(schema, client), JSONDeserializer(None, schema_registry_client=client)


def _make_protobuf(client, extra_field, has_text_quantity):
    buyer, order = (
        text_format.Parse(text, descriptor_pb2.FileDescriptorProto()) for text in (BUYER_PROTO, ORDER_PROTO)
    )
    fields = order.message_type[1].field
    fields.add(name=extra_field, number=5, label="LABEL_OPTIONAL", type="TYPE_STRING")
    if has_text_quantity:
        fields[1].type = fields[1].TYPE_STRING
    pool = descriptor_pool.DescriptorPool()
    for data in (timestamp_pb2.DESCRIPTOR.serialized_pb, buyer.SerializeToString(), order.SerializeToString()):
        pool.AddSerializedFile(data)
    kind = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    serializer, deserializer = ProtobufSerializer(kind, client), ProtobufDeserializer(kind, None, client)
    return (
        lambda value, context: serializer(json_format.ParseDict(value, kind()), context),
        lambda data, context: json_format.MessageToDict(deserializer(data, context), preserving_proto_field_name=True),
    )
