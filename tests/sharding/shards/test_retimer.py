"""Admission on topics that take event time from the record (`event.time.path`)."""

import asyncio
import json
import random
from contextlib import asynccontextmanager

import anyio
import pytest

import timesplit
from sharding.api.topics import NewTopic
from sharding.errors import InvalidRecordError, InvalidTimestampError, MessageTooLargeError, WriterSchemaPendingError
from sharding.services.inserts import Buffered, Inserts, Stored
from sharding.services.retimers import RegistrySchemas
from sharding.shards import retimer as retimer_module
from sharding.shards.admission import RECORDS_MAX, TopicPolicy, check_times
from sharding.shards.event_time_rules import EventTimeRule
from sharding.shards.retimer import Retimer
from sharding.shards.write_split import SplitState, WriteSplit
from sharding.streams.schema_lookup import SchemaLookup
from sharding.topics import batch_validation
from sharding.topics.batch_builder import NewRecord
from sharding.topics.batch_validation import validate_produced_batch
from store.decoding.schema_cache import SchemaCache
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import (
    NO_PRODUCER,
    Producer,
    assemble_batch,
    build_plain,
    decode_records,
    encode_batch,
    encode_columns,
    read_header,
    validate_batch,
)
from store.records.retiming import producer_timestamp
from tests.sharding.streams.test_schema_lookup import TRADE, FakeRegistry
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import node_cluster
from tests.support.partitions import read_records
from tests.support.registry_fixtures import avro
from tests.support.time_node import time_node

NOW = FakeClock().now_ms()
SENT = NOW - 5
T = NOW - 7_200_000
BAD = b'{"ts": "soon"}'
PATH = {"event.time.path": "ts"}


def value(time_ms):
    return json.dumps({"ts": time_ms}).encode()


def make_batch(values, codec=Compression.NONE, producer=NO_PRODUCER, sent_ms=SENT):
    rows = [Record(i, sent_ms, b"k", value(one) if isinstance(one, int) else one) for i, one in enumerate(values)]
    return memoryview(bytearray(encode_batch(rows, base_offset=0, compression=codec, producer=producer)))


class Leader:
    """A retimer with one partition."""

    def __init__(self, **configs):
        configs = PATH | {name.replace("_", "."): text for name, text in configs.items()}
        self.clock, self.split = FakeClock(), WriteSplit(bytes(16), 0, 0, SplitState())
        self.epoch = 0
        self.policy = TopicPolicy.from_configs(configs)
        self.retimer = Retimer(EventTimeRule.from_configs(configs), RegistrySchemas(SchemaLookup()), self.clock.now_ms)

    def check(self, batch, **options):
        return self.retimer.check_records(
            self.policy, batch, read_header(batch), split=self.split, leader_epoch=self.epoch, **options
        )

    def admit(self, *values, **options):
        """Return the stored timestamps."""
        checked = self.check(make_batch(values, **options))
        if checked.rejection is not None:
            raise checked.rejection
        fence_ms = self.split.admitted_fence_ms
        check_times(self.policy, checked.header, checked.times, now_ms=self.clock.now_ms(), fence_ms=fence_ms)
        checked.retiming.on_admitted()
        times = [record.timestamp_ms for record in decode_records(checked.content)]
        assert (checked.header, checked.times) == (validate_batch(checked.content), (min(times), max(times)))
        return times


@pytest.mark.parametrize("codec", Compression)
def test_records_get_the_times_in_their_values(codec):
    assert Leader().admit(T + 2, T, T + 1, codec=codec) == [T + 2, T, T + 1]


@pytest.mark.parametrize("codec", Compression)
def test_a_single_record_changes_only_its_time(codec):
    batch = make_batch([T], codec, Producer(5, 1, 9, is_transactional=True))
    sent, checked = bytes(batch), Leader().check(batch, is_brief=True)
    assert (checked.header, checked.times) == (validate_batch(checked.content), (T, T))
    assert checked.header._replace(crc=0, length_bytes=0) == read_header(sent)._replace(
        crc=0, length_bytes=0, base_timestamp_ms=T, max_timestamp_ms=T
    )
    assert decode_records(checked.content) == [decode_records(sent)[0]._replace(timestamp_ms=T)]
    assert batch == sent


