"""Builds Arrow arrays from the buffers of columns. `store.encoding.arrow_buffers` says why `pa.array` is avoided."""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ..encoding.arrow_buffers import find_nulls, from_numpy, make_validity, to_numpy
from ..model.blocks import BoolArray, Column
from ..model.dictionaries import encode_spans, expand_strings, make_table
from ..runs.format import column_to_spans

if TYPE_CHECKING:
    import pyarrow as pa


def to_arrow_array(column: Column) -> "pa.Array[Any]":
    """Convert a column to an Arrow array, which shares its numbers. A dictionary is expanded to plain strings."""
    import pyarrow as pa

    if column.dictionary is None:
        return from_numpy(column.values, column.is_null)
    offsets, data = expand_strings(column.dictionary, column.values, column.is_null)
    buffers = [make_validity(column.is_null), pa.py_buffer(offsets.data), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.string(), len(column), buffers)


def to_column(array: pa.Array) -> Column:
    """Reverse `to_arrow_array`."""
    import pyarrow as pa

    if array.type in {pa.string(), pa.binary()}:
        return encode_spans(make_table(), [column_to_spans(array)])
    return Column(to_numpy(array), find_nulls(array))


def to_flag_array(flags: BoolArray) -> pa.Array:
    """Convert flags to an Arrow array that is true where they are set, and null elsewhere."""
    return from_numpy(flags, ~flags)
