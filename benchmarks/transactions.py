"""Transactions compared with Apache Kafka: `python -m benchmarks transactions [--rf 3] [--runs 3]`.

A librdkafka producer writes as fast as it can and commits every 100 ms, alternating between the systems. The ratios are
our MB/s over Kafka's, and Kafka's median commit latency over ours, so higher is better for both. Timesplit syncs to
disk before it responds, while Kafka runs with its default settings.
"""

import argparse
import os
import statistics
import time
import uuid
from typing import NamedTuple

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.systems.apache_kafka import ApacheKafka

COMMIT_EVERY_S = 0.1
DEADLINE_S = 60.0
PARTITIONS = 3


class Speed(NamedTuple):
    mb_s: float
    commit_p50_ms: float


def measure(address: str, size: int, *, replication_factor: int, seconds: float) -> Speed:
    """Measure the committed throughput and the commit latency for `seconds`."""
    topic = f"transactions-{uuid.uuid4().hex[:8]}"
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(topic, PARTITIONS, replication_factor)])[topic].result(30)
    config = {
        "bootstrap.servers": address,
        "transactional.id": topic,
        "linger.ms": 5,
        "queue.buffering.max.messages": 200_000,
    }
    producer = Producer(config)
    producer.init_transactions(DEADLINE_S)
    value, count = os.urandom(size), 0
    waits: list[float] = []
    start = now = time.perf_counter()
    while now < start + seconds:
        producer.begin_transaction()
        commit_s = now + COMMIT_EVERY_S
        while time.perf_counter() < commit_s:
            try:
                producer.produce(topic, value, partition=count % PARTITIONS)
                count += 1
            except BufferError:
                producer.poll(0.005)
        ended = time.perf_counter()
        producer.commit_transaction(DEADLINE_S)
        now = time.perf_counter()
        waits.append((now - ended) * 1000)
    admin.delete_topics([topic])[topic].result(30)
    return Speed(count * size / 1e6 / (now - start), statistics.median(waits))


OPTIONS = [
    option("--rf", type=int, default=3, choices=(1, 3)),
    option("--runs", type=int, default=3),
    option("--seconds", type=float, default=8.0),
]


def run(args: argparse.Namespace) -> None:
    with start_cluster(args.rf) as ours, ApacheKafka(args.rf) as kafka:
        for size in (100, 1_000):
            _measure_row(ours.kafka, kafka.address, size, args)


def _measure_row(ours: str, kafka: str, size: int, args: argparse.Namespace) -> None:
    runs: dict[str, list[Speed]] = {ours: [], kafka: []}
    for turn in range(args.runs + 1):
        for address in (ours, kafka) if turn % 2 else (kafka, ours):
            speed = measure(address, size, replication_factor=args.rf, seconds=args.seconds)
            if turn:  # The first round is a warm-up.
                runs[address].append(speed)
    mine, theirs = (Speed(*map(statistics.median, zip(*runs[address], strict=True))) for address in (ours, kafka))
    ratios = f"committed {mine.mb_s / theirs.mb_s:.2f} commit p50 {theirs.commit_p50_ms / mine.commit_p50_ms:.2f}"
    print(f"{size} B: {ratios} | ours {_format_speed(mine)}; Kafka {_format_speed(theirs)}", flush=True)


def _format_speed(speed: Speed) -> str:
    return f"{speed.mb_s:.1f} MB/s {speed.commit_p50_ms:.1f} ms"
