"""CPU cost of InfluxDB line protocol: `python -m benchmarks line_protocol`.

It reports the time to decode a trade into four attributes in this process, and a node's CPU time per point for several
kinds of request. That time is counted from the first request until a query has seen the last point, so it includes the
commit and the live index, but not sealing. A trade has one tag and two fields. A host's point is like those of
Telegraf's `cpu` input, with two tags and ten fields. Each figure is a median after one round of warm-up.
"""

import argparse
import gzip
import http.client
import json
import random
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from statistics import median
from typing import NamedTuple

from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from store.decoding.attributes import AttributeDecoder
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.support.decoding import decode_spans
from tests.support.server_process import NodeProcess

CPU_STATES = ("user", "system", "idle", "nice", "iowait", "irq", "softirq", "steal", "guest", "guest_nice")
TRADE_SCHEMA = {"symbol": "string", "price": "double", "qty": "long"}
HOST_SCHEMA = {"measurement": "string", "cpu": "string", "host": "string"} | {
    f"usage_{state}": "double" for state in CPU_STATES
}
DECODED_POINTS = 4_000
FIRST_MS = 1_700_000_000_000
IDLE_S = 5.0


def make_trade(rng: random.Random) -> str:
    return f"trades,symbol=S{rng.randrange(100)} price={rng.uniform(1, 500):.2f},qty={rng.randrange(900)}i"


def make_host_point(rng: random.Random) -> str:
    # Most states of a real CPU are zero.
    usages = [rng.uniform(0, 100) if state in {"user", "system", "idle", "softirq"} else 0 for state in CPU_STATES]
    fields = ",".join(f"usage_{state}={usage}" for state, usage in zip(CPU_STATES, usages, strict=True))
    return f"cpu,cpu=cpu{rng.randrange(8)},host=web-{rng.randrange(100)} {fields}"


class Variant(NamedTuple):
    """A kind of request. It goes to /write and an auto-created topic, unless it has the settings of a topic."""

    make_point: Callable[[random.Random], str]
    schema: Mapping[str, str]
    request_points: int
    is_compressed: bool = False
    records_configs: Mapping[str, str] | None = None


VARIANTS = {
    "records-json": Variant(make_trade, TRADE_SCHEMA, 50_000, records_configs={}),
    "records-line": Variant(make_trade, TRADE_SCHEMA, 50_000, records_configs={"value.format": "line"}),
    "write-trades": Variant(make_trade, TRADE_SCHEMA, 10_000),
    "write-trades-gzip": Variant(make_trade, TRADE_SCHEMA, 1_000, is_compressed=True),
    "write-hosts-undeclared": Variant(make_host_point, {}, 1_000, is_compressed=True),
    "write-hosts": Variant(make_host_point, HOST_SCHEMA, 1_000, is_compressed=True),
}


OPTIONS = [
    option("--points", type=int, default=50_000, help="number of points per variant and round"),
    option("--rounds", type=int, default=3),
    option("--variant", action="append", choices=VARIANTS, help="measure only this one; can be repeated"),
    option("--topics", type=int, default=0, help="measure this many idle auto-created topics instead"),
]


def run(args: argparse.Namespace) -> None:
    with start_node(environment={"TIMESPLIT_INFLUX_TOPICS_MAX": "100000"}) as node:
        if args.topics:
            with closing(http.client.HTTPConnection(node.http, timeout=120)) as connection:
                _measure_topics(node, connection, args.topics)
            return
        print(f"{'':<24}{'bytes':>7}{'per request':>13}{'attributes':>12}{'CPU µs/point':>14}")
        print(f"{'decoding':<56}{1e6 * _measure_decoding():>14.2f}")
        for name in args.variant or VARIANTS:
            with closing(http.client.HTTPConnection(node.http, timeout=120)) as connection:
                _measure_writes(node, connection, name, args.points, args.rounds)


