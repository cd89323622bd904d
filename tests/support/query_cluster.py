"""An in-process cluster with a model of its topics, for queries on nodes that lack some or all of the data."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from unittest.mock import patch

import pyarrow as pa

from sharding.api.topics import NewTopic, Topic
from sharding.errors import CoordinatorLoadingError, CoordinatorNotAvailableError, NotCoordinatorError
from sharding.node import run_steps
from sharding.parts.placement import Placement
from sharding.shards.commands.erase import Erase
from sharding.streams.runs import merger
from store.model.events import Record
from store.model.queries import EventsQuery, Order
from store.model.schema import Schema
from store.records.erasures import SALT_BYTES, Erasure
from tests.support import partitions
from tests.support.time_nodes import DEADLINE_S, TimeNodes

SCHEMA = Schema.of({"n": "long", "x": "double", "word": "string", "flag": "boolean"}, ["n", "x"])
# No tick is committed unless a test seals or asks for one.
LATENESS = {"lateness.ms": str(10**15)}


class QueryCluster(TimeNodes):
    """`rows` has the events of each topic as the rows of a result, in the order in which they were written."""

    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(folder, size)
        self.rows: dict[str, list[dict]] = {}
        self.keys = [b"k%d" % number for number in range(9)]
        self._random = Random(1)

    async def create_on(
        self, name: str, replicas: list[list[int]], *, schema: Schema | None = None, **configs
    ) -> Topic:
        settings = {**(LATENESS if schema else {}), **{key.replace("_", "."): text for key, text in configs.items()}}
        spec = NewTopic(name=name, replicas=replicas, schema=schema, configs=settings)
        topic = await self.running[0].node.topic_admin.create_topic(spec)
        await self.until(lambda: all(one.node.topics.find(name) for one in self.running), what="the topic is known")
        self.rows[name] = []
        return topic

    async def write(self, name: str, count: int, first_ms: int, end_ms: int) -> None:
        """Write events with random times to each partition."""
        random = self._random
        for partition in range(self.running[0].node.topics.get(name).partition_count):
            values = [
                {
                    "n": random.randrange(100),
                    "x": random.choice([None, random.randrange(64) / 4]),
                    "word": random.choice([None, "a", "b", "é"]),
                    "flag": random.choice([None, True, False]),
                }
                for _ in range(count)
            ]
            records = [
                Record(i, random.randrange(first_ms, end_ms), self.keys[random.randrange(9)], _encode(one))
                for i, one in enumerate(values)
            ]

            async def append(partition=partition, records=records):
                leader = await self.wait_for_leader(name, partition)
                return await partitions.append(leader.partition(name, partition), records, now_ms=leader.now_ms())

            base = (await self._retry(append)).base_offset
            self.rows[name] += [
                {"_ts": one.timestamp_ms, "_partition": partition, "_offset": base + one.offset}
                | {"_key": one.key, "_value": one.value, **value}
                for one, value in zip(records, values, strict=True)
            ]

    async def erase(self, name: str, key: bytes, *, is_over: bool = False) -> None:
        """Begin or end an erasure in all partitions. The erasers are stopped, so it does not end by itself."""
        for member in self.running:
            await run_steps([step for step in member.node.list_stops() if "eras" in step.__qualname__.lower()])
        record = self.running[0].node.catalog.find_topic(name)
        for partition, shard_id in enumerate(record.shards):
            leader = await self.wait_for_leader(name, partition)
            chain = leader.node.shards[shard_id].state.chains[record.topic_id, partition]
            erasure = chain.erasures[0] if is_over else Erasure.of(key, bytes(SALT_BYTES))
            await leader.node.shard_access.submit(shard_id, Erase(record.topic_id, partition, erasure, is_over))

    async def _retry(self, call):
        """Also retry while a coordinator is being elected."""
        deadline_s = asyncio.get_running_loop().time() + DEADLINE_S
        while True:
            try:
                return await super()._retry(call)
            except CoordinatorLoadingError, CoordinatorNotAvailableError, NotCoordinatorError:
                if asyncio.get_running_loop().time() > deadline_s:
                    raise
                await asyncio.sleep(0.02)

    def history(self, node_id: int, name: str):
        return self[node_id].services.topics.find_local(self.node(node_id).catalog.find_topic(name).topic_id).history

    def stream(self, node_id: int, name: str):
        return self.node(node_id).streams.get(name)

    async def events(self, node_id: int, name: str, query: EventsQuery, **options) -> list[dict]:
        return await collect(await self.stream(node_id, name).events(query, **options))

    def expect(self, name: str, query: EventsQuery, matches=lambda _: True) -> list[dict]:
        """Compute an events query by brute force. `matches` stands for its conditions."""
        names = ["_partition", "_offset"] if query.order is Order.ARRIVAL else ["_ts", "_partition", "_offset"]
        rows = [one for one in self.rows[name] if query.span.covers(one["_ts"]) and matches(one)]
        rows.sort(key=lambda one: [one[name] for name in names], reverse=query.order is Order.TIME_DESCENDING)
        if query.newest_by:
            groups = {}
            for row in rows:
                groups.setdefault(tuple(row[name] for name in query.newest_by), row)
            rows = [*groups.values()]
        return [{name: row[name] for name in query.columns} for row in rows[: query.limit_count]]


def _encode(value: dict) -> bytes:
    """Write a null of `x` as a string, so that queries have a warning about it."""
    return json.dumps(value | {"x": "unknown"} if value["x"] is None else value).encode()


async def collect(result) -> list[dict]:
    return pa.Table.from_batches([batch async for batch in result.batches], result.schema).to_pylist()


def read_in_parts(monkeypatch) -> None:
    """Have coordinators read every split and every partition as a part of its own, as if no node had them all."""
    monkeypatch.setattr(Placement, "list_complete_nodes", lambda *_: [])
    monkeypatch.setattr(Placement, "group_partitions", lambda _, topic: [(one,) for one in range(len(topic.shards))])


@asynccontextmanager
async def query_cluster(folder: Path, size: int = 4) -> AsyncIterator[QueryCluster]:
    nodes = QueryCluster(folder, size)
    try:
        # The tests count splits, so none may be merged, however long they take.
        with patch.object(merger, "CHECK_S", 3_600):
            await nodes.start(*range(1, size + 1))
            yield nodes
    finally:
        await nodes.close()
