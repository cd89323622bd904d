"""Speedup from a second worker node on the same machine: `python -m benchmarks workers`.

Measurements alternate between one node and two nodes under one supervisor. A control group (cgroup v1, which needs
root) limits each node to the same share of a core, because the load generator would otherwise compete with the nodes
for two cores. A producer sends small batches as fast as they are acknowledged.
"""

import argparse
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.runner.options import option
from tests.support.cpu_quota import limit_cpu
from tests.support.server_workers import SupervisorProcess

PARTITIONS = 8
WARM_S = 2.0


def measure_rate(address: str, seconds: float, size: int, batch: int) -> float:
    """Return the acknowledged records per second."""
    count, failures = 0, list[object]()

    def on_delivery(error: object, _: object) -> None:
        nonlocal count
        count += 1
        if error is not None:
            failures.append(error)

    producer = Producer(
        {
            "bootstrap.servers": address,
            "batch.num.messages": batch,
            "linger.ms": 1,
            "queue.buffering.max.messages": 20_000,
            "on_delivery": on_delivery,
        }
    )
    value, sent, start, at = b"x" * size, 0, 0.0, 0
    end = time.perf_counter() + WARM_S
    for turn in range(2):
        start, at = time.perf_counter(), count
        end = start + (seconds if turn else WARM_S)
        while time.perf_counter() < end:
            try:
                producer.produce("bench", value, partition=sent % PARTITIONS)
                sent += 1
            except BufferError:
                producer.poll(0.01)
    found = (count - at) / (time.perf_counter() - start)
    producer.flush(60)
    assert not failures, failures[0]
    return found


def measure(workers: int, cores: float, seconds: float, size: int, batch: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        node = SupervisorProcess(Path(folder) / "data", workers).start()
        try:
            admin = AdminClient({"bootstrap.servers": node.kafka})
            admin.create_topics([NewTopic("bench", PARTITIONS)])["bench"].result(30)
            with ExitStack() as groups:
                for number in range(1, workers + 1):
                    groups.enter_context(limit_cpu(node.pid_of(number), cores))
                return measure_rate(node.kafka, seconds, size, batch)
        finally:
            node.stop()


OPTIONS = [
    option("--cores", type=float, default=0.4, help="CPU limit of each node, in cores"),
    option("--rounds", type=int, default=3),
    option("--seconds", type=float, default=8.0),
    option("--size", type=int, default=100, help="bytes per record"),
    option("--batch", type=int, default=20, help="records"),
]


def run(args: argparse.Namespace) -> None:
    ratios: list[float] = []
    for _ in range(args.rounds):
        one, two = (measure(n, args.cores, args.seconds, args.size, args.batch) for n in (1, 2))
        ratios.append(two / one)
        print(f"one node {one:,.0f}/s, two {two:,.0f}/s: {ratios[-1]:.2f}", flush=True)
    print(f"median {median(ratios):.2f}")
