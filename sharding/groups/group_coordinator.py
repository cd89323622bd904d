"""The group coordinator of one slot (a coordinator partition), which runs on the leader of the slot's shard.

It holds the groups' state machines, their waiting requests and their writes in flight. A group is *live* while its
state machine is in memory: always if it has members, and otherwise only while a request or write is in progress.
Everything else is in the slot's replicated state. All code runs on the shard's event loop.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar, cast

from oscompat.futures import wait_shielded
from raft.clock import Clock
from raft.errors import NotLeaderError as RaftNotLeaderError

from ..api.groups import CommittedOffset, GroupDescription, JoinResult, JoinSpec, SyncResult
from ..api.mirrored_offsets import MirroredGroup, OffsetChange
from ..api.transactions import OffsetCommitSpec, ProducerIdentity
from ..errors import (
    CoordinatorNotAvailableError,
    GroupMaxSizeReachedError,
    GroupMigratedError,
    GroupNotFoundError,
    GroupSubscribedToTopicError,
    IllegalGenerationError,
    MemberIdRequiredError,
    NonEmptyGroupError,
    NotCoordinatorError,
    NotLeaderError,
    OverloadedError,
    RebalanceInProgressError,
    ShardingError,
    StorageFullError,
    UnknownMemberError,
)
from ..shards.commands.command import Command
from ..shards.shard import Shard
from .classic_group import ClassicGroup, check_session_timeout
from .commands import AddTxnOffsets, CommitOffsets, DeleteGroup, DeleteOffsets, EndTxnOffsets, SaveGroup
from .consumer_group import describe_group
from .consumer_group_coordinator import ClassicGroupMembers, ConsumerGroupCoordinator, Session
from .coordinator_state import GroupSlot, GroupSlots, PendingTxnOffsets
from .deadlines import Deadlines
from .members import Ticket
from .offsets import make_offset_rows
from .origin_commands import ChangeMirroredOffsets, ForgetOrigins, TrackOffsets
from .protocol_migration import NO_LEADER, convert_join, convert_members
from .subscribed_topics import SubscribedTopics
from .subscriptions import CONSUMER_PROTOCOL, is_subscribed
from .values import GroupLimits, GroupState, SaveRequest, SyncSpec, TicketResponse, TransactionRef

A = TypeVar("A", JoinResult, SyncResult)

MIGRATIONS_MAX: Final = 10
"""The number of protocol migrations through which one JoinGroup request is retried."""


@dataclass(slots=True, eq=False)
class LiveGroup:
    """A classic group's state machine, its waiting requests by ticket, and its offset commits in flight."""

    slot: "SlotCoordinator"
    group: ClassicGroup
    waiters: dict[Ticket, asyncio.Future[JoinResult | SyncResult]] = field(
        default_factory=dict[Ticket, "asyncio.Future[JoinResult | SyncResult]"]
    )
    commits: set[asyncio.Future[object]] = field(default_factory=set["asyncio.Future[object]"])


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorDependencies:
    """The dependencies that all slot coordinators of a node share.

    `new_id` returns a unique id on each call. `on_crowded` gets the size of a crowded slot that a new group enters.
    `find_mirror_id` returns a topic's id if its offsets have origins: it is or was a mirror, and the format allows it.
    """

    limits: GroupLimits
    clock: Clock
    wall_ms: Callable[[], int]
    new_id: Callable[[], str]
    on_crowded: Callable[[int], None]
    find_mirror_id: Callable[[str], bytes | None]
    deadlines: Deadlines[LiveGroup]
    sessions: Deadlines[Session]
    topics: SubscribedTopics


