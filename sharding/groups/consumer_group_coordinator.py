"""The group coordinator for KIP-848 consumer groups in one slot (a coordinator partition).

Each group has at most one write in flight, and heartbeats that arrive during it are batched into the next. A heartbeat
that changes nothing gets an immediate response and causes no write. The state in a response is always replicated first.

A group is *migrating* while the command that converts it to or from the classic protocol is being written. Until that
completes, requests wait or are told to rejoin.
"""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, Protocol

from raft.clock import Clock

from ..access.interfaces import Requester
from ..api.groups import ConsumerHeartbeat, HeartbeatResult
from ..errors import (
    FencedInstanceIdError,
    GroupMigratedError,
    NotCoordinatorError,
    RebalanceInProgressError,
    ShardingError,
    StaleMemberEpochError,
    UnknownMemberError,
)
from ..shards.commands.command import Command
from .commands import ChangeConsumerGroup, SaveGroup
from .consumer_group import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    AppliedRequest,
    ClassicJoin,
    ConsumerGroupState,
    ConsumerMember,
    GroupUpdate,
    try_idle_response,
)
from .coordinator_state import GroupSlot
from .deadlines import Deadlines
from .protocol_migration import (
    check_generation,
    encode_member_assignment,
    get_classic_member,
    list_topic_names,
    make_classic_group,
    should_rejoin,
)
from .subscribed_topics import SubscribedTopics

SESSION_MS: Final = 45_000
HEARTBEAT_MS: Final = 5_000
RETRY_MS: Final = 1_000
"""The delay before retrying the removal of an expired member."""


class Session(NamedTuple):
    """A member's session. It expires if heartbeats stop, or if the member is too slow to revoke partitions."""

    consumers: "ConsumerGroupCoordinator"
    group_id: str
    member_id: str


class ClassicGroupMembers(NamedTuple):
    """The members and generation of a classic group that migrates to KIP-848."""

    generation: int
    members: Sequence[ClassicJoin]


class SlotContext(Protocol):
    """The services of a slot's coordinator that KIP-848 groups need: its log and its classic groups."""

    @property
    def saved(self) -> GroupSlot: ...

    def submit(self, command: Command) -> "asyncio.Future[object]":
        """Append a command to the slot's log. Raises: ShardingError."""
        ...

    def find_classic_group(self, group_id: str) -> ClassicGroupMembers | None:
        """Return a classic group's members for a migration, or None if it has no members.

        Raises: GroupNotFoundError (the members are not consumers that can be assigned partitions),
        GroupMaxSizeReachedError.
        """
        ...

    def release_classic_group(self, group_id: str) -> None:
        """Reset the in-memory classic group because it is migrating, and make its waiting requests retry."""
        ...

    def reload_classic_group(self, group_id: str) -> None:
        """Reload the classic group from its saved state after a migration has ended."""
        ...


class _PendingRequest(NamedTuple):
    request: ConsumerHeartbeat | ClassicJoin | None
    """None means that the member's session has expired."""
    member_id: str
    response: "asyncio.Future[HeartbeatResult] | None"


_Outcomes = list[tuple[_PendingRequest, HeartbeatResult | Exception]]


@dataclass(slots=True, eq=False)
class _ActiveGroup:
    """The in-memory state of a group, including the requests that wait for the write in flight.

    `act_by_ms` has each member's deadline to revoke partitions, rejoin or sync. `topics_version` is the topics'
    `change_count` that the group's assignment is based on, or -1 after a failed write.
    """

    is_writing: bool = False
    topics_version: int = -1
    migration: "asyncio.Future[object] | None" = None
    waiting: list[_PendingRequest] = field(default_factory=list[_PendingRequest])
    act_by_ms: dict[str, int] = field(default_factory=dict[str, int])
    requesters: dict[str, Requester | None] = field(default_factory=dict[str, Requester | None])


