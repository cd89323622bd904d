"""A plain topic with a large backlog becomes a stream: `python -m benchmarks stream_backlog [--base COMMIT]`.

The topic gets `--events` records with distinct keys and ids, whose index would exceed the node's memory. A writer then
inserts ten records a second, and `CREATE MATERIALIZED VIEW` makes the topic a stream. The measurement ends when a query
of the topic succeeds. A stall is the time between two accepted inserts. The memory is the node's peak RssAnon, and the
CPU time includes its workers. The target is no rejected insert, and no exceeded limit.
"""

import argparse
import threading
import time
from itertools import pairwise
from pathlib import Path

import httpx
from confluent_kafka import Producer

from benchmarks.runner.baseline import prepare_baseline
from benchmarks.runner.meters import cpu_s, own_memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from tests.support.server_process import NodeProcess

TOPIC = "orders"
FIRST_MS = 1_700_000_000_000
CREATE = (
    "CREATE MATERIALIZED VIEW counts AS"
    f" SELECT date_trunc('minute', _ts) AS began, host, count(id) AS orders FROM {TOPIC} GROUP BY ALL"
)
PAUSE_S = 0.1
SAMPLE_S = 0.02
DEADLINE_S = 1_800


class Observers:
    """The topic's writer and the memory sampler, each in a thread."""

    def __init__(self, node: NodeProcess) -> None:
        self.accepted_s: list[float] = []
        self.rejected_count = 0
        self.peak_mib = 0.0
        self._node = node
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._write, self._sample)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _write(self) -> None:
        body = {"records": [{"value": {"host": "h", "id": "x"}}]}
        with open_client(self._node) as client:
            while not self._is_over.wait(PAUSE_S):
                if client.post(f"/topics/{TOPIC}/records", json=body).is_success:
                    self.accepted_s.append(time.monotonic())
                else:
                    self.rejected_count += 1

    def _sample(self) -> None:
        while not self._is_over.wait(SAMPLE_S):
            self.peak_mib = max(self.peak_mib, own_memory_mib(self._node.pid))


def open_client(node: NodeProcess) -> httpx.Client:
    return httpx.Client(base_url=f"http://{node.http}/api/v1", timeout=DEADLINE_S, trust_env=False)


def write_backlog(node: NodeProcess, event_count: int) -> None:
    node.post_json("/api/v1/topics", {"name": TOPIC, "partitions": 2, "configs": {"retention.ms": "-1"}})
    producer = Producer({"bootstrap.servers": node.kafka, "linger.ms": 200, "queue.buffering.max.messages": 0})
    for number in range(event_count):
        value = b'{"host":"h%d","id":"%032d"}' % (number % 100, number)
        producer.produce(TOPIC, value, b"key-%d" % number, timestamp=FIRST_MS + number)
        if number % 100_000 == 0:
            producer.flush(DEADLINE_S)
    assert not producer.flush(DEADLINE_S), "The backlog was not written."


def wait_for_count(client: httpx.Client) -> int:
    deadline_s = time.monotonic() + DEADLINE_S
    while True:
        response = client.get(f"/topics/{TOPIC}/aggregate", headers={"Accept": "application/json"})
        if response.is_success:
            return response.json()["rows"][0]["count"]
        assert time.monotonic() < deadline_s, f"The topic cannot be queried: {response.text}"
        time.sleep(PAUSE_S)


def measure(name: str, source: Path | None, args: argparse.Namespace) -> Observers:
    settings = {"memory_bytes_max": args.bound_mib << 20, "segment_bytes": 16 << 20, "recovery_ms": 0}
    with start_node(source=source, **settings) as node, open_client(node) as client:
        write_backlog(node, args.events)
        observers = Observers(node)
        client.post("/sql", content=CREATE).raise_for_status()
        start_s, start_cpu_s = time.monotonic(), cpu_s([node])
        count = wait_for_count(client)
        waited_s, used_cpu_s = time.monotonic() - start_s, cpu_s([node]) - start_cpu_s
        observers.stop()
    assert count >= args.events, f"The query counted only {count} events."
    times_s = [*observers.accepted_s, start_s + waited_s]
    stall_s = max((after - before for before, after in pairwise(times_s)), default=0)
    print(
        f"{name}: {observers.rejected_count} rejected inserts, longest stall {stall_s:.1f} s, peak"
        f" {observers.peak_mib:.0f} of {args.bound_mib} MiB, first result after {waited_s:.1f} s and"
        f" {used_cpu_s:.1f} s of CPU",
        flush=True,
    )
    return observers


OPTIONS = [
    option("--events", type=int, default=2_000_000),
    option("--bound-mib", type=int, default=256),
    option("--base", help="a commit or the folder of a checkout to compare with"),
]


def run(args: argparse.Namespace) -> None:
    if args.base:
        measure(args.base, prepare_baseline(args.base), args)
    observers = measure("this checkout", None, args)
    check_target(not observers.rejected_count, "no rejected insert")
    check_target(observers.peak_mib <= args.bound_mib, f"at most {args.bound_mib} MiB")
