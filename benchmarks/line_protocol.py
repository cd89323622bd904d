"""CPU cost of InfluxDB line protocol: `python -m benchmarks.line_protocol`.

It reports the time to decode a point into four attributes in this process, and a node's CPU time per point on each HTTP
route, from the request until the point is in the live index. A point has one tag, a float, an integer and a timestamp.
The variants alternate, and each figure is a median after one round of warm-up.
"""

import argparse
import json
import random
import tempfile
import time
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from statistics import median

from store.decoding.attributes import AttributeDecoder
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.support.decoding import decode_spans
from tests.support.server_process import NodeProcess

SCHEMA = {"symbol": "string", "price": "double", "qty": "long"}
BODY_POINTS = 50_000
DECODED_POINTS = 4_000
FIRST_MS = 1_767_605_400_000
RECORDS_PATH = "/api/v1/topics/{topic}/records?key=symbol"
LINE_FORMAT = {"value.format": "line"}
# The request path and the topic settings of each variant. Those of /write are as in a topic that it creates.
ROUTES: Mapping[str, tuple[str, Mapping[str, str]]] = {
    "records, stored as JSON": (RECORDS_PATH, {}),
    "records, positions=false": (RECORDS_PATH + "&positions=false", {}),
    "records, value.format=line": (RECORDS_PATH, LINE_FORMAT),
    "/write": ("/write?db={topic}&precision=ms", LINE_FORMAT | {"event.time.path": "time", "event.time.format": "ns"}),
}


def make_lines(first: int, count: int) -> list[bytes]:
    rng = random.Random(first)
    return [
        f"trades,symbol=S{rng.randrange(50):02} price={rng.uniform(10, 500):.2f},qty={rng.randrange(1, 900)}i"
        f" {FIRST_MS + number}".encode()
        for number in range(first, first + count)
    ]


def measure_decoding() -> float:
    """Return the CPU seconds per point."""
    decoder = AttributeDecoder(Schema.of({**SCHEMA, "time": "timestamp"}).with_lines(is_read=True))
    values, taken_s = make_spans(make_lines(0, DECODED_POINTS)), list[float]()
    for _ in range(25):
        before_s = time.process_time()
        columns, unread_count = decode_spans(decoder, [values])
        taken_s.append(time.process_time() - before_s)
        assert not unread_count
        assert all(column.is_null is None for column in columns.values())
    return median(taken_s) / DECODED_POINTS


def measure_routes(
    node: NodeProcess, routes: Mapping[str, tuple[str, Mapping[str, str]]], points: int, rounds: int
) -> dict[str, float]:
    """Return the node's CPU seconds per point for each route."""
    topics = {name: f"trades-{number}" for number, name in enumerate(routes)}
    for name, (_, settings) in routes.items():
        configs = {**settings, "split.bytes": str(1 << 40)}
        topic = {"name": topics[name], "partitions": 4, "schema": SCHEMA, "configs": configs}
        _request(node, "/api/v1/topics", json.dumps(topic).encode(), "application/json")
    taken_s = {name: list[float]() for name in routes}
    for number in range(rounds + 1):
        lines = make_lines(number * points, points)
        bodies = [b"\n".join(lines[first : first + BODY_POINTS]) + b"\n" for first in range(0, points, BODY_POINTS)]
        for name, (path, _) in routes.items():
            before_s = node.metric("process_cpu_seconds_total")
            for body in bodies:
                _request(node, path.format(topic=topics[name]), body)
            (row,) = json.loads(_request(node, f"/api/v1/topics/{topics[name]}/aggregate"))["rows"]
            taken_s[name].append(node.metric("process_cpu_seconds_total") - before_s)
            assert row["count"] == (number + 1) * points, row
    return {name: median(found[1:]) / points for name, found in taken_s.items()}


def _request(node: NodeProcess, path: str, body: bytes | None = None, media_type: str = "text/plain") -> bytes:
    request = urllib.request.Request(f"http://{node.http}{path}", body, {"Content-Type": media_type})
    with urllib.request.urlopen(request, timeout=120) as response:
        return response.read()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--points", type=int, default=150_000, help="number of points per route and round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--route", action="append", choices=ROUTES, help="measure only this route; can be repeated")
    args = parser.parse_args()
    costs_s = {"decoding": measure_decoding()}
    with tempfile.TemporaryDirectory() as folder:
        node = NodeProcess(Path(folder)).start()
        try:
            routes = {name: ROUTES[name] for name in args.route or ROUTES}
            costs_s |= measure_routes(node, routes, args.points, args.rounds)
        finally:
            node.stop()
    print(f"{'':<30}{'CPU µs/point':>14}")
    for name, cost_s in costs_s.items():
        print(f"{name:<30}{1e6 * cost_s:>14.2f}")


if __name__ == "__main__":
    main()
