"""`timesplit restore`: recreates topics of a backup in a running cluster.

An existing topic is never changed. A new topic is created with the saved settings, overridden by `LOAD_CONFIGS`, and
gets exactly the saved settings once its records, ticks, sources and group offsets are in place.
"""

from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple, cast

import msgspec

from gateway.wire.error_codes import ErrorCode
from sharding.api.backups import RESTORE_FROM
from sharding.api.topics import OFFSETS_TOPIC
from sharding.topics.configs import (
    ICEBERG,
    LONG_MAX,
    REMOTE_STORAGE,
    TIERED_FILE_BYTES_MAX,
    is_tiered,
    is_view_enabled,
    needs_colocation,
)
from sharding.topics.schemas_topic import SCHEMAS_TOPIC, is_managed
from store.index.tick_emission import ViewKind

from ..clients.http_api import ProblemError
from ..clients.kafka import Commit, KafkaCluster
from ..clients.listener_selection import select_servers
from ..clients.node_client import ClientError, NodeClient, Row, fetch_topics, get_rows, make_path
from .errors import BackupError, DamagedBackupError
from .layout import SavedTopic, read_backup, translate_disk_errors, verify_files
from .storage import BackupStorage
from .sync_notes import list_sync_notes
from .topic_loader import TopicLoader

# Nothing expires during the load, and splits end only where the loader ends them.
LOAD_CONFIGS: Final[Mapping[str, str]] = {
    "restoring": "true",
    "retention.bytes": "-1",
    "retention.ms": "-1",
    "history.retention.bytes": "-1",
    "history.retention.ms": "-1",
    "split.bytes": str(LONG_MAX),
    "split.ms": str(LONG_MAX),
}


class RestoredTopic(NamedTuple):
    """The result of restoring one topic. `notes` lists the differences from the source."""

    name: str
    record_count: int
    group_count: int
    notes: Sequence[str]


def restore(
    client: NodeClient,
    storage: BackupStorage,
    names: Sequence[str],
    new_name: str | None,
    on_topic: Callable[[RestoredTopic], None],
) -> None:
    """Restore the named topics, or all topics of the backup. `new_name` renames the only named topic.

    Raises: BackupError and DamagedBackupError before anything is created; later also ClientError and GivenUpError.
    """
    with translate_disk_errors(storage.location):
        saved = read_backup(storage).topics
        chosen = {one.name if new_name is None else new_name: one for one in _select_topics(saved, names)}
        present = {cast("str", one["name"]): one["topic_id"] for one in fetch_topics(client)}
        by_target_name, registry_notes = _include_registry(chosen, saved, present, is_complete=not names)
        if conflicts := sorted(by_target_name.keys() & present):
            raise BackupError(
                f"Topic {conflicts[0]!r} already exists and was not changed. Delete it first, or restore under another"
                " name with --as."
            )
        cluster = client.request_object("GET", "/cluster")
        _check_data_format(cluster)
        if faults := list(verify_files(storage, list(by_target_name.values()))):
            raise DamagedBackupError("\n".join(["Nothing was restored because the backup is damaged:", *faults]))
        nodes = [one for one in get_rows(cluster, "nodes") if one["is_live"]]
        with KafkaCluster(select_servers(nodes, client.credentials)) as kafka:
            for name, topic in by_target_name.items():
                restored = _restore_topic(client, kafka, TopicLoader(client, storage, topic, name), len(nodes))
                on_topic(restored._replace(notes=[*restored.notes, *registry_notes]))


def _include_registry(
    chosen: Mapping[str, SavedTopic], saved: Sequence[SavedTopic], present: Mapping[str, object], *, is_complete: bool
) -> tuple[dict[str, SavedTopic], list[str]]:
    """Put the backup's schema registry first, because records need it, unless the cluster has one. Also return notes.

    `chosen` has the topics by their new names, and `present` the ids of the cluster's topics.
    """
    registry = next((one for one in reversed(saved) if is_managed(one.name, one.configs)), None)
    if registry is None or (not is_complete and any(one.name == SCHEMAS_TOPIC for one in chosen.values())):
        return dict(sorted(chosen.items(), key=lambda one: one[0] != SCHEMAS_TOPIC)), []
    if SCHEMAS_TOPIC not in present:
        return {SCHEMAS_TOPIC: registry, **chosen}, []
    if present[SCHEMAS_TOPIC] == registry.topic_id:
        # A registry never forgets a schema, so it has all those of its backup.
        return {name: one for name, one in chosen.items() if one is not registry}, []
    note = f"the cluster keeps its own {SCHEMAS_TOPIC}, so schema ids that only the backup has are not decoded"
    return dict(chosen), [note]


