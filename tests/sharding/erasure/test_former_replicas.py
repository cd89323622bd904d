"""An erasure also covers the nodes that a topic has left, and never claims more than the nodes have reported."""

import asyncio
from pathlib import Path

import pytest

from sharding.api.topics import NewTopic
from sharding.cluster.replicas import cleanup as leaving
from sharding.cluster.shard_access import ShardAccess
from sharding.erasure.locations.former_replicas import StaleDataRequest
from sharding.erasure.status import ErasureStatus, describe
from sharding.errors import NotLeaderError, TimedOutError
from sharding.files.registry import Reservation
from store.model.queries import EventsQuery
from store.records.erasures import SALT_BYTES, Erasure
from store.runs.manifest import SplitManifest
from tests.sharding.erasure.test_erasures import KEY, read_keys
from tests.sharding.erasure.test_erasures_on_nodes import ErasingNodes, describe_erasure, wait_until_true, write
from tests.sharding.packs.test_packer_on_nodes import PackingCluster
from tests.sharding.streams.test_streams import collect_events
from tests.support.checksums import checksums
from tests.support.disk_bytes import files_with
from tests.support.node_cluster import wall_ms
from tests.support.services import pause_service, resume_service
from tests.support.time_nodes import SCHEMA

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr("sharding.erasure.eraser.POLL_MAX_S", 0.25)
    monkeypatch.setattr(leaving, "CHECK_INTERVAL_S", 0.25)


def shard_of(cluster, topic):
    catalog = cluster.running[0].node.catalog
    return catalog.shards[catalog.topics[topic.topic_id.bytes].shards[0]]


async def move(cluster, topic, replicas):
    shard_id = shard_of(cluster, topic).shard_id
    await cluster.running[0].node.cluster_admin.move_shard(shard_id, replicas)
    await cluster.until_settled()


async def wait_for_erasure(cluster):
    async def is_over():
        try:
            return (await describe_erasure(cluster, "t")).is_over
        except NotLeaderError:
            return False

    await wait_until_true(is_over)


async def test_an_erasure_waits_until_a_former_replica_has_deleted_its_runs(tmp_path: Path) -> None:
    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        configs = {"lateness.ms": "20", "tick.ms": "20"}
        topic = await nodes.node(1).topic_admin.create_topic(
            NewTopic(name="t", configs=configs, schema=SCHEMA, replication_factor=1)
        )
        events = await nodes.insert(1, topic, [wall_ms() - 100 + at for at in range(10)])
        await nodes.seal(topic)
        key, (old,) = b"k%d" % events[3][0], shard_of(nodes, topic).replicas
        # Otherwise the former replica may be clean before `erase` has collected the reports.
        await pause_service("file collection")
        await move(nodes, topic, [3 - old])
        await nodes.wait_for_leader(topic)
        assert any(path.endswith(".parquet") for path in files_with(tmp_path / f"node{old}", key))
        begun = await nodes.node(3 - old).erasures.erase("t", key)
        assert [one.node_id for one in begun.nodes if one.left] == [1, 2]
        resume_service("file collection")
        await wait_for_erasure(nodes)
        assert files_with(tmp_path, key) == []
    finally:
        await nodes.close()


async def test_a_former_replica_has_stale_data_while_a_seal_links_the_shards_log(tmp_path: Path) -> None:
    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", schema=SCHEMA, replication_factor=1))
        shard = shard_of(nodes, topic)
        former = nodes.node(3 - shard.replicas[0])
        request = StaleDataRequest(bytes(16), (shard.shard_id,), ())
        assert not await former.erasures.eraser.former_replicas._has_stale_data(request)
        former.time.files.reservations.append(Reservation((b"u" * 16, 0), 1, [], shard_ids=[shard.shard_id]))
        assert await former.erasures.eraser.former_replicas._has_stale_data(request)
    finally:
        await nodes.close()


