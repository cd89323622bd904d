"""The replicated state of the group coordinator: 64 fixed slots (coordinator partitions), each on one shard.

A slot holds the last saved generation and the committed offsets of the groups whose ids hash to it. The slots of a
shard form one section of its state. A slot's snapshot is stored in checkpoints, and is the unit that would move if a
slot changed its shard.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import ClassVar

import crc32c
import msgspec

from ..api.mirrored_offsets import UNKNOWN_ORIGIN, MirroredOffset, OffsetWriter
from .consumer_group import ConsumerGroupChange, ConsumerGroupState
from .offset_origins import GroupOrigins, OffsetOrigins
from .offsets import Offsets, TopicOffsets, iter_partitions
from .snapshots import SavedGroup

SLOT_COUNT = 64  # Must never change, because a group's slot is computed from its id alone.


def compute_slot(group_id: str) -> int:
    """Return a group's slot, from the CRC-32C of its UTF-8 id. It is the same on every node and in every release."""
    return crc32c.crc32c(group_id.encode()) % SLOT_COUNT


class _GroupOffsets(msgspec.Struct, array_like=True, frozen=True):
    group_id: str
    topics: msgspec.Raw


class PendingTxnOffsets(msgspec.Struct, array_like=True, frozen=True):
    """The offsets that a producer's open transaction, identified by `number`, will commit for a group."""

    group_id: str
    producer_id: int
    epoch: int
    number: int
    topics: tuple[TopicOffsets, ...]


class _GroupSlotSnapshot(msgspec.Struct, array_like=True, frozen=True):
    """`idle_since_ms` has only the marked groups."""

    groups: tuple[SavedGroup, ...]
    offsets: tuple[_GroupOffsets, ...]
    pending: tuple[PendingTxnOffsets, ...] = ()
    consumers: tuple[ConsumerGroupChange, ...] = ()
    idle_since_ms: dict[str, int] = {}
    origins: tuple[GroupOrigins, ...] = ()


# Sets are unordered, so deterministic ordering is needed for equal snapshots.
_encoder = msgspec.msgpack.Encoder(order="deterministic")
_offsets_decoder = msgspec.msgpack.Decoder(tuple[TopicOffsets, ...])


class CapturedOffsets(msgspec.Struct, array_like=True, frozen=True):
    """The committed offsets of a shard's groups, by group id. They stay encoded, so that capturing them is quick."""

    encoded: dict[str, bytes]
    origins: list[GroupOrigins]

    def decode(self, group_id: str) -> Offsets:
        return Offsets(_offsets_decoder.decode(self.encoded[group_id]) if group_id in self.encoded else ())


