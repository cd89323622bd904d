"""The Python twin of the C extension's JSON decoder. `store.decoding.json_fields` states the rules.

If all fields are top-level members without a unit, msgspec decodes them and skips the others (0.17 us for two
attributes of seven). Other fields, and values that msgspec rejects, use `store.decoding.json_document`.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import repeat
from math import isfinite
from operator import attrgetter
from typing import Final, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from ..model.blocks import BoolArray, Column
from ..model.dictionaries import StringTable, add_strings
from ..model.field_paths import FieldPath, descend
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.timestamps import parse_timestamp
from .connect_types import ENVELOPE_PAYLOAD, ENVELOPE_SCHEMA
from .faults import DROP_CODES, Fault, Reading, may_be_narrow, toggle_envelope
from .json_document import BLANKS, NOT_A_NUMBER, NumberText, try_parse_document
from .lenient_json import is_too_deep, strip_prefix
from .markers import is_marker

INT64_MIN: Final = -(1 << 63)
INT64_MAX: Final = (1 << 63) - 1
INT64_DIGITS: Final = 19
# Above this every double is an integer, even if the written number was not.
EXACT_DOUBLE_MAX: Final = 1 << 53

CELL_DTYPES: Final[Mapping[AttributeType, type[np.generic]]] = {
    AttributeType.LONG: np.int64,
    AttributeType.TIMESTAMP: np.int64,
    AttributeType.DOUBLE: np.float64,
    AttributeType.BOOLEAN: np.bool_,
    AttributeType.STRING: np.int32,
    AttributeType.JSON: np.int32,
}

_SCALAR = int | float | str | bool | None
# msgspec does not keep the text of a number, so a value with one for a string is left to `json_document`.
_TEXT_SCALAR = str | bool | None
# The type of the members that are valid cells without any conversion.
_EXACT_TYPES: Final = {
    AttributeType.LONG: int,
    AttributeType.TIMESTAMP: int,
    AttributeType.DOUBLE: float,
    AttributeType.BOOLEAN: bool,
    AttributeType.STRING: str,
    AttributeType.JSON: str,
}
_NUMBER: Final = re.compile(r"([+-]?)(?=\.?\d)(\d*+)(?:\.(\d*+))?(?:[eE]([+-]?)(\d++))?", re.ASCII)
# An exponent is cut to this many digits, which is still too large for any mantissa to offset.
_EXPONENT_DIGITS_MAX: Final = 13
_MAY_HAVE_ENVELOPE: Final = re.compile(rb'"schema"|\\u00[67]')
_COMPACT_DATE: Final = re.compile(r"(19|20)\d\d(\d{4}|\d{8}|\d{10})?", re.ASCII)
_BOOLEANS: Final = {"true": True, "false": False}


class PythonFieldFinder:
    """Finds the members that the fields name in JSON values, without converting them."""

    __slots__ = ("_decoder", "_fields", "_reads_lists", "_reads_whole_document", "_row")

    def __init__(self, fields: Sequence[Field]) -> None:
        self._fields = fields
        self._reads_lists = any(isinstance(step, int) for field in fields for step in field.path.steps[:1])
        self._reads_whole_document = any(not field.path.steps for field in fields)
        # Struct fields are numbered, because member names need not be Python identifiers.
        slots = {f"field_{number}": field for number, field in enumerate(fields)}
        names = {slot: name for slot, field in slots.items() if (name := _try_simple_name(field)) is not None}
        is_simple = len(set(names.values())) == len(fields)
        definitions = [(slot, _TEXT_SCALAR if field.kind.is_text else _SCALAR, None) for slot, field in slots.items()]
        self._row = msgspec.defstruct("Row", definitions, rename=names if is_simple else None, gc=False)
        self._decoder = msgspec.json.Decoder(self._row) if is_simple else None

    def find(self, values: Sequence[bytes | None]) -> tuple[list[list[object]], int, dict[int, NDArray[np.uint8]]]:
        """Return each field's members or None, the number of values that are not JSON, and the drop codes."""
        rows: list[msgspec.Struct] = []
        null_row, not_json_count = self._row(), 0
        codes = np.zeros((len(self._fields), len(values)), np.uint8)
        for at, value in enumerate(values):
            row = None if value is None else self._try_find(strip_prefix(value), codes, at)
            rows.append(null_row if row is None else row)
            not_json_count += row is None
        drops = {number: one for number, one in enumerate(codes) if one.any()}
        return [list(map(attrgetter(slot), rows)) for slot in null_row.__struct_fields__], not_json_count, drops

    def _try_find(self, value: bytes, codes: NDArray[np.uint8], at: int) -> msgspec.Struct | None:
        is_deep = is_too_deep(value)
        if self._decoder is not None and not is_deep and (value.isascii() or _is_utf8(value)):
            try:
                row = self._decoder.decode(value)
                if None not in msgspec.structs.astuple(row) or not _MAY_HAVE_ENVELOPE.search(value):
                    return row
            except msgspec.DecodeError, RecursionError:
                pass
        document = None if is_deep else try_parse_document(value)
        if document is None or not (type(document.root) in {dict, list} or self._reads_whole_document):
            codes[:, at] = DROP_CODES[Fault.UNREADABLE]
            return None
        codes[:, at] = [_find_drop(field.path, document.root) for field in self._fields]
        if type(document.root) is list and not (self._reads_lists or self._reads_whole_document):
            return None
        return self._row(
            *[
                document.find_json(field.path) if field.kind is AttributeType.JSON else document.find_scalar(field.path)
                for field in self._fields
            ]
        )


