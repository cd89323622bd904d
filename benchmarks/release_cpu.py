"""CPU of one and of three nodes, relative to the last release: `python -m benchmarks release_cpu`.

Both versions run at the same time, with default settings, a compiled kernel and one stream of six partitions. They are
measured while idle, and then while both receive the same batches at a fixed rate and seal them.
"""

import argparse
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.meters import cpu_s_by_pid
from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.scale_out import list_leaders
from benchmarks.sealing_rate import BATCH_EVENTS, SCHEMA, TOPIC, TimestampedFrame, read_response
from tests.support.last_release import ROOT
from tests.support.server_cluster import ProcessCluster

PARTITIONS = 6
# The preferred leaders have taken over by then.
SETTLE_S = 20
SPLIT_MS = 15_000


def create_stream(cluster: ProcessCluster) -> None:
    topic = {"name": TOPIC, "partitions": PARTITIONS, "schema": SCHEMA, "configs": {"split.ms": str(SPLIT_MS)}}
    cluster.nodes[1].post_json("/api/v1/topics", topic)


def produce(clusters: Sequence[ProcessCluster], seconds: float, rate: int) -> None:
    frames = [TimestampedFrame(number, partition=number) for number in range(PARTITIONS)]
    interval_s = PARTITIONS * BATCH_EVENTS / rate
    with ExitStack() as stack:
        links = []
        for cluster in clusters:
            for frame, leader in zip(frames, list_leaders(cluster.nodes[1]), strict=True):
                host, port = cluster.nodes[leader].kafka.rsplit(":", 1)
                connection = stack.enter_context(socket.create_connection((host, int(port))))
                links.append((frame, connection, stack.enter_context(connection.makefile("rb"))))
        start = time.monotonic()
        for number in range(1, int(seconds / interval_s) + 1):
            for frame, connection, responses in links:
                connection.sendall(frame.at(int(time.time() * 1000)))
                read_response(responses)
            time.sleep(max(0.0, start + number * interval_s - time.monotonic()))


def report(title: str, clusters: Sequence[ProcessCluster], work: Callable[[], None]) -> None:
    def read() -> list[float]:
        return [sum(cpu_s_by_pid([node.pid]) for node in cluster.running) for cluster in clusters]

    before = read()
    work()
    released_s, current_s = (end - start for start, end in zip(before, read(), strict=True))
    print(f"{title}: {current_s:.2f} s against {released_s:.2f} s, ratio {current_s / released_s:.2f}", flush=True)


def compare(sources: Sequence[Path], node_count: int, args: argparse.Namespace) -> None:
    with ExitStack() as stack:
        clusters = [stack.enter_context(start_cluster(node_count, source=source)) for source in sources]
        for cluster in clusters:
            create_stream(cluster)
        time.sleep(SETTLE_S)
        report(f"{node_count} nodes, idle", clusters, lambda: time.sleep(args.seconds))
        report(f"{node_count} nodes, under load", clusters, lambda: produce(clusters, args.seconds, args.rate))


OPTIONS = [
    option("--nodes", type=int, nargs="+", default=[1, 3]),
    option("--seconds", type=float, default=90.0, help="duration of each measurement"),
    option("--rate", type=int, default=20_000, help="events per second under load"),
    BASE_OPTION,
]


def run(args: argparse.Namespace) -> None:
    release = prepare_baseline(args.base)
    for node_count in args.nodes:
        compare([release, ROOT], node_count, args)
