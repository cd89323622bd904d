"""Builds Arrow arrays from the buffers of columns.

`pa.array` is avoided because it is slower for small arrays, and its first call imports pandas if that is installed.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import accumulate
from typing import TYPE_CHECKING

import numpy as np

from ..model.blocks import BoolArray, Column
from ..model.dictionaries import expand_strings

if TYPE_CHECKING:
    import pyarrow as pa


def to_arrow_array(column: Column) -> pa.Array:
    """Convert a column to an Arrow array, which shares its numbers. A dictionary is expanded to plain strings."""
    import pyarrow as pa

    values, is_null = column.values, column.is_null
    validity = None if is_null is None or not np.count_nonzero(is_null) else pa.py_buffer(_pack_bits(~is_null))
    if column.dictionary is not None:
        offsets, data = expand_strings(column.dictionary, values, is_null)
        buffers = [validity, pa.py_buffer(offsets.data), pa.py_buffer(data)]
        return pa.Array.from_buffers(pa.string(), len(values), buffers)
    stored = _pack_bits(values.view(np.bool_)) if values.dtype.kind == "b" else np.ascontiguousarray(values).data
    return pa.Array.from_buffers(_get_arrow_type(values.dtype), len(values), [validity, pa.py_buffer(stored)])


def to_flag_array(flags: BoolArray) -> pa.Array:
    """Convert flags to an Arrow array that is true where they are set, and null elsewhere."""
    import pyarrow as pa

    bits = pa.py_buffer(_pack_bits(flags))
    return pa.Array.from_buffers(_get_arrow_type(flags.dtype), len(flags), [bits, bits])


def to_binary_array(values: Sequence[bytes | None]) -> pa.Array:
    """Copy byte strings to an Arrow array. Raises OverflowError if they have 2 GiB or more."""
    import pyarrow as pa

    offsets = np.array([0, *accumulate(len(value or b"") for value in values)], np.int32)
    validity = _pack_bits(np.array([value is not None for value in values], np.bool_))
    buffers = [validity, offsets.data, b"".join(filter(None, values))]
    return pa.Array.from_buffers(pa.binary(), len(values), [pa.py_buffer(one) for one in buffers])


def _pack_bits(flags: BoolArray) -> memoryview:
    return np.packbits(flags, bitorder="little").data


@cache
def _get_arrow_type(dtype: np.dtype[np.generic]) -> pa.DataType:
    import pyarrow as pa

    return pa.from_numpy_dtype(dtype)