def test_a_single_record_may_have_a_timestamp_delta():
    batch = assemble_batch(read_header(make_batch([T])), encode_columns(0, SENT, [0], [SENT + 3], [None], [value(T)]))
    assert [one.timestamp_ms for one in decode_records(Leader().check(memoryview(batch)).content)] == [T]


def test_a_record_without_a_usable_time_gets_the_highest_timestamp_before_it_and_is_counted():
    leader = Leader()
    assert leader.admit(T + 5, b"", T + 9, T, NOW + 3_600_001, -5) == [T + 5, T + 5, T + 9, T, T + 9, T + 9]
    leader.clock.advance(3_600_000)
    assert leader.admit(BAD) == [T + 9]
    assert leader.admit(BAD, T + 20) == [T + 9, T + 20]
    assert leader.retimer.unusable_count == 5


def test_a_new_leader_borrows_only_a_committed_time():
    leader = Leader()
    leader.admit(T + 9)
    leader.split.greatest_ms = T
    leader.epoch += 1
    assert leader.admit(BAD) == [T]


def test_the_time_of_an_open_transaction_is_borrowed_only_by_a_tombstone():
    leader = Leader()
    leader.admit(T)
    leader.admit(T + 9, producer=Producer(5, 0, 0, is_transactional=True))
    # The first batch may have been aborted, and this one may commit.
    assert leader.admit(BAD, producer=Producer(5, 0, 1, is_transactional=True)) == [T]
    assert leader.admit(BAD, None) == [T, T + 9]


@pytest.mark.parametrize("sent_ms", [-1, SENT, NOW + 3_600_001, NOW - 60_001])
def test_an_empty_partition_lends_a_time_that_moves_no_watermark(sent_ms):
    assert Leader(message_timestamp_before_max_ms="60000").admit(BAD, sent_ms=sent_ms) == [0]
    assert Leader().admit(BAD, T + 5, T, sent_ms=sent_ms) == [T, T + 5, T]
    leader = Leader()
    leader.split.admitted_fence_ms = T
    assert leader.admit(BAD, sent_ms=sent_ms) == [T]


def test_a_partition_with_only_heartbeats_leaves_1970_once_there_is_a_watermark():
    leader = Leader()
    assert leader.admit(BAD) == [0]
    leader.split.admitted_fence_ms = T
    assert leader.admit(BAD) == [T]


def test_only_the_records_without_a_usable_time_have_the_mark():
    def list_headers(batch):
        return [dict(record.headers) for record in decode_records(Leader().check(batch).content)]

    assert list_headers(make_batch([T, BAD, None])) == [{}, {"timesplit.borrowed": b"%d:%d" % (T, SENT)}, {}]
    copied = Record(0, T, b"k", value(T), (("timesplit.borrowed", b"%d:%d" % (T, SENT)), ("trace", b"7")))
    assert list_headers(memoryview(bytearray(encode_batch([copied], base_offset=0)))) == [{"trace": b"7"}]


def test_rejection_names_the_records_but_no_tombstone():
    leader = Leader(event_time_missing="reject")
    with pytest.raises(InvalidRecordError, match="ts") as raised:
        leader.admit(T, None, BAD, b"{}")
    assert raised.value.rows == [2, 3]
    assert leader.admit(T, None) + leader.admit(None) == [T, T, T]
    assert leader.retimer.unusable_count == 0


def test_a_tombstone_is_never_older_than_a_record_before_it():
    leader = Leader()
    assert leader.admit(T + 5, T, None, BAD, T + 9, None) == [T + 5, T, T + 5, T + 5, T + 9, T + 9]
    # None of these batches is committed yet.
    assert leader.admit(T + 20) + leader.admit(T + 1) + leader.admit(None, T + 2) == [T + 20, T + 1, T + 20, T + 2]
    leader.check(make_batch([T + 30, T])).retiming.on_received()
    assert leader.admit(None) == [T + 30]
    for field in ("greatest_ms", "split_greatest_ms"):
        leader = Leader()
        setattr(leader.split, field, T + 7)
        assert leader.admit(T, None) == [T, T + 7]


def test_lateness_applies_to_the_new_time_but_never_to_a_borrowed_one():
    leader = Leader(late_policy="reject")
    leader.admit(T)
    leader.split.admitted_fence_ms = T
    with pytest.raises(InvalidTimestampError, match=str(T)):
        leader.admit(T)
    assert leader.admit(None, BAD) == [T + 1, T + 1]


