"""Samples of the records in a time range, for the faults that no index or manifest counts.

A sample is taken from one *segment*: a run, a piece of a pack or the log, or some offsets of a live index. Its cost is
bounded whatever the segment's size, and it has all records of a small segment. Its functions block.
"""

from collections.abc import Hashable, Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..decoding.attributes import AttributeDecoder
from ..decoding.schema_cache import SchemaCache
from ..index.time_index import OFFSET_MAX, IndexSnapshot, find_rows
from ..inspection.samples import Sample, SampledRecord
from ..limits.nonblocking import before_long_work
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import Block, BoolArray
from ..model.events import TimeRange
from ..model.schema import Schema
from ..packs.time_scan import PackSource
from ..runs.reader import ROW_NUMBER, RunFile
from ..runs.schema_evolution import EvolvedRun, StoredRun
from .mistyped_counter import Filters

# Neighbouring records are read together, because they share their page or batch.
CLUSTER_RECORDS: Final = 8
GROUPS_MIN: Final = 4
RECORDS_PER_GROUP: Final = 64
VALUED_RECORDS_MAX: Final = 8
FETCHED_RECORDS: Final = 32
SAMPLE_BYTES_MAX: Final = 8 << 20
_GOLDEN_RATIO: Final = 0.618


class Segment(NamedTuple):
    """Some events of a source. `key` identifies them, `piece` selects those of packs, and `offsets` live ones."""

    key: Hashable
    source: StoredRun | PackSource | IndexSnapshot
    filters: Filters = ()
    piece: int = 0
    offsets: tuple[int, int] = (0, OFFSET_MAX)


class RangeSample(NamedTuple):
    """Each sampled record stands for `weight` records. `end_offset` follows the highest offset that was considered."""

    sample: Sample
    weight: float
    end_offset: int


