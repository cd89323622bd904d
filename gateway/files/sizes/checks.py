"""Applies `ReadOptions.decoded_bytes_max` to an upload: once before it is opened, and to each batch of its rows."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Iterator
from typing import Final

import numpy as np
import pyarrow as pa

from ..decompression import DecompressingReader, Source
from ..errors import FileError, FileTooLargeError
from ..options import ReadOptions
from ..tables import TableReader
from .arrow_ipc import charge_arrow
from .arrow_values import value_sizes
from .budget import DAMAGE_ERRORS, SizeBudget, make_too_large_error
from .json_text import check_json_text
from .parquet import charge_parquet
from .workbook import check_workbook

SLICE_BYTES: Final = 4 << 20
SCANNED_FACTOR: Final = 16
"""Rows that are scanned but not kept, for a preview or before `rows=`, may take this many times the limit."""


def check_decoded_size(source: Source, file_format: str, options: ReadOptions) -> None:
    """Reject a file that would take too much memory to open. `file_format` is a `FileFormat` value.

    CSV needs no check here, because `DecompressingReader` limits its bytes and it is read in blocks. Raises:
    FileTooLargeError, FileError.
    """
    if options.decoded_bytes_max is None or file_format == "table":
        return
    with DecompressingReader(source, options) as unpacked:
        content = source if isinstance(source, bytes) and not unpacked.is_compressed else unpacked.read()
    if file_format in {"json", "line protocol"}:
        check_json_text(content, options.decoded_bytes_max)
        return
    if file_format == "workbook":
        check_workbook(content, options.decoded_bytes_max)
        return
    try:
        (charge_parquet if file_format == "parquet" else charge_arrow)(content, SizeBudget(options.decoded_bytes_max))
    except (*DAMAGE_ERRORS, pa.ArrowException) as error:
        raise FileError(f"the file is damaged: {error if isinstance(error, ValueError) else repr(error)}") from error


def limit_table(table: TableReader, options: ReadOptions) -> TableReader:
    if options.decoded_bytes_max is None:
        return table
    return _BoundedTable(table, options.decoded_bytes_max, options.bytes_max or options.decoded_bytes_max)


class _BoundedTable:
    """Yields the rows in slices of a few MiB, because each record repeats the column names and escapes its text."""

    def __init__(self, table: TableReader, decoded_bytes_max: int, row_bytes_max: int) -> None:
        self.names, self.is_typed, self.decimal, self.spare = table.names, table.is_typed, table.decimal, table.spare
        self.title_rows = table.title_rows
        self._table = table
        self._decoded_bytes_max = decoded_bytes_max
        self._row_bytes_max = row_bytes_max

    def locate_row(self, row: int) -> str:
        return self._table.locate_row(row)

    def batches(self) -> Iterator[pa.RecordBatch]:
        name_bytes = sum(len(name.encode()) for name in self.names)
        scanned_bytes = first_row = 0
        for batch in self._table.batches():
            sizes = sum(map(value_sizes, batch.columns), np.full(batch.num_rows, float(name_bytes)))
            if sizes.max(initial=0) > self._row_bytes_max:
                location = self.locate_row(first_row + int(sizes.argmax()))
                raise FileTooLargeError(f"the row decodes to more than {self._row_bytes_max} bytes", location)
            scanned_bytes += int(sizes.sum())
            if scanned_bytes > SCANNED_FACTOR * self._decoded_bytes_max:
                raise make_too_large_error(self._decoded_bytes_max)
            starts: list[int] = np.unique(sizes.cumsum() // SLICE_BYTES, return_index=True)[1].tolist()
            for start, end in zip(starts, [*starts[1:], batch.num_rows], strict=False):
                yield batch.slice(start, end - start)
            first_row += batch.num_rows
