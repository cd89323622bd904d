"""The group coordinator's API for consumer groups, with its requests, responses and group descriptions."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from ..access.interfaces import Requester


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinSpec:
    group_id: str
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: Sequence[tuple[str, bytes]]
    needs_known_member_id: bool  # JoinGroup >= 4: a first dynamic join gets MemberIdRequiredError
    can_skip_assignment: bool = False  # JoinGroup >= 9: a rejoining static leader may skip it (KIP-814)


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinResult:
    generation: int
    protocol_type: str
    protocol: str
    leader_id: str
    member_id: str
    members: Sequence[tuple[str, str | None, bytes]]  # (member id, instance id, metadata), for the leader only
    skip_assignment: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncResult:
    protocol_type: str
    protocol: str
    assignment: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class CommittedOffset:
    offset: int
    leader_epoch: int = -1
    metadata: str = ""
    commit_ms: int = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberDescription:
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes


class AssignedMember(NamedTuple):
    """A member of a group that uses server-side assignment (KIP-848).

    `partitions` is its current assignment and `target` its target assignment, both as (topic id, index). `is_classic`
    means that the member itself still uses the classic protocol.
    """

    member_id: str
    instance_id: str | None
    rack: str | None
    epoch: int
    client_id: str
    client_host: str
    names: Sequence[str]
    pattern: str
    partitions: Sequence[tuple[bytes, int]]
    target: Sequence[tuple[bytes, int]]
    is_classic: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupDescription:
    """A consumer group. `state` is Kafka's name: Empty, PreparingRebalance, CompletingRebalance, Stable or Dead.

    If `kind` is "consumer", the group uses server-side assignment (KIP-848), `target_generation` is the epoch of its
    target assignment, and its state may also be Assigning or Reconciling.
    """

    group_id: str
    state: str
    protocol_type: str
    protocol: str
    generation: int
    members: Sequence[MemberDescription] = field(default_factory=tuple[MemberDescription, ...])
    kind: str = "classic"
    target_generation: int = -1
    assigned: Sequence[AssignedMember] = ()


class ConsumerHeartbeat(NamedTuple):
    """A ConsumerGroupHeartbeat request (KIP-848). None means unchanged; `owned` has the member's partitions."""

    member_id: str
    epoch: int
    instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    rack: str | None = None
    rebalance_timeout_ms: int = -1
    names: tuple[str, ...] | None = None
    pattern: str | None = None
    assignor: str | None = None
    owned: frozenset[tuple[bytes, int]] | None = None
    requester: Requester | None = None


class HeartbeatResult(NamedTuple):
    """A ConsumerGroupHeartbeat response (KIP-848). `assigned` is None if the assignment has not changed."""

    member_id: str
    epoch: int
    assigned: frozenset[tuple[bytes, int]] | None = None


class GroupsApi(Protocol):
    """The consumer groups that this node coordinates. Classic protocol metadata and assignments are opaque bytes.

    Every method may raise CoordinatorLoadingError, NotCoordinatorError and the group errors of `sharding.errors`.
    """

    async def join(self, request: JoinSpec) -> JoinResult: ...
    async def sync(  # noqa: PLR0913 - the fields of one SyncGroup request
        self,
        group_id: str,
        generation: int,
        member_id: str,
        instance_id: str | None,
        assignments: Mapping[str, bytes],
        *,
        protocol_type: str | None = None,
        protocol: str | None = None,
    ) -> SyncResult: ...
    def heartbeat(self, group_id: str, generation: int, member_id: str, instance_id: str | None) -> None:
        """Renew the session of a member that uses the classic protocol.

        Raises RebalanceInProgressError, UnknownMemberError, IllegalGenerationError or FencedInstanceIdError.
        """
        ...

    async def consumer_heartbeat(self, group_id: str, heartbeat: ConsumerHeartbeat) -> HeartbeatResult:
        """Handle a ConsumerGroupHeartbeat request (KIP-848). Also raises the errors of `GroupUpdate.apply_request`."""
        ...

    async def leave(self, group_id: str, members: Sequence[tuple[str, str | None]]) -> list[Exception | None]:
        """Remove members, given as (member id, instance id), from a group. Return an error or None for each."""
        ...

    async def commit(
        self,
        group_id: str,
        generation: int,
        member_id: str,
        instance_id: str | None,
        offsets: Mapping[tuple[str, int], CommittedOffset],
        *,
        is_writer_known: bool = True,
    ) -> None:
        """Commit a group's offsets, and return once they are durable.

        Generation -1 without a member id denotes a standalone consumer, which may commit only to an Empty group.
        Without `is_writer_known`, offsets in mirrored topics get an unknown origin instead of a local one.
        """
        ...

    async def fetch(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None
    ) -> Mapping[tuple[str, int], CommittedOffset]:
        """Return a group's committed offsets for the given partitions, or for all if None is given.

        Partitions without a committed offset are omitted.
        """
        ...

    def get_unstable_offsets(self, group_id: str) -> Mapping[tuple[str, int], int]:
        """Return the offsets that open transactions may commit for a group, by partition, as of the last `fetch`."""
        ...

    def describe(self, group_id: str) -> GroupDescription:
        """Describe a group. An unknown group is reported with the state Dead."""
        ...

    async def delete(self, group_id: str) -> None:
        """Delete a group and its offsets. Raises GroupNotFoundError or NonEmptyGroupError."""
        ...

    async def delete_offsets(self, group_id: str, partitions: Sequence[tuple[str, int]]) -> list[Exception | None]: ...

    def list(self) -> list[GroupDescription]: ...
