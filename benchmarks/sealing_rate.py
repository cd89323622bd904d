"""Sealing throughput: `python -m benchmarks sealing_rate [--base COMMIT] [--events 10000000]`.

A separate process sends prebuilt batches to one topic with a schema on one node. Each checkout is measured twice:

- bisection finds the highest steady rate at which sealing keeps up with the closed splits;
- `--events` are sent at full speed, for the time until all are sealed, the CPU per event, and the memory used.

Events are JSON of about 100 bytes with a key and seven fields, of which three are declared, and 1 % are late. CPU time
covers the node and its merge workers. Memory is the node's RssAnon, which excludes mapped files. `--base` names an
older version, which runs with the same Python interpreter.
"""

import argparse
import json
import multiprocessing
import random
import socket
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, NamedTuple

from crc32c import crc32c

from benchmarks.runner.baseline import prepare_baseline
from benchmarks.runner.meters import cpu_s_by_pid, own_memory_mib
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from gateway.wire.messages import produce
from store.model.events import Record
from store.records.batches import CRC_FROM, CRC_POSITION, MAX_TIMESTAMP_POSITION, encode_batch, read_header
from tests.support.polling import wait_until
from tests.support.raw_kafka import request_frame
from tests.support.server_process import NodeProcess

TOPIC = "trades"
SCHEMA = {"price": "double", "qty": "long", "symbol": "string"}
BATCH_EVENTS, FRAMES, IN_FLIGHT_MAX = 1_000, 50, 8
PRODUCE_VERSION, HEADER_BYTES = 9, 5
BASE_TIMESTAMP_POSITION = MAX_TIMESTAMP_POSITION - 8
_SIZE, _TIME, _CRC = struct.Struct(">i"), struct.Struct(">q"), struct.Struct(">I")
LATENESS_MS, LATE_MS = 500, 5_000
SAMPLE_S = 0.1
DEADLINE_S = 1_800.0


class TopicCounts(NamedTuple):
    """Record counts of the topic. `closed_count` covers the splits that are closed but not yet sealed."""

    count: int
    closed_count: int
    sealed_count: int


class FloodResult(NamedTuple):
    """The measurements for sending `--events` at full speed."""

    events_per_s: float
    cpu_us: float
    peak_mib: float
    after_mib: float


OPTIONS = [
    option("--base", help="a commit or the folder of a checkout to compare with"),
    option("--events", type=int, default=2_000_000),
    option("--split-mib", type=int, default=32, help="size at which splits are cut"),
    option("--splits", type=int, default=6, help="number of splits to fill at each steady rate"),
    option("--low", type=int, default=5_000, help="lower bound of the search, in events/s"),
    option("--high", type=int, default=320_000, help="upper bound of the search, in events/s"),
    option("--precision", type=float, default=0.1, help="relative precision of the search"),
]


def run(args: argparse.Namespace) -> None:
    sides = {"this": Path(__file__).parents[1], **({"base": prepare_baseline(args.base)} if args.base else {})}
    rates = {name: highest_rate(name, checkout, args) for name, checkout in sides.items() if args.precision}
    floods = {name: flood(checkout, args) for name, checkout in sides.items() if args.events}
    print(f"{'':8}{'sustained':>14}{'all sealed':>14}{'CPU/event':>12}{'peak':>10}{'after':>10}")
    for name in sides:
        rate, took = rates.get(name, 0), floods.get(name, FloodResult(0, 0, 0, 0))
        print(
            f"{name:8}{rate:12,.0f}/s{took.events_per_s:12,.0f}/s{took.cpu_us:9.2f} us"
            f"{took.peak_mib:6.0f} MiB{took.after_mib:6.0f} MiB"
        )


def highest_rate(name: str, checkout: Path, args: argparse.Namespace) -> float:
    low, high = args.low, args.high
    while high / low > 1 + args.precision:
        rate = (low * high) ** 0.5
        is_kept_up = keeps_up(checkout, rate, args)
        print(f"{name}: {rate:,.0f} events/s {'sustained' if is_kept_up else 'not sustained'}", flush=True)
        low, high = (rate, high) if is_kept_up else (low, rate)
    return low


def keeps_up(checkout: Path, rate: float, args: argparse.Namespace) -> bool:
    """Return whether sealing and indexing each catch up at some point in the last third of a steady load."""
    with start_stream(checkout, args.split_mib) as node:
        seconds = args.splits * args.split_mib * (1 << 20) / EVENT_BYTES / rate
        with run_feeder(node, rate, int(rate * seconds) + BATCH_EVENTS) as is_feeding:
            wait_until(lambda: read_counts(node).count or not is_feeding(), what="the first event")
            start, is_sealed, is_indexed = time.perf_counter(), False, False
            while (passed_s := time.perf_counter() - start) < seconds:
                time.sleep(SAMPLE_S)
                if passed_s > seconds * 2 / 3:
                    is_sealed = is_sealed or not read_counts(node).closed_count
                    is_indexed = is_indexed or node.metric("timesplit_live_lag_records") < rate
            return is_sealed and is_indexed and read_counts(node).count > 0.95 * rate * seconds


