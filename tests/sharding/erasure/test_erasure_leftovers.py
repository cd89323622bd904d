"""An erasure also covers the files that jobs, copies and snapshot transfers have left."""

import asyncio
import shutil
from pathlib import Path

import pytest

from oscompat.folders import find_paths
from sharding.api.topics import NewTopic
from sharding.erasure.status import ResidueLocation
from sharding.files.registry import FileRegistry
from sharding.streams.runs import seal_runner
from store.packs.names import PackName
from tests.sharding.erasure.test_erasures import KEY
from tests.sharding.erasure.test_erasures_on_nodes import ErasingNodes, wait_until_true, write
from tests.sharding.erasure.test_former_replicas import shard_of, wait_for_erasure
from tests.sharding.packs.test_packer_on_nodes import PackingCluster
from tests.support.disk_bytes import files_with
from tests.support.node_cluster import wall_ms
from tests.support.services import pause_service
from tests.support.time_nodes import SCHEMA

pytestmark = pytest.mark.virtual_time


CONFIGS = {"lateness.ms": "20", "tick.ms": "20"}


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    for name in (
        "erasure.eraser.POLL_S",
        "erasure.eraser.POLL_MAX_S",
        "cluster.replicas.cleanup.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"sharding.{name}", 0.05)


async def until_only_unsearchable_files_are_left(node, topic):
    async def is_so():
        reports = node.erasures.eraser.replicas.list_statuses(topic.topic_id.bytes)
        assert reports
        return [one.left for one in reports] == [(ResidueLocation.UNSEARCHABLE,)]

    await wait_until_true(is_so)


async def test_partial_and_unpublished_copies_of_runs_are_deleted(tmp_path: Path) -> None:
    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        topic = await nodes.node(1).topic_admin.create_topic(
            NewTopic(name="t", configs=CONFIGS, schema=SCHEMA, replication_factor=2)
        )
        events = await nodes.insert(1, topic, [wall_ms() - 100 + at for at in range(10)])
        await nodes.seal(topic)
        await nodes.until(lambda: all(one.node.time.run_times() for one in nodes.running))
        key = b"k%d" % events[3][0]
        for node_id in (1, 2):
            (run,) = find_paths(tmp_path / f"node{node_id}" / "topics", "*/0/main*.parquet")
            names = "main-7777.parquet", ".main-7778.parquet.0123.part", ".main-79.parquet.scratch"
            shutil.copy(run, run.with_name(names[0]))
            run.with_name(names[1]).write_bytes(key)
            run.with_name(names[2]).mkdir()
            (run.with_name(names[2]) / "0.arrow").write_bytes(key)
        await nodes.node(1).erasures.erase("t", key)
        await wait_for_erasure(nodes)
        assert files_with(tmp_path, key) == []
        assert len(files_with(tmp_path / "node2" / "topics", b"k%d" % events[4][0])) == 1
    finally:
        await nodes.close()


async def test_an_erasure_waits_for_the_seal_of_another_topic_that_links_its_log(tmp_path: Path, monkeypatch) -> None:
    nodes, may_merge, merge = ErasingNodes(tmp_path, 1), asyncio.Event(), seal_runner.SealRunner._merge

    async def merge_later(self, job):
        await may_merge.wait()
        return await merge(self, job)

    monkeypatch.setattr(seal_runner.SealRunner, "_merge", merge_later)
    try:
        await nodes.start(1)
        node = nodes.node(1)
        topic = await node.topic_admin.create_topic(
            NewTopic(name="t", schema=SCHEMA, configs=CONFIGS, replication_factor=1)
        )
        other = await node.topic_admin.create_topic(
            NewTopic(name="u", schema=SCHEMA, configs=CONFIGS, replication_factor=1)
        )
        events = await nodes.insert(1, topic, [wall_ms() - 100])
        may_merge.set()
        await nodes.seal(topic)
        may_merge.clear()
        await nodes.insert(1, other, [wall_ms() - 5_000])
        await node.time.sealer.end_split(other.topic_id.bytes)
        await nodes.until(lambda: node.time.files.reservations)
        key = b"k%d" % events[0][0]
        await node.erasures.erase("t", key)
        await until_only_unsearchable_files_are_left(node, topic)
        assert [Path(path).parent.suffix for path in files_with(tmp_path, key)] == [".input"]
        may_merge.set()
        await wait_for_erasure(nodes)
        assert files_with(tmp_path, key) == []
    finally:
        await nodes.close()


async def test_leftovers_of_packs_and_snapshots_are_deleted_and_an_unreadable_pack_is_reported(tmp_path: Path) -> None:
    await pause_service("repair files")  # It would delete the unreadable pack.
    cluster = PackingCluster(1, folder=tmp_path)
    try:
        await cluster.start(1)
        node = cluster.node(1)
        topic = await node.topic_admin.create_topic(NewTopic(name="t", replication_factor=1))
        await write(cluster, topic, 0, 10)
        shard = node.shards[node.catalog.topics[topic.topic_id.bytes].shards[0]]
        pack = tmp_path / "node1" / "packs" / str(shard.shard_id) / str(PackName(topic.topic_id.bytes, 900, 999))
        pack.parent.mkdir(parents=True, exist_ok=True)
        for suffix in ("", ".part", ".ready", ".ready.new", ".rows"):
            pack.with_name(pack.name + suffix).write_bytes(KEY)
        segment = Path(shard.group.segment_path(shard.group.segments()[0][0]))
        segment.with_name(f"{segment.name}.fetched").write_bytes(KEY)
        await node.erasures.erase("t", KEY)
        await until_only_unsearchable_files_are_left(node, topic)
        await cluster.until(lambda: find_paths(pack.parent, f"{pack.name}*") == [pack])
        pack.unlink()
        await wait_for_erasure(cluster)
        assert files_with(tmp_path, KEY) == []
    finally:
        await cluster.close()


async def test_the_links_of_a_killed_seal_of_another_topic_do_not_outlive_an_erasure(tmp_path: Path, monkeypatch):
    async def never_merge(self, job):
        await asyncio.Event().wait()

    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2, replication_factor=2))
        other = await nodes.node(1).topic_admin.create_topic(
            NewTopic(name="u", schema=SCHEMA, configs=CONFIGS, replication_factor=2)
        )
        events = await nodes.insert(1, topic, range(wall_ms() - 100, wall_ms() - 90))
        await nodes.insert(1, other, [wall_ms() - 5_000])
        leader = await nodes.wait_for_leader(other)
        shards = leader.node.catalog.topics[topic.topic_id.bytes].shards
        key = next(b"k%d" % ts for ts, index, _ in events if shards[index] == shard_of(nodes, other).shard_id)
        # A killed process does not delete its links.
        monkeypatch.setattr(seal_runner.SealRunner, "_merge", never_merge)
        monkeypatch.setattr(seal_runner, "reserve_for_job", FileRegistry.reserve)
        await leader.services.sealer.end_split(other.topic_id.bytes)
        await nodes.until(lambda: any(".input" in path for path in files_with(tmp_path, key)))
        # The split is not sealed again, as on a full disk.
        monkeypatch.setattr("sharding.cluster.shard_access.ShardAccess.may_merge", lambda *_, **__: False)
        for running in nodes.running:
            monkeypatch.setattr(running.node.shard_access, "may_merge", lambda *_, **__: False)
        await nodes.stop(leader.node_id)
        await nodes.start(leader.node_id)
        await nodes.wait_for_leader(topic)
        await nodes.node(1).erasures.erase("t", key)
        await wait_for_erasure(nodes)
        assert files_with(tmp_path, key) == []
    finally:
        await nodes.close()
