"""The types of attributes, and the fields of a record from which attributes are decoded."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from .bindings import Binding
from .field_paths import FieldPath

JSON_BYTES_MAX: Final = 64 << 10
"""The size limit for the text of a `json` attribute."""


class TimeUnit(StrEnum):
    """The unit of a time since the epoch."""

    s = "s"
    ms = "ms"
    us = "us"
    ns = "ns"

    @property
    def per_second(self) -> int:
        return _PER_SECOND[self]


_PER_SECOND: Final = {TimeUnit.s: 1, TimeUnit.ms: 10**3, TimeUnit.us: 10**6, TimeUnit.ns: 10**9}


class AttributeType(StrEnum):
    """The type of an attribute's column.

    The timestamp types are int64 counts of milliseconds, microseconds or nanoseconds since the epoch. A `json` column
    is a string column that holds JSON text.
    """

    LONG = "long"
    DOUBLE = "double"
    STRING = "string"
    BOOLEAN = "boolean"
    TIMESTAMP = "timestamp"
    TIMESTAMP_US = "timestamp(us)"
    TIMESTAMP_NS = "timestamp(ns)"
    JSON = "json"

    @property
    def is_text(self) -> bool:
        """Whether a column of this type holds codes into a dictionary of strings."""
        return self is AttributeType.STRING or self is AttributeType.JSON

    @property
    def time_unit(self) -> TimeUnit | None:
        """The unit of a timestamp column's cells, or None for the other types."""
        return _CELL_UNITS.get(self)

    @property
    def cells_per_ms(self) -> int:
        """The number of a timestamp column's units in a millisecond, and 1 for the other types."""
        return _CELL_UNITS.get(self, TimeUnit.ms).per_second // 1_000


_CELL_UNITS: Final = {
    AttributeType.TIMESTAMP: TimeUnit.ms,
    AttributeType.TIMESTAMP_US: TimeUnit.us,
    AttributeType.TIMESTAMP_NS: TimeUnit.ns,
}
_TIMESTAMP_TYPES: Final = {unit: kind for kind, unit in _CELL_UNITS.items()}
TIMESTAMPS: Final = frozenset(_CELL_UNITS)
SUB_MILLISECOND_TIMESTAMPS: Final = TIMESTAMPS - {AttributeType.TIMESTAMP}


@dataclass(frozen=True, slots=True)
class Field:
    """A field of a record and how to decode it.

    `kind` is TIMESTAMP for every timestamp, and `unit` is the unit of the numbers in the record. The unit is None for a
    plain `timestamp`, which accepts only whole milliseconds. A logical field converts the logical types of Kafka
    Connect.
    """

    kind: AttributeType
    path: FieldPath
    unit: TimeUnit | None = None
    is_logical: bool = False
    binding: Binding | None = None

    @property
    def cell_unit(self) -> TimeUnit:
        """The unit of a timestamp's decoded cells."""
        return self.unit if self.unit is TimeUnit.us or self.unit is TimeUnit.ns else TimeUnit.ms

    @property
    def column_type(self) -> AttributeType:
        """The type of the decoded column, which includes a timestamp's precision."""
        return _TIMESTAMP_TYPES[self.cell_unit] if self.kind is AttributeType.TIMESTAMP else self.kind
