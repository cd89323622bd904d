"""A standalone node: topics, restarts, cuts, and recovery from a crash between two commands."""

import asyncio
from unittest.mock import patch
from uuid import UUID

import pytest

from sharding.api.cluster import NodeAddress
from sharding.api.topics import OFFSETS_TOPIC, NewTopic
from sharding.cluster.catalog import TopicRecord
from sharding.cluster.catalog_commands import CreateTopic, Cut, DeleteTopic, PublishRun
from sharding.errors import (
    ClosingError,
    InvalidConfigError,
    InvalidPartitionsError,
    InvalidReplicationFactorError,
    InvalidRequestError,
    InvalidTopicError,
    TopicExistsError,
    UnknownPartitionError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from sharding.shards.commands.splits import Close
from sharding.shards.write_split import SplitTarget
from store.model.schema import Schema
from tests.support.faulty_disk import FaultyDisk
from tests.support.node_cluster import opened_node

ADDRESS = NodeAddress(node_id=1, host="127.0.0.1", kafka_port=9091, http_port=8081)
SCHEMA = Schema.of({"price": "double"}, ["price"])


async def test_produced_records_can_be_fetched_before_and_after_a_restart() -> None:
    disk = FaultyDisk()
    async with opened_node(disk) as member:
        await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=3))
        for number in range(9):
            await member.append("t", b"%d" % number, b"x", index=number % 3)
        before = [member.records("t", index) for index in range(3)]
        assert [len(one) for one in before] == [6, 6, 6]
        assert [one.value for one in before[1][::2]] == [b"1", b"4", b"7"]
    async with opened_node(disk, seed=1) as member:
        assert [member.records("t", index) for index in range(3)] == before
        assert (await member.append("t", b"more")).base_offset == 6
        assert member.node.partitions.get_leader(member.node.topics.get("t"), 0) == (1, 1, (1,)), (
            "the epoch increases with the term"
        )


async def test_a_restart_without_a_clean_close_replays_the_log() -> None:
    disk = FaultyDisk()
    async with opened_node(disk, is_closed_clean=False) as member:
        await member.node.topic_admin.create_topic(NewTopic(name="t", schema=SCHEMA, configs={"split.ms": "5000"}))
        await member.append("t", b"{}")
        topic = member.node.topics.get("t")
    async with opened_node(disk, seed=1) as member:
        assert member.node.topics.get("t") == topic
        assert len(member.records("t")) == 1


async def test_partitions_are_spread_over_the_shards_of_their_class() -> None:
    async with opened_node(FaultyDisk(), shards_per_node=3) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=6))
        shards = [member.node.partitions._shard_and_chain(topic, index)[0].shard_id for index in range(6)]
        assert sorted(shards) == [1, 1, 2, 2, 3, 3]


async def test_missing_shards_of_a_class_are_created_at_the_next_start() -> None:
    disk = FaultyDisk()
    async with opened_node(disk, shards_per_node=1) as member:
        assert set(member.node.shards) == {1}
    async with opened_node(disk, shards_per_node=3) as member:
        assert set(member.node.shards) == {1, 2, 3}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        (NewTopic(name="a b"), InvalidTopicError),
        (NewTopic(name="t.__time"), InvalidTopicError),
        (NewTopic(name="t", partitions=0), InvalidPartitionsError),
        (NewTopic(name="t", partitions=10_001), InvalidPartitionsError),
        (NewTopic(name="t", replication_factor=2), InvalidReplicationFactorError),
        (NewTopic(name="t", replication_factor=0), InvalidReplicationFactorError),
        (NewTopic(name="t", configs={"nope": "1"}), InvalidConfigError),
        (NewTopic(name="there"), TopicExistsError),
    ],
)
async def test_an_invalid_topic_is_rejected_even_in_a_dry_run(spec: NewTopic, expected: type[Exception]) -> None:
    async with opened_node(FaultyDisk()) as member:
        await member.node.topic_admin.create_topic(NewTopic(name="there"))
        for is_dry_run in (True, False):
            with pytest.raises(expected):
                await member.node.topic_admin.create_topic(spec, is_dry_run=is_dry_run)
        assert [topic.name for topic in member.node.topics.all()] == ["there"]


async def test_a_dry_run_returns_the_topic_without_creating_it() -> None:
    async with opened_node(FaultyDisk()) as member:
        topic = await member.node.topic_admin.create_topic(
            NewTopic(name="t", partitions=4, schema=SCHEMA), is_dry_run=True
        )
        assert (topic.name, topic.partition_count, topic.schema) == ("t", 4, SCHEMA)
        assert member.node.topics.all() == []


