"""A `MemoryCluster` with time services on every node, and helpers to append, read views and seal."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

from sharding.api.partitions import PartitionApi
from sharding.api.topics import Topic
from sharding.errors import NotLeaderError
from sharding.shards.admission import TopicPolicy
from sharding.shards.partition import Partition
from sharding.shards.read_barriers import ConfirmedRejections
from sharding.streams.runs.sealer import SealingSettings
from sharding.streams.stream import TopicStream
from sharding.streams.time_services import TimeServices, TimeSettings
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.model.schema import Schema
from store.model.ticks import Tick
from tests.support.emissions import emitted_ticks
from tests.support.environments import merge_in_thread, merge_runs_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.memory_cluster import LOG, MemoryCluster
from tests.support.partitions import append_with_retry, read_view_records
from tests.support.polling import until_true
from tests.support.time_node import DEADLINE_S, value_of

NO_BUCKET = SimpleNamespace(storage=SimpleNamespace(client=None))
SCHEMA = Schema.of({"n": "long", "x": "double", "word": "string"}, ["n", "x"])


class TimeCluster:
    """`services` holds the time services by node id. Appends go to the partition's leader."""

    def __init__(self, memory: MemoryCluster, clock: FakeClock) -> None:
        self.memory = memory
        self.clock = clock
        self.services: dict[int, TimeServices] = {}

    async def start(self, node_id: int, **sealing: object) -> None:
        node = self.memory.nodes[node_id]
        settings = SealingSettings(
            topics_folder=node.folder / "topics",
            check_ms=10,
            retry_ms=20,
            **{
                "run_merge": merge_in_thread,
                "merge_runs": merge_runs_in_thread,
                "monotonic_ms": self.clock.now_ms,
                **sealing,
            },
        )
        self.services[node_id] = TimeServices(node, TimeSettings(sealing=settings), NO_BUCKET, logger=LOG)
        await self.services[node_id].start()

    async def stop(self, node_id: int) -> None:
        await self.services.pop(node_id).close()
        self.memory.nodes[node_id].peers.handlers.clear()

    async def create(self, name: str = "t", shards: Sequence[int] = (1, 2), **configs: str) -> Topic:
        texts = {"schema": SCHEMA.schema_text(), "aggregates": SCHEMA.aggregates_text()}
        topic = await self.memory.create(name, shards, **texts, **configs)
        await self.until(lambda: all(self.local_topic(node_id, topic) is not None for node_id in self.services))
        return topic

    def local_topic(self, node_id: int, topic: Topic):
        return self.services[node_id].topics.by_id.get(topic.topic_id.bytes)

    def leader_of(self, topic: Topic, partition: int) -> int | None:
        record = self.memory.nodes[1].catalog.topics[topic.topic_id.bytes]
        return self.memory.groups[record.shards[partition]].leader

    async def append(self, topic: Topic, partition: int, timestamps: Sequence[int]) -> int:
        rows = [
            Record(i, ts, b"k%d" % (ts % 7), value_of(ts, partition), (("h", b"%d" % i),))
            for i, ts in enumerate(timestamps)
        ]

        def leader_partition() -> Partition:
            record = self.memory.nodes[1].catalog.topics[topic.topic_id.bytes]
            shard = self.memory.nodes[self.leader_of(topic, partition)].shards[record.shards[partition]]
            chain = shard.state.chains[topic.topic_id.bytes, partition]
            return Partition(
                topic, partition, shard, chain, TopicPolicy.from_configs(topic.configs), ConfirmedRejections()
            )

        return (await append_with_retry(leader_partition, rows, self.clock.now_ms)).base_offset

    def stream(self, node_id: int, topic: Topic) -> TopicStream:
        stream = self.services[node_id].stream(topic)
        assert isinstance(stream, TopicStream)
        return stream

    def view(self, node_id: int, topic: Topic, kind: ViewKind, index: int = 0) -> PartitionApi:
        view = self.memory.nodes[node_id].topics.get(f"{topic.name}.{kind.value}")
        return self.services[node_id].view_partition(view, topic, index)

    async def ready_view(self, node_id: int, topic: Topic, kind: ViewKind, index: int = 0) -> PartitionApi:
        """Wait until the node serves the view partition, and return it."""

        def is_served() -> bool:
            with suppress(NotLeaderError):
                self.view(node_id, topic, kind, index)
                return True
            return False

        await until_true(is_served, deadline_s=DEADLINE_S, what=f"node {node_id} serves {kind} {index}")
        return self.view(node_id, topic, kind, index)

    async def read(
        self, node_id: int, topic: Topic, kind: ViewKind, index: int = 0, offset: int = 0, bytes_max: int = 2000
    ) -> list[Record]:
        """Fetch a view from `offset` to the high watermark, `bytes_max` at a time."""
        return await read_view_records(await self.ready_view(node_id, topic, kind, index), offset, bytes_max)

    def visible_tick(self, node_id: int, topic: Topic, partition: int) -> int:
        """Return the last tick visible in the partition's views on this node, or -1 if it does not serve them."""
        node = self.memory.nodes[node_id]
        shard = node.shards[node.catalog.topics[topic.topic_id.bytes].shards[partition]]
        number = self.services[node_id].visible_ticks.find_last_visible(topic.topic_id.bytes, shard)
        return -1 if number is None else number

    def ticks(self, node_id: int, topic: Topic) -> list[Tick]:
        return emitted_ticks(self.services[node_id], topic.topic_id.bytes)

    async def until(self, condition: Callable[[], object], *, step_ms: int = 10, what: str = "the condition") -> None:
        """Advance the clock until the condition is true."""

        await until_true(condition, deadline_s=DEADLINE_S, what=what, clock=self.clock, step_ms=step_ms)

    async def settle(self, topic: Topic) -> None:
        """Wait until all events are final, and every node that is not cut off has indexed them."""
        nodes = [one for one in self.services if one not in self.memory.cut_off]

        def is_settled() -> bool:
            leader = self.leader_of(topic, 0)
            if leader is None or leader not in self.services:
                return False
            services = self.services[leader]
            local = self.local_topic(leader, topic)
            last = services.topics.last_tick(local.topic)
            greatest = max(
                self.memory.groups[shard].leader is not None
                and self.memory.leader_shard(shard).state.chains[topic.topic_id.bytes, p].newest.greatest_ms
                for p, shard in enumerate(local.topic.shards)
            )
            if last.watermark_ms < greatest:
                return False
            return all(self._is_indexed(one, topic, last) for one in nodes)

        await self.until(is_settled, what="everything is final")

    def _is_indexed(self, node_id: int, topic: Topic, last: Tick) -> bool:
        local = self.local_topic(node_id, topic)
        if local is None or local.live_index is None:
            return False
        local.live.end_deferral()
        return local.live.lag == 0 and local.live.ledger.last.number == last.number

    async def seal(self, topic: Topic, node_id: int | None = None):
        leader = node_id or self.leader_of(topic, 0)
        sealing = asyncio.ensure_future(self.stream(leader, topic).seal())
        await self.until(sealing.done, what="the split is sealed")
        return await sealing


@asynccontextmanager
async def time_cluster(
    folder: Path, *, leaders: Sequence[int] = (1, 2), count: int = 3, **sealing: object
) -> AsyncIterator[TimeCluster]:
    clock = FakeClock()
    memory = MemoryCluster(folder, clock.now_ms, count=count)
    await memory.add_shards(*leaders)
    cluster = TimeCluster(memory, clock)
    for node_id in memory.nodes:
        await cluster.start(node_id, **sealing)
    try:
        yield cluster
    finally:
        for services in cluster.services.values():
            await services.close()
