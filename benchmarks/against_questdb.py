"""Ingest and everyday SQL queries compared with QuestDB: `python -m benchmarks against_questdb [--data hosts]`.

Both servers get the same events: Timesplit as JSON from a Kafka producer, and QuestDB as line protocol over HTTP.
Ingest ends when all events can be queried, and its CPU time includes child processes. Queries use HTTP with JSON
results, alternate between the servers, and have a new time range and new constants each time. Their results must be
equal. A ratio is QuestDB's median over Timesplit's, so above 1 Timesplit is faster. The states are:

    live        No event is sealed yet. This state is skipped if the events do not fit into one split.
    sealed      All events are in Parquet files, and both servers have run the query before. QuestDB maps uncompressed
                columns.
    parquet     The same, but QuestDB reads a copy whose partitions are Parquet files with zstd, except for the newest.
                This is like for like only if the events exceed the node's cache, so it is no default.
    cold        Each server restarts, is idle for a second, and then runs each query once, in the listed order. The
                kernel's page cache has the files.
    dashboards  Short statements on the newest sealed trades, also over the PostgreSQL protocol with psycopg, and after
                a restart. A time ends when the client has received the result. This state is skipped for hosts.
"""

import argparse
import http.client
import math
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import datetime
from decimal import Decimal
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

import orjson
import psutil
import psycopg
import pyarrow as pa
import pyarrow.compute as pc
from confluent_kafka import Producer

from benchmarks.runner.meters import cpu_s_by_pid, memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import number, table
from benchmarks.systems.questdb import QuestDb
from benchmarks.workloads.dashboard_queries import EXPRESSIONS, GRAFANA_CHARTS, LARGE_FETCH, SHORT_STATEMENTS
from benchmarks.workloads.query_workloads import Query, Workload, make_hosts, make_trades
from tests.support.ports import free_ports
from tests.support.server_process import NodeProcess

WORKLOADS: Final = {"trades": (make_trades, 5_000_000), "hosts": (make_hosts, 4_320_000)}
STATES: Final = ("live", "sealed", "parquet", "cold", "dashboards")
DEFAULT_STATES: Final = ("live", "sealed", "cold", "dashboards")
QUESTDB_TYPES: Final = {"string": "symbol", "double": "double", "long": "long"}
DEADLINE_S: Final = 1_800
SPLIT_BYTES_MAX: Final = 2**31 - 1
# The JVM compiles a query's code only after many runs. Each query is repeated until one of these limits is reached.
WARM_UP_RUNS: Final = 100
WARM_UP_S: Final = 4.0
# A short statement spends its time in code that runs once per request, so it needs more runs to be compiled.
SHORT_WARM_UP_RUNS: Final = 1_000
SHORT_WARM_UP_S: Final = 1.5
UNTIMED_RUNS: Final = 2
COLD_RUNS: Final = 3
FETCH_RUNS: Final = 3
IDLE_AFTER_START_S: Final = 1.0
# Parsing a larger result takes much longer than the query, so only the first result of this size is compared.
COMPARED_BYTES_MAX: Final = 1 << 20

Row = Sequence[Any]


class Timing(NamedTuple):
    ours_ms: float
    questdb_ms: float

    @property
    def ratio(self) -> float:
        return self.questdb_ms / self.ours_ms


class Endpoint(NamedTuple):
    """A connection to a server. Only `send` is timed, and `parse` converts its result to rows."""

    send: Callable[[str], Any]
    parse: Callable[[Any], Sequence[Row]]


class HttpClient:
    """One keep-alive connection, which is opened again if the server has closed it."""

    def __init__(self, address: str) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=DEADLINE_S)

    def close(self) -> None:
        self._connection.close()

    def request(self, path: str, body: bytes | None = None, **parameters: str) -> bytes:
        arguments = "GET" if body is None else "POST", f"{path}?{urlencode(parameters)}", body
        try:
            self._connection.request(*arguments)
            response = self._connection.getresponse()
        except ConnectionError, http.client.HTTPException:
            self._connection.close()
            self._connection.request(*arguments)
            response = self._connection.getresponse()
        data = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{path} {parameters}: status {response.status}, {data[:500]!r}")
        return data


