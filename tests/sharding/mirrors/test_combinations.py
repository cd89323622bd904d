"""Mirrors with erasure, retention, compaction, copies, object storage, spread streams and recovery."""

import asyncio

import httpx
import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from sharding.api.mirrors import MirrorMark, MirrorRecord, MirrorRequest
from sharding.api.topics import NewTopic
from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from tests.support.memory_bucket import MemoryBucket
from tests.support.range_deletions import delete_range
from tests.support.spread_cluster import spread_cluster
from tests.support.wired_nodes import WiredNodes
from tests.timesplit.copies.test_topic_copy import CopyOptions, copy
from tests.timesplit.offline.test_recover import read_topic
from timesplit.offline.recover import Recovery

from .test_service import STREAM, follow, make_load, send

ROWS = [Record(at, 1_000 * at, b"k%d" % (at % 2), b"{}") for at in (5, 6, 9, 10)]


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_promoted", [False, True])
async def test_a_stopped_mirror_delays_only_the_erasure_of_events_above_its_watermark(tmp_path, is_promoted):
    async with spread_cluster(tmp_path, 1) as nodes:
        node, topic_id = nodes.node(1), (await follow(nodes, [5], STREAM)).topic_id
        rows = [*ROWS, Record(11, now_ms := node.now_ms(), b"new", b"{}")]
        await send(nodes, make_load(topic_id, 0, 5, 12, rows), MirrorMark(topic_id, now_ms, is_last=True))

        async def is_over():
            return all(one.is_over for one in await node.erasures.list_erasures("t"))

        async def names_mirror():
            return "promote" in str(await node.erasures.list_erasures("t"))

        await node.erasures.erase("t", b"k0")
        await nodes.wait_for(is_over, "the first erasure")
        await node.erasures.erase("t", b"new")
        await nodes.wait_for(names_mirror, "the remedy")
        await asyncio.sleep(3)
        mark = MirrorMark(topic_id, node.now_ms(), is_last=True)
        await (node.mirrors.promote("t", [12]) if is_promoted else send(nodes, mark))
        await nodes.wait_for(is_over, "the second erasure")


@pytest.mark.virtual_time
async def test_a_spread_mirror_seals_and_uploads_what_its_source_has_deleted(tmp_path):
    async with spread_cluster(tmp_path, 2, (bucket := MemoryBucket()).settings()) as nodes:
        configs, source = STREAM | {"remote.storage.enable": "true"}, MirrorRecord("kafka", "id", {}, 0)
        new = NewTopic(name="t", partitions=2, replicas=[[1], [2]], configs=configs, mirror=source)
        topic_id = (await nodes.node(1).topic_admin.create_topic(new)).topic_id
        await send(nodes, *(make_load(topic_id, at, 0, 12, ROWS) for at in range(2)))
        await send(nodes, MirrorMark(topic_id, nodes.node(1).now_ms(), is_last=True))

        async def has_followed():
            return (await send(nodes, make_load(topic_id, 1, 12, 12, log_start=9)))[0].log_start == 9

        await nodes.wait_for(has_followed, "the log start")
        await nodes.until(lambda: bucket.keys(".parquet"))
        assert (await nodes.node(1).streams.get("t").describe_watermark()).watermark_ms >= 10_000


async def test_a_mirror_is_compacted_and_copied_but_rejects_every_other_writer(tmp_path):
    def write(kafka, http):
        for path, body in ("write?db=t", b"m n=1"), ("api/v1/topics/t/leases", b'{"id": "a"}'):
            response = httpx.post(f"http://{http}/{path}", content=body, headers={"content-type": "application/json"})
            assert (response.status_code, "is a mirror" in response.text) == (400, True)
        producer = Producer({"bootstrap.servers": kafka, "transactional.id": "x", "log_level": 0})
        producer.init_transactions(30)
        producer.list_topics("t", 30)
        producer.begin_transaction()
        producer.produce("t", b"{}", b"k", on_delivery=lambda error, _: codes.append(error.code()))
        with pytest.raises(KafkaException):
            producer.commit_transaction(30)
        producer.abort_transaction(30)

    async with backup_nodes(tmp_path) as nodes:
        topic, codes = await follow(nodes, [5], {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}), []
        await send(nodes, make_load(topic.topic_id, 0, 5, 12, ROWS))
        await asyncio.to_thread(write, *nodes.addresses[1][:2])
        await nodes.until_settled()
        assert (codes, await nodes.read_log("t", 1)) == ([KafkaError.TOPIC_EXCEPTION], [(5, 12, ROWS)])
        await copy(nodes, CopyOptions(), old="t")
        assert (nodes.node(1).topics.get("new").is_mirror, len(nodes[1].records("new"))) == (False, 4)
        while await nodes.read_log("t", 1) != [(5, 12, ROWS[2:])]:
            await nodes.compact()
            await asyncio.sleep(0.1)


async def test_a_recovered_mirror_continues_at_its_end_and_must_catch_up_again(tmp_path):
    async with WiredNodes(tmp_path) as nodes:
        node = await nodes.start(3, members=f"3@{nodes.peers[3]}")
        await node.mirrors.follow("t", MirrorRequest("kafka", "id", [5], STREAM))
        topic_id = node.topics.get("t").topic_id
        await node.mirrors.load([make_load(topic_id, 0, 5, 8, ROWS), MirrorMark(topic_id, node.now_ms())])
    with Recovery(nodes.data(3), ()) as recovery:
        recovery.plan()
        recovery.apply()
    async with WiredNodes(tmp_path) as nodes:
        node = await nodes.start(3)
        assert await read_topic(node, "t") == ROWS[:2]
        assert node.mirrors.find_state(node.topics.get("t").topic_id).caught_up_ms is None
        await node.mirrors.load([make_load(node.topics.get("t").topic_id, 0, 8, 12, ROWS)])
        assert await read_topic(node, "t") == ROWS


@pytest.mark.virtual_time
async def test_a_promoted_mirror_loses_a_deleted_range_between_its_gaps(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        node, topic_id = nodes.node(1), (await follow(nodes, [5], STREAM)).topic_id
        await send(nodes, make_load(topic_id, 0, 5, 12, ROWS), MirrorMark(topic_id, node.now_ms(), is_last=True))
        await node.mirrors.promote("t", [12])
        await delete_range(node, "t", 6_000, 10_000)
        await nodes.wait_until_erased("t")
        assert [record.offset for record in await read_topic(node, "t")] == [5, 10]
