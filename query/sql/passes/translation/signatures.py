"""The sets of types, and the signatures of operands, by which rules say where they apply. Pure.

The types have DuckDB's names, except for `NUMERIC`, `DIGITS`, `UNKNOWN`, `NULL` and `?` (`expression_types.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ...analysis.types import SqlType


@dataclass(frozen=True, slots=True)
class TypeSet:
    contains: Callable[[SqlType], bool]

    def __contains__(self, kind: SqlType) -> bool:
        return self.contains(kind)

    def __or__(self, other: TypeSet) -> TypeSet:
        return TypeSet(lambda kind: self.contains(kind) or other.contains(kind))

    def __invert__(self) -> TypeSet:
        return TypeSet(lambda kind: not self.contains(kind))


@dataclass(frozen=True, slots=True)
class Signature:
    matches: Callable[[Sequence[SqlType]], bool]

    def __or__(self, other: Signature) -> Signature:
        return Signature(lambda kinds: self.matches(kinds) or other.matches(kinds))

    def __and__(self, other: Signature) -> Signature:
        return Signature(lambda kinds: self.matches(kinds) and other.matches(kinds))


def named(*names: str) -> TypeSet:
    return TypeSet(lambda kind: kind.name in names)


def based_on(*names: str) -> TypeSet:
    """Return the types with these names, and all arrays of them."""
    return TypeSet(lambda kind: kind.base_name in names)


def arrays_of(*names: str) -> TypeSet:
    return TypeSet(lambda kind: kind.dimensions > 0 and kind.base_name in names)


def lists_of(*names: str) -> TypeSet:
    """Return the arrays of these types in which no dimension has a fixed size."""
    return TypeSet(lambda kind: kind.base_name in names and 0 < kind.dimensions == kind.name.count("[]"))


def takes(*leading: TypeSet, rest: TypeSet | None = None) -> Signature:
    """Return the signature with one operand from each set, and then any number from `rest`."""

    def matches(kinds: Sequence[SqlType]) -> bool:
        if len(kinds) < len(leading):
            return False
        for position, kind in enumerate(kinds):
            allowed = leading[position] if position < len(leading) else rest
            if allowed is None or not allowed.contains(kind):
                return False
        return True

    return Signature(matches)


def takes_pair(first: TypeSet, second: TypeSet) -> Signature:
    """Return the signature with two operands in either order."""
    return takes(first, second) | takes(second, first)


def takes_some(allowed: TypeSet) -> Signature:
    """Return the signature in which at least one operand is from a set."""
    return Signature(lambda kinds: any(map(allowed.contains, kinds)))


ANY: Final = TypeSet(lambda _: True)
UNKNOWN: Final = named("UNKNOWN")
NULL_TYPE: Final = named("NULL")
UNTYPED: Final = UNKNOWN | NULL_TYPE
UNRESOLVED: Final = named("?")

VARCHAR: Final = named("VARCHAR")
TEXT: Final = VARCHAR | UNTYPED
"""The types of an operand that can be text."""
BLOB: Final = named("BLOB")
JSON: Final = named("JSON")

SMALLINT: Final = named("SMALLINT")
INTEGER: Final = named("INTEGER")
BIGINT: Final = named("BIGINT")
HUGEINT: Final = named("HUGEINT")
INTEGERS: Final = named("TINYINT", "SMALLINT", "INTEGER", "BIGINT", "UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT")
DECIMAL: Final = named("DECIMAL")
EXACT_NUMBERS: Final = INTEGERS | HUGEINT | DECIMAL
INEXACT_NUMERICS: Final = named("NUMERIC", "DIGITS")
FLOAT: Final = named("FLOAT")
DOUBLE: Final = named("DOUBLE")
FLOATS: Final = FLOAT | DOUBLE

DATE: Final = named("DATE")
TIME: Final = named("TIME")
TIMESTAMP: Final = named("TIMESTAMP")
TIMESTAMPTZ: Final = named("TIMESTAMPTZ")
TIMESTAMPS: Final = TypeSet(lambda kind: kind.name.startswith("TIMESTAMP") and not kind.dimensions)
INTERVAL: Final = named("INTERVAL")

ARRAYS: Final = TypeSet(lambda kind: kind.dimensions > 0)
SCALARS: Final = ~(ARRAYS | UNRESOLVED)
