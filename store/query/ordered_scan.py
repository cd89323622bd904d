"""Scans in time order, forwards or backwards, that read no further than the rows that are wanted.

Blocks are visited by their first timestamp in the scan's direction, and only the numbers of their matching rows are
buffered. Once the buffer has n rows, the time of the nth is a bound. When the next block begins beyond that bound, all
rows up to it are certain, and they are gathered and sorted. A millisecond is never split, so partitions and offsets are
needed only for that sort.
"""

from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from ..model.blocks import BLOCK_EVENTS, Block, Int64Array
from ..model.events import EventKey, TimeRange
from .block_access import PendingBlock, scan_by_time
from .row_selection import MatchedBlock, Rows, RowSelector, Selection, is_provided, to_index

OUTPUT_EVENTS: Final = 4 * BLOCK_EVENTS
# A scan without a limit has rounds of this size from the start, so a long one leaves the event loop before it filters.
UNLIMITED_ROUND_EVENTS: Final = 1 << 19
# Each round filters about as many events as all earlier ones together, up to this number.
ROUND_EVENTS_MAX: Final = 1 << 18
# Once there is a bound, filtering this many events costs less than another round.
BOUNDED_ROUND_EVENTS_MIN: Final = 4 * BLOCK_EVENTS
# When the buffered blocks have more events than this, the rows that are certain are returned, however few they are.
BUFFERED_EVENTS_MAX: Final = 1 << 21


@dataclass(slots=True)
class _Candidates:
    """The matching rows of a block that were not yet returned. `block` is set once some of them have been."""

    pending: PendingBlock
    rows: Rows
    times: Int64Array
    block: Block | None = None


class OrderedScan:
    """One scan of a query's sources, which continues after the key `after` if it is given."""

    def __init__(
        self, selector: RowSelector, span: TimeRange, names: Sequence[str], after: EventKey | None, *, descending: bool
    ) -> None:
        self._selector = selector
        self._span = span
        self._names = names
        self._descending = descending
        self._buffer: list[_Candidates] = []
        self.after = after
        plan = selector.scan_plan
        self._pending = scan_by_time(plan, plan.sources, span, selector.conditions, descending=descending, names=names)
        self._next: PendingBlock | None = None
        self._scanned_count = 0
        # Provided blocks may be costly and large, so they are not read ahead.
        self._is_lazy = is_provided(plan)

    def read(self, limit: int | None) -> Generator[Block, None, bool]:
        """Yield up to `limit` matching events in order, and return whether the scan is finished.

        It gives up if too many events share a millisecond. The caller must then continue from `after` with a merge.
        """
        self._next = next(self._pending, None)
        while (limit is None or limit > 0) and (self._buffer or self._next is not None):
            wanted = BLOCK_EVENTS if self._is_lazy else OUTPUT_EVENTS
            bound_ms = self._fill_buffer(wanted if limit is None else min(limit, wanted), limit)
            if not self._buffer:
                break
            if not (certain := self._take_certain(bound_ms)):
                return False
            block = self._selector.gather(self._load(certain), self._names, descending=self._descending, limit=limit)
            self.after = EventKey(block.timestamps.item(-1), block.partitions.item(-1), block.offsets.item(-1))
            limit = None if limit is None else limit - len(block)
            yield block
        return True

    def _fill_buffer(self, wanted: int, limit: int | None) -> int | None:
        """Read blocks until `wanted` rows are certain, and return the time up to which they are, or None for all."""
        bound_ms = self._find_bound(wanted)
        while self._next is not None and self._is_within(self._next, bound_ms):
            if sum([one.pending.count for one in self._buffer]) > BUFFERED_EVENTS_MAX:
                return self._next.last_ms + 1 if self._descending else self._next.first_ms - 1
            round_events = UNLIMITED_ROUND_EVENTS if limit is None else min(self._scanned_count, ROUND_EVENTS_MAX)
            pending: list[PendingBlock] = []
            end_count = max(self._scanned_count + round_events, 0 if bound_ms is None else BOUNDED_ROUND_EVENTS_MIN)
            end_count = self._scanned_count if self._is_lazy else end_count
            while self._next is not None and self._is_within(self._next, bound_ms) and self._scanned_count <= end_count:
                pending.append(self._next)
                self._scanned_count += self._next.count
                self._next = next(self._pending, None)
            for matched in self._selector.match(pending, self._span):
                self._add(matched, limit)
            bound_ms = self._find_bound(wanted)
        return bound_ms

    def _is_within(self, pending: PendingBlock, bound_ms: int | None) -> bool:
        return bound_ms is None or (pending.last_ms >= bound_ms if self._descending else pending.first_ms <= bound_ms)

    def _add(self, matched: MatchedBlock, limit: int | None) -> None:
        block, after = matched.block, self.after
        if after is not None and matched.pending.first_ms <= after.timestamp_ms <= matched.pending.last_ms:
            if self._descending:
                matched = matched._replace(end=min(matched.end, count_below(block, after)))
            else:
                matched = matched._replace(start=max(matched.start, count_to(block, after)))
        rows = matched.list_rows()
        if limit is not None:
            rows = rows[-limit:] if self._descending else rows[:limit]
        if len(rows):
            self._buffer.append(_Candidates(matched.pending, rows, block.timestamps[to_index(rows)]))

    def _find_bound(self, wanted: int) -> int | None:
        """Return the time of the buffered row number `wanted` in the scan's order, or None if there are fewer rows."""
        nearest = slice(-wanted, None) if self._descending else slice(wanted)
        parts = [one.times[nearest] for one in self._buffer]
        if (count := sum(map(len, parts))) < wanted:
            return None
        at = count - wanted if self._descending else wanted - 1
        if len(parts) == 1:
            return parts[0].item(at)
        times = np.concatenate(parts)
        times.partition(at)
        return times.item(at)

    def _take_certain(self, bound_ms: int | None) -> list[tuple[_Candidates, Rows]]:
        """Remove the rows up to and including a time from the buffer, and return them."""
        certain: list[tuple[_Candidates, Rows]] = []
        for one in self._buffer:
            if bound_ms is None:
                taken, left = slice(None), slice(0)
            elif self._descending:
                cut = int(one.times.searchsorted(bound_ms, "left")) if bound_ms <= one.times.item(-1) else len(one.rows)
                taken, left = slice(cut, None), slice(cut)
            else:
                cut = int(one.times.searchsorted(bound_ms, "right")) if bound_ms >= one.times.item(0) else 0
                taken, left = slice(cut), slice(cut, None)
            if len(rows := one.rows[taken]):
                certain.append((one, rows))
                one.rows, one.times = one.rows[left], one.times[left]
        self._buffer = [one for one in self._buffer if len(one.rows)]
        return certain

    def _load(self, certain: Sequence[tuple[_Candidates, Rows]]) -> Iterator[Selection]:
        for one, rows in certain:
            block = self._selector.load(one.pending, self._names) if one.block is None else one.block
            one.block = block if len(one.rows) else None
            yield Selection(one.pending.source, block, rows)


def count_to(block: Block, key: EventKey) -> int:
    """Count the events of a sorted block whose key is at or below `key`."""
    return count_below(block, key._replace(offset=key.offset + 1))


def count_below(block: Block, key: EventKey) -> int:
    timestamp_ms, partition, offset = key
    first = int(block.timestamps.searchsorted(timestamp_ms, "left"))
    end = int(block.timestamps.searchsorted(timestamp_ms, "right"))
    partitions, offsets = block.partitions[first:end], block.offsets[first:end]
    is_below = (partitions < partition) | ((partitions == partition) & (offsets < offset))
    return first + int(is_below.sum())
