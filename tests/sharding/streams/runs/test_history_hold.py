"""A change that shortens the history without lowering the retention deletes nothing for 72 hours."""

import logging

import msgspec
import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.catalog import TopicRecord
from sharding.topics.history_limits import HOLD_MS, compute_history_limits
from store.model.queries import AggregateQuery
from store.model.schema import Schema
from tests.sharding.streams.test_streams import CONFIGS
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node
from tests.support.time_nodes import time_nodes

pytestmark = pytest.mark.virtual_time


HOUR_MS, DAY_MS = 3_600_000, 86_400_000
AGE, SIZE = "history.retention.ms", "history.retention.bytes"
RAISE = {"retention.ms": "30"}
STREAM = {"view.enabled": "true"}
DEFERRED = {"history.retention.deferred.ms": "-2"}


@pytest.mark.parametrize(
    ("configs", "steps", "meanwhile", "finally_"),
    [
        ({}, [RAISE], (-1, -1), (30, -1)),
        ({}, [{"retention.ms": "7", AGE: "-2", SIZE: "-2"}], (-1, -1), (7, -1)),
        ({}, [{"retention.ms": "6"}], (6, -1), (6, -1)),
        ({}, [{"retention.bytes": "5"}], (-1, 5), (-1, 5)),
        ({}, [RAISE | {AGE: "30"}], (30, -1), (30, -1)),
        ({}, [RAISE | {"retention.bytes": "5"}], (-1, 5), (30, 5)),
        ({}, [RAISE, {"retention.ms": "7"}], (-1, -1), (7, -1)),
        ({}, [RAISE, {"retention.ms": "60"}, {"split.ms": "1000"}, {SIZE: "-1"}, {AGE: "-2"}], (-1, -1), (60, -1)),
        ({}, [RAISE, {AGE: "10"}], (10, -1), (10, -1)),
        ({}, [RAISE, {AGE: "-1"}], (-1, -1), (-1, -1)),
        ({}, [RAISE, {"retention.ms": None}, {"retention.ms": "6"}], (6, -1), (6, -1)),
        ({"retention.ms": "7", AGE: "90"}, [{AGE: None}], (90, -1), (7, -1)),
        ({"retention.ms": "7", AGE: "90"}, [{AGE: None}, {"retention.ms": "100"}], (100, -1), (100, -1)),
        ({"retention.bytes": "5", SIZE: "-1"}, [{SIZE: None}], (-1, -1), (-1, 5)),
        ({AGE: "-1"}, [{AGE: None, "retention.ms": "3"}], (-1, -1), (3, -1)),
        ({AGE: "90"}, [{AGE: "-2", "retention.ms": "3"}], (90, -1), (3, -1)),
        ({SIZE: "-1"}, [{SIZE: None, "retention.bytes": "5"}], (-1, -1), (-1, 5)),
        ({SIZE: "9", "retention.bytes": "7"}, [{SIZE: None, "retention.bytes": "5"}], (-1, 9), (-1, 5)),
        ({AGE: "-3"}, [{AGE: None, "retention.ms": "3"}], (3, -1), (3, -1)),
        ({AGE: "-1"}, [{AGE: "3", "retention.ms": "3"}], (3, -1), (3, -1)),
        ({"cleanup.policy": ""}, [{"cleanup.policy": None, "retention.ms": "3"}], (-1, -1), (3, -1)),
        ({AGE: "-1", "restoring": "true"}, [{AGE: None, "restoring": None, "retention.ms": "3"}], (3, -1), (3, -1)),
        ({}, [STREAM | DEFERRED], (7, -1), (7, -1)),
        (STREAM, [DEFERRED], (-1, -1), (7, -1)),
        (STREAM | DEFERRED | {AGE: "-1"}, [DEFERRED | {AGE: None}], (-1, -1), (7, -1)),
        ({"retention.ms": "7", "cleanup.policy": "compact"}, [{"cleanup.policy": None}], (-1, -1), (7, -1)),
    ],
)
def test_the_limits_during_and_after_a_hold(configs, steps, meanwhile, finally_):
    record = TopicRecord(b"t" * 16, "t", 1, configs, 0, (1,), retention_ms=7)
    for hour, changes in enumerate(steps):
        record = record.with_changes(changes, hour * HOUR_MS)
    record = msgspec.msgpack.decode(msgspec.msgpack.encode(record), type=TopicRecord)
    found = [compute_history_limits(record, record.find_hold(at_ms)) for at_ms in (HOLD_MS - 1, HOLD_MS)]
    assert found == [meanwhile, finally_]


