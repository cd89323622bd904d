"""Reads a partition's older records from its packs, after the log has been truncated.

These calls block, so they belong in a worker thread.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeVar

import numpy as np

from store.model.blocks import Int64Array
from store.packs.directory import OFFSET_END, PackedBatches, PackHistory, PackIndex
from store.records.batches import split_batches
from store.records.offset_index import OffsetIndex

from ..api.partitions import OffsetAndTimestamp
from ..errors import OffsetNotAvailableError
from .timestamp_search import find_first_in_batch, find_latest_in_batch, pick_latest

if TYPE_CHECKING:
    from .shard_state import Chain

T = TypeVar("T")


class PartitionPackReader(NamedTuple):
    """Reads one partition from packs. Where packs and the log overlap, they hold the same batches."""

    history: PackIndex
    topic_id: bytes
    partition: int

    def read(self, offset: int, bytes_max: int, end_offset: int) -> PackedBatches:
        """Read about `bytes_max` bytes of complete batches, but at least one, from the batch at or after `offset`.

        Raises: OffsetNotAvailableError if no pack on this node has the offset, DamagedPackError, OSError.
        """
        found = retry_if_replaced(lambda: self.history.read(*self[1:], offset, bytes_max, end_offset))
        if found is None:
            raise OffsetNotAvailableError(
                f"Offset {offset} of partition {self.partition} has not been copied to this node yet. Retry later."
            )
        return found

    def find_covered_end(self, offset: int) -> int:
        """Return the first offset at or after `offset` that no pack covers."""
        return self.history.find_covered_end(self.topic_id, self.partition, offset)

    def find_by_timestamp(
        self, timestamp_ms: int, first_offset: int, end_offset: int = OFFSET_END
    ) -> OffsetAndTimestamp | None:
        """Find the first packed record at or after both `timestamp_ms` and `first_offset`.

        Packs that begin at or after `end_offset` are not searched. Raises: DamagedPackError, OSError.
        """
        return retry_if_replaced(lambda: next(self._iter_matches(timestamp_ms, first_offset, end_offset), None))

    def find_latest(self, first_offset: int, end_offset: int = OFFSET_END) -> OffsetAndTimestamp | None:
        """Find the first packed record with the highest timestamp, among those at or after `first_offset`.

        Raises: DamagedPackError, OSError.
        """

        def search() -> OffsetAndTimestamp | None:
            # If the log start falls inside a frame, the frame's maximum timestamp may belong to a deleted record.
            cut, greatest_ms = self.history.greatest_from(*self[1:], first_offset, end_offset)
            found = [find_latest_in_batch(raw, first_offset) for raw in _iter_batches(cut)] if cut is not None else []
            if greatest_ms is not None:
                found.append(next(self._iter_matches(greatest_ms, first_offset, end_offset), None))
            return pick_latest(found)

        return retry_if_replaced(search)

    def _iter_matches(self, timestamp_ms: int, first_offset: int, end_offset: int) -> Iterator[OffsetAndTimestamp]:
        for frame in self.history.frames_at_or_after(*self[1:], timestamp_ms, first_offset, end_offset):
            for batch in _iter_batches(frame.raw):
                if (found := find_first_in_batch(batch, timestamp_ms, first_offset)) is not None:
                    yield found


def find_missing_ranges(
    chains: Mapping[tuple[bytes, int], "Chain"], history: PackHistory
) -> Iterator[tuple[bytes, int, int, int]]:
    """Yield (topic id, partition, first offset, end offset) for each range that this replica should have but lacks."""
    for (topic_id, partition), chain in chains.items():
        offset, end = chain.first_local_offset, chain.index.first_offset
        for first, covered_end in history.covered(topic_id, partition):
            if first > offset and offset < end:
                yield topic_id, partition, offset, min(first, end)
            offset = max(offset, covered_end)
        if offset < end:
            yield topic_id, partition, offset, end


def find_unpacked(
    history: PackHistory, key: tuple[bytes, int], index: OffsetIndex, segment: int, first_offset: int
) -> Int64Array:
    """Return the offset index rows of a partition's batches that are in the log but in no pack.

    Only batches before `segment` and from `first_offset` on count. Gaps between two packs are included, except in the
    compacted range, where packing them would bring back superseded values.
    """
    rows = index.columns_before(segment, max(first_offset, history.compacted_end(*key)))
    return _drop_packed(rows, history.covered(*key))


def iter_unpacked(
    history: PackHistory, key: tuple[bytes, int], index: OffsetIndex, segment: int, first_offset: int, *, rows_max: int
) -> Iterator[Int64Array]:
    """Yield the rows of `find_unpacked` in non-empty blocks of at most `rows_max`."""
    first_offset = max(first_offset, history.compacted_end(*key))
    covered = history.covered(*key)
    for rows in index.iter_columns_before(segment, first_offset, rows_max):
        unpacked = _drop_packed(rows, covered)
        if len(unpacked):
            yield unpacked


def _drop_packed(rows: Int64Array, covered: Sequence[tuple[int, int]]) -> Int64Array:
    if not covered:
        return rows
    firsts, ends = np.array(covered, np.int64).T
    before = firsts.searchsorted(rows[:, 3], "right") - 1
    return rows[(before < 0) | (ends[before] < rows[:, 4])]


def _iter_batches(raw: memoryview) -> Iterator[memoryview]:
    for position, header in split_batches(raw):
        yield raw[position : position + header.length_bytes]


def retry_if_replaced(work: Callable[[], T]) -> T:
    """Call `work`, and retry once if a pack file is missing. The retry finds the pack that replaced it."""
    try:
        return work()
    except FileNotFoundError:
        return work()
