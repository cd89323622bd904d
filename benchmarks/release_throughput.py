"""Produce throughput of three nodes, relative to the last release: `python -m benchmarks release_throughput`.

The rows and the client are those of `against_kafka --rf 3`. Three clusters alternate: this version, the
release, and the release again, which shows the noise. Each cell has the median and the range over the rounds of a
cluster's MB/s divided by the release's, and then the median ratio of their CPU times.
"""

import argparse
import statistics
from collections.abc import Mapping, Sequence
from contextlib import ExitStack

from benchmarks.against_kafka import ROWS, Side, Speed, measure
from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from tests.support.last_release import ROOT

NODE_COUNT = 3
BASE = "release"


def measure_rounds(sides: Mapping[str, Side], size: int, acks: str, args: argparse.Namespace) -> list[dict[str, Speed]]:
    """Measure each cluster once per round, in rotating order, after a round of warm-up."""
    names, rounds = list(sides), list[dict[str, Speed]]()
    for _ in range(args.rounds + 1):
        rounds.append(
            {name: measure(sides[name], size, acks, replication_factor=NODE_COUNT, megabytes=args.mb) for name in names}
        )
        names.append(names.pop(0))
    return rounds[1:]


def format_cell(rounds: Sequence[Mapping[str, Speed]], name: str) -> str:
    rates = [one[name].produce_mb_s / one[BASE].produce_mb_s for one in rounds]
    cpu = statistics.median(one[name].servers_cpu_s / one[BASE].servers_cpu_s for one in rounds)
    return f"{statistics.median(rates):.2f} ({min(rates):.2f} to {max(rates):.2f}), CPU {cpu:.2f}"


OPTIONS = [
    option("--rounds", type=int, default=9),
    option("--mb", type=int, default=150, help="size of each run; a quarter of it for small records"),
    BASE_OPTION,
]


def run(args: argparse.Namespace) -> None:
    with ExitStack() as stack:
        release, sides = prepare_baseline(args.base), dict[str, Side]()
        for name, source in {BASE: release, "current": ROOT, "control": release}.items():
            cluster = stack.enter_context(start_cluster(NODE_COUNT, source=source))
            sides[name] = Side({"bootstrap.servers": cluster.kafka}, [node.pid for node in cluster.running])
        print("| Records | This version | The release again |\n|---|---|---|")
        for size, acks in ROWS:
            rounds = measure_rounds(sides, size, acks, args)
            cells = " | ".join(format_cell(rounds, name) for name in ("current", "control"))
            print(f"| {size} B `acks={acks}` | {cells} |", flush=True)
