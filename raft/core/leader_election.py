"""Leader election: the election timer, pre-votes, campaigns, granting votes and counting them."""

from collections.abc import Collection

from ..interfaces import LogEnd, NodeId, Term
from .follower import FollowerRole
from .messages import PreVoteRequest, PreVoteResponse, VoteRequest, VoteResponse
from .state import CoreState, Randomness, Timings


class ElectionTimer:
    """The randomized election timeout. It is drawn again for each campaign, so that split votes are rare."""

    def __init__(self, timings: Timings, random: Randomness, now_ms: int) -> None:
        self._timings = timings
        self._random = random
        self._leader_seen_ms = now_ms
        self._was_late = False
        self._timeout_ms = self._random_timeout_ms()
        self.due_ms: int | None = now_ms + self._timeout_ms

    def _random_timeout_ms(self) -> int:
        return self._random.randrange(self._timings.election_ms, 2 * self._timings.election_ms)

    def randomize(self) -> None:
        self._timeout_ms = self._random_timeout_ms()

    def arm(self, now_ms: int) -> None:
        self.due_ms = now_ms + self._timeout_ms

    def arm_by(self, due_ms: int) -> None:
        """Make the timer fire no later than `due_ms`."""
        self.due_ms = due_ms if self.due_ms is None else min(due_ms, self.due_ms)

    def on_leader_message(self, now_ms: int) -> None:
        """Restart the timer from a leader message at `now_ms`. After quiescence, that time may be in the past."""
        if now_ms < self._leader_seen_ms:
            return
        self._leader_seen_ms = now_ms
        self.due_ms = now_ms + self._timeout_ms
        self._was_late = False

    def is_leader_recent(self, now_ms: int) -> bool:
        """Return whether a leader message arrived within the minimum election timeout."""
        return now_ms - self._leader_seen_ms < self._timings.election_ms

    def check_expired(self, now_ms: int, *, is_late: bool, is_sole_voter: bool, is_leader_alive: bool = False) -> bool:
        """Return whether the election timeout has expired, or postpone it by a heartbeat if the silence is excused.

        A stall of the local event loop excuses it once, because the leader's messages may be waiting in the sockets.
        The leader's liveness heartbeats excuse it for up to `stall_ms`.
        """
        if self.due_ms is None or now_ms < self.due_ms:
            return False
        is_late = is_late or now_ms - self.due_ms > self._timings.heartbeat_ms
        is_leader_alive = is_leader_alive and now_ms - self._leader_seen_ms < self._timings.stall_ms
        is_excused = is_leader_alive or (is_late and not self._was_late and not is_sole_voter)
        self._was_late = is_excused and not is_leader_alive
        if is_excused:
            self.due_ms = now_ms + self._timings.heartbeat_ms
        return not is_excused


class Campaign:
    """A pre-vote or election campaign for one term.

    A pre-vote (Raft thesis, section 9.6) is about a term that has not started. An election starts once the candidate's
    own vote is durable. `is_transfer` means that the leader requested the campaign (section 3.10). `lost_voter` is left
    out of the count; see `RaftCore.remove_lost_voter`.
    """

    def __init__(
        self, state: CoreState, follower: FollowerRole, term: Term, *, is_pre_vote: bool, is_transfer: bool = False
    ) -> None:
        self._state = state
        self._follower = follower
        self.term = term
        self.is_pre_vote = is_pre_vote
        self._is_transfer = is_transfer
        self._tally = VoteTally()
        self.lost_voter: NodeId | None = None
        if is_pre_vote:
            self.vote_for_self()

    @property
    def is_won(self) -> bool:
        return self._tally.elects([one for one in self._state.configurations.voters if one != self.lost_voter])

    def vote_for_self(self) -> None:
        self._tally.grant(self._state.node_id, is_doubtful=self._follower.is_doubtful)

    def on_response(self, voter: NodeId, response: PreVoteResponse | VoteResponse) -> None:
        """Count a vote response, unless it belongs to an earlier campaign."""
        if response.term == self.term and isinstance(response, PreVoteResponse) == self.is_pre_vote:
            self._tally.record(voter, response)

    def request_votes(self) -> None:
        """Request a vote from each voter that has not granted one. Call this again to retry after lost messages."""
        for node in self._state.configurations.voters:
            self.request_vote(node)

    def request_vote(self, node: NodeId) -> None:
        state = self._state
        granted = self._tally.granted
        if node in granted or node == state.node_id or node not in state.configurations.voters:
            return
        unstable = state.unstable
        if self.is_pre_vote:
            state.send(node, PreVoteRequest(self.term, unstable.last_term, unstable.last))
        elif state.node_id in granted:
            state.send(node, VoteRequest(self.term, unstable.last_term, unstable.last, self._is_transfer))


