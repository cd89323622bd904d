"""Remembers what a source had at which time, until the mirrors of its lookup tables have caught up to that time. Pure.

A straggler's own time does not say when it reached Kafka. But it was there before a step saw it, and so was every row
of a table that it can need.
"""

from collections import deque
from typing import Final, NamedTuple

SIGHTINGS_MAX: Final = 64


class SourceSighting(NamedTuple):
    seen_ms: int
    ends: tuple[int, ...]
    closed_ms: int


class SourceSightings:
    def __init__(self) -> None:
        self._pending = deque[SourceSighting]()
        self._confirmed: SourceSighting | None = None

    def confirm(self, sighting: SourceSighting, limit_ms: int) -> SourceSighting | None:
        """Add a sighting, and return the newest one that was made before the tables' limit."""
        last = self._pending[-1] if self._pending else self._confirmed
        if last is None or (last.ends, last.closed_ms) != (sighting.ends, sighting.closed_ms):
            if len(self._pending) == SIGHTINGS_MAX:
                self._pending.pop()
            self._pending.append(sighting)
        while self._pending and self._pending[0].seen_ms < limit_ms:
            self._confirmed = self._pending.popleft()
        return self._confirmed