def _find_drop(path: FieldPath, root: object) -> int:
    """Return the drop code of a field in a valid document, or 0."""
    depth, parent = descend(path.steps, root)
    members = cast("Mapping[str | None, object]", root if isinstance(root, dict) else {})
    if depth == len(path.steps) or parent in (None, "", [], {}) or path.flat_name in members:
        return 0
    if type(parent) is not (dict if isinstance(path.steps[depth], str) else list):
        return DROP_CODES[Fault.PARENT]
    may_differ = path.steps[0] == ENVELOPE_PAYLOAD or isinstance(members.get(ENVELOPE_SCHEMA, ""), dict | None)
    if depth or not may_differ or (other := toggle_envelope(path)) is None:
        return 0
    depth, found = descend(other.steps, members)
    return DROP_CODES[Fault.ENVELOPE] if depth == len(other.steps) and found is not None else 0


def build_column(
    field: Field, members: list[object], strings: StringTable | None
) -> tuple[Column, BoolArray | None, NDArray[np.uint8] | None]:
    """Convert a field's members to a column, a mask of its mistyped cells and their readings.

    `strings` is the field's dictionary.
    """
    dtype, exact_type = CELL_DTYPES[field.kind], _EXACT_TYPES[field.kind]

    def store(cells: Sequence[object], is_null: BoolArray | None) -> Column:
        if strings is None:
            return Column(np.array(cells, dtype), is_null)
        return Column(add_strings(strings, [*map(str, cells)], None, is_null), is_null, strings)

    if {exact_type}.issuperset(map(type, members)):
        with suppress(OverflowError):  # An integer beyond int64 is mistyped below.
            return store(members, None), None, None
    convert = _CONVERTERS[field.kind]
    cells = [None if member is None else convert(member, field) for member in members]
    codes = np.fromiter(map(_find_reading, members, cells, repeat(field)), np.uint8, len(cells))
    readings = codes if codes.any() else None
    is_null = np.fromiter((cell is None for cell in cells), np.bool_, len(cells))
    if not is_null.any():
        return store(cells, None), None, readings
    is_present = np.fromiter((member is not None for member in members), np.bool_, len(members))
    is_mistyped = is_null & is_present & (codes != Reading.MARKER)
    column = store([0 if cell is None else cell for cell in cells], is_null)
    return column, is_mistyped if is_mistyped.any() else None, readings


def _find_reading(member: object, cell: object, field: Field) -> int:
    """Return the `Reading` of a member that has become this cell, or 0."""
    if member is None:
        return 0
    if cell is not None:
        return Reading.CONVERTED if _is_converted(member, field) else 0
    if member is NOT_A_NUMBER or (isinstance(member, str) and is_marker(member)):
        return Reading.MARKER
    if not may_be_narrow(field) or (number := _try_double(member, field)) is None:
        return 0
    # A double holds a large number, whereas no type holds so late a time.
    return Reading.NARROW if field.kind is AttributeType.LONG or not number.is_integer() else 0


def _is_converted(member: object, field: Field) -> bool:
    if not isinstance(member, str):
        return field.kind.is_text
    if field.kind is AttributeType.TIMESTAMP:
        return parse_timestamp(member, field.cell_unit.per_second) is None
    return not field.kind.is_text


