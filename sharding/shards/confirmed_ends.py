"""Finds the offsets up to which a log that is replayed without a quorum is known to be committed.

A deposed leader may have other records than the committed ones at the offsets that a tick from another shard covers.
Records are confirmed if they are in the checkpoint, or below the cut of a fence that is followed by the fence of a
later tick. That one is proposed only after the earlier tick has committed, and so after a new leader has taken over.
"""

from .commands.ticks import Fence
from .shard_state import ShardState
from .write_split import FenceState

PartitionKey = tuple[bytes, int]


class ConfirmedEnds:
    """Observes the replay of one shard's log."""

    def __init__(self, state: ShardState) -> None:
        self._state = state
        self._ends: dict[PartitionKey, int] = {}
        self._fences: dict[PartitionKey, FenceState] = {}

    def on_restored(self) -> None:
        self._ends = {key: chain.stable_end for key, chain in self._state.chains.items()}

    def on_fence(self, command: Fence) -> None:
        """Call this after the command has been executed."""
        key = command.topic_id, command.partition
        if (chain := self._state.chains.get(key)) is None or (fence := chain.newest.fence) is None:
            return
        if (previous := self._fences.get(key)) is not None and previous.number < fence.number:
            self._ends[key] = max(self.get(key), previous.cut)
        self._fences[key] = fence

    def get(self, key: PartitionKey) -> int:
        return self._ends.get(key, 0)
