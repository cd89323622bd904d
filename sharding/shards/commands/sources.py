"""The commands that change the positions of the edges that deliver to a partition. They need data format 7."""

from typing import TYPE_CHECKING, ClassVar

from ..inbound_channels import Advance
from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class Delivered(StructCommand, frozen=True):
    """Moves a channel to a new position. It is in the same log entry as the `Append` with the delivery's records.

    The result is False if the partition is not on this shard.
    """

    TYPE: ClassVar[int] = 96

    topic_id: bytes
    partition: int
    advance: Advance

    def on_append(self, state: "ShardState") -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            chain.inbound.admit(self.advance)

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        if (chain := state.chains.get((self.topic_id, self.partition))) is None:
            return False
        chain.inbound.commit(self.advance)
        return True
