"""Offline verification of a data directory (`timesplit check`): all logs, packs and runs.

A check modifies nothing. `accept_torn_tails` and `schedule_repair` change only the markers that the next start reads.
"""

import fcntl
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

import msgspec

from raft.configuration import decode_configuration
from raft.errors import DataDirectoryError as RaftDirectoryError
from raft.interfaces import GroupId
from raft.storage.check import GroupReport, LogFinding, check_group
from raft.storage.damage_marker import DamageMarker, accept_doubt, write_damage_marker
from raft.storage.data_directory import LOCK_NAME, NODE_NAME, NodeFile, read_node_file
from raft.storage.directory_swap import is_swap_unfinished
from raft.storage.disk import LocalDisk
from sharding.cluster.catalog import Catalog
from sharding.cluster.offline_reader import find_pack_gaps, load_catalog
from sharding.files.registry import split_folder
from sharding.maintenance.scrub import ScrubProgress
from sharding.recovery.uploaded_packs import list_covered
from sharding.shards.commands.command import CommandPosition, UnknownCommandError
from sharding.streams.runs.tick_copies import TICKS_NAME, is_intact_copy
from store.errors import DamagedPackError, DamagedRunError
from store.jobs.verification import check_footers, check_pack, check_split, find_run_files
from store.packs.directory import PackHistory
from store.packs.names import PACK_SUFFIX, PackName
from store.runs.manifest import SplitManifest

from ..errors import DataDirectoryError

CATALOG_GROUP = 0
# A replica does not vote until its log is repaired, so the others must be a majority.
REPAIR_VOTERS_MIN = 3


@dataclass(frozen=True, slots=True)
class DirectoryReport:
    """The result of a check, with damage listed first. `node` is None if node.json cannot be read."""

    node: NodeFile | None
    groups: Sequence[GroupReport]
    run_count: int
    run_bytes: int
    is_catalog_known: bool
    findings: Sequence[LogFinding]

    @property
    def is_damaged(self) -> bool:
        return any(finding.is_damage for finding in self.findings)


def check_directory(path: Path) -> DirectoryReport:
    """Verify every byte of a data directory. Blocks.

    Raises DataDirectoryError if the directory is in use or is not a data directory, and OSError.
    """
    if is_swap_unfinished(path):
        raise DataDirectoryError(
            f"A recovery of {path} was interrupted. Finish it with `timesplit recover --accept-data-loss`, or start the"
            " node."
        )
    if not (path / NODE_NAME).exists() and not (path / "shards").exists():
        raise DataDirectoryError(f"{path} is not a data directory: it contains neither {NODE_NAME} nor shards.")
    lock = _lock_directory(path / LOCK_NAME)
    try:
        return _check_locked(path)
    finally:
        if lock is not None:
            os.close(lock)


def accept_torn_tails(path: Path) -> list[int]:
    """Remove the markers that say a log's torn tail may have lost entries, and return the affected shard ids.

    Blocks. Raises DataDirectoryError if the directory is in use, and OSError.
    """
    lock = _lock_directory(path / LOCK_NAME, fcntl.LOCK_EX)
    try:
        folders = _list_numbered(path / "shards")
        return [int(folder.name) for folder in folders if accept_doubt(LocalDisk(), str(folder))]
    finally:
        if lock is not None:
            os.close(lock)


def schedule_repair(path: Path, groups: Sequence[GroupReport]) -> list[int]:
    """Make the next start scrub all files, and fetch damaged logs again. Return the ids of those logs' shards.

    A start trusts the entries that its checkpoint covers, and the scrubber reads only closed segments, so neither finds
    all the damage that a check does. Blocks. Raises DataDirectoryError if the directory is in use, and OSError.
    """
    lock = _lock_directory(path / LOCK_NAME, fcntl.LOCK_EX)
    try:
        shard_ids = [int(group.group_id) for group in groups if _has_replaceable_damage(group)]
        marker = DamageMarker(reason="`timesplit check` found a damaged entry", is_cold=True)
        for shard_id in shard_ids:
            write_damage_marker(LocalDisk(), str(path / "shards" / str(shard_id)), marker)
        (path / "scrub.json").write_bytes(msgspec.json.encode(ScrubProgress(begun_ms=0)))
        return shard_ids
    finally:
        if lock is not None:
            os.close(lock)


def _has_replaceable_damage(group: GroupReport) -> bool:
    # Without a checkpoint, the start reads the whole log anyway.
    configuration = None if group.checkpoint is None else group.checkpoint.metadata.configuration
    return (
        configuration is not None
        and len(decode_configuration(configuration).voters) >= REPAIR_VOTERS_MIN
        and any(one.is_damage and one.path.endswith(".log") for one in group.findings)
    )


def _lock_directory(path: Path, kind: int = fcntl.LOCK_SH) -> int | None:
    """Lock the directory and return the descriptor, or None if there is no lock file, as in some copies."""
    if not path.exists():
        return None
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise DataDirectoryError(
            f"{path} is locked by another process. Stop that process, or check a copy of the directory."
        ) from error
    return descriptor


