"""Lists the consumer groups of the whole cluster by querying each node. Nodes that time out are left out."""

from collections.abc import Callable, Mapping
from typing import Final

from ..api.groups import GroupDescription, GroupsApi
from ..runtime.rpc import Call, Rpc
from ..runtime.rpc_codecs import EMPTY

LIST_GROUPS: Final = Call(51, EMPTY, list[GroupDescription], timeout_ms=1_000, is_idempotent=True)


class GroupList:
    """Sends and serves LIST_GROUPS RPCs."""

    def __init__(
        self, groups: GroupsApi, rpc: Rpc, remote_coordinators: Callable[[], Mapping[int, int | None]]
    ) -> None:
        """`remote_coordinators` returns the leader, or None, of each shard with group slots that is not led here."""
        self._groups = groups
        self._remote_coordinators = remote_coordinators
        self._rpc = rpc
        rpc.serve(LIST_GROUPS, self._on_list)

    async def all(self) -> tuple[list[GroupDescription], bool]:
        """Return the groups by id, and whether some may be missing. Raises: CoordinatorLoadingError."""
        found, coordinators = self._groups.list(), self._remote_coordinators()
        responses = await self._rpc.call_all(self._rpc.list_peers(), LIST_GROUPS, None)
        # If leadership moves during the requests, both nodes may omit the shard's groups.
        is_partial = not {*responses}.issuperset(coordinators.values()) or coordinators != self._remote_coordinators()
        found = [*found, *(group for groups in responses.values() for group in groups)]
        return sorted(found, key=lambda group: group.group_id), is_partial

    async def _on_list(self, _request: None) -> list[GroupDescription]:
        return self._groups.list()
