"""The catalog's log commands for the bucket, types 200 to 219 and 237. They are repeatable."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from ..shards.commands.command import CommandPosition, StructCommand
from ..topics.configs import is_tiered, is_uploaded
from .catalog import Catalog
from .remote_catalog import (
    DELETION_DELAY_MS,
    Marker,
    ObjectRecord,
    ObjectState,
    PartitionDeletions,
    PurgeRecord,
    RemoteObject,
    RemotePack,
    RemoteSplit,
    TermStarts,
)

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class BindBucket(StructCommand, frozen=True):
    """Record the bucket's location, unless another one has objects. The result is whether it is now `url`."""

    TYPE: ClassVar[int] = 200

    url: str
    prefix: str

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        if catalog.remote.url != self.url and not catalog.remote.objects:
            remote = catalog.change_remote()
            remote.url, remote.prefix, remote.conflict = self.url, self.prefix, ""
            remote.tables.clear()
        return catalog.remote.url == self.url


class BeginUpload(StructCommand, frozen=True):
    """Record new keys as pending, before their PUTs. The result is whether the upload may start.

    `split` is the number and version of the manifest whose runs these are. With `is_rewrite`, the objects replace
    listed ones, which is allowed while copying is disabled.
    """

    TYPE: ClassVar[int] = 201

    url: str
    topic_id: bytes
    keys: tuple[str, ...]
    put_deadline_ms: int
    split: tuple[int, int] | None = None
    is_rewrite: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        remote, topic = catalog.remote, catalog.topics.get(self.topic_id)
        if topic is None or remote.conflict or remote.url != self.url:
            return False
        if not (self.is_rewrite or is_uploaded(topic.configs)):
            return False
        if self.split is not None and not _is_uploadable(catalog, self.topic_id, self.split):
            return False
        record = ObjectRecord(topic_id=self.topic_id, put_deadline_ms=self.put_deadline_ms)
        for key in self.keys:
            catalog.change_remote(self.topic_id).objects.setdefault(key, record)
        return all(remote.has_state(key, ObjectState.PENDING) for key in self.keys)


class AbortUpload(StructCommand, frozen=True):
    """Retire those of `keys` that were never listed. With `has_ended`, their uploader has no PUT in flight."""

    TYPE: ClassVar[int] = 202

    keys: tuple[str, ...]
    has_ended: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        for key in self.keys:
            if (record := catalog.remote.objects.get(key)) is not None and record.stored is None:
                remote = catalog.change_remote(record.topic_id)
                if self.has_ended:
                    remote.objects[key] = msgspec.structs.replace(record, put_deadline_ms=0)
                remote.retire([key])


