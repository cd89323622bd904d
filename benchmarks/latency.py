"""Latency at ordinary loads, against a warm Apache Kafka and the last release: `python -m benchmarks latency`.

An idempotent librdkafka producer with default settings writes records of 200 B at a steady rate. A consumer in another
process reads all partitions. A latency lasts from `produce` until `poll` returns the record, so it includes the
producer's 5 ms of linger. Timesplit syncs each record to disk before it delivers it, and Kafka does not.

The servers take turns, and each figure is the median of the turns. A turn is repeated if the host of a virtual machine
took more than 5% of the CPU time. The target is a p50 of at most 1.6 times Kafka's up to 1,000 records per second, and
2.5 times above that.
"""

import argparse
import multiprocessing
import statistics
import struct
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

import numpy as np
import psutil
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.mix.trial import Server
from benchmarks.mix.workload import make_settings
from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.nodes import start_nodes
from benchmarks.runner.options import option
from benchmarks.runner.results import ROOT, check_target
from benchmarks.systems.apache_kafka import ApacheKafka

RECORD = struct.Struct("=d192x")
"""The time at which the record was sent, on the monotonic clock that all processes share."""
UNMEASURED_S = 1.5
"""At the start of a turn, the clients connect and look up the partitions."""
DEADLINE_S = 60
STOLEN_SHARE_MAX = 0.05
ATTEMPTS_MAX = 3
LIGHT_RATE_MAX = 1_000
LIGHT_RATIO_MAX = 1.6
RATIO_MAX = 2.5


class Load(NamedTuple):
    rate: int
    partition_count: int
    linger_ms: int = 5

    def __str__(self) -> str:
        return f"{self.rate:,} records/s on {self.partition_count} partitions"


class Turn(NamedTuple):
    p50_ms: float
    p99_ms: float
    cpu_us: float
    stolen_share: float


WARM_UP_LOAD = Load(3_000, 12, linger_ms=0)


def parse_load(text: str) -> Load:
    rate, partition_count = text.split("x")
    return Load(int(rate), int(partition_count))


OPTIONS = [
    option(
        "--loads",
        type=parse_load,
        nargs="+",
        default=[Load(20, 6), Load(1_000, 6), Load(5_000, 6), Load(5_000, 60)],
        metavar="RATExPARTITIONS",
    ),
    option("--servers", nargs="+", choices=("kafka", "timesplit", "base"), default=["kafka", "timesplit", "base"]),
    BASE_OPTION,
    option("--nodes", type=int, choices=(1, 3), default=1, help="the number of nodes and of replicas"),
    option("--turns", type=int, default=5),
    option("--seconds", type=float, default=3, help="measured duration of a turn"),
    option("--kafka-warmup", type=float, default=90, help="seconds"),
]


def read_records(address: str, topic: str, partition_count: int, count: int) -> list[tuple[float, float]]:
    """Return the times at which each of `count` records was sent and received."""
    times_s: list[tuple[float, float]] = []
    settings = make_settings(address) | {"group.id": topic, "enable.auto.commit": False}
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partition_count)])
        while len(times_s) < count:
            message = consumer.poll(DEADLINE_S)
            assert message is not None, f"Only {len(times_s)} of {count} records have arrived."
            if message.error() is None:
                (sent_s,) = RECORD.unpack(message.value())
                times_s.append((sent_s, time.monotonic()))
    return times_s


def write_records(address: str, topic: str, load: Load, count: int) -> None:
    producer = Producer(make_settings(address) | {"enable.idempotence": True, "linger.ms": load.linger_ms})
    start_s = time.monotonic()
    for number in range(count):
        early_s = start_s + number / load.rate - time.monotonic()
        if early_s > 0:
            producer.poll(0)
            time.sleep(max(early_s, 0.001))
        producer.produce(topic, RECORD.pack(time.monotonic()), b"%d" % number)
    assert not producer.flush(DEADLINE_S), "Some records were not acknowledged."


@contextmanager
def temporary_topic(server: Server, partition_count: int) -> Iterator[str]:
    admin = AdminClient(make_settings(server.address))
    topic = f"latency-{uuid.uuid4().hex[:8]}"
    replica_count = len(server.pids)
    admin.create_topics([NewTopic(topic, partition_count, replica_count)])[topic].result(DEADLINE_S)
    yield topic
    admin.delete_topics([topic])[topic].result(DEADLINE_S)


