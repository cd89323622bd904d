"""A proposal names the attributes that may round their values, and an exact alternative."""

import json
import shlex
from decimal import Decimal

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from store.decoding.schema_cache import SchemaKind
from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from store.model.schema import Schema
from tests.support.registry_fixtures import avro, decode_cells, make_record, prefix, protobuf, registered, serialized


def read_alternative(value, schemas):
    """Return the cells of the attribute that the only note suggests, when it is declared beside the proposed ones."""
    record = make_record(value)
    sample = Sample([SampledRecord(0, record)], schemas)
    proposal = propose("orders", None, sample)
    (note,) = proposal.notes
    name, declaration = shlex.split(note.splitlines()[-1])[-1].split("=")
    proposed = {one.name: one.declaration for one in proposal.attributes}
    assert propose("orders", Schema.of(proposed), sample).notes == ()
    return decode_cells({**proposed, name: declaration}, [record], schemas)[name]


def test_a_nested_avro_decimal_gets_an_exact_alternative_and_a_double_does_not(tmp_path):
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 22, "scale": 2}
    bill = {"type": "record", "name": "Bill", "fields": [{"name": "total", "type": decimal}]}
    fields = [{"name": "bill", "type": bill}, {"name": "ratio", "type": "double"}]
    schema = {"type": "record", "name": "Order", "fields": fields}
    schemas = registered(tmp_path, {7: (SchemaKind.AVRO, json.dumps(schema), ())})
    for total in ("1.10", "12345678901234567890.12"):
        assert read_alternative(avro(schema, {"bill": {"total": Decimal(total)}, "ratio": 0.1}), schemas) == [total]


def test_a_large_protobuf_uint64_is_proposed_as_text_without_a_note(tmp_path):
    file = FileDescriptorProto(name="order.proto", syntax="proto3")
    fields = file.message_type.add(name="Order").field
    fields.add(name="count", number=1, type=FieldDescriptorProto.TYPE_UINT64, label=1)
    fields.add(name="ratio", number=2, type=FieldDescriptorProto.TYPE_FLOAT, label=1)
    schemas = registered(tmp_path, {7: (SchemaKind.PROTOBUF, serialized(file), ())})
    value = prefix(7) + protobuf(file, "Order", {"count": 2**64 - 1, "ratio": 0.1}, b"\0")
    proposal = propose("orders", None, Sample([SampledRecord(0, make_record(value))], schemas))
    cells = decode_cells({one.name: one.declaration for one in proposal.attributes}, [make_record(value)], schemas)
    assert (cells["count"], proposal.notes) == ([str(2**64 - 1)], ())
