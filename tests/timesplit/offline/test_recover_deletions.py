"""A recovery keeps a deleted time range deleted, and keeps its corrected records."""

import shutil
from unittest.mock import patch

import pytest

from sharding.api.topics import NewTopic
from sharding.recovery import plan
from sharding.recovery.plan import RecoveryPlan
from sharding.remote import janitor, pack_service
from sharding.remote.ownership import Ownership
from tests.support.memory_bucket import MemoryBucket
from tests.support.range_deletions import delete_range
from tests.support.services import paused_service
from tests.support.wired_nodes import WiredNodes

from .test_recover import copy_running, insert, read_topic, recover
from .test_recover_bucket import URL, run, running, until_erased, until_uploaded
from .test_recover_remote import EVICTED


async def read_times(node, name):
    return {record.offset: record.timestamp_ms for record in await read_topic(node, name)}


async def test_a_log_that_has_passed_the_ends_of_a_deletion_may_still_lack_its_command(tmp_path):
    async with WiredNodes(tmp_path) as nodes:
        node = await nodes.start(1, members=f"1@{nodes.peers[1]}")
        await node.topic_admin.create_topic(NewTopic(name="t", partitions=1))
        await insert(node, "t", [1, 2, 3, 2])
        copy_running(nodes.data(1), tmp_path / "early")
        await delete_range(node, "t", 2, 3, ends=[3])
        await nodes.stop(1)
        shard = f"shards/{node.catalog.find_topic('t').shards[0]}"
        shutil.rmtree(nodes.data(1) / shard)
        shutil.copytree(tmp_path / "early" / shard, nodes.data(1) / shard)
        # A single node would not need a recovery.
        with patch.object(plan, "RecoveryPlan", lambda **fields: RecoveryPlan(**fields | {"is_needed": True})):
            recover(nodes.data(1))
        # The check of the disk would also find the records, but not those that only a bucket has.
        async with paused_service("check for missed erasures"), paused_service("erase"):
            node = await nodes.start(1)
            chain = node.partitions.get(node.topics.get("t"), 0).chain
            assert [erasure.end_offset for erasure in chain.open_erasures] == [3]
        await until_erased(node)
        assert await read_times(node, "t") == {0: 1, 2: 3, 3: 2}


@pytest.mark.parametrize("is_open", [False, True])
async def test_a_cluster_that_is_rebuilt_from_the_bucket_has_the_correction(tmp_path, monkeypatch, is_open):
    monkeypatch.setattr(Ownership, "has_waited", True)
    for module in janitor, pack_service:
        monkeypatch.setattr(module, "POLL_S", 0.05)
        monkeypatch.setattr(module, "IDLE_POLL_S", 0.05)
    bucket = MemoryBucket()
    async with running(tmp_path / "old", bucket) as assembly:
        node = assembly.node
        await node.topic_admin.create_topic(NewTopic(name="p", partitions=1, configs=EVICTED))
        await insert(node, "p", [1, 2, 3])
        await until_uploaded(node)
        async with paused_service("erase"):
            await delete_range(node, "p", 2, 3)
            await insert(node, "p", [2])
            await until_uploaded(node)
            objects = dict(bucket.objects)
        if not is_open:
            await until_erased(node)
            await until_uploaded(node)
            objects = dict(bucket.objects)
    bucket.objects = objects

    await run(tmp_path / "new", bucket, *URL, "--from-bucket", "--node-id", "3", "--accept-data-loss")
    async with running(tmp_path / "new", bucket) as assembly:
        node = assembly.node
        assert await read_times(node, "p") == {0: 1, 2: 3, 3: 2}
        await node.remote.adopt()
        await until_erased(node)
        assert await read_times(node, "p") == {0: 1, 2: 3, 3: 2}
        (entry,) = node.erasures.list_deletions(node.topics.get("p").topic_id.bytes)
        assert entry.end_offsets == (3,)
