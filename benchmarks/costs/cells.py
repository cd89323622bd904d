"""One cell of the study: insert events into new streams over HTTP at full speed, and read them all back.

Every cell has the same load: five streams with one partition each, written at their leaders by two connections with one
request in flight. A few requests are first sent one at a time, to measure latency without queueing. Each event of a
stream has a unique number, which is checked on reading.
"""

import http.client
import random
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import count
from math import ceil
from statistics import median, quantiles
from typing import Final
from uuid import uuid4

import numpy as np
import pyarrow as pa

from benchmarks.queries import ARROW
from benchmarks.runner.meters import cpu_s, measure_cpu_s
from benchmarks.runner.results import PointMetrics
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

STREAMS: Final = 5
WRITERS_PER_STREAM: Final = 2
EVENTS_PER_REQUEST: Final = 50
ALONE_SHARE: Final = 0.05
LATE_MS: Final = 10_000, 70_000
"""The minimum and maximum age of a late event. The watermark lags by 2 s."""
SCHEMA: Final = {"n": "long", "symbol": "string", "price": "double"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """The parameters of a cell. `buffer_bytes` sets both the node setting and the streams' `buffer.bytes`."""

    nodes: int
    replicas: int
    buffer_bytes: int
    ack: str
    late_percent: int


@dataclass(slots=True)
class _Stream:
    """A stream under test. `requests` numbers the requests after event 0, and `acknowledged` counts per writer."""

    path: str
    leader: NodeProcess
    replicas: Sequence[NodeProcess]
    requests: "count[int]" = field(default_factory=count)
    acknowledged: list[int] = field(default_factory=list[int])

    @property
    def event_count(self) -> int:
        return 1 + sum(self.acknowledged)


def measure(nodes: Sequence[NodeProcess], cell: Cell, event_count: int) -> PointMetrics:
    """Measure a cell until every replica returns all events. Raises AssertionError if any event is wrong."""
    streams = [_new_stream(nodes, cell) for _ in range(STREAMS)]
    for stream in streams:
        wait_until(partial(_has_watermark, stream), what="a watermark")
    request_count = ceil(event_count / EVENTS_PER_REQUEST / STREAMS / WRITERS_PER_STREAM)
    event_count = request_count * EVENTS_PER_REQUEST * STREAMS * WRITERS_PER_STREAM
    alone_count = ceil(ALONE_SHARE * request_count * WRITERS_PER_STREAM)
    alone_s = [one for stream in streams for one in _write(stream, cell, alone_count)]
    for stream in streams:
        _settle(stream, cell)
    entries_before, before_s, start = _entry_count(nodes), cpu_s(nodes), time.perf_counter()
    with ThreadPoolExecutor(STREAMS * WRITERS_PER_STREAM) as threads:
        writers = threads.map(partial(_write, cell=cell, request_count=request_count), streams * WRITERS_PER_STREAM)
        waited_s = [one for of_writer in writers for one in of_writer]
        list(threads.map(partial(_settle, cell=cell), streams))
    taken_s, written_s = time.perf_counter() - start, cpu_s(nodes)
    entry_count = _entry_count(nodes) - entries_before
    read_s = median(measure_cpu_s([one.leader], partial(_read_all, one)) / one.event_count for one in streams)
    marks = [stream.leader.get_json(f"{stream.path}/watermark") for stream in streams]
    for stream in streams:
        with closing(http.client.HTTPConnection(stream.leader.http, timeout=60)) as connection:
            _call(connection, "DELETE", stream.path)
    return {
        "cpu_us": 1e6 * (written_s - before_s) / event_count,
        "rate": event_count / taken_s,
        "alone_ms": 1e3 * median(alone_s),
        "p99_ms": 1e3 * quantiles(waited_s, n=100, method="inclusive")[-1],
        "entry_events": event_count / entry_count,
        "read_us": 1e6 * read_s,
        "found_late_percent": 100 * sum(one["late_count"] for one in marks) / sum(sum(one["cut"]) for one in marks),
    }


def _new_stream(nodes: Sequence[NodeProcess], cell: Cell) -> _Stream:
    name = f"s{uuid4().hex[:8]}"
    path, configs = f"/api/v1/topics/{name}", {"buffer.bytes": str(cell.buffer_bytes)} if cell.ack == "buffer" else {}
    spec = {"partitions": 1, "replication_factor": cell.replicas, "schema": SCHEMA, "aggregates": ["price"]}
    nodes[0].post_json("/api/v1/topics", {"name": name, "configs": configs, **spec})
    nodes[0].post_json(f"{path}/records", {"records": [{"value": {"n": 0}}]})
    (partition,) = nodes[0].get_json(f"{path}/partitions")["partitions"]
    replicas = [nodes[one["node_id"] - 1] for one in partition["replicas"]]
    assert len(replicas) == cell.replicas, partition
    return _Stream(path, nodes[partition["leader_id"] - 1], replicas)


def _has_watermark(stream: _Stream) -> bool:
    """Return whether the stream has had a tick, before which no event can be late."""
    return bool(stream.leader.get_json(f"{stream.path}/watermark")["tick"])


def _write(stream: _Stream, cell: Cell, request_count: int) -> list[float]:
    """Send the requests, and return the latency of each."""
    ages_ms, waited_s = _ages_ms(cell.late_percent), list[float]()
    path = f"{stream.path}/records{'?ack=buffer' if cell.ack == 'buffer' else ''}"
    with closing(http.client.HTTPConnection(stream.leader.http, timeout=60)) as connection:
        for _ in range(request_count):
            first, now_ms = 1 + next(stream.requests) * EVENTS_PER_REQUEST, int(time.time() * 1000)
            records = [
                b'{"timestamp":%d,"value":{"n":%d,"symbol":"S%d","price":%d.5}}'
                % (now_ms - ages_ms[n % len(ages_ms)], n, n % 500, n % 997)
                for n in range(first, first + EVENTS_PER_REQUEST)
            ]
            start = time.perf_counter()
            response = _call(connection, "POST", path, b'{"records":[%b]}' % b",".join(records))
            waited_s.append(time.perf_counter() - start)
            assert b'"ack":"%b"' % cell.ack.encode() in response, response[:200]
    stream.acknowledged.append(request_count * EVENTS_PER_REQUEST)
    return waited_s


@cache
def _ages_ms(late_percent: int) -> Sequence[int]:
    rng = random.Random(late_percent)
    ages_ms = [rng.randint(*LATE_MS) if at % 100 < late_percent else 0 for at in range(100 * EVENTS_PER_REQUEST)]
    rng.shuffle(ages_ms)
    return ages_ms


def _settle(stream: _Stream, cell: Cell) -> None:
    if cell.ack == "buffer":
        flushed = stream.leader.post_json(f"{stream.path}/flush", {})
        assert not flushed["lost_records"], flushed
    for node in stream.replicas:
        (row,) = node.get_json(f"{stream.path}/aggregate?agg=count&format=json")["rows"]
        assert row["count"] == stream.event_count, f"{row['count']} events, {stream.event_count} were acknowledged"


def _read_all(stream: _Stream) -> None:
    events = pa.ipc.open_stream(stream.leader.get(f"{stream.path}/events?columns=_ts,n", accept=ARROW)).read_all()
    assert np.array_equal(np.sort(events["n"].to_numpy()), np.arange(stream.event_count)), (
        "Events are missing or duplicated."
    )
    assert np.all(np.diff(events["_ts"].cast("int64").to_numpy()) >= 0), "The events are not in timestamp order."


def _entry_count(nodes: Sequence[NodeProcess]) -> float:
    return sum(node.metric("timesplit_commit_duration_seconds_count") for node in nodes)


def _call(connection: http.client.HTTPConnection, method: str, path: str, body: bytes | None = None) -> bytes:
    connection.request(method, path, body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    content = response.read()
    assert response.status < 300, f"{method} {path}: {response.status} {content[:300]!r}"
    return content