def _check_data_format(cluster: Row) -> None:
    """Raise BackupError if a live node's release is too old for a restore.

    The format in use is not checked, because a new cluster activates its data format automatically.
    """
    known = [cast("int | None", node.get("format_known", 0)) for node in get_rows(cluster, "nodes") if node["is_live"]]
    if any(number is not None and number < RESTORE_FROM for number in known):
        raise BackupError(
            f"A restore needs data format {RESTORE_FROM}, but the cluster uses {cluster.get('format')}. Upgrade all"
            " nodes first, or restore with the `timesplit` of the release that the cluster runs."
        )


def _select_topics(topics: Sequence[SavedTopic], names: Sequence[str]) -> list[SavedTopic]:
    """Select topics by name or id; a name that several topics had means the last of them. Raises: BackupError."""
    newest = {one.name: one for one in topics}
    by_name_or_id = {**{one.topic_id: one for one in topics}, **newest}
    if unknown := [name for name in names if name not in by_name_or_id]:
        raise BackupError(f"The backup has no topic {unknown[0]!r}.")
    # Only nodes create and write the offsets topic. Its contents are restored through the group offsets.
    return [by_name_or_id[name] for name in dict.fromkeys(names or [one for one in newest if one != OFFSETS_TOPIC])]


def _restore_topic(client: NodeClient, kafka: KafkaCluster, loader: TopicLoader, node_count: int) -> RestoredTopic:
    topic, name, notes = loader.topic, loader.name, list[str]()
    replicas = min(topic.replication_factor, node_count)
    if replicas < topic.replication_factor:
        notes.append(f"restored with {replicas} replicas instead of {topic.replication_factor}")
    # Ticks need all partitions on the same nodes. A topic that is sealed only on request is not placed that way by
    # default.
    placement = {"runs.enabled": "true"} if topic.ticks and not needs_colocation(topic.configs) else {}
    # This becomes the topic's default, so records whose schema ids the source ignored keep their null attributes.
    decoding = {"schema.ids.headers": "false"} if "schema" in topic.configs and not topic.default_header_ids else {}
    initial = placement | decoding
    configs = {**topic.configs, **LOAD_CONFIGS, **initial, "restore.id": loader.restore_id}
    # Outside readers must not see the table while it is incomplete.
    if has_table := configs.get(ICEBERG, "").lower() == "true":
        del configs[ICEBERG]
    if is_tiered(configs):
        notes += _create_tiered_topic(client, loader, replicas, configs)
    else:
        _create_topic(client, loader, replicas, configs)
    if initial:
        _change_settings(client, name, {setting: topic.configs.get(setting) for setting in initial})
    topic_id = cast("str", client.request_object("GET", make_path("topics", name))["topic_id"])
    # Before the load, so that a consumer that starts meanwhile waits at its own offset.
    group_count = _commit_offsets(kafka, topic, name, topic_id, notes)
    notes += loader.load()
    _finish_restore(client, loader)
    if has_table:
        notes += _enable_table(client, name)
    return RestoredTopic(name, loader.record_count, group_count, [*notes, *list_sync_notes(topic, name)])


def _finish_restore(client: NodeClient, loader: TopicLoader) -> None:
    """Give the topic its saved settings, which opens it to clients."""
    topic, name = loader.topic, loader.name
    settings = {setting: topic.configs.get(setting) for setting in (*LOAD_CONFIGS, "restore.id")}
    if topic.history is not None and "recovery.ms" not in topic.configs:
        default_ms = client.request_object("GET", make_path("topics", name, "backup", "history"))["default_recovery_ms"]
        if default_ms != topic.history.default_recovery_ms:
            settings["recovery.ms"] = str(topic.history.default_recovery_ms)
    _check_owner(client.request_object("GET", make_path("topics", name)), loader)
    _change_settings(client, name, settings)


