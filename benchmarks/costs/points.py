"""Measurement of one point of each scaling curve, on new nodes. `effort` scales durations and repetitions."""

import random
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from math import ceil
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final
from urllib.parse import urlencode

from benchmarks.large_topic import NEWEST, TOPIC
from benchmarks.queries import ARROW, BenchmarkQuery, aggregate_query, scan_query, window_query
from benchmarks.runner.meters import cpu_s, idle_percent, measure_cpu_s, memory_mib
from benchmarks.runner.nodes import start_node, start_nodes
from benchmarks.runner.results import ROOT, PointMetrics
from benchmarks.workloads.synthetic_trades import START_MS
from gateway.wire.messages.api_versions import ApiVersionsRequest
from store.model.events import TimeRange
from tests.support.produce import fetch_request, fetched
from tests.support.server_process import NodeProcess

from .producer import (
    TopicAndPartition,
    batch,
    connect,
    leaders,
    make_request,
    metadata,
    produce,
    produce_until_accepted,
)

IDLE_S: Final = 5.0
SETTLE_S: Final = 6.0
"""The time after the last record until checkpoints are saved and a stream has its last tick."""
ROUNDS: Final = 5
RECORD_BYTES: Final = 100
PARTITIONS_PER_REQUEST: Final = 100
TOPIC_PARTITIONS_MAX: Final = 10_000
CLUSTER_PARTITIONS: Final = 30
SCANNED_MS: Final = 10_000
"""This is also the number of scanned events, since there is one per millisecond."""
CHECKED_EVENTS_PER_S: Final = 10**7
"""The minimum rate at which a node verifies the SHA-256 of its runs after startup."""


def partitions(
    count: int, effort: float, *, per_topic: int = TOPIC_PARTITIONS_MAX, is_stream: bool = False
) -> PointMetrics:
    """Measure one node with `count` partitions, at most `per_topic` per topic. Each first gets one record."""
    topic_partitions = [(f"t{at // per_topic}", at % per_topic) for at in range(count)]
    schema = {"schema": {"price": "double"}} if is_stream else {}
    with start_nodes() as nodes:
        (node,) = nodes

        def create() -> None:
            for first in range(0, count, per_topic):
                spec = {"name": topic_partitions[first][0], "partitions": min(per_topic, count - first)}
                node.post_json("/api/v1/topics", spec | schema)

        node.get("/api/v1/topics")  # The first request loads the HTTP API.
        metrics = {"create_ms": 1e3 * measure_cpu_s(nodes, create)}
        with connect(node) as connection:
            leaders(connection, topic_partitions)
            one = batch(1, RECORD_BYTES)
            spread = [make_request(part, one) for part in _split_into_requests(topic_partitions)]
            produce([connection], spread)
            metrics["idle_percent"] = idle_percent(nodes, IDLE_S * effort, after_s=SETTLE_S * effort)
            metrics["memory_mib"] = memory_mib(nodes)
            times = ceil(1_000 * effort)
            first = [make_request(topic_partitions[:1], batch(1, RECORD_BYTES))]
            metrics["one_us"] = 1e6 * _median_cpu_s(nodes, lambda: produce([connection], first, times)) / times
            # Run long enough to include the cost of checkpoints.
            times = max(3 * len(spread), ceil(400 * effort))
            spread_s = measure_cpu_s(nodes, lambda: produce([connection], spread, times))
            metrics["spread_us"] = 1e6 * spread_s / times / min(count, PARTITIONS_PER_REQUEST)
            metrics["metadata_ms"] = 1e3 * _median_cpu_s(nodes, lambda: metadata(connection))
        node.kill()
        with connect(node.start()) as connection:
            produce_until_accepted(connection, spread[-1])
            metrics["restart_s"] = cpu_s(nodes)
        return metrics


def connections(count: int, effort: float) -> PointMetrics:
    """Measure `count` connections to one node with one partition. Each first sends one request."""
    with start_nodes(connections_max=count + 100, connections_per_ip_max=count + 100) as nodes, ExitStack() as opened:
        (node,) = nodes
        node.post_json("/api/v1/topics", {"name": "t", "partitions": 1})
        requests = [make_request([("t", 0)], batch(1, RECORD_BYTES))]
        with connect(node) as connection:
            produce_until_accepted(connection, requests[0])
        before_s, clients = cpu_s(nodes), []
        for _ in range(count):
            clients.append(opened.enter_context(connect(node)))
            clients[-1].call("api_versions", 0, ApiVersionsRequest())
        metrics = {"connect_us": 1e6 * (cpu_s(nodes) - before_s) / count}
        metrics["idle_percent"] = idle_percent(nodes, IDLE_S * effort, after_s=effort)
        metrics["memory_mib"] = memory_mib(nodes)
        times = ceil(1_000 * effort)
        metrics["one_us"] = 1e6 * _median_cpu_s(nodes, lambda: produce(clients[:1], requests, times)) / times
        times = max(times, 2 * count)
        metrics["all_us"] = 1e6 * _median_cpu_s(nodes, lambda: produce(clients, requests, times)) / times
        metrics["active_mib"] = memory_mib(nodes)

        def wake() -> None:
            end = clients[0].end("t", 0)
            for client in clients:
                client.send("fetch", 11, fetch_request(("t", 0, end), wait_ms=30_000))
            produce([producer], requests)
            assert all(fetched(client.receive()[1])[0].records for client in clients), (
                "A client did not receive the new record."
            )

        producer = opened.enter_context(connect(node))
        metrics["fetch_us"] = 1e6 * _median_cpu_s(nodes, wake) / count
        return metrics


