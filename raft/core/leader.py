"""The leader role: log replication, commitment, ReadIndex, leadership transfer and membership changes.

A `LeaderRole` is created when an election is won and discarded on stepping down, so no state outlives its term.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

from ..configuration import Configuration, Peer, encode_configuration
from ..interfaces import Buffer, Index, MemberProgress, NodeId, Proposal
from ..storage.entries import COMMANDS, COPIED_BYTES_MAX, Entry, EntryKind, as_batch, make_tuple, new_entry
from .conf_change import next_configuration
from .messages import (
    NO_INDEX,
    AppendRequest,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallResponse,
    Outgoing,
    ReadRequest,
    ReadResponse,
    TimeoutNow,
)
from .read_index import ConfirmedRead, ReadRounds
from .state import CoreState
from .unstable_log import UnstableLog

PROBE_BYTES_MAX = 64 << 10
# Idle heartbeats before a group becomes quiescent. Each change of the quiescent set makes both nodes process all of its
# groups again.
IDLE_HEARTBEATS_MIN = 5


class LeaderRole:
    """The leader's state for one term.

    `is_ready` is set once the term's no-op is applied, and with it every entry committed in earlier terms.
    """

    def __init__(self, state: CoreState, no_op: Index, now_ms: int) -> None:
        self._state = state
        self._members: dict[NodeId, Progress] = {}
        self._rounds = ReadRounds()
        # The followers that serve reads -> the time until which they are notified of each commit.
        self._readers: dict[NodeId, int] = {}
        self._target: Configuration | None = None
        self._caught_up: set[NodeId] = set()
        self._committed_at_heartbeat = state.committed
        self._was_late = False
        self._idle_heartbeats = 0
        self._probe_bytes = min(PROBE_BYTES_MAX, state.timings.append_bytes_max)
        self._transfer_due_ms = 0
        self.no_op = no_op
        self.is_ready = False
        self.transfer_to: NodeId | None = None
        self._heartbeat_due_ms = now_ms + state.timings.heartbeat_ms
        self.on_membership(now_ms)
        self._send_heartbeats()

    # Members

    def on_membership(self, now_ms: int) -> None:
        """Track the progress of the members of a new configuration, and forget the members that it removed."""
        state = self._state
        current = state.configurations.current
        assert current is not None, "A leader must have a configuration."
        known, self._members = self._members, {}
        for peer in current.peers:
            if peer.node_id == state.node_id:
                continue
            progress = known.get(peer.node_id)
            if progress is None or progress.disk_id != peer.disk_id:
                progress = Progress(peer.node_id, peer.disk_id, Index(state.unstable.last + 1), now_ms)
            progress.is_voter = peer in current.voters
            self._members[peer.node_id] = progress
        if self.transfer_to not in state.configurations.voters:
            self.transfer_to = None

    def progress(self, now_ms: int) -> list[MemberProgress]:
        return list_progress(self._state, self._members.values(), now_ms)

    def record_activity(self, node: NodeId, now_ms: int) -> None:
        member = self._members.get(node)
        if member is not None:
            member.seen_ms = now_ms

    def accept_idle_response(self, node: NodeId, round_: int, now_ms: int) -> bool:
        member = self._members.get(node)
        if member is None or self._rounds.confirmed != self._rounds.newest:
            return False
        member.seen_ms = now_ms
        member.round = max(member.round, round_)
        return True

    def on_peer_up(self, node: NodeId) -> None:
        member = self._members.get(node)
        if member is not None:
            member.on_link_up(self._state.unstable.last)

    def on_peer_down(self, node: NodeId) -> None:
        member = self._members.get(node)
        if member is not None:
            member.on_link_down()

    # Heartbeats and quiescence

    @property
    def due_ms(self) -> int | None:
        """The time of the next heartbeat, or None if the group has no other members."""
        return self._heartbeat_due_ms if self._members else None

    def on_heartbeat_timer(self, now_ms: int, *, is_late: bool, is_quorum_alive: bool = False) -> bool:
        """Send a heartbeat to all members. Return False if the leader has lost its quorum and must step down.

        This is etcd's CheckQuorum: a majority must have responded within the election timeout, or within `stall_ms` if
        liveness heartbeats show that it is alive.
        """
        state = self._state
        self._heartbeat_due_ms = now_ms + state.timings.heartbeat_ms
        # Responses may be waiting in the sockets while the local event loop is stalled, so one late tick is excused.
        is_excused = is_late and not self._was_late
        self._was_late = is_late
        if not is_excused and not self._hears_majority(now_ms, is_quorum_alive=is_quorum_alive):
            return False
        if self.transfer_to is not None:
            self._continue_transfer(now_ms)
        if self._rounds.has_unsent:
            self._rounds.begin_round()
        if self._readers:
            self._readers = {node: until_ms for node, until_ms in self._readers.items() if now_ms < until_ms}
        self._send_heartbeats()
        for member in self._members.values():
            self._retry_if_stalled(member)
            has_caught_up = member.state is ProgressState.REPLICATE and member.match >= self._committed_at_heartbeat
            if not member.is_voter and has_caught_up:
                self._caught_up.add(member.node_id)
            else:
                self._caught_up.discard(member.node_id)
        self._committed_at_heartbeat = state.committed
        return True

    def _hears_majority(self, now_ms: int, *, is_quorum_alive: bool) -> bool:
        timings = self._state.timings
        oldest_ms = now_ms - (timings.stall_ms if is_quorum_alive else timings.election_ms)
        active = sum(1 for member in self._members.values() if member.is_voter and member.seen_ms > oldest_ms)
        return active + self._state.configurations.is_voter >= self._state.configurations.quorum

    def quiescent_heartbeats(self, now_ms: int, is_up: Callable[[NodeId], bool]) -> Sequence[Outgoing]:
        """Return the heartbeats to repeat to reachable members while quiescent. Call this once per heartbeat.

        The result is empty unless the group has been idle for `IDLE_HEARTBEATS_MIN` heartbeats.
        """
        self._idle_heartbeats = self._idle_heartbeats + 1 if self._is_idle(now_ms, is_up) else 0
        if self._idle_heartbeats < IDLE_HEARTBEATS_MIN:
            return ()
        heartbeat = Heartbeat(self._state.term, self._state.committed, self._rounds.newest)
        return [Outgoing(node, heartbeat) for node in self._members if is_up(node)]

    def _is_idle(self, now_ms: int, is_up: Callable[[NodeId], bool]) -> bool:
        state, rounds, target = self._state, self._rounds, self._target
        is_changing = target is not None and not state.configurations.has_members(target.voters, target.learners)
        is_reading = rounds.confirmed != rounds.newest or rounds.needs_round
        if not self.is_ready or self.transfer_to is not None or is_changing or is_reading:
            return False
        last, oldest_ms = state.unstable.last, now_ms - 2 * state.timings.heartbeat_ms
        reachable = [member for member in self._members.values() if is_up(member.node_id)]
        are_caught_up = all(member.is_caught_up(last) and member.seen_ms > oldest_ms for member in reachable)
        voters = sum(member.is_voter for member in reachable) + state.configurations.is_voter
        return (
            are_caught_up
            and state.committed == state.unstable.persisted == last
            and voters >= state.configurations.quorum
        )

    def wake(self, last_seen_ms: Mapping[NodeId, int], heartbeat_due_ms: int) -> None:
        for node, seen_ms in last_seen_ms.items():
            member = self._members[node]
            member.seen_ms = max(member.seen_ms, seen_ms)
        self._heartbeat_due_ms = heartbeat_due_ms
        self._idle_heartbeats = 0

    def _retry_if_stalled(self, member: Progress) -> None:
        """Retry replication to a member that made no progress since the last heartbeat, since messages can be lost."""
        if member.state is ProgressState.PROBE:
            member.is_paused = False
        elif member.state is ProgressState.INSTALL:
            self._state.send_install_request(member.node_id)
        elif member.next < self._state.log.first_index:
            self._install(member)
        elif member.in_flight and member.match == member.match_at_heartbeat:
            self._state.send(member.node_id, self._request(Index(member.next - 1), ()))
        member.match_at_heartbeat = member.match

    def _send_heartbeats(self) -> None:
        state = self._state
        term, committed, round_ = state.term, state.committed, self._rounds.newest
        for member in self._members.values():
            state.send(member.node_id, Heartbeat(term, min(member.match, committed), round_))

    # Replication

    def send_appends(self) -> None:
        """Send each member the entries that it lacks. Members that need the same entries share one request object."""
        log_last = self._state.log.last_index
        requests: dict[Index, tuple[AppendRequest, int]] = {}
        for member in self._members.values():
            state = member.state
            if state is ProgressState.REPLICATE:
                while member.next <= log_last and member.in_flight_bytes < self._state.timings.window_bytes:
                    if not self._send_next(member, requests):
                        break
            elif state is ProgressState.PROBE and not member.is_paused:
                self._send_probe(member, log_last)
        if self._rounds.needs_round:
            self._rounds.begin_round()
            self._send_heartbeats()
        if self._readers or self._state.timings.notifies_all_commits:
            self._send_commit_notices()

    def _send_commit_notices(self) -> None:
        """Send a heartbeat to each notified follower that has entries which it does not know to be committed."""
        state = self._state
        for node in self._members if state.timings.notifies_all_commits else self._readers:
            member = self._members.get(node)
            if member is not None and (committed := min(member.match, state.committed)) > member.notified:
                member.notified = committed
                state.send(node, Heartbeat(state.term, committed, self._rounds.newest))

    def _send_next(self, member: Progress, requests: dict[Index, tuple[AppendRequest, int]]) -> bool:
        first = member.next
        cached = requests.get(first)
        if cached is None:
            if first < self._state.log.first_index:
                self._install(member)
                return False
            entries = self._state.log.entries(first, self._state.timings.append_bytes_max)
            cached = requests[first] = self._request(Index(first - 1), entries), as_batch(entries).total_bytes
        request, size = cached
        self._state.send(member.node_id, request)
        member.on_sent(Index(first + len(request.entries) - 1), size)
        member.notified = request.committed
        return True

    def _send_probe(self, member: Progress, log_last: Index) -> None:
        state = self._state
        if member.next < state.log.first_index:
            self._install(member)
            return
        entries = state.log.entries(member.next, self._probe_bytes) if member.next <= log_last else ()
        if member.next - 1 <= log_last:
            state.send(member.node_id, self._request(Index(member.next - 1), entries))
            member.is_paused = True

    def _request(self, prev_index: Index, entries: Sequence[Entry]) -> AppendRequest:
        state = self._state
        prev_term = state.unstable.term(prev_index)
        return AppendRequest(state.term, prev_index, prev_term, state.committed, self._rounds.newest, entries)

    def _install(self, member: Progress) -> None:
        member.probe_from(member.next)
        member.state = ProgressState.INSTALL
        self._state.send_install_request(member.node_id)

    def on_append_response(self, sender: NodeId, response: AppendResponse, now_ms: int) -> bool:
        """Update the sender's progress from its response. Return whether the commit index may advance."""
        member = self._members.get(sender)
        if member is None:
            return False
        member.seen_ms = now_ms
        if response.is_rejected:
            # Only an acceptance confirms a round of reads. That delays a read until the next response at most.
            self._on_rejected(member, response)
            return False
        self._on_round(member, response.round)
        assert response.index <= self._state.unstable.last, (
            f"Node {sender} acknowledged entry {response.index}, but the log ends at {self._state.unstable.last}."
        )
        has_advanced = response.index > member.match
        member.on_accepted(response.index)
        if has_advanced and sender == self.transfer_to:
            self._send_timeout_now_if_caught_up()
        return has_advanced and member.is_voter

    def _on_rejected(self, member: Progress, response: AppendResponse) -> None:
        member.on_rejected(response, self._state.unstable)

    def on_heartbeat_response(self, sender: NodeId, response: HeartbeatResponse, now_ms: int) -> None:
        member = self._members.get(sender)
        if member is not None:
            member.seen_ms = now_ms
            self._on_round(member, response.round)

    def on_install_response(self, sender: NodeId, response: InstallResponse, now_ms: int) -> bool:
        """Update the sender's progress after it installed a snapshot. Return whether the commit index may advance."""
        self.record_activity(sender, now_ms)
        member = self._members.get(sender)
        if member is None or response.index > self._state.unstable.last:
            return False
        has_advanced = response.index > member.match
        if member.state is ProgressState.INSTALL:
            member.match = max(member.match, response.index)
            member.probe_from(Index(response.index + 1))
        return has_advanced and member.is_voter

    def propose(self, body: Sequence[Buffer], size: int) -> Proposal:
        """Append a command to the log. A small body is copied unless it is immutable."""
        term, unstable = self._state.hard_state.term, self._state.unstable
        if size > COPIED_BYTES_MAX:
            return make_tuple(Proposal, self.append(COMMANDS, body, size)[:2])
        first = body[0] if len(body) == 1 else None
        return make_tuple(Proposal, (term, unstable.propose(term, first if type(first) is bytes else b"".join(body))))

    def append(self, kind: EntryKind, body: Sequence[Buffer], size: int) -> Entry:
        state = self._state
        entry = new_entry(state.hard_state.term, Index(state.unstable.last + 1), kind, size, body)
        state.unstable.append_own(entry)
        return entry

    def commit(self, now_ms: int) -> bool:
        """Advance the commit index to the quorum's match index. Return False if the leader must step down.

        It must step down when the entry that removes it from the voters commits. Entries of earlier terms commit only
        together with a later entry of this term (Raft paper, section 5.4.2).
        """
        state = self._state
        index = self.majority_match()
        if index <= state.committed or index < self.no_op:
            return True
        state.commit_to(index)
        if state.configurations.index <= index:
            if not state.configurations.is_voter:
                return False
            self.continue_conf_change(now_ms)
        return True

    def majority_match(self) -> Index:
        return majority_match(self._state, self._members.values())

    # Reads

    def add_read(self, requester: NodeId, context: Hashable) -> None:
        self._rounds.add(requester, context, self._state.committed)

    def on_read_request(self, sender: NodeId, request: ReadRequest, now_ms: int) -> None:
        """Queue a follower's ReadIndex request. A leader that is not ready ignores it, and the follower retries."""
        if self.is_ready and sender in self._members:
            self.record_activity(sender, now_ms)
            self.add_read(sender, request.context)
            if notice_ms := self._state.timings.commit_notice_ms:
                self._readers[sender] = now_ms + notice_ms

    def _on_round(self, member: Progress, round_: int) -> None:
        member.round = max(member.round, round_)

    def confirmed_reads(self) -> Sequence[ConfirmedRead]:
        """Return the local reads that a quorum has confirmed, and send responses for confirmed follower reads."""
        rounds, state = self._rounds, self._state
        if rounds.confirmed == rounds.newest:
            return ()
        own: list[ConfirmedRead] = []
        for read in rounds.confirm(majority_round(state, self._members.values(), rounds.newest)):
            if read.requester == state.node_id:
                own.append(ConfirmedRead(read.context, read.index))
                continue
            member = self._members.get(read.requester)
            if member is not None and isinstance(read.context, int):
                # Send the commit index now, so that the follower can apply up to the read index before the next
                # heartbeat.
                committed = min(member.match, state.committed)
                state.send(read.requester, Heartbeat(state.term, committed, rounds.newest))
                state.send(read.requester, ReadResponse(state.term, read.context, read.index))
                if committed < read.index:
                    # The follower is still writing the entries. It is notified when it acknowledges them.
                    self._readers.setdefault(read.requester, 0)
        return own

    def own_read_contexts(self) -> Sequence[Hashable]:
        return self._rounds.own_contexts(self._state.node_id)

    # Leadership transfer

    def transfer(self, to: NodeId, now_ms: int) -> None:
        """Start a leadership transfer. Raises: ValueError if `to` is not one of the other voters."""
        if to == self._state.node_id or to not in self._state.configurations.voters:
            raise ValueError(
                f"Node {to} is not one of the other voters. The voters are {self._state.configurations.voters}."
            )
        if self.transfer_to != to:
            self.transfer_to = to
            self._transfer_due_ms = now_ms + self._state.timings.election_ms
            self._send_timeout_now_if_caught_up()

    def _continue_transfer(self, now_ms: int) -> None:
        if now_ms >= self._transfer_due_ms:
            self.transfer_to = None
        else:
            self._send_timeout_now_if_caught_up()

    def _send_timeout_now_if_caught_up(self) -> None:
        member = self._members[self.transfer_to] if self.transfer_to is not None else None
        if member is not None and member.match == self._state.unstable.last:
            self._state.send(member.node_id, TimeoutNow(self._state.term))

    def transfer_after_removal(self) -> None:
        """Tell the most up-to-date voter to campaign immediately, because this leader is no longer a voter."""
        transfer_to_best_voter(self._state, self._members.values())

    # Membership changes

    def set_target_configuration(self, voters: Sequence[Peer], learners: Sequence[Peer]) -> None:
        assert voters, "A group needs at least one voter."
        self._target = Configuration(voters=tuple(voters), learners=tuple(learners))

    def continue_conf_change(self, now_ms: int) -> None:
        """Append the next configuration of a membership change, if the previous one is committed.

        An entry of the leader's own term must also have committed first (Raft thesis, section 4.1).
        """
        state, target = self._state, self._target
        is_settled = self.is_ready and state.configurations.index <= state.committed
        if target is None or not is_settled or self.transfer_to is not None:
            return
        current = state.configurations.current
        assert current is not None, "A leader must have a configuration."
        configuration = next_configuration(current, target, self._caught_up, state.node_id)
        if configuration is not None:
            self.append_configuration(configuration, now_ms)

    def append_configuration(self, configuration: Configuration, now_ms: int) -> None:
        """Append a configuration entry, which takes effect immediately, before it is committed."""
        body = encode_configuration(configuration)
        entry = self.append(EntryKind.CONFIGURATION, (body,), len(body))
        self._state.configurations.append(entry.index, configuration)
        self.on_membership(now_ms)


