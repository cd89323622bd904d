"""A feed of changes to a shard's consumer groups and offsets, for keeping an external copy. It has one entry per key.

Every replica tracks the changed keys, and only the leader emits them. A new leader also emits the complete current
state, because its predecessor may not have written all of it. It knows the recent deletions from its time as a
follower.
"""

from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import Final, NamedTuple, cast

from raft.interfaces import Role, RoleChange

from ..api.groups import CommittedOffset
from ..shards.commands.command import CommandPosition
from ..shards.read_barriers import wait_for_barrier
from ..shards.shard import Shard
from .commands import (
    ChangeConsumerGroup,
    CommitOffsets,
    DeleteGroup,
    DeleteOffsets,
    EndTxnOffsets,
    SaveGroup,
    SweepGroups,
)
from .coordinator_state import GroupSlots
from .offsets import TopicOffsets
from .origin_commands import ChangeMirroredOffsets
from .snapshots import SavedGroup

FOLLOWER_RETENTION_MS: Final = 60_000
"""A follower drops changes older than this, because the leader will have written them by then."""
DELETED_MAX: Final = 100_000
"""The maximum number of pending deletions. Beyond it the oldest are dropped, and their external copies remain."""


class GroupKey(NamedTuple):
    """Identifies a group's committed offset for one partition or, if `topic` is None, the group itself."""

    group_id: str
    topic: str | None = None
    partition: int = -1


class GroupChange(NamedTuple):
    """A key's current value, or None if it was deleted. `changed_ms` is -1 for state that already existed."""

    key: GroupKey
    value: SavedGroup | CommittedOffset | None
    changed_ms: int


