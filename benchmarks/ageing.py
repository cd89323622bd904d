"""The cost of age: `python -m benchmarks ageing year|month [--seals N] [--objects]`.

A young node seals 24 splits of each stream, and an old one a year or a month of them. Each is a process with a server's
assembly and defaults, but without listeners. Before each seal, its wall clock jumps ahead by an hour and every
partition gets one batch. After it, runs are expired and merged, and the last hour is queried. The streams retain a
week. The packer's periods are shortened, because an hour passes in a fraction of a second.

The two nodes are then measured in alternating rounds, so that both see the same machine. Times are the CPU time of the
node's process, and a ratio is the median of the rounds' ratios. The exit status is 3 if any ratio reaches 2.
"""

import argparse
import asyncio
import gc
import multiprocessing
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from unittest.mock import patch

import uvloop

from benchmarks.runner.options import option
from benchmarks.runner.results import check_target
from oscompat.memory import anonymous_bytes
from sharding.api.cluster import NodeAddress
from sharding.api.topics import NewTopic, Topic
from sharding.node import Node
from sharding.packs import packer
from store.limits.heap import trim_heap
from store.model.events import Record, TimeRange
from store.model.queries import AggregateQuery, EventsQuery, Function, Measure, Order
from store.model.schema import Schema
from tests.support.partitions import append_with_retry
from timesplit.assembly import wiring
from timesplit.assembly.environment import Environment
from timesplit.config.memory import fit_settings_to_memory, read_memory_limit
from timesplit.config.settings import Settings

HOUR_MS = 3_600_000
RETAINED_HOURS = 168
# A merged split expires as a unit.
EXTRA_HOURS_MAX = RETAINED_HOURS // 10 + 2
YOUNG_SEALS = 24
BATCH_RECORDS = 4
RATIO_MAX = 2


class Scenario(NamedTuple):
    stream_count: int
    partition_count: int
    seal_count: int


SCENARIOS = {"year": Scenario(1, 6, 8_760), "month": Scenario(5, 60, 720)}


class JumpingClock:
    def __init__(self) -> None:
        self.ahead_ms = 0

    def __call__(self) -> int:
        return time.time_ns() // 1_000_000 + self.ahead_ms


