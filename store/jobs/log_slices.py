"""The input of a seal job: byte ranges of log segments and packs, read in bulk in about the order of their arrival.

A split has millions of batches if each holds one record, and in the log each is a range of its own. Those ranges are
therefore passed as compressed blocks. The blocks of all partitions are merged like sorted runs, so only about one block
of each partition is unpacked at a time.

A slice's place in the order is the last tick whose cut is not above its base offset, and then its share of the way to
the next cut. A slice that begins below a tick's cut thus comes before all slices with this tick or a later one.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple, Self

import msgspec
import numpy as np
from numpy.typing import NDArray

from ..encoding.compression import Compression, decompress
from ..encoding.int_columns import pack_columns, unpack_columns
from ..errors import MergeError
from ..limits.open_files import CachedFile
from ..model.blocks import Int64Array
from ..model.byte_spans import Spans
from ..model.ticks import Tick
from ..records.batch_lists import BatchList, iter_checked_batches, list_batches
from ..records.batches import Buffer
from .file_ranges import count_next_read, read_ranges

# One block of each partition makes this many rows, unless the blocks would be shorter than BLOCK_ROWS_MIN.
HELD_ROWS: Final = 65_536
BLOCK_ROWS_MIN: Final = 32
BLOCK_ROWS_MAX: Final = 8192
# Blocks are unpacked until they add this many rows, which are then merged with the held ones.
MERGED_ROWS: Final = 32_768

# The columns of a matrix of slices. The first four are those of a `LoggedBlock`, and the others of a `LogSlice`.
FILE, POSITION, LENGTH, BASE_OFFSET, PARTITION, CODEC, RAW_BYTES, FROM_OFFSET = range(8)
BLOCK_COLUMNS: Final = 4
SLICE_COLUMNS: Final = 8


class LogSlice(msgspec.Struct, array_like=True, frozen=True):
    """A byte range with complete batches of one partition, such as the frame of a pack.

    `raw_bytes` is a frame's decompressed size. Batches that end below `from_offset` are read from another slice.
    """

    path: str
    position: int
    length_bytes: int
    partition: int
    base_offset: int
    codec: int = 0
    raw_bytes: int = 0
    from_offset: int = 0


class LoggedBlock(msgspec.Struct, array_like=True, frozen=True):
    """Consecutive batches of a partition in the log, from `base_offset` on.

    `columns` has the file, position, length and base offset of each. A file is an index into the job's `segments`.
    """

    partition: int
    base_offset: int
    count: int
    columns: bytes

    @classmethod
    def of(cls, partition: int, rows: Int64Array) -> Self:
        return cls(partition, int(rows[0, BASE_OFFSET]), len(rows), pack_columns(rows))

    def unpack(self) -> Int64Array:
        """Return a matrix with a slice for each batch. Raises DamagedRunError."""
        slices = np.zeros((self.count, SLICE_COLUMNS), np.int64)
        slices[:, :BLOCK_COLUMNS] = unpack_columns(self.columns, (self.count, BLOCK_COLUMNS))
        slices[:, PARTITION] = self.partition
        return slices


class BatchGroup(NamedTuple):
    """Checked batches. Each has its partition, and the index of a tick whose cut the earlier ones cover, or -1."""

    batches: BatchList
    partitions: Int64Array
    passed_ticks: Int64Array

    def select(self, rows: slice) -> "BatchGroup":
        return BatchGroup(self.batches.select(rows), self.partitions[rows], self.passed_ticks[rows])


def choose_block_rows(batch_count: int, total_count: int) -> int:
    """Return the length of the blocks of a partition that has `batch_count` of the topic's batches in the log."""
    share = HELD_ROWS * batch_count // max(total_count, 1)
    return min(max(share, BLOCK_ROWS_MIN), BLOCK_ROWS_MAX)


