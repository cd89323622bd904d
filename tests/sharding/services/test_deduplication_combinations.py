"""`deduplicate.ms` with the other settings and writers of a topic (decision 0148)."""

import anyio
import pytest

from sharding.errors import InvalidConfigError, InvalidTimestampError
from sharding.services.inserts import Inserts
from sharding.shards.commands.producers import SweepProducers
from sharding.topics.batch_builder import NewRecord
from store.model.events import Record
from store.records.batches import Producer
from tests.sharding.mirrors.test_service import follow, make_load, send
from tests.sharding.packs.test_compaction import MINUTE, SOON
from tests.sharding.packs.test_packer import is_log_truncated, packing_node
from tests.sharding.sync.test_unsent_records import paused_edge
from tests.support.backup_nodes import backup_nodes
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import node_cluster
from tests.support.partitions import append
from tests.support.synced_nodes import SCHEMA, synced_nodes
from tests.support.time_node import time_node
from tests.support.transactions import TransactionalProducer, committed_records
from tests.timesplit.copies.test_topic_copy import CopyOptions, copy
from timesplit.mirrors.settings import COPIED_SETTINGS

from .test_deduplication import START_MS, WINDOW_MS, Writer, make_rows

WINDOW = {"deduplicate.ms": str(WINDOW_MS)}


async def read_committed(partition):
    return {record.offset: int(record.value) for record in await committed_records(partition)}


async def test_a_transaction_neither_loses_records_nor_suppresses_any(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS)) as node:
        writer, producer = await Writer(node).create(), TransactionalProducer(node.node, "p")
        await producer.init()
        await writer.write(1)
        await producer.write(writer.partition.topic, 0, make_rows([1, 2]), START_MS)
        assert await writer.write(1, 2) == [0, -1]
        assert await writer.write(2, 1, producer=Producer(77, 0, 0)) == [4, 0]
        assert await read_committed(writer.partition) == {0: 1}
        described = {one.producer_id: one for one in writer.partition.producers()}
        assert described[77].last_sequence == 1
        await producer.end(is_commit=False)
        await producer.write(writer.partition.topic, 0, make_rows([1, 3]), START_MS)
        await writer.write(2, 1)
        await producer.end(is_commit=True)
        await node.until(lambda: writer.partition.last_stable_offset == 13)
    async with time_node(tmp_path, FakeClock(START_MS)) as node:
        assert await Writer(node).write(2, 3, producer=Producer(77, 0, 2)) == [4, -1]
        assert await read_committed(Writer(node).partition) == {0: 1, 4: 2, 8: 1, 9: 3, 14: 3}


async def test_a_producer_that_has_only_written_copies_is_known_and_expires(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS)) as node:
        writer = await Writer(node).create()
        await writer.write(1, 2)
        await writer.write(1, 2, producer=Producer(7, 0, 0))
        assert writer.partition.knows_producer(7)
        for now_ms in (START_MS, START_MS + 2):  # The first sweep marks the producer.
            partitions = [(writer.partition.topic.topic_id.bytes, 0)]
            await writer.partition.shard.submit(SweepProducers(partitions, now_ms, now_ms - 1))
        assert not writer.partition.knows_producer(7)


async def test_compaction_replaces_deduplication_only_in_one_step_and_reads_its_gaps(tmp_path):
    async with packing_node(tmp_path, FakeClock(START_MS)) as node:
        writer, configure = await Writer(node).create(), node.node.topic_admin.set_topic_configs
        firsts = {}
        for number in range(200):
            rows = [Record(at, START_MS, b"k%d" % (number % 3), b"%0200d" % number) for at in range(2)]
            for _ in range(2):
                await append(writer.partition, rows, now_ms=START_MS)
            firsts[4 * number] = number
        await node.until(lambda: is_log_truncated(node), step_ms=0)
        with pytest.raises(InvalidConfigError, match="compact"):
            await configure("t", {"cleanup.policy": "compact,delete"})
        await configure("t", SOON | {"deduplicate.ms": None})
        with pytest.raises(InvalidConfigError, match="compact"):
            await configure("t", WINDOW)
        node.clock.advance(3 * MINUTE)
        await node.node.maintenance.packer.rewriter.rewrite_due()
        kept = await read_committed(writer.partition)
        assert kept.items() < firsts.items()
        assert [*kept.values()][-3:] == [197, 198, 199]


async def test_log_append_time_compares_the_timestamps_of_the_producer(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS)) as node:
        writer = await Writer(node).create(message_timestamp_type="LogAppendTime")
        node.clock.advance(10)
        await writer.write(1)
        node.clock.advance(10)
        assert [await writer.write(1, 2), await writer.write(2)] == [[0, -1], [2]]
        await append(writer.partition, [make_rows([1])[0]._replace(timestamp_ms=5)], now_ms=START_MS + 30)
        stored = [(one.offset, one.timestamp_ms - START_MS) for one in await committed_records(writer.partition)]
        assert stored == [(0, 10), (2, 20), (4, 30)]


