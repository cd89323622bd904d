"""The Raft state machine of one member, without I/O, modelled on etcd-io/raft's `RawNode`.

Messages, ticks and disk completions go in; a `Ready` and messages come out. The source is Ongaro's thesis, "Consensus:
Bridging Theory and Practice" (2014).

On either engine, the driver (`Group`) must do the following, in this order:

1. Persist. Process each `Ready` before taking the next: save `hard_state`, truncate the log after `truncate_to`, and
  append `append`. The driver does not wait for the disk, but the disk must keep this order. No entry may become durable
  before its term, or before the truncation that precedes it.
2. Notify. Complete the reads, report the role changes, and start a snapshot download. These are already decided.
3. Send the result of `take_messages`. The log must hold the entries of the `Ready` by now, because append requests are
  read from it. The core itself holds back the messages that must wait for the disk.
4. Apply entries up to `committed`, in order, and call `on_applied`. They are all durable on this member, so a
  checkpoint is never ahead of the log.
5. Advance. Report what has become durable, in disk order (`on_hard_state_persisted`, `on_persisted`). This releases
  votes and acknowledgements, and commits entries. The results appear in the next `Ready`.

The core keeps these invariants:

- A term is durable before the member acts in it, and a vote is durable before it is sent.
- An entry is acknowledged, or counted by its own leader, only when it is durable.
- Only entries of the leader's own term are committed by counting replicas.
- A follower commits no further than its log has been verified against the leader's.
- The log is truncated only at a real conflict, and committed entries never are.
- Only entries that are durable on this member are given to the state machine.
- A leader serves reads and admits writes only after its term's no-op is applied.
- The body of a command is opaque to the core.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence

import msgspec

from ..configuration import Configuration, Peer
from ..errors import LogBusyError, NotLeaderError
from ..interfaces import Buffer, Index, MemberProgress, NodeId, Proposal, Role, RoleChange, Term
from ..storage.entries import Entry, EntryKind
from ..storage.hard_state import HardState
from .codec import HeartbeatResponseRow, HeartbeatRow
from .conf_change import ConfigurationHistory
from .follower import FollowerRole
from .leader import LeaderRole
from .leader_election import Campaign, ElectionTimer, VoteGranter, campaign_delay_ms, probe_for_removal
from .messages import (
    AppendRequest,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallRequest,
    InstallResponse,
    Outgoing,
    PreVoteRequest,
    PreVoteResponse,
    RaftMessage,
    ReadRequest,
    ReadResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from .read_index import ConfirmedRead, ForwardedReads
from .state import CoreConfig, CoreState, Randomness, SnapshotInstall
from .unstable_log import LogView, UnstableLog


class Ready(msgspec.Struct, frozen=True, kw_only=True):
    """The work that the driver must do next, in field order.

    The log is to be truncated after `truncate_to`, and entries are to be applied up to `committed`.
    """

    hard_state: HardState | None
    truncate_to: Index | None
    append: Sequence[Entry]
    committed: Index
    reads: Sequence[ConfirmedRead]
    failed_reads: Sequence[Hashable]
    role_changes: Sequence[RoleChange]
    install_from: SnapshotInstall | None


class MemberCore:
    """The base class of both engines: a member's state, and its pending output for the driver.

    Invariants: applied <= Ready.committed <= min(committed, persisted); committed <= last; the term never decreases.
    """

    def __init__(self, config: CoreConfig, log: LogView, hard_state: HardState, now_ms: int) -> None:
        unstable = UnstableLog(log)
        assert config.applied <= unstable.last, (
            f"The applied index {config.applied} is past the last entry {unstable.last}."
        )
        assert unstable.last_term <= hard_state.term, "The log has an entry from a later term than the hard state."
        known = [(config.configuration_index, config.configuration)]
        if config.configuration_index > config.applied:
            known.insert(0, (Index(0), config.configuration_before))
        configurations = ConfigurationHistory(config.node_id, *known, disk_id=config.disk_id)
        self._state = CoreState(
            config.node_id, config.timings, log, unstable, configurations, hard_state, hard_state, config.applied
        )
        self._now_ms = now_ms
        self._applied = config.applied
        self._taken_committed = config.applied
        self._reads: list[ConfirmedRead] = []
        self._failed_reads: list[Hashable] = []
        self._role_changes: list[RoleChange] = []

    @property
    def term(self) -> Term:
        return self._state.hard_state.term

    @property
    def last_index(self) -> Index:
        return self._state.unstable.last

    @property
    def last_term(self) -> Term:
        return self._state.unstable.last_term

    @property
    def persisted(self) -> Index:
        return self._state.unstable.persisted

    @property
    def committed(self) -> Index:
        """The commit index. It may be ahead of this member's durable log, and so of the entries it may apply."""
        return self._state.committed

    @property
    def configuration(self) -> Configuration | None:
        """The active configuration, which is the last one in the log, whether committed or not."""
        return self._state.configurations.current

    @property
    def configuration_index(self) -> Index:
        """The log index of the active configuration, or 0 if the checkpoint covers it or it is not in the log."""
        return self._state.configurations.index

    def is_settled(self, voters: Sequence[Peer], learners: Sequence[Peer] = ()) -> bool:
        """Return whether the active configuration has exactly these members and is committed."""
        configurations = self._state.configurations
        return configurations.index <= self._state.committed and configurations.has_members(voters, learners)

    @property
    def has_ready(self) -> bool:
        """Whether `take_ready` may return work. This can be True even if the `Ready` turns out to be empty."""
        state = self._state
        return bool(
            state.unstable.has_work
            or state.committed != self._taken_committed != self._appliable
            or state.is_hard_state_new
            or self._reads
            or self._role_changes
            or self._failed_reads
            or state.is_install_new
        )

    @property
    def _appliable(self) -> Index:
        return min(self._state.committed, self._state.unstable.persisted)

    def take_ready(self) -> Ready:
        """Return and clear all work that has accumulated since the last call."""
        state = self._state
        truncate_to, append = state.unstable.take()
        committed = self._appliable
        ready = Ready(
            hard_state=state.hard_state if state.is_hard_state_new else None,
            truncate_to=truncate_to,
            append=append,
            committed=committed,
            reads=self._reads,
            failed_reads=self._failed_reads,
            role_changes=self._role_changes,
            install_from=state.installing if state.is_install_new else None,
        )
        state.is_hard_state_new = state.is_install_new = False
        self._reads, self._failed_reads, self._role_changes = [], [], []
        self._taken_committed = committed
        return ready

    def check_snapshot(self, index: Index, term: Term) -> None:
        """Check that a snapshot that ends at this entry may replace the log. Raises: InstallFailedError."""
        self._state.check_snapshot(index, term)

    def on_install_failed(self) -> None:
        """Record that the snapshot could not be fetched. The leader's next request starts another attempt."""
        self._state.end_install()


