"""The origins of offsets in mirrored topics are bounded, and cost other topics nothing."""

from unittest.mock import patch

from sharding.api.groups import CommittedOffset
from sharding.api.mirrored_offsets import NO_OFFSET, MirroredOffset, OffsetChange, OffsetOrigin, OffsetWriter
from sharding.api.transactions import OffsetCommitSpec
from sharding.groups import offset_origins
from sharding.groups.coordinator_state import compute_slot
from sharding.groups.values import TransactionRef

from .test_group_coordinator import CoordinatorNode

KEY = "t", 0
COPIED = OffsetOrigin(OffsetWriter.MIRROR, 5)


def make_node():
    node = CoordinatorNode()
    node.mirror_ids["t"] = b"id"
    return node


async def copy_offset(node, group_id):
    return await node.groups.change_mirrored_offsets(group_id, [OffsetChange(MirroredOffset(*KEY), COPIED, 5, "note")])


async def test_a_commit_in_an_ordinary_topic_records_no_origin():
    node = make_node()
    await node.groups.commit("g", -1, "", None, {("ordinary", 0): CommittedOffset(offset=1)})
    await node.groups.delete("g")
    assert await node.groups.list_mirrored_groups(compute_slot("g")) == []


async def test_a_change_applies_once_and_not_to_a_group_with_members():
    node = make_node()
    assert [await copy_offset(node, "copied") for _ in range(2)] == [True, False]
    assert (await node.groups.read_mirrored_offsets("copied")).offsets == [MirroredOffset(*KEY, 5, "note", COPIED)]
    await node.stable()
    assert not await copy_offset(node, "g")
    assert (await node.groups.read_mirrored_offsets("g")).has_members


async def test_an_open_transaction_counts_as_a_member():
    node = make_node()
    spec = OffsetCommitSpec("g", -1, "", None, {KEY: CommittedOffset(offset=9)})
    await node.groups.add_txn_offsets(spec, TransactionRef(1, 0, 1), is_first=True)
    assert (await node.groups.read_mirrored_offsets("g")).has_members
    await node.groups.end_transaction("g", 1, 1, is_commit=False)
    assert not (await node.groups.read_mirrored_offsets("g")).has_members


async def test_origins_are_deleted_with_their_topic_and_not_inherited_by_a_new_one():
    node = make_node()
    await copy_offset(node, "g")
    await node.groups.delete("g")
    node.mirror_ids["t"] = b"recreated"
    assert (await node.groups.read_mirrored_offsets("g")).offsets == [MirroredOffset(*KEY)]
    await node.groups.forget_topic("t")
    assert await node.groups.list_mirrored_groups(compute_slot("g")) == []


async def test_a_slot_keeps_few_deleted_groups_and_prefers_those_of_kafka():
    node = make_node()
    first, *others = [name for name in map(str, range(500)) if compute_slot(name) == 0][:5]
    with patch.object(offset_origins, "DELETED_GROUPS_MAX", 2):
        await copy_offset(node, first)
        await node.groups.delete(first)
        for name in others:
            await node.groups.commit(name, -1, "", None, {KEY: CommittedOffset(offset=1)})
            await node.groups.delete(name)
    assert await node.groups.list_mirrored_groups(0) == [first, others[-1]]
    deleted = MirroredOffset(*KEY, NO_OFFSET, "", OffsetOrigin(OffsetWriter.GROUP_DELETION, 5))
    assert (await node.groups.read_mirrored_offsets(first)).offsets == [deleted]
