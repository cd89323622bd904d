"""The edge delivers each record once and in order, and reports why it cannot."""

import asyncio
import logging
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from sharding.api.sources import Gap
from sharding.api.sync import SyncCause, SyncState, UplinkError
from sharding.errors import (
    InvalidConfigError,
    InvalidPartitionsError,
    InvalidRequestError,
    NotSyncedError,
    PolicyViolationError,
    RemoteStorageError,
    StorageFullError,
)
from sharding.sync import channel_sender
from sharding.sync.record_codec import decode_records
from store.model.events import Record
from store.model.schema import Schema
from tests.sharding.buffers.test_service import buffer
from tests.support.node_cluster import wall_ms
from tests.support.partitions import append
from tests.support.synced_nodes import SCHEMA, numbered, synced_nodes
from tests.support.tiers import sampled
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


def list_sent(edge):
    return [one for _, one in edge.link.sent if one.records]


async def stall(_delivery):
    await asyncio.Event().wait()


async def test_a_wait_ignores_the_failure_of_an_attempt_that_began_before_it():
    async def reject_slowly(_delivery):
        edge.link.intercept = None
        await asyncio.sleep(2)
        raise UplinkError(SyncCause.CREDENTIALS, "The password was wrong.")

    async with synced_nodes() as (edge, cloud):
        await edge.append("t", *numbered(0, 1))
        edge.link.intercept = reject_slowly
        await edge.add()
        await edge.until(lambda: edge.link.sent)
        await edge.drain()
        assert cloud.values() == numbered(0, 1)


async def test_a_wait_needs_the_receipt_of_a_later_request():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", b"a")
        await edge.add(linger_ms=600_000)
        await edge.drain()
        await edge.drain(timeout_s=0)
        edge.link.latency_s = 12
        await edge.drain(timeout_s=13)
        edge.link.latency_s, edge.link.is_down = 0.001, True
        assert not (await edge.sync.wait("t", 12))[0]
        edge.link.is_down = False
        await edge.drain()
        await cloud.node(1).topic_admin.delete_topic("t")
        assert (await edge.until_stopped()).problem.cause is SyncCause.UNKNOWN_TOPIC
        await cloud.create()
        assert (await edge.until_stopped()).state is SyncState.DIVERGED


async def test_an_outage_of_the_object_store_is_not_reported_as_a_fault_of_the_disk(monkeypatch):
    async def fail(*_):
        raise RemoteStorageError("The bucket is down.")

    async with synced_nodes() as (edge, cloud):
        await edge.append("t", *numbered(0, 3))
        with monkeypatch.context() as patch:
            patch.setattr(channel_sender, "read_excerpt", fail)
            await edge.add()
            problem = (await edge.until_stopped()).problem
        assert (problem.cause, "bucket is down" in problem.message) == (SyncCause.OBJECT_STORE, True)
        assert "timesplit remote check" in problem.next_step
        await edge.drain()
        assert cloud.values() == numbered(0, 3)


async def test_a_backlog_and_later_records_arrive_in_order():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", *numbered(0, 3_000))
        await edge.add()
        row = Record(0, wall_ms() - 5, b"key", None, (("h", b"v"),))
        await append(edge[1].partition("t"), [row], now_ms=wall_ms())
        status = await edge.drain()
        assert cloud.values() == [*numbered(0, 3_000), None]
        origin = ("timesplit.source", b"plant/0:3000")
        assert cloud.records()[-1] == row._replace(offset=3_000, headers=(*row.headers, origin))
        assert (status.state, status.unsent_count, status.unsent_bytes) == (SyncState.CAUGHT_UP, 0, 0)
        assert edge.sync.counts.record_count == 3_001
        assert edge.sync.list_led_statuses() == [status]


