"""Source wrappers that hide some events: deleted or erased ones, or those outside a range of offsets or ticks."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..limits.lazy import lazy_property
from ..model import summaries as aggregates
from ..model.block_merge import take_rows
from ..model.blocks import Block, BoolArray, Int32Array, Int64Array
from ..model.events import ALL_TIME, Record, TimeRange
from ..model.sorted_sets import mask_members
from ..model.sources import Source, get_lateness
from ..model.summaries import Summary
from ..model.ticks import Tick
from .time_index import OFFSET_MAX, IndexSnapshot


class FilteredSource:
    """A `Source` without its deleted and erased events. Aggregates need a scan, as precomputed ones include them."""

    def __init__(
        self, source: Source, first_offsets: Sequence[int], erased: Mapping[int, Int64Array] | None = None
    ) -> None:
        """Hide events below `first_offsets` (one per partition) and those at the `erased` offsets (by partition)."""
        self.unfiltered: Final = source
        self._erased = {partition: np.sort(offsets) for partition, offsets in (erased or {}).items() if len(offsets)}
        self._first_offsets = np.array(first_offsets, np.int64)

    @property
    def count(self) -> int:
        return self._extent[0]

    @property
    def span(self) -> TimeRange:
        return self._extent[1]

    @property
    def is_historic(self) -> bool:
        return self.unfiltered.is_historic

    @property
    def is_late(self) -> bool | None:
        return get_lateness(self.unfiltered)

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        for block in self.unfiltered.blocks(span, attributes):
            is_visible = self.is_visible(block)
            if is_visible.all():
                yield block
            elif is_visible.any():
                yield take_rows(block, is_visible)

    def is_visible(self, block: Block) -> BoolArray:
        """Return a mask of the events of a block of the unfiltered source that this source has."""
        is_visible = block.offsets >= self._first_offsets[block.partitions]
        for partition, offsets in self._erased.items():
            is_visible &= (block.partitions != partition) | ~mask_members(block.offsets, offsets)
        return is_visible

    def classify(self, partitions: Int64Array, firsts: Int64Array, lasts: Int64Array) -> tuple[BoolArray, BoolArray]:
        """Return masks of the partitions' offset ranges [first, last] that are entirely visible and entirely hidden."""
        first_offsets = self._first_offsets[partitions]
        is_intact = firsts >= first_offsets
        for partition, offsets in self._erased.items():
            has_none = offsets.searchsorted(firsts, "left") == offsets.searchsorted(lasts, "right")
            is_intact &= (partitions != partition) | has_none
        return is_intact, lasts < first_offsets

    def classify_leaves(self, snapshot: IndexSnapshot, rows: NDArray[np.intp]) -> tuple[BoolArray, BoolArray]:
        """Apply `classify` to some leaves of the unfiltered source."""
        bounds = snapshot.leaves.bounds
        partitions = np.full(len(rows), snapshot.partition)
        return self.classify(partitions, bounds["first_offset"][rows], bounds["last_offset"][rows])

    def classify_intervals(
        self, intervals: Int64Array, get_extent: Callable[[int], tuple[int, int, int]]
    ) -> tuple[BoolArray, BoolArray]:
        """Apply `classify` to the intervals of a run. `get_extent` has the times of its row groups."""
        del get_extent
        _, partitions, firsts, ends = intervals.T
        return self.classify(partitions, firsts, ends - 1)

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        found = (aggregates.summarize_block(block, attributes) for block in self.blocks(span, attributes))
        return aggregates.merge_all(found, attributes)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        return self.unfiltered.records(partitions, offsets)

    @lazy_property
    def _extent(self) -> tuple[int, TimeRange]:
        # The count, the first and the last timestamp of each part.
        parts: list[tuple[int, int, int]] = []
        source = self.unfiltered
        if isinstance(source, IndexSnapshot):
            leaves = source.leaves
            is_intact, is_hidden = self.classify_leaves(source, np.arange(leaves.count))
            if len(intact := leaves.bounds[is_intact]):
                parts.append((int(intact["count"].sum()), int(intact["first_ms"][0]), int(intact["last_ms"][-1])))
            touched = [leaves.blocks[row] for row in np.flatnonzero(~(is_intact | is_hidden)).tolist()]
            blocks = [*touched, *source.recent_blocks(ALL_TIME)]
            times = (block.timestamps[self.is_visible(block)] for block in blocks)
        else:
            times = (block.timestamps for block in self.blocks(ALL_TIME, ()))
        parts += [(len(one), int(one[0]), int(one[-1])) for one in times if len(one)]
        if not parts:
            return 0, TimeRange(first_ms=0, end_ms=0)
        counts, firsts, lasts = zip(*parts, strict=True)
        return sum(counts), TimeRange(first_ms=min(firsts), end_ms=max(lasts) + 1)


class FromOffsetSource(FilteredSource):
    """The events of a live index snapshot from an offset on, read without scanning the older ones."""

    def __init__(self, source: IndexSnapshot, first_offset: int) -> None:
        super().__init__(source, [first_offset] * (source.partition + 1))
        self._snapshot = source
        self._first_offset = first_offset

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        return (block for block in self._snapshot.scan(span, self._first_offset, OFFSET_MAX, attributes) if len(block))


class BeforeOffsetsSource(FilteredSource):
    """The events of a source below an end offset in each partition, for queries as of an earlier state.

    It never counts as historic, because some of its events were not final then; a tick decides which.
    """

    def __init__(self, source: Source, end_offsets: Sequence[int]) -> None:
        """Hide events at or above `end_offsets`, which has one entry per partition."""
        super().__init__(source, ())
        self._end_offsets = np.array(end_offsets, np.int64)

    @property
    def is_historic(self) -> bool:
        return False

    def is_visible(self, block: Block) -> BoolArray:
        return block.offsets < self._end_offsets[block.partitions]

    def classify(self, partitions: Int64Array, firsts: Int64Array, lasts: Int64Array) -> tuple[BoolArray, BoolArray]:
        end_offsets = self._end_offsets[partitions]
        return lasts < end_offsets, firsts >= end_offsets


class TickRangeSource(FilteredSource):
    """The events of a source that the tick `after` had not emitted, and that `until` had, unless that is None."""

    def __init__(self, source: Source, after: Tick, until: Tick | None) -> None:
        super().__init__(source, ())
        self._after = after
        self._until = until

    def is_visible(self, block: Block) -> BoolArray:
        is_visible = ~_is_emitted(self._after, block)
        return is_visible if self._until is None else is_visible & _is_emitted(self._until, block)

    def classify(self, partitions: Int64Array, firsts: Int64Array, lasts: Int64Array) -> tuple[BoolArray, BoolArray]:
        nothing = np.zeros(len(partitions), np.bool_)
        if self._until is None:
            return firsts >= _get_cuts(self._after, partitions), nothing
        return nothing, firsts >= _get_cuts(self._until, partitions)


def get_stored(source: Source) -> Source:
    """Return the source inside all filters."""
    return get_stored(source.unfiltered) if isinstance(source, FilteredSource) else source


def _is_emitted(tick: Tick, block: Block) -> BoolArray:
    return (block.timestamps <= tick.watermark_ms) & (block.offsets < _get_cuts(tick, block.partitions))


def _get_cuts(tick: Tick, partitions: Int32Array | Int64Array) -> Int64Array:
    """Return the tick's cut for each of these partitions, which is 0 for those that were added after it."""
    return np.array([*tick.cut, 0], np.int64).take(partitions, mode="clip")
