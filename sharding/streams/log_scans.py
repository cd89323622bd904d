"""Time-range queries on topics without a live index, by scanning their packs and log.

A stream's live index pays off over many queries and its views. Other topics are mostly read by offset, and an index
would keep all their records in memory for an occasional query.
"""

from bisect import bisect_right
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import numpy as np

from raft.errors import SegmentReleasedError
from store.model.blocks import Int32Array, Int64Array
from store.model.events import Record, TimeRange
from store.model.ticks import Tick, no_tick
from store.packs.format import FRAME_BYTES_MAX
from store.packs.time_scan import (
    BUFFERED_EVENTS_MAX,
    UNKNOWN,
    PackSource,
    Pieces,
    concat_pieces,
    find_log_pieces,
    find_pack_pieces,
)
from store.records.batches import BatchHeader, last_header, read_header, split_batches
from store.records.erasures import erase_from_batch, erasure_end_offset

from ..errors import NotReplicatedHereError, OffsetNotAvailableError
from ..shards.pack_reads import find_missing_ranges
from ..shards.partition_log import DecodedBatchCache, PartitionLog
from ..shards.shard import Shard
from .local_topics import LocalTopic, LocalTopics

# The partitions of a topic share the limit on buffered events, but each gets at least this many.
HELD_EVENTS_MIN: Final = 1 << 14


