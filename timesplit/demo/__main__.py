"""`python -m timesplit.demo [--once] [--nodes 3]`: start nodes, load flights, run a Faust app, verify results."""
# pandas and confluent-kafka carry partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false

import argparse
import os
import shutil
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

import httpx
import orjson
import pandas as pd
from rich import box
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from .data import ATTRIBUTES, read_flights
from .expected import COLUMNS, ResultMismatchError, compare, compute_hourly
from .load import DemoLoadError, consume, produce
from .node import DemoNode, start_app, start_nodes, wait_for_ctrl_c

PARTITIONS = 4
REPLICAS_MAX = 3
NODES_MAX = 9
HOUR_MS = 3_600_000
TOPICS = {"flights": 24 * HOUR_MS, "flights-strict": HOUR_MS}
END_OF_DATA = "2014-01-01T06:00:00Z"
SHOWN_DAY = ("2013-02-09T12:00:00Z", "2013-02-09T16:00:00Z")
RESULTS_DEADLINE_S = 120.0
HTTP_DEADLINE_S = 120.0
DEFAULT_HTTP = "127.0.0.1:8080"
HOURLY = """
SELECT epoch_ms(date_trunc('hour', _ts)) AS window_start, origin, count(*) AS count,
    count(dep_delay) AS "count(dep_delay)", avg(dep_delay) AS "mean(dep_delay)",
    first(dep_delay ORDER BY _ts, _partition, _offset) FILTER (dep_delay IS NOT NULL) AS "open(dep_delay)",
    max(dep_delay) AS "high(dep_delay)", min(dep_delay) AS "low(dep_delay)",
    last(dep_delay ORDER BY _ts, _partition, _offset) FILTER (dep_delay IS NOT NULL) AS "close(dep_delay)"
FROM flights GROUP BY ALL ORDER BY ALL
"""
LATEST_HOURS = "SELECT date_trunc('hour', _ts), avg(dep_delay) FROM flights GROUP BY 1 ORDER BY 1 DESC LIMIT 3"

HIDDEN = {"window_end", "_unsettled"}
# The names of the aggregates are too wide for a terminal of 80 columns. A cancelled flight has no delay.
HEADINGS = {
    "window_start": "hour (UTC)",
    "count": "flights",
    "count(dep_delay)": "departed",
    "mean(dep_delay)": "mean\ndelay",
    "open(dep_delay)": "first\ndelay",
    "high(dep_delay)": "max\ndelay",
    "low(dep_delay)": "min\ndelay",
    "close(dep_delay)": "last\ndelay",
}

Rows = Sequence[Mapping[str, object]]


