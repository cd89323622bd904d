"""Log commands of the group coordinator. The leader has already made the decision, and a command only stores it."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

from ..api.mirrored_offsets import OffsetWriter
from ..shards.commands.command import CommandPosition, StructCommand
from .consumer_group import ConsumerGroupChange
from .coordinator_state import GroupSlots, PendingTxnOffsets
from .offsets import TopicOffsets, iter_partitions
from .origin_commands import ORIGIN_COMMANDS
from .snapshots import SavedGroup

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class SaveGroup(StructCommand, frozen=True):
    """Store a classic group after a completed rebalance, when it becomes empty, or when a static member rejoins."""

    TYPE: ClassVar[int] = 32

    group: SavedGroup

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        state.section(GroupSlots).get_slot(self.group.group_id).save(self.group)


class CommitOffsets(StructCommand, frozen=True):
    """Commit a group's offsets, grouped by topic. Each row has a timestamp from the leader's wall clock."""

    TYPE: ClassVar[int] = 33

    group_id: str
    topics: tuple[TopicOffsets, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        slot.commit(self.group_id, self.topics)
        slot.origins.set_writer(self.group_id, iter_partitions(self.topics), OffsetWriter.LOCAL)


class DeleteGroup(StructCommand, frozen=True):
    """Delete a group and all its offsets. The result lists each (topic, partition) that had an offset."""

    TYPE: ClassVar[int] = 34

    group_id: str

    def execute(self, state: "ShardState", at: CommandPosition) -> tuple[tuple[str, int], ...]:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        partitions = slot.offsets(self.group_id).partitions()
        slot.origins.set_writer(self.group_id, slot.origins.list_partitions(self.group_id), OffsetWriter.GROUP_DELETION)
        slot.delete(self.group_id)
        return partitions


class DeleteOffsets(StructCommand, frozen=True):
    """Delete a group's offsets for these (topic, partition) pairs. Pairs without an offset are ignored."""

    TYPE: ClassVar[int] = 35

    group_id: str
    partitions: tuple[tuple[str, int], ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        slot.origins.set_writer(self.group_id, self.partitions, OffsetWriter.LOCAL)
        slot.delete_offsets(self.group_id, self.partitions)


class AddTxnOffsets(StructCommand, frozen=True):
    """Store offsets as pending, to be committed if their transaction commits.

    `is_first` means that the transaction coordinator has just confirmed that the transaction is open. Otherwise the
    transaction has added offsets before, and may have ended while this command was in flight. In that case nothing is
    stored and the result is False.
    """

    TYPE: ClassVar[int] = 36

    pending: PendingTxnOffsets
    is_first: bool

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        return (
            state.section(GroupSlots)
            .get_slot(self.pending.group_id)
            .add_pending_offsets(self.pending, is_first=self.is_first)
        )


class EndTxnOffsets(StructCommand, frozen=True):
    """Commit or discard the pending offsets of a transaction that has ended. The result is the committed offsets."""

    TYPE: ClassVar[int] = 37

    group_id: str
    producer_id: int
    number: int
    is_commit: bool

    def execute(self, state: "ShardState", at: CommandPosition) -> Sequence[TopicOffsets]:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        return slot.end_transaction(self.group_id, self.producer_id, self.number, is_commit=self.is_commit)


class ChangeConsumerGroup(StructCommand, frozen=True):
    """Store the changes that heartbeats made to a KIP-848 group. The result is True if it was a classic group."""

    TYPE: ClassVar[int] = 38

    change: ConsumerGroupChange

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        return state.section(GroupSlots).get_slot(self.change.group_id).change_consumer_group(self.change)


class SweepGroups(StructCommand, frozen=True):
    """Mark these groups as idle, or delete them if they were marked at or before `before_ms`.

    A commit or a member that got into the log first saves its group. The result is that of `DeleteGroup`, by group id.
    """

    TYPE: ClassVar[int] = 39

    group_ids: list[str]
    now_ms: int
    before_ms: int

    def execute(self, state: "ShardState", at: CommandPosition) -> dict[str, tuple[tuple[str, int], ...]]:
        slots = state.section(GroupSlots)
        expired = [one for one in self.group_ids if slots.get_slot(one).sweep(one, self.now_ms, self.before_ms)]
        deleted: dict[str, tuple[tuple[str, int], ...]] = {}
        for group_id in expired:
            slot = slots.get_slot(group_id)
            deleted[group_id] = slot.offsets(group_id).partitions()
            # An expiry is no deletion, so a mirror may copy these offsets again.
            slot.origins.remove(group_id, deleted[group_id])
            # The group was in use after any earlier deletion, so only the offsets of that one stay deleted.
            slot.origins.replace_writer(group_id, OffsetWriter.GROUP_DELETION, OffsetWriter.LOCAL)
            slot.delete(group_id)
        return deleted


GROUP_COMMANDS = (
    SaveGroup, CommitOffsets, DeleteGroup, DeleteOffsets, AddTxnOffsets, EndTxnOffsets, ChangeConsumerGroup,
    SweepGroups, *ORIGIN_COMMANDS,
)  # fmt: skip
