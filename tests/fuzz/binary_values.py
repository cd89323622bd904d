"""Seeded fuzz cases for Avro and Protobuf: random schemas, attributes and records, of which some are odd or damaged."""

import json
import random
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from types import ModuleType

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from store import kernel
from store.decoding.documents import read_binary_documents, read_document
from store.decoding.part_readers import DocumentReader
from store.decoding.record_parts import ParsedRecords
from store.decoding.registry_framing import SCHEMA_ID_HEADERS
from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from store.encoding.varints import encode_varint
from store.model.bindings import Binding
from store.model.byte_spans import Spans
from store.model.events import Record
from store.model.field_paths import FieldPath, RecordPart
from store.model.fields import AttributeType, Field, TimeUnit
from tests.support.registry_fixtures import column_cells, prefix, serialized

HEADER = SCHEMA_ID_HEADERS[RecordPart.VALUE]
NAMES = "abcd"
KEYS = (*NAMES, "1", "-1", "true", "é")
KINDS = [AttributeType(name) for name in ("long", "double", "string", "boolean", "timestamp", "json")]
TEXTS = (*KEYS, "", "12", " 1.5", '"\\\n\0', "2026-01-05Z", "2026-01-05T10:00:00Z", "€uro and more than 32 bytes 😀")
DEFAULTS = ("null", "0", "1.5", '"a\\n"', "true", "[1, {}]", '"2026-01-05"')
AVRO_SCALARS = (
    *("null", "boolean", "int", "long", "float", "double", "string", "bytes") * 2,
    *(
        {"type": "long", "logicalType": one}
        for one in ("date", "timestamp-millis", "timestamp-micros", "timestamp-nanos")
    ),
    *({"type": "long", "connect.name": f"io.debezium.time.{one}"} for one in ("Date", "MicroTimestamp")),
    {"type": "string", "connect.name": "io.debezium.time.IsoDate"},
    *({"type": "bytes", "logicalType": "decimal", "scale": scale} for scale in (0, 2, 18, 19)),
)
# The scalar types by their wire type, and the types of the fields of the well-known messages by number.
WIRE_TYPES = {1: 1, 6: 1, 16: 1, 2: 5, 7: 5, 15: 5, 9: 2, 12: 2} | dict.fromkeys((3, 4, 5, 8, 13, 17, 18), 0)
WRAPPED = {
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
WELL_KNOWN = {
    ".google.protobuf.Timestamp": {1: 3, 2: 5},
    ".confluent.type.Decimal": {1: 12, 2: 5, 3: 5},
    ".google.type.Date": {1: 5, 2: 5, 3: 5},
    ".google.protobuf.Value": {3: 9},
    ".Unknown": {},
    **{f".google.protobuf.{name}Value": {1: kind} for name, kind in WRAPPED.items()},
}


def encode_unsigned(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + encode_unsigned(number >> 7)


class Writer:
    """Encodes random values. `oddness` is the probability of each unusual choice. `paths` collects those written."""

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.oddness, self.paths = rng, 0.0, []

    def is_odd(self) -> bool:
        return self.rng.random() < self.oddness

    def draw_integer(self) -> int:
        rng, bits = self.rng, self.rng.choice((7, 31, 32, 41, 53, 63))
        number = rng.choice((rng.randrange(4), rng.randrange(4), rng.getrandbits(bits), (1 << bits) - 1))
        return rng.choice((number, number, -1 - number))

    def draw_real(self, code: str) -> bytes:
        rng = self.rng
        number = rng.choice((0.0, -0.0, 3.0, float("nan"), float("inf"), rng.randrange(10**5) / 100))
        number = rng.choice((number, rng.uniform(-1, 1) * 10 ** rng.randint(-6, 19)))
        return rng.choice((struct.pack(code, number), struct.pack(code, number), rng.randbytes(struct.calcsize(code))))

    def draw_text(self) -> bytes:
        return self.rng.choice((b"\xff", b"12345678\xed\xa0\x80")) if self.is_odd() else self.rng.choice(TEXTS).encode()

    def draw_bytes(self, size: int | None = None) -> bytes:
        size = self.rng.choice((0, 1, 2, 7, 8, 9, 16, 41)) if size is None else size
        small = self.draw_integer().to_bytes(48, "big", signed=True)[48 - size :]
        return self.rng.choice((small, small, self.rng.randbytes(size), b"a" * size))


class AvroWriter(Writer):
    kind, indexes = SchemaKind.AVRO, b""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._named = {}
        self._root = rng.choices((self._draw_record, self._draw_union, self._draw_array), (8, 1, 1))[0](0)
        self.text = json.dumps(self._root)

    def _define(self, **definition):
        name = f"T{len(self._named)}"
        return self._named.setdefault(name, {"name": name, **definition})

    def _draw_record(self, depth):
        record = self._define(type="record")
        names = self.rng.sample(NAMES, self.rng.choice((0, 2, 3, 4)) if depth else 4)
        record["fields"] = [{"name": one, "type": self._draw_type(depth + 1)} for one in names]
        return record

    def _draw_array(self, depth):
        return {"type": "array", "items": self._draw_type(depth + 1)}

    def _draw_map(self, depth):
        return {"type": "map", "values": self._draw_type(depth + 1)}

    def _draw_union(self, depth):
        draws = (self._draw_record, self._draw_record, self._draw_array, self._draw_map, self._draw_scalar)
        branches = [draw(depth) for draw in self.rng.sample(draws, self.rng.randint(1, 3))]
        return ["null", *branches, *(["T0"] if "T0" in self._named and depth and self.rng.random() < 0.2 else [])]

    def _draw_scalar(self, _):
        if self.rng.random() < 0.85:
            return self.rng.choice(AVRO_SCALARS)
        fixed = {
            "type": "fixed",
            "size": self.rng.choice((0, 3, 16)),
            "logicalType": self.rng.choice(("uuid", "decimal")),
        }
        return self._define(**self.rng.choice((fixed, {"type": "enum", "symbols": [*NAMES]})))

    def _draw_type(self, depth):
        draws = (self._draw_scalar, self._draw_record, self._draw_union, self._draw_array, self._draw_map)
        return self.rng.choices(draws, (6, 1, 2, 1, 1) if depth < 3 else (1, 0, 0, 0, 0))[0](depth)

    def write(self) -> bytes:
        return self._write(self._root, ())

    def _write(self, kind, path):
        self.paths.append(path)
        if isinstance(kind, list):
            index = self.rng.randrange(len(kind)) if len(path) < 4 else 0
            return encode_varint(index) + self._write(kind[index], path)
        schema = self._named.get(kind, {"type": kind}) if isinstance(kind, str) else kind
        if schema["type"] == "record":
            return b"".join(self._write(one["type"], (*path, one["name"])) for one in schema["fields"])
        return self._write_blocks(schema, path) if schema["type"] in {"array", "map"} else self._write_scalar(schema)

    def _write_blocks(self, schema, path):
        rng, blocks, index = self.rng, b"", 0
        for count in rng.choices((1, 2), k=rng.randrange(3)):
            body = b""
            for _ in range(count):
                if schema["type"] == "map":
                    key = self.draw_text() if self.is_odd() else rng.choice(KEYS).encode()
                    body += (
                        encode_varint(len(key))
                        + key
                        + self._write(schema["values"], (*path, key.decode("utf-8", "replace")))
                    )
                else:
                    body, index = body + self._write(schema["items"], (*path, index)), index + 1
            stated = rng.choice((300, 1 << 60)) if self.is_odd() else count
            sized = encode_varint(-stated) + encode_varint(len(body) + self.is_odd())
            blocks += rng.choice((encode_varint(stated), sized)) + body
        return blocks + b"\0"

    def _write_scalar(self, schema):
        match schema["type"]:
            case "null" | "boolean" as name:
                return b"" if name == "null" else bytes([self.rng.randrange(3)])
            case "int" | "long":
                return b"\xff" * 9 + b"\x03" if self.is_odd() else encode_varint(self.draw_integer())
            case "float" | "double" as name:
                return self.draw_real(f"<{name[0]}")
            case "enum":
                return encode_varint(self.rng.choice((-1, 4)) if self.is_odd() else self.rng.randrange(4))
            case "fixed":
                return self.draw_bytes(schema["size"])
            case name:
                data = self.draw_text() if name == "string" else self.draw_bytes()
                return encode_varint(len(data)) + data


class ProtobufWriter(Writer):
    kind = SchemaKind.PROTOBUF

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        file = FileDescriptorProto(name="t.proto", syntax=rng.choice(("proto2", "proto3", "proto3")))
        symbols = file.enum_type.add(name="E").value
        for number, name in enumerate(NAMES, rng.choice((0, 0, 1))):
            symbols.add(name=name, number=number % 4)
        self._messages = {}
        for name in ("T0", "T1", "T2")[: (count := rng.randint(1, 3))]:
            message = self._messages[f".{name}"] = file.message_type.add(name=name)
            message.oneof_decl.add(name="choice")
            for field_name, number in zip(NAMES, rng.sample((1, 2, 3, 4, 300), 4), strict=True):
                self._add_field(message, field_name, number, count)
        self.text, self.indexes = serialized(file), b"\0"

    def _draw_type(self, count):
        names = (
            f".T{self.rng.randrange(count)}",
            ".E",
            self.rng.choice([*WELL_KNOWN]),
            self.rng.choice([*WELL_KNOWN][:2]),
        )
        return self.rng.choice(({"type": self.rng.choice([*WIRE_TYPES])}, {"type_name": self.rng.choice(names)}))

    def _add_field(self, message, name, number, count):
        shape, typed = self.rng.choice(("single", "single", "oneof", "repeated", "map")), self._draw_type(count)
        if shape == "map":
            typed, value = {"type_name": f".{message.name}.{name}Entry"}, typed
            entry = self._messages[typed["type_name"]] = message.nested_type.add(name=f"{name}Entry")
            entry.options.map_entry = True
            entry.field.add(name="key", number=1, type=self.rng.choice((9, 9, 5, 4, 8, 18)))
            entry.field.add(name="value", number=2, **value)
        field = message.field.add(name=name, number=number, label=3 if shape in {"repeated", "map"} else 1, **typed)
        if shape == "oneof":
            field.oneof_index = 0
        if shape != "map" and field.type_name.startswith(".T") and self.rng.random() < 0.1:
            field.type = field.TYPE_GROUP

    def write(self) -> bytes:
        index = self.rng.choice((0, 0, 0, 1)) if ".T1" in self._messages else int(self.is_odd())
        self.indexes = self.rng.choice((b"\0", b"\2\0")) if index == 0 else b"\2\2"
        return self._write_message(self._messages.get(f".T{index}", self._messages[".T0"]), ())

    def _write_message(self, message, path):
        parts, has_choice, is_entry = [], False, message.options.map_entry
        for field in message.field:
            is_repeated, is_choice = field.label == field.LABEL_REPEATED, field.HasField("oneof_index")
            count = self.rng.randrange(4) if is_repeated or self.is_odd() else self.rng.random() < 0.75
            if len(path) > 3 or (is_choice and has_choice and not self.is_odd()):
                continue
            has_choice |= is_choice and count > 0
            own, is_map = (*path, self.rng.choice(KEYS) if is_entry else field.name), field.type_name.endswith("Entry")
            items = [self._write_value(field, (*own, at) if is_repeated and not is_map else own) for at in range(count)]
            self.paths.append(own)
            if is_repeated and items and items[0][0] in {0, 1, 5} and self.rng.random() < 0.7:
                items = [(2, b"".join(data for _, data in items))]
            parts += [self._write_field(field.number, *one) for one in items]
        if self.rng.random() < 0.2:
            parts.append(self._write_field(9, *self._write_scalar(self.rng.choice([*WIRE_TYPES]))))
            self.rng.shuffle(parts)
        return b"".join(parts)

    def _write_field(self, number, wire, data):
        wire = self.rng.randrange(8) if self.is_odd() else wire
        head = encode_unsigned(number << 3 | wire) + (encode_unsigned(len(data)) if wire == 2 else b"")
        if self.is_odd():
            head = head[:-1] + bytes([head[-1] | 0x80]) + b"\x80" * self.rng.randrange(6) + b"\0"
        return head + data + (encode_unsigned(number << 3 | 4) if wire == 3 else b"")

    def _write_value(self, field: FieldDescriptorProto, path):
        self.paths.append(path)
        if (message := self._messages.get(field.type_name)) is not None:
            return 3 if field.type == field.TYPE_GROUP else 2, self._write_message(message, path)
        if (kinds := WELL_KNOWN.get(field.type_name)) is None:
            return self._write_scalar(5 if field.type_name else field.type)
        chosen = [(number, kind) for number, kind in kinds.items() if self.rng.random() < 0.85]
        return 2, b"".join(self._write_field(number, *self._write_scalar(kind)) for number, kind in chosen)

    def _write_scalar(self, kind):
        if (wire := WIRE_TYPES[kind]) == 2:
            return wire, self.draw_text() if kind == 9 else self.draw_bytes()
        if wire:
            return wire, self.draw_real("<d" if wire == 1 else "<f")
        return wire, encode_unsigned(self.draw_integer() % (1 << 64) + (self.is_odd() << 64))


def draw_field(rng: random.Random, paths: Sequence[tuple]) -> Field:
    steps = rng.choice(paths)
    steps = rng.choice((steps, steps, steps, steps, (*steps[:-1], rng.choice(KEYS)), (*steps, rng.choice((0, "a")))))
    kind = rng.choice(KINDS)
    unit = rng.choice((None, *TimeUnit)) if kind is AttributeType.TIMESTAMP else None
    field = Field(kind, FieldPath(steps), unit)
    if rng.random() < 0.6:
        return field
    names = ("T0", "T1", "T2", "T3")
    branch = Binding((rng.choice(names),), defaults=(rng.choice(DEFAULTS),))
    binding = Binding(
        names[: rng.randint(1, 4)],
        numbers=tuple(rng.choices((0, 0, 0, 1, 2), k=len(steps))),
        aliases=(FieldPath((*steps[:-1], rng.choice(NAMES))),) * rng.randrange(2),
        is_utf8=rng.random() < 0.5,
        defaults=tuple(rng.choices(DEFAULTS, k=rng.randint(0, len(steps)))),
        symbols=((rng.randrange(3), "renamed"),) * rng.randrange(2),
        branches=(branch,) * rng.randrange(2),
    )
    return replace(field, binding=binding)


def draw_record(rng: random.Random, writer: Writer, schema_id: int) -> Record:
    writer.oddness = rng.choice((0, 0, 0.02, 0.1))
    body = bytearray(writer.write())
    if writer.is_odd() or writer.is_odd():
        at = rng.randrange(len(body) + 1)
        body[at : at + rng.choice((0, 1, 1, 1_000))] = rng.randbytes(rng.randrange(2))
    head = prefix(schema_id) + writer.indexes
    if rng.random() < 0.2:
        return Record(0, 0, None, bytes(body), ((HEADER, head),))
    return Record(0, 0, None, rng.choice((None, b'{"a": 1, "b": "c"}')) if rng.random() < 0.03 else head + body, ())


class ExactRecords(ParsedRecords):
    def __init__(self, records: Sequence[Record], copy_exact: Callable) -> None:
        super().__init__(records)
        self._copy_exact = copy_exact

    def read_values(self) -> Spans:
        data, starts, ends = super().read_values()
        return Spans(self._copy_exact(data), starts, ends)


def decode(compiled: ModuleType | None, fields: Sequence[Field], schemas: SchemaCache, records: ParsedRecords) -> list:
    """Return the results as text, so that 0.0 and -0.0 differ: one for each field, and one for the whole call."""
    writers = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", compiled)
        found = DocumentReader(fields, schemas, writers).read(records, set(), is_brief=False)
    masks = [None if one is None else one.tolist() for one in found.is_mistyped]
    columns = [(column_cells(one), one.values.dtype, one.is_null is None) for one in found.columns]
    return [*map(repr, zip(columns, masks, strict=True)), repr((found.not_json_count, writers))]


def binary_differences(rng: random.Random, compiled: ModuleType, copy_exact: Callable = bytes) -> Iterator[str]:
    """Yield the mismatches on 60 records of an Avro and a Protobuf schema, as columns and as whole documents."""
    schemas, writers = SchemaCache(), {7: AvroWriter(rng), 8: ProtobufWriter(rng)}
    for schema_id, writer in writers.items():
        schemas.add(schema_id, writer.kind, SchemaText(writer.text))
    records = [draw_record(rng, writers[one], one) for one in rng.choices([*writers], k=60)]
    if rng.random() < 0.3:  # Records that all have the same prefix take a shortcut.
        head = prefix(rng.choice([*writers]))
        records = [one for one in records if one.value is None or one.value.startswith(head)]
    for writer in writers.values():
        paths = [*dict.fromkeys(filter(None, writer.paths))] or [("a",)]
        fields = [draw_field(rng, paths) for _ in range(rng.choice((1, 4, 12)))]
        if len({(*decode(one, fields, schemas, ExactRecords(records, copy_exact)),) for one in (compiled, None)}) > 1:
            yield f"columns differ: {[one.text for one in writers.values()]}"
            for record in records:
                pair = [decode(one, fields, schemas, ParsedRecords([record])) for one in (compiled, None)]
                for field, one, other in zip([*fields, None], *pair, strict=True):
                    if one != other:
                        yield f"{record}, {field}: kernel {one}, Python {other}"
    parts = ExactRecords(records, copy_exact)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", compiled)
        documents = read_binary_documents(parts.read_values(), parts.find_header(HEADER), schemas)
    for record, one in zip(records, documents, strict=True):
        if one is not None and repr(one) != repr(other := read_document(record.value, record.headers, schemas)):
            yield f"{record}: kernel {one}, Python {other}; {[one.text for one in writers.values()]}"
