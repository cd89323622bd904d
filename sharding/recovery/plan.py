"""Plans a recovery: replays the surviving logs, and computes the state of the new cluster. Changes no file.

Every entry of a surviving log is kept, because a replica cannot tell whether the lost leader had acknowledged it. The
exception is a tail that the catalog's record of an upload proves to be uncommitted.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from uuid import UUID

import msgspec

from raft.configuration import Peer
from raft.errors import CorruptLogError
from raft.formats import Release
from raft.interfaces import Index, Term
from raft.storage.data_directory import NodeFile

from ..cluster.catalog import Catalog, TopicRecord
from ..cluster.catalog_commands import CATALOG_COMMANDS, DeleteTopic
from ..cluster.metadata_changes import CATALOG_SHARD
from ..cluster.offline_reader import new_catalog_state
from ..shards.commands.command import Command
from ..shards.shard_state import ShardState
from .catalog_reset import reset_catalog
from .coordinators import end_transactions, rewind_offsets
from .remote_objects import reconcile_objects
from .report import RecoveryReport
from .surviving_shard import SurvivingShard, choose_next_index, find_best_log, replay_log
from .sync import reconcile_sync
from .topics import SurvivingTopic

SKIPPED_TERMS: Final = 100_000
"""Leader epochs follow the Raft term. Clients may have seen later terms of the lost nodes, and ignore lower epochs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryPlan:
    """The state of the new cluster, whose only node is `peer` and whose logs start in `term`.

    `is_needed` is False if the old cluster had no other node. `salvaged` maps relative paths to the files that the new
    cluster cannot use, but that may hold the only copy of some records.
    """

    peer: Peer
    term: Term
    catalog_state: ShardState
    catalog_index: Index
    shards: Sequence[SurvivingShard]
    topics: Sequence[SurvivingTopic]
    salvaged: Mapping[Path, Path]
    report: RecoveryReport
    is_needed: bool


def plan_recovery(survivors: Mapping[Path, NodeFile], peer: Peer, release: Release, now_ms: int) -> RecoveryPlan:
    """Plan the recovery from the data directories of stopped nodes of one cluster. This blocks.

    Raises: raft.errors.DataDirectoryError, store.errors.StoreError, OSError.
    """
    folders = [*survivors]
    best = find_best_log(folders, CATALOG_SHARD)
    if best is None or not best[1].log.last_index:
        cause = "there is no log" if best is None or not best[1].damage else best[1].damage
        raise CorruptLogError(f"{folders[0]}/shards/{CATALOG_SHARD}", f"the catalog cannot be read: {cause}")
    _, catalog_log = best
    catalog_state, deleted = new_catalog_state(), set[bytes]()

    def observe(command: Command) -> None:
        if isinstance(command, DeleteTopic):
            deleted.add(command.topic_id)

    replay_log(catalog_log, catalog_state, CATALOG_COMMANDS, observe)
    catalog = catalog_state.section(Catalog)
    on_disk = {int(one.name) for folder in folders for one in folder.glob("shards/*") if one.name.isdecimal()}
    # The replicas of a retired shard may have stopped before its topics were dropped.
    shard_ids = sorted(one for one in {*on_disk, *catalog.shards} - {CATALOG_SHARD} if not catalog.is_retired(one))
    shards = {one: SurvivingShard(one, folders, catalog.remote.term_starts.get(one, ())) for one in shard_ids}
    logs = {CATALOG_SHARD: catalog_log} | {one: shard.stored for one, shard in shards.items() if shard.stored}
    term = Term(max(log.term for log in logs.values()) + SKIPPED_TERMS)
    members = {one.node_id for log in logs.values() if log.configuration for one in log.configuration.peers}
    node_ids, surviving = {*members, *catalog.nodes}, {one.node_id for one in survivors.values()}
    report = RecoveryReport(
        node_id=peer.node_id,
        previous_cluster_id=survivors[folders[0]].cluster_id,
        surviving_nodes=sorted(surviving),
        lost_nodes=sorted(node_ids - surviving),
        notes=[f"The log of shard {one} is damaged: {log.damage}" for one, log in logs.items() if log.damage],
    )
    report.notes += [
        f"The log of shard {one} is cut before entry {shard.diverged_index}. An upload shows that the entries from"
        " there on were never committed, because another leader had taken over."
        for one, shard in shards.items()
        if shard.diverged_index is not None
    ]
    records, unnamed = _list_topics(catalog, shards, deleted, now_ms)
    topics = [SurvivingTopic(record, catalog, shards, folders, term=term, now_ms=now_ms) for record in records]
    for topic in topics:
        if topic.record.topic_id in unnamed:
            topic.report.losses.append(
                "The catalog does not list this topic, so its name and settings are lost. It was created or deleted"
                " just before the failure."
            )
    _drop_other_partitions(shards.values(), topics)
    for topic in topics:
        reconcile_sync(catalog, topic, now_ms)
    end_transactions(shards.values(), topics, now_ms)
    rewind_offsets(shards.values(), topics)
    slots = catalog.slots.get("group", [])
    if lost_count := sum(one not in logs for one in slots):
        report.notes.append(
            f"{lost_count} of {len(slots)} group coordinator slots have no surviving replica. Their consumer groups"
            " lose their committed offsets."
        )
    reconcile_objects(catalog.remote, topics, report)
    reset_catalog(catalog, peer, release, topics)
    report.topics = sorted((topic.finish_report() for topic in topics), key=lambda one: one.name)
    # The folder is named after the old cluster, so that it does not replace that of an earlier recovery.
    salvage = Path(f"salvaged-{report.previous_cluster_id}")
    if salvaged := {salvage / name: path for name, path in _list_salvaged(shards.values(), topics).items()}:
        report.notes.append(
            f"Files that the new cluster cannot use move to the folder {salvage}: {len(salvaged)}. Erasures do not"
            " reach them, so delete the folder when you no longer need it."
        )
    return RecoveryPlan(
        peer=peer,
        term=term,
        catalog_state=catalog_state,
        catalog_index=choose_next_index(catalog_log),
        shards=[shards[one] for one in catalog.shards],
        topics=topics,
        salvaged=salvaged,
        report=report,
        is_needed=node_ids != {peer.node_id},
    )