async def test_a_moved_topic_seals_under_another_name_than_its_former_replica(tmp_path: Path) -> None:
    """Both nodes may seal the same split during the move, and the new one must not overwrite the published run."""
    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", schema=SCHEMA, replication_factor=1))
        events = await nodes.insert(1, topic, [wall_ms() - 100])
        (old,) = shard_of(nodes, topic).replicas
        await move(nodes, topic, [3 - old])
        await nodes.seal(topic)
        # The move may close a split before the event is final, which then is sealed with the next one.
        names = {path.name for path in nodes[3 - old].services.run_paths(topic.topic_id.bytes)}
        assert names
        assert "main.parquet" not in names
        assert await collect_events(await nodes.query_events(3 - old, topic, EventsQuery())) == events
    finally:
        await nodes.close()


@pytest.mark.parametrize("rejoins", [False, True])
async def test_a_replaced_node_is_named_and_erases_when_it_returns(tmp_path: Path, rejoins: bool, caplog) -> None:
    cluster = PackingCluster(4, folder=tmp_path)
    try:
        await cluster.start(1, 2, 3, 4)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=3))
        await write(cluster, topic, 0, 100)
        before = list(shard_of(cluster, topic).replicas)
        offline, (spare,) = before[-1], {1, 2, 3, 4} - {*before}
        await cluster.until(lambda: files_with(tmp_path / f"node{offline}" / "packs", KEY), what="it has packs")
        await cluster.stop(offline)
        await move(cluster, topic, [*before[:-1], spare])
        await (await cluster.wait_for_leader(topic)).node.erasures.erase("t", KEY)
        await wait_for_erasure(cluster)
        assert [one.node_id for one in (await describe_erasure(cluster, "t")).nodes if not one.is_live] == [offline]
        assert {Path(path).parts[0] for path in files_with(tmp_path, KEY)} == {f"node{offline}"}

        shard_id = shard_of(cluster, topic).shard_id
        if rejoins:
            await cluster.running[0].node.cluster_admin.move_shard(shard_id, before)
        await cluster.start(offline)
        state = cluster.node(before[0]).shards[shard_id].state
        await cluster.until(lambda: not state.chains[topic.topic_id.bytes, 0].erasures, what="the erasure has ended")
        assert files_with(tmp_path, KEY) == []
        leader = await cluster.wait_for_leader(topic)
        assert await read_keys(leader.partition(topic)) == {at: b"k%d" % at for at in range(100) if at % 5}
        assert [one.message for one in caplog.records if one.name == "raft.transport.rpc" and one.exc_info] == []
    finally:
        await cluster.close()


async def test_erasures_are_unknown_while_no_replica_responds(tmp_path: Path) -> None:
    cluster = PackingCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=1))
        await write(cluster, topic, 0, 5)
        (replica,) = shard_of(cluster, topic).replicas
        await cluster.node(replica).erasures.erase("t", KEY)
        await cluster.stop(replica)
        with pytest.raises(NotLeaderError, match=f"nodes {replica}"):
            await cluster.running[0].node.erasures.list_erasures("t")
    finally:
        await cluster.close()


async def test_open_erasure_stays_listed_until_the_new_replica_has_learned_of_it(tmp_path, monkeypatch):
    """`timesplit erase` treats an erasure that is no longer listed as complete."""

    async def nothing(*_):
        return []

    cluster = PackingCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=1))
        await write(cluster, topic, 0, 5)
        (old,) = shard_of(cluster, topic).replicas
        new = old % 3 + 1
        await pause_service("erase", old)
        await pause_service("membership", old)
        fetch_report = (replicas := cluster.node(old).erasures.eraser.replicas).fetch_report
        monkeypatch.setattr(replicas, "fetch_report", lambda at, one: nothing() if at == new else fetch_report(at, one))
        begun = await cluster.node(old).erasures.erase("t", KEY)
        await cluster.node(old).cluster_admin.move_shard(shard_of(cluster, topic).shard_id, [new])
        listed = await cluster.node(old).erasures.list_erasures("t")
        assert [(one.erasure_id, one.is_over) for one in listed] == [(begun.erasure_id, False)]
    finally:
        await cluster.close()


