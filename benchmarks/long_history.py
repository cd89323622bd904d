"""One series in a short and in a long history: `python -m benchmarks long_history [--runs 2000]`.

Two nodes get trades with an index on the symbol, and seal one run for each hour. One has a tenth of the other's hours.
After a restart and a scan of everything, both aggregate a random symbol over a random hour in turns. The cost is the
median CPU time. The exit status is 3 if the long history costs over 1.5 times as much, or exceeds the memory.

The nodes merge small runs in the background, so the table shows how many were left at the end.
"""

import argparse
from contextlib import ExitStack
from random import Random
from statistics import median

from confluent_kafka import Producer

from benchmarks.against_clickhouse import list_splits, wait_for_seals
from benchmarks.against_questdb import produce, report_peak_memory
from benchmarks.runner.meters import cpu_s
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target, table, with_ratio
from benchmarks.workloads.query_workloads import HOUR_MS, SYMBOL_COUNT, Query, Workload, make_trades
from tests.support.server_process import NodeProcess

RATIO_MAX = 1.5
SERIES = "SELECT time_bucket(INTERVAL 1 minute, _ts), max(price) FROM trades WHERE {range} AND symbol = ? GROUP BY 1"
OPTIONS = [
    option("--runs", type=int, default=2_000, help="runs of the long history"),
    option("--run-events", type=int, default=8_000),
    option("--queries", type=int, default=200),
    option("--memory-mib", type=int, default=512),
]


def load(trades: Workload, node: NodeProcess) -> None:
    def seal(producer: Producer) -> None:
        producer.flush()
        node.post_json("/api/v1/topics/trades/splits/seal", {})

    configs = {"tick.ms": "10"}
    topic = {"name": "trades", "partitions": 1, "schema": trades.schema, "indexes": ["symbol"], "configs": configs}
    node.post_json("/api/v1/topics", topic)
    produce(trades, node, seal)
    wait_for_seals(node, "trades")
    node.stop()
    node.start()


def measure_query_ms(trades: Workload, node: NodeProcess, random: Random) -> float:
    text = SERIES.replace("?", f"'S{random.randrange(SYMBOL_COUNT)}'")
    statement, _ = trades.draw_statements(Query("series", text, "", length_ms=HOUR_MS), random)
    before_s = cpu_s([node])
    assert node.post_json("/api/v1/sql", {"q": statement})["rows"], statement
    return 1_000 * (cpu_s([node]) - before_s)


def run(args: argparse.Namespace) -> None:
    histories, random, size = [], Random(1), args.run_events
    with ExitStack() as stack:
        for hours in (args.runs // 10, args.runs):
            node = stack.enter_context(start_node(memory_bytes_max=args.memory_mib << 20))
            load(trades := make_trades(hours * size, HOUR_MS // size, size), node)
            histories.append((trades, node))
        with report_peak_memory(node, "of the long history") as peaks_mib:
            for trades, node in histories:
                scan = {"q": "SELECT symbol, count(*) AS n, max(price), max(qty) FROM trades GROUP BY 1"}
                assert sum(row["n"] for row in node.post_json("/api/v1/sql", scan)["rows"]) == trades.count
            turns = [[measure_query_ms(*one, random) for one in histories] for _ in range(args.queries)]
        costs = [*map(median, zip(*turns, strict=True))]
        rows = [
            [f"{trades.count:,}", f"{len(list_splits(node, 'trades')) - 1:,}", with_ratio(cost, costs[0])]
            for (trades, node), cost in zip(histories, costs, strict=True)
        ]
    print(table(["Events", "Runs", "One series for one hour, CPU ms"], rows))
    is_met = costs[1] <= RATIO_MAX * costs[0] and peaks_mib[1] <= args.memory_mib
    check_target(is_met, f"at most {RATIO_MAX} times the cost, within the memory limit")
