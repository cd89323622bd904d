"""The events of a shape as files: Kafka records for Timesplit, and the same values in ClickHouse's input formats.

ClickHouse cannot decode Avro or Protobuf that is stored in a column. Its input for those formats therefore has each
value twice: as a nested record that it decodes, and as the bytes that it stores.
"""

import io
import json
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random

import fastavro
import orjson
import pyarrow as pa
from google.protobuf import descriptor_pb2, message_factory, proto
from grpc_tools import protoc

from benchmarks.workloads.event_shapes import Shape, define_record

FIRST_MS, STEP_MS, DELAY_MS = 1_770_000_000_000, 8, 804
PART_COUNT = 8
SLICE_EVENTS = 100_000
RECORD = pa.schema({"ms": pa.int64(), "key": pa.string(), "raw": pa.binary(), "headers": pa.map_(*[pa.string()] * 2)})
RECORD_AVRO = {"ms": "long", "key": "string", "raw": "bytes", "headers": {"type": "map", "values": "string"}}
RECORD_PROTOBUF = (
    "message Row {int64 ms = 1; string key = 2; bytes raw = 3; map<string, string> headers = 4; Event doc = 5;}"
)
RECORD_CLICKHOUSE = "ms Int64, key String, raw String, headers Map(String, String)"
TYPES = {"label": "String", "string": "String", "long": "Int64", "double": "Float64", "boolean": "Bool"}
TYPES |= {"timestamp": "DateTime64(3)"}


