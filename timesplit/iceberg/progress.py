"""Export progress: tracks which rows a table has already received, whichever runs they were in at the time.

Splits are sealed in the order of their ticks. So the event times in main runs rise strictly from one split to the next,
and so do the tick numbers in late runs (`store.model.ticks`). That value is a row's *position*. Merges, erasures and
schema changes keep it, so the greatest exported position of each kind of run separates old rows from new ones.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from pyiceberg.manifest import DataFile

from store.model.events import TIMESTAMP_MS_MIN
from store.runs.timestamp_units import US_PER_MS

TIME: Final = "_ts"
TICK: Final = "_tick"
TOPIC_ID: Final = "timesplit.topic-id"
PROPERTY_OF: Final = {TIME: "timesplit.exported-time-ms", TICK: "timesplit.exported-late-tick"}


class Positions(NamedTuple):
    """A closed range of one column, TIME (in milliseconds) or TICK."""

    column: str
    first: int
    last: int

    def overlaps(self, other: "Positions") -> bool:
        return self.column == other.column and self.first <= other.last and other.first <= self.last


def read_positions(file: DataFile, ids: Mapping[str, int]) -> Positions | None:
    """Return a data file's range of positions from its bounds, or None if another writer stored no bounds."""
    lower, upper = file.lower_bounds or {}, file.upper_bounds or {}
    for column, scale in ((TICK, 1), (TIME, US_PER_MS)):
        if (field_id := ids.get(column)) is not None and field_id in lower and field_id in upper:
            first, last = (int.from_bytes(one[field_id], "little", signed=True) // scale for one in (lower, upper))
            return Positions(column, first, last)
    return None


def read_progress(properties: Mapping[str, str]) -> dict[str, int]:
    """Return the greatest exported position by column."""
    return {column: int(properties.get(name, TIMESTAMP_MS_MIN)) for column, name in PROPERTY_OF.items()}


def advance(progress: Mapping[str, int], exported: Iterable[Positions | None]) -> dict[str, int]:
    found = dict(progress)
    for positions in filter(None, exported):
        found[positions.column] = max(found[positions.column], positions.last)
    return found


def progress_properties(progress: Mapping[str, int]) -> dict[str, str]:
    return {PROPERTY_OF[column]: str(position) for column, position in progress.items()}
