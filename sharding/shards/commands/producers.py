"""The `SweepProducers` command, which forgets idle idempotent producers."""

from typing import TYPE_CHECKING, ClassVar

from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class SweepProducers(StructCommand, frozen=True):
    """Runs `ProducerTable.sweep` in these (topic id, partition) pairs."""

    TYPE: ClassVar[int] = 11

    partitions: list[tuple[bytes, int]]
    now_ms: int
    before_ms: int

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        for key in self.partitions:
            if (chain := state.chains.get(key)) is not None:
                chain.newest.producers.sweep(self.now_ms, self.before_ms, chain.transactions)
                state.index_producers(chain)
