"""Planted bugs (mutants) for the native Raft core. The tests check that the simulator finds each one."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from unittest.mock import patch
from weakref import WeakKeyDictionary

from raft.configuration import Configuration
from raft.core.conf_change import ConfigurationHistory
from raft.core.follower import FollowerRole
from raft.core.leader import LeaderRole, Progress
from raft.core.leader_election import Campaign, VoteGranter, VoteTally
from raft.core.messages import AppendRequest, AppendResponse, Heartbeat, HeartbeatResponse, VoteResponse
from raft.core.read_index import ConfirmedRead, ForwardedReads, ReadRounds, UnconfirmedRead
from raft.core.state_machine import RaftCore
from raft.core.unstable_log import UnstableLog
from raft.interfaces import Index, NodeId
from tests.simulation.cores import attacks
from tests.simulation.cores.engines import NATIVE, Engine
from tests.simulation.cores.member import Disk, Member
from tests.simulation.cores.world import World

Mutation = Callable[[], AbstractContextManager[None]]
# A bug that shows in 1 of 100 histories is practically never missed. A rarer one needs an attack.
SEEDS_MAX = 2_000


@dataclass(frozen=True, slots=True)
class Mutant:
    """A planted bug that its `attack` must expose, or else a random history of its `theme` (None for any)."""

    name: str
    planted: Mutation
    theme: str | None = None
    attack: Callable[[Engine], None] | None = None
    engine: Engine = NATIVE

    def find_failure(self) -> tuple[int, Exception] | None:
        """Return a seed that exposes the bug and its error, or None if no seed does."""
        with self.planted():
            for seed in range(1 if self.attack else SEEDS_MAX):
                try:
                    if self.attack is not None:
                        self.attack(self.engine)
                    else:
                        World(seed, self.theme, self.engine).run()
                except AssertionError as error:
                    return seed, error
        return None


MUTANTS: list[Mutant] = []


def mutant(
    theme: str | None = None,
    attack: Callable[[Engine], None] | None = None,
    engine: Engine = NATIVE,
) -> Callable[[Callable[[], Iterator[None]]], Mutation]:
    def register(plant: Callable[[], Iterator[None]]) -> Mutation:
        planted = contextmanager(plant)
        MUTANTS.append(Mutant(plant.__name__, planted, theme, attack, engine))
        return planted

    return register


def replaced(owner: type, name: str, new: object) -> AbstractContextManager[object]:
    return patch.object(owner, name, new)


@mutant()
def acknowledges_before_the_fsync() -> Iterator[None]:
    def acknowledge(self: FollowerRole) -> None:
        state = self._state
        if self.leader is not None:
            state.send(self.leader, AppendResponse(state.term, False, self.verified, self._round))

    original = FollowerRole.on_append_request

    def on_append_request(self: FollowerRole, request: AppendRequest) -> None:
        before = self.verified
        original(self, request)
        if self.verified > before:
            acknowledge(self)

    with (
        replaced(FollowerRole, "_acknowledge", acknowledge),
        replaced(FollowerRole, "on_append_request", on_append_request),
    ):
        yield


@mutant()
def counts_itself_before_the_fsync() -> Iterator[None]:
    def majority_match(self: LeaderRole) -> int:
        matches = [member.match for member in self._members.values() if member.is_voter]
        if self._state.configurations.is_voter:
            matches.append(self._state.unstable.last)
        matches.sort()
        return matches[(len(matches) - 1) // 2]

    with replaced(LeaderRole, "majority_match", majority_match):
        yield


@mutant(theme="duels")
def sends_a_vote_that_is_not_durable() -> Iterator[None]:
    def on_durable(self: VoteGranter) -> None:
        if self._pending_vote is not None:
            self._state.send(self._pending_vote, VoteResponse(self._state.term, is_granted=True))
            self._pending_vote = None

    with replaced(VoteGranter, "on_durable", on_durable):
        yield


@mutant()
def votes_twice_in_a_term() -> Iterator[None]:
    def answer_vote(self: VoteGranter, sender: int, request: object) -> bool:
        self._state.send(sender, VoteResponse(self._state.term, is_granted=True))
        return True

    with replaced(VoteGranter, "on_vote_request", answer_vote):
        yield


@mutant()
def votes_for_a_shorter_log() -> Iterator[None]:
    with replaced(VoteGranter, "_may_vote_for", lambda _self, _request: True):
        yield


@mutant(theme="figure 8")
def commits_an_old_term_by_counting() -> Iterator[None]:
    original = LeaderRole.commit

    def commit(self: LeaderRole, now_ms: int) -> bool:
        no_op, self.no_op = self.no_op, Index(0)
        try:
            return original(self, now_ms)
        finally:
            self.no_op = no_op

    with replaced(LeaderRole, "commit", commit):
        yield


@mutant()
def truncates_without_a_conflict() -> Iterator[None]:
    def fit_in(self: FollowerRole, request: AppendRequest) -> Index | None:
        tail = self._state.unstable
        if request.prev_index > tail.last or tail.term(request.prev_index) != request.prev_term:
            return None
        if request.prev_index < tail.last:
            tail.cut(request.prev_index)
            self._state.configurations.cut(request.prev_index)
        if request.entries:
            self._state.append(request.entries)
        return Index(request.prev_index + len(request.entries))

    with replaced(FollowerRole, "_fit_in", fit_in):
        yield


@mutant()
def skips_the_previous_entry_check() -> Iterator[None]:
    def fit_in(self: FollowerRole, request: AppendRequest) -> Index | None:
        tail = self._state.unstable
        if request.prev_index > tail.last or request.prev_index < self._state.committed:
            return None
        for position, entry in enumerate(request.entries):
            if entry.index > tail.last:
                self._state.append(request.entries[position:])
                break
            if tail.term(entry.index) != entry.term:
                self._truncate(Index(entry.index - 1))
                self._state.append(request.entries[position:])
                break
        return Index(request.prev_index + len(request.entries))

    with replaced(FollowerRole, "_fit_in", fit_in):
        yield


@mutant()
def reads_without_confirming_leadership() -> Iterator[None]:
    def read_index(self: RaftCore, context: object) -> None:
        self._require_ready_leader()
        self._reads.append(ConfirmedRead(context, self._state.committed))

    with replaced(RaftCore, "read_index", read_index):
        yield


@mutant()
def reads_before_its_no_op_is_committed() -> Iterator[None]:
    def read_index(self: RaftCore, context: object) -> None:
        if self._leadership is None:
            self._require_ready_leader()
        elif self._state.configurations.is_sole_voter:
            self._reads.append(ConfirmedRead(context, self._state.committed))
        else:
            self._leadership.add_read(self._state.node_id, context)

    with replaced(RaftCore, "read_index", read_index):
        yield


@mutant(attack=attacks.read_confirmed_by_old_response)
def confirms_reads_that_began_after_the_round() -> Iterator[None]:
    def add(self: ReadRounds, asker: int, context: object, committed: Index) -> None:
        self._waiting.append(UnconfirmedRead(self.newest, asker, context, committed))

    with replaced(ReadRounds, "add", add):
        yield


@mutant(theme="late")
def numbers_forwarded_reads_from_zero() -> Iterator[None]:
    original = ForwardedReads.__init__

    def init(self: ForwardedReads, random: object) -> None:
        original(self, random)
        self._number = 0

    with replaced(ForwardedReads, "__init__", init):
        yield


@mutant()
def changes_members_before_the_last_change_is_committed() -> Iterator[None]:
    original = LeaderRole.continue_conf_change

    def go_on(self: LeaderRole, now_ms: int) -> None:
        index, self._state.configurations.index = self._state.configurations.index, Index(0)
        original(self, now_ms)
        if self._state.configurations.index == 0:
            self._state.configurations.index = index

    with replaced(LeaderRole, "continue_conf_change", go_on):
        yield


@mutant()
def changes_two_voters_at_once() -> Iterator[None]:
    def next_step(_current: Configuration, wanted: Configuration, *_: object) -> Configuration | None:
        return wanted if wanted != _current else None

    with patch("raft.core.leader.next_configuration", next_step):
        yield


@mutant(attack=attacks.truncated_configuration)
def forgets_to_roll_a_configuration_back() -> Iterator[None]:
    with replaced(ConfigurationHistory, "cut", lambda _self, _to_index: False):
        yield


@mutant()
def a_removed_member_disrupts() -> Iterator[None]:
    """Disable pre-vote and leader stickiness."""

    def stand(self: RaftCore) -> None:
        self._current_campaign = None
        self._lose_leader()
        self._timer.randomize()
        self._timer.arm(self._now_ms)
        if self._is_electable:
            self._campaign(is_transfer=False)
        else:
            self._report_role_change()

    with (
        replaced(RaftCore, "_has_active_leader", property(lambda _self: False)),
        replaced(RaftCore, "_start_pre_vote", stand),
    ):
        yield


@mutant()
def counts_learners() -> Iterator[None]:
    def majority_match(self: LeaderRole) -> int:
        matches = [member.match for member in self._members.values()]
        matches.append(self._state.unstable.persisted)
        matches.sort()
        return matches[len(matches) // 2]

    with replaced(LeaderRole, "majority_match", majority_match):
        yield


@mutant(attack=attacks.leader_that_leaves_and_reaches_one_voter)
def counts_itself_after_its_removal() -> Iterator[None]:
    def majority_match(self: LeaderRole) -> int:
        matches = [member.match for member in self._members.values() if member.is_voter]
        matches.append(self._state.unstable.persisted)
        matches.sort()
        return matches[(len(matches) - 1) // 2]

    with replaced(LeaderRole, "majority_match", majority_match):
        yield


@mutant(theme="splits")
def counts_a_vote_twice() -> Iterator[None]:
    original = VoteTally.grant

    def grant(self: VoteTally, voter: NodeId, *, is_doubtful: bool) -> None:
        original(self, voter, is_doubtful=is_doubtful)
        votes[self] = votes.get(self, 0) + 1

    def elects(self: VoteTally, voters: Sequence[NodeId]) -> bool:
        return votes.get(self, 0) > len(voters) // 2

    votes: WeakKeyDictionary[VoteTally, int] = WeakKeyDictionary()
    with replaced(VoteTally, "grant", grant), replaced(VoteTally, "elects", elects):
        yield


@mutant(attack=attacks.acknowledgement_of_an_old_term)
def counts_a_late_acknowledgement_of_an_older_term() -> Iterator[None]:
    original = RaftCore._handle_other_term

    def is_for_now(self: RaftCore, sender: int, message: object) -> bool:
        if isinstance(message, AppendResponse) and not message.is_rejected and message.term < self.term:
            return message.index <= self.last_index
        return original(self, sender, message)

    with replaced(RaftCore, "_handle_other_term", is_for_now):
        yield


@mutant()
def heartbeat_commits_unmatched_entries() -> Iterator[None]:
    def send_heartbeats(self: LeaderRole) -> None:
        state = self._state
        for member in self._members.values():
            state.send(member.node_id, Heartbeat(state.term, state.committed, self._rounds.newest))

    def on_heartbeat(self: FollowerRole, sender: int, heartbeat: Heartbeat) -> None:
        state = self._state
        state.commit_to(min(heartbeat.committed, state.unstable.last))
        state.send(sender, HeartbeatResponse(state.term, heartbeat.round))

    with (
        replaced(LeaderRole, "_send_heartbeats", send_heartbeats),
        replaced(FollowerRole, "on_heartbeat", on_heartbeat),
    ):
        yield


@mutant()
def append_commits_unmatched_entries() -> Iterator[None]:
    original = FollowerRole.on_append_request

    def on_append_request(self: FollowerRole, request: AppendRequest) -> None:
        original(self, request)
        if self._state.installing is None:
            self._state.commit_to(min(request.committed, self._state.unstable.last))

    with replaced(FollowerRole, "on_append_request", on_append_request):
        yield


@mutant(attack=attacks.damaged_voter)
def damaged_members_vote() -> Iterator[None]:
    def may_vote_for(self: VoteGranter, request: object) -> bool:
        tail = self._state.unstable
        return (request.last_term, request.last_index) >= (tail.last_term, tail.last)

    with replaced(VoteGranter, "_may_vote_for", may_vote_for):
        yield


@mutant(theme="damage")
def damaged_members_heal_too_early() -> Iterator[None]:
    original = FollowerRole.on_append_request

    def on_append_request(self: FollowerRole, request: AppendRequest) -> None:
        original(self, request)
        self.is_damaged = False

    with replaced(FollowerRole, "on_append_request", on_append_request):
        yield


@mutant(theme="doubt")
def doubtful_members_vote_as_if_intact() -> Iterator[None]:
    def set_doubtful(self: FollowerRole, is_doubtful: bool) -> None:
        """Ignore the value."""

    with patch.object(FollowerRole, "is_doubtful", property(lambda _self: False, set_doubtful), create=True):
        yield


@mutant(theme="doubt")
def counts_doubtful_votes_in_full() -> Iterator[None]:
    def elects(self: VoteTally, voters: Sequence[NodeId]) -> bool:
        return sum(node in self.granted for node in voters) > len(voters) // 2

    with replaced(VoteTally, "elects", elects):
        yield


@mutant(theme="doubt")
def a_doubtful_candidate_counts_itself_in_full() -> Iterator[None]:
    def votes_for_itself(self: Campaign) -> None:
        self._tally.grant(self._state.node_id, is_doubtful=False)

    with replaced(Campaign, "vote_for_self", votes_for_itself):
        yield


@mutant(theme="doubt")
def forgets_its_doubt_at_the_second_start() -> Iterator[None]:
    original = Member.start

    def start(self: Member, now_ms: int, *, campaigns_at_once: bool = False) -> RaftCore:
        core = original(self, now_ms, campaigns_at_once=campaigns_at_once)
        self.disk.is_doubtful = False
        return core

    with replaced(Member, "start", start):
        yield


@mutant(theme="doubt")
def doubt_ends_with_any_commit_index() -> Iterator[None]:
    """End the doubt even on a commit index of an older term, which says nothing about later commits."""

    def heal_by(self: FollowerRole, _index: Index) -> None:
        self.is_damaged = self.is_doubtful = False

    with replaced(FollowerRole, "_check_repaired_at", heal_by):
        yield


@mutant(theme="growth")
def calls_a_configuration_durable_before_its_mark() -> Iterator[None]:
    with replaced(Disk, "mark_configuration", lambda _self: None):
        yield


@mutant(attack=attacks.write_ends_after_truncation)
def acknowledges_an_entry_that_was_cut() -> Iterator[None]:
    def on_persisted(self: UnstableLog, _term: int, index: Index) -> bool:
        if index <= self.persisted:
            return False
        self.persisted = min(index, self.last)
        return True

    with replaced(UnstableLog, "on_persisted", on_persisted), truncations_ignored():
        yield


@contextmanager
def truncations_ignored() -> Iterator[None]:
    """Make the shell report writes as durable even if their entries were truncated meanwhile."""
    original = Member.take

    def take(self: Member, ready: object) -> None:
        original(self, ready)
        self.cuts = 0
        for write in self.waiting:
            write.cuts = 0

    with replaced(Member, "take", take):
        yield


@mutant()
def never_retries_a_silent_follower() -> Iterator[None]:
    with replaced(LeaderRole, "_retry_if_stalled", lambda _self, _member: None):
        yield


@mutant(attack=attacks.leader_that_leaves_two_voters)
def a_removed_leader_does_not_campaign_again() -> Iterator[None]:
    original = ConfigurationHistory._note

    def note(self: ConfigurationHistory) -> None:
        original(self)
        self.can_campaign = self.is_voter

    with replaced(ConfigurationHistory, "_note", note):
        yield


@mutant()
def counts_sent_entries_as_matched() -> Iterator[None]:
    """As in stock pysyncobj, count all sent entries as matched when any acknowledgement arrives."""
    original = Progress.on_accepted

    def on_accepted(self: Progress, index: Index) -> None:
        self.match = max(self.match, Index(self.next - 1))
        original(self, index)

    with replaced(Progress, "on_accepted", on_accepted):
        yield
