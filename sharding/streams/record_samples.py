"""Reads a topic's newest records on this node, for warnings and schema proposals.

Records are read backwards by offset from the log and the packs, so a sample follows the order of arrival and does not
depend on the live index or on sealing. Only if retention has left few records there, the newest events of the runs are
used instead. Deleted, erased, aborted and uncommitted records are never included.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, TypeVar

import numpy as np

from store.inspection.located_records import BatchRows, LocatedRecords, SampledRecord
from store.inspection.samples import Sample
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import EventsQuery, Order
from store.query.event_executor import scan_events
from store.query.planner import ScanPlan
from store.records.batches import RecordPositions, locate_records

from .local_topics import LocalTopic
from .log_scans import PartitionPieceReader
from .query_snapshots import QuerySnapshots

SAMPLE_BYTES_MAX: Final = 8 << 20
# A partition gets this share of the bytes even if there are very many, and then not all of them are read.
PARTITION_BYTES_MIN: Final = 64 << 10
# Runs are read more slowly than the log, so a sample from them is smaller.
RUN_RECORDS_MAX: Final = 1_000
RUN_STEP_RECORDS: Final = 50
# Compaction and aborted transactions leave gaps in the offsets. These bound the search for records beyond them.
PIECES_MAX: Final = 200
SKIPPED_OFFSETS_MAX: Final = 100_000

T = TypeVar("T")


class _PartitionRange(NamedTuple):
    partition: int
    reader: PartitionPieceReader
    first_offset: int
    end_offset: int


@dataclass(frozen=True, slots=True)
class RecordSampler:
    snapshots: QuerySnapshots

    async def analyze(self, local: LocalTopic, count: int, work: Callable[[Sample], T]) -> T:
        """Call `work` in a thread with a sample, and again if a writer schema that it lacked arrives promptly.

        Raises: the errors of an events query.
        """
        lookup = self.snapshots.topics.schemas
        make_sample = partial(
            Sample,
            await self.read(local, count),
            lookup.registered,
            lookup.explain_missing,
            reads_lines=local.topic.reads_lines,
        )
        sample = make_sample()
        result = await self.snapshots.run_in_thread(local, partial(work, sample))
        if sample.missing_schemas and await lookup.wait_for_any(sample.missing_schemas):
            return await self.snapshots.run_in_thread(local, partial(work, make_sample()))
        return result

    async def read(self, local: LocalTopic, count: int) -> Sequence[SampledRecord]:
        """Return up to `count` of the newest records, spread over the partitions, in offset order within each."""
        snapshots = self.snapshots
        chains = snapshots.topics.shards_and_chains(local.topic)
        has_expired = any(chain.newest.log_start > chain.newest.deleted_end for _, chain in chains)
        found = await self.read_logs(local, range(len(chains)), count)
        wanted = min(count, RUN_RECORDS_MAX)
        if len(found) >= wanted or not has_expired or not local.history.splits:
            return found
        # Queries wait for their warnings, so a sample never reads the bucket.
        evicted_ends = [one.span.end_ms for one in local.history.splits if one.is_evicted and not one.span.is_empty]
        span = TimeRange(first_ms=max(evicted_ends)) if evicted_ends else ALL_TIME
        plan = (await snapshots.take_local(local, span)).reading
        return max(found, await snapshots.run_in_thread(local, partial(_read_events, plan, span, wanted)), key=len)

    async def read_oldest(self, local: LocalTopic, count: int) -> list[SampledRecord]:
        """Return the first record of up to `count` local partitions, without reading the bucket."""
        ranges: list[_PartitionRange] = []
        for partition in [*self.snapshots.topics.find_local_chains(local.topic)][:count]:
            shard, chain = self.snapshots.topics.shard_and_chain(local.topic, partition)
            reader = PartitionPieceReader(shard, local.topic.topic_id, partition, self.snapshots.scans.decoded)
            first_offset = max(chain.newest.log_start, chain.newest.deleted_end, chain.local_start)
            ranges.append(_PartitionRange(partition, reader, first_offset, chain.last_stable_offset))
        return await self.snapshots.run_in_thread(local, lambda: [*filter(None, map(_read_first, ranges))])

    async def read_logs(self, local: LocalTopic, partitions: Sequence[int], count: int) -> LocatedRecords:
        """Return up to `count` of the newest records in the logs and packs of these local partitions."""
        ranges: list[_PartitionRange] = []
        for partition in partitions:
            shard, chain = self.snapshots.topics.shard_and_chain(local.topic, partition)
            reader = PartitionPieceReader(shard, local.topic.topic_id, partition, self.snapshots.scans.decoded)
            first_offset = max(chain.newest.log_start, chain.newest.deleted_end)
            ranges.append(_PartitionRange(partition, reader, first_offset, chain.last_stable_offset))
        return await self.snapshots.run_in_thread(local, partial(_read_partitions, ranges, count))


def _read_partitions(ranges: Sequence[_PartitionRange], count: int) -> LocatedRecords:
    found: list[BatchRows] = []
    bytes_left, records_left = SAMPLE_BYTES_MAX, count
    # The small partitions come first, so that the large ones make up for them.
    ordered = sorted(ranges, key=lambda one: one.end_offset - one.first_offset)
    for index, one in enumerate(ordered):
        if bytes_left <= 0 or records_left <= 0:
            break
        partitions_left = len(ordered) - index
        bytes_max = max(PARTITION_BYTES_MIN, bytes_left // partitions_left)
        parts, size_bytes = _read_tail(one, max(1, records_left // partitions_left), bytes_max)
        found += parts
        records_left -= sum(part.end - part.start for part in parts)
        bytes_left -= size_bytes
    return LocatedRecords(found)


def _read_first(part: _PartitionRange) -> SampledRecord | None:
    pieces = part.reader.pieces(ALL_TIME, part.first_offset, part.end_offset)
    for first, end in islice(zip(pieces.first_offsets.tolist(), pieces.end_offsets.tolist(), strict=True), PIECES_MAX):
        for positions in (locate_records(*one) for one in part.reader.read(first, end) if not one[1].is_control):
            if len(rows := np.flatnonzero(positions.offsets >= part.first_offset)):
                return SampledRecord(part.partition, positions.record(rows.item(0)))
    return None


def _read_tail(part: _PartitionRange, count: int, bytes_max: int) -> tuple[list[BatchRows], int]:
    """Return a partition's last records, and the decompressed size of the batches that were read for them."""
    found: list[BatchRows] = []
    size_bytes = 0
    for positions in _iter_batches_backwards(part, count + SKIPPED_OFFSETS_MAX):
        start, end = positions.offsets.searchsorted([part.first_offset, part.end_offset]).tolist()
        if (start := max(start, end - count)) < end:
            found.append(BatchRows(part.partition, positions, start, end))
            count -= end - start
        size_bytes += len(positions.payload)
        if not count or size_bytes >= bytes_max:
            break
    return found[::-1], size_bytes


