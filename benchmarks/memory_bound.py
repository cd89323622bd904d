"""A stream at twice the rate that sealing sustains: `python -m benchmarks memory_bound [--bound-mib 256]`.

An idempotent producer first floods a stream, to find the rate that the node sustains once its memory has filled. It
then offers twice that rate for `--seconds`, and waits whenever its queue is full. Meanwhile, a plain topic and a quiet
stream get HTTP inserts, and the quiet stream is queried. With `--string-bytes`, each event has a distinct string of
that length, and batches are compressed.

A stop is the time between two acknowledgements. The memory is the peak RssAnon of the node, and of its workers, which
the limit does not cover. The target is no error, no stop above a second and no exceeded limit.

With `--container-mib`, the node finds that limit in imitated cgroup files, and clients also keep every kind of worker
busy. The target is then that the peak of the summed RssAnon stays below the limit, which the kernel does not enforce.
"""

import argparse
import json
import math
import threading
import time
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import numpy as np
from confluent_kafka import Producer

from benchmarks.runner.meters import own_memory_mib, workers_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from tests.support.cgroups import write_cgroups
from tests.support.s3_servers import run_moto
from tests.support.server_process import NodeProcess
from tests.support.workbooks import workbook

TOPIC = "wide"
SAMPLE_S = 0.05
STOP_S_MAX = 1.0
BURST_EVENTS = 500
CONTAINER_SAMPLE_S = 0.01
TIERED = {"remote.storage.enable": True, "iceberg.enable": True}


class Bystanders:
    """The memory sampler, the client of the other topics, and in a container the clients of the workers."""

    def __init__(self, node: NodeProcess, *, is_container: bool) -> None:
        self.node = node
        self.node_mib = self.workers_mib = self.total_mib = 0.0
        self.statuses = Counter[tuple[str, int]]()
        self._sample_s = CONTAINER_SAMPLE_S if is_container else SAMPLE_S
        self.error_count = 0
        self._latencies_ms: list[float] = []
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._measure, self._request)]
        for kind in ("sql", "sql", "pattern", "pattern", "schema", "workbook") if is_container else ():
            self._threads.append(threading.Thread(target=self._use_worker, args=(kind,), daemon=True))
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def take_latencies(self) -> str:
        latencies_ms, self._latencies_ms = self._latencies_ms, []
        return "p50 {:.0f} ms, p99 {:.0f} ms".format(*np.percentile(latencies_ms or [math.nan], [50, 99]))

    def _measure(self) -> None:
        while not self._is_over.wait(self._sample_s):
            own, workers = own_memory_mib(self.node.pid), sum(workers_mib(self.node.pid))
            self.node_mib, self.workers_mib = max(self.node_mib, own), max(self.workers_mib, workers)
            self.total_mib = max(self.total_mib, own + workers)

    def _use_worker(self, kind: str) -> None:
        with httpx.Client(base_url=f"http://{self.node.http}", timeout=600, trust_env=False) as client:
            for number in count():
                self.statuses[kind, send_worker_request(client, kind, number).status_code] += 1
                if self._is_over.wait(2):
                    return

    def _request(self) -> None:
        while not self._is_over.wait(2 * SAMPLE_S):
            start_s = time.monotonic()
            try:
                for name in ("plain", "quiet"):
                    self.node.post_json(f"/api/v1/topics/{name}/records", {"records": [{"value": {"n": 1}}]})
                self.node.get_json("/api/v1/topics/quiet/aggregate")
            except OSError, RuntimeError:
                self.error_count += 1
            self._latencies_ms.append(1000 * (time.monotonic() - start_s))


