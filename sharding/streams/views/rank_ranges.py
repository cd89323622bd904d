"""Maps a view's offsets (ranks) to events, by time-range scans of the live index or of runs.

A `RankRange` covers some consecutive ticks: their ledger, and the sources that hold their events. For a sealed split,
the sources are its runs. For the unsealed ticks, they are snapshots of the live indexes, which also hold later events.
This code runs in a worker thread and never waits or locks.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from store.index.tick_emission import Ledger, RankPortion, ViewKind
from store.index.view_ranks import portion_rows
from store.model.block_merge import merge, slice_block, take_rows
from store.model.blocks import Block, Column, Int64Array
from store.model.events import TIMESTAMP_MS_MAX, TimeRange
from store.model.sources import Source
from store.records.batches import encode_headers_with
from store.records.erasure_ledger import MissedErasures
from store.records.erasures import Erasure, find_erased_rows, join_erasures
from store.records.tables import Headers, ReadTable, RecordTable

ORIGIN_HEADER = "timesplit.origin"
LATE_HEADER = "timesplit.late"
SOURCE = "_source"

EventKey = tuple[int, int, int]


@dataclass(frozen=True, slots=True)
class RankRange:
    """The ledger of some consecutive ticks, and the sources that hold their events.

    `late` has each tick's late events in event order, with a `_source` column that indexes `sources`. The on-time
    events are in the first `fresh_source_count` sources. With `is_by_partition`, source i holds partition i. `reads`
    has a record reader for each source, or None if the source has only the positions of removed records.
    """

    ledger: Ledger
    late: Mapping[int, Block]
    sources: Sequence[Source]
    reads: Sequence[ReadTable | None]
    fresh_source_count: int
    is_by_partition: bool
    missed: MissedErasures | None = None


class EmittedEvents(NamedTuple):
    """Events of one view partition with consecutive ranks from `first_rank`. `block` has a `_source` column."""

    block: Block
    first_rank: int
    is_late: bool

    @property
    def end_rank(self) -> int:
        return self.first_rank + len(self.block)


def with_source_column(block: Block, source: int) -> Block:
    """Return the block with a constant `_source` as its only column."""
    return Block(
        block.timestamps, block.partitions, block.offsets, {SOURCE: Column(np.full(len(block), source, np.int32))}
    )


def iter_emitted(
    rank_range: RankRange, kind: ViewKind, partition: int, first_rank: int, end_rank: int, after: EventKey | None = None
) -> Iterator[EmittedEvents]:
    """Yield the events with ranks in [first_rank, end_rank) that lie in this range, in rank order.

    `after` is the event just before `first_rank`, if known. It avoids a search within a large tick.
    """
    for portion in rank_range.ledger.portions(kind, partition, first_rank, end_rank):
        if portion.is_late:
            yield _slice_late(rank_range, portion)
        else:
            yield from _iter_fresh(rank_range, portion, after)
        after = None


def find_rank_by_timestamp(
    rank_range: RankRange, kind: ViewKind, partition: int, timestamp_ms: int
) -> tuple[int, int] | None:
    """Return (rank, timestamp) of the first event with a timestamp at or after `timestamp_ms`, or None."""
    ledger = rank_range.ledger
    # Events of earlier ticks are at or below those ticks' watermarks, and so before the requested time.
    tick = ledger.tick_at_time(timestamp_ms)
    if tick is None:
        return None
    first = ledger.end_rank_at(tick.number - 1, kind, partition)
    for portion in ledger.portions(kind, partition, first, ledger.end_rank(kind, partition)):
        rank = portion.first_rank
        for block in _iter_blocks(rank_range, portion, portion.span):
            row = int(np.searchsorted(block.timestamps, timestamp_ms, "left"))
            if row < len(block):
                return rank + row, int(block.timestamps[row])
            rank += len(block)
    return None


def find_latest_rank(rank_range: RankRange, kind: ViewKind, partition: int) -> tuple[int, int] | None:
    """Return (rank, timestamp) of the first event with the highest timestamp, or None if there are no events."""
    ledger = rank_range.ledger
    best: tuple[int, int] | None = None
    first = ledger.first_rank(kind, partition)
    if kind is not ViewKind.LATE and (tick_number := _last_fresh_tick(ledger, kind, partition)) is not None:
        # Later ticks have only late events, and the events of earlier ticks are at or below the previous watermark.
        first = ledger.end_rank_at(tick_number - 1, kind, partition)
    for portion in ledger.portions(kind, partition, first, ledger.end_rank(kind, partition)):
        rank = portion.first_rank
        for block in _iter_blocks(rank_range, portion, portion.span):
            top = int(block.timestamps[-1])
            if best is None or top > best[1]:
                best = rank + int(np.searchsorted(block.timestamps, top, "left")), top
            rank += len(block)
    return best


def read_view_records(
    rank_range: RankRange,
    part: EmittedEvents,
    deleted_ends: Int64Array | None = None,
    erased: Mapping[int, Sequence[Erasure]] | None = None,
) -> RecordTable[bytes]:
    """Read the records of these events as view consumers get them, with the rank as offset and added headers.

    Every record gets an origin header, and late ones also a late header. Records below `deleted_ends` or in `erased`,
    both by partition, are omitted and leave their ranks empty.
    """
    block, ranks = part.block, np.arange(part.first_rank, part.end_rank)
    if deleted_ends is not None:
        is_kept = block.offsets >= deleted_ends[block.partitions]
        block, ranks = take_rows(block, is_kept), ranks[is_kept]
    sources = block.columns[SOURCE].values
    found, row_groups = RecordTable[Headers](), [np.zeros(0, np.int64)]
    for code in map(int, np.unique(sources)):
        if (read := rank_range.reads[code]) is not None:
            row_groups.append(rows := np.flatnonzero(sources == code))
            found.extend(read(block.partitions[rows], block.offsets[rows]))
    rows = np.concatenate(row_groups)
    assert len(found) == len(rows), f"Read {len(found)} records for {len(rows)} events."
    order = np.argsort(rows, kind="stable")
    if erased := join_erasures(erased or {}, rank_range.missed.by_partition if rank_range.missed else {}):
        is_removed = np.zeros(len(rows), np.bool_)
        partitions = block.partitions[rows]
        for partition in erased.keys() & np.unique(partitions).tolist():
            own = np.flatnonzero(partitions == partition)
            keys = [found.keys[index] for index in own.tolist()]
            offsets, timestamps = block.offsets[rows[own]], block.timestamps[rows[own]]
            is_removed[own[find_erased_rows(keys, offsets, timestamps, erased[partition])]] = True
        order = order[~is_removed[order]]
    found, rows = found.take(order), rows[order]
    origins = [b"%d:%d" % origin for origin in zip(block.partitions[rows].tolist(), found.offsets, strict=True)]
    headers = encode_headers_with(found.headers, ORIGIN_HEADER, origins, ((LATE_HEADER, b"1"),) if part.is_late else ())
    return RecordTable(ranks[rows].tolist(), found.timestamps, found.keys, found.values, headers)


def _slice_late(rank_range: RankRange, portion: RankPortion) -> EmittedEvents:
    block = _late_block(rank_range, portion)
    size = portion.end_rank - portion.first_rank
    return EmittedEvents(slice_block(block, portion.skip, portion.skip + size), portion.first_rank, is_late=True)


def _late_block(rank_range: RankRange, portion: RankPortion) -> Block:
    block = rank_range.late[portion.tick.number]
    if portion.partition is None:
        return block
    return take_rows(block, block.partitions == portion.partition)


def _iter_fresh(rank_range: RankRange, portion: RankPortion, after: EventKey | None) -> Iterator[EmittedEvents]:
    rank, span, skip = portion.first_rank, portion.span, portion.skip
    if after is not None and skip and span.covers(after[0]):
        span, skip = TimeRange(first_ms=after[0], end_ms=span.end_ms), 0
    else:
        after = None
    for full_block in _iter_blocks(rank_range, portion, span):
        block = full_block
        if after is not None:
            block = slice_block(block, _count_up_to(block, after), len(block))
            # Only the first timestamp of the span can have events before `after`.
            after = None if len(block) else after
        if skip >= len(block):
            skip -= len(block)
            continue
        block = slice_block(block, skip, min(len(block), skip + portion.end_rank - rank))
        skip = 0
        yield EmittedEvents(block, rank, is_late=False)
        rank += len(block)
        if rank == portion.end_rank:
            return
    assert rank == portion.end_rank, f"Ranks {rank} to {portion.end_rank} of tick {portion.tick.number} are missing."


def _iter_blocks(rank_range: RankRange, portion: RankPortion, span: TimeRange) -> Iterator[Block]:
    """Yield a portion's events within `span` as non-empty blocks in event order, ignoring its rank limits."""
    if portion.is_late:
        blocks: Iterable[Block] = (_late_block(rank_range, portion),)
    else:
        sources = range(rank_range.fresh_source_count)
        if portion.partition is not None and rank_range.is_by_partition:
            sources = range(portion.partition, portion.partition + 1)
        blocks = merge([_iter_tagged(rank_range.sources[source], source, span) for source in sources])
        blocks = (take_rows(block, portion_rows(portion, block)) for block in blocks)
    return (block for block in blocks if len(block))


