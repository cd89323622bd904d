"""Executes event queries: yields the matching events in the requested order, and resumes from a cursor.

- `time`: sources that do not overlap in time form chains, which a k-way merge combines.
- `-time`: the time range is cut from its end into slices of about 8,192 events, and each slice is merged in ascending
  order and reversed. One slice is in memory at a time, and a millisecond is never split.
- `arrival`: the keys and requested columns of all matching events are buffered and sorted by (partition, offset), up to
  ARRIVAL_EVENTS_MAX events, or about twice the query's limit if it has one.
- `newest_by`: the newest event of each group is found by a backward search (`store.query.latest_per_group`). The entire
  result is buffered before its first row is returned.

A cursor is the event key (timestamp, partition, offset) of the last row, so it stays valid when a split is sealed.
"""

import base64
import binascii
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np

from ..errors import InvalidQueryError, QueryTooLargeError
from ..model.block_merge import concat_columns, group_into_chains, merge, reverse_block, slice_block, take_rows
from ..model.blocks import BLOCK_EVENTS, Block, BoolArray, Column
from ..model.events import EventKey, TimeRange
from ..model.name_suggestions import suggest_name
from ..model.queries import Complete, EventsQuery, Order
from ..model.sources import Source
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS, KEY, LATE, Conditions, column_type, validate_group_by
from ..runs.reader import ROW_NUMBER
from .latest_per_group import find_latest_per_group
from .planner import ScanPlan, count_in, data_span, intersect

ARRIVAL_EVENTS_MAX: Final = 2_000_000
SLICE_EVENTS: Final = BLOCK_EVENTS
CURSOR_FORMAT: Final = 1
CURSOR_CHARACTERS_MAX: Final = 200
SOURCE_NUMBER: Final = "_source"
UNSETTLED: Final = "_unsettled"
VALUE_COLUMNS: Final = ("_value", "_headers")
EVENT_COLUMNS: Final = (*EVENT_KEY_COLUMNS, KEY, *VALUE_COLUMNS)


@dataclass(frozen=True, slots=True)
class EventRows:
    """Result events in the requested order, with each one's source index and, for runs, its row in the file.

    `block.columns` has the requested attributes, and `_late` if requested. `is_unsettled` marks the events that no tick
    has emitted yet.
    """

    block: Block
    sources: np.ndarray[tuple[int], np.dtype[np.int32]]
    rows: np.ndarray[tuple[int], np.dtype[np.int64]]
    is_unsettled: BoolArray

    def __len__(self) -> int:
        return len(self.block)

    def slice_rows(self, start: int, end: int) -> "EventRows":
        at = slice(start, end)
        return EventRows(slice_block(self.block, start, end), self.sources[at], self.rows[at], self.is_unsettled[at])


class EventCursor(msgspec.Struct, array_like=True, frozen=True):
    """A pagination cursor: the order of a query and the key of the last event that it returned."""

    format: int
    order: str
    timestamp_ms: int
    partition: int
    offset: int

    @property
    def key(self) -> EventKey:
        return EventKey(self.timestamp_ms, self.partition, self.offset)

    def pack(self) -> str:
        return base64.urlsafe_b64encode(msgspec.msgpack.encode(self)).rstrip(b"=").decode("ascii")

    @staticmethod
    def unpack(text: str, order: Order) -> "EventCursor":
        """Decode a cursor string. Raises InvalidQueryError if it is malformed or was made for another order."""
        try:
            data = base64.urlsafe_b64decode(text[:CURSOR_CHARACTERS_MAX] + "=" * (-len(text) % 4))
            cursor = msgspec.msgpack.decode(data, type=EventCursor)
        except (binascii.Error, ValueError, msgspec.DecodeError) as error:
            raise InvalidQueryError(
                f"Invalid cursor {text[:CURSOR_CHARACTERS_MAX]!r}. Pass the cursor of an earlier result unchanged."
            ) from error
        if cursor.format != CURSOR_FORMAT or cursor.order != order:
            raise InvalidQueryError(
                f"The cursor is for order {cursor.order!r} (format {cursor.format}), but the query has order"
                f" {str(order)!r}. Use the same order, or start again without a cursor."
            )
        return cursor


def result_column_names(scan_plan: ScanPlan, query: EventsQuery) -> list[str]:
    """Return the names of the result's columns in order. Raises InvalidQueryError for an unknown column."""
    attributes = [] if scan_plan.schema is None else list(scan_plan.schema.attributes)
    known = [*EVENT_COLUMNS, *attributes, UNSETTLED]
    if query.columns is None:
        return known if query.complete is Complete.NOW else known[:-1]
    for name in query.columns:
        if name not in known and name != LATE:
            suggest = suggest_name if scan_plan.schema is None else scan_plan.schema.column_hint
            raise InvalidQueryError(f"Unknown column {name!r}: {suggest(name, known)}")
    return list(dict.fromkeys(query.columns))


