"""The fast path for inserting tables: converts them to records column by column.

It produces the same bytes as the row-by-row path in `records`, in a tenth of the time. Anything unusual, such as a
missing time, falls back to that path, which reports errors precisely.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from sharding.topics.batch_builder import RecordColumns

from ..errors import InvalidArgumentError
from .records import EVENT_COLUMNS, encode_json, to_key
from .tables import select_column, to_naive_utc, to_python_values
from .whole_floats import LongPath, try_convert_columns

if TYPE_CHECKING:
    import pyarrow as pa

# Numbers of 13 digits can only be milliseconds.
_PLAIN_EPOCH_MS: Final = range(10**12, 10**13)


def convert_columns(
    table: "pa.Table",
    time: str | None,
    key: str | None,
    rows: int,
    long_paths: Sequence[LongPath] = (),
    *,
    omitted: Collection[str] = (),
) -> "Iterator[RecordColumns | None]":
    """Convert a table to records in slices of `rows` rows. Yield None for a slice that must be converted row by row."""
    import pyarrow as pa

    names = table.schema.names
    has_no_fields = not set(names).difference(omitted)
    has_whole_records = time is None and key is None and set(names) >= EVENT_COLUMNS
    if has_no_fields or has_whole_records:
        yield from (None for _ in range(0, len(table), rows))
        return
    for first in range(0, len(table), rows):
        try:
            found = _try_convert_slice(table.slice(first, rows), time, key, long_paths, omitted)
        except InvalidArgumentError, pa.ArrowException, TypeError, ValueError, OverflowError:
            # The row-by-row path either succeeds, as for chunks whose dictionaries cannot be merged, or reports the
            # error.
            found = None
        yield found


def _try_convert_slice(
    part: "pa.Table", time: str | None, key: str | None, long_paths: Sequence[LongPath], omitted: Collection[str]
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
    members = {name: cells for name, cells in arrays.items() if name not in omitted}
    converted = try_convert_columns(members, long_paths)
    if converted is None:
        return None
    values = encode_objects(converted, lambda column: map(encode_json, to_python_values(column)))
    return RecordColumns(values, keys, timestamps)


def _try_convert_timestamps(column: "pa.Array[Any]") -> list[int] | None:
    """Convert a column of times to epoch milliseconds. Return None if any value needs the row-by-row path."""
    import pyarrow as pa

    if column.null_count:
        return None
    if pa.types.is_int64(column.type):
        numbers = column.to_numpy()
        are_plain = int(numbers.min()) in _PLAIN_EPOCH_MS and int(numbers.max()) in _PLAIN_EPOCH_MS
        return numbers.tolist() if are_plain else None
    if pa.types.is_string(column.type) or pa.types.is_large_string(column.type) or pa.types.is_string_view(column.type):
        column = _parse_times(column.cast(pa.large_string()))
    elif pa.types.is_date(column.type):
        column = column.cast(pa.timestamp("ms"))
    if not pa.types.is_timestamp(column.type):
        return None
    found = to_naive_utc(column, "ms").to_numpy(zero_copy_only=False).astype(np.int64)
    return found.tolist() if found.min() >= 0 else None


def _parse_times(texts: "pa.Array[Any]") -> "pa.Array[Any]":
    """Parse ISO 8601 times, of which all or none have an offset. Raises ArrowInvalid for other texts."""
    import pyarrow as pa

    # Arrow takes long to fail for a whole column, so the first text decides.
    try:
        kind = texts.slice(0, 1).cast(pa.timestamp("ns", "UTC")).type
    except pa.ArrowInvalid:
        kind = texts.slice(0, 1).cast(pa.timestamp("ns")).type
    return texts.cast(kind)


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
