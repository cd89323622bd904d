"""Decodes fields of JSON values into columns.

An unusable field never affects the others. Its cell is null, and is also marked as *mistyped* if the field is present
and neither JSON null nor a marker. Every other null is *missing*.

- If a member occurs twice, the last one wins. A top-level member with a path's `flat_name` wins over the path.
- A boolean is not a number, and an integer is a valid double.
- Integers up to 2^53 may have a decimal point or an exponent, because some producers write 3 as 3.0.
- A mistyped number is also *narrow* if a wider type holds it: any finite number in a long, and a fraction in a
  timestamp without a unit.
- NaN is a *marker*, and so is a string of `store.decoding.markers`, unless the field is a string.
- Infinity, numbers beyond a double (1e999), and strings with a lone surrogate or invalid UTF-8 are mistyped.
- Strings may contain control characters. `store.model.timestamps` lists the accepted timestamp strings.
- A timestamp with a unit is computed exactly from a number's digits and rounded down. Without a unit, it is an integer.
- Quoted numbers (also +5, 007, .5 and 5.) and booleans (in any case), with any whitespace around them, are *converted*,
  and then follow the rules of bare ones. For a string, numbers and booleans are converted as they are written.
- A string that may be a year or a date has two readings in a timestamp, and is mistyped. It has 4, 8, 12 or 14 digits,
  and starts with 19 or 20.
- A `json` field is the value's text without whitespace, as strict JSON: control characters are escaped, and NaN and
  Infinity are quoted. It is mistyped if that exceeds 64 KiB or contains an invalid string.
- A byte order mark or a schema registry prefix is skipped.

A value must be an object with at most 512 levels. It may also be a list if some path starts with an index, and any JSON
value if some path has no steps. Otherwise all its fields are missing, and it is counted as not JSON.

A missing field gets one of `faults.DROP_CODES` if the value is unreadable, if the field is on the other side of
Connect's envelope, or if its path meets a parent of another type that is neither null nor empty.

`store/native/json_fields.c` implements all of this, and `store.decoding.python_json_fields` is its Python twin.
"""

from array import array
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..model.blocks import BoolArray, Column, Int64Array
from ..model.byte_spans import Spans
from ..model.dictionaries import DICTIONARY_SIZE_MAX, StringTable, make_table
from ..model.fields import AttributeType, Field
from .connect_types import ENVELOPE_PAYLOAD, ENVELOPE_SCHEMA
from .faults import toggle_envelope
from .markers import MARKERS
from .path_tree import PathNode, Steps, build_path_tree
from .python_json_fields import CELL_DTYPES, PythonFieldFinder, build_column, timestamp_scale

# A dictionary up to this size is kept even if no block uses it, because most of its strings will recur.
RETAINED_STRINGS_MAX: Final = 4_096
RETAINED_BYTES_MAX: Final = 1 << 20

_NO_UNIT: Final = -1


class FieldColumns(NamedTuple):
    """A column and a mask of its mistyped cells for each field. A mask is None if no cell is mistyped."""

    columns: list[Column]
    is_mistyped: list[BoolArray | None]
    not_json_count: int
    drops: Mapping[int, NDArray[np.uint8]] = {}
    """The drop code of each cell, by the number of each field that has any."""
    readings: Mapping[int, NDArray[np.uint8]] = {}
    """The `faults.Reading` of each cell or 0, by the number of each field that has any."""


