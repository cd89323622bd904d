"""The cluster keeps a mirror's problem, and warns the queries of the mirror and of its materialized views."""

import asyncio
from uuid import uuid4

import pytest

from sharding.api.mirrors import MirrorMark, MirrorProblem, MirrorRecord, MirrorRequest
from sharding.api.topics import NewTopic
from sharding.cluster.catalog import Catalog
from sharding.topics.configs import schema_configs
from store.model.events import ALL_TIME, TIMESTAMP_MS_MIN, Record, TimeRange
from store.model.queries import EventsQuery
from store.model.schema import Schema
from tests.support.node_cluster import node_cluster
from tests.support.spread_cluster import spread_cluster
from tests.support.view_node import view_node

from .test_service import STREAM, follow, make_load, read_watermark, send

pytestmark = pytest.mark.virtual_time
STOPPED, STOPPED_ADVICE, BEHIND = [("blocked", True)], [("blocked", False)], [("catching_up", False)]


def before(end_ms):
    return TimeRange(first_ms=TIMESTAMP_MS_MIN, end_ms=end_ms)


def summarize(warnings):
    return [(one.problem, one.affects_result) for one in warnings]


async def find_warnings(node, name, span=ALL_TIME):
    snapshot = await node.streams.get(name).take_snapshot(span)
    try:
        return await snapshot.find_warnings(None)
    finally:
        snapshot.release()


async def report(node, name, text="Why.", since_ms=None, **options):
    problem = MirrorProblem(text, since_ms or node.now_ms(), **options)
    await node.mirrors.report_problem(name, node.topics.get(name).topic_id, problem)


async def test_a_problem_lasts_until_a_later_catch_up_a_promotion_or_a_deletion():
    async with node_cluster(1) as cluster:
        node, topic_id = cluster.node(1), (await follow(cluster)).topic_id
        await report(node, "t", "Lost\x1b[0m.", since_ms := node.now_ms())
        await send(cluster, MirrorMark(topic_id, since_ms - 1, is_last=True), make_load(topic_id, 0, 0, 1))
        (restored := Catalog()).restore(node.catalog.snapshot())
        assert restored.mirror_problems == node.catalog.mirror_problems
        await cluster.crash(1)
        await cluster.start(1)
        await cluster.until_settled()
        node = cluster.node(1)
        assert node.mirrors.find_state(topic_id).problem == "Lost [0m."
        await send(cluster, MirrorMark(topic_id, since_ms + 1))
        assert node.mirrors.find_state(topic_id).problem == ""
        await report(node, "t", "Diverged.", is_copy_in_doubt=True)
        await report(node, "t", "Denied.")
        assert node.mirrors.find_state(topic_id).problem == "Diverged."
        await node.mirrors.promote("t", [1])
        await report(node, "t")
        assert (node.catalog.mirror_problems, await find_warnings(node, "t")) == ({}, [])
        await node.mirrors.follow("u", MirrorRequest("kafka", "id", [0], {}))
        await report(node, "u")
        await node.topic_admin.delete_topic("u")
        assert node.catalog.mirror_problems == {}


async def test_a_problem_is_ignored_while_another_client_keeps_the_topic_up_to_date():
    async with node_cluster(1) as cluster:
        node, topic_id = cluster.node(1), (await follow(cluster)).topic_id
        since_ms = node.now_ms()
        await asyncio.sleep(1)
        await send(cluster, MirrorMark(topic_id, node.now_ms()))
        await report(node, "t", since_ms=since_ms)
        assert await find_warnings(node, "t") == []
        await asyncio.sleep(15)
        assert summarize(await find_warnings(node, "t")) == BEHIND
        await report(node, "t", since_ms=since_ms)
        assert summarize(await find_warnings(node, "t")) == STOPPED


async def test_a_problem_is_stored_only_for_the_same_copy():
    async with node_cluster(1) as cluster:
        node, _ = cluster.node(1), await follow(cluster)
        await node.mirrors.report_problem("t", uuid4(), MirrorProblem("Why.", node.now_ms()))
        assert node.catalog.mirror_problems == {}


async def test_a_final_range_is_warned_only_if_the_copy_is_in_doubt():
    async with node_cluster(1) as cluster:
        node, topic_id = cluster.node(1), (await follow(cluster, settings=STREAM)).topic_id
        load = make_load(topic_id, 0, 0, 1, [Record(0, 5_000, None, b"{}")])
        await send(cluster, load, MirrorMark(topic_id, node.now_ms(), is_last=True))
        end_ms = await read_watermark(cluster, 20) + 1

        async def warn():
            return [summarize(await find_warnings(node, "t", before(at_ms))) for at_ms in (end_ms, end_ms + 1)]

        assert await warn() == [[], BEHIND]
        await report(node, "t")
        assert await warn() == [[], STOPPED]
        await report(node, "t", is_copy_in_doubt=True)
        assert await warn() == [STOPPED, STOPPED]


async def test_every_node_warns_once_wherever_the_partitions_are(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        topics = {"plain": ([[1]], {}), "stream": ([[1]], STREAM), "spread": ([[1], [2]], STREAM)}
        for name, (replicas, configs) in topics.items():
            source = MirrorRecord("kafka", "id", {}, 0)
            new = NewTopic(name=name, partitions=len(replicas), replicas=replicas, configs=configs, mirror=source)
            topic_id = (await nodes.node(1).topic_admin.create_topic(new)).topic_id
            await send(nodes, *(make_load(topic_id, at, 0, 1) for at in range(len(replicas))))
            for expected in BEHIND, STOPPED:
                for node in nodes.node(1), nodes.node(2):
                    await node.shard_access.catalog_barrier()
                    result = await node.streams.get(name).events(EventsQuery(span=ALL_TIME))
                    assert sum([len(batch) async for batch in result.batches]) == 0
                    assert summarize(result.meta.warnings) == summarize(await find_warnings(node, name)) == expected
                await report(nodes.node(2), name)


async def test_a_view_is_warned_through_any_chain_without_the_name_of_the_mirror(tmp_path):
    stopped_warnings = {"copy": STOPPED, "cascade": STOPPED, "v": STOPPED_ADVICE}
    async with view_node(tmp_path) as one:
        node = one.node
        await one.wait(node.mirrors.follow("secret", MirrorRequest("kafka", "id", [0], {})))
        await node.topic_admin.set_topic_configs("secret", schema_configs(Schema.of({"id": "long"})))
        await one.define("SELECT _ts, _key, id FROM secret", "copy")
        await one.define("SELECT _ts, _key, id FROM copy", "cascade")
        await one.define('SELECT t._ts, z.id FROM t JOIN "cascade.__latest" z ON z.id = t.n')
        for view in stopped_warnings:
            assert summarize(node.mirrors.list_warnings(view, ALL_TIME, 10)) == BEHIND
        await one.wait(report(node, "secret"))
        for view, when_stopped in stopped_warnings.items():
            [warning] = [found for found in await one.wait(find_warnings(node, view)) if "mirror" in found.cause]
            assert summarize([warning]) == when_stopped
            assert ("secret" in repr(warning), "waiting_for" in warning.message) == (False, True)
            assert node.mirrors.list_warnings(view, before(10), 10) == []
        await one.wait(report(node, "secret", is_copy_in_doubt=True))
        for view in stopped_warnings:
            assert summarize(node.mirrors.list_warnings(view, before(10), 10)) == STOPPED_ADVICE
        await one.wait(node.mirrors.promote("secret", [0]))
        for view in stopped_warnings:
            assert node.mirrors.list_warnings(view, ALL_TIME, 10) == []
