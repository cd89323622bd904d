"""The state machine of a transactional id: producer epochs, fencing and transaction phases. Does no I/O.

    EMPTY ──add──▶ ONGOING ──end, timeout, new producer──▶ COMMITTING, ABORTING ──markers──▶ COMMITTED, ABORTED
                      ▲                                                                         │
                      └─────────────────────── add: the next number ────────────────────────────┘

Each function takes the current state and returns the new one, which the commands in `commands` store.

Sources: KIP-98; KIP-360 (a producer that knows its last epoch may continue); KIP-890 (each transaction has its own
epoch; see `raises_epoch`).
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

from ..api.transactions import ProducerIdentity, SavedTransactionalId

# An epoch is an int16, and the highest value is reserved for markers.
EPOCH_MAX: Final = 32_766

TopicIdPartition = tuple[bytes, int]
"""A topic id and a partition index."""


class Phase(IntEnum):
    """The phase of a transaction. The numbers are stored in checkpoints and must never change."""

    EMPTY = 0
    ONGOING = 1
    COMMITTING = 2
    ABORTING = 3
    COMMITTED = 4
    ABORTED = 5


_ENDED: Final = {Phase.COMMITTING: Phase.COMMITTED, Phase.ABORTING: Phase.ABORTED}


class TxnOutcome(IntEnum):
    """The outcome of a request. ENDING means that it must be retried once the previous transaction has completed."""

    DONE = 0
    ENDING = 1
    FENCED = 2
    UNKNOWN = 3
    NOT_ONGOING = 4


class TransactionalId(msgspec.Struct, array_like=True, frozen=True):
    """The coordinator's state for one transactional id.

    `number` is the sequence number of its latest transaction, and `partitions` and `groups` are that transaction's
    participants. `previous_identity` is the producer's previous id and epoch, as long as a request with them may still
    obtain the current ones. `is_coordinator_abort` means that the coordinator aborted the transaction, not the
    producer. `next_producer_id` replaces the producer id when this transaction completes, or is -1. `begun_ms` is when
    the open transaction began, or -1 if none is open. `copied_producer_id` is the one that it had in another cluster.
    """

    name: str
    producer_id: int
    epoch: int
    timeout_ms: int
    changed_ms: int
    phase: Phase = Phase.EMPTY
    number: int = 0
    partitions: tuple[TopicIdPartition, ...] = ()
    groups: tuple[str, ...] = ()
    previous_identity: ProducerIdentity | None = None
    is_coordinator_abort: bool = False
    next_producer_id: int = -1
    begun_ms: int = -1
    copied_producer_id: int = -1

    @property
    def is_copy(self) -> bool:
        """Whether its producer is still that of another cluster, which may only repeat its last commit here."""
        return self.producer_id == self.copied_producer_id

    @property
    def identity(self) -> ProducerIdentity:
        return ProducerIdentity(self.producer_id, self.epoch)

    @property
    def next_identity(self) -> ProducerIdentity:
        """The producer id and epoch to use once this transaction has completed."""
        return self.identity if self.next_producer_id < 0 else ProducerIdentity(self.next_producer_id, 0)

    @property
    def is_ending(self) -> bool:
        return self.phase in _ENDED

    @property
    def is_open(self) -> bool:
        return self.phase is Phase.ONGOING or self.is_ending

    @property
    def is_commit(self) -> bool:
        """Whether the transaction is being committed or has been committed."""
        return self.phase in {Phase.COMMITTING, Phase.COMMITTED}


class Decision(NamedTuple):
    """The outcome of a request, and the transactional id's resulting state, or None if the id does not exist."""

    outcome: TxnOutcome
    txn: TransactionalId | None


class LeaderInput(NamedTuple):
    """The leader's input to a command: its clock time, and an unused producer id. Release 0.5 may give -1 instead."""

    now_ms: int
    spare_id: int


def init_producer(
    txn: TransactionalId | None, name: str, timeout_ms: int, expected: ProducerIdentity | None, at: LeaderInput
) -> Decision:
    """Handle InitProducerId: bump the producer's epoch, or first abort its open transaction.

    `expected` is the producer's previous identity. None means a new producer, which fences all earlier ones.
    """
    if txn is None:
        if at.spare_id < 0:
            # The id was deleted while this request was in flight.
            return Decision(TxnOutcome.ENDING, None)
        return Decision(TxnOutcome.DONE, TransactionalId(name, at.spare_id, 0, timeout_ms, at.now_ms))
    if txn.is_copy:
        return Decision(TxnOutcome.DONE, msgspec.structs.replace(_retire_copy(txn, at), timeout_ms=timeout_ms))
    if txn.is_ending:
        return Decision(TxnOutcome.ENDING, txn)
    if expected is not None and expected not in {txn.identity, txn.previous_identity}:
        return Decision(TxnOutcome.FENCED, txn)
    if txn.phase is Phase.ONGOING:
        # Abort the open transaction and fence the producer that began it.
        previous_identity = None if expected is None else txn.identity
        return Decision(
            TxnOutcome.ENDING,
            _prepare_end(txn, at, is_commit=False, is_coordinator_abort=True, previous_identity=previous_identity),
        )
    if expected is not None and expected == txn.previous_identity:
        # This is a retry after a lost response.
        return Decision(TxnOutcome.DONE, txn)
    previous_identity = None if expected is None else txn.identity
    raised = _bump_epoch(txn, at, previous_identity)
    return Decision(TxnOutcome.DONE, msgspec.structs.replace(raised, timeout_ms=timeout_ms, phase=Phase.EMPTY))