def events(count: int, effort: float) -> PointMetrics:
    """Measure one stream with a generated history of `count` events, one per millisecond."""
    with TemporaryDirectory(prefix="timesplit-costs-") as folder:
        data = Path(folder) / "data"
        making = [sys.executable, "-m", "benchmarks", "large_topic", str(data), "--events", str(count)]
        subprocess.run(making, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
        with start_node(data) as node:
            nodes = [node]
            (row,) = node.get_json(f"/api/v1/topics/{TOPIC}/aggregate?agg=count&format=json")["rows"]
            assert row["count"] == count + NEWEST, row
            metrics = {"start_s": cpu_s(nodes)}
            metrics["idle_percent"] = idle_percent(
                nodes, IDLE_S * effort, after_s=effort + count / CHECKED_EVENTS_PER_S
            )
            rng = random.Random(1)

            def cpu_ms(query: BenchmarkQuery, length_ms: int) -> float:
                def run_query() -> None:
                    first_ms = START_MS + rng.randrange(count - length_ms)
                    path, params = query.request(TimeRange(first_ms=first_ms, end_ms=first_ms + length_ms))
                    node.get(f"/api/v1/{path}?{urlencode(params)}", accept=ARROW)

                return 1e3 * _median_cpu_s(nodes, run_query, max(1, round(15 * effort)))

            metrics["aggregate_ms"] = cpu_ms(aggregate_query(0.5), count // 2)
            metrics["windows_ms"] = cpu_ms(window_query(100, is_ohlc=False), count * 99 // 100)
            metrics["scan_ms"] = cpu_ms(scan_query(0), min(SCANNED_MS, count // 2))
            metrics["memory_mib"] = memory_mib(nodes)
            metrics["disk_mib"] = sum(path.stat().st_size for path in node.data.rglob("*.parquet")) / 2**20
            return metrics


def cluster(count: int, effort: float) -> PointMetrics:
    """Measure the total of `count` nodes. One topic with up to three replicas is written at all its leaders."""
    topic_partitions = [("t", index) for index in range(CLUSTER_PARTITIONS)]
    with start_nodes(count, balance_ms=0) as nodes, ExitStack() as opened:
        spec = {"name": "t", "partitions": len(topic_partitions), "replication_factor": min(3, count)}
        nodes[0].post_json("/api/v1/topics", spec)
        metrics = {
            "idle_percent": idle_percent(nodes, IDLE_S * effort, after_s=effort),
            "memory_mib": memory_mib(nodes),
        }
        led = leaders(opened.enter_context(connect(nodes[0])), topic_partitions)
        clients = [
            opened.enter_context(connect(nodes[led[topic_partition] - 1])) for topic_partition in topic_partitions
        ]
        for name, content, times in (
            ("small_us", batch(1, RECORD_BYTES), ceil(1_500 * effort)),
            ("large_us", batch(100, 1_000), ceil(150 * effort)),
        ):
            requests = [make_request([topic_partition], content) for topic_partition in topic_partitions]
            for client, request in zip(clients, requests, strict=True):
                produce_until_accepted(client, request)
            metrics[name] = 1e6 * _median_cpu_s(nodes, partial(produce, clients, requests, times)) / times
        return metrics


def record_size(size: int, effort: float) -> PointMetrics:
    """Measure producing and fetching records of `size` bytes, in 1 MB batches on one partition of one node."""
    record_count, times = max(1, 1_000_000 // (size + 14)), ceil(20 * effort)
    with start_nodes() as nodes, connect(nodes[0]) as connection:
        nodes[0].post_json("/api/v1/topics", {"name": "t", "partitions": 1})
        content = batch(record_count, size)
        requests = [make_request([("t", 0)], content)]
        produce_until_accepted(connection, requests[0])

        def fetch() -> None:
            for at in range(times):
                (fetched_partition,) = fetched(connection.call("fetch", 11, fetch_request(("t", 0, at * record_count))))
                assert len(fetched_partition.records or b"") >= len(content), (
                    "The fetch returned less than a whole batch."
                )

        produce_s = _median_cpu_s(nodes, lambda: produce([connection], requests, times)) / times
        return {
            "record_us": 1e6 * produce_s / record_count,
            "produce_ms": 1e3 * produce_s / (len(content) / 1e6),
            "fetch_ms": 1e3 * _median_cpu_s(nodes, fetch) / times / (len(content) / 1e6),
            "memory_mib": memory_mib(nodes),
        }


def _split_into_requests(topic_partitions: Sequence[TopicAndPartition]) -> list[Sequence[TopicAndPartition]]:
    return [
        topic_partitions[first : first + PARTITIONS_PER_REQUEST]
        for first in range(0, len(topic_partitions), PARTITIONS_PER_REQUEST)
    ]


def _median_cpu_s(nodes: Sequence[NodeProcess], work: Callable[[], object], rounds: int = ROUNDS) -> float:
    """Return the median CPU seconds that the nodes use for `work`."""
    return median(measure_cpu_s(nodes, work) for _ in range(rounds))
