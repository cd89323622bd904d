"""Retention empties a quiet stream, unless the topic has kept the rule of data format 10."""

import asyncio

import msgspec
import pytest

from query.materialized.errors import BlockedError
from sharding.api.sources import Gap
from sharding.api.topics import NewTopic
from sharding.cluster.catalog import TopicRecord
from sharding.services.alter_topic import TopicChanges, apply_changes
from sharding.topics.deferred_retention import DEFERRAL
from sharding.topics.newest_split import TIME_LIMITS
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.model.queries import EventsQuery
from tests.query.materialized.steps.test_lookups import NAMES, create_table, look_up
from tests.sharding.streams.runs.test_tiering import configure, short_pauses, wait_for_storage  # noqa: F401 - a fixture
from tests.sharding.streams.test_streams import query_events
from tests.sharding.sync.test_sealed_history import deliver, sealed_stream
from tests.support.fake_clock import FakeClock
from tests.support.iceberg_nodes import iceberg_nodes, read_rows
from tests.support.synced_nodes import make_destination
from tests.support.time_node import time_node
from tests.support.transactions import TransactionalProducer
from tests.support.view_node import SUMS, view_node

pytestmark = pytest.mark.virtual_time

LIMIT_MS = 100_000
DAY_MS = 86_400_000


async def run_retention(node, topic, *, skip_ms=LIMIT_MS + 1, rounds=4):
    """Let the time pass before each of several checks, and wait for their seals."""
    for _ in range(rounds):
        node.clock.advance(skip_ms)
        await node.services.expiry.check()
        await node.until(lambda: not node.services.sealer.is_busy(topic.topic_id.bytes), what="the seal")
        await node.node.maintenance.retention.expire_all()


async def fill(node, topic):
    now_ms = node.clock.now_ms()
    await node.append(topic, 0, [now_ms - 9_000, now_ms - 20])
    await node.append(topic, 1, [now_ms - 8_000, now_ms - 10])


async def count(node, topic):
    """Return the number of events for queries, and of records for consumers."""
    partitions = [node.node.partitions.get(topic, index) for index in range(topic.partition_count)]
    events = await query_events(node, topic, EventsQuery())
    return len(events), sum(one.high_watermark - one.log_start for one in partitions)


def get_record(node, topic):
    return node.node.catalog.topics[topic.topic_id.bytes]


def get_last_tick(node, topic):
    return node.services.timekeeper.last_tick(topic.topic_id.bytes)


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_a_quiet_stream_becomes_empty_then_rests_and_takes_records_again(tmp_path, is_sealed):
    clock = FakeClock()
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(retention_ms=str(LIMIT_MS))
        await fill(node, topic)
        await node.settle(topic)
        if is_sealed:
            await node.seal(topic)
        watermark_ms = get_last_tick(node, topic).watermark_ms
        await run_retention(node, topic, skip_ms=LIMIT_MS // 2, rounds=1)
        assert await count(node, topic) == (4, 4)

        await run_retention(node, topic)
        assert await count(node, topic) == (0, 0)
        tick, split_number = get_last_tick(node, topic), get_record(node, topic).split_number
        assert tick.watermark_ms <= watermark_ms + 1
        view = node.view(topic, ViewKind.TIME)
        assert (view.log_start, view.high_watermark) == (4, 4)

        await run_retention(node, topic, skip_ms=DAY_MS)
        assert (get_last_tick(node, topic), get_record(node, topic).split_number) == (tick, split_number)
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic)
        await fill(node, topic)
        await node.settle(topic)
        assert await count(node, topic) == (4, 4)
        assert [one.offset for one in await node.read(topic, ViewKind.TIME, 0, 4)] == [4, 5, 6, 7]
        await run_retention(node, topic)
        assert await count(node, topic) == (0, 0)


