"""Counts the set, missing and mistyped values of each attribute."""

from collections.abc import Collection, Mapping, Sequence
from operator import add
from typing import Final, NamedTuple

import numpy as np

from ..decoding.connect_types import ENVELOPE_PAYLOAD
from ..decoding.faults import Fault, may_be_narrow, toggle_envelope
from ..model.blocks import BoolArray, Column
from ..model.field_paths import RecordPart
from ..model.fields import TIMESTAMPS
from ..model.schema import Schema


class Faults(NamedTuple):
    """The records in which an attribute is null, by reason, and those whose timestamp looks like another unit.

    `multiline` counts the records of line protocol whose further lines the attribute does not read.
    """

    missing: int = 0
    mistyped: int = 0
    wrong_unit: int = 0
    multiline: int = 0


NO_FAULTS: Final = Faults()


class ColumnCounts(NamedTuple):
    set: int
    missing: int
    mistyped: int


class ValueCounts:
    """Running totals for one schema. `faults` has only the columns that have had any."""

    def __init__(self) -> None:
        self.record_count = 0
        self.faults: dict[str, Faults] = {}

    def add(self, record_count: int, faults: Mapping[str, Faults]) -> None:
        self.record_count += record_count
        for name, new in faults.items():
            old = self.faults.get(name, NO_FAULTS)
            self.faults[name] = Faults(*map(add, old, new))

    def get(self, column: str) -> ColumnCounts:
        faults = self.faults.get(column, NO_FAULTS)
        return ColumnCounts(self.record_count - faults.missing - faults.mistyped, faults.missing, faults.mistyped)


def list_decoded(schema: Schema) -> list[str]:
    """Return the columns that are read from records rather than computed."""
    return [name for name in schema.attributes if name not in schema.computed]


def list_value_columns(schema: Schema) -> list[str]:
    return [name for name in list_decoded(schema) if schema.field(name).path.part is RecordPart.VALUE]


def list_sources(schema: Schema, columns: Collection[str] | None) -> set[str]:
    """Return the decoded columns from which these columns get their values."""
    used = {name for name in (schema.attributes if columns is None else columns) if name in schema.attributes}
    if operands := {key for name in used & schema.computed.keys() for key in schema.computed[name].parts}:
        used |= {name for name in schema.attributes if schema.key_of(name) in operands}
    return used - schema.computed.keys()


def list_affected(schema: Schema, names: Sequence[str]) -> list[str]:
    """Return these decoded columns, and those that are computed from them."""
    keys = {schema.key_of(one) for one in names}
    return [*names, *(column for column, one in schema.computed.items() if not keys.isdisjoint(one.parts))]


def map_fault_keys(schema: Schema, names: Collection[str]) -> dict[str, str]:
    """Return the keys of the faults that concern a query of these decoded columns, each with a column to decode."""
    keys: dict[str, str] = {}
    fields = {name: schema.field(name) for name in schema.attributes if name in names}
    paths = {one.path for one in fields.values()}
    for name, field in fields.items():
        keys[name] = keys[Fault.PARENT + name] = name
        if field.path.part is RecordPart.VALUE:
            keys.setdefault(Fault.UNREADABLE.value, name)
            if schema.reads_lines:
                keys.setdefault(Fault.MULTILINE.value, name)
        if may_be_narrow(field):
            keys[Fault.NARROW + name] = name
        if field.column_type in TIMESTAMPS:
            keys[Fault.WRONG_UNIT + name] = name
        if toggle_envelope(field.path) not in paths:
            keys[Fault.ENVELOPE + name] = name
    inside = [name for name, one in fields.items() if one.path.steps[:1] == (ENVELOPE_PAYLOAD,)]
    for name in inside if inside and _has_own_payload(schema) else ():
        keys.pop(Fault.ENVELOPE + name, None)
    return keys


def _has_own_payload(schema: Schema) -> bool:
    """Return whether other attributes lie beside `payload`, so that it is not the payload of Connect's envelope."""
    paths = {schema.field(name).path for name in list_value_columns(schema)}
    others = (toggle_envelope(one) for one in paths if one.steps[0] != ENVELOPE_PAYLOAD)
    return not paths.issuperset(filter(None, others))


def count_faults(schema: Schema, columns: Mapping[str, Column], masks: Mapping[str, BoolArray]) -> dict[str, Faults]:
    """Count the faults in decoded columns. Computed columns and those without faults are left out."""
    found: dict[str, Faults] = {}
    for name, column in columns.items():
        if (column.is_null is None and not masks) or name in schema.computed:
            continue
        mistyped = _count(masks.get(name)) + _count(masks.get(Fault.NARROW + name))
        wrong_unit = _count(masks.get(Fault.WRONG_UNIT + name))
        if any(faults := Faults(_count(column.is_null) - mistyped, mistyped, wrong_unit)):
            found[name] = faults
    for name in list_value_columns(schema) if Fault.MULTILINE in masks else ():
        found[name] = found.get(name, NO_FAULTS)._replace(multiline=_count(masks[Fault.MULTILINE]))
    return found


def _count(mask: BoolArray | None) -> int:
    return 0 if mask is None else int(np.count_nonzero(mask))
