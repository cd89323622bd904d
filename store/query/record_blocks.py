"""Lists a source's events in blocks that recur from query to query, with lazy access to their records.

The blocks follow the source's own pieces, row groups or leaves, so only those at the ends of a time range or of a
growing log are new. A record never changes, so the positions of a block's events identify its content. Deleted,
erased, compacted and aborted events are in no block.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from crc32c import crc32c

from ..encoding.arrow_buffers import from_numpy
from ..index.time_index import find_rows
from ..limits.nonblocking import before_long_work
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import BLOCK_EVENTS, Block
from ..model.events import TimeRange
from ..model.sources import Source
from ..packs.time_scan import PackSource
from ..records.picker import PartsReader
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS, Conditions
from ..runs.reader import ROW_NUMBER
from ..runs.schema_evolution import StoredRun
from .block_access import PendingBlock, scan_source_by_time
from .event_executor import VALUE_COLUMNS
from .payloads import fetch_payload
from .planner import ScanPlan, add_virtual_columns, is_virtual, required_columns

if TYPE_CHECKING:
    import pyarrow as pa


class RecordBlock(NamedTuple):
    """Some events of a source, in event order. `read_parts` is faster than the source, if it is set."""

    block: Block
    source: Source
    read_parts: PartsReader | None = None

    def identify(self) -> Hashable:
        block = self.block
        partitions = crc32c(np.ascontiguousarray(block.partitions).data)
        return len(block), block.timestamps.item(0), partitions, hash(block.offsets.tobytes())

    def slice_rows(self, start: int, end: int) -> RecordBlock:
        return RecordBlock(slice_block(self.block, start, min(end, len(self.block))), self.source, self.read_parts)

    def fetch(self) -> pa.RecordBatch:
        """Return the event keys, values and headers. Raises OverflowError if they are too large together."""
        import pyarrow as pa

        block, source, read_parts = self
        if isinstance(source, StoredRun) and ROW_NUMBER in block.columns:
            rows = source.rows(block.columns[ROW_NUMBER].values.astype(np.int64), VALUE_COLUMNS, is_bounded=True)
        else:
            rows = fetch_payload(source, block.partitions, block.offsets, VALUE_COLUMNS, read_parts)
        payload = [one.chunks[0] if one.num_chunks == 1 else pa.concat_arrays(one.chunks) for one in rows.columns]
        keys = map(from_numpy, (block.timestamps, block.partitions, block.offsets))
        return pa.RecordBatch.from_arrays([*keys, *payload], names=[*EVENT_KEY_COLUMNS, *VALUE_COLUMNS])

    def select(self, span: TimeRange, conditions: Conditions) -> list[RecordBlock]:
        """Return the matching events in non-empty blocks, whose boundaries do not depend on the time range."""
        before_long_work()
        own = self
        if conditions and len(self.block):
            own = self._replace(block=take_rows(self.block, conditions.evaluate(self.block)))
        _, start, end = find_rows(own.block, span) if len(own.block) else (None, 0, 0)
        if 0 < end - start == len(own.block) <= BLOCK_EVENTS:
            return [own]
        edges = range(start - start % BLOCK_EVENTS, end, BLOCK_EVENTS) if start < end else ()
        return [own.slice_rows(max(start, at), min(end, at + BLOCK_EVENTS)) for at in edges]


class PendingRecords(NamedTuple):
    """Consecutive blocks that have not been read, with inclusive bounds on their times."""

    first_ms: int
    last_ms: int
    size: int
    """An estimate of the number of events."""
    load: Callable[[], list[RecordBlock]]


def scan_records(
    plan: ScanPlan, source: Source, span: TimeRange, names: Sequence[str], conditions: Conditions, *, descending: bool
) -> Iterator[PendingRecords]:
    """Yield the matching events with the columns in `names`, by descending `last_ms` or ascending `first_ms`."""
    names = required_columns([*names, ROW_NUMBER] if isinstance(source, StoredRun) else names, conditions)
    if not isinstance(source, PackSource):

        def load(pending: PendingBlock) -> list[RecordBlock]:
            return RecordBlock(pending.load(names), source).select(span, conditions)

        for one in scan_source_by_time(plan, source, span, conditions, descending=descending):
            yield PendingRecords(one.first_ms, one.last_ms, one.count, partial(load, one))
    elif not conditions.excludes(source):
        decoder = source.make_decoder([name for name in names if not is_virtual(source, name)])

        def load_piece(row: int) -> list[RecordBlock]:
            block, read_parts = source.read_piece(row, decoder)
            return RecordBlock(add_virtual_columns(source, block, names), source, read_parts).select(span, conditions)

        for row, *bounds in sorted(source.list_pieces(span), key=lambda one: -one[2] if descending else one[1]):
            yield PendingRecords(bounds[0], bounds[1], BLOCK_EVENTS, partial(load_piece, row))