def test_a_second_shortening_gets_its_own_72_hours_and_an_ended_hold_does_not_return():
    record = TopicRecord(b"t" * 16, "t", 1, {"retention.bytes": "5", SIZE: "9"}, 0, (1,), retention_ms=7)
    record = record.with_changes(RAISE, 0)
    assert record.with_changes({SIZE: None}, 10).history_hold.until_ms == HOLD_MS + 10
    assert record.with_changes({SIZE: None}, HOLD_MS).history_hold.limits == (None, 9)


def test_a_log_of_data_format_9_gives_the_same_record_as_on_its_release():
    record = TopicRecord(b"t" * 16, "t", 1, {AGE: "-1"}, 0, (1,), retention_ms=7)
    assert record.with_changes({AGE: None, "retention.ms": "3"}, 0, data_format=9).history_hold is None


async def create_old_history(node):
    """Create a stream as a Kafka client does, with three splits of two events that are 40 days old."""
    configs = {name.replace("_", "."): text for name, text in CONFIGS.items()}
    request = NewTopic(name="t", partitions=1, configs=configs, schema=Schema.of({"n": "long"}), is_from_kafka=True)
    topic = await node.node.topic_admin.create_topic(request)
    for _ in range(3):
        await node.append(topic, 0, [node.clock.now_ms() + 1, node.clock.now_ms() + 2])
        await node.seal(topic)
    advance(node, 40 * DAY_MS)
    return topic


def advance(node, span_ms):
    node.node.shard_access.common_time.jump_ms_min = 1 << 62
    node.clock.advance(span_ms)


async def expire_and_count(node):
    await node.services.expiry.check()
    return (await node.node.streams.get("t").aggregate(AggregateQuery())).table.to_pylist()[0]["count"]


def list_warnings(caplog):
    return [one.message for one in caplog.records if one.levelno == logging.WARNING and AGE in one.message]


async def test_the_history_outlives_a_restart_and_further_changes_and_expires_after_72_hours(tmp_path, caplog):
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        await create_old_history(node)
        due_ms = clock.now_ms() + HOLD_MS
        await node.node.topic_admin.set_topic_configs("t", {"retention.ms": str(30 * DAY_MS)})
        assert await expire_and_count(node) == 6
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic := node.node.topics.get("t"))
        advance(node, due_ms - clock.now_ms() - HOUR_MS)
        await node.node.topic_admin.set_topic_configs("t", {"retention.ms": str(7 * DAY_MS)})
        caplog.clear()
        assert [await expire_and_count(node), await expire_and_count(node)] == [6, 6]
        ((_, deletion),) = node.node.maintenance.forecast.list_led_pending()
        doomed = node.services.topics.by_id[topic.topic_id.bytes].history.published
        assert (deletion.size_bytes, deletion.event_count) == (sum(one.size_bytes for one in doomed), 6)
        assert deletion.due_ms == due_ms
        assert list_warnings(caplog) == [deletion.message]
        advance(node, HOUR_MS)
        assert await expire_and_count(node) == 2  # The newest split waits for the seal of its successor.
        assert not node.node.maintenance.forecast.list_led_pending()


