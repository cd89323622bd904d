"""Columns that are indexed by group number and grow as groups are added."""

from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

Scalar = TypeVar("Scalar", bound=np.generic)


def grow_column(column: NDArray[Scalar], count: int) -> NDArray[Scalar]:
    """Return a column with at least `count` rows: the given one, or a copy that is padded with zeros."""
    if count <= len(column):
        return column
    larger: NDArray[Scalar] = np.zeros((count, *column.shape[1:]), column.dtype)
    larger[: len(column)] = column
    return larger
