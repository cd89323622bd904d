"""Runs that were sealed without conversion gain the converted values, at once in queries and then in their files."""

import json
import random
from unittest.mock import patch

import pytest

from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.streams.runs import merger
from store.decoding.faults import Fault
from store.model.events import Record
from store.model.queries import AggregateQuery, Function, Measure
from store.model.schema import Schema
from store.runs import writer
from store.runs.manifest import MistypedCount
from store.runs.stale_columns import find_stale_columns
from store.runs.stored_faults import decode_faults
from tests.support.fake_clock import FakeClock
from tests.support.memory_bucket import MemoryBucket
from tests.support.old_runs import seal_old_runs, sealing_without_conversion, to_format_7, to_format_8
from tests.support.partitions import append_with_retry
from tests.support.spread_cluster import spread_cluster
from tests.support.time_node import time_node

from .test_tiering import configure, short_pauses, wait_for_storage  # noqa: F401 - a fixture

pytestmark = pytest.mark.virtual_time

ATTRIBUTES = {"x": "double", "n": "long", "twice": "double = 2 * x"}
CONFIGS = {"lateness.ms": str(10**15)}
SUMS = AggregateQuery(measures=[Measure(Function.SUM, "x"), Measure(Function.SUM, "twice")])
UNTIDY = random.Random(1).choices([1.5, "2.25", " 4 ", "N/A", "", None], k=60)
TOTAL = sum(float(one) for one in UNTIDY if one not in {"N/A", "", None})


@pytest.fixture(autouse=True)
def no_background_merges(monkeypatch):
    monkeypatch.setattr(merger, "CHECK_S", 3_600)


def make_records(values, first_ms=0):
    return [
        Record(row, first_ms + row, b"k%d" % (first_ms + row), json.dumps({"x": value, "n": 1}).encode())
        for row, value in enumerate(values)
    ]


async def create(node, attributes=ATTRIBUTES):
    spec = NewTopic(name="s", partitions=1, schema=Schema.of(attributes), configs=CONFIGS)
    await node.node.topic_admin.create_topic(spec)


async def seal_old(node, values, first_ms=0, *, cluster=None):
    topic = node.node.topics.get("s")
    records = make_records(values, first_ms)
    await append_with_retry(lambda: node.node.partitions.get(topic, 0), records, node.node.now_ms)
    with sealing_without_conversion():
        await (cluster or node).seal(topic)


def list_manifests(node):
    return node.services.topics.by_id[node.node.topics.get("s").topic_id.bytes].history.published


async def check_sums(stream, total=TOTAL):
    found = await stream.aggregate(SUMS)
    assert [*found.table.to_pylist()[0].values()][-3:-1] == [total, 2 * total]
    assert [one.code for one in found.meta.warnings if one.affects_result] == []


@pytest.mark.parametrize("convert", [None, to_format_8, to_format_7])
async def test_queries_convert_old_runs_and_only_stale_ones_are_rewritten(tmp_path, monkeypatch, convert):
    if convert is not None:
        seal_old_runs(monkeypatch, convert)
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        await seal_old(node, UNTIDY)
        await seal_old(node, [0, None], 100)
        await seal_old(node, [0, 0], 200)
        stream, before = node.node.streams.get("s"), list_manifests(node)
        assert before[0].summary.attributes["x"].count == UNTIDY.count(1.5)
        assert find_stale_columns(before[0]) == {"x", "twice"}
        # Without counts, an absent field cannot be told from a quoted number.
        is_stale = [True, convert is to_format_7, False]
        assert [not one.has_schema for one in stream.describe_sealed_splits()] == is_stale
        await check_sums(stream)

        for _ in range(2):
            await node.merge_runs()
            after = list_manifests(node)
            assert [new.version - old.version for old, new in zip(before, after, strict=True)] == is_stale
        assert after[0].runs[0].mistyped == {}
        assert all(one.has_schema for one in stream.describe_sealed_splits())
        await check_sums(stream)


