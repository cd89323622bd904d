"""Disk usage of a data directory by topic, file kind and reason, from file sizes and the shards' metadata.

Everything except `collect_log_facts` blocks and must run in a thread. Files are created and deleted during a scan, so
the sums are approximate.
"""

import asyncio
import os
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple
from uuid import UUID

from store.jobs.base import INPUT_SUFFIX

from ..files.registry import EXPORTS_NAME
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .disk_messages import NODE_LABEL, OTHERS_LABEL
from .disk_rules import DiskSpace

BLOCK_BYTES: Final = 512
TOPICS_MAX: Final = 50
YIELD_EVERY_CHAINS: Final = 1_000
WORKERS_NAME: Final = "workers"
"""The subdirectory with the data of the machine's other nodes, each of which has its own disk limit."""


class UsageKind(StrEnum):
    """A kind of data file.

    LOG has the newest records of all topics of a shard, PACK has older records, and RUN is a Parquet file or
    a copy of its ticks.
    """

    LOG = "log"
    PACK = "pack"
    RUN = "run"


class UsageReason(StrEnum):
    """The reason why bytes are still on disk.

    - RETAINED: the topic's retention settings keep them.
    - UNPACKED: they are in the log and not packed yet.
    - UNSEALED: a stream keeps them until they are in runs.
    - FOLLOWER: a replica has not received them yet.
    - DEAD: they were deleted and will be freed soon.
    - RESERVED: preallocated space, and everything that belongs to no topic.
    - EXPORTED: only an Iceberg table has them, as a copy or as the last hard link to a run.
    - CACHED: the block cache of the object store. It counts as packs, because clients know only three kinds.
    """

    RETAINED = "retained"
    UNPACKED = "unpacked"
    UNSEALED = "unsealed"
    FOLLOWER = "follower"
    DEAD = "dead"
    RESERVED = "reserved"
    EXPORTED = "exported"
    CACHED = "cached"


UsageKey = tuple[str, UsageKind, UsageReason]
Key = tuple[bytes, int]
Inode = tuple[int, int]


class TopicFacts(NamedTuple):
    """A topic's name and, for a stream, the first offset of each partition that is not in a run yet."""

    name: str
    sealed_until: Sequence[int] | None = None


@dataclass(slots=True)
class DiskUsage:
    """Bytes on disk by (topic, file kind, reason), where the topic may be `NODE_LABEL`, and by partition."""

    by_category: Counter[UsageKey] = field(default_factory=Counter[UsageKey])
    partitions: Counter[Key] = field(default_factory=Counter[Key])
    # The part of `partitions` that is in runs.
    run_shares: Counter[Key] = field(default_factory=Counter[Key])

    def rank_topics(self) -> list[tuple[str, int]]:
        """Return (topic, bytes) for all topics, largest first."""
        found: Counter[str] = Counter()
        for (topic, _, _), size in self.by_category.items():
            if topic != NODE_LABEL:
                found[topic] += size
        return found.most_common()

    def summarize(self) -> dict[UsageKey, int]:
        """Return the usage of the `TOPICS_MAX` largest topics, with all others summed under `OTHERS_LABEL`."""
        named = {NODE_LABEL, *(topic for topic, _ in self.rank_topics()[:TOPICS_MAX])}
        found: Counter[UsageKey] = Counter()
        for (topic, kind, reason), size in self.by_category.items():
            found[topic if topic in named else OTHERS_LABEL, kind, reason] += size
        return {key: size for key, size in sorted(found.items()) if size}


def measure_space(folder: Path) -> DiskSpace:
    """Return the total and free space of the file system that contains the folder. Raises: OSError."""
    disk = shutil.disk_usage(folder)
    return DiskSpace(disk.total, disk.free, folder.stat().st_dev, max(0, disk.total - disk.used - disk.free))