class ListSplit(StructCommand, frozen=True):
    """List the uploaded runs of a manifest. The result is whether the manifest now has these objects.

    They replace earlier objects of the same manifest, as after a repair.
    """

    TYPE: ClassVar[int] = 203

    topic_id: bytes
    split: tuple[int, int]
    objects: tuple[RemoteObject, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        current = catalog.remote.find_split(self.topic_id, self.split)
        if not _may_list(catalog, self.topic_id, self.objects) or not _is_uploadable(
            catalog, self.topic_id, self.split
        ):
            return current is not None and current.objects == self.objects
        topic, (number, version) = catalog.remote.get_topic(self.topic_id), self.split
        split = RemoteSplit(version, self.objects, current is not None and current.is_evicted)
        splits = dict(sorted({**topic.splits, number: split}.items()))
        catalog.change_remote(self.topic_id).put_topic(self.topic_id, msgspec.structs.replace(topic, splits=splits))
        return True


class EvictSplit(StructCommand, frozen=True):
    """Make the bucket the only holder of a split, whose objects must still be `keys`. The result is whether it is.

    The newest split is never evicted. It cannot be dropped, so remote storage could otherwise not be disabled.
    """

    TYPE: ClassVar[int] = 204

    topic_id: bytes
    split: tuple[int, int]
    keys: tuple[str, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        current = catalog.remote.find_split(self.topic_id, self.split)
        if current is None or tuple(one.key for one in current.objects) != self.keys:
            return False
        if current.is_evicted or catalog.remote.conflict or not is_tiered(catalog.topics[self.topic_id].configs):
            return current.is_evicted
        return catalog.evict(self.topic_id, self.split[0])


class ReplacePacks(StructCommand, frozen=True):
    """List the `added` packs and retire the `removed` ones, all or nothing. The result is whether that is done.

    An upload of new records also has the `term_starts` of its shard's committed log.
    """

    TYPE: ClassVar[int] = 205

    topic_id: bytes
    added: tuple[RemotePack, ...] = ()
    removed: tuple[str, ...] = ()
    term_starts: TermStarts = ()

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        topic = catalog.remote.get_topic(self.topic_id)
        listed, removed = {one.stored.key for one in topic.packs}, {*self.removed}
        added = [one.stored for one in self.added]
        if not removed <= listed or (added and not _may_list(catalog, self.topic_id, added, is_rewrite=bool(removed))):
            return listed.isdisjoint(removed) and all(one.key in listed for one in added)
        is_abandoned = any(one.is_abandoned for one in topic.packs if one.stored.key in removed)
        new = (msgspec.structs.replace(one, is_abandoned=is_abandoned) for one in self.added)
        packs = (*(one for one in topic.packs if one.stored.key not in removed), *new)
        catalog.change_remote(self.topic_id).put_topic(self.topic_id, msgspec.structs.replace(topic, packs=packs))
        if self.added and self.term_starts:
            shard_id = catalog.topics[self.topic_id].shards[self.added[0].ranges[0].partition]
            catalog.remote.add_term_starts(shard_id, self.term_starts)
        return True


class AbandonPacks(StructCommand, frozen=True):
    """Mark a topic's packs as abandoned, unless its remote storage has been enabled again."""

    TYPE: ClassVar[int] = 212

    topic_id: bytes

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        if (record := catalog.topics.get(self.topic_id)) is not None and not is_tiered(record.configs):
            topic = catalog.remote.get_topic(self.topic_id)
            packs = tuple(msgspec.structs.replace(one, is_abandoned=True) for one in topic.packs)
            catalog.change_remote(self.topic_id).put_topic(self.topic_id, msgspec.structs.replace(topic, packs=packs))


class RecordDeletions(StructCommand, frozen=True):
    """Replace the recorded deletions of some partitions, if their topic has listed objects."""

    TYPE: ClassVar[int] = 210

    topic_id: bytes
    deletions: dict[int, PartitionDeletions]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        if (topic := catalog.remote.topics.get(self.topic_id)) is not None:
            changed = msgspec.structs.replace(topic, deletions=topic.deletions | self.deletions)
            catalog.change_remote(self.topic_id).put_topic(self.topic_id, changed)


class ExpediteDeletions(StructCommand, frozen=True):
    """Request a purge: abort a topic's uploads, and have its retired objects deleted without the usual delay.

    The result is the number of the purge, or None if the topic does not exist.
    """

    TYPE: ClassVar[int] = 206

    topic_id: bytes

    def execute(self, state: "ShardState", at: CommandPosition) -> int | None:
        catalog = state.section(Catalog)
        remote = catalog.change_remote(self.topic_id)
        remote.retire(remote.list_keys(self.topic_id, ObjectState.PENDING))
        for key in remote.list_keys(self.topic_id, ObjectState.RETIRED):
            record = remote.objects[key]
            remote.objects[key] = msgspec.structs.replace(record, delete_ms=record.put_deadline_ms)
        if self.topic_id not in catalog.topics:
            return None
        purges = remote.purges.setdefault(self.topic_id, PurgeRecord())
        purges.requested += 1
        return purges.requested


class FinishPurge(StructCommand, frozen=True):
    """Record that a topic's purges up to `number` have ended. Forget the versioned keys that are a day old."""

    TYPE: ClassVar[int] = 218

    topic_id: bytes
    number: int
    now_ms: int
    unknown_count: int = 0

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        if (known := catalog.remote.get_purges(self.topic_id)).finished < self.number <= known.requested:
            purges = catalog.change_remote(self.topic_id).purges[self.topic_id]
            named = {key: self.now_ms if ms is None else ms for key, ms in purges.versioned_keys.items()}
            purges.versioned_keys = {key: ms for key, ms in named.items() if self.now_ms - ms < DELETION_DELAY_MS}
            purges.finished, purges.unknown_count = self.number, self.unknown_count


class ForgetObjects(StructCommand, frozen=True):
    """Remove the records of retired objects that have been deleted.

    `is_versioned` means that the bucket keeps versions now, which also applies to objects that it got before.
    `versioned_unknown` are objects without a record whose deletion may leave an old version.
    `has_false_versions` means that the store never kept versions, whatever earlier uploads recorded.
    """

    TYPE: ClassVar[int] = 207

    keys: tuple[str, ...]
    is_versioned: bool = False
    versioned_unknown: tuple[str, ...] = ()
    has_false_versions: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        for key in self.keys:
            if catalog.remote.has_state(key, ObjectState.RETIRED):
                remote = catalog.change_remote(catalog.remote.objects[key].topic_id)
                record = remote.objects.pop(key)
                is_kept = self.is_versioned or (record.stored is not None and record.stored.is_versioned)
                if self.has_false_versions:
                    remote.get_purges(record.topic_id).versioned_keys.clear()
                elif is_kept and record.topic_id in catalog.topics and key.startswith(remote.topics_prefix):
                    remote.add_versioned_key(record.topic_id, key)
        owners = {catalog.remote.make_prefix(one): one for one in catalog.topics} if self.versioned_unknown else {}
        for key in self.versioned_unknown:
            if (topic_id := owners.get(key[: key.rfind("/") + 1])) is not None:
                catalog.change_remote(topic_id).add_versioned_key(topic_id, key)


class ReportDamage(StructCommand, frozen=True):
    """Record why a listed object is lost or damaged. An empty `cause` means that it is intact again.

    An Iceberg table's copy of a run is retired instead, so that the table makes a new one.
    """

    TYPE: ClassVar[int] = 219

    key: str
    cause: str

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        if catalog.remote.has_state(self.key, ObjectState.LISTED):
            topic_id = catalog.remote.objects[self.key].topic_id
            remote = catalog.change_remote(topic_id)
            topic = remote.get_topic(topic_id)
            copies = tuple(one for one in topic.copies if one.stored.key != self.key)
            if self.cause and copies != topic.copies:
                remote.put_topic(topic_id, msgspec.structs.replace(topic, copies=copies))
            elif self.cause:
                remote.damaged[self.key] = self.cause
            else:
                remote.damaged.pop(self.key, None)


class SetMarker(StructCommand, frozen=True):
    """Record the next marker before it is written, and start the delay of the objects that were retired since the last.

    It must follow the current marker. With `is_adoption`, any higher number is accepted, and a conflict ends. The
    result is whether it is the current marker.
    """

    TYPE: ClassVar[int] = 208

    marker: Marker
    now_ms: int
    is_adoption: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        catalog = state.section(Catalog)
        step = self.marker.number - catalog.remote.marker.number
        if step > 0 if self.is_adoption else step == 1 and not catalog.remote.conflict:
            remote = catalog.change_remote()
            remote.marker, remote.needs_marker, remote.conflict = self.marker, False, ""
            for key, record in remote.objects.items():
                if record.state is ObjectState.RETIRED and record.delete_ms is None:
                    remote.objects[key] = msgspec.structs.replace(record, delete_ms=self.now_ms + DELETION_DELAY_MS)
        return catalog.remote.marker == self.marker


class AdoptObjects(StructCommand, frozen=True):
    """Record whether sweeps keep the objects that are unknown now. `token` is random."""

    TYPE: ClassVar[int] = 237

    token: str
    keeps_unknown: bool

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        state.section(Catalog).change_remote().adopt(self.token, keeps_unknown=self.keeps_unknown)


class ReportConflict(StructCommand, frozen=True):
    """Record another cluster's marker, unless the catalog has had a new marker since the listing."""

    TYPE: ClassVar[int] = 209

    own: Marker
    name: str

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        if catalog.remote.marker == self.own:
            catalog.change_remote().conflict = self.name


def _is_uploadable(catalog: Catalog, topic_id: bytes, split: tuple[int, int]) -> bool:
    """Return whether a manifest is current, and has missed no erasure."""
    manifest = catalog.get_manifests(topic_id).get(split[0])
    return manifest is not None and manifest.version == split[1] and not catalog.is_unsearched(topic_id, split)


def _may_list(catalog: Catalog, topic_id: bytes, objects: Iterable[RemoteObject], *, is_rewrite: bool = False) -> bool:
    topic, remote = catalog.topics.get(topic_id), catalog.remote
    if topic is None or remote.conflict or not (is_rewrite or is_tiered(topic.configs)):
        return False
    return all(remote.has_state(one.key, ObjectState.PENDING) for one in objects)


REMOTE_COMMANDS: Final = (
    BindBucket,
    BeginUpload,
    AbortUpload,
    ListSplit,
    EvictSplit,
    ReplacePacks,
    AbandonPacks,
    RecordDeletions,
    ExpediteDeletions,
    FinishPurge,
    ReportDamage,
    ForgetObjects,
    SetMarker,
    AdoptObjects,
    ReportConflict,
)
