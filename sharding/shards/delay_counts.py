"""A histogram of the delays of late events. It has no keys or values, so erasures do not concern it. Pure."""

from typing import Final

import msgspec
import numpy as np

from store.model.blocks import Int64Array

BOUNDS_MS: Final = (0, *(round(100 * 1.25**at) for at in range(120)))
"""Bucket `n` ends at `BOUNDS_MS[n + 1]`. The first and the last also have all delays beyond them."""
CLIENTS_MAX: Final = 32

_INNER_BOUNDS_MS: Final = np.array(BOUNDS_MS[1:-1], np.int64)


class DelayCounts(msgspec.Struct, array_like=True):
    """All but `event_count` count late events, and have fractions if those were sampled."""

    since_ms: int
    event_count: int = 0
    buckets: dict[int, float] = {}
    clients: dict[str, float] = {}
    idle_count: float = 0
    is_sampled: bool = False

    def add_late(self, other: "DelayCounts", weight: float = 1) -> None:
        self.idle_count += weight * other.idle_count
        self.is_sampled |= other.is_sampled or weight != 1
        for bucket, count in other.buckets.items():
            self.buckets[bucket] = self.buckets.get(bucket, 0) + weight * count
        for client_id, count in other.clients.items():
            self.clients[client_id] = self.clients.get(client_id, 0) + weight * count
        if len(self.clients) > CLIENTS_MAX:
            # Misra and Gries: the frequent clients stay, and their counts become lower bounds.
            least = sorted(self.clients.values())[-CLIENTS_MAX - 1]
            self.clients = {key: count - least for key, count in self.clients.items() if count > least}


def sum_counts(parts: list[DelayCounts]) -> DelayCounts:
    since_ms = min((one.since_ms for one in parts if one.event_count), default=0)
    total = DelayCounts(since_ms, sum(one.event_count for one in parts))
    for one in parts:
        total.add_late(one)
    return total


def count_delays(times_ms: Int64Array, now_ms: int, fence_ms: int, allowed_ms: int, client_id: str) -> DelayCounts:
    """Count one batch. Without idleness or a seal, the watermark would be at most `allowed_ms`."""
    late_ms = times_ms[times_ms <= fence_ms]
    counts = np.bincount(_INNER_BOUNDS_MS.searchsorted(now_ms - late_ms.astype(np.float64)))
    buckets = {bucket: float(counts[bucket]) for bucket in counts.nonzero()[0].tolist()}
    clients = {client_id: float(len(late_ms))} if client_id else {}
    return DelayCounts(now_ms, len(times_ms), buckets, clients, int(np.count_nonzero(late_ms > allowed_ms)))
