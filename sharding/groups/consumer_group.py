"""The KIP-848 consumer group protocol: heartbeats, server-side assignment and reconciliation. Does no I/O.

    join, leave, new subscription, changed topics ──▶ group epoch + 1 ──assignor──▶ target assignments
    each member, over several heartbeats: revokes what is not in its target ──▶ gets free partitions and the epoch

A `GroupUpdate` takes all heartbeats that arrived while the previous change was being written, and produces one change
for them, so responses never run ahead of the log. Members may use the classic protocol: each of their JoinGroup
requests counts as a heartbeat, and `protocol_migration.py` does the rest.

Sources: KIP-848; Kafka's CurrentAssignmentBuilder.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from ..api.groups import AssignedMember, ConsumerHeartbeat, GroupDescription, HeartbeatResult, MemberDescription
from ..errors import (
    FencedMemberEpochError,
    GroupMaxSizeReachedError,
    InconsistentGroupProtocolError,
    UnknownMemberError,
    UnreleasedInstanceIdError,
    UnsupportedAssignorError,
)
from .assignors import ASSIGNORS, Partition, Subscriber
from .subscriptions import CONSUMER_PROTOCOL, NamedPartitions

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2


class ClassicMemberData(msgspec.Struct, array_like=True, frozen=True):
    """The data of a classic member's last JoinGroup request. `protocols` are (name, metadata), preferred first."""

    session_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]


class ConsumerMember(msgspec.Struct, array_like=True, frozen=True):
    """A member of a KIP-848 group.

    It owns `assigned`, and also `revoking` until it confirms that it has released those partitions. `target` is its
    eventual assignment. An `epoch` of `STATIC_LEAVE_EPOCH` marks a static member that left and is expected back. New
    fields must be added at the end, with defaults.
    """

    member_id: str
    instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    rack: str | None = None
    rebalance_timeout_ms: int = 300_000
    names: tuple[str, ...] = ()
    pattern: str = ""
    assignor: str = ""
    epoch: int = JOIN_EPOCH
    previous_epoch: int = JOIN_EPOCH
    assigned: frozenset[Partition] = frozenset()
    revoking: frozenset[Partition] = frozenset()
    target: frozenset[Partition] = frozenset()
    classic: ClassicMemberData | None = None


class ClassicJoin(NamedTuple):
    """A joining classic member, with the partitions that it claims and those that a classic leader assigned to it."""

    member: ConsumerMember
    owned: NamedPartitions
    assigned: NamedPartitions = ()


class AppliedRequest(NamedTuple):
    """A request that has been applied and awaits its response.

    `known` is the member before the request, and `owned` has the partitions that it claims. `needs_assignment` means
    that the response includes the assignment even if it has not changed.
    """

    known: ConsumerMember
    owned: frozenset[Partition] | None
    needs_assignment: bool = False
    is_leaving: bool = False


class ConsumerGroupChange(msgspec.Struct, array_like=True, frozen=True):
    """A delta of a KIP-848 group: the new state of changed `members`, and the ids of `removed` ones.

    `topics` has the id and partition count of each subscribed topic.
    """

    group_id: str
    epoch: int
    target_epoch: int
    topics: tuple[tuple[bytes, int], ...]
    members: tuple[ConsumerMember, ...]
    removed: tuple[str, ...] = ()


@dataclass(slots=True)
class ConsumerGroupState:
    """The replicated state of a KIP-848 group."""

    group_id: str
    epoch: int = 0
    target_epoch: int = 0
    topics: tuple[tuple[bytes, int], ...] = ()
    members: dict[str, ConsumerMember] = field(default_factory=dict[str, ConsumerMember])

    def to_change(self) -> ConsumerGroupChange:
        """Return the complete state as a delta that can be applied to an empty group."""
        members = tuple(self.members.values())
        return ConsumerGroupChange(self.group_id, self.epoch, self.target_epoch, self.topics, members)

    def apply(self, change: ConsumerGroupChange) -> None:
        self.epoch, self.target_epoch, self.topics = change.epoch, change.target_epoch, change.topics
        for member_id in change.removed:
            self.members.pop(member_id, None)
        self.members |= {one.member_id: one for one in change.members}


