"""Page-level Parquet reader for dictionary-encoded columns: strings, keys and partitions.

It reads a row group's dictionary without its rows, and translates codes while it decodes them. It supports what runs
use: a PLAIN dictionary page followed by version 1 data pages in RLE_DICTIONARY, all with zstd. Strings continue in
PLAIN data pages if their dictionary grew too large. Arrow reads everything else, and everything if the C extension is
not built.
"""

# pyarrow's type stubs are incomplete.
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from .. import kernel
from ..closed_files import ClosedFile
from ..errors import DamagedRunError
from ..model.blocks import BoolArray, Int32Array
from ..model.byte_spans import Spans
from ..model.dictionaries import StringTable, encode_spans
from .parquet_pages import (
    DATA_PAGE,
    DECODE_ERRORS,
    PAGE_MAX,
    PLAIN,
    Plain,
    decompress_pages,
    parse_header,
    split_levels,
)
from .parquet_schema import get_parquet_schema

if TYPE_CHECKING:
    import pyarrow.parquet as pq

DICTIONARY_PAGE: Final = 2
RLE_DICTIONARY: Final = 8
# The header field that describes each supported kind of page.
DETAIL_FIELDS: Final = {DICTIONARY_PAGE: 7, DATA_PAGE: 5}


class _PackedPage(NamedTuple):
    value_count: int
    plain_bytes: int
    packed: memoryview
    is_coded: bool


@dataclass(frozen=True, slots=True)
class DictionaryChunk:
    """The compressed pages of one column in one row group. Its methods raise DamagedRunError."""

    name: str
    is_text: bool
    has_levels: bool
    dictionary_page: _PackedPage
    data_pages: Sequence[_PackedPage]

    @property
    def text_bytes(self) -> int:
        """An upper bound on the size of the strings."""
        return sum(page.plain_bytes for page in (self.dictionary_page, *self.data_pages) if not page.is_coded)

    @property
    def is_coded(self) -> bool:
        """Whether the dictionary page has all values."""
        return all(page.is_coded for page in self.data_pages)

    def read_strings(self, strings: StringTable) -> Int32Array:
        """Add the dictionary page of a string or key column to a table, and return the codes that it gets there."""
        return self._add_plain(strings, self._read_dictionary(), self.dictionary_page.value_count)

    def read_integers(self) -> Int32Array:
        """Decode the dictionary of an int32 column."""
        plain = self._read_dictionary()
        if len(plain) != 4 * self.dictionary_page.value_count:
            raise DamagedRunError(f"Cannot decode the dictionary of column {self.name}.")
        return np.frombuffer(plain, "<i4").astype(np.int32)

    def read_rows(self, table: Int32Array, strings: StringTable | None = None) -> tuple[Int32Array, BoolArray | None]:
        """Return `table[code]` for each row, with 0 for a null, and the null mask if there are nulls.

        The strings of pages without codes are added to `strings`.
        """
        assert kernel.compiled is not None, "pages are decoded only with the C extension"
        values = np.empty(sum(page.value_count for page in self.data_pages), np.int32)
        mask: BoolArray | None = None
        row = 0
        try:
            for page, plain in zip(self.data_pages, self._decompress_rows(), strict=True):
                count = page.value_count
                is_null, codes = split_levels(plain, count, has_levels=self.has_levels)
                rows = values[row : row + count]
                present = rows if is_null is None else np.empty(count - np.count_nonzero(is_null), np.int32)
                if not page.is_coded:
                    assert strings is not None, "only strings have pages without codes"
                    present[:] = self._add_plain(strings, codes.data, len(present))
                elif not kernel.compiled.dictionary_codes(codes.data, table, present):
                    raise DamagedRunError(f"A page of column {self.name} does not contain {len(present)} valid codes.")
                if is_null is not None:
                    rows[is_null], rows[~is_null] = 0, present
                    mask = np.zeros(len(values), np.bool_) if mask is None else mask
                    mask[row : row + count] = is_null
                row += count
        except DECODE_ERRORS as error:
            raise DamagedRunError(f"Cannot decode a page of column {self.name}: {error}") from error
        return values, mask

    def _decompress_rows(self) -> Iterator[Plain]:
        """Yield the data pages. Those with codes are small, and cost less if they are decompressed together."""
        coded = [page for page in self.data_pages if page.is_coded]
        plain, at = decompress_pages([page.packed for page in coded], sum(page.plain_bytes for page in coded)), 0
        for page in self.data_pages:
            if page.is_coded:
                yield plain[at : (at := at + page.plain_bytes)]
            else:
                yield decompress_pages([page.packed], page.plain_bytes)

    def _add_plain(self, strings: StringTable, plain: memoryview, count: int) -> Int32Array:
        assert kernel.compiled is not None, "pages are decoded only with the C extension"
        starts, ends = np.empty((2, count), np.int64)
        if not kernel.compiled.plain_spans(plain, starts, ends):
            raise DamagedRunError(f"A page of column {self.name} does not contain {count} strings.")
        return encode_spans(strings, [Spans(plain, starts, ends)]).values.view(np.int32)

    def _read_dictionary(self) -> memoryview:
        try:
            return decompress_pages([self.dictionary_page.packed], self.dictionary_page.plain_bytes).data
        except DECODE_ERRORS as error:
            raise DamagedRunError(f"Cannot decode the dictionary of column {self.name}: {error}") from error


