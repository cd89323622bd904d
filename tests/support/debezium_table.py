"""A source table whose changes become records as Debezium and Kafka Connect's converters write them."""

import json
from dataclasses import dataclass
from itertools import count

from store.decoding.schema_cache import SchemaKind, SchemaText
from store.model.events import Record
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import avro

PLACEHOLDER = "__debezium_unavailable_value"
FORMS = ("json", "flat json", "avro", "flat avro")
_AVRO_TYPES = {"int32": "int", "boolean": "boolean", "string": "string"}
_SCHEMA_IDS = count(100)


@dataclass(frozen=True)
class SourceColumn:
    name: str
    kind: str = "int32"
    is_optional: bool = True
    default: object = None

    def to_connect(self):
        default = {} if self.default is None else {"default": self.default}
        return {"type": self.kind, "optional": self.is_optional, **default, "field": self.name}

    def to_avro(self):
        kind = _AVRO_TYPES[self.kind]
        if self.default is not None:
            return {"name": self.name, "type": [kind, "null"] if self.is_optional else kind, "default": self.default}
        return (
            {"name": self.name, "type": ["null", kind], "default": None}
            if self.is_optional
            else {"name": self.name, "type": kind}
        )


ID = SourceColumn("id", is_optional=False)


class DebeziumTable:
    """Writes to a topic of a `TimeNode`. A test changes `columns` as ALTER TABLE would."""

    def __init__(self, time, topic, form, columns):
        self.time, self.topic, self.columns = time, topic, [ID, *columns]
        self.is_flat, self.is_avro = form.startswith("flat"), form.endswith("avro")
        self.root = ("" if self.is_avro else "payload.") + ("" if self.is_flat else "after.")
        self.op = "op" if self.is_avro else "payload.op"
        self._schema_ids = {}

    def format(self, text):
        """Replace `@name` with the field of that column, and `LATEST` with the table."""
        return text.replace("@op", self.op).replace("@", self.root).replace("LATEST", f'"{self.topic}.__latest"')

    async def send(self, op, rows, *, has_tombstones=True, age_ms=0):
        node = self.time.node
        topic = node.topics.get(self.topic)
        self.time.clock.advance(1)
        by_partition = {}
        for row in rows:
            value = self._encode(op, {column.name: row.get(column.name) for column in self.columns})
            values = [value, None] if op == "d" and has_tombstones and not self.is_flat else [value]
            by_partition.setdefault(row["id"] % topic.partition_count, []).extend((row["id"], one) for one in values)
        for partition, pairs in by_partition.items():
            time_ms = node.now_ms() - age_ms
            records = [Record(at, time_ms, b"%d" % key, value) for at, (key, value) in enumerate(pairs)]
            await append_with_retry(lambda at=partition: node.partitions.get(topic, at), records, node.now_ms)

    def _encode(self, op, row):
        payload = None if op == "d" else row
        if not self.is_flat:
            payload = {"before": None, "after": payload, "source": {"connector": "postgresql"}, "op": op}
        if not self.is_avro:
            return json.dumps({"schema": self._make_connect_schema(), "payload": payload}, separators=",:").encode()
        if payload is None:
            return None
        schema = self._make_avro_schema()
        text = json.dumps(schema)
        if text not in self._schema_ids:
            self._schema_ids[text] = next(_SCHEMA_IDS)
            self.time.services.schemas.registered.add(self._schema_ids[text], SchemaKind.AVRO, SchemaText(text))
        return avro(schema, payload, self._schema_ids[text])

    def _make_connect_schema(self):
        fields = [column.to_connect() for column in self.columns]
        row = {"type": "struct", "fields": fields, "optional": True, "name": f"{self.topic}.Value"}
        if self.is_flat:
            return row
        source = {"type": "struct", "fields": [SourceColumn("connector", "string").to_connect()], "field": "source"}
        op = SourceColumn("op", "string", is_optional=False).to_connect()
        fields = [row | {"field": "before"}, row | {"field": "after"}, source, op]
        return {"type": "struct", "fields": fields, "optional": False, "name": f"{self.topic}.Envelope"}

    def _make_avro_schema(self):
        def make_record(name, fields):
            return {
                "type": "record",
                "name": name,
                "namespace": self.topic,
                "fields": fields,
                "connect.name": f"{self.topic}.{name}",
            }

        row = make_record("Value", [column.to_avro() for column in self.columns])
        if self.is_flat:
            return row
        fields = [
            {"name": "before", "type": ["null", row], "default": None},
            {"name": "after", "type": ["null", "Value"], "default": None},
            {"name": "source", "type": make_record("Source", [{"name": "connector", "type": "string"}])},
            {"name": "op", "type": "string"},
        ]
        return make_record("Envelope", fields)
