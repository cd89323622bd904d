"""CPU breakdown of three nodes, extrapolated to larger machines: `python -m benchmarks cpu_profile`.

The load is prebuilt `acks=all` requests of three sizes to one partition with three replicas. The CPU per request of the
leader and of a follower is split into the event loop (one core at most), other threads (mainly the log writer), and the
processes that pack a long log. Measurements alternate with the floor (`replication_floor`): the minimum that three
nodes need to replicate entries of the same size, without clients, checks or packs.

The last column is calculated, not measured. It assumes three machines with one node per core, evenly spread shards, and
a core utilization of `BUSY`.
"""

import argparse
from collections.abc import Sequence
from contextlib import suppress
from statistics import median
from typing import NamedTuple

import psutil
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.produce_rate import TOPIC, Load, push
from benchmarks.raft_cluster import Case, measure
from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

LOADS = (Load(1, 100, 64, 1), Load(140, 100, 8, 4), Load(950, 1_000, 2, 4))
NODES = 3
BUSY = 0.7


class CpuBreakdown(NamedTuple):
    """The CPU time of a node. `kernel` is included in `loop` and `threads`."""

    loop: float
    threads: float
    processes: float
    kernel: float

    @property
    def total(self) -> float:
        return self.loop + self.threads + self.processes


class Round(NamedTuple):
    """The result of one round, in µs per request."""

    leader: CpuBreakdown
    follower: CpuBreakdown
    floor_us: float

    @property
    def all_us(self) -> float:
        return self.leader.total + (NODES - 1) * self.follower.total


def read_cpu(node: NodeProcess) -> CpuBreakdown:
    process = psutil.Process(node.pid)
    times = process.cpu_times()
    loop = next(one.user_time + one.system_time for one in process.threads() if one.id == node.pid)
    others = times.children_user + times.children_system
    for child in process.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            others += sum(child.cpu_times()[:2])
    return CpuBreakdown(loop, times.user + times.system - loop, others, times.system)


def measure_round(nodes: Sequence[NodeProcess], load: Load, seconds: float) -> Round:
    """Measure one round. The first of `nodes` must be the leader."""
    before = [read_cpu(node) for node in nodes]
    frame = load.frame()
    rate = push(nodes[0].kafka, nodes[0].pid, frame, load.connections, seconds, load.in_flight)
    scale = 1e6 / (rate.requests_per_s * seconds)
    leader, *followers = (
        CpuBreakdown(*((now - then) * scale for now, then in zip(read_cpu(node), earlier, strict=True)))
        for node, earlier in zip(nodes, before, strict=True)
    )
    follower = CpuBreakdown(*(sum(values) / len(followers) for values in zip(*followers, strict=True)))
    floor = measure(Case("", 1, len(frame), load.connections * load.in_flight), seconds, is_floor=True)
    return Round(leader, follower, sum(floor.cpu_us))


def leader_first(cluster: ProcessCluster) -> list[NodeProcess]:
    admin = AdminClient({"bootstrap.servers": cluster.kafka, "log_level": 0})
    admin.create_topics([NewTopic(TOPIC, 1, NODES)])[TOPIC].result(30)
    known = admin.list_topics(TOPIC, 10)
    leader = known.brokers[known.topics[TOPIC].partitions[0].leader]
    return sorted(cluster.running, key=lambda node: node.kafka != f"{leader.host}:{leader.port}")


def format_row(load: Load, rounds: Sequence[Round], cores: int) -> str:
    def cell(parts: Sequence[CpuBreakdown]) -> str:
        loop, threads, processes, _ = map(median, zip(*parts, strict=True))
        kernel = median(one.kernel / (one.loop + one.threads) for one in parts)
        return f"{loop:,.0f} + {threads:,.0f} + {processes:,.0f}; {kernel:.0%}"

    rate = NODES * cores * BUSY * 1e6 / median(one.all_us for one in rounds)
    cells = (
        f"{load.records} of {load.record_bytes} B",
        cell([one.leader for one in rounds]),
        cell([one.follower for one in rounds]),
        f"{median(one.all_us / one.floor_us for one in rounds):.2f}",
        f"{rate:,.0f} requests/s, {rate * load.records * load.record_bytes / 1e6:,.0f} MB/s",
    )
    return f"| {' | '.join(cells)} |"


OPTIONS = [
    option("--rounds", type=int, default=3),
    option("--seconds", type=float, default=3.0, help="duration of each measurement"),
    option("--cores", type=int, default=16, help="cores per machine in the extrapolation"),
]


def run(args: argparse.Namespace) -> None:
    print(
        "| records per request | leader, µs: loop + threads + processes; kernel share | follower | all three /"
        f" floor | capacity of three machines with {args.cores} cores |\n{'|---' * 5}|"
    )
    for load in LOADS:
        with start_cluster(NODES) as cluster:
            nodes = leader_first(cluster)
            push(nodes[0].kafka, nodes[0].pid, load.frame(), load.connections, 1.0, load.in_flight)
            rounds = [measure_round(nodes, load, args.seconds) for _ in range(args.rounds)]
        print(format_row(load, rounds, args.cores), flush=True)
