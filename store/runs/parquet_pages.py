"""Page-level Parquet reader for numeric columns, for queries that need only part of a row group.

Arrow can read only entire row groups. This reader supports just what runs use: version 1 data pages with zstd, and
nullable numbers encoded as PLAIN or DELTA_BINARY_PACKED (https://parquet.apache.org/docs/file-format/data-pages/).
Arrow reads everything else, and everything if the C extension is not built.
"""

# pyarrow's type stubs are incomplete.
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import cramjam
import numpy as np

from .. import kernel
from ..closed_files import ClosedFile
from ..encoding.varints import read_unsigned_varint, read_varint
from ..errors import CorruptBatchError, DamagedRunError
from ..model.blocks import BoolArray, Column, Int64Array
from .parquet_schema import get_parquet_schema
from .timestamp_units import US_PER_MS, microsecond_columns

if TYPE_CHECKING:
    import pyarrow.parquet as pq

PAGE_MAX: Final = 1 << 26
"""The limit on both the number of values and the number of bytes in a page."""
DATA_PAGE: Final = 0
PLAIN, DELTAS = 0, 5
TYPES: Final = frozenset(("INT64", "DOUBLE"))
DECODE_ERRORS: Final = (cramjam.DecompressionError, CorruptBatchError, IndexError, ValueError)


Plain = np.ndarray[tuple[int], np.dtype[np.uint8]]
Field = int | bytes | dict[int, "Field"]


class DataPage(NamedTuple):
    """A data page: its rows [first, end) in the row group, its location in the file, and its maximum if known.

    `greatest` is meaningful only for integer columns.
    """

    first: int
    end: int
    has_deltas: bool
    start: int
    packed_bytes: int
    plain_bytes: int
    greatest: int | None


