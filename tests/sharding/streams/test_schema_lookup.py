"""Schema registry lookup: Avro values get attributes once their schema is known, even if stored earlier."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from threading import Event

import pytest

from sharding.api.topics import NewTopic, Topic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.services.retimers import RegistrySchemas
from sharding.streams import schema_lookup
from sharding.streams.runs import merger as run_merges
from sharding.streams.schema_lookup import NEW_MAX, NO_REGISTRY_HINT, SchemaLookup
from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from store.errors import RegistryAwayError, SchemaFetchError, UnreadableSchemaError
from store.model.events import Record
from store.model.queries import AggregateQuery, Function, Measure
from store.model.schema import Schema
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.polling import until_true
from tests.support.registry_fixtures import avro
from tests.support.time_node import TimeNode, time_node

pytestmark = pytest.mark.virtual_time


TRADE = {"type": "record", "name": "Trade", "fields": [{"name": "quantity", "type": "long"}]}
T0 = 1_700_000_000_000


class FakeRegistry:
    """A registry with the `known` schemas. It fails if `is_down`, and blocks until `may_respond` is set."""

    def __init__(self) -> None:
        self.known = range(7, 8)
        self.is_down = False
        self.failures: dict[int, Exception] = {}
        self.may_respond = Event()
        self.may_respond.set()
        self.requested_ids: list[int] = []

    def fetch(self, schema_id: int) -> tuple[SchemaKind, SchemaText]:
        self.requested_ids.append(schema_id)
        self.may_respond.wait(60)
        if self.is_down:
            raise RegistryAwayError("the registry does not answer")
        if schema_id in self.failures:
            raise self.failures[schema_id]
        if schema_id not in self.known:
            raise UnreadableSchemaError("the registry does not have it")
        return SchemaKind.AVRO, SchemaText(json.dumps(TRADE))


class Trades:
    """A topic with Avro values on a node."""

    def __init__(self, node: TimeNode, topic: Topic) -> None:
        self.node = node
        self.topic = topic
        self.count = 0

    async def append(self, quantity: int, schema_id: int = 7) -> None:
        value = avro(TRADE, {"quantity": quantity}, schema_id)
        row = Record(0, T0 + self.count, None, value)
        self.count += 1
        await append_with_retry(lambda: self.node.node.partitions.get(self.topic, 0), [row], self.node.clock.now_ms)

    async def total(self) -> tuple[int, int]:
        """Return the event count and the sum of the attribute over the events that have it."""
        measures = [Measure(Function.COUNT), Measure(Function.SUM, "quantity")]
        result = await self.node.node.streams.get("trades").aggregate(AggregateQuery(measures=measures))
        (row,) = result.table.to_pylist()
        return row["count"], row["sum(quantity)"]

    def causes(self) -> list[str]:
        return [one.cause for one in self.node.node.streams.get("trades").decode_failures()]


async def create_trades(node: TimeNode, **configs: str) -> Trades:
    schema = Schema.of({"quantity": "long"}, ["quantity"])
    return Trades(
        node,
        await node.node.topic_admin.create_topic(NewTopic(name="trades", partitions=1, schema=schema, configs=configs)),
    )


def lookup(folder: Path, registry: FakeRegistry | None) -> dict[str, object]:
    return {"registry": registry, "registered": SchemaCache(folder / "schemas")}


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait for a schema however long the disk takes to store it."""
    monkeypatch.setattr(schema_lookup, "WAIT_S", 60)