def flood(checkout: Path, args: argparse.Namespace) -> FloodResult:
    with start_stream(checkout, args.split_mib) as node:
        start, cpu_s, peak_mib = time.perf_counter(), cpu_s_by_pid([node.pid]), 0.0
        with run_feeder(node, 0, args.events) as is_feeding:
            while is_feeding() or (state := read_counts(node)).closed_count:
                peak_mib = max(peak_mib, own_memory_mib(node.pid))
                assert time.perf_counter() - start < DEADLINE_S, f"{read_counts(node)} after {DEADLINE_S:.0f} s"
                time.sleep(SAMPLE_S)
        # The watermark advances to the end only if the sealed split has an event.
        node.post_json(f"/api/v1/topics/{TOPIC}/records", {"records": [{"value": {}}]})
        node.post_json(f"/api/v1/topics/{TOPIC}/splits/seal", {})
        took_s, cpu_s = time.perf_counter() - start, cpu_s_by_pid([node.pid]) - cpu_s
        state = read_counts(node)
        assert state.sealed_count == args.events + 1, f"{state} of {args.events} events"
        time.sleep(1)
        after_mib = own_memory_mib(node.pid)
    return FloodResult(args.events / took_s, cpu_s / args.events * 1e6, peak_mib, after_mib)


@contextmanager
def start_stream(checkout: Path, split_mib: int) -> Iterator[NodeProcess]:
    """Start a node from a checkout, and create the topic."""
    with start_node(source=checkout) as node:
        configs = {"split.bytes": str(split_mib << 20), "lateness.ms": str(LATENESS_MS)}
        node.post_json("/api/v1/topics", {"name": TOPIC, "schema": SCHEMA, "configs": configs})
        yield node


@contextmanager
def run_feeder(node: NodeProcess, rate: float, count: int) -> Iterator[Callable[[], bool]]:
    """Feed the topic from another process, and yield a function that returns whether that process still runs."""
    feeder = multiprocessing.get_context("spawn").Process(target=feed, args=(node.kafka, rate, count), daemon=True)
    feeder.start()
    try:
        yield feeder.is_alive
    finally:
        feeder.terminate()
        feeder.join()


def feed(address: str, rate: float, count: int) -> None:
    """Send `count` events at `rate` per second (0 for full speed), and wait until all are acknowledged."""
    host, port = address.rsplit(":", 1)
    frames = [TimestampedFrame(number) for number in range(FRAMES)]
    start, response_count = time.perf_counter(), 0
    with socket.create_connection((host, int(port))) as connection, connection.makefile("rb") as responses:
        for number in range(count // BATCH_EVENTS):
            if rate and (early_s := start + number * BATCH_EVENTS / rate - time.perf_counter()) > 0:
                time.sleep(early_s)
            if number - response_count == IN_FLIGHT_MAX:
                read_response(responses)
                response_count += 1
            connection.sendall(frames[number % FRAMES].at(int(time.time() * 1000)))
        for _ in range(response_count, count // BATCH_EVENTS):
            read_response(responses)


class TimestampedFrame:
    """A prebuilt produce request whose timestamps are set when it is sent."""

    def __init__(self, number: int, *, partition: int = 0, rows: Sequence[Record] = ()) -> None:
        rng = random.Random(number)
        rows = rows or [
            Record(
                row,
                LATE_MS if row % 100 else 0,
                b"key-%d" % (row % 1000),
                make_value(number * BATCH_EVENTS + row, rng),
            )
            for row in range(BATCH_EVENTS)
        ]
        batch = encode_batch(rows, base_offset=0)
        data = [produce.PartitionProduceData(partition, memoryview(batch))]
        request = produce.ProduceRequest(None, -1, 30_000, [produce.TopicProduceData(TOPIC, partition_data=data)])
        self._frame = bytearray(request_frame("produce", PRODUCE_VERSION, 0, request))
        begin = self._frame.index(batch)
        self._batch = memoryview(self._frame)[begin : begin + len(batch)]

    def at(self, now_ms: int) -> bytearray:
        """Return the request with its timestamps shifted so that the newest is `now_ms`."""
        header = read_header(self._batch)
        _TIME.pack_into(
            self._batch, BASE_TIMESTAMP_POSITION, header.base_timestamp_ms + now_ms - header.max_timestamp_ms
        )
        _TIME.pack_into(self._batch, MAX_TIMESTAMP_POSITION, now_ms)
        _CRC.pack_into(self._batch, CRC_POSITION, crc32c(self._batch[CRC_FROM:]))
        return self._frame


def read_response(responses: BinaryIO) -> None:
    (size,) = _SIZE.unpack(responses.read(_SIZE.size))
    response, _ = produce.RESPONSE_DECODERS[PRODUCE_VERSION](memoryview(responses.read(size)), HEADER_BYTES)
    (partition,) = response.responses[0].partition_responses
    assert not partition.error_code, partition


def make_value(number: int, rng: random.Random) -> bytes:
    return json.dumps(
        {
            "symbol": f"SYM{min(999, int(rng.paretovariate(0.5)))}",
            "price": round(rng.random() * 500, 2),
            "qty": rng.randint(1, 999),
            "side": "buy",
            "venue": "XNYS",
            "id": number,
            "is_auction": False,
        }
    ).encode()


# The size of an event as a split counts it: value, key and record overhead.
EVENT_BYTES = 130


def read_counts(node: NodeProcess) -> TopicCounts:
    splits = node.get_json(f"/api/v1/topics/{TOPIC}/splits")["splits"]
    counts = {state: sum(split["count"] for split in splits if split["state"] == state) for state in STATES}
    return TopicCounts(sum(counts.values()), counts["sealing"], counts["historic"])


STATES = ("open", "sealing", "historic")
