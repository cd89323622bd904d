"""The `Barrier` command, with which a leader waits for everything that it has admitted."""

from typing import TYPE_CHECKING, ClassVar

from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class Barrier(StructCommand, frozen=True):
    """Changes nothing. Once it has been applied, each earlier command has been applied or is lost."""

    TYPE: ClassVar[int] = 114

    def execute(self, state: "ShardState", at: CommandPosition) -> None: ...
