"""An edge catches up over a slow link: `python -m benchmarks sync_slow_link [--kbits 64] [--latency-ms 500]`.

A relay with small buffers limits the rate of each direction and delays it, so a round trip takes twice the latency.
The edge starts with a backlog of sensor events, in the middle of which is one large record that does not compress, and
further events keep arriving. It has caught up when its oldest unsent record is a new one, and is at most 10 s old.
Utilization is the share of the link's capacity towards the cloud that was used until then. Finally every record in the
cloud is compared with the inserted one.
"""

import argparse
import tempfile
import time
from base64 import b64encode
from itertools import islice
from pathlib import Path
from random import Random
from typing import NamedTuple

from benchmarks.runner.options import option
from benchmarks.sync_backlog import insert_events
from benchmarks.workloads.sensor_events import SCHEMA, generate_backlog, generate_readings
from tests.support.polling import wait_until
from tests.support.sync_processes import DEADLINE_S, TOPIC, Event, check_channel, read_clock_ms, start_cloud, start_edge
from tests.support.tcp_relay import TcpRelay

HOUR_MS = 3_600_000
CAUGHT_UP_MS = 10_000
STEP_S = 0.1


class Workload(NamedTuple):
    kbits: float = 64.0
    latency_ms: float = 500.0
    backlog_count: int = 20_000
    events_per_s: float = 50.0
    large_bytes: int = 320_000
    deadline_s: float = 900.0


class SlowLinkResult(NamedTuple):
    event_count: int
    catch_up_s: float
    large_s: float
    utilization: float
    connection_count: int


OPTIONS = [
    option("--kbits", type=float, default=Workload().kbits, help="kbit/s in each direction"),
    option("--latency-ms", type=float, default=Workload().latency_ms, help="in each direction"),
    option("--events", type=int, default=Workload().backlog_count, help="events in the backlog"),
    option("--rate", type=float, default=Workload().events_per_s, help="new events per second"),
    option("--large-bytes", type=int, default=Workload().large_bytes, help="random bytes of one record"),
    option("--deadline", type=float, default=Workload().deadline_s, help="seconds allowed to catch up"),
]


def run(args: argparse.Namespace) -> None:
    workload = Workload(args.kbits, args.latency_ms, args.events, args.rate, args.large_bytes, args.deadline)
    with tempfile.TemporaryDirectory(prefix="sync-slow-link-") as folder:
        result = measure(Path(folder), workload)
    print(f"{result.event_count:,} events arrived once and in order")
    print(f"caught up     after {result.catch_up_s:.0f} s")
    print(f"large record  crossed in {result.large_s:.0f} s")
    print(f"utilization   {result.utilization:.0%}")
    print(f"connections   {result.connection_count} (each failed request needs a new one)")


def measure(folder: Path, workload: Workload) -> SlowLinkResult:
    bytes_per_s, now_ms = workload.kbits * 1_000 / 8, read_clock_ms()
    sent = [*generate_backlog(workload.backlog_count, now_ms - HOUR_MS, now_ms)]
    large_offset, image = len(sent) // 2, b64encode(Random(1).randbytes(workload.large_bytes))
    sent.insert(large_offset, Event(sent[large_offset].timestamp_ms, b"camera", b'{"image":"%s"}' % image))
    with (
        start_cloud(folder, {"schema": SCHEMA}) as cloud,
        TcpRelay(cloud.addresses, bytes_per_s=bytes_per_s, latency_s=workload.latency_ms / 1000) as relay,
        start_edge(folder, cloud, {}) as edge,
    ):
        insert_events(edge, sent)
        backlog_count, producer, readings = len(sent), edge.open_producer(), generate_readings(seed=2)
        started_s, elapsed_s, large_s, is_caught_up = time.monotonic(), 0.0, 0.0, False
        edge.sync_to(relay.address)
        while not is_caught_up:
            time.sleep(STEP_S)
            previous_s, elapsed_s = elapsed_s, time.monotonic() - started_s
            for key, value in islice(readings, backlog_count + int(elapsed_s * workload.events_per_s) - len(sent)):
                sent.append(Event(read_clock_ms(), key, value))
                producer.produce(TOPIC, value, key, timestamp=sent[-1].timestamp_ms)
            producer.poll(0)
            status = edge.get_status()
            assert elapsed_s < workload.deadline_s, f"The edge has not caught up: {status}"
            offset = status["channels"][0]["offset"]
            if offset == large_offset:
                large_s += elapsed_s - previous_s
            is_caught_up = offset >= backlog_count and (
                offset == len(sent) or read_clock_ms() - sent[offset].timestamp_ms <= CAUGHT_UP_MS
            )
        utilization = relay.requests.size_bytes / bytes_per_s / elapsed_s
        assert producer.flush(DEADLINE_S) == 0
        wait_until(lambda: not edge.get_status()["unsent_count"], what="the rest is delivered", pause_s=STEP_S)
        count = check_channel(cloud.read_records(), sent)
        return SlowLinkResult(count, elapsed_s, large_s, utilization, relay.connection_count)
