"""Applies a cluster's erasures to the packs of all generations of a backup.

The ledgers are read before any record. The packs that a backup adds are therefore free of the erasures that it stores,
and the next backup searches all packs for the entries that have changed since.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from store.records.erasure_ledger import LEDGER_KEYS_MAX, ErasureLedger, LedgerEntry

from .erased_records import erase_for_backup, find_escaped_erasures, infer_erasures
from .errors import DamagedBackupError
from .layout import (
    FIRST_FORMAT,
    LEDGER_SUFFIX,
    PACK_SUFFIX,
    Backup,
    SavedFile,
    SavedLedger,
    SavedTopic,
    TopicFolder,
    parse_pack_label,
)
from .ledgers import ClusterLedgers, add_source_ledgers, merge_ledgers, read_ledger
from .packs import rewrite_pack
from .storage import BackupStorage


class GenerationEraser:
    """After `apply`, `erased_names` has the topics with new erasures, and `failures` what could not be searched.

    `rewritten_counts` has the number of rewritten packs, by the names of the topics that were searched completely.
    """

    def __init__(self, storage: BackupStorage, previous: Backup, on_warning: Callable[[str], None]) -> None:
        self._storage = storage
        self._previous = previous
        self._on_warning = on_warning
        self._old_topics = {one.topic_id: one for one in previous.topics}
        self._rewritten: dict[str, SavedFile] = {}
        self.erased_names: set[str] = set()
        self.rewritten_counts: dict[str, int] = {}
        self.failures: list[str] = []

    def apply(self, backup: Backup, cluster: Mapping[str, ClusterLedgers]) -> Backup:
        """Return the uncommitted `backup` with rewritten packs. `cluster` has the ledgers by topic name."""
        ledgers = dict(backup.ledgers)
        for topic in backup.topics:
            self._apply_unrecorded(backup, topic)
            if (found := cluster.get(topic.name)) is None:
                continue
            found = add_source_ledgers(found, [cluster[one] for one in topic.key_sources if one in cluster])
            if saved := self._apply_ledger(backup, topic, found):
                ledgers[topic.topic_id] = saved
        return replace(
            backup,
            topics=[replace(one, files=self._list_current(one.files)) for one in backup.topics],
            earlier=[replace(one, files=self._list_current(one.files)) for one in backup.earlier],
            ledgers=ledgers,
        )

    def _list_current(self, files: Sequence[SavedFile]) -> list[SavedFile]:
        return [self._rewritten.get(one.name, one) for one in files]

    def _apply_ledger(self, backup: Backup, topic: SavedTopic, cluster: ClusterLedgers) -> SavedLedger | None:
        saved = backup.ledgers.get(topic.topic_id)
        try:
            ledger, is_applied = read_ledger(self._storage, backup, topic.topic_id), saved is None or saved.is_applied
        except DamagedBackupError as error:
            self._on_warning(f"{error} It is replaced with the erasures that the cluster knows.")
            ledger, is_applied = ErasureLedger.of([]), False
        self._report_lost_erasures(topic, ledger, cluster)
        changed = merge_ledgers(ledger, topic, cluster)
        if is_applied and not changed:
            return saved
        is_applied = self._erase(backup, topic, changed if is_applied else ledger.list_entries())
        content = memoryview(msgspec.json.encode(ledger.list_entries()))
        folder = TopicFolder(self._storage, topic.topic_id, topic.files, [] if saved is None else [saved.file])
        return SavedLedger(folder.add(content, None, LEDGER_SUFFIX), is_applied)

    def _report_lost_erasures(self, topic: SavedTopic, saved: ErasureLedger, cluster: ClusterLedgers) -> None:
        known = cluster.entries.get(topic.topic_id, ())
        is_live = cluster.live_id == topic.topic_id
        if is_live and saved and all(one.time_ms < saved.newest_ms != one.wrong_ms for one in known):
            self._on_warning(
                f"The backup has erasures of topic {topic.name!r} that the cluster lacks, so the cluster was reset to"
                " an older state and serves erased records. Repeat the erasures, and back up to a new location."
            )
        entry_count = len(known) + len(cluster.deletions.get(topic.topic_id, ()))
        old, may_be_forgotten = self._old_topics.get(topic.topic_id), not is_live or entry_count >= LEDGER_KEYS_MAX
        if old is not None and may_be_forgotten and cluster.forgotten_ms >= (old.ledger_ms or old.saved_ms):
            self._on_warning(
                f"The cluster has forgotten some erasures, so erased records of topic {topic.name!r}"
                " may remain in this location. Back up to a new location, and delete this one."
            )

    def _apply_unrecorded(self, backup: Backup, topic: SavedTopic) -> None:
        """Apply the erasures that the cluster may have made before it kept a ledger."""
        old = self._old_topics.get(topic.topic_id)
        if old is None or old.generation == topic.generation or not old.packs or (old.ledger_ms and topic.ledger_ms):
            return
        count = old.erasure_count
        if count is None and self._previous.format > FIRST_FORMAT:
            count = parse_pack_label(old.packs[-1].name)[1] or 0
        if count is not None and count == topic.erasure_count:
            return
        try:
            entries = infer_erasures(self._storage, old, topic)
        except (DamagedBackupError, FileNotFoundError) as error:
            self._report_failure(topic, error)
            return
        if entries:
            self._erase(backup, topic, entries)
        if entries or topic.erasure_count or any(one.first_offset for one in topic.partitions):
            self._on_warning(
                f"The cluster has no record of erasures before data format 8, so the keys that vanished from topic"
                f" {topic.name!r} were erased from its earlier generations. These keep erased records that had already"
                " been deleted or overwritten. To drop these generations now, back up twice with --keep 0s."
            )

    def _erase(self, backup: Backup, topic: SavedTopic, entries: Sequence[LedgerEntry]) -> bool:
        """Rewrite the topic's older packs that have erased records, and return whether all could be searched."""
        if (old := self._old_topics.get(topic.topic_id)) is None:
            return True
        self.erased_names.add(topic.name)
        retired = backup.list_retired_files(topic.topic_id)
        folder = TopicFolder(self._storage, topic.topic_id, topic.files, retired)
        ledger, is_complete = ErasureLedger.of(entries), True
        list_erasures = lru_cache(1)(ledger.list_erasures)
        packs = dict.fromkeys(one for one in (*retired, *old.files) if one.name.endswith(PACK_SUFFIX))
        for pack in packs:
            needs_stubs = old.has_events or parse_pack_label(pack.name)[0] != "log"
            generation = self._previous.generation + 1 if needs_stubs else None
            try:
                current = self._rewritten.get(pack.name, pack)
                if ledger.add(find_escaped_erasures(self._storage, topic, [current], ledger)):
                    list_erasures.cache_clear()
                self._rewritten[pack.name] = rewrite_pack(
                    folder,
                    current,
                    lambda index, batch, number=generation: erase_for_backup(batch, list_erasures(index), number),
                )
            except (DamagedBackupError, FileNotFoundError) as error:
                self._report_failure(topic, error)
                is_complete = False
        if is_complete:
            count = sum(self._rewritten[one.name] != one for one in packs)
            self.rewritten_counts[topic.name] = self.rewritten_counts.get(topic.name, 0) + count
        return is_complete

    def _report_failure(self, topic: SavedTopic, error: Exception) -> None:
        self.failures.append(
            f"Erased records of topic {topic.name!r} may remain in a file that cannot be read ({error}). Put a good"
            " copy of it back, or back up to a new location and delete this one."
        )
