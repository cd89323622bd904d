"""Fake cluster administration API for gateway tests. It records calls and returns what the test configures."""

import asyncio
from collections.abc import Sequence

from sharding.api.cluster import ReassignmentDescription, ReplicaAssignment
from sharding.errors import InvalidRequestError


class FakeClusterAdmin:
    """Records calls. `rejections` holds errors by (topic, partition), and `rejection` fails a whole call.

    If there is a `gate`, reassignments, elections and node removals wait until it is set.
    """

    def __init__(self) -> None:
        self.rejection: Exception | None = None
        self.gate: asyncio.Event | None = None
        self.rejections: dict[tuple[str, int], Exception] = {}
        self.ongoing: list[ReassignmentDescription] = []
        self.assignments: list[tuple[ReplicaAssignment, bool]] = []
        self.elected: list[tuple[str, int, bool]] = []
        self.removed: list[int] = []
        self.target_replicas: list[tuple[int, list[int]]] = []

    async def _begin(self) -> None:
        if self.gate is not None:
            await self.gate.wait()
        if self.rejection is not None:
            raise self.rejection

    async def reassign(
        self, assignments: Sequence[ReplicaAssignment], *, may_resize: bool = True
    ) -> list[Exception | None]:
        await self._begin()
        self.assignments += [(one, may_resize) for one in assignments]
        return [self.rejections.get((one.topic, one.partition)) for one in assignments]

    def reassignments(self) -> list[ReassignmentDescription]:
        return self.ongoing

    async def elect(self, partitions: Sequence[tuple[str, int]], *, is_unclean: bool = False) -> list[Exception | None]:
        await self._begin()
        self.elected += [(*one, is_unclean) for one in partitions]
        return [self.rejections.get(one) for one in partitions]

    async def raise_replication_factor(self, replication_factor: int) -> list[int]:
        self.target_replicas.append((0, [replication_factor]))
        return [1]

    async def move_shard(self, shard_id: int, replicas: Sequence[int]) -> list[str]:
        if shard_id != 1:
            raise InvalidRequestError(f"no shard {shard_id}")
        self.target_replicas.append((shard_id, list(replicas)))
        return ["secret", "t"]

    async def remove_node(self, node_id: int) -> None:
        await self._begin()
        self.removed.append(node_id)