class TopicMetadata(NamedTuple):
    """The catalog's data for a group's subscriptions: ids by name, partition counts by id, and names by pattern.

    `hidden` has, by member id, the ids of the topics that the member's pattern must not match because of the ACLs.
    """

    ids: Mapping[str, bytes]
    partition_counts: Mapping[bytes, int]
    matches: Mapping[str, Sequence[str]]
    hidden: Mapping[str, frozenset[bytes]] = {}

    def find_subscribed(self, member: ConsumerMember) -> frozenset[bytes]:
        matching = self._find_ids(self.matches.get(member.pattern, ()))
        return self._find_ids(member.names) | matching.difference(self.hidden.get(member.member_id, ()))

    def has_hidden_target(self, member: ConsumerMember) -> bool:
        hidden = self.hidden.get(member.member_id)
        return bool(hidden and (hidden & {topic_id for topic_id, _ in member.target}) - self._find_ids(member.names))

    def _find_ids(self, names: Sequence[str]) -> frozenset[bytes]:
        return frozenset(self.ids[name] for name in names if name in self.ids)


class GroupUpdate:
    """A working copy of a group with changes that are not written yet. A raised error is the member's response."""

    def __init__(self, state: ConsumerGroupState, topics: TopicMetadata, *, members_max: int) -> None:
        self._state = state
        self._topics = topics
        self._members_max = members_max
        self._members = dict(state.members)
        self._epoch = state.epoch
        self._target_epoch = state.target_epoch
        self._owner_counts: Counter[Partition] = Counter()
        for one in self._members.values():
            self._owner_counts.update(one.assigned | one.revoking)

    def to_change(self) -> ConsumerGroupChange | None:
        """Return the delta to replicate, or None if nothing has changed."""
        before = self._state.members
        if not before and not self._members:
            return None
        members = tuple(one for name, one in self._members.items() if before.get(name) is not one)
        removed = tuple(name for name in before if name not in self._members)
        topics = self._list_subscribed_topics()
        epochs = self._epoch, self._target_epoch
        if (
            not members
            and not removed
            and (*epochs, topics)
            == (
                self._state.epoch,
                self._state.target_epoch,
                self._state.topics,
            )
        ):
            return None
        return ConsumerGroupChange(self._state.group_id, *epochs, topics, members, removed)

    def apply_request(self, request: "ConsumerHeartbeat | ClassicJoin") -> AppliedRequest:
        """Apply a heartbeat or a classic member's join.

        After a batch of requests, call `update_targets` once, and then `respond` for each request.

        Raises: UnknownMemberError, FencedMemberEpochError, UnreleasedInstanceIdError, UnsupportedAssignorError,
        GroupMaxSizeReachedError, and for classic members InconsistentGroupProtocolError.
        """
        if isinstance(request, ClassicJoin):
            return self._apply_classic_join(request)
        if request.epoch < JOIN_EPOCH:
            self._leave(request)
            return AppliedRequest(ConsumerMember(request.member_id, epoch=request.epoch), None, is_leaving=True)
        if request.assignor and request.assignor not in ASSIGNORS:
            raise UnsupportedAssignorError(
                f"The assignor {request.assignor!r} is not supported. Use one of: {', '.join(ASSIGNORS)}."
            )
        is_joining = request.epoch == JOIN_EPOCH
        known = (
            self._find_or_create_member(request.member_id, request.instance_id)
            if is_joining
            else self._validate_member(request)
        )
        self._update_member(known, _apply_heartbeat(known, request))
        # An older epoch means that the last response, with its assignment, was lost.
        needs_assignment = is_joining or request.owned is not None or request.epoch != known.epoch
        return AppliedRequest(known, request.owned, needs_assignment=needs_assignment)

    def respond(self, applied: AppliedRequest) -> HeartbeatResult:
        """Move a member one step towards its target assignment, and return its heartbeat response.

        Raises: UnknownMemberError if the member has since left or got another id.
        """
        known = applied.known
        if applied.is_leaving:
            return HeartbeatResult(known.member_id, known.epoch)
        if (member := self._members.get(known.member_id)) is None:
            raise UnknownMemberError(f"{known.member_id!r} is no longer a member of group {self._state.group_id!r}.")
        after = self._reconcile(member, applied.owned)
        self._put(after)
        needs_assignment = applied.needs_assignment or after.assigned != known.assigned
        return HeartbeatResult(after.member_id, after.epoch, after.assigned if needs_assignment else None)

    def _apply_classic_join(self, join: ClassicJoin) -> AppliedRequest:
        member, classic = join.member, join.member.classic
        assert classic is not None, f"{member.member_id!r} is not a classic member."
        shared = {name for name, _ in classic.protocols}
        for other in self._members.values():
            is_same = other.member_id == member.member_id or other.instance_id == member.instance_id is not None
            if other.classic is not None and not is_same:
                shared &= {name for name, _ in other.classic.protocols}
        if not shared:
            # The classic members need a common protocol in case all KIP-848 members leave.
            raise InconsistentGroupProtocolError(
                f"Member {member.member_id!r} has no protocol in common with the group's other classic members."
            )
        known = self._find_or_create_member(member.member_id, member.instance_id, is_classic=True)
        self._update_member(known, _merge_classic_join(known, member))
        return AppliedRequest(known, self._resolve_partitions(join.owned), needs_assignment=True)

    def adopt(self, generation: int, members: Sequence[ClassicJoin]) -> None:
        """Take over the members of a classic group.

        Each keeps the partitions that it may own until it releases them.
        """
        assert not self._members, f"Group {self._state.group_id!r} is not a classic group."
        self._epoch = self._target_epoch = max(self._epoch, generation)
        taken = frozenset[Partition]().union(*(self._resolve_partitions(one.assigned) for one in members))
        for member, owned, assigned in members:
            # A claim does not count for partitions that have since been assigned to another member.
            claimed = self._resolve_partitions(owned) - taken
            taken |= claimed
            current = self._resolve_partitions(assigned) | claimed
            self._put(
                msgspec.structs.replace(
                    member, epoch=generation, previous_epoch=generation, assigned=current, target=current
                )
            )

    @property
    def is_classic(self) -> bool:
        """Whether no member uses the KIP-848 protocol."""
        return all(one.classic is not None for one in self._members.values())

    @property
    def topic_ids(self) -> Mapping[str, bytes]:
        return self._topics.ids

    def downgrade(self) -> Sequence[ConsumerMember]:
        """Return the members with which the group reverts to the classic protocol. Brand-new members must rejoin."""
        assert self.is_classic, f"Group {self._state.group_id!r} still has KIP-848 members."
        for member_id in self._members.keys() - self._state.members.keys():
            self.remove(member_id)
        return tuple(self._members.values())

    def update_targets(self) -> None:
        """Run the assignor if the members, their subscriptions or the subscribed topics have changed."""
        is_revoked = any(map(self._topics.has_hidden_target, self._members.values()))
        if (is_revoked or self._list_subscribed_topics() != self._state.topics) and self._epoch == self._state.epoch:
            self._epoch += 1
        if self._epoch == self._target_epoch:
            return
        subscribers = [
            Subscriber(name, self._topics.find_subscribed(one), one.target) for name, one in self._members.items()
        ]
        chosen = Counter(one.assignor for one in self._members.values() if one.assignor).most_common(1)
        assign = ASSIGNORS[chosen[0][0] if chosen else next(iter(ASSIGNORS))]
        for name, target in assign(subscribers, self._topics.partition_counts).items():
            if target != self._members[name].target:
                self._put(msgspec.structs.replace(self._members[name], target=target))
        self._target_epoch = self._epoch

    def remove(self, member_id: str) -> None:
        """Remove a member that left, whose session expired, or that was too slow to revoke partitions."""
        if (member := self._members.pop(member_id, None)) is not None:
            self._owner_counts.subtract(member.assigned | member.revoking)
            self._epoch += 1

    def _update_member(self, known: ConsumerMember, member: ConsumerMember) -> None:
        """Store a member's new state, and bump the group epoch if its subscription or assignor differs from `known`."""
        is_changed = (known.names, known.pattern, known.assignor) != (member.names, member.pattern, member.assignor)
        # Epoch 0 means "join" in requests, so a group with members must have a higher one.
        self._epoch += is_changed or not self._epoch
        self._put(member)

    def _resolve_partitions(self, partitions: NamedPartitions) -> frozenset[Partition]:
        """Convert (topic name, index) pairs to (topic id, index), skipping topics that do not exist."""
        ids = self._topics.ids
        return frozenset((ids[topic], index) for topic, index in partitions if topic in ids)

    def _put(self, member: ConsumerMember) -> None:
        before = self._members.get(member.member_id)
        if before is member:
            return
        if before is not None:
            self._owner_counts.subtract(before.assigned | before.revoking)
        self._owner_counts.update(member.assigned | member.revoking)
        self._members[member.member_id] = member

    def _leave(self, heartbeat: ConsumerHeartbeat) -> None:
        if (known := self._members.get(heartbeat.member_id)) is None:
            raise UnknownMemberError(heartbeat.member_id)
        if heartbeat.epoch == STATIC_LEAVE_EPOCH and known.instance_id is not None:
            # The static member is expected back, so it keeps its assignment until its session expires.
            self._put(msgspec.structs.replace(known, epoch=STATIC_LEAVE_EPOCH, revoking=frozenset()))
        else:
            self.remove(heartbeat.member_id)

    def _find_or_create_member(
        self, member_id: str, instance_id: str | None, *, is_classic: bool = False
    ) -> ConsumerMember:
        if (known := self._members.get(member_id)) is not None:
            return known
        if instance_id is not None:
            for other in self._members.values():
                if other.instance_id != instance_id:
                    continue
                # Classic members do not announce a temporary leave, so a new member with the instance id replaces them.
                if other.epoch != STATIC_LEAVE_EPOCH and other.classic is None and not is_classic:
                    raise UnreleasedInstanceIdError(
                        f"The group instance id {instance_id!r} is still in use by member {other.member_id}."
                    )
                # This is the same member under a new id, so no partitions need to be revoked.
                del self._members[other.member_id]
                self._owner_counts.subtract(other.assigned | other.revoking)
                return msgspec.structs.replace(other, member_id=member_id, epoch=JOIN_EPOCH)
        if len(self._members) >= self._members_max:
            raise GroupMaxSizeReachedError(
                f"Group {self._state.group_id!r} has reached the limit of {self._members_max} members."
            )
        return ConsumerMember(member_id, instance_id)

    def _validate_member(self, heartbeat: ConsumerHeartbeat) -> ConsumerMember:
        known = self._members.get(heartbeat.member_id)
        if known is None or not _matches_instance(known, heartbeat) or known.classic is not None:
            raise UnknownMemberError(f"{heartbeat.member_id!r} is not a member of group {self._state.group_id!r}.")
        has_lost_response = (
            heartbeat.epoch == known.previous_epoch and (heartbeat.owned or frozenset()) <= known.assigned
        )
        if heartbeat.epoch != known.epoch and not has_lost_response:
            raise FencedMemberEpochError(
                f"Member {heartbeat.member_id!r} sent epoch {heartbeat.epoch}, but its current epoch is"
                f" {known.epoch}. It must rejoin."
            )
        return known

    def _reconcile(self, member: ConsumerMember, owned: frozenset[Partition] | None) -> ConsumerMember:
        """Return the member one step closer to its target: it first revokes partitions, then acquires free ones."""
        current, revoking = member.assigned, member.revoking
        if revoking and (owned is None or owned & revoking):
            return member
        if leaving := current - member.target:
            if owned is None or owned & leaving:
                return msgspec.structs.replace(member, assigned=current & member.target, revoking=leaving)
            current &= member.target
        own = member.assigned | revoking
        free = frozenset(one for one in member.target - current if self._owner_counts[one] <= (one in own))
        assigned = current | free
        epoch = self._target_epoch
        if (assigned, frozenset(), epoch) == (member.assigned, revoking, member.epoch):
            return member
        previous = member.previous_epoch if epoch == member.epoch else member.epoch
        return msgspec.structs.replace(
            member, assigned=assigned, revoking=frozenset(), epoch=epoch, previous_epoch=previous
        )

    def _list_subscribed_topics(self) -> tuple[tuple[bytes, int], ...]:
        counts = self._topics.partition_counts
        subscribed = frozenset[bytes]().union(*(self._topics.find_subscribed(one) for one in self._members.values()))
        return tuple(sorted((topic_id, counts[topic_id]) for topic_id in subscribed))


