"""Input and output values of the classic group state machine."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ..api.groups import JoinResult, SyncResult
from .members import Ticket
from .snapshots import SavedGroup


class TransactionRef(NamedTuple):
    """Identifies the transaction that pending offsets belong to."""

    producer_id: int
    epoch: int
    number: int


class GroupState(Enum):
    """The states of a classic group, with Kafka's names as values."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupLimits:
    """Limits for every group. The default timeouts are Kafka's; Kafka has no default limits for the counts."""

    session_min_ms: int = 6_000
    session_max_ms: int = 1_800_000
    members_max: int = 1_000
    pending_max: int = 1_000
    initial_rebalance_delay_ms: int = 3_000
    groups_per_slot_max: int = 4_096

    @property
    def crowded_slot_groups(self) -> int:
        """The number of groups in one slot from which the node warns."""
        return self.groups_per_slot_max * 3 // 4

    def explain_slot_usage(self, count: int) -> str:
        return (
            f"A coordinator slot holds {count} consumer groups, and rejects new groups at {self.groups_per_slot_max}."
            " To expire unused groups, set or lower offsets_retention_ms on every node and restart the nodes."
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncSpec:
    """A SyncGroup request; protocol type and name are checked if given (SyncGroup >= 5)."""

    generation: int
    member_id: str
    instance_id: str | None
    assignments: Mapping[str, bytes]
    protocol_type: str | None = None
    protocol: str | None = None


@dataclass(frozen=True, slots=True)
class TicketResponse:
    """The response or error for the waiting request that has this ticket."""

    ticket: Ticket
    outcome: JoinResult | SyncResult | Exception


@dataclass(frozen=True, slots=True)
class SaveRequest:
    """A request to replicate the group. The owner reports the outcome to `on_saved` with `number`."""

    number: int
    group: SavedGroup


Output = TicketResponse | SaveRequest