async def test_events_that_an_automatic_seal_left_over_are_not_kept_twice_as_long(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(retention_ms=str(DAY_MS), split_ms=str(LIMIT_MS))
        await fill(node, topic)
        await node.settle(topic)
        history = node.services.topics.by_id[topic.topic_id.bytes].history
        node.clock.advance(LIMIT_MS)
        await node.until(lambda: history.published, what="the automatic seal")
        assert history.published[0].row_count < 4
        await run_retention(node, topic)
        assert await count(node, topic) == (4, 4)
        await run_retention(node, topic, skip_ms=DAY_MS, rounds=1)
        await run_retention(node, topic, skip_ms=1, rounds=1)
        assert await count(node, topic) == (0, 0)


@pytest.mark.parametrize(("history_ms", "left"), [(-2, (0, 0)), (-1, (4, 2))])
async def test_events_above_the_watermark_expire_with_both_limits_and_stay_unfinished(tmp_path, history_ms, left):
    async with time_node(tmp_path, FakeClock()) as node:
        limits = {"retention_ms": str(LIMIT_MS), "history_retention_ms": str(history_ms)}
        topic = await node.create(idle_ms=str(9 * DAY_MS), **limits)
        await fill(node, topic)
        await node.until(lambda: get_last_tick(node, topic).number, what="a tick")
        watermark_ms = get_last_tick(node, topic).watermark_ms
        await run_retention(node, topic)
        assert await count(node, topic) == left
        tick = get_last_tick(node, topic)
        assert tick.watermark_ms <= watermark_ms + 2
        assert node.view(topic, ViewKind.TIME).high_watermark == 2
        await run_retention(node, topic)
        assert get_last_tick(node, topic) == tick


@pytest.mark.parametrize(("history_ms", "left"), [(-2, (0, 0)), (-1, (2, 2))])
async def test_a_stream_without_a_tick_is_not_cut_and_its_events_expire_with_both_limits(tmp_path, history_ms, left):
    async with time_node(tmp_path, FakeClock()) as node:
        limits = {"retention_ms": str(LIMIT_MS), "history_retention_ms": str(history_ms)}
        topic = await node.create(idle_ms=str(9 * DAY_MS), **limits)
        # The other partition is empty and not idle, so there is no watermark.
        await node.append(topic, 0, [node.clock.now_ms() - 9_000, node.clock.now_ms() - 20])
        await run_retention(node, topic, skip_ms=LIMIT_MS // 2, rounds=1)
        assert await count(node, topic) == (2, 2)
        await run_retention(node, topic)
        assert await count(node, topic) == left
        assert (get_last_tick(node, topic).number, get_record(node, topic).split_number) == (0, 0)

        await fill(node, topic)
        await node.seal(topic)
        assert (await count(node, topic))[0] == left[0] + 4


async def test_a_plain_topic_with_runs_is_cut_although_it_has_no_tick(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        configs = {"runs.enabled": "true", "retention.ms": str(LIMIT_MS)}
        await node.node.topic_admin.create_topic(NewTopic(name="plain", partitions=2, configs=configs))
        topic = node.node.topics.get("plain")
        await fill(node, topic)
        await run_retention(node, topic, rounds=6)
        assert get_record(node, topic).split_number > 0
        assert await count(node, topic) == (0, 0)


async def test_an_event_with_a_later_timestamp_and_an_open_transaction_are_kept(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        ahead = await node.create("ahead", retention_ms="1000")
        await node.append(ahead, 0, [node.clock.now_ms() + 3_000_000])
        pending = await node.create("pending", retention_ms="1000")
        producer = TransactionalProducer(node.node, "writer")
        await producer.init(timeout_ms=900_000)
        await producer.write(pending, 0, [Record(0, node.clock.now_ms(), b"k", b"{}")], node.clock.now_ms())
        await run_retention(node, ahead)
        assert await count(node, ahead) == (1, 1)
        assert get_record(node, pending).split_number == 0
        await producer.end(is_commit=True)
        await run_retention(node, pending, rounds=5)
        assert await count(node, pending) == (0, 0)


async def test_an_earlier_topic_keeps_its_newest_split_until_its_limit_is_set_again(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(retention_ms=str(LIMIT_MS))
        unmarked = msgspec.structs.replace(get_record(node, topic), expires_newest_split=False)
        node.node.catalog.topics[topic.topic_id.bytes] = unmarked
        await fill(node, topic)
        await node.seal(topic)
        admin = node.node.topic_admin
        await admin.set_topic_configs("t", {"retention.ms": str(LIMIT_MS)})  # A Kafka client writes it back.
        await apply_changes(node.node, "t", TopicChanges(configs={"retention.ms": str(LIMIT_MS)}))
        await run_retention(node, topic)
        assert await count(node, topic) == (4, 0)
        assert admin.describe_retention(topic).keeps_newest_split

        (deletion,) = await apply_changes(node.node, "t", TopicChanges(configs={"history.retention.ms": str(LIMIT_MS)}))
        assert deletion.event_count == 4
        await run_retention(node, topic)
        assert await count(node, topic) == (0, 0)
        assert not admin.describe_retention(topic).keeps_newest_split


async def test_the_files_of_a_stream_whose_records_are_all_deleted_are_removed(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create()
        await fill(node, topic)
        await node.seal(topic)
        for index in range(2):
            await node.node.partitions.get(topic, index).raise_log_start(-1)
        await run_retention(node, topic)
        history = node.services.topics.by_id[topic.topic_id.bytes].history
        assert [(one.number, one.row_count) for one in history.published] == [(1, 0)]


@pytest.mark.parametrize(
    ("before", "was_marked", "changes", "data_format", "is_marked"),
    [
        ({"retention.ms": "5"}, False, {"retention.ms": "5"}, 11, True),
        ({}, False, {"history.retention.ms": "5"}, 11, True),
        ({}, False, {"retention.ms": "5"}, 10, False),
        ({"retention.ms": "5"}, False, {"retention.ms": None, "retention.bytes": "5"}, 11, False),
        ({"restoring": "true"}, False, {"restoring": None, "retention.ms": "5"}, 11, False),
        ({}, True, DEFERRAL, 11, False),
        ({"retention.ms": "5"}, True, DEFERRAL, 11, True),
        ({"retention.ms": "5"}, False, {"retention.ms": "4"}, 12, True),
        ({"retention.ms": "5"}, False, {"retention.ms": "6"}, 12, False),
        ({"retention.ms": "5"}, True, {"retention.ms": "6"}, 12, True),
        ({"retention.ms": "5", "history.retention.ms": "9"}, False, {"retention.ms": "4"}, 12, False),
        ({"retention.ms": "5"}, False, {"history.retention.ms": "6"}, 12, True),
    ],
)
def test_only_a_time_limit_of_the_user_marks_a_topic(before, was_marked, changes, data_format, is_marked):
    record = TopicRecord(b"id", "t", 1, before, 0, (1,), expires_newest_split=was_marked)
    assert record.with_changes(changes, 0, data_format).expires_newest_split is is_marked


@pytest.mark.parametrize("closed_ms", [1_500, 1_900])
async def test_a_materialized_view_reports_an_open_window_whose_events_expired(tmp_path, closed_ms):
    async with view_node(tmp_path) as one:
        await one.node.topic_admin.set_topic_configs("t", dict.fromkeys(TIME_LIMITS, str(LIMIT_MS)))
        await one.define(SUMS)
        await one.write((100, 1), (1_100, 2), (1_800, 4))
        await one.close_before(closed_ms)
        await one.catch_up()
        await run_retention(one.time, one.node.topics.get("t"))
        # The view still needs the event above the watermark.
        assert await one.query("SELECT n FROM t") == ([(4,)] if closed_ms < 1_800 else [])
        await one.write((1_950, 8), (2_100, 16))
        await one.close_before(3_000)
        await one.catch_up()
        assert (await one.rows(), await one.list_problems()) == ([(0, 1), (2_000, 16)], [("skipped", 1)])


async def test_a_quiet_materialized_view_becomes_empty_and_continues(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.node.topic_admin.set_topic_configs("v", dict.fromkeys(TIME_LIMITS, str(LIMIT_MS)))
        await one.write((100, 1))
        await one.close_before(1_000)
        await one.catch_up()
        await run_retention(one.time, one.node.topics.get("v"))
        assert await one.rows() == []
        await one.write((1_100, 2))
        await one.close_before(2_000)
        await one.catch_up()
        assert await one.rows() == [(1_000, 2)]


async def test_a_view_is_blocked_once_its_quiet_lookup_table_has_expired(tmp_path):
    async with view_node(tmp_path) as one:
        await create_table(one, {})
        await one.close_before(10, "z")
        await one.define(NAMES)
        limits = {"retention.ms": str(LIMIT_MS), "history.retention.ms": str(LIMIT_MS)}
        await one.node.topic_admin.set_topic_configs("z", limits)
        assert await look_up(one, 0) == "old"
        await run_retention(one.time, one.node.topics.get("z"))
        with pytest.raises(BlockedError, match="lost keys"):
            await look_up(one, 1)


async def check_cluster(nodes):
    for _ in range(4):
        await asyncio.sleep(10)
        for member in nodes.running:
            await member.services.expiry.check()
            await member.node.maintenance.retention.expire_all()
        await nodes.until(lambda: not nodes[1].services.sealer.is_busy(nodes.topic("s").topic_id.bytes))


def count_sealed(nodes):
    return sum(one.row_count for one in nodes.history(1, "s").published)


async def test_a_spread_edge_keeps_expired_records_until_it_has_sent_them(tmp_path):
    async with sealed_stream(tmp_path, [[1], [2]]) as (nodes, link, rows):
        link.is_down = True
        await nodes.node(1).sync.add("s", make_destination())
        await configure(nodes, retention_ms="0", history_retention_ms="0")
        await check_cluster(nodes)
        link.is_down = False
        status, delivered = await deliver(nodes)
        assert (delivered, status.gap_offset_count) == (rows, 0)
        await check_cluster(nodes)
        assert count_sealed(nodes) == 0
        # The test's watermark stands still, and a synced topic keeps the events above it.
        assert all(one["_unsettled"] for one in await nodes.events(1, "s", EventsQuery()))


async def test_records_that_an_edge_deletes_before_it_sends_them_are_a_gap(tmp_path):
    async with sealed_stream(tmp_path) as (nodes, link, _):
        link.is_down = True
        await nodes.node(1).sync.add("s", make_destination())
        await nodes[1].partition("s", 0).raise_log_start(70)
        link.is_down = False
        _, delivered = await deliver(nodes)
        (source,) = await nodes.node(1).sources.list_sources("t")
        assert (delivered, [*source.channels[0].gaps]) == ([], [Gap(0, 70, "deleted")])


@pytest.mark.real_time
@pytest.mark.parametrize("is_deleted", [False, True])
async def test_evicted_splits_and_the_iceberg_table_become_empty_too(tmp_path, is_deleted):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream(local_retention_ms="0")
        await nodes.add_splits(2)
        await wait_for_storage(nodes, "remote", "uploaded")
        assert read_rows(await nodes.update())
        if is_deleted:
            for index in range(2):
                await nodes[1].partition("s", index).raise_log_start(-1)
            assert await nodes.events(1, "s", EventsQuery()) == []
        else:
            await configure(nodes, retention_ms="0", history_retention_ms="0")
        await nodes[1].services.expiry.check()
        await nodes.until(lambda: not nodes.history(1, "s").last_published.row_count)
        await nodes[1].services.expiry.check()
        await nodes.wait_for_uploads()
        assert (count_sealed(nodes), read_rows(await nodes.update())) == (0, [])
