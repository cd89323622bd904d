"""Ingest of one stream on six nodes, relative to three: `python -m benchmarks scale_out`.

The stream has 12 partitions with three replicas. A control group (cgroup v1, which needs root) limits each node and its
sealing processes to the same share of a core. One connection for each partition sends the prebuilt batches of
`sealing_rate` as fast as they are acknowledged. The rate is measured until the last event is acknowledged, and until
the last one is sealed.
"""

import argparse
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

from benchmarks.runner.meters import cpu_s_by_pid
from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.sealing_rate import (
    BATCH_EVENTS,
    SCHEMA,
    TOPIC,
    TimestampedFrame,
    read_counts,
    read_response,
)
from tests.support.cpu_quota import limit_cpu
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

PARTITIONS = 12
PATH = f"/api/v1/topics/{TOPIC}"


class Rates(NamedTuple):
    """Events per second, and each node's CPU time in µs per event."""

    acknowledged: float
    sealed: float
    cpu_us: list[float]


def feed(address: str, frame: TimestampedFrame, batch_count: int) -> None:
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as connection, connection.makefile("rb") as responses:
        for _ in range(batch_count):
            connection.sendall(frame.at(int(time.time() * 1000)))
            read_response(responses)


def list_leaders(node: NodeProcess) -> list[int]:
    return [one["leader_id"] for one in node.get_json(f"{PATH}/partitions")["partitions"]]


def measure(node_count: int, args: argparse.Namespace) -> Rates:
    batch_count = args.events // BATCH_EVENTS // PARTITIONS
    count = batch_count * BATCH_EVENTS * PARTITIONS
    frames = [TimestampedFrame(number, partition=number) for number in range(PARTITIONS)]
    # The sender does not follow a leader that moves.
    with start_cluster(node_count, balance_delay_ms=3_600_000) as cluster, ExitStack() as quotas:
        first = cluster.nodes[1]
        wait_until(lambda: first.get_json("/api/v1/cluster")["format"] >= 7, pause_s=0.2)
        configs = {"split.bytes": str(args.split_mib << 20)}
        first.post_json(
            "/api/v1/topics", {"name": TOPIC, "partitions": PARTITIONS, "schema": SCHEMA, "configs": configs}
        )
        wait_until(lambda: {*list_leaders(first)} == {*cluster.nodes}, pause_s=0.5, what="every node leads")
        addresses = [cluster.nodes[one].kafka for one in list_leaders(first)]
        for node in cluster.running:
            quotas.enter_context(limit_cpu(node.pid, args.cores))
        start, before = time.perf_counter(), [cpu_s_by_pid([node.pid]) for node in cluster.running]
        with ThreadPoolExecutor(PARTITIONS) as threads:
            list(threads.map(feed, addresses, frames, [batch_count] * PARTITIONS))
        acknowledged_s = time.perf_counter() - start
        while read_counts(first).sealed_count < count:
            cluster.nodes[list_leaders(first)[0]].post_json(f"{PATH}/splits/seal", {})
        sealed_s = time.perf_counter() - start
        used = [cpu_s_by_pid([node.pid]) - one for node, one in zip(cluster.running, before, strict=True)]
    return Rates(count / acknowledged_s, count / sealed_s, [one / count * 1e6 for one in used])


OPTIONS = [
    option("--cores", type=float, default=0.25, help="CPU limit of each node, in cores"),
    option("--events", type=int, default=12_000_000),
    option("--split-mib", type=int, default=16, help="size at which splits are cut"),
    option("--rounds", type=int, default=3),
]


def run(args: argparse.Namespace) -> None:
    rounds: list[tuple[Rates, Rates]] = []
    for _ in range(args.rounds):
        rounds.append((measure(3, args), measure(6, args)))
        for rates in rounds[-1]:
            cpu = " ".join(f"{one:.1f}" for one in rates.cpu_us)
            print(
                f"{len(rates.cpu_us)} nodes: {rates.acknowledged:,.0f}/s acknowledged, {rates.sealed:,.0f}/s sealed,"
                f" µs per event {cpu}",
                flush=True,
            )
    acknowledged = median(six.acknowledged / three.acknowledged for three, six in rounds)
    sealed = median(six.sealed / three.sealed for three, six in rounds)
    print(f"six nodes relative to three: acknowledged {acknowledged:.2f}, sealed {sealed:.2f}")
