"""Decides whether the rows of a table's version lack a value that the source table has (docs/decisions/0139). Pure.

A connector sends no events when a column is added, renamed or dropped, so the last record of a key keeps the columns of
its own time. Null is the right value of an absent column only if that was added later, optional and without a default.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from ..decoding.resolution import resolve
from ..decoding.table_versions import TableVersion
from ..model.fields import Field


class ChangeKind(Enum):
    RENAMED = auto()
    """The column has another name in that version, which may be the earlier or the later one."""
    ADDED = auto()
    """It was added with values for the existing rows."""
    DROPPED = auto()
    REUSED = auto()
    """It is part of a renaming after which another column has taken a former name."""
    UNKNOWN = auto()
    """No version has it."""


class ColumnChange(NamedTuple):
    """Why a version lacks the column `name`.

    `renaming` has the two names of a renamed column, the later one first, unless the other name is in doubt.
    """

    kind: ChangeKind
    name: str
    renaming: tuple[str, str] | None = None
    is_filled: bool = False
    """Whether these rows may read another value instead of null: an Avro default, or that of another column."""


def select_comparable(versions: Mapping[int, TableVersion], field: Field) -> list[Mapping[int, TableVersion]]:
    """Group the versions by their record type, and omit the types that never have the field.

    Debezium writes one table to a topic, but other connectors may write several types with different fields.
    """
    if any(version.is_from_debezium for version in versions.values()):
        return [versions]
    families: dict[str, dict[int, TableVersion]] = {}
    for key, version in versions.items():
        families.setdefault(version.name, {})[key] = version
    holders = [family for family in families.values() if any(version.has_field(field) for version in family.values())]
    return [*holders] or [versions]


def find_change(versions: Sequence[TableVersion], position: int, field: Field) -> ColumnChange | None:
    """Explain why one of the `versions`, which are oldest first, lacks a field. Return None if its value is right."""
    version = versions[position]
    name = version.name_column(field)
    next_and_newest = (*versions[position + 1 : position + 2], versions[-1])
    if name is not None and any(name in _find_reused_names(version, later) for later in next_and_newest):
        return ColumnChange(ChangeKind.REUSED, name, is_filled=True)
    if version.has_field(field):
        return None
    change = _explain_absence(versions, position, field)
    if name is None or version.outline is None or not resolve(field, version.outline).has_default:
        return change
    return (change or ColumnChange(ChangeKind.ADDED, name))._replace(is_filled=True)


def _explain_absence(versions: Sequence[TableVersion], position: int, field: Field) -> ColumnChange | None:
    version = versions[position]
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
    candidates = _match_names(version, later)
    if name in candidates:
        return ColumnChange(
            ChangeKind.RENAMED, name, (name, candidates[name][0]) if len(candidates[name]) == 1 else None
        )
    column = later.columns[name]
    return None if column.is_optional and not column.has_default else ColumnChange(ChangeKind.ADDED, name)


def _explain_earlier_column(version: TableVersion, earlier: TableVersion, name: str) -> ColumnChange:
    if name in _find_reused_names(earlier, version):
        return ColumnChange(ChangeKind.REUSED, name, is_filled=True)
    if earlier.root == version.root:
        for new_name, former_names in _match_names(earlier, version).items():
            if former_names == [name]:
                return ColumnChange(ChangeKind.RENAMED, name, (new_name, name))
    return ColumnChange(ChangeKind.DROPPED, name)


def _find_reused_names(old: TableVersion, new: TableVersion) -> set[str]:
    """Return both names of each renamed column, if a former name seems to belong to another column now.

    That name has then moved to an appended column, to one whose own name has vanished, or to its partner in a swap.
    A column that is inserted, moved or dropped shifts its neighbours' names onto each other instead.
    """
    old_names, new_names = [*old.columns], [*new.columns]
    renamed = {former: name for former, name in zip(old_names, new_names, strict=False) if former != name}
    reused = [former for former in renamed if former in new.columns]
    keeps_types = all(old.columns[former].type_name == new.columns[name].type_name for former, name in renamed.items())
    if old.root != new.root or not reused or not keeps_types:
        return set()
    for name in reused:
        position = new_names.index(name)
        if position >= len(old_names):
            continue
        displaced = old_names[position]
        takes_later_column = displaced not in new.columns and position > old_names.index(name)
        if not takes_later_column and renamed[name] != displaced:
            return set()
    return {*renamed, *renamed.values()}


def _match_names(old: TableVersion, new: TableVersion) -> dict[str, list[str]]:
    """Return the columns that may have been renamed, each with its possible former names, or none if all are unlikely.

    A renamed column usually keeps its place between the other columns. Some databases can also move it.
    """

    def select_same_type(name: str, former_names: Iterable[str]) -> list[str]:
        return [former for former in former_names if old.columns[former].type_name == new.columns[name].type_name]

    vanished, appeared = _group_by_place(old, new), _group_by_place(new, old)
    candidates: dict[str, list[str]] = {}
    unmatched: list[str] = []
    for place, names in vanished.items():
        pairs = [*zip(appeared.get(place, []), names, strict=False)]
        is_in_order = len(pairs) == len(names) and all(select_same_type(name, [former]) for name, former in pairs)
        for name, former_name in pairs:
            # If a neighbour was dropped too, the order does not show which column has remained.
            candidates[name] = [former_name] if is_in_order else select_same_type(name, names)
        if not is_in_order:
            unmatched += names
    certain_names = {names[0] for names in candidates.values() if len(names) == 1}
    unmatched = [name for name in unmatched if name not in certain_names]
    for name in new.columns:
        former_names = select_same_type(name, unmatched)
        if former_names and name not in old.columns and not candidates.get(name):
            candidates[name] = former_names
    return candidates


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
