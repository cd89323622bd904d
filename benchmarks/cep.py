"""CPU per event of a `cep` worker (merge, OHLC, transactional output), compared with a stock Faust agent.

    python -m benchmarks cep [--events 1000000] [--faust-events 20000] [--only pipeline|windows|cep|faust] [--profile F]
                             [--decoding members|strict|strict-whole|filled|filled-whole]

The input is JSON market ticks of about 50 bytes with 100 keys, 1 ms apart, in windows of 10 s. Three rates are reported
in events per CPU-second: the pipeline without a broker (record batches, merge, windows, JSON rows), a `cep` worker that
reads from a node, and a stock Faust agent with a tumbling table that reads from the same node. Startup is excluded: CPU
time runs from when a worker has joined until its last row is written.

`--decoding` selects the work of the store's decoder:

- `members`: none, because the app is not strict and names only members of the JSON values.
- `strict`: it decodes the attributes that the app names, and nothing else is parsed.
- `strict-whole`: the app also has a function, so it gets all members and all declared attributes.
- `filled`: the app is not strict and aggregates a computed attribute.
- `filled-whole`: it also has a function, so the computed attribute must not become a member.
"""

import argparse
import cProfile
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import orjson
from confluent_kafka import Consumer, Producer, TopicPartition

import cep
from benchmarks.apps.bars_plan import DECODINGS, make_bars
from benchmarks.runner.meters import own_cpu_s
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from cep.dsl.streams import MergeContext, MergePlan, Stream
from cep.engine.attribute_usage import find_usage
from cep.engine.columns import Columns
from cep.engine.graph import EVENTS
from cep.engine.input_decoder import InputDecoder
from cep.engine.pins import Pin, pack_declarations, select_declarations
from cep.engine.pipeline import Pipeline
from cep.engine.readers import ReadResult
from cep.engine.records import decode_events, encode_row
from cep.model.events import NEVER_MS, Batch
from cep.runtime.gc_tuning import raise_gc_threshold
from store.model.events import Record
from store.model.schema import Schema
from store.records.batches import encode_batch, read_header
from tests.support.server_process import NodeProcess

T0 = 1_700_000_000_000
WINDOW_MS = 10_000
KEYS = 100
BATCH = 8_192
BATCH_OF_VIEW = 1_000
PARTITIONS = 8
DEADLINE_S = 300.0
SCHEMA = {"sym": "string", "px": "double", "qty": "long", "venue": "string"}
COMPUTED = {"notional": "double = px * qty"}
ROOT = Path(__file__).parent.parent


@dataclass(slots=True)
class MarketTick:
    """The fields of a consumer record that `cep` reads."""

    partition: int
    offset: int
    timestamp: int
    value: bytes
    headers: Sequence[tuple[str, bytes]] = (("timesplit.origin", b"3:12345"),)
    key: bytes | None = None


