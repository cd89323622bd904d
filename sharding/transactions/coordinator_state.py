"""The replicated state of the transaction coordinator: 64 fixed slots (coordinator partitions), each on one shard."""

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import ClassVar, Final

import msgspec

from ..groups.coordinator_state import compute_slot
from .transactional_id import Phase, TransactionalId

IDS_MAX: Final = 16_384
"""The number of transactional ids per slot. Beyond it, the id that has been idle longest is evicted."""
COPIED_IDS_MAX: Final = 1_024
"""The number of ids per slot that a backup or a new standby gets. These are the ones that were used last."""
RECENT_CHANGES_MAX: Final = 16_384

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(TransactionalId)
_slots_decoder = msgspec.msgpack.Decoder(dict[int, tuple[msgspec.Raw, ...]])


class TransactionSlots:
    """A shard's transactional ids by slot and name, in order of last change. A `sharding.shards.shard_state.Section`.

    The ids are kept in their serialized form, because there may be a hundred thousand and clients wait while a
    checkpoint is made. `commit_count` rises with each decision to commit, and `change_count` with each change of an
    id. Neither is replicated.
    """

    NAME: ClassVar[str] = "transactions"

    def __init__(self) -> None:
        self._slots: dict[int, dict[str, msgspec.Raw]] = {}
        self._open: dict[str, TransactionalId] = {}
        self._changed_names: deque[str] = deque(maxlen=RECENT_CHANGES_MAX)
        self.commit_count = 0
        self.change_count = 0

    @property
    def is_committing(self) -> bool:
        """Whether a transaction is committed, but its markers may not all be written."""
        return any(txn.phase is Phase.COMMITTING for txn in self._open.values())

    def __iter__(self) -> Iterator[TransactionalId]:
        """Yield the transactional ids, skipping those that are deleted during the iteration."""
        for slot in tuple(self._slots.values()):
            for name in tuple(slot):
                if (saved := slot.get(name)) is not None:
                    yield _decoder.decode(saved)

    def open_ids(self) -> Iterator[TransactionalId]:
        """Yield the transactional ids that have an open transaction."""
        yield from self._open.values()

    def get(self, name: str) -> TransactionalId | None:
        if (txn := self._open.get(name)) is not None:
            return txn
        saved = self._slots.get(compute_slot(name), {}).get(name)
        return None if saved is None else _decoder.decode(saved)

    def list_changed(self, change_count: int | None) -> list[TransactionalId]:
        """Return the ids that have changed after `change_count`, or else the latest ones of each slot."""
        if change_count is not None and 0 <= (count := self.change_count - change_count) <= len(self._changed_names):
            names = dict.fromkeys(islice(reversed(self._changed_names), count))
            return [*filter(None, map(self.get, names))]
        latest = (islice(reversed(slot.values()), COPIED_IDS_MAX) for slot in self._slots.values())
        return [_decoder.decode(saved) for ids in latest for saved in ids]

    def has_capacity(self, name: str) -> bool:
        """Return whether the id's slot can take a new id, because it is not full or has an idle id to evict."""
        slot = self._slots.get(compute_slot(name), {})
        return len(slot) < IDS_MAX or any(other not in self._open for other in slot)

    def put(self, txn: TransactionalId) -> None:
        slot = self._slots.setdefault(compute_slot(txn.name), {})
        slot.pop(txn.name, None)
        slot[txn.name] = msgspec.Raw(_encoder.encode(txn))
        self._changed_names.append(txn.name)
        self.change_count += 1
        self._open.pop(txn.name, None)
        if txn.is_open:
            self._open[txn.name] = txn
        if txn.phase is Phase.COMMITTING:
            self.commit_count += 1
        if len(slot) > IDS_MAX:
            del slot[next(name for name in slot if name not in self._open)]

    def delete(self, name: str) -> None:
        self._slots.get(compute_slot(name), {}).pop(name, None)
        self._open.pop(name, None)

    def snapshot(self) -> bytes:
        """Serialize the non-empty slots in order of number, so that equal states give equal bytes."""
        slots = {number: tuple(slot.values()) for number, slot in sorted(self._slots.items()) if slot}
        return _encoder.encode(slots) if slots else b""

    def restore(self, state: bytes) -> None:
        """Replace the contents with a snapshot."""
        self._slots, self._open = {}, {}
        self._changed_names.clear()
        self.change_count += 1
        for number, ids in (_slots_decoder.decode(state) if state else {}).items():
            slot = self._slots[number] = {}
            for saved in ids:
                txn = _decoder.decode(saved)
                # Copy the bytes, because a slice would keep the whole snapshot in memory.
                slot[txn.name] = saved.copy()
                if txn.is_open:
                    self._open[txn.name] = txn
