"""Debezium change streams and CloudEvents give the same results in SQL, in `cep` and in pandas.

The records are generated in the layouts of Debezium's PostgreSQL connector and of the CloudEvents Kafka binding 1.0.
"""

import io
import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import fastavro
import orjson
import pandas as pd
import pytest
from confluent_kafka import Producer

from tests.cep.runtime.test_app import read_published, worker
from tests.support.polling import wait_until
from tests.support.schema_registry import Registered, local_registry
from tests.support.server_process import NodeProcess

pytestmark = pytest.mark.clients

T0 = 1_767_600_000_000
MINUTE_MS = 60_000
END_MS = T0 + 10 * MINUTE_MS
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def record_type(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


MICROS = {"type": "long", "connect.version": 1, "connect.name": "io.debezium.time.MicroTimestamp"}
AVRO_KEY = record_type("Key", id="int")
AVRO_VALUE = record_type(
    "Envelope",
    before=["null", record_type("Value", id="int", total=["null", "string"], created_at=MICROS)],
    after=["null", "Value"],
    source=record_type("Source", connector="string", ts_ms="long", table="string"),
    op="string",
    ts_ms=["null", "long"],
)


def make_events() -> pd.DataFrame:
    """Return 600 creations, updates and deletions over ten minutes. A deletion has no amount and no creation time."""
    rng = random.Random(2)
    rows = []
    for number in range(600):
        kind, at = rng.choice("ccud"), T0 + number * 1_000 + rng.randrange(1_000)
        amount, created = rng.randrange(1, 40_000) / 4, at * 1_000 - rng.randrange(10**9)
        rows.append((at, kind, rng.randrange(50), *((None, None) if kind == "d" else (amount, created))))
    return pd.DataFrame(rows, columns=["ts", "kind", "id", "amount", "created"], dtype=object)


def change_event(event) -> dict:
    after = None if event.kind == "d" else {"id": event.id, "total": f"{event.amount:.2f}", "created_at": event.created}
    before = None if event.kind == "c" else {"id": event.id, "total": "0.01", "created_at": 1}
    source = {"connector": "postgresql", "ts_ms": event.ts, "table": "orders"}
    return {"before": before, "after": after, "source": source, "op": event.kind, "ts_ms": event.ts + 90_000}


def debezium_json(event) -> Iterator[tuple]:
    key = orjson.dumps({"schema": {"type": "struct", "name": "shop.orders.Key"}, "payload": {"id": event.id}})
    schema = {"type": "struct", "fields": [{"type": "string", "field": "op"}], "name": "shop.orders.Envelope"}
    yield key, orjson.dumps({"schema": schema, "payload": change_event(event)}), []
    if event.kind == "d":
        yield key, None, []


def debezium_avro(event) -> Iterator[tuple]:
    def encode(schema_id, schema, datum) -> bytes:
        fastavro.schemaless_writer(out := io.BytesIO(), schema, datum)
        return b"\0" + schema_id.to_bytes(4) + out.getvalue()

    yield (key := encode(1, AVRO_KEY, {"id": event.id})), encode(2, AVRO_VALUE, change_event(event)), []
    if event.kind == "d":
        yield key, None, []


def rfc3339(time_us: int) -> str:
    return (EPOCH + timedelta(microseconds=time_us)).isoformat().replace("+00:00", "Z")


def cloud_event(event) -> tuple[dict, dict]:
    context = {"specversion": "1.0", "source": "/shop", "id": f"e{event.ts}", "type": event.kind}
    order = {} if event.kind == "d" else {"lines": [{"total": event.amount}], "created": rfc3339(event.created)}
    return {**context, "subject": str(event.id), "time": rfc3339(event.ts * 1_000)}, {"order": order}


def structured_mode(event) -> Iterator[tuple]:
    context, data = cloud_event(event)
    yield None, orjson.dumps({**context, "data": data}), [("content-type", "application/cloudevents+json")]


def binary_mode(event) -> Iterator[tuple]:
    context, data = cloud_event(event)
    yield None, orjson.dumps(data), [(f"ce_{name}", text) for name, text in context.items()]


# The encoder, the time's path, and the paths of `kind`, `id`, `amount` and `created`.
TOPICS = {
    "debezium_json": (debezium_json, "payload.source.ts_ms", "payload.op", "_key.payload.id", "payload.after.total",
                      "payload.after.created_at"),
    "debezium_avro": (debezium_avro, "source.ts_ms", "op", "_key.id", "after.total", "after.created_at"),
    "structured": (structured_mode, "time", "type", "subject", "data.order.lines[0].total", "data.order.created"),
    "binary_mode": (binary_mode, "_headers.ce_time", "_headers.ce_type", "_headers.ce_subject", "order.lines[0].total",
                    "order.created"),
}  # fmt: skip


def fill_topic(node: NodeProcess, topic: str, events: pd.DataFrame) -> None:
    encode, time_path, kind, key, amount, created = TOPICS[topic]
    schema = {
        "kind": f"string from {kind}",
        "id": f"long from {key}",
        "amount": f"double from {amount}",
        "created": f"timestamp(us) from {created}",
    }
    configs = {"event.time.path": time_path, "lateness.ms": "86400000", "idle.ms": "600000"}
    node.post_json("/api/v1/topics", {"name": topic, "schema": schema, "configs": configs})
    producer = Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True})
    for event in events.itertuples():
        for key, value, headers in encode(event):
            producer.produce(topic, value, key, headers=headers)
    assert producer.flush(60) == 0
    node.post_json(f"/api/v1/topics/{topic}/ticks", {"watermark": END_MS})