def ticks(count: int) -> Iterator[MarketTick]:
    rng = random.Random(7)
    for n in range(count):
        value = {
            "sym": f"S{rng.randrange(KEYS):03d}",
            "px": round(rng.uniform(90, 110), 2),
            "qty": rng.randrange(1, 900),
        }
        yield MarketTick(n % PARTITIONS, n // PARTITIONS, T0 + n, orjson.dumps(value | {"venue": "XETRA"}))


def get_schema(decoding: str) -> dict[str, str]:
    return SCHEMA | COMPUTED if decoding.startswith("filled") else SCHEMA


def measure_pipeline(input_ticks: Sequence[MarketTick], decoding: str) -> float:
    plan = MergePlan(topics=("ticks",), is_committed=True, lateness_ms=0, idle_ms=0)
    node = make_bars(Stream(MergeContext(plan, runner=None), EVENTS), decoding, WINDOW_MS).node
    pipeline = Pipeline([0], [node], complete_ms=[NEVER_MS], emitted_ms=NEVER_MS)
    usage = find_usage([node], 1)
    declared = select_declarations(Schema.of(get_schema(decoding)), None if usage.whole_streams else usage.get_names(0))
    is_strict = decoding.startswith("strict")
    pin = Pin("", pack_declarations(declared), is_strict=is_strict, is_corrected=True, converts_values=True)
    decoder = InputDecoder(pin, usage, 0)
    responses = [
        [
            record_batch(input_ticks[n : n + BATCH_OF_VIEW], n)
            for n in range(first, min(first + BATCH, len(input_ticks)), BATCH_OF_VIEW)
        ]
        for first in range(0, len(input_ticks), BATCH)
    ]
    raise_gc_threshold()
    start = time.process_time()
    size = rows = 0
    for response in responses:
        columns = Columns(0)
        for batch in response:
            columns.add(batch, read_header(batch), 0)
        decoder.decode(columns)
        events, late = decode_events(columns, 0)
        pipeline.feed(0, ReadResult(events, late, columns.timestamps[-1]))
        for row in pipeline.step()[1][0]:
            rows += 1
            size += len(encode_row(row))
    assert rows == len(input_ticks) // WINDOW_MS * KEYS, (rows, size)
    return len(input_ticks) / (time.process_time() - start)


def record_batch(input_ticks: Sequence[MarketTick], base_offset: int) -> bytes:
    """Build a record batch like those that a view returns."""
    rows = [Record(base_offset + n, one.timestamp, None, one.value, one.headers) for n, one in enumerate(input_ticks)]
    return encode_batch(rows, base_offset=base_offset)


def measure_windows(input_ticks: Sequence[MarketTick]) -> Iterator[tuple[str, float]]:
    """Measure the operator of each window type on events that are already in memory."""
    plan = MergePlan(topics=("ticks",), is_committed=True, lateness_ms=0, idle_ms=0)
    keyed = Stream(MergeContext(plan, runner=None), EVENTS).group_by("sym")
    parts = [input_ticks[first : first + BATCH] for first in range(0, len(input_ticks), BATCH)]
    batches = [Batch(sorted(decode_events(part, 0)[0]), part[-1].timestamp) for part in parts]
    minute, second = keyed.tumbling("1m"), keyed.tumbling("1s")
    kinds = [minute, second, keyed.hopping("1m", every="1s"), keyed.sliding("10s"), keyed.session("300ms")]
    for windowed in [*kinds, keyed.count_window(100)]:
        for aggregate in (cep.count(), cep.ohlc("px"), cep.p90("px")):
            node = windowed.agg(aggregate, name=f"{windowed.kind.label} {aggregate.columns[0]}").node
            operator = node.make()
            start = time.process_time()
            for batch in batches:
                operator.feed(batch)
            yield node.name, len(input_ticks) / (time.process_time() - start)


def load(node: NodeProcess, topic: str, input_ticks: Sequence[MarketTick], schema: dict[str, str] = SCHEMA) -> None:
    node.post_json("/api/v1/topics", {"name": topic, "partitions": PARTITIONS, "schema": schema})
    producer = Producer({"bootstrap.servers": node.kafka, "linger.ms": 20, "queue.buffering.max.messages": 1_000_000})
    for n, tick in enumerate(input_ticks):
        producer.produce(topic, tick.value, partition=tick.partition, timestamp=tick.timestamp)
        if n % 10_000 == 0:
            producer.poll(0)
    assert producer.flush(60) == 0


@contextmanager
def worker(
    node: NodeProcess, kind: str, folder: Path, *, python: Path | None = None, source: Path = ROOT, **variables: str
) -> Iterator[tuple[int, Path]]:
    """Run a benchmark app as a worker with extra environment variables, and yield its pid and log file.

    The product is imported from `source`. Variables that would connect Quix Streams to its cloud are removed.
    """
    log = folder / f"{kind}.log"
    inherited = {name: value for name, value in os.environ.items() if not name.lower().startswith("quix__")}
    environment = {**inherited, "BROKER": node.kafka, "DATADIR": str(folder / kind), **variables}
    environment["PYTHONPATH"] = str(ROOT)
    arguments = ["-m", f"benchmarks.apps.{kind}", "worker", "--without-web", "-l", "info"]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [python or sys.executable, *arguments], env=environment, cwd=source, stdout=output, stderr=output
        )
    try:
        yield process.pid, log
    finally:
        process.terminate()
        try:
            process.wait(15)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def wait_until(what: str, condition: Callable[[], bool], log: Path) -> None:
    end = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"{what}: {log.read_text()[-3000:]}")
        time.sleep(0.02)


def end_offset(consumer: Consumer, topic: str) -> int:
    return consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=10, cached=False)[1]


