"""Altering the schema of a topic that is in use. The changes also apply to stored events."""

import asyncio
from pathlib import Path

import pytest

from sharding.api.topics import NewTopic
from sharding.errors import InvalidConfigError, InvalidRequestError
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.topics.configs import is_view_enabled
from store.errors import InvalidSchemaError
from store.jobs.run_merge_job import RunMergeJob
from store.model.queries import AggregateQuery, Function, Measure
from store.runs.manifest import SplitManifest
from tests.sharding.streams.runs.test_merger import append_and_seal, files, published_files
from tests.sharding.streams.test_streams import CONFIGS, Workload, check_views
from tests.support.environments import merge_runs_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import node_cluster
from tests.support.time_node import TimeNode, time_node

pytestmark = pytest.mark.virtual_time


CHANGES = TopicChanges(schema={"word": "as name", "n": "double", "x": None})


async def aggregate(node: TimeNode, *measures: Measure) -> dict:
    result = await node.node.streams.get("t").aggregate(AggregateQuery(measures=[Measure(Function.COUNT), *measures]))
    (row,) = result.table.to_pylist()
    return row


async def test_a_schema_change_also_applies_to_historic_splits(tmp_path: Path) -> None:
    clock, model = FakeClock(), Workload(5)
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        await append_and_seal(node, topic, model, 3)
        await model.append(node, topic)
        await node.settle(topic)
        views = await check_views(node, topic, model)

        topic = await alter_topic(node.node, "t", CHANGES)
        assert topic.schema.declared() == {"word": "string as name", "n": "double"}
        assert topic.schema.aggregates == ("n",)
        expected = {
            "count": len(model.events),
            "sum(n)": float(sum(ts % 1000 for ts, _, _ in model.events)),
            "last(name)": f"w{max(model.events)[1]}",
            "_unsettled": None,
        }
        measures = [Measure(Function.SUM, "n"), Measure(Function.LAST, "name")]
        assert await aggregate(node, *measures) | {"_unsettled": None} == expected
        assert [split.has_schema for split in node.node.streams.get("t").splits()] == [False, False, False, True]

        await node.merge_runs()
        assert all(split.has_schema for split in node.node.streams.get("t").splits())
        assert await aggregate(node, *measures) | {"_unsettled": None} == expected
        await node.settle(topic)
        assert await check_views(node, topic, model, views) == views
        await node.services.collector.collect()
        assert files(tmp_path, topic) == published_files(node)
        # A second merge has nothing to do.
        await node.merge_runs()
        assert files(tmp_path, topic) == published_files(node)
    async with time_node(tmp_path, clock) as node:
        assert await aggregate(node, *measures) | {"_unsettled": None} == expected


async def test_runs_of_several_altered_topics_are_rewritten_round_robin(tmp_path: Path) -> None:
    clock, merged_topics = FakeClock(), list[bytes]()

    async def merge(job: RunMergeJob) -> SplitManifest:
        merged_topics.append(job.inputs[0].topic_id)
        return await merge_runs_in_thread(job)

    async with time_node(tmp_path, clock, merge_runs=merge) as node:
        topics = [await node.create(name, **CONFIGS) for name in ("t", "u")]
        for topic in topics:
            await append_and_seal(node, topic, Workload(1), 2)
            await alter_topic(node.node, topic.name, CHANGES)
        await node.merge_runs()
    assert {*merged_topics[:2]} == {*merged_topics[2:]} == {topic.topic_id.bytes for topic in topics}


async def test_concurrent_schema_changes_all_take_effect(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        await node.create(**CONFIGS)
        names = [f"n{number}" for number in range(8)]
        await asyncio.gather(*(alter_topic(node.node, "t", TopicChanges(schema={one: "long"})) for one in names))
        assert set(names) < node.node.topics.get("t").schema.attributes.keys()


async def test_an_invalid_change_leaves_the_topic_unchanged(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        with pytest.raises(InvalidRequestError, match="changes nothing"):
            await alter_topic(node.node, "t", TopicChanges())
        with pytest.raises(InvalidSchemaError, match="mean word"):
            await alter_topic(node.node, "t", TopicChanges(schema={"wrd": None}, partitions=9))
        with pytest.raises(InvalidConfigError, match=r"'retention'.* mean retention\.ms"):
            await alter_topic(node.node, "t", TopicChanges(configs={"retention": None}))
        assert node.node.topics.get("t") == topic


async def test_declaring_attributes_of_a_result_topic_works_as_on_a_topic_without_a_schema() -> None:
    schema = '{"mean(x)": "double as mean_x", "max(x)": "double as max_x"}'
    configs = {"schema": schema, "view.enabled": "false", "schema.inferred": "true"}
    async with node_cluster(1) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="out", configs=configs))
        topic = await alter_topic(node, "out", TopicChanges(aggregates=["max(x)"]))
        assert not is_view_enabled(topic.configs)
        topic = await alter_topic(node, "out", TopicChanges(schema={"mean(x)": "double"}))
        assert (list(topic.schema.attributes), topic.schema.aggregates) == (["mean(x)", "max_x"], ("max_x",))
        assert is_view_enabled(topic.configs)
        await alter_topic(node, "out", TopicChanges(configs={"view.enabled": "false"}))
        assert not is_view_enabled((await alter_topic(node, "out", TopicChanges(schema={"n": "long"}))).configs)