class Comparison:
    """A workload on both servers."""

    def __init__(self, workload: Workload, node: NodeProcess, questdb: QuestDb) -> None:
        self._workload, self._node, self._questdb = workload, node, questdb
        self._our_client, self._questdb_client = HttpClient(node.http), HttpClient(questdb.http)
        self._topic_path = f"/api/v1/topics/{workload.table}"
        self._random = Random(3)
        self.http = Endpoint(self.query_ours, parse_ours), Endpoint(self.query_questdb, parse_questdb)

    def close(self) -> None:
        self._our_client.close()
        self._questdb_client.close()

    def query_ours(self, statement: str) -> bytes:
        return self._our_client.request("/api/v1/sql", q=statement, format="json")

    def query_questdb(self, statement: str) -> bytes:
        return self._questdb_client.request("/exec", query=statement)

    def write_questdb(self, chunk: pa.Table) -> None:
        self._questdb_client.request("/write", format_lines(self._workload, chunk), precision="ms")

    def load_questdb(self) -> None:
        workload, end = self._workload, time.monotonic() + DEADLINE_S
        columns = ", ".join(
            f"{name} {QUESTDB_TYPES[kind]}{' INDEX' * (name in workload.indexes)}"
            for name, kind in workload.schema.items()
        )
        self.query_questdb(f"CREATE TABLE {workload.table} ({columns}, ts timestamp) timestamp(ts) PARTITION BY HOUR")
        for chunk in workload.generate():
            self.write_questdb(chunk)
        while parse_questdb(self.query_questdb(f"SELECT count() FROM {workload.table}")) != [[workload.count]]:
            if time.monotonic() > end:
                raise TimeoutError(f"QuestDB has not applied all events after {DEADLINE_S} s.")
            time.sleep(0.05)

    def is_live(self) -> bool:
        return [split["state"] for split in self._node.get_json(f"{self._topic_path}/splits")["splits"]] == ["open"]

    def seal(self) -> None:
        self._our_client.request(f"{self._topic_path}/splits/seal", b"")

    def copy_questdb_to_parquet(self) -> list[Query]:
        """Copy QuestDB's table to Parquet partitions, and return the queries that read the copy instead."""
        name, copy = self._workload.table, f"{self._workload.table}_parquet"
        indexes = "".join(f", INDEX({column})" for column in self._workload.indexes)
        # Without a write-ahead log, each statement has finished when it returns.
        self.query_questdb(
            f"CREATE TABLE {copy} AS (SELECT * FROM {name}){indexes} timestamp(ts) PARTITION BY HOUR BYPASS WAL"
        )
        self.query_questdb(f"ALTER TABLE {copy} CONVERT PARTITION TO PARQUET WHERE ts >= 0")
        formats = parse_questdb(self.query_questdb(f"SELECT isParquet FROM table_partitions('{copy}')"))
        if formats.count([False]) > 1:
            raise RuntimeError(f"QuestDB has converted only {formats.count([True])} of {len(formats)} partitions.")
        print(f"QuestDB has {formats.count([True])} of {len(formats)} partitions in Parquet.\n", flush=True)
        queries = self._workload.queries
        return [query._replace(questdb=query.questdb.replace(f"FROM {name}", f"FROM {copy}")) for query in queries]

    def warm_up_questdb(self, send: Callable[[str], object], queries: Sequence[Query] = ()) -> None:
        for query in queries or self._workload.queries:
            end = time.monotonic() + (SHORT_WARM_UP_S if query.is_recent else WARM_UP_S)
            for _ in range(SHORT_WARM_UP_RUNS if query.is_recent else WARM_UP_RUNS):
                if time.monotonic() < end:
                    send(self._workload.draw_comparison(query, self._random)[1])

    def time_warm(self, query: Query, run_count: int, endpoints: Sequence[Endpoint] = ()) -> Timing:
        endpoints = endpoints or self.http
        timings = [self._time_once(query, endpoints, is_first=run == 0) for run in range(UNTIMED_RUNS + run_count)]
        return _compute_medians(timings[UNTIMED_RUNS:])

    def time_cold(self, queries: Sequence[Query]) -> dict[Query, Timing]:
        """Time the first run of each query after a restart. One server is measured before the other restarts."""
        timings: dict[Query, list[Timing]] = {query: [] for query in queries}
        for _ in range(COLD_RUNS):
            our_texts, their_texts = zip(
                *(self._workload.draw_comparison(query, self._random) for query in queries), strict=True
            )
            ours = _time_after_restart(self._node, self._our_client, self.query_ours, our_texts)
            theirs = _time_after_restart(self._questdb, self._questdb_client, self.query_questdb, their_texts)
            for query, (our_ms, our_result), (their_ms, their_result) in zip(queries, ours, theirs, strict=True):
                check_equal(query.timesplit, parse_ours(our_result), parse_questdb(their_result))
                timings[query].append(Timing(our_ms, their_ms))
        return {query: _compute_medians(timings[query]) for query in queries}

    def _time_once(self, query: Query, endpoints: Sequence[Endpoint], *, is_first: bool) -> Timing:
        ours, theirs = endpoints
        our_text, their_text = self._workload.draw_comparison(query, self._random)
        our_ms, our_result = _time_statement(ours.send, our_text)
        their_ms, their_result = _time_statement(theirs.send, their_text)
        is_small = isinstance(our_result, bytes) and len(our_result) <= COMPARED_BYTES_MAX
        if is_first or is_small:
            check_equal(our_text, ours.parse(our_result), theirs.parse(their_result))
        return Timing(our_ms, their_ms)


