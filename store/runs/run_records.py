"""The rows of a run as the input of an attribute decoder."""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from collections.abc import Callable
from typing import TYPE_CHECKING, cast

import numpy as np

from ..encoding.arrow_buffers import from_numpy, to_numpy
from ..limits.lazy import lazy_property
from ..model.byte_spans import Spans
from ..model.dictionaries import expand_strings
from .format import column_to_spans

if TYPE_CHECKING:
    import pyarrow as pa


class RunRecords:
    """Implements `RecordParts`. `read_column` returns a built-in column, and is called only if it is needed."""

    def __init__(self, count: int, read_column: "Callable[[str], pa.ChunkedArray]") -> None:
        self.count = count
        self._read_column = read_column

    def read_values(self) -> Spans:
        return column_to_spans(self._read_column("_value"))

    def read_keys(self) -> Spans:
        return column_to_spans(self._read_column("_key"))

    def find_header(self, name: str) -> Spans | None:
        if not len(self._headers.values):
            return None
        import pyarrow as pa
        import pyarrow.compute as pc

        entries = cast("pa.StructArray", self._headers.flatten())
        offsets, text = expand_strings([name], None, None)
        wanted = pa.Array.from_buffers(pa.string(), 1, [None, pa.py_buffer(offsets.data), pa.py_buffer(text)])[0]
        hits = np.flatnonzero(to_numpy(pc.equal(entries.field("key"), wanted)))
        if not len(hits):
            return None
        rows = to_numpy(pc.list_parent_indices(self._headers))[hits]
        is_last = np.append(rows[1:] != rows[:-1], True)
        values = column_to_spans(entries.field("value").take(from_numpy(hits[is_last])))
        starts, ends = np.full((2, self.count), -1, np.int64)
        starts[rows[is_last]], ends[rows[is_last]] = values.starts, values.ends
        return Spans(values.data, starts, ends)

    @lazy_property
    def _headers(self) -> "pa.ListArray":
        return cast("pa.ListArray", self._read_column("_headers").combine_chunks())