def _check_locked(path: Path) -> DirectoryReport:
    findings: list[LogFinding] = []
    node: NodeFile | None = None
    try:
        node = read_node_file(str(path))
    except (RaftDirectoryError, OSError) as error:
        findings.append(LogFinding(str(path / NODE_NAME), str(error), is_damage=True))
    groups = [_check_group(path, int(folder.name)) for folder in _list_numbered(path / "shards")]
    for group in groups:
        findings += group.findings
    catalog = _load_catalog(groups, findings, path)
    findings += _check_runs(path / "topics", catalog)
    findings += [
        LogFinding(str(one), "this copy of ticks is unreadable; the next scrub writes it again", is_damage=False)
        for one in (path / TICKS_NAME).glob("*.*")
        if not is_intact_copy(one)
    ]
    for group in groups:
        findings += _check_packs(path / "packs" / str(group.group_id), group, catalog)
    runs = find_run_files(path / "topics") if (path / "topics").exists() else []
    return DirectoryReport(
        node=node,
        groups=groups,
        run_count=len(runs),
        run_bytes=sum(run.stat().st_size for run in runs),
        is_catalog_known=catalog is not None,
        findings=sorted(findings, key=lambda finding: (not finding.is_damage, finding.path)),
    )


def _list_numbered(folder: Path) -> list[Path]:
    if not folder.exists():
        return []
    return sorted((one for one in folder.iterdir() if one.name.isdecimal()), key=lambda one: int(one.name))


def _check_group(path: Path, group_id: int) -> GroupReport:
    return check_group(
        LocalDisk(), str(path / "shards" / str(group_id)), GroupId(group_id), keeps_tail=group_id == CATALOG_GROUP
    )


def _load_catalog(groups: Sequence[GroupReport], findings: list[LogFinding], path: Path) -> Catalog | None:
    """Rebuild the catalog from the checkpoint and log of group 0, or return None if they are not intact."""
    group = next((group for group in groups if group.group_id == CATALOG_GROUP), None)
    if group is None or group.is_damaged or (group.checkpoint is None and group.first_index != 1):
        return None
    tail = ((CommandPosition(entry.term, entry.index, *entry.log_position), entry.body) for entry in group.tail)
    try:
        return load_catalog(None if group.checkpoint is None else group.checkpoint.state, tail)
    except (UnknownCommandError, msgspec.DecodeError, AssertionError) as error:
        findings.append(
            LogFinding(str(path / "shards" / "0"), f"the catalog cannot be decoded: {error!r}", is_damage=True)
        )
        return None


def _check_runs(topics: Path, catalog: Catalog | None) -> Iterator[LogFinding]:
    present = set(find_run_files(topics)) if topics.exists() else set[Path]()
    if catalog is None:
        for found in check_footers(sorted(present)):
            yield LogFinding(str(found.path), found.what, is_damage=True)
        return
    is_standalone = len(catalog.nodes) < 2
    known: set[Path] = set()
    for topic_id, records in catalog.manifests.items():
        for number, record in records.items():
            folder = split_folder(topics, topic_id, number)
            try:
                manifest = SplitManifest.unpack(record.manifest)
            except DamagedRunError as error:
                yield LogFinding(str(folder), f"in the catalog: {error}", is_damage=True)
                continue
            known |= {folder / run.name for run in manifest.runs}
            if catalog.remote.is_evicted(topic_id, manifest.key):
                continue
            for found in check_split(folder, manifest):
                message = "not on this node" if found.is_missing and not is_standalone else found.what
                yield LogFinding(str(found.path), message, is_damage=is_standalone or not found.is_missing)
    for path in sorted(present - known):
        yield LogFinding(
            str(path), "the catalog does not list this run; it was left by an interrupted job", is_damage=False
        )


def _check_packs(folder: Path, group: GroupReport, catalog: Catalog | None) -> Iterator[LogFinding]:
    """Verify each pack of a shard, and that the packs and the log together cover all offsets."""
    history = PackHistory()
    for path in sorted(folder.glob(f"*{PACK_SUFFIX}")):
        damages = list(check_pack(path))
        yield from (LogFinding(str(found.path), found.what, is_damage=True) for found in damages)
        try:
            history.add(PackName.parse(path.name).topic_id, path)
        except DamagedPackError, ValueError:
            if not damages:
                yield LogFinding(str(path), "the file name is not a valid pack name", is_damage=False)
    if group.checkpoint is None or group.is_damaged or group.group_id == CATALOG_GROUP:
        return
    for topic_id, partition, first, end in find_pack_gaps(group.checkpoint.state, history):
        # The command that evicted a range may come after the checkpoint.
        uploaded = () if catalog is None else catalog.remote.get_topic(topic_id).packs
        if any(start <= first and end <= stop for start, stop in list_covered(uploaded, partition)):
            continue
        missing = f"offsets {first} to {end - 1} of partition {partition} are in neither the packs nor the log"
        yield LogFinding(str(folder), f"topic {UUID(bytes=topic_id)}: {missing}", is_damage=True)