class GroupChangeFeed:
    """Tracks one shard's changed and deleted keys. A key is pending as either changed or deleted, never both."""

    def __init__(self, shard: Shard, now_ms: Callable[[], int]) -> None:
        self.shard = shard
        self._now_ms = now_ms
        # Key -> time of the change, oldest first.
        self._changed: dict[GroupKey, int] = {}
        self._deleted: dict[GroupKey, int] = {}
        self._pending_slots: list[int] = []
        self._unsubscribers = (
            shard.observe_commands(SaveGroup, self._on_save),
            shard.observe_commands(ChangeConsumerGroup, self._on_change),
            shard.observe_commands(CommitOffsets, self._on_commit),
            shard.observe_commands(ChangeMirroredOffsets, self._on_mirror_change),
            shard.observe_commands(EndTxnOffsets, self._on_decide),
            shard.observe_commands(DeleteGroup, self._on_delete_group),
            shard.observe_commands(SweepGroups, self._on_sweep),
            shard.observe_commands(DeleteOffsets, self._on_delete_offsets),
            shard.observe_roles(self._on_role),
        )
        if shard.is_leader:
            self._pending_slots = list(self._slots.numbers())

    def close(self) -> None:
        for unsubscribe in self._unsubscribers:
            unsubscribe()

    async def take(self, count_max: int) -> Sequence[GroupChange]:
        """Remove and return up to `count_max` pending changes with current values, or none unless this node leads.

        The caller passes the changes that it fails to write to `put_back`.

        Raises: ShardingError, in which case nothing was removed.
        """
        if not self.shard.is_leader:
            self._drop_old()
            return ()
        if not (self._changed or self._deleted or self._pending_slots):
            return ()
        # Without the barrier, a deposed leader could overwrite new values with old ones.
        await wait_for_barrier(self.shard)
        while self._pending_slots and len(self._changed) < count_max:
            for key in self._list_keys(self._pending_slots.pop()):
                self._changed.setdefault(key, -1)
        taken = [GroupChange(key, None, marked_ms) for key, marked_ms in _pop_oldest(self._deleted, count_max)]
        changed = _pop_oldest(self._changed, count_max - len(taken))
        return taken + [GroupChange(key, self._get_value(key), marked_ms) for key, marked_ms in changed]

    def put_back(self, changes: Sequence[GroupChange]) -> None:
        """Requeue changes that could not be written, except those whose key has changed again."""
        for key, value, changed_ms in changes:
            if key not in self._changed and key not in self._deleted:
                (self._deleted if value is None else self._changed)[key] = changed_ms

    @property
    def _slots(self) -> GroupSlots:
        return self.shard.state.section(GroupSlots)

    def _list_keys(self, number: int) -> list[GroupKey]:
        slot = self._slots[number]
        keys = [GroupKey(group_id) for group_id in slot if slot.find_classic_group(group_id) is not None]
        return keys + [GroupKey(group_id, *each) for group_id in slot for each in slot.offsets(group_id).partitions()]

    def _get_value(self, key: GroupKey) -> SavedGroup | CommittedOffset | None:
        slot = self._slots.get_slot(key.group_id)
        if key.topic is None:
            return slot.find_classic_group(key.group_id)
        partition = key.topic, key.partition
        return slot.offsets(key.group_id).find([partition]).get(partition)

    def _drop_old(self) -> None:
        before_ms = self._now_ms() - FOLLOWER_RETENTION_MS
        for pending in (self._changed, self._deleted):
            for key in [key for key, _ in takewhile(lambda one: one[1] < before_ms, pending.items())]:
                del pending[key]

    # Callbacks for applied commands

    def _on_role(self, change: RoleChange) -> None:
        self._pending_slots = list(self._slots.numbers()) if change.role is Role.LEADER else []

    def _on_save(self, command: SaveGroup, _result: object, _at: CommandPosition) -> None:
        self._mark_changed(GroupKey(command.group.group_id))

    def _on_change(self, command: ChangeConsumerGroup, was_classic: object, _at: CommandPosition) -> None:
        """Delete the copy of a classic group that migrates. For KIP-848 groups, the feed has only offsets."""
        if was_classic:
            self._mark_deleted(GroupKey(command.change.group_id))

    def _on_commit(self, command: CommitOffsets, _result: object, _at: CommandPosition) -> None:
        self._mark_offsets_changed(command.group_id, command.topics)

    def _on_mirror_change(self, command: ChangeMirroredOffsets, result: object, _at: CommandPosition) -> None:
        if result is not None:
            self._mark_offsets_changed(command.group_id, command.topics)

    def _on_decide(self, command: EndTxnOffsets, result: object, _at: CommandPosition) -> None:
        self._mark_offsets_changed(command.group_id, cast("Sequence[TopicOffsets]", result))

    def _mark_offsets_changed(self, group_id: str, topics: Sequence[TopicOffsets]) -> None:
        for topic, rows in topics:
            for row in rows:
                self._mark_changed(GroupKey(group_id, topic, row.partition))

    def _on_delete_group(self, command: DeleteGroup, result: object, _at: CommandPosition) -> None:
        self._mark_deleted(GroupKey(command.group_id))
        for topic, partition in cast("tuple[tuple[str, int], ...]", result):
            self._mark_deleted(GroupKey(command.group_id, topic, partition))

    def _on_sweep(self, _command: SweepGroups, result: object, at: CommandPosition) -> None:
        for group_id, partitions in cast("dict[str, object]", result).items():
            self._on_delete_group(DeleteGroup(group_id), partitions, at)

    def _on_delete_offsets(self, command: DeleteOffsets, _result: object, _at: CommandPosition) -> None:
        for topic, partition in command.partitions:
            self._mark_deleted(GroupKey(command.group_id, topic, partition))

    def _mark_changed(self, key: GroupKey) -> None:
        self._deleted.pop(key, None)
        self._changed.pop(key, None)
        self._changed[key] = self._now_ms()

    def _mark_deleted(self, key: GroupKey) -> None:
        self._changed.pop(key, None)
        self._deleted.pop(key, None)
        self._deleted[key] = self._now_ms()
        if len(self._deleted) > DELETED_MAX:
            _pop_oldest(self._deleted, DELETED_MAX // 10)


def _pop_oldest(pending: dict[GroupKey, int], count_max: int) -> list[tuple[GroupKey, int]]:
    """Remove and return up to `count_max` of the oldest entries."""
    return [(key, pending.pop(key)) for key in list(islice(pending, count_max))]