class JsonFieldReader:
    """Decodes JSON values into one column for each field.

    Each string field has an append-only dictionary that the columns of all calls share. Memory is bounded by
    DICTIONARY_SIZE_MAX strings per field, plus replaced dictionaries that columns still use. A `json` field gets a new
    dictionary in each call, because its texts are large and rarely recur.

    With `sharing`, a reader of fields of the same types, this reader uses that one's dictionaries.

    If there is a string field, only one thread may read at a time. Any thread may use the returned columns.
    """

    __slots__ = ("_dictionaries", "_fields", "_finder", "_has_text", "_plan", "_sharing")

    def __init__(self, fields: Sequence[Field], *, sharing: "JsonFieldReader | None" = None) -> None:
        self._fields = tuple(fields)
        self._sharing = sharing
        self._dictionaries: tuple[StringTable | None, ...] = (None,) * len(fields)
        self._has_text = any(field.kind.is_text for field in fields)
        # The first call builds only the one that it needs.
        self._plan: object | None = None
        self._finder: PythonFieldFinder | None = None

    def read(self, values: Spans, binary: tuple[object, ...] | None = None) -> FieldColumns:
        """Decode JSON values, or with `binary` (`store.decoding.compiled_plans.BinaryRows`), Avro and Protobuf."""
        dictionaries = (self._sharing or self).prepare_dictionaries() if self._has_text else self._dictionaries
        if (compiled := kernel.compiled) is None:
            return self._read_in_python(values, dictionaries)
        if self._plan is None:
            self._plan = compiled.plan_fields(*_describe_fields(self._fields), MARKERS)
        cells = np.empty((len(self._fields), len(values.starts)), np.int64)
        masks, not_json_count = compiled.extract(self._plan, *values, dictionaries, cells, binary)
        drops: dict[int, NDArray[np.uint8]] = {}
        readings: dict[int, NDArray[np.uint8]] = {}
        found = FieldColumns([], [], not_json_count, drops, readings)
        for number, (nulls, mistyped, drop_codes, reading_codes) in enumerate(masks):
            if drop_codes is not None:
                drops[number] = np.frombuffer(drop_codes, np.uint8)
            if reading_codes is not None:
                readings[number] = np.frombuffer(reading_codes, np.uint8)
            is_null = None if nulls is None else np.frombuffer(nulls, np.bool_)
            strings = dictionaries[number]
            found.columns.append(Column(_convert_cells(cells[number], self._fields[number].kind), is_null, strings))
            found.is_mistyped.append(None if mistyped is None else np.frombuffer(mistyped, np.bool_))
        return found

    def read_integers(self, value: memoryview, null: int) -> Sequence[int] | None:
        """Read long or timestamp fields from one value without numpy, or return None if there is no C extension."""
        if (compiled := kernel.compiled) is None:
            return None
        if self._plan is None:
            self._plan = compiled.plan_fields(*_describe_fields(self._fields), MARKERS)
        cells, starts, ends = array("q", bytes(8 * len(self._fields))), array("q", (0,)), array("q", (len(value),))
        masks, _ = compiled.extract(self._plan, value, starts, ends, self._dictionaries, cells)
        for number, (nulls, *_) in enumerate(masks):
            if nulls is not None:
                cells[number] = null
        return cells

    def release_dictionaries(self) -> None:
        """Replace large string dictionaries, so that each is freed with the last column that uses it."""
        self._replace_dictionaries(
            lambda strings: len(strings) > RETAINED_STRINGS_MAX or strings.size_bytes > RETAINED_BYTES_MAX
        )

    def _replace_dictionaries(self, is_large: Callable[[StringTable], bool]) -> None:
        self._dictionaries = tuple(
            make_table() if field.kind is AttributeType.STRING and (one is None or is_large(one)) else one
            for field, one in zip(self._fields, self._dictionaries, strict=True)
        )

    def prepare_dictionaries(self) -> tuple[StringTable | None, ...]:
        """Return each field's dictionary for the next call of `read`."""
        self._replace_dictionaries(lambda strings: len(strings) > DICTIONARY_SIZE_MAX)
        return tuple(
            make_table() if field.kind is AttributeType.JSON else dictionary
            for field, dictionary in zip(self._fields, self._dictionaries, strict=True)
        )

    def _read_in_python(self, values: Spans, dictionaries: Sequence[StringTable | None]) -> FieldColumns:
        if self._finder is None:
            self._finder = PythonFieldFinder(self._fields)
        members, not_json_count, drops = self._finder.find(values.to_list())
        readings: dict[int, NDArray[np.uint8]] = {}
        found = FieldColumns([], [], not_json_count, drops, readings)
        for number, field in enumerate(self._fields):
            column, is_mistyped, reading_codes = build_column(field, members[number], dictionaries[number])
            if reading_codes is not None:
                readings[number] = reading_codes
            found.columns.append(column)
            found.is_mistyped.append(is_mistyped)
        return found


def _describe_fields(
    fields: Sequence[Field],
) -> tuple[tuple[PathNode, ...], tuple[tuple[str | int, ...], ...]]:
    """Return the arguments of the C extension's `plan_fields`."""
    flat_paths: list[Steps] = [
        field.path.steps if (name := field.path.flat_name) is None else (name,) for field in fields
    ]
    toggled = [() if (path := toggle_envelope(field.path)) is None else path.steps for field in fields]
    nodes, numbers = build_path_tree([*(one.path.steps for one in fields), *flat_paths, *toggled, (ENVELOPE_SCHEMA,)])
    return nodes, tuple(
        (
            field.kind,
            numbers[field.path.steps],
            numbers[flat_path],
            field.cell_unit.per_second,
            _NO_UNIT if field.unit is None else timestamp_scale(field),
            numbers[other],
            0 if field.path.steps[:1] == (ENVELOPE_PAYLOAD,) else numbers[ENVELOPE_SCHEMA,],
        )
        for field, flat_path, other in zip(fields, flat_paths, toggled, strict=True)
    )


def _convert_cells(cells: Int64Array, kind: AttributeType) -> NDArray[np.generic]:
    """Convert the C extension's int64 cells (double bits, string codes, 0 or 1, or integers) to their dtype."""
    if (dtype := CELL_DTYPES[kind]) is np.int64:
        return cells
    return cells.view(dtype) if dtype is np.float64 else cells.astype(dtype)