class RaftCore(MemberCore):
    """The native Raft engine.

    A member is a leader, candidate or follower: at most one of its leader role, campaign and known leader is set.
    """

    def __init__(
        self, config: CoreConfig, log: LogView, hard_state: HardState, random: Randomness, now_ms: int
    ) -> None:
        super().__init__(config, log, hard_state, now_ms)
        self._is_configuration_logged = config.is_configuration_logged
        self._leadership: LeaderRole | None = None
        self._current_campaign: Campaign | None = None
        self._follower = FollowerRole(self._state, is_damaged=config.is_damaged, is_doubtful=config.is_doubtful)
        self._forwarded = ForwardedReads(random)
        self._votes = VoteGranter(self._state, self._follower, config.vote_floor)
        self._timer = ElectionTimer(config.timings, random, now_ms)
        self._reported_role = RoleChange(self.role, self.term, None)
        self._retry_due_ms: int | None = None
        if config.campaigns_at_once or self._state.configurations.is_sole_voter:
            self._timer.due_ms = now_ms

    # Status

    @property
    def role(self) -> Role:
        """The member's role. An elected leader is reported as CANDIDATE until its no-op is applied."""
        if self._leadership is not None and self._leadership.is_ready:
            return Role.LEADER
        if self._leadership is not None or self._current_campaign is not None:
            return Role.CANDIDATE
        return Role.FOLLOWER if self._state.configurations.is_voter else Role.LEARNER

    @property
    def has_leadership(self) -> bool:  # elected in this term, even if its no-op is not applied yet
        return self._leadership is not None

    @property
    def leader_id(self) -> NodeId | None:
        if self._leadership is not None:
            return self._state.node_id if self._leadership.is_ready else None
        return self._follower.leader

    @property
    def is_damaged(self) -> bool:
        """Whether acknowledged entries were lost and are not yet repaired.

        Once this and `is_doubtful` are both False, the driver may delete the damage marker.
        """
        return self._follower.is_damaged

    @property
    def is_doubtful(self) -> bool:
        return self._follower.is_doubtful

    @property
    def transfer_to(self) -> NodeId | None:
        """The target of the leadership transfer in progress, or None if there is none or it was abandoned."""
        return self._leadership.transfer_to if self._leadership is not None else None

    def progress(self) -> Sequence[MemberProgress]:
        return self._leadership.progress(self._now_ms) if self._leadership is not None else ()

    @property
    def due_ms(self) -> int | None:
        """The time at which `tick` must be called next, or None if no timer is running."""
        if self._leadership is not None:
            return self._leadership.due_ms
        if self._retry_due_ms is not None and self._timer.due_ms is not None:
            return min(self._retry_due_ms, self._timer.due_ms)
        return self._timer.due_ms

    # Requests from the driver

    def propose(self, body: Sequence[Buffer], size: int) -> Proposal:
        """Append an entry in the current term. Raises: NotLeaderError, LogBusyError (leadership transfer)."""
        return self._require_accepting_leader().propose(body, size)

    def check_accepts(self) -> None:
        """Raise NotLeaderError or LogBusyError if `propose` would."""
        self._require_accepting_leader()

    @property
    def local_read_index(self) -> Index | None:
        """The index at which `read_index` would confirm a read at once, because this leader is the only voter."""
        return self._state.committed if self.role is Role.LEADER and self._state.configurations.is_sole_voter else None

    def read_index(self, context: Hashable) -> None:
        """Start a linearizable read. It appears later in `Ready.reads`, or in `failed_reads` if the leader changes.

        `context` must be unique among the pending reads. Raises: NotLeaderError.
        """
        state, leader = self._state, self._follower.leader
        if self._leadership is None and leader is not None:
            self._forwarded.add(context)
            return
        leadership = self._require_ready_leader()
        if state.configurations.is_sole_voter:
            self._reads.append(ConfirmedRead(context, state.committed))
        else:
            leadership.add_read(state.node_id, context)

    def transfer(self, to: NodeId, now_ms: int) -> None:
        """Transfer leadership to a voter. Proposals are rejected until it leads or an election timeout has passed.

        Raises: NotLeaderError, ValueError (`to` is not one of the other voters).
        """
        self._now_ms = now_ms
        self._require_ready_leader().transfer(to, now_ms)

    def change(self, voters: Sequence[Peer], learners: Sequence[Peer] = ()) -> None:
        """Start changing the membership to exactly these peers, step by step, for as long as this member leads.

        `is_settled` reports completion. Raises: NotLeaderError.
        """
        leadership = self._require_ready_leader()
        leadership.set_target_configuration(voters, learners)
        leadership.continue_conf_change(self._now_ms)

    def remove_lost_voter(self, lost: Peer, now_ms: int) -> bool:
        """Become leader without the other of two voters, and remove it from the configuration. Return whether it began.

        This is outside the Raft rules. The caller guarantees that this member was part of the quorum of every committed
        entry, and that the other voter cannot commit without it (docs/decisions/0030). A new term is made durable
        first, and the other voter cannot win that term or a later one without this member's vote.
        """
        state, current = self._state, self._state.configurations.current
        is_pair = current is not None and len(current.voters) == 2 and lost in current.voters
        if not is_pair or lost.node_id == state.node_id or not state.configurations.is_voter:
            return False
        is_in_progress = self._current_campaign is not None and self._current_campaign.lost_voter is not None
        has_leader = self._leadership is not None or self._follower.leader is not None
        if is_in_progress or has_leader or not self._follower.is_intact or not self._is_electable:
            return False
        self._now_ms = now_ms
        self._campaign(is_transfer=False)
        assert self._current_campaign is not None, "Starting an election must create a campaign."
        self._current_campaign.lost_voter = lost.node_id
        self._timer.due_ms = self._retry_due_ms = None  # Only the local disk is waited for.
        return True

    def _require_accepting_leader(self) -> LeaderRole:
        leadership = self._require_ready_leader()
        if leadership.transfer_to is not None:
            raise LogBusyError(f"Leadership is being transferred to node {leadership.transfer_to}. Retry shortly.")
        return leadership

    def _require_ready_leader(self) -> LeaderRole:
        leadership = self._leadership
        if leadership is None or not leadership.is_ready:
            raise NotLeaderError(self.leader_id)
        return leadership

    # Events

    def tick(self, now_ms: int, *, is_late: bool = False, is_peer_alive: bool = False) -> None:
        """Advance the timers, which may send heartbeats or start an election.

        `is_late` means that the local event loop was stalled. `is_peer_alive` means that liveness heartbeats show the
        leader, or on a leader a quorum, to be alive.
        """
        self._now_ms = now_ms
        leadership = self._leadership
        if leadership is not None:
            due_ms = leadership.due_ms
            if due_ms is not None and now_ms >= due_ms:
                is_late = is_late or now_ms - due_ms > self._state.timings.heartbeat_ms
                if leadership.on_heartbeat_timer(now_ms, is_late=is_late, is_quorum_alive=is_peer_alive):
                    leadership.continue_conf_change(now_ms)
                else:
                    self._become_follower(self.term, None)
            return
        if self._retry_due_ms is not None and now_ms >= self._retry_due_ms:
            self._retry_requests()
        if self._timer.check_expired(
            now_ms,
            is_late=is_late,
            is_sole_voter=self._state.configurations.is_sole_voter,
            is_leader_alive=is_peer_alive,
        ):
            self._start_pre_vote()

    def step(self, sender: NodeId, message: RaftMessage, now_ms: int) -> None:
        """Process a message from another node. It may be duplicated, delayed, or from a former member."""
        self._now_ms = now_ms
        if message.term != self._state.hard_state.term and not self._handle_other_term(sender, message):
            return
        match message:
            case AppendRequest():
                self._on_leader_message(sender)
                self._follower.on_append_request(message)
                self._report_role_change()
            case AppendResponse():
                self._on_append_response(sender, message)
            case Heartbeat():
                self._on_leader_message(sender)
                self._follower.on_heartbeat(sender, message)
            case HeartbeatResponse():
                if self._leadership is not None:
                    self._leadership.on_heartbeat_response(sender, message, now_ms)
                    self._reads += self._leadership.confirmed_reads()
            case _:
                self._step_rare(sender, message, now_ms)

    def accept_idle_heartbeat(self, sender: NodeId, heartbeat: HeartbeatRow, now_ms: int) -> bool:
        """Handle a heartbeat on the fast path if it carries nothing new. On True, the caller sends the response."""
        follower = self._follower
        is_current = follower.leader == sender and heartbeat.term == self._state.hard_state.term
        if is_idle := is_current and follower.accept_idle_heartbeat(heartbeat.committed, heartbeat.round):
            self._now_ms = now_ms
            self._timer.on_leader_message(now_ms)
        return is_idle

    def accept_idle_response(self, sender: NodeId, response: HeartbeatResponseRow, now_ms: int) -> bool:
        """Handle a heartbeat response on the fast path if no read is waiting for it. Return whether it was handled."""
        self._now_ms = now_ms
        leadership, is_current = self._leadership, response.term == self._state.hard_state.term
        return leadership is not None and is_current and leadership.accept_idle_response(sender, response.round, now_ms)

    def quiescent_heartbeats(self, is_up: Callable[[NodeId], bool]) -> Sequence[Outgoing]:
        """Return the heartbeats that an idle leader repeats while quiescent. Call this once after each heartbeat."""
        return self._leadership.quiescent_heartbeats(self._now_ms, is_up) if self._leadership is not None else ()

    def wake(self, now_ms: int, last_seen_ms: Mapping[NodeId, int], heartbeat_due_ms: int) -> None:
        """Catch up after quiescence, during which the core saw neither its peers' messages nor its heartbeat times."""
        self._now_ms = now_ms
        leader = self._follower.leader
        if self._leadership is not None:
            self._leadership.wake(last_seen_ms, heartbeat_due_ms)
        elif leader is not None and leader in last_seen_ms:
            self._timer.on_leader_message(last_seen_ms[leader])

    def _step_rare(self, sender: NodeId, message: RaftMessage, now_ms: int) -> None:
        match message:
            case PreVoteRequest():
                self._votes.on_pre_vote_request(sender, message, has_active_leader=self._has_active_leader)
            case VoteRequest():
                if self._votes.on_vote_request(sender, message):
                    self._timer.arm(now_ms)
            case PreVoteResponse() | VoteResponse():
                if self._current_campaign is not None:
                    self._current_campaign.on_response(sender, message)
                    self._win_if_elected()
            case TimeoutNow():
                self._on_leader_message(sender)
                if self._is_electable:
                    self._campaign(is_transfer=True)
            case ReadRequest():
                self._on_read_request(sender, message)
            case ReadResponse():
                self._on_read_response(sender, message)
            case InstallRequest():
                self._on_leader_message(sender)
                self._state.on_install_request(sender, message)
            case InstallResponse():
                self._on_install_response(sender, message)
            case _:
                raise AssertionError(f"Unknown kind of Raft message: {message}")

    def on_peer_up(self, node: NodeId, now_ms: int) -> None:
        """Probe the node or request its vote again after a link to it opens, since earlier messages may be lost."""
        self._now_ms = now_ms
        if self._leadership is not None:
            self._leadership.on_peer_up(node)
        elif self._current_campaign is not None:
            self._current_campaign.request_vote(node)

    def on_peer_down(self, node: NodeId, now_ms: int) -> None:
        """Handle a broken link. If it led to the leader, the voters campaign in turn, one heartbeat apart."""
        self._now_ms = now_ms
        if self._leadership is not None:
            self._leadership.on_peer_down(node)
        elif self._follower.leader == node:
            self._lose_leader()
            self._report_role_change()
            if self._is_electable:
                wait_ms = campaign_delay_ms(self._state, node)
                self._timer.arm_by(now_ms + wait_ms)
                if wait_ms == 0:
                    self._start_pre_vote()

    def on_hard_state_persisted(self, hard_state: HardState) -> None:
        """Record that `hard_state` and all earlier ones are durable, and send the messages that waited for it."""
        self._state.durable = hard_state
        if hard_state != self._state.hard_state:
            return  # a newer hard state is still being written
        if self._current_campaign is not None and not self._current_campaign.is_pre_vote:
            self._current_campaign.vote_for_self()
            self._current_campaign.request_votes()
            self._win_if_elected()
        self._votes.on_durable()
        self._follower.on_durable()

    def on_persisted(self, term: Term, index: Index) -> None:
        """Record that entries up to `index` are durable. A write of entries that were truncated since is ignored."""
        if self._state.unstable.on_persisted(term, index):
            if self._leadership is not None:
                self._advance_commit(self._leadership)
            else:
                self._follower.on_durable()

    def on_applied(self, index: Index) -> None:
        assert self._applied <= index <= self._appliable, (
            f"The applied index {index} is outside the range {self._applied}..{self._appliable}."
        )
        self._applied = index
        leadership = self._leadership
        if leadership is not None and not leadership.is_ready and index >= leadership.no_op:
            leadership.is_ready = True
            self._report_role_change()

    def on_installed(self, index: Index, configuration: Configuration) -> None:
        """Record that a snapshot replaced the log. It ends at the committed entry `index`, with `configuration`.

        After this call, the driver must not report earlier writes through `on_persisted`.
        """
        state = self._state
        assert index > state.committed, (
            f"The installed snapshot ends at entry {index}, but entry {state.committed} is already committed."
        )
        self._follower.on_installed(index)
        state.configurations.install(index, configuration)
        self._is_configuration_logged = True
        self._report_role_change()

    def take_messages(self) -> Sequence[Outgoing]:
        """Return the messages to send now. Call this after the entries of the last `Ready` are in the log."""
        if self._leadership is not None:
            self._leadership.send_appends()
        elif self._follower.leader is not None and self._forwarded.start_request():
            self._send_read_request(self._follower.leader)
        if not self._state.outbox:
            return ()
        messages, self._state.outbox = self._state.outbox, []
        return messages

    # Terms and roles

    def _handle_other_term(self, sender: NodeId, message: RaftMessage) -> bool:
        """Handle a message's higher or lower term, and return whether the message should still be processed."""
        if message.term < self.term:
            return self._state.respond_to_stale(sender, message)
        match message:
            case PreVoteRequest():
                return True
            case PreVoteResponse(is_granted=True) | PreVoteResponse(is_damaged=True):
                return self._current_campaign is not None and message.term == self._current_campaign.term
            case VoteRequest():
                # A member that is in contact with its leader ignores candidates, unless the leader asked for a
                # transfer.
                if self._has_active_leader and not message.is_transfer:
                    return False
                self._become_follower(message.term, None)
                return True
            case AppendRequest() | Heartbeat() | InstallRequest() | TimeoutNow():
                self._become_follower(message.term, sender)
                return True
            case _:
                if sender in self._state.configurations.nodes:
                    self._become_follower(message.term, None)
                return False

    def _become_follower(self, term: Term, leader: NodeId | None) -> None:
        self._current_campaign = None
        self._retry_due_ms = None
        self._lose_leader()
        if self._leadership is not None:
            self._failed_reads += self._leadership.own_read_contexts()
            self._leadership = None
        if term > self.term:
            self._begin_term(term, None)
        self._follower.leader = leader
        if self._timer.due_ms is None:
            self._timer.arm(self._now_ms)
        self._report_role_change()

    def _begin_term(self, term: Term, vote: NodeId | None) -> None:
        self._state.begin_term(term, vote)
        self._votes.begin_term()
        self._follower.begin_term()

    def _lose_leader(self) -> None:
        self._follower.leader = None
        self._failed_reads += self._forwarded.fail()
        if self._current_campaign is None:
            self._retry_due_ms = None

    def _on_leader_message(self, sender: NodeId) -> None:
        if self._follower.leader != sender:
            assert self._leadership is None, (
                f"Nodes {self._state.node_id} and {sender} are both leaders in term {self.term}."
            )
            assert self._follower.leader is None, (
                f"Nodes {self._follower.leader} and {sender} are both leaders in term {self.term}."
            )
            self._become_follower(self.term, sender)
        self._timer.on_leader_message(self._now_ms)

    @property
    def _has_active_leader(self) -> bool:
        """Whether this member leads, or had a message from its leader within the minimum election timeout."""
        if self._leadership is not None:
            return True
        return self._follower.leader is not None and self._timer.is_leader_recent(self._now_ms)

    @property
    def _is_electable(self) -> bool:
        return (
            self._state.configurations.can_campaign and self._votes.may_vote_for_self and self._state.installing is None
        )

    def _report_role_change(self) -> None:
        role, term, leader, reported = self.role, self.term, self.leader_id, self._reported_role
        if role is not reported.role or term != reported.term or leader != reported.leader:
            self._reported_role = RoleChange(role, term, leader)
            self._role_changes.append(self._reported_role)

    # Elections

    def _start_pre_vote(self) -> None:
        """Start a pre-vote, to find out whether an election could be won. A sole voter starts the election directly."""
        self._current_campaign = None
        self._lose_leader()
        self._timer.randomize()
        self._timer.arm(self._now_ms)
        if not self._is_electable:
            probe_for_removal(self._state)
        elif self._state.configurations.is_sole_voter:
            self._campaign(is_transfer=False)
        else:
            self._current_campaign = Campaign(self._state, self._follower, Term(self.term + 1), is_pre_vote=True)
            self._current_campaign.request_votes()
            self._retry_due_ms = self._now_ms + self._state.timings.heartbeat_ms
        self._report_role_change()

    def _campaign(self, *, is_transfer: bool) -> None:
        """Start a new term and vote for this member. Votes are requested once that hard state is durable."""
        self._lose_leader()
        self._begin_term(Term(self.term + 1), self._state.node_id)
        self._current_campaign = Campaign(
            self._state, self._follower, self.term, is_pre_vote=False, is_transfer=is_transfer
        )
        self._timer.arm(self._now_ms)
        self._retry_due_ms = self._now_ms + self._state.timings.heartbeat_ms
        if self._state.configurations.is_sole_voter:
            self._timer.due_ms = self._retry_due_ms = None  # no other vote is needed
        self._report_role_change()

    def _win_if_elected(self) -> None:
        campaign = self._current_campaign
        if campaign is None or not campaign.is_won:
            return
        if campaign.is_pre_vote:
            self._campaign(is_transfer=False)
            return
        state = self._state
        self._current_campaign = None
        self._retry_due_ms = self._timer.due_ms = None
        self._leadership = LeaderRole(state, Index(state.unstable.last + 1), self._now_ms)
        self._leadership.append(EntryKind.NO_OP, (), 0)
        current = state.configurations.current
        if campaign.lost_voter is not None and current is not None:
            voters = tuple(peer for peer in current.voters if peer.node_id != campaign.lost_voter)
            self._leadership.append_configuration(msgspec.structs.replace(current, voters=voters), self._now_ms)
        elif not self._is_configuration_logged and state.configurations.index == 0 and current is not None:
            self._leadership.append_configuration(current, self._now_ms)
        self._report_role_change()

    def _retry_requests(self) -> None:
        self._retry_due_ms = self._now_ms + self._state.timings.heartbeat_ms
        if self._current_campaign is not None:
            self._current_campaign.request_votes()
        elif self._follower.leader is not None and self._forwarded.is_in_flight:
            self._send_read_request(self._follower.leader)
        else:
            self._retry_due_ms = None

    # Leader

    def _on_append_response(self, sender: NodeId, response: AppendResponse) -> None:
        leadership = self._leadership
        if leadership is None:
            return
        if leadership.on_append_response(sender, response, self._now_ms):
            self._advance_commit(leadership)
        if self._leadership is not None:
            self._reads += leadership.confirmed_reads()

    def _on_install_response(self, sender: NodeId, response: InstallResponse) -> None:
        leadership = self._leadership
        if leadership is not None and leadership.on_install_response(sender, response, self._now_ms):
            self._advance_commit(leadership)

    def _advance_commit(self, leadership: LeaderRole) -> None:
        if not leadership.commit(self._now_ms):
            leadership.transfer_after_removal()
            self._become_follower(self.term, None)
        self._follower.check_repaired_as_leader()

    # Reads forwarded to the leader

    def _send_read_request(self, leader: NodeId) -> None:
        self._state.send(leader, ReadRequest(self.term, self._forwarded.number))
        self._retry_due_ms = self._now_ms + self._state.timings.heartbeat_ms

    def _on_read_request(self, sender: NodeId, request: ReadRequest) -> None:
        if self._leadership is not None:
            self._leadership.on_read_request(sender, request, self._now_ms)

    def _on_read_response(self, sender: NodeId, response: ReadResponse) -> None:
        if sender == self._follower.leader:
            self._reads += [
                ConfirmedRead(context, response.index) for context in self._forwarded.on_response(response.context)
            ]
