"""The fast path for inserting tables: converts them to records column by column.

It produces the same bytes as the row-by-row path in `records`, in a tenth of the time. Anything unusual, such as a
missing time, falls back to that path, which reports errors precisely.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from sharding.topics.batch_builder import RecordColumns

from ..errors import InvalidArgumentError
from .records import EVENT_COLUMNS, encode_json, to_key
from .tables import select_column, to_naive_utc, to_python_values
from .whole_floats import LongPath, try_convert_columns

if TYPE_CHECKING:
    import pyarrow as pa


def convert_columns(
    table: "pa.Table", time: str | None, key: str | None, rows: int, long_paths: Sequence[LongPath] = ()
) -> "Iterator[RecordColumns | None]":
    """Convert a table to records in slices of `rows` rows. Yield None for a slice that must be converted row by row."""
    import pyarrow as pa

    names = table.schema.names
    if not names or (time is None and key is None and {*names} >= EVENT_COLUMNS):
        yield from (None for _ in range(0, len(table), rows))
        return
    for first in range(0, len(table), rows):
        try:
            found = _try_convert_slice(table.slice(first, rows), time, key, long_paths)
        except InvalidArgumentError, pa.ArrowException, TypeError, ValueError, OverflowError:
            # The row-by-row path either succeeds, as for chunks whose dictionaries cannot be merged, or reports the
            # error.
            found = None
        yield found


def _try_convert_slice(
    part: "pa.Table", time: str | None, key: str | None, long_paths: Sequence[LongPath]
) -> RecordColumns | None:
    """Convert a table slice to records, or return None if its times, keys or floats need the row-by-row path.

    Raises InvalidArgumentError, or an error from Arrow or orjson, for a value that cannot be converted.
    """
    import pyarrow as pa

    from query.json_columns import encode_objects  # imports pyarrow.compute

    part = part.combine_chunks()
    arrays = {name: pa.concat_arrays(part[name].chunks) for name in part.schema.names}
    batch = pa.RecordBatch.from_pydict(arrays)
    timestamps = None if time is None else _try_convert_timestamps(select_column(batch, time))
    keys = None if key is None else _try_convert_keys(key, select_column(batch, key))
    if (time is not None and timestamps is None) or (key is not None and keys is None):
        return None
    converted = try_convert_columns(arrays, long_paths)
    if converted is None:
        return None
    values = encode_objects(converted, lambda column: map(encode_json, to_python_values(column)))
    return RecordColumns(values, keys, timestamps)


def _try_convert_timestamps(column: "pa.Array[Any]") -> list[int] | None:
    """Convert a timestamp column to epoch milliseconds. Return None for other types, nulls or times before 1970."""
    import pyarrow as pa

    if not pa.types.is_timestamp(column.type) or column.null_count:
        return None
    found = to_naive_utc(column, "ms").to_numpy(zero_copy_only=False).astype(np.int64)
    return found.tolist() if found.min() >= 0 else None


def _try_convert_keys(name: str, column: "pa.Array[Any]") -> list[bytes | None] | None:
    """Convert a column to record keys. Return None if any value cannot be a key."""
    import pyarrow as pa

    if pa.types.is_integer(column.type) or pa.types.is_string(column.type) or pa.types.is_large_string(column.type):
        return column.cast(pa.large_string()).cast(pa.large_binary()).to_pylist()
    values = to_python_values(column)
    try:
        # Keys usually repeat, so each distinct value is converted once.
        found = {value: to_key(name, value) for value in {*values}}
    except InvalidArgumentError, TypeError:
        return None
    return [found[value] for value in values]