class GroupSlot:
    """The groups and offsets of one slot. Only replicated commands change it, so all replicas are equal."""

    def __init__(self) -> None:
        self._groups: dict[str, SavedGroup] = {}
        self._offsets: dict[str, Offsets] = {}
        # Keyed by group id, then by producer id.
        self._pending: dict[str, dict[int, PendingTxnOffsets]] = {}
        self._consumers: dict[str, ConsumerGroupState] = {}
        # For every group: the time of the first sweep after its last use, or 0 before that sweep.
        self._idle_since_ms: dict[str, int] = {}
        self.origins = OffsetOrigins()

    def __contains__(self, group_id: str) -> bool:
        return group_id in self._idle_since_ms

    def __iter__(self) -> Iterator[str]:
        """Yield the id of every group that has saved state, committed offsets or pending offsets."""
        yield from dict.fromkeys((*self._groups, *self._consumers, *self._offsets, *self._pending))

    def __len__(self) -> int:
        return len(self._idle_since_ms)

    def has_members(self, group_id: str) -> bool:
        group = self._groups.get(group_id) or self._consumers.get(group_id)
        return group is not None and bool(group.members)

    def list_due(self, before_ms: int) -> list[str]:
        """Return the groups that `sweep` would mark or delete."""
        due = (group_id for group_id, idle_ms in self._idle_since_ms.items() if not idle_ms or idle_ms <= before_ms)
        return [group_id for group_id in due if self._is_idle(group_id)]

    def sweep(self, group_id: str, now_ms: int, before_ms: int) -> bool:
        """Mark an idle group if it is unmarked. Return whether it was marked at or before `before_ms`."""
        if not self._is_idle(group_id):
            return False
        if idle_ms := self._idle_since_ms[group_id]:
            return idle_ms <= before_ms
        self._idle_since_ms[group_id] = now_ms
        return False

    def _is_idle(self, group_id: str) -> bool:
        return group_id in self and group_id not in self._pending and not self.has_members(group_id)

    def _forget_if_gone(self, group_id: str) -> None:
        if not any(group_id in one for one in (self._groups, self._consumers, self._offsets, self._pending)):
            self._idle_since_ms.pop(group_id, None)
            self.origins.limit_deleted_groups(self)

    def find_classic_group(self, group_id: str) -> SavedGroup | None:
        return self._groups.get(group_id)

    def offsets(self, group_id: str) -> Offsets:
        """Return a group's committed offsets, which may be empty. The caller must not modify them."""
        return self._offsets.get(group_id) or Offsets()

    def read_mirrored_offset(self, group_id: str, key: tuple[str, int], topic_id: bytes) -> MirroredOffset:
        """Return a group's offset and its origin in a partition of the mirror that has this id."""
        origin = self.origins.find(group_id, key, topic_id) or UNKNOWN_ORIGIN
        committed = self.offsets(group_id).find([key], {key[0]: topic_id}).get(key)
        # Clients can commit a negative offset, which means none.
        if committed is None or committed.offset < 0:
            return MirroredOffset(*key, origin=origin)
        return MirroredOffset(*key, committed.offset, committed.metadata, origin)

    def pending_offsets(self, group_id: str) -> Mapping[int, PendingTxnOffsets]:
        """Return the offsets that open transactions will commit for a group, by producer id."""
        return self._pending.get(group_id, {})

    def add_pending_offsets(self, pending: PendingTxnOffsets, *, is_first: bool) -> bool:
        """Add pending offsets, merged with those that the same transaction added before.

        Return False and store nothing if there are no earlier ones and `is_first` is false.
        """
        known = self._pending.get(pending.group_id, {}).get(pending.producer_id)
        if known is not None and known.number == pending.number:
            pending = msgspec.structs.replace(pending, topics=Offsets((*known.topics, *pending.topics)).rows())
        elif not is_first:
            return False
        self._pending.setdefault(pending.group_id, {})[pending.producer_id] = pending
        self._idle_since_ms[pending.group_id] = 0
        return True

    def end_transaction(
        self, group_id: str, producer_id: int, number: int, *, is_commit: bool
    ) -> Sequence[TopicOffsets]:
        """Commit or discard a transaction's pending offsets, and return those that were committed.

        Nothing changes if the pending offsets belong to a transaction with another number.
        """
        by_producer = self._pending.get(group_id, {})
        pending = by_producer.get(producer_id)
        if pending is None or pending.number != number:
            return ()
        del by_producer[producer_id]
        if not by_producer:
            del self._pending[group_id]
            self._forget_if_gone(group_id)
        if not is_commit or not pending.topics:
            return ()
        self.commit(group_id, pending.topics)
        self.origins.set_writer(group_id, iter_partitions(pending.topics), OffsetWriter.LOCAL)
        return pending.topics

    def find_consumer_group(self, group_id: str) -> ConsumerGroupState | None:
        """Return the state of a KIP-848 group, or None. The caller must not modify it."""
        return self._consumers.get(group_id)

    def change_consumer_group(self, change: ConsumerGroupChange) -> bool:
        """Apply a change to a KIP-848 group, creating it if necessary. Return True if it replaces a classic group."""
        was_classic = self._groups.pop(change.group_id, None) is not None
        self._consumers.setdefault(change.group_id, ConsumerGroupState(change.group_id)).apply(change)
        self._idle_since_ms[change.group_id] = 0
        return was_classic

    def save(self, group: SavedGroup) -> None:
        """Store a classic group, replacing any KIP-848 group with the same id."""
        self._consumers.pop(group.group_id, None)
        self._groups[group.group_id] = group
        self._idle_since_ms[group.group_id] = 0

    def commit(self, group_id: str, topics: Sequence[TopicOffsets]) -> None:
        self._offsets.setdefault(group_id, Offsets()).commit(topics)
        self._idle_since_ms[group_id] = 0

    def delete(self, group_id: str) -> None:
        self._groups.pop(group_id, None)
        self._consumers.pop(group_id, None)
        self._offsets.pop(group_id, None)
        self._forget_if_gone(group_id)

    def delete_offsets(self, group_id: str, partitions: Sequence[tuple[str, int]]) -> None:
        """Delete a group's committed offsets for these partitions, and also those pending in open transactions."""
        offsets = self._offsets.get(group_id)
        if offsets is not None:
            offsets.remove(partitions)
            if not offsets:
                del self._offsets[group_id]
                self._forget_if_gone(group_id)
        for producer_id, pending in self._pending.get(group_id, {}).items():
            remaining = Offsets(pending.topics)
            remaining.remove(partitions)
            self._pending[group_id][producer_id] = msgspec.structs.replace(pending, topics=remaining.rows())

    def encode_offsets(self) -> dict[str, bytes]:
        return {group_id: bytes(offsets.encode()) for group_id, offsets in self._offsets.items()}

    def snapshot(self) -> bytes:
        offsets = tuple(_GroupOffsets(group_id, one.encode()) for group_id, one in self._offsets.items())
        pending = tuple(one for by_producer in self._pending.values() for one in by_producer.values())
        consumers = tuple(group.to_change() for group in self._consumers.values())
        marks = {group_id: idle_ms for group_id, idle_ms in self._idle_since_ms.items() if idle_ms}
        groups = tuple(self._groups.values())
        return _encoder.encode(_GroupSlotSnapshot(groups, offsets, pending, consumers, marks, self.origins.rows()))

    def restore(self, state: bytes) -> None:
        """Replace the slot's contents with a snapshot."""
        saved = msgspec.msgpack.decode(state, type=_GroupSlotSnapshot)
        self._groups = {group.group_id: group for group in saved.groups}
        self._offsets = {each.group_id: Offsets(_offsets_decoder.decode(each.topics)) for each in saved.offsets}
        self._consumers = {}
        for change in saved.consumers:
            self.change_consumer_group(change)
        self._pending = {}
        for each in saved.pending:
            self._pending.setdefault(each.group_id, {})[each.producer_id] = each
        self._idle_since_ms = dict.fromkeys(self, 0) | saved.idle_since_ms
        self.origins = OffsetOrigins(saved.origins)