def read_batches(
    slices: Sequence[LogSlice], segments: Sequence[str], blocks: Sequence[LoggedBlock], ticks: Sequence[Tick]
) -> Iterator[BatchGroup]:
    """Yield the batches of all slices and blocks in groups, verifying each CRC. `ticks` begin with the boundary.

    Raises MergeError, BatchError, DamagedRunError or OSError.
    """
    paths = [*segments, *dict.fromkeys(part.path for part in slices)]
    reader = _SliceReader(paths)
    for rows, passed_ticks in _ArrivalOrder(ticks).merge(_to_matrix(slices, paths), blocks):
        sizes = np.where(rows[:, CODEC] == Compression.NONE, rows[:, LENGTH], rows[:, RAW_BYTES])
        first = 0
        while first < len(rows):
            end = first + count_next_read(sizes[first:])
            batches = reader.read(rows[first:end])
            sources = first + batches.column("span")
            yield BatchGroup(batches, rows[sources, PARTITION], passed_ticks[sources])
            first = end


def _to_matrix(slices: Sequence[LogSlice], paths: Sequence[str]) -> Int64Array:
    files = {path: number for number, path in enumerate(paths)}
    rows = np.empty((len(slices), SLICE_COLUMNS), np.int64)
    for row, part in zip(rows, slices, strict=True):
        row[:BLOCK_COLUMNS] = files[part.path], part.position, part.length_bytes, part.base_offset
        row[BLOCK_COLUMNS:] = part.partition, part.codec, part.raw_bytes, part.from_offset
    return rows


class _Places(NamedTuple):
    """The places of slices in the order of arrival. `shares` has the base offset where there is no cut on one side."""

    ticks: Int64Array
    shares: NDArray[np.float64]


class _ArrivalOrder:
    def __init__(self, ticks: Sequence[Tick]) -> None:
        # A partition that was created after a tick has cut 0 in it.
        self._cuts = np.zeros((len(ticks[-1].cut), len(ticks)), np.int64)
        for column, tick in enumerate(ticks):
            self._cuts[: len(tick.cut), column] = tick.cut

    def merge(self, slices: Int64Array, blocks: Sequence[LoggedBlock]) -> Iterator[tuple[Int64Array, Int64Array]]:
        """Yield all slices in order, as matrices with the index of each slice's tick. Raises MergeError."""
        partitions = np.array([block.partition for block in blocks], np.int64)
        heads = self._locate(partitions, np.array([block.base_offset for block in blocks], np.int64))
        order: list[int] = np.lexsort((heads.shares, heads.ticks)).tolist()
        parts, new_count = [slices], 0
        for number in order:
            if new_count >= MERGED_ROWS:
                # No slice of this block or a later one comes before this block's first.
                rows, places = self._sort(np.concatenate(parts))
                tick, share = heads.ticks[number], heads.shares[number]
                is_before = (places.ticks < tick) | ((places.ticks == tick) & (places.shares < share))
                end = int(np.count_nonzero(is_before))
                parts, new_count = [rows[end:]], 0
                yield rows[:end], places.ticks[:end]
            parts.append(blocks[number].unpack())
            new_count += blocks[number].count
        rows, places = self._sort(np.concatenate(parts))
        yield rows, places.ticks

    def _sort(self, rows: Int64Array) -> tuple[Int64Array, _Places]:
        places = self._locate(rows[:, PARTITION], rows[:, BASE_OFFSET])
        order = np.lexsort((rows[:, BASE_OFFSET], rows[:, PARTITION], places.shares, places.ticks))
        return rows.take(order, axis=0), _Places(places.ticks[order], places.shares[order])

    def _locate(self, partitions: Int64Array, offsets: Int64Array) -> _Places:
        partition_count, tick_count = self._cuts.shape
        by_partition = partitions.argsort(kind="stable")
        numbers, firsts = np.unique(partitions[by_partition], return_index=True)
        edges = pairwise([*firsts.tolist(), len(partitions)])
        ticks = np.empty(len(offsets), np.int64)
        for partition, (first, end) in zip(numbers.tolist(), edges, strict=True):
            rows = by_partition[first:end]
            if not 0 <= partition < partition_count:
                raise MergeError(
                    f"The seal job has a slice of partition {partition}, but the topic has only {partition_count}."
                )
            ticks[rows] = self._cuts[partition].searchsorted(offsets[rows], "right") - 1
        shares = offsets.astype(np.float64)
        inner = np.flatnonzero((ticks >= 0) & (ticks < tick_count - 1))
        cuts = self._cuts[partitions[inner], ticks[inner]]
        next_cuts = self._cuts[partitions[inner], ticks[inner] + 1]
        shares[inner] = (offsets[inner] - cuts) / (next_cuts - cuts)
        return _Places(ticks, shares)


