"""`timesplit backup --forget`: removes a deleted topic from all generations of a backup.

The earlier manifests are written again under new names, so one replacement of `backup.json` commits the removal. The
topic's files are deleted afterwards. If that is interrupted, the same command or the next backup deletes the rest.
"""

from collections.abc import Callable
from uuid import UUID

import msgspec
from msgspec.structs import replace

from sharding.topics.schemas_topic import is_managed

from ..clients.errors import BackupError
from ..clients.node_client import NodeClient
from .layout import (
    Backup,
    Generation,
    SavedTopic,
    commit_backup,
    locate_topic,
    read_backup,
    read_json,
    translate_disk_errors,
    write_json,
)
from .ledgers import fetch_ledgers
from .storage import GENERATIONS, TOPICS, BackupStorage


def forget_topic(client: NodeClient, storage: BackupStorage, topic_id: str, on_warning: Callable[[str], None]) -> None:
    """Contact the cluster only if no backup has seen the deletion yet. Raises: BackupError, ClientError."""
    hint = f"`timesplit backup {storage.location} --list` shows the ids of the topics that a backup has found deleted."
    try:
        topic_id = str(UUID(topic_id))
    except ValueError:
        raise BackupError(f"{topic_id!r} is not a topic id. {hint}") from None
    with translate_disk_errors(storage.location):
        read_backup(storage)  # The lock would create a mistyped folder.
        with storage.lock(on_warning):
            backup = previous = read_backup(storage)
            if (topic := next((one for one in backup.topics if one.topic_id == topic_id), None)) is not None:
                _check_deleted(client, backup, topic)
                backup = _remove_topic(storage, backup, topic_id)
            elif not storage.list_files(locate_topic(topic_id)):
                raise BackupError(f"The backup has no topic with the id {topic_id}. {hint}")
            # The later time reveals a delayed write of the previous manifest, whose files are about to be deleted.
            is_versioned = backup.was_versioned or storage.keeps_versions
            commit_backup(storage, replace(backup, saved_ms=backup.saved_ms + 1, was_versioned=is_versioned), previous)
    if is_versioned:
        on_warning(
            "The bucket is or was locked or versioned, and keeps the topic's records. Purge the noncurrent versions"
            f" below {storage.locate(TOPICS)}/{topic_id}/."
        )


def _check_deleted(client: NodeClient, backup: Backup, topic: SavedTopic) -> None:
    if is_managed(topic.name, topic.configs):
        raise BackupError(f"Topic {topic.name!r} is the schema registry, which the other topics need for a restore.")
    if topic in backup.list_deleted_topics():
        return
    cluster_id = client.request_object("GET", "/cluster")["cluster_id"]
    if cluster_id != backup.cluster_id:
        raise BackupError(
            f"Only cluster {backup.cluster_id} can confirm that topic {topic.name!r} was deleted, but this is cluster"
            f" {cluster_id}. Choose one of its nodes with --http."
        )
    if fetch_ledgers(client, topic.name).live_id == topic.topic_id:
        raise BackupError(f"Topic {topic.name!r} with the id {topic.topic_id} still exists. Delete it first.")


def _remove_topic(storage: BackupStorage, backup: Backup, topic_id: str) -> Backup:
    def strip(one: Backup) -> Backup:
        return replace(one, topics=[topic for topic in one.topics if topic.topic_id != topic_id])

    newest, earlier = strip(backup), list[Generation]()
    # The topic may be the last to use the registry's packs of an earlier generation.
    released = sorted({*backup.files} - {*newest.files}, key=lambda one: one.name)
    for one in backup.earlier:
        found, manifest = read_json(storage, one.manifest, Backup), one.manifest
        if (stripped := strip(found)) != found:
            manifest = write_json(storage, GENERATIONS, one.number, msgspec.json.encode(stripped))
        files = [*one.files, *(released if one is backup.earlier[-1] else ())]
        kept = [file for file in files if not file.name.startswith(locate_topic(topic_id))]
        earlier.append(replace(one, manifest=manifest, files=kept))
    return replace(newest, earlier=earlier, ledgers={at: one for at, one in backup.ledgers.items() if at != topic_id})
