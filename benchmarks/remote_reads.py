"""Cold reads of evicted history from a distant object store: `python -m benchmarks remote_reads [--latency-ms 30]`.

A node evicts a plain topic and a stream to SeaweedFS. It is then restarted, which empties its caches, with a proxy that
delays every request. One consumer with default fetch sizes reads and checks the plain topic. Each short query covers
10,000 events of a split that the node has not read since its start. Before those, the same queries run once on the
newest split, which is local, so that the times do not include the loading of code. Every result is checked.
"""

import argparse
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from random import Random
from typing import NamedTuple
from urllib.parse import urlencode

from benchmarks.runner.meters import cpu_s
from benchmarks.runner.options import option
from tests.support.remote_processes import (
    EVICT_ALL,
    MIB,
    PARTITIONS,
    SENSORS,
    VALUE_BYTES,
    Dataset,
    Feed,
    call,
    check_fetches,
    compute_level,
    count_records,
    wait_until_evicted,
)
from tests.support.s3_proxy import S3Proxy
from tests.support.s3_servers import ServedBucket, run_seaweedfs
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

# Fetches read the log's records from the disk even after their eviction.
SHORT_LOG = {"TIMESPLIT_SEGMENT_BYTES": str(4 * MIB), "TIMESPLIT_LOG_KEEP_BYTES": str(8 * MIB)}
LOGGED_BYTES_MAX = PARTITIONS * 16 * MIB
QUERY_EVENTS = 10_000
QUERIES = ("100 events", "aggregate", "filtered aggregate", "SQL")


class Cost(NamedTuple):
    seconds: float
    cpu_s: float
    request_count: int
    read_bytes: float


class Workload(NamedTuple):
    """The stream has one split for each query in each round, and another that stays local."""

    latency_ms: float = 30
    fetch_mib: int = 2_048
    split_mib: int = 200
    rounds: int = 5


class ReadResult(NamedTuple):
    fetched_bytes: int
    fetch: Cost
    queries: dict[str, list[Cost]]


OPTIONS = [
    *(option(f"--{name.replace('_', '-')}", type=int, default=value) for name, value in Workload()._asdict().items())
]


def run(args: argparse.Namespace) -> None:
    workload = Workload(**vars(args))
    with tempfile.TemporaryDirectory(prefix="remote-reads-") as name, run_seaweedfs(Path(name, "s3")) as server:
        size_bytes, fetch, queries = measure(Path(name), server.create_bucket(), workload)
    print(
        f"fetch: {size_bytes / 1e6 / fetch.seconds:.0f} MB/s (target: 30);"
        f" {fetch.cpu_s / size_bytes * 1e9:.1f} CPU s/GB, {fetch.request_count} requests,"
        f" {fetch.read_bytes / size_bytes:.2f} times the size of the values"
    )
    for name, costs in queries.items():
        median = Cost(*map(statistics.median, zip(*costs, strict=True)))
        print(
            f"{name}: median {1e3 * median.seconds:.0f} ms, longest {1e3 * max(costs).seconds:.0f} ms (target: 300);"
            f" {1e3 * median.cpu_s:.0f} ms of CPU, {median.request_count:.0f} requests,"
            f" {median.read_bytes / 1e6:.1f} MB"
        )