class SlotCoordinator:
    """Coordinates the groups of one slot for one term of leadership. A new term gets a new instance.

    Invariants: A classic group with members is live. A `LiveGroup` of this slot that is not in `_live` has no waiting
    requests.
    """

    def __init__(self, number: int, shard: Shard, dependencies: CoordinatorDependencies) -> None:
        self.number = number
        self._shard = shard
        self._deps = dependencies
        self._live: dict[str, LiveGroup] = {}
        self._is_stopped = False
        self.consumers = ConsumerGroupCoordinator(
            self,
            dependencies.topics,
            dependencies.sessions,
            dependencies.clock,
            members_max=dependencies.limits.members_max,
        )
        for group_id in self.saved:
            saved = self.saved.find_classic_group(group_id)
            if saved is not None and saved.members:
                self._drain(self._make_live(group_id))

    def stop(self, error: Exception) -> None:
        """Stop coordinating, and fail all waiting requests with `error`. The replicated state does not change."""
        self._is_stopped = True
        self.consumers.stop(error)
        for live in self._live.values():
            live.group.abandon(error)
            self._process_outputs(live)
            self._deps.deadlines.discard(live)
        self._live.clear()

    def on_deadline(self, live: LiveGroup) -> None:
        if self._is_live(live):
            live.group.on_time(self._now_ms)
            self._drain(live)

    # Membership

    async def join(self, request: JoinSpec) -> JoinResult:
        fresh_id = f"{request.instance_id or request.client_id}-{self._deps.new_id()}"
        for _ in range(MIGRATIONS_MAX):
            try:
                if self.consumers.has(request.group_id):
                    return await self._join_consumer_group(request, fresh_id)
                live = self._get_or_make_live(request.group_id)
                return await self._process(live, partial(self._join_classic, live, request, fresh_id))
            except GroupMigratedError:
                continue
        raise RebalanceInProgressError(
            f"Group {request.group_id!r} keeps migrating between rebalance protocols. Retry."
        )

    def _join_classic(self, live: LiveGroup, request: JoinSpec, fresh_id: str) -> Ticket:
        return live.group.join(request, fresh_id, self._now_ms)

    async def _join_consumer_group(self, request: JoinSpec, fresh_id: str) -> JoinResult:
        """Join a classic member to a KIP-848 group. It is never the leader, because the coordinator assigns."""
        check_session_timeout(request, self._deps.limits)
        joining = convert_join(request, request.member_id or fresh_id)
        if request.needs_known_member_id and not request.member_id and request.instance_id is None:
            raise MemberIdRequiredError(fresh_id)
        response = await self.consumers.join(request.group_id, joining)
        return JoinResult(
            generation=response.epoch,
            protocol_type=request.protocol_type,
            protocol=request.protocols[0][0],
            leader_id=NO_LEADER,
            member_id=response.member_id,
            members=(),
        )

    async def sync(self, group_id: str, request: SyncSpec) -> SyncResult:
        if self.consumers.has(group_id):
            assignment = self.consumers.sync(group_id, request.generation, request.member_id, request.instance_id)
            return SyncResult(
                protocol_type=request.protocol_type or CONSUMER_PROTOCOL,
                protocol=request.protocol or "",
                assignment=assignment,
            )
        live = self._get_live_group(group_id)
        return await self._process(live, lambda: live.group.sync(request, self._now_ms))

    def heartbeat(self, group_id: str, generation: int, member_id: str, instance_id: str | None) -> None:
        if self.consumers.has(group_id):
            self.consumers.heartbeat(group_id, generation, member_id, instance_id)
        else:
            self._get_live_group(group_id).group.heartbeat(generation, member_id, instance_id, self._now_ms)

    async def leave(self, group_id: str, members: Sequence[tuple[str, str | None]]) -> list[Exception | None]:
        await self.consumers.wait_for_migration(group_id)
        if self.consumers.has(group_id):
            leaving = (self.consumers.leave(group_id, *member) for member in members)
            found = await asyncio.gather(*leaving, return_exceptions=True)
            return [_to_member_error(one) for one in found]
        live = self._live.get(group_id)
        if live is None:
            return [UnknownMemberError(f"Group {group_id!r} has no members.") for _ in members]
        outcomes = live.group.leave(members, self._now_ms)
        self._drain(live)
        return outcomes

    # Implementation of `consumer_group_coordinator.SlotContext`

    def find_classic_group(self, group_id: str) -> ClassicGroupMembers | None:
        self._check_capacity(group_id)
        live = self._live.get(group_id)
        if live is None or not live.group.member_count:
            return None
        group = live.group
        return ClassicGroupMembers(
            group.generation, convert_members(group_id, group.protocol_type, group.members_to_migrate())
        )

    def release_classic_group(self, group_id: str) -> None:
        if (live := self._live.get(group_id)) is not None:
            live.group.abandon(GroupMigratedError(group_id))
            self._process_outputs(live)
            live.group = ClassicGroup(group_id, self._deps.limits)
            self._drain(live)

    def reload_classic_group(self, group_id: str) -> None:
        live = self._live.get(group_id)
        if live is None:
            live = self._make_live(group_id)
        else:
            live.group = self._load_group(group_id)
        self._drain(live)

    # Offsets

    async def commit(
        self,
        group_id: str,
        generation: int,
        member_id: str,
        instance_id: str | None,
        offsets: Mapping[tuple[str, int], CommittedOffset],
        *,
        is_writer_known: bool,
    ) -> None:
        """Validate an OffsetCommit request and wait until the offsets are replicated.

        Raises: the errors of `ClassicGroup.check_commit`, `make_offset_rows` and `submit`.
        """
        ids = await self._resolve_commit_topic_ids(group_id, offsets)
        await self.consumers.wait_for_migration(group_id)
        if generation >= 0 and not self._has_group(group_id):
            raise IllegalGenerationError(
                f"Generation {generation} is invalid because group {group_id!r} does not exist."
            )
        live = self._get_or_make_live(group_id)
        try:
            self._check_commit(live, generation, member_id, instance_id, offsets)
            rows = make_offset_rows(offsets, self.saved.offsets(group_id), self._deps.wall_ms(), ids)
            if not rows:
                return
            if is_writer_known:
                self._track_origins(group_id, offsets)
            written = self._submit_commit(live, CommitOffsets(group_id, rows))
            if not is_writer_known and self._find_mirror_ids(offsets):
                written = self._submit_commit(live, ForgetOrigins(group_id, tuple(offsets)))
        finally:
            self._evict_if_idle(live)
        await self._wait_for_write(written)

    def _submit_commit(self, live: LiveGroup, command: Command) -> "asyncio.Future[object]":
        """Submit a change of offsets, for which later reads of the group wait."""
        written = self.submit(command)
        live.commits.add(written)
        written.add_done_callback(partial(self._on_committed, live))
        return written

    def _check_commit(
        self,
        live: LiveGroup,
        generation: int,
        member_id: str,
        instance_id: str | None,
        partitions: Iterable[tuple[str, int]],
    ) -> None:
        consumer_group = self.saved.find_consumer_group(live.group.group_id)
        if consumer_group is not None and not live.group.member_count:
            self.consumers.check_commit(consumer_group, member_id, instance_id, generation, partitions)
        else:
            live.group.check_commit(generation, member_id, instance_id, self._now_ms)

    async def wait_until_ready(self, group_id: str, partitions: Iterable[tuple[str, int]]) -> None:
        """Wait for any catalog catch-up or group migration, so that `add_txn_offsets` does not have to."""
        await self._resolve_commit_topic_ids(group_id, partitions)
        await self.consumers.wait_for_migration(group_id)

    async def add_txn_offsets(self, request: OffsetCommitSpec, transaction: TransactionRef, *, is_first: bool) -> bool:
        """Add offsets that are committed when their transaction commits. Return False if it has or may have ended.

        `is_first` is as in `AddTxnOffsets`. Nothing is awaited before the command enters the log, because offsets that
        arrived after their transaction's marker would stay pending forever.
        """
        group_id, generation, member_id, instance_id, offsets = request
        if self.consumers.is_migrating(group_id):
            return False
        if generation >= 0 and not self._has_group(group_id):
            raise GroupNotFoundError(f"Generation {generation} is invalid because group {group_id!r} does not exist.")
        ids = self._get_topic_ids(() if self._deps.topics.is_cut_off() else offsets)
        live = self._get_or_make_live(group_id)
        try:
            # Clients from before KIP-447 send no group metadata, and are fenced only by their transactional id.
            if generation >= 0 or member_id or instance_id is not None:
                # Producers treat REBALANCE_IN_PROGRESS as fatal.
                with suppress(RebalanceInProgressError):
                    self._check_commit(live, generation, member_id, instance_id, offsets)
            rows = make_offset_rows(offsets, self.saved.offsets(group_id), self._deps.wall_ms(), ids)
            self._track_origins(group_id, offsets)
            written = self.submit(AddTxnOffsets(PendingTxnOffsets(group_id, *transaction, rows), is_first))
        finally:
            self._evict_if_idle(live)
        return bool(await self._wait_for_write(written))

    async def end_transaction(self, group_id: str, producer_id: int, number: int, *, is_commit: bool) -> None:
        """Commit or discard the group's pending offsets of a transaction that has ended."""
        await self._wait_for_write(self.submit(EndTxnOffsets(group_id, producer_id, number, is_commit)))

    def find_transaction(self, group_id: str, identity: ProducerIdentity) -> TransactionRef | None:
        """Return the producer's transaction that already has pending offsets in this group at this epoch, or None."""
        pending = self.saved.pending_offsets(group_id).get(identity.producer_id)
        return (
            TransactionRef(*identity, pending.number)
            if pending is not None and pending.epoch == identity.epoch
            else None
        )

    async def fetch(
        self, group_id: str, requested: Sequence[tuple[str, int]] | None
    ) -> Mapping[tuple[str, int], CommittedOffset]:
        """Return a group's committed offsets for these partitions, or for all if `requested` is None.

        The read is linearizable: it includes every earlier commit, even if this node was deposed without knowing it.
        """
        await self._wait_for_commits(group_id)
        partitions = self.saved.offsets(group_id).partitions() if requested is None else requested
        ids = await self._resolve_topic_ids(group_id, partitions)
        return self.saved.offsets(group_id).find(requested, ids)

    async def _wait_for_commits(self, group_id: str) -> None:
        live = self._live.get(group_id)
        if live is not None and live.commits:
            await asyncio.wait(tuple(live.commits))
        await self._confirm_leadership()

    async def _confirm_leadership(self) -> None:
        try:
            await self._shard.group.read_barrier()
        except RaftNotLeaderError as error:
            raise NotCoordinatorError from error

    async def _resolve_commit_topic_ids(
        self, group_id: str, partitions: Iterable[tuple[str, int]]
    ) -> Mapping[str, bytes]:
        """Return the topic ids to store with an offset commit, by name.

        A node that is cut off from the catalog returns none, because it may miss that a topic was recreated. Its
        commits are then matched by topic name.
        """
        return {} if self._deps.topics.is_cut_off() else await self._resolve_topic_ids(group_id, partitions)

    async def _resolve_topic_ids(self, group_id: str, partitions: Iterable[tuple[str, int]]) -> Mapping[str, bytes]:
        """Return the current ids of these partitions' topics, by name. Raises: CoordinatorLoadingError."""
        ids = self._get_topic_ids(partitions)
        if not self.saved.offsets(group_id).has_other_topic_ids(partitions, ids):
            return ids
        # A topic was recreated. The offsets may belong to the new topic, which this node's catalog may not have yet.
        await self._deps.topics.catch_up()
        return self._get_topic_ids(partitions)

    def _get_topic_ids(self, partitions: Iterable[tuple[str, int]]) -> Mapping[str, bytes]:
        return self._deps.topics.resolve({topic for topic, _ in partitions}, ()).ids

    def unstable(self, group_id: str) -> Mapping[tuple[str, int], int]:
        """Return the offsets that open transactions would commit for a group, by partition."""
        pending = self.saved.pending_offsets(group_id).values()
        return {(topic, row.partition): row.offset for one in pending for topic, rows in one.topics for row in rows}

    async def delete_offsets(self, group_id: str, partitions: Sequence[tuple[str, int]]) -> list[Exception | None]:
        """Delete a group's offsets unless it subscribes to their topic, and return an error or None for each.

        Raises: GroupNotFoundError, NonEmptyGroupError (the group has members that are not consumers).
        """
        live = self._live.get(group_id)
        if not self._has_group(group_id) or (live is not None and live.group.state is GroupState.DEAD):
            raise GroupNotFoundError(f"Group {group_id!r} does not exist.")
        outcomes: list[Exception | None] = [None] * len(partitions)
        consumer_group = self.saved.find_consumer_group(group_id)
        if consumer_group is not None and consumer_group.members:
            subscribed, known = dict(consumer_group.topics), self._deps.topics.known().topics
            for index, (topic, _) in enumerate(partitions):
                if topic in known and known[topic][0] in subscribed:
                    outcomes[index] = GroupSubscribedToTopicError(
                        f"Group {group_id!r} is subscribed to topic {topic!r}. Stop its consumers before deleting"
                        " the offsets."
                    )
        if live is not None and live.group.member_count:
            if live.group.protocol_type != CONSUMER_PROTOCOL:
                raise NonEmptyGroupError(
                    f"Group {group_id!r} has active members. Stop them before deleting its offsets."
                )
            subscriptions = tuple(live.group.subscriptions())
            for index, (topic, _) in enumerate(partitions):
                if is_subscribed(topic, subscriptions):
                    outcomes[index] = GroupSubscribedToTopicError(
                        f"Group {group_id!r} is subscribed to topic {topic!r}. Stop its consumers before deleting"
                        " the offsets."
                    )
        allowed = tuple(key for key, outcome in zip(partitions, outcomes, strict=True) if outcome is None)
        if allowed:
            existing = self.saved.offsets(group_id)
            self._track_origins(group_id, [key for key in allowed if key in existing])
            await self._wait_for_write(self.submit(DeleteOffsets(group_id, allowed)))
        return outcomes

    async def forget_topic(self, topic: str) -> None:
        """Delete all groups' committed and pending offsets for a deleted topic, and their origins."""
        keys_by_group = {
            group_id: {
                *self.saved.offsets(group_id).list_topic_partitions(topic),
                *(one for one in self.unstable(group_id) if one[0] == topic),
            }
            for group_id in self.saved
        }
        written = [
            self.submit(DeleteOffsets(group_id, tuple(sorted(keys))))
            for group_id, keys in keys_by_group.items()
            if keys
        ]
        for group_id in list(self.saved.origins):
            tracked = tuple(key for key in self.saved.origins.list_partitions(group_id) if key[0] == topic)
            if tracked:
                written.append(self.submit(ForgetOrigins(group_id, tracked)))
        if written:
            await asyncio.wait(written)
        for each in written:
            await self._wait_for_write(each)

    # Offsets in mirrored topics

    async def list_mirrored_groups(self) -> Sequence[str]:
        await self._confirm_leadership()
        return tuple(self.saved.origins)

    async def read_mirrored_offsets(self, group_id: str) -> MirroredGroup:
        await self._wait_for_commits(group_id)
        saved = self.saved
        keys = sorted({*saved.offsets(group_id).partitions(), *saved.origins.list_partitions(group_id)})
        ids = self._find_mirror_ids(keys)
        offsets = [saved.read_mirrored_offset(group_id, key, ids[key[0]]) for key in keys if key[0] in ids]
        return MirroredGroup(offsets, self._has_members(group_id))

    async def change_mirrored_offsets(self, group_id: str, changes: Sequence[OffsetChange]) -> bool:
        """Apply all changes, or return False if one expects another state or commits for a group that has members.

        Raises: the errors of `make_offset_rows` and `submit`, and GroupMaxSizeReachedError.
        """
        await self.consumers.wait_for_migration(group_id)
        by_partition = {(change.expected.topic, change.expected.partition): change for change in changes}
        offsets = {
            key: CommittedOffset(offset=change.offset, metadata=change.metadata)
            for key, change in by_partition.items()
            if change.offset is not None
        }
        ids = self._find_mirror_ids(by_partition)
        has_unknown_topic = any(topic not in ids for topic, _ in by_partition)
        if has_unknown_topic or (offsets and self._has_members(group_id)):
            return False
        rows = make_offset_rows(offsets, self.saved.offsets(group_id), self._deps.wall_ms(), ids)
        command = ChangeMirroredOffsets(group_id, tuple(by_partition.values()), rows, ids)
        if not rows:
            return await self._wait_for_write(self.submit(command)) is not None
        live = self._get_or_make_live(group_id)
        try:
            if live.group.state is GroupState.DEAD:
                return False
            written = self._submit_commit(live, command)
        finally:
            self._evict_if_idle(live)
        return await self._wait_for_write(written) is not None

    def _track_origins(self, group_id: str, partitions: Collection[tuple[str, int]]) -> None:
        """Make the next command in the log record its writer, for those partitions that belong to mirrors."""
        ids = self._find_mirror_ids(partitions)
        if not ids:
            return
        origins = self.saved.origins
        untracked = [key for key in partitions if key[0] in ids and not origins.find(group_id, key, ids[key[0]])]
        if untracked:
            # If this write fails, so does the next one, whose caller gets the error.
            self.submit(TrackOffsets(group_id, tuple(untracked), ids)).add_done_callback(_get_write_error)

    def _find_mirror_ids(self, partitions: Iterable[tuple[str, int]]) -> dict[str, bytes]:
        ids: dict[str, bytes] = {}
        for topic in dict.fromkeys(topic for topic, _ in partitions):
            topic_id = self._deps.find_mirror_id(topic)
            if topic_id is not None:
                ids[topic] = topic_id
        return ids

    def _has_members(self, group_id: str) -> bool:
        live = self._live.get(group_id)
        has_classic_members = live is not None and live.group.member_count > 0
        has_open_transaction = bool(self.saved.pending_offsets(group_id))
        return has_classic_members or self.consumers.has(group_id) or has_open_transaction

    # Describing and deleting groups

    def describe(self, group_id: str) -> GroupDescription:
        live, consumer_group = self._live.get(group_id), self.saved.find_consumer_group(group_id)
        if live is not None and (
            live.group.member_count or (not self.consumers.has(group_id) and consumer_group is None)
        ):
            return live.group.describe()
        if consumer_group is not None:
            return describe_group(consumer_group)
        if group_id not in self.saved:
            return GroupDescription(
                group_id=group_id, state=GroupState.DEAD.value, protocol_type="", protocol="", generation=0
            )
        return self._load_group(group_id).describe()

    def list(self) -> Sequence[GroupDescription]:
        found = map(self.describe, dict.fromkeys((*self.saved, *self._live)))
        return [one for one in found if one.state != GroupState.DEAD.value]

    async def delete(self, group_id: str) -> None:
        """Delete an empty group and its offsets. Raises: GroupNotFoundError, NonEmptyGroupError."""
        if not self._has_group(group_id):
            raise GroupNotFoundError(f"Group {group_id!r} does not exist.")
        if self.consumers.has(group_id):
            raise NonEmptyGroupError(
                f"Cannot delete group {group_id!r} because it has active members. Stop its consumers first."
            )
        live = self._get_or_make_live(group_id)
        if live.group.state is GroupState.DEAD:
            raise GroupNotFoundError(f"Group {group_id!r} does not exist.")
        if self.saved.pending_offsets(group_id):
            raise NonEmptyGroupError(
                f"Cannot delete group {group_id!r} because an open transaction has pending offsets for it. Retry"
                " after the transaction has ended."
            )
        live.group.begin_delete()
        try:
            self._track_origins(group_id, self.saved.offsets(group_id).partitions())
            written = self.submit(DeleteGroup(group_id))
        except Exception:
            live.group.cancel_delete()
            self._drain(live)
            raise
        # Use a callback, so that the deletion finishes even if the caller is cancelled.
        written.add_done_callback(partial(self._on_deleted, live))
        await self._wait_for_write(written)

    # State machines

    @property
    def _now_ms(self) -> int:
        return self._deps.clock.now_ms()

    @property
    def saved(self) -> GroupSlot:
        return self._shard.state.section(GroupSlots)[self.number]

    def is_live(self, group_id: str) -> bool:
        return group_id in self._live

    def _has_group(self, group_id: str) -> bool:
        return group_id in self._live or group_id in self.saved

    def _is_live(self, live: LiveGroup) -> bool:
        return self._live.get(live.group.group_id) is live

    def _load_group(self, group_id: str) -> ClassicGroup:
        return ClassicGroup(group_id, self._deps.limits, self.saved.find_classic_group(group_id), now_ms=self._now_ms)

    def _make_live(self, group_id: str) -> LiveGroup:
        live = self._live[group_id] = LiveGroup(self, self._load_group(group_id))
        return live

    def _get_or_make_live(self, group_id: str) -> LiveGroup:
        live = self._live.get(group_id)
        if live is not None:
            return live
        self._check_capacity(group_id)
        return self._make_live(group_id)

    def _check_capacity(self, group_id: str) -> None:
        """Raise GroupMaxSizeReachedError if the group is new and the slot already has the maximum number of groups."""
        if self._has_group(group_id):
            return
        limits, saved = self._deps.limits, self.saved
        count = len(saved) + sum(one not in saved for one in self._live)
        if count >= limits.crowded_slot_groups:
            self._deps.on_crowded(count)
        if count >= limits.groups_per_slot_max:
            raise GroupMaxSizeReachedError(limits.explain_slot_usage(count))

    def _get_live_group(self, group_id: str) -> LiveGroup:
        """Return a live group. Raises: UnknownMemberError, because a group that is not live has no members."""
        live = self._live.get(group_id)
        if live is None:
            raise UnknownMemberError(f"Group {group_id!r} has no members.")
        return live

    async def _process(self, live: LiveGroup, request: Callable[[], Ticket]) -> A:
        """Pass a request to a group's state machine, and return or raise its response."""
        try:
            ticket = request()
            future: asyncio.Future[JoinResult | SyncResult] = asyncio.get_running_loop().create_future()
            live.waiters[ticket] = future
        finally:
            self._drain(live)
        return cast("A", await future)

    def _drain(self, live: LiveGroup) -> None:
        """Process a group's outputs, then set its next deadline or evict it from memory."""
        while not self._process_outputs(live):
            pass
        self._evict_if_idle(live)
        if self._is_live(live):
            self._deps.deadlines.set(live, live.group.next_deadline_ms())

    def _evict_if_idle(self, live: LiveGroup) -> None:
        """Evict a group from memory if it is idle. This suffices after requests that only postpone deadlines."""
        if live.group.is_evictable and not live.commits and self._is_live(live):
            self._deps.deadlines.discard(live)
            del self._live[live.group.group_id]

    def _process_outputs(self, live: LiveGroup) -> bool:
        """Deliver a group's pending responses and start its saves. Return True if there were none."""
        outputs = live.group.take_outputs()
        for output in outputs:
            match output:
                case TicketResponse(ticket, outcome):
                    _resolve(live.waiters.pop(ticket, None), outcome)
                case SaveRequest(number, group):
                    self._save(live, number, SaveGroup(group))
        return not outputs

    # Writing

    def _save(self, live: LiveGroup, number: int, command: SaveGroup) -> None:
        try:
            written = self.submit(command)
        except ShardingError as error:
            live.group.on_saved(number, error, self._now_ms)
        else:
            written.add_done_callback(partial(self._on_saved, live, live.group, number))

    def _on_saved(self, live: LiveGroup, group: ClassicGroup, number: int, written: "asyncio.Future[object]") -> None:
        error = _get_write_error(written)
        # The state machine may have been replaced because the group migrated to another protocol.
        if self._is_live(live) and live.group is group:
            group.on_saved(number, error, self._now_ms)
            self._drain(live)

    def _on_committed(self, live: LiveGroup, written: "asyncio.Future[object]") -> None:
        _get_write_error(written)
        live.commits.discard(written)
        self._evict_if_idle(live)

    def _on_deleted(self, live: LiveGroup, written: "asyncio.Future[object]") -> None:
        error = _get_write_error(written)
        if not self._is_live(live):
            return
        if error is None:
            self._deps.deadlines.discard(live)
            del self._live[live.group.group_id]
        else:
            live.group.cancel_delete()
            self._drain(live)

    def submit(self, command: Command) -> "asyncio.Future[object]":
        """Append a command to the slot's log, and return a future for its result.

        Raises: NotCoordinatorError, CoordinatorNotAvailableError (the log is overloaded or full), ClosingError.
        """
        self._check_leading()
        try:
            return self._shard.submit(command)
        except (NotLeaderError, OverloadedError, StorageFullError) as error:
            raise _to_coordinator_error(error) from error

    async def _wait_for_write(self, written: "asyncio.Future[object]") -> object:
        """Wait until a command is applied. Cancelling the caller does not cancel the command.

        Raises the same errors as `submit`.
        """
        # Retrieve the error even if the caller is cancelled, so that asyncio does not report it.
        written.add_done_callback(_get_write_error)
        try:
            return await wait_shielded(written)
        except (NotLeaderError, OverloadedError, StorageFullError) as error:
            raise _to_coordinator_error(error) from error

    def _check_leading(self) -> None:
        if self._is_stopped:
            raise NotCoordinatorError(f"This node is no longer the coordinator of slot {self.number}.")


def _to_member_error(outcome: BaseException | None) -> Exception | None:
    if outcome is not None and not isinstance(outcome, Exception):
        raise outcome
    return outcome


def _resolve(
    waiter: "asyncio.Future[JoinResult | SyncResult] | None", outcome: JoinResult | SyncResult | Exception
) -> None:
    if waiter is None or waiter.done():
        return  # The client has disconnected.
    if isinstance(outcome, Exception):
        waiter.set_exception(outcome)
    else:
        waiter.set_result(outcome)


def _get_write_error(written: "asyncio.Future[object]") -> Exception | None:
    """Return the error of a finished write as a coordinator error, or None if it succeeded."""
    if written.cancelled():
        return CoordinatorNotAvailableError("The write was cancelled.")
    error = written.exception()
    assert error is None or isinstance(error, Exception), f"Unexpected outcome of a write: {error!r}"
    return None if error is None else _to_coordinator_error(error)


def _to_coordinator_error(error: Exception) -> Exception:
    """Convert a shard's error to the coordinator error that Kafka clients know how to retry."""
    match error:
        case NotLeaderError():
            return NotCoordinatorError(str(error))
        case OverloadedError() | StorageFullError():
            return CoordinatorNotAvailableError(str(error))
        case _:
            return error
