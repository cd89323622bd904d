"""A Raft host whose groups replay their stored logs, but never vote, lead, follow or write.

A node uses it to serve reads while it cannot reach a quorum. Without a leader, a member cannot learn which of its
entries are committed, so all of them are applied. The resulting state may therefore differ from the one that the group
reaches later. It must not be saved or acted upon, and is discarded before the node takes part in the group again.
"""

from collections.abc import Callable, Sequence
from typing import NoReturn

import anyio.to_thread

from .configuration import Configuration, Peer
from .errors import CorruptLogError, NotLeaderError, SegmentReleasedError
from .interfaces import Buffer, GroupId, Index, LogEnd, MemberProgress, NodeId, Role, StateMachine, Term
from .observers import AsyncObservers, Observers
from .storage.disk import Disk
from .storage.stored_log import StoredLog, read_stored_log


class ReadOnlyGroup:
    """A leaderless follower that has applied its entire log. Implements `RaftGroup`."""

    role = Role.FOLLOWER
    leader_id: NodeId | None = None
    is_stopped = False
    is_writing = False
    can_read_now = False
    is_configuration_committed = False
    is_intact = True

    def __init__(self, group_id: GroupId, stored: StoredLog | None) -> None:
        self.group_id = group_id
        self.term = Term(0) if stored is None else stored.term
        self.log_end: LogEnd = (Term(0), Index(0)) if stored is None else stored.end
        self.applied = self.log_end[1]
        self.configuration = (stored and stored.configuration) or Configuration(voters=())
        self._stored = stored

    def read(self, segment: int, position: int, length: int) -> memoryview:
        return self._get_log().log.read(segment, position, length)

    def segment_path(self, segment: int) -> str:
        return self._get_log().segment_path(segment)

    def segments(self) -> Sequence[tuple[Index, int]]:
        return () if self._stored is None else self._stored.log.sizes()

    def list_term_starts(self) -> tuple[tuple[Index, Term], ...]:
        """Return nothing, because no entry is known to be committed."""
        return ()

    def _get_log(self) -> StoredLog:
        if self._stored is None:
            raise SegmentReleasedError(f"This node has no log of Raft group {self.group_id}.")
        return self._stored

    def entry(self, index: Index) -> Buffer:
        raise SegmentReleasedError(f"Entry {index} of Raft group {self.group_id} is not known to be committed.")

    def progress(self) -> Sequence[MemberProgress]:
        return ()

    def check_segment(self, first: Index) -> None:
        return None

    def find_damaged_checkpoints(self) -> Sequence[str]:
        return ()

    # Operations that need a leader.

    def check_accepts(self) -> NoReturn:
        raise NotLeaderError(None)

    def propose(self, body: Sequence[Buffer]) -> NoReturn:
        raise NotLeaderError(None)

    async def read_barrier(self) -> NoReturn:
        raise NotLeaderError(None)

    async def transfer(self, node: NodeId) -> NoReturn:
        raise NotLeaderError(None)

    async def change(self, voters: Sequence[Peer], learners: Sequence[Peer] = ()) -> NoReturn:
        raise NotLeaderError(None)

    def remove_lost_voter(self, lost: Peer) -> bool:
        return False

    # Operations that would change the files, and do nothing here.

    def close_segment(self) -> None: ...
    def release_before(self, index: Index) -> None: ...
    def save_checkpoint(self, state: bytes | Callable[[], bytes]) -> None: ...
    def leave(self) -> None: ...
    async def close(self) -> None: ...


class ReadOnlyHost:
    """Opens the groups in a node's `shards` folder as `ReadOnlyGroup`s. It never calls its callbacks."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self.on_removed: Observers[[GroupId]] = Observers()
        self.on_installing: AsyncObservers[[GroupId, NodeId], None] = AsyncObservers()
        self.on_unknown_group: Observers[[GroupId, Peer]] = Observers()
        self._disk = disk
        self._directory = directory

    async def open_group(
        self,
        group_id: GroupId,
        state_machine: StateMachine,
        /,
        *,
        founders: Sequence[Peer] | None = (),
        is_permanent: bool = False,
    ) -> ReadOnlyGroup:
        """Apply a group's checkpoint and all later entries.

        Raises: CorruptLogError if the log has lost entries, because they may have revoked access or erased records;
        DataDirectoryError, OSError.
        """
        if (stored := await self._read(group_id)) is None:
            return ReadOnlyGroup(group_id, None)
        if stored.damage:
            raise CorruptLogError(f"{self._directory}/{group_id}", stored.damage)
        if stored.checkpoint is not None:
            state_machine.restore(stored.checkpoint.state)
        for term, index, body, position in stored.iter_commands():
            state_machine.apply(term, index, (body,), position)
        return ReadOnlyGroup(group_id, stored)

    async def has_log(self, group_id: GroupId) -> bool:
        return await self._read(group_id) is not None

    async def has_log_files(self, group_id: GroupId) -> bool:
        return await self.has_log(group_id)

    async def remove_log(self, group_id: GroupId, vote_floor: LogEnd) -> NoReturn:
        raise NotLeaderError(None)

    async def discard_fetched(self, group_id: GroupId) -> None: ...
    async def close(self) -> None: ...

    async def _read(self, group_id: GroupId) -> StoredLog | None:
        return await anyio.to_thread.run_sync(read_stored_log, f"{self._directory}/{group_id}", group_id, self._disk)
