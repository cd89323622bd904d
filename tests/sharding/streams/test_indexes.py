"""Adding an index to a topic in use: runs are rewritten in the background, and query results stay the same."""

from itertools import count
from pathlib import Path

import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.catalog_commands import SetConfig
from sharding.errors import InvalidConfigError, InvalidRequestError
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.topics.configs import SERIES
from store.model.queries import AggregateQuery, Condition, Function, Measure
from store.model.schema import Schema
from tests.sharding.streams.runs.test_merger import append_and_seal, files, published_files
from tests.sharding.streams.test_streams import CONFIGS, Workload
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import node_cluster
from tests.support.time_node import TimeNode, time_node

pytestmark = pytest.mark.virtual_time


# Keys that lie between the existing ones. Each query uses a new one.
ABSENT_KEYS = (f"k5 or so, {number}" for number in count())


async def count_row_groups(node: TimeNode) -> tuple[int, int]:
    """Look up a key that no event has, and return the numbers of row groups read and skipped."""
    missing = Condition("_key", "=", next(ABSENT_KEYS))
    query = AggregateQuery(measures=[Measure(Function.COUNT)], conditions=[missing])
    result = await node.node.streams.get("t").aggregate(query)
    assert result.table.column("count").to_pylist() == [0]
    return result.meta.plan["row_groups"], result.meta.plan["skipped"]


async def test_runs_get_an_index_while_events_arrive(tmp_path: Path) -> None:
    story = Workload(6)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await append_and_seal(node, topic, story, 3)
        live = node.services.topics.by_id[topic.topic_id.bytes].live
        read, skipped = await count_row_groups(node)
        assert (read >= 3, skipped) == (True, 0)

        topic = await alter_topic(node.node, "t", TopicChanges(indexes=["_key", "word"], configs={SERIES: "[]"}))
        assert topic.schema.indexes == ("_key", "word")
        assert node.services.topics.by_id[topic.topic_id.bytes].live is live, "The live index must not be rebuilt."
        assert [split.has_schema for split in node.node.streams.get("t").splits()] == [False, False, False, True]
        # The first lookup has cached the runs' keys, so this one may skip row groups even without an index.
        assert sum(await count_row_groups(node)) == read
        await append_and_seal(node, topic, story, 1)
        assert [split.has_schema for split in node.node.streams.get("t").splits()] == [
            False,
            False,
            False,
            True,
            True,
        ]

        await node.merge_runs()
        assert all(split.has_schema for split in node.node.streams.get("t").splits())
        read, skipped = await count_row_groups(node)
        assert (read, skipped >= 4) == (0, True)
        await node.services.collector.collect()
        assert files(tmp_path, topic) == (names := published_files(node))
        # Removing an index needs no rewrite.
        await alter_topic(node.node, "t", TopicChanges(indexes=["word"]))
        await node.merge_runs()
        assert published_files(node) == names


async def test_removing_an_attribute_removes_its_index(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        await node.create(**CONFIGS)
        await alter_topic(node.node, "t", TopicChanges(indexes=["n", "word"]))
        topic = await alter_topic(node.node, "t", TopicChanges(schema={"word": None, "n": "as number"}))
        assert (topic.schema.indexes, topic.configs["indexes"]) == (("number",), '["n"]')
        assert (topic.schema.series, topic.configs[SERIES]) == (("number",), '["n"]')
        for wrong in ('["x"]', "n"):
            with pytest.raises(InvalidConfigError, match=SERIES):
                await alter_topic(node.node, "t", TopicChanges(configs={SERIES: wrong}))
        topic = await alter_topic(node.node, "t", TopicChanges(configs={**topic.configs, "indexes": '["_key"]'}))
        assert (topic.schema.indexes, topic.schema.series) == (("_key",), ())
        topic = await alter_topic(node.node, "t", TopicChanges(indexes=[]))
        assert not {"indexes", SERIES} & {*topic.configs}
        with pytest.raises(InvalidRequestError, match="'indexes' cannot be combined with schema"):
            await alter_topic(node.node, "t", TopicChanges(indexes=["n"], configs={"indexes": '["x"]'}))
        topic = await alter_topic(node.node, "t", TopicChanges(configs={"indexes": '["x"]'}))
        assert topic.schema.indexes == ("x",)


async def test_an_index_from_before_data_format_9_gets_a_series_copy_only_on_request() -> None:
    schema = Schema.of({"a": "long", "b": "string"}, (), ["a"])
    async with node_cluster(1) as cluster:
        node = cluster.node(1)
        topic = await node.topic_admin.create_topic(NewTopic(name="t", schema=schema))
        assert topic.schema.series == ("a",)
        await node.remote.storage.submit(SetConfig(topic.topic_id.bytes, ((SERIES, None),)))
        assert SERIES not in node.topics.get("t").configs

        assert (await alter_topic(node, "t", TopicChanges(indexes=["a", "b"]))).schema.series == ("b",)
        assert (await alter_topic(node, "t", TopicChanges(configs={SERIES: '["a"]'}))).schema.series == ("a",)