def _time_statement(send: Callable[[str], Any], statement: str) -> tuple[float, Any]:
    start = time.perf_counter()
    result = send(statement)
    return (time.perf_counter() - start) * 1_000, result


def _time_after_restart(
    server: NodeProcess | QuestDb, client: HttpClient, send: Callable[[str], bytes], statements: Sequence[str]
) -> list[tuple[float, bytes]]:
    client.close()
    server.stop()
    server.start()
    time.sleep(IDLE_AFTER_START_S)
    return [_time_statement(send, statement) for statement in statements]


@contextmanager
def connect_postgres(url: str, *settings: str) -> Iterator[Endpoint]:
    """Connect with psycopg, which sends simple queries and converts rows only when they are fetched."""
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
        for setting in settings:
            connection.execute(f"SET {setting}".encode())
        yield Endpoint(
            lambda statement: connection.execute(statement.encode()), lambda cursor: unify_types(cursor.fetchall())
        )


def unify_types(rows: Sequence[Row]) -> list[Row]:
    """Convert a driver's values that QuestDB types differently. Its times have no zone, but are in UTC too."""

    def convert(value: object) -> object:
        if isinstance(value, datetime):
            return value.replace(tzinfo=None)
        return float(value) if isinstance(value, Decimal) else value

    return [[convert(value) for value in row] for row in rows]


def load_ours(workload: Workload, node: NodeProcess, split_bytes: int) -> None:
    numbers = [name for name, kind in workload.schema.items() if kind != "string"]
    topic = {"name": workload.table, "partitions": 4, "schema": workload.schema, "aggregates": numbers}
    node.post_json(
        "/api/v1/topics", topic | {"indexes": workload.indexes, "configs": {"split.bytes": str(split_bytes)}}
    )
    produce(workload, node)


def produce(workload: Workload, node: NodeProcess, after_chunk: Callable[[Producer], None] = lambda _: None) -> None:
    settings = {"enable.idempotence": True, "linger.ms": 20, "message.timeout.ms": DEADLINE_S * 1_000}
    producer = Producer({"bootstrap.servers": node.kafka, "log_level": 0, **settings})
    for chunk in workload.generate():
        keys, times = chunk[workload.key].to_pylist(), chunk["ts"].to_pylist()
        for value, key, ms in zip(format_json(workload, chunk), keys, times, strict=True):
            producer.produce(workload.table, value, key, timestamp=ms)
        while len(producer) > len(chunk):
            producer.poll(0.005)
        after_chunk(producer)
    producer.flush(DEADLINE_S)
    (row,) = node.get_json(f"/api/v1/topics/{workload.table}/aggregate?agg=count")["rows"]
    if row["count"] != workload.count:
        raise RuntimeError(f"Timesplit has {row['count']} of {workload.count} events.")


def format_lines(workload: Workload, chunk: pa.Table) -> bytes:
    """Format events as line protocol, with strings as tags."""
    parts: list[Any] = [workload.table]
    for name in (name for name, kind in workload.schema.items() if kind == "string"):
        parts += [f",{name}=", chunk[name]]
    for position, name in enumerate(name for name, kind in workload.schema.items() if kind != "string"):
        suffix = "i" if workload.schema[name] == "long" else ""
        parts += [f"{',' if position else ' '}{name}=", chunk[name].cast(pa.string()), suffix]
    lines = pc.binary_join_element_wise(*parts, " ", chunk["ts"].cast(pa.string()), "\n", "")
    return "".join(lines.to_pylist()).encode()


