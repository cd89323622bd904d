"""Conversion of result columns to the types with which their statement was described.

The two can differ, because a statement is described with sample parameters, and because a schema can change.
"""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportCallIssue=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import numpy as np
import pyarrow as pa

from query.sql.binding.postgres import types
from query.sql.binding.postgres.types import PgType
from query.sql.engine.infinite_times import INFINITE_US

from ..exact_numbers import rounds_bigint
from .cells import Column, find_valid, get_numbers
from .text_format import DAY_US

_ARROW_TYPES: Final[Mapping[int, pa.DataType]] = {
    types.BYTEA.oid: pa.binary(),
    types.INT2.oid: pa.int16(),
    types.INT4.oid: pa.int32(),
    types.INT8.oid: pa.int64(),
    types.OID.oid: pa.uint32(),
    types.FLOAT4.oid: pa.float32(),
    types.FLOAT8.oid: pa.float64(),
    types.TIME.oid: pa.time64("us"),
}
_TIMESTAMPS: Final = (types.TIMESTAMP, types.TIMESTAMPTZ)
_US_PER_UNIT: Final = {"s": 1_000_000, "ms": 1_000, "day": DAY_US}


class RoundedIntegerError(ValueError):
    """A value does not fit, although the description is current. So preparing the statement again would not help."""


def cast_column(column: Column, actual: PgType, described: PgType) -> Column:
    """Return a scalar column in the layout that the encoders of `described` take.

    Raises: ValueError if a value does not fit. Only nanoseconds are dropped, because PostgreSQL has none.
    """
    if described is types.JSON or (described is types.UUID and actual is types.TEXT):
        return column
    if described in _TIMESTAMPS and (actual in _TIMESTAMPS or actual is types.DATE):
        return _to_microseconds(column)
    if actual is not described and not actual.category == described.category == "N":
        raise ValueError("the types are unrelated")
    if pa.types.is_duration(column.type):
        counts = column.cast(pa.duration("ns")).view(pa.int64()).to_pylist()
        return pa.array([None if one is None else (0, 0, one) for one in counts], pa.month_day_nano_interval())
    if (target := _ARROW_TYPES.get(described.oid, column.type)) == column.type:
        return column
    if pa.types.is_floating(target) and actual is types.NUMERIC:
        exact = column
        column = column.cast(pa.string()).cast(pa.float64())  # Arrow's direct cast does not round correctly.
        if rounds_bigint(exact, column):
            raise RoundedIntegerError("an integer beyond 2^53 would be rounded, unless its parameters are bigint")
    cast = column.cast(target, safe=described is not types.TIME)
    if described is types.FLOAT4 and not cast.cast(pa.string()).equals(column.cast(pa.string())):
        raise ValueError("a value would lose digits")
    return cast


def _to_microseconds(column: Column) -> Column:
    """Convert dates or timestamps to microseconds without a zone. Infinite values stay infinite."""
    unit = getattr(column.type, "unit", "day")
    if unit == "us":
        return column.view(pa.timestamp("us"))
    counts = get_numbers(column, f"i{column.type.byte_width}")
    infinite = np.iinfo(counts.dtype).max
    if unit == "ns":
        us, limit = counts // 1_000, infinite - 1
    else:
        us, limit = counts.astype(np.int64) * _US_PER_UNIT[unit], INFINITE_US // _US_PER_UNIT[unit]
    us[counts > limit] = INFINITE_US
    us[counts < -limit] = -INFINITE_US
    return pa.array(us, pa.timestamp("us"), mask=~find_valid(column) if column.null_count else None)