def _list_topics(
    catalog: Catalog, shards: Mapping[int, SurvivingShard], deleted: Collection[bytes], now_ms: int
) -> tuple[list[TopicRecord], set[bytes]]:
    """Return the catalog's topics with the partitions and topics that only the shards know, and the latter's ids."""
    found: dict[bytes, dict[int, int]] = {}
    with_records: set[bytes] = set()
    for shard_id, shard in shards.items():
        for (topic_id, partition), chain in shard.state.chains.items():
            placed = found.setdefault(topic_id, {})
            placed[partition] = shard_id
            # The ticks show a partition that was added on a shard that is lost or behind.
            placed.setdefault(max(partition, chain.newest.tick_width - 1), shard_id)
            if chain.newest.committed_offset > chain.newest.log_start:
                with_records.add(topic_id)
    unnamed = with_records.difference(catalog.topics, deleted)
    adopted = [TopicRecord(one, f"recovered-{UUID(bytes=one)}", 1, {}, now_ms, ()) for one in sorted(unnamed)]
    records: list[TopicRecord] = []
    for record in (*catalog.topics.values(), *adopted):
        placed = found.get(record.topic_id, {})
        numbers = range(record.partition_count, max(placed, default=-1) + 1)
        added = tuple(placed.get(one, min(placed.values())) for one in numbers)
        joined_count = record.joined_count + len(added) if record.shards else 0
        records.append(msgspec.structs.replace(record, shards=record.shards + added, joined_count=joined_count))
    return records, unnamed


def _drop_other_partitions(shards: Collection[SurvivingShard], topics: Sequence[SurvivingTopic]) -> None:
    kept = {partition.key for topic in topics for partition in topic.partitions}
    for shard in shards:
        for key in shard.state.chains.keys() - kept:
            shard.state.drop(*key)


def _list_salvaged(shards: Collection[SurvivingShard], topics: Sequence[SurvivingTopic]) -> dict[Path, Path]:
    packs = {Path("packs", str(shard.shard_id), one.name): one for shard in shards for one in shard.unusable_packs}
    runs = {
        Path("runs", topic.record.name, str(split.manifest.number), name): path
        for topic in topics
        for split in topic.history.set_aside
        for name, path in split.files.items()
    }
    return packs | runs
