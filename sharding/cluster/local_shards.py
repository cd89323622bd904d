"""Opens this node's data shards as soon as the catalog assigns it one of their replicas.

It also opens shards that are assigned elsewhere but still have this node as a Raft member, because the others may need
its vote to remove it. Such a shard is opened at startup if its log is on this disk, and whenever another member sends a
message for it. It is closed when the other members report that this node has been removed. Without a local log no
member is known that could report this, so the shard stays closed until it is assigned or a message arrives.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from raft.configuration import Peer
from raft.errors import GroupStoppedError
from raft.interfaces import GroupId, LogEnd, NodeId, RaftGroup, StateMachine
from raft.observers import AsyncObservers, Observers
from raft.tasks import start_awaited

from ..shards.shard import Shard
from .catalog import Catalog, ShardRecord


class GroupHost(Protocol):
    """The Raft host that opens and removes groups. `raft.host.RaftHost` implements it.

    For `open_group`, `founders` are the members that bootstrap the group's log if there is none on this disk. If the
    argument is omitted this node bootstraps alone, and with None it gets the log from the group's leader. A group with
    `is_permanent` is not closed for lack of a leader.

    `on_removed` is called when a group has removed this node. `on_unknown_group` is called when a member sends a
    message for a group that is not open here. `on_installing` is awaited before a leader's files replace a group's own;
    if it raises a RaftError, the installation is postponed.
    """

    on_removed: Observers[[GroupId]]
    on_installing: AsyncObservers[[GroupId, NodeId], None]
    on_unknown_group: Observers[[GroupId, Peer]]

    async def has_log(self, group_id: GroupId) -> bool: ...
    async def has_log_files(self, group_id: GroupId) -> bool: ...
    async def remove_log(self, group_id: GroupId, vote_floor: LogEnd) -> None: ...
    async def discard_fetched(self, group_id: GroupId) -> None: ...
    async def open_group(
        self,
        group_id: GroupId,
        state_machine: StateMachine,
        /,
        *,
        founders: Sequence[Peer] | None = ...,
        is_permanent: bool = ...,
    ) -> RaftGroup: ...


class LocalShards:
    """Owns the tasks that open shards. `on_opened` is called once a shard has its Raft group, before it can lead."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        host: GroupHost,
        catalog: Catalog,
        shards: dict[int, Shard],
        *,
        peer: Peer | None,
        new_shard: Callable[[int], Shard],
        on_opened: Callable[[Shard], None],
        logger: logging.Logger,
    ) -> None:
        """`peer` identifies this node in a cluster. It is None for a standalone node, which bootstraps groups alone."""
        self._host = host
        self._catalog = catalog
        self._peer = peer
        self._new_shard = new_shard
        self._on_opened = on_opened
        self._logger = logger
        self._shards = shards
        self._opening: dict[int, asyncio.Task[None]] = {}
        self._is_closed = False

    def follow(self) -> None:
        """Start opening every shard that the catalog assigns to this node and that is not open yet."""
        for record in self._catalog.shards.values():
            if self._is_assigned_here(record):
                self._start_opening(record)

    def open_on_request(self, shard_id: int) -> None:
        """Start opening a shard on request, for example because a member of its Raft group has sent a message."""
        if (record := self._catalog.shards.get(shard_id)) is not None:
            self._start_opening(record)

    async def open_all(self) -> None:
        """Open, concurrently, all shards that are assigned to this node or have a log on its disk.

        Raises: the first raft.errors.RaftError or OSError.
        """
        self.follow()
        for record in tuple(self._catalog.shards.values()):
            if not self._is_assigned_here(record) and await self._host.has_log(GroupId(record.shard_id)):
                self._start_opening(record)
        await asyncio.gather(*self._opening.values())

    async def reopen(self, shard_ids: Sequence[int]) -> tuple[int, ...]:
        """Open those of these shards that have a log on this disk, and return the ids of all that have one.

        A failure to open one is only logged. Raises: OSError.
        """
        stored = tuple([one for one in shard_ids if await self._host.has_log_files(GroupId(one))])
        for shard_id in stored:
            self.open_on_request(shard_id)
        if opening := [self._opening[one] for one in stored if one in self._opening]:
            await asyncio.wait(opening)
        return stored

    def forget(self, shard_id: int) -> Shard | None:
        """Remove and return a shard whose Raft group has stopped on this node. It may be opened again later."""
        return self._shards.pop(shard_id, None)

    async def run_while_closed(self, shard_id: int, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` unless the shard is open or being opened, and keep the shard closed until `work` ends."""
        if self._is_closed or shard_id in self._shards or shard_id in self._opening:
            return

        async def run() -> None:
            await work()

        task = self._opening[shard_id] = start_awaited(f"leave shard {shard_id}", run())
        task.add_done_callback(self._on_done)
        await asyncio.wait([task])
        # The shard may have been assigned to this node in the meantime.
        self.follow()

    async def close(self) -> None:
        self._is_closed = True
        for task in self._opening.values():
            task.cancel()
        await asyncio.gather(*self._opening.values(), return_exceptions=True)

    async def attach(self, shard: Shard, founders: Sequence[Peer] | None, *, is_permanent: bool = False) -> None:
        """Open a shard's Raft group and attach it. `is_permanent` is for the catalog, which is never reopened."""
        # Nothing is applied before the next event loop iteration, so the shard always has its group by then.
        if self._peer is None or founders == (self._peer,):
            shard.attach(await self._host.open_group(shard.group_id, shard))
        else:
            shard.attach(
                await self._host.open_group(shard.group_id, shard, founders=founders, is_permanent=is_permanent)
            )

    def _start_opening(self, record: ShardRecord) -> None:
        if self._catalog.is_retired(record.shard_id):
            return
        if not self._is_closed and record.shard_id not in self._shards and record.shard_id not in self._opening:
            task = start_awaited(f"open shard {record.shard_id}", self._open(record))
            self._opening[record.shard_id] = task
            task.add_done_callback(self._on_done)

    async def _open(self, record: ShardRecord) -> None:
        shard = self._new_shard(record.shard_id)
        await self.attach(shard, self._find_bootstrap_peers(record))
        self._shards[record.shard_id] = shard
        self._on_opened(shard)

    def _is_assigned_here(self, record: ShardRecord) -> bool:
        return self._peer is None or int(self._peer.node_id) in record.replicas

    def _find_bootstrap_peers(self, record: ShardRecord) -> Sequence[Peer] | None:
        """Return the shard's bootstrap members, or None if this disk is not one and gets its log from the leader."""
        if self._peer is None:
            return None
        if not record.founders and record.version == 0 and not record.is_lost:
            return (self._peer,)
        return record.founders if self._peer in record.founders else None

    def _on_done(self, task: asyncio.Task[None]) -> None:
        for shard_id in [one for one, opening in self._opening.items() if opening is task]:
            del self._opening[shard_id]
        if task.cancelled() or (error := task.exception()) is None:
            return
        if isinstance(error, GroupStoppedError):
            # The Raft host is shutting down, or has already logged the failure of its disk.
            self._logger.info("Task '%s' was stopped: %s", task.get_name(), error)
        else:
            self._logger.error("Task '%s' failed.", task.get_name(), exc_info=error)