class VoteGranter:
    """Grants at most one vote per term, and sends it only once it is durable (Raft paper, sections 5.2 and 5.4.1)."""

    def __init__(self, state: CoreState, follower: FollowerRole, floor: LogEnd) -> None:
        self._state = state
        self._follower = follower
        self._floor = floor
        self._pending_vote: NodeId | None = None

    @property
    def may_vote_for_self(self) -> bool:
        unstable = self._state.unstable
        return (unstable.last_term, unstable.last) >= self._floor and not self._follower.is_damaged

    def begin_term(self) -> None:
        """Discard the unsent vote of the previous term."""
        self._pending_vote = None

    def on_pre_vote_request(self, sender: NodeId, request: PreVoteRequest, *, has_active_leader: bool) -> None:
        state = self._state
        follower = self._follower
        is_open = request.term > state.term and not has_active_leader
        is_granted = is_open and self._may_vote_for(request)
        is_damaged = is_open and follower.is_damaged
        term = request.term if is_granted or is_damaged else state.term
        state.send(sender, PreVoteResponse(term, is_granted, is_granted and follower.is_doubtful, is_damaged))

    def on_vote_request(self, sender: NodeId, request: VoteRequest) -> bool:
        """Handle a vote request, and return whether the vote is granted.

        Learners vote too, because a learner may have been promoted without knowing it yet.
        """
        state = self._state
        vote = state.hard_state.vote
        is_free = vote in {None, sender} and self._follower.leader is None
        if request.term < state.term or not is_free or not self._may_vote_for(request):
            is_damaged = self._follower.is_damaged
            state.send(sender, VoteResponse(state.term, is_granted=False, is_damaged=is_damaged))
            return False
        if vote is None:
            state.vote_for(sender)
        self._pending_vote = sender
        self.on_durable()
        return True

    def on_durable(self) -> None:
        state = self._state
        if self._pending_vote is not None and state.durable == state.hard_state:
            is_doubtful = self._follower.is_doubtful
            state.send(self._pending_vote, VoteResponse(state.term, is_granted=True, is_doubtful=is_doubtful))
            self._pending_vote = None

    def _may_vote_for(self, request: PreVoteRequest | VoteRequest) -> bool:
        """Return whether the candidate's log is at least as up to date as this member's, and as its vote floor.

        A damaged member never votes: it has lost acknowledged entries, so it cannot tell whether a log is complete.
        """
        unstable = self._state.unstable
        is_up_to_date = (request.last_term, request.last_index) >= max((unstable.last_term, unstable.last), self._floor)
        return is_up_to_date and not self._follower.is_damaged


class VoteTally:
    """Counts the votes for one candidate, allowing for voters that may have lost data (docs/decisions/0010).

    A member that truncated a corrupt log tail may have lost acknowledged entries, and could then vote for a candidate
    that lacks them. Its vote is *doubtful*; other votes are *certain*. A candidate wins with a majority of certain
    votes, or with a majority that includes every voter except those known to be damaged.

    This is safe under the assumption that, of the N voters of each active configuration, at most r = (N - 1) // 2 have
    lost durable data that is not yet repaired. An acknowledged entry is durable on a majority Q, and each member of Q
    that still has it rejects a candidate without it. So the granting voters V must include an uncorrupted member of Q.

    - With certain votes: a member that truncated nothing has lost nothing, and the two majorities share such a member.
    - With all but k damaged voters: V and Q share at least |Q| - k members. The k are among the r, so at most r - k
      others are corrupt, and |Q| > r.

    Both cases amount to |V| >= q + min(d, r - k), for a quorum size q and d doubtful votes, since q + r = N. Up to r
    doubtful votes add nothing, and beyond that all votes are needed. An even N allows no fewer votes, because V and Q
    may be majorities of configurations that differ by one voter: three of four votes, one of them doubtful, could share
    only the doubtful one with {1, 4, 5} of five. `tests/raft/core/test_vote_counting.py` checks all responses,
    corruptions and adjacent configurations for 2 to 5 voters.

    A voter counts once, even if its response is duplicated. A certain vote stays certain despite later corruption,
    because a member that has voted in a term no longer acknowledges entries of earlier terms.
    """

    def __init__(self) -> None:
        self.granted: set[NodeId] = set()
        self._certain: set[NodeId] = set()
        self._damaged: set[NodeId] = set()

    def grant(self, voter: NodeId, *, is_doubtful: bool) -> None:
        self.granted.add(voter)
        if not is_doubtful:
            self._certain.add(voter)

    def record(self, voter: NodeId, response: PreVoteResponse | VoteResponse) -> None:
        """Record a response. The caller has checked that it belongs to this election."""
        if response.is_granted:
            self.grant(voter, is_doubtful=response.is_doubtful)
        elif response.is_damaged:
            self._damaged.add(voter)

    def elects(self, voters: Collection[NodeId]) -> bool:
        """Return whether the votes elect the candidate. Only responses from the current `voters` count."""
        quorum = len(voters) // 2 + 1
        if sum(node in self._certain for node in voters) >= quorum:
            return True
        granted = sum(node in self.granted for node in voters)
        return granted >= quorum and all(node in self.granted or node in self._damaged for node in voters)


def campaign_delay_ms(state: CoreState, lost: NodeId) -> int:
    """Return the delay before campaigning after losing the leader. Voters take turns, one heartbeat apart."""
    others = sorted({state.node_id, *state.configurations.voters} - {lost})
    return (others.index(state.node_id) + state.term) % len(others) * state.timings.heartbeat_ms


def probe_for_removal(state: CoreState) -> None:
    """Send pre-vote requests only to find out whether this member was removed from the group.

    Voters respond with `Removed` if it was. A member that may not campaign uses this and counts no votes.
    """
    unstable = state.unstable
    for node in state.configurations.voters:
        if node != state.node_id:
            state.send(node, PreVoteRequest(Term(state.term + 1), unstable.last_term, unstable.last))