@pytest.mark.parametrize("seed", sampled([1, 2], quick_count=1))
async def test_lost_and_repeated_messages_and_leader_changes_lose_and_double_nothing(seed):
    async with synced_nodes(3, 2, seed=seed) as (edge, cloud):
        await edge.add(linger_ms=100)
        edge.link.loss, edge.link.repetition, edge.link.latency_s = 0.2, 0.5, 0.05
        random = Random(seed)
        for number in range(60):
            await edge.append("t", *numbered(10 * number, 10 * number + 10), index=number % 2)
            await asyncio.sleep(random.random() / 4)
            if number % 20 == 9:
                await edge.crash(node_id := edge.leader("t").node_id, seed=number)
                await edge.wait_for_leader("t")
                await edge.start(node_id)
        await edge.drain()
        for index in range(2):
            prefix = b"plant/%d:" % index
            arrived = [one.value for one in cloud.records() if one.headers[0][1].startswith(prefix)]
            assert arrived == [one.value for one in edge.leader("t", index).records("t", index)]
        statuses = [await one.node.sync.get_status("t") for one in edge.running]
        assert [[one.offset for one in status.channels] for status in statuses] == [[300, 300]] * 3


async def test_a_partition_without_a_leader_is_reported_in_the_status():
    async with synced_nodes(3) as (edge, _):
        await edge.add()
        await edge.until(lambda: all(one.node.sync.list_topics() for one in edge.running))
        leader_id = edge.leader("t").node_id
        await edge.crash(leader_id % 3 + 1)
        await edge.crash(leader_id)
        status = await edge.status()
        assert (status.state, status.problem.cause) == (SyncState.OFFLINE, SyncCause.NO_LEADER)


async def test_open_and_aborted_transactions_are_not_sent_and_hold_the_watermark():
    async with synced_nodes() as (edge, cloud):
        node, began_ms = edge.node(1), wall_ms()
        producer, topic = TransactionalProducer(node, "app"), node.topics.get("t")
        await producer.init()
        await edge.add()
        await producer.write(topic, 0, [Record(0, began_ms, None, b"aborted")], began_ms)
        await edge.append("t", b"plain")
        await asyncio.sleep(12)
        assert (cloud.values(), (await cloud.source()).watermark_ms) == ([], began_ms - 1)
        await producer.end(is_commit=False)
        await producer.write(topic, 0, edge[1].rows(b"committed"), wall_ms())
        await producer.end(is_commit=True)
        await edge.drain()
        assert cloud.values() == [b"plain", b"committed"]


async def test_the_watermark_stays_below_all_unsent_records_and_channels_open_first():
    async with synced_nodes(1, 3) as (edge, _):
        times = [wall_ms() - 100_000 + 1_000 * step for step in (1, 2, 3, 0, 4, 5)]
        for ts in times:
            await edge.append("t", bytes(300_000), ts=ts)
        await edge.add()
        await edge.drain()
        assert [one.is_opening for _, one in edge.link.sent[:3]] == [True] * 3
        *earlier, last = (one.watermark_ms for one in list_sent(edge))
        assert earlier == [min(times[at:]) - 1 for at in range(1, 6)]
        assert times[-1] < last < wall_ms() - 2_000


async def test_the_watermark_stays_below_buffered_records():
    async with synced_nodes(buffer_ms=60_000) as (edge, cloud):
        await edge.add()
        await edge.drain()
        await buffer(edge[1], ts := wall_ms())
        await asyncio.sleep(20)
        assert [one.timestamp_ms for one in cloud.records()] == [ts]
        assert max(one.watermark_ms for _, one in edge.link.sent if one.end.offset == 0) < ts


async def test_a_trickle_is_delivered_once_per_linger_time():
    async with synced_nodes() as (edge, cloud):
        await edge.add()
        for value in numbered(0, 100):
            await edge.append("t", value)
            await asyncio.sleep(0.2)
        await asyncio.sleep(5)
        assert cloud.values() == numbered(0, 100)
        assert len(list_sent(edge)) <= 5


async def test_deliveries_fit_a_slow_link():
    async with synced_nodes() as (edge, cloud):
        edge.link.bytes_per_s, edge.link.latency_s, random = 8_000, 0.5, Random(1)
        await edge.append("t", *(values := [random.randbytes(100) for _ in range(3_000)]))
        await edge.add()
        await edge.drain()
        assert cloud.values() == values
        assert all(3 < len(one.records) / 8_000 < 6 for one in list_sent(edge)[1:-1])


