"""Forwarding of inserts to partition leaders: order is kept, and a request that may have arrived is not retried."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from raft.errors import PeerUnreachableError
from sharding.api.partitions import NOTHING_RESOLVED, PartitionApi
from sharding.api.topics import Topic
from sharding.cluster.insert_forwarding import InsertForwarder
from sharding.errors import (
    InvalidTimestampError,
    MessageTooLargeError,
    NotLeaderError,
    TimedOutError,
    UnknownPartitionError,
    UnknownTopicIdError,
)
from sharding.services.inserts import Inserts, Stored
from sharding.shards.admission import TopicPolicy
from sharding.shards.partition import Partition
from sharding.shards.read_barriers import ConfirmedRejections
from sharding.topics.batch_builder import NewRecord
from store.records.batches import decode_records
from tests.support.fake_clock import FakeClock
from tests.support.memory_cluster import MemoryCluster, MemoryNode


class InsertingNode:
    """Provides the services that forwarding and inserts need, on top of a node of an in-memory cluster."""

    def __init__(self, node: MemoryNode) -> None:
        self._node = node
        self.node_id = node.node_id
        self.now_ms = node.now_ms
        self.leaders = SimpleNamespace(explain_error=lambda _topic, _index, error: error)
        self.topics = node.topics
        self.partitions = self
        self.forwarding = InsertForwarder(self, node.rpc)
        self.inserts = Inserts(self, now_ms=node.now_ms, limiter=anyio.CapacityLimiter(1))

    def get(self, topic: Topic, index: int) -> PartitionApi:
        shard = self._node.shards[self._node.catalog.topics[topic.topic_id.bytes].shards[index]]
        if not shard.is_leader:
            raise NotLeaderError(shard.group.leader_id)
        chain = shard.state.chains[topic.topic_id.bytes, index]
        return Partition(topic, index, shard, chain, TopicPolicy.from_configs(topic.configs), ConfirmedRejections())

    def get_resolved(self):
        return NOTHING_RESOLVED

    def get_leader(self, topic: Topic, index: int) -> tuple[int, int, Sequence[int]]:
        shard = self._node.shards[self._node.catalog.topics[topic.topic_id.bytes].shards[index]]
        leader = shard.group.leader_id
        return -1 if leader is None else int(leader), 0, (1, 2, 3)


@asynccontextmanager
async def open_cluster(folder: Path) -> AsyncIterator[tuple[MemoryCluster, dict[int, InsertingNode]]]:
    memory = MemoryCluster(folder, FakeClock().now_ms)
    await memory.add_shards(1, 2)
    yield memory, {node_id: InsertingNode(node) for node_id, node in memory.nodes.items()}


def read_values(memory: MemoryCluster, topic: Topic, index: int) -> list[bytes]:
    shard = memory.leader_shard(memory.nodes[1].catalog.topics[topic.topic_id.bytes].shards[index])
    chain = shard.state.chains[topic.topic_id.bytes, index]
    views = shard.read_batches(chain, 0, 1 << 20) if chain.newest.committed_offset else []
    found: list[bytes] = []
    for view in views:
        found += [record.value for record in decode_records(view)]
    return found


async def test_records_of_one_insert_are_forwarded_to_the_leaders_of_their_partitions(tmp_path: Path) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))
        rows = [NewRecord(b"%d" % row, partition=row % 2) for row in range(6)]
        outcomes = await nodes[1].inserts.insert(topic, rows)
        assert outcomes == [Stored(row % 2, row // 2) for row in range(6)]
        assert read_values(memory, topic, 1) == [b"1", b"3", b"5"]
        assert await nodes[3].inserts.insert(topic, rows[:2]) == [Stored(0, 3), Stored(1, 3)]


async def test_forwarded_batches_of_one_partition_keep_their_order(tmp_path: Path) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2), max_message_bytes="200")
        rows = [NewRecord(b"%03d" % row + bytes(60), partition=1) for row in range(20)]
        outcomes = await nodes[1].inserts.insert(topic, rows)
        assert outcomes == [Stored(1, row) for row in range(20)]


@pytest.mark.parametrize(
    ("record", "kind", "configs"),
    [
        (NewRecord(b"x", partition=1, timestamp_ms=1 << 62), InvalidTimestampError, {}),
        (NewRecord(bytes(1000), partition=1), MessageTooLargeError, {"max_message_bytes": "500"}),
    ],
)
async def test_a_forwarded_insert_fails_with_the_same_error_as_a_local_one(
    tmp_path: Path, record: NewRecord, kind: type[Exception], configs: dict[str, str]
) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2), **configs)
        (local,) = await nodes[2].inserts.insert(topic, [record])
        (forwarded,) = await nodes[1].inserts.insert(topic, [record])
        assert isinstance(local, kind)
        assert isinstance(forwarded, kind)
        assert str(local) == str(forwarded)


async def test_a_request_that_was_never_sent_is_retried(tmp_path: Path) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))
        attempts = []

        async def drop(_node: int, _kind: int) -> None:
            attempts.append(1)
            if len(attempts) < 3:
                raise PeerUnreachableError("injected by the test", was_sent=False)

        memory.nodes[1].peers.before_call = drop
        assert await nodes[1].inserts.insert(topic, [NewRecord(b"x", partition=1)]) == [Stored(1, 0)]
        assert len(attempts) == 3


@pytest.mark.parametrize(
    ("service", "method", "error"),
    [("topics", "get_by_id", UnknownTopicIdError), ("partitions", "get", UnknownPartitionError)],
)
async def test_an_insert_is_retried_if_the_leader_does_not_know_the_partition_yet(
    tmp_path: Path, service: str, method: str, error: type[Exception]
) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))

        def fail_once(*_: object) -> None:
            delattr(getattr(nodes[2], service), method)
            raise error("not in this catalog")

        setattr(getattr(nodes[2], service), method, fail_once)
        assert await nodes[1].inserts.insert(topic, [NewRecord(b"x", partition=1)]) == [Stored(1, 0)]
        assert method not in vars(getattr(nodes[2], service))
        assert read_values(memory, topic, 1) == [b"x"]


@pytest.mark.parametrize(
    ("error", "kind"),
    [(PeerUnreachableError("broke", was_sent=True), NotLeaderError), (TimeoutError("late"), TimedOutError)],
)
async def test_a_request_with_an_unknown_outcome_is_not_retried(
    tmp_path: Path, error: Exception, kind: type[Exception]
) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))
        attempts = []

        async def fail(_node: int, _kind: int) -> None:
            attempts.append(1)
            raise error

        memory.nodes[1].peers.before_call = fail
        outcomes = await nodes[1].inserts.insert(topic, [NewRecord(b"x", partition=1), NewRecord(b"y", partition=0)])
        assert isinstance(outcomes[0], kind)
        assert "may be stored" in str(outcomes[0])
        assert outcomes[1] == Stored(0, 0)
        assert len(attempts) == 1


async def test_a_new_leader_is_found_and_nothing_is_stored_twice(tmp_path: Path) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))
        memory.groups[2].depose()
        pending = asyncio.ensure_future(nodes[1].inserts.insert(topic, [NewRecord(b"x", partition=1)]))
        await asyncio.sleep(0.1)
        assert not pending.done()
        memory.groups[2].elect(3)
        assert await pending == [Stored(1, 0)]
        assert read_values(memory, topic, 1) == [b"x"]


async def test_a_waiting_insert_is_stored_locally_if_this_node_becomes_the_leader(tmp_path: Path) -> None:
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))
        memory.groups[2].depose()
        pending = asyncio.ensure_future(nodes[1].inserts.insert(topic, [NewRecord(b"x", partition=1)]))
        await asyncio.sleep(0.02)
        memory.groups[2].elect(1)
        assert await pending == [Stored(1, 0)]


async def test_without_a_leader_the_error_shows_that_nothing_was_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sharding.runtime.leader_calls.RETRY_S", 0.1)
    async with open_cluster(tmp_path) as (memory, nodes):
        topic = await memory.create("t", (1, 2))
        memory.groups[2].depose()
        (outcome,) = await nodes[1].inserts.insert(topic, [NewRecord(b"x", partition=1)])
        assert isinstance(outcome, NotLeaderError)
        assert outcome.is_rejected
