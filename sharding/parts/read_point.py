"""Read points and parts, which say what a query reads. They name events and not files. This module does no I/O.

Any node that has the events of a part returns the same ones for a read point, however far it has sealed or merged. So
nodes need no leases, and a request can be repeated on another node. The exception is events that are deleted, erased,
compacted or expired while the query runs, which later requests may omit.
"""

from collections.abc import Sequence
from hashlib import blake2b

import msgspec

from store.model.events import ALL_TIME, TimeRange
from store.model.schema import Schema
from store.records.erasures import Erasure
from store.runs.manifest import SplitManifest, TickValue

from ..api.consistency import Finality


class ReadPoint(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """The state of a topic that one query sees within `span`.

    Each partition is visible from its entry in `first_offsets` to that in `end_offsets`, without its `erasures`, and
    `tick` decides which events are final. A node serves the query once it has applied the log entries in
    `shard_positions` and `catalog_position`. The client already has the events that `hidden_ticks` emitted.

    `is_best_effort` is set for the levels `eventual` and `sealed`, which never wait for a position. `is_reused` means
    that several queries of one statement follow, so that nodes should keep their snapshots for a while.
    """

    query_id: tuple[int, int]
    topic_id: bytes
    span: TimeRange
    tick: TickValue
    first_offsets: Sequence[int]
    end_offsets: Sequence[int]
    erasures: dict[int, tuple[Erasure, ...]]
    shard_positions: dict[int, int]
    catalog_position: int
    schema_digest: bytes
    finality: Finality
    is_best_effort: bool
    is_reused: bool
    hidden_ticks: Sequence[TickValue] = ()


class Part(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """The events of some partitions that the tick `after` had not emitted, and that the tick `until` had.

    None means no restriction. A *historic* part has both ticks, and a *live* part has `partitions` and `after`. The
    whole topic is a part too. `span` covers the part's events.
    """

    partitions: tuple[int, ...] | None = None
    after: TickValue | None = None
    until: TickValue | None = None
    span: TimeRange = ALL_TIME

    @staticmethod
    def of_split(manifest: SplitManifest) -> "Part":
        return Part(after=manifest.boundary, until=manifest.last_tick, span=manifest.span)

    @staticmethod
    def of_splits(manifests: Sequence[SplitManifest]) -> "Part":
        """Return the part from the first to the last of these splits. Its span covers only theirs."""
        spans = [one.span for one in manifests]
        span = TimeRange(first_ms=min(one.first_ms for one in spans), end_ms=max(one.end_ms for one in spans))
        return Part(after=manifests[0].boundary, until=manifests[-1].last_tick, span=span)

    @property
    def is_whole(self) -> bool:
        return self.partitions is None and self.until is None

    def overlaps_split(self, manifest: SplitManifest) -> bool:
        """Return whether one of a split's ticks is in the part's range of ticks."""
        is_before = self.after is not None and manifest.last_tick.number <= self.after.number
        return not is_before and (self.until is None or manifest.boundary.number < self.until.number)

    def covers_split(self, manifest: SplitManifest) -> bool:
        """Return whether all of a split's ticks are in the part's range of ticks."""
        is_after = self.after is None or self.after.number <= manifest.boundary.number
        return is_after and (self.until is None or manifest.last_tick.number <= self.until.number)


WHOLE_TOPIC = Part()


def digest_schema(schema: Schema | None) -> bytes:
    """Hash everything that determines the names, types and values of a topic's columns."""
    return b"" if schema is None else blake2b(ascii(schema.column_definitions).encode(), digest_size=16).digest()
