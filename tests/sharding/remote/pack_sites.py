"""Clusters with small logs and a bucket in memory, for the tests of uploaded packs."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from sharding.api.partitions import FetchResult
from sharding.api.remote import UploadLag
from sharding.api.topics import NewTopic
from sharding.remote import guarded_bucket, janitor, pack_evictor, pack_service, pack_uploader
from sharding.shards.pack_reads import find_missing_ranges
from store.records.batches import last_header
from tests.sharding.packs.test_packer_on_nodes import PackingCluster
from tests.support.memory_bucket import MemoryBucket
from tests.support.partitions import all_records

TIERED = {"remote.storage.enable": "true", "retention.ms": "-1"}
EVICTED = {**TIERED, "segment.ms": "1", "local.retention.ms": "0"}
VALUE_BYTES = 3_000


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    for module in (janitor, pack_service, pack_uploader, pack_evictor):
        for name in {"POLL_S", "IDLE_POLL_S", "RETRY_S", "SCAN_S"} & vars(module).keys():
            monkeypatch.setattr(module, name, 0.02)
    monkeypatch.setattr(guarded_bucket, "TRIAL_S", 0.01)


def make_value(number):
    return Random(number).randbytes(VALUE_BYTES)


class PackSite(PackingCluster):
    """Partition 0 of the topic `t` has `make_value(n)` at offset n. `options(folder)` adds arguments to a node."""

    def __init__(self, size, folder, options=None, **how):
        self.bucket = MemoryBucket()
        self.options = options or (lambda _folder: {})
        super().__init__(size, folder=folder, remote=self.bucket.settings(block_bytes=4096), **how)

    def _node_options(self, node_id):
        options = super()._node_options(node_id)
        raft = replace(options["raft"], election_ms=2_000)
        return {**options, "raft": raft, **self.options(Path(f"{self.folder}/node{node_id}"))}

    @property
    def first(self):
        return self.running[0].node

    @property
    def topic_id(self):
        return self.first.topics.get("t").topic_id.bytes

    @property
    def packs(self):
        return self.first.catalog.remote.get_topic(self.topic_id).packs

    @property
    def partition(self):
        return self.leader("t").partition("t")

    @property
    def lag(self):
        return self.leader("t").node.remote_packs.measure_lag().get(self.topic_id, UploadLag())

    def list_ranges(self):
        return [(one.first_offset, one.end_offset) for pack in self.packs for one in pack.ranges]

    def list_local_packs(self):
        return [path for one in self.running for shard in one.node.shards.values() for path, _ in shard.history.files()]

    def list_gaps(self):
        shards = [shard for one in self.running for shard in one.node.shards.values()]
        return [gap for shard in shards for gap in find_missing_ranges(shard.state.chains, shard.history)]

    async def configure(self, changes):
        await self.first.topic_admin.set_topic_configs("t", changes)

    async def write(self, first, end, step_ms=0):
        for start in range(first, end, 5):
            leader, results = await self.wait_for_leader("t"), []
            for number in range(start, min(start + 5, end)):
                self.wall.advance(step_ms)
                results.append(result := asyncio.get_running_loop().create_future())
                leader.append_later("t", make_value(number), result.set_result)
            assert not any(isinstance(one, Exception) for one in await asyncio.gather(*results))

    async def until_packed(self):
        def is_packed():
            shards = [shard for one in self.running for shard in one.node.shards.values()]
            return all(sum(size for _, size in one.group.segments()) < 200_000 for one in shards)

        await self.until(is_packed, what="the logs are packed")

    async def until_evicted(self, offset):
        await self.until_packed()
        await self.until(lambda: self.partition.local_start >= offset, what="the records are evicted")
        await self.until(lambda: not self.list_local_packs(), what="the local packs are deleted")

    async def read(self, partition=None, offset=None):
        """Return the values from the log start on, as a consumer would read them."""
        partition = partition or self.partition
        values, offset = [], partition.log_start if offset is None else offset
        while offset < partition.high_watermark:
            found = partition.read_replica(offset, 50_000, is_committed_only=True)
            found = found if isinstance(found, FetchResult) else await found
            values += [one.value for view in found.records for one in all_records(view) if one.offset >= offset]
            offset = last_header(found.records[-1]).last_offset + 1
        return values


@asynccontextmanager
async def pack_site(folder, configs, size=1, options=None, partitions=1, **how):
    site = PackSite(size, folder, options, **how)
    try:
        await site.start(*range(1, size + 1))
        topic = NewTopic(name="t", partitions=partitions, replication_factor=size, configs=configs)
        await site.first.topic_admin.create_topic(topic)
        await site.wait_for_leader("t")
        yield site
    finally:
        await site.close()


def make_values(first, end):
    return [*map(make_value, range(first, end))]
