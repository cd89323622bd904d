"""Scans a partition's packs and log by event time, to serve queries on events that are in no run or index.

Records are stored by offset in *pieces*: frames of packs, and ranges of the log. Each piece has timestamp bounds, so a
query reads only those that overlap its time range. Pieces are read in the order of their minimum timestamps, and events
older than the next piece are sorted and emitted.

Memory does not grow with the topic. If records are so far out of order that more than `buffered_max` would have to
wait, the older half is emitted first and the rest is read again. A millisecond is never split.
"""

from collections.abc import Callable, Generator, Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, NamedTuple, Protocol

import numpy as np

from ..decoding.attributes import AttributeDecoder
from ..decoding.record_parts import EncodedRecords, RecordParts
from ..decoding.schema_cache import NO_SCHEMAS, MissingCheck, SchemaCache, SchemaId
from ..errors import BatchError
from ..index.tail import repeat_partition
from ..index.time_index import OFFSET_MAX
from ..model import summaries as aggregates
from ..model.block_merge import BlockSlice, merge_slices, slice_block, take_rows
from ..model.blocks import BLOCK_EVENTS, Block, BoolArray, Column, Int32Array, Int64Array
from ..model.byte_spans import Spans, concat_spans
from ..model.dictionaries import encode_spans, make_table
from ..model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record, TimeRange
from ..model.schema import RECORD_KEY, Schema
from ..model.summaries import Summary
from ..model.ticks import Tick
from ..records.batches import BatchHeader, RecordPositions, locate_records
from ..records.offset_index import OffsetIndex
from ..records.picker import Part, PartsReader
from ..runs.record_cache import NarrowColumn, RecordCache
from .directory import PackIndex
from .format import FRAME_BYTES, NEVER

BUFFERED_EVENTS_MAX: Final = 1 << 20
UNKNOWN: Final = -1
_PART_SPANS: Final = RecordPositions.key_spans, RecordPositions.value_spans, RecordPositions.header_spans

FaultFinder = Callable[[RecordParts], Mapping[str, BoolArray]]


class Pieces(NamedTuple):
    """Describes pieces as columns, one row each, in offset order. Offsets are half-open, and times inclusive.

    If `counts` has a piece's number of events, its time bounds are exact. If it is UNKNOWN, the piece may have fewer
    events than offsets.
    """

    first_offsets: Int64Array
    end_offsets: Int64Array
    least_ms: Int64Array
    greatest_ms: Int64Array
    counts: Int64Array

    @property
    def is_known(self) -> BoolArray:
        return self.counts != UNKNOWN

    def __len__(self) -> int:
        return len(self.first_offsets)

    def at(self, rows: BoolArray) -> "Pieces":
        return Pieces(
            self.first_offsets[rows],
            self.end_offsets[rows],
            self.least_ms[rows],
            self.greatest_ms[rows],
            self.counts[rows],
        )

    def overlaps(self, span: TimeRange) -> BoolArray:
        # If the minimum timestamp is unknown, the maximum is only the producer's claim and cannot be trusted.
        reaches = (self.greatest_ms >= span.first_ms) | (self.least_ms == TIMESTAMP_MS_MIN)
        return reaches & (self.least_ms < span.end_ms)


class PieceReader(Protocol):
    """Reads the pieces of one partition, from any thread."""

    def pieces(self, span: TimeRange, first_offset: int, end_offset: int) -> Pieces:
        """Return the pieces in [first_offset, end_offset) that may have a timestamp in `span`."""
        ...

    def read(self, first_offset: int, end_offset: int) -> Iterator[tuple[memoryview, BatchHeader]]:
        """Yield the batches of a piece. The first batch may begin before `first_offset`."""
        ...

    def find_version(self, first_offset: int) -> Hashable:
        """Return a value that changes whenever `read` loses records of the piece that begins at an offset."""
        ...

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]: ...

    @property
    def read_parts(self) -> PartsReader: ...


