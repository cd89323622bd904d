"""Consumer throughput from packs, compared with Apache Kafka: `python -m benchmarks pack_reads`.

Each system has one topic with 64 partitions. Our node keeps only 16 MiB of log, so that packs serve the reads. The
systems alternate in two cases:

- lone: a consumer reads `--lone` partitions, one after the other;
- all: a consumer reads the whole topic.

Records are 1,000 B of JSON, a third of it random. The data is in the page cache for both systems, as it is for a
consumer that lags by a few minutes.
"""

import argparse
import json
import random
import statistics
import time
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.systems.apache_kafka import ApacheKafka
from sharding.maintenance.disk_usage import measure_used_bytes
from tests.support.polling import wait_until

TOPIC, PARTITIONS, RECORD_BYTES = "old", 64, 1_000
LOG_KEEP_BYTES = 16 << 20
# Only whole segments are deleted.
LOG = {"TIMESPLIT_LOG_KEEP_BYTES": str(LOG_KEEP_BYTES), "TIMESPLIT_SEGMENT_BYTES": str(LOG_KEEP_BYTES // 2)}
VALUES = 5_000
DEADLINE_S = 600.0


class Rates(NamedTuple):
    """In MB/s."""

    lone: float
    all: float


OPTIONS = [
    option("--mb", type=int, default=2_000, help="size of the topic in MB"),
    option("--lone", type=int, default=8, help="number of partitions to read one at a time"),
    option("--runs", type=int, default=3),
]


def run(args: argparse.Namespace) -> None:
    count = args.mb * 1_000_000 // RECORD_BYTES // PARTITIONS
    with ApacheKafka() as kafka, start_node(environment=LOG) as node:
        addresses = {"ours": node.kafka, "Kafka": kafka.address}
        for name, address in addresses.items():
            print(f"{name}: {write(address, count):.0f} MB/s written", flush=True)
        wait_until(
            lambda: measure_used_bytes(node.data / "shards") <= 7 * LOG_KEEP_BYTES,
            what="packs",
            deadline_s=DEADLINE_S,
        )
        runs: dict[str, list[Rates]] = {name: [] for name in addresses}
        for turn in range(args.runs):
            for name in sorted(addresses, reverse=bool(turn % 2)):
                lone = sum(read(addresses[name], [one], count) for one in range(args.lone))
                all_s = read(addresses[name], range(PARTITIONS), count)
                megabytes = count * RECORD_BYTES / 1e6
                runs[name].append(Rates(args.lone * megabytes / lone, PARTITIONS * megabytes / all_s))
    ours, theirs = (Rates(*map(statistics.median, zip(*runs[name], strict=True))) for name in addresses)
    print(f"lone: ours {ours.lone:.0f} MB/s, Kafka {theirs.lone:.0f} MB/s, ratio {ours.lone / theirs.lone:.2f}")
    print(f"all: ours {ours.all:.0f} MB/s, Kafka {theirs.all:.0f} MB/s, ratio {ours.all / theirs.all:.2f}")


def write(address: str, count: int) -> float:
    """Write `count` records to each partition, and return the MB/s."""
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 1)])[TOPIC].result(30)
    rng = random.Random(7)
    values = [_value(rng) for _ in range(VALUES)]
    producer = Producer({"bootstrap.servers": address, "linger.ms": 20, "queue.buffering.max.messages": 200_000})
    start = time.perf_counter()
    for number in range(count):
        for partition in range(PARTITIONS):
            while True:
                try:
                    producer.produce(TOPIC, values[(number + partition) % VALUES], partition=partition)
                    break
                except BufferError:
                    producer.poll(0.05)
        producer.poll(0)
    assert producer.flush(DEADLINE_S) == 0
    return PARTITIONS * count * RECORD_BYTES / 1e6 / (time.perf_counter() - start)


def _value(rng: random.Random) -> bytes:
    """Return a JSON value of `RECORD_BYTES` bytes."""
    head = {
        "device": f"sensor-{rng.randrange(1_000)}",
        "at": rng.randrange(10**12),
        "raw": rng.randbytes(160).hex(),
    }
    text = json.dumps(head | {"note": ""}).encode()
    return json.dumps(head | {"note": "x" * (RECORD_BYTES - len(text))}).encode()


def read(address: str, partitions: "range | list[int]", count: int) -> float:
    """Return the seconds that a new consumer takes to read these partitions, checking order and completeness."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": "old", "enable.auto.commit": False})
    consumer.list_topics(TOPIC, 30)
    reached = dict.fromkeys(partitions, 0)
    start = time.perf_counter()
    consumer.assign([TopicPartition(TOPIC, one, 0) for one in partitions])
    left = count * len(reached)
    while left:
        # `consume` blocks until it has the requested number of messages.
        messages = consumer.consume(min(left, 10_000), 30)
        assert messages, f"{left} records did not arrive."
        for message in messages:
            assert message.error() is None, message.error()
            assert message.offset() == reached[message.partition()]
            reached[message.partition()] += 1
        left -= len(messages)
    took_s = time.perf_counter() - start
    consumer.close()
    return took_s