def scan_events(scan_plan: ScanPlan, query: EventsQuery) -> Iterator[EventRows]:
    """Return an iterator over a query's events, in blocks of any size. Raises InvalidQueryError immediately."""
    conditions = Conditions(query.conditions, scan_plan.schema)
    own = {*EVENT_COLUMNS, UNSETTLED, LATE}
    attributes = [name for name in result_column_names(scan_plan, query) if name not in own]
    for name in attributes:
        column_type(name, scan_plan.schema)
    if query.newest_by:
        return _newest(scan_plan, query, conditions, attributes)
    cursor = None if query.cursor is None else EventCursor.unpack(query.cursor, query.order)
    scan = _EventScan(scan_plan, query, conditions, attributes)
    span = scan_plan.effective_span(query.span, query.complete)
    match query.order:
        case Order.TIME:
            blocks = scan.ascending(span, cursor)
        case Order.TIME_DESCENDING:
            blocks = scan.descending(span, cursor)
        case Order.ARRIVAL:
            blocks = scan.by_arrival(span, cursor)
    return _apply_limit((scan.to_rows(block) for block in blocks), query.limit_count)


def _newest(
    scan_plan: ScanPlan, query: EventsQuery, conditions: Conditions, attributes: Sequence[str]
) -> Iterator[EventRows]:
    """Find the newest event of each group eagerly, so that a size error is raised before any row is returned."""
    if query.order is not Order.TIME_DESCENDING or query.cursor is not None:
        raise InvalidQueryError(
            "A query for the newest event of each group requires the order `-time` and cannot use a cursor."
        )
    validate_group_by(query.newest_by, scan_plan.schema)
    grouped = [name for name in query.newest_by if name != "_partition"]
    scan = _EventScan(scan_plan, query, conditions, list(dict.fromkeys([*attributes, *grouped])))
    blocks = find_latest_per_group(
        scan_plan, scan_plan.effective_span(query.span, query.complete), query.newest_by, scan.scan_source
    )
    return iter(list(_apply_limit((scan.to_rows(block) for block in blocks), query.limit_count)))


class _EventScan:
    """The scans of one query over all its sources."""

    def __init__(
        self, scan_plan: ScanPlan, query: EventsQuery, conditions: Conditions, attributes: Sequence[str]
    ) -> None:
        self._scan_plan = scan_plan
        self._query = query
        self._conditions = conditions
        self._attributes = attributes

    def ascending(self, span: TimeRange, cursor: EventCursor | None) -> Iterator[Block]:
        if cursor is not None:
            span = intersect(span, TimeRange(first_ms=cursor.timestamp_ms))
        for block in self._merge_sources(span):
            start = 0 if cursor is None else _count_to(block, cursor.key)
            if start < len(block):
                yield slice_block(block, start, len(block))

    def descending(self, span: TimeRange, cursor: EventCursor | None) -> Iterator[Block]:
        if cursor is not None:
            span = intersect(span, TimeRange(end_ms=cursor.timestamp_ms + 1))
        for part in _slices_from_end(self._scan_plan.sources, span):
            for block in reversed(list(self._merge_sources(part))):
                end = len(block) if cursor is None else _count_below(block, cursor.key)
                if end:
                    yield reverse_block(slice_block(block, 0, end))

    def by_arrival(self, span: TimeRange, cursor: EventCursor | None) -> Iterator[Block]:
        limit = self._query.limit_count
        buffered_max = ARRIVAL_EVENTS_MAX if limit is None else min(ARRIVAL_EVENTS_MAX, 2 * limit + BLOCK_EVENTS)
        buffered: list[Block] = []
        buffered_count = 0
        for number, source in enumerate(self._scan_plan.sources):
            for block in self.scan_source(number, source, span):
                remaining = block if cursor is None else take_rows(block, _is_arrived_after(block, cursor))
                buffered.append(remaining)
                buffered_count += len(remaining)
                if buffered_count > buffered_max:
                    if limit is None or limit > ARRIVAL_EVENTS_MAX // 2:
                        raise QueryTooLargeError(
                            f"Cannot sort more than {ARRIVAL_EVENTS_MAX} events by arrival. Set a limit or use a"
                            " shorter time range."
                        )
                    # Only the first `limit` events seen so far can be in the result.
                    buffered = [slice_block(_by_arrival(buffered), 0, limit)]
                    buffered_count = len(buffered[0])
        if buffered_count:
            ordered = _by_arrival(buffered)
            for start in range(0, len(ordered), BLOCK_EVENTS):
                yield slice_block(ordered, start, min(start + BLOCK_EVENTS, len(ordered)))

    def to_rows(self, block: Block) -> EventRows:
        columns = dict(block.columns)
        sources = columns.pop(SOURCE_NUMBER).values.astype(np.int32, copy=False)
        rows = columns.pop(ROW_NUMBER).values.astype(np.int64, copy=False)
        historic = [number for number, source in enumerate(self._scan_plan.sources) if source.is_historic]
        is_unsettled = ~(self._scan_plan.is_emitted(block) | np.isin(sources, historic))
        attributes = {name: columns[name] for name in self._attributes}
        if LATE in (self._query.columns or ()):
            attributes[LATE] = Column(self._is_late(block, sources))
        return EventRows(
            Block(block.timestamps, block.partitions, block.offsets, attributes), sources, rows, is_unsettled
        )

    def _is_late(self, block: Block, sources: np.ndarray[tuple[int], np.dtype[np.int32]]) -> BoolArray:
        is_late = np.zeros(len(block), np.bool_)
        for number, source in enumerate(self._scan_plan.sources):
            if (in_source := sources == number).any():
                is_late[in_source] = self._scan_plan.is_late(source, take_rows(block, in_source))
        return is_late

    def _merge_sources(self, span: TimeRange) -> Iterator[Block]:
        spans = [intersect(source.span, span) for source in self._scan_plan.sources]
        return merge([self._scan_chain(chain, span) for chain in group_into_chains(spans)])

    def _scan_chain(self, numbers: Sequence[int], span: TimeRange) -> Iterator[Block]:
        for number in numbers:
            yield from self.scan_source(number, self._scan_plan.sources[number], span)

    def scan_source(self, number: int, source: Source, span: TimeRange) -> Iterator[Block]:
        """Yield the matching events of one source, with columns for the source's index and the row number."""
        names = [*self._attributes, ROW_NUMBER]
        for block in self._scan_plan.scan(source, span, names, self._conditions, self._query.complete):
            columns = {name: block.columns[name] for name in names}
            columns[SOURCE_NUMBER] = Column(np.full(len(block), number, np.int32))
            yield Block(block.timestamps, block.partitions, block.offsets, columns)


