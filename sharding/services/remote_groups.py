"""RPCs that describe a consumer group, or read or reset its offsets, on whichever node coordinates it."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import NoneType
from typing import Final, Protocol, TypeVar

import msgspec

from ..api.coordinators import CoordinatorsApi, FetchedOffsets
from ..api.groups import CommittedOffset, GroupDescription, GroupsApi
from ..errors import (
    ClosingError,
    CoordinatorLoadingError,
    CoordinatorNotAvailableError,
    NotCoordinatorError,
    NotLeaderError,
    ShardingError,
    TimedOutError,
)
from ..runtime.leader_calls import RETRY_PAUSE_S
from ..runtime.rpc import Call, CallFailedError, Rpc
from ..runtime.rpc_codecs import Flagged

Q = TypeVar("Q")
R = TypeVar("R")
PartitionKey = tuple[str, int]


class GroupOffsetsReport(msgspec.Struct, array_like=True, frozen=True):
    """A group's description, its committed offsets, and the offsets that open transactions will commit (`pending`).

    The offsets are lists rather than maps, because their keys are (topic, partition) pairs.
    """

    description: GroupDescription
    committed: list[tuple[PartitionKey, CommittedOffset]]
    pending: list[tuple[PartitionKey, int]]


class SetOffsetsRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request to set a group's offsets. An offset of None deletes the committed offset."""

    group_id: str
    offsets: list[tuple[PartitionKey, int | None]]


DESCRIBE_GROUP: Final = Call(88, str, Flagged(GroupOffsetsReport), timeout_ms=5_000, is_idempotent=True)
RESET_GROUP_OFFSETS: Final = Call(89, SetOffsetsRequest, Flagged(NoneType), timeout_ms=5_000, is_idempotent=False)

NO_COORDINATOR_ERRORS: Final = (
    CallFailedError,
    ClosingError,
    CoordinatorLoadingError,
    CoordinatorNotAvailableError,
    NotCoordinatorError,
    NotLeaderError,
)


class GroupOffsetReader:
    """Reads a group's offsets from its coordinator, and serves DESCRIBE_GROUP, with which other nodes do that."""

    def __init__(self, groups: GroupsApi, rpc: Rpc, find_coordinator_id: Callable[[str], int]) -> None:
        self._groups = groups
        self._rpc = rpc
        self._find_coordinator_id = find_coordinator_id
        rpc.serve(DESCRIBE_GROUP, partial(_describe_locally, groups))

    async def fetch(
        self, group_id: str, partitions: Sequence[PartitionKey] | None, deadline_s: float
    ) -> FetchedOffsets:
        """Implement `CoordinatorsApi.fetch_offsets`."""
        now = asyncio.get_running_loop().time
        while True:
            try:
                return await self._fetch_once(group_id, partitions, deadline_s)
            except NO_COORDINATOR_ERRORS as error:
                if now() >= deadline_s:
                    raise CoordinatorLoadingError(
                        f"No coordinator of group {group_id!r} has responded. Retry. The last error was: {error}"
                    ) from error
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _fetch_once(
        self, group_id: str, partitions: Sequence[PartitionKey] | None, deadline_s: float
    ) -> FetchedOffsets:
        try:
            committed = await self._groups.fetch(group_id, partitions)
            return FetchedOffsets(committed, self._groups.get_unstable_offsets(group_id))
        except NO_COORDINATOR_ERRORS:
            if asyncio.get_running_loop().time() >= deadline_s:
                raise
        report = await self._rpc.call_node(self._find_coordinator_id(group_id), DESCRIBE_GROUP, group_id)
        return FetchedOffsets(dict(report.committed), dict(report.pending))


class GroupRpcNode(Protocol):
    """The parts of `sharding.node.Node` that the group RPCs use."""

    @property
    def node_id(self) -> int: ...
    @property
    def groups(self) -> GroupsApi: ...
    @property
    def coordinators(self) -> CoordinatorsApi: ...


class GroupRpcs:
    """Sends group requests to the coordinator, which may be this node, and serves RESET_GROUP_OFFSETS."""

    def __init__(self, node: GroupRpcNode, rpc: Rpc | None) -> None:
        self._node = node
        self._rpc = rpc
        if rpc is not None:
            rpc.serve(RESET_GROUP_OFFSETS, self._reset_locally)

    async def describe(self, group_id: str) -> GroupOffsetsReport:
        """Return a group's description and offsets from its coordinator.

        Raises ShardingError.
        """
        try:
            return await _describe_locally(self._node.groups, group_id)
        except (NotCoordinatorError, NotLeaderError) as error:
            return await self._call(group_id, DESCRIBE_GROUP, group_id, error)

    async def reset_offsets(self, group_id: str, offsets: Mapping[PartitionKey, int | None]) -> None:
        """Commit offsets atomically for a group without members, then delete the offsets given as None.

        Raises the same errors as `describe`.
        """
        request = SetOffsetsRequest(group_id, list(offsets.items()))
        try:
            await self._reset_locally(request)
        except (NotCoordinatorError, NotLeaderError) as error:
            await self._call(group_id, RESET_GROUP_OFFSETS, request, error)

    async def _call(self, group_id: str, call: Call[Q, R], request: Q, local_error: ShardingError) -> R:
        target = self._node.coordinators.find_coordinator("group", group_id).node_id
        if self._rpc is None or target == self._node.node_id:
            raise local_error
        try:
            return await self._rpc.call_node(target, call, request)
        except CallFailedError as error:
            message = f"The request to node {target}, which coordinates group {group_id!r}, failed: {error}"
            raise (TimedOutError if error.is_timeout else NotCoordinatorError)(message) from error

    async def _reset_locally(self, request: SetOffsetsRequest) -> None:
        groups = self._node.groups
        to_commit = {
            partition: CommittedOffset(offset=offset) for partition, offset in request.offsets if offset is not None
        }
        if to_commit:
            await groups.commit(request.group_id, -1, "", None, to_commit)
        to_delete = [partition for partition, offset in request.offsets if offset is None]
        for error in await groups.delete_offsets(request.group_id, to_delete) if to_delete else ():
            if error is not None:
                raise error


async def _describe_locally(groups: GroupsApi, group_id: str) -> GroupOffsetsReport:
    description, committed = groups.describe(group_id), await groups.fetch(group_id, None)
    # Nothing may be awaited here: a transaction that committed in between would be missing from both lists.
    pending = groups.get_unstable_offsets(group_id)
    return GroupOffsetsReport(description, list(committed.items()), list(pending.items()))
