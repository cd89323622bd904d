"""Page sources for `follow=true` responses: new events, and windows as they become final or change.

Each page is a separate query and includes the position after it. A slow client therefore pins no resources on the node,
and a client that reconnects with its position receives what it has missed.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from sharding.api.consistency import Consistency, ConsistencyLevel
from sharding.api.streams import AggregateResult, EventsResult, ResultMetadata, WatermarkDescription
from store.model.events import ALL_TIME, TIMESTAMP_MS_MAX, TimeRange
from store.model.queries import AggregateQuery, Complete, EventsQuery, Fill, Measure
from store.model.queries import Function as Aggregate

from .problems import HttpError

if TYPE_CHECKING:
    import pyarrow as pa

PAGE_BYTES: Final = 256 << 10
ROWS_MAX: Final = 8_192
FIRST_ROWS_MAX: Final = 64
WINDOW_COLUMNS: Final = ("window_start", "window_end")
# The maximum number of separate window ranges to query after a change. Beyond it, one query covers them all.
SPANS_MAX: Final = 100
Key = tuple[Any, ...]  # as Arrow gives values to Python
_TIME: Final = re.compile(r"-?\d{1,19}", re.ASCII)


class QueriedStream(Protocol):
    """The part of `StreamApi` that followers use."""

    async def events(
        self, query: EventsQuery, *, after: str | None = None, consistency: Consistency
    ) -> EventsResult: ...

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency
    ) -> AggregateResult: ...

    async def wait_for_records(self, as_of: str, wait_s: float) -> bool: ...

    async def wait_for_tick(self, number: int, wait_s: float) -> bool: ...

    async def describe_watermark(self) -> WatermarkDescription: ...


@dataclass(frozen=True, slots=True)
class FeedPage:
    """One page of a followed stream. `position` is where a client resumes after the page's last row."""

    batches: "Sequence[pa.RecordBatch]"
    meta: ResultMetadata
    position: str


class FollowFeed(Protocol):
    """The source of pages for one client's followed stream."""

    async def has_more(self, wait_s: float) -> bool:
        """Wait up to `wait_s` and return whether there may be another page. There is always a first page."""
        ...

    async def next(self) -> FeedPage: ...


@dataclass(frozen=True, slots=True)
class FollowCursor:
    """A resume position in a followed stream of events.

    All events up to the snapshot `after` have been sent. Of the events between `after` and the snapshot `until`, those
    up to `cursor` have been sent.
    """

    after: str | None = None
    until: str | None = None
    cursor: str | None = None

    def __str__(self) -> str:
        return ".".join((self.after or "", self.until or "", self.cursor or "")) if self.until else self.after or ""

    @staticmethod
    def parse(text: str) -> "FollowCursor":
        """Parse a resume position. The `X-As-Of` header of a response is also valid. Raises: HttpError 400."""
        match text.split("."):
            case [after] if after:
                return FollowCursor(after)
            case [after, until, cursor] if until and cursor:
                return FollowCursor(after or None, until, cursor)
            case _:
                raise HttpError(
                    400,
                    f"after: {text[:100]!r} is not a valid position. Use an event id or the X-As-Of header of a"
                    " response.",
                )


