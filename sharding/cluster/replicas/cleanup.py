"""Deletes the log and then the packs of replicas that have been moved off this node.

The local files may be one of only two copies of acknowledged records. They are deleted only if the up-to-date catalog
assigns the shard elsewhere, and its leader reports that the configuration without this node is committed and that all
members are live and caught up. The Raft vote is kept, with a marker that prevents bootstrapping the group here again,
or voting for an outdated log (`raft.storage.removed_member`).

A replica normally learns of its removal from the voters in its own log. If it missed the change and all of them have
left too, none can report it. An open replica is therefore also closed once the shard's leader reports the assigned
replicas, without this node, as its committed configuration. Closing keeps the files, and a member's message reopens it.

A lost shard has no leader to confirm that. Its files are deleted once it has no topics (`Catalog.is_retired`).

At startup every shard that is not assigned here is checked, because a crash may have left some of its files. Runs are
deleted separately (`sharding.files.collector`).
"""

import asyncio
from collections.abc import Mapping
from typing import Final, Protocol

from raft.errors import RaftError
from raft.interfaces import GroupId, Index, LogEnd, Term
from raft.observers import AsyncObservers
from raft.tasks import start_service

from ...errors import ShardingError
from ...shards.shard import Shard
from ..catalog import ShardRecord
from ..cluster import Cluster
from ..cluster_view import ClusterView, ShardStatus
from ..local_shards import LocalShards
from .reassignments import is_settled

CHECK_INTERVAL_S: Final = 10.0
LAG_ENTRIES_MAX: Final = 64


class LogRemover(Protocol):
    """Deletes Raft logs. `raft.host.RaftHost` implements it."""

    async def has_log(self, group_id: GroupId) -> bool: ...
    async def remove_log(self, group_id: GroupId, vote_floor: LogEnd) -> None: ...


class ReplicaCleanup:
    """Owns the task that deletes removed replicas. It awaits `on_log_removed(shard_id)` once a shard's log is gone."""

    def __init__(self, cluster: Cluster, view: ClusterView, local: LocalShards, host: LogRemover) -> None:
        self.on_log_removed: AsyncObservers[[int], None] = AsyncObservers()
        self._cluster = cluster
        self._view = view
        self._local = local
        self._host = host
        self._candidates: set[int] = set()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the cleanup task. Call this after the node has caught up with the catalog."""
        self._candidates.update(self._cluster.catalog.shards)
        self._task = start_service("removed replicas", self._run)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def add(self, shard_id: int) -> None:
        """Schedule the cleanup of a shard whose Raft group has stopped on this node."""
        self._candidates.add(shard_id)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            try:
                await self.delete_removed()
            except (ShardingError, RaftError, OSError) as error:
                self._cluster.logger.info(
                    "The cleanup of replicas that were moved to other nodes is postponed: %s", error
                )

    async def delete_removed(self) -> None:
        """Delete the removed replicas that are safe to delete now. Raises: ShardingError, RaftError, OSError."""
        log_ends = {shard: shard.group.log_end for shard in self._list_open_moved()}
        if not (log_ends or self._list_open_retired() or any(map(self._is_unassigned, self._candidates))):
            return
        # A stale catalog may have an outdated assignment.
        await self._cluster.barrier()
        for shard in self._list_open_retired():
            self.add(shard.shard_id)
            shard.group.leave()
        statuses = await self._view.fetch_leader_statuses()
        for shard in self._list_open_moved():
            # A replica whose log has grown in the meantime may have been added again after the leader's report.
            is_unchanged = log_ends.get(shard) == shard.group.log_end
            if is_unchanged and is_settled(self._cluster.catalog.shards[shard.shard_id], statuses):
                shard.group.leave()
        for shard_id in [one for one in sorted(self._candidates) if self._is_unassigned(one)]:
            record = self._cluster.catalog.shards[shard_id]

            async def delete_files(record: ShardRecord = record) -> None:
                group_id = GroupId(record.shard_id)
                if await self._host.has_log(group_id):
                    if self._cluster.catalog.is_retired(record.shard_id):
                        await self._host.remove_log(group_id, (Term(0), Index(0)))  # It is never opened again.
                    elif _is_fully_replicated(record, statuses):
                        await self._host.remove_log(group_id, _get_leader_log_end(statuses[record.shard_id]))
                    else:
                        return
                    self._cluster.logger.info(
                        "Deleted this node's log of shard %d, because the node no longer holds a replica.",
                        record.shard_id,
                    )
                await self.on_log_removed(record.shard_id)
                self._candidates.discard(record.shard_id)

            await self._local.run_while_closed(shard_id, delete_files)

    def _is_unassigned(self, shard_id: int) -> bool:
        record = self._cluster.catalog.shards.get(shard_id)
        if record is None or shard_id in self._cluster.shards:
            return False
        if record.is_lost:
            return self._cluster.catalog.is_retired(shard_id)
        return self._cluster.node_id not in record.replicas

    def _list_open_moved(self) -> list[Shard]:
        """Return the open replicas of shards that the catalog assigns to other nodes."""
        cluster = self._cluster
        return [
            shard
            for shard_id, shard in cluster.shards.items()
            if (record := cluster.catalog.shards.get(shard_id)) is not None
            and not record.is_lost
            and cluster.node_id not in record.replicas
        ]

    def _list_open_retired(self) -> list[Shard]:
        return [shard for shard in self._cluster.shards.values() if self._cluster.catalog.is_retired(shard.shard_id)]


def _is_fully_replicated(record: ShardRecord, statuses: Mapping[int, ShardStatus]) -> bool:
    """Return whether the assigned replicas are the committed voters, and all of them are live and caught up."""
    if not is_settled(record, statuses):
        return False
    status = statuses[record.shard_id]
    return all(
        one.is_voter and one.is_live and status.applied - one.match <= LAG_ENTRIES_MAX for one in status.replicas
    )


def _get_leader_log_end(status: ShardStatus) -> LogEnd:
    """Return the last entry that any replica has stored. No committed entry is past it."""
    return Term(status.term), Index(max(one.match for one in status.replicas))
