"""In-memory Raft group with one member. Its disk is a separate object, so that a test can restart from it."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from raft.errors import EntryTooLargeError, NotLeaderError
from raft.interfaces import (
    Buffer,
    GroupId,
    Index,
    LogPosition,
    NodeId,
    Proposal,
    Role,
    RoleChange,
    StateMachine,
    Term,
)


@dataclass
class MemoryDisk:
    """Durable state: the committed entries as (term, body), the checkpoint with its index, and the term."""

    entries: list[tuple[int, bytes]] = field(default_factory=list)
    checkpoint: tuple[int, bytes] | None = None
    term: int = 0
    _starts: list[int] = field(default_factory=lambda: [0])
    _segment: bytearray = field(default_factory=bytearray)

    def position_of(self, index: int) -> LogPosition:
        """Return the position of an entry's body. All bodies are stored consecutively in a single segment."""
        while len(self._starts) < index:
            self._segment += self.entries[len(self._starts) - 1][1]
            self._starts.append(len(self._segment))
        return LogPosition(1, self._starts[index - 1])

    def read(self, position: int, length: int) -> bytes:
        self.position_of(len(self.entries) + 1)
        return bytes(self._segment[position : position + length])


class MemoryGroup:
    """Implements `raft.interfaces.RaftGroup`. Commits in the next loop iteration, or on `release` while paused."""

    def __init__(
        self, machine: StateMachine, disk: MemoryDisk, *, group_id: int = 1, folder: Path | None = None
    ) -> None:
        self.group_id = GroupId(group_id)
        self.folder = folder
        self.role = Role.FOLLOWER
        self.term = Term(disk.term)
        self.leader_id: NodeId | None = None
        self.applied = Index(0)
        self.is_writing = False
        self.is_paused = False
        self.is_stopped = False
        self.rejection: Exception | None = None
        self._machine = machine
        self._disk = disk
        self._pending: deque[tuple[Index, list[Buffer]]] = deque()

    @property
    def log_end(self) -> tuple[Term, Index]:
        entries = self._disk.entries
        return Term(entries[-1][0] if entries else 0), Index(len(entries))

    def replay(self) -> None:
        """Apply the committed entries, after restoring the checkpoint if this is a restart."""
        if self._disk.checkpoint is not None and not self.applied:
            index, state = self._disk.checkpoint
            self._machine.restore(state)
            self.applied = Index(index)
        for index in range(self.applied + 1, len(self._disk.entries) + 1):
            term, body = self._disk.entries[index - 1]
            if body:
                self._machine.apply(Term(term), Index(index), [memoryview(body)], self._disk.position_of(index))
            self.applied = Index(index)

    def lead(self) -> None:
        """Become the leader, with the new term's no-op committed and applied."""
        self.term = Term(self.term + 1)
        self._disk.term = self.term
        self._disk.entries.append((self.term, b""))
        self.applied = Index(len(self._disk.entries))
        self.role, self.leader_id = Role.LEADER, NodeId(1)
        self._machine.on_role(RoleChange(self.role, self.term, self.leader_id))

    def step_down(self, leader: int | None = 2) -> None:
        """Become a follower and discard the uncommitted entries."""
        self._pending.clear()
        self.role, self.leader_id = Role.FOLLOWER, None if leader is None else NodeId(leader)
        self._machine.on_role(RoleChange(self.role, self.term, self.leader_id))

    def list_term_starts(self):
        firsts = {}
        for index, (term, _) in enumerate(self._disk.entries[: self.applied], 1):
            firsts.setdefault(term, (index, term))
        return tuple(firsts.values())

    def check_accepts(self) -> None:
        if self.role is not Role.LEADER:
            raise NotLeaderError(self.leader_id)
        if self.rejection is not None and not isinstance(self.rejection, EntryTooLargeError):
            raise self.rejection

    def propose(self, body: Sequence[Buffer]) -> Proposal:
        self.check_accepts()
        if self.rejection is not None:
            raise self.rejection
        index = Index(len(self._disk.entries) + len(self._pending) + 1)
        self._pending.append((index, list(body)))
        if not self.is_paused:
            asyncio.get_running_loop().call_soon(self.release)
        return Proposal(self.term, index)

    def release(self, count: int | None = None) -> None:
        """Commit the oldest `count` pending entries, by default all of them."""
        for _ in range(len(self._pending) if count is None else count):
            index, body = self._pending.popleft()
            self._disk.entries.append((self.term, b"".join(body)))
            self._machine.on_persisted(self.term, index)
            self._machine.apply(self.term, index, body, self._disk.position_of(index))
            self.applied = index

    @property
    def pending_count(self) -> int:
        return len(self._pending)

    can_read_now = False

    async def read_barrier(self) -> Index:
        if self.role is not Role.LEADER:
            raise NotLeaderError(self.leader_id)
        return self.applied

    def save_checkpoint(self, state: bytes | Callable[[], bytes]) -> None:
        self._disk.checkpoint = self.applied, state() if callable(state) else state

    def read(self, segment: int, position: int, length: int) -> memoryview:
        return memoryview(self._disk.read(position, length))

    def segment_path(self, segment: int) -> str:
        """Write the segment to a file and return its path."""
        if self.folder is None:
            raise NotImplementedError("the double was given no folder for segments")
        path = self.folder / f"{self.group_id}-{segment}.log"
        path.write_bytes(b"".join(body for _, body in self._disk.entries))
        return str(path)

    async def transfer(self, node: NodeId) -> None:
        raise NotImplementedError("the double has one member")

    async def change(self, members: Sequence[NodeId]) -> None:
        raise NotImplementedError("the double has one member")

    async def close(self) -> None:
        self.step_down(None)
