"""Transaction administration on real nodes: abort, describe, list and timeouts."""

import pytest

from sharding.api.partitions import ProducerDescription, TxnMembership
from sharding.api.topics import NewTopic, Topic
from sharding.api.transactions import AbortSpec, TransactionFilter
from sharding.errors import InvalidPatternError, InvalidProducerEpochError, TransactionalIdNotFoundError
from sharding.shards.commands.transactions import Begin
from sharding.shards.open_transactions import OpenTransaction
from sharding.transactions.metrics import TransactionCounts
from store.records.batches import Producer
from tests.support.node_cluster import NodeCluster, NodeInstance, node_cluster
from tests.support.partitions import append
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


async def create_topic(cluster: NodeCluster, partitions: int = 1) -> Topic:
    topic = await cluster.running[0].node.topic_admin.create_topic(NewTopic(name="t", partitions=partitions))
    for index in range(partitions):
        await cluster.wait_for_leader(topic, index)
    return topic


def get_end_offsets(member: NodeInstance, index: int = 0) -> tuple[int, int]:
    found = member.partition("t", index)
    return found.last_stable_offset, found.high_watermark


async def test_an_abort_of_one_partition_ends_the_whole_transaction() -> None:
    async with node_cluster() as cluster:
        topic = await create_topic(cluster, partitions=2)
        leader = cluster.leader(topic)
        # Choose an id whose coordinator is another node.
        name = next(
            name
            for name in map("tx{}".format, range(100))
            if leader.node.coordinators.find_coordinator("transaction", name).node_id != int(leader.node_id)
        )
        coordinator = cluster[leader.node.coordinators.find_coordinator("transaction", name).node_id]
        identity = await coordinator.node.transactions.init(name, 60_000)
        partitions = [(topic.topic_id.bytes, index) for index in range(2)]
        await coordinator.node.transactions.add(name, identity, partitions)
        for index in range(2):
            member = cluster.leader(topic, index)
            producer = Producer(*identity, 0, is_transactional=True)
            await append(
                member.partition(topic, index),
                member.rows(b"a", b"b"),
                now_ms=member.now_ms(),
                producer=producer,
                membership=TxnMembership(name),
            )
        assert coordinator.node.transaction_admin.describe(name).partitions == tuple(partitions)
        await leader.node.transaction_admin.abort(AbortSpec(topic.topic_id.bytes, 0, *identity, 0))
        for index in range(2):
            member = cluster.leader(topic, index)
            assert get_end_offsets(member, index) == (3, 3)
            assert len(member.partition(topic, index).read(0, 1_000).aborted) == 1
        assert coordinator.node.transaction_admin.describe(name).state == "CompleteAbort"
        assert coordinator.node.transaction_admin.describe(name).begun_ms == -1


async def test_a_hanging_transaction_that_no_coordinator_knows_is_aborted_on_its_partition() -> None:
    async with node_cluster(1) as cluster:
        topic, (member,) = await create_topic(cluster), cluster.running
        partition = member.partition(topic)
        await partition.shard.submit(Begin(topic.topic_id.bytes, 0, OpenTransaction(77, 4, 9, "ghost")))
        producer = Producer(77, 4, 0, is_transactional=True)
        rows = member.rows(b"a")
        await append(partition, rows, now_ms=member.now_ms(), producer=producer)
        assert partition.producers() == [ProducerDescription(77, 4, 0, rows[0].timestamp_ms, 0)]
        admin = member.node.transaction_admin
        with pytest.raises(InvalidProducerEpochError):
            await admin.abort(AbortSpec(topic.topic_id.bytes, 0, 77, 3, 0))
        assert get_end_offsets(member) == (0, 1)
        await admin.abort(AbortSpec(topic.topic_id.bytes, 0, 77, 4, 0))
        assert get_end_offsets(member) == (2, 2)
        assert partition.producers()[0].txn_start_offset == -1
        # Repeating the abort, or aborting for a producer that wrote nothing, has no effect.
        await admin.abort(AbortSpec(topic.topic_id.bytes, 0, 77, 4, 0))
        await admin.abort(AbortSpec(topic.topic_id.bytes, 0, 78, 0, 0))
        assert get_end_offsets(member) == (2, 2)


async def test_transactional_ids_are_listed_by_state_producer_duration_and_pattern() -> None:
    async with node_cluster(1) as cluster:
        topic, (member,) = await create_topic(cluster), cluster.running
        admin = member.node.transaction_admin
        idle, writing = TransactionalProducer(member.node, "app-1"), TransactionalProducer(member.node, "app-2")
        await idle.init()
        identity = await writing.init()
        await writing.write(topic, 0, member.rows(b"a"), member.now_ms())

        async def names(**criteria: object) -> set[str]:
            return {one.transactional_id for one in await admin.list(TransactionFilter(**criteria))}

        assert await names() == {"app-1", "app-2"}
        assert await names(states=frozenset({"Ongoing"})) == {"app-2"}
        assert await names(states=frozenset({"Odd"})) == set()
        assert await names(producer_ids=frozenset({identity.producer_id})) == {"app-2"}
        begun_ms = admin.describe("app-2").begun_ms
        await cluster.until(lambda: member.now_ms() > begun_ms + 1_000, what="a second has passed")
        await writing.write(topic, 0, member.rows(b"b"), member.now_ms())
        assert admin.describe("app-2").begun_ms == begun_ms
        assert await names(longer_than_ms=1_000) == {"app-2"}
        assert await names(longer_than_ms=60_000) == set()
        assert await names(pattern=".*-1") == {"app-1"}
        assert await names(pattern="app") == set(), "the whole id has to match"
        for pattern in ("(", "a" * 2_000):
            with pytest.raises(InvalidPatternError):
                await names(pattern=pattern)
        with pytest.raises(TransactionalIdNotFoundError):
            admin.describe("app-3")


async def test_a_transaction_that_times_out_is_logged_and_counted(caplog: pytest.LogCaptureFixture) -> None:
    async with node_cluster(1) as cluster:
        topic, (member,) = await create_topic(cluster), cluster.running
        late, quick = TransactionalProducer(member.node, "late-app"), TransactionalProducer(member.node, "quick-app")
        identity = await late.init(timeout_ms=1_000)
        await quick.init()
        for one in (late, quick):
            await one.write(topic, 0, member.rows(b"a"), member.now_ms())
        await quick.end(is_commit=True)
        counts = member.node.transactions.counts
        await cluster.until(lambda: counts == TransactionCounts(committed=1, aborted=1, timed_out=1), what="both ended")
        (logged,) = [line for line in caplog.messages if f"'late-app' (producer {identity.producer_id})" in line]
        assert "1000 ms" in logged