def _apply_limit(found: Iterator[EventRows], limit: int | None) -> Iterator[EventRows]:
    if limit is None:
        yield from found
        return
    left = limit
    while left > 0 and (rows := next(found, None)) is not None:
        yield rows.slice_rows(0, min(left, len(rows)))
        left -= len(rows)


def _slices_from_end(sources: Sequence[Source], span: TimeRange) -> Iterator[TimeRange]:
    """Split a time range backwards into non-empty slices of about SLICE_EVENTS events, where timestamps allow."""
    span = intersect(span, data_span(sources))
    if span.is_empty:
        return
    within = [source for source in sources if source.count and not intersect(source.span, span).is_empty]
    total = max(1, count_in(within, span))
    width = max(1, (span.end_ms - span.first_ms) * SLICE_EVENTS // total)
    end_ms = span.end_ms
    while end_ms > span.first_ms:
        part = TimeRange(first_ms=max(span.first_ms, end_ms - width), end_ms=end_ms)
        event_count = count_in(within, part)
        if event_count > 4 * SLICE_EVENTS and width > 1:
            width = max(1, width * SLICE_EVENTS // event_count)
            continue
        if event_count:
            yield part
        if event_count < SLICE_EVENTS // 2:
            width *= 4
        end_ms = part.first_ms


def _count_to(block: Block, key: EventKey) -> int:
    """Count the events of a sorted block whose key is at or below `key`."""
    return _count_below(block, key._replace(offset=key.offset + 1))


def _count_below(block: Block, key: EventKey) -> int:
    timestamp_ms, partition, offset = key
    first = int(block.timestamps.searchsorted(timestamp_ms, "left"))
    end = int(block.timestamps.searchsorted(timestamp_ms, "right"))
    partitions, offsets = block.partitions[first:end], block.offsets[first:end]
    is_below = (partitions < partition) | ((partitions == partition) & (offsets < offset))
    return first + int(is_below.sum())


def _is_arrived_after(block: Block, cursor: EventCursor) -> BoolArray:
    is_later = (block.partitions == cursor.partition) & (block.offsets > cursor.offset)
    return (block.partitions > cursor.partition) | is_later


def _by_arrival(blocks: Sequence[Block]) -> Block:
    timestamps = np.concatenate([block.timestamps for block in blocks])
    partitions = np.concatenate([block.partitions for block in blocks])
    offsets = np.concatenate([block.offsets for block in blocks])
    columns = {name: concat_columns([block.columns[name] for block in blocks]) for name in blocks[0].columns}
    return take_rows(Block(timestamps, partitions, offsets, columns), np.lexsort((offsets, partitions)))