async def test_an_outage_is_logged_once_and_retried_at_least_once_a_minute(caplog):
    async with synced_nodes() as (edge, cloud):
        edge.link.is_down = True
        await edge.append("t", b"a", ts=(ts := wall_ms() - 9))
        await edge.add()
        await asyncio.sleep(300)
        status = await edge.status()
        assert (status.state, status.unsent_count, status.oldest_unsent_ms) == (SyncState.OFFLINE, 1, ts)
        assert 30 <= max(later - before for (before, _), (later, _) in pairwise(edge.link.sent)) <= 61
        assert sum(one.levelno == logging.WARNING and "sync of" in one.message for one in caplog.records) == 1
        assert not (await edge.sync.wait("t", 1))[0]
        edge.link.is_down = False
        await edge.drain(timeout_s=1)
        assert cloud.values() == [b"a"]


async def test_retry_after_is_honoured_even_during_a_wait():
    async def throttle(_delivery):
        edge.link.intercept = None
        raise UplinkError(SyncCause.THROTTLED, "Too fast.", retry_after_s=20)

    async with synced_nodes() as (edge, _):
        edge.link.intercept = throttle
        await edge.add()
        await edge.drain()
        assert edge.link.sent[1][0] - edge.link.sent[0][0] >= 20


async def test_a_rejected_record_blocks_the_channel_until_it_is_skipped():
    async with synced_nodes(cloud_configs={"max_message_bytes": 2_000}) as (edge, cloud):
        await edge.append("t", *numbered(0, 200), Random(1).randbytes(5_000), *numbered(200, 400))
        await edge.add()
        status = await edge.until_stopped()
        assert (status.state, status.problem.cause) == (SyncState.BLOCKED, SyncCause.REJECTED_RECORD)
        assert "`timesplit sync skip t --partition 0 --to-offset 201`" in status.problem.next_step
        assert cloud.values() == numbered(0, 200)
        await edge.sync.skip("t")
        status = await edge.drain()
        assert cloud.values() == numbered(0, 400)
        assert status.channels[0].gaps == [*(await cloud.source()).channels[0].gaps] == [Gap(200, 201, "skipped")]
        for options in ({}, {"to_offset": 402}, {"partition": 1}):
            with pytest.raises(InvalidRequestError):
                await edge.sync.skip("t", **options)


async def test_deliveries_shrink_below_the_limit_of_a_proxy():
    async def limit(delivery):
        if delivery.records and len(decode_records(delivery.records, 0, 1_000)) > 50:
            raise UplinkError(SyncCause.TOO_LARGE, "Too large.")

    async with synced_nodes() as (edge, cloud):
        edge.link.intercept = limit
        await edge.append("t", *numbered(0, 1_000))
        await edge.add()
        await edge.drain()
        assert cloud.values() == numbered(0, 1_000)


async def test_deliveries_shrink_until_a_reverse_proxy_no_longer_times_out():
    async def time_out(delivery):
        if len(delivery.records) > 3_000:
            raise UplinkError(SyncCause.CLOUD_UNAVAILABLE, "HTTP status 504.")

    async with synced_nodes() as (edge, cloud):
        edge.link.intercept, random = time_out, Random(1)
        await edge.append("t", *(values := [random.randbytes(100) for _ in range(100)]))
        await edge.add()
        await edge.drain(timeout_s=60)
        assert cloud.values() == values


async def test_a_filter_advances_without_records_and_a_change_keeps_the_position():
    async with synced_nodes(schema=SCHEMA) as (edge, cloud):
        await edge.append("t", *numbered(0, 100))
        await edge.add(where="n >= 10 and n < 12")
        await edge.drain()
        await edge.append("t", *numbered(100, 110))
        await edge.drain()
        await edge.add(where="n > 0")
        await edge.append("t", *numbered(110, 111))
        assert (await edge.drain()).gap_offset_count == 0
        assert cloud.values() == [*numbered(10, 12), *numbered(110, 111)]


async def test_a_filter_whose_attribute_was_removed_blocks_the_channel_and_drops_nothing():
    async with synced_nodes(schema=SCHEMA) as (edge, cloud):
        await edge.add(where="n > 2")
        await edge.drain()
        node = edge.node(1)
        configs = {**node.topics.get("t").configs, "schema": Schema.of({"s": "string"}, []).schema_text()}
        await node.topic_admin.set_topic_configs("t", configs)
        await edge.append("t", *numbered(0, 5))
        status = await edge.until_stopped()
        assert (status.problem.cause, status.unsent_count) == (SyncCause.FILTER, 5)
        await edge.add()
        await edge.drain()
        assert cloud.values() == numbered(0, 5)


