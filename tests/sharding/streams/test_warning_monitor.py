"""Attribute warnings on a node: after schema changes, seals, restarts and retention, and without hidden records."""

import asyncio
import json

import anyio.lowlevel
import pytest

from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.streams import warning_monitor
from sharding.streams.record_samples import RecordSampler
from store.model.events import Record
from store.model.queries import AggregateQuery, EventsQuery, Function, Measure
from store.model.schema import Schema
from tests.sharding.packs.test_packer import is_log_truncated, packing_node
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.stream_cluster import stream_cluster
from tests.support.time_node import time_node
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


SCHEMA = Schema.of({"price": "double", "qty": "long", "total": "double = price * qty"})
GOOD, WORDED = {"price": 1.5, "qty": 1}, {"price": "cheap", "qty": 1}


async def create(node, schema=SCHEMA, partitions=1, **configs):
    return await node.node.topic_admin.create_topic(
        NewTopic(name="t", partitions=partitions, schema=schema, configs=configs)
    )


def make_rows(node, values, key=b"k"):
    return [Record(row, node.clock.now_ms(), key, json.dumps(one).encode()) for row, one in enumerate(values)]


async def send(node, values, key=b"k", partition=0):
    topic = node.node.topics.get("t")
    rows = make_rows(node, values, key)
    await append_with_retry(lambda: node.node.partitions.get(topic, partition), rows, node.clock.now_ms)


def use_fake_clock(node, monkeypatch):
    monkeypatch.setattr(node.node.streams.get("t")._streams.monitor, "_monotonic", lambda: node.clock.now_ms() / 1000)


async def query(node, column="price"):
    result = await node.node.streams.get("t").aggregate(AggregateQuery(measures=[Measure(Function.SUM, column)]))
    return [(one.attribute, one.count, one.total, one.offset) for one in result.meta.warnings]


async def read_sampled(node):
    await node.node.streams.get("t").aggregate(AggregateQuery())
    return [
        (one.attribute, one.count, one.total, one.offset)
        for one in await node.node.streams.get("t").warnings(["price"])
    ]


@pytest.fixture
def samples(monkeypatch):
    """The topics that were sampled, once for each sample."""
    found, analyze = [], RecordSampler.analyze

    def record(self, local, *arguments):
        found.append(local.topic.name)
        return analyze(self, local, *arguments)

    monkeypatch.setattr(RecordSampler, "analyze", record)
    return found