def _iter_batches_backwards(part: _PartitionRange, offset_count: int) -> Iterator[RecordPositions]:
    pieces = part.reader.pieces(ALL_TIME, max(part.first_offset, part.end_offset - offset_count), part.end_offset)
    ranges = [*zip(pieces.first_offsets.tolist(), pieces.end_offsets.tolist(), strict=True)]
    for first, end in reversed(ranges[-PIECES_MAX:]):
        for batch, header in reversed([*part.reader.read(first, end)]):
            if not header.is_control:
                yield locate_records(batch, header)


def _read_events(plan: ScanPlan, span: TimeRange, count: int) -> list[SampledRecord]:
    found: list[SampledRecord] = []
    size_bytes = 0
    for one in _iter_newest_events(plan, span, count):
        found.append(one)
        if (size_bytes := size_bytes + one.size_bytes) > SAMPLE_BYTES_MAX:
            break
    return sorted(found, key=lambda one: (one.partition, one.record.offset))


def _iter_newest_events(plan: ScanPlan, span: TimeRange, count: int) -> Iterator[SampledRecord]:
    for rows in scan_events(plan, EventsQuery(columns=(), span=span, order=Order.TIME_DESCENDING, limit_count=count)):
        for start in range(0, len(rows), RUN_STEP_RECORDS):
            part = rows.slice_rows(start, min(start + RUN_STEP_RECORDS, len(rows)))
            for number in map(int, np.unique(part.sources)):
                is_inside = part.sources == number
                partitions, offsets = part.block.partitions[is_inside], part.block.offsets[is_inside]
                yield from map(SampledRecord, partitions.tolist(), plan.sources[number].records(partitions, offsets))
