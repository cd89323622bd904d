"""A cut that a backup puts together itself, for a cluster that cannot provide an exact one.

It reads in the order of `sharding.backups.cuts`, but transactions commit meanwhile. It may therefore have results
without their offsets, or a part of a transaction. It has no offsets without their results, because it reads the ends
last, and first gives the markers of those results time to arrive. A changelog can say that a result has been emitted,
so the backup saves the changelogs first, and then reads the other topics' ends again.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Final

from sharding.api.backups import list_source_chain
from sharding.api.cuts import PartitionCut, TopicCut

from ..clients.errors import RetriesExhaustedError
from ..clients.kafka import KafkaCluster
from ..clients.retry import limit_retries
from ..clients.routing import TopicPartition
from .retry_limit import TopicRetryLimit
from .topic_saver import TopicSaver

# This covers the election of a coordinator, which then sends its markers again.
MARKER_WAIT_S: Final = 10.0
FIRST_PAUSE_S: Final = 0.02
PAUSE_S_MAX: Final = 1.0
# Kafka Streams and Faust name their changelogs so. A `cep` app stops if its changelog is ahead of its offsets.
CHANGELOG_SUFFIX: Final = "-changelog"

Isolate = Callable[[str, str], AbstractContextManager[None]]
"""Handles the errors of the topic with this name and id, so that the other topics continue."""


def is_changelog(saver: TopicSaver) -> bool:
    return saver.source.name.endswith(CHANGELOG_SUFFIX)


def read_heads(savers: Sequence[TopicSaver], isolate: Isolate) -> list[TopicSaver]:
    """Read the ticks and view positions, after the group offsets. Return the savers of the topics that respond."""
    sources = {saver.source.name: saver.view.source for saver in savers if saver.view is not None}
    responding: set[TopicSaver] = set()
    for saver in sorted(savers, key=lambda one: -len(list_source_chain(one.source.name, sources))):
        with isolate(saver.source.name, saver.source.topic_id):
            saver.read_head()
            responding.add(saver)
    return [saver for saver in savers if saver in responding]


def read_topic_cuts(
    kafka: KafkaCluster, savers: Sequence[TopicSaver], limit: TopicRetryLimit, isolate: Isolate
) -> tuple[list[TopicCut], bool]:
    """Add the current ends to the heads of the topics that respond. Also return whether all have settled."""
    ends, has_settled = dict[TopicPartition, PartitionCut](), True
    with suppress(RetriesExhaustedError), limit_retries(limit.is_reached):
        ends, has_settled = _read_ends(kafka, [one for saver in savers for one in saver.source.partitions])
    cuts: list[TopicCut] = []
    for saver in savers:
        source = saver.source
        with isolate(source.name, source.topic_id):
            if source.partitions[0] not in ends:
                # One topic has failed the request for all.
                own_ends, is_settled = _read_ends(kafka, source.partitions)
                ends |= own_ends
                has_settled &= is_settled
            partitions = [ends[partition] for partition in source.partitions]
            cuts.append(TopicCut(source.name, source.topic_id, saver.tick, partitions, saver.view))
    return cuts, has_settled


def _read_ends(
    kafka: KafkaCluster, partitions: Sequence[TopicPartition]
) -> tuple[dict[TopicPartition, PartitionCut], bool]:
    """Wait up to `MARKER_WAIT_S` for the open transactions. Return the ends, and whether all of those ended."""
    first = latest = kafka.fetch_partition_cuts(partitions)
    # Only the pauses count, because no marker arrives while a request waits for a partition's leader.
    waited_s, pause_s = 0.0, FIRST_PAUSE_S
    while not _has_settled(first, latest) and waited_s < MARKER_WAIT_S:
        time.sleep(pause_s)
        waited_s += pause_s
        pause_s = min(2 * pause_s, PAUSE_S_MAX)
        latest = kafka.fetch_partition_cuts(partitions)
    return latest, _has_settled(first, latest)


def _has_settled(first: Mapping[TopicPartition, PartitionCut], latest: Mapping[TopicPartition, PartitionCut]) -> bool:
    return all(latest[partition].stable_end >= cut.end_offset for partition, cut in first.items())