def expected_rows(events: pd.DataFrame, *, has_tombstones: bool) -> dict[tuple, tuple]:
    """A tombstone has the time and the key of the deletion before it, and no other attribute."""
    minutes = events.groupby([events.ts // MINUTE_MS * MINUTE_MS, "kind"])
    rows = {
        (start, kind): (len(part), None, part.id.max(), None)
        if kind == "d"
        else (len(part), part.amount.sum(), part.id.max(), part.created.min())
        for (start, kind), part in minutes
    }
    return rows | {(start, None): row for (start, kind), row in rows.items() if has_tombstones and kind == "d"}


def query_final_rows(node: NodeProcess, topic: str) -> list[tuple]:
    """Aggregate below the watermark, where a query fails instead of returning nulls until the node has every schema."""
    statement = (
        "SELECT epoch_ms(time_bucket(INTERVAL 1 MINUTE, _ts)), kind, count(*), sum(amount), max(id),"
        f" epoch_us(min(created)) FROM {topic} WHERE _ts < '{rfc3339(END_MS * 1_000)}' GROUP BY 1, 2"
    )
    results = []

    def has_result() -> bool:
        try:
            results.append(node.post_json("/api/v1/sql", {"q": statement}))
        except RuntimeError as error:
            if "SCHEMA_NOT_AVAILABLE" not in str(error):
                raise
        return bool(results)

    wait_until(has_result, what="the node has the writer schemas")
    return [tuple(row.values()) for row in results[0]["rows"]]


def test_sql_and_cep_equal_pandas(tmp_path: Path) -> None:
    events = make_events()
    with local_registry() as registry:
        registry.schemas |= {1: Registered(orjson.dumps(AVRO_KEY).decode())}
        registry.schemas |= {2: Registered(orjson.dumps(AVRO_VALUE).decode())}
        node = NodeProcess(tmp_path / "data", "--schema-registry-url", f"http://{registry.address}").start()
        try:
            for topic in TOPICS:
                fill_topic(node, topic, events)
            with worker(node, "app", ",".join(TOPICS), "committed", tmp_path, module="tests.cep.apps.payloads"):
                for topic in TOPICS:
                    expected = expected_rows(events, has_tombstones=topic.startswith("debezium"))
                    published = read_published(node, f"{topic}-out", len(expected), is_unique=True, within_s=150)
                    names = ("count", "sum(amount)", "max(id)", "min(created)")
                    from_cep = {(row["window_start"], row["kind"]): tuple(map(row.get, names)) for row in published}
                    assert from_cep == expected, topic
                    assert {row[:2]: row[2:] for row in query_final_rows(node, topic)} == expected, topic
        finally:
            node.stop()