class EventFiles:
    """`parts` has the files of `PART_COUNT` equal parts, and of a last one with one event."""

    def __init__(self, shape: Shape, count: int, folder: Path) -> None:
        self.shape, self.size_bytes, self._folder = shape, 0, folder
        self.count = count // PART_COUNT * PART_COUNT + 1
        self.registration, self._encode, self._write = None, orjson.dumps, None
        if shape.avro:
            self.registration = {"schema": json.dumps(shape.avro)}
            self._encode = partial(_encode_avro, fastavro.parse_schema(shape.avro))
            self._write = partial(_write_avro, define_record("Row", RECORD_AVRO | {"doc": shape.avro}))
        elif shape.protobuf:
            self.registration = {"schema": f'syntax = "proto3";\n{shape.protobuf}', "schemaType": "PROTOBUF"}
            classes = _compile_protobuf(f"{self.registration['schema']}\n{RECORD_PROTOBUF}", folder)
            self._encode = lambda value: classes["Event"](**value).SerializeToString()
            self._write = partial(_write_protobuf, classes["Row"])
        rng, size = Random(66), count // PART_COUNT
        ranges = [range(first, min(first + size, self.count)) for first in range(0, self.count, size)]
        self.parts = [
            [self._generate(rng, one[at : at + SLICE_EVENTS]) for at in range(0, len(one), SLICE_EVENTS)]
            for one in ranges
        ]

    def _generate(self, rng: Random, numbers: range) -> Path:
        rows, path = [], self._folder / f"{numbers.start}.arrow"
        for number in numbers:
            key, value = self.shape.make(rng, number)
            # The times are unique, so that every query has one right answer.
            at_ms = FIRST_MS + STEP_MS * number - (DELAY_MS if rng.random() < 0.05 else 0)
            headers, raw = {name: make(rng) for name, make in self.shape.headers.items()}, self._encode(value)
            rows.append({"ms": at_ms, "key": key, "raw": raw, "headers": headers, "doc": self._write and value})
            self.size_bytes += len(key) + len(raw) + sum(len(name) + len(text) for name, text in headers.items())
        with pa.ipc.new_file(path, RECORD) as writer:
            writer.write_table(pa.Table.from_pylist(rows, RECORD), max_chunksize=10_000)
        if self._write is not None:
            with path.with_suffix(".rows").open("wb") as file:
                self._write(file, rows)
        return path

    def read_records(self, paths: Sequence[Path]) -> Iterator[tuple[int, str, bytes, list]]:
        for path in paths:
            with pa.ipc.open_file(path) as reader:
                for batch in reader.read_all().to_batches():
                    yield from zip(*batch.to_pydict().values(), strict=True)

    def list_clickhouse_statements(self, table: str) -> Iterator[str]:
        """Yield the statements that store the events as a topic does, and then merge each of them once."""
        shape, codec = self.shape, "CODEC(ZSTD(1))"
        columns = ["_ts DateTime64(3) CODEC(Delta, ZSTD(1))", f"_key String {codec}", f"_value String {codec}"]
        columns.append(f"_headers Map(String, String) {codec}")
        inputs, values = {}, ["fromUnixTimestamp64Milli(ms), key, raw, headers"]
        for name, declaration in shape.attributes.items():
            kind, _, path = declaration.partition(" from ")
            columns.append(f"{name} {'LowCardinality(String)' if kind == 'label' else TYPES[kind]} {codec}")
            source = path or name, TYPES[kind], ""
            if index := re.search(r"\[(\d+)\]", path):
                source = path.replace(index[0], ""), f"Array({TYPES[kind]})", f"[{int(index[1]) + 1}]"
            path, kind, suffix = shape.sources.get(name, source)
            inputs[path] = kind
            values.append(f"doc.{path}" if self._write is None else f"`doc.{path}`{suffix}")
        columns += [f"INDEX {name}_bloom {name} TYPE bloom_filter GRANULARITY 1" for name in shape.indexes]
        settings = "fsync_after_insert = 1, min_bytes_for_wide_part = 0"
        yield f"CREATE TABLE {table} ({', '.join(columns)}) ENGINE MergeTree ORDER BY _ts SETTINGS {settings}"
        yield f"SYSTEM STOP MERGES {table}"
        structure = ", ".join([RECORD_CLICKHOUSE, *(f"`doc.{path}` {kind}" for path, kind in inputs.items())])
        for path in (one for part in self.parts for one in part):
            if shape.avro:
                source = f"file('{path.with_suffix('.rows')}', Avro, '{structure}')"
            elif shape.protobuf:
                source = f"file('{path.with_suffix('.rows')}', Protobuf, '{structure}')"
                source += f" SETTINGS format_schema = '{self._folder}/rows.proto:Row'"
            else:
                source = f"file('{path}', Arrow, '{RECORD_CLICKHOUSE}')"
                source = f"(SELECT *, JSONExtract(raw, '{_format_tuple(inputs)}') AS doc FROM {source})"
            yield f"INSERT INTO {table} SELECT {', '.join(values)} FROM {source}"
        yield f"SYSTEM START MERGES {table}"
        yield f"OPTIMIZE TABLE {table} FINAL SETTINGS optimize_skip_merged_partitions = 1"


def _format_tuple(types: dict[str, str]) -> str:
    """Return the nested type with which ClickHouse reads all these paths in one pass."""
    members = []
    for name in dict.fromkeys(path.partition(".")[0] for path in types):
        below = {path.partition(".")[2]: kind for path, kind in types.items() if path.startswith(f"{name}.")}
        members.append(f"{name} {_format_tuple(below) if below else types[name]}")
    return f"Tuple({', '.join(members)})"


def _encode_avro(schema: dict, value: dict) -> bytes:
    buffer = io.BytesIO()
    fastavro.schemaless_writer(buffer, schema, value)
    return buffer.getvalue()


def _write_avro(schema: dict, file: io.BufferedWriter, rows: list[dict]) -> None:
    fastavro.writer(file, schema, rows, sync_interval=1 << 20)


def _compile_protobuf(text: str, folder: Path) -> dict[str, Callable]:
    (folder / "rows.proto").write_text(text)
    assert protoc.main(["protoc", f"-I{folder}", f"-o{folder}/rows.pb", "rows.proto"]) == 0
    return message_factory.GetMessages(
        descriptor_pb2.FileDescriptorSet.FromString((folder / "rows.pb").read_bytes()).file
    )


def _write_protobuf(row_class: Callable, file: io.BufferedWriter, rows: list[dict]) -> None:
    for row in rows:
        proto.serialize_length_prefixed(row_class(**row), file)