async def test_only_queries_that_use_the_attribute_get_its_warning(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        await send(node, [GOOD, WORDED])
        assert await query(node) == await query(node, "total") == [("price", 1, 2, 1)]
        assert await query(node, "qty") == []
        stream = node.node.streams.get("t")
        assert len((await stream.events(EventsQuery())).meta.warnings) == 1
        assert not (await stream.events(EventsQuery(columns=["_value"]))).meta.warnings
        await alter_topic(node.node, "t", TopicChanges(schema={"price": "double from qty", "total": None}))
        assert await query(node) == []


async def test_status_includes_records_that_no_query_or_tick_has_needed(tmp_path, monkeypatch):
    monkeypatch.setattr("sharding.streams.live_index.DEFERRED_WAIT_S_MAX", 60)
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        stream = node.node.streams.get("t")
        await send(node, [GOOD] * 1_500)
        assert not (await stream.inspect()).warnings
        await send(node, [WORDED])
        assert [one.offset for one in (await stream.inspect()).warnings] == [1_500]
        await send(node, ["no object"])
        assert [one.offset for one in await stream.list_decode_failures()] == [1_501]


async def test_a_large_topic_is_sampled_at_its_first_fault_and_then_only_after_a_pause(tmp_path, samples, monkeypatch):
    monkeypatch.setattr(warning_monitor, "SAMPLE_RECORDS", 1_500)
    async with time_node(tmp_path, clock := FakeClock()) as node:
        await create(node, partitions=2)
        use_fake_clock(node, monkeypatch)
        await send(node, [GOOD] * 100, partition=1)
        for _ in range(3):
            await send(node, [GOOD] * 600)
            assert await read_sampled(node) == []
        assert samples == []
        for _ in range(3):
            await send(node, [WORDED])
            assert await read_sampled(node) == [("price", 1, 1_500, 1_800)]
        assert samples == ["t"]
        clock.advance(6_000)
        assert await read_sampled(node) == [("price", 1, 1_500, 1_800)], "The query does not wait for the refresh."
        await node.until(lambda: len(samples) == 2, step_ms=0)
        assert [one.count for one in (await node.node.streams.get("t").inspect()).warnings] == [3]
        assert await read_sampled(node) == [("price", 3, 1_500, 1_802)]
        assert len(samples) == 2
        await send(node, [WORDED])
        clock.advance(60_000)
        assert await read_sampled(node) == [("price", 4, 1_500, 1_803)]


async def test_a_rare_query_of_an_optional_field_does_not_wait_for_an_inspection(tmp_path, monkeypatch):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        use_fake_clock(node, monkeypatch)
        await send(node, [GOOD] * 1_000 + [{"qty": 1}])
        assert await query(node) == []
        monkeypatch.setattr(RecordSampler, "analyze", lambda *_: asyncio.Event().wait())
        await send(node, [GOOD, GOOD, {"qty": 1}])
        node.clock.advance(600_000)
        assert await query(node) == []


async def test_an_expired_record_is_no_longer_quoted(tmp_path, monkeypatch):
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await create(node, **{"retention.ms": "1000", "history.retention.ms": "1000"})
        stream = node.node.streams.get("t")
        monkeypatch.setattr(stream._streams.monitor, "_monotonic", lambda: 0)
        await send(node, [GOOD, WORDED])
        await node.seal(topic)
        assert await query(node) == [("price", 1, 2, 1)]
        node.clock.advance(60_000)
        await send(node, [GOOD])
        while node.node.partitions.get_offset_range(topic, 0)[0] < 2:
            await node.node.maintenance.retention.expire_all()
            await anyio.lowlevel.checkpoint()
        assert await query(node) == [("price", 1, 3, 1)], "The runs still have the record."
        await node.seal(topic)
        await node.services.expiry.check()
        assert len(stream._local.history.published) == 1
        assert await query(node) == []


async def test_every_replica_warns_and_stops_quoting_a_deleted_record(tmp_path):
    async with stream_cluster(tmp_path, 3) as cluster:

        async def list_causes():
            found = [await one.node.streams.get("t").inspect() for one in cluster.running]
            return [[one.cause for one in each.warnings if one.problem == "mistyped"] for each in found]

        leader = await cluster.wait_for_leader("t")
        rows = [Record(0, leader.node.now_ms(), b"ann", b'{"n": "secret"}')]
        await append_with_retry(lambda: leader.partition("t"), rows, leader.node.now_ms)
        assert await list_causes() == [['it is the text "secret" instead of an integer']] * 3
        await leader.partition("t").raise_log_start(-1)
        assert await list_causes() == [[]] * 3


async def test_sealed_records_are_checked_after_a_schema_change_and_a_restart(tmp_path):
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await create(node, Schema.of({"qty": "long"}))
        await send(node, [WORDED, GOOD])
        await node.seal(topic)
        await alter_topic(node.node, "t", TopicChanges(schema={"price": "double"}))
        assert [one.problem for one in (await node.node.streams.get("t").inspect()).warnings] == ["mistyped"]
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic)
        assert await query(node) == [("price", 1, 2, 0)]


async def test_records_that_are_only_in_runs_are_checked(tmp_path):
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await create(node, **{"retention.ms": "1000", "history.retention.ms": "-1"})
        await send(node, [GOOD, WORDED])
        await node.seal(topic)
        node.clock.advance(60_000)
        while node.node.partitions.get_offset_range(topic, 0)[0] < 2:
            await node.node.maintenance.retention.expire_all()
            await anyio.lowlevel.checkpoint()
        assert await query(node) == [("price", 1, 2, 1)]


