"""A cluster of complete nodes with real files, and helpers for streams."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

import anyio

from gateway.http.app import build_app
from gateway.http.listen_socket import get_socket_address, listen
from gateway.http.server import HttpServer
from gateway.kafka.server import KafkaServer
from gateway.kafka.settings import KafkaSettings
from gateway.kafka.tunnel import serve_request
from sharding.api.streams import EventsResult, SplitDescription
from sharding.api.topics import NewTopic, Topic
from sharding.errors import NotLeaderError, OffsetNotAvailableError, SealingError, ShardingError, TimedOutError
from sharding.services.inserts import Inserts
from sharding.topics.batch_builder import NewRecord
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.model.queries import EventsQuery
from store.model.schema import Schema
from tests.support.node_cluster import NodeCluster, NodeInstance, wall_ms
from tests.support.partitions import read_view_records
from timesplit.observability.prometheus import Exposition

T = TypeVar("T")
SCHEMA = Schema.of({"n": "long"}, ["n"])
DEADLINE_S = 60.0


class TimeNodes(NodeCluster):
    """With `has_listeners`, `listeners` and `addresses` hold each node's Kafka and HTTP servers and addresses."""

    def __init__(self, folder: Path, size: int = 3, *, has_listeners: bool = False, **settings: object) -> None:
        super().__init__(size, folder=folder, shards_per_node=1, **settings)
        self.has_listeners = has_listeners
        self.listeners: dict[int, tuple[KafkaServer, HttpServer]] = {}
        self.addresses: dict[int, tuple[str, str]] = {}
        self.components = {
            "limits": {"initial_rebalance_delay_ms": 0},
            "sealing": {"check_ms": 20, "retry_ms": 50},
            "packing": {"check_ms": 50, "retry_ms": 50},
            **self.components,
        }

    async def _register(self, member: NodeInstance) -> None:
        if not self.has_listeners:
            await member.register()
            return
        kafka = KafkaServer(member.node, KafkaSettings())
        _, kafka_port = await kafka.start("127.0.0.1", 0)
        app = build_app(
            member.node,
            is_ready=lambda: True,
            render_metrics=Exposition().render,
            now_ms=wall_ms,
            rpc=member.node.shard_access.rpc,
            registry=member.registry,
            serve_kafka=partial(serve_request, kafka.context),
        )
        http, listening = HttpServer(app), listen("127.0.0.1", 0)
        await http.start(listening)
        _, http_port = get_socket_address(listening)
        self.listeners[member.node_id] = kafka, http
        self.addresses[member.node_id] = f"127.0.0.1:{kafka_port}", f"127.0.0.1:{http_port}"
        await member.register(kafka_port, http_port)

    async def stop(self, node_id: int) -> None:
        await self._close_listeners(node_id)
        await super().stop(node_id)

    async def crash(self, node_id: int, *, seed: int | None = None) -> None:
        await self._close_listeners(node_id)
        await super().crash(node_id, seed=seed)

    async def _close_listeners(self, node_id: int) -> None:
        if (listeners := self.listeners.pop(node_id, None)) is not None:
            kafka, http = listeners
            await kafka.close(0)
            await http.close()

    async def create(self, name: str = "t", partitions: int = 3, **configs: str) -> Topic:
        named = {key.replace("_", "."): text for key, text in configs.items()}
        spec = NewTopic(name=name, partitions=partitions, configs=named, schema=SCHEMA)
        return await self.running[0].node.topic_admin.create_topic(spec)

    async def insert(self, node_id: int, topic: Topic, timestamps: Sequence[int]) -> list[tuple[int, int, int]]:
        """Insert events through any node, and return them as (timestamp, partition, offset)."""
        inserts = Inserts(self.node(node_id), now_ms=wall_ms, limiter=anyio.CapacityLimiter(1))
        rows = [NewRecord(b'{"n":%d}' % ts, key=b"k%d" % ts, timestamp_ms=ts) for ts in timestamps]
        events: list[tuple[int, int, int]] = []
        for ts, result in zip(timestamps, await inserts.insert(topic, rows), strict=True):
            if isinstance(result, Exception):
                raise result
            events.append((ts, result.partition, result.offset))
        return events

    async def _retry(self, call: Callable[[], Awaitable[T]]) -> T:
        """Retry a call while leaders change, as a client does."""
        deadline = asyncio.get_running_loop().time() + DEADLINE_S
        while True:
            try:
                return await call()
            except NotLeaderError, OffsetNotAvailableError, SealingError, TimedOutError:
                if asyncio.get_running_loop().time() > deadline:
                    raise
                await asyncio.sleep(0.02)

    async def read(self, topic: Topic, kind: ViewKind, index: int = 0) -> list[Record]:
        """Read a view up to its high watermark."""

        async def read() -> list[Record]:
            leader = await self.wait_for_leader(topic, index if kind is ViewKind.KEYED else 0)
            return await read_view_records(leader.partition(f"{topic.name}.{kind.value}", index), bytes_max=1 << 16)

        return await self._retry(read)

    async def query_events(self, node_id: int, topic: Topic, query: EventsQuery) -> EventsResult:
        return await self._retry(lambda: self.node(node_id).streams.get(topic.name).events(query))

    async def seal(self, topic: Topic) -> SplitDescription:
        async def seal() -> SplitDescription:
            split = await (await self.wait_for_leader(topic)).node.streams.get(topic.name).seal()
            assert split is not None, "there was nothing to seal"
            return split

        return await self._retry(seal)

    async def settle(self, topic: Topic) -> None:
        """Wait until a tick has made all events final, and every running node has indexed them."""

        def is_settled() -> bool:
            last_ticks: set[int] = set()
            for member in self.running:
                topics = member.services.topics
                local = topics.by_id.get(topic.topic_id.bytes)
                if local is None or local.live_index is None or local.live.backlog:
                    return False
                try:
                    last = topics.last_tick(local.topic)
                    greatest = max(chain.newest.greatest_ms for _, chain in topics.shards_and_chains(local.topic))
                except ShardingError:
                    return False
                ledger = local.live.ledger
                if last.watermark_ms < greatest or ledger is None or ledger.last.number < last.number:
                    return False
                last_ticks.add(last.number)
            return len(last_ticks) == 1

        await self.until(is_settled, what="everything is final")


@asynccontextmanager
async def time_nodes(folder: Path, size: int = 3, *, has_listeners: bool = False) -> AsyncIterator[TimeNodes]:
    nodes = TimeNodes(folder, size, has_listeners=has_listeners)
    await nodes.start(*range(1, size + 1))
    try:
        yield nodes
    finally:
        await nodes.close()
