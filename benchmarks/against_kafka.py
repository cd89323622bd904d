"""Throughput, latency and CPU compared with Apache Kafka: `python -m benchmarks against_kafka [--rf 3]`.

The two systems alternate within one run. `--rf 1` compares one node with one broker, and `--rf 3` three nodes with
three brokers (min.insync.replicas 2). With `--tls`, clients use TLS for both systems.

Each row is one combination of record size and acks, measured with librdkafka. The produce and consume ratios are our
MB/s over Kafka's. The ratios of flush latency (one record in flight) and of server CPU during the produce phase are
Kafka's over ours, so higher is better everywhere. `client` is the share of that phase in which the producer thread was
busy; near 100 %, the client is the bottleneck. A final test sends small prebuilt produce requests, and reports
requests/s and server CPU per request.

Timesplit syncs to disk before it responds, while Kafka runs with its default settings. The exit code is 3 if a produce
or consume ratio is below `--floor`. Flush latency does not count, because it compares a disk with memory.
"""

import argparse
import os
import statistics
import tempfile
import time
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.produce_rate import Load, Rate, push
from benchmarks.runner.meters import cpu_s_by_pid, own_memory_mib
from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from benchmarks.systems.apache_kafka import ApacheKafka, client_settings
from tests.support.certificates import Authority

ROWS = ((1_000, "all"), (100, "all"), (1_000, "1"))
FLUSHES = 200
DEADLINE_S = 180.0
CONNECTIONS = 64


class Speed(NamedTuple):
    produce_mb_s: float
    consume_mb_s: float
    flush_p50_ms: float
    flush_p99_ms: float
    servers_cpu_s: float
    client_share: float


class Side(NamedTuple):
    client: Mapping[str, object]
    pids: Sequence[int]


def measure(side: Side, size: int, acks: str, *, replication_factor: int, megabytes: int) -> Speed:
    """Produce and consume `megabytes` (a quarter of that for small records), then time single records."""
    client, topic = side.client, f"bench-{uuid.uuid4().hex[:8]}"
    admin = AdminClient({**client})
    admin.create_topics([NewTopic(topic, 1, replication_factor)])[topic].result(30)
    count = megabytes * 1_000_000 // size // (1 if size > 500 else 4)
    value = os.urandom(size)
    failed: list[object] = []
    producer = Producer(
        {
            **client,
            "acks": acks,
            "linger.ms": 5,
            "queue.buffering.max.messages": 200_000,
            "queue.buffering.max.kbytes": 200_000,
        }
    )
    producer.list_topics(topic, 10)
    servers_before_s, client_before_s, start = cpu_s_by_pid(side.pids), time.thread_time(), time.perf_counter()
    for _ in range(count):
        while True:
            try:
                producer.produce(topic, value, on_delivery=lambda error, _: failed.append(error) if error else None)
                break
            except BufferError:
                producer.poll(0.01)
        producer.poll(0)
    left = producer.flush(DEADLINE_S)
    produce_s = time.perf_counter() - start
    client_cpu_s, servers_cpu_s = time.thread_time() - client_before_s, cpu_s_by_pid(side.pids) - servers_before_s
    if failed or left:
        raise SystemExit(f"{client}: {len(failed)} records failed and {left} were not acknowledged: {failed[:1]}")
    consumer = Consumer({**client, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    got, start = 0, time.perf_counter()
    while got < count and time.perf_counter() - start < DEADLINE_S:
        got += sum(1 for message in consumer.consume(10_000, 1.0) if not message.error())
    consume_s = time.perf_counter() - start
    consumer.close()
    if got < count:
        raise SystemExit(f"{client}: consumed {got} of {count}")
    single = Producer({**client, "acks": acks, "linger.ms": 0})
    single.list_topics(topic, 10)
    waits: list[float] = []
    for _ in range(FLUSHES):
        start = time.perf_counter()
        single.produce(topic, value)
        single.flush(10)
        waits.append((time.perf_counter() - start) * 1000)
    admin.delete_topics([topic])[topic].result(30)
    megabytes_moved = count * size / 1e6
    return Speed(
        megabytes_moved / produce_s,
        megabytes_moved / consume_s,
        statistics.median(waits),
        statistics.quantiles(waits, n=100)[98],
        servers_cpu_s,
        client_cpu_s / produce_s,
    )


def wait_until_writable(address: str, topic: str) -> None:
    """Write one record to a new topic. The producer retries until the partition has a leader."""
    producer = Producer({"bootstrap.servers": address})
    producer.produce(topic, b"")
    unsent_count = producer.flush(DEADLINE_S)
    assert not unsent_count, f"Topic {topic!r} accepted no record within {DEADLINE_S:.0f} s."


def measure_small_requests(address: str, pid: int, seconds: float) -> Rate:
    """Measure requests/s and server CPU per request, with one single-record request in flight per connection."""
    topic = f"small-{uuid.uuid4().hex[:8]}"
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(topic, 1, 1)])[topic].result(30)
    wait_until_writable(address, topic)
    return push(address, pid, Load(1, 100, CONNECTIONS, 1).frame(topic), CONNECTIONS, seconds)


