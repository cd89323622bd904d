"""Node CPU time of InfluxDB writes, and the cost of auto-created topics: `python -m benchmarks.influx_writes`.

One client writes to /write. The node's CPU time is counted from the first request until a query has seen the last
point, so it includes the commit and the live index, but not sealing. Each topic is auto-created and gets the attributes
that the benchmark names. A trade has one tag and two fields. A host's point is like those of Telegraf's `cpu` input,
with two tags and ten fields. The result is the median of the rounds.
"""

import argparse
import gzip
import http.client
import json
import random
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from statistics import median

from tests.support.server_process import NodeProcess

CPU_STATES = ("user", "system", "idle", "nice", "iowait", "irq", "softirq", "steal", "guest", "guest_nice")
TRADE_SCHEMA = {"symbol": "string", "price": "double", "qty": "long"}
HOST_SCHEMA = {"measurement": "string", "cpu": "string", "host": "string"} | {
    f"usage_{state}": "double" for state in CPU_STATES
}
IDLE_S = 5.0

MakePoint = Callable[[random.Random], str]


def make_trade(rng: random.Random) -> str:
    return f"trades,symbol=S{rng.randrange(100)} price={rng.uniform(1, 500):.2f},qty={rng.randrange(900)}i"


def make_host_point(rng: random.Random) -> str:
    # Most states of a real CPU are zero.
    usages = [rng.uniform(0, 100) if state in {"user", "system", "idle", "softirq"} else 0 for state in CPU_STATES]
    fields = ",".join(f"usage_{state}={usage}" for state, usage in zip(CPU_STATES, usages, strict=True))
    return f"cpu,cpu=cpu{rng.randrange(8)},host=web-{rng.randrange(100)} {fields}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--points", type=int, default=50_000, help="points per round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--topics", type=int, default=0, help="measure this many idle topics instead")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        node = NodeProcess(Path(folder) / "data", environment={"TIMESPLIT_INFLUX_TOPICS_MAX": "100000"}).start()
        try:
            with closing(http.client.HTTPConnection(node.http, timeout=120)) as connection:
                if args.topics:
                    _measure_topics(node, connection, args.topics)
                else:
                    _measure_writes(node, connection, args.points, args.rounds)
        finally:
            node.stop()


def _measure_writes(node: NodeProcess, connection: http.client.HTTPConnection, count: int, rounds: int) -> None:
    print(f"{'points':<8}{'bytes':>7}{'per request':>13}{'gzip':>6}{'attributes':>12}{'CPU µs/point':>14}")
    variants: list[tuple[str, MakePoint, dict[str, str], int, bool]] = [
        ("trades", make_trade, TRADE_SCHEMA, 10_000, False),
        ("trades", make_trade, TRADE_SCHEMA, 1_000, True),
        ("hosts", make_host_point, {}, 1_000, True),
        ("hosts", make_host_point, HOST_SCHEMA, 1_000, True),
    ]
    for number, (name, make_point, schema, batch_points, is_compressed) in enumerate(variants):
        topic, rng = f"t{number}", random.Random(1)
        _send(connection, "POST", f"/write?db={topic}", b"")
        if schema:
            _send(connection, "PATCH", f"/api/v1/topics/{topic}", json.dumps({"schema": schema}).encode())
        points, costs_s, size_bytes = [make_point(rng) for _ in range(count)], list[float](), 0
        # The first round warms the node up.
        for done in range(rounds + 1):
            first_ns = (1_700_000_000_000 + done * count) * 10**6
            lines = [f"{point} {first_ns + row * 10**6}\n" for row, point in enumerate(points)]
            bodies = ["".join(lines[row : row + batch_points]).encode() for row in range(0, count, batch_points)]
            size_bytes = sum(map(len, bodies))
            bodies = [gzip.compress(body, 1) if is_compressed else body for body in bodies]
            before_s = _read_cpu_s(node)
            for body in bodies:
                _send(connection, "POST", f"/write?db={topic}", body)
            found = _send(connection, "GET", f"/api/v1/topics/{topic}/aggregate?format=jsonl")
            costs_s.append(_read_cpu_s(node) - before_s)
            assert json.loads(found)["count"] == (done + 1) * count, found
        node.delete(f"/api/v1/topics/{topic}")
        print(
            f"{name:<8}{size_bytes // count:>7}{batch_points:>13,}{'yes' if is_compressed else 'no':>6}"
            f"{len(schema):>12}{1e6 * median(costs_s[1:]) / count:>14.2f}"
        )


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
    connection.request(method, path, body, {"Content-Encoding": "gzip"} if body and body[0] == 0x1F else {})
    response = connection.getresponse()
    content = response.read()
    assert response.status < 300, content
    return content


if __name__ == "__main__":
    main()
