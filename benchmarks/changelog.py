"""Time to restore a compacted changelog, as a restarting stream processor does: `python -m benchmarks changelog`.

librdkafka writes `--updates` updates of `--keys` keys to a topic with `cleanup.policy=compact`. A consumer reads the
topic from the start, once immediately and once after our node has compacted it about two minutes later. The baseline is
Apache Kafka with its default settings.
"""

import argparse
import time
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.meters import cpu_s_by_pid
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.systems.apache_kafka import ApacheKafka
from tests.support.polling import wait_until

TOPIC, VALUE_BYTES = "app-store-changelog", 100
DEADLINE_S = 300.0


class RestoreResult(NamedTuple):
    """The number of records from log start to end, and the seconds since the consumer's first fetch."""

    count: int
    took_s: float

    def __str__(self) -> str:
        return f"{self.count:,} records in {self.took_s:.2f} s"


OPTIONS = [option("--updates", type=int, default=1_000_000), option("--keys", type=int, default=1_000)]


def run(args: argparse.Namespace) -> None:
    with ApacheKafka() as kafka, start_node() as node:
        for name, address in {"Kafka": kafka.address, "ours": node.kafka}.items():
            write(address, args.updates, args.keys)
            print(f"{name}: {restore(address, args)} immediately", flush=True)
        start_s, start_cpu_s = time.perf_counter(), cpu_s_by_pid([node.pid])
        wait_until(lambda: "were compacted" in node.log.read_text(), what="compaction", deadline_s=DEADLINE_S)
        passed_s, cpu_s = time.perf_counter() - start_s, cpu_s_by_pid([node.pid]) - start_cpu_s
        print(f"ours: {restore(node.kafka, args)} after {passed_s:.0f} s and {cpu_s:.1f} s of CPU")
        print(f"Kafka: {restore(kafka.address, args)} at the same time")


def write(address: str, updates: int, keys: int) -> None:
    """Write increasing numbers as values, cycling through the keys."""
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(TOPIC, 1, 1, config={"cleanup.policy": "compact"})])[TOPIC].result(30)
    producer = Producer({"bootstrap.servers": address, "linger.ms": 20, "queue.buffering.max.messages": 200_000})
    for number in range(updates):
        while True:
            try:
                producer.produce(TOPIC, str(number).rjust(VALUE_BYTES).encode(), str(number % keys).encode())
                break
            except BufferError:
                producer.poll(0.05)
        producer.poll(0)
    assert producer.flush(DEADLINE_S) == 0


def restore(address: str, args: argparse.Namespace) -> RestoreResult:
    """Read the whole topic, and check the newest value of each key."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": TOPIC, "enable.auto.commit": False})
    partition = TopicPartition(TOPIC, 0, 0)
    _, end = consumer.get_watermark_offsets(partition, 30)
    state: dict[bytes, bytes] = {}
    count, reached, start_s = 0, 0, time.perf_counter()
    consumer.assign([partition])
    while reached < end:
        message = consumer.poll(30)
        assert message is not None, f"No record arrived at offset {reached}."
        assert message.error() is None, message.error()
        state[message.key()] = message.value()
        count, reached = count + 1, message.offset() + 1
    took_s = time.perf_counter() - start_s
    consumer.close()
    newest = range(args.updates - args.keys, args.updates)
    assert state == {str(one % args.keys).encode(): str(one).rjust(VALUE_BYTES).encode() for one in newest}
    return RestoreResult(count, took_s)