class _SliceReader:
    def __init__(self, paths: Sequence[str]) -> None:
        self._paths = paths
        self._files = {number: CachedFile(Path(path)) for number, path in enumerate(paths)}

    def read(self, rows: Int64Array) -> BatchList:
        """Read and check a matrix of slices, and return the batches that reach their slice's `from_offset`."""
        stored = read_ranges(self._files, rows[:, FILE], rows[:, POSITION], rows[:, LENGTH])
        self._check_lengths(rows, stored)
        spans = _decompress_frames(rows, stored)
        batches = list_batches(spans)
        _check_complete(spans, batches)
        self._check_base_offsets(rows, spans, batches)
        is_needed = batches.compute_last_offsets() >= rows[batches.column("span"), FROM_OFFSET]
        return batches if is_needed.all() else batches.select(is_needed)

    def _check_lengths(self, rows: Int64Array, stored: Spans) -> None:
        lengths = stored.ends - stored.starts
        truncated = np.flatnonzero(lengths != rows[:, LENGTH])
        if len(truncated):
            row = rows[truncated[0]]
            raise MergeError(
                f"Expected {row[LENGTH]} bytes at {self._describe(row)}, but read {lengths[truncated[0]]}."
            )

    def _check_base_offsets(self, rows: Int64Array, spans: Spans, batches: BatchList) -> None:
        """Compare the first batch of each slice with the slice, because the CRC does not cover the base offset."""
        sources, base_offsets = batches.column("span"), batches.column("base_offset")
        is_first = batches.column("position") == spans.starts[sources]
        misplaced = np.flatnonzero(is_first & (base_offsets != rows[sources, BASE_OFFSET]))
        if len(misplaced):
            row = rows[int(sources[int(misplaced[0])])]
            raise MergeError(
                f"The batch at {self._describe(row)} has base offset {base_offsets[misplaced[0]]} instead of"
                f" {row[BASE_OFFSET]}."
            )

    def _describe(self, row: Int64Array) -> str:
        return f"byte {row[POSITION]} of {self._paths[int(row[FILE])]}"


def _decompress_frames(rows: Int64Array, stored: Spans) -> Spans:
    """Return the batches of each slice. Raises BatchError."""
    frames: list[int] = np.flatnonzero(rows[:, CODEC]).tolist()
    if not frames:
        return stored
    data = memoryview(stored.data)
    starts, ends = stored.starts.copy(), stored.ends.copy()
    has_plain_slices = len(frames) < len(rows)
    parts: list[Buffer] = [data] if has_plain_slices else []
    position = sum(map(len, parts))
    for row in frames:
        raw = decompress(Compression(int(rows[row, CODEC])), data[starts[row] : ends[row]], int(rows[row, RAW_BYTES]))
        parts.append(raw)
        starts[row] = position
        position += len(raw)
        ends[row] = position
    return Spans(b"".join(parts), starts, ends)


def _check_complete(spans: Spans, batches: BatchList) -> None:
    """Raise the BatchError of the first damaged batch, unless the listed batches fill all spans."""
    if batches.column("length_bytes").sum() == (spans.ends - spans.starts).sum():
        return
    for start, end in zip(spans.starts.tolist(), spans.ends.tolist(), strict=True):
        list(iter_checked_batches(batches.data[start:end]))
    raise MergeError("The CRC of a batch was wrong at first, but right when it was computed again from the same bytes.")
