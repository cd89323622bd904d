"""K-way merge of sorted blocks, using a min-heap of each source's next event.

Each cursor holds one block. A round pops the cursor with the smallest next event and uses the last event of its block
as the bound. Every cursor whose next event is within the bound joins the round, and may lower the bound to the end of
its own block, because its later blocks are still unread. Events up to the bound are found by binary search and emitted.
A single slice is emitted unchanged. Several slices are concatenated and stable-sorted by timestamp, which merges sorted
sequences; the full key is used only if equal timestamps require it.

Keys are (timestamp, partition, offset) and therefore unique, so a round never waits for events with equal timestamps.
Memory use is one block per cursor plus the slices of one round, which are parts of those blocks.

Sources can only be read forwards. For a descending merge, `store.query.event_executor` divides the time range into
slices from its end, merges each in ascending order and applies `reverse_block`.
"""

from collections.abc import Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from .blocks import Block, BoolArray, Column, Int64Array
from .dictionaries import unify_dictionaries
from .events import TimeRange

Key = tuple[int, int, int]


class BlockSlice(NamedTuple):
    """The events [start, end) of a block."""

    block: Block
    start: int
    end: int


def merge(sources: Iterable[Iterator[Block]]) -> Iterator[Block]:
    """Merge sorted block streams into one stream of non-empty, non-overlapping blocks in event order.

    Each source must yield non-overlapping blocks in event order, no event may occur in two sources, and all blocks must
    have the same columns. A single source is passed through.
    """
    cursors = [_Cursor(blocks) for blocks in sources]
    # Keys are unique, so the cursor's index never breaks a tie.
    heap = [(cursor.head, number) for number, cursor in enumerate(cursors) if cursor.advance()]
    heapify(heap)
    while len(heap) > 1:
        number = heappop(heap)[1]
        pulled, bound = [number], cursors[number].last
        while heap and heap[0][0] <= bound:
            number = heappop(heap)[1]
            pulled.append(number)
            bound = min(bound, cursors[number].last)
        parts = [part for number in pulled if (part := cursors[number].take(bound)) is not None]
        yield slice_block(*parts[0]) if len(parts) == 1 else merge_slices(parts)
        for number in pulled:
            if cursors[number].advance():
                heappush(heap, (cursors[number].head, number))
    if heap:
        yield from cursors[heap[0][1]].rest()


def slice_block(block: Block, start: int, end: int) -> Block:
    """Return the events [start, end) of a block without copying them."""
    if start == 0 and end == len(block):
        return block
    at = slice(start, end)
    columns = {name: slice_column(column, at) for name, column in block.columns.items()}
    return Block(block.timestamps[at], block.partitions[at], block.offsets[at], columns)


def slice_column(column: Column, at: slice) -> Column:
    return Column(column.values[at], None if column.is_null is None else column.is_null[at], column.dictionary)


def take_rows(block: Block, rows: NDArray[np.intp] | BoolArray) -> Block:
    """Return a block of the events selected by row numbers or by a boolean mask."""
    columns = {
        name: Column(column.values[rows], None if column.is_null is None else column.is_null[rows], column.dictionary)
        for name, column in block.columns.items()
    }
    return block.select(rows, columns)


def reverse_block(block: Block) -> Block:
    """Return a block with the same events in reverse order."""
    back = slice(None, None, -1)
    columns = {name: slice_column(column, back) for name, column in block.columns.items()}
    return Block(block.timestamps[back], block.partitions[back], block.offsets[back], columns)


def merge_slices(parts: list[BlockSlice]) -> Block:
    """Merge sorted parts of blocks into one block in event order."""
    # With the parts in partition order, a stable sort by timestamp is enough if each is from a different partition.
    parts = sorted(parts, key=lambda part: (int(part.block.partitions[part.start]), part.start))
    timestamps = np.concatenate([part.block.timestamps[part.start : part.end] for part in parts])
    partitions = np.concatenate([part.block.partitions[part.start : part.end] for part in parts])
    offsets = np.concatenate([part.block.offsets[part.start : part.end] for part in parts])
    order = np.argsort(timestamps, kind="stable")
    block = Block(timestamps[order], partitions[order], offsets[order])
    if not is_sorted(block):
        order = np.lexsort((offsets, partitions, timestamps))
        block = Block(timestamps[order], partitions[order], offsets[order])
    columns = {
        name: _gather([slice_column(part.block.columns[name], slice(part.start, part.end)) for part in parts], order)
        for name in parts[0].block.columns
    }
    return Block(block.timestamps, block.partitions, block.offsets, columns)