def load_sealed(node: NodeProcess, input_ticks: Sequence[MarketTick], schema: dict[str, str] = SCHEMA) -> None:
    load(node, "ticks", input_ticks, schema)
    node.post_json("/api/v1/topics/ticks/splits/seal", None)


def measure_until(
    node: NodeProcess, started: tuple[int, Path], topic: str, row_count: int
) -> tuple[float, float, float]:
    """Return the worker's CPU, the node's CPU and the wall time, in seconds, until the topic has `row_count` rows."""
    pid, log = started
    consumer = Consumer({"bootstrap.servers": node.kafka, "group.id": "bench"})
    wait_until("start", lambda: "starts at" in log.read_text(), log)
    cpu, of_node, wall = own_cpu_s(pid), own_cpu_s(node.pid), time.perf_counter()
    wait_until("rows", lambda: end_offset(consumer, topic) >= row_count, log)
    spent = own_cpu_s(pid) - cpu, own_cpu_s(node.pid) - of_node, time.perf_counter() - wall
    consumer.close()
    return spent


def measure_cep(
    node: NodeProcess, input_ticks: Sequence[MarketTick], folder: Path, profile: str | None, decoding: str = "members"
) -> tuple[float, float, float]:
    """Return the events per CPU-second of the worker and of the node, and the events per second of wall time."""
    load_sealed(node, input_ticks, get_schema(decoding))
    with worker(node, "bars", folder, PROFILE=profile or "", DECODING=decoding) as started:
        spent = measure_until(node, started, "bars", len(input_ticks) // WINDOW_MS * KEYS)
    return len(input_ticks) / spent[0], len(input_ticks) / spent[1], len(input_ticks) / spent[2]


def measure_faust(node: NodeProcess, input_ticks: Sequence[MarketTick], folder: Path) -> float:
    load(node, "plain-ticks", input_ticks)
    with worker(node, "stock", folder) as (pid, log):
        wait_until("start", lambda: "counted 1000" in log.read_text(), log)
        cpu = own_cpu_s(pid)
        wait_until("end", lambda: f"counted {len(input_ticks)}" in log.read_text(), log)
        spent = own_cpu_s(pid) - cpu
    first = min(int(n) for n in re.findall(r"counted (\d+)", log.read_text()))
    return (len(input_ticks) - first) / spent


OPTIONS = [
    option("--events", type=int, default=1_000_000),
    option("--faust-events", type=int, default=20_000),
    option("--only", choices=("pipeline", "windows", "cep", "faust")),
    option("--decoding", choices=DECODINGS, default="members"),
    option("--profile", help="write a cProfile of the pipeline, or of the cep worker, to this file"),
]


def run(args: argparse.Namespace) -> None:
    input_ticks = list(ticks(args.events))
    print(
        f"{len(input_ticks):,} ticks of {sum(len(t.value) for t in input_ticks) / len(input_ticks):.0f} bytes,"
        f" {KEYS} keys"
    )
    speeds: dict[str, float] = {}
    if args.only in {None, "pipeline"}:
        profile = cProfile.Profile() if args.profile and args.only else None
        if profile:
            profile.enable()
        speeds["pipeline"] = measure_pipeline(input_ticks, args.decoding)
        if profile:
            profile.disable()
            profile.dump_stats(args.profile)
        print(f"pipeline alone          {speeds['pipeline']:>10,.0f} events per CPU-second")
    if args.only == "windows":
        for name, speed in measure_windows(input_ticks):
            print(f"{name:<32} {speed:>10,.0f} events per CPU-second")
    if args.only in {None, "cep", "faust"}:
        with start_node() as node:
            folder = node.data.parent
            if args.only != "faust":
                speeds["cep"], of_node, wall = measure_cep(node, input_ticks, folder, args.profile, args.decoding)
                print(f"cep worker              {speeds['cep']:>10,.0f} events per CPU-second ({wall:,.0f}/s wall)")
                print(f"node serving it         {of_node:>10,.0f} events per CPU-second")
            if args.only != "cep":
                speeds["faust"] = measure_faust(node, input_ticks[: args.faust_events], folder)
                print(f"stock Faust, table      {speeds['faust']:>10,.0f} events per CPU-second")
    if {"cep", "faust"} <= speeds.keys():
        print(f"ratio                   {speeds['cep'] / speeds['faust']:>10.0f}")
