"""The I/O shell for all members of a simulated Raft group, with `SafetyChecker` checking every step.

A subclass decides when things happen and how messages travel: `World` at random, and `ManualGroup` as a test directs.
"""

from collections import Counter

from raft.core.messages import RaftMessage
from raft.core.state import SnapshotInstall
from raft.core.state_machine import Ready
from raft.errors import LogBusyError, NotLeaderError
from raft.interfaces import Index
from raft.storage.entries import Entry, EntryKind
from tests.simulation.cores.checks import SafetyChecker, ViolationError
from tests.simulation.cores.member import Member


class SimulatedGroup:
    def __init__(self) -> None:
        self.checker = SafetyChecker()
        self.counts: Counter[str] = Counter()
        self.members: dict[int, Member] = {}
        self.now_ms = 0
        self._body = 0

    # Hooks for subclasses

    def send(self, member: Member, to: int, message: RaftMessage) -> None:
        raise NotImplementedError

    def begin_write(self, member: Member) -> None:
        """Start writing the member's queued writes to its idle disk. Call `on_written` when they are durable."""

    def begin_install(self, member: Member, install: SnapshotInstall) -> None:
        """Start fetching the leader's files for the member. Call `install` when they have arrived."""

    def begin_apply(self, member: Member) -> None:
        self.apply(member)

    def on_ready(self, member: Member, ready: Ready) -> None:
        """Observe a `Ready` before it is processed."""

    # The shell

    def drive(self, member: Member) -> None:
        """Process the core's output, as the real shell does after each event."""
        core = member.core
        assert core is not None
        while core.has_ready:
            before = None
            ready = core.take_ready()
            leads = core.has_leadership
            if leads and any(entry.kind is EntryKind.CONFIGURATION for entry in ready.append):
                before = member.configuration_at(member.log.last_index), self._configuration_index(member)
            self.on_ready(member, ready)
            member.take(ready)
            if ready.append:
                self.checker.on_appended(member, list(ready.append), member.log.term(Index(ready.append[0].index - 1)))
            if member.waiting and not member.writing:
                self.begin_write(member)
            if leads and member.term_led != core.term:
                member.term_led = core.term
                self.counts["elections"] += 1
                self.checker.on_elected(member)
            self._check_committed(member)
            if before is not None:
                entries = [entry for entry in ready.append if entry.kind is EntryKind.CONFIGURATION]
                self.checker.on_configuration(member, before[0], before[1], entries[-1])
            if core.committed < member.seen_committed:
                raise ViolationError(f"the commit index of node {member.node_id} decreases to {core.committed}")
            for read in ready.reads:
                self.counts["reads"] += 1
                self.checker.on_read(member, read.index, member.reads.pop(read.context))
            for context in ready.failed_reads:
                del member.reads[context]
            for change in ready.role_changes:
                self.checker.on_role(member, change)
            if ready.install_from is not None:
                member.installing = ready.install_from
                self.counts["installs"] += 1
                self.begin_install(member, ready.install_from)
            if ready.committed > member.applied:
                self.begin_apply(member)
        self._check_committed(member)
        member.configuration = core.configuration
        for outgoing in core.take_messages():
            self.checker.on_sent(member, outgoing.to, outgoing.message)
            self.send(member, outgoing.to, outgoing.message)
        disk = member.disk
        if (disk.is_damaged or disk.is_doubtful) and not (core.is_damaged or core.is_doubtful):
            self.counts["healed" if disk.is_damaged else "doubt ended"] += 1
            disk.is_damaged = disk.is_doubtful = disk.is_corrupt = False
            self.checker.on_repaired(member)

    def _check_committed(self, member: Member) -> None:
        core = member.core
        assert core is not None
        if core.committed > member.seen_committed:
            last = min(core.committed, member.log.last_index)
            self.checker.on_committed(member, max(member.seen_committed + 1, member.log.first_index), last)
            member.seen_committed = last

    def _configuration_index(self, member: Member) -> int:
        found = [entry.index for entry in member.log.held if entry.kind is EntryKind.CONFIGURATION]
        return found[-1] if found else 0

    def apply(self, member: Member) -> None:
        core = member.core
        assert core is not None
        last = min(core.committed, core.persisted)
        if last <= member.applied or last < member.log.first_index:
            return
        for index in range(max(member.applied + 1, member.log.first_index), last + 1):
            entry = member.log.entry(index)
            if entry.term == member.proposed_term and entry.kind is EntryKind.COMMANDS:
                self.checker.on_acknowledged(index, entry.term, entry.header)
                self.counts["acknowledged"] += 1
        member.applied = last
        core.on_applied(Index(last))

    def on_written(self, member: Member) -> None:
        """Make the current writes durable, notify the core, and start the writes that were queued meanwhile."""
        core = member.core
        assert core is not None
        writes, member.writing = member.writing, []
        hard_states = [write.hard_state for write in writes if write.hard_state is not None]
        for hard_state in hard_states:
            member.disk.save(hard_state)
        for write in writes:
            member.disk.write(write)
            if write.entries:
                self.checker.on_durable(member, list(write.entries))
        for hard_state in hard_states:
            core.on_hard_state_persisted(hard_state)
        last: Entry | None = None
        for write in writes:
            if write.entries and write.cuts == member.cuts:
                last = write.entries[-1]
        member.disk.note_durable(self.now_ms)
        if last is not None:
            core.on_persisted(last.term, last.index)
        if member.waiting:
            self.begin_write(member)
        self.drive(member)

    def install(self, member: Member, install: SnapshotInstall) -> None:
        """Replace the member's log with a copy of the leader's."""
        core, source = member.core, self.members[install.leader]
        configuration = source.configuration_at(install.index)
        assert core is not None
        assert configuration is not None
        disk = member.disk
        disk.log = source.disk.log.copy_until(install.index)
        disk.base = source.disk.base
        disk.is_base_logged = True
        disk.checkpoint = disk.log.first_index - 1
        disk.marked = disk.log.last_index
        disk.recent.clear()
        # Update the log in place, because the core holds a reference to it.
        log, copy = member.log, disk.log
        log.first_index, log.base_term, log.held = copy.first_index, copy.base_term, list(copy.held)
        member.cuts += 1
        self.checker.on_durable(member, disk.log.held)
        core.on_installed(install.index, configuration)
        self.counts["installed"] += 1
        self.drive(member)

    # Clients

    def new_body(self) -> bytes:
        self._body += 1
        return self._body.to_bytes(8, "big")

    def propose(self, member: Member, count: int = 1) -> None:
        core = member.core
        assert core is not None
        for _ in range(count):
            body = self.new_body()
            try:
                core.propose((body,), len(body))
            except NotLeaderError, LogBusyError:
                break
            self.counts["proposed"] += 1
            member.proposed_term = core.term
        self.drive(member)

    def read(self, member: Member) -> None:
        assert member.core is not None
        self._body += 1
        try:
            member.core.read_index(self._body)
        except NotLeaderError:
            return
        member.reads[self._body] = self.checker.last_committed
        self.drive(member)

    def describe(self) -> str:
        lines: list[str] = []
        for member in self.members.values():
            core = member.core
            if core is not None:
                voters = [peer.node_id for peer in core.configuration.voters] if core.configuration else None
                lines.append(
                    f"{member.node_id}: {core.role.value} term {core.term} last {core.last_index} committed "
                    f"{core.committed} applied {member.applied} voters {voters} at {core.configuration_index} "
                    f"damaged {core.is_damaged} doubtful {core.is_doubtful} leader {core.leader_id}"
                )
        return "\n".join(lines)