def measure_used_bytes(folder: Path) -> int:
    """Return the bytes used by all files below the folder, excluding the data directories of other nodes."""
    return sum(size for _, size in _walk_files(folder, folder / WORKERS_NAME))


class LogFacts(NamedTuple):
    """Usage of a shard's log. `sizes` has the total and the live bytes of each partition.

    `is_held_for_follower` means that the log would be shorter if a replica did not still need its start.
    """

    sizes: Mapping[Key, tuple[int, int]]
    is_held_for_follower: bool


async def collect_log_facts(shard: Shard, log_bytes_max: int) -> LogFacts:
    """Collect the usage of a shard's log. This runs in the event loop, which writes the log, and yields regularly.

    `log_bytes_max` is the size at which a log is truncated as soon as no replica needs its start.
    """
    sizes: dict[Key, tuple[int, int]] = {}
    for count, (key, chain) in enumerate(tuple(shard.state.chains.items()), 1):
        index, newest = chain.index, chain.newest
        live = index.size_from(max(newest.log_start, index.first_offset), newest.committed_offset)
        sizes[key] = index.size_bytes, live
        if count % YIELD_EVERY_CHAINS == 0:
            await asyncio.sleep(0)
    return LogFacts(sizes, _is_held_for_follower(shard, log_bytes_max))


def scan_disk_usage(
    folder: Path, logs: Mapping[Shard, LogFacts], topics: Mapping[bytes, TopicFacts], cached_bytes: int = 0
) -> DiskUsage:
    """Scan a data directory and return its usage. `logs` describes the data shards of this node."""
    usage = DiskUsage()
    unassigned = sum(size for _, size in _walk_files(folder / "shards"))
    for shard, facts in logs.items():
        unassigned -= _add_log(usage, facts, topics)
        _add_packs(usage, shard, topics)
    usage.by_category[NODE_LABEL, UsageKind.LOG, UsageReason.RESERVED] += max(0, unassigned)
    if cached_bytes:
        usage.by_category[NODE_LABEL, UsageKind.PACK, UsageReason.CACHED] = cached_bytes
    # Runs come first, so that a file which an export has linked counts as a run.
    linked: set[Inode] = set()
    for name, reason in (("topics", UsageReason.RETAINED), (EXPORTS_NAME, UsageReason.EXPORTED)):
        _add_runs(usage, _sizes_by_subfolder(folder / name, linked), reason, tuple(logs), topics)
    _add_tick_copies(usage, folder / "ticks", topics)
    return usage


def _add_tick_copies(usage: DiskUsage, folder: Path, topics: Mapping[bytes, TopicFacts]) -> None:
    names = {topic_id.hex(): topic.name for topic_id, topic in topics.items()}
    for path, size in _walk_files(folder):
        name = names.get(Path(path).name.partition(".")[0])
        usage.by_category[name or NODE_LABEL, UsageKind.RUN, UsageReason.RETAINED if name else UsageReason.DEAD] += size


def _add_log(usage: DiskUsage, facts: LogFacts, topics: Mapping[bytes, TopicFacts]) -> int:
    """Add a shard's log to the usage, and return the total bytes of the batches that were added."""
    total = 0
    for key, (size, live) in facts.sizes.items():
        if (topic := topics.get(key[0])) is None:
            continue
        usage.by_category[
            topic.name, UsageKind.LOG, UsageReason.FOLLOWER if facts.is_held_for_follower else UsageReason.UNPACKED
        ] += live
        usage.by_category[topic.name, UsageKind.LOG, UsageReason.DEAD] += max(0, size - live)
        usage.partitions[key] += size
        total += size
    return total


def _is_held_for_follower(shard: Shard, log_bytes_max: int) -> bool:
    segments = shard.group.segments()
    if len(segments) < 2 or sum(size for _, size in segments) < log_bytes_max:
        return False
    return any(one.is_live and one.match < segments[1][0] - 1 for one in shard.group.progress())