class GroupSlots:
    """The group slots of one shard, as a `sharding.shards.shard_state.Section`."""

    NAME: ClassVar[str] = "groups"

    def __init__(self) -> None:
        self._slots: dict[int, GroupSlot] = {}

    def get_slot(self, group_id: str) -> GroupSlot:
        return self[compute_slot(group_id)]

    def __getitem__(self, number: int) -> GroupSlot:
        """Return a slot, creating it on first use."""
        assert 0 <= number < SLOT_COUNT, f"Slot {number} is out of range: there are {SLOT_COUNT} slots."
        return self._slots.setdefault(number, GroupSlot())

    def numbers(self) -> tuple[int, ...]:
        """Return the numbers of the slots that contain a group."""
        return tuple(number for number, slot in self._slots.items() if len(slot))

    def list_busy_groups(self) -> list[str]:
        return [group_id for slot in self._slots.values() for group_id in slot if slot.has_members(group_id)]

    def capture_offsets(self) -> CapturedOffsets:
        captured = CapturedOffsets({}, [])
        for slot in self._slots.values():
            captured.encoded.update(slot.encode_offsets())
            captured.origins.extend(slot.origins.rows())
        return captured

    def snapshot(self) -> bytes:
        """Serialize the non-empty slots in order of number, so that equal states give equal bytes."""
        slots = {number: slot.snapshot() for number, slot in sorted(self._slots.items()) if slot or slot.origins}
        return msgspec.msgpack.encode(slots)

    def restore(self, state: bytes) -> None:
        self._slots.clear()
        for number, slot in msgspec.msgpack.decode(state, type=dict[int, bytes]).items() if state else ():
            self[number].restore(slot)
