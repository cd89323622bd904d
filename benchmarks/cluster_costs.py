"""The costs that grow with the number of nodes: `python -m benchmarks.cluster_costs`.

Idle CPU and memory are measured on node processes, with one stream of two partitions for each node. The partition
manager's planning time is measured on a model of a cluster, which two nodes have just joined.
"""

import argparse
import tempfile
import time
from pathlib import Path
from statistics import linear_regression, mean

from benchmarks.sealing_rate import SCHEMA, cpu_seconds, memory_mib
from tests.sharding.cluster.balancing.model import Model
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster

SETTLE_S = 8


def measure_idle(node_count: int, seconds: float) -> tuple[float, float]:
    """Return the mean share of a core that a node uses, and its memory in MiB."""
    with tempfile.TemporaryDirectory() as folder, ProcessCluster(Path(folder), count=node_count) as cluster:
        first = cluster.start().nodes[1]
        wait_until(lambda: first.get_json("/api/v1/cluster")["format"] >= 7, pause_s=0.2)
        first.post_json("/api/v1/topics", {"name": "t", "partitions": 2 * node_count, "schema": SCHEMA})
        time.sleep(SETTLE_S)
        before = mean(cpu_seconds(node.pid) for node in cluster.running)
        time.sleep(seconds)
        used_s = mean(cpu_seconds(node.pid) for node in cluster.running) - before
        return used_s / seconds, mean(memory_mib(node.pid) for node in cluster.running)


def measure_planning_s(node_count: int) -> float:
    model = Model([f"host{one}" for one in range(node_count)])
    model.add_topic([*model.catalog.shards], is_stream=True)
    model.join("new1")
    model.join("new2")
    model.now_ms += model.policy.delay_ms
    start = time.process_time()
    assert model.plan().moves
    return time.process_time() - start


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6, 12], help="sizes of the idle clusters")
    parser.add_argument("--seconds", type=float, default=15.0)
    args = parser.parse_args()
    shares: list[float] = []
    for node_count in args.nodes:
        share, memory = measure_idle(node_count, args.seconds)
        shares.append(share)
        print(f"{node_count} idle nodes: {share:.2%} of a core and {memory:.0f} MiB each", flush=True)
    slope, intercept = linear_regression(args.nodes, shares)
    print(f"fit: {intercept:.2%} + {slope:.3%} for each node")
    for node_count in (3, 30, 300):
        print(f"planning for {node_count} nodes: {measure_planning_s(node_count) * 1000:.1f} ms", flush=True)


if __name__ == "__main__":
    main()