def get_file_system(folder: str) -> str:
    """Return the folder's file system type, which matters because fdatasync is free on an in-memory one."""
    mounts = [line.split()[1:3] for line in Path("/proc/mounts").read_text().splitlines()]
    holding = [(point, kind) for point, kind in mounts if Path(folder).resolve().is_relative_to(point)]
    return max(holding, key=lambda mount: len(mount[0]))[1]


OPTIONS = [
    option("--rf", type=int, default=1, choices=(1, 3), help="the number of nodes and of replicas"),
    option("--runs", type=int, default=3, help="measured rounds of each row"),
    option("--mb", type=int, default=150, help="size of each run; a quarter of it for small records"),
    option("--seconds", type=float, default=5.0, help="duration of the test of small requests"),
    option("--floor", type=float, default=0.7, help="the lowest ratio that passes"),
    option("--tls", action="store_true", help="connect the clients with TLS"),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as folder:
        authority, tls = Authority(Path(folder)) if args.tls else None, {}
        if authority:
            tls = {"listeners": "SSL://127.0.0.1:0", "tls_certificate": authority.issue("node")}
        with start_cluster(args.rf, **tls) as ours, ApacheKafka(args.rf, authority) as kafka:
            print(f"file system: {get_file_system(folder)}, load average {os.getloadavg()[0]:.1f}")
            print(f"ready: ours {max(node.ready_s for node in ours.running):.2f} s, Kafka {kafka.ready_s:.2f} s")
            sides = {
                "ours": Side(client_settings(ours.kafka, authority), [node.pid for node in ours.running]),
                "Kafka": Side(kafka.client, kafka.pids),
            }
            for name, side in sides.items():
                print(f"idle memory: {name} {sum(own_memory_mib(pid, 'VmRSS') for pid in side.pids):.0f} MiB")
            lowest = min(_measure_row(sides, size, acks, args) for size, acks in ROWS)
            if args.rf == 1 and authority is None:
                for name, address in {"Kafka": kafka.address, "ours": ours.kafka}.items():
                    rate, cpu_us = measure_small_requests(address, sides[name].pids[0], args.seconds)
                    print(f"small requests: {name} {rate:,.0f} requests/s, {cpu_us:.0f} µs CPU per request", flush=True)
    check_target(lowest >= args.floor, f"produce and consume ratios of at least {args.floor}")


def _measure_row(sides: Mapping[str, Side], size: int, acks: str, args: argparse.Namespace) -> float:
    """Measure and print one row, and return the lower of its produce and consume ratios."""
    runs: dict[str, list[Speed]] = {name: [] for name in sides}
    for turn in range(args.runs + 1):
        for name in sorted(sides, reverse=turn % 2 == 1):
            speed = measure(sides[name], size, acks, replication_factor=args.rf, megabytes=args.mb)
            if turn:  # The first round is a warm-up.
                runs[name].append(speed)
    mine, theirs = (Speed(*map(statistics.median, zip(*runs[name], strict=True))) for name in sides)
    ratios = (
        mine.produce_mb_s / theirs.produce_mb_s,
        mine.consume_mb_s / theirs.consume_mb_s,
        theirs.flush_p50_ms / mine.flush_p50_ms,
        theirs.flush_p99_ms / mine.flush_p99_ms,
        theirs.servers_cpu_s / mine.servers_cpu_s,
    )
    names = ("produce", "consume", "flush p50", "flush p99", "CPU")
    compared = " ".join(f"{name} {ratio:.2f}" for name, ratio in zip(names, ratios, strict=True))
    print(f"{size} B acks={acks}: {compared} | ours {_format_speed(mine)}; Kafka {_format_speed(theirs)}", flush=True)
    return min(ratios[:2])


def _format_speed(speed: Speed) -> str:
    rates = f"produce {speed.produce_mb_s:.0f} consume {speed.consume_mb_s:.0f} MB/s"
    latencies = f"p50 {speed.flush_p50_ms:.2f} p99 {speed.flush_p99_ms:.2f} ms"
    return f"{rates}, {latencies}, client {100 * speed.client_share:.0f} %"