class EventFeed:
    """Feed of the existing events that match a query, followed by new ones, each exactly once.

    The existing events are read from one snapshot, however long that takes. New events are read from the local replica
    without contacting the leader.
    """

    def __init__(
        self, stream: QueriedStream, query: EventsQuery, consistency: Consistency, position: FollowCursor | None
    ) -> None:
        self._stream = stream
        self._query = query
        self._consistency = consistency
        self._position = position or FollowCursor()
        self._rows_max = FIRST_ROWS_MAX
        self._has_started = False

    async def has_more(self, wait_s: float) -> bool:
        position = self._position
        if not self._has_started or position.until is not None or position.after is None:
            return True
        return await self._stream.wait_for_records(position.after, wait_s)

    async def next(self) -> FeedPage:
        position, level = self._position, self._consistency
        if position.until is not None:
            level = Consistency(level=ConsistencyLevel.SNAPSHOT, tokens=(position.until,), allow_partial=True)
        elif position.after is not None:
            level = Consistency(level=ConsistencyLevel.SESSION, tokens=(position.after,))
        query = replace(self._query, limit_count=self._rows_max, cursor=position.cursor)
        if position.after is not None:
            # The query's time range applies only to the initial snapshot.
            query = replace(query, span=ALL_TIME)
        result = await self._stream.events(query, after=position.after, consistency=level)
        batches = [batch async for batch in result.batches]
        cursor, as_of = result.cursor(), result.meta.as_of
        self._position = FollowCursor(as_of) if cursor is None else FollowCursor(position.after, as_of, cursor)
        self._has_started = True
        self._adapt_page_size(batches)
        return FeedPage(batches, result.meta, str(self._position))

    def _adapt_page_size(self, batches: "Sequence[pa.RecordBatch]") -> None:
        """Adjust the row limit so that the next page has about `PAGE_BYTES`."""
        if count := sum(batch.num_rows for batch in batches):
            size = max(1, sum(batch.nbytes for batch in batches) // count)
            self._rows_max = max(1, min(ROWS_MAX, PAGE_BYTES // size, 4 * self._rows_max))


class FinalWindowFeed:
    """Feed that emits each window once, after the watermark has passed its end.

    The resume position is the end of the last emitted window.
    """

    def __init__(
        self, stream: QueriedStream, query: AggregateQuery, consistency: Consistency, position: str | None
    ) -> None:
        """Raise HttpError 400 if the query has no windows or uses `fill=prev`, or if the position is invalid."""
        if query.every_ms is None:
            raise HttpError(
                400, "emit=final returns closed windows, so it requires a window size. Set every, or use emit=changes."
            )
        if query.fill is Fill.PREVIOUS:
            raise HttpError(
                400,
                "fill=prev cannot be combined with follow=true, because the previous window may have been sent long"
                " ago.",
            )
        if position is not None and not _TIME.fullmatch(position):
            raise HttpError(
                400,
                f"after: {position[:100]!r} is not a valid position. Use the end of a window in epoch milliseconds.",
            )
        self._stream = stream
        self._query = replace(query, complete=Complete.WATERMARK)
        self._consistency = consistency
        self._emitted_until_ms = query.span.first_ms if position is None else int(position)
        self._open_ms: int | None = None
        self._tick = -1

    async def has_more(self, wait_s: float) -> bool:
        is_first = self._tick < 0
        if not is_first and not await self._stream.wait_for_tick(self._tick, wait_s):
            return False
        found = await self._stream.describe_watermark()
        self._tick = found.tick
        return is_first or self._open_ms is None or (found.watermark_ms or 0) + 1 >= self._open_ms

    async def next(self) -> FeedPage:
        query = replace(self._query, span=TimeRange(first_ms=self._emitted_until_ms, end_ms=TIMESTAMP_MS_MAX))
        # If the query fails, the next attempt must not wait for another tick, which may never come.
        tick, self._tick = self._tick, -1
        result = await self._stream.aggregate(query, consistency=self._consistency)
        self._tick = tick
        ends = cast("list[int]", result.table["window_end"].to_pylist())
        final_ms = -1 if result.meta.watermark_ms is None else result.meta.watermark_ms + 1
        # Windows are sorted by time.
        count = sum(end <= final_ms for end in ends)
        self._open_ms = ends[count] if count < len(ends) else None
        if count:
            self._emitted_until_ms = ends[count - 1]
        batches = result.table.slice(0, count).to_batches(ROWS_MAX)
        return FeedPage(batches, result.meta, str(self._emitted_until_ms))


class ChangedWindowFeed:
    """Feed of all rows of an aggregate query, followed by the current value of each row that new events change."""

    def __init__(
        self, stream: QueriedStream, query: AggregateQuery, consistency: Consistency, position: str | None
    ) -> None:
        self._stream = stream
        self._query = query
        self._consistency = consistency
        self._after = position
        self._has_started = False

    async def has_more(self, wait_s: float) -> bool:
        return not self._has_started or self._after is None or await self._stream.wait_for_records(self._after, wait_s)

    async def next(self) -> FeedPage:
        self._has_started = True
        if self._after is None:
            result = await self._stream.aggregate(self._query, consistency=self._consistency)
            self._after = result.meta.as_of
            return FeedPage(result.table.to_batches(ROWS_MAX), result.meta, self._after)
        count_query = replace(self._query, measures=[Measure(Aggregate.COUNT)], fill=Fill.NONE)
        level = Consistency(level=ConsistencyLevel.SESSION, tokens=(self._after,))
        touched = await self._stream.aggregate(count_query, after=self._after, consistency=level)
        self._after = touched.meta.as_of
        counts = touched.table["count"].to_pylist()
        rows = {key for key, count in zip(_row_keys(touched.table, self._query), counts, strict=True) if count}
        level = Consistency(level=ConsistencyLevel.SESSION, tokens=(self._after,))
        batches: list[pa.RecordBatch] = []
        warnings = [*touched.meta.warnings]
        for span in _covering_ranges(rows, self._query):
            found = await self._stream.aggregate(replace(self._query, span=span, fill=Fill.NONE), consistency=level)
            batches += _filter_rows(found.table, [key in rows for key in _row_keys(found.table, self._query)])
            # The count has not read the measured columns. One warning about each is enough for all ranges.
            known = [(warning.code, warning.columns) for warning in warnings]
            warnings += [warning for warning in found.meta.warnings if (warning.code, warning.columns) not in known]
        return FeedPage(batches, replace(touched.meta, warnings=warnings), self._after)


def _row_keys(table: "pa.Table", query: AggregateQuery) -> list[Key]:
    """Return the window and group of each row of an aggregate result."""
    names = [*(() if query.every_ms is None else WINDOW_COLUMNS), *query.by]
    columns = [table[name].to_pylist() for name in names]
    return list(zip(*columns, strict=True)) if columns else [()] * table.num_rows


def _covering_ranges(rows: Collection[Key], query: AggregateQuery) -> list[TimeRange]:
    """Return time ranges that cover the rows' windows, merging adjacent ones, or all if there are too many."""
    if not rows or query.every_ms is None:
        return [query.span] if rows else []
    spans: list[TimeRange] = []
    for start_ms, end_ms in sorted({(row[0], row[1]) for row in rows}):
        is_next = bool(spans) and start_ms <= spans[-1].end_ms
        first_ms = spans.pop().first_ms if is_next else max(start_ms, query.span.first_ms)
        spans.append(TimeRange(first_ms=first_ms, end_ms=end_ms))
    if len(spans) > SPANS_MAX:
        return [TimeRange(first_ms=spans[0].first_ms, end_ms=spans[-1].end_ms)]
    return spans


def _filter_rows(table: "pa.Table", mask: Sequence[bool]) -> "list[pa.RecordBatch]":
    import pyarrow as pa

    return table.filter(pa.array(mask, pa.bool_())).to_batches(ROWS_MAX)
