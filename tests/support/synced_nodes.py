"""An edge and a cloud in memory and in virtual time, connected by a `SyncLink`. Both have a topic `t`."""

import asyncio
from contextlib import asynccontextmanager

from sharding.api.sync import Destination
from sharding.api.topics import NewTopic
from store.model.schema import Schema
from tests.support.node_cluster import NodeCluster
from tests.support.sync_link import SyncLink

SCHEMA = Schema.of({"n": "long", "s": "string"}, [])


def numbered(first, end):
    return [b'{"n": %d}' % number for number in range(first, end)]


def make_destination(**fields):
    return Destination(**{"url": "https://cloud.example", "topic": "t", "source": "plant", **fields})


class Cloud(NodeCluster):
    async def create(self, name="t", partitions=1, schema=None, **configs):
        named = {key.replace("_", "."): str(text) for key, text in configs.items()}
        wanted = NewTopic(name=name, partitions=partitions, configs=named, schema=schema)
        return await self.running[0].node.topic_admin.create_topic(wanted)

    def records(self, topic="t"):
        return self.leader(topic).records(topic)

    def values(self, topic="t"):
        return [one.value for one in self.records(topic)]

    async def source(self):
        return (await self.running[0].node.sources.list_sources("t"))[0]


class Edge(Cloud):
    def __init__(self, cloud, size=1, *, seed=1, **settings):
        super().__init__(size, seed=seed, **settings)
        self.link = SyncLink(lambda: cloud.running[0].node if cloud.running else None, seed=seed)
        self.components["uplink"] = self.link

    @property
    def sync(self):
        return self.running[0].node.sync

    async def add(self, topic="t", start="earliest", **fields):
        return await self.sync.add(topic, make_destination(**{"topic": topic, **fields}), start=start)

    async def status(self):
        return await self.sync.get_status("t")

    async def drain(self, topic="t", timeout_s=600):
        is_delivered, status = await self.sync.wait(topic, timeout_s)
        assert is_delivered, status
        return status

    async def until_stopped(self):
        """Wait until a new attempt has left `t` blocked or diverged, and return its status."""
        started_s = asyncio.get_running_loop().time()
        is_delivered, status = await self.sync.wait("t", 600)
        assert not is_delivered, status
        assert asyncio.get_running_loop().time() - started_s < 600, status
        return status


@asynccontextmanager
async def synced_nodes(edge_size=1, partitions=1, *, seed=1, cloud_configs=None, **edge_configs):
    """Yield a running edge and cloud. The test adds the destination."""
    cloud = Cloud(1, shards_per_node=1, balance_ms=0)
    edge = Edge(cloud, edge_size, seed=seed, shards_per_node=1, balance_ms=0)
    try:
        await asyncio.gather(cloud.start(1), edge.start(*edge.disks))
        await cloud.create(**(cloud_configs or {}))
        await edge.create(partitions=partitions, **edge_configs)
        yield edge, cloud
    finally:
        await edge.close()
        await cloud.close()