def take_turn(server: Server, load: Load, seconds: float, reader: Executor) -> Turn:
    count = round(load.rate * (UNMEASURED_S + seconds))
    with temporary_topic(server, load.partition_count) as topic:
        received = reader.submit(read_records, server.address, topic, load.partition_count, count)
        start_s = time.monotonic()
        start_cpu_s = server.read_cpu_s()
        start_stolen_s = psutil.cpu_times().steal
        write_records(server.address, topic, load, count)
        times_s = received.result()
        cpu_s = server.read_cpu_s() - start_cpu_s
        stolen_s = psutil.cpu_times().steal - start_stolen_s
        available_s = (time.monotonic() - start_s) * psutil.cpu_count()
    measured_from_s = min(times_s)[0] + UNMEASURED_S
    latencies_ms = [1000 * (received_s - sent_s) for sent_s, received_s in times_s if sent_s >= measured_from_s]
    p50_ms, p99_ms = np.percentile(latencies_ms, [50, 99])
    return Turn(p50_ms, p99_ms, 1e6 * cpu_s / count, stolen_s / available_s)


def take_undisturbed_turn(server: Server, load: Load, seconds: float, reader: Executor) -> Turn:
    """Return the first turn that the host has left alone, or else the least disturbed one."""
    turns: list[Turn] = []
    for _ in range(ATTEMPTS_MAX):
        turns.append(take_turn(server, load, seconds, reader))
        if turns[-1].stolen_share <= STOLEN_SHARE_MAX:
            break
    return min(turns, key=lambda turn: turn.stolen_share)


def start_server(name: str, args: argparse.Namespace, stack: ExitStack) -> Server:
    if name == "kafka":
        kafka = stack.enter_context(ApacheKafka(args.nodes))
        return Server(name, kafka.address, kafka.pids)
    source = prepare_baseline(args.base) if name == "base" else ROOT
    nodes = stack.enter_context(start_nodes(args.nodes, source=source))
    return Server(name, ",".join(node.kafka for node in nodes), [node.pid for node in nodes], nodes)


def warm_up(server: Server, seconds: float, reader: Executor) -> None:
    """Send many small requests, so that a JVM compiles their code."""
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        take_turn(server, WARM_UP_LOAD, min(seconds, 10), reader)


def compare(servers: list[Server], load: Load, args: argparse.Namespace, reader: Executor) -> dict[str, Turn]:
    """Return the median of each measurement by server."""
    turns: dict[str, list[Turn]] = {server.name: [] for server in servers}
    for number in range(args.turns):
        for server in reversed(servers) if number % 2 else servers:
            turns[server.name].append(take_undisturbed_turn(server, load, args.seconds, reader))
    return {name: Turn(*map(statistics.median, zip(*own, strict=True))) for name, own in turns.items()}


def print_medians(load: Load, medians: dict[str, Turn]) -> None:
    print(load)
    for name, turn in medians.items():
        line = f"  {name:10} p50 {turn.p50_ms:6.1f} ms, p99 {turn.p99_ms:6.1f} ms, {turn.cpu_us:6.0f} µs/record"
        line += f", {turn.stolen_share:.0%} stolen"
        for other in ("kafka", "base"):
            if name not in {"kafka", other} and other in medians:
                line += f"; p50 {turn.p50_ms / medians[other].p50_ms:.2f}x {other}"
        print(line, flush=True)


def meets_target(load: Load, medians: dict[str, Turn]) -> bool:
    if "kafka" not in medians or "timesplit" not in medians:
        return True
    ratio_max = LIGHT_RATIO_MAX if load.rate <= LIGHT_RATE_MAX else RATIO_MAX
    return medians["timesplit"].p50_ms <= ratio_max * medians["kafka"].p50_ms


def run(args: argparse.Namespace) -> None:
    missed_loads: list[Load] = []
    with ExitStack() as stack:
        reader = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
        servers = [start_server(name, args, stack) for name in args.servers]
        for server in servers:
            warm_up(server, args.kafka_warmup if server.name == "kafka" else 1, reader)
        for load in args.loads:
            medians = compare(servers, load, args, reader)
            print_medians(load, medians)
            if not meets_target(load, medians):
                missed_loads.append(load)
    check_target(not missed_loads, f"a p50 close to Kafka's at {', '.join(map(str, missed_loads))}")
