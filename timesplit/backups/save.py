"""`timesplit backup`: brings a backup up to date with a running cluster.

The saved instant lies at the beginning. Buffers are flushed first. Then the committed offsets of groups are read, then
the ticks, and then the ends of all partitions at once. Records are copied up to those ends, whatever is written
meanwhile. So the backup has every record that was acknowledged before, no group is ahead of its topic, and no tick is
ahead of its records.

Only committed transactions are saved. A partition ends where its oldest open transaction begins. A partition with
sources instead ends at the offset that their positions belong to, once the transactions below it have ended.
"""

import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from typing import Final, cast

from gateway.wire.error_codes import ErrorCode
from sharding.api.backups import RESTORE_FROM
from sharding.cluster.view_names import split_view_name
from sharding.topics.configs import is_restoring
from sharding.topics.schemas_topic import SCHEMAS_TOPIC, is_managed

from ..clients.errors import RetriesExhaustedError
from ..clients.http_api import ProblemError
from ..clients.kafka import CodedKafkaError, KafkaCluster
from ..clients.listener_selection import select_servers
from ..clients.node_client import ClientError, NodeClient, fetch_topics, get_rows, make_path
from .errors import BackupError, SourceChangedError
from .flush import flush
from .layout import (
    EXACT_FORMAT,
    FIRST_FORMAT,
    FORMAT,
    Backup,
    SavedCommit,
    SavedTopic,
    commit_backup,
    describe_rollback,
    find_backup,
    translate_disk_errors,
)
from .source import SourceTopic
from .storage import BackupStorage
from .topic_saver import TopicBackupResult, TopicSaver

__all__ = ["TopicBackupResult", "save"]

ATTEMPTS_MAX: Final = 3
# Any saved topic reveals whether the schema registry is in use, unless it has been deleted since.
PROBED_TOPICS_MAX: Final = 10


def save(
    client: NodeClient,
    storage: BackupStorage,
    names: Sequence[str],
    on_topic: Callable[[TopicBackupResult], None],
    on_warning: Callable[[str], None],
) -> Backup:
    """Back up the named topics and the built-in schema registry, or all topics that are not being restored.

    `on_warning` receives a sentence for anything that the backup may lack. Raises BackupError, ClientError or
    GivenUpError, in which case the previous backup remains valid.
    """
    with translate_disk_errors(storage.location), storage.lock(on_warning):
        previous, receipt = find_backup(storage), storage.find_receipt()
        receipt_ms = 0 if receipt is None else receipt.saved_ms
        if previous is not None and previous.saved_ms < receipt_ms:
            on_warning(f"{describe_rollback(storage)} Topics that this backup does not save keep their older state.")
        cluster = client.request_object("GET", "/cluster")
        cluster_id = cast("str", cluster["cluster_id"])
        if previous is not None and previous.cluster_id != cluster_id:
            raise BackupError(
                f"{storage.location} holds a backup of cluster {previous.cluster_id}, but this is cluster {cluster_id}."
                " Use a separate folder or prefix."
            )
        topic_ids = _choose_topics(client, names)
        for warning in flush(client, list(topic_ids), get_rows(cluster, "nodes")):
            on_warning(f"Records inserted with ack=buffer may be missing from the backup: {warning}")
        known = {} if previous is None else {one.topic_id: one for one in previous.topics}
        # The release that an older cluster runs must be able to restore its backup.
        is_exact = cast("int", cluster.get("format", 0)) >= RESTORE_FROM
        with KafkaCluster(select_servers(get_rows(cluster, "nodes"), client.credentials)) as kafka:
            job = _BackupJob(client, kafka, storage, known, on_topic, is_exact=is_exact)
            saved = job.run([one for name, one in topic_ids.items() if name != SCHEMAS_TOPIC])
            # The schemas are saved last, so that they include those of all saved records.
            if (schemas_id := topic_ids.get(SCHEMAS_TOPIC) or _find_registry(client)) is not None:
                saved = job.run([schemas_id])
            elif is_exact and kafka.has_built_in_registry([one.name for one in saved.values()][:PROBED_TOPICS_MAX]):
                on_warning(
                    "The schema registry was not saved, so a restored cluster may not decode Avro and Protobuf records."
                    f" Saving it needs Read and DescribeConfigs on the topic {SCHEMAS_TOPIC!r}."
                )
        topics = sorted({**known, **saved}.values(), key=lambda one: (one.name, one.saved_ms))
        version = max(EXACT_FORMAT if is_exact else FIRST_FORMAT, 0 if previous is None else previous.format)
        if any(partition.sources for topic in topics for partition in topic.partitions):
            version = FORMAT
        # A clock that is behind must not make this manifest look older than the last receipt.
        backup = Backup(version, cluster_id, max(_now_ms(), receipt_ms), topics)
        commit_backup(storage, backup, previous)
        return backup


