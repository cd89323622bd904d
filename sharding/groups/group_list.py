"""Lists the consumer groups of the whole cluster by querying each node. Nodes that time out are left out."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId

from ..api.groups import GroupDescription, GroupsApi
from ..runtime.rpc import CallKind, NodePeers

LIST_DEADLINE_MS = 1_000


class GroupList:
    """Sends and serves LIST_GROUPS RPCs."""

    def __init__(
        self,
        groups: GroupsApi,
        peers: NodePeers | None,
        remote_coordinators: Callable[[], Mapping[int, int | None]],
        *,
        logger: logging.Logger,
    ) -> None:
        """`remote_coordinators` returns the leader, or None, of each shard with group slots that is not led here."""
        self._groups = groups
        self._remote_coordinators = remote_coordinators
        self._peers = peers
        self._logger = logger
        if peers is not None:
            peers.serve(CallKind.LIST_GROUPS, self._on_list)

    async def all(self) -> tuple[list[GroupDescription], bool]:
        """Return the groups by id, and whether some may be missing. Raises: CoordinatorLoadingError."""
        found, coordinators = self._groups.list(), self._remote_coordinators()
        nodes = [] if self._peers is None else [*self._peers.live_nodes()]
        responses = await asyncio.gather(*map(self._list_remote, nodes))
        responding = {node for node, groups in zip(nodes, responses, strict=True) if groups is not None}
        # If leadership moves during the requests, both nodes may omit the shard's groups.
        is_partial = not responding.issuperset(coordinators.values()) or coordinators != self._remote_coordinators()
        found = [*found, *(group for groups in responses for group in groups or ())]
        return sorted(found, key=lambda group: group.group_id), is_partial

    async def _list_remote(self, node: NodeId) -> list[GroupDescription] | None:
        assert self._peers is not None, "A standalone node sends no RPCs."
        try:
            response = await self._peers.call(node, CallKind.LIST_GROUPS, (), LIST_DEADLINE_MS)
        except (PeerUnreachableError, CallRefusedError, TimeoutError) as error:
            self._logger.debug("Node %d did not list its consumer groups: %s", node, error)
            return None
        return msgspec.msgpack.decode(response, type=list[GroupDescription])

    async def _on_list(self, caller: Peer, body: memoryview) -> Sequence[Buffer]:
        del caller, body
        return (msgspec.msgpack.encode(self._groups.list()),)
