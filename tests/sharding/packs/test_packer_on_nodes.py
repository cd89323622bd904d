"""Pack transfer between replicas: a returning or new replica receives truncated records as packs."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raft.errors import InstallFailedError, TransferFailedError
from raft.interfaces import GroupId, NodeId
from raft.settings import RaftSettings
from sharding.api.topics import NewTopic, Topic
from sharding.errors import NotLeaderError
from sharding.packs.packer import Packer, PackingSettings
from sharding.services.partition_reads import _FOUND, _FindByOffset, _FindByTime
from sharding.shards.partition_log import DecodedBatchCache, PartitionLog
from store.model.events import Record
from store.records.batches import Producer, decode_records
from tests.support import partitions
from tests.support.environments import pack_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import NodeCluster, NodeInstance

pytestmark = pytest.mark.virtual_time


VALUE_BYTES = 3_000


class PackingCluster(NodeCluster):
    """A cluster with logs of about 100 KB on real disks. `wall` is the shared clock, which only the test advances."""

    def __init__(self, size: int = 3, **how: Any) -> None:
        super().__init__(size, **how)
        self.wall = FakeClock()

    def _node_options(self, node_id: int) -> dict[str, object]:
        packing = PackingSettings(
            folder=Path(f"{self.folder}/node{node_id}/packs"),
            log_bytes_max=200_000,
            log_keep_bytes=100_000,
            job_bytes_max=100_000,
            log_held_bytes=300_000,
            check_ms=5,
            retry_ms=20,
            run_pack=pack_in_thread,
        )
        return {
            **super()._node_options(node_id),
            "now_ms": self.wall.now_ms,
            "packing": packing,
            "raft": RaftSettings(segment_bytes=16 * 1024),
        }


async def write(cluster: NodeCluster, topic: Topic, first: int, end: int) -> None:
    """Append each value `n` to partition `n % 2`, in order, and only once if a leader changes."""

    async def to(index: int) -> None:
        for number in range(first + index, end, 2):
            value = b"%d" % number * (VALUE_BYTES // len(str(number)))
            await cluster.append(topic, value, index=index, producer=Producer(7, 0, number // 2))

    await asyncio.gather(to(0), to(1))


async def read_values(member: NodeInstance, topic: Topic, index: int) -> list[int]:
    """Return the values that this replica has committed."""
    shard = member.node.shards[member.node.catalog.topics[topic.topic_id.bytes].shards[index]]
    log = PartitionLog(shard, topic.topic_id.bytes, index, DecodedBatchCache())
    found: list[int] = []
    while batches := await log.read_batches(len(found), 1 << 16):
        for batch, header in batches:
            if header.last_offset >= len(found):
                found += [int(record.value[: len(str(len(found) * 2 + index))]) for record in decode_records(batch)]
    return found


def first_log_offset(member: NodeInstance, topic: Topic) -> int:
    """Return the lowest offset of any partition in this replica's log."""
    chains = [chain for shard in member.node.shards.values() for chain in shard.state.chains.values()]
    return min(chain.index.first_offset for chain in chains if chain.newest.topic_id == topic.topic_id.bytes)


@pytest.mark.system
@pytest.mark.real_time
async def test_returning_and_new_nodes_receive_all_earlier_records(tmp_path: Path) -> None:
    cluster = PackingCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2, replication_factor=3))
        await write(cluster, topic, 0, 100)
        await cluster.stop(3)
        await write(cluster, topic, 100, 600)
        await cluster.until(lambda: first_log_offset(cluster[1], topic) > 100, what="the log of node 1 is truncated")
        await cluster.start(3)
        await cluster.until(
            lambda: all(
                len({shard.group.applied for shard in cluster.replicas(one)}) == 1 for one in cluster.node(3).shards
            ),
            what="node 3 has caught up",
        )
        wanted = [[*range(index, 600, 2)] for index in range(2)]
        for member in cluster.running:
            assert [await read_values(member, topic, index) for index in range(2)] == wanted, f"node {member.node_id}"
        # Node 3 has its own copy, so it can lead every shard and serve all records.
        for shard in cluster.node(3).shards.values():
            while not shard.is_leader:  # On a busy machine, a transfer can time out.
                for leader in (one for one in cluster.replicas(shard.shard_id) if one.is_leader):
                    with suppress(TransferFailedError):
                        await leader.group.transfer(NodeId(3))
                await asyncio.sleep(0.01)
        await cluster.until(lambda: all(shard.is_leader for shard in cluster.node(3).shards.values()), what="3 leads")
        await write(cluster, topic, 600, 700)
        assert await read_values(cluster[3], topic, 0) == [*range(0, 700, 2)]
    finally:
        await cluster.close()


