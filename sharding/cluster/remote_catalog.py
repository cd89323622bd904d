"""The catalog's records of the objects in the bucket. Pure.

An object is *pending* from before its PUT, *listed* once it is verified and belongs to a split or a pack, and *retired*
until it is deleted. A key is never reused. Every replica inserts records in log order, so snapshots are equal.
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final
from uuid import UUID

import msgspec

from store.records.erasures import Erasure

from ..api.data_formats import EMPTIED_TOPICS_MIN_FORMAT
from ..api.iceberg import CopySource

TAG_LENGTH: Final = 12
DELETION_DELAY_MS: Final = 86_400_000
"""How long a retired object stays, so that running queries and outside readers can finish."""
VERSIONED_KEYS_MAX: Final = 1_000
TERM_STARTS_MAX: Final = 64

TermStarts = tuple[tuple[int, int], ...]
"""The first index and the term of consecutive terms of a Raft log, in ascending order."""


class ObjectState(IntEnum):
    PENDING = 0
    LISTED = 1
    RETIRED = 2


class RemoteObject(msgspec.Struct, array_like=True, frozen=True):
    """A verified object. `is_versioned` means that the bucket will keep its content after a deletion."""

    key: str
    size_bytes: int
    sha256: str
    is_versioned: bool = False


class ObjectRecord(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """The state of one key. `stored` is None unless the object has been listed.

    Until `put_deadline_ms`, an unfinished PUT may still create the object. `marker_number` is the catalog's at the time
    of listing. A retired object is deleted from `delete_ms` on, which is None until the next marker supplies a time.
    """

    topic_id: bytes
    state: ObjectState = ObjectState.PENDING
    put_deadline_ms: int = 0
    stored: RemoteObject | None = None
    marker_number: int = 0
    delete_ms: int | None = None


class RemoteSplit(msgspec.Struct, array_like=True, frozen=True):
    """The objects of a manifest's runs, in the manifest's order. Nodes keep no copy of a split that `is_evicted`."""

    version: int
    objects: tuple[RemoteObject, ...]
    is_evicted: bool = False


class RemoteRange(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A gapless, half-open offset range of one partition in an uploaded pack.

    `newest_ms` is the later of its newest timestamp and arrival time, and `raw_bytes` its size as produced. `aborted`
    has the aborted transactions that overlap the range (`pack_aborted`), for a recovery. The other fields are those of
    `store.packs.directory.PackSpan`.
    """

    partition: int
    first_offset: int
    end_offset: int
    least_ms: int
    greatest_ms: int
    newest_ms: int
    raw_bytes: int
    arrived_ms: int = 0
    compacted_end: int = 0
    aborted: bytes = b""


class RemotePack(msgspec.Struct, array_like=True, frozen=True):
    """An uploaded pack. Where packs overlap, they have the same batches.

    A pack that `is_abandoned` is readable, but its shard's leader is about to give it up (`remote.pack_evictor`).
    """

    stored: RemoteObject
    ranges: tuple[RemoteRange, ...]
    is_abandoned: bool = False


class RunCopy(msgspec.Struct, array_like=True, frozen=True):
    """A data file that an Iceberg table has in place of a run. It is retired with that run, so erasures reach it."""

    source: CopySource
    stored: RemoteObject


class PartitionDeletions(msgspec.Struct, array_like=True, frozen=True):
    """A copy of a partition's DeleteRecords offset and open erasures, for a recovery that lacks its shard."""

    deleted_end: int = 0
    erasures: tuple[Erasure, ...] = ()


NO_DELETIONS: Final = PartitionDeletions()


class RemoteTopic(msgspec.Struct, array_like=True, frozen=True):
    """A topic's listed objects, with splits by number. Each change makes a new record, so threads may read it.

    A split below `evicted_end` has been evicted, or is older than one that has. It is evicted again after a rewrite.
    `deletions` is indexed by partition.
    """

    splits: dict[int, RemoteSplit] = {}
    packs: tuple[RemotePack, ...] = ()
    evicted_end: int = 0
    copies: tuple[RunCopy, ...] = ()
    deletions: dict[int, PartitionDeletions] = {}

    def iter_objects(self) -> Iterator[RemoteObject]:
        yield from (one for split in self.splits.values() for one in split.objects)
        yield from (pack.stored for pack in self.packs)
        yield from (copy.stored for copy in self.copies)


NO_OBJECTS: Final = RemoteTopic()