def _change_settings(client: NodeClient, name: str, settings: Mapping[str, str | None]) -> None:
    client.request("PATCH", make_path("topics", name), body={"configs": settings})


def _create_topic(client: NodeClient, loader: TopicLoader, replicas: int, configs: Mapping[str, str]) -> None:
    topic = loader.topic
    body = {
        "name": loader.name,
        "partitions": len(topic.partitions),
        "replication_factor": replicas,
        "configs": configs,
        "first_offsets": loader.first_offsets,
        "origin": None if topic.history is None else msgspec.to_builtins(topic.history.origin),
    }
    try:
        client.request("POST", "/topics", body=body)
    except ClientError:
        # A request whose response was lost may have created the topic.
        found = next((one for one in fetch_topics(client) if one["name"] == loader.name), None)
        if found is None:
            raise
        _check_owner(found, loader)


def _create_tiered_topic(
    client: NodeClient, loader: TopicLoader, replicas: int, configs: Mapping[str, str]
) -> list[str]:
    """Create a topic with remote storage, or without it and with a note if the cluster rejects that."""
    try:
        _create_topic(client, loader, replicas, {**configs, "split.bytes": str(TIERED_FILE_BYTES_MAX)})
    except ClientError as error:
        if not _is_rejection(error):
            raise
        _create_topic(
            client, loader, replicas, {name: text for name, text in configs.items() if name != REMOTE_STORAGE}
        )
        return [f"restored without remote storage, so all its records are on the nodes' disks: {error}"]
    return []


def _enable_table(client: NodeClient, name: str) -> list[str]:
    try:
        _change_settings(client, name, {ICEBERG: "true"})
    except ClientError as error:
        if not _is_rejection(error):
            raise
        return [f"restored without its Iceberg table: {error}"]
    return []


def _is_rejection(error: ClientError) -> bool:
    return isinstance(cause := error.__cause__, ProblemError) and cause.status == HTTPStatus.BAD_REQUEST


def _check_owner(found: Row, loader: TopicLoader) -> None:
    """Raise BackupError unless this restore created the topic."""
    if cast("dict[str, str]", found["configs"] or {}).get("restore.id") != loader.restore_id:
        raise BackupError(
            f"Topic {loader.name!r} was created meanwhile by another restore or client. Restore under another name"
            " with --as."
        )


def _commit_offsets(kafka: KafkaCluster, topic: SavedTopic, name: str, topic_id: str, notes: list[str]) -> int:
    """Commit the saved offsets, and return the number of groups that accepted them."""
    groups: dict[str, list[Commit]] = {}
    for one in topic.commits:
        target, offset = f"{name}.{one.view}" if one.view else name, one.offset
        if not one.view:
            # A consumer of uncommitted records may have read past the open transaction at which the backup ends.
            offset = min(offset, topic.partitions[one.partition].end_offset)
        elif not is_view_enabled(topic.configs):
            notes.append(f"group {one.group} gets no offset in {target}: the topic's views are disabled")
            continue
        elif topic.history is None and one.view == ViewKind.TICKS.value:
            notes.append(f"group {one.group} gets no offset in {target}: this older backup lacks some ticks")
            continue
        elif topic.history is None:
            notes.append(
                f"group {one.group} skips events of {target} if earlier events had been deleted, erased or expired: "
                "this older backup lacks their offsets"
            )
        # A `cep` app records the topic's id, and stops if the topic has another one.
        metadata = one.metadata.replace(topic.topic_id, topic_id)
        groups.setdefault(one.group, []).append(Commit(target, one.partition, offset, metadata))
    notes[:] = dict.fromkeys(notes)
    count = 0
    for group, commits in groups.items():
        code = kafka.commit(group, commits)
        if code in {ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.TOPIC_AUTHORIZATION_FAILED}:
            notes.append(f"group {group} gets no offsets ({code.name}): the user needs Read on the group and the topic")
        elif code:
            notes.append(f"group {group} keeps its current offsets ({code.name}): it has active members")
        else:
            count += 1
    return count
