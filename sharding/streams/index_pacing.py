"""Decides how long a topic's new records may stay unindexed, so that they are indexed in fewer and larger chunks.

A chunk has a fixed cost of several hundred events, so records wait until a reader or a tick needs them. The limits here
bound the work that such a reader finds. They apply to the *weight* of the records: their number or their size in KiB,
whichever is larger. See docs/decisions/0068-indexing-on-demand.md.
"""

import math
from typing import Final

PARTITION_WEIGHT_MAX: Final = 8_192
BUSY_WEIGHT: Final = 512
"""A topic is busy once its deferred records weigh this much."""
UNWEIGHED_MAX: Final = 384
"""A topic can gain this much weight unnoticed, which saves weighing its partitions after most small commits."""
DEFERRAL_S_MAX: Final = 5.0
BUSY_DEFERRAL_S_MAX: Final = 0.1
DEFERRED_WAIT_S_MAX: Final = 0.25
"""How long an eventual read waits for deferred records."""
QUIET_S: Final = 2.0
"""A busy topic defers nothing for this long after a query has waited."""


def weigh_records(count: int, size_bytes: int) -> int:
    return max(count, size_bytes >> 10)


class IndexPacer:
    """The deferred partitions of one topic, with their weights. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.deferred: dict[int, int] = {}
        self._weight = 0
        self._queried_until_s = -math.inf

    def record_query(self, now_s: float) -> None:
        self._queried_until_s = now_s + QUIET_S

    def defer(self, partition: int, weight: int, now_s: float, *, is_watched: bool) -> float:
        """Record the weight of a partition's unindexed records, and return how long the topic may wait at most."""
        self._weight += weight - self.deferred.get(partition, 0)
        self.deferred[partition] = weight
        if self._weight < BUSY_WEIGHT:
            return DEFERRAL_S_MAX
        return 0 if is_watched or now_s < self._queried_until_s else BUSY_DEFERRAL_S_MAX

    def remove(self, partition: int) -> None:
        self._weight -= self.deferred.pop(partition, 0)
