"""Disk usage reports, and the API that provides them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol
from uuid import UUID

if TYPE_CHECKING:
    from store.model.events import TimeRange


class DataFolder(NamedTuple):
    """A node's data directory, with the total and free size of its file system, or -1 if they are unknown."""

    path: str
    total_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicDiskUsage:
    """The disk space that one topic uses in one kind of file.

    `why` says why the bytes are still stored (see `maintenance.disk_usage`), and `kept` describes the topic's
    retention.
    """

    topic: str
    kind: str
    why: str
    bytes: int
    kept: str
    is_tiered: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskDescription:
    """The disk space available to a node and its use. `state` is a `disk_rules.DiskState`.

    `held` is empty unless the breakdown by topic was requested. `now_ms` is the node's clock at the time of the report.
    `seal_bytes` of the free space are set aside for seals.
    """

    node_id: int
    folder: str
    state: int
    total_bytes: int
    free_bytes: int
    reserve_bytes: int
    held: Sequence[TopicDiskUsage] = ()
    now_ms: int = 0
    seal_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class WindowBytes:
    """The bytes that a node stores for one window of event time, by kind of file (`disk_usage.UsageKind`)."""

    first_ms: int
    end_ms: int
    bytes: Mapping[str, int]


class StorageApi(Protocol):
    """Disk usage reports."""

    async def stored_bytes(self) -> Mapping[tuple[UUID, int], int]:
        """Return the disk usage of each partition with a local replica, by topic id and partition index."""
        ...

    async def describe_disks(self) -> list[DiskDescription]:
        """Return the disk reports of all nodes that respond within three seconds, starting with this node."""
        ...

    async def disk_by_time(self, span: TimeRange, every_ms: int) -> Sequence[WindowBytes]:
        """Return this node's disk usage per window of event time, or nothing if it does not monitor its disk."""
        ...

    def data_folder(self) -> DataFolder: ...