class Demo:
    """The steps of the demo. HTTP requests go to the nodes in rotation, since all must give the same results."""

    def __init__(self, console: Console, nodes: Sequence[DemoNode]) -> None:
        self.console = console
        self.kafka = ",".join(node.kafka for node in nodes)
        self._http, self._postgres = nodes[0].http, nodes[0].postgres
        self.replicas = min(REPLICAS_MAX, len(nodes))
        self.clients = cycle(
            httpx.Client(base_url=f"http://{node.http}/api/v1", timeout=HTTP_DEADLINE_S) for node in nodes
        )

    def create_topics(self) -> None:
        for name, lateness_ms in TOPICS.items():
            self._post(
                "/topics",
                {
                    "name": name,
                    "partitions": PARTITIONS,
                    "replication_factor": self.replicas,
                    "schema": ATTRIBUTES,
                    "aggregates": ["dep_delay", "arr_delay", "distance"],
                    "configs": {"lateness.ms": str(lateness_ms)},
                },
            )
        derived = {"name": "departures-hourly", "partitions": 1, "replication_factor": self.replicas}
        self._post("/topics", derived)

    def load(self, frame: pd.DataFrame) -> pd.DataFrame:
        """Produce the flights to both topics, and return them with their partitions and offsets in `flights`."""
        loaded = frame
        bar = (TextColumn("{task.description:>16}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
        with Progress(*bar, console=self.console) as progress:
            for name in TOPICS:
                task = progress.add_task(name, total=len(frame))
                sent = produce(self.kafka, name, frame, lambda done, task=task: progress.update(task, completed=done))
                loaded = sent if name == "flights" else loaded
        return loaded

    def seal(self) -> None:
        """Seal both topics, advancing the watermark to the end of the data so that the last windows close."""
        for name in TOPICS:
            with self.console.status(f"Sealing the open split of {name}"):
                split = self._post(f"/topics/{name}/splits/seal?watermark={END_OF_DATA}", None)
            self.console.print(f"sealed {name}: {split['count']:,} events in {', '.join(map(str, split['files']))}")

    def show_aggregates(self, expected: pd.DataFrame) -> None:
        """Verify the hourly delays of each airport for the entire year, and show one afternoon."""
        aggregates = "count,count(dep_delay),mean(dep_delay),ohlc(dep_delay)"
        query = {"every": "1h", "by": "origin", "agg": aggregates, "format": "json"}
        compare("aggregate over all of 2013", self._get("/topics/flights/aggregate", query)["rows"], expected)
        first, end = SHOWN_DAY
        rows = self._get("/topics/flights/aggregate", {**query, "from": first, "to": end})["rows"]
        self._print_table("the day after the blizzard of February 2013, scheduled departures by hour and airport", rows)
        self._print_command(
            f"{format_program(self._http)} aggregate flights --from {first} --to {end} --every 1h --by origin"
            f" '{aggregates}'"
        )
        self.console.print(f"  [green]verified[/]: all {len(expected):,} windows of the year match pandas")

    def show_sql(self, expected: pd.DataFrame) -> None:
        """Verify the same hourly windows when SQL computes them from the events."""
        compare("SQL over all of 2013", self._get("/sql", {"q": HOURLY, "format": "json"})["rows"], expected)
        self.console.print("\n[bold]the same in SQL[/]")
        self._print_command(f'{format_program(self._http)} query "{LATEST_HOURS}"')
        self._print_command(f'psql postgresql://{self._postgres}/timesplit -c "{LATEST_HOURS}"')
        self.console.print(f"  [green]verified[/]: all {len(expected):,} windows of the year match pandas")

    def show_events(self, frame: pd.DataFrame) -> None:
        first, end = (pd.Timestamp(text).value // 1_000_000 for text in SHOWN_DAY)
        query = {"from": first, "to": end, "format": "json", "columns": "_ts,_partition,_offset,carrier,flight,origin"}
        rows = self._get("/topics/flights/events", query)["rows"]
        inside = frame.loc[(frame["ts"] >= first) & (frame["ts"] < end)].sort_values(["ts", "partition", "offset"])
        expected_rows = [
            tuple(row) for row in inside[["ts", "partition", "offset", "carrier", "flight", "origin"]].to_numpy()
        ]
        found = [(r["_ts"], r["_partition"], r["_offset"], r["carrier"], r["flight"], r["origin"]) for r in rows]
        if found != expected_rows:
            raise ResultMismatchError(
                f"events: {len(found)} rows differ from the {len(expected_rows)} of the data frame"
            )
        self._print_table("the first five events of that period, in event-time order", rows[:5])
        self._print_command(
            f"{format_program(self._http)} events flights --from {SHOWN_DAY[0]} --to {SHOWN_DAY[1]} --limit 5"
        )
        self.console.print(f"  [green]verified[/]: all {len(rows)} events in order")

    def show_view(self, frame: pd.DataFrame) -> None:
        """Verify that an ordinary Kafka consumer of the `__time` view reads the flights in event-time order."""
        messages = consume(self.kafka, "flights.__time", len(frame), deadline_s=RESULTS_DEADLINE_S)
        ordered = frame.sort_values(["ts", "partition", "offset"])
        origins = [f"{p}:{o}".encode() for p, o in zip(ordered["partition"], ordered["offset"], strict=True)]
        found = [dict(message.headers() or []).get("timesplit.origin") for message in messages]
        if found != origins or [message.timestamp()[1] for message in messages] != ordered["ts"].tolist():
            raise ResultMismatchError("flights.__time does not match the data frame sorted by event time")
        self._print_command(f"kcat -C -b {self.kafka} -t flights.__time -c 3")
        self.console.print(f"  [green]verified[/]: {len(messages):,} records in total event-time order")

    def show_results(self, expected: pd.DataFrame) -> None:
        messages = consume(self.kafka, "departures-hourly", len(expected), deadline_s=RESULTS_DEADLINE_S)
        rows = [orjson.loads(message.value() or b"") for message in messages]
        compare("the derived topic", rows, expected)
        self._print_table("the last three final results of the Faust app, from departures-hourly", rows[-3:])
        self._print_command(f"kcat -C -b {self.kafka} -t departures-hourly -o -3 -e")
        self.console.print(f"  [green]verified[/]: {len(rows):,} final rows match pandas, with no duplicates")

    def show_late(self, frame: pd.DataFrame) -> None:
        """Verify that no flight is lost when one hour of allowed lateness makes some late, and show how many are."""
        late = self._get("/topics/flights-strict/watermark", {})["late_count"]
        count = self._get("/topics/flights-strict/aggregate", {"agg": "count", "format": "json"})["rows"][0]["count"]
        if count != len(frame):
            raise ResultMismatchError(f"flights-strict has {count} events, {len(frame)} were sent")
        self.console.print(
            f"\n[bold]late events[/]: flights has none, flights-strict (lateness 1 h) {late:,} of {count:,}"
        )
        self._print_command(f"kcat -C -b {self.kafka} -t flights-strict.__late -c 3")

    def _print_table(self, title: str, rows: Rows) -> None:
        self.console.print(make_table(title, rows))

    def _print_command(self, command: str) -> None:
        self.console.print(f"  [dim]try it:[/] {command}", highlight=False, soft_wrap=True)

    def _get(self, path: str, query: Mapping[str, str | int]) -> dict[str, Rows]:
        response = next(self.clients).get(path, params=dict(query))
        if response.is_error:
            raise ResultMismatchError(f"GET {path}: {response.status_code} {response.text}")
        return response.json()

    def _post(self, path: str, body: object) -> dict[str, Rows]:
        response = next(self.clients).post(path, json=body)
        if response.is_error:
            raise ResultMismatchError(f"POST {path}: {response.status_code} {response.text}")
        return response.json()


def format_program(http: str) -> str:
    """Return the shell command for `timesplit`, with `TIMESPLIT_HTTP` set if the address is not the default."""
    beside = Path(sys.executable).with_name("timesplit")
    found = "timesplit" if shutil.which("timesplit") else os.path.relpath(beside)
    return found if http == DEFAULT_HTTP else f"TIMESPLIT_HTTP={http} {found}"


def make_table(title: str, rows: Rows) -> Table:
    names = [name for name in rows[0] if name not in HIDDEN] if rows else []
    table = Table(
        title=f"\n{title}",
        title_justify="left",
        header_style="bold",
        box=box.SIMPLE_HEAD,
        padding=(0, 0, 0, 1),
        pad_edge=False,
    )
    for name in names:
        table.add_column(HEADINGS.get(name, name), justify="right")
    for row in rows[:12]:
        table.add_row(*(_format_cell(name, row[name]) for name in names))
    return table


def _format_cell(name: str, value: object) -> str:
    if value is not None and name in {"window_start", "_ts"}:
        return pd.Timestamp(int(str(value)), unit="ms", tz="UTC").strftime("%Y-%m-%d %H:%M")
    return "" if value is None else f"{value:.1f}" if isinstance(value, float) else str(value)


def run(console: Console, *, is_once: bool, node_count: int) -> None:
    """Run the demo. Raises ResultMismatchError or LoadError if a result does not match the data frame."""
    with tempfile.TemporaryDirectory(prefix="timesplit-demo-") as name:
        folder = Path(name)
        with ExitStack() as running:
            nodes = start_nodes(folder, node_count, running)
            description = (
                "a standalone node" if node_count == 1 else (f"{node_count} nodes, replication factor {REPLICAS_MAX}")
            )
            console.print(f"{description}; data in {folder}")
            for node in nodes:
                listeners = f"Kafka on {node.kafka}, PostgreSQL on {node.postgres}, HTTP and console on"
                console.print(f"  {listeners} http://{node.http}/", highlight=False, soft_wrap=True)
            demo = Demo(console, nodes)
            demo.create_topics()
            with console.status("reading 336,776 flights of 2013"):
                frame = read_flights()
            with start_app(folder, nodes[0].kafka) as app:
                frame = demo.load(frame)
                expected = compute_hourly(frame)
                demo.seal()
                demo.show_aggregates(expected)
                demo.show_sql(expected)
                demo.show_events(frame)
                demo.show_view(frame)
                demo.show_late(frame)
                try:
                    demo.show_results(expected)
                except DemoLoadError as error:
                    raise DemoLoadError(f"{error}; the app's log ends with: {app.tail()}") from error
                console.print(f"\n[bold green]All results shown were verified[/] ({len(COLUMNS)} columns each)")
                if not is_once:
                    console.print(f"The console is at http://{nodes[0].http}/ (press Ctrl-C to stop)", highlight=False)
                    wait_for_ctrl_c(nodes)


def main() -> None:
    arguments = argparse.ArgumentParser(prog="timesplit.demo", description=__doc__)
    arguments.add_argument(
        "--once", action="store_true", help="Exit when the demo is done, with code 0 only if all results were verified."
    )
    arguments.add_argument("--nodes", type=int, default=1, choices=[1, *range(REPLICAS_MAX, NODES_MAX)])
    options = arguments.parse_args()
    console = Console()
    try:
        run(console, is_once=options.once, node_count=options.nodes)
    except (ResultMismatchError, DemoLoadError, RuntimeError, httpx.HTTPError) as error:
        console.print(f"[bold red]The demo failed[/]: {error}", markup=True, highlight=False)
        sys.exit(1)


if __name__ == "__main__":
    main()