async def test_runs_stay_intact_if_their_manifest_commits_after_a_restart_of_the_only_replica(tmp_path, monkeypatch):
    publish, delayed = ShardAccess.publish_run, []

    async def delay(_self, command):
        delayed.append(command)
        raise TimedOutError("The command is still in flight.")

    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", schema=SCHEMA, replication_factor=1))
        events = await nodes.insert(1, topic, [wall_ms() - 100])
        (replica,) = shard_of(nodes, topic).replicas
        monkeypatch.setattr(ShardAccess, "publish_run", delay)
        sealing = asyncio.create_task(nodes.seal(topic))
        await nodes.until(lambda: delayed)
        sealing.cancel()
        await asyncio.gather(sealing, return_exceptions=True)
        await nodes.stop(replica)
        first, count = delayed[0], len(delayed)
        await nodes.start(replica)
        await nodes.until(lambda: len(delayed) > count)
        before, after = (SplitManifest.unpack(command.manifest) for command in (first, delayed[-1]))
        assert before.sha256.keys().isdisjoint(after.sha256)
        assert await publish(nodes[3 - replica].node.shard_access, first)
        monkeypatch.setattr(ShardAccess, "publish_run", publish)
        await nodes.until(lambda: nodes[replica].services.run_paths(topic.topic_id.bytes))
        paths = nodes[replica].services.run_paths(topic.topic_id.bytes)
        assert before.sha256.items() <= checksums(paths[0].parent).items()
        assert await collect_events(await nodes.query_events(replica, topic, EventsQuery())) == events
    finally:
        await nodes.close()


async def test_a_manifest_is_rejected_after_the_node_with_its_only_copy_has_been_left(tmp_path, monkeypatch):
    publish, delayed = ShardAccess.publish_run, []

    async def delay(_self, command):
        delayed.append(command)
        raise TimedOutError("The command is still in flight.")

    nodes = ErasingNodes(tmp_path, 2)
    try:
        await nodes.start(1, 2)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", schema=SCHEMA, replication_factor=1))
        events = await nodes.insert(1, topic, [wall_ms() - 100])
        new = 3 - shard_of(nodes, topic).replicas[0]
        monkeypatch.setattr(ShardAccess, "publish_run", delay)
        sealing = asyncio.create_task(nodes.seal(topic))
        await nodes.until(lambda: delayed)
        sealing.cancel()
        await asyncio.gather(sealing, return_exceptions=True)
        await move(nodes, topic, [new])
        assert not await publish(nodes.node(new).shard_access, delayed[0])
        monkeypatch.setattr(ShardAccess, "publish_run", publish)
        await nodes.until(lambda: nodes[new].services.run_paths(topic.topic_id.bytes))
        assert await collect_events(await nodes.query_events(new, topic, EventsQuery())) == events
    finally:
        await nodes.close()


@pytest.mark.parametrize(
    ("awaits_unreachable", "has_stale_data", "is_over"),
    [(True, None, True), (True, True, False), (False, True, True)],
    ids=["still down", "has returned", "moved after the end"],
)
def test_an_erasure_is_not_over_while_a_returned_node_has_old_files(awaits_unreachable, has_stale_data, is_over):
    erasure = Erasure.of(KEY, bytes(SALT_BYTES))
    status = ErasureStatus(0, erasure, 1, (), is_over=True, awaits_unreachable=awaits_unreachable)
    found = describe(erasure.digest, {1: [status]}, {2: has_stale_data}, is_reported=True)
    assert found.is_over is is_over
    assert [one.node_id for one in found.nodes if one.left] == ([] if is_over else [2])
