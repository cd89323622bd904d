"""Merges selected rows of sorted blocks into new columns, in one call however many blocks and columns there are."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import DTypeLike, NDArray

from .. import kernel
from .blocks import Int64Array

# An integer stands for a column that has this value in every row. It must be 0 for doubles.
Cells = NDArray[np.generic] | int


class MergeInput(NamedTuple):
    """At least one row of a block: [start, end), or the ascending `rows`, in which case the range is all of them.

    `columns` begins with the block's timestamps, partitions and offsets.
    """

    rows: Int64Array | None
    start: int
    end: int
    columns: tuple[Cells, ...]


def merge_rows(
    parts: Sequence[MergeInput], dtypes: Sequence[DTypeLike], count: int, *, descending: bool
) -> Sequence[NDArray[np.generic]]:
    """Return each column for the first `count` rows in event order or its reverse. The parts must have that many."""
    outputs = [np.empty(count, dtype) for dtype in dtypes]
    if kernel.compiled is not None:
        kernel.compiled.merge_rows(tuple(parts), descending, tuple(outputs))
        return outputs
    joined = [np.concatenate([_select(part, at) for part in parts]) for at in range(len(dtypes))]
    order = np.lexsort(joined[2::-1])[:: -1 if descending else 1][:count]
    for output, values in zip(outputs, joined, strict=True):
        output[:] = values[order]
    return outputs


def _select(part: MergeInput, column: int) -> NDArray[np.generic]:
    if isinstance(cells := part.columns[column], int):
        return np.full(part.end - part.start, cells)
    return cells[part.start : part.end] if part.rows is None else cells[part.rows]
