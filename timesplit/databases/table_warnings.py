"""Warnings about an inserted table that was probably not stored as its caller intended.

The checks read whole columns and never single rows, so they cost little next to the encoding of the table.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from typing import TYPE_CHECKING, Any, cast

import numpy as np

from store.model.time_numbers import EPOCH_SECONDS_RANGE

if TYPE_CHECKING:
    import pyarrow as pa


def find_time_mistake(table: "pa.Table", time: str) -> str | None:
    """Return a warning if `time` names a column of small numbers, although the table has a timestamp column."""
    import pyarrow as pa

    names = table.schema.names
    times = [name for name, kind in zip(names, table.schema.types, strict=True) if pa.types.is_timestamp(kind)]
    if len(times) != 1 or not len(table) or time not in names:
        return None
    column = table[time]
    is_number = pa.types.is_integer(column.type) or pa.types.is_floating(column.type)
    if not is_number or int(column.to_numpy().max()) >= EPOCH_SECONDS_RANGE.start:
        return None
    return (
        f"The rows' event time is in January 1970, because numbers in {time!r} mean milliseconds. To take it from the"
        f" table's timestamp column, pass time={times[0]!r}."
    )


def list_infinity_warnings(table: "pa.Table") -> list[str]:
    """Return a warning for each column that has infinite values. NaN gets none, because it is pandas' null."""
    return [
        f"Column {name!r} has {count:,} infinite value{'s' * (count != 1)}. JSON has no infinity, so null was stored"
        " instead. To avoid this warning, convert infinity to a number or NaN first."
        for name, column in zip(table.column_names, table.columns, strict=True)
        if (count := sum(map(_count_infinities, column.chunks)))
    ]


def _count_infinities(values: "pa.Array[Any]") -> int:
    import pyarrow as pa

    if pa.types.is_floating(values.type):
        return int(np.count_nonzero(np.isinf(values.to_numpy(zero_copy_only=False))))
    if not _has_floats(values.type):
        return 0
    try:
        return sum(map(_count_infinities, _list_members(values)))
    except pa.ArrowException:
        # The rows are already stored. Arrow fails, for example, to flatten null lists that contain an extension type.
        return 0


def _list_members(values: "pa.Array[Any]") -> "list[pa.Array[Any]]":
    """Return the values inside a nested or dictionary array, without those that a null or a slice hides."""
    import pyarrow as pa
    import pyarrow.compute as pc

    nested = cast("Any", values)
    if isinstance(values, pa.StructArray):
        return [pc.struct_field(values, [at]) for at, one in enumerate(values.type) if _has_floats(one.type)]
    if isinstance(values, pa.DictionaryArray):
        return [nested.dictionary_decode()]
    if isinstance(values, pa.MapArray):
        nested = nested.cast(pa.list_(nested.type.field(0)))
    return [nested.flatten()]


def _has_floats(kind: "pa.DataType") -> bool:
    """Return whether a type is a float, or has one within its structs, lists, maps and dictionaries."""
    import pyarrow as pa

    if isinstance(kind, pa.DictionaryType):
        return _has_floats(kind.value_type)
    if isinstance(kind, pa.StructType | pa.ListType | pa.LargeListType | pa.FixedSizeListType | pa.MapType):
        return any(_has_floats(kind.field(at).type) for at in range(kind.num_fields))
    return pa.types.is_floating(kind)