def test_compacted_topics_still_need_keys_and_malformed_batches_are_rejected():
    with pytest.raises(InvalidRecordError, match="key"):
        Leader(cleanup_policy="compact").check(memoryview(build_plain([SENT], [None], [value(T)], Compression.NONE)))
    (batch := make_batch([T]))[-1] = 9
    with pytest.raises(InvalidRecordError):
        Leader().check(batch)


@pytest.mark.parametrize("codec", Compression)
def test_a_large_batch_is_left_to_a_thread(codec):
    assert Leader().check(make_batch([T], codec), is_brief=True) is not None
    assert Leader().check(make_batch([b" " * 300_000], codec), is_brief=True) is None


def test_the_size_limit_applies_to_the_batch_as_sent_and_growth_is_bounded(monkeypatch):
    rng = random.Random(1)
    values = [T - rng.getrandbits(36) for _ in range(50)]
    leader = Leader(max_message_bytes=str(len(make_batch(values))), event_time_keep_produced="true")
    assert leader.admit(*values) == values
    assert {producer_timestamp(one) for one in decode_records(leader.check(make_batch(values)).content)} == {SENT}
    # The longest timestamp delta and header add 9 and 40 bytes, and the two lengths that count them one byte each.
    assert RECORDS_MAX * 51 <= retimer_module.GROWTH_BYTES_MAX
    monkeypatch.setattr(retimer_module, "GROWTH_BYTES_MAX", 100)
    for codec in (Compression.NONE, Compression.ZSTD):
        with pytest.raises(MessageTooLargeError):
            leader.admit(*values, codec=codec)


async def produce(partition, batch, now_ms, acks=-1):
    checked = await validate_produced_batch(partition, batch, anyio.CapacityLimiter(1))
    done = asyncio.get_running_loop().create_future()
    partition.append(checked, acks=acks, now_ms=now_ms, on_done=done.set_result)
    return await done


@pytest.mark.virtual_time
async def test_a_retry_is_recognized_by_the_next_leader():
    async with node_cluster() as cluster:
        await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", partitions=1, replication_factor=3, configs=PATH)
        )
        options = {"producer": Producer(5, 0, 0), "ts": cluster[1].now_ms()}
        old_ms = options["ts"] - 7_200_000
        await cluster.append("t", value(old_ms), BAD, **options)
        await cluster.crash(int((await cluster.wait_for_leader("t")).node_id))
        retried = await cluster.append("t", value(old_ms), BAD, **options)
        leader = await cluster.wait_for_leader("t")
        assert (retried.base_offset, retried.is_duplicate) == (0, True)
        assert [record.timestamp_ms for record in leader.records("t")] == [old_ms, old_ms]
        assert leader.node.partitions.count_unusable_times() == {"t": 0}
        await cluster.append("t", BAD, ts=options["ts"])
        assert [record.timestamp_ms for record in cluster.leader("t").records("t")] == [old_ms] * 3


@pytest.mark.virtual_time
@pytest.mark.parametrize(("ack", "outcome"), [("quorum", Stored), ("buffer", Buffered)])
async def test_inserts_are_retimed_on_the_leader_and_through_a_follower(ack, outcome):
    async with node_cluster() as cluster:
        configs = {**PATH, "event.time.missing": "reject"}
        await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", partitions=1, replication_factor=3, configs=configs)
        )
        await cluster.wait_for_leader("t")
        await cluster.until(lambda: all(one.node.catalog.find_topic("t") for one in cluster.running))
        old_ms = cluster[1].now_ms() - 7_200_000
        for number, member in enumerate(cluster.running):
            inserts = Inserts(member.node, now_ms=member.now_ms, limiter=anyio.CapacityLimiter(1))
            topic = member.node.topics.get("t")
            assert [type(one) for one in await inserts.insert(topic, [NewRecord(value(old_ms + number))], ack)] == [
                outcome
            ]
            assert [type(one) for one in await inserts.insert(topic, [NewRecord(BAD)], ack)] == [InvalidRecordError]
        await cluster.node(1).buffers.flush(topic.topic_id)
        assert [record.timestamp_ms - old_ms for record in cluster.leader("t").records("t")] == [0, 1, 2]


