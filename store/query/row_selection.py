"""Selects rows of stored blocks and gathers their columns (late materialization).

A scan first loads only the columns that decide which rows it wants. The result's columns are then loaded only for the
blocks that have such rows, and only those rows are copied.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..index.filtered_source import FilteredSource
from ..index.time_index import IndexSnapshot
from ..limits.nonblocking import before_long_work
from ..model.block_merge import is_sorted
from ..model.blocks import Block, BoolArray, Column, Int32Array, Int64Array
from ..model.events import TimeRange
from ..model.queries import Complete
from ..model.sources import Source
from ..runs.predicate_pushdown import KEY, Conditions
from ..runs.reader import ROW_NUMBER
from ..runs.schema_evolution import StoredRun
from .block_access import PendingBlock
from .planner import ScanPlan, required_columns, search_text

SOURCE_NUMBER: Final = "_source"
# The work that a query may do on the event loop, and the costs of its steps, in events scanned (1 to 2 ns each).
INLINE_WORK_MAX: Final = 1 << 20
SOURCE_WORK: Final = 8_192
BLOCK_WORK: Final = 4_096
CELL_WORK: Final = 4
KEY_WORK: Final = 24
EVENTS_PER_PRUNING_WORK: Final = 64

Rows = Int64Array | range


class MatchedBlock(NamedTuple):
    """A loaded block. Its rows [start, end) are in the time range, and `mask` marks the matching ones unless all do."""

    pending: PendingBlock
    block: Block
    start: int
    end: int
    mask: BoolArray | None

    def list_rows(self) -> Rows:
        if self.mask is None:
            return range(self.start, self.end)
        rows = self.mask[self.start : self.end].nonzero()[0]
        return rows + self.start if self.start else rows


class Selection(NamedTuple):
    """Some rows of a block in ascending order, and the block with the result's columns."""

    source: Source
    block: Block
    rows: Rows


