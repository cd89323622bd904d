"""Finds the *untimed* records: those that had no usable time in `event.time.path`, and so have a borrowed timestamp.

The leader has marked them (`store.records.borrowed_times`), so no setting is needed to find them. They are counted like
the mistyped values of a column (`store.decoding.faults`), and that column is `_ts`.
"""

from typing import Final

from ..model.blocks import BoolArray
from ..records.digests import BORROWED_HEADER
from .record_parts import RecordParts

UNTIMED: Final = "_ts"
"""The key of their count."""


def find_marked(records: RecordParts) -> BoolArray | None:
    """Return a mask of the records that have the leader's mark, or None if none has. This reads only the headers."""
    marks = records.find_header(BORROWED_HEADER)
    return None if marks is None else marks.starts >= 0


def find_untimed(records: RecordParts) -> dict[str, BoolArray]:
    """Return the mask of the untimed records under its key, or nothing if there are none. Tombstones need no time."""
    is_marked = find_marked(records)
    if is_marked is None:
        return {}
    is_untimed = is_marked & (records.read_values().starts >= 0)
    return {UNTIMED: is_untimed} if is_untimed.any() else {}
