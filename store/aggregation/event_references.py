"""References to the events that are first or last in a group, and the tie-break between equal timestamps.

Event order is (timestamp, partition, offset), but a run reads its partitions and offsets only on demand. A state
therefore holds a reference, which is a block's serial number * 2^32 + a row, or 0 if it is empty. The position is
looked up only if events from two blocks compete with the same timestamp.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from ..model.blocks import Block, BoolArray, Int64Array
from ..model.segment_sums import Rows
from .accumulators import REFERENCE, TIMESTAMP, Accumulator

ROW_BITS: Final = 32
ROW_MASK: Final = (1 << ROW_BITS) - 1
# When the blocks that only references keep in memory have more values, they are reduced to the referenced rows.
RETAINED_VALUES_MAX: Final = 1 << 23


class EventReferences:
    """The blocks to which the FIRST and LAST states of a query refer."""

    def __init__(self) -> None:
        self._blocks: list[Block] = []
        self._first_serial = 1
        self._retained_values = 0

    def add(self, blocks: Sequence[Block], *, is_resident: bool = False) -> int:
        """Assign consecutive serial numbers to blocks, and return the first. Resident blocks stay in memory anyway."""
        serial = self._first_serial + len(self._blocks)
        self._blocks += blocks
        if not is_resident:
            self._retained_values += sum([len(block.timestamps) * (2 + len(block.columns)) for block in blocks])
        return serial

    def split_by_block(self, references: Int64Array) -> Iterator[tuple[Block, Rows, Rows]]:
        """Yield each referenced block, with the indexes of its references and the rows to which they refer."""
        order = np.argsort(references)
        serials, rows = references[order] >> ROW_BITS, references[order] & ROW_MASK
        starts: list[int] = np.flatnonzero(np.diff(serials, prepend=0)).tolist()
        for start, end in zip(starts, [*starts[1:], len(order)], strict=False):
            yield self._blocks[int(serials[start]) - self._first_serial], order[start:end], rows[start:end]

    def locate(self, references: Int64Array) -> tuple[Int64Array, Int64Array]:
        """Return the partition and offset of each event, or zeros for an empty reference."""
        partitions, offsets = np.zeros(len(references), np.int64), np.zeros(len(references), np.int64)
        for block, indexes, rows in self.split_by_block(references):
            partitions[indexes], offsets[indexes] = block.partitions[rows], block.offsets[rows]
        return partitions, offsets

    def merge(self, accumulator: Accumulator, state: Int64Array, groups: Int64Array, edges: Int64Array) -> None:
        """Merge non-empty FIRST or LAST states into the rows of distinct groups."""
        held, offered = state[groups, TIMESTAMP], edges[:, TIMESTAMP]
        wins: BoolArray = (offered < held if accumulator is Accumulator.FIRST else offered > held) | (
            state[groups, REFERENCE] == 0
        )
        state[groups[wins]] = edges[wins]
        if not wins.all():
            self.break_ties(accumulator, state, groups[~wins], edges[~wins])

    def break_ties(self, accumulator: Accumulator, state: Int64Array, groups: Int64Array, edges: Int64Array) -> None:
        """Let edges compete by partition and offset with the state of their group, if the timestamps are equal."""
        is_tied: BoolArray = edges[:, TIMESTAMP] == state[groups, TIMESTAMP]
        if not is_tied.any():
            return
        groups = groups[is_tied]
        edges = np.concatenate([edges[is_tied], state[groups]])
        groups = np.concatenate([groups, groups])
        partitions, offsets = self.locate(edges[:, REFERENCE])
        order = np.lexsort((offsets, partitions, groups))
        if accumulator is Accumulator.LAST:
            order = order[::-1]
        winners = order[np.diff(groups[order], prepend=-1) != 0]
        state[groups[winners]] = edges[winners]

    def release_unused(self, states: Sequence[Int64Array]) -> None:
        """Reduce the blocks to the rows that these states refer to, if they take too much memory."""
        if self._retained_values <= RETAINED_VALUES_MAX:
            return
        references = np.concatenate([state[:, REFERENCE] for state in states])
        used, inverse = np.unique(references, return_inverse=True)
        renamed, first_serial = np.zeros(len(used), np.int64), self._first_serial + len(self._blocks)
        reduced: list[Block] = []
        for block, indexes, rows in self.split_by_block(used):
            renamed[indexes] = (first_serial + len(reduced) << ROW_BITS) + np.arange(len(rows))
            reduced.append(block.select(rows, {}))
        for state, own in zip(states, np.split(renamed[inverse], len(states)), strict=True):
            state[:, REFERENCE] = own
        self._blocks, self._first_serial, self._retained_values = reduced, first_serial, 0
