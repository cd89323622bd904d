"""Brings a surviving catalog, or an empty one, up to the state in the bucket's journal.

The journal has only committed changes. If it is ahead of the surviving log, its topics, settings and files therefore
replace the survivor's, as if the survivor had received those entries of the catalog and none of the shards.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from store.runs.manifest import SplitManifest

from ..cluster.catalog import Catalog
from ..cluster.remote_catalog import ObjectRecord, ObjectState, RemoteSplit, RemoteTopic
from ..remote.journal import JournalSplit
from ..remote.storage import RECOVERY_CONFLICT
from ..topics.configs import REMOTE_STORAGE, is_tiered
from .bucket_contents import BucketContents
from .history import locate_split


def merge_journal(catalog: Catalog, contents: BucketContents) -> dict[bytes, str]:
    """Return the names, by id, of the topics that were deleted after the survivor's last entry."""
    journal, remote = contents.journal, catalog.remote
    # A later upgrade would remove the settings that early formats ignored, such as `remote.storage.enable`.
    if not catalog.upgrade_format(journal.head.format):
        catalog.format = max(catalog.format, journal.head.format)
        remote.follow_format(catalog.format)
    remote.url, remote.prefix, remote.conflict = contents.url, contents.prefix, RECOVERY_CONFLICT
    for shard_id, starts in journal.term_starts.items():
        remote.add_term_starts(shard_id, starts)
    deleted = {topic_id: one.name for topic_id, one in catalog.topics.items() if topic_id not in journal.topics}
    for topic_id in deleted:
        catalog.remove_topic(topic_id)
    for topic_id, topic in journal.topics.items():
        if (own := catalog.topics.get(topic_id)) is not None:
            # This also gives up the table and the evicted splits if their settings were disabled.
            names = sorted({REMOTE_STORAGE, *own.configs})
            catalog.set_configs(topic_id, [(name, topic.record.configs.get(name)) for name in names])
            if own.field_ids is None and topic.record.field_ids is not None:
                # The ids come from a later version of the table, or from another one, so the table is created again.
                remote.remove_table(topic_id)
        catalog.topics[topic_id] = topic.record
        if is_tiered(topic.record.configs) or topic.splits:
            splits = _choose_splits(topic.splits, _list_own_splits(catalog, topic_id), contents)
            record = replace(remote.get_topic(topic_id), packs=tuple(topic.packs.values()), deletions=topic.deletions)
            _replace_files(catalog, topic_id, record, splits)
        if any(one.is_versioned for one in topic.list_objects()):
            # The journal does not name the deleted objects, whose old versions an erasure must report.
            remote.add_versioned_key(topic_id, remote.make_prefix(topic_id))
    return deleted


def restore_inputs(catalog: Catalog, contents: BucketContents, folders: Sequence[Path]) -> set[bytes]:
    """Undo the merges and rewrites whose result is lost, if the bucket has inputs. Return the ids of their topics."""
    restored: set[bytes] = set()
    for topic_id, topic in contents.journal.topics.items():
        splits = _list_own_splits(catalog, topic_id)
        for number, split in [*splits.items()]:
            last = topic.splits.get(number)
            if split.objects or last is None or last.record.version >= split.record.version:
                continue
            manifest = SplitManifest.unpack(split.record.manifest)
            inputs = {at: topic.splits[at] for at in manifest.numbers if at in topic.splits}
            has_copy = any(_is_stored(one, contents) for one in inputs.values())
            if has_copy and not locate_split(folders, manifest, catalog.remote).is_local:
                splits |= inputs
                restored.add(topic_id)
        if topic_id in restored:
            _replace_files(catalog, topic_id, catalog.remote.get_topic(topic_id), dict(sorted(splits.items())))
    return restored


def mark_missing(catalog: Catalog, contents: BucketContents) -> None:
    """Record the listed objects that the bucket lacks as damaged. An Iceberg table makes its copies again."""
    remote = catalog.remote
    for topic_id, topic in [*remote.topics.items()]:
        remote.put_topic(
            topic_id, replace(topic, copies=tuple(one for one in topic.copies if contents.has(one.stored)))
        )
        for stored in (one for one in remote.get_topic(topic_id).iter_objects() if not contents.has(one)):
            remote.damaged[stored.key] = f"The object {remote.url}/{stored.key} is missing, or has another size."


def restore_retired(catalog: Catalog, contents: BucketContents) -> None:
    """Resume the old cluster's deletions. In a topic with a missing object, they might destroy the last copy."""
    remote = catalog.remote
    spared = {remote.objects[key].topic_id for key in remote.damaged}
    for key, (topic_id, stored) in contents.journal.retired.items():
        if key not in remote.objects and topic_id not in spared and contents.has(stored):
            remote.objects[key] = ObjectRecord(topic_id=topic_id, stored=stored)
            remote.retire([key])


def _is_stored(split: JournalSplit, contents: BucketContents) -> bool:
    return bool(split.objects) and all(map(contents.has, split.objects))


def _list_own_splits(catalog: Catalog, topic_id: bytes) -> dict[int, JournalSplit]:
    own: dict[int, JournalSplit] = {}
    for number, record in catalog.get_manifests(topic_id).items():
        found = catalog.remote.find_split(topic_id, (number, record.version))
        own[number] = JournalSplit(record, () if found is None else found.objects)
    return own


def _replace_files(catalog: Catalog, topic_id: bytes, record: RemoteTopic, splits: Mapping[int, JournalSplit]) -> None:
    remote = catalog.remote
    catalog.manifests[topic_id] = {number: one.record for number, one in splits.items()}
    uploaded = {number: RemoteSplit(one.record.version, one.objects) for number, one in splits.items() if one.objects}
    record = replace(record, splits=uploaded)
    for stored in record.iter_objects():
        if not remote.has_state(stored.key, ObjectState.LISTED):
            remote.objects[stored.key] = ObjectRecord(topic_id=topic_id)
    remote.put_topic(topic_id, record)


def _choose_splits(
    newer: Mapping[int, JournalSplit], own: Mapping[int, JournalSplit], contents: BucketContents
) -> dict[int, JournalSplit]:
    """Return the journal's splits in order. If the bucket lacks one, the survivor's version of it takes its place."""
    splits = {**newer}
    for number, split in sorted(newer.items()):
        if not _is_stored(split, contents) and number in own and own[number].record.version != split.record.version:
            first = min(SplitManifest.unpack(one.record.manifest).numbers.start for one in (split, own[number]))
            splits = {at: one for at, one in splits.items() if not first <= at <= number}
            splits |= {at: one for at, one in own.items() if first <= at <= number}
    return dict(sorted(splits.items()))
