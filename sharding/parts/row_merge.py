"""Merges the sorted result rows of several parts into one result, page by page.

A part is opened only when the merge reaches its time range, so the splits of a long history are read one after another.
Each open part buffers one page. A round returns the rows up to the smallest of the pages' last keys, because no later
page can precede them.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import numpy as np

from store.aggregation import group_table
from store.errors import QueryTooLargeError
from store.limits.nonblocking import reserve_memory
from store.model.blocks import Column, Int32Array, Int64Array
from store.model.events import TIMESTAMP_MS_MIN, TimeRange
from store.model.queries import EventsQuery, Order
from store.query.arrow_results import BATCH_BYTES, BATCH_EVENTS, get_last_key
from store.query.column_arrays import to_arrow_array
from store.query.remote_source import read_event_keys

from ..api.admission import get_ticket
from ..runtime.replica_calls import gather_all

if TYPE_CHECKING:
    import pyarrow as pa

# A part's first page is small, so that the first rows arrive soon, and later ones grow.
FIRST_PAGE_BYTES: Final = 256 << 10
PAGE_GROWTH: Final = 4
PAGE_BYTES_MAX: Final = 4 << 20
PAGE_BYTES_MIN: Final = 16 << 10
# The open parts of a query share this many bytes, unless each would get less than PAGE_BYTES_MIN.
BUFFERED_BYTES_MAX: Final = 64 << 20

T = TypeVar("T")
Key = tuple[int, int, int]
Keys = Sequence[Int64Array | Int32Array]
Page = tuple[Sequence["pa.RecordBatch"], bool]
"""The batches of a page, and whether more may follow."""
FetchPage = Callable[[int, Key | None, int], Awaitable[Page]]
"""Fetches a page of about this many bytes that follows the row with this key, which was this many rows in."""
RunInThread = Callable[[Callable[[], T]], Awaitable[T]]


class PartRows:
    """The buffered rows of one part, whose events are within `span`."""

    def __init__(self, fetch: FetchPage, span: TimeRange, last_key: Key | None = None, row_count: int = 0) -> None:
        """The part continues after `last_key` if the caller already has `row_count` rows."""
        self.span: Final = span
        self.batches: deque[pa.RecordBatch] = deque()
        self.has_more = True
        self._fetch = fetch
        self._last_key = last_key
        self._row_count = row_count
        self._page_bytes = FIRST_PAGE_BYTES

    async def fill(self, bytes_max: int) -> None:
        self.add(await self._fetch(min(bytes_max, self._page_bytes), self._last_key, self._row_count))

    def add(self, page: Page) -> None:
        batches, self.has_more = page
        self.batches += batches
        self._row_count += sum(map(len, batches))
        self._page_bytes = min(self._page_bytes * PAGE_GROWTH, PAGE_BYTES_MAX)
        if batches:
            self._last_key = get_last_key(batches[-1])


class RowMerge:
    """The result of an events query over disjoint parts. `row_count` rows of it have been returned before."""

    def __init__(
        self,
        query: EventsQuery,
        parts: Sequence[PartRows],
        run_in_thread: RunInThread[list[pa.RecordBatch]],
        row_count: int = 0,
    ) -> None:
        self._order = query.order
        self._rows_left = None if query.limit_count is None else query.limit_count - row_count
        self._by = query.newest_by if len(parts) > 1 else ()
        self._groups: set[Hashable] = set()
        self._run_in_thread = run_in_thread
        self._waiting = deque(sorted(parts, key=self._find_start))
        self._open: list[PartRows] = []
        self._ready: deque[pa.RecordBatch] = deque()

    async def read(self) -> pa.RecordBatch | None:
        """Return the next batch, which is not empty, or None at the end."""
        if self._rows_left is not None and self._rows_left <= 0:
            return None
        while not self._ready:
            await self._fill()
            if not self._open:
                return None
            if len(self._open) == 1 and not self._waiting and not self._by:
                self._ready.append(self._open[0].batches.popleft())
            else:
                self._ready += await self._run_in_thread(self._merge_round)
        batch = self._ready.popleft()
        if self._rows_left is not None:
            batch = batch.slice(0, min(self._rows_left, len(batch)))
            self._rows_left -= len(batch)
        return batch

    async def _fill(self) -> None:
        """Fetch pages and open parts, until every part that may have the next row has buffered rows."""
        while True:
            buffered_bytes = int(min(BUFFERED_BYTES_MAX, get_ticket().fetch_bytes_max))
            bytes_max = max(PAGE_BYTES_MIN, buffered_bytes // max(1, len(self._open)))
            if empty := [one for one in self._open if one.has_more and not one.batches]:
                await gather_all([one.fill(bytes_max) for one in empty])
            self._open = [one for one in self._open if one.batches]
            if not self._waiting:
                return
            start = self._find_start(self._waiting[0])
            if any(self._get_keys(one.batches[0])[0].item(0) < start for one in self._open):
                return
            while self._waiting and self._find_start(self._waiting[0]) == start:
                self._open.append(self._waiting.popleft())

    def _merge_round(self) -> list[pa.RecordBatch]:
        """Remove and sort the rows that are certain, of which there is at least one."""
        import pyarrow as pa

        keys = [self._get_keys(one.batches[0]) for one in self._open]
        bound = min(_get_key(own, -1) for own in keys)
        taken: list[pa.RecordBatch] = []
        for part, own in zip(self._open, keys, strict=True):
            count = bisect_right(range(len(own[0])), bound, key=lambda row, own=own: _get_key(own, row))
            if self._waiting:
                count = min(count, bisect_left(own[0], self._find_start(self._waiting[0])))
            batch = part.batches.popleft()
            if count < len(batch):
                part.batches.appendleft(batch.slice(count))
            if count:
                taken.append(batch.slice(0, count))
        if len(taken) == 1 and not self._by:
            return taken
        columns = zip(*map(self._get_keys, taken), strict=True)
        rows = np.lexsort([np.concatenate(column) for column in columns][::-1])
        table = pa.Table.from_batches(taken).combine_chunks()
        if self._by:
            rows = self._select_new_groups(table, rows)
        step = max(1, min(BATCH_EVENTS, len(table) * BATCH_BYTES // table.nbytes))
        pieces = (to_arrow_array(Column(rows[start : start + step])) for start in range(0, len(rows), step))
        return [batch for piece in pieces for batch in table.take(piece).to_batches()]

    def _select_new_groups(self, table: pa.Table, rows: Int64Array) -> Int64Array:
        """Keep the first row of each group that no earlier round had. Raises: QueryTooLargeError."""
        reserve_memory(group_table.STRING_BYTES * (1 + len(self._by)) * len(table))
        groups = [*zip(*(table[name].to_pylist() for name in self._by), strict=True)]
        kept: list[int] = []
        for row in rows.tolist():
            if groups[row] not in self._groups:
                self._groups.add(groups[row])
                kept.append(row)
        if len(self._groups) > group_table.GROUPS_MAX:
            raise QueryTooLargeError(
                f"The query has more than {group_table.GROUPS_MAX} groups. Set a limit or use a shorter time range."
            )
        return np.array(kept, np.int64)

    def _get_keys(self, batch: pa.RecordBatch) -> Keys:
        """Return the columns by which the result ascends."""
        keys = read_event_keys(batch)
        if self._order is Order.ARRIVAL:
            return keys[1:]
        # Unlike negation, the complement cannot overflow.
        return keys if self._order is Order.TIME else [~column for column in keys]

    def _find_start(self, part: PartRows) -> int:
        """Return a lower bound on a part's first column of `_get_keys`."""
        if self._order is Order.ARRIVAL:
            return TIMESTAMP_MS_MIN
        return part.span.first_ms if self._order is Order.TIME else ~(part.span.end_ms - 1)


def _get_key(keys: Keys, row: int) -> tuple[int, ...]:
    return tuple(column.item(row) for column in keys)
