"""Fetches from a follower (KIP-392). Implements `api.rack_reads.FollowerApi`.

A follower applies only committed entries, so its offsets, aborted transactions and erasures are those that the leader
had a moment ago. It reads only if it has passed a read barrier that began within `CONFIRMATION_VALID_S`, or that began
for this read. That bounds how long it can miss an erasure or DeleteRecords, whatever happens to its link or disk.

An offset beyond the local end always waits for a barrier. If it is still beyond the end afterwards, it is out of range
on the leader too.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from raft.errors import RaftError
from store.errors import DamagedPackError

from ..api.partitions import FetchResult
from ..errors import NotLeaderError, OffsetNotAvailableError, ShardingError
from .partition import Partition
from .read_barriers import wait_for_barrier
from .shard import Shard

CONFIRMATION_VALID_S: Final = 1.0
CONFIRMATION_TIMEOUT_S: Final = 2.0
# These concern only this replica's files, so the consumer should read from the leader instead of failing.
LOCAL_READ_ERRORS: Final = (DamagedPackError, RaftError, OSError)


class FollowerPartition:
    """A reader of the local replica of a partition. `is_assigned` returns whether the catalog still lists it."""

    __slots__ = ("_is_assigned", "_partition", "shard")

    def __init__(self, partition: Partition, is_assigned: Callable[[int], bool]) -> None:
        self._partition = partition
        self._is_assigned = is_assigned
        self.shard = partition.shard

    @property
    def shard_id(self) -> int:
        return self.shard.shard_id

    @property
    def log_start(self) -> int:
        return self._partition.log_start

    @property
    def local_start(self) -> int:
        return self._partition.local_start

    @property
    def high_watermark(self) -> int:
        return self._partition.high_watermark

    @property
    def last_stable_offset(self) -> int:
        return self._partition.last_stable_offset

    def check_epoch(self, leader_epoch: int) -> None:
        if leader_epoch != -1:
            self._partition.compare_epoch(leader_epoch)
        self._check_following()

    def needs_confirmation(self, offset: int) -> bool:
        age_s = asyncio.get_running_loop().time() - self.shard.caught_up_at_s
        return age_s >= CONFIRMATION_VALID_S or offset > self.high_watermark

    def read(
        self, offset: int, bytes_max: int, *, is_committed_only: bool = True
    ) -> FetchResult | Awaitable[FetchResult]:
        self._check_following()
        try:
            found = self._partition.read_replica(offset, bytes_max, is_committed_only=is_committed_only)
        except LOCAL_READ_ERRORS as error:
            raise self._make_unreadable_error(error) from error
        return found if isinstance(found, FetchResult) else self._finish_read(found)

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        return self._partition.watch(on_change)

    async def _finish_read(self, read: Awaitable[FetchResult]) -> FetchResult:
        try:
            return await read
        except LOCAL_READ_ERRORS as error:
            raise self._make_unreadable_error(error) from error

    def _check_following(self) -> None:
        group = self.shard.group
        if group.is_stopped or group.leader_id is None or not self._is_assigned(self.shard_id):
            raise NotLeaderError(group.leader_id, is_rejected=True)

    def _make_unreadable_error(self, error: Exception) -> OffsetNotAvailableError:
        return OffsetNotAvailableError(
            f"This follower cannot read {self._partition.topic.name}-{self._partition.index}: {error}. Fetch from the"
            " leader."
        )


async def confirm_replica(shard: Shard) -> ShardingError | None:
    """Pass a read barrier within `CONFIRMATION_TIMEOUT_S`. Return the error for the consumer if that fails."""
    try:
        async with asyncio.timeout(CONFIRMATION_TIMEOUT_S):
            await wait_for_barrier(shard)
    except TimeoutError:
        return OffsetNotAvailableError(
            f"This follower of shard {shard.shard_id} did not catch up within {CONFIRMATION_TIMEOUT_S:g} s. Fetch from"
            " the leader."
        )
    except ShardingError, RaftError:
        return NotLeaderError(shard.group.leader_id, is_rejected=True)
    return None