def is_compact_date(text: str) -> bool:
    """Return whether digits may be a year or a date, such as 20260105, as well as an epoch number."""
    return _COMPACT_DATE.fullmatch(text.strip(BLANKS)) is not None


def timestamp_scale(field: Field) -> int:
    """Return the power of ten that converts a number in the field's unit to its cells."""
    return 3 if field.unit is TimeUnit.s else 0


def parse_quoted_number(text: str) -> int | float | None:
    """Return the finite number that the decoder finds in a string, or None. An integer keeps all its digits."""
    if (found := _try_match_number(text)) is None or not isfinite(number := float(found[0])):
        return None
    sign, whole, fraction, _, exponent = found.groups()
    return int(f"{sign}0{whole.lstrip('0')}") if fraction is None and exponent is None else number


def _try_simple_name(field: Field) -> str | None:
    """Return the name of the field's member if msgspec can decode it."""
    if len(field.path.steps) != 1 or field.kind is AttributeType.JSON or field.unit is not None:
        return None
    name = field.path.steps[0]
    # msgspec rejects quotes, backslashes and control characters in field names.
    return name if isinstance(name, str) and name.isprintable() and '"' not in name and "\\" not in name else None


def _is_utf8(value: bytes) -> bool:
    """Return whether the bytes are valid UTF-8. msgspec does not check the strings that it skips."""
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True


def _try_match_number(member: object) -> re.Match[str] | None:
    if isinstance(member, NumberText):
        return _NUMBER.fullmatch(member.text)
    return _NUMBER.fullmatch(member.strip(BLANKS)) if isinstance(member, str) else None


def _try_number(member: object) -> int | float | None:
    if isinstance(member, int | float):
        return None if isinstance(member, bool) else member
    text = member.text if isinstance(member, NumberText) else member
    return parse_quoted_number(text) if isinstance(text, str) else None


def _try_scale(number: re.Match[str], scale: int) -> int | None:
    """Return `number * 10**scale` rounded down, or None if it is far beyond int64. Long input takes linear time."""
    sign, whole, fraction, exponent_sign, exponent = number.groups("")
    if not (digits := (whole + fraction).lstrip("0")):
        return 0
    power = int(f"{exponent_sign}0{exponent.lstrip('0')[:_EXPONENT_DIGITS_MAX]}")
    places = max(0, len(digits) - len(fraction) + power + scale)
    if places > INT64_DIGITS:
        return None
    magnitude = int("0" + digits[:places].ljust(places, "0"))
    return -magnitude - bool(digits[places:].strip("0")) if sign == "-" else magnitude


def _try_int64(number: int | None) -> int | None:
    return number if number is not None and INT64_MIN <= number <= INT64_MAX else None


def _try_long(member: object, _: Field) -> int | None:
    if isinstance(number := _try_number(member), float):
        return int(number) if number.is_integer() and abs(number) < EXACT_DOUBLE_MAX else None
    return _try_int64(number)


def _try_timestamp(member: object, field: Field) -> int | None:
    if isinstance(member, str) and (parsed := parse_timestamp(member, field.cell_unit.per_second)) is not None:
        return _try_int64(parsed)
    if isinstance(member, str) and is_compact_date(member):
        return None
    if field.unit is None:
        return _try_long(member, field)
    found = _try_match_number(member)
    return None if found is None else _try_int64(_try_scale(found, timestamp_scale(field)))


def _try_double(member: object, _: Field) -> float | None:
    try:
        return None if (number := _try_number(member)) is None else float(number)
    except OverflowError:
        return None


def _try_boolean(member: object, _: Field) -> bool | None:
    if isinstance(member, str):
        return _BOOLEANS.get(member.strip(BLANKS).lower())
    return member if isinstance(member, bool) else None


def _try_string(member: object, _: Field) -> str | None:
    if isinstance(member, NumberText):
        return member.text
    if isinstance(member, bool):
        return "true" if member else "false"
    return member if isinstance(member, str) else None


_CONVERTERS: Final[Mapping[AttributeType, Callable[[object, Field], object | None]]] = {
    AttributeType.LONG: _try_long,
    AttributeType.TIMESTAMP: _try_timestamp,
    AttributeType.DOUBLE: _try_double,
    AttributeType.BOOLEAN: _try_boolean,
    AttributeType.STRING: _try_string,
    AttributeType.JSON: _try_string,
}
