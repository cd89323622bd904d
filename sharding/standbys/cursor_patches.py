"""Sends a cursor as its differences from the previous one, which a node of each cluster still has in memory. Pure."""

from collections.abc import Collection, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from .messages import Cursor

# A switch or a second command may read beside the running one.
KEPT_CURSORS_MAX: Final = 4


class CursorPatch(msgspec.Struct, array_like=True, frozen=True):
    """The tables of `changes` have only the new and changed entries. `base_id` and `cursor_id` are checksums."""

    base_id: bytes
    cursor_id: bytes
    changes: Cursor
    removed_positions: list[bytes]
    unsettled_topics: list[bytes]
    unsettled_groups: list[str]


class RecentCursors:
    def __init__(self) -> None:
        self._cursors: dict[bytes, Cursor] = {}

    def add(self, cursor_id: bytes, cursor: Cursor) -> None:
        self._cursors.pop(cursor_id, None)
        self._cursors[cursor_id] = cursor
        if len(self._cursors) > KEPT_CURSORS_MAX:
            del self._cursors[next(iter(self._cursors))]

    def make_patch(self, base_id: bytes, cursor_id: bytes, cursor: Cursor) -> CursorPatch | None:
        if (base := self._cursors.get(base_id)) is None:
            return None
        changes = replace(
            cursor,
            positions=_select_changed(base.positions, cursor.positions),
            settled_topics=_select_changed(base.settled_topics, cursor.settled_topics),
            settled_groups=_select_changed(base.settled_groups, cursor.settled_groups),
        )
        return CursorPatch(
            base_id,
            cursor_id,
            changes,
            removed_positions=sorted(base.positions.keys() - cursor.positions.keys()),
            unsettled_topics=sorted(base.settled_topics.keys() - cursor.settled_topics.keys()),
            unsettled_groups=sorted(base.settled_groups.keys() - cursor.settled_groups.keys()),
        )

    def apply_patch(self, patch: CursorPatch) -> Cursor | None:
        if (base := self._cursors.get(patch.base_id)) is None:
            return None
        changes = patch.changes
        return replace(
            changes,
            positions=_merge(base.positions, changes.positions, patch.removed_positions),
            settled_topics=_merge(base.settled_topics, changes.settled_topics, patch.unsettled_topics),
            settled_groups=_merge(base.settled_groups, changes.settled_groups, patch.unsettled_groups),
        )


def _select_changed[K, V](base: Mapping[K, V], table: Mapping[K, V]) -> dict[K, V]:
    return {key: value for key, value in table.items() if base.get(key) != value}


def _merge[K, V](base: Mapping[K, V], changed: Mapping[K, V], removed: Collection[K]) -> dict[K, V]:
    merged = {**base, **changed}
    for key in removed:
        merged.pop(key, None)
    return merged