async def test_a_hold_is_reported_although_the_history_expires_only_after_its_end(tmp_path, caplog):
    async with time_node(tmp_path, FakeClock()) as node:
        topic, admin = await create_old_history(node), node.node.topic_admin
        (deletion,) = await admin.set_topic_configs("t", {"retention.ms": str(60 * DAY_MS)})
        assert (deletion.size_bytes, deletion.event_count, deletion.due_ms) == (0, 0, node.clock.now_ms() + HOLD_MS)
        assert all(fact in deletion.message for fact in ("60 days", "6 events", f"{AGE}=-1"))
        assert admin.describe_retention(topic).pending_deletion == deletion
        assert [one for _, one in node.node.maintenance.forecast.list_led_pending()] == [deletion]
        await node.services.expiry.check()
        assert list_warnings(caplog) == [deletion.message] * 2


async def test_a_stream_without_history_reports_its_hold_once_and_a_plain_topic_never(tmp_path, caplog):
    async with time_node(tmp_path, FakeClock()) as node:
        admin = node.node.topic_admin
        await node.create()
        await admin.create_topic(NewTopic(name="plain", partitions=1, is_from_kafka=True))
        await admin.set_topic_configs("t", {"retention.ms": str(DAY_MS), AGE: "-1"})
        (deletion,) = await admin.set_topic_configs("t", {AGE: None})
        assert not await admin.set_topic_configs("plain", {"retention.ms": str(60 * DAY_MS)})
        await node.services.expiry.check()
        assert list_warnings(caplog) == [deletion.message]
        assert not node.node.maintenance.forecast.list_led_pending()


@pytest.mark.parametrize(("limit_ms", "count"), [(-1, 6), (30 * DAY_MS, 2)])
async def test_the_historys_own_limit_decides_at_once(tmp_path, limit_ms, count):
    async with time_node(tmp_path, FakeClock()) as node:
        await create_old_history(node)
        await node.node.topic_admin.set_topic_configs("t", {"retention.ms": str(30 * DAY_MS)})
        await node.node.topic_admin.set_topic_configs("t", {AGE: str(limit_ms)})
        assert not node.node.maintenance.forecast.list_led_pending()
        assert await expire_and_count(node) == count
        advance(node, HOLD_MS)
        assert await expire_and_count(node) == count


@pytest.mark.parametrize(("own", "lowered", "count"), [(AGE, "retention.ms", 6), (SIZE, "retention.bytes", 4)])
async def test_a_lower_retention_does_not_hurry_the_reset_of_the_historys_own_limit(tmp_path, own, lowered, count):
    async with time_node(tmp_path, FakeClock()) as node:
        await create_old_history(node)
        await node.node.topic_admin.set_topic_configs("t", {own: "-1"})
        (deletion,) = await node.node.topic_admin.set_topic_configs("t", {own: None, lowered: "1"})
        assert (deletion.event_count, deletion.due_ms) == (count, node.clock.now_ms() + HOLD_MS)
        assert await expire_and_count(node) == 6
        advance(node, HOLD_MS)
        assert await expire_and_count(node) == 2


async def test_every_node_reports_the_hold_and_a_new_leader_keeps_to_it(tmp_path, caplog):
    async with time_nodes(tmp_path) as nodes:
        topic = await nodes.create(partitions=1, retention_bytes="0", history_retention_bytes="-1")
        for timestamp_ms in (1_000, 2_000):
            await nodes.insert(1, topic, [timestamp_ms])
            await nodes.seal(topic)
        leader = await nodes.wait_for_leader(topic)
        (deletion,) = await leader.node.topic_admin.set_topic_configs("t", {SIZE: None})
        assert deletion.message in caplog.text
        await nodes.stop(leader.node_id)
        await nodes.wait_for_leader(topic)
        for member in nodes.running:
            await member.node.shard_access.catalog_barrier()
            await member.services.expiry.check()
            assert member.node.topic_admin.describe_retention(topic).pending_deletion == deletion
            assert len(member.node.catalog.get_manifests(topic.topic_id.bytes)) == 2
        assert sum(len(one.node.maintenance.forecast.list_led_pending()) for one in nodes.running) == 1
