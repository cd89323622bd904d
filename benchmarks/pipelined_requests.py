"""Small produce requests, compared with Apache Kafka: `python -m benchmarks pipelined_requests [--rounds 30]`.

One node and one broker alternate, with `acks=all` and records of 100 bytes. Timesplit syncs each record to disk before
it responds. Kafka does so for a topic with `flush.messages=1`, and uses only the page cache for a second topic with
default settings.

With one record in flight, the result is the median time from `produce` to delivery in librdkafka, next to the time of a
bare write and fdatasync. With 64 connections, each has one prebuilt single-record request in flight. Ratios are medians
over the rounds, after some warm-up rounds for the JVM.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.against_kafka import wait_until_writable
from benchmarks.produce_rate import Load, push
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.systems.apache_kafka import ApacheKafka

T = TypeVar("T")
RECORD_BYTES = 100
RECORDS_PER_TURN = 200
CONNECTIONS = 64
TURN_S = 0.5
WARM_ROUNDS = 10
OURS = "Timesplit"


class Side(NamedTuple):
    address: str
    pid: int
    topic: str


def measure_latency(producer: Producer, topic: str) -> float:
    """Return the median latency in ms of producing one record at a time."""
    value, waits, outcomes = os.urandom(RECORD_BYTES), list[float](), list[object]()
    for _ in range(RECORDS_PER_TURN):
        start = time.perf_counter()
        producer.produce(topic, value, on_delivery=lambda error, _: outcomes.append(error))
        producer.flush(10)
        waits.append(time.perf_counter() - start)
    assert outcomes == [None] * RECORDS_PER_TURN, outcomes
    return statistics.median(waits) * 1000


def measure_disk(path: Path) -> float:
    """Return the median latency in ms of overwriting existing blocks and calling fdatasync."""
    waits = list[float]()
    with path.open("w+b", buffering=0) as file:
        file.write(bytes(RECORDS_PER_TURN * RECORD_BYTES))
        os.fsync(file.fileno())
        for number in range(RECORDS_PER_TURN):
            start = time.perf_counter()
            os.pwrite(file.fileno(), os.urandom(RECORD_BYTES), number * RECORD_BYTES)
            os.fdatasync(file.fileno())
            waits.append(time.perf_counter() - start)
    return statistics.median(waits) * 1000


def run_alternating(measures: Mapping[str, Callable[[], T]], rounds: int) -> list[dict[str, T]]:
    found = [
        {name: measures[name]() for name in sorted(measures, reverse=bool(number % 2))}
        for number in range(min(WARM_ROUNDS, rounds) + rounds)
    ]
    return found[-rounds:]


def compare_times(sides: Mapping[str, Side], folder: Path, rounds: int) -> None:
    measures = {
        name: partial(measure_latency, Producer({"bootstrap.servers": side.address, "linger.ms": 0}), side.topic)
        for name, side in sides.items()
    } | {"bare disk": partial(measure_disk, folder / "probe")}
    found = run_alternating(measures, rounds)
    print("\n| one record in flight | median | Timesplit takes |\n|---|---|---|")
    for name in measures:
        ratio = statistics.median(one[OURS] / one[name] for one in found)
        print(f"| {name} | {statistics.median(one[name] for one in found):.3f} ms | {ratio:.2f} times that |")


def compare_rates(sides: Mapping[str, Side], rounds: int) -> None:
    load = Load(1, RECORD_BYTES, CONNECTIONS, 1)
    found = run_alternating(
        {
            name: partial(push, side.address, side.pid, load.frame(side.topic), CONNECTIONS, TURN_S)
            for name, side in sides.items()
        },
        rounds,
    )
    print(f"| {CONNECTIONS} connections | requests per second | CPU per request | Timesplit has |\n|---|---|---|---|")
    for name in sides:
        rate, cpu_us = map(statistics.median, zip(*(one[name] for one in found), strict=True))
        ratio = statistics.median(one[OURS].requests_per_s / one[name].requests_per_s for one in found)
        print(f"| {name} | {rate:,.0f} | {cpu_us:.0f} µs | {ratio:.2f} times that rate |")


OPTIONS = [option("--rounds", type=int, default=30)]


def run(args: argparse.Namespace) -> None:
    rounds = args.rounds
    with ApacheKafka() as kafka, start_node() as node:
        node.post_json("/api/v1/topics", {"name": "durable", "partitions": 1})
        admin = AdminClient(kafka.client)
        topics = [NewTopic("durable", 1, 1, config={"flush.messages": "1"}), NewTopic("cached", 1, 1)]
        for made in admin.create_topics(topics).values():
            made.result(30)
        sides = {
            OURS: Side(node.kafka, node.pid, "durable"),
            "Kafka with fsync": Side(kafka.address, kafka.pid, "durable"),
            "Kafka without fsync": Side(kafka.address, kafka.pid, "cached"),
        }
        for side in sides.values():
            wait_until_writable(side.address, side.topic)
        # Measure the rates first, because that warms up the JVM.
        compare_rates(sides, rounds)
        compare_times(sides, node.data.parent, rounds)