@pytest.mark.usefixtures("patient")
async def test_new_schema_is_fetched_before_indexing_and_persisted(tmp_path: Path) -> None:
    clock, registry = FakeClock(), FakeRegistry()
    async with time_node(tmp_path, clock, schemas=lookup(tmp_path, registry)) as node:
        trades = await create_trades(node)
        await trades.append(3)
        assert await trades.total() == (1, 3)
        live = node.services.topics.by_id[trades.topic.topic_id.bytes].live
        await trades.append(4)
        assert await trades.total() == (2, 7)
        assert node.services.topics.by_id[trades.topic.topic_id.bytes].live is live, (
            "The live index must not be rebuilt."
        )
        assert await node.seal(trades.topic) is not None
        assert await trades.total() == (2, 7)
        assert trades.causes() == []
    registry.is_down = True
    async with time_node(tmp_path, clock, schemas=lookup(tmp_path, registry)) as node:
        trades = Trades(node, node.node.topics.get("trades"))
        trades.count = 2
        await trades.append(5)
        assert await trades.total() == (3, 12)
    assert registry.requested_ids == [7]


async def test_schema_that_arrives_late_corrects_query_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("WAIT_S", "RETRY_S", "NOTIFY_DELAY_S"):
        monkeypatch.setattr(schema_lookup, name, 0.01)
    clock, registry = FakeClock(), FakeRegistry()
    async with time_node(tmp_path, clock) as node:
        trades = await create_trades(node)
        await trades.append(3)
        await trades.append(4)
        assert await trades.total() == (2, None)
        assert trades.causes() == [f"not JSON, and written with schema 7 of a schema registry: {NO_REGISTRY_HINT}"] * 2
        assert await node.seal(trades.topic) is not None
        await trades.append(5)
    registry.is_down = True
    async with time_node(tmp_path, clock, schemas=lookup(tmp_path, registry)) as node:
        trades = Trades(node, node.node.topics.get("trades"))
        assert await trades.total() == (3, None)
        await until_true(lambda: "the registry does not answer" in trades.causes()[0])
        await node.merge_runs()
        assert await trades.total() == (3, None)

        registry.is_down = False
        known = node.services.schemas.registered.kinds
        await until_true(lambda: 7 in node.services.schemas.registered.kinds, what="the schema is known")
        assert known == {}

        async def is_read(wanted: tuple[int, int]) -> None:
            while await trades.total() != wanted:
                pass

        await is_read((3, 12))
        await node.merge_runs()
        assert await trades.total() == (3, 12)
        assert trades.causes() == []
        (manifest, *_) = node.services.topics.by_id[trades.topic.topic_id.bytes].history.published
        assert manifest.missing_schemas == []


@pytest.mark.usefixtures("patient")
async def test_runs_keep_their_attributes_when_the_schema_is_lost(tmp_path: Path) -> None:
    clock, registry = FakeClock(), FakeRegistry()
    async with time_node(tmp_path, clock, schemas=lookup(tmp_path, registry)) as node:
        trades = await create_trades(node)
        await trades.append(3)
        assert await node.seal(trades.topic) is not None
        registered = node.services.schemas.registered
        assert registered.folder is not None
        (file,) = registered.folder.iterdir()
        file.write_bytes(b"")
        # The jobs that write runs read the schema from there.
        await alter_topic(node.node, "trades", TopicChanges(schema={"note": "string"}))
        await node.merge_runs()
        assert await trades.total() == (1, 3)
        assert not node.node.streams.get("trades").splits()[0].has_schema
        clock.advance(run_merges.RETRY_MS)
        await node.merge_runs()
        assert node.node.streams.get("trades").splits()[0].has_schema
        assert await trades.total() == (1, 3)
        assert registry.requested_ids == [7], "The file is repaired from memory."


async def test_query_over_raw_records_has_the_attributes_on_the_next_attempt(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock(), schemas=lookup(tmp_path, FakeRegistry())) as node:
        trades = await create_trades(node, **{"cleanup.policy": "compact", "view.enabled": "false"})
        row = Record(0, T0, b"k", avro(TRADE, {"quantity": 3}))
        await append_with_retry(lambda: node.node.partitions.get(trades.topic, 0), [row], node.clock.now_ms)
        assert await trades.total() == (1, None)
        await until_true(lambda: 7 in node.services.schemas.registered.kinds, what="the schema is known")
        assert await trades.total() == (1, 3)