async def test_a_new_filter_applies_to_the_records_before_a_rejected_one():
    async def stall_after_the_rejection(delivery):
        if list_sent(edge) and not delivery.records:
            await stall(delivery)

    async with synced_nodes(schema=SCHEMA, cloud_configs={"max_message_bytes": 2_000}) as (edge, cloud):
        await edge.append("t", *numbered(0, 3), b'{"n": 9, "s": "%s"}' % Random(1).randbytes(5_000).hex().encode())
        edge.link.intercept = stall_after_the_rejection
        await edge.add(where="n > 5")
        await asyncio.sleep(1)
        edge.link.intercept = None
        await edge.add(where="n < 5")
        await edge.drain()
        assert cloud.values() == numbered(0, 3)


async def test_a_missing_writer_schema_blocks_a_filter_at_its_record():
    async with synced_nodes(schema=SCHEMA) as (edge, cloud):
        await edge.append("t", *numbered(0, 5), b"\0\0\0\0\7\2", *numbered(5, 7))
        await edge.add(where="n > 2")
        status = await edge.until_stopped()
        assert (status.problem.cause, status.channels[0].offset) == (SyncCause.FILTER, 5)
        await edge.sync.skip("t")
        await edge.drain()
        assert cloud.values() == numbered(3, 7)


async def test_records_deleted_inside_a_batch_become_a_gap():
    async with synced_nodes() as (edge, cloud):
        await edge.add()
        assert (await edge.sync.pause("t")).state is SyncState.PAUSED
        await edge.append("t", *numbered(0, 10))
        await edge[1].partition("t").raise_log_start(4)
        assert (await edge.until_stopped()).channels[0].gaps == [Gap(0, 4, "deleted")]
        await edge.sync.resume("t")
        await edge.drain()
        assert (cloud.values(), (await cloud.source()).gap_offset_count) == (numbered(4, 10), 4)


async def test_retention_keeps_unsent_records_up_to_their_limit_while_a_request_stalls():
    async with synced_nodes(retention_bytes=0) as (edge, cloud):
        await edge.add()
        await edge.drain()
        edge.link.intercept = stall
        for _ in range(10):
            await edge.append("t", bytes(1_000))
        expire, partition = edge.node(1).maintenance.retention.expire_all, edge[1].partition("t")
        await expire()
        assert partition.log_start == 0
        await edge.add(unsent_bytes_max=3_500)
        await asyncio.sleep(2)
        await expire()
        assert partition.log_start == 7
        edge.link.intercept = None
        await edge.add()
        await edge.drain()
        assert (len(cloud.values()), [*(await cloud.source()).channels[0].gaps]) == (3, [Gap(0, 7, "unsent_bytes")])
        await expire()
        assert partition.log_start == 10


async def test_lingering_does_not_give_up_records_that_a_working_link_could_deliver():
    async with synced_nodes() as (edge, cloud):
        await edge.add(unsent_bytes_max=3_500, linger_ms=60_000)
        await edge.drain()
        for _ in range(10):
            await edge.append("t", bytes(1_000))
            await asyncio.sleep(0.7)
        assert ((await edge.drain()).gap_offset_count, len(cloud.values())) == (0, 10)


async def test_a_synced_topic_is_deleted_only_after_its_removal_which_releases_its_records():
    async with synced_nodes(retention_bytes=0) as (edge, _):
        edge.link.is_down, node = True, edge.node(1)
        await edge.append("t", b"a")
        await edge.add()
        for call in (node.topic_admin.delete_topic, edge.sync.remove):
            with pytest.raises(PolicyViolationError, match="timesplit sync remove t"):
                await call("t")
        await edge.sync.remove("t", discards_unsent=True)
        await node.maintenance.retention.expire_all()
        assert edge[1].partition("t").log_start == 1
        with pytest.raises(NotSyncedError):
            await edge.status()
        await node.topic_admin.delete_topic("t")
        await asyncio.sleep(2)
        assert not [one for one in asyncio.all_tasks() if one.get_name() == "check synced topics"]


async def test_a_full_disk_does_not_stop_deliveries():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", b"a")
        allowance = edge[1].partition("t").shard.disk_allowance
        allowance.remaining_bytes, allowance.rejection_reason = -1, "The disk is full."
        with pytest.raises(StorageFullError):
            await edge.append_once("t", b"b")
        await edge.add()
        await edge.drain()
        assert cloud.values() == [b"a"]


