"""A faulty record or period never fails a query of another range. The reference counts the faults that were planted."""

import json
import random
from collections import Counter

import pytest

from sharding.api.topics import NewTopic
from sharding.streams import range_prober, warning_monitor
from sharding.streams.runs import merger
from store.inspection.verdicts import fails_by_default
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.queries import AggregateQuery, Function, Measure
from store.model.schema import Schema
from store.query import mistyped_counter
from store.query.range_samples import RangeSampler
from store.runs import writer
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.query_cluster import query_cluster, read_in_parts
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time

START_MS = 1_600_000_000_000
SCHEMA = Schema.of({"unit_price": "long"})
CONFIGS = {"lateness.ms": str(10**15)}
PERIOD_COUNT, PERIOD_RECORDS = 6, 40
INTACT = [{"unit_price": 1}, {"unit_price": "2"}, {"unit_price": "N/A"}, {}]
FAULTY = {
    "mistyped_value": {"unit_price": "many"},
    "narrow_type": {"unit_price": 2.5},
    "missing_field": {"unitPrice": 1},
    "unreadable_value": "no object",
    "different_event_time": {"unit_price": 1, "at": START_MS - 60_000},
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(warning_monitor, "SAMPLE_RECORDS", 20)
    monkeypatch.setattr(writer, "ROW_GROUP_EVENTS", 16)
    monkeypatch.setattr(merger, "CHECK_S", 3_600)


def make_periods(rng, codes):
    """Return the code of each record's fault, or None. Each fault has a period, in which it is rare or frequent."""
    periods = [[None] * PERIOD_RECORDS for _ in range(PERIOD_COUNT)]
    for period, code in zip(rng.sample(periods, len(codes)), codes, strict=True):
        for at in rng.sample(range(PERIOD_RECORDS), rng.choice([1, 9, 10, 30])):
            period[at] = code
    return periods


def make_record(rng, number, code):
    value = rng.choice(INTACT) if code is None else FAULTY[code]
    if isinstance(value, dict):
        value = {"at": START_MS + number} | value
    return Record(0, START_MS + number, b"%d" % number, json.dumps(value).encode())


async def create(node, partitions, **configs):
    request = NewTopic(name="t", partitions=partitions, schema=SCHEMA, configs=CONFIGS | configs)
    return await node.topic_admin.create_topic(request)


async def write(node, records):
    topic = node.topics.get("t")
    for partition in range(topic.partition_count):
        own = records[partition :: topic.partition_count]
        rows = [Record(at, one.timestamp_ms, one.key, one.value) for at, one in enumerate(own)]
        await append_with_retry(lambda partition=partition: node.partitions.get(topic, partition), rows, node.now_ms)


async def find_warnings(stream, span):
    query = AggregateQuery(measures=[Measure(Function.SUM, "unit_price")], span=span)
    return [one for one in (await stream.aggregate(query)).meta.warnings if one.affects_result]


async def check_ranges(rng, stream, codes):
    edges = [(first, first + PERIOD_RECORDS) for first in range(0, len(codes), PERIOD_RECORDS)]
    edges += [sorted(rng.sample(range(len(codes) + 1), 2)) for _ in range(12)]
    for first, end in edges:
        counts = Counter(filter(None, codes[first:end]))
        warnings = await find_warnings(stream, TimeRange(first_ms=START_MS + first, end_ms=START_MS + end))
        # In so few records, ten are always over 1%.
        nulls = counts["mistyped_value"] + counts["unreadable_value"]
        should_fail = bool(counts["narrow_type"]) or max([nulls, *counts.values()]) >= 10
        assert any(map(fails_by_default, warnings)) == should_fail, (first, end, counts)

        found = {one.code: one.count for one in warnings}
        for code in ("narrow_type", "missing_field", "unreadable_value"):
            assert found.get(code, 0) == counts[code], (first, end, code)
        assert found.get("mistyped_value", 0) in {counts["mistyped_value"], nulls}
        assert {one.total for one in warnings} <= {end - first}


@pytest.mark.parametrize(("seed", "storage"), [(0, "live"), (1, "sealed"), (2, "sealed"), (3, "compacted")])
async def test_a_query_fails_only_for_the_faults_in_its_range(tmp_path, seed, storage):
    rng = random.Random(seed)
    configs = {"cleanup.policy": "compact", "view.enabled": "false"} if storage == "compacted" else {}
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await create(one.node, 2, **configs)
        codes = []
        for period in make_periods(rng, [*FAULTY]):
            await write(one.node, [make_record(rng, len(codes) + at, code) for at, code in enumerate(period)])
            codes += period
            if storage == "sealed" and rng.random() < 0.7:
                await one.seal(topic)
        await one.node.topic_admin.set_topic_configs("t", {"event.time.path": "at"})
        await check_ranges(rng, one.node.streams.get("t"), codes)


@pytest.mark.system
async def test_the_verdict_is_the_same_on_a_node_that_merges_parts(tmp_path, monkeypatch):
    rng = random.Random(7)
    periods = make_periods(rng, ["mistyped_value", "narrow_type", "missing_field", "unreadable_value"])
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("t", [[1], [1]], schema=SCHEMA)
        codes = []
        for number, period in enumerate(periods):
            await write(nodes[1].node, [make_record(rng, len(codes) + at, code) for at, code in enumerate(period)])
            codes += period
            if number in {1, 3}:
                await nodes.seal(topic)
        await nodes.until_settled()
        await check_ranges(rng, nodes.stream(2, "t"), codes)
        read_in_parts(monkeypatch)
        await check_ranges(rng, nodes.stream(2, "t"), codes)


async def write_untimed(rng, node, untimed_ms, first_number, share):
    """Write a period to one partition, and add the timestamp of each record without a time to `untimed_ms`."""
    records = [make_record(rng, first_number, None)]
    last_ms = START_MS + first_number
    for number in range(first_number + 1, first_number + PERIOD_RECORDS):
        record = make_record(rng, number, None)
        if rng.random() < share:
            record = record._replace(value=rng.choice([b"{}", b'{"at": "soon"}', b'{"at": -1}']))
            untimed_ms.append(last_ms)
        else:
            last_ms = record.timestamp_ms
        records.append(record)
    await write(node, records)


async def check_untimed_counts(rng, stream, untimed_ms):
    end = PERIOD_COUNT * PERIOD_RECORDS
    for first, last in [(0, end), *(sorted(rng.sample(range(end), 2)) for _ in range(12))]:
        span = TimeRange(first_ms=START_MS + first, end_ms=START_MS + last)
        result = await stream.aggregate(AggregateQuery(measures=[Measure(Function.COUNT)], span=span))
        warnings = [one for one in result.meta.warnings if one.affects_result]
        count = sum(span.first_ms <= time_ms < span.end_ms for time_ms in untimed_ms)
        assert [(one.code, one.count) for one in warnings] == ([("unusable_event_time", count)] if count else [])
        assert any(map(fails_by_default, warnings)) == (count >= 10)


@pytest.mark.parametrize("storage", ["live", "sealed", "merged", "compacted", "plain"])
async def test_records_without_a_usable_time_are_counted_exactly_in_any_range(tmp_path, storage):
    rng = random.Random(storage)
    configs = CONFIGS | {"event.time.path": "at"}
    if storage == "compacted":
        configs |= {"cleanup.policy": "compact", "view.enabled": "false"}
    request = NewTopic(name="t", partitions=1, schema=None if storage == "plain" else SCHEMA, configs=configs)
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await one.node.topic_admin.create_topic(request)
        untimed_ms = []
        for period in range(PERIOD_COUNT):
            await write_untimed(rng, one.node, untimed_ms, period * PERIOD_RECORDS, rng.choice([0, 0.03, 0.5]))
            if storage in {"sealed", "merged"}:
                await one.seal(topic)
        if storage == "merged":
            await one.merge_runs()
        await check_untimed_counts(rng, one.node.streams.get("t"), untimed_ms)


@pytest.mark.system
async def test_a_node_that_merges_parts_counts_the_records_without_a_usable_time(tmp_path, monkeypatch):
    rng = random.Random(1)
    async with query_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("t", [[1]], schema=SCHEMA, **{"event.time.path": "at"})
        untimed_ms = []
        for period in range(PERIOD_COUNT):
            await write_untimed(rng, nodes[1].node, untimed_ms, period * PERIOD_RECORDS, 0.1 if period < 2 else 0)
            if period in {1, 3}:
                await nodes.seal(topic)
        await nodes.until_settled()
        read_in_parts(monkeypatch)
        await check_untimed_counts(rng, nodes.stream(2, "t"), untimed_ms)


async def test_a_topic_that_has_only_records_without_a_usable_time_can_be_sealed(tmp_path):
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await create(one.node, 1, **{"event.time.path": "at"})
        await write(one.node, [Record(0, START_MS, None, b"{}")] * 20)
        assert await one.seal(topic) is not None
        [warning] = await find_warnings(one.node.streams.get("t"), ALL_TIME)
        assert (warning.count, warning.total) == (20, 20)


async def test_records_that_lack_the_mark_or_are_too_many_to_search_are_found_by_the_sample(tmp_path, monkeypatch):
    monkeypatch.setattr(mistyped_counter, "UNTIMED_SEARCH_EVENTS_MAX", PERIOD_RECORDS)
    rng = random.Random(0)
    async with time_node(tmp_path, FakeClock()) as one:
        await one.node.topic_admin.create_topic(NewTopic(name="t", partitions=1))
        await write(one.node, [Record(0, START_MS, None, b"{}")] * 20)
        await one.node.topic_admin.set_topic_configs("t", {"event.time.path": "at"})
        untimed_ms = []
        await write_untimed(rng, one.node, untimed_ms, 0, 0.5)
        result = await one.node.streams.get("t").aggregate(AggregateQuery(measures=[Measure(Function.COUNT)]))
        [warning] = result.meta.warnings
        assert (warning.count, fails_by_default(warning)) == (20 + len(untimed_ms), True)
        assert "topics copy" in warning.command


async def test_a_large_range_is_estimated_and_its_records_are_sampled_only_once(tmp_path, monkeypatch):
    monkeypatch.setattr(range_prober, "SAMPLE_RECORDS", 64)
    rng = random.Random(0)
    async with time_node(tmp_path, FakeClock()) as one:
        topic = await create(one.node, 1)
        await write(one.node, [make_record(rng, at, "missing_field") for at in range(400)])
        await one.seal(topic)
        await write(one.node, [make_record(rng, at, None) for at in range(400, 800)])
        stream = one.node.streams.get("t")
        [warning] = await find_warnings(stream, ALL_TIME)
        assert (warning.count, warning.total, "about" in warning.message) == (400, 800, True)

        monkeypatch.setattr(RangeSampler, "take", None)
        assert await find_warnings(stream, ALL_TIME) == [warning]
        assert await find_warnings(stream, TimeRange(first_ms=START_MS + 450)) == []