async def test_a_topic_is_found_by_name_and_id_until_deleted_and_gets_a_new_id_when_recreated() -> None:
    async with opened_node(FaultyDisk()) as member:
        node = member.node
        first = await node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        await member.append("t", b"old")
        assert node.topics.get_by_id(first.topic_id) is node.topics.get("t")
        await node.topic_admin.delete_topic("t")
        with pytest.raises(UnknownTopicError):
            node.topics.get("t")
        with pytest.raises(UnknownTopicError):
            await node.topic_admin.delete_topic("t")
        with pytest.raises(UnknownTopicIdError):
            node.topics.get_by_id(first.topic_id)
        with pytest.raises(UnknownTopicIdError):
            node.partitions.get(first, 0)
        assert node.partitions.get_offset_range(first, 0) is None
        assert not any(shard.state.chains for shard in node.shards.values())
        second = await node.topic_admin.create_topic(NewTopic(name="t"))
        assert second.topic_id != first.topic_id
        assert member.records("t") == []
        with pytest.raises(UnknownPartitionError):
            node.partitions.get(second, 1)


async def test_a_topic_is_auto_created_on_first_use_if_enabled() -> None:
    async with opened_node(FaultyDisk(), partitions=3) as member:
        found = await asyncio.gather(*(member.node.topic_admin.ensure_topic("t") for _ in range(3)))
        assert {topic.topic_id for topic in found} == {member.node.topics.get("t").topic_id}
        assert found[0].partition_count == 3
        with pytest.raises(InvalidTopicError):
            await member.node.topic_admin.ensure_topic("a b")
    async with opened_node(FaultyDisk(), auto_create_topics=False) as member:
        with pytest.raises(UnknownTopicError):
            await member.node.topic_admin.ensure_topic("t")


async def test_the_consumer_offsets_topic_is_created_on_first_use_and_never_explicitly() -> None:
    async with opened_node(FaultyDisk(), auto_create_topics=False) as member:
        with pytest.raises(InvalidTopicError):
            await member.node.topic_admin.create_topic(NewTopic(name=OFFSETS_TOPIC))
        found = await member.node.topic_admin.ensure_topic(OFFSETS_TOPIC)
        assert (found.is_internal, found.partition_count, found.retention_ms) == (True, 50, -1)
        with pytest.raises(InvalidRequestError):
            await member.node.topic_admin.create_partitions(OFFSETS_TOPIC, 60)
        await member.node.topic_admin.delete_topic(OFFSETS_TOPIC)
        assert member.node.topics.all() == []


async def test_topic_config_changes_take_effect_immediately() -> None:
    async with opened_node(FaultyDisk()) as member:
        await member.node.topic_admin.create_topic(NewTopic(name="t"))
        await member.append("t", b"x" * 100)
        await member.node.topic_admin.set_topic_configs("t", {"max.message.bytes": "80"}, is_dry_run=True)
        await member.append("t", b"x" * 100)
        await member.node.topic_admin.set_topic_configs("t", {"max.message.bytes": "80"})
        with pytest.raises(Exception, match="limit is 80"):
            await member.append("t", b"x" * 100)
        entries = {entry.name: entry for entry in member.node.topic_admin.topic_configs(member.node.topics.get("t"))}
        assert entries["max.message.bytes"].value == "80"
        await member.node.topic_admin.set_topic_configs("t", {"max.message.bytes": None})
        await member.append("t", b"x" * 100)
        with pytest.raises(InvalidConfigError):
            await member.node.topic_admin.set_topic_configs("t", {"nope": "1"})


async def test_attributes_are_shown_as_read_only() -> None:
    """Tools that copy or write back all settings therefore skip them."""
    async with opened_node(FaultyDisk()) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", schema=SCHEMA))
        read_only = [entry.name for entry in member.node.topic_admin.topic_configs(topic) if entry.is_read_only]
        assert read_only == [
            "aggregates",
            "history.retention.deferred.ms",
            "indexes",
            "indexes.series",
            "schema",
            "schema.bindings",
            "schema.guessed",
            "schema.guessed.summed",
            "schema.guessed.widened",
            "schema.registry.managed",
            "schema.text.numbers",
        ]


