"""Users, ACLs and quotas of a node, in memory. Everything but the replicated log is real."""

from collections.abc import Collection

from sharding.access.interfaces import Principal
from sharding.access.state import AccessState
from sharding.cluster.access import AccessService
from sharding.cluster.catalog import Catalog
from sharding.shards.commands.command import Command, CommandPosition
from sharding.shards.shard_state import ShardState


class MemoryLog:
    """Executes each command immediately, or raises `rejection` if that is set."""

    def __init__(self, state: AccessState) -> None:
        self.rejection: Exception | None = None
        self._state = ShardState([state, Catalog()])

    async def submit(self, command: Command, *, may_repeat: bool = False) -> object:
        if self.rejection is not None:
            raise self.rejection
        result = command.execute(self._state, CommandPosition(1, 1, 0, 0))
        if isinstance(result, Exception):
            raise result
        return result


def memory_access(super_users: Collection[Principal] = ()) -> AccessService:
    async def barrier() -> None:
        """Return at once, because every command is already applied."""

    state = AccessState()
    return AccessService(state, MemoryLog(state), super_users=super_users, barrier=barrier)
