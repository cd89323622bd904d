"""The change feed of group state and offsets: one entry per key, and no loss across leader changes."""

import asyncio
import logging

import pytest

import sharding.groups.change_feed
from sharding.api.groups import CommittedOffset
from sharding.cluster.data_shards import DATA_COMMANDS
from sharding.groups.change_feed import FOLLOWER_RETENTION_MS, GroupChange, GroupChangeFeed, GroupKey
from sharding.groups.commands import (
    ChangeConsumerGroup,
    CommitOffsets,
    DeleteGroup,
    DeleteOffsets,
    SaveGroup,
    SweepGroups,
)
from sharding.groups.consumer_group import ConsumerGroupChange
from sharding.groups.coordinator_state import GroupSlots
from sharding.groups.offsets import OffsetRow
from sharding.groups.snapshots import SavedGroup
from sharding.shards.shard import Shard, ShardResources
from tests.support.fake_clock import FakeClock
from tests.support.memory_group import MemoryDisk, MemoryGroup

GROUP = SavedGroup("g", "consumer", 1, "", "", ())


class Replica:
    """A replica of a shard that holds all groups. Replicas may share one log."""

    def __init__(self, disk: MemoryDisk, *, leads: bool) -> None:
        self.clock = FakeClock()
        self.shard = Shard(
            1,
            resources=ShardResources.make_unshared(),
            call_soon=lambda callback: asyncio.get_running_loop().call_soon(callback),
            logger=logging.getLogger("test"),
            sections=[GroupSlots()],
            table=DATA_COMMANDS,
        )
        self.raft = MemoryGroup(self.shard, disk)
        self.shard.attach(self.raft)
        if leads:
            self.raft.lead()
        self.changes = GroupChangeFeed(self.shard, self.clock.now_ms)

    async def commit(self, *offsets: int, group_id: str = "g") -> None:
        """Commit the n-th offset for partition n."""
        rows = tuple(OffsetRow(partition, offset, -1, "", 9) for partition, offset in enumerate(offsets))
        await self.shard.submit(CommitOffsets(group_id, (("t", rows),)))

    async def take_changes(self, count_max: int = 100) -> dict[GroupKey, object]:
        return {key: _summarize(value) for key, value, _ in await self.changes.take(count_max)}


def _summarize(value: object) -> object:
    return value.offset if isinstance(value, CommittedOffset) else value


def offset(partition: int, group_id: str = "g") -> GroupKey:
    return GroupKey(group_id, "t", partition)


async def test_a_key_that_changes_repeatedly_is_queued_once_with_its_latest_value() -> None:
    leader = Replica(MemoryDisk(), leads=True)
    for number in range(5):
        await leader.commit(number, 7)
    await leader.shard.submit(SaveGroup(GROUP))
    assert await leader.take_changes(2) == {offset(0): 4, offset(1): 7}
    assert await leader.take_changes() == {GroupKey("g"): GROUP}
    assert await leader.take_changes() == {}


async def test_an_expired_group_is_deleted_with_its_offsets() -> None:
    leader = Replica(MemoryDisk(), leads=True)
    await leader.commit(1)
    await leader.shard.submit(SweepGroups(["g"], 100, 0))
    assert await leader.take_changes() == {offset(0): 1}
    await leader.shard.submit(SweepGroups(["g"], 200, 100))
    assert await leader.take_changes() == {GroupKey("g"): None, offset(0): None}


async def test_changes_that_are_put_back_do_not_overwrite_newer_ones() -> None:
    leader = Replica(MemoryDisk(), leads=True)
    await leader.commit(1, 1)
    await leader.shard.submit(DeleteOffsets("g", (("t", 1),)))
    taken = await leader.changes.take(100)
    assert {one.key: _summarize(one.value) for one in taken} == {offset(0): 1, offset(1): None}
    await leader.commit(2, 2)
    leader.changes.put_back(taken)
    assert await leader.take_changes() == {offset(0): 2, offset(1): 2}


async def test_a_group_that_migrates_to_the_consumer_protocol_is_reported_as_deleted() -> None:
    leader = Replica(MemoryDisk(), leads=True)
    await leader.commit(1)
    await leader.shard.submit(SaveGroup(GROUP))
    await leader.take_changes()
    for epoch in (1, 2):
        await leader.shard.submit(ChangeConsumerGroup(ConsumerGroupChange("g", epoch, epoch, (), ())))
        assert await leader.take_changes() == ({GroupKey("g"): None} if epoch == 1 else {})


async def test_deleting_a_group_also_reports_its_offsets_as_deleted() -> None:
    leader = Replica(MemoryDisk(), leads=True)
    await leader.commit(1, 1)
    await leader.take_changes()
    await leader.shard.submit(DeleteGroup("g"))
    assert await leader.take_changes() == {GroupKey("g"): None, offset(0): None, offset(1): None}


async def test_a_new_leader_reports_all_existing_keys_and_recent_deletions() -> None:
    disk = MemoryDisk()
    leader = Replica(disk, leads=True)
    await leader.commit(1, 1, 1)
    await leader.commit(5, group_id="other")
    await leader.shard.submit(DeleteOffsets("g", (("t", 1),)))
    follower = Replica(disk, leads=False)
    follower.raft.replay()
    follower.clock.advance(FOLLOWER_RETENTION_MS + 1)
    await leader.shard.submit(DeleteOffsets("g", (("t", 2),)))
    follower.raft.replay()
    assert await follower.take_changes() == {}
    follower.raft.lead()
    # The previous leader had enough time to write the deletion of partition 1.
    assert await follower.take_changes() == {offset(2): None, offset(0): 1, offset(0, "other"): 5}


async def test_the_number_of_queued_deletions_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharding.groups.change_feed, "DELETED_MAX", 20)
    leader = Replica(MemoryDisk(), leads=True)
    for number in range(50):
        await leader.shard.submit(DeleteGroup(f"g{number}"))
    taken = await leader.changes.take(100)
    assert 18 <= len(taken) <= 20
    assert taken[-1] == GroupChange(GroupKey("g49"), None, leader.clock.now_ms())


async def test_a_closed_feed_records_no_changes() -> None:
    leader = Replica(MemoryDisk(), leads=True)
    leader.changes.close()
    await leader.commit(1)
    assert await leader.take_changes() == {}
