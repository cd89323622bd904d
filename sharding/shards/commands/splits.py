"""Idempotent commands for write splits: `Open`, `Close`, `ForgetSplits`, `Drop` and `RaiseLogStart`."""

from typing import TYPE_CHECKING, ClassVar

from ..write_split import SplitState, SplitTarget, WriteSplit
from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class Open(StructCommand, frozen=True):
    """Opens write split `number` of a partition, with the state inherited from the previous split.

    The proposing leader sets the epoch base in `state` to the partition's epoch in its term, plus 4096 if the previous
    split is on another shard. The result is True if the split was opened, and False if that had already happened.
    """

    TYPE: ClassVar[int] = 2

    topic_id: bytes
    partition: int
    number: int
    opened_ms: int
    state: SplitState

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        split = WriteSplit(self.topic_id, self.partition, self.number, self.state)
        split.open_term = at.term
        split.opened_ms = self.opened_ms
        return state.open(split)


class Close(StructCommand, frozen=True):
    """Closes write split `number` at this point in the log. `target` says where the next split opens.

    The split admits no batches once this command is appended. The result is the split's end offset, or None if the
    split is not on this shard.
    """

    TYPE: ClassVar[int] = 3

    topic_id: bytes
    partition: int
    number: int
    closed_ms: int
    target: SplitTarget

    def on_append(self, state: "ShardState") -> None:
        split = state.find_split(self.topic_id, self.partition, self.number)
        if split is not None:
            split.begin_close(self.target)

    def execute(self, state: "ShardState", at: CommandPosition) -> int | None:
        split = state.find_split(self.topic_id, self.partition, self.number)
        if split is None:
            return None
        split.close(self.target, self.closed_ms)
        state.mark_changed(self.topic_id, self.partition)
        return split.committed_offset


class ForgetSplits(StructCommand, frozen=True):
    """Removes the write splits before the published split `number`, which ends at `sealed_tick`.

    Partition 0 keeps their opening and closing times, except for the splits in `obsolete`, at which no manifest begins
    or ends.
    """

    TYPE: ClassVar[int] = 7

    topic_id: bytes
    partitions: list[int]
    number: int
    sealed_tick: int
    obsolete: list[int]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        obsolete = set(self.obsolete)
        for partition in self.partitions:
            if (chain := state.chains.get((self.topic_id, partition))) is not None:
                chain.forget_sealed(self.number, self.sealed_tick, obsolete)


class Drop(StructCommand, frozen=True):
    """Removes a deleted topic's partition and all its splits from this shard. The result is whether it existed."""

    TYPE: ClassVar[int] = 4

    topic_id: bytes
    partition: int

    def on_append(self, state: "ShardState") -> None:
        chain = state.chains.get((self.topic_id, self.partition))
        if chain is not None:
            chain.newest.is_admitting = False

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        return state.drop(self.topic_id, self.partition)


class RaiseLogStart(StructCommand, frozen=True):
    """Advances a partition's log start offset, for DeleteRecords (`is_deletion`) or retention.

    Records removed by retention no longer count for ticks. Deleted records are hidden from queries and views, but count
    until retention reaches them, so that a stream's earlier results do not change.

    The result is the new log start, which never decreases or passes the high watermark. It is None if the partition is
    not on this shard.
    """

    TYPE: ClassVar[int] = 5

    topic_id: bytes
    partition: int
    offset: int
    is_deletion: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> int | None:
        chain = state.chains.get((self.topic_id, self.partition))
        if chain is None:
            return None
        split = chain.newest
        split.raise_log_start(self.offset, is_deletion=self.is_deletion)
        # Deleted records are still counted and merged, which requires knowing which of them were aborted.
        chain.transactions.aborted = chain.transactions.aborted.drop_before(split.retained_from)
        state.mark_changed(self.topic_id, self.partition)
        return split.log_start


class RaiseLocalStart(StructCommand, frozen=True):
    """Lets replicas delete their packs below `offset`, because the object store has them.

    `compacted_end` is the offset below which those packs were compacted, if the topic was compacted earlier.
    """

    TYPE: ClassVar[int] = 40

    topic_id: bytes
    partition: int
    offset: int
    compacted_end: int = 0

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            chain.local_start = max(chain.local_start, min(self.offset, chain.newest.committed_offset))
            chain.evicted_compacted_end = max(chain.evicted_compacted_end, self.compacted_end)
