"""A topic with an Iceberg table and attributes of every type, and a model of the table's rows."""

import json
from datetime import timedelta
from functools import partial
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
from confluent_kafka import Producer

from store.runs.format import BATCH_COLUMNS, LATE_COLUMNS
from tests.support.polling import wait_until

from .iceberg.python_engines import EPOCH

START_MS, SPLIT_MS, SPLIT_EVENTS = 1_700_000_000_000, 60_000, 150
SCHEMA = {
    "note": "string",
    "symbol": "string",
    "qty": "long",
    "lots": "long",
    "price": "double",
    "is_buy": "boolean",
    "seen": "timestamp",
    "due": "timestamp(s)",
    "sent": "timestamp(us)",
    "items": "json",
    "customer.id": "string",
    "twice": "double = price * 2",
}
# The column's value for those fields whose JSON differs from it.
CONVERSIONS = {
    "seen": lambda number: EPOCH + timedelta(milliseconds=number),
    "due": lambda number: EPOCH + timedelta(seconds=number),
    "sent": lambda number: EPOCH + timedelta(microseconds=number),
    "items": partial(json.dumps, separators=(",", ":")),
}


def request(client, method, path, body=None):
    response = client.request(method, path, json=body)
    assert response.is_success, response.text
    return response.json() if response.content else None


class ModelTopic:
    """`sources` has the field of each attribute column, or None for a column that must be null."""

    def __init__(self, name, client, kafka, bucket):
        self.name, self.client, self.kafka, self.bucket = name, client, kafka, bucket
        self.random, self.split_count, self.events = Random(1), 0, []
        self.sources = {one: one for one in SCHEMA}
        configs = {"remote.storage.enable": True, "iceberg.enable": True, "lateness.ms": 10**15}
        topic = {"name": name, "partitions": 3, "schema": SCHEMA, "indexes": ["symbol", "qty", "seen"]}
        request(client, "POST", "/topics", topic | {"configs": configs | {"local.retention.ms": 0}})

    def alter(self, **changes):
        request(self.client, "PATCH", f"/topics/{self.name}", changes)

    def add_split(self):
        """Seal a split in which every tenth event is late, unless it is the first."""
        producer = Producer({"bootstrap.servers": self.kafka, "enable.idempotence": True})
        for index in range(SPLIT_EVENTS):
            at_ms = START_MS + (self.split_count if index % 10 else 0) * SPLIT_MS + self.random.randrange(SPLIT_MS)
            fields = self._draw_fields(at_ms) if index % 50 else {}
            key = bytes([255, index % 13]) if index % 7 else None
            value = json.dumps(fields).encode() if fields else None
            headers = [("trace", bytes([0, 200, index])), ("empty", None)][: self.random.randrange(3)]
            offset, partition = divmod(len(self.events), 3)
            producer.produce(self.name, value, key, partition=partition, timestamp=at_ms, headers=headers)
            record = {"_ts": EPOCH + timedelta(milliseconds=at_ms), "kafka_partition": partition, "_offset": offset}
            record |= {"_key": key, "_value": value, "_headers": [{"key": a, "value": b} for a, b in headers]}
            fields |= {name: convert(fields[name]) for name, convert in CONVERSIONS.items() if name in fields}
            fields["customer.id"] = fields.get("customer", {}).get("id")
            fields["twice"] = fields["price"] * 2 if "price" in fields else None
            self.events.append((record, fields))
        assert producer.flush(120) == 0
        request(self.client, "POST", f"/topics/{self.name}/splits/seal")
        self.split_count += 1

    def _draw_fields(self, at_ms):
        draw = self.random.randrange
        fields = {
            "note": self.random.choice(["", "naïve €"]),
            "symbol": f"S{draw(8)}",  # With fewer values, the runs would have no series copy.
            "qty": draw(-(1 << 63), 1 << 63),
            "lots": draw(100),
            "fee": draw(7),
            "price": draw(-8_000, 8_000) / 8,
            "is_buy": bool(draw(2)),
            "seen": at_ms + 1,
            "due": draw(-(10**9), 10**9),
            "sent": at_ms * 1_000 + draw(1_000),
            "traced": at_ms * 1_000_000 + draw(1_000_000),
            "items": [{"sku": draw(9)}],
            "customer": {"id": f"c{draw(5)}"},
        }
        return {name: value for name, value in fields.items() if draw(8)}

    def expect_rows(self):
        """Return the table's rows. The columns that the node and the producer assign are read from the runs by name."""
        assigned = {}
        for url in (one for split in self.list_splits() for one in split["objects"]):
            content = pa.BufferReader(self.bucket.read(url.removeprefix(f"{self.bucket.url}/")))
            for row in pq.read_table(content).to_pylist():
                assigned[row["_partition"], row["_offset"]] = {
                    one: row.get(one) for one in (*BATCH_COLUMNS, *LATE_COLUMNS)
                }
        return [
            record
            | assigned[record["kafka_partition"], record["_offset"]]
            | {column: fields.get(source) for column, source in self.sources.items()}
            for record, fields in self.events
        ]

    def list_splits(self):
        found = request(self.client, "GET", f"/topics/{self.name}/splits")["splits"]
        return [one for one in found if one["state"] == "historic"]

    def load_metadata(self):
        url = self.client.base_url.copy_with(path=f"/iceberg/v1/namespaces/timesplit/tables/{self.name}")
        return self.client.get(url).json().get("metadata")

    def wait_for_table(self, is_reached=lambda splits: all(one["has_schema"] for one in splits)):
        """Wait until the splits are as wanted and uploaded, and the table has their rows and the model's columns."""

        def is_current():
            splits, table = self.list_splits(), self.load_metadata()
            if not (table and is_reached(splits) and all(one["objects"] for one in splits)):
                return False
            (schema,) = (one for one in table["schemas"] if one["schema-id"] == table["current-schema-id"])
            names = {one["name"] for one in schema["fields"] if not one["name"].startswith(("_", "kafka_"))}
            objects, sizes = [one for split in splits for one in split["objects"]], self.bucket.list_objects()
            totals = {"total-records": len(self.events), "total-data-files": len(objects)}
            # With nanoseconds, the data files are copies.
            if "traced" not in names:
                totals["total-files-size"] = sum(sizes[one.removeprefix(f"{self.bucket.url}/")] for one in objects)
            summary = table["snapshots"][-1]["summary"] if table["snapshots"] else {}
            return names == self.sources.keys() and totals == {name: int(summary.get(name, 0)) for name in totals}

        wait_until(is_current, deadline_s=300, what=f"the table of {self.name} is current", pause_s=0.5)