def _choose_topics(client: NodeClient, names: Sequence[str]) -> dict[str, str]:
    """Return the ids of the topics to save, by name. Raises: BackupError."""
    listed = {cast("str", one["name"]): one for one in fetch_topics(client)}
    restoring = {name for name, one in listed.items() if is_restoring(cast("dict[str, str]", one["configs"] or {}))}
    for name in names:
        if name not in listed:
            raise BackupError(f"Topic {name!r} does not exist.")
        if name in restoring:
            raise BackupError(f"Topic {name!r} is being restored. Back it up when the restore has finished.")
    return {name: cast("str", listed[name]["topic_id"]) for name in names or listed if name not in restoring}


def _find_registry(client: NodeClient) -> str | None:
    """Return the topic id of the built-in schema registry, if it is in use and the user may read it."""
    found = next((one for one in fetch_topics(client) if one["name"] == SCHEMAS_TOPIC), None)
    configs = {} if found is None else cast("dict[str, str]", found["configs"] or {})
    if found is None or not is_managed(SCHEMAS_TOPIC, configs) or is_restoring(configs):
        return None
    try:
        # The response does not matter, but this request needs Read.
        client.request("GET", make_path("topics", SCHEMAS_TOPIC, "backup", "history"))
    except ClientError as error:
        rejection = error.__cause__
        if isinstance(rejection, ProblemError) and rejection.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
            return None
    return cast("str", found["topic_id"])


class _BackupJob:
    def __init__(
        self,
        client: NodeClient,
        kafka: KafkaCluster,
        storage: BackupStorage,
        known: Mapping[str, SavedTopic],
        on_topic: Callable[[TopicBackupResult], None],
        *,
        is_exact: bool,
    ) -> None:
        self._client = client
        self._kafka = kafka
        self._storage = storage
        self._known = known
        self._on_topic = on_topic
        self._is_exact = is_exact
        self._saved: dict[str, SavedTopic] = {}
        self._changed: dict[str, SourceChangedError] = {}

    def run(self, topic_ids: Sequence[str]) -> dict[str, SavedTopic]:
        """Return the saved topics by id. A topic that changed too much meanwhile is saved as of a later instant."""
        for _ in range(ATTEMPTS_MAX):
            self._changed = {}
            self._save_snapshot(topic_ids)
            if not (topic_ids := list(self._changed)):
                return self._saved
        raise BackupError(
            f"{self._changed[topic_ids[0]]} during each of {ATTEMPTS_MAX} attempts. Run the backup again."
        )

    def _save_snapshot(self, topic_ids: Sequence[str]) -> None:
        saved_ms, commits = _now_ms(), self._read_commits()
        listed = {one["topic_id"]: one for one in fetch_topics(self._client)}
        savers: list[TopicSaver] = []
        for source in [SourceTopic(self._client, self._kafka, listed[one]) for one in topic_ids if one in listed]:
            with self._tolerate_changes(source):
                saver = TopicSaver(source, self._storage, self._known.get(source.topic_id), is_exact=self._is_exact)
                saver.save_ticks()
                savers.append(saver)
        bounds = self._kafka.fetch_bounds(
            [partition for saver in savers for partition in saver.source.partitions], is_read_committed=True
        )
        ready: list[TopicSaver] = []
        for saver in savers:
            with self._tolerate_changes(saver.source):
                saver.read_sources()
                ready.append(saver)
        for saver in ready:
            with self._tolerate_changes(source := saver.source):
                progress = saver.save_records(bounds, commits.get(source.name, []), saved_ms)
                self._saved[source.topic_id] = progress.topic
                self._on_topic(progress)

    @contextmanager
    def _tolerate_changes(self, source: SourceTopic) -> Generator[None]:
        """Mark a topic that changed for another attempt, and skip a deleted topic, whose earlier backup stays."""
        try:
            yield
        except SourceChangedError as error:
            self._changed[source.topic_id] = error
        except (ClientError, BackupError, RetriesExhaustedError):
            if any(one["topic_id"] == source.topic_id for one in fetch_topics(self._client)):
                raise

    def _read_commits(self) -> dict[str, list[SavedCommit]]:
        """Return the committed offsets of the groups that the user may describe, by topic name."""
        by_topic: dict[str, list[SavedCommit]] = {}
        for row in get_rows(self._client.request_object("GET", "/groups"), "groups"):
            try:
                commits = self._kafka.fetch_commits(group := cast("str", row["group"]))
            except CodedKafkaError as error:
                # Describe on the cluster lists every group, but does not allow reading its offsets.
                if error.code is ErrorCode.GROUP_AUTHORIZATION_FAILED:
                    continue
                raise
            for commit in commits:
                view_parts = split_view_name(commit.topic)
                topic, view = (commit.topic, "") if view_parts is None else (view_parts[0], view_parts[1].value)
                saved = SavedCommit(group, view, commit.partition, commit.offset, commit.metadata)
                by_topic.setdefault(topic, []).append(saved)
        return by_topic


def _now_ms() -> int:
    return int(time.time() * 1000)
