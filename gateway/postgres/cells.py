"""Operations on cells: Arrow binary arrays that hold one encoded value for each row, or null."""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportCallIssue=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias, cast

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

Column: TypeAlias = "pa.Array[Any]"
Cells: TypeAlias = "pa.Array[Any]"

_EMPTY: Final = pa.scalar(b"")
_NULL_AS_EMPTY: Final = pc.JoinOptions("replace", "")


def get_numbers(column: Column, dtype: str | np.dtype[Any]) -> NDArray[Any]:
    """Return the values of a fixed-width column without copying. The slot of a null can hold any number."""
    return np.frombuffer(column.buffers()[1], dtype, len(column), column.offset * np.dtype(dtype).itemsize)


def get_offsets(cells: Cells) -> NDArray[np.int32]:
    return np.frombuffer(cells.buffers()[1], np.int32, len(cells) + 1, cells.offset * 4)


def get_bytes(cells: Cells) -> bytes:
    """Return all cells as one string of bytes."""
    offsets = get_offsets(cells)
    return cast("pa.Buffer", cells.buffers()[2])[int(offsets[0]) : int(offsets[-1])].to_pybytes()


def find_valid(column: Column) -> NDArray[np.bool_]:
    return column.is_valid().to_numpy(zero_copy_only=False)


def make_cells(offsets: NDArray[Any], data: object, nulls_of: Column | None = None) -> Cells:
    """Wrap a buffer. The cells are null wherever the column `nulls_of` is."""
    validity = nulls_of.is_valid().buffers()[1] if nulls_of is not None and nulls_of.null_count else None
    buffers = [validity, pa.py_buffer(offsets.astype(np.int32, copy=False)), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.binary(), len(offsets) - 1, buffers)


def pack_numbers(numbers: NDArray[Any], nulls_of: Column | None = None) -> Cells:
    """Return a cell with the bytes of each number or record."""
    offsets = np.arange(0, numbers.nbytes + 1, numbers.itemsize, np.int32)
    return make_cells(offsets, numbers.view(np.uint8), nulls_of)


def measure_cells(cells: Cells) -> NDArray[np.int32]:
    """Return the length of each cell, which is -1 for null as in the protocol."""
    offsets = get_offsets(cells)
    lengths = offsets[1:] - offsets[:-1]
    if cells.null_count:
        lengths[~find_valid(cells)] = -1
    return lengths


def concatenate(*parts: Cells | bytes, is_null_empty: bool = False) -> Cells:
    """Concatenate the parts of each row. A null part makes the row null, unless `is_null_empty`."""
    arguments = [pa.scalar(one, pa.binary()) if isinstance(one, bytes) else one for one in parts]
    return pc.call_function("binary_join_element_wise", [*arguments, _EMPTY], _NULL_AS_EMPTY if is_null_empty else None)


def encode_each(column: Column, encode: Callable[[Any], bytes]) -> Cells:
    """Encode the values one by one in Python."""
    return pa.array([None if one is None else encode(one) for one in column.to_pylist()], pa.binary())


def replace_cells(cells: Cells, mask: NDArray[np.bool_], column: Column, encode: Callable[[Any], bytes]) -> Cells:
    """Replace the cells that `mask` selects by the values of `column`, which are encoded one by one."""
    if not mask.any():
        return cells
    selected = pa.array(mask)
    return pc.replace_with_mask(cells, selected, encode_each(column.filter(selected), encode))
