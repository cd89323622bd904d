"""The contents of a release's `tiered` archive: a stream with evicted history, and two materialized views of it.

An event is a function of its number, so the expected results are computed instead of stored. The archives depend on
these functions and constants. All timestamps are in the past and nothing expires, so the date does not matter.
"""

import json
from contextlib import closing

from confluent_kafka import Consumer, TopicPartition

from gateway.kafka.apis.list_offsets import EARLIEST_LOCAL
from tests.support.blocking_kafka import BlockingKafka
from tests.support.polling import wait_until
from tests.support.remote_processes import EVICT_ALL, POLL_S, call
from tests.support.s3_servers import S3Server, ServedBucket
from tests.support.server_process import NodeProcess

from .clients import query
from .contents import READER_SETTINGS, seal

TOPIC = "readings"
# The size limit evicts even if the clock is behind that of the machine that wrote the archive.
CONFIGS = EVICT_ALL | {"local.retention.bytes": 0, "retention.ms": -1}
BEGIN_MS, STEP_MS, WINDOW_EVENTS = 1_700_000_040_000, 10_000, 6
# Three sealed splits are followed by live events. The last window is open, with both sealed and live events.
SPLIT_ENDS, STORED_COUNT = (20, 40, 62), 64
# The first split is padded, so that its records overflow the shard's log. The padding compresses to almost nothing.
PADDING_BYTES = 500_000
VIEWS = {
    "minutes": f"SELECT time_bucket(INTERVAL 1 minute, _ts) AS began, sum(n) AS n FROM {TOPIC} GROUP BY began",
    "evens": f"SELECT _ts, n FROM {TOPIC} WHERE n % 2 = 0",
}


def create_bucket(server: S3Server, release: str) -> ServedBucket:
    """Create an empty bucket with the URL that the release's catalog has recorded."""
    bucket = ServedBucket(server.endpoint, f"released-{release}")
    bucket.create()
    return bucket


def fill_tiered(node: NodeProcess) -> None:
    call(node, "POST", "/topics", {"name": TOPIC, "schema": {"n": "long"}, "configs": CONFIGS})
    for name, select in VIEWS.items():
        call(node, "POST", "/sql", {"q": f"CREATE MATERIALIZED VIEW {name} WITH ('retention.ms' = '-1') AS {select}"})
    for first, end in zip((0, *SPLIT_ENDS), SPLIT_ENDS, strict=False):
        insert_events(node, first, end)
        seal(node, TOPIC)
    insert_events(node, SPLIT_ENDS[-1], STORED_COUNT)


def insert_events(node: NodeProcess, first: int, end: int) -> None:
    for number in range(first, end):
        record = {"timestamp": _compute_timestamp_ms(number), "value": _make_value(number)}
        call(node, "POST", f"/topics/{TOPIC}/records", {"records": [record]})


def count_evicted_events(node: NodeProcess) -> int:
    """Return the number of events in the splits that only the bucket has."""
    splits = call(node, "GET", f"/topics/{TOPIC}/splits")["splits"]
    return sum(one["count"] for one in splits if one.get("storage") == "remote")


def count_evicted_records(node: NodeProcess) -> int:
    """Return the number of records in the packs that only the bucket has."""
    with BlockingKafka(node.kafka) as kafka:
        return kafka.offset_at(TOPIC, 0, EARLIEST_LOCAL, version=8)[0]


def check_source(node: NodeProcess, count: int) -> None:
    """Assert that a consumer, which reads packs, and SQL, which reads runs, both get the first `count` events."""
    assert _consume(node, TOPIC, count) == [(_compute_timestamp_ms(n), _make_value(n)) for n in range(count)]
    assert _select(node, TOPIC) == [(_compute_timestamp_ms(n), n) for n in range(count)]


def check_views(node: NodeProcess, count: int) -> None:
    """Assert that each materialized view has every row once. The watermark is just before the last of the events."""
    closed = range(0, count - WINDOW_EVENTS - 1, WINDOW_EVENTS)
    expected = {
        "minutes": [(_compute_timestamp_ms(n), sum(range(n, n + WINDOW_EVENTS))) for n in closed],
        "evens": [(_compute_timestamp_ms(n), n) for n in range(0, count - 1, 2)],
    }
    for name, rows in expected.items():
        assert [(timestamp_ms, value["n"]) for timestamp_ms, value in _consume(node, name, len(rows))] == rows
        assert _select(node, name) == rows
    states = query(node, "SELECT name, state, missed_count FROM information_schema.materialized_views ORDER BY name")
    assert states == [(name, "running", 0) for name in sorted(VIEWS)]


def _compute_timestamp_ms(number: int) -> int:
    return BEGIN_MS + number * STEP_MS


def _make_value(number: int) -> dict[str, object]:
    return {"n": number, "padding": "x" * PADDING_BYTES if number < SPLIT_ENDS[0] else ""}


def _select(node: NodeProcess, topic: str) -> list[tuple]:
    return query(node, f"SELECT epoch_ms(_ts), n FROM {topic} ORDER BY _ts")


def _consume(node: NodeProcess, topic: str, count: int) -> list[tuple[int, dict]]:
    """Wait for at least `count` records, and return their timestamps and values."""
    records: list[tuple[int, dict]] = []
    with closing(Consumer({"bootstrap.servers": node.kafka, "group.id": "reader", **READER_SETTINGS})) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])

        def has_all() -> bool:
            for message in consumer.consume(count, POLL_S):
                assert not message.error(), message.error()
                records.append((message.timestamp()[1], json.loads(message.value())))
            return len(records) >= count

        wait_until(has_all, what=f"{count} records of {topic}")
    return records
