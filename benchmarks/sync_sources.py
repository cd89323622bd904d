"""Many edges deliver to one cloud node: `python -m benchmarks sync_sources [--sources 1000] [--seconds 60]`.

One process plays all sources. Each has its own HTTPS connection, logs in with Basic authentication, and delivers the
events of the last 5 seconds with the watermark of an edge that has default settings. The sources are spread evenly over
that period. A Kafka consumer follows the stream's time view. An event's delay lasts from its timestamp until that
consumer has it, so it includes the wait at the edge. The cloud's CPU includes its child processes and that consumer's
fetches. Finally every record in the cloud is compared with the one that was sent.
"""

import argparse
import asyncio
import re
import ssl
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import numpy as np
import uvloop

from benchmarks.runner.meters import cpu_s, memory_mib
from benchmarks.runner.options import option
from benchmarks.workloads.sensor_events import SCHEMA, generate_readings
from sharding.sync.messages import CONTENT_TYPE, Delivery, decode_receipt, encode_message
from tests.support.polling import until_true
from tests.support.scripted_edge import ScriptedEdge
from tests.support.sync_processes import (
    DEADLINE_S,
    PASSWORD,
    TOPIC,
    TOPIC_PATH,
    USER,
    Cloud,
    Event,
    check_channels,
    read_clock_ms,
    start_cloud,
)

EDGE_LATENESS_MS = 2_000
POLL_S = 0.02
_HEAD = (
    f"POST /api/v1{TOPIC_PATH}/sources/%s HTTP/1.1\r\nHost: %s\r\nContent-Type: {CONTENT_TYPE}\r\n"
    f"Authorization: Basic {b64encode(f'{USER}:{PASSWORD}'.encode()).decode()}\r\nContent-Length: %d\r\n\r\n"
)


class Workload(NamedTuple):
    source_count: int = 1_000
    seconds: float = 60.0
    period_s: float = 5.0
    delivery_events: int = 5
    partition_count: int = 4


class SourcesResult(NamedTuple):
    """The rate, the CPU and the delays are those of the steady state."""

    event_count: int
    deliveries_per_s: float
    cores: float
    memory_mib: float
    delays_s: np.ndarray
    late_count: int


