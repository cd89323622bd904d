"""A complete standalone node with real files, time services and a fake clock."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from raft.configuration import Peer
from raft.interfaces import NodeId
from sharding.api.partitions import PartitionApi
from sharding.api.streams import SplitDescription
from sharding.api.topics import NewTopic, Topic
from sharding.errors import NotLeaderError
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.model.schema import Schema
from store.model.ticks import Tick
from tests.support.emissions import Event, emitted_ticks
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import COMPONENTS, NodeInstance
from tests.support.partitions import append_with_retry, read_view_records
from tests.support.polling import until_true

LOG = logging.getLogger("test")
DEADLINE_S = 120.0  # generous for a busy machine, but below the test timeout


class TimeNode:
    """A started node; `services` are its time services."""

    def __init__(self, instance: NodeInstance, clock: FakeClock) -> None:
        self.instance = instance
        self.node = instance.node
        self.clock = clock
        self.services = instance.services

    async def create(self, name: str = "t", partitions: int = 2, **configs: str) -> Topic:
        named = {key.replace("_", "."): text for key, text in configs.items()}
        schema = Schema.of({"n": "long", "x": "double", "word": "string"}, ["n", "x"])
        return await self.node.topic_admin.create_topic(
            NewTopic(name=name, partitions=partitions, configs=named, schema=schema)
        )

    async def append(self, topic: Topic, partition: int, timestamps: Sequence[int]) -> int:
        """Produce one batch, retrying after a cut as a client does, and return its base offset."""
        rows = [
            Record(i, ts, b"k%d" % (ts % 7), value_of(ts, partition), (("h", b"%d" % i),))
            for i, ts in enumerate(timestamps)
        ]
        result = await append_with_retry(lambda: self.node.partitions.get(topic, partition), rows, self.clock.now_ms)
        return result.base_offset

    def view(self, topic: Topic, kind: ViewKind, index: int = 0) -> PartitionApi:
        return self.node.partitions.get(self.node.topics.get(f"{topic.name}.{kind.value}"), index)

    async def read(
        self, topic: Topic, kind: ViewKind, index: int = 0, offset: int = 0, bytes_max: int | None = None
    ) -> list[Record]:
        return await read_view_records(self.view(topic, kind, index), offset, bytes_max)

    def ticks(self, topic: Topic) -> list[Tick]:
        """Return every tick, starting with tick 0."""
        return emitted_ticks(self.services, topic.topic_id.bytes)

    async def until(self, condition: Callable[[], object], *, step_ms: int = 10, what: str = "the condition") -> None:
        """Advance the clock until the condition is true."""

        await until_true(condition, deadline_s=DEADLINE_S, what=what, clock=self.clock, step_ms=step_ms)

    async def seal(self, topic: Topic) -> SplitDescription | None:
        sealing = asyncio.ensure_future(self.node.streams.get(topic.name).seal())
        await self.until(sealing.done, what="the split is sealed")
        return await sealing

    async def merge_runs(self) -> None:
        """Run all merges that are due, after waiting for any seal and its cleanup, which would block them."""
        led, sealer = self.services.topics.list_led, self.services.sealer
        await self.until(lambda: not any(sealer.is_busy(one.topic_id) for one in led()), what="nothing is being sealed")
        await self.services.run_merges.check()

    async def ready(self, topic: Topic) -> None:
        """Wait until a restarted node serves the topic's views."""
        await self.until(lambda: self.is_served(topic), what="the views are ready")

    def is_served(self, topic: Topic) -> bool:
        """Return whether every view partition is served and the ticks view is up to date."""
        ledger = self.services.topics.by_id[topic.topic_id.bytes].live.ledger
        try:
            for index in range(topic.partition_count):
                self.view(topic, ViewKind.KEYED, index)
            return self.view(topic, ViewKind.TICKS).high_watermark == ledger.last.number
        except NotLeaderError:
            return False

    def is_at_tick(self, topic: Topic, number: int) -> bool:
        """Return whether the views are served and tick `number` is the latest."""
        last = self.services.topics.by_id[topic.topic_id.bytes].live.ledger.last.number
        return last == number == self.ticks(topic)[-1].number and self.is_served(topic)

    async def settle(self, topic: Topic) -> None:
        """Wait until all events are final and visible in the views."""

        def is_settled() -> bool:
            local = self.services.topics.by_id[topic.topic_id.bytes]
            chains = [chain for _, chain in self.services.topics.shards_and_chains(local.topic)]
            last = self.services.topics.last_tick(local.topic)
            greatest = max(chain.newest.greatest_ms for chain in chains)
            local.live.end_deferral()
            is_indexed = local.live.lag == 0 and local.live.ledger.last.number == last.number
            return last.watermark_ms >= greatest and is_indexed and self.is_served(topic)

        await self.until(is_settled, what="everything is final")


def value_of(timestamp_ms: int, partition: int) -> bytes:
    return b'{"n":%d,"x":%d.5,"word":"w%d"}' % (timestamp_ms % 1000, timestamp_ms % 100, partition)


def origin_of(record: Record) -> tuple[Event, bool]:
    """Return the event that a view record came from, and whether the event is late."""
    headers = dict(record.headers)
    partition, offset = (headers["timesplit.origin"] or b"").split(b":")
    return (record.timestamp_ms, int(partition), int(offset)), "timesplit.late" in headers


@asynccontextmanager
async def time_node(
    folder: Path,
    clock: FakeClock,
    *,
    is_merged_in_process: bool = False,
    segment_bytes: int = 4 << 20,
    **options: object,
) -> AsyncIterator[TimeNode]:
    """`options` are components of a `NodeInstance`, or else fields of `SealingSettings`."""
    components = {name: options.pop(name) for name in options.keys() & COMPONENTS.keys()}
    runners = {"run_merge": None, "merge_runs": None} if is_merged_in_process else {}
    instance = NodeInstance(
        Peer(NodeId(1), "disk"),
        folder,
        seed=clock.now_ms(),
        now_ms=clock.now_ms,
        server={"auto_create_topics": False, "segment_bytes": segment_bytes},
        node={"drain_timeout_ms": 5_000},
        sealing={"check_ms": 10, "retry_ms": 20, "monotonic_ms": clock.now_ms, **runners, **options},
        # A recovery hold would take each jump of the clock for a stall.
        is_embedded=True,
        **components,
    )
    try:
        await instance.start()
        yield TimeNode(instance, clock)
    finally:
        await instance.stop()
