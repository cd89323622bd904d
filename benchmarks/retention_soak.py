"""Soak test of retention and packing: `python -m benchmarks retention_soak [--plain-gb 100] [--stream-gb 5]`.

A node receives far more than it retains: plain records as fast as it accepts them, and stream events at a steady rate.
The plain topic retains `--keep-gb` across four partitions. The stream has one partition, which retains as much as one
of those, and as much again in runs. Meanwhile a consumer lags by a quarter of the retained data and checks every batch,
and queries count the events in random past seconds of the stream. Disk usage is sampled every two seconds, and `--plot
FILE` draws the samples.

Before that, `--unpacked-gb` are sent to a node that never packs its log. Produce latencies are compared over that first
part.
"""

import argparse
import functools
import json
import multiprocessing
import random
import socket
import struct
import time
import urllib.error
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import matplotlib as mpl
import numpy as np
from crc32c import crc32c
from matplotlib.figure import Figure

from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from gateway.wire.messages import fetch, list_offsets, produce
from sharding.maintenance.disk_usage import measure_used_bytes
from store.model.events import Record
from store.records.batches import CRC_FROM, CRC_POSITION, encode_batch, read_header
from tests.support.raw_kafka import request_frame
from tests.support.server_process import NodeProcess

GB = 1_000_000_000
PLAIN, STREAM, PARTITIONS = "plain", "stream", 4
BATCH_RECORDS, RECORD_BYTES, FRAMES, IN_FLIGHT_MAX = 1_000, 1_000, 16, 4
PRODUCE_VERSION, FETCH_VERSION, LIST_OFFSETS_VERSION = 9, 11, 5
HEADER_BYTES, LEGACY_HEADER_BYTES = 5, 4
LATEST = -1
FETCH_BYTES = 8 << 20
SAMPLE_S = 2.0
# Runs expire only as whole splits.
SPLIT_BYTES = 32 << 20
DEADLINE_S = 14_400.0
KINDS = {"log": "shards", "packs": "packs", "runs": "topics"}
COLORS = ("#4477aa", "#66ccee", "#ccbb44")
_SIZE = struct.Struct(">i")


class Sample(NamedTuple):
    """The disk usage in GB after `sent_gb` of plain records."""

    sent_gb: float
    log: float
    packs: float
    runs: float


@dataclass
class SoakResult:
    """The measurements of one node."""

    latencies_ms: np.ndarray = field(default_factory=lambda: np.empty(0))
    mb_per_s: float = 0.0
    samples: list[Sample] = field(default_factory=list)
    consumed: int = 0
    query_count: int = 0


OPTIONS = [
    option("--plain-gb", type=float, default=100),
    option("--stream-gb", type=float, default=5),
    option("--keep-gb", type=float, default=1, help="retention of the plain topic"),
    option("--unpacked-gb", type=float, default=20, help="GB to send to a node that never packs, as a baseline"),
    option("--rate", type=int, default=3_000, help="stream events per second"),
    option("--plot", type=Path, help="the image file to write"),
]


def run(args: argparse.Namespace) -> None:
    before = None
    if args.unpacked_gb:
        before = run_soak(args, plain_gb=args.unpacked_gb, keeps_all=True)
        print(f"without packing: {before.mb_per_s:.0f} MB/s, {percentiles(before.latencies_ms)}", flush=True)
    result = run_soak(args, plain_gb=args.plain_gb, keeps_all=False)
    print(f"{args.plain_gb:g} GB: {result.mb_per_s:.0f} MB/s, {percentiles(result.latencies_ms)}")
    if before is not None:
        first = result.latencies_ms[: len(before.latencies_ms)]
        ratio = np.percentile(first, 99) / np.percentile(before.latencies_ms, 99)
        print(f"first {args.unpacked_gb:g} GB: {percentiles(first)}; p99 {ratio:.2f} times that without packing")
    totals = [sample.log + sample.packs + sample.runs for sample in result.samples]
    print(f"disk usage: peak {max(totals):.2f} GB, final {totals[-1]:.2f} GB: {result.samples[-1]}")
    print(
        f"{result.consumed:,} records read in order without gaps;"
        f" {result.query_count} past seconds queried, all complete"
    )
    if args.plot:
        plot(result.samples, args.plot)


