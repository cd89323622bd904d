"""A query counts the mistyped values of its own time range, wherever and however its events are stored."""

import json
from unittest.mock import Mock

import pytest

from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.streams import warning_monitor
from sharding.streams.runs import merger, seal_runner
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.queries import AggregateQuery, EventsQuery, Function, Measure
from store.model.schema import Schema
from store.query.mistyped_counter import MistypedCounter
from store.runs import writer
from tests.sharding.streams.runs.test_tiering import (  # noqa: F401 - a fixture
    configure,
    create_history,
    short_pauses,
    wait_for_storage,
)
from tests.support.backup_nodes import backup_nodes
from tests.support.fake_clock import FakeClock
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.old_runs import to_format_7
from tests.support.partitions import append_with_retry
from tests.support.query_cluster import SCHEMA, query_cluster, read_in_parts
from tests.support.spread_cluster import spread_cluster
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


# No tick is committed, and so no event is late, unless a test seals.
CONFIGS = {"lateness.ms": str(10**15)}
SPANS = [ALL_TIME, *(TimeRange(first_ms=a, end_ms=b) for a, b in [(0, 10), (10, 11), (11, 17), (12, 75), (18, 70)])]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(warning_monitor, "SAMPLE_RECORDS", 2)
    monkeypatch.setattr(writer, "ROW_GROUP_EVENTS", 8)
    monkeypatch.setattr(merger, "CHECK_S", 3_600)


def make_record(row, time_ms):
    """Every seventh price is absent. Those at 10, 13, 17 and 70 ms are mistyped, and have their own key."""
    is_mistyped = time_ms in {10, 13, 17, 70}
    value = {"x": f"{time_ms} EUR"} if is_mistyped else {} if time_ms % 7 == 0 else {"x": 1.5}
    return Record(row, time_ms, b"k%d" % time_ms, json.dumps({**value, "n": 1}).encode())


async def create(node, attributes=None, **configs):
    schema = Schema.of(attributes or {"x": "double", "n": "long"})
    await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, schema=schema, configs=CONFIGS | configs))


async def send(node, times, *, seals=False):
    topic, rows = node.node.topics.get("t"), [make_record(*one) for one in enumerate(times)]
    await append_with_retry(lambda: node.node.partitions.get(topic, 0), rows, node.clock.now_ms)
    if seals:
        await node.seal(topic)


async def query(stream, span=ALL_TIME, column="x", **options):
    found = await stream.aggregate(AggregateQuery(measures=[Measure(Function.SUM, column)], span=span), **options)
    return [one for one in found.meta.warnings if one.problem == "mistyped"]


async def check(stream, times):
    for span in SPANS:
        inside = [one for one in times if span.covers(one)]
        mistyped = sorted({*inside} & {10, 13, 17, 70})
        found = await query(stream, span)
        assert [(one.count, one.total) for one in found] == [(len(mistyped), len(inside))] * bool(mistyped), span
        for one in found:
            assert f'"{mistyped[-1]} EUR"' in one.cause
    assert await query(stream, column="n") == []


def list_counts(node):
    published = node.node.streams.get("t")._local.history.published
    return [run.mistyped and run.mistyped["x"].count for one in published for run in one.runs]


@pytest.mark.system
async def test_counts_follow_the_events_through_seals_a_restart_a_merge_and_an_erasure(tmp_path):
    clock, times = FakeClock(), [*range(80)]
    async with time_node(tmp_path, clock) as node:
        await create(node)
        await send(node, [*range(14, 30), *range(13)])
        await check(node.node.streams.get("t"), {*range(30)} - {13})
        await node.seal(node.node.topics.get("t"))
        for first in range(30, 70, 5):
            await send(node, [*range(first, first + 5), *[13] * (first == 30)], seals=True)
        await send(node, range(70, 80))
        await check(node.node.streams.get("t"), times)
    async with time_node(tmp_path, clock) as node:
        await node.ready(node.node.topics.get("t"))
        stream = node.node.streams.get("t")
        await check(stream, times)
        await node.merge_runs()
        assert list_counts(node) == [2, 1, {}]
        await check(stream, times)
        for time_ms in (17, 70):
            await node.node.erasures.erase("t", b"k%d" % time_ms)
            times.remove(time_ms)
            await check(stream, times)
        await node.until(lambda: list_counts(node)[:2] == [1, 1], what="the run is rewritten")
        await check(stream, times)


