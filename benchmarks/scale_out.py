"""Ingest of one stream on six nodes, relative to three: `python -m benchmarks scale_out`.

The stream has 12 partitions with three replicas. A control group (cgroup v1, which needs root) limits each node and its
sealing processes to the same share of a core. One connection for each partition sends the prebuilt batches of
`sealing_rate` as fast as they are acknowledged. The rate is measured until the last event is acknowledged, and until
the last one is sealed.

The ratio depends on `--events`, because every node must first start a sealing process, and on the speed of the machine
during each run. With `--base`, both versions therefore run at the same time. Their twelve nodes must fit the machine,
so use `--cores 0.15` on two cores.
"""

import argparse
import socket
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.runner.baseline import prepare_baseline
from benchmarks.runner.meters import cpu_s_by_pid, own_cpu_s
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
from tests.support.last_release import ROOT
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

NODE_COUNTS = (3, 6)
PARTITIONS = 12
PATH = f"/api/v1/topics/{TOPIC}"


class Rates(NamedTuple):
    """Events per second, and each node's CPU time in µs per event. `sealing_us` sums the sealing processes."""

    acknowledged: float
    sealed: float
    cpu_us: list[float]
    sealing_us: float


def feed(address: str, frame: TimestampedFrame, batch_count: int) -> None:
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as connection, connection.makefile("rb") as responses:
        for _ in range(batch_count):
            connection.sendall(frame.at(int(time.time() * 1000)))
            read_response(responses)


def list_leaders(node: NodeProcess) -> list[int]:
    return [one["leader_id"] for one in node.get_json(f"{PATH}/partitions")["partitions"]]


@contextmanager
def start_stream(source: Path, node_count: int, split_mib: int) -> Iterator[ProcessCluster]:
    # The sender does not follow a leader that moves.
    with start_cluster(node_count, source=source, balance_delay_ms=3_600_000) as cluster:
        first = cluster.nodes[1]
        configs = {"split.bytes": str(split_mib << 20)}
        first.post_json(
            "/api/v1/topics", {"name": TOPIC, "partitions": PARTITIONS, "schema": SCHEMA, "configs": configs}
        )
        wait_until(lambda: {*list_leaders(first)} == {*cluster.nodes}, pause_s=0.5, what="every node leads")
        yield cluster


def measure(cluster: ProcessCluster, args: argparse.Namespace) -> Rates:
    batch_count = args.events // BATCH_EVENTS // PARTITIONS
    count = batch_count * BATCH_EVENTS * PARTITIONS
    frames = [TimestampedFrame(number, partition=number) for number in range(PARTITIONS)]
    first = cluster.nodes[1]
    with ExitStack() as quotas:
        addresses = [cluster.nodes[one].kafka for one in list_leaders(first)]
        for node in cluster.running:
            quotas.enter_context(limit_cpu(node.pid, args.cores))
        own_before_s = sum(own_cpu_s(node.pid) for node in cluster.running)
        start, before = time.perf_counter(), [cpu_s_by_pid([node.pid]) for node in cluster.running]
        with ThreadPoolExecutor(PARTITIONS) as threads:
            list(threads.map(feed, addresses, frames, [batch_count] * PARTITIONS))
        acknowledged_s = time.perf_counter() - start
        while read_counts(first).sealed_count < count:
            cluster.nodes[list_leaders(first)[0]].post_json(f"{PATH}/splits/seal", {})
        sealed_s = time.perf_counter() - start
        used = [cpu_s_by_pid([node.pid]) - one for node, one in zip(cluster.running, before, strict=True)]
        own_s = sum(own_cpu_s(node.pid) for node in cluster.running) - own_before_s
    cpu_us = [one / count * 1e6 for one in used]
    return Rates(count / acknowledged_s, count / sealed_s, cpu_us, sum(cpu_us) - own_s / count * 1e6)


def measure_together(sources: Sequence[Path], node_count: int, args: argparse.Namespace) -> list[Rates]:
    # After an interrupt, the nodes stop first, which ends the threads.
    with ThreadPoolExecutor(len(sources)) as threads, ExitStack() as stack:
        clusters = [stack.enter_context(start_stream(source, node_count, args.split_mib)) for source in sources]
        return list(threads.map(measure, clusters, [args] * len(clusters)))


def format_rates(rates: Rates) -> str:
    by_node = " ".join(f"{one:.1f}" for one in rates.cpu_us)
    return (
        f"{rates.acknowledged:,.0f}/s acknowledged, {rates.sealed:,.0f}/s sealed,"
        f" {sum(rates.cpu_us):.1f} µs per event ({rates.sealing_us:.1f} in sealing processes; by node {by_node})"
    )


def format_ratios(rounds: Sequence[Rates], base_rounds: Sequence[Rates]) -> str:
    """Format the medians of the ratios within each round."""
    pairs = list(zip(rounds, base_rounds, strict=True))
    acknowledged = median(one.acknowledged / base.acknowledged for one, base in pairs)
    sealed = median(one.sealed / base.sealed for one, base in pairs)
    cpu = median(sum(one.cpu_us) / sum(base.cpu_us) for one, base in pairs)
    return f"acknowledged {acknowledged:.2f}, sealed {sealed:.2f}, CPU per event {cpu:.2f}"


OPTIONS = [
    option("--cores", type=float, default=0.25, help="CPU limit of each node, in cores"),
    option("--events", type=int, default=12_000_000),
    option("--split-mib", type=int, default=16, help="size at which splits are cut"),
    option("--rounds", type=int, default=3),
    option("--base", help="a commit or the folder of a checkout to compare with"),
]


def run(args: argparse.Namespace) -> None:
    sources = {"this": ROOT, **({"base": prepare_baseline(args.base)} if args.base else {})}
    rounds = {(name, node_count): list[Rates]() for node_count in NODE_COUNTS for name in sources}
    for number in range(args.rounds):
        # Reversing the order cancels a drift of the machine's speed.
        for count in reversed(NODE_COUNTS) if number % 2 else NODE_COUNTS:
            for name, rates in zip(sources, measure_together([*sources.values()], count, args), strict=True):
                rounds[name, count].append(rates)
                print(f"{name}, {count} nodes: {format_rates(rates)}", flush=True)
    for name in sources:
        print(f"{name}, six nodes relative to three: {format_ratios(rounds[name, 6], rounds[name, 3])}")
    if args.base:
        for count in NODE_COUNTS:
            print(f"{count} nodes, relative to base: {format_ratios(rounds['this', count], rounds['base', count])}")
