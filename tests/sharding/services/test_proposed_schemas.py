"""The schemas that proposals give can be added to topics."""

import pytest

from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from tests.support.node_cluster import node_cluster


@pytest.mark.virtual_time
async def test_the_first_schema_of_a_compacted_topic_turns_its_views_off() -> None:
    async with node_cluster(1) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="t", partitions=1, configs={"cleanup.policy": "compact"}))
        topic = await alter_topic(node, "t", TopicChanges(schema={"a": "long"}))
        assert (topic.schema.declared(), topic.configs["view.enabled"]) == ({"a": "long"}, "false")