async def test_views_are_read_only_topics_with_a_name_and_an_id() -> None:
    async with opened_node(FaultyDisk()) as member:
        node = member.node
        topic = await node.topic_admin.create_topic(NewTopic(name="t", partitions=2, schema=SCHEMA))
        await node.topic_admin.create_topic(NewTopic(name="plain"))
        view = node.topics.get("t.__time.keyed")
        assert view.is_view
        assert view.is_internal
        assert view.partition_count == 2
        assert node.topics.get_by_id(view.topic_id) == view
        assert node.topics.all() == [node.topics.get("plain"), topic]
        with pytest.raises(UnknownTopicError):
            node.topics.get("plain.__time")
        with pytest.raises(InvalidTopicError):
            await node.topic_admin.delete_topic("t.__time")
        with pytest.raises(InvalidRequestError):
            await node.topic_admin.set_topic_configs("t.__time", {})
        with pytest.raises(InvalidRequestError):
            node.streams.get("t.__time")
        assert node.partitions.get_leader(view, 1) == (1, 0, (1,))
        with pytest.raises(UnknownPartitionError):
            node.partitions.get_leader(node.topics.get("t.__time"), 1)
        await node.topic_admin.set_topic_configs("t", {"view.enabled": "false"})
        with pytest.raises(UnknownTopicError):
            node.topics.get("t.__time")


async def test_producer_ids_are_unique_across_restarts() -> None:
    disk = FaultyDisk()
    found: list[int] = []
    for seed in range(3):
        async with opened_node(disk, seed=seed, is_closed_clean=seed != 1) as member:
            found += [member.node.producer_ids.allocate_producer_id() for _ in range(5)]
    assert len(set(found)) == 15


async def test_a_node_on_an_emptied_disk_hands_out_other_producer_ids() -> None:
    found: list[int] = []
    for seed in range(2):
        async with opened_node(FaultyDisk(), seed=seed) as member:
            found.append(member.node.producer_ids.allocate_producer_id())
    assert abs(found[0] - found[1]) > 1 << 32


async def test_each_key_has_a_coordinator_once_the_node_is_registered() -> None:
    async with opened_node(FaultyDisk()) as member:
        assert member.node.coordinators.find_coordinator("group", "g") == ADDRESS
        assert member.node.coordinators.find_coordinator("transaction", "x") == ADDRESS
        assert member.node.cluster.nodes() == [ADDRESS]
        assert (member.node.cluster.controller_id, member.node.cluster_id) == (1, "c")
        shards = {member.node.shard_access.get_slot_shard_id("group", f"g{number}") for number in range(50)}
        assert shards == {1, 2}
        with pytest.raises(InvalidRequestError):
            member.node.coordinators.find_coordinator("share", "g")


async def test_a_cut_ends_the_split_on_every_partition_and_offsets_continue() -> None:
    disk = FaultyDisk()
    async with opened_node(disk) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        assert await member.node.shard_access.cut(topic.topic_id) is None, "an empty split is not cut"
        for number in range(3):
            await member.append("t", b"%d" % number)
        assert await member.node.shard_access.cut(topic.topic_id) == (0, (3, 0))
        assert await member.node.shard_access.cut(topic.topic_id) is None
        assert (await member.append("t", b"3")).base_offset == 3
        await member.append("t", b"x", index=1)
        assert await member.node.shard_access.cut(topic.topic_id) == (1, (4, 1))
        await member.append("t", b"4")
        assert [one.value for one in member.records("t")] == [b"0", b"1", b"2", b"3", b"4"]
        with pytest.raises(UnknownTopicIdError):
            await member.node.shard_access.cut(UUID(int=5))
    async with opened_node(disk, seed=1) as member:
        assert [one.value for one in member.records("t", offset=2)] == [b"2", b"3", b"4"]
        numbers = [
            split.number for split in member.node.partitions._shard_and_chain(member.node.topics.get("t"), 0)[1].splits
        ]
        assert numbers == [0, 1, 2]


async def test_the_leader_epoch_never_decreases_across_cuts_and_restarts() -> None:
    disk = FaultyDisk()
    epochs: list[int] = []
    for seed in range(4):
        async with opened_node(disk, seed=seed, is_closed_clean=seed != 2) as member:
            topic = await member.node.topic_admin.ensure_topic("t")
            epochs.append(member.node.partitions.get_leader(topic, 0)[1])
            await member.append("t", b"x")
            await member.node.shard_access.cut(topic.topic_id)
            epochs.append(member.node.partitions.get_leader(topic, 0)[1])
    assert epochs == [0, 0, 1, 1, 2, 2, 3, 3]


