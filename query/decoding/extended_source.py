"""A local source whose blocks also have undeclared fields, so that the store's executors filter and aggregate them."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from store.model.block_merge import BlockSlice, merge_slices, take_rows
from store.model.blocks import Block
from store.model.events import TimeRange
from store.model.queries import Complete
from store.model.sources import Source
from store.query.block_access import BlockProvider, PendingBlock
from store.query.planner import ScanPlan, count_in
from store.query.record_blocks import PendingRecords, RecordBlock, scan_records
from store.runs.predicate_pushdown import Conditions
from store.runs.reader import NO_EVENTS

UNFILTERED: Final = Conditions((), None)


class Extension:
    """The columns that one query needs. This class adds no fields to them.

    The events must meet `conditions` before their fields are decoded. `is_merged` says that the query has read some
    events a second time, in event order.
    """

    def __init__(self, stored: Sequence[str] = (), conditions: Conditions = UNFILTERED) -> None:
        self.stored: Final = stored
        self.conditions: Final = conditions
        self.is_merged = False

    def extend(self, records: RecordBlock) -> Iterable[Block]:
        return [records.block]


def extend_plan(scan: ScanPlan, extension: Extension | None = None) -> ScanPlan:
    """Return a plan for one query, unless the events are on other nodes. Even without fields, it reads fewer pieces."""
    if scan.cache is None:
        return scan
    extension = extension or Extension()
    return replace(scan, sources=[ExtendedSource(scan, one, extension) for one in scan.sources], tick=None)


class ExtendedSource(BlockProvider):
    def __init__(self, scan: ScanPlan, source: Source, extension: Extension) -> None:
        super().__init__(source, ())
        self._scan = scan
        self._extension = extension

    @property
    def count(self) -> int:
        return self.unfiltered.count

    @property
    def span(self) -> TimeRange:
        return self.unfiltered.span

    def estimate(self, span: TimeRange) -> int:
        return count_in([self.unfiltered], span)

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        del attributes
        own = self._extension
        own.is_merged = True
        for block in self._scan.scan(self.unfiltered, span, own.stored, own.conditions, Complete.NOW):
            yield from own.extend(RecordBlock(block, self.unfiltered))

    def scan_unordered(self, span: TimeRange) -> Iterator[Block]:
        return (block for pending in self._scan_records(span, descending=False) for block in self._load(pending))

    def scan_by_time(self, span: TimeRange, conditions: Conditions, *, descending: bool) -> Iterator[PendingBlock]:
        def load(pending: PendingRecords, loaded: list[Block], _: Sequence[str]) -> Block:
            """Keep the matching events, so that nothing is decoded or counted twice."""
            if not loaded:
                blocks = self._load(pending)
                blocks = (
                    (take_rows(one, conditions.evaluate(one).nonzero()[0]) for one in blocks) if conditions else blocks
                )
                parts = [BlockSlice(one, 0, len(one)) for one in blocks if len(one)]
                loaded.append(merge_slices(parts) if len(parts) > 1 else parts[0].block if parts else NO_EVENTS)
            return loaded[0]

        for one in self._scan_records(span, descending=descending):
            yield PendingBlock(one.first_ms, one.last_ms, one.size, self, partial(load, one, []))

    def _scan_records(self, span: TimeRange, *, descending: bool) -> Iterator[PendingRecords]:
        own = self._extension
        return scan_records(self._scan, self.unfiltered, span, own.stored, own.conditions, descending=descending)

    def _load(self, pending: PendingRecords) -> Iterator[Block]:
        return (block for records in pending.load() for block in self._extension.extend(records))
