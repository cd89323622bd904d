"""Commands by which a shard's leader informs its followers that it accepts no writes, or accepts them again."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class ReportOutage(StructCommand, frozen=True):
    """Changes no replicated state; `sharding.streams.outages` observes it.

    `cause` is a `watermark_hold.OutageCause`, and `length_ms` is how long the outage had lasted when this was proposed.
    The cause `outages.SCHEMA_REJECTION` only interrupts silence, and holds no watermark.
    """

    TYPE: ClassVar[int] = 23

    cause: str
    length_ms: int
    is_over: bool

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        return None


class ReportRejections(StructCommand, frozen=True):
    """Lists all topics whose records the leader now rejects for lack of memory. Changes no state."""

    TYPE: ClassVar[int] = 22

    topic_ids: Sequence[bytes]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        return None
