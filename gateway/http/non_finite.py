"""The warning about infinity and NaN in a result, which JSON can only write as null."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import numpy as np

from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode

from ..schema_memo import memoize_by_schema
from ..strict_mode import check_warnings

if TYPE_CHECKING:
    import pyarrow as pa

# These limits make the message fit into the X-Warnings header.
NAMES_MAX: Final = 4
NAME_CHARACTERS_MAX: Final = 40
CAUSE: Final = "JSON has no infinity or NaN"


class _FloatColumn(NamedTuple):
    """A column that has floats. `width` is their size in bytes, or 0 if they are nested in other values."""

    number: int
    name: str
    width: int


class NonFiniteCounter:
    """Counts the infinite and NaN values in the batches of a result, by column."""

    def __init__(self, schema: "pa.Schema", *, is_nested_only: bool = False) -> None:
        """`is_nested_only` is for JSON without nulls, and for CSV, which writes only nested values as JSON."""
        columns = _list_float_columns(schema)
        self._columns = [column for column in columns if not column.width] if is_nested_only else columns
        self._counts: dict[str, int] = {}
        self._row_count = 0

    @property
    def count(self) -> int:
        return sum(self._counts.values())

    def add(self, batch: "pa.RecordBatch") -> None:
        self._row_count += batch.num_rows
        for number, name, width in self._columns:
            array = batch.column(number)
            count = _count_in_floats(array, width) if width else _count_non_finite(array)
            if count:
                self._counts[name] = self._counts.get(name, 0) + count

    def list_warnings(self, *, is_complete: bool) -> list[TopicWarning]:
        """Return the warning about the batches so far, if one is needed. `is_complete` says that no batch follows."""
        if not self._counts:
            return []
        names = [one if len(one) <= NAME_CHARACTERS_MAX else f"{one[:NAME_CHARACTERS_MAX]}…" for one in self._counts]
        listed = ", ".join(f"'{one}'" for one in names[:NAMES_MAX])
        if len(names) > NAMES_MAX:
            listed += f" and {len(names) - NAMES_MAX:,} more"
        message = (
            f"{'' if is_complete else 'At least '}{self.count:,} {'value' if self.count == 1 else 'values'} in the"
            f" {'column' if len(names) == 1 else 'columns'} {listed} {'is' if self.count == 1 else 'are'} shown as"
            f" null, because {CAUSE}. To see such values, use the Arrow or Parquet format, or cast them to VARCHAR in"
            " SQL."
        )
        warning = make_warning(
            WarningCode.NON_FINITE_RESULT,
            topic="",
            columns=[*self._counts],
            count=self.count,
            total=self._row_count,
            cause=CAUSE,
            message=message,
        )
        return [warning]


def check_finite(batch: "pa.RecordBatch") -> None:
    """Raise UnreliableResultError if JSON would have null for a value of a streamed batch."""
    counter = NonFiniteCounter(batch.schema)
    counter.add(batch)
    check_warnings(counter.list_warnings(is_complete=False))


@memoize_by_schema
def _list_float_columns(schema: "pa.Schema") -> list[_FloatColumn]:
    return [
        _FloatColumn(number, schema.field(number).name, 0 if kind.num_fields else kind.byte_width)
        for number, kind in enumerate(schema.types)
        if _has_floats(kind)
    ]


def _has_floats(kind: "pa.DataType") -> bool:
    import pyarrow as pa

    return pa.types.is_floating(kind) or any(_has_floats(kind.field(at).type) for at in range(kind.num_fields))


def _count_non_finite(array: "pa.Array[Any]") -> int:
    import pyarrow as pa

    if not len(array) or not _has_floats(array.type):
        return 0
    if isinstance(array, pa.StructArray):
        return sum(map(_count_non_finite, array.flatten()))
    if isinstance(array, pa.UnionArray):
        return sum(_count_non_finite(array.field(at)) for at in range(array.type.num_fields))
    if isinstance(array, pa.MapArray):  # `flatten` does not support maps.
        first, end = array.offsets[0].as_py(), array.offsets[-1].as_py()
        return _count_non_finite(array.values[first:end])
    if array.type.num_fields:
        return _count_non_finite(cast("pa.ListArray[Any]", array).flatten())
    return _count_in_floats(array, array.type.byte_width)


def _count_in_floats(array: "pa.Array[Any]", width: int) -> int:
    if not len(array):
        return 0
    validity, values = array.buffers()
    is_finite = np.isfinite(np.frombuffer(cast("bytes", values), f"f{width}", len(array), array.offset * width))
    if np.count_nonzero(is_finite) == len(is_finite):
        return 0
    if validity is not None:  # The slot of a null can hold any number.
        bits = np.frombuffer(cast("bytes", validity), np.uint8)
        is_finite |= np.unpackbits(bits, count=array.offset + len(array), bitorder="little")[array.offset :] == 0
    return len(array) - int(np.count_nonzero(is_finite))