class ConsumerGroupCoordinator:
    """Coordinates the KIP-848 groups of one slot for as long as this node leads the slot's shard."""

    def __init__(
        self,
        slot: SlotContext,
        topics: SubscribedTopics,
        sessions: Deadlines[Session],
        clock: Clock,
        *,
        members_max: int,
    ) -> None:
        self._slot = slot
        self._topics = topics
        self._sessions = sessions
        self._clock = clock
        self._members_max = members_max
        self._active: dict[str, _ActiveGroup] = {}
        self._is_stopped = False
        for group_id in slot.saved:
            if (state := slot.saved.find_consumer_group(group_id)) is not None:
                for member in state.members.values():
                    self._sessions.set(Session(self, group_id, member.member_id), clock.now_ms() + _session_ms(member))

    def stop(self, error: Exception) -> None:
        """Stop coordinating, and fail all waiting requests with `error`."""
        self._is_stopped = True
        for group_id, active in self._active.items():
            for one in active.waiting:
                _resolve(one.response, error)
            active.waiting.clear()
            state = self._slot.saved.find_consumer_group(group_id)
            for member_id in state.members if state is not None else ():
                self._sessions.discard(Session(self, group_id, member_id))
        self._active.clear()

    def has(self, group_id: str) -> bool:
        """Return whether the group uses the KIP-848 protocol and has members, or is migrating in either direction."""
        return self._has_members(group_id) or self.is_migrating(group_id)

    def _has_members(self, group_id: str) -> bool:
        state = self._slot.saved.find_consumer_group(group_id)
        return state is not None and bool(state.members)

    def is_migrating(self, group_id: str) -> bool:
        return (active := self._active.get(group_id)) is not None and active.migration is not None

    async def wait_for_migration(self, group_id: str) -> None:
        while (active := self._active.get(group_id)) is not None and active.migration is not None:
            await asyncio.wait((active.migration,))

    async def handle_heartbeat(self, group_id: str, request: ConsumerHeartbeat) -> HeartbeatResult:
        """Handle a ConsumerGroupHeartbeat request.

        Raises: the errors of `GroupUpdate.apply_request`, InvalidPatternError, NotCoordinatorError.
        """
        if (idle := self._try_idle_response(group_id, request)) is not None:
            return idle
        if request.pattern:
            await self._topics.load_pattern(request.pattern)
        return await self._process(group_id, request, request.member_id)

    def _try_idle_response(self, group_id: str, request: ConsumerHeartbeat) -> HeartbeatResult | None:
        """Respond without processing the whole group if neither the heartbeat nor the topics changed anything.

        Return None if the heartbeat needs full processing.
        """
        active, state = self._active.get(group_id), self._slot.saved.find_consumer_group(group_id)
        if active is None or state is None or active.is_writing or active.topics_version != self._topics.change_count:
            return None
        if (response := try_idle_response(state, request)) is not None:
            member = state.members[request.member_id]
            if member.pattern and active.requesters.get(member.member_id) != request.requester:
                return None
            self._extend_session(group_id, active, member)
        return response

    def on_session_end(self, session: Session) -> None:
        if self._is_stopped:
            return
        if self._topics.are_patterns_loaded(self._get_patterns(session.group_id)):
            self._enqueue(session.group_id, _PendingRequest(None, session.member_id, None))
        else:
            self._sessions.set(session, self._clock.now_ms() + RETRY_MS)

    # Classic members

    async def join(self, group_id: str, joining: ClassicJoin) -> HeartbeatResult:
        """Handle a classic member's JoinGroup request as a heartbeat.

        Raises: the errors of `GroupUpdate.apply_request`, GroupMigratedError (the group is a classic one again).
        """
        return await self._process(group_id, joining, joining.member.member_id)

    def sync(self, group_id: str, generation: int, member_id: str, instance_id: str | None) -> bytes:
        """Handle a classic member's SyncGroup request, and return its encoded assignment.

        Raises: UnknownMemberError, FencedInstanceIdError, IllegalGenerationError, RebalanceInProgressError.
        """
        active, state, member = self._get_classic_member(group_id, generation, member_id, instance_id)
        is_behind = member.epoch < state.epoch and not member.revoking
        # With a stale catalog the member would get fewer partitions than it owns, and the rest would go unconsumed. A
        # rejoin waits for the catalog.
        if is_behind or self._lacks_topics(group_id, self._get_patterns(group_id)):
            self._require_rejoin(active, member)
        active.act_by_ms.pop(member.member_id, None)
        self._extend_session(group_id, active, member)
        return encode_member_assignment(member, self._topics.resolve(member.names, ()).ids)

    def heartbeat(self, group_id: str, generation: int, member_id: str, instance_id: str | None) -> None:
        """Handle a classic member's Heartbeat request. Raises the same errors as `sync`."""
        active, state, member = self._get_classic_member(group_id, generation, member_id, instance_id)
        self._extend_session(group_id, active, member)
        if should_rejoin(state, member):
            self._require_rejoin(active, member)

    async def leave(self, group_id: str, member_id: str, instance_id: str | None) -> None:
        """Remove a classic member from the group. Raises: UnknownMemberError, FencedInstanceIdError."""
        state = self._slot.saved.find_consumer_group(group_id) or ConsumerGroupState(group_id)
        member = get_classic_member(state, member_id, instance_id)
        await self._process(group_id, ConsumerHeartbeat(member.member_id, LEAVE_EPOCH), member.member_id)

    def _get_classic_member(
        self, group_id: str, generation: int, member_id: str, instance_id: str | None
    ) -> tuple[_ActiveGroup, ConsumerGroupState, ConsumerMember]:
        state = self._slot.saved.find_consumer_group(group_id)
        if state is None or self.is_migrating(group_id):
            raise RebalanceInProgressError(f"Group {group_id!r} is migrating to another rebalance protocol.")
        member = get_classic_member(state, member_id, instance_id)
        check_generation(member, generation)
        return self._active.setdefault(group_id, _ActiveGroup()), state, member

    def _require_rejoin(self, active: _ActiveGroup, member: ConsumerMember) -> None:
        active.act_by_ms.setdefault(member.member_id, self._clock.now_ms() + member.rebalance_timeout_ms)
        raise RebalanceInProgressError(f"Member {member.member_id!r} must rejoin the group.")

    # Offsets

    def check_commit(
        self,
        state: ConsumerGroupState,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        partitions: Iterable[tuple[str, int]],
    ) -> None:
        """Check that a client may commit offsets for these partitions.

        Raises: UnknownMemberError, StaleMemberEpochError, and for a classic member IllegalGenerationError or
        FencedInstanceIdError.
        """
        if epoch < 0 and not state.members:
            return
        if (member := state.members.get(member_id)) is None:
            if any(one.instance_id == instance_id is not None for one in state.members.values()):
                raise FencedInstanceIdError(f"The group instance id {instance_id!r} belongs to another member.")
            raise UnknownMemberError(f"{member_id!r} is not a member of group {state.group_id!r}.")
        if member.classic is not None:
            if not self._keeps_partitions(member, epoch, partitions):
                check_generation(member, epoch)
            return
        if epoch != member.epoch:
            raise StaleMemberEpochError(
                f"Member {member_id!r} sent epoch {epoch}, but its current epoch is {member.epoch}."
            )

    def _keeps_partitions(self, member: ConsumerMember, epoch: int, partitions: Iterable[tuple[str, int]]) -> bool:
        """Return whether a rejoining member commits with its previous epoch, only for partitions that it keeps."""
        if epoch != member.previous_epoch:
            return False
        ids = self._topics.resolve(member.names, ()).ids
        return all((ids.get(topic), index) in member.assigned for topic, index in partitions)

    # Writing

    async def _process(
        self, group_id: str, request: ConsumerHeartbeat | ClassicJoin, member_id: str
    ) -> HeartbeatResult:
        # This node may not know all topics that the previous coordinator knew, and members would lose their partitions.
        patterns = self._get_patterns(group_id)
        for pattern in patterns:
            await self._topics.load_pattern(pattern)
        if self._lacks_topics(group_id, patterns):
            await self._topics.catch_up(patterns)
        if self._is_stopped:
            raise NotCoordinatorError(f"This node is no longer the coordinator of group {group_id!r}.")
        response: asyncio.Future[HeartbeatResult] = asyncio.get_running_loop().create_future()
        self._enqueue(group_id, _PendingRequest(request, member_id, response))
        return await response

    def _get_patterns(self, group_id: str) -> set[str]:
        state = self._slot.saved.find_consumer_group(group_id)
        return {one.pattern for one in state.members.values() if one.pattern} if state is not None else set()

    def _lacks_topics(self, group_id: str, patterns: Iterable[str]) -> bool:
        """Return whether this node's catalog lacks topics or partitions that the group consumes.

        Either the catalog is stale or they were deleted.
        """
        if (state := self._slot.saved.find_consumer_group(group_id)) is None:
            return False
        names = {name for one in state.members.values() for name in one.names}
        counts = self._topics.resolve(names, patterns).partition_counts
        return any(counts.get(topic_id, 0) < count for topic_id, count in state.topics)

    def _enqueue(self, group_id: str, request: _PendingRequest) -> None:
        active = self._active.setdefault(group_id, _ActiveGroup())
        active.waiting.append(request)
        self._process_pending(group_id, active)

    def _process_pending(self, group_id: str, active: _ActiveGroup) -> None:
        while active.waiting and not active.is_writing:
            batch, active.waiting = active.waiting, []
            active.topics_version = self._topics.change_count
            is_beginning = not self._has_members(group_id)
            try:
                adopted = self._find_group_to_migrate(group_id, batch)
                update, outcomes = self._apply_batch(group_id, batch, adopted)
                if update.is_classic:
                    outcomes = [(one, _redirect_classic_join(group_id, one, outcome)) for one, outcome in outcomes]
                command = _make_command(group_id, update, is_adopting=adopted is not None)
                written = None if command is None else self._slot.submit(command)
            except ShardingError as error:
                for one in batch:
                    _resolve(one.response, error)
                self._rearm_sessions(group_id, active)
                continue
            if written is None:
                self._respond(group_id, active, outcomes)
                continue
            active.is_writing = True
            if is_beginning or isinstance(command, SaveGroup):
                active.migration = written
            if is_beginning:
                # Do this even without members, because a classic rebalance in progress would save an empty classic
                # group.
                self._slot.release_classic_group(group_id)
            written.add_done_callback(partial(self._on_written, group_id, active, outcomes))
        if not active.waiting and not active.is_writing and not self._has_members(group_id):
            self._active.pop(group_id, None)

    def _find_group_to_migrate(self, group_id: str, batch: Sequence[_PendingRequest]) -> ClassicGroupMembers | None:
        """Return the classic group to migrate if this batch has its first KIP-848 member, or else None.

        Raises the errors of `SlotContext.find_classic_group`.
        """
        if self._has_members(group_id):
            return None
        if not any(isinstance(one.request, ConsumerHeartbeat) and one.request.epoch == JOIN_EPOCH for one in batch):
            return None
        return self._slot.find_classic_group(group_id)

    def _apply_batch(
        self, group_id: str, batch: Sequence[_PendingRequest], adopted: ClassicGroupMembers | None
    ) -> tuple[GroupUpdate, _Outcomes]:
        state = self._slot.saved.find_consumer_group(group_id) or ConsumerGroupState(group_id)
        joining = [one.request for one in batch if isinstance(one.request, ClassicJoin)]
        joining += () if adopted is None else adopted.members
        heartbeats = [one.request for one in batch if isinstance(one.request, ConsumerHeartbeat)]
        names = {name for member in state.members.values() for name in member.names}
        names |= {name for beat in heartbeats for name in beat.names or ()}
        names |= {name for one in joining for name in list_topic_names(one)}
        patterns = {member.pattern for member in state.members.values()} | {beat.pattern or "" for beat in heartbeats}
        active = self._active[group_id]
        active.requesters = {member_id: active.requesters.get(member_id) for member_id in state.members}
        active.requesters |= {beat.member_id: beat.requester for beat in heartbeats}
        topics = self._topics.apply_acls(self._topics.resolve(names, patterns - {""}), state, active.requesters)
        update = GroupUpdate(state, topics, members_max=self._members_max)
        if adopted is not None:
            update.adopt(adopted.generation, adopted.members)
        applied: list[tuple[_PendingRequest, AppliedRequest | ShardingError]] = []
        for one in batch:
            if one.request is None:
                update.remove(one.member_id)
                continue
            try:
                applied.append((one, update.apply_request(one.request)))
            except ShardingError as error:
                applied.append((one, error))
        update.update_targets()
        return update, [(one, _make_response(update, result)) for one, result in applied]

    def _on_written(
        self, group_id: str, active: _ActiveGroup, outcomes: _Outcomes, written: "asyncio.Future[object]"
    ) -> None:
        active.is_writing = False
        has_migrated, active.migration = active.migration is not None, None
        error = asyncio.CancelledError() if written.cancelled() else written.exception()
        if self._is_stopped or error is not None:
            for one, _ in outcomes:
                _resolve(
                    one.response,
                    NotCoordinatorError(f"This node is no longer the coordinator of group {group_id!r}: {error}"),
                )
        if self._is_stopped:
            return
        if has_migrated:
            self._on_migrated(group_id, active)
        if error is None:
            self._respond(group_id, active, outcomes)
        else:
            self._rearm_sessions(group_id, active)
        self._process_pending(group_id, active)

    def _rearm_sessions(self, group_id: str, active: _ActiveGroup) -> None:
        """After a failed write, restart the timers of expired members, so that their removal is retried."""
        active.topics_version = -1
        state = self._slot.saved.find_consumer_group(group_id)
        for member_id in state.members if state is not None else ():
            session = Session(self, group_id, member_id)
            if session not in self._sessions:
                self._sessions.set(session, self._clock.now_ms() + RETRY_MS)

    def _on_migrated(self, group_id: str, active: _ActiveGroup) -> None:
        """Hand the group to the coordinator of its current protocol after a migration write succeeded or failed."""
        state, classic = self._slot.saved.find_consumer_group(group_id), self._slot.saved.find_classic_group(group_id)
        if state is not None and state.members:
            for member in state.members.values():
                self._extend_session(group_id, active, member)
            return
        for saved_member in classic.members if classic is not None else ():
            self._sessions.discard(Session(self, group_id, saved_member.member_id))
        active.act_by_ms.clear()
        self._slot.reload_classic_group(group_id)

    def _respond(self, group_id: str, active: _ActiveGroup, outcomes: _Outcomes) -> None:
        state = self._slot.saved.find_consumer_group(group_id)
        for one, outcome in outcomes:
            if isinstance(outcome, HeartbeatResult):
                member = None if state is None else state.members.get(one.member_id)
                if member is None:
                    active.act_by_ms.pop(one.member_id, None)
                    self._sessions.discard(Session(self, group_id, one.member_id))
                else:
                    self._update_deadline(active, member)
                    self._extend_session(group_id, active, member)
            _resolve(one.response, outcome)

    def _update_deadline(self, active: _ActiveGroup, member: ConsumerMember) -> None:
        """Set or clear a member's deadline to sync or to revoke partitions, after its request was processed."""
        by_ms = self._clock.now_ms() + member.rebalance_timeout_ms
        if member.classic is not None:
            # A classic member that has joined must fetch its assignment with SyncGroup.
            active.act_by_ms[member.member_id] = by_ms
        elif member.revoking:
            active.act_by_ms.setdefault(member.member_id, by_ms)
        else:
            active.act_by_ms.pop(member.member_id, None)

    def _extend_session(self, group_id: str, active: _ActiveGroup, member: ConsumerMember) -> None:
        ends_ms = self._clock.now_ms() + _session_ms(member)
        session = Session(self, group_id, member.member_id)
        self._sessions.set(session, min(ends_ms, active.act_by_ms.get(member.member_id, ends_ms)))