def _matches_instance(known: ConsumerMember, heartbeat: ConsumerHeartbeat) -> bool:
    """Return whether a heartbeat's instance id matches the member's. It may be omitted after the first time."""
    return heartbeat.instance_id in {None, known.instance_id}


def _apply_heartbeat(known: ConsumerMember, heartbeat: ConsumerHeartbeat) -> ConsumerMember:
    if known.classic is not None:
        # The member uses the KIP-848 protocol from now on.
        known = msgspec.structs.replace(known, classic=None)
    names = None if heartbeat.names is None else tuple(sorted(set(heartbeat.names)))
    reported = {
        "names": names,
        "pattern": heartbeat.pattern,
        "assignor": heartbeat.assignor,
        "rack": heartbeat.rack,
        "client_id": heartbeat.client_id or None,
        "client_host": heartbeat.client_host or None,
        "rebalance_timeout_ms": None if heartbeat.rebalance_timeout_ms < 0 else heartbeat.rebalance_timeout_ms,
    }
    changed = {name: value for name, value in reported.items() if value is not None and getattr(known, name) != value}
    return msgspec.structs.replace(known, **changed) if changed else known


def _merge_classic_join(known: ConsumerMember, member: ConsumerMember) -> ConsumerMember:
    """Return a rejoining classic member's new details, combined with its existing epochs and assignments."""
    reported = msgspec.structs.replace(
        member,
        epoch=known.epoch,
        previous_epoch=known.previous_epoch,
        assigned=known.assigned,
        revoking=known.revoking,
        target=known.target,
    )
    return known if reported == known else reported