def format_json(workload: Workload, chunk: pa.Table) -> list[bytes]:
    parts: list[Any] = []
    for name, kind in workload.schema.items():
        quote = '"' if kind == "string" else ""
        parts += [f'{"," if parts else "{"}"{name}":{quote}', chunk[name].cast(pa.string()), quote]
    return pc.binary_join_element_wise(*parts, "}", "").cast(pa.binary()).to_pylist()


def parse_ours(result: bytes) -> list[Row]:
    return [list(row.values()) for row in orjson.loads(result)["rows"]]


def parse_questdb(result: bytes) -> list[Row]:
    return orjson.loads(result)["dataset"]


def check_equal(statement: str, ours: Sequence[Row], theirs: Sequence[Row], other: str = "QuestDB") -> None:
    """Raise AssertionError unless two results have the same rows, in any order and with doubles equal to 9 digits."""
    if len(ours) != len(theirs):
        raise AssertionError(f"Timesplit returned {len(ours)} rows and {other} {len(theirs)}: {statement}")
    for left, right in zip(_normalize(ours), _normalize(theirs), strict=True):
        if left != right and not (len(left) == len(right) and all(map(_is_close, left, right))):
            raise AssertionError(f"Timesplit returned the row {left} and {other} {right}: {statement}")


def _normalize(rows: Sequence[Row]) -> list[Row]:
    """Sort the rows, and remove the zeros at the end of times, of which the servers print different numbers."""

    def trim(value: object) -> object:
        if not (isinstance(value, str) and value[10:11] == "T"):
            return value
        seconds, _, fraction = value.removesuffix("Z").partition(".")
        return f"{seconds}.{fraction.rstrip('0')}"

    return sorted([trim(value) for value in row] for row in rows)


def _is_close(left: object, right: object) -> bool:
    if isinstance(left, float) and isinstance(right, float):
        return math.isclose(left, right, rel_tol=1e-9)
    return left == right


def _compute_medians(timings: Sequence[Timing]) -> Timing:
    return Timing(*map(statistics.median, zip(*timings, strict=True)))


def measure_cpu_s(pid: int, work: Callable[[], None]) -> float:
    before_s = cpu_s_by_pid([pid])
    work()
    return cpu_s_by_pid([pid]) - before_s


@contextmanager
def report_peak_memory(node: NodeProcess, label: str) -> Iterator[list[float]]:
    """Print the highest memory use of the node's own process, and together with its child processes."""
    process, done, peaks = psutil.Process(node.pid), threading.Event(), [0.0, 0.0]

    def sample() -> None:
        memory = process.memory_info()
        peaks[:] = max(peaks[0], (memory.rss - memory.shared) / 2**20), max(peaks[1], memory_mib([node]))

    def sample_until_done() -> None:
        while not done.wait(0.5):
            sample()

    sampler = threading.Thread(target=sample_until_done)
    sampler.start()
    try:
        yield peaks
    finally:
        done.set()
        sampler.join()
    sample()
    print(f"Peak memory {label}: {peaks[0]:,.0f} MiB in the node, {peaks[1]:,.0f} MiB with its workers\n", flush=True)


def report_queries(state: str, queries: Sequence[Query], measure: Callable[[Query], Timing]) -> float:
    """Print the timings, and return the geometric mean of their ratios."""
    timings = [measure(query) for query in queries]
    rows = [[query.name, *map(number, (*one, one.ratio))] for query, one in zip(queries, timings, strict=True)]
    mean_ratio = statistics.geometric_mean(one.ratio for one in timings)
    rows.append(["geometric mean", "", "", number(mean_ratio)])
    print(table([f"Query, {state}", "Timesplit, ms", "QuestDB, ms", "Ratio"], rows), end="\n\n", flush=True)
    return mean_ratio


