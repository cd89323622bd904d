"""Deletes the log of a removed member, but keeps its vote and a tombstone that records its removal.

The tombstone file `left` lists the files to delete. It is durable before the first of them is deleted, and remains
afterwards. A group with a tombstone is never bootstrapped on this node again, because it would start over with an empty
log while the other members continue.

The tombstone also holds the member's *vote floor*: a log end that is at or past every entry that was committed with its
help (see `CoreConfig.vote_floor`). The file is a JSON list of names, in which the floor is the item `floor/TERM/INDEX`.
Releases before data format 7 wrote no floor.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ..interfaces import Index, LogEnd, Term
from .damage_marker import DamageMarker, write_damage_marker
from .disk import NEW_SUFFIX, Disk, create_durably
from .hard_state import HARD_STATE_NAME

TOMBSTONE_NAME = "left"
RETAINED_NAMES = frozenset({HARD_STATE_NAME, TOMBSTONE_NAME})
_FLOOR = re.compile(r"floor/([0-9]{1,20})/([0-9]{1,20})")


class Tombstone(NamedTuple):
    """The record of a member's removal. `vote_floor` is None if an earlier release wrote it, or it is corrupt."""

    vote_floor: LogEnd | None


def remove_log(disk: Disk, directory: str, vote_floor: LogEnd) -> None:
    """Delete the log of a group that is not open. This can be interrupted and repeated. Raises: OSError."""
    tombstone = finish_removal(disk, directory)
    if tombstone is not None and tombstone.vote_floor is not None:
        vote_floor = max(vote_floor, tombstone.vote_floor)
    _write_tombstone(disk, directory, sorted({*disk.names(directory)} - RETAINED_NAMES), vote_floor)
    finish_removal(disk, directory)


def finish_removal(disk: Disk, directory: str) -> Tombstone | None:
    """Return the tombstone if this member has left the group, and finish a deletion that a crash interrupted.

    Raises: OSError.
    """
    names = disk.names(directory)
    if TOMBSTONE_NAME not in names:
        return None
    items = _read_items(disk, directory)
    floors = [(Term(int(found[1])), Index(int(found[2]))) for found in map(_FLOOR.fullmatch, items) if found]
    vote_floor = max(floors, default=None)
    if len(items) > len(floors):
        for name in {*items}.intersection(names) - RETAINED_NAMES:
            disk.remove(f"{directory}/{name}")
        disk.sync_directory(directory)
        # Files that are created under the same names later belong to a new log.
        _write_tombstone(disk, directory, [], vote_floor)
    return Tombstone(vote_floor)


def is_being_removed(disk: Disk, directory: str) -> bool:
    """Return whether a crash interrupted the deletion of the log. Raises: OSError."""
    return TOMBSTONE_NAME in disk.names(directory) and not all(map(_FLOOR.fullmatch, _read_items(disk, directory)))


def _read_items(disk: Disk, directory: str) -> list[str]:
    try:
        return msgspec.json.decode(disk.read(f"{directory}/{TOMBSTONE_NAME}"), type=list[str])
    except msgspec.DecodeError, UnicodeDecodeError:
        return []  # the tombstone still counts, and peers repair a log with missing files


def prepare_return(disk: Disk, directory: str) -> Tombstone | None:
    """Return the tombstone of a group that is about to be opened, like `finish_removal`.

    A member without a vote floor cannot tell which logs are outdated. Its new log is marked as damaged, so that it
    neither votes nor campaigns until it has caught up with a leader. Raises: OSError.
    """
    tombstone = finish_removal(disk, directory)
    if tombstone is not None and tombstone.vote_floor is None:
        is_empty = all(name in RETAINED_NAMES or name.endswith(NEW_SUFFIX) for name in disk.names(directory))
        if is_empty:
            write_damage_marker(disk, directory, DamageMarker(reason="the log was deleted when the shard moved away"))
    return tombstone


def _write_tombstone(disk: Disk, directory: str, to_delete: Sequence[str], vote_floor: LogEnd | None) -> None:
    floors = [] if vote_floor is None else [f"floor/{vote_floor[0]}/{vote_floor[1]}"]
    content = msgspec.json.encode([*to_delete, *floors]) + b"\n"
    create_durably(disk, f"{directory}/{TOMBSTONE_NAME}", len(content), [content]).close()
