"""The cleanup after a start runs while the node already copies and reads runs, and must not delete those."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sharding.api.topics import NewTopic
from tests.sharding.erasure.test_former_replicas import move, shard_of
from tests.support.file_collection import collect_files
from tests.support.node_cluster import wall_ms
from tests.support.time_nodes import SCHEMA, time_nodes

pytestmark = pytest.mark.virtual_time


async def create_with_event(nodes, replication_factor):
    topic = await nodes.node(1).topic_admin.create_topic(
        NewTopic(name="t", schema=SCHEMA, replication_factor=replication_factor)
    )
    await nodes.insert(1, topic, [wall_ms() - 100])
    return topic


async def test_the_target_of_a_move_keeps_a_copy_that_is_about_to_be_published(tmp_path):
    async with time_nodes(tmp_path, 2) as nodes:
        topic = await create_with_event(nodes, 1)
        new = 3 - shard_of(nodes, topic).replicas[0]
        await move(nodes, topic, [new])
        copy = tmp_path / f"node{new}" / "topics" / str(topic.topic_id) / "0" / "main-1.parquet"
        copy.parent.mkdir(parents=True)
        copy.touch()
        await collect_files(nodes[new].services)
        assert copy.exists()


async def test_the_runs_of_a_topic_that_is_created_during_the_cleanup_stay(tmp_path, monkeypatch):
    async with time_nodes(tmp_path, 2) as nodes:
        await nodes.until(lambda: all(one.services.sealer.is_running for one in nodes.running))
        services, is_listed, may_delete = nodes[1].services, asyncio.Event(), asyncio.Event()
        barrier = services.local_runs.barrier

        async def wait_after_the_barrier():
            await barrier()
            is_listed.set()
            await may_delete.wait()

        monkeypatch.setattr(services.local_runs, "barrier", wait_after_the_barrier)
        (services.files.get_folder(bytes(16), 0) / ".main.parquet.scratch").mkdir(parents=True)
        cleanup = asyncio.create_task(collect_files(services))
        await is_listed.wait()
        topic = await create_with_event(nodes, 2)
        await nodes.seal(topic)
        may_delete.set()
        await cleanup
        assert services.run_paths(topic.topic_id.bytes)


async def test_replaced_runs_stay_while_they_serve_queries(tmp_path, monkeypatch):
    async with time_nodes(tmp_path, 2) as nodes:
        topic = await create_with_event(nodes, 1)
        await nodes.seal(topic)
        services, topic_id = (await nodes.wait_for_leader(topic)).services, topic.topic_id.bytes
        (old,) = services.run_paths(topic_id)
        # As after a start with an outdated catalog: the published successor has not been found on the disk yet.
        monkeypatch.setattr(services.copies, "is_local", lambda _: False)
        monkeypatch.setattr(services.copies, "request_fetch", lambda _: None)
        await services.run_merges.erase(topic_id, {(0, old.name)})
        both = services.run_paths(topic_id)
        assert len(both) == 2
        await collect_files(services)
        assert services.run_paths(topic_id) == both


async def test_a_rewrite_stays_intact_if_its_manifest_commits_after_a_restart_of_the_only_replica(tmp_path):
    async with time_nodes(tmp_path, 2) as nodes:
        topic = await create_with_event(nodes, 1)
        await nodes.seal(topic)
        leader, topic_id = await nodes.wait_for_leader(topic), topic.topic_id.bytes
        (old,) = leader.services.run_paths(topic_id)
        leader.node.shard_access.replace_runs = delayed = AsyncMock(side_effect=TimeoutError)
        with pytest.raises(TimeoutError):
            await leader.services.run_merges.erase(topic_id, {(0, old.name)})
        await nodes.stop(leader.node_id)
        await nodes.start(leader.node_id)
        leader = await nodes.wait_for_leader(topic)
        await collect_files(leader.services)
        assert len(leader.services.run_paths(topic_id)) == 2
        assert await leader.node.shard_access.replace_runs(*delayed.call_args.args)
        await nodes.until(lambda: not old.exists())
        assert leader.services.has_held_runs(topic_id)
