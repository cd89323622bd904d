"""The journal: a copy, in the bucket, of the metadata that a recovery needs in order to use the objects. Pure.

A *generation* is a folder of entries with consecutive numbers. Entry 0 is a snapshot, and each later one has the
changes since its predecessor. An entry is a `JournalEntry` in msgpack, compressed with zlib, which also detects damage.
Fields are only appended. docs/decisions/0083 gives the reasons.
"""

import zlib
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from store.records.erasure_ledger import LedgerEntry
from store.runs.manifest import SplitManifest

from ..cluster.catalog import Catalog, ManifestRecord, TopicRecord
from ..cluster.remote_catalog import (
    ObjectState,
    PartitionDeletions,
    RemoteCatalog,
    RemoteObject,
    RemotePack,
    TermStarts,
)
from ..topics.configs import is_tiered

K = TypeVar("K")
V = TypeVar("V")
RetiredObject = tuple[bytes, RemoteObject]
"""An object that awaits its deletion, after its topic's id."""


class JournalHead(msgspec.Struct, array_like=True, frozen=True):
    """`position` is the term and the index of the catalog's last applied entry, and `format` its data format."""

    format: int = 0
    cluster_id: str = ""
    position: tuple[int, int] = (0, 0)
    written_ms: int = 0


class JournalSplit(msgspec.Struct, array_like=True, frozen=True):
    """A published split. It has no objects until it is uploaded."""

    record: ManifestRecord
    objects: tuple[RemoteObject, ...] = ()


class TopicChange(msgspec.Struct, array_like=True, frozen=True):
    """The changes to a `JournalTopic`. None removes an item, and `erasures` are new or extended."""

    record: TopicRecord
    splits: dict[int, JournalSplit | None] = {}
    packs: dict[str, RemotePack | None] = {}
    deletions: dict[int, PartitionDeletions | None] = {}
    erasures: list[LedgerEntry] = []


class JournalEntry(msgspec.Struct, array_like=True, frozen=True):
    """The changes to a `Journal`. None removes an item."""

    head: JournalHead
    topics: dict[bytes, TopicChange | None]
    term_starts: dict[int, TermStarts | None]
    schemas: dict[bytes, bytes | None]
    retired: dict[str, RetiredObject | None] = {}

    def encode(self) -> bytes:
        return zlib.compress(msgspec.msgpack.encode(self), 1)

    @staticmethod
    def decode(content: bytes) -> "JournalEntry | None":
        """Return None if the content is damaged."""
        try:
            return msgspec.msgpack.decode(zlib.decompress(content), type=JournalEntry)
        except zlib.error, msgspec.DecodeError:
            return None


class JournalTopic(msgspec.Struct):
    """A topic's splits by number, packs by key, deletions by partition, and erasures by digest."""

    record: TopicRecord
    splits: dict[int, JournalSplit] = {}
    packs: dict[str, RemotePack] = {}
    deletions: dict[int, PartitionDeletions] = {}
    erasures: dict[bytes, LedgerEntry] = {}
    ledger_number: int = 0

    def list_objects(self) -> list[RemoteObject]:
        runs = (one for split in self.splits.values() for one in split.objects)
        return [*runs, *(one.stored for one in self.packs.values())]


@dataclass(slots=True)
class Journal:
    """The state that a generation's entries add up to. `schemas` has the values of `_schemas` by key."""

    head: JournalHead = field(default_factory=JournalHead)
    topics: dict[bytes, JournalTopic] = field(default_factory=dict[bytes, JournalTopic])
    term_starts: dict[int, TermStarts] = field(default_factory=dict[int, TermStarts])
    schemas: dict[bytes, bytes] = field(default_factory=dict[bytes, bytes])
    retired: dict[str, RetiredObject] = field(default_factory=dict[str, RetiredObject])

    def apply(self, entry: JournalEntry) -> None:
        self.head = entry.head
        _apply_changes(self.term_starts, entry.term_starts)
        _apply_changes(self.schemas, entry.schemas)
        _apply_changes(self.retired, entry.retired)
        for topic_id, change in entry.topics.items():
            if change is None:
                del self.topics[topic_id]
                continue
            topic = self.topics.setdefault(topic_id, JournalTopic(change.record))
            topic.record = change.record
            _apply_changes(topic.splits, change.splits)
            _apply_changes(topic.packs, change.packs)
            _apply_changes(topic.deletions, change.deletions)
            topic.erasures.update((one.digest, one) for one in change.erasures)
            topic.ledger_number = max([topic.ledger_number, *(one.number for one in change.erasures)])


def compare_topic(
    catalog: Catalog, topic_id: bytes, journal: Journal, due_keys: Container[str], *, is_snapshot: bool
) -> TopicChange | None:
    """Return what the journal lacks of an existing topic, if anything, or all of the topic for a snapshot."""
    # A recovery derives the split number, so a cut needs no entry.
    record, remote = replace(catalog.topics[topic_id], split_number=0), catalog.remote.get_topic(topic_id)
    known = journal.topics.get(topic_id) or JournalTopic(record)
    base = JournalTopic(record) if is_snapshot else known
    has_splits = is_tiered(record.configs) or remote.splits
    splits = _list_splits(catalog, topic_id, known.splits, due_keys) if has_splits else {}
    # The catalog has no deletions for a topic without listed objects, but the journal may name retired ones.
    has_only_retired = topic_id not in catalog.remote.topics and any(one.objects for one in splits.values())
    change = TopicChange(
        record,
        find_changes(base.splits, splits),
        find_changes(base.packs, {one.stored.key: one for one in remote.packs}),
        find_changes(base.deletions, known.deletions if has_only_retired else remote.deletions),
        catalog.get_ledger(topic_id).list_entries(after=base.ledger_number),
    )
    return change if is_snapshot or topic_id not in journal.topics or change != TopicChange(known.record) else None


def _list_splits(
    catalog: Catalog, topic_id: bytes, known: Mapping[int, JournalSplit], due_keys: Container[str]
) -> dict[int, JournalSplit]:
    """List a topic's splits. Until a merged or rewritten one is uploaded, its retired inputs stand in for it."""

    def drop_deleted(split: JournalSplit) -> JournalSplit:
        is_kept = all(one.key in catalog.remote.objects and one.key not in due_keys for one in split.objects)
        return split if is_kept else JournalSplit(split.record)

    splits: dict[int, JournalSplit] = {}
    for number, record in catalog.get_manifests(topic_id).items():
        uploaded = catalog.remote.find_split(topic_id, (number, record.version))
        splits[number] = JournalSplit(record, () if uploaded is None else uploaded.objects)
        if uploaded is None and number in known and known[number].record.version < record.version:
            numbers = SplitManifest.unpack(record.manifest).numbers
            inputs = {one: drop_deleted(known[one]) for one in numbers if one in known}
            if any(one.objects for one in inputs.values()):
                splits |= inputs
    return splits


def list_retired(remote: RemoteCatalog) -> dict[str, RetiredObject]:
    return {
        key: (one.topic_id, one.stored)
        for key, one in remote.objects.items()
        if one.state is ObjectState.RETIRED and one.stored is not None and key.startswith(remote.topics_prefix)
    }


def find_changes(before: Mapping[K, V], after: Mapping[K, V]) -> dict[K, V | None]:
    changed = {key: one for key, one in after.items() if before.get(key) != one}
    return {**{key: None for key in before if key not in after}, **changed}


def _apply_changes(items: dict[K, V], changes: Mapping[K, V | None]) -> None:
    for key, value in changes.items():
        items.pop(key, None)
        if value is not None:
            items[key] = value