class NumericPageReader:
    """Thread-safe reader of numeric pages from a file that it does not own. Timestamps are returned in ms."""

    def __init__(self, file: ClosedFile, metadata: pq.FileMetaData) -> None:
        self._file = file
        self._metadata = metadata
        self._in_microseconds = microsecond_columns(metadata)
        schema = get_parquet_schema(metadata)
        self._columns = {
            column.path: (at, column.physical_type == "DOUBLE", column.max_definition_level)
            for at in range(metadata.num_columns)
            if (column := schema.column(at)).physical_type in TYPES and column.max_repetition_level == 0
        }

    def pages(self, group: int, name: str) -> Sequence[DataPage]:
        """List a column chunk's pages in order, or none if Arrow must read it. Raises DamagedRunError."""
        pages = self._chunk(group, name)[1]
        if name not in self._in_microseconds:
            return pages
        return [one if one.greatest is None else DataPage(*one[:-1], one.greatest // US_PER_MS) for one in pages]

    def read(self, name: str, page: DataPage) -> Column:
        """Read and decode one page of a column. Raises DamagedRunError."""
        return self._decode(name, self._bytes_at(page.start, page.packed_bytes), [page])

    def read_all(self, group: int, name: str) -> Column | None:
        """Decode an entire column chunk, or return None if Arrow must read it. Raises DamagedRunError."""
        chunk, pages = self._chunk(group, name)
        return self._decode(name, chunk, pages) if pages else None

    def _chunk(self, group: int, name: str) -> tuple[bytes, Sequence[DataPage]]:
        """Read a column chunk's bytes and list its pages. The list is empty if the chunk is not supported."""
        if kernel.compiled is None or name not in self._columns:
            return b"", ()
        known = self._metadata.row_group(group).column(self._columns[name][0])
        start, size = known.data_page_offset, known.total_compressed_size
        if known.compression != "ZSTD" or known.has_dictionary_page or not 0 < size <= PAGE_MAX:
            return b"", ()
        chunk = self._bytes_at(start, size)
        found = kernel.compiled.pages(chunk, start)
        pages = list_pages(chunk, start) if found is None else [DataPage(*page) for page in found]
        rows = pages[-1].end if pages else 0
        if pages and (rows != known.num_values or len(chunk) != size):
            raise DamagedRunError(
                f"Column {name} has {rows} values in row group {group}, but the footer says {known.num_values}."
            )
        return chunk, pages

    def _decode(self, name: str, data: bytes, pages: Sequence[DataPage]) -> Column:
        """Decode consecutive pages into one column. `data` must end with the last page."""
        _, is_double, level = self._columns[name]
        start, first = pages[-1].start + pages[-1].packed_bytes - len(data), pages[0].first
        packed = [memoryview(data)[page.start - start :][: page.packed_bytes] for page in pages]
        values, nulls, at = np.empty(pages[-1].end - first, np.int64), list[tuple[slice, BoolArray]](), 0
        try:
            plain = decompress_pages(packed, sum(page.plain_bytes for page in pages))
            for page in pages:
                rows = slice(page.first - first, page.end - first)
                is_null = _read_page(plain[at : at + page.plain_bytes], page.has_deltas, level > 0, values[rows])
                if is_null is not None:
                    nulls.append((rows, is_null))
                at += page.plain_bytes
        except DECODE_ERRORS as error:
            raise DamagedRunError(f"Cannot decode a page of column {name}: {error}") from error
        if name in self._in_microseconds:
            values //= US_PER_MS
        mask = np.zeros(len(values) if nulls else 0, np.bool_)
        for rows, is_null in nulls:
            mask[rows] = is_null
        return Column(values.view(np.float64) if is_double else values, mask if nulls else None)

    def _bytes_at(self, start: int, count: int) -> bytes:
        try:
            return self._file.read(start, count)
        except OSError as error:
            raise DamagedRunError(f"Cannot read a page from disk: {error}") from error


def list_pages(chunk: bytes, start: int) -> Sequence[DataPage]:
    """List the pages of a column chunk, or none if one is unsupported. Raises DamagedRunError.

    This is the Python twin of the C extension's `pages`.
    """
    found, at, rows = list[DataPage](), 0, 0
    while at < len(chunk):
        head, at = parse_header(chunk, at)
        kind, plain_bytes, packed_bytes, data = (head.get(number) for number in (1, 2, 3, 5))
        count, encoding = (data.get(1), data.get(2)) if isinstance(data, dict) else (None, None)
        if kind != DATA_PAGE or encoding not in {PLAIN, DELTAS}:
            return ()
        sizes = [one for one in (count, packed_bytes, plain_bytes) if isinstance(one, int) and 0 <= one <= PAGE_MAX]
        if len(sizes) < 3 or not isinstance(data, dict):
            raise DamagedRunError(f"The page at byte {start + at} has an invalid header.")
        found.append(
            DataPage(rows, rows + sizes[0], encoding == DELTAS, start + at, sizes[1], sizes[2], _greatest(data))
        )
        rows, at = rows + sizes[0], at + sizes[1]
    if at != len(chunk):
        raise DamagedRunError(
            f"The pages end at byte {start + at}, but their column chunk ends at byte {start + len(chunk)}."
        )
    return found


def _greatest(data: dict[int, Field]) -> int | None:
    statistics = data.get(5)
    stored = statistics.get(5) if isinstance(statistics, dict) else None
    return int.from_bytes(stored, "little", signed=True) if isinstance(stored, bytes) else None


def decompress_pages(packed: Sequence[memoryview], size: int) -> Plain:
    """Decompress pages into one array. Concatenated zstd frames form one stream, which saves setup costs."""
    plain = np.empty(size, np.uint8)
    if (found := cramjam.zstd.decompress_into(b"".join(packed), plain.data)) != size:
        raise ValueError(f"it decompresses to {found} bytes instead of {size}")
    return plain


def split_levels(plain: Plain, count: int, *, has_levels: bool) -> tuple[BoolArray | None, Plain]:
    """Split a decompressed data page into its null mask, which is None if not needed, and its encoded values."""
    if not has_levels:
        return None, plain
    levels_end = 4 + int.from_bytes(plain.data[:4], "little")
    return _nulls(plain[4:levels_end].tobytes(), count), plain[levels_end:]


def _read_page(plain: Plain, has_deltas: bool, has_levels: bool, values: Int64Array) -> BoolArray | None:
    """Decode a decompressed page into `values`, with 0 for nulls. Return the null mask, or None if not needed."""
    is_null, plain = split_levels(plain, len(values), has_levels=has_levels)
    if is_null is None:
        _read_values(plain, has_deltas, values)
        return None
    present = np.empty(len(values) - int(is_null.sum()), np.int64)
    _read_values(plain, has_deltas, present)
    values[is_null] = 0
    values[~is_null] = present
    return is_null


def _read_values(plain: Plain, has_deltas: bool, values: Int64Array) -> None:
    """Decode a page's non-null values into `values`. Doubles are copied as their raw bits."""
    assert kernel.compiled is not None, "pages are decoded only with the C extension"
    if has_deltas:
        if not kernel.compiled.deltas(plain.data, values):
            raise ValueError(f"it does not contain {len(values)} delta-encoded values")
    elif len(plain) != 8 * len(values):
        raise ValueError(f"it has {len(plain)} bytes for {len(values)} numbers")
    else:
        values[:] = plain.view("<i8")


def _nulls(levels: bytes, count: int) -> BoolArray | None:
    """Decode one-bit definition levels (RLE or bit-packed) to a null mask. None means that nothing is null."""
    parts, at, have = list[BoolArray](), 0, 0
    while have < count:
        head, at = read_unsigned_varint(levels, at, len(levels))
        if head & 1:
            packed = np.frombuffer(levels, np.uint8, head >> 1, at)
            parts.append(np.unpackbits(packed, bitorder="little") == 0)
            at += head >> 1
        else:
            if levels[at] and not have and head >> 1 >= count:
                return None
            parts.append(np.full(min(head >> 1, count), not levels[at]))
            at += 1
        have += len(parts[-1])
    return np.concatenate(parts)[:count]


# A page header is a struct in Thrift's compact protocol.


def parse_header(data: bytes, at: int) -> tuple[dict[int, Field], int]:
    """Parse a page header, and return its fields by number and its end position. Raises DamagedRunError."""
    try:
        return _struct(data, at)
    except (CorruptBatchError, IndexError, KeyError, RecursionError) as error:
        raise DamagedRunError("Cannot decode a page header.") from error


def _struct(data: bytes, at: int) -> tuple[dict[int, Field], int]:
    found, number = dict[int, Field](), 0
    while kind := data[at]:
        at += 1
        if kind >> 4:
            number += kind >> 4
        else:
            number, at = read_varint(data, at, len(data), 64)
        match kind & 15:
            case 1 | 2:
                found[number] = kind & 15 == 1
            case 3:
                found[number], at = data[at], at + 1
            case 4 | 5 | 6:
                found[number], at = read_varint(data, at, len(data), 64)
            case 8:
                length, at = read_unsigned_varint(data, at, len(data), 64)
                found[number], at = data[at : at + length], at + length
            case 12:
                found[number], at = _struct(data, at)
            case _:
                raise KeyError(kind)
    return found, at + 1
