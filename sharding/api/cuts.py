"""A cluster cut: the group offsets, ticks, view positions and partition ends of one consistent state.

`sharding.backups.cuts` takes it, and docs/decisions/0156 explains why it is consistent. HTTP carries it as JSON.
"""

from typing import Protocol
from uuid import UUID

import msgspec

from .backups import SavedView
from .mirrored_offsets import OffsetOrigin
from .transactions import SavedTransactionalId


class PartitionCut(msgspec.Struct, frozen=True):
    """The cut has the records below `end_offset`, except those of transactions without a commit marker below it.

    No transaction is open below `stable_end`.
    """

    log_start: int
    stable_end: int
    end_offset: int


class TopicCut(msgspec.Struct, frozen=True):
    """`tick` is the topic's last tick, or 0. Only a materialized view has a `view`."""

    name: str
    topic_id: str
    tick: int
    partitions: list[PartitionCut]
    view: SavedView | None = None


class GroupOffset(msgspec.Struct, frozen=True):
    """A group's offset in a topic, or in a view such as `t.__time`.

    Only offsets in mirrors have an `origin`. It outlives its offset, which is then -1.
    """

    group: str
    topic: str
    partition: int
    offset: int
    metadata: str
    origin: OffsetOrigin | None = None


class ClusterCut(msgspec.Struct, frozen=True):
    """`topics` omits those that do not exist. The client gets only the groups and ids that it may describe."""

    topics: list[TopicCut]
    offsets: list[GroupOffset]
    hidden_group_count: int = 0
    transactional_ids: list[SavedTransactionalId] = []
    hidden_id_count: int = 0


class CutResult(msgspec.Struct, frozen=True):
    """An exact cut, or null and the `obstacle` that prevented the last attempt."""

    cut: ClusterCut | None
    obstacle: str = ""


class CutsApi(Protocol):
    async def take(self, topic_ids: list[UUID]) -> CutResult:
        """Take an exact cut of these topics, trying for up to ten seconds. Any node serves this."""
        ...