def try_idle_response(state: ConsumerGroupState, heartbeat: ConsumerHeartbeat) -> HeartbeatResult | None:
    """Return the response to a heartbeat that changes nothing and comes from a reconciled member, or else None.

    This is the fast path for most heartbeats.
    """
    member = state.members.get(heartbeat.member_id)
    if member is None or member.classic is not None or heartbeat.owned is not None:
        return None
    is_known = (
        heartbeat.epoch == member.epoch
        and _matches_instance(member, heartbeat)
        and _apply_heartbeat(member, heartbeat) is member
    )
    is_reconciled = state.epoch == state.target_epoch and _is_settled(member, state)
    return HeartbeatResult(member.member_id, member.epoch) if is_known and is_reconciled else None


def is_settled(state: ConsumerGroupState) -> bool:
    """Return whether the target assignment is current and every member has reached it."""
    return state.epoch == state.target_epoch and all(_is_settled(one, state) for one in state.members.values())


def _is_settled(member: ConsumerMember, state: ConsumerGroupState) -> bool:
    return not member.revoking and member.assigned == member.target and member.epoch == state.target_epoch


def iter_owned_partitions(state: ConsumerGroupState) -> Iterator[Partition]:
    for one in state.members.values():
        yield from one.assigned | one.revoking


def describe_group(state: ConsumerGroupState) -> GroupDescription:
    """Describe a KIP-848 group for group listings and describe requests."""
    if not state.members:
        state_name = "Empty"
    elif state.epoch > state.target_epoch:
        state_name = "Assigning"
    else:
        state_name = "Stable" if is_settled(state) else "Reconciling"
    chosen = Counter(one.assignor for one in state.members.values() if one.assignor).most_common(1)
    return GroupDescription(
        group_id=state.group_id,
        state=state_name,
        protocol_type=CONSUMER_PROTOCOL,
        protocol=chosen[0][0] if chosen else next(iter(ASSIGNORS)),
        generation=state.epoch,
        members=tuple(
            MemberDescription(
                member_id=one.member_id,
                instance_id=one.instance_id,
                client_id=one.client_id,
                client_host=one.client_host,
                metadata=b"",
                assignment=b"",
            )
            for one in state.members.values()
        ),
        kind="consumer",
        target_generation=state.target_epoch,
        assigned=tuple(
            AssignedMember(
                one.member_id,
                one.instance_id,
                one.rack,
                one.epoch,
                one.client_id,
                one.client_host,
                one.names,
                one.pattern,
                sorted(one.assigned),
                sorted(one.target),
                one.classic is not None,
            )
            for one in state.members.values()
        ),
    )
