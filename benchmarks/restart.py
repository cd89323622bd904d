"""Downtime of a killed node with a long log: `python -m benchmarks restart [--gb 10] [--nodes 1]`.

librdkafka fills a topic with 1 KB records, and then all nodes are killed (SIGKILL) and restarted. Times run from
process start until every node is ready, until a batch is acknowledged (acks=all), and until the first and last records
are fetched. The exit code is 3 if the median of the last of these exceeds `--limit` seconds.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable
from typing import NamedTuple

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from gateway.wire.error_codes import ErrorCode
from store.model.events import Record
from store.records.batches import encode_batch
from tests.support.blocking_kafka import BlockingKafka
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

TOPIC, RECORD_BYTES = "long", 1_000
DEADLINE_S = 60.0


class RestartTimes(NamedTuple):
    """Seconds since the processes were started."""

    ready_s: float
    produced_s: float
    fetched_s: float


def fill(servers: str, count: int) -> None:
    failed: list[object] = []
    producer = Producer(
        {"bootstrap.servers": servers, "acks": "all", "linger.ms": 5, "queue.buffering.max.messages": 200_000}
    )
    value = os.urandom(RECORD_BYTES)
    for _ in range(count):
        while True:
            try:
                producer.produce(
                    TOPIC, value, partition=0, on_delivery=lambda error, _: failed.append(error) if error else None
                )
                break
            except BufferError:
                producer.poll(0.01)
        producer.poll(0)
    left = producer.flush(DEADLINE_S)
    assert not left, f"{left} records were not acknowledged."
    assert not failed, f"{len(failed)} records failed: {failed[0]}"


def until_served(nodes: list[NodeProcess], start: float, request: Callable[[BlockingKafka], bool]) -> float:
    """Try the nodes in turn until one serves the request, and return the seconds since `start`."""
    while (now := time.perf_counter()) - start < DEADLINE_S:
        for node in nodes:
            try:
                with BlockingKafka(node.kafka) as connection:
                    if request(connection):
                        return time.perf_counter() - start
            except ConnectionError, AssertionError:
                continue
        time.sleep(max(0.0, 0.005 - (time.perf_counter() - now)))
    raise SystemExit(f"No node served the request within {DEADLINE_S:.0f} s.")


def restart(cluster: ProcessCluster, end: int) -> RestartTimes:
    cluster.kill_all()
    nodes = list(cluster.nodes.values())
    start = time.perf_counter()
    for node in nodes:
        node.spawn()
    batch = encode_batch([Record(0, int(time.time() * 1000), None, b"after the restart")], base_offset=0)
    produced_s = until_served(nodes, start, lambda kafka: kafka.produce(TOPIC, 0, batch)[0] is ErrorCode.NONE)

    def fetches_both(kafka: BlockingKafka) -> bool:
        return bool(kafka.read(TOPIC, 0, 0)) and bool(kafka.read(TOPIC, 0, end))

    fetched_s = until_served(nodes, start, fetches_both)
    for node in nodes:
        node.wait_ready()
    return RestartTimes(max(node.ready_s for node in nodes), produced_s, fetched_s)


OPTIONS = [
    option("--gb", type=float, default=10.0),
    option("--nodes", type=int, default=1, choices=(1, 3)),
    option("--runs", type=int, default=3),
    option("--limit", type=float, default=1.0),
]


def run(args: argparse.Namespace) -> None:
    count = int(args.gb * 1e9) // RECORD_BYTES
    with start_cluster(args.nodes) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.kafka})
        admin.create_topics([NewTopic(TOPIC, 1, args.nodes)])[TOPIC].result(30)
        start = time.perf_counter()
        fill(cluster.kafka, count)
        took_s = time.perf_counter() - start
        print(f"{args.gb:g} GB on {args.nodes} node(s), filled at {args.gb * 1e3 / took_s:.0f} MB/s", flush=True)
        runs: list[RestartTimes] = []
        for _ in range(args.runs):
            runs.append(restart(cluster, count))
            print("restart: ready {:.2f} s, produce {:.2f} s, fetch {:.2f} s".format(*runs[-1]), flush=True)
    median = RestartTimes(*map(statistics.median, zip(*runs, strict=True)))
    print("median:  ready {:.2f} s, produce {:.2f} s, fetch {:.2f} s".format(*median))
    check_target(max(median.produced_s, median.fetched_s) <= args.limit, f"a restart within {args.limit} s")
