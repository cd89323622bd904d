"""Rewinds the consumers that have outlived another cluster, and cannot notice that by leader epochs.

After a takeover, new records get the offsets of the lost ones. For the first seconds in which such consumers fetch a
partition, it serves them no records. A position beyond the takeover cannot come from this cluster then, unless the same
connection has looked it up. It gets OFFSET_OUT_OF_RANGE, and the reset that follows gets the takeover's offset.

A group member rejoins instead, and continues at the committed offset. It must not commit its old position before that.
docs/decisions/0174 has the alternatives and the limits.
"""

import asyncio
from collections import deque
from typing import Final, NamedTuple
from uuid import UUID

from sharding.api.partitions import FetchResult, PartitionApi, Takeover
from sharding.errors import NotLeaderError, OffsetOutOfRangeError, UnknownMemberError

TAKEOVER_MS_MAX: Final = 86_400_000
"""A consumer that comes later is more likely to have its position from this cluster."""
OWN_CLIENT_PREFIX: Final = "timesplit-"
"""Timesplit's commands check the cluster's id. A `cep` worker is a group member, and its transactions are fenced."""
LISTED_OFFSETS_MAX: Final = 64
METADATA_WAIT_S: Final = 1.0


class _Rewind(NamedTuple):
    stale_offset: int
    takeover_offset: int


class StalePositions:
    """The state of one connection. It has entries only for partitions that have had a takeover."""

    def __init__(self) -> None:
        self._listed: dict[tuple[UUID, int], deque[int]] = {}
        self._rewinds: dict[tuple[UUID, int], _Rewind] = {}
        self._is_known_member = False
        self._foreign_group: str | None = None

    def needs_check(self, partition: PartitionApi, offset: int, *, has_epoch: bool, now_ms: int) -> bool:
        """Return whether a fetch must go through `check` instead of reading records."""
        if self._rewinds and (rewind := self._rewinds.get(key := _get_key(partition))) is not None:
            if offset == rewind.stale_offset:
                return True
            del self._rewinds[key]
        # A consumer validates the epoch of its last record, and the records of a view have none.
        return _find_takeover(partition, now_ms) is not None and (not has_epoch or partition.topic.is_view)

    async def check(self, partition: PartitionApi, offset: int) -> FetchResult:
        """Return a result without records. Raises OffsetOutOfRangeError for a position from another cluster.

        Such a consumer first gets NotLeaderError, and time to renew its metadata. It may know this node by the id of
        a lost one, and would then fetch on one connection and reset its position on another.
        """
        key = _get_key(partition)
        if key not in self._rewinds and (takeover := partition.takeover) is not None:
            takeover_offset = await partition.find_takeover_offset(takeover)
            partition.end_takeover_soon()
            if offset in self._listed.get(key, ()):
                self.note_listed(partition, offset)  # Later lookups must not displace it.
            elif offset > takeover_offset:
                self._rewinds[key] = _Rewind(offset, takeover_offset)
                raise NotLeaderError
        if (rewind := self._rewinds.get(key)) is not None:
            await asyncio.sleep(METADATA_WAIT_S)
            raise OffsetOutOfRangeError(offset, partition.log_start, rewind.takeover_offset)
        return FetchResult((), 0, partition.high_watermark, partition.last_stable_offset, partition.log_start)

    def find_reset_offset(self, partition: PartitionApi) -> int | None:
        """Return the offset at which a consumer with a stale position continues, whatever it looks up."""
        rewind = self._rewinds.get(_get_key(partition))
        return None if rewind is None else max(rewind.takeover_offset, partition.log_start)

    def note_listed(self, partition: PartitionApi, offset: int) -> None:
        if partition.takeover is not None:
            self._listed.setdefault(_get_key(partition), deque(maxlen=LISTED_OFFSETS_MAX)).append(offset)

    def note_known_member(self) -> None:
        self._is_known_member, self._foreign_group = True, None

    def note_group_error(self, group_id: str, generation: int, error: Exception) -> None:
        """Remember a member that was unknown from the start of the connection, unlike one whose session has expired."""
        if isinstance(error, UnknownMemberError) and generation >= 0 and not self._is_known_member:
            self._foreign_group = group_id

    def check_commit(self, group_id: str, generation: int) -> None:
        """Raise UnknownMemberError if such a member repeats its commit without a generation, as aiokafka does."""
        if generation < 0 and group_id == self._foreign_group:
            raise UnknownMemberError(f"The client is no member of group {group_id!r}, and must join before it commits.")


def _get_key(partition: PartitionApi) -> tuple[UUID, int]:
    return partition.topic.topic_id, partition.index


def _find_takeover(partition: PartitionApi, now_ms: int) -> Takeover | None:
    takeover = partition.takeover
    return takeover if takeover is not None and now_ms - takeover.time_ms < TAKEOVER_MS_MAX else None
