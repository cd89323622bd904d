"""Decides when the live indexer may wait for more records, so that it indexes fewer and larger chunks.

A chunk has a fixed cost of about a thousand events. The indexer therefore defers a partition with few new records, but
only in a busy topic for which no query has had to wait lately. See docs/decisions/0053-cheaper-ingest-and-sealing.md.
"""

import math
from typing import Final

DEFERRED_EVENTS_MAX: Final = 8_192
DEFERRAL_S_MAX: Final = 0.1
DEFERRED_WAIT_S_MAX: Final = 0.25
"""How long an eventual read waits for deferred records."""
BUSY_EVENTS_PER_S: Final = 10_000
QUIET_S: Final = 2.0
"""Nothing is deferred for this long after a query has waited."""


class IndexPacer:
    """The recent activity of one topic. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._second_start_s = -math.inf
        self._count = 0
        self._busy_until_s = -math.inf
        self._queried_until_s = -math.inf

    def record_chunk(self, event_count: int, now_s: float) -> None:
        if now_s >= self._second_start_s + 1:
            self._second_start_s, self._count = now_s, 0
        self._count += event_count
        if self._count >= BUSY_EVENTS_PER_S:
            self._busy_until_s = self._second_start_s + 2

    def record_query(self, now_s: float) -> None:
        self._queried_until_s = now_s + QUIET_S

    def may_defer(self, lag: int, now_s: float) -> bool:
        """Return whether a partition with `lag` new records may wait for more."""
        return lag < DEFERRED_EVENTS_MAX and self._queried_until_s <= now_s < self._busy_until_s