def compare_dashboards(comparison: Comparison, our_url: str, their_url: str, run_count: int) -> None:
    ratios: dict[str, float] = {}
    with (
        connect_postgres(our_url, "postgres_dialect = duckdb") as in_duckdb,
        connect_postgres(our_url, "postgres_dialect = postgresql") as in_postgresql,
        connect_postgres(their_url) as questdb,
    ):
        groups = [
            ("Grafana's charts, dialect duckdb", GRAFANA_CHARTS, (in_duckdb, questdb)),
            ("Grafana's charts, dialect postgresql", GRAFANA_CHARTS, (in_postgresql, questdb)),
            ("expressions, HTTP", EXPRESSIONS, comparison.http),
            ("expressions, dialect postgresql", EXPRESSIONS, (in_postgresql, questdb)),
            ("short statements, HTTP", SHORT_STATEMENTS, comparison.http),
            ("short statements, dialect postgresql", SHORT_STATEMENTS, (in_postgresql, questdb)),
            ("large fetch, dialect postgresql", LARGE_FETCH, (in_postgresql, questdb)),
        ]
        for name, queries, endpoints in groups:
            comparison.warm_up_questdb(endpoints[1].send, queries)
            count = min(run_count, FETCH_RUNS) if queries is LARGE_FETCH else run_count
            measure = partial(comparison.time_warm, run_count=count, endpoints=endpoints)
            ratios[name] = report_queries(name, queries, measure)
    name, queries = "first queries after a restart, HTTP", [*SHORT_STATEMENTS, *GRAFANA_CHARTS]
    ratios[name] = report_queries(name, queries, comparison.time_cold(queries).__getitem__)
    print(
        table(["Dashboards", "Ratio"], [[name, number(ratio)] for name, ratio in ratios.items()]),
        end="\n\n",
        flush=True,
    )


def compare(
    comparison: Comparison, workload: Workload, node: NodeProcess, questdb: QuestDb, args: argparse.Namespace
) -> None:
    def time_warm(query: Query) -> Timing:
        return comparison.time_warm(query, args.runs)

    questdb_s = measure_cpu_s(questdb.pid, comparison.load_questdb)
    with report_peak_memory(node, "during ingest"):
        ingest_s = measure_cpu_s(node.pid, lambda: load_ours(workload, node, args.split_bytes))
    comparison.warm_up_questdb(comparison.query_questdb)
    if "live" in args.states and comparison.is_live():
        report_queries("live", workload.queries, time_warm)
    total_s = ingest_s + measure_cpu_s(node.pid, comparison.seal)
    ingest_us, total_us, questdb_us = (number(s / workload.count * 1e6) for s in (ingest_s, total_s, questdb_s))
    print(f"CPU per event: ingest {ingest_us} µs, with sealing {total_us} µs; QuestDB {questdb_us} µs\n", flush=True)
    if "sealed" in args.states:
        with report_peak_memory(node, "during these queries"):
            report_queries("sealed", workload.queries, time_warm)
    if "parquet" in args.states:
        queries = comparison.copy_questdb_to_parquet()
        comparison.warm_up_questdb(comparison.query_questdb, queries)
        report_queries("parquet", queries, time_warm)
    # Restarts come last, because they discard the code that the JVM has compiled.
    if "dashboards" in args.states and args.data == "trades":
        our_url = f"postgresql://benchmark@{node.environment['TIMESPLIT_POSTGRES']}/timesplit"
        compare_dashboards(comparison, our_url, questdb.postgres_url, args.runs)
    if "cold" in args.states:
        report_queries("cold", workload.queries, comparison.time_cold(workload.queries).__getitem__)


OPTIONS = [
    option("--data", choices=WORKLOADS, default="trades"),
    option("--events", type=int, help="default: 5,000,000 trades, or three hours of hosts"),
    option("--index", action="store_true", help="index the symbol or the host in both systems"),
    option("--states", choices=STATES, nargs="+", default=DEFAULT_STATES),
    option("--runs", type=int, default=11, help="timed runs of each query"),
    option("--split-bytes", type=int, default=SPLIT_BYTES_MAX, help="the topic's split.bytes"),
    option("--memory-bytes-max", type=int, default=0, help="the node's memory limit"),
]


def run(args: argparse.Namespace) -> None:
    make_workload, default_count = WORKLOADS[args.data]
    workload = make_workload(args.events or default_count)
    workload = replace(workload, indexes=[workload.key] * args.index)
    with (
        start_node(memory_bytes_max=args.memory_bytes_max, postgres=f"127.0.0.1:{free_ports(1)[0]}") as node,
        QuestDb(node.data.with_name("questdb"), has_postgres=True) as questdb,
        closing(Comparison(workload, node, questdb)) as comparison,
    ):
        compare(comparison, workload, node, questdb, args)
