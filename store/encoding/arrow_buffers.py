"""Conversions between numpy and Arrow arrays of numbers or booleans, through their buffers.

pyarrow's own conversions are slower for small arrays, and the first one imports pandas if that is installed, which
takes half a second. They include `pa.array`, `to_numpy`, `np.asarray`, and passing a numpy array or a Python scalar to
a compute function.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any, cast

import numpy as np
from numpy.typing import NDArray

if TYPE_CHECKING:
    import pyarrow as pa


def from_numpy(values: NDArray[np.generic], is_null: NDArray[np.bool_] | None = None) -> "pa.Array[Any]":
    """Return an Arrow array that shares the numbers if they are contiguous."""
    import pyarrow as pa

    stored = _pack_bits(values.view(np.bool_)) if values.dtype.kind == "b" else np.ascontiguousarray(values).data
    buffers = [make_validity(is_null), pa.py_buffer(stored)]
    return pa.Array.from_buffers(_get_arrow_type(values.dtype), len(values), buffers)


def make_validity(is_null: NDArray[np.bool_] | None) -> pa.Buffer | None:
    import pyarrow as pa

    return None if is_null is None or not np.count_nonzero(is_null) else pa.py_buffer(_pack_bits(~is_null))


def to_numpy(array: pa.Array) -> NDArray[Any]:
    """Return booleans, doubles, or signed integers such as timestamps. A null is 0. Without nulls, this is a view."""
    import pyarrow as pa

    if pa.types.is_boolean(array.type):
        values = _unpack_bits(array, 1)
    else:
        dtype = f"{'f' if pa.types.is_floating(array.type) else 'i'}{array.type.bit_width // 8}"
        values = np.frombuffer(cast("Any", array.buffers()[1]) or b"", dtype, array.offset + len(array))[array.offset :]
    return values if (is_null := find_nulls(array)) is None else np.where(is_null, values.dtype.type(0), values)


def find_nulls(array: pa.Array) -> NDArray[np.bool_] | None:
    return ~_unpack_bits(array, 0) if array.null_count else None


def _pack_bits(flags: NDArray[np.bool_]) -> memoryview:
    return np.packbits(flags, bitorder="little").data


def _unpack_bits(array: pa.Array, number: int) -> NDArray[np.bool_]:
    bits = np.unpackbits(np.frombuffer(cast("Any", array.buffers()[number]) or b"", np.uint8), bitorder="little")
    return bits[array.offset : array.offset + len(array)].view(np.bool_)


@cache
def _get_arrow_type(dtype: np.dtype[np.generic]) -> pa.DataType:
    import pyarrow as pa

    return pa.from_numpy_dtype(dtype)