class ProgressState(Enum):
    """How the leader replicates to a follower.

    - PROBE: the point where the logs match is unknown, so one request is sent at a time.
    - REPLICATE: requests are pipelined up to a window of bytes, and `next` never decreases.
    - INSTALL: the entries that the follower needs have been deleted, so it fetches a snapshot.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    INSTALL = "install"


@dataclass(slots=True)
class Progress:
    """The leader's replication state for one other member, after etcd-io/raft's `tracker/progress.go`.

    The member's durable log matches the leader's up to `match`, and `match < next`. `round` is the last read round that
    the member acknowledged, and `notified` is the commit index in its last entries or commit notice.
    """

    node_id: NodeId
    disk_id: str
    next: Index
    seen_ms: int
    is_voter: bool = False
    match: Index = NO_INDEX
    state: ProgressState = ProgressState.PROBE
    is_paused: bool = False
    round: int = 0
    notified: Index = NO_INDEX
    install_due_ms: int = 0
    in_flight_bytes: int = 0
    in_flight: deque[tuple[Index, int]] = field(default_factory=deque[tuple[Index, int]])
    match_at_heartbeat: Index = NO_INDEX

    def probe_from(self, next_index: Index) -> None:
        """Enter the PROBE state at `next_index`, and forget the requests in flight."""
        self.state = ProgressState.PROBE
        self.is_paused = False
        self.next = next_index
        self.in_flight.clear()
        self.in_flight_bytes = 0

    def on_rejected(self, response: AppendResponse, unstable: UnstableLog) -> None:
        """Go back to the last index at which the logs may match, and probe from there.

        This can lower `match`, because the member may have lost entries that it once acknowledged.
        """
        if self.state is ProgressState.INSTALL:
            return
        if self.state is ProgressState.PROBE and response.index != self.next - 1:
            return  # a stale response to an earlier probe
        floor = unstable.floor
        matched = Index(floor - 1)
        if response.hint_index >= floor and unstable.term(floor) <= response.hint_term:
            matched = unstable.find_conflict_by_term(response.hint_term, response.hint_index, floor)
        self.match = min(self.match, max(matched, Index(0)))
        self.probe_from(Index(matched + 1))

    def on_link_up(self, last: Index) -> None:
        """Probe again after a reconnect, because messages were lost and the member may have lost entries."""
        self.probe_from(Index(last + 1))

    def on_link_down(self) -> None:
        if self.state is ProgressState.REPLICATE:
            self.probe_from(Index(self.match + 1))

    def is_caught_up(self, last: Index) -> bool:
        """Return whether the member has all entries up to `last`, with no request in flight."""
        return self.state is ProgressState.REPLICATE and self.match == last and not self.in_flight

    def on_sent(self, last: Index, size: int) -> None:
        self.next = Index(last + 1)
        self.in_flight.append((last, size))
        self.in_flight_bytes += size

    def on_accepted(self, index: Index) -> None:
        """Record that the member has all entries up to `index` on disk."""
        self.match = max(self.match, index)
        if self.state is not ProgressState.REPLICATE:
            self.probe_from(Index(self.match + 1))
            self.state = ProgressState.REPLICATE
            return
        self.next = max(self.next, Index(self.match + 1))
        while self.in_flight and self.in_flight[0][0] <= index:
            self.in_flight_bytes -= self.in_flight.popleft()[1]


def majority_round(state: CoreState, members: Iterable[Progress], own_round: int) -> int:
    """Return the highest read round that a majority of the voters has acknowledged."""
    rounds = [member.round for member in members if member.is_voter]
    if state.configurations.is_voter:
        rounds.append(own_round)
    rounds.sort()
    return rounds[(len(rounds) - 1) // 2]


def majority_match(state: CoreState, others: Iterable[Progress]) -> Index:
    """Return the highest index that is durable on a majority of the voters. The leader counts only its durable log."""
    matches = [member.match for member in others if member.is_voter]
    if state.configurations.is_voter:
        matches.append(state.unstable.persisted)
    matches.sort()
    return matches[(len(matches) - 1) // 2]


def list_progress(state: CoreState, others: Iterable[Progress], now_ms: int) -> list[MemberProgress]:
    """Return the replication progress of all members, starting with the leader."""
    own = MemberProgress(state.node_id, state.configurations.is_voter, state.unstable.persisted, is_live=True)
    oldest_ms = now_ms - state.timings.election_ms
    return [own] + [
        MemberProgress(member.node_id, member.is_voter, member.match, member.seen_ms > oldest_ms) for member in others
    ]


def transfer_to_best_voter(state: CoreState, others: Iterable[Progress]) -> None:
    """Send TimeoutNow to the voter with the highest match index, so that it campaigns immediately."""
    best = max((member for member in others if member.is_voter), key=lambda member: member.match)
    state.send(best.node_id, TimeoutNow(state.term))