def plot(samples: list[Sample], path: Path) -> None:
    sent_gb, *parts = zip(*samples, strict=True)
    figure = Figure(figsize=(8, 3.2), layout="constrained")
    axes = figure.subplots()
    axes.stackplot(sent_gb, parts, labels=list(KINDS), colors=COLORS)
    axes.set(xlabel="GB produced to the plain topic", ylabel="disk usage, GB", xlim=(0, sent_gb[-1]), ylim=(0, None))
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper left", ncols=len(KINDS), frameon=False)
    # Keep text as text, and make equal data produce equal bytes.
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "disk"}):
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def percentiles(latencies_ms: np.ndarray) -> str:
    median, high, highest = np.percentile(latencies_ms, [50, 99, 100])
    return f"produce {median:.1f} ms, p99 {high:.1f} ms, longest {highest:.0f} ms"


def run_soak(args: argparse.Namespace, *, plain_gb: float, keeps_all: bool) -> SoakResult:
    """Start a node and run the load. With `keeps_all`, nothing is packed or deleted."""
    environment = {"TIMESPLIT_LOG_KEEP_BYTES": str(1_000 * GB)} if keeps_all else {}
    retention_bytes = -1 if keeps_all else int(args.keep_gb * GB / PARTITIONS)
    with start_node(environment=environment) as node:
        plain = {"retention.bytes": str(retention_bytes)}
        node.post_json("/api/v1/topics", {"name": PLAIN, "partitions": PARTITIONS, "configs": plain})
        stream = {
            "retention.bytes": str(retention_bytes),
            "history.retention.bytes": str(retention_bytes),
            "split.bytes": str(SPLIT_BYTES),
            "lateness.ms": "0",
            "max.message.bytes": str(16 << 20),
        }
        schema = {"device": "string", "value": "double"}
        node.post_json("/api/v1/topics", {"name": STREAM, "schema": schema, "configs": stream})
        return _run_load(node, args, int(plain_gb * GB / BATCH_RECORDS / RECORD_BYTES))


def _run_load(node: NodeProcess, args: argparse.Namespace, batches: int) -> SoakResult:
    result = SoakResult()
    events = int(args.stream_gb * GB / RECORD_BYTES)
    behind = int(args.keep_gb * GB) // PARTITIONS // RECORD_BYTES // 4
    with (
        process(feed_plain, node.kafka, batches) as plain,
        process(feed_stream, node.kafka, args.rate, events) as stream,
        process(follow, node.kafka, batches, behind) as follower,
    ):
        start, rng = time.perf_counter(), random.Random(5)
        (start_ms,) = receive(stream)
        while not plain.poll(SAMPLE_S):
            assert time.perf_counter() - start < DEADLINE_S
            result.samples.append(sample(node))
            result.query_count += check_past_second(node, rng, start_ms, args.rate)
        took_s, latencies_ms = receive(plain)
        result.latencies_ms = np.asarray(latencies_ms)
        result.mb_per_s = batches * BATCH_RECORDS * RECORD_BYTES / 1e6 / took_s
        (result.consumed,) = receive(follower)
        result.samples.append(sample(node))
    return result