def send_worker_request(client: httpx.Client, kind: str, number: int) -> httpx.Response:
    match kind:
        case "sql":  # Every third statement grows until it reaches a limit.
            return client.post("/api/v1/sql", content=f"SELECT median(range) FROM range({1000 ** (1 + number % 3)})")
        case "pattern":
            query = {"topic": TOPIC, "windows": {"sliding": "1s"}, "agg": "count,max(a0)"}
            return client.post("/api/v1/queries?limit=100", json=query)
        case "schema":
            schema = {"type": "fixed", "name": "f", "size": number + 1}
            return client.post(f"/subjects/s{number}/versions", json={"schema": json.dumps(schema)})
        case _:
            headers = {"Content-Type": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"}
            content = workbook({"a": [["n"], *[[number]] * 2000]})
            return client.post("/api/v1/topics/plain/records", content=content, headers=headers)


class Flood:
    """The producer of the overloaded stream."""

    def __init__(self, node: NodeProcess, attributes: list[str], string_bytes: int) -> None:
        self.sent_count = self.stored_count = 0
        self.stop_s = 0.0
        options = {"enable.idempotence": True, "linger.ms": 20, "compression.type": "zstd" if string_bytes else "none"}
        self.producer = Producer({"bootstrap.servers": node.kafka, "queue.buffering.max.kbytes": 32_768, **options})
        text = {"text": "%d" + "x" * string_bytes} if string_bytes else {"id": "%d"}
        self._values = [json.dumps({**dict.fromkeys(attributes, number), **text}).encode() for number in range(100)]

    def run(self, seconds: float, rate: float = math.inf) -> float:
        """Offer `rate` events per second, and return the rate of acknowledgements."""
        start_s = acknowledged_s = time.monotonic()
        sent_before, stored_before, self.stop_s = self.sent_count, self.stored_count, 0.0
        while (now_s := time.monotonic()) < start_s + seconds:
            has_sent = (self.sent_count - sent_before) / rate <= now_s - start_s and self._send_burst()
            self.stop_s = max(self.stop_s, now_s - acknowledged_s)
            if self.producer.poll(0 if has_sent else 0.005):
                acknowledged_s = time.monotonic()
        return (self.stored_count - stored_before) / seconds

    def _send_burst(self) -> bool:
        try:
            for number in range(self.sent_count, self.sent_count + BURST_EVENTS):
                self.producer.produce(TOPIC, self._values[number % 100] % number, on_delivery=self._on_delivery)
                self.sent_count += 1
        except BufferError:
            return False
        return True

    def _on_delivery(self, error: object, _message: object) -> None:
        self.stored_count += error is None


def measure(node: NodeProcess, args: argparse.Namespace) -> None:
    attributes = [f"a{number}" for number in range(args.attributes)]
    schema = {**dict.fromkeys(attributes, "long"), **({"text": "string"} if args.string_bytes else {})}
    wide = {"name": TOPIC, "schema": schema, "configs": TIERED if args.container_mib else {}}
    for topic in (wide, {"name": "quiet", "schema": {"n": "long"}}, {"name": "plain"}):
        node.post_json("/api/v1/topics", topic)
    others, flood = Bystanders(node, is_container=bool(args.container_mib)), Flood(node, attributes, args.string_bytes)
    time.sleep(args.seconds / 12)
    idle = others.take_latencies()
    flood.run(args.seconds / 3)
    sustained = flood.run(args.seconds / 2)
    others.take_latencies()
    accepted = flood.run(args.seconds, 2 * max(1, sustained))
    loaded = others.take_latencies()
    flood.producer.flush(120)
    counted = node.get_json(f"/api/v1/topics/{TOPIC}/aggregate")["rows"][0]["count"]
    others.stop()
    rejected = 0.0
    with suppress(KeyError):
        rejected = node.metric("timesplit_kafka_errors_total", code="REQUEST_TIMED_OUT")
    print(f"events per second: {sustained:,.0f} sustained, {2 * sustained:,.0f} offered, {accepted:,.0f} accepted")
    print(f"producer: {rejected:.0f} rejected batches, longest stop {flood.stop_s:.2f} s")
    print(f"events: {flood.sent_count:,} sent, {flood.stored_count:,} acknowledged, {counted:,} counted")
    print(f"other topics, two inserts and a query: {others.error_count} errors, {loaded} (idle: {idle})")
    bound_mib = int(node.metric("timesplit_memory_max_bytes")) >> 20
    print(f"memory: node {others.node_mib:.0f} of {bound_mib} MiB, workers {others.workers_mib:.0f} MiB")
    assert flood.sent_count == flood.stored_count == counted, "Events were lost or duplicated."
    if args.container_mib:
        kills = node.metric("timesplit_memory_worker_kills_total")
        print(f"container: peak sum {others.total_mib:.0f} of {args.container_mib} MiB, {kills:.0f} workers killed")
        print("responses:", ", ".join(f"{kind} {code}: {n}" for (kind, code), n in sorted(others.statuses.items())))
        check_target(others.total_mib <= args.container_mib, f"at most {args.container_mib} MiB in all")
        return
    check_target(not rejected and not others.error_count, "no rejected request")
    check_target(flood.stop_s <= STOP_S_MAX, f"no stop above {STOP_S_MAX} s")
    check_target(others.node_mib <= args.bound_mib, f"at most {args.bound_mib} MiB")


OPTIONS = [
    option("--bound-mib", type=int, default=256),
    option("--container-mib", type=int, default=0),
    option("--seconds", type=float, default=60),
    option("--attributes", type=int, default=30),
    option("--string-bytes", type=int, default=0),
]


def run(args: argparse.Namespace) -> None:
    if args.container_mib:
        with TemporaryDirectory() as root, run_moto(Path(root)) as server:
            environment = write_cgroups(Path(root), {"memory.max": args.container_mib << 20})
            environment |= server.create_bucket().node_environment()
            with start_node(environment=environment, iceberg_update_ms=5_000) as node:
                measure(node, args)
        return
    environment = {"TIMESPLIT_MEMORY_BYTES_MAX": str(args.bound_mib << 20)}
    with start_node(environment=environment) as node:
        measure(node, args)