async def test_a_topic_that_exists_only_in_the_catalog_is_opened_at_the_next_start() -> None:
    disk = FaultyDisk()
    async with opened_node(disk) as member:
        record = TopicRecord(b"t" * 16, "t", 1, {}, 5, (1, 2))
        await member.node._follower.changes.submit(CreateTopic(record))
        assert member.node.partitions.get_leader(member.node.topics.get("t"), 0)[0] == -1, (
            "the partition has no leader yet"
        )
    async with opened_node(disk, seed=1) as member:
        assert (await member.append("t", b"x", index=1)).base_offset == 0


async def test_a_topic_deleted_only_from_the_catalog_is_dropped_at_the_next_start() -> None:
    disk = FaultyDisk()
    async with opened_node(disk) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=4))
        await member.node._follower.changes.submit(DeleteTopic(topic.topic_id.bytes))
        assert any(shard.state.chains for shard in member.node.shards.values())
    async with opened_node(disk, seed=1) as member:
        assert not any(shard.state.chains for shard in member.node.shards.values())


@pytest.mark.parametrize("is_closed", [False, True])
async def test_an_interrupted_cut_is_finished_at_the_next_start(is_closed: bool) -> None:
    disk = FaultyDisk()
    async with opened_node(disk) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        await member.append("t", b"x")
        record = member.node.catalog.topics[topic.topic_id.bytes]
        await member.node._follower.changes.submit(Cut(record.topic_id, 1, record.shards))
        if is_closed:
            shard = member.node.partitions._shard_and_chain(topic, 0)[0]
            await shard.submit(Close(record.topic_id, 0, 0, 5, SplitTarget(1, shard.shard_id)))
    async with opened_node(disk, seed=1) as member:
        chains = [member.node.partitions._shard_and_chain(member.node.topics.get("t"), index)[1] for index in range(2)]
        assert [chain.newest.number for chain in chains] == [1, 1]
        assert (await member.append("t", b"y")).base_offset == 1


async def test_topic_creation_continues_when_its_caller_is_cancelled() -> None:
    async with opened_node(FaultyDisk()) as member:
        creating = asyncio.ensure_future(member.node.topic_admin.create_topic(NewTopic(name="t", partitions=3)))
        await asyncio.sleep(0)
        creating.cancel()
        with pytest.raises(asyncio.CancelledError):
            await creating
        await member.node.topic_admin.create_topic(NewTopic(name="next"))
        assert (await member.append("t", b"x", index=2)).base_offset == 0


async def test_observers_are_notified_of_every_topic_change() -> None:
    async with opened_node(FaultyDisk()) as member:
        notifications: list[list[str]] = []
        unsubscribe = member.node.shard_access.observe_topics(
            lambda: notifications.append([topic.name for topic in member.node.topics.all()])
        )
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t"))
        assert notifications == [["t"]]
        # The time services would try to read the manifest.
        with patch.object(member.services, "_update_topic"):
            assert await member.node.shard_access.publish_run(PublishRun(topic.topic_id.bytes, 0, 1, b"manifest"))
        await member.node.topic_admin.delete_topic("t")
        assert notifications == [["t"], ["t"], []]
        unsubscribe()
        await member.node.topic_admin.create_topic(NewTopic(name="t"))
        assert len(notifications) == 3


async def test_a_closing_node_commits_admitted_batches_and_rejects_new_ones() -> None:
    disk = FaultyDisk()
    results: list[object] = []
    async with opened_node(disk, is_closed_clean=False) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t"))
        member.append_later("t", b"x", on_done=results.append)
        await member.node.close()
        assert len(results) == 1
        assert not isinstance(results[0], Exception)
        with pytest.raises(ClosingError):
            member.append_later("t", b"y", on_done=results.append)
        with pytest.raises(ClosingError):
            await member.node.shard_access.cut(topic.topic_id)
    async with opened_node(disk, seed=1) as member:
        assert [one.value for one in member.records("t")] == [b"x"]


async def test_producers_do_not_notice_a_cut() -> None:
    results: list[object] = []
    async with opened_node(FaultyDisk()) as member:
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t"))
        await member.append("t", b"first")
        cutting = asyncio.ensure_future(member.node.shard_access.cut(topic.topic_id))
        count = 0
        while not cutting.done():
            member.append_later("t", b"%d" % count, on_done=results.append)
            count += 1
            await asyncio.sleep(0)
        assert await member.append("t", b"last")
        assert [result.base_offset for result in results] == list(range(1, count + 1))
        assert [one.value for one in member.records("t")][1:-1] == [b"%d" % number for number in range(count)]
        assert len(member.node.partitions._shard_and_chain(topic, 0)[1].splits) == 2