@asynccontextmanager
async def running(
    folder: Path, registry: FakeRegistry, notify: Callable[[object], None]
) -> AsyncIterator[SchemaLookup]:
    found = SchemaLookup(SchemaCache(folder), registry)
    found.on_found.subscribe(notify)
    task = asyncio.ensure_future(found.run())
    try:
        yield found
    finally:
        registry.may_respond.set()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@pytest.mark.real_time
async def test_slow_registry_delays_callers_only_briefly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("WAIT_S", 0.05), ("COOLDOWN_FACTOR", 1_000), ("NOTIFY_DELAY_S", 0)):
        monkeypatch.setattr(schema_lookup, name, value)
    notify, registry, loop = list[object](), FakeRegistry(), asyncio.get_running_loop()
    registry.may_respond.clear()
    async with running(tmp_path, registry, notify.append) as found:
        started_s = loop.time()
        assert not await found.wait_for_any([7])
        assert loop.time() - started_s > 0.04
        assert found.explain_missing(7) == "the schema is being fetched"
        # Later callers do not wait for the same schema again.
        monkeypatch.setattr(schema_lookup, "WAIT_S", 60)
        assert not await found.wait_for_any([7, 8])
        registry.may_respond.set()
        await until_true(lambda: notify)
        assert notify == [{7}]
        assert await found.wait_for_any([8, 7])


@pytest.mark.usefixtures("patient")
async def test_lookups_of_unregistered_ids_are_rate_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema_lookup, "PENDING_MAX", NEW_MAX + 20)
    registry = FakeRegistry()
    async with running(tmp_path, registry, lambda _: None) as found:
        assert not await found.wait_for_any(range(100, 1_000))
        assert found.explain_missing(100) == "the registry does not have it"
        found.request(range(200, 1_000))
        await until_true(lambda: len(registry.requested_ids) == 2 * NEW_MAX, what="the next limited set of lookups")
        assert not await found.wait_for_any([215])
        # Unregistered ids do not crowd out valid ones.
        found.request([7])
        await until_true(lambda: 7 in found.registered.kinds)
    assert registry.requested_ids == [*range(100, 100 + NEW_MAX), *range(200, 200 + NEW_MAX), 7]


@pytest.mark.parametrize("failure", [SchemaFetchError, RegistryAwayError])
async def test_a_schema_that_always_fails_does_not_block_the_others(tmp_path, monkeypatch, failure):
    monkeypatch.setattr(schema_lookup, "RETRY_S", 0.01)
    registry = FakeRegistry()
    registry.failures[6] = failure("it cannot be parsed")
    async with running(tmp_path, registry, lambda _: None) as found:
        found.request([6, 7])
        await until_true(lambda: 7 in found.registered.kinds)
        assert not found.is_denied(6)


async def test_nothing_waits_without_a_registry() -> None:
    found = SchemaLookup()
    assert not await found.wait_for_any([7])
    assert found.explain_missing(7) == NO_REGISTRY_HINT


class LaggingBuiltIn:
    """A built-in registry that is in use, but that the node's catalog shows only after a fetch."""

    identity = ""

    def observe(self, on_change):
        pass

    async def fetch(self, schema_id):
        self.identity = "topic-id"
        return SchemaKind.AVRO, SchemaText(json.dumps(TRADE))


async def test_event_times_wait_for_the_first_built_in_schema_although_the_catalog_lags(tmp_path):
    found = SchemaLookup(SchemaCache(tmp_path), built_in=LaggingBuiltIn())
    schemas, task = RegistrySchemas(found), asyncio.ensure_future(found.run())
    try:
        assert not schemas.may_arrive(7)
        assert schemas.may_arrive(200_000_000)
        assert await schemas.wait_for([200_000_000], asyncio.get_running_loop().time() + 60)
        assert (tmp_path / "topic-id.owner").exists()
        assert found.registered.can_read(200_000_000)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