class Source:
    """A source with one channel. `sent` has the events that the cloud has acknowledged."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.sent: list[Event] = []
        self._address = address
        self._channel = ScriptedEdge(None, name)

    async def run(
        self,
        workload: Workload,
        start_s: float,
        context: ssl.SSLContext,
        readings: Iterator[tuple[bytes, bytes]],
        is_over: asyncio.Event,
    ) -> None:
        await asyncio.sleep(start_s - time.monotonic())
        host, port = self._address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
        with closing(writer):
            last_ms, due_s = read_clock_ms(), start_s
            opening = self._channel.make(is_opening=True, watermark_ms=last_ms - EDGE_LATENESS_MS - 1)
            await self._post(reader, writer, opening)
            while True:
                due_s += workload.period_s
                await asyncio.sleep(due_s - time.monotonic())
                if is_over.is_set():
                    return
                now_ms, count = read_clock_ms(), workload.delivery_events
                timestamps = [last_ms + (now_ms - last_ms) * at // count for at in range(count)]
                values = [value for _, value in islice(readings, count)]
                delivery = self._channel.make(*values, ts=timestamps, watermark_ms=now_ms - EDGE_LATENESS_MS - 1)
                await self._post(reader, writer, delivery)
                self.sent += map(Event, timestamps, [None] * count, values)
                last_ms = now_ms

    async def _post(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delivery: Delivery) -> None:
        body = encode_message(delivery)
        # Like an edge, send the head and the body separately.
        writer.write((_HEAD % (self.name, self._address, len(body))).encode())
        await asyncio.sleep(0)
        writer.write(body)
        async with asyncio.timeout(DEADLINE_S):
            head = await reader.readuntil(b"\r\n\r\n")
            content = await reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
        assert head.startswith(b"HTTP/1.1 200"), head + content
        assert (receipt := decode_receipt(content)).position == delivery.end, receipt
        self._channel.position = delivery.end


OPTIONS = [
    option("--sources", type=int, default=Workload().source_count),
    option("--seconds", type=float, default=Workload().seconds, help="duration of the steady state"),
    option("--period", type=float, default=Workload().period_s, help="seconds between two deliveries"),
    option("--events", type=int, default=Workload().delivery_events, help="events per delivery"),
    option("--partitions", type=int, default=Workload().partition_count, help="of the cloud's topic"),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(prefix="sync-sources-") as folder:
        result = measure(Path(folder), Workload(args.sources, args.seconds, args.period, args.events, args.partitions))
    median_s, p99_s, longest_s = np.percentile(result.delays_s, (50, 99, 100))
    print(f"{result.event_count:,} events of {args.sources:,} sources arrived once and in order")
    print(f"CPU     {result.cores:.2f} cores for {result.deliveries_per_s:.0f} deliveries/s (target: at most 0.5)")
    print(f"memory  {result.memory_mib:.0f} MiB")
    print(f"delay   median {median_s:.2f} s, p99 {p99_s:.2f} s, longest {longest_s:.2f} s (target: under 10)")
    print(f"late    {result.late_count:,} events (target: 0)")


def measure(folder: Path, workload: Workload) -> SourcesResult:
    topic = {"schema": SCHEMA, "partitions": workload.partition_count}
    with start_cloud(folder, topic, http_connections_max=workload.source_count + 100) as cloud:
        return uvloop.run(_measure(cloud, workload))


async def _measure(cloud: Cloud, workload: Workload) -> SourcesResult:
    sources = [Source(f"edge-{at:04d}", cloud.addresses[0]) for at in range(workload.source_count)]
    context, readings, is_over = cloud.authority.client_context(), generate_readings(), asyncio.Event()
    nodes, finals = cloud.cluster.running, list[tuple[int, int]]()

    def count_sent() -> int:
        return sum(len(one.sent) for one in sources)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_follow_view(cloud, finals, is_over))
        for at, source in enumerate(sources):
            start_s = time.monotonic() + workload.period_s * at / len(sources)
            tasks.create_task(source.run(workload, start_s, context, readings, is_over))
        await until_true(lambda: finals and all(one.sent for one in sources), what="all sources deliver")
        await asyncio.sleep(workload.period_s)
        start_ms, before_s, before_count = read_clock_ms(), cpu_s(nodes), count_sent()
        await asyncio.sleep(workload.seconds)
        end_ms, used_s, steady_count = read_clock_ms(), cpu_s(nodes) - before_s, count_sent() - before_count
        used_mib = memory_mib(nodes)
        await until_true(lambda: finals[-1][0] >= end_ms, what="the measured events are final")
        is_over.set()
    count = check_channels(cloud.read_records(), {f"{one.name}/0": one.sent for one in sources})
    delays_s = np.array([(final_ms - ts) / 1000 for ts, final_ms in finals if start_ms <= ts < end_ms])
    late_count = cloud.apis[1].call("GET", f"{TOPIC_PATH}/watermark")["late_count"]
    measured_count = sum(start_ms <= event.timestamp_ms < end_ms for one in sources for event in one.sent)
    assert late_count or len(delays_s) == measured_count, f"The view has {len(delays_s)} of {measured_count} events."
    steady_s = (end_ms - start_ms) / 1000
    deliveries_per_s = steady_count / workload.delivery_events / steady_s
    return SourcesResult(count, deliveries_per_s, used_s / steady_s, used_mib, delays_s, late_count)


async def _follow_view(cloud: Cloud, finals: list[tuple[int, int]], is_over: asyncio.Event) -> None:
    """Append the timestamp of each event that becomes final, and the time at which it does."""
    with closing(cloud.open_consumer(f"{TOPIC}.__time", [0])) as consumer:
        while not is_over.is_set():
            for message in consumer.consume(10_000, 0):
                assert message.error() is None, message.error()
                finals.append((message.timestamp()[1], read_clock_ms()))
            await asyncio.sleep(POLL_S)
