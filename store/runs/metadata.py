"""The parsed footer of a run, with everything that is derived from it.

This is one object, so that a cache can count it and evict it as a whole (`store.runs.columns`). Its parts are built on
first use, and threads may share it.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from ..closed_files import ClosedFile
from ..encoding.int_columns import unpack_columns
from ..errors import DamagedRunError
from ..limits.lazy import lazy_property
from ..limits.nonblocking import before_long_work
from ..model.blocks import Int64Array
from ..model.summaries import Summary
from .dictionary_pages import DictionaryPageReader
from .format import FOOTER_KEY, RunFooter
from .parquet_pages import NumericPageReader
from .row_group_pruning import RowGroupPruner
from .segment_tree import SegmentTree

if TYPE_CHECKING:
    import pyarrow.parquet as pq

# The memory of all parts, as fitted to the resident size of wide, narrow, long and short runs.
BYTES_PER_STORED_BYTE: Final = 4
BYTES_PER_COLUMN: Final = 2_048
BYTES_PER_COLUMN_CHUNK: Final = 2_048


class RunMetadata:
    """`file` has the Parquet metadata and schema, and its descriptor is closed. The parts raise DamagedRunError."""

    def __init__(self, name: str, file: pq.ParquetFile, content: ClosedFile) -> None:
        self.file = file
        self.name = name
        self._content = content
        self.ledger_pages: bytes | None = None
        """The pages into which a reader has divided a ledger that is in the footer."""
        self._trees: dict[str, SegmentTree] = {}
        stored = file.metadata
        column_bytes = BYTES_PER_COLUMN + stored.num_row_groups * BYTES_PER_COLUMN_CHUNK
        self.size_bytes: int = stored.serialized_size * BYTES_PER_STORED_BYTE + stored.num_columns * column_bytes

    def find_entry(self, key: str) -> bytes | None:
        return (self.file.metadata.metadata or {}).get(key.encode())

    @lazy_property
    def footer(self) -> RunFooter:
        before_long_work()
        if (packed := self.find_entry(FOOTER_KEY)) is None:
            raise DamagedRunError(f"{self.name} is not a run: its footer has no {FOOTER_KEY} entry.")
        footer, stored = RunFooter.unpack(packed), self.file.metadata
        counts = [stored.row_group(at).num_rows for at in range(stored.num_row_groups)]
        if counts != [group.row_count for group in footer.groups] or sum(counts) != footer.row_count:
            raise DamagedRunError(f"{self.name}: the row groups have {counts} rows, which does not match the footer.")
        return footer

    @lazy_property
    def starts(self) -> Int64Array:
        """The first row of each row group."""
        counts = np.array([group.row_count for group in self.footer.groups], np.int64)
        return counts.cumsum() - counts

    @lazy_property
    def bounds(self) -> tuple[list[int], list[int]]:
        """The first and the last timestamp of each row group."""
        groups = self.footer.groups
        return [group.first[0] for group in groups], [group.last[0] for group in groups]

    @lazy_property
    def intervals(self) -> Int64Array:
        return unpack_columns(self.footer.intervals, (self.footer.interval_count, 4))

    @lazy_property
    def group_summaries(self) -> list[Summary]:
        before_long_work()
        return [Summary.unpack(group.summary) for group in self.footer.groups]

    def get_tree(self, attribute: str) -> SegmentTree:
        """Return the segment tree of an attribute's aggregates over the row groups."""
        if (found := self._trees.get(attribute)) is None:
            before_long_work()
            found = self._trees[attribute] = SegmentTree([one.attributes[attribute] for one in self.group_summaries])
        return found

    @lazy_property
    def pruner(self) -> RowGroupPruner:
        before_long_work()
        return RowGroupPruner(self.name, self._content, self.file.metadata)

    @lazy_property
    def pages(self) -> NumericPageReader:
        before_long_work()
        return NumericPageReader(self._content, self.file.metadata)

    @lazy_property
    def dictionary_pages(self) -> DictionaryPageReader:
        before_long_work()
        return DictionaryPageReader(self._content, self.file.metadata)
