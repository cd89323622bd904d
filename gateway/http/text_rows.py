"""Formats Arrow batches as rows of JSON or CSV, with the C kernel where possible.

The kernel reads the Arrow buffers of the common types directly. Floating-point columns are formatted by orjson, which
writes the shortest digits of a whole array in one call. Any other column, and any column in which the kernel meets an
unusual value, is formatted by `python_rows` and only copied into the rows. The bytes are the same on every path.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import sys
from collections.abc import Mapping
from enum import IntEnum
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import numpy as np
import orjson

from store import kernel

from .python_rows import UNSETTLED_COLUMN, RowStyle, escape_inner_formulas, format_cells, format_rows_in_python

if TYPE_CHECKING:
    import pyarrow as pa

# Each of these limits keeps the event loop busy for about a millisecond.
QUICK_VALUES_MAX: Final = 1 << 15
QUICK_COLUMNS_MAX: Final = 256
QUICK_BYTES_MAX: Final = 1 << 20
QUICK_PYTHON_BYTES_MAX: Final = 4_096
"""The size of the Arrow data that Python may format."""
_UNITS_PER_S: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
_DECIMAL_SCALE_MAX: Final = 38
_DOUBLE_BYTES: Final = 8
# In this range of magnitudes, Python and orjson write the same text. Outside it, their exponents differ.
_PLAIN_FLOAT_MIN: Final = 1e-4
_PLAIN_FLOAT_END: Final = 1e16


class _Kind(IntEnum):
    """The ways in which the kernel formats a column. `store/native/result_rows.c` uses the same numbers."""

    SIGNED = 0
    UNSIGNED = 1
    BOOLEAN = 2
    FLAG = 3
    """A boolean that JSON omits if it is null."""
    DECIMAL = 4
    DATE = 5
    LOCAL_TIME = 6
    UTC_TIME = 7
    NUMBERS = 8
    """The text of all numbers, separated by commas."""
    STRING = 9
    BINARY = 10
    CELLS = 11
    """Text that is already formatted."""


class _Layout(NamedTuple):
    """An Arrow type as the kernel sees it.

    `width` is the size of a value in bytes. `unit` is the scale of a decimal, the units per second of a time, or the
    size of an offset into text.
    """

    kind: _Kind
    width: int = 0
    unit: int = 0


_Column = tuple[object, ...]
"""The kind, the first item, the validity bitmap, the values, `width`, `unit`, the offsets and the text of a column."""


def format_rows(batch: "pa.RecordBatch", style: RowStyle) -> bytes:
    """Format all rows of a batch, mostly without the GIL. Raises InvalidQueryError for a nested out-of-range time."""
    text = _format(batch, style, sys.maxsize, sys.maxsize)
    assert text is not None, "There is no limit."
    return text


def try_format_rows_quickly(batch: "pa.RecordBatch", style: RowStyle) -> bytes | None:
    """Format all rows of a batch, or return None if that would take too long for the event loop."""
    if batch.num_columns > QUICK_COLUMNS_MAX or batch.num_rows * batch.num_columns > QUICK_VALUES_MAX:
        return None
    # Python searches all text for spreadsheets once more, in `escape_inner_formulas`.
    bytes_max = QUICK_PYTHON_BYTES_MAX if style is RowStyle.SPREADSHEET_CSV else QUICK_BYTES_MAX
    return _format(batch, style, bytes_max, QUICK_PYTHON_BYTES_MAX)


def _format(batch: "pa.RecordBatch", style: RowStyle, bytes_max: int, python_bytes_max: int) -> bytes | None:
    if not batch.num_rows or not batch.num_columns:
        return b""
    names, arrays = batch.schema.names, batch.columns
    python_floats_max = python_bytes_max // (_DOUBLE_BYTES * len(arrays))
    described = [_describe_column(array, style, python_floats_max) for array in arrays]
    if kernel.compiled is None or not _prepare_names(names, described):
        return format_rows_in_python(batch, style) if batch.nbytes <= python_bytes_max else None
    labels = [orjson.dumps(name) + b":" for name in names] if style.is_json else [b""] * len(names)
    declined = [number for number, column in enumerate(described) if column is None]
    # The kernel reports all columns that it declines at once, so there are at most two rounds.
    while True:
        for number in declined:
            python_bytes_max -= arrays[number].nbytes + batch.num_rows
            if python_bytes_max < 0:
                return None
            described[number] = _describe_cells(format_cells(arrays[number], style))
        columns = tuple([(label, *cast("_Column", one)) for label, one in zip(labels, described, strict=True)])
        found = kernel.compiled.format_rows(columns, batch.num_rows, style, bytes_max)
        if not isinstance(found, list):
            return escape_inner_formulas(found) if found and style is RowStyle.SPREADSHEET_CSV else found
        declined = found


def _prepare_names(names: list[str], columns: list[_Column | None]) -> bool:
    """Mark the column that JSON omits if it is null. Return False if only Python can handle these names."""
    if UNSETTLED_COLUMN in names:
        number = names.index(UNSETTLED_COLUMN)
        if (column := columns[number]) is None or column[0] is not _Kind.BOOLEAN:
            return False
        columns[number] = (_Kind.FLAG, *column[1:])
    return len(set(names)) == len(names)


def _describe_column(array: "pa.Array[Any]", style: RowStyle, python_floats_max: int) -> _Column | None:
    """Describe an array to the kernel, or return None if Python must format it."""
    layout = _find_layout(array.type)
    if layout is None:
        return _describe_dictionary(array) or _describe_empty_lists(array, style)
    kind, width, unit = layout
    validity, values, *text = array.buffers()
    if text:
        return kind, array.offset, validity, None, 0, unit, values, text[0]
    if kind is _Kind.NUMBERS:
        numbers = np.frombuffer(cast("bytes", values), f"f{width}", len(array), array.offset * width)
        digits = _format_floats(numbers, style, python_floats_max)
        return None if digits is None else (kind, array.offset, validity, None, 0, 0, None, digits)
    return kind, array.offset, validity, values, width, unit, None, None


def _describe_dictionary(array: "pa.Array[Any]") -> _Column | None:
    import pyarrow as pa

    if not isinstance(array, pa.DictionaryArray):
        return None
    codes, words = _find_layout(array.type.index_type), _find_layout(array.type.value_type)
    dictionary = array.dictionary
    if codes is None or words is None or words.kind not in {_Kind.STRING, _Kind.BINARY} or dictionary.null_count:
        return None
    # The kernel reads codes as signed integers.
    if dictionary.offset or len(dictionary) > 1 << (8 * codes.width - 1):
        return None
    validity, values = array.buffers()
    _, offsets, text = dictionary.buffers()
    return words.kind, array.offset, validity, values, codes.width, words.unit, offsets, text


def _describe_empty_lists(array: "pa.Array[Any]", style: RowStyle) -> _Column | None:
    """Describe a column of nothing but empty lists, which `_headers` usually is, by repeating its first cell."""
    import pyarrow as pa

    if not isinstance(array, pa.ListArray) or array.null_count:
        return None
    list_offsets = array.offsets
    if list_offsets[0] != list_offsets[-1]:
        return None
    (cell,) = format_cells(array.slice(0, 1), style)
    cell_offsets = np.arange(len(array) + 1, dtype=np.int64) * len(cell)
    return _Kind.CELLS, 0, None, None, 0, cell_offsets.itemsize, cell_offsets, cell * len(array)


def _describe_cells(cells: list[bytes]) -> _Column:
    offsets = np.cumsum([0, *map(len, cells)], dtype=np.int64)
    return _Kind.CELLS, 0, None, None, 0, offsets.itemsize, offsets, b"".join(cells)


def _format_floats(numbers: "np.ndarray[Any, Any]", style: RowStyle, python_floats_max: int) -> memoryview | None:
    """Format numbers as doubles, separated by commas. Return None if more than `python_floats_max` need Python."""
    if numbers.dtype != np.float64 or not numbers.flags.aligned:
        with np.errstate(invalid="ignore"):  # a signalling NaN
            numbers = numbers.astype(np.float64)
    text = memoryview(orjson.dumps(numbers, option=orjson.OPT_SERIALIZE_NUMPY))[1:-1]
    if style.is_json:
        return text
    sizes = np.abs(numbers)
    is_plain = ((sizes >= _PLAIN_FLOAT_MIN) & (sizes < _PLAIN_FLOAT_END)) | (sizes == 0)
    if is_plain.all():
        return text
    rows = np.flatnonzero(~is_plain)
    if len(rows) > python_floats_max:
        return None
    cells = bytes(text).split(b",")
    for row, number in zip(rows.tolist(), numbers[rows].tolist(), strict=True):
        cells[row] = repr(number).encode()
    return memoryview(b",".join(cells))


def _find_layout(kind: "pa.DataType") -> _Layout | None:
    # Hashing a type is slow, so the table is keyed by its id.
    layout = _list_layouts().get(kind.id)
    if layout is None:
        return None
    if layout.kind is _Kind.DECIMAL:
        scale = cast("pa.Decimal128Type[Any, Any]", kind).scale
        return _Layout(layout.kind, layout.width, scale) if 0 <= scale <= _DECIMAL_SCALE_MAX else None
    if layout.kind is _Kind.LOCAL_TIME:
        time = cast("pa.TimestampType[Any, Any]", kind)
        if time.tz is None:
            return _Layout(layout.kind, layout.width, _UNITS_PER_S[time.unit])
        is_utc = time.tz in {"UTC", "Etc/UTC"} and time.unit != "ns"
        return _Layout(_Kind.UTC_TIME, layout.width, _UNITS_PER_S[time.unit]) if is_utc else None
    return layout


@cache
def _list_layouts() -> Mapping[int, _Layout]:
    import pyarrow as pa

    by_width = {
        _Kind.SIGNED: (pa.int8(), pa.int16(), pa.int32(), pa.int64()),
        _Kind.UNSIGNED: (pa.uint8(), pa.uint16(), pa.uint32(), pa.uint64()),
        _Kind.NUMBERS: (pa.float32(), pa.float64()),
        _Kind.DECIMAL: (pa.decimal128(1),),
        _Kind.DATE: (pa.date32(),),
        _Kind.LOCAL_TIME: (pa.timestamp("s"),),
    }
    return {
        **{one.id: _Layout(kind, one.byte_width) for kind, types in by_width.items() for one in types},
        pa.bool_().id: _Layout(_Kind.BOOLEAN),
        pa.string().id: _Layout(_Kind.STRING, unit=4),
        pa.large_string().id: _Layout(_Kind.STRING, unit=8),
        pa.binary().id: _Layout(_Kind.BINARY, unit=4),
        pa.large_binary().id: _Layout(_Kind.BINARY, unit=8),
    }