class RowSelector:
    """Filters and gathers the blocks of one query. Raises WouldWaitError once that is too long for the event loop."""

    def __init__(
        self, scan_plan: ScanPlan, conditions: Conditions, complete: Complete, names: Sequence[str] = ()
    ) -> None:
        """Create a selector whose deciding columns are those of the conditions and those in `names`."""
        self.scan_plan = scan_plan
        self.conditions = conditions
        self._is_settled_only = complete is Complete.WATERMARK
        self._has_row_filter = self._is_settled_only or conditions.uses_lateness or conditions.search is not None
        self._source_numbers = {id(source): number for number, source in enumerate(scan_plan.sources)}
        self._names = required_columns(names, conditions)
        self._has_conditions = bool(conditions)
        reads_records = KEY in self._names or conditions.search is not None
        self._work = INLINE_WORK_MAX if reads_records or conditions.uses_lateness or not scan_plan.has_summaries else 0
        self.charge(SOURCE_WORK * len(scan_plan.sources))
        if self._has_conditions:
            # Blocks that the conditions rule out are never loaded, but each must be checked.
            self.charge(sum(source.count for source in scan_plan.sources) // EVENTS_PER_PRUNING_WORK)

    def charge(self, work: int) -> None:
        self._work += work
        if self._work > INLINE_WORK_MAX:
            before_long_work()

    def match(self, pending: Sequence[PendingBlock], span: TimeRange) -> list[MatchedBlock]:
        """Load blocks with the deciding columns, and find their matching rows. Blocks without any may be left out."""
        names, counts = self._names, self.scan_plan.counts
        counts.blocks += len(pending)
        for one in pending:
            counts.row_groups += one.source.is_historic
            self._work += BLOCK_WORK + one.count * len(names)
        if self._work > INLINE_WORK_MAX:
            before_long_work()
        blocks = [one.load(names) for one in pending]
        masks, match_counts = (
            self.conditions.match(blocks, span) if self.conditions.terms else ([None] * len(blocks), [1] * len(blocks))
        )
        found: list[MatchedBlock] = []
        for one, block, mask, has_matches in zip(pending, blocks, masks, match_counts, strict=True):
            start = 0 if one.first_ms >= span.first_ms else int(block.timestamps.searchsorted(span.first_ms))
            end = one.count if one.last_ms < span.end_ms else int(block.timestamps.searchsorted(span.end_ms))
            if start < end:
                counts.events += end - start
                if has_matches:
                    matched = MatchedBlock(one, block, start, end, mask)
                    found.append(self._filter_rows(matched) if self._has_row_filter else matched)
        return found

    def load(self, pending: PendingBlock, names: Sequence[str]) -> Block:
        """Load the result's columns of a block. Only runs have row numbers."""
        self.charge(BLOCK_WORK + BLOCK_WORK // 8 * len(names))
        if ROW_NUMBER in names and not isinstance(pending.source, StoredRun):
            names = [name for name in names if name != ROW_NUMBER]
        return pending.load(names)

    def gather(
        self, selections: Iterable[Selection], names: Sequence[str], *, descending: bool, limit: int | None = None
    ) -> Block:
        """Copy the first `limit` rows of at least one selection into one block, with a column of source numbers.

        Each block is released before the next one is taken from `selections`.
        """
        parts = sorted((self._cut(one, names) for one in selections), key=lambda part: part.rank)
        times = np.concatenate([part.times for part in parts])
        partitions = np.concatenate([part.partitions for part in parts])
        offsets = np.concatenate([part.offsets for part in parts])
        # The parts are ranked so that a stable sort by time usually orders equal timestamps too.
        order = times.argsort(kind="stable")
        keys = Block(times[order], partitions[order], offsets[order])
        if not is_sorted(keys):
            order = np.lexsort((offsets, partitions, times))
            keys = Block(times[order], partitions[order], offsets[order])
        wanted = slice(None, None, -1 if descending else 1)
        order = np.ascontiguousarray(order[wanted][:limit])
        counts = [len(part.times) for part in parts]
        columns = {
            name: _concat_in_order([part.columns[at] for part in parts], counts, order) for at, name in enumerate(names)
        }
        columns[SOURCE_NUMBER] = Column(np.array([part.rank[0] for part in parts], np.int32).repeat(counts)[order])
        times, partitions, offsets = keys.timestamps[wanted], keys.partitions[wanted], keys.offsets[wanted]
        return Block(times[:limit], partitions[:limit], offsets[:limit], columns)

    def _cut(self, selection: Selection, names: Sequence[str]) -> "_Part":
        source, block, rows = selection
        self.charge(CELL_WORK * len(rows) * (len(names) + 4))
        at = to_index(rows)
        columns: list[_Cells] = []
        for name in names:
            if name == ROW_NUMBER and not isinstance(source, StoredRun):
                columns.append((np.zeros(len(rows), np.int64), None, None))
            else:
                column = block.columns[name]
                columns.append(
                    (column.values[at], None if column.is_null is None else column.is_null[at], column.dictionary)
                )
        times, partitions, offsets = block.timestamps[at], block.partitions[at], block.offsets[at]
        rank = self._source_numbers[id(source)], int(times[0]), int(partitions[0]), int(offsets[0])
        return _Part(rank, times, partitions, offsets, columns)

    def _filter_rows(self, matched: MatchedBlock) -> MatchedBlock:
        """Apply the filters that `Conditions.masks` skips: the watermark, `_late` and `_text`."""
        pending, block, start, end, known = matched
        plan, conditions, source = self.scan_plan, self.conditions, pending.source
        mask = np.zeros(len(block), np.bool_)
        mask[start:end] = True if known is None else known[start:end]
        if self._is_settled_only and not source.is_historic:
            self.charge(CELL_WORK * len(block))
            mask &= plan.is_emitted(block)
        if conditions.uses_lateness:
            mask &= conditions.evaluate_late(block, plan.is_late(source, block))
        if conditions.search is not None:
            rows = np.flatnonzero(mask)
            mask[rows] = search_text(source, block, rows, conditions.search)
        return MatchedBlock(pending, block, start, end, mask)


# The values, null flags and dictionary of a column. Creating a `Column` for each would cost more than the copy.
_Cells = tuple[NDArray[np.generic], BoolArray | None, Sequence[str] | None]


class _Part(NamedTuple):
    """The selected rows of one block. `rank` is the source's number and the key of the first row."""

    rank: tuple[int, int, int, int]
    times: Int64Array
    partitions: Int32Array
    offsets: Int64Array
    columns: Sequence[_Cells]


def has_stored_blocks(scan_plan: ScanPlan) -> bool:
    """Return whether all sources store their columns, so that loading a block twice is cheap. Packs do not."""
    stored = (source.unfiltered if isinstance(source, FilteredSource) else source for source in scan_plan.sources)
    return all(isinstance(source, (IndexSnapshot, StoredRun)) for source in stored)


def to_index(rows: Rows) -> Int64Array | slice:
    return slice(rows.start, rows.stop) if isinstance(rows, range) else rows


def _concat_in_order(parts: Sequence[_Cells], counts: Sequence[int], order: Int64Array) -> Column:
    """Concatenate the parts of a column and take the rows in `order`. A new dictionary may have duplicate strings."""
    arrays, flags, dictionaries = zip(*parts, strict=True)
    values, is_null, dictionary = np.concatenate(arrays), None, dictionaries[0]
    if any(one is not None for one in flags):
        filled = [np.zeros(count, np.bool_) if one is None else one for one, count in zip(flags, counts, strict=True)]
        is_null = np.concatenate(filled)
    if dictionary is not None and any(one is not dictionary for one in dictionaries):
        values, dictionary = _join_dictionaries(values, is_null, dictionaries, counts)
    return Column(values[order], None if is_null is None else is_null[order], dictionary)


def _join_dictionaries(
    codes: Int32Array, is_null: BoolArray | None, dictionaries: Sequence[Sequence[str]], counts: Sequence[int]
) -> tuple[Int32Array, list[str]]:
    """Translate the concatenated codes of several parts to one dictionary, in time proportional to the rows."""
    distinct = {id(one): one for one in dictionaries}
    strings: list[str] = []
    if sum(map(len, distinct.values())) <= len(codes):
        bases: dict[int, int] = {}
        for key, dictionary in distinct.items():
            bases[key] = len(strings)
            strings += dictionary
        codes = codes + np.array([bases[id(one)] for one in dictionaries], np.int32).repeat(counts)
    else:
        listed: list[int] = codes.tolist()
        for dictionary, count in zip(dictionaries, counts, strict=True):
            # A column of only nulls may have an empty dictionary.
            strings += map((dictionary or [""]).__getitem__, listed[len(strings) : len(strings) + count])
        codes = np.arange(len(codes), dtype=np.int32)
    if is_null is not None:
        codes[is_null] = 0
    return codes, strings