class Workload:
    """The operations on one node, which run in its process."""

    def __init__(self, node: Node, clock: JumpingClock, topics: list[Topic]) -> None:
        assert node.time is not None
        self._node = node
        self._time = node.time
        self._clock = clock
        self._topics = topics
        self._hourly_count = BATCH_RECORDS * topics[0].partition_count
        self._last_hour = TimeRange()

    async def age(self, seal_count: int) -> None:
        for hour in range(1, seal_count + 1):
            await self.seal()
            if hour % 24 == 0:
                await self._node.maintenance.retention.expire_all()
            await self._time.expiry.check()
            while any(self._time.sealer.is_busy(one.topic_id.bytes) for one in self._topics):  # noqa: ASYNC110 - no event
                await asyncio.sleep(0.001)
            await self._time.run_merges.check()
            await self.query_last_hour()
            if hour % 240 == 0:
                print(f"{hour} of {seal_count} seals", file=sys.stderr)
        await self._time.collector.collect()
        for topic in self._topics:
            table = (await self._node.streams.get(topic.name).aggregate(AggregateQuery())).table
            hours = table["count"][0].as_py() / self._hourly_count
            if not min(seal_count, RETAINED_HOURS - 1) <= hours <= RETAINED_HOURS + EXTRA_HOURS_MAX:
                raise AssertionError(f"Topic {topic.name} has {hours} hours of events after {seal_count} seals.")

    async def seal(self) -> None:
        """Let an hour pass, write to all partitions, and seal all streams."""
        self._last_hour = TimeRange(first_ms=self._clock() + HOUR_MS // 2)
        self._clock.ahead_ms += HOUR_MS
        await self._append_everywhere()
        await asyncio.gather(*(self._node.streams.get(one.name).seal() for one in self._topics))

    async def append(self) -> None:
        await self._append(self._topics[0], 0)

    async def capture_checkpoints(self) -> None:
        for shard in self._node.shards.values():
            shard.state.capture()
        self._node.catalog.snapshot()

    async def measure_checkpoints_ms(self) -> float:
        """Measure checkpoints with their encoding, after appends that invalidate what the last ones have cached."""
        await self._append_everywhere()
        start_s = time.thread_time()
        for shard in self._node.shards.values():
            shard.state.snapshot()
        self._node.catalog.snapshot()
        return (time.thread_time() - start_s) * 1000

    async def query_last_hour(self) -> None:
        query = AggregateQuery(span=self._last_hour, measures=[Measure(Function.COUNT), Measure(Function.SUM, "v")])
        table = (await self._node.streams.get(self._topics[0].name).aggregate(query)).table
        assert table["count"][0].as_py() == self._hourly_count, table

    async def query_last_events(self) -> None:
        query = EventsQuery(order=Order.TIME_DESCENDING, limit_count=10)
        result = await self._node.streams.get(self._topics[0].name).events(query)
        assert sum([len(batch) async for batch in result.batches]) == query.limit_count

    async def measure_ms(self, operation: "Callable[[Workload], Awaitable[None]]", count: int) -> float:
        start_s = time.process_time()
        for _ in range(count):
            await operation(self)
        return (time.process_time() - start_s) * 1000 / count

    async def measure_memory_mib(self) -> float:
        gc.collect()
        trim_heap()
        return anonymous_bytes() / (1 << 20)

    async def describe_storage(self) -> str:
        run_count = sum(len(self._time.run_paths(one.topic_id.bytes)) for one in self._topics)
        pack_count = sum(len([*shard.history.files()]) for shard in self._node.shards.values())
        shard_bytes = sum(len(shard.state.snapshot()) for shard in self._node.shards.values())
        catalog_bytes = len(self._node.catalog.snapshot())
        return f"{run_count} runs, {pack_count} packs, {shard_bytes:,} B of shard state, {catalog_bytes:,} B of catalog"

    async def count_objects(self) -> Counter[str]:
        """Count the objects that the garbage collector tracks, and those that they refer to, by type."""
        tracked = gc.get_objects()
        found: dict[int, type[object]] = {id(one): type(one) for one in (*tracked, *gc.get_referents(*tracked))}
        return Counter(kind.__qualname__ for kind in found.values())

    async def _append_everywhere(self) -> None:
        await asyncio.gather(*(self._append(one, at) for one in self._topics for at in range(one.partition_count)))

    async def _append(self, topic: Topic, index: int) -> None:
        rows = [Record(at, self._clock(), b"key", b'{"v":%d.5}' % at, ()) for at in range(BATCH_RECORDS)]
        await append_with_retry(partial(self._node.partitions.get, topic, index), rows, self._clock)


# Each method with its arguments. Those that change the node come last.
MEASUREMENTS: dict[str, tuple[Any, ...]] = {
    "query of the last hour": (Workload.measure_ms, Workload.query_last_hour, 50),
    "query of the last 10 events": (Workload.measure_ms, Workload.query_last_events, 20),
    "all checkpoints, on the event loop": (Workload.measure_ms, Workload.capture_checkpoints, 20),
    "all checkpoints, with their encoding": (Workload.measure_checkpoints_ms,),
    "append": (Workload.measure_ms, Workload.append, 50),
    "seal of all streams, without the worker": (Workload.measure_ms, Workload.seal, 1),
}


class NodeHandle:
    """Starts a node's process, and calls methods of its `Workload`."""

    def __init__(self, folder: Path, scenario: Scenario) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, remote = context.Pipe()
        self._process = context.Process(target=run_node, args=(folder, scenario, remote), daemon=True)
        self._process.start()
        remote.close()

    def call(self, method: Callable[..., Awaitable[object]], *arguments: object) -> Any:
        self._pipe.send((method, arguments))
        return self._pipe.recv()

    def close(self) -> None:
        self._process.kill()
        self._process.join()


def run_node(folder: Path, scenario: Scenario, pipe: Connection) -> None:
    with patch.object(packer, "SWEEP_S", 2.0):
        uvloop.run(serve(folder, scenario, JumpingClock(), pipe))


async def serve(folder: Path, scenario: Scenario, clock: JumpingClock, pipe: Connection) -> None:
    settings = fit_settings_to_memory(Settings(data=str(folder)), read_memory_limit())
    environment = Environment(
        directory=wiring.open_directory(settings),
        on_failure=lambda _, error: sys.exit(str(error)),
        wall_ms=clock,
        overrides={packer.PackingSettings: {"check_ms": 200}},
    )
    assembly = wiring.wire_node(settings, environment)
    await assembly.start()
    node, schema = assembly.node, Schema.of({"v": "double"}, ["v"])
    await node.registration.register(NodeAddress(node_id=node.node_id, host="127.0.0.1", kafka_port=0, http_port=0))
    configs = dict.fromkeys(["retention.ms", "history.retention.ms"], str(RETAINED_HOURS * HOUR_MS))
    new = partial(NewTopic, partitions=scenario.partition_count, configs=configs, schema=schema)
    topics = [await node.topic_admin.create_topic(new(name=f"s{at}")) for at in range(scenario.stream_count)]
    workload = Workload(node, clock, topics)
    while True:
        method, arguments = await asyncio.to_thread(pipe.recv)
        pipe.send(await method(workload, *arguments))


def compare(young: NodeHandle, old: NodeHandle, round_count: int, *, lists_objects: bool) -> float:
    """Print the measurements of both nodes, and return the highest ratio."""
    rounds = {"anonymous memory, MiB": [[one.call(Workload.measure_memory_mib) for one in (young, old)]]}
    print(f"young: {young.call(Workload.describe_storage)}\nold: {old.call(Workload.describe_storage)}")
    if lists_objects:
        added = old.call(Workload.count_objects) - young.call(Workload.count_objects)
        print("more objects:", ", ".join(f"{count} {name}" for name, count in added.most_common(25)))
    for name, work in MEASUREMENTS.items():
        rounds[f"{name}, ms"] = [[one.call(*work) for one in (young, old)] for _ in range(round_count)]
    ratios = {name: median(after / before for before, after in pairs) for name, pairs in rounds.items()}
    print("\n| measure | young | old | ratio |\n|---|---|---|---|")
    for name, pairs in rounds.items():
        before, after = map(median, zip(*pairs, strict=True))
        print(f"| {name} | {before:.3g} | {after:.3g} | {ratios[name]:.2f} |")
    return max(ratios.values())


OPTIONS = [
    option("scenario", choices=SCENARIOS, help="8,760 seals of 6 partitions, or 720 seals of 300"),
    option("--seals", type=int, help="the number of seals of the old node, instead of the scenario's"),
    option("--young-seals", type=int, default=YOUNG_SEALS, help="the number of seals of the young node"),
    option("--objects", action="store_true", help="list the types of which the old node has more objects"),
    option("--rounds", type=int, default=21),
]


def run(args: argparse.Namespace) -> None:
    scenario, start_s = SCENARIOS[args.scenario], time.monotonic()
    seal_count = args.seals or scenario.seal_count
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(NodeHandle(Path(folder) / "young", scenario)) as young,
        closing(NodeHandle(Path(folder) / "old", scenario)) as old,
    ):
        old.call(Workload.age, seal_count)
        young.call(Workload.age, args.young_seals)
        print(
            f"{scenario.stream_count} x {scenario.partition_count} partitions, {args.young_seals} and {seal_count}"
            f" seals in {time.monotonic() - start_s:.0f} s"
        )
        check_target(
            compare(young, old, args.rounds, lists_objects=args.objects) < RATIO_MAX, f"ratios below {RATIO_MAX}"
        )
