"""External merge sort of events with their payload, from sorted chunks in memory or spilled to disk.

A chunk is a sorted batch of records (columns of `format.record_schema`), divided into pieces of at most PIECE_EVENTS
rows and about PIECE_BYTES bytes. The first chunks stay in memory, up to a limit. Later ones go to scratch files (Arrow
IPC with lz4) and are read one piece at a time. The merge holds one piece for each chunk that overlaps others in time;
chunks that do not overlap share a cursor.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from ..limits.open_files import CachedHandle
from ..model.block_merge import group_into_chains, merge
from ..model.blocks import Block, Column, Int64Array
from ..model.events import TimeRange
from .format import extract_keys

if TYPE_CHECKING:
    import pyarrow as pa

PIECE_EVENTS = 8192
PIECE_BYTES = 1 << 20
ROW_ID = "_row"
ROW_BITS = 40


class SortedChunk:
    """A sorted chunk of events that is read forwards, one piece at a time."""

    def __init__(self, batch: pa.RecordBatch, number: int, spill: Path | None) -> None:
        keys = extract_keys(batch)
        self._number = number
        self._path = spill
        self._row_count = batch.num_rows
        self._piece_rows = max(1, min(PIECE_EVENTS, PIECE_BYTES * batch.num_rows // max(1, batch.nbytes)))
        self._in_memory: pa.RecordBatch | None = batch if spill is None else None
        self._piece: tuple[int, pa.RecordBatch] | None = None
        self._reader: CachedHandle[pa.ipc.RecordBatchFileReader] = CachedHandle()
        self.span = TimeRange(first_ms=int(keys.timestamps[0]), end_ms=int(keys.timestamps[-1]) + 1)
        if spill is not None:
            self._write(batch, spill)

    def blocks(self) -> Iterator[Block]:
        """Yield the chunk's events, with a column of row ids that combine the chunk number and the row."""
        for start in range(0, self._row_count, self._piece_rows):
            keys = extract_keys(self._piece_at(start))
            first = (self._number << ROW_BITS) | start
            ids = Column(np.arange(first, first + len(keys), dtype=np.int64))
            yield Block(keys.timestamps, keys.partitions, keys.offsets, {ROW_ID: ids})
        self._in_memory = self._piece = None
        self._reader.release()

    def rows(self, first: int, end: int) -> pa.RecordBatch:
        """Return the chunk's rows [first, end), which must be in the piece that `blocks` yielded last."""
        start = first // self._piece_rows * self._piece_rows
        assert end - start <= self._piece_rows, f"rows [{first}, {end}) lie in more than one piece"
        return self._piece_at(start).slice(first - start, end - first)

    def _piece_at(self, start: int) -> pa.RecordBatch:
        if self._in_memory is not None:
            return self._in_memory.slice(start, self._piece_rows)
        if self._piece is None or self._piece[0] != start:
            import pyarrow as pa

            options = pa.ipc.IpcReadOptions(use_threads=False)
            reader = self._reader.get(lambda: pa.ipc.open_file(pa.OSFile(str(self._path), "r"), options=options))
            self._piece = (start, reader.get_batch(start // self._piece_rows))
        return self._piece[1]

    def _write(self, batch: pa.RecordBatch, path: Path) -> None:
        import pyarrow as pa

        options = pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)
        with pa.OSFile(str(path), "wb") as file, pa.ipc.new_file(file, batch.schema, options=options) as writer:
            for start in range(0, batch.num_rows, self._piece_rows):
                writer.write_batch(batch.slice(start, self._piece_rows))


def merge_chunks(chunks: Sequence[SortedChunk]) -> Iterator[tuple[Block, pa.RecordBatch]]:
    """Merge sorted chunks in event order, yielding each block of event keys with its full records."""
    cursors = [_read_chain([chunks[i] for i in chain]) for chain in group_into_chains([chunk.span for chunk in chunks])]
    for block in merge(cursors):
        yield block, _gather_rows(chunks, np.asarray(block.columns[ROW_ID].values, np.int64))


def _read_chain(chunks: Sequence[SortedChunk]) -> Iterator[Block]:
    for chunk in chunks:
        yield from chunk.blocks()


def _gather_rows(chunks: Sequence[SortedChunk], ids: Int64Array) -> pa.RecordBatch:
    import pyarrow as pa

    numbers, rows = ids >> ROW_BITS, ids & ((1 << ROW_BITS) - 1)
    # Each chunk is sorted and consumed forwards, so its rows in a block are one contiguous range.
    counts = np.bincount(numbers)
    found: list[int] = np.flatnonzero(counts).tolist()
    if len(found) == 1:
        return chunks[found[0]].rows(int(rows[0]), int(rows[0]) + len(rows))
    firsts = np.full(len(counts), 1 << ROW_BITS, np.int64)
    np.minimum.at(firsts, numbers, rows)
    parts = [chunks[number].rows(int(firsts[number]), int(firsts[number] + counts[number])) for number in found]
    at = rows + (counts.cumsum() - counts - firsts)[numbers]
    # Combine the parts first, because `take` is slow on chunked columns.
    combined = pa.Table.from_batches(parts).combine_chunks().to_batches()[0]
    return combined.take(pa.array(at, pa.int64()))
