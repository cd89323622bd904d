"""The faults by which a column drops or misreads a value that its record has.

Absent fields, tombstones and markers (`store.decoding.markers`) are no faults. Decoders return a mask for each fault
under its key, and live indexes, manifests and queries count by the same keys.
"""

from enum import IntEnum, StrEnum
from typing import Final

import numpy as np

from ..model.blocks import BoolArray, Column
from ..model.field_paths import FieldPath, RecordPart
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.time_formats import INFERRED_SECONDS_END, INFERRED_SECONDS_MIN
from .connect_types import ENVELOPE_PAYLOAD, ENVELOPE_SCHEMA

_HALF_HOUR_S: Final = 1_800


class Fault(StrEnum):
    """The start of a key, which manifests store. A column's name follows it, unless it is one of `VALUE_FAULTS`."""

    MISTYPED = ""
    UNREADABLE = "unreadable\0"
    MULTILINE = "multiline\0"
    PARENT = "parent\0"
    ENVELOPE = "envelope\0"
    WRONG_UNIT = "wrong_unit\0"
    # Release 0.5 rejects an unknown start that ends with a zero byte. It takes this one for a column that it lacks.
    NARROW = "narrow\1"
    """A number that only a wider type would hold. It is not also counted as `MISTYPED`."""


class Reading(IntEnum):
    """What a decoder made of a value that does not have its field's type, as in `store/native/json_fields.c`."""

    CONVERTED = 1
    MARKER = 2
    NARROW = 3


NO_READING_FAULTS: Final = frozenset((Fault.MISTYPED, Fault.UNREADABLE, Fault.MULTILINE, Fault.PARENT))
"""The faults whose loss TRY_CAST accepts. With any other, another type or path would read the value."""
VALUE_FAULTS: Final = (Fault.UNREADABLE, Fault.MULTILINE)
DROP_CODES: Final = {Fault.UNREADABLE: 1, Fault.PARENT: 2, Fault.ENVELOPE: 3}
"""The reasons for which a path does not reach its value, as in `store/native/json_fields.c`."""


def split_key(key: str) -> tuple[Fault, str]:
    """Return the fault and the column of a key."""
    if key.startswith(Fault.NARROW):
        return Fault.NARROW, key.removeprefix(Fault.NARROW)
    end = key.find("\0") + 1
    return Fault(key[:end]), key[end:]


def may_be_narrow(field: Field) -> bool:
    """Return whether a field accepts only whole numbers, so that it can have the fault `NARROW`."""
    return field.kind is AttributeType.LONG or (field.kind is AttributeType.TIMESTAMP and field.unit is None)


def toggle_envelope(path: FieldPath) -> FieldPath | None:
    """Return the path that a field has after Kafka Connect's `schemas.enable` is switched."""
    if path.part is RecordPart.HEADERS or not path.steps or path.steps[0] == ENVELOPE_SCHEMA:
        return None
    is_inside = path.steps[0] == ENVELOPE_PAYLOAD
    if not (steps := path.steps[is_inside:]) or isinstance(steps[0], int):
        return None
    return FieldPath(steps if is_inside else (ENVELOPE_PAYLOAD, *steps), path.part)


def find_other_units(field: Field, column: Column) -> BoolArray | None:
    """Return a mask of a timestamp column's cells that are plausible only in another unit, or None if none is."""
    cells, per_second = column.values.view(np.int64), field.cell_unit.per_second
    present = cells if column.is_null is None else cells[~column.is_null]
    if not len(present) or is_plausible(int(present.min()), int(present.max()), per_second):
        return None
    declared = field.unit or field.cell_unit
    numbers = cells * (declared.per_second / per_second)
    found = np.zeros(len(cells), np.bool_)
    for unit in set(TimeUnit) - {declared}:
        seconds = numbers / unit.per_second
        found |= (seconds >= INFERRED_SECONDS_MIN) & (seconds < INFERRED_SECONDS_END)
    # A time in early 1970 that is midnight in some zone is taken for a date, such as one of birth.
    found &= (cells % (_HALF_HOUR_S * per_second) != 0) | (cells >= INFERRED_SECONDS_MIN * per_second)
    return found if found.any() else None


def is_plausible(least: int, greatest: int, per_second: int) -> bool:
    return least >= INFERRED_SECONDS_MIN * per_second and greatest < INFERRED_SECONDS_END * per_second