async def test_a_query_of_new_events_counts_only_those(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        await send(node, range(12))
        stream = node.node.streams.get("t")
        as_of = (await stream.aggregate(AggregateQuery())).meta.as_of
        assert await query(stream, after=as_of) == []
        await send(node, range(12, 15), seals=True)
        assert [(one.count, one.total, one.offset) for one in await query(stream, after=as_of)] == [(1, 3, 13)]


@pytest.mark.parametrize(
    "attributes",
    [pytest.param({"n": "long"}, marks=pytest.mark.evidence), {"n": "long", "x": "string"}],
    ids=["declared", "retyped"],
)
async def test_an_attribute_that_changed_after_the_seal_is_counted(tmp_path, monkeypatch, attributes):
    monkeypatch.setattr(merger, "_find_newest_outdated", lambda *_: None)
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node, attributes)
        await send(node, range(80), seals=True)
        await alter_topic(node.node, "t", TopicChanges(schema={"x": "double"}))
        await check(node.node.streams.get("t"), range(80))
        await alter_topic(node.node, "t", TopicChanges(schema={"x": "string"}))
        assert await (await node.node.streams.get("t").take_snapshot(ALL_TIME)).find_warnings(["x"]) == []


async def test_a_compacted_topic_is_counted_and_decoded_only_once(tmp_path, monkeypatch):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node, **{"cleanup.policy": "compact", "view.enabled": "false"})
        await send(node, range(10))
        assert await query(node.node.streams.get("t")) == []
        await send(node, range(10, 80))
        await check(node.node.streams.get("t"), range(80))
        monkeypatch.setattr(MistypedCounter, "_find_faults", Mock(side_effect=AssertionError))
        await check(node.node.streams.get("t"), range(80))


async def test_runs_without_counts_are_decoded_once_and_get_counts_when_they_are_merged(tmp_path, monkeypatch):
    async def seal_as_format_7(runner, job, merge=seal_runner.SealRunner._merge):
        return to_format_7(await merge(runner, job))

    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        stream = node.node.streams.get("t")
        with monkeypatch.context() as patch:
            patch.setattr(seal_runner.SealRunner, "_merge", seal_as_format_7)
            for first in range(0, 63, 7):
                await send(node, range(first, first + 7), seals=True)
            assert list_counts(node) == [None] * 9
            with monkeypatch.context() as failure:
                failure.setattr(MistypedCounter, "_find_faults", Mock(side_effect=OSError("bad sector")))
                assert await query(stream, column="n") == []
                with pytest.raises(OSError, match="bad sector"):
                    await query(stream)
            for _ in range(2):  # The second query finds its example from the cached counts of whole runs.
                assert [one.count for one in await query(stream)] == [3]
            patch.setattr(MistypedCounter, "_find_faults", None)
            assert [one.count for one in await query(stream)] == [3]
        await check(stream, range(63))
        await node.merge_runs()
        assert list_counts(node) == [3, None]


def check_model(nodes, span, found):
    inside = [one for one in nodes.rows["s"] if span.covers(one["_ts"])]
    count = sum(one["x"] is None for one in inside)
    assert [(one.attribute, one.count, one.total) for one in found] == [("x", count, len(inside))] * bool(count), span


@pytest.mark.system
async def test_an_evicted_split_is_counted_without_the_bucket_unless_the_range_cuts_it(tmp_path):
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        await create_history(nodes, 2)
        await configure(nodes, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "uploaded")
        bucket.failing |= KINDS
        check_model(nodes, ALL_TIME, await query(nodes.stream(1, "s")))
        bucket.failing.clear()
        found = await query(nodes.stream(1, "s"), span := TimeRange(end_ms=1_600))
        check_model(nodes, span, found)
        assert '"unknown"' in found[0].cause


@pytest.mark.system
async def test_a_node_without_the_topic_counts_it_as_a_whole_and_in_parts(tmp_path, monkeypatch):
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [1]], schema=SCHEMA)
        await nodes.write("s", 20, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.write("s", 20, 1_800, 3_000)
        await nodes.until_settled()
        valid_ms = min(
            {one["_ts"] for one in nodes.rows["s"]} - {one["_ts"] for one in nodes.rows["s"] if one["x"] is None}
        )
        spans = [ALL_TIME, TimeRange(first_ms=1_500, end_ms=2_500), TimeRange(first_ms=valid_ms, end_ms=valid_ms + 1)]
        for is_divided in (False, True):
            if is_divided:
                read_in_parts(monkeypatch)
            for span in spans:
                stream = nodes.stream(2, "s")
                check_model(nodes, span, await query(stream, span))
                check_model(nodes, span, (await stream.events(EventsQuery(span=span, limit_count=1))).meta.warnings)
                check_model(nodes, span, await (await stream.take_snapshot(span)).find_warnings(["x"]))


@pytest.mark.system
@pytest.mark.real_time
async def test_a_restored_topic_has_its_counts(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        spec = {"name": "t", "partitions": 1, "schema": {"x": "double", "n": "long"}, "configs": CONFIGS}
        await nodes.http("POST", "/topics", spec)
        await nodes.produce("t", 0, [make_record(one, one) for one in range(80)])
        await nodes.seal(nodes.node(1).topics.get("t"))
        await nodes.backup()
        await nodes.restore("t", "restored")
        await check(nodes.node(1).streams.get("restored"), range(80))
