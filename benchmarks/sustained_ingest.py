"""Whether sealing keeps up with large events: `python -m benchmarks sustained_ingest [--mb-per-s 30] [--seconds 600]`.

One node with default settings receives the clicks of `against_clickhouse`, which have 1 KB, two headers and two
indexes, at a steady rate. They repeat after `--distinct` events, so that the sender needs little CPU time. The
*backlog* is the size of the events in splits that are closed but not yet sealed. It rises and falls with each split, so
each tenth of the time reports its lowest and highest value. The target is met if the node accepts 98 % of the rate, and
if at most one split waits at some time in the last fifth. Ten minutes need about 15 GB of disk space.
"""

import argparse
import socket
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from random import Random

import orjson

from benchmarks.runner.meters import cpu_s, memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target, number, table
from benchmarks.sealing_rate import IN_FLIGHT_MAX, TOPIC, TimestampedFrame, read_counts, read_response
from benchmarks.workloads.event_shapes import SHAPES
from store.model.events import Record

OPTIONS = [
    option("--mb-per-s", type=float, default=30.0, help="rate of keys, values and headers"),
    option("--seconds", type=float, default=600.0),
    option("--distinct", type=int, default=256_000, help="number of different events, which should fill a split"),
    option("--split-mib", type=int, default=256, help="size at which splits are cut"),
]
CLICKS = SHAPES["clicks"]
BATCH_EVENTS, PARTITIONS, PERIODS, SAMPLE_S = 128, 4, 10, 0.5


def make_frames(count: int) -> tuple[list[TimestampedFrame], float]:
    """Return produce requests for about `count` events, and the mean size of an event."""
    rng, frames, size_bytes = Random(66), [], 0
    for first in range(0, count, BATCH_EVENTS):
        rows = []
        for row in range(BATCH_EVENTS):
            key, value = CLICKS.make(rng, first + row)
            headers = [(name, make(rng).encode()) for name, make in CLICKS.headers.items()]
            rows.append(record := Record(row, row // 8, key.encode(), orjson.dumps(value), headers))
            size_bytes += len(key) + len(record.value) + sum(len(name) + len(text) for name, text in headers)
        frames.append(TimestampedFrame(0, partition=len(frames) % PARTITIONS, rows=rows))
    return frames, size_bytes / len(frames) / BATCH_EVENTS


def send(address: str, frames: Sequence[TimestampedFrame], batches_per_s: float, seconds: float) -> int:
    """Send batches for this long, as far as the node keeps up, and return their number."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=120) as connection, connection.makefile("rb") as responses:
        start_s, count = time.perf_counter(), 0
        while (passed_s := time.perf_counter() - start_s) < seconds:
            time.sleep(max(0, count / batches_per_s - passed_s))
            if count >= IN_FLIGHT_MAX:
                read_response(responses)
            connection.sendall(frames[count % len(frames)].at(time.time_ns() // 1_000_000))
            count += 1
    return count


def run(args: argparse.Namespace) -> None:
    frames, event_bytes = make_frames(args.distinct)
    event_mb, rows, lowest_mb = event_bytes / 1e6, [], []
    with ThreadPoolExecutor(1) as threads, start_node() as node:
        topic = {"name": TOPIC, "partitions": PARTITIONS, "schema": CLICKS.schema, "indexes": CLICKS.indexes}
        node.post_json("/api/v1/topics", topic | {"configs": {"split.bytes": str(args.split_mib << 20)}})
        sender = threads.submit(send, node.kafka, frames, args.mb_per_s / event_mb / BATCH_EVENTS, args.seconds)
        start_s = time.perf_counter()
        before = start_s, 0, cpu_s([node])
        for period in range(1, PERIODS + 1):
            samples = []
            while not samples or time.perf_counter() - start_s < args.seconds * period / PERIODS:
                if sender.done():
                    sender.result()
                time.sleep(SAMPLE_S)
                samples.append(((counts := read_counts(node)).closed_count * event_mb, memory_mib([node])))
            now = time.perf_counter(), counts.count * event_mb, cpu_s([node])
            took_s, sent_mb, used_s = (last - first for first, last in zip(before, now, strict=True))
            backlogs, memories = zip(*samples, strict=True)
            values = now[0] - start_s, sent_mb / took_s, min(backlogs), max(backlogs), used_s / took_s, max(memories)
            rows.append([*map(number, values)])
            lowest_mb.append(min(backlogs))
            before = now
        rate = sender.result() * BATCH_EVENTS * event_mb / args.seconds
    print(table(["Until, s", "MB/s", "Lowest backlog, MB", "Highest", "Cores", "Peak MiB, with workers"], rows))
    print(f"The node accepted {rate:.1f} MB/s in events of {event_bytes:.0f} bytes.")
    is_kept_up = rate >= 0.98 * args.mb_per_s and min(lowest_mb[-2:]) < 1.5 * args.split_mib
    check_target(is_kept_up, f"{args.mb_per_s:g} MB/s without a growing backlog")
