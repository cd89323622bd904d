"""The `Erase` command, which hides a key's existing records in a partition until all replicas have deleted them."""

from typing import TYPE_CHECKING, ClassVar, Final

from store.records.erasures import Erasure

from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState

ERASURES_MAX: Final = 64
"""The maximum number of unfinished erasures per partition. Each adds a check to every key that is read."""

TOO_MANY: Final = -1
ROLLBACKS_MAX: Final = 64


class Erase(StructCommand, frozen=True):
    """Starts an erasure up to the partition's current end, or extends the erasure with the same key digest to it.

    A deletion ends at its own end offset instead, unless the partition ends earlier, so repeating it deletes no more.

    With `is_over`, it removes the erasure instead, because no replica has its records any more. With `is_counted`, it
    increments the partition's `erasure_count`, from which an incremental backup learns that saved records are gone.
    Only the logs of data formats before 7 have erasures that start without it.

    The result is the erasure's end offset, or `TOO_MANY`. It is None if the partition is not on this shard, or if the
    erasure to remove has been extended or is already removed.
    """

    TYPE: ClassVar[int] = 24

    topic_id: bytes
    partition: int
    erasure: Erasure
    is_over: bool = False
    is_counted: bool = False

    def on_append(self, state: "ShardState") -> None:
        if not self.is_over and (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            chain.inbound.admitted_erasure_count += 1

    def execute(self, state: "ShardState", at: CommandPosition) -> int | None:
        chain = state.chains.get((self.topic_id, self.partition))
        if chain is None:
            return None
        if self.is_over:
            if self.erasure not in chain.open_erasures:
                return None
            chain.reopened_digests.discard(self.erasure.digest)
            chain.open_erasures = tuple(one for one in chain.open_erasures if one != self.erasure)
            return self.erasure.end_offset
        others = tuple(one for one in chain.open_erasures if one.digest != self.erasure.digest)
        if sum(one.digest not in chain.reopened_digests for one in others) >= ERASURES_MAX:
            return TOO_MANY
        chain.reopened_digests.discard(self.erasure.digest)
        end_offset = chain.newest.committed_offset
        if self.erasure.scope is not None:
            same = [one for one in chain.open_erasures if one.digest == self.erasure.digest]
            end_offset = min(end_offset, max(one.end_offset for one in (self.erasure, *same)))
        chain.open_erasures = (*others, self.erasure.with_end_offset(end_offset))
        chain.erasure_count += self.is_counted
        chain.applied_erasure_count += 1
        return end_offset


class ReopenErasures(StructCommand, frozen=True):
    """Opens erasures of the ledger again, with their own end offsets, because their records are back."""

    TYPE: ClassVar[int] = 100

    topic_id: bytes
    partition: int
    erasures: tuple[Erasure, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            chain.reopen_erasures(self.erasures)


class EndErasures(StructCommand, frozen=True):
    """Removes many erasures at once, like `Erase` with `is_over`. They are no longer reported."""

    TYPE: ClassVar[int] = 101

    topic_id: bytes
    partition: int
    erasures: tuple[Erasure, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            ended = {*self.erasures}.intersection(chain.open_erasures)
            chain.reopened_digests.difference_update(one.digest for one in ended)
            chain.open_erasures = tuple(one for one in chain.open_erasures if one not in ended)


class RecordRollback(StructCommand, frozen=True):
    """Notes that the ledger's entries up to number `last` do not cover the offsets from `end_offset` on.

    It precedes the records at reused offsets, so a recovery that has them needs no current catalog.
    """

    TYPE: ClassVar[int] = 111

    topic_id: bytes
    partition: int
    end_offset: int
    last: int

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            rollbacks = sorted({*chain.rollbacks, (self.last, self.end_offset)})
            if len(rollbacks) > ROLLBACKS_MAX:
                rollbacks[:2] = [(rollbacks[1][0], min(end for _, end in rollbacks[:2]))]
            chain.rollbacks = tuple(rollbacks)
