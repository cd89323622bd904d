"""Fetches with `client.rack` (KIP-392) on complete nodes. Node 1 leads, and nodes 1, 2, 3 are in racks a, b, c."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from gateway.kafka.redirect_limiter import ATTEMPTS_MAX, PAUSE_MS, RETURN_MS_MIN, RedirectLimiter
from gateway.kafka.server import KafkaServer
from gateway.kafka.settings import KafkaSettings
from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.describe_cluster import DescribeClusterRequest
from gateway.wire.messages.fetch import PartitionData
from gateway.wire.messages.metadata import MetadataRequest
from raft.interfaces import NodeId
from sharding.access.interfaces import Acl, Operation, PatternType, Permission, QuotaEntity, QuotaKey, ResourceType
from sharding.api.topics import NewTopic
from sharding.services.rack_reads import LAG_S_MAX
from sharding.shards.follower_partition import CONFIRMATION_TIMEOUT_S, CONFIRMATION_VALID_S
from sharding.shards.shard import Shard
from store.errors import DamagedPackError
from store.model.events import Record
from store.records.batches import decode_records, split_batches
from tests.sharding.cluster.replicas.test_membership import join
from tests.sharding.packs.test_packer_on_nodes import PackingCluster, first_log_offset
from tests.support import partitions
from tests.support.memory_kafka import connect_in_memory
from tests.support.node_cluster import NodeCluster, NodeInstance, wall_ms
from tests.support.produce import fetch_request, fetched
from tests.support.transactions import TransactionalProducer, filter_committed

virtual_time = pytest.mark.virtual_time
N1, N2, N3 = map(NodeId, (1, 2, 3))


class Racks:
    """A cluster with the topic `t`, and one Kafka connection to each node."""

    def __init__(self, cluster: NodeCluster) -> None:
        self.cluster = cluster
        self.servers = {at: KafkaServer(one.node, KafkaSettings()) for at, one in cluster.members.items()}
        self.clients = {at: connect_in_memory(server) for at, server in self.servers.items()}

    def shard(self, node_id: int) -> Shard:
        return self.cluster[node_id].partition("t").shard

    async def send(self, node_id: int, *positions: tuple[str, int, int], rack: str = "b", **options):
        request = fetch_request(*positions, **options)
        request.rack_id = rack
        return await self.clients[node_id].call("fetch", 12, request)

    async def fetch(self, node_id: int, offset: int = 0, **options) -> PartitionData:
        (partition,) = fetched(await self.send(node_id, ("t", 0, offset), **options))
        return partition


@asynccontextmanager
async def racks(cluster: NodeCluster | None = None, *, partitions: int = 1) -> AsyncIterator[Racks]:
    cluster = cluster or NodeCluster(racks="abcd", shards_per_node=1, balance_ms=0)
    found = None
    try:
        await cluster.start(1, 2, 3)
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=partitions, replication_factor=3))

        def is_open(member: NodeInstance, index: int) -> bool:
            topic = member.node.catalog.find_topic("t")
            return topic is not None and member.node.partitions.get_offset_range(member.node.topics.get("t"), index)

        for index in range(partitions):
            await cluster.until(lambda index=index: all(is_open(one, index) for one in cluster.running))
            if (leader := await cluster.wait_for_leader("t", index)).node_id != 1:
                await leader.partition("t", index).shard.transfer(N1)
                await cluster.until(lambda index=index: cluster[1].partition("t", index).shard.is_leader)
            await cluster.append("t", b"first", index=index)
        await cluster.until_settled()
        yield (found := Racks(cluster))
    finally:
        for at, client in found.clients.items() if found else ():
            await client.close()
            await found.servers[at].close(0)
        await cluster.close()


def get_records(partition: PartitionData) -> list[Record]:
    view = memoryview(bytes(partition.records))
    return [one for at, header in split_batches(view) for one in decode_records(view[at : at + header.length_bytes])]


def summarize(partition: PartitionData) -> tuple[int, int, list[bytes]]:
    """Return the error code, the preferred replica and the values."""
    return partition.error_code, partition.preferred_read_replica, [one.value for one in get_records(partition)]


async def open_producer(cluster: NodeCluster) -> TransactionalProducer:
    """Return a producer whose transactions node 1 coordinates."""
    producer = TransactionalProducer(cluster.node(1), "")
    await cluster.until(lambda: "transaction" in producer.node.catalog.slots)
    find = producer.node.coordinators.find_coordinator
    producer.name = next(name for name in map(str, range(99)) if find("transaction", name).node_id == 1)
    await producer.init(timeout_ms=900_000)
    return producer


def now_s() -> float:
    return asyncio.get_running_loop().time()


@virtual_time
async def test_the_leader_redirects_a_consumer_to_the_follower_in_its_rack() -> None:
    async with racks() as it:
        for api, request in ("metadata", MetadataRequest(topics=[])), ("describe_cluster", DescribeClusterRequest()):
            response = await it.clients[3].call(api, 1, request)
            assert sorted(one.rack for one in response.brokers) == ["a", "b", "c"]
        assert [
            one.value for one in it.cluster.node(2).configs.describe(is_for_all=False) if one.name == "broker.rack"
        ] == ["b"]

        started_s = now_s()
        assert summarize(await it.fetch(1, wait_ms=5_000)) == (0, 2, [])
        assert summarize(await it.fetch(1, 1, rack="c", wait_ms=5_000)) == (0, 3, [])
        assert now_s() == started_s, "a redirect does not wait for records"
        served = await it.fetch(2)
        assert summarize(served) == (0, -1, [b"first"])
        assert (served.high_watermark, served.last_stable_offset, served.log_start_offset) == (1, 1, 0)
        leader, follower = it.servers[1].metrics, it.servers[2].metrics
        assert (leader.fetch_redirects, leader.follower_fetches) == (2, 0)
        assert (follower.follower_fetches, follower.follower_fetch_bytes) == (1, len(served.records))

        for rack in ("", "a", "unknown"):
            assert summarize(await it.fetch(1, rack=rack)) == (0, -1, [b"first"])
        assert summarize(await it.fetch(2, rack="")) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, -1, [])
        assert summarize(await it.fetch(2, rack="c")) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 1, [])


@virtual_time
async def test_a_long_poll_on_a_follower_ends_as_soon_as_a_record_commits_and_not_before() -> None:
    async with racks() as it:
        for offset, idle_s in enumerate((0.03, 0.25, 7.0), 1):
            poll = asyncio.create_task(it.fetch(2, offset, wait_ms=9_000))
            await asyncio.sleep(idle_s)
            assert not poll.done()
            await it.cluster.append("t", b"next")
            committed_s = now_s()
            assert summarize(await poll) == (0, -1, [b"next"])
            assert now_s() == committed_s, "the follower did not wait for a heartbeat"

        # The followers have the record on disk, but the leader does not hear of that.
        for node in (N2, N3):
            it.cluster.network.hold(node, N1)
        await it.cluster.append("t", b"uncommitted", acks=1)
        await it.cluster.until(lambda: it.shard(2).group.log_end == it.shard(1).group.log_end)
        served = await it.fetch(2, 4, wait_ms=100)
        assert (summarize(served), served.high_watermark) == ((0, -1, []), 4)


@virtual_time
async def test_offsets_and_epochs_on_a_follower_mean_what_they_do_on_the_leader() -> None:
    async with racks() as it:
        epoch = it.cluster[1].partition("t").leader_epoch
        assert summarize(await it.fetch(2, epoch=epoch)) == (0, -1, [b"first"])
        assert summarize(await it.fetch(2, epoch=epoch + 1)) == (ErrorCode.UNKNOWN_LEADER_EPOCH, -1, [])
        assert summarize(await it.fetch(2, 2)) == (ErrorCode.OFFSET_OUT_OF_RANGE, 1, [])
        assert summarize(await it.fetch(1, 2)) == (ErrorCode.OFFSET_OUT_OF_RANGE, -1, [])

        it.cluster.network.hold(N1, N2)
        await it.cluster.append("t", b"second")
        await it.cluster.append("t", b"third")
        ahead = asyncio.create_task(it.fetch(2, 2))
        await asyncio.sleep(0.05)
        it.cluster.network.release(N1, N2)
        assert summarize(await ahead) == (0, -1, [b"third"]), "an offset that the leader has is not out of range"

        await it.shard(1).transfer(N3)
        await it.cluster.until(lambda: it.shard(2).group.leader_id == 3)
        assert summarize(await it.fetch(2, epoch=epoch)) == (ErrorCode.FENCED_LEADER_EPOCH, -1, [])
        assert summarize(await it.fetch(1, epoch=epoch)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, -1, [])


@virtual_time
async def test_a_deposed_leader_never_serves_the_records_that_it_must_truncate() -> None:
    async with racks() as it:
        cluster, epoch = it.cluster, it.cluster[1].partition("t").leader_epoch
        cluster.network.isolate(N1)
        await cluster.append("t", b"lost", acks=1)
        for _ in ("as the leader", "as a follower"):
            served = await it.fetch(1, 1, rack="a", wait_ms=9_000)
            assert (served.error_code, get_records(served)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, [])
        await cluster.append("t", b"kept")
        cluster.network.rejoin(N1)
        await cluster.until(lambda: it.shard(1).group.leader_id is not None)
        assert summarize(await it.fetch(1, 1, rack="a", epoch=epoch)) == (ErrorCode.FENCED_LEADER_EPOCH, -1, [])
        assert summarize(await it.fetch(1, 1, rack="a")) == (0, -1, [b"kept"])


@virtual_time
async def test_a_follower_stops_at_open_transactions_and_lists_aborted_ones() -> None:
    async with racks() as it:
        producer = await open_producer(it.cluster)
        await producer.write(producer.node.topics.get("t"), 0, it.cluster[1].rows(b"aborted"), wall_ms())
        await it.cluster.until_settled()
        served = await it.fetch(2, isolation_level=1)
        assert (summarize(served), served.high_watermark, served.last_stable_offset) == ((0, -1, [b"first"]), 2, 1)

        poll = asyncio.create_task(it.fetch(2, 1, isolation_level=1, wait_ms=9_000))
        await producer.end(is_commit=False)
        served, expected = await poll, await it.fetch(1, 1, rack="", isolation_level=1)
        assert [(one.producer_id, one.first_offset) for one in served.aborted_transactions] == [
            (producer.identity.producer_id, 1)
        ]
        assert served == expected


@virtual_time
@pytest.mark.parametrize("fault", ["cut", "silent", "stalled"])
async def test_a_failing_follower_soon_sends_its_consumers_to_the_leader(fault: str, monkeypatch) -> None:
    async with racks() as it:
        # This request already holds the record that is deleted below, and waits for more.
        poll = asyncio.create_task(it.fetch(2, wait_ms=9_000, bytes_min=10_000))
        await asyncio.sleep(0.1)
        if fault == "cut":
            it.cluster.network.isolate(N2)
        elif fault == "silent":
            it.cluster.network.hold(N1, N2)
        else:
            # The follower responds to heartbeats, but stores nothing more.
            monkeypatch.setattr(it.shard(2).group._core._follower, "on_append_request", lambda _: None)
        await it.cluster.append("t", b"second")
        await it.cluster[1].partition("t").raise_log_start(1)
        deleted_s = now_s()
        code = ErrorCode.OFFSET_NOT_AVAILABLE if fault == "stalled" else ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert summarize(await poll) == (code, 1, [])
        assert now_s() - deleted_s <= CONFIRMATION_VALID_S + CONFIRMATION_TIMEOUT_S
        assert summarize(await it.fetch(2)) == (code, 1, [])
        assert summarize(await it.fetch(1, 1)) == (0, -1, [b"second"])

        monkeypatch.undo()
        it.cluster.network.rejoin(N2)
        it.cluster.network.release(N1, N2)
        await it.cluster.until_settled()
        await asyncio.sleep(LAG_S_MAX)
        assert summarize(await it.fetch(1, 1)) == (0, 2, [])
        assert summarize(await it.fetch(2)) == (ErrorCode.OFFSET_OUT_OF_RANGE, 1, [])


@virtual_time
async def test_a_replica_that_is_moved_away_sends_its_consumers_to_the_leader() -> None:
    async with racks() as it:
        await join(it.cluster, 4)
        poll = asyncio.create_task(it.fetch(2, 1, wait_ms=9_000))
        shard_id = it.shard(1).shard_id
        await it.cluster.node(1).cluster_admin.move_shard(shard_id, [1, 4, 3])
        assert summarize(await poll) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 1, [])
        await it.cluster.until(lambda: shard_id not in it.cluster.node(2).shards)
        assert summarize(await it.fetch(2)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 1, [])
        assert summarize(await it.fetch(1)) == (0, -1, [b"first"])
        assert summarize(await it.fetch(1, rack="d")) == (0, 4, [])


@virtual_time
async def test_a_rack_keeps_a_follower_throughout_an_automatic_move() -> None:
    async with racks(NodeCluster(racks="abcb", shards_per_node=1, balance_ms=0, balance_delay_ms=3_000)) as it:
        await join(it.cluster, 4)
        upkeep, catalog, shard = it.cluster.node(4).maintenance, it.cluster.node(1).catalog, it.shard(1)
        upkeep._has_history = lambda _topic_id: False
        await it.cluster.node(1).balancer.drain(2)
        await it.cluster.until(lambda: len(shard.group.configuration.voters) == 4, what="node 4 has the log")
        assert summarize(await it.fetch(1)) == (0, 2, []), "the source serves until the destination has everything"
        assert summarize(await it.fetch(2)) == (0, -1, [b"first"])

        upkeep._has_history = lambda _topic_id: True
        await it.cluster.until(lambda: 2 not in catalog.shards[shard.shard_id].replicas)
        assert summarize(await it.fetch(2, 1, wait_ms=9_000)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 1, [])
        assert summarize(await it.fetch(1, 1)) == (0, 4, [])


@virtual_time
async def test_a_consumer_without_an_epoch_eventually_sees_the_error_of_a_former_leader() -> None:
    """librdkafka ignores an error that names a replica, and returns to its supposed leader after a range error."""
    async with racks() as it:
        named = [(await it.fetch(2, 9)).preferred_read_replica for _ in range(4)]
        assert named == [1, 1, 1, -1]
        epoch = it.cluster[1].partition("t").leader_epoch
        assert summarize(await it.fetch(2, 9, epoch=epoch)) == (ErrorCode.OFFSET_OUT_OF_RANGE, 1, [])


@virtual_time
async def test_the_leader_serves_a_consumer_whose_follower_cannot_read_its_files(monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise DamagedPackError("damaged")

    async with racks() as it:
        monkeypatch.setattr(it.shard(2), "read_batches", fail)
        for _ in range(ATTEMPTS_MAX):
            assert summarize(await it.fetch(1)) == (0, 2, [])
            assert summarize(await it.fetch(2)) == (ErrorCode.OFFSET_NOT_AVAILABLE, 1, [])
        assert summarize(await it.fetch(1)) == (0, -1, [b"first"])


def test_redirects_pause_only_for_a_consumer_that_got_no_records_or_returned_at_once() -> None:
    limiter = RedirectLimiter()
    assert all(limiter.admit("idle", 5, has_records=False, now_ms=at * RETURN_MS_MIN) for at in range(9))
    assert [limiter.admit("bouncing", 5, has_records=False, now_ms=at) for at in range(4)] == [True] * 3 + [False]
    assert all(limiter.admit("advancing", offset, has_records=True, now_ms=0) for offset in range(9))
    assert [limiter.admit("stuck", 5, has_records=True, now_ms=0) for _ in range(3)] == [True, True, False]
    assert not limiter.admit("stuck", 6, has_records=True, now_ms=PAUSE_MS - 1)
    assert limiter.admit("stuck", 7, has_records=True, now_ms=PAUSE_MS)


@virtual_time
async def test_a_follower_applies_size_limits_quotas_and_acls() -> None:
    async with racks(partitions=3) as it:
        await it.cluster.append("t", bytes(2_000), index=2)
        await asyncio.sleep(CONFIRMATION_VALID_S)
        response = await it.send(2, ("t", 0, 1), ("t", 1, 0), ("t", 2, 0), bytes_max=100)
        assert [summarize(one)[2] for one in fetched(response)] == [[], [b"first"], []]

        access = it.cluster.node(2).access
        await access.change_quotas(QuotaEntity(client_id="raw"), {QuotaKey.CONSUMER_BYTE_RATE: 100.0})
        assert (await it.send(2, ("t", 2, 1))).throttle_time_ms > 0
        await access.change_quotas(QuotaEntity(client_id="raw"), {QuotaKey.CONSUMER_BYTE_RATE: None})

        it.clients[2], throttled = connect_in_memory(it.servers[2]), it.clients[2]
        await throttled.close()
        denial = Acl(ResourceType.TOPIC, "t", PatternType.LITERAL, "User:*", "*", Operation.READ, Permission.DENY)
        await access.add_acls([denial])
        await it.cluster.until(lambda: it.cluster.node(1).access.has_acls)
        for node_id in (1, 2):
            assert summarize(await it.fetch(node_id)) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, -1, [])


class SteadyPackingCluster(PackingCluster):
    """A busy machine causes no elections."""

    def _node_options(self, node_id: int) -> dict[str, object]:
        options = super()._node_options(node_id)
        return {**options, "raft": replace(options["raft"], election_ms=10_000, stall_ms=20_000)}


async def test_a_follower_serves_its_own_packs_without_erased_records(tmp_path: Path) -> None:
    cluster = SteadyPackingCluster(folder=tmp_path, racks="abc", shards_per_node=1, balance_ms=0)
    async with racks(cluster) as it:
        for number in range(40):
            row = Record(0, cluster.wall.now_ms(), b"k%d" % (number % 2), bytes(8_000))
            await partitions.append(cluster[1].partition("t"), [row], now_ms=cluster.wall.now_ms())
        topic = cluster.node(1).topics.get("t")
        await cluster.until(lambda: first_log_offset(cluster[2], topic) > 0, what="node 2 has packed its log")
        await cluster.node(1).erasures.erase("t", b"k0")
        await cluster.until_settled()
        offsets, offset = [], 0
        while offset < 41:
            served = await it.fetch(2, offset, bytes_max=50_000)
            # On a busy machine, the follower may fail to catch up in time.
            assert served.error_code in {0, ErrorCode.OFFSET_NOT_AVAILABLE}
            offsets += [one.offset for one in get_records(served)]
            for _, header in split_batches(memoryview(bytes(served.records))):
                offset = header.last_offset + 1
        assert offsets == [*range(0, 41, 2)]


async def test_a_follower_serves_the_committed_records_of_a_compacted_topic_from_any_offset(tmp_path: Path) -> None:
    cluster = SteadyPackingCluster(folder=tmp_path, racks="abc", shards_per_node=1, balance_ms=0)
    async with racks(cluster) as it:
        producer, configs = await open_producer(cluster), {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}
        await producer.node.topic_admin.set_topic_configs("t", configs)
        topic = producer.node.topics.get("t")
        for value in b"old", b"new", b"aborted", b"open":
            await producer.write(topic, 0, [Record(0, cluster.wall.now_ms(), b"k", value)], cluster.wall.now_ms())
            if value != b"open":
                await producer.end(is_commit=value != b"aborted")
        await cluster.until_settled()
        cluster.wall.advance(200_000)
        await cluster.node(2).maintenance.packer.rewriter.rewrite_due()
        await cluster.until(lambda: it.shard(2).history.compacted_end(topic.topic_id.bytes, 0) == 7)
        for start in range(7):
            values, offset = [], start
            while offset < 7:
                served = await it.fetch(2, offset, isolation_level=1, bytes_max=1)
                assert served.error_code in {0, ErrorCode.OFFSET_NOT_AVAILABLE}
                rows, offset = filter_committed(memoryview(bytes(served.records)), served.aborted_transactions, offset)
                values += [one.value for one in rows]
            assert values == ([b"new"] if start <= 3 else [])