class PackSource:
    """A `Source` and `PartitionScan` over one partition's events in the time range `requested`, fixed at creation.

    Events that the tick `sealed` or an earlier one emitted are in runs, and are excluded. If `requested` cuts a piece,
    `span` is clipped to it. `count` is an estimate that is 0 only if there are no events.
    """

    def __init__(  # noqa: PLR0913 - all parameters are needed, and are passed only once
        self,
        reader: PieceReader,
        partition: int,
        requested: TimeRange,
        *,
        first_offset: int,
        end_offset: int,
        sealed: Tick,
        schema: Schema | None = None,
        registered: SchemaCache = NO_SCHEMAS,
        check_missing: MissingCheck | None = None,
        buffered_max: int = BUFFERED_EVENTS_MAX,
        cache: RecordCache | None = None,
    ) -> None:
        """`cache` keeps the timestamps and offsets of each piece."""
        self._cache = cache
        self.partition: Final = partition
        self._reader = reader
        self._requested = requested
        self._offsets = first_offset, end_offset
        self._cut, self._sealed_ms = sealed.cut_offset(partition), sealed.watermark_ms
        self._schema = schema
        self._registered = registered
        self._check_missing = check_missing
        self._buffered_max = buffered_max
        # The writer schemas that were missing while values were decoded.
        self.missing_schemas: set[SchemaId] = set()

    @property
    def is_historic(self) -> bool:
        return False

    @property
    def count(self) -> int:
        return self._count

    @cached_property
    def _count(self) -> int:
        return 0 if self.span.is_empty else max(1, self.estimate(self._requested))

    @property
    def span(self) -> TimeRange:
        return self._span

    @cached_property
    def _span(self) -> TimeRange:
        """The time range of the events. Only pieces of unknown content that could extend the range are read."""
        pieces = self._pieces
        known = pieces.at(pieces.is_known)
        first_ms = int(known.least_ms.min(initial=TIMESTAMP_MS_MAX))
        last_ms = int(known.greatest_ms.max(initial=TIMESTAMP_MS_MIN))
        for row in np.flatnonzero(~pieces.is_known).tolist():
            if pieces.least_ms[row] >= first_ms and pieces.greatest_ms[row] <= last_ms:
                continue
            if len(block := self._events(row, self._requested, None)):
                first_ms, last_ms = min(first_ms, int(block.timestamps[0])), max(last_ms, int(block.timestamps[-1]))
        if first_ms > last_ms:
            return TimeRange(first_ms=0, end_ms=0)
        end_ms = min(last_ms, TIMESTAMP_MS_MAX - 1) + 1
        return TimeRange(first_ms=max(first_ms, self._requested.first_ms), end_ms=min(end_ms, self._requested.end_ms))

    def estimate(self, span: TimeRange) -> int:
        """Estimate the events in a time range without decoding them. The result is 0 only if there are none."""
        pieces = self._pieces.at(self._pieces.overlaps(span))
        # Use floating point, because a piece's time range may overflow an int64.
        least, after = pieces.least_ms.astype(np.float64), pieces.greatest_ms.astype(np.float64) + 1
        inside = np.minimum(after, span.end_ms) - np.maximum(least, span.first_ms)
        shares = np.clip(inside / np.maximum(after - least, 1), 0, 1)
        return int(np.ceil((pieces.end_offsets - pieces.first_offsets) * shares).clip(min=1).sum())

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        return self.scan(span, 0, OFFSET_MAX, attributes)

    def scan(
        self, span: TimeRange, first_offset: int, end_offset: int, attributes: Sequence[str] = ()
    ) -> Iterator[Block]:
        """Yield the events in `span` with an offset in [first_offset, end_offset), as blocks in event order."""
        decoder = self.make_decoder(attributes)
        span = TimeRange(
            first_ms=max(span.first_ms, self._requested.first_ms), end_ms=min(span.end_ms, self._requested.end_ms)
        )
        while not span.is_empty:
            reached_ms = yield from self._in_order(span, (first_offset, end_offset), decoder, attributes)
            span = TimeRange(first_ms=reached_ms, end_ms=span.end_ms)

    def make_decoder(self, attributes: Sequence[str]) -> AttributeDecoder | None:
        if not attributes or self._schema is None:
            return None
        decoder = AttributeDecoder(self._schema, self._registered, self._check_missing)
        decoder.missing_schemas = self.missing_schemas
        return decoder

    def list_pieces(self, span: TimeRange) -> list[tuple[int, int, int]]:
        """Return the number and the inclusive time bounds of each joined piece that overlaps `span`."""
        rows = np.flatnonzero((pieces := self._joined).overlaps(span))
        return [*zip(rows.tolist(), pieces.least_ms[rows].tolist(), pieces.greatest_ms[rows].tolist(), strict=True)]

    def read_piece(self, row: int, decoder: AttributeDecoder | None) -> tuple[Block, PartsReader]:
        """Return the events of a joined piece, and a reader of their records that does not read it a second time."""
        block, batches = self._read(self._joined, row, decoder)
        return block, partial(_pick_parts, batches) if batches else self.read_parts

    def identify_joined_piece(self, row: int) -> tuple[int, ...]:
        """Return a value that changes if a joined piece gains events, or loses some to a seal."""
        first, end = self._joined.first_offsets.item(row), self._joined.end_offsets.item(row)
        sealed = (self._cut, self._sealed_ms) if first < self._cut else ()
        return self.partition, first, end, self._joined.counts.item(row), *sealed

    @cached_property
    def _joined(self) -> Pieces:
        """The pieces, with up to four intact neighbors joined. Boundaries depend on offsets, and not on the query."""
        firsts, ends, least, greatest, counts = pieces = self._pieces
        shifts = np.log2(np.clip(4 * (ends - firsts), 1, BLOCK_EVENTS // 2)).astype(np.int64)
        cells = np.where(pieces.is_known, firsts >> shifts, -1 - firsts)
        is_first = np.ones(len(pieces), np.bool_)
        is_first[1:] = (firsts[1:] != ends[:-1]) | (cells[1:] != cells[:-1]) | (shifts[1:] != shifts[:-1])
        at, top = np.flatnonzero(is_first), np.maximum.reduceat
        return Pieces(
            firsts[at], top(ends, at), np.minimum.reduceat(least, at), top(greatest, at), np.add.reduceat(counts, at)
        )

    def iter_keys(self, first_offset: int) -> Iterator[Block]:
        """Yield the events from an offset on with their `_key`, piece by piece, beginning with the last piece."""
        pieces = Pieces(np.maximum(self._joined.first_offsets, first_offset), *self._joined[1:])
        for row in np.flatnonzero(pieces.end_offsets > first_offset)[::-1].tolist():
            block, batches = self._read(pieces, row, None, wants_batches=True)
            if block:
                keys = encode_spans(make_table(), _pick_parts(batches, block.offsets, [Part.KEY]))
                yield replace(block, columns={RECORD_KEY: keys})

    def add_attributes(self, events: Block, attributes: Sequence[str]) -> Block:
        """Decode the records of only these events. Raises OverflowError if they are too large together."""
        if (decoder := self.make_decoder(attributes)) is None:
            return events
        keys, values, headers = self.read_parts(events.offsets, [*Part])
        return replace(events, columns=decoder.decode_records([values], [keys], [headers]).columns)

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        if attributes:
            found = (aggregates.summarize_block(block, attributes) for block in self.blocks(span, attributes))
            return aggregates.merge_all(found, attributes)
        pieces = self._pieces
        is_inside = pieces.is_known & (pieces.least_ms >= span.first_ms) & (pieces.greatest_ms < span.end_ms)
        count = int(pieces.counts[is_inside].sum())
        for row in np.flatnonzero(pieces.overlaps(span) & ~is_inside).tolist():
            count += len(self._events(row, span, None))
        return Summary(count, {})

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        return self._reader.records(partitions, offsets)

    @property
    def read_parts(self) -> PartsReader:
        return self._reader.read_parts

    def identify_pieces(self, span: TimeRange) -> list[tuple[int, Hashable]]:
        """Return the number of each piece that overlaps `span`, and a value that changes if its events may."""
        rows: list[int] = np.flatnonzero(self._pieces.overlaps(span)).tolist()
        return [(row, self._identify(self._pieces, row)) for row in rows]

    def _identify(self, pieces: Pieces, row: int) -> Hashable:
        first, end = pieces.first_offsets.item(row), pieces.end_offsets.item(row)
        sealed = (self._cut, self._sealed_ms) if first < self._cut else None
        return self.partition, first, end, pieces.counts.item(row), sealed, self._reader.find_version(first)

    def decode_piece(self, row: int, decoder: AttributeDecoder | None) -> Block:
        """Return all events of a piece of `identify_pieces`, also those outside the requested range."""
        return self._read(self._pieces, row, decoder)[0]

    def find_mistyped(self, row: int, find_faults: FaultFinder) -> dict[str, Block]:
        """Return the events of a piece that have a fault, by its key."""
        block, _ = self._read(self._pieces, row, None, find_faults=find_faults)
        keys = Block(block.timestamps, block.partitions, block.offsets)
        masks = {name: one.values.astype(np.bool_, copy=False) for name, one in block.columns.items()}
        return {name: take_rows(keys, mask) for name, mask in masks.items() if mask.any()}

    @cached_property
    def _pieces(self) -> Pieces:
        """The pieces that overlap the requested range. Those with unknown time bounds are read once to find them."""
        pieces = self._reader.pieces(self._requested, *self._offsets)
        has_sealed = (pieces.first_offsets < self._cut) & (pieces.least_ms <= self._sealed_ms)
        least_ms, greatest_ms = pieces.least_ms.copy(), pieces.greatest_ms.copy()
        counts = np.where(has_sealed, UNKNOWN, pieces.counts)
        pieces = Pieces(pieces.first_offsets, pieces.end_offsets, least_ms, greatest_ms, counts)
        has_events = np.ones(len(pieces), np.bool_)
        for row in np.flatnonzero(least_ms == TIMESTAMP_MS_MIN).tolist():
            block, _ = self._read(pieces, row, None)
            has_events[row] = len(block) > 0
            if len(block):
                least_ms[row], greatest_ms[row] = block.timestamps[0], block.timestamps[-1]
        return pieces.at(has_events & pieces.overlaps(self._requested))

    def _in_order(
        self, span: TimeRange, offsets: tuple[int, int], decoder: AttributeDecoder | None, attributes: Sequence[str]
    ) -> Generator[Block, None, int]:
        """Yield the events of `span` in event order as far as the buffer allows, and return the time reached."""
        pieces, end_ms = self._pieces, span.end_ms
        is_needed = pieces.overlaps(span) & (pieces.end_offsets > offsets[0]) & (pieces.first_offsets < offsets[1])
        rows = np.flatnonzero(is_needed)
        rows = rows[np.argsort(pieces.least_ms[rows], kind="stable")]
        next_ms: Int64Array = np.append(pieces.least_ms[rows[1:]], TIMESTAMP_MS_MAX)
        buffered: list[Block] = []
        buffered_count = remaining_count = 0
        for row, following_ms in zip(rows.tolist(), next_ms.tolist(), strict=False):
            if pieces.least_ms[row] >= end_ms:
                break
            block = self._events(row, TimeRange(first_ms=span.first_ms, end_ms=end_ms), decoder)
            block = _project(_filter_offsets(block, *offsets), attributes)
            if not len(block):
                continue
            buffered.append(block)
            buffered_count += len(block)
            # Sort only when the buffer has doubled, so that each event is sorted only a few times.
            if buffered_count < max(BLOCK_EVENTS, 2 * remaining_count):
                continue
            merged = _merge_blocks(buffered)
            done = _count_before(merged, min(following_ms, end_ms))
            yield from _split_block(merged, done)
            remaining = slice_block(merged, done, len(merged))
            if len(remaining) > self._buffered_max:
                end_ms = max(int(remaining.timestamps[self._buffered_max // 2]), int(remaining.timestamps[0]) + 1)
                remaining = slice_block(remaining, 0, _count_before(remaining, end_ms))
            buffered, buffered_count, remaining_count = (
                [remaining] if len(remaining) else [],
                len(remaining),
                len(remaining),
            )
        if buffered:
            merged = _merge_blocks(buffered)
            yield from _split_block(merged, len(merged))
        return end_ms

    def _events(self, row: int, span: TimeRange, decoder: AttributeDecoder | None) -> Block:
        """Read one piece's events in `span`, in event order."""
        block, _ = self._read(self._pieces, row, decoder)
        return slice_block(block, _count_before(block, span.first_ms), _count_before(block, span.end_ms))

    def _read(
        self,
        pieces: Pieces,
        row: int,
        decoder: AttributeDecoder | None,
        *,
        find_faults: FaultFinder | None = None,
        wants_batches: bool = False,
    ) -> tuple[Block, Sequence[RecordPositions]]:
        """Return a piece's events, and its batches if they were read. With `find_faults`, the columns mark faults."""
        first, end, key = pieces.first_offsets.item(row), pieces.end_offsets.item(row), None
        needs_records = decoder is not None or find_faults is not None or wants_batches
        cache = None if needs_records else self._cache
        if cache is not None:
            key = self._identify(pieces, row)
            if (cached := cache.get_many([key])[0]) is not None:
                times, offsets = map(NarrowColumn.widen_cells, cached)
                return Block(times, repeat_partition(self.partition, len(times)), offsets), ()
        batches: list[RecordPositions] = []
        for batch, header in self._reader.read(first, end):
            # Only a topic whose records are not parsed on produce can have an invalid batch. It has no events.
            with suppress(BatchError):
                batches += [] if header.is_control else [locate_records(batch, header)]
        columns: dict[str, Column] = {}
        if needs_records and batches:
            keys, values, headers = ([*map(get_spans, batches)] for get_spans in _PART_SPANS)
            records = EncodedRecords(values, keys, headers)
            if decoder is not None:
                columns = decoder.decode_parts(records).columns
            elif find_faults is not None:
                columns = {key: Column(mask) for key, mask in find_faults(records).items()}
        times = np.concatenate([np.empty(0, np.int64), *(one.timestamps for one in batches)])
        all_offsets = np.concatenate([times[:0], *(one.offsets for one in batches)])
        block = Block(times, repeat_partition(self.partition, len(times)), all_offsets, columns)
        is_selected = (
            (all_offsets >= first) & (all_offsets < end) & ~((all_offsets < self._cut) & (times <= self._sealed_ms))
        )
        if not is_selected.all():
            block = take_rows(block, is_selected)
        if (block.timestamps[1:] < block.timestamps[:-1]).any():
            # A stable sort keeps equal timestamps in offset order.
            block = take_rows(block, np.argsort(block.timestamps, kind="stable"))
        if cache is not None:
            narrow = [NarrowColumn.of(Column(one)) for one in (block.timestamps, block.offsets)]
            cache.put(key, narrow, sum(one.size_bytes for one in narrow))
        return block, batches


def _pick_parts(batches: Sequence[RecordPositions], offsets: Int64Array, parts: Sequence[Part]) -> list[Spans]:
    rows = np.concatenate([one.offsets for one in batches]).searchsorted(offsets)
    joined = (concat_spans([*map(_PART_SPANS[part], batches)]) for part in parts)
    return [Spans(one.data, one.starts[rows], one.ends[rows]) for one in joined]


def find_pack_pieces(
    history: PackIndex, topic_id: bytes, partition: int, span: TimeRange, offsets: tuple[int, int]
) -> Pieces:
    """Return the pack frames that overlap both a time range and a half-open offset range, as pieces.

    Raises DamagedPackError or OSError.
    """
    reached, end = offsets
    found = [_no_pieces()]
    for pack_span in history.spans(topic_id, partition):
        if pack_span.end_offset <= reached or pack_span.first_offset >= end:
            continue
        if pack_span.least_ms == TIMESTAMP_MS_MIN or (
            pack_span.greatest_ms >= span.first_ms and pack_span.least_ms < span.end_ms
        ):
            footer = history.footer(pack_span.path)
            # After a crash two packs may overlap, and then hold the same batches.
            rows = (footer.column("partition") == partition) & (footer.column("end_offset") > reached)
            rows &= footer.column("first_offset") < min(end, pack_span.end_offset)
            firsts, ends, least, greatest, compacted, markers = (
                footer.column(name)[rows]
                for name in ("first_offset", "end_offset", "least_ms", "greatest_ms", "compacted_ms", "marker_count")
            )
            is_known = (firsts >= reached) & (ends <= end) & (least != TIMESTAMP_MS_MIN) & (compacted == NEVER)
            counts = np.where(is_known, ends - firsts - np.maximum(markers, 0), UNKNOWN)
            found.append(Pieces(np.maximum(firsts, reached), np.minimum(ends, end), least, greatest, counts))
        reached = pack_span.end_offset
    pieces = concat_pieces(found)
    return pieces.at(pieces.overlaps(span))


def find_log_pieces(index: OffsetIndex, span: TimeRange, offsets: tuple[int, int]) -> Pieces:
    """Group the log's batches in an offset range into frame-sized pieces, and return those that overlap `span`."""
    first, end = offsets
    found = [_no_pieces()]
    for rows in index.group_batches(first, end, FRAME_BYTES):
        firsts, ends, least, greatest, markers = rows.T
        is_known = (firsts >= first) & (ends <= end) & (least != TIMESTAMP_MS_MIN)
        counts = np.where(is_known, ends - firsts - markers, UNKNOWN)
        found.append(Pieces(np.maximum(firsts, first), np.minimum(ends, end), least, greatest, counts))
    pieces = concat_pieces(found)
    return pieces.at(pieces.overlaps(span))


def concat_pieces(parts: Sequence[Pieces]) -> Pieces:
    return Pieces(
        np.concatenate([one.first_offsets for one in parts]),
        np.concatenate([one.end_offsets for one in parts]),
        np.concatenate([one.least_ms for one in parts]),
        np.concatenate([one.greatest_ms for one in parts]),
        np.concatenate([one.counts for one in parts]),
    )


def _no_pieces() -> Pieces:
    nothing = np.empty(0, np.int64)
    return Pieces(nothing, nothing, nothing, nothing, nothing)


def _count_before(block: Block, end_ms: int) -> int:
    return int(block.timestamps.searchsorted(end_ms, "left"))


def _filter_offsets(block: Block, first_offset: int, end_offset: int) -> Block:
    is_selected = (block.offsets >= first_offset) & (block.offsets < end_offset)
    return block if is_selected.all() else take_rows(block, is_selected)


def _project(block: Block, attributes: Sequence[str]) -> Block:
    if len(block.columns) == len(attributes) or not len(block):
        return block
    columns: dict[str, Column] = {name: block.columns[name] for name in attributes}
    return Block(block.timestamps, block.partitions, block.offsets, columns)


def _merge_blocks(parts: Sequence[Block]) -> Block:
    return parts[0] if len(parts) == 1 else merge_slices([BlockSlice(block, 0, len(block)) for block in parts])


def _split_block(block: Block, end: int) -> Iterator[Block]:
    """Yield the first `end` events of a block in blocks of at most BLOCK_EVENTS."""
    for start in range(0, end, BLOCK_EVENTS):
        yield slice_block(block, start, min(start + BLOCK_EVENTS, end))