def is_sorted(block: Block) -> bool:
    """Return whether the block's events are strictly increasing by (timestamp, partition, offset)."""
    ts, partitions, offsets = block.timestamps, block.partitions, block.offsets
    steps = ts[1:] > ts[:-1]
    if steps.all():
        return True
    ties = np.flatnonzero(~steps)
    if (ts[ties] != ts[ties + 1]).any():
        return False
    before, after = partitions[ties], partitions[ties + 1]
    return bool(((before < after) | ((before == after) & (offsets[ties] < offsets[ties + 1]))).all())


def concat_columns(columns: Sequence[Column]) -> Column:
    """Concatenate columns. String columns with different dictionaries get one new dictionary of the used strings."""
    dictionary = columns[0].dictionary
    if any(column.dictionary is not dictionary for column in columns):
        columns = unify_dictionaries(columns)
        dictionary = columns[0].dictionary
    values = np.concatenate([column.values for column in columns])
    if all(column.is_null is None for column in columns):
        return Column(values, None, dictionary)
    is_null = np.concatenate(
        [np.zeros(len(column), np.bool_) if column.is_null is None else column.is_null for column in columns]
    )
    return Column(values, is_null, dictionary)


def group_into_chains(spans: Sequence[TimeRange]) -> list[list[int]]:
    """Group time ranges into the fewest chains of non-overlapping ranges, and return each chain as indexes.

    One cursor can read the sources of a chain in sequence, so a merge over many runs opens only as many at once as
    overlap in time. Empty ranges are omitted.
    """
    order = sorted((span.first_ms, span.end_ms, i) for i, span in enumerate(spans) if not span.is_empty)
    result: list[list[int]] = []
    ends: list[tuple[int, int]] = []
    for first_ms, end_ms, i in order:
        if ends and ends[0][0] <= first_ms:
            chain = ends[0][1]
            heapreplace(ends, (end_ms, chain))
            result[chain].append(i)
        else:
            heappush(ends, (end_ms, len(result)))
            result.append([i])
    return result


def _gather(columns: Sequence[Column], order: NDArray[np.intp]) -> Column:
    merged = concat_columns(columns)
    return Column(merged.values[order], None if merged.is_null is None else merged.is_null[order], merged.dictionary)


class _Cursor:
    """The read position in one source: its current block and the next unconsumed row."""

    __slots__ = ("_block", "_blocks", "_start", "head", "last")

    def __init__(self, blocks: Iterator[Block]) -> None:
        self._blocks = blocks
        self._block: Block | None = None
        self._start = 0
        self.head: Key = (0, 0, 0)
        self.last: Key = (0, 0, 0)

    def advance(self) -> bool:
        """Move to the next unconsumed event, loading a block if necessary. Return False at the end."""
        while self._block is None or self._start == len(self._block):
            before = self.last if self._block is not None else None
            self._block = next(self._blocks, None)
            self._start = 0
            if self._block is None:
                return False
            if len(self._block):
                self.last = get_key(self._block, len(self._block) - 1)
                first = get_key(self._block, 0)
                assert before is None or before < first, f"blocks overlap: {before} before {first}"
        self.head = get_key(self._block, self._start)
        return True

    def take(self, bound: Key) -> BlockSlice | None:
        """Consume and return the current block's events up to and including `bound`, or None if there are none."""
        block, start = self._block, self._start
        assert block is not None
        if bound < self.head:
            return None
        self._start = len(block) if self.last <= bound else _rank(block, bound)
        return BlockSlice(block, start, self._start)

    def rest(self) -> Iterator[Block]:
        assert self._block is not None
        if self._start < len(self._block):
            yield slice_block(self._block, self._start, len(self._block))
        yield from (block for block in self._blocks if len(block))


def get_key(block: Block, i: int) -> Key:
    return int(block.timestamps[i]), int(block.partitions[i]), int(block.offsets[i])


def _rank(block: Block, bound: Key) -> int:
    """Count the events of a sorted block whose key is at or below `bound`."""
    timestamp_ms, partition, offset = bound
    end = int(block.timestamps.searchsorted(timestamp_ms, "right"))
    first = int(block.timestamps[:end].searchsorted(timestamp_ms, "left"))
    if first == end:
        return end
    end = first + int(block.partitions[first:end].searchsorted(partition, "right"))
    first += int(block.partitions[first:end].searchsorted(partition, "left"))
    return first + _count_to(block.offsets[first:end], offset)


def _count_to(offsets: Int64Array, offset: int) -> int:
    return int(offsets.searchsorted(offset, "right"))
