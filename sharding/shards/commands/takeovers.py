"""The commands with which a partition takes the place of another cluster's (docs/decisions/0174)."""

from typing import TYPE_CHECKING, ClassVar

from msgspec.structs import replace

from ...api.partitions import Takeover
from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class TakeOver(StructCommand, frozen=True):
    """Raises a partition's leader epoch far above `source_epoch`, because clients ignore a lower one than they know.

    With `may_have_lost`, it also records a `Takeover` at the present end. A repetition before new records is harmless.
    """

    TYPE: ClassVar[int] = 46

    topic_id: bytes
    partition: int
    source_epoch: int
    may_have_lost: bool
    tick: int
    now_ms: int

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is None:
            return
        split = chain.newest
        split.skip_epochs(at.term, self.source_epoch)
        split.takeover = Takeover(split.committed_offset, self.tick, self.now_ms) if self.may_have_lost else None
        state.mark_changed(self.topic_id, self.partition)


class EndTakeover(StructCommand, frozen=True):
    """Forgets a partition's takeover, unless a later one has replaced it.

    Without `is_final`, it releases the new records only to the consumers that have leader epochs.
    """

    TYPE: ClassVar[int] = 47

    topic_id: bytes
    partition: int
    takeover: Takeover
    is_final: bool = True

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        chain = state.chains.get((self.topic_id, self.partition))
        released = replace(self.takeover, is_unread=False)
        if chain is not None and chain.newest.takeover in {self.takeover, released}:
            chain.newest.takeover = None if self.is_final else released
            state.mark_changed(self.topic_id, self.partition)
