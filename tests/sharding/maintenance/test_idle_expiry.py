"""Idle producers and groups expire on all replicas, and nothing that is in use does."""

import asyncio
from unittest.mock import patch

import pytest

from sharding.api.groups import CommittedOffset, ConsumerHeartbeat, JoinSpec
from sharding.api.topics import NewTopic
from sharding.api.transactions import OffsetCommitSpec
from sharding.errors import GroupMaxSizeReachedError, OutOfOrderSequenceError, StorageFullError
from sharding.groups.commands import SweepGroups
from sharding.groups.coordinator_state import GroupSlots, compute_slot
from sharding.groups.values import TransactionRef
from sharding.shards.commands.producers import SweepProducers
from sharding.shards.shard import Shard
from store.records.batches import Producer
from tests.support.node_cluster import node_cluster, wall_ms
from tests.support.transactions import TransactionalProducer
from timesplit.observability.readiness import collect_health_reasons

pytestmark = pytest.mark.virtual_time

LIMIT_S = 20
EXPIRING = {"server": {"producer_id_expiration_ms": LIMIT_S * 1000, "offsets_retention_ms": LIMIT_S * 1000}}
OFFSETS = {("t", 0): CommittedOffset(offset=1)}


async def create_topic(cluster, partitions=1):
    new = NewTopic(name="t", partitions=partitions, replication_factor=len(cluster.running))
    topic = await cluster.running[0].node.topic_admin.create_topic(new)
    for index in range(partitions):
        await cluster.wait_for_leader(topic, index)
    return topic


def list_producers(member):
    chains = (chain for shard in member.node.shards.values() for chain in shard.state.chains.values())
    return {one.producer_id for chain in chains for one in chain.newest.producers.snapshot()}


def list_groups(member):
    sections = (shard.state.section(GroupSlots) for shard in member.node.shards.values())
    return {group_id for slots in sections for number in slots.numbers() for group_id in slots[number]}


async def commit(cluster, group_id):
    coordinator = cluster.running[0].node.coordinators.find_coordinator("group", group_id).node_id
    await cluster.node(coordinator).groups.commit(group_id, -1, "", None, OFFSETS)


def record_sweeps(member):
    sweeps = []
    for shard in member.node.shards.values():
        for kind in (SweepProducers, SweepGroups):
            shard.observe_commands(kind, lambda command, *_: sweeps.append(command))
    return sweeps


async def test_idleness_counts_from_the_last_arrival_whatever_the_timestamps_and_across_an_election():
    async with node_cluster(3, components=EXPIRING) as cluster:
        await create_topic(cluster)
        await cluster.append("t", b"future", ts=wall_ms() + 1_800_000, producer=Producer(1, 0, 0))
        await cluster.append("t", b"ancient", ts=1_000, producer=Producer(2, 0, 0))
        await commit(cluster, "idle")
        await commit(cluster, "busy")
        await asyncio.sleep(0.7 * LIMIT_S)
        assert [(list_producers(one), list_groups(one)) for one in cluster.running] == [({1, 2}, {"idle", "busy"})] * 3
        await cluster.append("t", b"ancient", ts=1_000, producer=Producer(2, 0, 1))
        await commit(cluster, "busy")
        await cluster.stop(leader := cluster.leader("t").node_id)
        await cluster.start(leader)
        await cluster.until(lambda: all(1 not in list_producers(one) for one in cluster.running))
        await cluster.until(lambda: all("idle" not in list_groups(one) for one in cluster.running))
        assert [(list_producers(one), list_groups(one)) for one in cluster.running] == [({2}, {"busy"})] * 3
        for shard_id in cluster.node(1).shards:
            await cluster.until_equal(shard_id)
        # The forgotten producer continues its sequence, and is deduplicated again.
        results = [await cluster.append("t", b"next", producer=Producer(1, 0, 1)) for _ in range(2)]
        assert [(one.base_offset, one.is_duplicate) for one in results] == [(3, False), (3, True)]


async def test_a_producer_expires_only_after_its_transaction_has_ended():
    async with node_cluster(1, components=EXPIRING) as cluster:
        topic, member = await create_topic(cluster), cluster[1]
        producer = TransactionalProducer(member.node, "id")
        await producer.init(timeout_ms=900_000)
        await producer.write(topic, 0, member.rows(b"a"), wall_ms())
        await asyncio.sleep(2 * LIMIT_S)
        assert list_producers(member) == {producer.identity.producer_id}
        await producer.end(is_commit=True)
        await asyncio.sleep(LIMIT_S / 2)
        assert list_producers(member)
        await cluster.until(lambda: not list_producers(member))
        assert (await producer.write(topic, 0, member.rows(b"b"), wall_ms())).base_offset == 2


@pytest.mark.parametrize("raises_epoch", [False, True])
async def test_a_forgotten_producer_continues_after_a_transaction_whose_only_batch_was_rejected(raises_epoch):
    async with node_cluster(1, components=EXPIRING) as cluster:
        topic, member = await create_topic(cluster), cluster[1]
        producer = TransactionalProducer(member.node, "id")
        await producer.init()
        await producer.write(topic, 0, member.rows(b"a"), wall_ms())
        await producer.end(is_commit=True)
        await cluster.until(lambda: not list_producers(member))
        with patch.object(Shard, "_check_log_accepts", side_effect=StorageFullError), pytest.raises(StorageFullError):
            await producer.write(topic, 0, member.rows(b"b"), wall_ms())
        await producer.end(is_commit=False, raises_epoch=raises_epoch)
        await cluster.until(lambda: member.node.partitions.get(topic, 0).high_watermark == 3)
        await asyncio.sleep(1)
        if raises_epoch:
            with (
                patch.dict(producer._sequences, {(topic.topic_id.bytes, 0): 1}),
                pytest.raises(OutOfOrderSequenceError),
            ):
                await producer.write(topic, 0, member.rows(b"c"), wall_ms())
        assert (await producer.write(topic, 0, member.rows(b"b"), wall_ms())).base_offset == 3


