"""Filters on more history than the cache holds, relative to another version: `python -m benchmarks uncached_filters`.

Both versions load and seal the trades of `against_questdb`, and then take turns. Each statement has a new time range,
and the results must be equal. A filter either has a new constant each time, or is repeated as in a dashboard. Two
aggregates without a filter show that other scans do not get worse.

Times are the nodes' CPU times, and the medians of the second half of the runs. A ratio is the other version's cost
divided by this checkout's. The target is that no case is slower in its geometric mean, and that the runs are no larger.
For a run of about a minute, pass `--events 6000000 --memory-mib 256`. Such a node is short of memory and also parses
footers again.
"""

import argparse
from collections.abc import Sequence
from contextlib import ExitStack, closing
from random import Random
from statistics import geometric_mean, median
from typing import Final

from benchmarks.against_questdb import HttpClient, check_equal, load_ours, parse_ours
from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.meters import idle_percent, measure_cpu_s, own_cpu_s
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target, number, table
from benchmarks.workloads.query_workloads import SYMBOL_COUNT, Workload, make_trades
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

FILTERS: Final = ("filter on a value", "one symbol by minute")
AGGREGATES: Final = ("candles by minute", "mean by symbol and hour")
CASES: Final = {"new constants": FILTERS, "repeated": FILTERS, "no filter": AGGREGATES}
RATIO_MIN: Final = 0.95
GROWTH_MAX: Final = 1.02
SPLIT_BYTES_MAX: Final = 256 << 20

OPTIONS = [
    option("--events", type=int, default=20_000_000),
    option("--memory-mib", type=int, default=512, help="the nodes' memory limit, of which the caches get an eighth"),
    option("--cases", nargs="+", choices=CASES, default=[*CASES]),
    option("--runs", type=int, default=30, help="runs of each query"),
    BASE_OPTION,
]


def load(node: NodeProcess, workload: Workload) -> tuple[float, float]:
    """Write and seal the topic, and return an event's CPU time in µs and its size in the runs."""

    def write_and_seal() -> None:
        load_ours(workload, node, SPLIT_BYTES_MAX)
        with closing(HttpClient(node.http)) as client:
            client.request(f"/api/v1/topics/{workload.table}/splits/seal", b"")

    cost_s = measure_cpu_s([node], write_and_seal)
    splits = node.get_json(f"/api/v1/topics/{workload.table}/splits")["splits"]
    return 1e6 * cost_s / workload.count, sum(split["bytes"] for split in splits) / workload.count


def replace_constants(statement: str, turn: int) -> str:
    """Give a filter a constant that earlier turns did not have, and that about as many rows match."""
    changed = statement.replace("> 9990", f"> {9990 - (turn + 1) / 64}")
    changed = changed.replace("'S7'", f"'S{(8 + turn) % SYMBOL_COUNT}'")
    assert changed != statement, f"no constant was found in {statement}"
    return changed


def time_statements(nodes: Sequence[NodeProcess], statements: Sequence[str]) -> list[float]:
    """Run each statement on both nodes, and return each node's median CPU time in ms."""
    times_ms = [list[float]() for _ in nodes]
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(HttpClient(node.http))) for node in nodes]
        for statement in statements:
            results = list[bytes]()
            for node, client, node_times_ms in zip(nodes, clients, times_ms, strict=True):
                before_s = own_cpu_s(node.pid)
                results.append(client.request("/api/v1/sql", q=statement, format="json"))
                node_times_ms.append(1_000 * (own_cpu_s(node.pid) - before_s))
            check_equal(statement, parse_ours(results[1]), parse_ours(results[0]), "the other version")
    return [median(node_times_ms[len(statements) // 2 :]) for node_times_ms in times_ms]


def format_row(name: str, base: float, own: float) -> list[str]:
    return [name, *map(number, (base, own, base / own))]


def run(args: argparse.Namespace) -> None:
    workload, random = make_trades(args.events), Random(1)
    queries = {query.name: query for query in workload.queries}
    settings = {"memory_bytes_max": args.memory_mib << 20}
    means = dict[str, float]()
    with ExitStack() as stack:
        sources = (prepare_baseline(args.base), None)
        nodes = [stack.enter_context(start_node(source=source, **settings)) for source in sources]
        (base_us, base_bytes), (own_us, own_bytes) = (load(node, workload) for node in nodes)
        rows = [format_row("load and seal, µs", base_us, own_us), format_row("runs, bytes", base_bytes, own_bytes)]
        wait_until(lambda: idle_percent(nodes, 0.5, after_s=0) < 10, deadline_s=600, what="idle nodes")
        for case in args.cases:
            ratios = list[float]()
            for name in CASES[case]:
                statements = [workload.draw_statements(queries[name], random)[0] for _ in range(args.runs)]
                if case == "new constants":
                    statements = [replace_constants(statement, turn) for turn, statement in enumerate(statements)]
                base_ms, own_ms = time_statements(nodes, statements)
                rows.append(format_row(f"{case}: {name}, ms", base_ms, own_ms))
                ratios.append(base_ms / own_ms)
            means[case] = geometric_mean(ratios)

    print(table(["Cost", "Other version", "This checkout", "Ratio"], rows), end="\n\n")
    print(table(["Queries", "Geometric mean"], [[case, number(mean)] for case, mean in means.items()]))
    missed = [f"a ratio of {RATIO_MIN} ({case})" for case, mean in means.items() if mean < RATIO_MIN]
    if own_bytes > GROWTH_MAX * base_bytes:
        missed.append(f"runs that are at most {GROWTH_MAX - 1:.0%} larger")
    check_target(not missed, " and ".join(missed))
