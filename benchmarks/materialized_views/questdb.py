"""The CPU of the same candles in Timesplit and in QuestDB. Both servers get the same events."""

import argparse
import time
from collections.abc import Sequence
from contextlib import closing

from benchmarks.against_questdb import Comparison, Row, check_equal, parse_questdb
from benchmarks.mix.dashboards import run_sql
from benchmarks.mix.trial import Server
from benchmarks.runner.results import table
from benchmarks.systems.questdb import QuestDb
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .backfill import CANDLES, POLL_S, Cost, History, describe_node, measure_backfill, measure_cost, report_costs
from .definitions import MaterializedView, define_candles, list_window_ends_ms
from .traffic import LIVE_TRADES, WRITES_PER_S, send_trades

REFRESH_MODES = ("IMMEDIATE", "PERIOD (SAMPLE BY INTERVAL)")
# QuestDB applies writes and refreshes asynchronously, so only windows that ended this long ago are compared.
SETTLE_S = 2


class QuestDbComparison:
    """The same statements on both servers. `client` belongs to the calling thread."""

    def __init__(self, node: NodeProcess, questdb: QuestDb, client: Comparison) -> None:
        self._node, self._query = node, client.query_questdb
        self._questdb = Server("QuestDB", questdb.http, [questdb.pid])

    def report_backfill(self, history: History, rounds: int) -> None:
        def fill() -> None:
            self._create(CANDLES, REFRESH_MODES[0])
            self._wait_for_rows(CANDLES.name, len(rows))

        rows, ours, theirs = run_sql(self._node, CANDLES.format_query()), list[Cost](), list[Cost]()
        for _ in range(1 + rounds):
            ours.append(measure_backfill(self._node, CANDLES, history, len(rows)))
            theirs.append(measure_cost(self._questdb, fill))
            self._verify_and_drop(CANDLES, history.end_ms, rows)
        report_costs(f"Backfill of {history.workload.count:,} events", {"Timesplit": ours, "QuestDB": theirs})

    def report_ingest(self, args: argparse.Namespace) -> None:
        view, phase_s = define_candles(LIVE_TRADES.table, args.window_seconds), args.windows * args.window_seconds
        time.sleep(args.warmup)
        rows = [["No materialized view", *self._measure_percents(phase_s)]]
        view.create(self._node)
        for mode in REFRESH_MODES:
            self._create(view, mode)
            time.sleep(SETTLE_S)
            rows.append([f"Candles, in QuestDB with REFRESH {mode}", *self._measure_percents(phase_s)])
            (end_ms,) = list_window_ends_ms(time.time() - SETTLE_S - view.window_s, view.window_s, 1)
            self._verify_and_drop(view, end_ms, view.verify(self._node, end_ms))
        title = f"{args.rate:,} events/s in {WRITES_PER_S} writes"
        print(table([title, "Timesplit, % of a core", "QuestDB, % of a core"], rows), end="\n\n", flush=True)

    def _measure_percents(self, seconds: float) -> list[str]:
        starts = [(server, server.read_cpu_s()) for server in (describe_node(self._node), self._questdb)]
        time.sleep(seconds)
        return [f"{100 * (server.read_cpu_s() - before_s) / seconds:.1f}" for server, before_s in starts]

    def _create(self, view: MaterializedView, mode: str) -> None:
        interval = f"{view.window_s}s" if view.window_s % 60 else f"{view.window_s // 60}m"
        query = f"SELECT ts, {view.format_columns()} FROM {view.source} SAMPLE BY {interval}"
        self._query(f"CREATE MATERIALIZED VIEW {view.name} REFRESH {mode} AS {query}")

    def _wait_for_rows(self, source: str, count: int) -> None:
        query = f"SELECT count() FROM {source}"
        wait_until(lambda: parse_questdb(self._query(query))[0][0] >= count, what="QuestDB's refresh", pause_s=POLL_S)

    def _verify_and_drop(self, view: MaterializedView, end_ms: int, expected: Sequence[Row]) -> None:
        source = f"{view.name} WHERE ts < {end_ms * 1_000}"
        self._wait_for_rows(source, len(expected))
        check_equal(source, expected, parse_questdb(self._query(f"SELECT * FROM {source}")))
        self._query(f"DROP MATERIALIZED VIEW {view.name}")


def compare_with_questdb(node: NodeProcess, history: History, args: argparse.Namespace) -> None:
    with (
        QuestDb(node.data.with_name("questdb"), may_spin=False) as questdb,
        closing(Comparison(history.workload, node, questdb)) as client,
        closing(Comparison(LIVE_TRADES, node, questdb)) as writer,
    ):
        comparison = QuestDbComparison(node, questdb, client)
        client.load_questdb()
        comparison.report_backfill(history, args.rounds)
        writer.load_questdb()
        with send_trades(node, args.rate, writer.write_questdb):
            comparison.report_ingest(args)
