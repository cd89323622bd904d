"""Page-level Parquet reader for `_value`, which is most of a run, so that a few rows do not cost a whole row group.

Runs have no page index, so pages are found by following their headers. All headers of a row group are read and compared
with the footer, because a damaged count in one would assign the values of later pages to the wrong rows. Arrow reads
pages of any other kind than PLAIN with zstd, and everything if the C extension is not built.
"""

# pyarrow's type stubs are incomplete.
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import numpy as np

from .. import kernel
from ..closed_files import ClosedFile, SparseFile
from ..errors import DamagedRunError
from ..limits.nonblocking import before_long_work
from ..model.blocks import Int64Array
from ..model.byte_spans import Spans
from .format import LEAF_EVENTS
from .parquet_pages import (
    DATA_PAGE,
    DECODE_ERRORS,
    PAGE_MAX,
    PLAIN,
    Chunk,
    DataPage,
    parse_header,
    split_levels,
)

if TYPE_CHECKING:
    import pyarrow.parquet as pq

VALUE: Final = "_value"
HEADER_BYTES_MAX: Final = 128
# The size at which the writer ends a page.
PAGE_BYTES: Final = 1 << 20
# A remote chunk is read in small requests only if it is large, and a few rows in a small share of its pages are wanted.
SPARSE_CHUNK_BYTES_MIN: Final = 2 << 20
SPARSE_ROWS_MAX: Final = 32
SPARSE_SHARE_MAX: Final = 1 / 4


class ValuePageReader:
    """Reads the pages for some rows of one row group. Its methods block, and raise DamagedRunError."""

    def __init__(self, file: ClosedFile, chunk: pq.ColumnChunkMetaData, rows: Int64Array) -> None:
        self._chunk = chunk
        self._read = file.read_exact if _is_sparse(chunk, rows) and isinstance(file, SparseFile) else file.read

    def list_pages(self) -> Sequence[DataPage]:
        """List the chunk's pages in order, or none if Arrow must read it."""
        before_long_work()
        chunk, pages, row = self._chunk, list[DataPage](), 0
        if kernel.compiled is None or chunk.compression != "ZSTD" or chunk.has_dictionary_page:
            return ()
        at, end = chunk.data_page_offset, chunk.data_page_offset + chunk.total_compressed_size
        while at < end:
            data = self._read_bytes(at, HEADER_BYTES_MAX)
            try:
                head, header_bytes = parse_header(data, 0)
            except DamagedRunError:
                return ()
            if not isinstance(details := head.get(5), dict) or (head.get(1), details.get(2)) != (DATA_PAGE, PLAIN):
                return ()
            sizes = [one for one in (details.get(1), head.get(3), head.get(2)) if isinstance(one, int)]
            if len(sizes) < 3 or not 0 < min(sizes) <= max(sizes) <= PAGE_MAX:
                return ()
            pages.append(DataPage(row, row + sizes[0], PLAIN, at + header_bytes, sizes[1], sizes[2], None))
            row, at = row + sizes[0], at + header_bytes + sizes[1]
        if (row, at) != (chunk.num_values, end):
            raise DamagedRunError(
                f"The pages of column {VALUE} have {row} rows and end at byte {at}, but the footer says"
                f" {chunk.num_values} rows and byte {end}."
            )
        return pages

    def read(self, page: DataPage) -> Spans:
        assert kernel.compiled is not None, "pages are decoded only with the C extension"
        before_long_work()
        packed, count = memoryview(self._read_bytes(page.start, page.packed_bytes)), page.end - page.first
        whole = np.frombuffer(Chunk(VALUE, True, page.start, packed, [page]).decompress([page]), np.uint8)
        try:
            is_null, plain = split_levels(whole, count, has_levels=True)
        except DECODE_ERRORS as error:
            raise DamagedRunError(f"Cannot decode a page of column {VALUE}: {error}") from error
        present = np.empty((2, count - (0 if is_null is None else np.count_nonzero(is_null))), np.int64)
        if not kernel.compiled.plain_spans(plain.data, *present):
            raise DamagedRunError(f"A page of column {VALUE} does not consist of {present.shape[1]} values.")
        ranges = np.full((2, count), -1, np.int64)
        ranges[:, slice(None) if is_null is None else ~is_null] = present
        return Spans(plain.data, *ranges)

    def _read_bytes(self, position: int, length: int) -> bytes:
        try:
            return self._read(position, length)
        except OSError as error:
            raise DamagedRunError(f"Cannot read a page from disk: {error}") from error


def _is_sparse(chunk: pq.ColumnChunkMetaData, rows: Int64Array) -> bool:
    if len(rows) > SPARSE_ROWS_MAX or chunk.total_compressed_size < SPARSE_CHUNK_BYTES_MIN:
        return False
    page_count = max(chunk.total_uncompressed_size // PAGE_BYTES, chunk.num_values // LEAF_EVENTS)
    return len({*(rows * page_count // max(1, chunk.num_values)).tolist()}) <= SPARSE_SHARE_MAX * page_count