def _measure_decoding() -> float:
    """Return the CPU seconds per point."""
    decoder = AttributeDecoder(Schema.of({**TRADE_SCHEMA, "time": "timestamp"}).with_lines(is_read=True))
    rng, taken_s = random.Random(1), list[float]()
    values = make_spans([f"{make_trade(rng)} {FIRST_MS + row}".encode() for row in range(DECODED_POINTS)])
    for _ in range(25):
        before_s = time.process_time()
        columns, unread_count = decode_spans(decoder, [values])
        taken_s.append(time.process_time() - before_s)
        assert not unread_count
        assert all(column.is_null is None for column in columns.values())
    return median(taken_s) / DECODED_POINTS


def _measure_writes(
    node: NodeProcess, connection: http.client.HTTPConnection, name: str, count: int, rounds: int
) -> None:
    variant, rng, step = VARIANTS[name], random.Random(1), VARIANTS[name].request_points
    points, costs_s, size_bytes = [variant.make_point(rng) for _ in range(count)], list[float](), 0
    if variant.records_configs is None:
        path = f"/write?db={name}"
        _send(connection, "POST", path, b"")
        if variant.schema:
            _send(connection, "PATCH", f"/api/v1/topics/{name}", json.dumps({"schema": variant.schema}).encode())
    else:
        path = f"/api/v1/topics/{name}/records?key=symbol"
        topic = {"name": name, "partitions": 4, "schema": variant.schema, "configs": variant.records_configs}
        _send(connection, "POST", "/api/v1/topics", json.dumps(topic).encode())
    for done in range(rounds + 1):
        first_ns = (FIRST_MS + done * count) * 10**6
        lines = [f"{point} {first_ns + row * 10**6}\n" for row, point in enumerate(points)]
        bodies = ["".join(lines[row : row + step]).encode() for row in range(0, count, step)]
        size_bytes = sum(map(len, bodies))
        bodies = [gzip.compress(body, 1) if variant.is_compressed else body for body in bodies]
        before_s = _read_cpu_s(node)
        for body in bodies:
            _send(connection, "POST", path, body)
        found = _send(connection, "GET", f"/api/v1/topics/{name}/aggregate?format=jsonl")
        costs_s.append(_read_cpu_s(node) - before_s)
        assert json.loads(found)["count"] == (done + 1) * count, found
    node.delete(f"/api/v1/topics/{name}")
    cost_us = 1e6 * median(costs_s[1:]) / count
    print(f"{name:<24}{size_bytes // count:>7}{step:>13,}{len(variant.schema):>12}{cost_us:>14.2f}")


def _measure_topics(node: NodeProcess, connection: http.client.HTTPConnection, count: int) -> None:
    print(f"{'topics':>7}{'memory, MiB':>13}{'open files':>12}{'idle CPU, % of a core':>23}")
    for topics in (1, count):
        for number in range(topics):
            _send(connection, "POST", f"/write?db=t{number}", b"m v=1 1700000000000000000")
            _send(connection, "GET", f"/api/v1/topics/t{number}/aggregate")
        time.sleep(IDLE_S + 1)
        before_s = _read_cpu_s(node)
        time.sleep(IDLE_S)
        idle_percent = 100 * (_read_cpu_s(node) - before_s) / IDLE_S
        memory_mib, files = node.metric("process_resident_memory_bytes") / 2**20, node.metric("process_open_fds")
        print(f"{topics:>7}{memory_mib:>13.0f}{files:>12.0f}{idle_percent:>23.1f}")


def _read_cpu_s(node: NodeProcess) -> float:
    return node.metric("process_cpu_seconds_total")


def _send(connection: http.client.HTTPConnection, method: str, path: str, body: bytes | None = None) -> bytes:
    headers = {"Content-Type": "application/json" if body and body.startswith(b"{") else "text/plain"}
    if body and body.startswith(b"\x1f"):
        headers["Content-Encoding"] = "gzip"
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    content = response.read()
    assert response.status < 300, content
    return content
