"""The costs that grow with the number of nodes: `python -m benchmarks cluster_costs`.

Idle CPU and memory are measured on node processes, with one stream of two partitions for each node. The partition
manager's planning time is measured on a model of a cluster, which two nodes have just joined.
"""

import argparse
import time
from statistics import linear_regression, mean

from benchmarks.runner.meters import cpu_s_by_pid, own_memory_mib
from benchmarks.runner.nodes import start_cluster
from benchmarks.runner.options import option
from benchmarks.sealing_rate import SCHEMA
from tests.sharding.cluster.balancing.model import Model

SETTLE_S = 8


def measure_idle(node_count: int, seconds: float) -> tuple[float, float]:
    """Return the mean share of a core that a node uses, and its memory in MiB."""
    with start_cluster(node_count) as cluster:
        first = cluster.nodes[1]
        first.post_json("/api/v1/topics", {"name": "t", "partitions": 2 * node_count, "schema": SCHEMA})
        time.sleep(SETTLE_S)
        before = mean(cpu_s_by_pid([node.pid]) for node in cluster.running)
        time.sleep(seconds)
        used_s = mean(cpu_s_by_pid([node.pid]) for node in cluster.running) - before
        return used_s / seconds, mean(own_memory_mib(node.pid) for node in cluster.running)


def measure_planning_s(node_count: int) -> float:
    model = Model([f"host{one}" for one in range(node_count)])
    model.add_topic([*model.catalog.shards], is_stream=True)
    model.join("new1")
    model.join("new2")
    model.now_ms += model.policy.delay_ms
    start = time.process_time()
    assert model.plan().moves
    return time.process_time() - start


OPTIONS = [
    option("--nodes", type=int, nargs="+", default=[3, 6, 12], help="sizes of the idle clusters"),
    option("--seconds", type=float, default=15.0),
]


def run(args: argparse.Namespace) -> None:
    shares: list[float] = []
    for node_count in args.nodes:
        share, memory = measure_idle(node_count, args.seconds)
        shares.append(share)
        print(f"{node_count} idle nodes: {share:.2%} of a core and {memory:.0f} MiB each", flush=True)
    slope, intercept = linear_regression(args.nodes, shares)
    print(f"fit: {intercept:.2%} + {slope:.3%} for each node")
    for node_count in (3, 30, 300):
        print(f"planning for {node_count} nodes: {measure_planning_s(node_count) * 1000:.1f} ms", flush=True)