class DictionaryPageReader:
    """Thread-safe reader of dictionary-encoded column chunks from a file that it does not own."""

    def __init__(self, file: ClosedFile, metadata: pq.FileMetaData) -> None:
        self._file = file
        self._metadata = metadata
        schema = get_parquet_schema(metadata)
        columns = [schema.column(at) for at in range(metadata.num_columns)]
        self._columns = {
            column.path: (at, column.physical_type == "BYTE_ARRAY", column.max_definition_level > 0)
            for at, column in enumerate(columns)
            if column.physical_type in {"BYTE_ARRAY", "INT32"} and column.max_repetition_level == 0
        }

    def is_text(self, name: str) -> bool:
        return name in self._columns and self._columns[name][1]

    def may_have_nulls(self, group: int, name: str) -> bool:
        statistics = self._metadata.row_group(group).column(self._columns[name][0]).statistics
        return statistics is None or statistics.null_count != 0

    def read_chunk(self, group: int, name: str) -> DictionaryChunk | None:
        """Read a column chunk, or return None if Arrow must read it. Raises DamagedRunError."""
        if kernel.compiled is None or name not in self._columns:
            return None
        at, is_text, has_levels = self._columns[name]
        known = self._metadata.row_group(group).column(at)
        start, size = known.dictionary_page_offset, known.total_compressed_size
        if known.compression != "ZSTD" or start is None or not 0 < size <= PAGE_MAX:
            return None
        try:
            pages = _list_pages(self._file.read(start, size))
        except OSError as error:
            raise DamagedRunError(f"Cannot read a page from disk: {error}") from error
        if pages is None or not (is_text or all(page.is_coded for page in pages[1:])):
            return None
        rows = sum(page.value_count for page in pages[1:])
        if not pages or rows != known.num_values:
            raise DamagedRunError(
                f"Column {name} has {rows} values in row group {group}, but the footer says {known.num_values}."
            )
        return DictionaryChunk(name, is_text, has_levels, pages[0], pages[1:])


def _list_pages(chunk: bytes) -> list[_PackedPage] | None:
    """List a chunk's dictionary page and its data pages, or return None if a page is of another kind."""
    pages: list[_PackedPage] = []
    at = 0
    while at < len(chunk):
        head, at = parse_header(chunk, at)
        kind = DATA_PAGE if pages else DICTIONARY_PAGE
        details, encodings = head.get(DETAIL_FIELDS[kind]), (PLAIN, RLE_DICTIONARY) if pages else (PLAIN,)
        if head.get(1) != kind or not isinstance(details, dict) or details.get(2) not in encodings:
            return None
        found = details.get(1), head.get(2), head.get(3)
        sizes = [one for one in found if isinstance(one, int) and 0 <= one <= PAGE_MAX]
        if len(sizes) < len(found):
            return None
        pages.append(_PackedPage(sizes[0], sizes[1], memoryview(chunk)[at : at + sizes[2]], details.get(2) != PLAIN))
        at += sizes[2]
    return pages