@pytest.mark.virtual_time
async def test_a_buffered_tombstone_stays_behind_the_value_that_it_deletes():
    async with node_cluster() as cluster:
        configs = {**PATH, "cleanup.policy": "compact"}
        await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", partitions=1, replication_factor=3, configs=configs)
        )
        leader = await cluster.wait_for_leader("t")
        old_ms, topic = leader.now_ms() - 7_200_000, leader.node.topics.get("t")
        rows = [(value(old_ms + 1), b"a"), (value(old_ms), b"b"), (None, b"a")]
        inserts = Inserts(leader.node, now_ms=leader.now_ms, limiter=anyio.CapacityLimiter(1))
        await inserts.insert(topic, [NewRecord(one, key=key) for one, key in rows], "buffer")
        await leader.node.buffers.flush(topic.topic_id)
        assert [(record.value, record.key) for record in leader.records("t")] == rows


def test_an_embedded_database_retimes_its_inserts(tmp_path):
    with timesplit.open(tmp_path / "data") as database:
        database.create_topic("t", partitions=1, schema={"ts": "long"}, configs=PATH)
        database.insert("t", {"ts": 1_700_000_000_000})
        database.insert("t", [{"ts": 1_700_000_000_001}, {"ts": 1_700_000_000_002}], ack="buffer")
        database.flush("t")
        events = database.events("t")
    assert events["_ts"].cast("int64").to_pylist() == events["ts"].to_pylist()
    assert len(events) == 3


@asynccontextmanager
async def avro_topic(folder, registry):
    schemas = {"registry": registry, "registered": SchemaCache(folder / "schemas")}
    async with time_node(folder, FakeClock(), schemas=schemas) as node:
        configs = {"event.time.path": "quantity", "idle.ms": "0"}
        await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, configs=configs))
        yield node, await wait_for_partition(node)


async def wait_for_partition(node):
    topic, partitions = node.node.topics.get("t"), node.node.partitions
    await node.until(lambda: partitions.get_leader(topic, 0)[0] == node.node.node_id, step_ms=0)
    return partitions.get(topic, 0)


def avro_batch(time_ms, schema_id=7, producer=NO_PRODUCER):
    return make_batch([avro(TRADE, {"quantity": time_ms}, schema_id)], producer=producer)


async def test_a_batch_waits_for_its_schema_unless_the_registry_denies_it(tmp_path, monkeypatch):
    monkeypatch.setattr(batch_validation, "SCHEMA_WAIT_S", 100)
    async with avro_topic(tmp_path, FakeRegistry()) as (node, partition):
        for schema_id in (7, 8):
            await produce(partition, avro_batch(T, schema_id), NOW)
        assert [record.timestamp_ms for record in read_records(partition)] == [T, T]
        assert node.node.partitions.count_unusable_times() == {"t": 1}


async def test_a_registry_outage_is_retriable_and_reorders_no_new_producer(tmp_path, monkeypatch):
    monkeypatch.setattr(batch_validation, "SCHEMA_WAIT_S", 0.01)
    registry = FakeRegistry()
    registry.may_respond.clear()
    async with avro_topic(tmp_path, registry) as (node, partition):
        first, second = (avro_batch(T + sequence, producer=Producer(5, 0, sequence)) for sequence in range(2))
        try:
            with pytest.raises(WriterSchemaPendingError, match="schema 7"):
                await produce(partition, first, NOW)
            await produce(partition, avro_batch(T), NOW, acks=0)
        finally:
            registry.may_respond.set()
        await node.until(lambda: node.services.schemas.registered.can_read(7), step_ms=0)
        with pytest.raises(WriterSchemaPendingError, match="earlier batch"):
            await produce(partition, second, NOW)
        for batch in (first, second):
            await produce(partition, batch, NOW)
        assert [record.timestamp_ms for record in read_records(partition)] == [0, T, T + 1]


async def test_the_setting_can_be_switched_on_and_off(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1))
        for path in ("ts", None, "ts", ""):
            await node.node.topic_admin.set_topic_configs("t", {"event.time.path": path})
            partition = await wait_for_partition(node)
            await produce(partition, make_batch([T]), NOW)
        assert [record.timestamp_ms for record in read_records(partition)] == [T, SENT, T, SENT]
