"""The consumer group service for listeners. It routes each request to the group coordinator of the group's slot.

    join, sync, commit… ──▶ GroupService ──compute_slot(group id)──▶ SlotCoordinator ──ClassicGroup──▶ responses
                                                                    └──Shard.submit──▶ SaveGroup, CommitOffsets…

A slot is a coordinator partition, and its coordinator exists while this node leads its shard. Before the shard has a
leader, requests fail with CoordinatorLoadingError. If another node leads, they fail with NotCoordinatorError. When this
node steps down, waiting requests get NotCoordinatorError too, and clients look up the new coordinator.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from raft.clock import Clock
from raft.interfaces import Role, RoleChange
from raft.repeat_limiter import RepeatLimiter

from ..api.groups import (
    CommittedOffset,
    ConsumerHeartbeat,
    GroupDescription,
    HeartbeatResult,
    JoinResult,
    JoinSpec,
    SyncResult,
)
from ..api.mirrored_offsets import MirroredGroup, OffsetChange
from ..api.transactions import OffsetCommitSpec, ProducerIdentity
from ..errors import (
    ClosingError,
    CoordinatorLoadingError,
    InvalidGroupIdError,
    NotCoordinatorError,
    RebalanceInProgressError,
)
from ..shards.shard import Shard
from .consumer_group_coordinator import Session
from .coordinator_state import SLOT_COUNT, GroupSlots, compute_slot
from .deadlines import Deadlines
from .group_coordinator import CoordinatorDependencies, LiveGroup, SlotCoordinator
from .subscribed_topics import SubscribedTopics
from .values import GroupLimits, SyncSpec, TransactionRef


@dataclass(slots=True)
class _ServedSlot:
    """A slot on this node. `coordinator` is created by the first request, or by the loading after an election."""

    shard: Shard
    coordinator: SlotCoordinator | None = None
    has_led: bool = False


class GroupService:
    """Implements `api.groups.GroupsApi`, and owns the coordinators of this node's slots."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        topics: SubscribedTopics,
        *,
        limits: GroupLimits,
        clock: Clock,
        wall_ms: Callable[[], int],
        new_id: Callable[[], str],
        find_mirror_id: Callable[[str], bytes | None],
        logger: logging.Logger,
    ) -> None:
        """`clock` is monotonic and runs timers, `wall_ms` timestamps commits, and `new_id` makes unique member ids."""
        self.limits = limits
        self._clock = clock
        self._logger = logger
        self._warnings = RepeatLimiter()
        self._deadlines = Deadlines[LiveGroup](clock, lambda live: live.slot.on_deadline(live), logger)
        self._sessions = Deadlines[Session](clock, lambda one: one.consumers.on_session_end(one), logger)
        self.topics = topics
        self._deps = CoordinatorDependencies(
            limits=limits,
            clock=clock,
            wall_ms=wall_ms,
            new_id=new_id,
            on_crowded=self._warn_crowded,
            find_mirror_id=find_mirror_id,
            deadlines=self._deadlines,
            sessions=self._sessions,
            topics=self.topics,
        )
        self._slots: dict[int, _ServedSlot] = {}
        self._unsubscribers: dict[int, Callable[[], None]] = {}
        self._is_closed = False

    def serve(self, shard: Shard, slots: Iterable[int]) -> None:
        """Coordinate these slots whenever this node leads `shard`, whose state must have the `GroupSlots` section."""
        numbers = tuple(slots)
        for number in numbers:
            assert 0 <= number < SLOT_COUNT, f"Slot {number} is out of range: there are {SLOT_COUNT} slots."
            assert number not in self._slots, f"Slot {number} is already served."
            self._slots[number] = _ServedSlot(shard)

        def on_role(change: RoleChange) -> None:
            self._stop(
                numbers,
                NotCoordinatorError(
                    f"The leader of coordinator shard {shard.shard_id} has changed (new leader: {change.leader})."
                ),
            )
            if change.role is Role.LEADER:
                self._load(numbers)

        self._unsubscribers[shard.shard_id] = shard.observe_roles(on_role)
        if shard.is_leader:
            self._load(numbers)

    def drop(self, shard: Shard) -> None:
        """Stop coordinating the slots of a shard that has been removed from this node."""
        self._unsubscribers.pop(shard.shard_id)()
        removed = [number for number, slot in self._slots.items() if slot.shard is shard]
        self._stop(removed, NotCoordinatorError(f"Coordinator shard {shard.shard_id} has moved to other nodes."))
        for number in removed:
            del self._slots[number]

    def close(self) -> None:
        """Stop all coordinators. Waiting and later requests fail with ClosingError."""
        self._is_closed = True
        for unsubscribe in self._unsubscribers.values():
            unsubscribe()
        self._unsubscribers.clear()
        self._stop(self._slots, ClosingError("The node is shutting down."))
        self._deadlines.close()
        self._sessions.close()

    # Implementation of `api.groups.GroupsApi`

    async def join(self, request: JoinSpec) -> JoinResult:
        return await self._get_coordinator(request.group_id, needs_id=True).join(request)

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
    ) -> SyncResult:
        request = SyncSpec(
            generation=generation,
            member_id=member_id,
            instance_id=instance_id,
            assignments=assignments,
            protocol_type=protocol_type,
            protocol=protocol,
        )
        try:
            coordinator = self._get_coordinator(group_id, needs_id=True)
        except CoordinatorLoadingError as error:
            # Clients treat COORDINATOR_LOAD_IN_PROGRESS as fatal in SyncGroup, but know how to rejoin.
            raise RebalanceInProgressError(group_id) from error
        return await coordinator.sync(group_id, request)

    def heartbeat(self, group_id: str, generation: int, member_id: str, instance_id: str | None) -> None:
        try:
            coordinator = self._get_coordinator(group_id, needs_id=True)
        except CoordinatorLoadingError:
            return  # Clients treat this as fatal too. Ignoring it is safe because sessions restart after loading.
        coordinator.heartbeat(group_id, generation, member_id, instance_id)

    async def consumer_heartbeat(self, group_id: str, heartbeat: ConsumerHeartbeat) -> HeartbeatResult:
        return await self._get_coordinator(group_id, needs_id=True).consumers.handle_heartbeat(group_id, heartbeat)

    async def leave(self, group_id: str, members: Sequence[tuple[str, str | None]]) -> list[Exception | None]:
        return await self._get_coordinator(group_id, needs_id=True).leave(group_id, members)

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
        coordinator = self._get_coordinator(group_id)
        await coordinator.commit(group_id, generation, member_id, instance_id, offsets, is_writer_known=is_writer_known)

    async def wait_until_ready(self, request: OffsetCommitSpec) -> None:
        """Wait for any catalog catch-up or group migration, so that `add_txn_offsets` does not have to."""
        await self._get_coordinator(request.group_id).wait_until_ready(request.group_id, request.offsets)

    async def add_txn_offsets(self, request: OffsetCommitSpec, transaction: TransactionRef, *, is_first: bool) -> bool:
        """Add offsets that are committed when their transaction commits. Return False if it has or may have ended."""
        return await self._get_coordinator(request.group_id).add_txn_offsets(request, transaction, is_first=is_first)

    async def end_transaction(self, group_id: str, producer_id: int, number: int, *, is_commit: bool) -> None:
        """Commit or discard the group's pending offsets of a transaction that has ended."""
        await self._get_coordinator(group_id).end_transaction(group_id, producer_id, number, is_commit=is_commit)

    def find_transaction(self, group_id: str, identity: ProducerIdentity) -> TransactionRef | None:
        """Return the producer's transaction that already has pending offsets in this group at this epoch, or None."""
        return self._get_coordinator(group_id).find_transaction(group_id, identity)

    def get_unstable_offsets(self, group_id: str) -> Mapping[tuple[str, int], int]:
        return self._get_coordinator(group_id).unstable(group_id)

    async def fetch(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None
    ) -> Mapping[tuple[str, int], CommittedOffset]:
        return await self._get_coordinator(group_id).fetch(group_id, partitions)

    def describe(self, group_id: str) -> GroupDescription:
        return self._get_coordinator(group_id).describe(group_id)

    async def delete(self, group_id: str) -> None:
        await self._get_coordinator(group_id).delete(group_id)

    async def delete_offsets(self, group_id: str, partitions: Sequence[tuple[str, int]]) -> list[Exception | None]:
        return await self._get_coordinator(group_id, needs_id=True).delete_offsets(group_id, partitions)

    async def forget_topic(self, topic: str) -> None:
        """Delete the offsets that locally coordinated groups have for a deleted topic."""
        for number in sorted(self._slots):
            # Yield between slots, because each scans all its groups. A slot may be removed in the meantime.
            await asyncio.sleep(0)
            slot = self._slots.get(number)
            if slot is not None and slot.shard.is_leader:
                await self._get_slot_coordinator(number).forget_topic(topic)

    def list(self) -> "list[GroupDescription]":
        """Return the groups that this node coordinates. Raises: CoordinatorLoadingError if a shard has no leader."""
        found: list[GroupDescription] = []
        for number, slot in sorted(self._slots.items()):
            if slot.shard.is_leader:
                found += self._get_slot_coordinator(number).list()
            elif slot.shard.group.leader_id is None:
                raise CoordinatorLoadingError(f"Coordinator shard {slot.shard.shard_id} has no leader yet. Retry.")
        return found

    # Offsets in mirrored topics

    async def list_mirrored_groups(self, slot_number: int) -> "list[str]":
        return [*await self._get_slot_coordinator(slot_number).list_mirrored_groups()]

    async def read_mirrored_offsets(self, group_id: str) -> MirroredGroup:
        return await self._get_coordinator(group_id).read_mirrored_offsets(group_id)

    async def change_mirrored_offsets(self, group_id: str, changes: Sequence[OffsetChange]) -> bool:
        return await self._get_coordinator(group_id).change_mirrored_offsets(group_id, changes)

    # Slots

    def is_live(self, group_id: str) -> bool:
        """Return whether a group has members or requests that the replicated state may not show yet.

        Raises the errors of `_get_coordinator`.
        """
        return self._get_coordinator(group_id).is_live(group_id)

    def count_fullest_slot(self) -> int:
        """Return the highest number of groups in a slot of which this node has a replica."""
        slots = self._slots.items()
        return max((len(slot.shard.state.section(GroupSlots)[number]) for number, slot in slots), default=0)

    def _warn_crowded(self, count: int) -> None:
        if self._warnings.admit("crowded", self._clock.now_ms()):
            self._logger.warning("%s", self.limits.explain_slot_usage(count))

    def _get_coordinator(self, group_id: str, *, needs_id: bool = False) -> SlotCoordinator:
        """Return the coordinator of a group's slot.

        As in Kafka, offsets may be stored under the empty group id. Membership requests set `needs_id` to reject it.

        Raises: InvalidGroupIdError, ClosingError, NotCoordinatorError, CoordinatorLoadingError.
        """
        if needs_id and not group_id:
            raise InvalidGroupIdError("The group id must not be empty.")
        try:
            number = compute_slot(group_id)
        except UnicodeEncodeError as error:
            raise InvalidGroupIdError(f"The group id {group_id!r} is not valid UTF-8.") from error
        return self._get_slot_coordinator(number)

    def _get_slot_coordinator(self, number: int) -> SlotCoordinator:
        if self._is_closed:
            raise ClosingError("The node is shutting down.")
        slot = self._slots.get(number)
        if slot is None:
            raise NotCoordinatorError(f"This node has no replica of group coordinator slot {number}.")
        if not slot.shard.is_leader:
            if slot.has_led or slot.shard.group.leader_id is not None:
                raise NotCoordinatorError(f"This node is not the leader of coordinator shard {slot.shard.shard_id}.")
            raise CoordinatorLoadingError(f"Coordinator shard {slot.shard.shard_id} has no leader yet. Retry.")
        if slot.coordinator is None:
            slot.coordinator = SlotCoordinator(number, slot.shard, self._deps)
            slot.has_led = True
        return slot.coordinator

    def _load(self, numbers: Sequence[int]) -> None:
        """Create the missing slot coordinators, one per event loop iteration, so that session timers start."""
        if not numbers or self._is_closed:
            return
        if not self._slots[numbers[0]].shard.is_leader:
            return
        self._get_slot_coordinator(numbers[0])
        self._clock.call_later(0, lambda: self._load(numbers[1:]))

    def _stop(self, numbers: Iterable[int], error: Exception) -> None:
        for number in numbers:
            slot = self._slots[number]
            coordinator, slot.coordinator = slot.coordinator, None
            if coordinator is not None:
                coordinator.stop(error)
