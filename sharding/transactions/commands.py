"""Log commands of the transaction coordinator. They decide when they are applied, so the state cannot be stale.

The leader adds its clock time and a spare producer id. Each command for a single transactional id returns a `Decision`.
"""

from typing import TYPE_CHECKING, ClassVar, Final

from ..api.transactions import SavedTransactionalId
from ..shards.commands.command import CommandPosition as Place
from ..shards.commands.command import StructCommand
from . import transactional_id as rules
from .coordinator_state import TransactionSlots
from .transactional_id import Decision, LeaderInput, ProducerIdentity, TxnOutcome

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState

IDS_PER_COMMAND_MAX: Final = 1_000


def _store_decision(state: "ShardState", name: str, decision: Decision) -> Decision:
    slots = state.section(TransactionSlots)
    if decision.txn is not None and decision.txn is not slots.get(name):
        slots.put(decision.txn)
    return decision


class InitProducer(StructCommand, frozen=True):
    """Initialize a producer for a transactional id (InitProducerId), fencing earlier producers."""

    TYPE: ClassVar[int] = 64

    name: str
    timeout_ms: int
    expected: ProducerIdentity | None
    at: LeaderInput

    def execute(self, state: "ShardState", at: Place) -> Decision:
        slots = state.section(TransactionSlots)
        txn = slots.get(self.name)
        if txn is None and not slots.has_capacity(self.name):
            return Decision(TxnOutcome.NOT_ONGOING, None)
        return _store_decision(
            state, self.name, rules.init_producer(txn, self.name, self.timeout_ms, self.expected, self.at)
        )


class AddToTransaction(StructCommand, frozen=True):
    """Add partitions and groups to a transaction, beginning it if necessary."""

    TYPE: ClassVar[int] = 65

    name: str
    producer: ProducerIdentity
    partitions: tuple[tuple[bytes, int], ...]
    groups: tuple[str, ...]
    at: LeaderInput

    def execute(self, state: "ShardState", at: Place) -> Decision:
        txn = state.section(TransactionSlots).get(self.name)
        return _store_decision(
            state, self.name, rules.add_participants(txn, self.producer, self.partitions, self.groups, self.at)
        )


class EndTransaction(StructCommand, frozen=True):
    """Commit or abort a transaction. If `producer` is None, the coordinator aborts transaction `number`."""

    TYPE: ClassVar[int] = 66

    name: str
    producer: ProducerIdentity | None
    number: int
    is_commit: bool
    raises_epoch: bool
    at: LeaderInput

    def execute(self, state: "ShardState", at: Place) -> Decision:
        txn = state.section(TransactionSlots).get(self.name)
        if self.producer is None:
            return _store_decision(state, self.name, rules.abort_transaction(txn, self.number, self.at))
        decision = rules.end_transaction(
            txn, self.producer, self.at, is_commit=self.is_commit, raises_epoch=self.raises_epoch
        )
        return _store_decision(state, self.name, decision)


class CompleteTransaction(StructCommand, frozen=True):
    """Record that all partitions and groups of transaction `number` have received their markers."""

    TYPE: ClassVar[int] = 67

    name: str
    number: int
    at: LeaderInput

    def execute(self, state: "ShardState", at: Place) -> Decision:
        txn = state.section(TransactionSlots).get(self.name)
        return _store_decision(state, self.name, rules.complete_transaction(txn, self.number, self.at))


class ExpireTransactionalIds(StructCommand, frozen=True):
    """Delete those of these ids that have no open transaction and last changed before `before_ms`.

    The result is the number of deleted ids.
    """

    TYPE: ClassVar[int] = 68

    names: tuple[str, ...]
    before_ms: int

    def execute(self, state: "ShardState", at: Place) -> int:
        slots = state.section(TransactionSlots)
        found = [slots.get(name) for name in self.names]
        expired = [one for one in found if one is not None and not one.is_open and one.changed_ms < self.before_ms]
        for one in expired:
            slots.delete(one.name)
        return len(expired)


class CopyTransactionalIds(StructCommand, frozen=True):
    """Store ids of another cluster. Unless it `replaces`, the existing ones stay. The result is the number stored."""

    TYPE: ClassVar[int] = 69

    ids: tuple[SavedTransactionalId, ...]
    replaces: bool
    now_ms: int

    def execute(self, state: "ShardState", at: Place) -> int:
        slots, count = state.section(TransactionSlots), 0
        for saved in self.ids:
            own = slots.get(saved.name)
            may_store = slots.has_capacity(saved.name) if own is None else self.replaces and not own.is_open
            if may_store:
                slots.put(rules.copy_id(saved, self.now_ms))
                count += 1
        return count


TRANSACTION_COMMANDS = (
    InitProducer,
    AddToTransaction,
    EndTransaction,
    CompleteTransaction,
    ExpireTransactionalIds,
    CopyTransactionalIds,
)
