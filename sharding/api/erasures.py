"""The API that erases a key or deletes a time range from a topic, and its progress reports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from store.model.events import TimeRange
from store.model.ticks import Tick
from store.records.erasure_ledger import LedgerEntry
from store.records.erasures import Scope

from .sources import SourceStatus
from .topics import Topic

OPEN_EVENTS_MAX: Final = 2_000_000
OPEN_KEYED_EVENTS_MAX: Final = 250_000
"""The limits on a stream's events in open deletions (`query/deletions/limits.py`)."""
SPLIT_PLACEHOLDERS_MAX: Final = 4_000_000
"""Each event that is removed from a split leaves a placeholder, and a reader of a view loads all those of a split."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Deletion:
    """The records of a topic that have a timestamp in `span`, and an offset below their partition's `end_offsets`.

    With `keys`, only the records that have one of them match. `record_count` is the number of the matching records.
    """

    topic_id: bytes
    span: TimeRange
    keys: Sequence[bytes] | None
    end_offsets: Sequence[int]
    record_count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitPlaceholders:
    """The number of events that were removed from the historic split that ends with `last_tick`."""

    last_tick: Tick
    placeholder_count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasureOnNode:
    """The progress of an erasure on one node. `is_live` is False if the node did not respond.

    `found` is a lower bound of the records that it has found. `left` describes where such records remain, and is
    empty once all are gone.
    """

    node_id: int
    is_live: bool
    found: int = 0
    left: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DependentView:
    """A materialized view with rows from a topic. Unless `is_origin_known`, they came through a deleted one, if at all.

    The topic's erasures continue into it if it `is_erased`. It `is_covered` if all these rows have kept their key.
    `has_escaped_keys` means that a pattern has turned its keys into text, with `backslashreplace`.
    """

    name: str
    topic_id: bytes
    version: int
    is_erased: bool
    is_covered: bool
    is_origin_known: bool
    is_synced: bool
    has_escaped_keys: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasureDescription:
    """An erasure of one key's records below `end_offsets`, which has an offset per partition.

    `is_over` means that no reachable node has any of these records. The erasure then stays open only if it
    `awaits_unreachable` nodes. `lagging_sources`, which only `erase` sets, has the active sources whose watermark was
    older than the erasure, oldest first. They may still deliver the key.

    `versioned_objects` has the URLs of the topic's deleted objects whose content the bucket has kept as old versions.
    One that ends with a slash stands for all old versions below it. `unknown_object_count` counts the topic's objects
    that an adoption has kept, which no erasure reaches. `unsearched_file_count` counts the topic's splits and uploaded
    packs that were lost during an erasure and may still have its records.

    `is_ledger_full`, which only `erase` sets, means that each new key displaces the oldest from the topic's ledger.
    `erase` also sets `has_clock_jumped` if the erasure's time is in doubt, and the topic's other names in the backups
    that it was `restored_from`.

    The progress includes the materialized views that the erasure continues into. `is_unpropagated` means that its
    request is still hiding the key in them, or has failed. Only `erase` sets the `dependents`, and the `escaped_ids` of
    any further erasure for the escaped key.

    The deletion of a time range has a `scope`. `awaits_only_seal` means that some records are unsealed, and that no
    run is known to have any.
    """

    erasure_id: str
    end_offsets: Mapping[int, int]
    is_over: bool
    nodes: Sequence[ErasureOnNode]
    lagging_sources: Sequence[SourceStatus] = ()
    versioned_objects: Sequence[str] = ()
    unknown_object_count: int = 0
    is_ledger_full: bool = False
    has_clock_jumped: bool = False
    restored_from: Sequence[str] = ()
    unsearched_file_count: int = 0
    is_unpropagated: bool = False
    dependents: Sequence[DependentView] = ()
    escaped_ids: Sequence[str] = ()
    awaits_unreachable: bool = False
    scope: Scope | None = None
    awaits_only_seal: bool = False

    @property
    def ids(self) -> list[str]:
        return [self.erasure_id, *self.escaped_ids]


class ErasuresApi(Protocol):
    """Erasure of all records with a given key from a topic, and deletion of a time range."""

    async def delete_range(self, name: str, deletion: Deletion) -> list[str]:
        """Hide the records at once, and start deleting them from all disks. Repeating this deletes no more.

        Return the id for each key, or the only one, under which `list_erasures` reports the progress. The caller has
        checked that the topic and the size allow a deletion (`query.deletions.service`).

        Raises UnknownTopicError, InvalidRequestError, NotLeaderError, or OverloadedError if too many erasures are
        running.
        """
        ...

    async def check_may_delete(self, name: str) -> Topic:
        """Return a topic if the data format and the topic's kind allow `delete_range`.

        Raises UnknownTopicError, InvalidRequestError, InvalidTopicError for a mirror, or NotLeaderError.
        """
        ...

    def count_placeholders(self, topic_id: bytes) -> list[SplitPlaceholders]:
        """Return the placeholders of each historic split in this node's catalog, oldest first."""
        ...

    def get_deletion_number(self, topic_id: bytes) -> int:
        """Return the number of a topic's latest deletion in this node's catalog, or 0 if it has none."""
        ...

    def list_deletions(self, topic_id: bytes, after: int = 0) -> list[LedgerEntry]:
        """Return a topic's deletions after an entry's number, oldest first, as this node's catalog has them.

        An entry gets a new number when its range is deleted again, and when its first request has hidden the records.
        """
        ...

    async def erase(self, name: str, key: bytes, *, spelling_of: bytes | None = None) -> ErasureDescription:
        """Hide a topic's existing records with this key at once, and start deleting them from all disks.

        It continues into the materialized views that keep the key. If that fails, the erasure is not over until a
        request for the same key has succeeded, or one for the key that it is a `spelling_of`.

        Raises UnknownTopicError, InvalidRequestError, NotLeaderError, or OverloadedError if too many erasures are
        running.
        """
        ...

    async def list_ledgers(self, name: str) -> list[bytes]:
        """Return the ids of the topics with erasures that had this name or were restored from it, the live one last.

        Raises NotLeaderError.
        """
        ...

    async def read_ledger(self, name: str, after: int = 0, topic_id: bytes | None = None) -> list[LedgerEntry]:
        """Return the next page of a topic's ledger after an entry's number. `topic_id` is one of `list_ledgers`.

        Raises UnknownTopicError, InvalidRequestError or NotLeaderError.
        """
        ...

    async def import_ledger(self, name: str, entries: Sequence[LedgerEntry], restored_from: Sequence[str] = ()) -> None:
        """Add entries to a topic's ledger, without searching its records."""
        ...

    async def adopt_erasures(self, topic_id: bytes, entries: Sequence[LedgerEntry], *, reaches_views: bool) -> None:
        """Apply another cluster's erasures of keys below their end offsets, and then record them.

        With `reaches_views`, materialized views lose all their present rows of those keys. Raises as `erase`.
        """
        ...

    async def list_erasures(self, name: str) -> list[ErasureDescription]:
        """Return a topic's running and recently finished erasures. Raises UnknownTopicError or InvalidRequestError."""
        ...
