"""Converts numpy's values for orjson, which must never serialize a `datetime64` itself.

orjson drops its nanoseconds, writes `NaT` as a time in 1677 or 1970, and aborts the process for a unit such as `15m`.
"""

from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, cast

import numpy as np
import orjson

from query.time_json import duration_ms
from store.model.timestamps import NanosecondTime, format_nanoseconds

NUMPY_NUMBERS: Final[frozenset[type]] = frozenset((
    np.bool_, np.float16, np.float32, np.float64, np.int8, np.int16, np.int32, np.int64, np.uint8, np.uint16, np.uint32,
    np.uint64,
))  # fmt: skip
_SAFE_SCALARS: Final = NUMPY_NUMBERS | {type(None), bool, int, float, str, bytes, Decimal, date, datetime, timedelta}
_FINE_UNITS: Final = frozenset(("ns", "ps", "fs", "as"))
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - numpy's times have no zone


def are_safe_for_orjson(cells: Iterable[object]) -> bool:
    """Return whether some values are certain to contain no `datetime64`, so that `OPT_SERIALIZE_NUMPY` may be used."""
    return _SAFE_SCALARS.issuperset(map(type, cells))


def convert_numpy(value: np.ndarray[Any, Any] | np.generic) -> object:
    """Convert a scalar or an array to a value that orjson can serialize. Raises TypeError if there is none."""
    if type(value) is np.float64:
        return float(value)
    if value.dtype.kind in "biuf":
        return _convert_numbers(value)
    if isinstance(value, np.datetime64):
        return _convert_time(value)
    if isinstance(value, np.timedelta64):
        return _convert_duration(value)
    if type(value) is np.ndarray and _is_contiguous_time_array(value):
        # A day in such an array is stored as midnight, and a day in any other array as a date.
        return list(value)
    return _unpack(value)


def _is_contiguous_time_array(array: np.ndarray[Any, Any]) -> bool:
    return array.dtype.kind == "M" and array.ndim > 0 and array.flags.c_contiguous


def _unpack(value: np.ndarray[Any, Any] | np.generic) -> object:
    """Do what `tolist` does, except that it would turn a time that Python's types cannot hold into a bare count."""
    if value.dtype.names and isinstance(value, np.ma.MaskedArray):
        masked: Any = value
        return _unpack_masked(np.asarray(masked.data)[()], np.ma.getmaskarray(masked)[()])
    if not _has_times(value.dtype):
        return value.tolist()
    if isinstance(value, np.matrix):
        value = np.asarray(value)  # The rows of a matrix have two dimensions again.
    if isinstance(value, np.ndarray) and value.ndim:
        return [_unpack(element) for element in value]
    cells: Any = value
    converted = cells.tolist()
    if not value.dtype.names:
        return cells[()] if isinstance(converted, int) else converted
    return [
        _unpack(cells[name]) if _has_times(cells.dtype[name]) and isinstance(member, int | tuple) else member
        for name, member in zip(value.dtype.names, converted, strict=True)
    ]


def _unpack_masked(cells: Any, mask: Any) -> object:  # noqa: ANN401 - arrays, structures or their members
    """Apply a mask to each member, because `tolist` would make a nested structure null even if it is not masked."""
    if mask.ndim:
        return [_unpack_masked(cell, cell_mask) for cell, cell_mask in zip(cells, mask, strict=True)]
    if mask.dtype.names:
        return [_unpack_masked(cells[name], mask[name]) for name in mask.dtype.names]
    if mask:
        return None
    return _unpack(cast("np.generic", cells)) if isinstance(cells, np.generic) else cells


def _has_times(dtype: np.dtype[Any]) -> bool:
    members = dtype.base.fields or {}
    return dtype.base.kind in "mM" or any(_has_times(member[0]) for member in members.values())


def _convert_numbers(value: np.ndarray[Any, Any] | np.generic) -> object:
    """Let orjson write what it can, because it is faster for an array, and knows the shortest text of a `float32`."""
    if isinstance(value, np.integer) or not value.dtype.isnative:
        return value.tolist()
    return orjson.Fragment(orjson.dumps(value, _to_list, orjson.OPT_SERIALIZE_NUMPY))


def _to_list(value: np.ndarray[Any, Any] | np.generic) -> object:
    return value.tolist()


def _convert_time(value: "np.datetime64[Any]") -> object:
    if np.isnat(value):
        return None
    if np.datetime_data(value.dtype)[0] in _FINE_UNITS:
        whole_us, nanosecond = divmod(_count_nanoseconds(value, "datetime64[ns]"), 1_000)
        whole = _EPOCH + timedelta(microseconds=whole_us)
        return format_nanoseconds(NanosecondTime.of(whole, nanosecond)) if nanosecond else whole
    converted: object = value.item()
    if not isinstance(converted, date):
        if value.astype("datetime64[Y]") != np.datetime64("0000"):
            raise TypeError(f"{value!r} is outside the years 0 to 9999")
        return f"{np.datetime_as_string(value, 'us').removesuffix('.000000')}+00:00"
    return converted if isinstance(converted, datetime) else datetime.combine(converted, time())


def _convert_duration(value: "np.timedelta64[Any]") -> object:
    if np.isnat(value):
        return None
    if np.datetime_data(value.dtype)[0] in _FINE_UNITS:
        count_ns = _count_nanoseconds(value, "timedelta64[ns]")
        return count_ns / 1_000_000 if count_ns % 1_000_000 else count_ns // 1_000_000
    converted: object = value.item()
    return duration_ms(converted) if isinstance(converted, timedelta) else converted


def _count_nanoseconds(value: np.generic, dtype: str) -> int:
    in_ns = value.astype(dtype)
    if in_ns != value:
        raise TypeError(f"{value!r} has digits below the nanosecond. Round it with astype({dtype!r})")
    return int(in_ns.astype(np.int64))
