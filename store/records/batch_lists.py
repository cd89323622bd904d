"""Checks many record batches at once, and lists their headers as columns instead of one object for each."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple, Self

import numpy as np

from .. import kernel
from ..errors import BatchError
from ..model.blocks import BoolArray, Int64Array
from ..model.byte_spans import Spans
from .batches import BatchHeader, check_crc, split_batches

HEADER_FIELDS: Final = len(BatchHeader._fields)
COLUMNS: Final = (*BatchHeader._fields, "position", "span")


class BatchList(NamedTuple):
    """Batches with a valid CRC. Each has a row of `COLUMNS`: its header, its position in `data`, and its span."""

    data: memoryview
    rows: Int64Array

    @property
    def headers(self) -> Int64Array:
        return self.rows[:, :HEADER_FIELDS]

    def column(self, name: str) -> Int64Array:
        return self.rows[:, COLUMNS.index(name)]

    def compute_last_offsets(self) -> Int64Array:
        return self.column("base_offset") + self.column("last_offset_delta")

    def select(self, rows: BoolArray | slice) -> Self:
        return self._replace(rows=self.rows[rows])


def list_batches(spans: Spans) -> BatchList:
    """List the consecutive batches of each span, up to the span's end or its first damaged batch.

    `iter_checked_batches` raises the specific error for a span that is not listed completely.
    """
    data = memoryview(spans.data)
    if kernel.compiled is not None:
        rows = np.frombuffer(kernel.compiled.list_batches(*spans), np.int64)
        return BatchList(data, rows.reshape(-1, len(COLUMNS)))
    fields: list[int] = []
    for span, (start, end) in enumerate(zip(spans.starts.tolist(), spans.ends.tolist(), strict=True)):
        with suppress(BatchError):
            for position, header in iter_checked_batches(data[start:end]):
                fields += (*header, start + position, span)
    return BatchList(data, np.array(fields, np.int64).reshape(-1, len(COLUMNS)))


def iter_checked_batches(batches: memoryview) -> Iterator[tuple[int, BatchHeader]]:
    """Yield (position, header) as `split_batches` does, and verify each CRC. Raises BatchError."""
    for position, header in split_batches(batches):
        check_crc(batches[position : position + header.length_bytes], header)
        yield position, header
