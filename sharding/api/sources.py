"""The cloud's side of edge sync: the API that receives deliveries and describes the sources of a topic.

A *source* is a named edge that delivers to one topic. A *channel* carries one partition of the source's topic.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Protocol

import msgspec

from store.model import events

SOURCE_HEADER: Final = events.SOURCE_HEADER
SOURCES_MAX: Final = 10_000
"""The limit per topic, which includes retired sources."""
CHANNELS_MAX: Final = 256
"""The limit per source, and therefore on the partitions of a topic that is synced."""
GAPS_MAX: Final = 16
"""The number of recent gaps that each side keeps for a channel. Older ones are only counted."""


class Position(msgspec.Struct, array_like=True, frozen=True):
    """How far a channel has been delivered: all records of the edge's partition below `offset`.

    `channel_id` is random and stays the same until the channel is replaced. `token` changes whenever the position
    moves, so two copies of a device cannot both continue from one position.
    """

    channel_id: bytes
    offset: int
    token: bytes


class GapCause(StrEnum):
    """Why records were not delivered.

    `LOST`: the edge no longer had the records after the cloud was restored, or after its own recovery.
    """

    DELETED = "deleted"
    SKIPPED = "skipped"
    UNSENT_BYTES = "unsent_bytes"
    LOST = "lost"


class Gap(msgspec.Struct, array_like=True, frozen=True):
    """The offsets `[start, end)` of an edge partition, which were never delivered. `cause` is a `GapCause`."""

    start: int
    end: int
    cause: str


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundStatus:
    """One channel as the cloud sees it. `partition` and `offset` are those of the edge."""

    partition: int
    offset: int
    watermark_ms: int
    backlog_count: int
    gap_offset_count: int
    gaps: Sequence[Gap]


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceStatus:
    """A source. `partition` is the cloud partition that stores its records, and `owner` the principal that delivers.

    `contact_ms` and `watermark_ms` are None until its first delivery. The counts are sums over its channels:
    `backlog_count` is the number of offsets that the edge last reported as unsent, and `gap_offset_count` the number of
    offsets in gaps. `is_holding` means that the topic's watermark would wait for this source.

    Three counts are of records that arrived but were not stored: `erased_count` preceded an erasure of their key,
    `repeated_count` were sent again after a resume, and `cycle_count` had come from this topic.
    `unverified_count` of the last two kinds may have been new records that only equal stored ones.
    """

    name: str
    partition: int
    owner: str | None
    is_retired: bool
    registered_ms: int
    contact_ms: int | None
    watermark_ms: int | None
    is_holding: bool
    backlog_count: int
    delivered_count: int
    late_count: int
    gap_offset_count: int
    channels: Sequence[InboundStatus]
    erased_count: int = 0
    repeated_count: int = 0
    cycle_count: int = 0
    unverified_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryResult:
    """`response` is the encoded receipt. The other fields describe what was stored, for quotas and metrics."""

    response: bytes
    record_count: int = 0
    size_bytes: int = 0


class SourcesApi(Protocol):
    """Any node serves these calls. They check no ACLs: the caller has.

    All raise UnknownTopicError, InvalidRequestError, NotLeaderError and TimedOutError.
    """

    async def deliver(self, topic: str, source: str, principal: str, body: bytes) -> DeliveryResult:
        """Commit a delivery (`sharding.sync.messages`), and register the source if it is new.

        A rejected record is reported in the receipt. Also raises ForbiddenError if the source belongs to another
        principal, PolicyViolationError if it is retired or the topic cannot have it, StorageFullError,
        SourceAheadError and OverloadedError.
        """
        ...

    async def confirm_heartbeats(self, principal: str, body: bytes, may_write: Callable[[str], bool]) -> DeliveryResult:
        """Commit combined heartbeats (`sharding.sync.heartbeat_messages`) in the topics that `may_write` allows.

        The response has the outcome of each.
        """
        ...

    async def list_sources(self, topic: str) -> list[SourceStatus]:
        """Return a topic's sources, sorted by name."""
        ...

    def list_led_sources(self) -> dict[str, list[SourceStatus]]:
        """Return, by topic name, the sources of the partitions that this node leads. It calls no other node."""
        ...

    def list_topics(self) -> list[str]:
        """Return the sorted names of the topics that have sources."""
        ...

    async def add(self, topic: str, source: str, *, owner: str | None = None) -> None:
        """Register a source in advance, so that it holds the watermark, or reactivate a retired one.

        `owner` replaces the principal that may deliver. A source without one belongs to the first that delivers.
        """
        ...

    async def retire(self, topic: str, source: str) -> None:
        """End a source's hold and reject its deliveries. Its positions are kept. Raises: UnknownSourceError."""
        ...
