"""CPU of one and of three nodes, relative to the last release: `python -m benchmarks.release_cpu`.

Both versions run at the same time, with default settings, a compiled kernel and one stream of six partitions. They are
measured while idle, and then while both receive the same batches at a fixed rate and seal them.
"""

import argparse
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.scale_out import list_leaders
from benchmarks.sealing_rate import BATCH_EVENTS, SCHEMA, TOPIC, TimestampedFrame, cpu_seconds, read_response
from tests.support.last_release import LAST_RELEASE, ROOT, export_last_release
from tests.support.server_cluster import ProcessCluster

PARTITIONS = 6
# The preferred leaders have taken over by then.
SETTLE_S = 20
SPLIT_MS = 15_000


def build_release(folder: Path) -> Path:
    export_last_release(folder)
    (folder / "setup.py").write_bytes(subprocess.check_output(["git", "show", f"{LAST_RELEASE}:setup.py"], cwd=ROOT))
    (folder / "setup.cfg").write_text("[options]\npackages = store\n")
    subprocess.run([sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"], cwd=folder, check=True)
    return folder


def start_cluster(stack: ExitStack, source: Path, node_count: int) -> ProcessCluster:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    cluster = stack.enter_context(ProcessCluster(folder, count=node_count, environment={"PYTHONPATH": str(source)}))
    for node in cluster.nodes.values():
        node.folder = source
    return cluster.start()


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
        return [sum(cpu_seconds(node.pid) for node in cluster.running) for cluster in clusters]

    before = read()
    work()
    released_s, current_s = (end - start for start, end in zip(before, read(), strict=True))
    print(f"{title}: {current_s:.2f} s against {released_s:.2f} s, ratio {current_s / released_s:.2f}", flush=True)


def compare(sources: Sequence[Path], node_count: int, args: argparse.Namespace) -> None:
    with ExitStack() as stack:
        clusters = [start_cluster(stack, source, node_count) for source in sources]
        for cluster in clusters:
            create_stream(cluster)
        time.sleep(SETTLE_S)
        report(f"{node_count} nodes, idle", clusters, lambda: time.sleep(args.seconds))
        report(f"{node_count} nodes, under load", clusters, lambda: produce(clusters, args.seconds, args.rate))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--seconds", type=float, default=90.0, help="duration of each measurement")
    parser.add_argument("--rate", type=int, default=20_000, help="events per second under load")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        release = build_release(Path(folder))
        for node_count in args.nodes:
            compare([release, ROOT], node_count, args)


if __name__ == "__main__":
    main()