async def test_an_event_time_path_makes_copies_of_records_that_were_sent_at_different_times(tmp_path):
    async def write(node, *numbers):
        now_ms = node.clock.now_ms()
        rows = [Record(at, now_ms, b"k", b'{"at": %d}' % (START_MS - one)) for at, one in enumerate(numbers)]
        await append(Writer(node).partition, rows, now_ms=now_ms)

    async with time_node(tmp_path, FakeClock(START_MS)) as node:
        await Writer(node).create(event_time_path="at", event_time_format="ms")
        await write(node, 1, 2)
        node.clock.advance(1_000)
        await write(node, 2, 3)
    async with time_node(tmp_path, FakeClock(START_MS + 2_000)) as node:
        await write(node, 3, 1, 4)
        stored = {one.offset: START_MS - one.timestamp_ms for one in await committed_records(Writer(node).partition)}
        assert stored == {0: 1, 1: 2, 3: 3, 6: 4}


async def test_a_buffered_insert_is_committed_and_deduplicated_before_it_returns(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS)) as node:
        writer = await Writer(node).create()
        inserts = Inserts(node.node, now_ms=node.clock.now_ms, limiter=anyio.CapacityLimiter(1))
        for values in [b"1", b"1"], [b"1", b"2"]:
            records = [NewRecord(value, timestamp_ms=START_MS) for value in values]
            await inserts.insert(writer.partition.topic, records, "buffer")
        assert await read_committed(writer.partition) == {0: 1, 3: 2}


async def test_the_copy_of_a_stored_record_is_acknowledged_although_late_records_are_rejected(tmp_path):
    async with time_node(tmp_path, FakeClock(START_MS + 10)) as node:
        topic = await node.create(partitions=1, late_policy="reject", deduplicate_ms=str(WINDOW_MS))
        writer = Writer(node)
        await writer.write(1, 2)
        await node.seal(topic)
        assert await writer.write(1, 2) == [0, 1]
        with pytest.raises(InvalidTimestampError):
            await writer.write(1, 4, 5)
        assert await writer.write(1, 4) == [0, -1]
        assert await read_committed(writer.partition) == {0: 1, 1: 2, 5: 4}


@pytest.mark.virtual_time
async def test_a_mirror_keeps_copies_and_can_deduplicate_once_it_is_promoted():
    async with node_cluster(1) as cluster:
        node, topic = cluster.node(1), await follow(cluster)
        with pytest.raises(InvalidConfigError, match="mirror"):
            await node.topic_admin.set_topic_configs("t", WINDOW)
        now_ms = node.now_ms()
        await send(cluster, make_load(topic.topic_id, 0, 0, 4, [Record(at, now_ms, None, b"1") for at in (0, 2)]))
        await node.mirrors.promote("t", [4])
        await node.topic_admin.set_topic_configs("t", WINDOW)
        await cluster.append("t", b"1", b"2", ts=now_ms)
        assert await read_committed(cluster[1].partition("t")) == {0: 1, 2: 1, 5: 2}
    assert "deduplicate.ms" not in COPIED_SETTINGS


async def test_a_restore_and_a_copy_keep_every_stored_record_and_the_setting(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.create("t", 1, lateness_ms=str(2**63 - 1))
        await nodes.produce("t", 0, make_rows([1, 1]))
        await nodes.configure("t", WINDOW)
        for numbers in [1, 2, 2], [1, 2], [3], [3]:
            await nodes.produce("t", 0, make_rows(numbers))
        await append(nodes[1].partition("t"), make_rows([1, 2]), now_ms=nodes.now_ms(), producer=Producer(7, 0, 0))
        await nodes.backup("t")
        assert (await nodes.restore("t", "restored")).record_count == 4
        assert await nodes.read_log("restored", 1) == await nodes.read_log("t", 1)
        await nodes.produce("restored", 0, make_rows([3, 4]))
        assert await read_committed(nodes[1].partition("restored")) == {0: 1, 1: 1, 3: 2, 7: 3, 12: 4}

        await copy(nodes, CopyOptions(), old="t")
        assert await read_committed(nodes[1].partition("new")) == {0: 1, 1: 1, 2: 2, 3: 3}
        assert WINDOW.items() <= nodes.node(1).topics.get("new").configs.items()


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_sealed", [False, True])
async def test_an_edge_delivers_only_first_copies_and_reports_no_loss(tmp_path, is_sealed):
    async with paused_edge(tmp_path, WINDOW) as (edge, _):
        writer = Writer(edge)
        for numbers in [1, 2, 1], [1, 2], [2], [3], [3, 1]:
            await writer.write(*numbers)
        if is_sealed:
            await edge.seal(writer.partition.topic)
        await writer.write(1, 3)
        await edge.node.sync.resume("t")
        assert (await edge.node.sync.wait("t", 30))[0]
        assert await read_committed(edge.instance.partition("copy")) == {0: 1, 1: 2, 2: 3}
        [source] = await edge.node.sources.list_sources("copy")
        assert (source.delivered_count, source.gap_offset_count, source.backlog_count) == (3, 0, 0)


@pytest.mark.virtual_time
async def test_a_cloud_topic_confirms_the_copies_that_it_drops_and_does_not_count_them_as_late():
    async with synced_nodes(cloud_configs={"deduplicate_ms": WINDOW_MS, "schema": SCHEMA}) as (edge, cloud):
        await edge.add()
        now_ms = edge.node(1).now_ms()
        await edge.append("t", b"1", b"2", b"1", ts=now_ms)
        await edge.drain()
        await cloud.node(1).streams.get("t").tick(now_ms)
        for values in [b"1", b"3"], [b"2", b"3"]:
            await edge.append("t", *values, ts=now_ms)
            await edge.drain()
        assert await read_committed(cloud[1].partition("t")) == {0: 1, 1: 2, 4: 3}
        source = await cloud.source()
        assert (source.delivered_count, source.late_count) == (7, 1)