async def read_keys(member: NodeInstance, topic: Topic) -> dict[bytes, int]:
    """Return each key that this replica has in partition 0, with the offset of its newest record."""
    shard = member.node.shards[member.node.catalog.topics[topic.topic_id.bytes].shards[0]]
    log = PartitionLog(shard, topic.topic_id.bytes, 0, DecodedBatchCache())
    found: dict[bytes, int] = {}
    reached = 0
    while batches := await log.read_batches(reached, 1 << 16):
        found |= {record.key: record.offset for batch, _ in batches for record in decode_records(batch)}
        reached = batches[-1][1].last_offset + 1
    assert reached == log.committed_offset
    return found


async def test_deleted_keys_do_not_reappear_when_an_offline_node_returns(tmp_path: Path) -> None:
    cluster = PackingCluster(folder=tmp_path)

    async def write(*rows: tuple[bytes, bytes | None]) -> None:
        leader = await cluster.wait_for_leader(topic)
        for key, value in rows:
            row = Record(0, cluster.wall.now_ms(), key, value)
            await partitions.append(leader.partition(topic), [row], now_ms=cluster.wall.now_ms())

    async def compact() -> None:
        cluster.wall.advance(200_000)
        for member in cluster.running:
            shard_id = member.node.catalog.topics[topic.topic_id.bytes].shards[0]
            await cluster.until_equal(shard_id)
            await member.node.maintenance.packer.rewriter.rewrite_due()

    try:
        await cluster.start(1, 2, 3)
        configs = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1", "delete.retention.ms": "1"}
        topic = await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", replication_factor=3, configs=configs)
        )
        await write((b"gone", b"1"), (b"stays", b"1"), (b"x", b"1"))
        await compact()
        assert await read_keys(cluster[3], topic) == {b"gone": 0, b"stays": 1, b"x": 2}
        await cluster.stop(3)
        await write((b"gone", None), *[(b"x", b"%d" % number * 1000) for number in range(300)])
        await compact()
        await write((b"x", b"2"))
        await compact()
        assert await read_keys(cluster[1], topic) == {b"stays": 1, b"x": 304}
        await cluster.until(lambda: first_log_offset(cluster[1], topic) > 3, what="the log of node 1 is truncated")
        await cluster.start(3)
        shard_id = cluster.node(1).catalog.topics[topic.topic_id.bytes].shards[0]
        await cluster.until_equal(shard_id)
        assert await read_keys(cluster[3], topic) == {b"stays": 1, b"x": 304}
        # The keys also stay deleted after that node compacts on its own.
        await write((b"x", b"3"))
        await compact()
        assert await read_keys(cluster[3], topic) == {b"stays": 1, b"x": 305}
    finally:
        await cluster.close()


async def test_node_lists_no_packs_until_it_has_loaded_them(tmp_path: Path) -> None:
    """The requester would discard its own log in exchange for an incomplete list."""
    cluster = PackingCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=3))
        shard_id = cluster.node(1).catalog.topics[topic.topic_id.bytes].shards[0]
        packer = cluster.node(2).maintenance.packer
        await cluster.until(
            lambda: cluster.node(1).shards[shard_id] in cluster.node(1).maintenance.packer._ready, what="known"
        )
        await packer.on_installing(GroupId(shard_id), NodeId(1))
        cluster.node(1).maintenance.packer._ready.clear()
        with pytest.raises(InstallFailedError, match="not loaded yet"):
            await packer.on_installing(GroupId(shard_id), NodeId(1))
    finally:
        await cluster.close()