def add_participants(
    txn: TransactionalId | None,
    producer: ProducerIdentity,
    partitions: Sequence[TopicIdPartition],
    groups: Sequence[str],
    at: LeaderInput,
) -> Decision:
    """Add partitions and groups to a producer's transaction, beginning it if necessary."""
    if txn is not None and txn.is_copy and producer.producer_id == txn.producer_id:
        # The first part of the transaction may have been lost with the other cluster. Its commit must fail too.
        return Decision(TxnOutcome.FENCED, _retire_copy(txn, at))
    if (rejection := _check_producer(txn, producer)) is not None or txn is None:
        return Decision(rejection or TxnOutcome.UNKNOWN, txn)
    if txn.is_ending:
        return Decision(TxnOutcome.ENDING, txn)
    if txn.phase is Phase.ONGOING:
        if set(partitions) <= set(txn.partitions) and set(groups) <= set(txn.groups):
            return Decision(TxnOutcome.DONE, txn)
        partitions = tuple(dict.fromkeys((*txn.partitions, *partitions)))
        groups = tuple(dict.fromkeys((*txn.groups, *groups)))
        number, previous_identity, begun_ms = txn.number, txn.previous_identity, txn.begun_ms
    else:
        number, previous_identity, begun_ms = txn.number + 1, None, at.now_ms
    changed = msgspec.structs.replace(
        txn,
        phase=Phase.ONGOING,
        number=number,
        partitions=tuple(partitions),
        groups=tuple(groups),
        previous_identity=previous_identity,
        is_coordinator_abort=False,
        changed_ms=at.now_ms,
        begun_ms=begun_ms,
    )
    return Decision(TxnOutcome.DONE, changed)


def end_transaction(
    txn: TransactionalId | None, producer: ProducerIdentity, at: LeaderInput, *, is_commit: bool, raises_epoch: bool
) -> Decision:
    """Handle EndTxn. With `raises_epoch`, the producer continues with a new identity, which is in the result.

    DONE means that the commit or abort is decided, although its markers may not have been written yet.
    """
    if txn is None:
        return Decision(TxnOutcome.UNKNOWN, None)
    if raises_epoch and producer == txn.previous_identity:
        # Either this is a retry after a lost response, or the coordinator aborted the transaction first.
        if txn.is_coordinator_abort or txn.phase in {Phase.EMPTY, Phase.ONGOING}:
            return Decision(TxnOutcome.FENCED, txn)
        return Decision(_check_retry(txn, is_commit=is_commit), txn)
    if (rejection := _check_producer(txn, producer)) is not None:
        return Decision(rejection, txn)
    if txn.phase is Phase.ONGOING:
        previous_identity = txn.identity if raises_epoch else None
        ending = _prepare_end(txn, at, is_commit=is_commit, previous_identity=previous_identity, is_raised=raises_epoch)
        return Decision(TxnOutcome.DONE, ending)
    if raises_epoch:
        return _end_empty(txn, at, is_commit=is_commit)
    return Decision(_check_retry(txn, is_commit=is_commit), txn)


def abort_transaction(txn: TransactionalId | None, number: int, at: LeaderInput) -> Decision:
    """Abort transaction `number` on the coordinator's initiative. Its producer may start another one."""
    if txn is None or txn.phase is not Phase.ONGOING or txn.number != number:
        return Decision(TxnOutcome.NOT_ONGOING, txn)
    return Decision(
        TxnOutcome.DONE,
        _prepare_end(txn, at, is_commit=False, is_coordinator_abort=True, previous_identity=txn.identity),
    )


def complete_transaction(txn: TransactionalId | None, number: int, at: LeaderInput) -> Decision:
    """Complete transaction `number` after all its participants have received their markers."""
    if txn is None or not txn.is_ending or txn.number != number:
        return Decision(TxnOutcome.NOT_ONGOING, txn)
    changed = msgspec.structs.replace(
        txn,
        phase=_ENDED[txn.phase],
        partitions=(),
        groups=(),
        changed_ms=at.now_ms,
        next_producer_id=-1,
        begun_ms=-1,
    )
    if txn.next_producer_id >= 0:
        changed = msgspec.structs.replace(changed, producer_id=txn.next_producer_id, epoch=0)
    return Decision(TxnOutcome.DONE, changed)