class TableRecord(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A topic's Iceberg table. `metadata_name` is its current metadata file, and is empty before the first commit.

    The table has the splits below `end_number`, as the catalog listed them at the log index `position`. `digest`
    identifies its contents (`iceberg.plan`). From `expires_ms` on, it needs an update to expire snapshots.
    `splits_without_ids` counts its splits that lack field ids, from data format 8 on.
    """

    folder: str
    metadata_name: str = ""
    position: int = 0
    end_number: int = 0
    digest: bytes = b""
    updated_ms: int | None = None
    expires_ms: int | None = None
    file_count: int = 0
    row_count: int = 0
    splits_without_ids: int = 0

    def make_key(self, name: str) -> str:
        return f"{self.folder}/metadata/{name}"


class PurgeRecord(msgspec.Struct, array_like=True):
    """A topic's purges, which erasures request and which are numbered from 1.

    A purge deletes the topic's retired objects without the usual delay, and then sweeps its prefix. `versioned_keys`
    has the deleted objects whose content a versioned bucket has kept, each with the time of the first purge that ended
    afterwards. The topic's prefix stands for those that do not fit. The last sweep left `unknown_count` objects,
    because an adoption keeps them.
    """

    requested: int = 0
    finished: int = 0
    versioned_keys: dict[str, int | None] = {}
    unknown_count: int = 0


class Marker(msgspec.Struct, array_like=True, frozen=True):
    """The empty object by which this catalog recognizes the bucket as its own (`remote.ownership`)."""

    number: int = 0
    token: str = ""

    @property
    def name(self) -> str:
        return f"{self.number}-{self.token}"


class Adoption(msgspec.Struct, array_like=True, frozen=True):
    """The last adoption or recovery.

    Every later key contains `tag`, so that a sweep can distinguish this cluster's late PUTs from the objects of another
    copy.
    """

    tag: str = ""
    keeps_unknown: bool = False

    def keeps(self, key: str) -> bool:
        """Return whether an object that has no record must stay."""
        return self.keeps_unknown and self.tag not in key


class RemoteCatalog(msgspec.Struct, array_like=True, dict=True):
    """`url` and `prefix` locate the objects, and are empty until the first topic uses the bucket.

    `conflict` is the name of another cluster's marker. While it is set, nothing is uploaded, evicted or deleted.
    `needs_marker` means that objects were listed or retired after the current marker. `damaged` has the cause for each
    listed object that is lost or damaged, by key. `term_starts` has the last terms of each shard's committed log as of
    its last upload or seal, by which a recovery finds the entries of a deposed leader that contradict a pack or a run.

    `topics` has only the topics with listed objects. A merge or an erasure can retire all of a topic's objects at once,
    so `emptied_topics` keeps the `evicted_end` of the others. Before data format 10 it was forgotten, so the
    catalog sets `forgets_emptied_topics` while it replays commands of that time.
    """

    url: str = ""
    prefix: str = ""
    marker: Marker = Marker()
    needs_marker: bool = False
    conflict: str = ""
    objects: dict[str, ObjectRecord] = {}
    topics: dict[bytes, RemoteTopic] = {}
    tables: dict[bytes, TableRecord] = {}
    created_table_count: int = 0
    purges: dict[bytes, PurgeRecord] = {}
    damaged: dict[str, str] = {}
    term_starts: dict[int, TermStarts] = {}
    adoption: Adoption = Adoption()
    emptied_topics: dict[bytes, RemoteTopic] = {}
    forgets_emptied_topics = False  # Not a field, because it follows from the catalog's format.

    @property
    def topics_prefix(self) -> str:
        return f"{self.prefix}/topics/"

    @property
    def markers_prefix(self) -> str:
        return f"{self.prefix}/markers/"

    @property
    def tables_prefix(self) -> str:
        return f"{self.prefix}/iceberg/"

    def make_table_folder(self, topic_id: bytes, token: str) -> str:
        return f"{self.tables_prefix}{UUID(bytes=topic_id)}-{token}"

    def make_prefix(self, topic_id: bytes) -> str:
        return f"{self.topics_prefix}{UUID(bytes=topic_id)}/"

    def make_key(self, topic_id: bytes, token: str, name: str) -> str:
        return f"{self.make_prefix(topic_id)}{token}-{name}"

    def adopt(self, token: str, *, keeps_unknown: bool) -> None:
        self.adoption = Adoption(token[-TAG_LENGTH:], keeps_unknown)

    def get_purges(self, topic_id: bytes) -> PurgeRecord:
        return self.purges.get(topic_id) or PurgeRecord()

    def may_have_objects(self, topic_id: bytes) -> bool:
        """Return whether a topic has any object record, or a purge whose sweep is still to come."""
        if topic_id in self.topics or (purges := self.get_purges(topic_id)).finished < purges.requested:
            return True
        return any(one.topic_id == topic_id for one in self.objects.values())

    def list_expedited(self, topic_id: bytes) -> list[str]:
        """Return the keys of a topic's retired objects that wait for nothing but the deadline of their PUT."""
        records = self.objects.items()
        return [key for key, one in records if one.topic_id == topic_id and one.delete_ms == one.put_deadline_ms]

    def has_versioned_objects(self) -> bool:
        """Return whether any object has a version. It keeps that version when versioning is suspended."""
        return any(one.stored is not None and one.stored.is_versioned for one in self.objects.values())

    def add_versioned_key(self, topic_id: bytes, key: str) -> None:
        keys = self.purges.setdefault(topic_id, PurgeRecord()).versioned_keys
        keys[key if len(keys) < VERSIONED_KEYS_MAX else self.make_prefix(topic_id)] = None

    def add_term_starts(self, shard_id: int, starts: TermStarts) -> None:
        known = self.term_starts.get(shard_id)
        if starts and (not known or starts[-1][1] >= known[-1][1]):
            self.term_starts[shard_id] = starts

    def follow_format(self, data_format: int) -> None:
        self.forgets_emptied_topics = data_format < EMPTIED_TOPICS_MIN_FORMAT

    def get_topic(self, topic_id: bytes) -> RemoteTopic:
        return self.topics.get(topic_id) or self.emptied_topics.get(topic_id, NO_OBJECTS)

    def find_split(self, topic_id: bytes, key: tuple[int, int]) -> RemoteSplit | None:
        """Return the objects of the manifest with this number and version, if it is uploaded."""
        split = self.get_topic(topic_id).splits.get(key[0])
        return split if split is not None and split.version == key[1] else None

    def is_evicted(self, topic_id: bytes, key: tuple[int, int]) -> bool:
        return (split := self.find_split(topic_id, key)) is not None and split.is_evicted

    def has_state(self, key: str, state: ObjectState) -> bool:
        return (record := self.objects.get(key)) is not None and record.state is state

    def list_keys(self, topic_id: bytes, state: ObjectState) -> list[str]:
        return [key for key, one in self.objects.items() if one.topic_id == topic_id and one.state is state]

    def put_topic(self, topic_id: bytes, topic: RemoteTopic) -> None:
        """Replace a topic's record: list its new objects, which must be pending, and retire those that it lacks."""
        if topic.copies:
            runs = {one.key for split in topic.splits.values() for one in split.objects}
            topic = msgspec.structs.replace(topic, copies=tuple(one for one in topic.copies if one.source.key in runs))
        kept = {one.key: one for one in topic.iter_objects()}
        self.retire(one.key for one in self.get_topic(topic_id).iter_objects() if one.key not in kept)
        for key, stored in kept.items():
            if self.has_state(key, ObjectState.PENDING):
                self.needs_marker = True
                self.objects[key] = ObjectRecord(
                    topic_id=topic_id, state=ObjectState.LISTED, stored=stored, marker_number=self.marker.number
                )
        self.emptied_topics.pop(topic_id, None)
        if kept:
            self.topics[topic_id] = topic
            return
        self.topics.pop(topic_id, None)
        if topic.evicted_end and not self.forgets_emptied_topics:
            self.emptied_topics[topic_id] = RemoteTopic(evicted_end=topic.evicted_end)

    def retire(self, keys: Iterable[str]) -> None:
        """Schedule deletions. An object that was never listed has no readers, so it only waits for its PUT."""
        for key in keys:
            record = self.objects[key]
            delete_ms = record.put_deadline_ms if record.stored is None else None
            self.objects[key] = msgspec.structs.replace(record, state=ObjectState.RETIRED, delete_ms=delete_ms)
            self.needs_marker |= delete_ms is None
            self.damaged.pop(key, None)

    def drop_splits(self, topic_id: bytes, numbers: Iterable[int]) -> None:
        """Retire the objects of splits whose manifests were replaced or dropped."""
        topic = self.get_topic(topic_id)
        if dropped := topic.splits.keys() & numbers:
            splits = {number: one for number, one in topic.splits.items() if number not in dropped}
            self.put_topic(topic_id, msgspec.structs.replace(topic, splits=splits))

    def remove_table(self, topic_id: bytes) -> None:
        if self.tables.pop(topic_id, None) is not None:
            self.put_topic(topic_id, msgspec.structs.replace(self.get_topic(topic_id), copies=()))

    def remove_topic(self, topic_id: bytes) -> None:
        self.remove_table(topic_id)
        self.put_topic(topic_id, NO_OBJECTS)
        self.retire(self.list_keys(topic_id, ObjectState.PENDING))
        self.purges.pop(topic_id, None)