async def test_a_starting_replica_finds_no_offsets_until_it_has_loaded_its_packs(tmp_path, monkeypatch):
    """A search by time would skip the packed records, and so would a consumer group that is reset to that time."""
    cluster, has_shards, may_load, load = PackingCluster(folder=tmp_path), asyncio.Event(), asyncio.Event(), Packer.load

    async def load_later(packer):
        has_shards.set()
        await may_load.wait()
        await load(packer)

    try:
        await cluster.start(1, 2, 3)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2, replication_factor=3))
        await write(cluster, topic, 0, 200)
        await cluster.until(lambda: first_log_offset(cluster[3], topic) > 0, what="the log of node 3 is truncated")
        await cluster.until(
            lambda: all(
                len({shard.group.applied for shard in cluster.replicas(one)}) == 1 for one in cluster.node(3).shards
            ),
            what="node 3 needs no snapshot, for which it would load its packs",
        )
        await cluster.stop(3)
        monkeypatch.setattr(Packer, "load", load_later)
        starting = asyncio.ensure_future(cluster.start(3))
        await has_shards.wait()
        rpc = cluster.node(1).shard_access.rpc
        shards = cluster.node(3).shards.values()
        await cluster.until(lambda: all(one.group.leader_id for one in shards), what="node 3 knows its leaders")
        requests = [kind(topic.topic_id, 0, 0) for kind in (_FindByTime, _FindByOffset)]
        early = await asyncio.gather(*(rpc.call_node(3, _FOUND, one) for one in requests), return_exceptions=True)
        may_load.set()
        await starting
        assert all(isinstance(one, NotLeaderError) for one in early), early
        assert (await cluster.node(3).partition_reads.find_by_time(topic, 0, 0)).offset == 0
    finally:
        await cluster.close()


async def test_packs_of_a_compacted_topic_are_never_mixed_from_several_replicas(tmp_path: Path) -> None:
    """All packs of such a topic come from one replica and replace the existing ones."""
    cluster = PackingCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        configs = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}
        topic = await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", replication_factor=3, configs=configs)
        )
        leader = await cluster.wait_for_leader(topic)
        shard_id = leader.node.catalog.topics[topic.topic_id.bytes].shards[0]

        async def write_keys(first: int, end: int) -> None:
            for number in range(first, end):
                row = Record(0, cluster.wall.now_ms(), b"%d" % number, b"v" * 1000)
                await partitions.append(leader.partition(topic), [row], now_ms=cluster.wall.now_ms())
                if number % 25 == 24:
                    # A replica that fell behind the log would get copies of the leader's packs.
                    await cluster.until_settled()

        await write_keys(0, 300)
        cluster.wall.advance(200_000)
        for member in cluster.running:
            await member.node.maintenance.packer.rewriter.rewrite_due()
        await cluster.until(
            lambda: min(first_log_offset(one, topic) for one in cluster.running) > 100, what="the logs are truncated"
        )
        lost = cluster.node(1).shards[shard_id].history
        (compacted,) = [path for path, _ in lost.files()]
        await write_keys(300, 500)
        await cluster.until(lambda: len(lost.files()) > 1, what="node 1 has a newer pack")
        lost.remove(compacted)
        whole = cluster.node(2).shards[shard_id].history
        for path, _ in sorted(whole.files())[1:]:
            # That node is further behind.
            whole.remove(path)
        before = whole.covered(topic.topic_id.bytes, 0)
        await cluster.node(2).maintenance.packer.on_installing(GroupId(shard_id), NodeId(1))
        assert whole.covered(topic.topic_id.bytes, 0) == before
        await cluster.node(2).maintenance.packer.on_installing(GroupId(shard_id), NodeId(3))
        assert (await read_keys(cluster[2], topic)).keys() == {b"%d" % number for number in range(500)}
    finally:
        await cluster.close()
