"""An edge drains the backlog of a week over HTTPS: `python -m benchmarks sync_backlog [--events 10000000]`.

A Kafka producer inserts sensor events in batches into one partition of an edge node, while the cloud is unreachable.
The edge is then restarted with its sync paused, so that memory freed after the inserts cannot hide the sender's. It
delivers into a stream with a schema, through a relay that counts the bytes of both directions. Finally every record in
the cloud is compared with the inserted one. The edge's topic has no schema, so all growth of memory is the sender's.
"""

import argparse
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from benchmarks.runner.meters import cpu_s, memory_mib
from benchmarks.runner.options import option
from benchmarks.workloads.sensor_events import SCHEMA, generate_backlog
from tests.support.polling import wait_until
from tests.support.sync_processes import (
    DEADLINE_S,
    TOPIC,
    TOPIC_PATH,
    Edge,
    Event,
    check_channel,
    read_clock_ms,
    start_cloud,
    start_edge,
)
from tests.support.tcp_relay import TcpRelay

WEEK_MS = 7 * 86_400_000
IDLE_S = 3.0
SAMPLE_S = 0.1


class BacklogResult(NamedTuple):
    event_count: int
    value_bytes: float
    drain_s: float
    edge_us: float
    cloud_us: float
    idle_mib: float
    peak_mib: float
    wire_bytes: float
    late_count: int


OPTIONS = [option("--events", type=int, default=10_000_000)]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(prefix="sync-backlog-") as folder:
        result = measure(Path(folder), args.events)
    print(f"{result.event_count:,} events of {result.value_bytes:.1f} bytes and a key arrived once and in order")
    print(f"rate    {result.event_count / result.drain_s:,.0f} events/s for {result.drain_s:.1f} s (target: 30,000)")
    print(f"CPU     {result.edge_us:.1f} us per event at the edge, {result.cloud_us:.1f} us in the cloud")
    print(
        f"memory  {result.peak_mib:.0f} MiB at the edge's peak, {result.peak_mib - result.idle_mib:.0f} MiB more than"
        " idle (target: under 100)"
    )
    print(f"wire    {result.wire_bytes:.1f} bytes per event, with TLS and HTTP (target: at most 25)")
    print(f"late    {result.late_count:,} events")


def measure(folder: Path, count: int) -> BacklogResult:
    now_ms = read_clock_ms()
    backlog = (count, now_ms - WEEK_MS, now_ms)
    with (
        start_cloud(folder, {"schema": SCHEMA}) as cloud,
        TcpRelay(cloud.addresses) as relay,
        start_edge(folder, cloud, {}) as edge,
    ):
        relay.is_up = False
        edge.sync_to(relay.address)
        value_bytes = insert_events(edge, generate_backlog(*backlog))
        wait_until(lambda: edge.get_status()["state"] == "offline", what="the edge is offline")
        edge.api.call("POST", f"{TOPIC_PATH}/sync/pause")
        edge.node.stop()
        edge.node.start()
        time.sleep(IDLE_S)
        idle_mib, sides = memory_mib([edge.node]), ([edge.node], cloud.cluster.running)
        before_s, started_s = [*map(cpu_s, sides)], time.monotonic()
        relay.is_up = True
        edge.api.call("POST", f"{TOPIC_PATH}/sync/resume")
        peak_mib = _watch_drain(edge)
        drain_s = time.monotonic() - started_s
        edge_us, cloud_us = ((cpu_s(side) - s) / count * 1e6 for side, s in zip(sides, before_s, strict=True))
        wire_bytes = (relay.requests.size_bytes + relay.responses.size_bytes) / count
        check_channel(cloud.read_records(), generate_backlog(*backlog))
        (row,) = cloud.apis[1].call("GET", f"{TOPIC_PATH}/aggregate?agg=count(temp)&format=json")["rows"]
        assert row["count(temp)"] == count, f"A query finds {row} instead of {count} events."
        late_count = cloud.list_sources()[0]["late_count"]
    return BacklogResult(
        count, value_bytes / count, drain_s, edge_us, cloud_us, idle_mib, peak_mib, wire_bytes, late_count
    )


def insert_events(edge: Edge, events: Iterable[Event]) -> int:
    """Insert events in batches of up to 1,000, and return the size of their values."""
    failures, size_bytes = [], 0
    settings = {"linger.ms": 20, "batch.num.messages": 1_000, "delivery.report.only.error": True}
    producer = edge.open_producer(**settings, on_delivery=lambda error, _: failures.append(error))
    for number, (timestamp_ms, key, value) in enumerate(events, 1):
        producer.produce(TOPIC, value, key, timestamp=timestamp_ms)
        size_bytes += len(value)
        if number % 50_000 == 0:
            assert producer.flush(DEADLINE_S) == 0
    assert producer.flush(DEADLINE_S) == 0
    assert not failures, failures[0]
    return size_bytes


def _watch_drain(edge: Edge) -> float:
    """Wait until the edge has no unsent records, and return its peak of anonymous memory in MiB."""
    peak_mib, least_count, deadline_s = 0.0, float("inf"), 0.0
    while least_count:
        time.sleep(SAMPLE_S)
        peak_mib, status = max(peak_mib, memory_mib([edge.node])), edge.get_status()
        if status["unsent_count"] < least_count:
            least_count, deadline_s = status["unsent_count"], time.monotonic() + DEADLINE_S
        assert time.monotonic() < deadline_s, f"The edge has stopped delivering: {status}"
    return peak_mib
