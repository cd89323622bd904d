"""Snapshot reads (time travel): reconstructs the state of a topic that an earlier query saw. Does no I/O.

The earlier state is the current one without newer records, provided that no data has been removed since. Runs whose
ticks the earlier query knew are read unchanged. Newer runs and unsealed data are cut off at that query's offsets, and
its last tick determines which events were final.
"""

from collections.abc import Sequence
from zlib import crc32

import msgspec
from msgspec.structs import replace

from store.index.filtered_source import BeforeOffsetsSource, TickRangeSource
from store.model.events import TimeRange
from store.model.sources import Source
from store.query.planner import ScanPlan
from store.records.erasures import Erasure
from store.runs.manifest import SplitManifest, TickValue

from ..errors import SnapshotGoneError
from ..shards.shard_state import Chain
from .as_of_tokens import AsOfToken
from .local_topics import LocalTopic, LocalTopics
from .query_snapshots import QuerySnapshot
from .runs.historic_splits import HistoricSplit


def rewind_snapshot(
    local: LocalTopic,
    topics: LocalTopics,
    snapshot: QuerySnapshot,
    span: TimeRange,
    token: AsOfToken,
    *,
    may_lack: bool,
) -> QuerySnapshot:
    """Restrict a current snapshot to the data that the query which returned `token` saw.

    Raises SnapshotGoneError if data has been removed since, unless `may_lack` allows that data to be missing.
    """
    chains = [chain for _, chain in topics.shards_and_chains(local.topic)]
    checksum = compute_removal_checksum(local, chains) if topics.makes_runs(local.topic) else None
    check_snapshot(local, span, token, checksum, may_lack=may_lack)
    ends = [*token.offsets, *[0] * (local.topic.partition_count - len(token.offsets))]
    tick = token.last_tick()
    complete: list[HistoricSplit] = []
    cut: list[Source] = []
    for split in snapshot.historic:
        if split.last_tick.number <= tick.number:
            complete.append(split)
        else:
            cut += [
                BeforeOffsetsSource(run, ends) for run in split.visible_runs(snapshot.deleted_ends, local.topic.schema)
            ]
    cut += [BeforeOffsetsSource(source, ends) for source in snapshot.live]
    runs = [run for split in complete for run in split.visible_runs(snapshot.deleted_ends, local.topic.schema)]
    reading = replace(snapshot.reading, sources=[*runs, *cut], tick=tick if tick.number else None)
    return replace(snapshot, historic=complete, live=cut, offsets=ends, tick=tick, reading=reading)


def cover_sealed(ends: Sequence[int], last: SplitManifest, span: TimeRange) -> list[int]:
    """Raise the end offsets of a replica whose runs, up to `last`, are ahead of its log, to cover what a query read.

    Events that were carried over to the next split are in no run. If the time range could have any, the offsets stop
    at the first, and `AsOfToken.sealed` covers the sealed events behind it.
    """
    tick = last.last_tick.tick()
    is_sealed = span.end_ms <= tick.watermark_ms + 1
    covered = tick.cut if is_sealed else [part.carried_first for part in last.parts]
    return [max(end, covered[at]) if at < len(covered) else end for at, end in enumerate(ends)]


def hide_emitted(plan: ScanPlan, ticks: Sequence[TickValue]) -> ScanPlan:
    """Hide the events that any of these ticks emitted."""
    for value in ticks:
        plan = replace(plan, sources=[TickRangeSource(source, value.tick(), None) for source in plan.sources])
    return plan


def compute_removal_checksum(local: LocalTopic, chains: Sequence[Chain]) -> int:
    """Return a checksum that changes when events are deleted, erased or truncated, but not when splits expire."""
    history = local.history
    starts: list[int] = []
    erased: list[Erasure] = []
    is_live = local.topic.is_live
    for partition, chain in enumerate(chains):
        newest = chain.newest
        # Without a live index, records that retention removed from the log are gone unless runs have them.
        lost = 0 if is_live else max(0, newest.log_start - (history.find_first_live(partition) or 0))
        starts += [newest.deleted_end, lost]
        erased += chain.open_erasures
    return hash_removals(starts, erased, history.removed_count)


def hash_removals(starts: Sequence[int], erased: Sequence[Erasure], removed_count: int) -> int:
    """Return the removal checksum. `starts` has each partition's DeleteRecords offset and number of lost offsets."""
    if not any(starts) and not erased and not removed_count:
        return 0
    # These fields are part of the tokens that clients keep. The digest includes a deletion's scope.
    fields = [(one.salt, one.check, one.digest, one.end_offset) for one in erased]
    return crc32(msgspec.msgpack.encode((starts, fields, removed_count))) or 1


def check_snapshot(
    local: LocalTopic, span: TimeRange, token: AsOfToken, checksum: int | None, *, may_lack: bool
) -> None:
    """Raise SnapshotGoneError unless the token's snapshot can be read.

    `checksum` is the current removal checksum, or None if the topic is or was compacted.
    """
    if token.watermark_ms is None:
        raise SnapshotGoneError(
            "This token cannot be used as a snapshot: its result was incomplete. Run the query again to get a new"
            " token."
        )
    if may_lack:
        return
    topic, expired_ms = local.topic, local.history.expired_ms
    if checksum is None:
        raise SnapshotGoneError(
            f"Topic {topic.name!r} does not support snapshot reads, because it is or was compacted."
        )
    if expired_ms > token.expired_ms and span.first_ms <= expired_ms:
        raise SnapshotGoneError(
            f"Events of topic {topic.name!r} up to {expired_ms} have expired since the snapshot. Query a later time"
            " range."
        )
    if checksum != token.removed:
        raise SnapshotGoneError(
            f"Records of topic {topic.name!r} were deleted or erased after the snapshot. Run the query without it."
        )
