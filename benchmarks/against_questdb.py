"""Ingest and everyday SQL queries compared with QuestDB: `python -m benchmarks against_questdb [--data hosts]`.

Both servers get the same events: Timesplit as JSON from a Kafka producer, and QuestDB as line protocol over HTTP.
Ingest ends when all events can be queried, and its CPU time includes child processes. Queries use HTTP with JSON
results, alternate between the servers, and have a new time range each time. Their results must be equal. A ratio is
QuestDB's median over Timesplit's, so above 1 Timesplit is faster. QuestDB is always warm. Timesplit has three states:

    live     No event is sealed yet. This state is skipped if the events do not fit into one split.
    sealed   All events are in Parquet files, and the node has run the query before.
    cold     The node has just restarted, so it has cached nothing of those files. The kernel's page cache has them.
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
from random import Random
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

import orjson
import psutil
import pyarrow as pa
import pyarrow.compute as pc
from confluent_kafka import Producer

from benchmarks.runner.meters import cpu_s_by_pid, memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import number, table
from benchmarks.systems.questdb import QuestDb
from benchmarks.workloads.query_workloads import Query, Workload, make_hosts, make_trades
from tests.support.server_process import NodeProcess

WORKLOADS: Final = {"trades": (make_trades, 5_000_000), "hosts": (make_hosts, 4_320_000)}
STATES: Final = ("live", "sealed", "cold")
QUESTDB_TYPES: Final = {"string": "symbol", "double": "double", "long": "long"}
DEADLINE_S: Final = 1_800
SPLIT_BYTES_MAX: Final = 2**31 - 1
# The JVM compiles a query's code only after many runs. Each query is repeated until one of these limits is reached.
WARM_UP_RUNS: Final = 100
WARM_UP_S: Final = 4.0
UNTIMED_RUNS: Final = 2
COLD_RUNS: Final = 3
# Parsing a larger result takes much longer than the query, so only the first result of this size is compared.
COMPARED_BYTES_MAX: Final = 1 << 20

Row = Sequence[Any]


class Timing(NamedTuple):
    ours_ms: float
    questdb_ms: float

    @property
    def ratio(self) -> float:
        return self.questdb_ms / self.ours_ms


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
        except (ConnectionError, http.client.HTTPException):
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

    def warm_up_questdb(self, send: Callable[[str], object]) -> None:
        for query in self._workload.queries:
            end = time.monotonic() + WARM_UP_S
            for _ in range(WARM_UP_RUNS):
                if time.monotonic() < end:
                    send(self._workload.draw_statements(query, self._random)[1])

    def time_warm(self, query: Query, run_count: int) -> Timing:
        timings = [self._time_once(query, is_first=run == 0) for run in range(UNTIMED_RUNS + run_count)]
        return _compute_medians(timings[UNTIMED_RUNS:])

    def time_cold(self, query: Query) -> Timing:
        """Time a query's first run after a restart. It runs on an empty topic first, so that its code is loaded."""
        workload, timings = self._workload, list[Timing]()
        if "empty" not in {topic["name"] for topic in self._node.get_json("/api/v1/topics")["topics"]}:
            self._node.post_json("/api/v1/topics", {"name": "empty", "partitions": 1, "schema": workload.schema})
        for _ in range(COLD_RUNS):
            self._node.stop()
            self._node.start()
            statement, _ = workload.draw_statements(query, self._random)
            self.query_ours(statement.replace(f"FROM {workload.table}", "FROM empty"))
            self.query_questdb("SELECT 1")
            timings.append(self._time_once(query, is_first=False))
        return _compute_medians(timings)

    def _time_once(self, query: Query, *, is_first: bool) -> Timing:
        statements = self._workload.draw_statements(query, self._random)
        start = time.perf_counter()
        ours = self.query_ours(statements[0])
        middle = time.perf_counter()
        theirs = self.query_questdb(statements[1])
        end = time.perf_counter()
        if is_first or len(ours) <= COMPARED_BYTES_MAX:
            check_equal(statements[0], parse_ours(ours), parse_questdb(theirs))
        return Timing((middle - start) * 1_000, (end - middle) * 1_000)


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


def report_queries(state: str, queries: Sequence[Query], measure: Callable[[Query], Timing]) -> None:
    timings = [measure(query) for query in queries]
    rows = [[query.name, *map(number, (*one, one.ratio))] for query, one in zip(queries, timings, strict=True)]
    rows.append(["geometric mean", "", "", number(statistics.geometric_mean(one.ratio for one in timings))])
    print(table([f"Query, {state}", "Timesplit, ms", "QuestDB, ms", "Ratio"], rows), end="\n\n", flush=True)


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
    if "cold" in args.states:
        report_queries("cold", workload.queries, comparison.time_cold)


OPTIONS = [
    option("--data", choices=WORKLOADS, default="trades"),
    option("--events", type=int, help="default: 5,000,000 trades, or three hours of hosts"),
    option("--index", action="store_true", help="index the symbol or the host in both systems"),
    option("--states", choices=STATES, nargs="+", default=STATES),
    option("--runs", type=int, default=11, help="timed runs of each query"),
    option("--split-bytes", type=int, default=SPLIT_BYTES_MAX, help="the topic's split.bytes"),
    option("--memory-bytes-max", type=int, default=0, help="the node's memory limit"),
]


def run(args: argparse.Namespace) -> None:
    make_workload, default_count = WORKLOADS[args.data]
    workload = make_workload(args.events or default_count)
    workload = replace(workload, indexes=[workload.key] * args.index)
    with (
        start_node(memory_bytes_max=args.memory_bytes_max) as node,
        QuestDb(node.data.with_name("questdb")) as questdb,
        closing(Comparison(workload, node, questdb)) as comparison,
    ):
        compare(comparison, workload, node, questdb, args)
