"""The APIs for producer ids, the transaction coordinator and transaction administration."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, NamedTuple, Protocol

import msgspec

from .groups import (
    CommittedOffset,
)


class ProducerIdentity(NamedTuple):
    """The producer id and epoch of a transactional producer."""

    producer_id: int
    epoch: int


class SavedTransactionalId(msgspec.Struct, array_like=True, frozen=True):
    """What another cluster needs to know of a transactional id, so that its producer can repeat its last commit.

    `previous_identity` is the one that ended the last transaction, if that has raised the epoch (KIP-890).
    """

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=32_767)]
    identity: ProducerIdentity
    previous_identity: ProducerIdentity | None
    is_committed: bool

    def __post_init__(self) -> None:
        if not (0 <= self.identity.producer_id < 1 << 63 and 0 <= self.identity.epoch < 1 << 15):
            raise ValueError(f"{self.identity} is out of range.")


class OffsetCommitSpec(NamedTuple):
    """The arguments of `GroupsApi.commit`, for an offset commit within a transaction."""

    group_id: str
    generation: int
    member_id: str
    instance_id: str | None
    offsets: Mapping[tuple[str, int], CommittedOffset]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionDescription:
    """The state of a transactional id. `state` is Kafka's name for it, such as Ongoing or PrepareCommit.

    `begun_ms` is the start of its open transaction by the coordinator's clock, or -1 if none is open. `partitions`, as
    (topic id, index), and `groups` take part in that transaction.
    """

    transactional_id: str
    producer_id: int
    epoch: int
    state: str
    timeout_ms: int
    begun_ms: int = -1
    partitions: Sequence[tuple[bytes, int]] = ()
    groups: Sequence[str] = ()


class TransactionFilter(NamedTuple):
    """A filter for ListTransactions. An empty or negative field matches everything.

    `pattern` is an RE2 expression that must match the entire transactional id.
    """

    states: frozenset[str] = frozenset()
    producer_ids: frozenset[int] = frozenset()
    longer_than_ms: int = -1
    pattern: str = ""


class AbortSpec(NamedTuple):
    """A request to abort a producer's open transaction that has records in the given partition."""

    topic_id: bytes
    partition: int
    producer_id: int
    epoch: int
    coordinator_epoch: int


class ProducerIdsApi(Protocol):
    """Allocation of producer ids that no other node or cluster hands out."""

    def allocate_producer_id(self) -> int: ...


class TransactionsApi(Protocol):
    """The transaction coordinator, for the transactional ids that this node coordinates.

    Every method may raise NotCoordinatorError, CoordinatorLoadingError, CoordinatorNotAvailableError,
    ProducerFencedError, UnknownProducerIdMappingError, ConcurrentTransactionsError or InvalidTransactionStateError.
    """

    async def init(self, name: str, timeout_ms: int, expected: ProducerIdentity | None = None) -> ProducerIdentity:
        """Assign a producer id and epoch to a transactional id, and abort its open transaction (InitProducerId).

        `expected` is the id and epoch that the producer had before, if any.
        """
        ...

    async def add(
        self,
        name: str,
        producer: ProducerIdentity,
        partitions: Sequence[tuple[bytes, int]] = (),
        groups: Sequence[str] = (),
    ) -> None:
        """Add partitions, as (topic id, index), and groups to a transaction. The first addition begins it."""
        ...

    async def commit_offsets(
        self, name: str, producer: ProducerIdentity, request: OffsetCommitSpec, *, may_add: bool
    ) -> None:
        """Add a group's offsets to a transaction, so that they are committed with it (TxnOffsetCommit).

        This node must coordinate the group, but not necessarily the transactional id. With `may_add`, the call also
        adds the group to the transaction. Also raises the errors of `GroupsApi.commit`, and GroupNotFoundError if the
        request gives a generation of a group that does not exist.
        """
        ...

    async def end(
        self, name: str, producer: ProducerIdentity, *, is_commit: bool, bumps_epoch: bool = False
    ) -> ProducerIdentity:
        """Commit or abort a transaction (EndTxn).

        With `bumps_epoch`, the producer continues with the returned id and epoch (KIP-890).
        """
        ...


class TransactionAdminApi(Protocol):
    """Administrative operations on transactions. Every method may raise the errors of `TransactionsApi`."""

    def describe(self, transactional_id: str) -> TransactionDescription:
        """Describe a transactional id. Raises TransactionalIdNotFoundError."""
        ...

    async def list(self, txn_filter: TransactionFilter) -> list[TransactionDescription]:
        """Return the matching transactional ids that this node coordinates. Raises InvalidPatternError."""
        ...

    async def abort(self, request: AbortSpec) -> None:
        """Abort a transaction if it is open. This node must lead the partition named in the request.

        Raises NotLeaderError, UnknownTopicIdError or InvalidProducerEpochError.
        """
        ...

    async def abort_open(self, transactional_id: str) -> None:
        """Abort an id's open transaction, if it has one. Any node serves this. Raises: NotLeaderError."""
        ...
