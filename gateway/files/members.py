"""Reads a batch of JSON objects member by member, for type inference, event times and keys."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false

from collections import Counter
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import chain
from typing import Protocol
from unicodedata import normalize

import pyarrow as pa


class Members(Protocol):
    """The top-level members of a batch of objects."""

    def count_names(self) -> Mapping[str, int]:
        """Return the number of objects that have each name, in the order of the names' first occurrence."""
        ...

    def split_by_type(self, name: str) -> list[pa.Array]:
        """Return an array for each type that a member has, with a cell per object and nulls for the other types."""
        ...

    def gather(self, names: AbstractSet[str]) -> dict[str, tuple[int, list[pa.Array]]]:
        """Return the first row of each name, and its arrays by type without the objects that lack it."""
        ...

    def list_keys(self, name: str) -> Sequence[object]:
        """Return a member of each object for use as a record key."""
        ...


class RowMembers:
    """Implements `Members` for parsed objects."""

    def __init__(self, rows: Sequence[Mapping[str, object] | None]) -> None:
        self._rows = [row or {} for row in rows]

    def count_names(self) -> Mapping[str, int]:
        return Counter(chain.from_iterable(self._rows))

    def split_by_type(self, name: str) -> list[pa.Array]:
        return split_by_type([row.get(name) for row in self._rows])

    def gather(self, names: AbstractSet[str]) -> dict[str, tuple[int, list[pa.Array]]]:
        found: dict[str, tuple[int, list[object]]] = {}
        for at, row in enumerate(self._rows):
            for name in names & row.keys():
                found.setdefault(name, (at, []))[1].append(row[name])
        return {name: (first, split_by_type(cells)) for name, (first, cells) in found.items()}

    def list_keys(self, name: str) -> Sequence[object]:
        keys = (row.get(name) for row in self._rows)
        return [normalize("NFC", key) if isinstance(key, str) else key for key in keys]


def split_by_type(cells: Sequence[object]) -> list[pa.Array]:
    """Return one Arrow array for each Python type in the cells, with nulls in place of the other types."""
    types = set(map(type, cells)) - {type(None)}
    # Objects are emptied, because a struct with a field for each distinct member name takes quadratic time and memory.
    return [_array([({} if one is dict else cell) if type(cell) is one else None for cell in cells]) for one in types]


def _array(cells: Sequence[object]) -> pa.Array:
    try:
        return pa.array(cells)
    except OverflowError, pa.ArrowException:
        if any(isinstance(cell, int) for cell in cells):
            # The parser returns integers from -2^63 to 2^64, and floats for the others.
            return pa.array(cells, pa.decimal128(20))
        # Heterogeneous lists cannot be attributes, so their content does not matter.
        return pa.array([None if cell is None else [] for cell in cells], pa.list_(pa.null()))
