"""External merge sort of events with their payload, from sorted chunks in memory or spilled to disk.

A chunk is a sorted batch of records (columns of `format.record_schema`), divided into pieces of at most PIECE_EVENTS
rows and about PIECE_BYTES bytes. The first chunks stay in memory, up to a limit. Later ones go to scratch files (Arrow
IPC with lz4) and are read one piece at a time. The merge holds one piece for each chunk that overlaps others in time;
chunks that do not overlap share a cursor. A merge may stop at a timestamp, and a later one continues from there.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from ..limits.job_buffers import scale_buffer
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
        self._next_row = 0
        self.memory_bytes = batch.nbytes if spill is None else 0
        self._piece_rows = max(1, min(PIECE_EVENTS, scale_buffer(PIECE_BYTES) * batch.num_rows // max(1, batch.nbytes)))
        self._in_memory: pa.RecordBatch | None = batch if spill is None else None
        self._piece: tuple[int, pa.RecordBatch] | None = None
        self._reader: CachedHandle[pa.ipc.RecordBatchFileReader] = CachedHandle()
        self.span = TimeRange(first_ms=int(keys.timestamps[0]), end_ms=int(keys.timestamps[-1]) + 1)
        if spill is not None:
            self._write(batch, spill)

    @property
    def is_consumed(self) -> bool:
        return self._next_row == self._row_count

    def blocks(self, last_ms: int | None) -> Iterator[Block]:
        """Consume the events up to `last_ms`, or all, with a column of row ids that combine chunk number and row.

        Afterwards `span` covers only the remaining events.
        """
        while not self.is_consumed:
            skipped = self._next_row % self._piece_rows
            keys = extract_keys(self._piece_at(self._next_row - skipped))
            end = len(keys) if last_ms is None else int(keys.timestamps.searchsorted(last_ms, "right"))
            if end > skipped:
                first = (self._number << ROW_BITS) | self._next_row
                ids = Column(np.arange(first, first + end - skipped, dtype=np.int64))
                at = slice(skipped, end)
                yield Block(keys.timestamps[at], keys.partitions[at], keys.offsets[at], {ROW_ID: ids})
                self._next_row += end - skipped
            if end < len(keys):
                self.span = TimeRange(first_ms=int(keys.timestamps[max(end, skipped)]), end_ms=self.span.end_ms)
                return
        self._in_memory = self._piece = None
        self.memory_bytes = 0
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
        with path.open("wb") as file, pa.ipc.new_file(file, batch.schema, options=options) as writer:
            for start in range(0, batch.num_rows, self._piece_rows):
                writer.write_batch(batch.slice(start, self._piece_rows))


def merge_chunks(chunks: Sequence[SortedChunk], last_ms: int | None = None) -> Iterator[pa.RecordBatch]:
    """Consume the events of sorted chunks up to `last_ms`, or all of them, and yield them in event order.

    Each chunk's index must be its number.
    """
    due = [chunk for chunk in chunks if not chunk.is_consumed and (last_ms is None or chunk.span.first_ms <= last_ms)]
    chains = group_into_chains([chunk.span for chunk in due])
    for block in merge(_read_chain([due[i] for i in chain], last_ms) for chain in chains):
        yield _gather_rows(chunks, np.asarray(block.columns[ROW_ID].values, np.int64))


def _read_chain(chunks: Sequence[SortedChunk], last_ms: int | None) -> Iterator[Block]:
    for chunk in chunks:
        yield from chunk.blocks(last_ms)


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
