"""Scans of the newest or oldest records of a time range, up to a limit. They block."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from heapq import heappop, heappush, merge
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from store.model.events import TimeRange
from store.model.fields import Field
from store.model.queries import EventsQuery, Order
from store.model.sources import Source
from store.query.arrow_results import EventsStream
from store.query.planner import PlanCounts, ScanPlan
from store.query.record_blocks import PendingRecords, RecordBlock, scan_records
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from .decoder import PAYLOAD, RecordDecoder
from .extended_source import UNFILTERED, extend_plan
from .reader import FieldReader, Reading

if TYPE_CHECKING:
    import pyarrow as pa

EXCESS_MAX: Final = 4
"""If blocks overlap in time, a scan reads up to this multiple of its limit to find all records within the limit."""


class Limit(NamedTuple):
    event_count: int | None
    size_bytes: float

    def is_reached(self, event_count: float, size_bytes: float) -> bool:
        return (self.event_count is not None and event_count >= self.event_count) or size_bytes >= self.size_bytes


SEARCHED: Final = Limit(1_000_000, 512 << 20)
UNLIMITED: Final = Limit(None, float("inf"))


def read_batches(
    scan: ScanPlan, span: TimeRange, limit: Limit, order: Order = Order.TIME_DESCENDING
) -> Iterator[pa.RecordBatch]:
    query = EventsQuery(span=span, columns=[*EVENT_KEY_COLUMNS, *PAYLOAD], order=order, limit_count=limit.event_count)
    size_bytes = 0
    for batch in EventsStream(extend_plan(replace(scan, counts=PlanCounts())), query):
        yield batch
        if (size_bytes := size_bytes + batch.nbytes) >= limit.size_bytes:
            return


@dataclass
class EdgeScan:
    """Reads fields in whole blocks, so that later statements find them in the cache although new records arrive."""

    decoder: RecordDecoder
    scan: ScanPlan
    span: TimeRange
    limit: Limit
    order: Order = Order.TIME_DESCENDING
    count: int = 0
    size_bytes: int = 0

    def __post_init__(self) -> None:
        self.reader = FieldReader(self.decoder, self.scan.cache)

    @property
    def is_complete(self) -> bool:
        return not self.limit.is_reached(self.count, self.size_bytes)

    def read(self, fields: Mapping[str, Field]) -> Iterator[Reading]:
        """The caller may change `fields` between two readings."""
        read = read_batches if self.scan.cache is None else scan_edge
        parts = read(self.scan, self.span, self.limit, self.order) if fields else ()
        for reading in (one for part in parts for one in self.reader.read(part, fields)):
            self.count += reading.verdicts[0].record_count
            self.size_bytes += reading.verdicts[0].record_bytes
            yield reading
            if not fields or self.limit.is_reached(self.count / EXCESS_MAX, self.size_bytes):
                return


def scan_edge(scan: ScanPlan, span: TimeRange, limit: Limit, order: Order) -> Iterator[RecordBlock]:
    """Yield blocks that include the first events in an order, up to the limit on their number."""
    scan, descending = replace(scan, counts=PlanCounts()), order is Order.TIME_DESCENDING

    def rank(one: PendingRecords) -> tuple[int, int]:
        return (-one.last_ms, -one.first_ms) if descending else (one.first_ms, one.last_ms)

    def scan_lazily(source: Source) -> Iterator[PendingRecords]:
        """Begin with an empty block, so that the merge opens a source only when it reaches it."""
        yield PendingRecords(source.span.first_ms, source.span.end_ms - 1, 0, list)
        yield from scan_records(scan, source, span, (), UNFILTERED, descending=descending)

    # The far end and the size of each block that an unread one may overlap, and the events of all other blocks.
    overlapped, passed_count = list[tuple[int, int]](), 0
    for pending in merge(*map(scan_lazily, scan.sources_in(span)), key=rank):
        while overlapped and overlapped[0][0] < rank(pending)[0]:
            passed_count += heappop(overlapped)[1]
        if limit.is_reached(passed_count, 0):
            return
        for whole in pending.load()[:: -1 if descending else 1]:
            count = min(size := len(whole.block), limit.event_count or size)
            yield (records := whole.slice_rows(size - count, size) if descending else whole.slice_rows(0, count))
            times = records.block.timestamps
            heappush(overlapped, (-times.item(0) if descending else times.item(-1), count))