@dataclass(frozen=True, slots=True)
class LogScanner:
    """Creates the sources that scan a topic's unsealed records. `decoded` caches the batches that they read."""

    topics: LocalTopics
    decoded: DecodedBatchCache

    def make_sources(
        self, local: LocalTopic, span: TimeRange, after: Sequence[int] | None = None
    ) -> tuple[list[PackSource], list[int]]:
        """Return a source for each partition's unsealed records in a time range, and each partition's end offset.

        Records below the `after` offsets are omitted. Raises: NotReplicatedHereError, or NotLeaderError if a partition
        is not open on this node.
        """
        topic, history = local.topic, local.history
        sealed = no_tick(0) if topic.is_compacted else history.sealed
        found: list[PackSource] = []
        ends: list[int] = []
        for partition, (_, chain) in enumerate(self.topics.shards_and_chains(topic)):
            start = None if topic.is_compacted else history.find_first_live(partition)
            first = max(start or 0, 0 if after is None else after[partition])
            ends.append(chain.last_stable_offset)
            found.append(self.make_source(local, partition, span, (first, ends[-1]), sealed))
        return found, ends

    def make_source(
        self, local: LocalTopic, partition: int, span: TimeRange, offsets: tuple[int, int], sealed: Tick
    ) -> PackSource:
        """Return a source for a partition's retained records in a half-open offset range that `sealed` did not emit.

        Raises the same errors as `make_sources`.
        """
        topic = local.topic
        shard, chain = self.topics.shard_and_chain(topic, partition)
        end = min(offsets[1], chain.last_stable_offset)
        first = min(max(offsets[0], chain.first_offset, chain.newest.log_start), end)
        key = topic.topic_id, partition
        if any(stop > first for _, _, _, stop in find_missing_ranges({key: chain}, shard.history)):
            raise NotReplicatedHereError(f"a part of topic {topic.name!r}", self.topics.other_replicas(topic.topic_id))
        return PackSource(
            PartitionPieceReader(shard, *key, self.decoded),
            partition,
            span,
            first_offset=first,
            end_offset=end,
            sealed=sealed,
            schema=topic.schema,
            registered=self.topics.schemas.registered,
            check_missing=partial(self.topics.check_missing_schemas, topic.topic_id),
            buffered_max=max(HELD_EVENTS_MIN, BUFFERED_EVENTS_MAX // topic.partition_count),
            cache=local.history.record_cache,
        )


class PartitionPieceReader:
    """Reads one partition's batches from packs and the log. Implements `store.packs.time_scan.PieceReader`.

    If the log is truncated between two calls, the batches are read from packs. Records that were erased or aborted when
    the reader was created are skipped.
    """

    def __init__(self, shard: Shard, topic_id: bytes, partition: int, decoded: DecodedBatchCache) -> None:
        self._shard = shard
        self._key = topic_id, partition
        self._log = PartitionLog(shard, topic_id, partition, decoded)
        self.read_parts = self._log.read_parts
        self._packed = self._log.packed
        self._erasures = self._log.erasures
        self._txn_snapshot = self._log.chain.txn_snapshot
        chain = self._log.chain
        self._erasure_version = chain.erasure_count, chain.applied_erasure_count, hash(tuple(self._erasures))

    def pieces(self, span: TimeRange, first_offset: int, end_offset: int) -> Pieces:
        chain = self._log.chain
        # The order matters: any batch that leaves the offset index after this point is already in a pack.
        index, logged_from = chain.index, self._shard.first_log_offset(chain)
        middle = min(max(first_offset, logged_from), end_offset)
        packed = self._packed.visit(
            lambda packs, first, end: find_pack_pieces(packs, *self._key, span, (first, end)), first_offset, middle
        )
        found = concat_pieces([*packed, find_log_pieces(index, span, (middle, end_offset))])
        has_gaps = found.first_offsets < erasure_end_offset(self._erasures)
        aborted = np.array(self._txn_snapshot.aborted.find_overlapping(first_offset, end_offset), np.int64).reshape(
            -1, 3
        )
        # For each piece, the highest end of the aborted transactions that begin before the piece ends.
        reached = np.append(-1, np.maximum.accumulate(aborted[:, 2]))
        has_gaps |= reached[aborted[:, 1].searchsorted(found.end_offsets)] >= found.first_offsets
        counts = np.where(has_gaps, UNKNOWN, found.counts)
        return Pieces(found.first_offsets, found.end_offsets, found.least_ms, found.greatest_ms, counts)

    def read(self, first_offset: int, end_offset: int) -> Iterator[tuple[memoryview, BatchHeader]]:
        hidden = self._txn_snapshot.find_hidden(first_offset, end_offset)
        for view in self._iter_buffers(first_offset, end_offset):
            for position, header in split_batches(view):
                if hidden.is_hidden(header):
                    continue
                batch = view[position : position + header.length_bytes]
                if (remaining := erase_from_batch(batch, header, self._erasures)) is batch:
                    yield batch, header
                elif (remaining_header := read_header(remaining)).record_count:
                    yield remaining, remaining_header

    def find_version(self, first_offset: int) -> Hashable:
        # Pieces end at the last stable offset, so no transaction in them can still abort.
        history, path = self._shard.history, None
        if first_offset < history.compacted_end(*self._key) and (spans := history.spans(*self._key)):
            path = spans[bisect_right(spans, first_offset, key=lambda one: one.first_offset) - 1].path
        return path, self._erasure_version, max(first_offset, self._log.chain.newest.log_start)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        return self._log.records(partitions, offsets)

    def _iter_buffers(self, first_offset: int, end_offset: int) -> Iterator[memoryview]:
        """Yield batches from packs up to the log's current first offset, which may advance, and then from the log."""
        offset, chain = first_offset, self._log.chain
        while offset < end_offset:
            index = chain.index
            logged_from = max(index.first_offset, self._shard.history.compacted_end(*self._key))
            if offset >= logged_from:
                try:
                    views = [self._shard.group.read(*one) for one in index.slices(offset, FRAME_BYTES_MAX, end_offset)]
                except SegmentReleasedError:
                    if chain.index is index:
                        raise
                    continue
                yield from views
                return
            stop = min(end_offset, logged_from)
            try:
                views = self._packed.read(offset, FRAME_BYTES_MAX, stop)
            except OffsetNotAvailableError:
                if chain.newest.log_start <= offset:
                    raise
                # Retention has removed these records since the query started.
                offset = min(chain.newest.log_start, stop)
                continue
            yield from views
            # A remote read stops at the local start.
            is_remote = bool(views) and offset < chain.local_start
            offset = last_header(views[-1]).last_offset + 1 if is_remote else stop