async def test_the_faults_of_an_old_run_are_counted_by_the_present_rules(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node, {"x": "long"})
        await seal_old(node, [1, "2", "N/A", 2.5, "3.5", "many"])
        assert list_manifests(node)[0].runs[0].mistyped["x"].count == 5
        for _ in range(2):
            found = await node.node.streams.get("s").aggregate(AggregateQuery(measures=[Measure(Function.SUM, "x")]))
            assert {one.code: one.count for one in found.meta.warnings} == {"narrow_type": 2, "mistyped_value": 1}
            await node.merge_runs()
        counts = decode_faults(list_manifests(node)[0].runs[0].mistyped)
        assert {key: one.count for key, one in counts.items()} == {Fault.NARROW + "x": 2, "x": 1}


async def seal_new(node, values):
    topic = node.node.topics.get("s")
    await append_with_retry(lambda: node.node.partitions.get(topic, 0), make_records(values), node.node.now_ms)
    await node.seal(topic)


async def count_warnings(node):
    found = await node.node.streams.get("s").aggregate(AggregateQuery(measures=[Measure(Function.SUM, "x")]))
    return {one.code: one.count for one in found.meta.warnings}


async def test_release_0_5_finds_narrow_numbers_under_the_name_of_their_column(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node, {"x": "long"})
        await seal_new(node, [1, "2", 2.5, "N/A", 3.5])
        (manifest,) = list_manifests(node)
        assert manifest.runs[0].mistyped["x"] == MistypedCount(2, 2, 4)
        assert find_stale_columns(manifest) == set()
        assert await count_warnings(node) == {"narrow_type": 2}


async def test_faults_that_a_merge_of_release_0_5_has_counted_are_counted_again(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node, {"x": "long"})
        # Such a merge keeps the converted cells, and takes every value but the first for mistyped.
        with patch.object(writer, "encode_faults", return_value={"x": MistypedCount(4, 1, 4)}):
            await seal_new(node, [1, "2", 2.5, "N/A", "many"])
        assert find_stale_columns(list_manifests(node)[0]) == {"x"}
        for _ in range(2):
            assert await count_warnings(node) == {"narrow_type": 1, "mistyped_value": 1}
            await node.merge_runs()
        assert find_stale_columns(list_manifests(node)[0]) == set()


async def test_an_erasure_that_copies_stale_cells_leaves_them_stale(tmp_path):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node)
        await seal_old(node, [*UNTIDY, 1_000])
        (before,) = list_manifests(node)
        await node.node.erasures.erase("s", b"k%d" % len(UNTIDY))
        await node.until(lambda: list_manifests(node)[0].version > before.version, what="the run is rewritten")
        await check_sums(node.node.streams.get("s"))
        await node.merge_runs()
        assert list_manifests(node)[0].summary.attributes["x"].sum == TOTAL


@pytest.mark.parametrize(("old", "new"), [("double lenient", "double"), ("double", "double lenient")])
async def test_the_word_lenient_changes_no_field_id_and_rewrites_nothing(tmp_path, old, new):
    async with time_node(tmp_path, FakeClock()) as node:
        await create(node, {"x": old})
        await seal_old(node, [1.5, None])
        (before,) = list_manifests(node)
        await alter_topic(node.node, "s", TopicChanges(schema={"x": new}))
        await node.merge_runs()
        assert list_manifests(node) == [before]
        (split,) = node.node.streams.get("s").describe_sealed_splits()
        assert (split.has_schema, split.has_field_ids) == (True, True)


@pytest.mark.system
async def test_an_evicted_split_is_converted_and_rewritten(tmp_path):
    async with spread_cluster(tmp_path, 1, MemoryBucket().settings()) as nodes:
        await create(nodes[1])
        await configure(nodes, remote_storage_enable="true")
        await seal_old(nodes[1], UNTIDY, cluster=nodes)
        await seal_old(nodes[1], [0], 100, cluster=nodes)
        await configure(nodes, local_retention_ms="0")
        await wait_for_storage(nodes, "remote", "uploaded")
        await check_sums(nodes.stream(1, "s"))
        await nodes[1].services.run_merges.check()
        assert list_manifests(nodes[1])[0].summary.attributes["x"].sum == TOTAL
