"""Leader elections under overload: `python -m benchmarks overload [--seconds 600] [--times 5] [--size 1000]`.

One librdkafka process first measures the throughput of three nodes (`--size` bytes per record, acks=all). Then
`--times` such processes produce for `--seconds`, each with as many records in flight as the client allows. Small
records save disk space, which must hold three copies of everything. The output shows the rates, the failed records, and
the increase of each Raft group's term. The exit code is 3 if any term increased.
"""

import argparse
import multiprocessing
import os
import time
from multiprocessing.queues import Queue

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from tests.support.server_cluster import ProcessCluster

TOPIC, PARTITIONS = "overload", 6


def push(servers: str, size: int, seconds: float, results: "Queue[tuple[int, int]]") -> None:
    """Produce without pause, and put the counts (acknowledged, failed) into `results`."""
    outcome = [0, 0]

    def on_delivery(error: object, _message: object) -> None:
        outcome[error is not None] += 1

    producer = Producer(
        {
            "bootstrap.servers": servers,
            "acks": "all",
            "linger.ms": 5,
            "queue.buffering.max.messages": 200_000,
            "message.timeout.ms": 60_000,
            "log_level": 0,
        }
    )
    value, sent, end = os.urandom(size), 0, time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            producer.produce(TOPIC, value, partition=sent % PARTITIONS, on_delivery=on_delivery)
            sent += 1
        except BufferError:
            producer.poll(0.01)
        producer.poll(0)
    producer.flush(120)
    results.put((outcome[0], outcome[1]))


def run_producers(servers: str, size: int, seconds: float, count: int) -> tuple[float, int]:
    """Run `count` producer processes, and return their acknowledged MB/s and their number of failed records."""
    results: Queue[tuple[int, int]] = multiprocessing.Queue()
    clients = [multiprocessing.Process(target=push, args=(servers, size, seconds, results)) for _ in range(count)]
    start = time.monotonic()
    for client in clients:
        client.start()
    outcomes = [results.get(timeout=seconds + 180) for _ in clients]
    for client in clients:
        client.join()
    return sum(done for done, _ in outcomes) * size / 1e6 / (time.monotonic() - start), sum(bad for _, bad in outcomes)


def read_terms(cluster: ProcessCluster) -> dict[int, int]:
    """Return the term of each Raft group, as the first node sees it."""
    response = cluster.nodes[1].get_json("/api/v1/cluster")
    return {shard["shard_id"]: shard["term"] for shard in response["shards"]}


OPTIONS = [
    option("--seconds", type=float, default=600),
    option("--times", type=int, default=5),
    option("--size", type=int, default=1_000),
]


def run(args: argparse.Namespace) -> None:
    with start_cluster() as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.kafka})
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result(30)
        sustainable, _ = run_producers(cluster.kafka, args.size, min(10, args.seconds), 1)
        before = read_terms(cluster)
        rate, failed = run_producers(cluster.kafka, args.size, args.seconds, args.times)
        after = read_terms(cluster)
    increases = {shard: after[shard] - term for shard, term in before.items() if after[shard] != term}
    print(f"one client {sustainable:.0f} MB/s; {args.times} clients for {args.seconds:.0f} s: {rate:.0f} MB/s, ")
    print(f"{failed} records failed; term increases: {increases or 'none'} in {len(before)} groups")
    check_target(not increases, "no election")
