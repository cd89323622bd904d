"""Log commands that keep the origins of offsets in mirrored topics.

The ordinary commands update an origin that exists. Only the leader knows which topics are mirrors, so it appends
`TrackOffsets` just before the first commit or deletion in such a partition.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

from ..api.mirrored_offsets import NO_OFFSET, OffsetChange, OffsetOrigin, OffsetWriter
from ..shards.commands.command import CommandPosition, StructCommand
from .coordinator_state import GroupSlots
from .offset_origins import PartitionKey
from .offsets import TopicOffsets

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class TrackOffsets(StructCommand, frozen=True):
    """Give an origin to each of these partitions that has none. `topic_ids` has the ids of their topics by name."""

    TYPE: ClassVar[int] = 41

    group_id: str
    partitions: tuple[PartitionKey, ...]
    topic_ids: dict[str, bytes]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        committed = slot.offsets(self.group_id).find(self.partitions, self.topic_ids)
        for key in self.partitions:
            topic_id = self.topic_ids[key[0]]
            if slot.origins.find(self.group_id, key, topic_id) is None:
                # An offset without an origin may be a copy, but the mirror has certainly not copied a missing one.
                source_offset = None if key in committed else NO_OFFSET
                slot.origins.put(self.group_id, key, topic_id, OffsetOrigin(OffsetWriter.UNKNOWN, source_offset))


class ChangeMirroredOffsets(StructCommand, frozen=True):
    """Apply all of a mirror's changes, or none if one expects another state. `topics` has the rows of their commits.

    The result is the committed offsets, or None if nothing was changed.
    """

    TYPE: ClassVar[int] = 42

    group_id: str
    changes: tuple[OffsetChange, ...]
    topics: tuple[TopicOffsets, ...]
    topic_ids: dict[str, bytes]

    def execute(self, state: "ShardState", at: CommandPosition) -> Sequence[TopicOffsets] | None:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        for change in self.changes:
            expected = change.expected
            key = expected.topic, expected.partition
            current = slot.read_mirrored_offset(self.group_id, key, self.topic_ids[expected.topic])
            is_commit = change.offset is not None
            if current.origin != expected.origin or (is_commit and current.offset != expected.offset):
                return None
        if self.topics:
            slot.commit(self.group_id, self.topics)
        for change in self.changes:
            key = change.expected.topic, change.expected.partition
            slot.origins.put(self.group_id, key, self.topic_ids[key[0]], change.origin)
        if self.group_id not in slot:
            slot.origins.limit_deleted_groups(slot)
        return self.topics


class ForgetOrigins(StructCommand, frozen=True):
    """Remove a group's origins for these partitions, because their topic is deleted or their writer is not known."""

    TYPE: ClassVar[int] = 43

    group_id: str
    partitions: tuple[PartitionKey, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        state.section(GroupSlots).get_slot(self.group_id).origins.remove(self.group_id, self.partitions)


class FollowOffsets(StructCommand, frozen=True):
    """Give a standby's group the offsets of its primary, even if it has members here.

    The offsets of the `removed` partitions are deleted. Those of the `released` ones stay, but lose their origins.
    """

    TYPE: ClassVar[int] = 45

    group_id: str
    topics: tuple[TopicOffsets, ...]
    removed: tuple[PartitionKey, ...]
    released: tuple[PartitionKey, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        slot = state.section(GroupSlots).get_slot(self.group_id)
        if self.topics:
            slot.commit(self.group_id, self.topics)
        for topic, rows in self.topics:
            for row in rows:
                origin = OffsetOrigin(OffsetWriter.MIRROR, row.offset)
                slot.origins.put(self.group_id, (topic, row.partition), row.topic_id, origin)
        slot.origins.remove(self.group_id, (*self.removed, *self.released))
        slot.delete_offsets(self.group_id, self.removed)


ORIGIN_COMMANDS = (TrackOffsets, ChangeMirroredOffsets, ForgetOrigins, FollowOffsets)
