"""Index of a partition's aborted transactions, for read_committed consumers. Does no I/O.

Each row holds a producer id, the transaction's first offset, the offset of its abort marker, and the last stable offset
after that marker. Rows are ordered by marker offset. No later transaction begins below a row's last stable offset, so
two binary searches find the transactions that overlap a read.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, Self

import numpy as np

from store.encoding.int_columns import pack_columns, unpack_columns
from store.records.aborted_transactions import AbortedRanges
from store.records.batches import TRANSACTIONAL, BatchHeader

from ..api.partitions import AbortedRange

CHUNK_ROWS: Final = 4_096
COLUMNS: Final = 4


class AbortedTransactions:
    """Aborted transactions in columns. One thread adds rows, and any thread may read them.

    Each chunk of `CHUNK_ROWS` rows is encoded for checkpoints only once, when it becomes full.
    """

    __slots__ = ("_firsts", "_lasts", "_packed", "_producers", "_snapshot", "_stable")

    def __init__(self, columns: "Sequence[array[int]] | None" = None, packed: Iterable[bytes] = ()) -> None:
        self._producers, self._firsts, self._lasts, self._stable = columns or [array("q") for _ in range(COLUMNS)]
        self._packed = list(packed)
        self._snapshot: tuple[bytes, ...] = ()

    def __len__(self) -> int:
        return len(self._lasts)

    def ends_at_or_after(self, offset: int) -> bool:
        return self._lasts[-1] >= offset if self._lasts else False

    def add(self, aborted: AbortedRange, stable_end: int) -> None:
        """Add an aborted transaction. `stable_end` is the last stable offset after its abort marker."""
        assert not self._lasts or aborted.last_offset > self._lasts[-1], (
            f"{aborted} does not follow the last abort marker, at offset {self._lasts[-1]}."
        )
        for column, value in zip(self._columns, (*aborted, stable_end), strict=True):
            column.append(value)
        self._snapshot = ()
        if not len(self) % CHUNK_ROWS:
            self._packed.append(self._pack(len(self) - CHUNK_ROWS, len(self)))

    def find_overlapping(self, offset: int, end_offset: int) -> list[AbortedRange]:
        """Return the aborted transactions with records or a marker in [offset, end_offset), by first offset."""
        row_count = len(self._stable)
        first = bisect_left(self._lasts, offset, 0, row_count)
        if first == row_count:
            return []
        end = min(bisect_left(self._stable, end_offset, first, row_count) + 1, row_count)
        # While one transaction stays open for a long time, thousands of later ones may begin and abort.
        rows = first + np.flatnonzero(np.array(self._firsts[first:end], np.int64) < end_offset)
        found = [AbortedRange(self._producers[row], self._firsts[row], self._lasts[row]) for row in rows.tolist()]
        return sorted(found, key=lambda one: one.first_offset)

    def drop_before(self, offset: int) -> Self:
        """Return an index without the full chunks below `offset`. Other threads may continue to read this one."""
        if not (count := bisect_left(self._lasts, offset) // CHUNK_ROWS):
            return self
        return type(self)([column[count * CHUNK_ROWS :] for column in self._columns], self._packed[count:])

    def snapshot(self) -> tuple[bytes, ...]:
        """Serialize the index as chunks of `CHUNK_ROWS` rows. The last chunk is prefixed with its row count."""
        if len(self) and not self._snapshot:
            rest = len(self) % CHUNK_ROWS
            self._snapshot = *self._packed, rest.to_bytes(2, "big") + self._pack(len(self) - rest, len(self))
        return self._snapshot

    @classmethod
    def from_snapshot(cls, chunks: tuple[bytes, ...]) -> Self:
        columns = [array("q") for _ in range(COLUMNS)]
        for index, chunk in enumerate(chunks):
            is_last = index == len(chunks) - 1
            count = int.from_bytes(chunk[:2], "big") if is_last else CHUNK_ROWS
            rows = unpack_columns(chunk[2:] if is_last else chunk, (count, COLUMNS))
            for column, values in zip(columns, rows.T, strict=True):
                column.frombytes(values.tobytes())
        return cls(columns, chunks[:-1])

    @property
    def _columns(self) -> "tuple[array[int], array[int], array[int], array[int]]":
        return self._producers, self._firsts, self._lasts, self._stable

    def _pack(self, first: int, end: int) -> bytes:
        return pack_columns(np.column_stack([np.array(column[first:end], np.int64) for column in self._columns]))


def pack_aborted(rows: Sequence[AbortedRange]) -> bytes:
    """Encode aborted transactions compactly, after their count. No rows take no bytes."""
    return len(rows).to_bytes(4, "big") + pack_columns(np.array(rows, np.int64)) if rows else b""


def unpack_aborted(packed: bytes) -> list[AbortedRange]:
    shape = int.from_bytes(packed[:4], "big"), len(AbortedRange._fields)
    return [AbortedRange(*row) for row in unpack_columns(packed[4:], shape).tolist()]


class TransactionSnapshot(NamedTuple):
    """A partition's last stable offset and aborted transactions at one point in time."""

    stable_end: int
    aborted: AbortedTransactions

    def find_hidden(self, offset: int, end_offset: int) -> "HiddenBatches":
        return HiddenBatches(self.stable_end, AbortedRanges(self.aborted.find_overlapping(offset, end_offset)))


class HiddenBatches(NamedTuple):
    """Identifies the batches in an offset range that are invisible because their transaction is aborted or open."""

    stable_end: int
    aborted: AbortedRanges

    def is_hidden(self, header: BatchHeader) -> bool:
        if not header.attributes & TRANSACTIONAL:
            return False
        return header.base_offset >= self.stable_end or self.aborted.is_aborted(header.producer_id, header.base_offset)
