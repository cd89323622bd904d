"""Preferred leader election on request: each shard's current leader transfers leadership immediately.

Without a request, `membership` does the same gradually. There is no unclean election: a leader always needs a majority
of the replicas.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec

from raft.errors import RaftError
from raft.interfaces import NodeId

from ...errors import ElectionNotNeededError, NoEligibleLeaderError, PreferredLeaderError, ShardingError
from ...runtime.rpc import Call, CallFailedError
from ..cluster import Cluster

PROPAGATION_TIMEOUT_S: Final = 1.0


class ElectPreferred(msgspec.Struct, array_like=True, frozen=True):
    """An RPC that asks the leader of these shards to transfer them to their preferred leaders."""

    shards: tuple[int, ...]


class ElectPreferredResponse(msgspec.Struct, array_like=True, frozen=True):
    """The response to `ElectPreferred`: the id of each shard that was not transferred, with the reason."""

    rejections: tuple[tuple[int, str], ...]


ELECT_PREFERRED: Final = Call(72, ElectPreferred, ElectPreferredResponse, timeout_ms=10_000, is_idempotent=True)


class PreferredLeaderElection:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._router = cluster.router
        cluster.rpc.serve(ELECT_PREFERRED, lambda request: self._transfer(request.shards))

    async def elect(self, shard_ids: Collection[int], *, is_unclean: bool) -> Mapping[int, ShardingError | None]:
        """Transfer shards to their preferred leaders, and return an error or None for each shard.

        `is_unclean` requests Kafka's unclean election, which always results in an error.
        """
        outcomes: dict[int, ShardingError | None] = {}
        by_leader: dict[int, list[int]] = {}
        for shard_id in shard_ids:
            outcomes[shard_id] = self._find_election_error(shard_id, is_unclean=is_unclean)
            if outcomes[shard_id] is None:
                leader = self._router.find_leader(shard_id)
                assert leader is not None, f"Shard {shard_id} has no leader that could transfer it."
                by_leader.setdefault(leader, []).append(shard_id)
        responses = await asyncio.gather(
            *(self._request_transfer(leader, tuple(shards)) for leader, shards in by_leader.items())
        )
        outcomes |= {
            shard_id: PreferredLeaderError(reason) for response in responses for shard_id, reason in response.rejections
        }
        changed = [one for one, outcome in outcomes.items() if outcome is None]
        await self._cluster.notifier.wait_until(lambda: all(map(self._is_preferred, changed)), PROPAGATION_TIMEOUT_S)
        return outcomes

    def _find_election_error(self, shard_id: int, *, is_unclean: bool) -> ShardingError | None:
        leader, preferred = self._router.find_leader(shard_id), self._get_preferred(shard_id)
        if is_unclean and leader is None:
            return NoEligibleLeaderError(
                "The partition has no leader and needs a majority of its replicas to elect one. Unclean leader"
                " election is not supported."
            )
        if is_unclean or leader == preferred:
            return ElectionNotNeededError(f"No election is needed: node {leader} already leads the partition.")
        if leader is None:
            return PreferredLeaderError(
                "The partition has no leader that could transfer leadership. Retry once it has elected one."
            )
        if preferred not in self._router.live_nodes():
            return PreferredLeaderError(f"The preferred leader, node {preferred}, is not reachable.")
        return None

    def _get_preferred(self, shard_id: int) -> int:
        return self._cluster.catalog.shards[shard_id].replicas[0]

    def _is_preferred(self, shard_id: int) -> bool:
        return self._router.find_leader(shard_id) == self._get_preferred(shard_id)

    async def _request_transfer(self, leader: int, shards: tuple[int, ...]) -> ElectPreferredResponse:
        try:
            return await self._cluster.rpc.call_node(leader, ELECT_PREFERRED, ElectPreferred(shards))
        except CallFailedError as error:
            return ElectPreferredResponse(
                tuple((one, f"The current leader, node {leader}, did not respond: {error}") for one in shards)
            )

    async def _transfer(self, shard_ids: Sequence[int]) -> ElectPreferredResponse:
        """Transfer the shards one at a time, because each transfer pauses its shard for an election."""
        rejections: list[tuple[int, str]] = []
        for shard_id in shard_ids:
            shard = self._cluster.shards.get(shard_id)
            if shard is None or not shard.is_leader:
                rejections.append((shard_id, "Another node has become the leader in the meantime. Retry."))
                continue
            try:
                await shard.transfer(NodeId(self._get_preferred(shard_id)))
            except RaftError as error:
                rejections.append((shard_id, str(error)))
        return ElectPreferredResponse(tuple(rejections))
