"""Deleting one day from a short and from a long history: `python -m benchmarks deletion_cost [--days 100]`.

Two nodes get trades, and seal one run for each day. One has a tenth of the other's days. After a restart and the merges
of small runs, both delete days in turns, each until no disk has its records. The cost is the median CPU time of the
node and its workers, from the count to the end. The exit status is 3 if the long history costs over 1.5 times as much.

A deletion writes each run and pack that has its records again, so the cost also follows the size of those files.
"""

import argparse
import time
import warnings
from contextlib import ExitStack
from functools import partial
from statistics import median

import timesplit
from benchmarks.long_history import load
from benchmarks.runner.meters import measure_cpu_s
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target, table, with_ratio
from benchmarks.workloads.query_workloads import HOUR_MS, START_MS, make_trades
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from timesplit.errors import DataWarning

DAY_MS = 24 * HOUR_MS
RATIO_MAX = 1.5
IDLE_S = 12.0
IDLE_SHARE = 0.03
IDLE_DEADLINE_S = 900.0
OPTIONS = [
    option("--days", type=int, default=100, help="days of the long history"),
    option("--day-events", type=int, default=100_000),
    option("--deletions", type=int, default=5, help="days that each node deletes"),
]


def count_events(node: NodeProcess) -> int:
    return node.get_json("/api/v1/topics/trades/aggregate?agg=count")["rows"][0]["count"]


def is_idle(nodes: list[NodeProcess]) -> bool:
    return measure_cpu_s(nodes, partial(time.sleep, IDLE_S)) < IDLE_SHARE * IDLE_S


def measure_deletion_s(node: NodeProcess, day: int, day_events: int) -> float:
    first_ms, before = START_MS + day * DAY_MS, count_events(node)
    with timesplit.connect(node.http) as database, warnings.catch_warnings():
        warnings.simplefilter("ignore", DataWarning)  # The notices about __latest and late records are expected.
        cost_s = measure_cpu_s([node], partial(database.delete, "trades", first_ms, first_ms + DAY_MS))
    deleted_count = before - count_events(node)
    if abs(deleted_count - day_events) > day_events // 20:  # Some events are out of order.
        raise RuntimeError(f"The deletion of a day has removed {deleted_count:,} events instead of {day_events:,}.")
    return cost_s


def run(args: argparse.Namespace) -> None:
    size, lengths, nodes = args.day_events, (args.days // 10, args.days), []
    with ExitStack() as stack:
        for days in lengths:
            nodes.append(stack.enter_context(start_node()))
            load(make_trades(days * size, DAY_MS // size, size), nodes[-1])
        wait_until(partial(is_idle, nodes), deadline_s=IDLE_DEADLINE_S, what="the end of the merges")
        turns = [[measure_deletion_s(node, day, size) for node in nodes] for day in range(1, 1 + args.deletions)]
    costs = [median(node_costs) for node_costs in zip(*turns, strict=True)]
    rows = [[f"{days * size:,}", with_ratio(cost, costs[0])] for days, cost in zip(lengths, costs, strict=True)]
    print(table(["Events", f"Deleting a day of {size:,} events, CPU s"], rows))
    check_target(costs[1] <= RATIO_MAX * costs[0], f"at most {RATIO_MAX} times the cost")
