"""The partition manager's commands in the catalog's log, types 180 to 189.

Moves and drains are compare-and-set, so that a deposed manager or a second operator cannot act on an outdated catalog.
"""

from typing import TYPE_CHECKING, ClassVar, Final

from ...api.balancing import MoveCause
from ...shards.commands.command import CommandPosition, StructCommand
from ..catalog import Catalog, ShardRecord
from .state import MoveRecord

if TYPE_CHECKING:
    from ...shards.shard_state import ShardState

OPTIONAL_CAUSES: Final = frozenset({MoveCause.DISK, MoveCause.BALANCE})


class StartMove(StructCommand, frozen=True):
    """Change the replicas of shards, or with `is_leader_move` only their order, and record why.

    The result is False, and nothing changes, if a shard has another version, the destination is draining or gone, or
    an optional move has been forbidden in the meantime.
    """

    TYPE: ClassVar[int] = 180

    shards: tuple[ShardRecord, ...]
    move: MoveRecord
    is_leader_move: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        before, shard_ids = catalog.balancing, [one.shard_id for one in self.shards]
        is_forbidden = not before.is_enabled or any(one in before.pinned for one in shard_ids)
        destination = self.move.destination
        is_removed = destination not in catalog.nodes and any(one == destination for one, _ in catalog.removed_nodes)
        if (
            not all(map(catalog.is_next_version, self.shards))
            or destination in catalog.draining
            or is_removed
            or (is_forbidden and self.move.cause in OPTIONAL_CAUSES)
        ):
            return False
        for shard in self.shards:
            catalog.set_replicas(shard)
        recorded = dict.fromkeys(shard_ids, self.move)
        if self.is_leader_move:
            catalog.update_balancing(leader_moves=before.leader_moves | recorded)
        else:
            # Leaders stop resting, because any of them may have to move to make up for this replica.
            catalog.update_balancing(moves=before.moves | recorded, leader_moves={})
        return True


class RemoveShard(StructCommand, frozen=True):
    """Remove a shard. The result is False if it has partitions or coordinator slots, or is already removed."""

    TYPE: ClassVar[int] = 181

    shard_id: int

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        return state.section(Catalog).remove_shard(self.shard_id)


class SetDraining(StructCommand, frozen=True):
    """Replace the draining nodes. The result is False unless they were `expected` and all new ones are registered."""

    TYPE: ClassVar[int] = 182

    expected: tuple[int, ...]
    draining: tuple[int, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        if catalog.draining != self.expected or not all(one in catalog.nodes for one in self.draining):
            return False
        catalog.update_balancing(draining=self.draining)
        return True


class SetBalancing(StructCommand, frozen=True):
    """Change the cluster setting `balance`."""

    TYPE: ClassVar[int] = 183

    is_enabled: bool

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        state.section(Catalog).update_balancing(is_enabled=self.is_enabled)


class PinShards(StructCommand, frozen=True):
    """Pin or unpin shards. Pinning turns an automatic move under way into an ordinary reassignment."""

    TYPE: ClassVar[int] = 184

    shard_ids: tuple[int, ...]
    is_pinned: bool

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        before, named = catalog.balancing, {*self.shard_ids}
        if self.is_pinned:
            moves = {one: move for one, move in before.moves.items() if one not in named}
            catalog.update_balancing(pinned=tuple(sorted(named.union(before.pinned))), moves=moves)
        else:
            catalog.update_balancing(pinned=tuple(one for one in before.pinned if one not in named))


BALANCING_COMMANDS: Final = (StartMove, RemoveShard, SetDraining, SetBalancing, PinShards)