def _make_response(update: GroupUpdate, applied: AppliedRequest | ShardingError) -> HeartbeatResult | Exception:
    try:
        return applied if isinstance(applied, ShardingError) else update.respond(applied)
    except ShardingError as error:
        return error


def _session_ms(member: ConsumerMember) -> int:
    return SESSION_MS if member.classic is None else member.classic.session_timeout_ms


def _redirect_classic_join(
    group_id: str, pending: _PendingRequest, outcome: HeartbeatResult | Exception
) -> HeartbeatResult | Exception:
    """Replace a classic join's response with GroupMigratedError, because only classic members are left."""
    return GroupMigratedError(group_id) if isinstance(pending.request, ClassicJoin) else outcome


def _make_command(group_id: str, update: GroupUpdate, *, is_adopting: bool) -> Command | None:
    """Return the command that stores an update, or None. `is_adopting` means that the group is still classic."""
    if update.is_classic and is_adopting:
        # The KIP-848 member that would have started the migration was rejected.
        return None
    if update.is_classic and (members := update.downgrade()):
        return SaveGroup(make_classic_group(group_id, members, update.topic_ids))
    change = update.to_change()
    return None if change is None else ChangeConsumerGroup(change)


def _resolve(response: "asyncio.Future[HeartbeatResult] | None", outcome: HeartbeatResult | Exception) -> None:
    if response is None or response.done():
        return
    if isinstance(outcome, Exception):
        response.set_exception(outcome)
    else:
        response.set_result(outcome)
