"""Only requests that ask for it expand dotted names into paths."""

import pytest

from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from store.model.schema import Schema
from tests.support.node_cluster import node_cluster

pytestmark = pytest.mark.virtual_time

DOTTED = Schema.of({"a.b": "long"})


async def create(node, name, **options):
    topic = await node.topic_admin.create_topic(NewTopic(name=name, partitions=1, **options))
    return topic.schema.declared()


async def test_a_new_topic_expands_the_names_of_its_schema_only_on_request() -> None:
    async with node_cluster(1) as cluster:
        node = cluster.node(1)
        assert await create(node, "t", schema=DOTTED) == {"a.b": "long"}
        assert await create(node, "u", schema=DOTTED, should_expand_names=True) == {"a.b": "long from a.b"}
        # Restores and Kafka's admin API pass the schema as a setting.
        configs = {"schema": DOTTED.schema_text()}
        assert await create(node, "v", configs=configs, should_expand_names=True) == {"a.b": "long"}


async def test_a_change_expands_a_new_name_and_keeps_a_literal_one() -> None:
    async with node_cluster(1) as cluster:
        await create(cluster.node(1), "t", schema=DOTTED)
        topic = await alter_topic(cluster.node(1), "t", TopicChanges(schema={"a.b": "double", "e.f": "long"}))
        assert topic.schema.declared() == {"a.b": "double", "e.f": "long from e.f"}