async def test_records_in_packs_are_checked(tmp_path):
    async with packing_node(tmp_path, FakeClock()) as node:
        await create(node, None)
        await send(node, [WORDED])
        for _ in range(30):
            await send(node, [GOOD] * 40)
        await node.until(lambda: is_log_truncated(node))
        await alter_topic(node.node, "t", TopicChanges(schema={"price": "double"}))
        assert await query(node) == [("price", 1, 1_201, 0)]


@pytest.mark.parametrize("configs", [{}, {"cleanup.policy": "compact", "view.enabled": "false"}])
async def test_an_erased_record_is_no_longer_quoted(tmp_path, configs):
    async with packing_node(tmp_path, FakeClock()) as node:
        await create(node, **configs)
        await send(node, [GOOD])
        await send(node, [{**WORDED, "secret": 1}], key=b"ann")
        assert await query(node) == [("price", 1, 2, 1)]
        await node.node.erasures.erase("t", b"ann")
        assert await query(node) == []
        assert (await node.node.streams.get("t").propose()).attributes == []


async def test_open_and_aborted_transactions_are_not_sampled(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic, producer = await create(node), TransactionalProducer(node.node, "p")
        await send(node, [GOOD])
        await producer.init()
        await producer.write(topic, 0, make_rows(node, [WORDED]), node.clock.now_ms())
        stream = node.node.streams.get("t")
        assert (await stream.inspect()).warnings == []
        await producer.end(is_commit=False)
        await send(node, [GOOD])
        await node.until(lambda: node.node.partitions.get(topic, 0).last_stable_offset == 4)
        inspection = await stream.inspect()
        assert (inspection.warnings, inspection.counts.get("price")) == ([], (2, 0, 0))


async def test_the_marker_of_a_committed_transaction_is_not_sampled(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic, producer = await create(node), TransactionalProducer(node.node, "p")
        await producer.init()
        await producer.write(topic, 0, make_rows(node, [GOOD]), node.clock.now_ms())
        await producer.end(is_commit=True)
        await node.until(lambda: node.node.partitions.get(topic, 0).last_stable_offset == 2)
        proposal = await node.node.streams.get("t").propose()
        assert (proposal.sampled, proposal.unreadable) == (1, 0)


async def test_a_query_succeeds_if_its_sample_cannot_be_read(tmp_path, monkeypatch, caplog):
    async def fail(*_):
        raise OSError("bad sector")

    monkeypatch.setattr(RecordSampler, "analyze", fail)
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        await send(node, [WORDED])
        assert await query(node) == [("price", 1, 1, 0)]
        assert "bad sector" in caplog.text


async def test_after_a_restart_only_a_column_with_a_fault_needs_a_sample(tmp_path, samples):
    clock, good = FakeClock(), {"n": 1, "s": "a", "at": 1_700_000_000_000}
    others = {"no_n": 1, "no_s": "a", "seconds": good["at"]}
    kinds = {"n": "long", "s": "string", "at": "timestamp", "no_n": "long", "no_s": "string", "seconds": "timestamp"}
    faults = [*others, "live"]
    async with time_node(tmp_path, clock) as node:
        topic = await create(node, Schema.of({**kinds, "live": "long"}), partitions=2)
        await send(node, [{**good, "seconds": 1_700_000_000, "live": 1}] * 20, partition=1)
        await node.seal(topic)
        await send(node, [{**good, **others, "live": 1}])
        await node.seal(topic)
        await send(node, [{**good, **others, "live": "x"}])
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic)
        stream = node.node.streams.get("t")
        await stream.aggregate(AggregateQuery())
        samples.clear()
        assert await stream.warnings([*good]) == samples == []
        for name in faults:
            stream._streams.monitor.invalidate(stream._local)
            # An absent field needs a sample too, but gives a query no warning.
            assert [one.attribute for one in await stream.warnings([name])] == [name] * (not name.startswith("no_"))
        assert len(samples) == len(faults)