@contextmanager
def process(work: Callable[..., None], *arguments: object) -> Iterator[Connection]:
    """Run `work` in another process, and yield the pipe on which it reports."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    worker = context.Process(target=work, args=(theirs, *arguments), daemon=True)
    worker.start()
    theirs.close()
    try:
        yield ours
    finally:
        worker.terminate()
        worker.join()


def receive(connection: Connection) -> tuple:
    """Receive a report. Raises EOFError if the process has failed, after it has printed its error."""
    assert connection.poll(DEADLINE_S)
    return connection.recv()


def sample(node: NodeProcess) -> Sample:
    sizes = {kind: measure_used_bytes(node.data / folder) / GB for kind, folder in KINDS.items()}
    sent = sum(end for _, end in node.get_json(f"/api/v1/topics/{PLAIN}")["offsets"])
    return Sample(sent * RECORD_BYTES / GB, **sizes)


def check_past_second(node: NodeProcess, rng: random.Random, start_ms: int, rate: int) -> int:
    """Check the event count of a random past second. Return 1, or 0 if there was no such second to check."""
    last = (int(time.time() * 1000) - start_ms) // 1000 - 10
    if last < 1:
        return 0
    first_ms = start_ms + 1000 * rng.randrange(last)
    path = f"/api/v1/topics/{STREAM}/aggregate?from={first_ms}&to={first_ms + 1000}&agg=count"
    try:
        count = node.get_json(path)["rows"][0]["count"]
    except urllib.error.HTTPError as error:
        raise AssertionError(error.read()) from error
    oldest_ms = node.get_json(f"/api/v1/topics/{STREAM}/splits")["splits"][0].get("first_ms") or 0
    if first_ms <= oldest_ms:
        return 0
    assert count == rate, f"{count} events in the second from {first_ms}, {rate} were sent"
    return 1


# Producers.


def frame(topic: str, partition: int, rows: list[Record]) -> tuple[bytearray, memoryview]:
    """Return a produce request, and a view of the batch inside it."""
    batch = encode_batch(rows, base_offset=0)
    data = [produce.PartitionProduceData(partition, memoryview(batch))]
    request = produce.ProduceRequest(None, -1, 30_000, [produce.TopicProduceData(topic, partition_data=data)])
    found = bytearray(request_frame("produce", PRODUCE_VERSION, 0, request))
    begin = found.index(batch)
    return found, memoryview(found)[begin : begin + len(batch)]


def make_value(rng: random.Random) -> bytes:
    """Return a JSON value, a third of which is random."""
    head = {"device": f"sensor-{rng.randrange(1_000)}", "value": rng.random(), "raw": rng.randbytes(160).hex()}
    return json.dumps({**head, "note": ""}).encode()[:-2].ljust(RECORD_BYTES - 32, b"x") + b'"}'


def feed_plain(pipe: Connection, address: str, batches: int) -> None:
    rng = random.Random(3)
    values = [make_value(rng) for _ in range(BATCH_RECORDS)]
    now_ms = int(time.time() * 1000)
    frames = [
        frame(PLAIN, number % PARTITIONS, [Record(row, now_ms, None, value) for row, value in enumerate(values)])[0]
        for number in range(FRAMES)
    ]
    sent_s, latencies_ms = [], []
    with connected(address) as (connection, read_response):

        def take() -> None:
            check_produced(read_response())
            latencies_ms.append((time.perf_counter() - sent_s[len(latencies_ms)]) * 1000)

        start = time.perf_counter()
        for number in range(batches):
            if number - len(latencies_ms) == IN_FLIGHT_MAX:
                take()
            sent_s.append(time.perf_counter())
            connection.sendall(frames[number % FRAMES])
        while len(latencies_ms) < batches:
            take()
        pipe.send((time.perf_counter() - start, latencies_ms))
    pipe.poll(None)


def feed_stream(pipe: Connection, address: str, rate: int, events: int) -> None:
    """Produce `rate` evenly spaced events for each second, sending them when that second is over."""
    rng = random.Random(4)
    values = [make_value(rng) for _ in range(100)]
    start_ms = int(time.time() * 1000) + 1000
    pipe.send((start_ms,))
    with connected(address) as (connection, read_response):
        for second in range(events // rate):
            first_ms = start_ms + second * 1000
            stamps = [first_ms + row * 1000 // rate for row in range(rate)]
            rows = [Record(row, at_ms, b"%d" % (row % 100), values[row % 100]) for row, at_ms in enumerate(stamps)]
            request, batch = frame(STREAM, 0, rows)
            assert read_header(batch).record_count == rate
            time.sleep(max(0.0, first_ms / 1000 + 1 - time.time()))
            connection.sendall(request)
            check_produced(read_response())
    pipe.poll(None)


def check_produced(response: memoryview) -> None:
    found, _ = produce.RESPONSE_DECODERS[PRODUCE_VERSION](response, HEADER_BYTES)
    (partition,) = found.responses[0].partition_responses
    assert not partition.error_code, partition


# The consumer.


def follow(pipe: Connection, address: str, batches: int, behind: int) -> None:
    """Read and check every batch of the plain topic in order, lagging by `behind` records until it is complete."""
    target_offset = batches // PARTITIONS * BATCH_RECORDS
    reached = dict.fromkeys(range(PARTITIONS), 0)
    with connected(address) as (connection, read_response):
        while min(reached.values()) < target_offset:
            for partition, end in ends(connection, read_response):
                offset = reached[partition]
                if offset >= (end if end == target_offset else end - behind):
                    continue
                connection.sendall(fetch_frame(partition, offset))
                found, _ = fetch.RESPONSE_DECODERS[FETCH_VERSION](read_response(), LEGACY_HEADER_BYTES)
                (data,) = found.responses[0].partitions
                assert not data.error_code, f"error {data.error_code} at {partition}:{offset}"
                reached[partition] = checked_end(data.records, offset)
            time.sleep(0.02)
    pipe.send((sum(reached.values()),))
    pipe.poll(None)


def ends(connection: socket.socket, read_response: Callable[[], memoryview]) -> list[tuple[int, int]]:
    """Return the end offset of each partition."""
    requested = [list_offsets.ListOffsetsPartition(partition, timestamp=LATEST) for partition in range(PARTITIONS)]
    request = list_offsets.ListOffsetsRequest(-1, 0, [list_offsets.ListOffsetsTopic(PLAIN, requested)])
    connection.sendall(request_frame("list_offsets", LIST_OFFSETS_VERSION, 0, request))
    found, _ = list_offsets.RESPONSE_DECODERS[LIST_OFFSETS_VERSION](read_response(), LEGACY_HEADER_BYTES)
    return [(one.partition_index, one.offset) for one in found.topics[0].partitions]


@functools.cache
def fetch_head(partition: int) -> fetch.FetchPartition:
    return fetch.FetchPartition(partition, partition_max_bytes=FETCH_BYTES)


def fetch_frame(partition: int, offset: int) -> bytes:
    requested = fetch_head(partition)
    requested.fetch_offset = offset
    request = fetch.FetchRequest(
        max_wait_ms=100, min_bytes=1, max_bytes=FETCH_BYTES, topics=[fetch.FetchTopic(PLAIN, partitions=[requested])]
    )
    return request_frame("fetch", FETCH_VERSION, 0, request)


def checked_end(records: bytes | memoryview | None, offset: int) -> int:
    """Check that the batches are contiguous and intact, and return the offset after the last complete one."""
    left = memoryview(records or b"")
    while len(left) >= CRC_FROM and len(left) >= (size := 12 + _SIZE.unpack_from(left, 8)[0]):
        header = read_header(left[:size])
        assert header.base_offset == offset, f"{header.base_offset} follows {offset - 1}"
        assert crc32c(left[CRC_FROM:size]) == struct.unpack_from(">I", left, CRC_POSITION)[0]
        offset, left = header.last_offset + 1, left[size:]
    return offset


@contextmanager
def connected(address: str) -> Iterator[tuple[socket.socket, Callable[[], memoryview]]]:
    """Yield a connection and a function that reads its next response."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as connection, connection.makefile("rb") as responses:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield connection, lambda: memoryview(responses.read(_SIZE.unpack(responses.read(_SIZE.size))[0]))
