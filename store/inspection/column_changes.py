"""Decides whether the rows of a table's version lack a value that the source table has (docs/decisions/0139). Pure.

A connector sends no events when a column is added, renamed or dropped, so the last record of a key keeps the columns of
its own time. Null is the right value of an absent column only if that was added later, optional and without a default.
"""

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import NamedTuple

from ..decoding.table_versions import TableVersion
from ..model.fields import Field


class ChangeKind(Enum):
    RENAMED = auto()
    """The column has another name in that version, which may be the earlier or the later one."""
    ADDED = auto()
    """It was added with values for the existing rows."""
    DROPPED = auto()
    UNKNOWN = auto()
    """No version has it."""


class ColumnChange(NamedTuple):
    """Why a version lacks the column `name`. A renamed column has its two names in `renaming`, the later one first."""

    kind: ChangeKind
    name: str
    renaming: tuple[str, str] | None = None


def find_change(versions: Sequence[TableVersion], position: int, field: Field) -> ColumnChange | None:
    """Explain why one of the `versions`, which are oldest first, lacks a field. Return None if its value is right."""
    version = versions[position]
    if version.has_field(field):
        return None
    later = _find_holder(versions[position + 1 :], field)
    if later is not None:
        return _explain_later_column(version, *later)
    earlier = _find_holder(reversed(versions[:position]), field)
    if earlier is not None:
        return _explain_earlier_column(version, *earlier)
    name = version.name_column(field)
    is_stated = any(other.has_field(field) for other in versions)
    return None if name is None or is_stated else ColumnChange(ChangeKind.UNKNOWN, name)


def _find_holder(versions: Iterable[TableVersion], field: Field) -> tuple[TableVersion, str] | None:
    for version in versions:
        name = version.name_column(field)
        if name is not None and name in version.columns:
            return version, name
    return None


def _explain_later_column(version: TableVersion, later: TableVersion, name: str) -> ColumnChange | None:
    if later.root != version.root:  # The connector has begun or ceased to flatten its events.
        return ColumnChange(ChangeKind.ADDED, name)
    former_name = _match_names(version, later).get(name)
    if former_name is not None:
        return ColumnChange(ChangeKind.RENAMED, name, (name, former_name))
    column = later.columns[name]
    return None if column.is_optional and not column.has_default else ColumnChange(ChangeKind.ADDED, name)


def _explain_earlier_column(version: TableVersion, earlier: TableVersion, name: str) -> ColumnChange:
    if earlier.root == version.root:
        for new_name, former_name in _match_names(earlier, version).items():
            if former_name == name:
                return ColumnChange(ChangeKind.RENAMED, name, (new_name, name))
    return ColumnChange(ChangeKind.DROPPED, name)


def _match_names(old: TableVersion, new: TableVersion) -> dict[str, str]:
    """Return the former name of each column that may have been renamed.

    A renamed column usually keeps its place between the other columns. Some databases can also move it.
    """
    vanished, appeared = _group_by_place(old, new), _group_by_place(new, old)
    former_names: dict[str, str] = {}
    unmatched: list[str] = []
    for place, names in vanished.items():
        successors = appeared.get(place, [])
        former_names.update(zip(successors, names, strict=False))
        unmatched += names[len(successors) :]
    for former_name in unmatched:
        type_name = old.columns[former_name].type_name
        for name, column in new.columns.items():
            if name not in old.columns and column.type_name == type_name:
                former_names.setdefault(name, former_name)
    return former_names


def _group_by_place(version: TableVersion, other: TableVersion) -> dict[int, list[str]]:
    """Group the columns that the `other` version lacks by the number of common columns before them."""
    groups: dict[int, list[str]] = {}
    place = 0
    for name in version.columns:
        if name in other.columns:
            place += 1
        else:
            groups.setdefault(place, []).append(name)
    return groups