async def test_groups_with_members_pending_offsets_or_the_state_of_an_app_do_not_expire():
    async with node_cluster(1, components=EXPIRING) as cluster:
        await create_topic(cluster)
        groups = cluster[1].groups
        exempt = {"app-cep-t", "app-cep-t/result/out", "timesplit-copy-1", "timesplit-load-1"}
        for group_id in (*exempt, "idle", "joining", "modern", "pending"):
            await commit(cluster, group_id)
        await groups.add_txn_offsets(
            OffsetCommitSpec("pending", -1, "", None, OFFSETS), TransactionRef(7, 0, 1), is_first=True
        )
        # This member never completes its rebalance, so only the coordinator's memory has it.
        joined = await groups.join(
            JoinSpec(
                group_id="joining", member_id="", instance_id=None, client_id="c", client_host="h",
                session_timeout_ms=600_000, rebalance_timeout_ms=600_000, protocol_type="consumer",
                protocols=[("range", b"")], needs_known_member_id=False,
            )
        )  # fmt: skip
        heartbeat = ConsumerHeartbeat("m", 0, rebalance_timeout_ms=60_000, names=("t",), owned=frozenset())
        await groups.consumer_heartbeat("modern", heartbeat)
        await asyncio.sleep(1.5 * LIMIT_S)
        assert list_groups(cluster[1]) == {*exempt, "joining", "modern", "pending"}
        await groups.leave("joining", [(joined.member_id, None)])
        await groups.consumer_heartbeat("modern", ConsumerHeartbeat("m", -1))
        await groups.end_transaction("pending", 7, 1, is_commit=True)
        await asyncio.sleep(LIMIT_S / 2)
        assert list_groups(cluster[1]) == {*exempt, "joining", "modern", "pending"}
        await cluster.until(lambda: list_groups(cluster[1]) == exempt)
        assert not groups._get_coordinator("modern").consumers._active


async def test_a_commit_that_enters_the_log_before_the_sweep_saves_its_group():
    async with node_cluster(1) as cluster:
        await create_topic(cluster)
        node = cluster.node(1)
        shard = node.shards[node.shard_access.get_slot_shard_id("group", "g")]
        await commit(cluster, "g")
        assert await shard.submit(SweepGroups(["g"], 100, 0)) == {}
        await commit(cluster, "g")
        assert await shard.submit(SweepGroups(["g"], 300, 200)) == {}
        assert await shard.submit(SweepGroups(["g", "gone"], 400, 300)) == {"g": (("t", 0),)}


async def test_idle_partitions_and_groups_are_swept_only_to_mark_and_to_expire():
    async with node_cluster(1, components=EXPIRING) as cluster:
        topic = await create_topic(cluster, partitions=20)
        sweeps = record_sweeps(cluster[1])
        await cluster.append("t", b"a", index=3, producer=Producer(1, 0, 0))
        await commit(cluster, "g")
        await asyncio.sleep(3 * LIMIT_S)
        swept = [one.partitions for one in sweeps if isinstance(one, SweepProducers)]
        assert (swept, len(sweeps)) == ([[(topic.topic_id.bytes, 3)]] * 2, 4)
        assert not any(shard.state.producer_marks for shard in cluster.node(1).shards.values())


async def test_nothing_is_marked_while_the_clock_is_behind_the_previous_run():
    async with node_cluster(1, components=EXPIRING) as cluster:
        await create_topic(cluster)
        await cluster.stop(1)
        (cluster.folder / "node1-disk-1" / "clock").write_text(f"{wall_ms() + 3 * LIMIT_S * 1000}\n")
        await cluster.start(1)
        await commit(cluster, "g")
        await asyncio.sleep(2 * LIMIT_S)
        assert list_groups(cluster[1]) == {"g"}
        await cluster.until(lambda: not list_groups(cluster[1]))


async def test_a_filling_slot_warns_and_setting_the_retention_frees_it(caplog, monkeypatch):
    monkeypatch.setattr("sharding.maintenance.idle_expiry.INTERVAL_MS_MAX", 2_000)
    names = [name for number in range(1_000) if compute_slot(name := f"job-{number}") == 0][:9]
    async with node_cluster(1, components={"limits": {"groups_per_slot_max": 8}}) as cluster:
        await create_topic(cluster)
        for count, name in enumerate(names[:8]):
            await commit(cluster, name)
            assert ("offsets_retention_ms" in caplog.text) == (count >= 6)
            reasons = collect_health_reasons(cluster.node(1), is_ready=True, is_stopping=False)
            assert [one.kind for one in reasons] == ["groups"] * (count >= 5)
        await asyncio.sleep(2 * LIMIT_S)
        assert cluster[1].groups.count_fullest_slot() == 8
        with pytest.raises(GroupMaxSizeReachedError, match="offsets_retention_ms"):
            await commit(cluster, names[8])
        await cluster.stop(1)
        cluster.components |= EXPIRING
        await cluster.start(1)
        await cluster.until(lambda: not list_groups(cluster[1]), limit_s=LIMIT_S / 2)
        await commit(cluster, names[8])
