"""Harness for pure Raft cores: the test controls every message delivery, every disk write and the clock."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from raft.configuration import Configuration, Peer
from raft.core.messages import Outgoing, RaftMessage
from raft.core.read_index import ConfirmedRead
from raft.core.state import CoreConfig, Timings
from raft.core.state_machine import RaftCore, Ready
from raft.interfaces import Index, NodeId, Proposal, Role, RoleChange, Term
from raft.storage.entries import Entry, EntryKind, new_entry
from raft.storage.hard_state import HardState
from tests.simulation.cores.member import SimLog

MessageFilter = Callable[[int, int, RaftMessage], bool]


def peer(number: int) -> Peer:
    return Peer(NodeId(number), f"disk-{number}")


def configuration(*voters: int, learners: Sequence[int] = ()) -> Configuration:
    return Configuration(voters=tuple(map(peer, voters)), learners=tuple(map(peer, learners)))


def entries(*terms: int, first: int = 1, size: int = 10) -> list[Entry]:
    """Return consecutive entries with the given terms."""
    return [
        new_entry(Term(term), Index(index), EntryKind.COMMANDS, size, (b"%010d" % index,))
        for index, term in enumerate(terms, first)
    ]


@dataclass
class CoreDriver:
    """A Raft core with its log. Its hard states and entries stay pending until `write` is called."""

    core: RaftCore
    log: SimLog
    hard_states: list[HardState] = field(default_factory=list[HardState])
    unwritten: list[Entry] = field(default_factory=list[Entry])
    reads: list[ConfirmedRead] = field(default_factory=list[ConfirmedRead])
    failed_reads: list[object] = field(default_factory=list[object])
    roles: list[RoleChange] = field(default_factory=list[RoleChange])
    readies: list[Ready] = field(default_factory=list[Ready])
    applied: int = 0

    def drive(self, *, applies: bool = True) -> list[Outgoing]:
        while self.core.has_ready:
            ready = self.core.take_ready()
            self.readies.append(ready)
            if ready.hard_state is not None:
                self.hard_states.append(ready.hard_state)
            if ready.truncate_to is not None:
                self.log.cut(ready.truncate_to)
                self.unwritten = [entry for entry in self.unwritten if entry.index <= ready.truncate_to]
            if ready.append:
                self.log.append(ready.append)
                self.unwritten += ready.append
            self.reads += ready.reads
            self.failed_reads += ready.failed_reads
            self.roles += ready.role_changes
            if applies and ready.committed > self.applied:
                self.applied = ready.committed
                self.core.on_applied(ready.committed)
        return list(self.core.take_messages())

    def write(self) -> None:
        """Report all pending hard states and entries as durable."""
        for hard_state in self.hard_states:
            self.core.on_hard_state_persisted(hard_state)
        self.hard_states = []
        if self.unwritten:
            last, self.unwritten = self.unwritten[-1], []
            self.core.on_persisted(last.term, last.index)


def make_member(
    number: int,
    members: Configuration | None,
    *,
    log: Sequence[Entry] = (),
    term: int = 0,
    applied: int = 0,
    is_damaged: bool = False,
    is_doubtful: bool = False,
    is_logged: bool = False,
    first_index: int = 1,
    timings: Timings | None = None,
    before: Configuration | None = None,
    index: int = 0,
    is_preferred: bool = False,
    vote_floor: tuple[int, int] = (0, 0),
) -> CoreDriver:
    view = SimLog(first_index, 1 if first_index > 1 else 0, log)
    config = CoreConfig(
        node_id=NodeId(number),
        configuration=members,
        is_configuration_logged=is_logged,
        applied=Index(applied),
        configuration_index=Index(index),
        configuration_before=before,
        is_damaged=is_damaged,
        is_doubtful=is_doubtful,
        campaigns_at_once=is_preferred,
        vote_floor=vote_floor,
        timings=timings or Timings(),
    )
    core = RaftCore(config, view, HardState(Term(term), None), Random(number), 0)
    return CoreDriver(core, view, applied=applied)


class Cores:
    """Several cores and the messages in flight between them. The clock advances only in `wait` and `elect`."""

    def __init__(self, *members: CoreDriver) -> None:
        self.members = {member.core._state.node_id: member for member in members}
        self.now_ms = 0
        self.in_flight: list[tuple[int, int, RaftMessage]] = []
        self.silent: set[int] = set()
        self.slow_disks: set[int] = set()

    def __getitem__(self, number: int) -> CoreDriver:
        return self.members[NodeId(number)]

    def settle(self, only: MessageFilter | None = None) -> None:
        """Write, apply and deliver until no work is left. Messages that `only` does not match stay in flight."""
        for _ in range(300):
            for number, member in self.members.items():
                if number not in self.slow_disks:
                    member.write()
                self.collect(number)
            ready = [sent for sent in self.in_flight if self._arrives(sent) and (only is None or only(*sent))]
            self.in_flight = [sent for sent in self.in_flight if sent not in ready and self._arrives(sent)]
            if not ready and not any(self._is_busy(number) for number in self.members):
                return
            for sender, to, message in ready:
                self.deliver(sender, to, message)
        raise AssertionError(f"never settles: {self.in_flight[:5]}")

    def _is_busy(self, number: int) -> bool:
        member = self.members[NodeId(number)]
        return member.core.has_ready or (number not in self.slow_disks and bool(member.unwritten or member.hard_states))

    def _arrives(self, sent: tuple[int, int, RaftMessage]) -> bool:
        return sent[0] not in self.silent and sent[1] not in self.silent and sent[1] in self.members

    def collect(self, number: int) -> None:
        self.in_flight += [(number, sent.to, sent.message) for sent in self[number].drive()]

    def deliver(self, sender: int, to: int, message: RaftMessage) -> None:
        self[to].core.step(NodeId(sender), message, self.now_ms)
        self.collect(to)

    def wait(self, ms: int, step_ms: int = 50) -> None:
        """Advance the clock in steps, ticking all members that are not silent and delivering their messages."""
        for _ in range(0, ms, step_ms):
            self.now_ms += step_ms
            for number, member in self.members.items():
                if number not in self.silent:
                    member.core.tick(self.now_ms)
            self.settle()

    def elect(self, number: int) -> CoreDriver:
        """Make this member the leader by letting its election timer expire first."""
        self.now_ms += 600
        member = self[number]
        member.core._timer.due_ms = self.now_ms
        for other in self.members.values():
            if other is not member and other.core._timer.due_ms is not None:
                other.core._timer.due_ms = self.now_ms + 2_000
        member.core.tick(self.now_ms)
        self.settle()
        assert member.core.role is Role.LEADER, f"{member.core.role}"
        return member

    def propose(self, number: int, count: int = 1, size: int = 10) -> list[Proposal]:
        proposals = [self[number].core.propose((bytes(size),), size) for _ in range(count)]
        self.collect(number)
        return proposals


def make_group(*numbers: int, timings: Timings | None = None) -> Cores:
    """Create a new group with these voters."""
    return Cores(*[make_member(number, configuration(*numbers), timings=timings) for number in numbers])


def take_sent(member: CoreDriver, kind: type[RaftMessage]) -> list[RaftMessage]:
    """Return the member's outgoing messages of this kind, and discard the others."""
    return [outgoing.message for outgoing in member.drive() if isinstance(outgoing.message, kind)]


def expire_election_timer(member: CoreDriver) -> None:
    """Let the member's election timer expire."""
    due_ms = member.core.due_ms
    assert due_ms is not None
    member.core.tick(due_ms)
