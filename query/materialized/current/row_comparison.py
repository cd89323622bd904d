"""Compares the stored rows of a materialized view with rows that were computed again. Blocks."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportCallIssue=false, reportArgumentType=false, reportAttributeAccessIssue=false

from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from store.model.blocks import BoolArray, Int64Array

from ..rows import ConvertedRows

RELATIVE_ERROR_MAX: Final = 1e-13
"""A sum of doubles depends on the order of its terms, which differs between two runs."""


def find_differing_times(left: ConvertedRows | None, right: ConvertedRows | None) -> list[int]:
    """Return the times whose rows are not the same on both sides, in any order. None stands for no rows."""
    left_times = np.array(left.times if left else [], np.int64)
    right_times = np.array(right.times if right else [], np.int64)
    times = np.union1d(left_times, right_times)
    miscounted = times[_count(left_times, times) != _count(right_times, times)]
    if left is None or right is None:
        return miscounted.tolist()

    # The remaining times have equally many rows on both sides, so sorting aligns them.
    left_table = _sort_rows(left, ~np.isin(left_times, miscounted))
    right_table = _sort_rows(right, ~np.isin(right_times, miscounted))
    is_equal = np.ones(len(left_table), np.bool_)
    for left_column, right_column in zip(left_table.columns, right_table.columns, strict=True):
        is_equal &= _compare(left_column, right_column)
    return np.union1d(miscounted, left_table.column(0).to_numpy()[~is_equal]).tolist()


def _count(sorted_times: Int64Array, times: Int64Array) -> Int64Array:
    return sorted_times.searchsorted(times, "right") - sorted_times.searchsorted(times, "left")


def _sort_rows(rows: ConvertedRows, is_kept: BoolArray) -> pa.Table:
    """Sort by the time first, and by the doubles last, whose rounding errors must not change the order."""
    exact = [pa.array(rows.times, pa.int64())]
    if rows.keys is not None:
        exact.append(pa.array(rows.keys, pa.large_binary()))
    doubles = []
    for column in rows.columns.values():
        if column.type == pa.float64():
            doubles.append(pc.if_else(pc.is_finite(column), column, None))  # Only finite numbers are stored.
        else:
            exact.append(column)
    names = [str(number) for number in range(len(exact) + len(doubles))]
    table = pa.table([*exact, *doubles], names=names).filter(pa.array(is_kept))
    return table.sort_by([(name, "ascending") for name in names])


def _compare(left: "pa.ChunkedArray[Any]", right: "pa.ChunkedArray[Any]") -> BoolArray:
    if left.type == pa.float64():
        return np.isclose(left.to_numpy(), right.to_numpy(), rtol=RELATIVE_ERROR_MAX, atol=0, equal_nan=True)
    both_null = pc.and_(left.is_null(), right.is_null())
    return pc.coalesce(pc.equal(left, right), both_null).to_numpy()