def _iter_tagged(source: Source, code: int, span: TimeRange) -> Iterator[Block]:
    return (with_source_column(block, code) for block in source.blocks(span, ()))


def _count_up_to(block: Block, key: EventKey) -> int:
    """Return the number of events in the block that are at or before `key` in event order."""
    timestamp_ms, partition, offset = key
    end = int(np.searchsorted(block.timestamps, timestamp_ms, "right"))
    first = int(np.searchsorted(block.timestamps, timestamp_ms, "left"))
    partitions, offsets = block.partitions[first:end], block.offsets[first:end]
    return first + int(((partitions < partition) | ((partitions == partition) & (offsets <= offset))).sum())


def _last_fresh_tick(ledger: Ledger, kind: ViewKind, partition: int) -> int | None:
    for row in range(len(ledger.ticks) - 1, -1, -1):
        counts = ledger.fresh[row]
        if counts[partition] if kind is ViewKind.KEYED else any(counts):
            return ledger.ticks[row].number
    return None


def group_late_by_tick(ticks: Int64Array, events: Block) -> dict[int, Block]:
    """Group late events by their tick number, each group in event order. `events` must have a `_source` column."""
    order = np.lexsort((events.offsets, events.partitions, events.timestamps, ticks))
    events, ticks = take_rows(events, order), ticks[order]
    bounds = [*np.flatnonzero(np.diff(ticks, prepend=TIMESTAMP_MS_MAX)).tolist(), len(ticks)]
    return {int(ticks[first]): slice_block(events, first, end) for first, end in pairwise(bounds)}
