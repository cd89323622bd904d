"""The transaction coordinator under faults: undelivered markers, late responses and leader changes."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from raft.interfaces import NodeId
from sharding.api.groups import CommittedOffset
from sharding.api.topics import NewTopic, Topic
from sharding.api.transactions import AbortSpec, OffsetCommitSpec
from sharding.errors import (
    CoordinatorNotAvailableError,
    NotCoordinatorError,
    NotLeaderError,
    OverloadedError,
    StorageFullError,
    TimedOutError,
)
from sharding.shards.commands.command import Command
from sharding.transactions.commands import EndTransaction
from sharding.transactions.rpc import AddPartitionRequest, AddPartitionResponse, Marker
from sharding.transactions.transaction_coordinator import TransactionCoordinator
from sharding.transactions.transactional_id import Phase, TxnOutcome
from tests.support.node_cluster import NodeCluster, NodeInstance, node_cluster

from .histories import FENCED, GROUP, TransactionalWriter, TransactionHistory, fetch_stable_offset

pytestmark = pytest.mark.virtual_time


class Scenario(TransactionHistory):
    """One topic and a producer with an open transaction, without random faults."""

    def __init__(self, cluster: NodeCluster) -> None:
        super().__init__(cluster, 0)
        self.writer = TransactionalWriter(self, "w")
        self.writer.raises_epoch = False

    @property
    def topic(self) -> Topic:
        return self.topics["out"]

    @property
    def coordinator(self) -> NodeInstance:
        return self.find_claimed_leader(lambda member: member.node.shard_access.get_slot_shard_id("transaction", "w"))

    @property
    def phase(self) -> Phase | None:
        known = self.coordinator.node.transactions.describe("w")
        return None if known is None else known.phase

    async def transfer_to(self, shard_id: int, member: NodeInstance) -> None:
        leader = self.find_claimed_leader(lambda _: shard_id)
        await leader.node.shards[shard_id].group.transfer(NodeId(member.node_id))
        await self.cluster.until(lambda: member.node.shards[shard_id].is_leader and not self._leads(leader, shard_id))

    def _leads(self, member: NodeInstance, shard_id: int) -> bool:
        return member.node.shards[shard_id].is_leader

    async def until_stable(self) -> None:
        partition = (await self.cluster.wait_for_leader(self.topic)).partition(self.topic)
        await self.cluster.until(lambda: partition.last_stable_offset == partition.high_watermark, limit_s=10)


@asynccontextmanager
async def open_scenario(size: int = 3) -> AsyncIterator[Scenario]:
    async with node_cluster(size) as cluster:
        scenario = Scenario(cluster)
        scenario.topics["out"] = await cluster.running[0].node.topic_admin.create_topic(
            NewTopic(name="out", partitions=1)
        )
        await cluster.wait_for_leader("out")
        await scenario.writer.init()
        await scenario.writer.write(scenario.topic, 0, [b"1"])
        yield scenario


async def test_a_reelected_coordinator_continues_to_send_markers() -> None:
    async with open_scenario() as scenario:
        with patch.object(TransactionCoordinator, "_send_markers_to", _drop_markers):
            await scenario.writer.end(is_commit=True)
            first = scenario.coordinator
            shard_id = first.node.shard_access.get_slot_shard_id("transaction", "w")
            await scenario.transfer_to(shard_id, next(one for one in scenario.cluster.running if one is not first))
            await scenario.transfer_to(shard_id, first)
            assert scenario.phase is Phase.COMMITTING
        await scenario.until_stable()


async def test_an_operators_abort_succeeds_only_once_its_marker_is_written() -> None:
    async with open_scenario() as scenario:
        leader = scenario.cluster.leader("out")
        (producer,) = leader.partition("out").producers()
        request = AbortSpec(scenario.topic.topic_id.bytes, 0, producer.producer_id, producer.epoch, 0)
        with patch.object(TransactionCoordinator, "_send_markers_to", _drop_markers):
            for _ in range(2):
                with pytest.raises(NotLeaderError):
                    await leader.node.transaction_admin.abort(request)
        await leader.node.transaction_admin.abort(request)
        assert leader.partition("out").last_stable_offset == 2


async def _drop_markers(_self: TransactionCoordinator, _node: int | None, markers: Sequence[Marker]) -> Sequence[bool]:
    return [False for _ in markers]


async def test_markers_are_sent_even_if_the_catalog_cannot_confirm_that_a_topic_is_deleted() -> None:
    async with open_scenario() as scenario:
        node = scenario.coordinator.node
        deleted = await node.topic_admin.create_topic(NewTopic(name="gone", partitions=1))
        await node.transactions.add("w", scenario.writer.identity, [(deleted.topic_id.bytes, 0)])
        await node.topic_admin.delete_topic("gone")
        with patch.object(node.shard_access, "catalog_barrier", side_effect=TimedOutError):
            await scenario.writer.end(is_commit=True)
            await scenario.until_stable()
            assert scenario.phase is Phase.COMMITTING
        await scenario.cluster.until(lambda: scenario.phase is Phase.COMMITTED, limit_s=10)


async def test_a_marker_for_a_partition_that_the_leader_does_not_know_yet_is_not_acknowledged() -> None:
    async with open_scenario() as scenario:
        leader = await scenario.cluster.wait_for_leader(scenario.topic)
        markers = [Marker(scenario.topic.topic_id.bytes, index, 77, 0, 1, True, 0) for index in (1, 0)]
        other = next(one for one in scenario.cluster.running if one is not leader)
        assert await other.node.transactions._send_markers_to(leader.node_id, markers) == [False, True]


async def test_a_timed_out_transaction_is_aborted_even_if_the_log_was_full_at_the_first_attempt() -> None:
    async with open_scenario() as scenario:
        shard = scenario.coordinator.node.shards[
            scenario.coordinator.node.shard_access.get_slot_shard_id("transaction", "w")
        ]
        submit, rejected = shard.submit, []

        def reject_first_end(command: Command) -> "asyncio.Future[object]":
            if isinstance(command, EndTransaction) and not rejected:
                rejected.append(command)
                raise StorageFullError("the disk is full")
            return submit(command)

        with patch.object(shard, "submit", reject_first_end):
            await scenario.cluster.until(lambda: rejected, limit_s=70)
            await scenario.until_stable()
        assert scenario.phase is Phase.ABORTED


class StubCoordinator:
    """A stub coordinator whose responses the test releases one by one."""

    def __init__(self) -> None:
        self.responses: list[asyncio.Future[Sequence[AddPartitionResponse]]] = []

    async def add_partitions(
        self, _name: str, _requests: Sequence[AddPartitionRequest]
    ) -> Sequence[AddPartitionResponse]:
        self.responses.append(asyncio.get_running_loop().create_future())
        return await self.responses[-1]

    async def until(self, cluster: NodeCluster, count: int) -> None:
        await cluster.until(lambda: len(self.responses) == count)


async def test_a_response_from_before_the_marker_opens_no_transaction_for_any_epoch() -> None:
    async with open_scenario(1) as scenario:
        writer, stub = scenario.writer, StubCoordinator()
        await writer.end(is_commit=True)
        node = scenario.coordinator.node
        await node.transactions.add("w", writer.identity, [(scenario.topic.topic_id.bytes, 0)])
        with patch.object(node.transactions.verifier, "_call_coordinator", stub.add_partitions):
            first = asyncio.ensure_future(writer.write(scenario.topic, 0, [b"2"]))
            await stub.until(scenario.cluster, 1)
            later = TransactionalWriter(scenario, "w")
            later.raises_epoch, later.identity = False, writer.identity._replace(epoch=writer.identity.epoch + 1)
            second = asyncio.ensure_future(
                later._append(scenario.coordinator, scenario.topic, 0, scenario.coordinator.rows(b""), 0)
            )
            await stub.until(scenario.cluster, 2)
            await node.transactions.end("w", writer.identity, is_commit=False)
            stub.responses[0].set_result([AddPartitionResponse(TxnOutcome.DONE, 2)])
            await stub.until(scenario.cluster, 3)
            stub.responses[1].set_result([AddPartitionResponse(TxnOutcome.FENCED, 2)])
            stub.responses[2].set_result([AddPartitionResponse(TxnOutcome.NOT_ONGOING, 2)])
            with pytest.raises(FENCED):
                await first
            with pytest.raises(NotLeaderError):
                await second
        await scenario.until_stable()


async def test_a_response_from_before_a_group_leader_change_does_not_add_pending_offsets() -> None:
    async with open_scenario() as scenario:
        writer, stub = scenario.writer, StubCoordinator()
        leader = scenario.find_claimed_leader(lambda member: member.node.shard_access.get_slot_shard_id("group", GROUP))
        shard_id = leader.node.shard_access.get_slot_shard_id("group", GROUP)
        other = next(member for member in scenario.cluster.running if member is not leader)
        await scenario.coordinator.node.transactions.add("w", writer.identity, groups=[GROUP])
        spec = OffsetCommitSpec(GROUP, -1, "", None, {("in", 0): CommittedOffset(offset=7)})
        with patch.object(leader.node.transactions._offsets, "_call_coordinator", stub.add_partitions):
            committing = asyncio.ensure_future(
                leader.node.transactions.commit_offsets("w", writer.identity, spec, may_add=False)
            )
            await stub.until(scenario.cluster, 1)
            await scenario.transfer_to(shard_id, other)
            # The marker goes to the other node, which has no pending offsets.
            await writer.end(is_commit=True)
            await scenario.transfer_to(shard_id, leader)
            stub.responses[0].set_result([AddPartitionResponse(TxnOutcome.DONE, 1)])
            await stub.until(scenario.cluster, 2)
            stub.responses[1].set_result([AddPartitionResponse(TxnOutcome.NOT_ONGOING, 1)])
            with pytest.raises(FENCED):
                await committing
        assert await fetch_stable_offset(scenario) == 0


async def test_a_deposed_coordinator_adds_no_partitions_to_a_transaction() -> None:
    async with open_scenario() as scenario:
        old = scenario.coordinator
        scenario.cluster.network.isolate(NodeId(old.node_id))
        request = AddPartitionRequest("w", *scenario.writer.identity, scenario.topic.topic_id.bytes, 0, may_add=False)
        with pytest.raises((NotCoordinatorError, TimedOutError)):
            await old.node.transactions.verify([request])


async def test_the_limit_on_open_transactions_per_partition_holds_for_concurrent_writes() -> None:
    async with open_scenario(1) as scenario:
        await scenario.writer.end(is_commit=True)
        others, leader = [TransactionalWriter(scenario, f"w{number}") for number in range(4)], scenario.coordinator
        for writer in others:
            writer.raises_epoch = True
            await writer.init()
        with patch("sharding.transactions.add_partition.OPEN_MAX", 2):
            writes = [writer._append(leader, scenario.topic, 0, leader.rows(b"1"), 0) for writer in others]
            found = await asyncio.gather(*writes, return_exceptions=True)
        assert sum(isinstance(one, OverloadedError) for one in found) == 2


async def test_a_duplicate_marker_is_not_acknowledged_before_the_first_one_commits() -> None:
    """The first marker may still be truncated from the log."""
    async with open_scenario() as scenario:
        leader = scenario.cluster.leader(scenario.topic)
        scenario.cluster.network.isolate(NodeId(leader.node_id))
        marker = Marker(
            scenario.topic.topic_id.bytes, 0, *scenario.writer.identity, 1, is_commit=True, coordinator_epoch=1
        )
        marking = leader.node.transactions._marker_writer
        for one in [asyncio.ensure_future(marking.write_marker(marker)) for _ in range(2)]:
            with pytest.raises(NotLeaderError):
                await one


async def test_a_coordinator_error_reaches_a_producing_client_as_not_leader() -> None:
    async with open_scenario(1) as scenario:
        transactions = scenario.coordinator.node.transactions
        await scenario.writer.end(is_commit=True)
        with (
            patch.object(transactions, "_get_led_shard", side_effect=CoordinatorNotAvailableError),
            pytest.raises(NotLeaderError),
        ):
            await scenario.writer._append(scenario.coordinator, scenario.topic, 0, scenario.coordinator.rows(b"2"), 1)