async def test_partitions_that_are_added_later_start_at_their_first_offset():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", b"old")
        await edge.add(start="latest")
        with pytest.raises(InvalidPartitionsError, match="256"):
            await edge.node(1).topic_admin.create_partitions("t", 257)
        await edge.node(1).topic_admin.create_partitions("t", 2)
        await edge.append("t", b"new", index=1)
        await edge.drain()
        assert cloud.values() == [b"new"]


async def test_invalid_destinations_are_rejected():
    async with synced_nodes(schema=SCHEMA) as (edge, _):
        await edge.add(url="http://127.0.0.1:8080/prefix")
        urls = (
            "http://cloud",
            "https://a:secret@cloud",
            "https://cloud?secret",
            "https://cloud#a",
            "ftp://a",
            "https://a:x",
        )
        for fields in (
            *({"url": one} for one in urls),
            *({"where": one} for one in ("n >", "missing = 1", "_late = false")),
            *({"source": one} for one in ("a/b", "other")),
            {"linger_ms": -1},
            {"unsent_bytes_max": 0},
        ):
            with pytest.raises(InvalidConfigError) as raised:
                await edge.add(**fields)
            assert "secret" not in str(raised.value)


async def test_a_stalled_destination_delays_neither_other_topics_nor_the_shutdown():
    async def stall_wide_topic(delivery):
        if delivery.partition_count > 1 and delivery.records:
            await stall(delivery)

    async with synced_nodes(1, 10) as (edge, cloud):
        edge.link.intercept = stall_wide_topic
        await asyncio.gather(edge.create("u"), cloud.create("u"))
        for index in range(10):
            await edge.append("t", b"a", index=index)
        await edge.add()
        await asyncio.sleep(1)
        await edge.append("u", b"b")
        await edge.add("u")
        await edge.drain("u", 1)
        assert len(list_sent(edge)) == 4 + 1
        async with asyncio.timeout(2):
            await edge.stop(1)


async def test_an_old_image_stops_and_resumes_without_loss():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", b"a")
        await edge.add()
        await edge.drain()
        await edge.stop(1)
        image = edge.disks[1].crash(0)
        edge.disks[1] = edge.disks[1].revived()
        await edge.start(1)
        await edge.append("t", b"b")
        await edge.drain()
        await edge.crash(1)
        edge.disks[1] = image
        await edge.start(1)
        await edge.append("t", b"c")
        assert "old image" in (await edge.until_stopped()).problem.message
        await edge.crash(1)
        await edge.start(1)
        assert (await edge.status()).state is SyncState.DIVERGED
        await edge.sync.resume("t")
        await edge.drain()
        assert cloud.values() == [b"a", b"b", b"c"]


async def test_a_recreated_cloud_topic_and_a_name_in_use_stop_the_channel():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", b"a")
        await edge.add()
        await edge.drain()
        await cloud.node(1).topic_admin.delete_topic("t")
        await edge.append("t", b"b")
        assert (await edge.until_stopped()).problem.cause is SyncCause.UNKNOWN_TOPIC
        await cloud.create()
        assert "recreated" in (await edge.until_stopped()).problem.message
        await edge.sync.resume("t")
        await edge.drain()
        assert cloud.values() == [b"a", b"b"]
        await edge.sync.remove("t")
        await edge.add()
        assert "Another device uses this name" in (await edge.until_stopped()).problem.message


@pytest.mark.parametrize("is_marked", [True, False])
async def test_the_edge_goes_back_for_a_restored_cloud_and_reports_what_it_has_lost(is_marked):
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", b"a")
        await edge.add()
        await edge.drain()
        inbound = cloud[1].partition("t").chain.inbound
        saved = inbound.find("plant", 0)
        await edge.append("t", b"b", b"c")
        await edge.drain()
        await edge[1].partition("t").raise_log_start(2)
        inbound.put(replace(saved, is_restored=is_marked))
        inbound.reset_admission()
        await asyncio.sleep(6)
        if not is_marked:
            assert "The cloud is behind" in (await edge.status()).problem.message
            await edge.sync.resume("t")
        assert (await edge.drain()).channels[0].gaps == [Gap(1, 2, "lost")]
        # Only the position was put back, so the comparison after a resume finds the record.
        assert cloud.values()[3:] == [b"c"] * is_marked