def _add_packs(usage: DiskUsage, shard: Shard, topics: Mapping[bytes, TopicFacts]) -> None:
    """Add a shard's packs to the usage, dividing each pack among its partitions by their uncompressed bytes."""
    shares: defaultdict[Path, list[tuple[Key, UsageReason, int]]] = defaultdict(list)
    for key, chain in tuple(shard.state.chains.items()):
        if (topic := topics.get(key[0])) is not None:
            for span in shard.history.spans(*key):
                shares[span.path].append((key, _classify_packed(topic, key[1], chain, span.end_offset), span.raw_bytes))
    for path, size in shard.history.files():
        raw_bytes = sum(raw for _, _, raw in shares[path])
        if not raw_bytes:
            usage.by_category[NODE_LABEL, UsageKind.PACK, UsageReason.DEAD] += size
        for key, reason, raw in shares[path]:
            share = size * raw // max(1, raw_bytes)
            usage.by_category[topics[key[0]].name, UsageKind.PACK, reason] += share
            usage.partitions[key] += share


def _classify_packed(topic: TopicFacts, partition: int, chain: Chain, end_offset: int) -> UsageReason:
    if end_offset <= max(chain.newest.log_start, chain.local_start):
        return UsageReason.DEAD
    if topic.sealed_until is not None and end_offset > topic.sealed_until[partition]:
        return UsageReason.UNSEALED
    return UsageReason.RETAINED


def _sizes_by_subfolder(folder: Path, linked: set[Inode]) -> Counter[str]:
    sizes: Counter[str] = Counter()
    for path, size in _walk_files(folder, linked=linked):
        sizes[Path(path).relative_to(folder).parts[0]] += size
    return sizes


def _add_runs(
    usage: DiskUsage,
    sizes: Mapping[str, int],
    reason: UsageReason,
    shards: Sequence[Shard],
    topics: Mapping[bytes, TopicFacts],
) -> None:
    """Add runs to the usage. A run covers all partitions, so each gets a share in proportion to its end offset."""
    if not sizes:
        return
    ends: defaultdict[bytes, dict[Key, int]] = defaultdict(dict)
    for key, chain in [one for shard in shards for one in tuple(shard.state.chains.items())]:
        ends[key[0]][key] = chain.newest.committed_offset
    names = {str(UUID(bytes=topic_id)): topic_id for topic_id in topics}
    for name, size in sizes.items():
        if (topic_id := names.get(name)) is None:
            usage.by_category[NODE_LABEL, UsageKind.RUN, UsageReason.DEAD] += size
            continue
        usage.by_category[topics[topic_id].name, UsageKind.RUN, reason] += size
        count = sum(ends[topic_id].values())
        for key, end in ends[topic_id].items():
            share = size * end // max(1, count)
            usage.partitions[key] += share
            usage.run_shares[key] += share


def _walk_files(
    folder: Path, exclude: Path | None = None, linked: set[Inode] | None = None
) -> Iterator[tuple[str, int]]:
    """Yield the path and allocated bytes of each file below a folder, skipping the subfolder `exclude`.

    A merge's input is a second hard link, which counts only once the original is deleted. Any other file with several
    hard links counts once; `linked` collects the inodes that were counted.
    """
    linked = set() if linked is None else linked
    folders = [str(folder)]
    while folders:
        try:
            with os.scandir(folders.pop()) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        if entry.path != str(exclude):
                            folders.append(entry.path)
                        continue
                    try:
                        stat = entry.stat(follow_symlinks=False)
                    except FileNotFoundError:  # Deleted during the scan.
                        continue
                    if stat.st_nlink > 1:
                        inode = stat.st_dev, stat.st_ino
                        if inode in linked or Path(entry.path).parent.suffix == INPUT_SUFFIX:
                            continue
                        linked.add(inode)
                    yield entry.path, stat.st_blocks * BLOCK_BYTES
        except FileNotFoundError, NotADirectoryError:
            continue