def measure(folder: Path, bucket: ServedBucket, workload: Workload) -> ReadResult:
    split_events, split_count = count_records(workload.split_mib), workload.rounds * len(QUERIES)
    assert split_events > QUERY_EVENTS, "A split must be larger than the range of a query."
    with (
        S3Proxy(bucket.endpoint, latency_s=workload.latency_ms / 1_000) as proxy,
        ProcessCluster(folder, count=1, environment=bucket.node_environment() | SHORT_LOG) as cluster,
        # The consumer needs its own process, or it would delay the proxy's thread.
        ProcessPoolExecutor(1, get_context("spawn")) as consumer,
    ):
        (node,) = cluster.start().running
        plain = _load(node, count_records(workload.fetch_mib), 1, is_stream=False)
        stream = _load(node, split_events, split_count + 1, is_stream=True)
        node.stop()
        node.environment |= bucket.through(proxy.endpoint).node_environment(marker_ms=60_000)
        node.start()
        queries, random = {name: list[Cost]() for name in QUERIES}, Random(1)
        for name in QUERIES:
            _run_query(node, stream.dataset, name, split_count * split_events)
        for split, name in enumerate(QUERIES * workload.rounds):
            before, first = _read_meters(node), random.randrange(0, split_events - QUERY_EVENTS, PARTITIONS)
            took_s = _run_query(node, stream.dataset, name, split * split_events + first)
            queries[name].append(_compute_cost(node, took_s, before))
        before = _read_meters(node)
        fetch = _compute_cost(
            node, consumer.submit(check_fetches, node.kafka, plain.dataset, plain.count).result(), before
        )
    assert fetch.read_bytes >= plain.count * VALUE_BYTES - LOGGED_BYTES_MAX, "Evicted records were on the node's disk."
    assert all(one.request_count for costs in queries.values() for one in costs), "A query has not read the bucket."
    return ReadResult(plain.count * VALUE_BYTES, fetch, queries)


def _load(node: NodeProcess, part_records: int, part_count: int, *, is_stream: bool) -> Feed:
    # Nothing is uploaded during the load, because early uploads would make the objects smaller than usual.
    configs = EVICT_ALL | {"remote.log.copy.disable": "true", "local.retention.ms": -2, "split.bytes": 1 << 30}
    feed = Feed(node.kafka, Dataset.create(node, is_stream=is_stream, configs=configs))
    for _ in range(part_count):
        feed.send(part_records)
        feed.flush()
        if is_stream:
            call(node, "POST", f"{feed.dataset.path}/splits/seal")
    call(node, "PATCH", feed.dataset.path, {"configs": {"remote.log.copy.disable": "false", "local.retention.ms": "0"}})
    wait_until_evicted(node, feed.dataset, feed.count)
    return feed


def _run_query(node: NodeProcess, dataset: Dataset, name: str, first: int) -> float:
    """Run and check a query on the events from number `first` on, and return its seconds."""
    numbers = range(first, first + QUERY_EVENTS)
    start_ms, end_ms = map(dataset.compute_timestamp_ms, (numbers.start, numbers.stop))
    path, params = f"{dataset.path}/aggregate", {"from": start_ms, "to": end_ms, "agg": "sum(level)"}
    column, wanted = "sum(level)", [sum(map(compute_level, numbers))]
    if name == "100 events":
        path, params = f"{dataset.path}/events", {"from": start_ms, "to": end_ms, "limit": 100}
        column, wanted = "_value", [dataset.make_record(one)[2].decode() for one in numbers[:100]]
    elif name == "filtered aggregate":
        params["where"] = "sensor='sensor-7'"
        wanted = [sum(compute_level(one) for one in numbers if one % SENSORS == 7)]
    elif name == "SQL":
        where = f"_ts >= epoch_ms({start_ms}) AND _ts < epoch_ms({end_ms})"
        path, params = "/sql", {"q": f"SELECT max(n + level) AS top FROM {dataset.topic} WHERE {where}"}
        column, wanted = "top", [max(one + compute_level(one) for one in numbers)]
    started_s = time.monotonic()
    rows = node.get_json(f"/api/v1{path}?{urlencode(params)}&format=json")["rows"]
    took_s = time.monotonic() - started_s
    assert [one[column] for one in rows] == wanted, f"The query '{name}' returns {rows!r:.300}."
    return took_s


def _read_meters(node: NodeProcess) -> tuple[float, float, float]:
    used_s = cpu_s([node])
    return used_s, node.metric("timesplit_remote_cache_misses_total"), node.metric("timesplit_remote_read_bytes_total")


def _compute_cost(node: NodeProcess, seconds: float, before: tuple[float, float, float]) -> Cost:
    used_s, request_count, read_bytes = (now - then for now, then in zip(_read_meters(node), before, strict=True))
    return Cost(seconds, used_s, int(request_count), read_bytes)
