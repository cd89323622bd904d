"""Mirrors over HTTP, with seals, erasures, backups and ACLs."""

from asyncio import to_thread
from types import SimpleNamespace

import pytest

from sharding.api.mirrors import MirrorLoad, MirrorMark
from store.model.events import Record
from store.records.batches import encode_batch
from tests.sharding.mirrors.test_service import LATENESS_MS, STREAM, make_load
from tests.support.backup_nodes import backup_nodes
from tests.support.polling import until_true
from tests.support.view_node import START_MS, serve_views
from timesplit.clients.node_client import ClientError
from timesplit.mirrors.target import MirrorTarget

from .test_access import ACLS


async def test_a_restored_mirror_continues_without_its_erased_keys(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        target = MirrorTarget(nodes.client())
        topic_id = (await to_thread(target.follow, "t", "kafka", "id", [5], STREAM)).topic_id
        now_ms = await to_thread(target.read_clock_ms)
        events = [(-9_000, b"a"), (0, b"a"), (-2, b"gone"), (-1, b"a"), (900_000, b"gone"), (-1, b"gone")]
        rows = [Record(at, now_ms + ms, key, b"{}") for at, (ms, key) in enumerate(events, 5)]
        assert (await nodes.http("POST", "/topics/t/erasures", {"key": "gone"}))["was_mirrored"]
        await to_thread(target.load, [make_load(topic_id, 0, 5, 7, rows, log_start=6), MirrorMark(topic_id, now_ms)])
        await nodes.node(1).streams.get("t").seal()
        assert now_ms - 9_000 <= (await nodes.http("GET", "/topics/t/watermark"))["watermark"] < now_ms - LATENESS_MS
        await nodes.backup("t")
        await nodes.restore("t", "renamed")
        await nodes.http("DELETE", "/topics/t")
        await nodes.restore("t", "t")
        topics = await to_thread(target.list_topics)
        assert (topics["renamed"].mirror, topics["t"].mirror.source.since_ms) == (None, now_ms)
        with pytest.raises(ClientError, match="mirror"):
            await nodes.http("POST", "/topics/t/records", {"records": [{"value": 1}]})
        content = encode_batch(rows[2:5], base_offset=7) + encode_batch(rows[5:], base_offset=10)
        await to_thread(target.load, [MirrorLoad(topics["t"].topic_id, 0, 7, 11, memoryview(content))])
        assert await nodes.read_log("t", 1) == [(5, 11, [rows[at] for at in (0, 1, 3, 4)])]


async def test_a_denied_topic_does_not_stop_the_other_loads(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        target = MirrorTarget(nodes.client())
        topics = [await to_thread(target.follow, name, "kafka", name, [0], {}) for name in "tu"]
        await nodes.http(
            "POST", "/acls", {"acls": [*ACLS[:2], ACLS[2] | {"principal": "User:*", "operation": "write"}]}
        )
        denied, loaded = await to_thread(target.load, [make_load(one.topic_id, 0, 0, 1) for one in topics])
        assert ("Write" in denied.error, denied.is_retriable, loaded.end_offset) == (True, False, 1)
        with pytest.raises(ClientError, match="INVALID_REQUEST"):
            await to_thread(target.load, [make_load(topics[1].topic_id, -1, 0, 1)])


async def test_a_materialized_view_that_is_created_during_a_backlog_misses_no_event(tmp_path):
    time = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
    async with backup_nodes(tmp_path) as nodes, serve_views(nodes.node(1), tmp_path, time) as one:
        target = MirrorTarget(nodes.client())
        topic_id = (await to_thread(target.follow, "t", "kafka", "id", [0, 0], {"idle.ms": "1"})).topic_id
        rows = [Record(at, START_MS + 1_000 * at, b"k", b'{"n": %d}' % at) for at in range(9)]
        await to_thread(target.load, [make_load(topic_id, 0, 0, 9, rows)])
        await one.define("SELECT _ts, _key, n FROM t")
        mark = MirrorMark(topic_id, nodes.now_ms(), is_last=True)
        await to_thread(target.load, [make_load(topic_id, 1, 0, 9, rows), mark])
        await time.until(lambda: one.node.streams.get("t").watermark().watermark_ms == START_MS + 8_000)
        await one.catch_up("v")
        assert sorted(row[0] for row in await one.rows()) == sorted([*range(0, 9_000, 1_000)] * 2)