class RangeSampler(NamedTuple):
    schema: Schema | None
    registered: SchemaCache
    reads_lines: bool

    def take(self, segment: Segment, span: TimeRange, column: str | None, count: int) -> RangeSample:
        """Sample about `count` events, or only those in which `column` is null, followed by a few with a value."""
        before_long_work()
        blocks, scale = self._read(segment, span, column, max(GROUPS_MIN, count // RECORDS_PER_GROUP))
        wanted: list[tuple[Block, BoolArray]] = []
        valued: list[tuple[Block, BoolArray]] = []
        end_offset = 0
        for block in blocks:
            is_visible = np.ones(len(block), np.bool_)
            for source in segment.filters:
                is_visible &= source.is_visible(block)
            end_offset = max(end_offset, int(block.offsets.max(where=is_visible, initial=-1)) + 1)
            is_null = None if column is None else block.columns[column].is_null
            if column is None:
                wanted.append((block, is_visible))
            elif is_null is None:
                valued.append((block, is_visible))
            else:
                wanted.append((block, is_visible & is_null))
                valued.append((block, is_visible & ~is_null))

        records = _fetch(segment, _pick(wanted, count))
        weight = 1.0
        if records:
            weight = scale * sum(int(np.count_nonzero(mask)) for _, mask in wanted) / len(records)
            records += _fetch(segment, _pick(valued, VALUED_RECORDS_MAX))
        return RangeSample(Sample(records, self.registered, reads_lines=self.reads_lines), weight, end_offset)

    def _read(
        self, segment: Segment, span: TimeRange, column: str | None, groups_max: int
    ) -> tuple[Sequence[Block], float]:
        """Return blocks to sample from, and the number of events for which each of theirs stands."""
        source = segment.source
        columns = [] if column is None else [column]
        if isinstance(source, IndexSnapshot):
            return [*source.scan(span, *segment.offsets, columns)], 1.0
        if isinstance(source, PackSource):
            block = source.decode_piece(segment.piece, self._make_decoder(column))
            return [slice_block(*find_rows(block, span))], 1.0

        file = get_file(source)
        groups: Sequence[int] = file.groups_in(span)
        is_stored = column is not None and is_stored_in(source, column)
        if is_stored:
            groups = [*file.find_null_groups(columns, groups)]
        if not groups:
            return [], 1.0
        chosen = [groups[at] for at in spread(len(groups), groups_max)]
        scale = _count_rows(file, groups) / _count_rows(file, chosen)
        decoder = None if is_stored else self._make_decoder(column)
        if decoder is None:
            return [*file.blocks(span, columns, chosen)], scale
        return [_decode(file, block, decoder) for block in file.blocks(span, [ROW_NUMBER], chosen)], scale

    def _make_decoder(self, column: str | None) -> AttributeDecoder | None:
        """Unlike a source's decoder, this one does not report missing writer schemas, which the query may not need."""
        schema = None if column is None or self.schema is None else self.schema.only([column])
        return None if schema is None else AttributeDecoder(schema, self.registered)


def get_file(run: StoredRun) -> RunFile:
    return run.file if isinstance(run, EvolvedRun) else run


def is_stored_in(run: StoredRun, column: str) -> bool:
    return not isinstance(run, EvolvedRun) or column not in run.decoded_names


def spread(total: int, count: int) -> list[int]:
    """Return up to `count` evenly spaced positions below `total`, which include the first and the last."""
    return np.linspace(0, total - 1, min(total, count)).round().astype(np.intp).tolist()


def _count_rows(file: RunFile, groups: Sequence[int]) -> int:
    return sum(file.group_extent(group)[2] for group in groups)


def _decode(file: RunFile, block: Block, decoder: AttributeDecoder) -> Block:
    before_long_work()
    records = file.record_parts(block.columns[ROW_NUMBER].values.astype(np.int64, copy=False))
    return Block(block.timestamps, block.partitions, block.offsets, decoder.decode_parts(records).columns)


def _pick(candidates: Sequence[tuple[Block, BoolArray]], count: int) -> list[Block]:
    """Return about `count` of the marked events, in evenly spaced clusters, without their columns."""
    sizes = [int(np.count_nonzero(mask)) for _, mask in candidates]
    total = sum(sizes)
    positions: NDArray[np.intp] = np.arange(min(total, count))
    if total > count:
        starts = np.array(spread(total - CLUSTER_RECORDS + 1, max(1, count // CLUSTER_RECORDS)), np.intp)
        positions = np.unique(starts[:, None] + np.arange(CLUSTER_RECORDS))

    picked: list[Block] = []
    first = 0
    for (block, mask), size in zip(candidates, sizes, strict=True):
        own = positions[(positions >= first) & (positions < first + size)] - first
        if len(own):
            keys = Block(block.timestamps, block.partitions, block.offsets)
            picked.append(take_rows(keys, np.flatnonzero(mask)[own]))
        first += size
    return picked


def _fetch(segment: Segment, blocks: Sequence[Block]) -> list[SampledRecord]:
    found: list[SampledRecord] = []
    size_bytes = 0
    for events in _iter_steps(blocks):
        before_long_work()
        records = segment.source.records(events.partitions, events.offsets)
        fetched = [*map(SampledRecord, events.partitions.tolist(), records)]
        found += fetched
        size_bytes += sum(record.size_bytes for record in fetched)
        if size_bytes > SAMPLE_BYTES_MAX:
            break
    return sorted(found, key=lambda one: (one.record.timestamp_ms, one.partition, one.record.offset))


def _iter_steps(blocks: Sequence[Block]) -> Iterator[Block]:
    """Divide the events into reads, in an order that covers the whole range even if large records end it early."""
    steps = [
        slice_block(block, start, min(start + FETCHED_RECORDS, len(block)))
        for block in blocks
        for start in range(0, len(block), FETCHED_RECORDS)
    ]
    for at in sorted(range(len(steps)), key=lambda at: at * _GOLDEN_RATIO % 1):
        yield steps[at]
