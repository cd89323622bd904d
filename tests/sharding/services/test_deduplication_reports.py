"""A topic's description covers the deduplication of all nodes, and names those that it does not cover."""

import pytest

from sharding.api.topics import NewTopic
from sharding.services.deduplication_reports import DESCRIBE_DEDUPLICATION
from tests.support.node_cluster import node_cluster, wall_ms

pytestmark = pytest.mark.virtual_time

WINDOW_MS = 600_000


async def create_topic(cluster, name="t", window_ms=WINDOW_MS):
    """Create a topic whose two partitions are on nodes 1 and 2."""
    wanted = NewTopic(name=name, replicas=[[1], [2]], configs={"deduplicate.ms": str(window_ms)})
    topic = await cluster.node(3).topic_admin.create_topic(wanted)
    await cluster.until(lambda: all(one.node.catalog.find_topic(name) for one in cluster.running))
    return topic


async def describe(cluster, topic, node_id=3):
    return (await cluster.node(node_id).deduplication_reports.describe([topic]))[topic.topic_id]


async def test_counts_are_summed_and_a_stopped_node_is_named():
    async with node_cluster() as cluster:
        topic, time_ms = await create_topic(cluster), wall_ms()
        for index, copy_count in ((0, 3), (1, 4)):
            for _ in range(copy_count):
                await cluster.append("t", b"a", index=index, ts=time_ms)
        for node_id in (1, 2, 3):
            report = await describe(cluster, topic, node_id)
            assert (report.window_ms, report.dropped_count, report.warnings) == (WINDOW_MS, 5, [])

        await cluster.crash(2)
        report = await describe(cluster, topic)
        assert (report.dropped_count, report.missing_nodes) == (2, [2])
        [warning] = report.warnings
        assert "node 2" in warning


async def test_the_shortest_window_is_reported_with_its_node_and_the_remedy():
    async with node_cluster() as cluster:
        topic = await create_topic(cluster)
        cluster.node(2).deduplication.bytes_max = 4_000
        for first in range(0, 500, 50):
            for index in (0, 1):
                await cluster.append("t", *(b"%d" % number for number in range(first, first + 50)), index=index)
        report = await describe(cluster, topic)
        assert report.window_ms < report.configured_ms == WINDOW_MS
        [warning] = report.warnings
        assert "node 2" in warning
        assert "memory_bytes_max" in warning


async def test_a_node_that_does_not_serve_the_call_is_named():
    async with node_cluster() as cluster:
        topic = await create_topic(cluster)
        del cluster.node(1).deduplication_reports._cluster.rpc._peers._served[DESCRIBE_DEDUPLICATION.kind]
        assert (await describe(cluster, topic)).missing_nodes == [1]


async def test_a_topic_without_the_setting_calls_no_node(monkeypatch):
    async with node_cluster() as cluster:
        topic = await create_topic(cluster, window_ms=0)
        reports = cluster.node(3).deduplication_reports
        with monkeypatch.context() as patch:
            patch.setattr(reports, "_cluster", None)
            assert await reports.describe([topic]) == {}
