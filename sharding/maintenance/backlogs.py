"""Measures the backlog of a new live index (`streams.index_build`), and has it sealed if it does not fit in memory.

A seal reads the log and the packs, so it needs no index. `memory_rules.choose_oversized` decides which backlogs wait.
"""

from collections.abc import Sequence
from typing import Final

from store.model.events import TIMESTAMP_MS_MIN
from store.runs.manifest import PartitionPart

from ..streams.index_build import IndexBuild
from ..streams.local_topics import LocalTopic, LocalTopics
from ..streams.time_services import TimeServices
from .memory_meter import StreamSize
from .memory_rules import BacklogMemory

# Of an event in a remote partition, an index mirrors only the timestamp and the offset.
MIRRORED_EVENT_BYTES: Final = 16
# After this many failed attempts in a row, a backlog that may still fit no longer waits for its seal.
SEAL_ATTEMPTS_MAX: Final = 3


def measure_backlog(local: LocalTopic, build: IndexBuild, size: StreamSize, time: TimeServices) -> BacklogMemory:
    """Estimate the memory of all unsealed events, including those that have arrived behind the backlog."""
    live, sealed = local.live, local.history.sealed
    parts = _list_sealed_parts(local)
    unindexed_bytes = newer_bytes = carried_bytes = 0.0
    for partition in live.partitions:
        number = partition.partition
        if number not in live.remote:
            event_bytes, end_offset = size.event_bytes, partition.log.stable_offset
        elif live.is_mirroring:
            event_bytes, end_offset = MIRRORED_EVENT_BYTES, build.get_readable_end(partition)
        else:
            continue
        cut_offset = sealed.cut_offset(number)
        carried_count = parts[number].carried_count if number < len(parts) else 0
        # Few compacted offsets may still have a record. Counting them all would pause an index that fits, forever.
        compacted_end = _find_compacted_end(local, number, time.topics)
        unindexed_count = max(0, end_offset - max(cut_offset, partition.indexed_offset, compacted_end))
        if partition.indexed_offset < cut_offset:
            # Below the cut, the index takes only the events that the last seal has carried over.
            unindexed_count += max(0, carried_count - partition.event_count)
        unindexed_bytes += unindexed_count * event_bytes
        newer_bytes += max(0, end_offset - max(cut_offset, partition.first_offset)) * event_bytes
        carried_bytes += carried_count * event_bytes
    sealable_bytes = 0.0
    if _can_seal(local, time):
        sealable_bytes = newer_bytes + (carried_bytes if _has_watermark_passed(local, build, time.topics) else 0)
    return BacklogMemory(local.topic.topic_id, size.live_bytes, int(unindexed_bytes), int(sealable_bytes))


async def seal_backlog(local: LocalTopic, time: TimeServices) -> None:
    """Have the open split cut, unless an earlier one is still being sealed or copied. Raises: ShardingError."""
    topic, last = local.topic, local.history.last_published
    first_unsealed = 0 if last is None else last.number + 1
    if time.topics.target_split_number(topic) > first_unsealed or local.history.awaited:
        return
    # Without a leader, the cut would wait for its timeout, and delay the seals of the other topics.
    if (await time.progress.read(topic)).leaderless is not None:
        return
    # Given a time that the watermark has passed, the seal takes all ticks so far, not only the first that covers it.
    if time.topics.find_led(topic.topic_id) is not None:
        await time.sealer.end_split(topic.topic_id, TIMESTAMP_MS_MIN, allow_empty=True)
    else:
        await time.notifier.end_split(topic, TIMESTAMP_MS_MIN, is_urgent=True)


def find_seal_error(local: LocalTopic, time: TimeServices) -> str | None:
    """Return the last error of a topic's seal if that keeps failing. Only the leader of partition 0 knows it."""
    failure = time.sealer.failures.get(local.topic.topic_id)
    if failure is None or failure.attempt_count < SEAL_ATTEMPTS_MAX:
        return None
    return failure.message


def _find_compacted_end(local: LocalTopic, partition: int, topics: LocalTopics) -> int:
    """Return the offset below which a partition was compacted, or 0 if it was not or is not on this node."""
    shards = topics.list_local_shards(local.topic)
    return max((shard.find_compacted_end(local.topic.topic_id, partition) for shard in shards), default=0)


def _list_sealed_parts(local: LocalTopic) -> Sequence[PartitionPart]:
    """Return the partitions of the split that ends with the tick `local.history.sealed`."""
    history = local.history
    if history.is_whole:
        return history.splits[-1].manifest.parts if history.splits else ()
    return () if history.last_published is None else history.last_published.parts


def _can_seal(local: LocalTopic, time: TimeServices) -> bool:
    topic_id = local.topic.topic_id
    is_failing = find_seal_error(local, time) is not None
    can_have_leader = time.topics.find_leader(topic_id) is not None or time.topics.has_majority(local.topic)
    return time.topics.makes_runs(local.topic) and can_have_leader and not is_failing


def _has_watermark_passed(local: LocalTopic, build: IndexBuild, topics: LocalTopics) -> bool:
    """Return whether the watermark has passed the backlog, or all events, since the last seal.

    Each seal reads all the events that were carried over, so a smaller advance is not worth another one.
    """
    chains = topics.find_local_chains(local.topic)
    if not chains:
        return False
    splits = [chain.newest for chain in chains.values()]
    if 0 in chains:
        watermark_ms = topics.last_tick(local.topic).watermark_ms
    else:
        watermark_ms = min(split.fence_ms for split in splits)
    goals_ms = build.last_ms, max(split.greatest_ms for split in splits)
    return any(local.history.sealed.watermark_ms < goal_ms <= watermark_ms for goal_ms in goals_ms)
