"""Scalability with many topics: the cost of changing one topic does not grow with the number of others."""

from pathlib import Path
from unittest.mock import patch

import pytest

from sharding.cluster.catalog import Catalog
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


async def test_creating_and_deleting_a_topic_does_not_read_the_manifests_of_other_topics(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        for name in "abc":
            await node.ready(await node.create(name))
        with patch.object(Catalog, "get_manifests", autospec=True, side_effect=Catalog.get_manifests) as spy:
            topic = await node.create("new")
            topic_id = topic.topic_id.bytes
            assert topic_id in node.services.topics.by_id
            await node.node.topic_admin.delete_topic(topic.name)
        assert {call.args[1] for call in spy.call_args_list} == {topic_id}
        assert len(node.services.topics.by_id) == len(node.services.topics.all()) == 3
