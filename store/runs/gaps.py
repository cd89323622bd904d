"""Placeholders for the events that were erased from a split's runs, which keep the ranks in views unchanged.

They are stored in the main run's metadata under `GAPS_KEY`, as msgpack of the row count and the packed columns. A row
has the tick that emitted the event late (0 for a fresh event), timestamp, partition and offset.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import numpy as np

from ..encoding.int_columns import pack_columns, unpack_columns
from ..errors import DamagedRunError
from ..limits.lazy import lazy_property
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import Block, BoolArray, Int32Array, Int64Array
from ..model.events import Record, TimeRange
from ..model.sorted_sets import mask_members
from ..model.summaries import Summary, merge_all, summarize_block

GAPS_KEY: Final = "timesplit.gaps"
COLUMN_COUNT: Final = 4
NO_TIME: Final = TimeRange(first_ms=0, end_ms=0)


class ErasedGaps:
    """The erased events of a split. The fresh ones form a `model.sources.Source` without records or attributes."""

    is_historic = True

    def __init__(self, rows: Int64Array | None = None) -> None:
        """Take rows of (late tick or 0, timestamp, partition, offset) in any order."""
        unsorted = np.zeros((0, COLUMN_COUNT), np.int64) if rows is None else rows
        self._rows = unsorted[np.lexsort((unsorted[:, 3], unsorted[:, 2], unsorted[:, 1]))]
        is_late = self._rows[:, 0] > 0
        self._events = Block(self._rows[:, 1], self._rows[:, 2].astype(np.int32), self._rows[:, 3])
        self._fresh = take_rows(self._events, ~is_late)
        self.late = take_rows(self._events, is_late)
        """The erased events that were late, in event order. `late_ticks` has the tick of each."""
        self.late_ticks = self._rows[is_late, 0]

    @staticmethod
    def concat(parts: Sequence["ErasedGaps"]) -> "ErasedGaps":
        return ErasedGaps(np.concatenate([ErasedGaps()._rows, *(one._rows for one in parts)]))  # noqa: SLF001 - access within the same class

    def __len__(self) -> int:
        return len(self._rows)

    def pack(self) -> bytes:
        return msgspec.msgpack.encode((len(self._rows), pack_columns(self._rows)))

    @staticmethod
    def unpack(data: bytes) -> "ErasedGaps":
        """Decode the output of `pack`. Raises DamagedRunError."""
        try:
            count, columns = msgspec.msgpack.decode(data, type=tuple[int, bytes])
        except msgspec.DecodeError as error:
            raise DamagedRunError(f"Cannot decode the run's list of erased events: {error}") from error
        return ErasedGaps(unpack_columns(columns, (count, COLUMN_COUNT)))

    def contains(self, partitions: Int32Array, offsets: Int64Array) -> BoolArray:
        """Return a mask of the given (partition, offset) pairs that were erased."""
        found = np.zeros(len(offsets), np.bool_)
        for partition, erased in self._offsets_by_partition.items():
            found |= (partitions == partition) & mask_members(offsets, erased)
        return found

    @lazy_property
    def _offsets_by_partition(self) -> dict[int, Int64Array]:
        partitions: list[int] = np.unique(self._events.partitions).tolist()
        return {partition: self.partition_offsets(partition) for partition in partitions}

    def partition_offsets(self, partition: int) -> Int64Array:
        """Return the erased offsets of a partition in ascending order."""
        return np.sort(self._events.offsets[self._events.partitions == partition])

    # The `Source` protocol

    @property
    def count(self) -> int:
        return len(self._fresh)

    @property
    def span(self) -> TimeRange:
        times = self._fresh.timestamps
        return TimeRange(first_ms=int(times[0]), end_ms=int(times[-1]) + 1) if len(times) else NO_TIME

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        assert not attributes, "erased events have no attributes"
        first, end = np.searchsorted(self._fresh.timestamps, [span.first_ms, span.end_ms]).tolist()
        if first < end:
            yield slice_block(self._fresh, first, end)

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        return merge_all((summarize_block(block, attributes) for block in self.blocks(span, attributes)), attributes)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        raise AssertionError(f"cannot fetch {len(offsets)} erased records of partitions {np.unique(partitions)}")