def verify_participant(
    txn: TransactionalId | None, producer: ProducerIdentity, participant: TopicIdPartition | str
) -> Decision:
    """Decide whether a partition or group may accept a producer's writes as part of its open transaction."""
    if (rejection := _check_producer(txn, producer)) is not None or txn is None:
        return Decision(rejection or TxnOutcome.UNKNOWN, txn)
    if txn.is_ending:
        return Decision(TxnOutcome.ENDING, txn)
    is_participant = participant in txn.partitions or participant in txn.groups
    return Decision(TxnOutcome.DONE if txn.phase is Phase.ONGOING and is_participant else TxnOutcome.NOT_ONGOING, txn)


def save_id(txn: TransactionalId) -> SavedTransactionalId:
    return SavedTransactionalId(txn.name, txn.identity, txn.previous_identity, txn.phase is Phase.COMMITTED)


def copy_id(saved: SavedTransactionalId, now_ms: int) -> TransactionalId:
    """Return the state for an id of another cluster. A transaction that was open there does not exist here."""
    return TransactionalId(
        saved.name,
        *saved.identity,
        timeout_ms=0,
        changed_ms=now_ms,
        phase=Phase.COMMITTED if saved.is_committed else Phase.EMPTY,
        previous_identity=saved.previous_identity,
        copied_producer_id=saved.identity.producer_id,
    )


def _retire_copy(txn: TransactionalId, at: LeaderInput) -> TransactionalId:
    """Give a copy a producer id of this cluster, because the other one may have used any later epoch of its own."""
    return TransactionalId(txn.name, at.spare_id, 0, txn.timeout_ms, at.now_ms, copied_producer_id=txn.producer_id)


def _check_producer(txn: TransactionalId | None, producer: ProducerIdentity) -> TxnOutcome | None:
    if txn is None:
        return TxnOutcome.UNKNOWN
    if producer.producer_id != txn.producer_id:
        return TxnOutcome.FENCED if 0 <= producer.producer_id == txn.copied_producer_id else TxnOutcome.UNKNOWN
    return None if producer.epoch == txn.epoch else TxnOutcome.FENCED


def _end_empty(txn: TransactionalId, at: LeaderInput, *, is_commit: bool) -> Decision:
    """Handle EndTxn without an open transaction. A commit fails, and an abort bumps the epoch to fence late writes."""
    if is_commit:
        return Decision(TxnOutcome.NOT_ONGOING, txn)
    if txn.is_ending:
        return Decision(TxnOutcome.ENDING, txn)
    raised = _bump_epoch(txn, at, txn.identity)
    changed = msgspec.structs.replace(raised, phase=Phase.ABORTED, number=txn.number + 1, is_coordinator_abort=False)
    return Decision(TxnOutcome.DONE, changed)


def _check_retry(txn: TransactionalId, *, is_commit: bool) -> TxnOutcome:
    """Return DONE if a retried EndTxn matches the transaction's decided outcome, and otherwise NOT_ONGOING."""
    is_same = txn.phase not in {Phase.EMPTY, Phase.ONGOING} and txn.is_commit == is_commit
    return TxnOutcome.DONE if is_same else TxnOutcome.NOT_ONGOING


def _prepare_end(
    txn: TransactionalId,
    at: LeaderInput,
    *,
    is_commit: bool,
    previous_identity: ProducerIdentity | None,
    is_coordinator_abort: bool = False,
    is_raised: bool = True,
) -> TransactionalId:
    """Move a transaction to COMMITTING or ABORTING, and bump the epoch if `is_raised` is set.

    The markers carry the new epoch, so partitions then reject late batches with the previous one.
    """
    is_last = is_raised and txn.epoch >= EPOCH_MAX
    return msgspec.structs.replace(
        txn,
        phase=Phase.COMMITTING if is_commit else Phase.ABORTING,
        epoch=txn.epoch + is_raised,
        previous_identity=previous_identity,
        is_coordinator_abort=is_coordinator_abort,
        changed_ms=at.now_ms,
        next_producer_id=at.spare_id if is_last else -1,
    )


def _bump_epoch(txn: TransactionalId, at: LeaderInput, previous_identity: ProducerIdentity | None) -> TransactionalId:
    is_last = txn.epoch >= EPOCH_MAX
    return msgspec.structs.replace(
        txn,
        producer_id=at.spare_id if is_last else txn.producer_id,
        epoch=0 if is_last else txn.epoch + 1,
        previous_identity=previous_identity,
        changed_ms=at.now_ms,
    )
