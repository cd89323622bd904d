"""The command that moves the position of a materialized view."""

from typing import TYPE_CHECKING, ClassVar

from ...api.materialized import ViewPosition
from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class SetViewPosition(StructCommand, frozen=True):
    """Follows the `Append` commands with a step's rows, in the same log entry."""

    TYPE: ClassVar[int] = 113

    topic_id: bytes
    position: ViewPosition

    def on_append(self, state: "ShardState") -> None:
        if (chain := state.chains.get((self.topic_id, 0))) is not None:
            chain.admitted_view_position = self.position

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, 0))) is not None:
            chain.view_position = self.position
            state.mark_changed(self.topic_id, 0)
