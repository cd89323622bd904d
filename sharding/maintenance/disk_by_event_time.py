"""Disk usage by event time: the bytes of logs, packs and runs in each time window.

A file's bytes are spread evenly between its first and last event. A batch in the log counts at the time of its latest
event. Records that are in a pack and also in a run or the log count twice, because they are stored twice.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, TimeRange

from ..api.storage import WindowBytes
from ..shards.shard import Shard
from .disk_usage import UsageKind

CHUNK_ROWS: Final = 4_096
ALL_SEGMENTS: Final = (1 << 62) - 1

SizedRange = tuple[int, int, int]
"""The timestamps of the first and last event, and the size in bytes."""


def compute_bytes_by_time(
    shards: Sequence[Shard], runs: Sequence[SizedRange], span: TimeRange, every_ms: int
) -> list[WindowBytes]:
    """Return the disk usage for each window of `every_ms` from the start of `span`.

    `runs` describes the runs that this node stores. The function is slow, so call it in a thread.
    """
    edges = np.arange(span.first_ms, span.end_ms + 1, every_ms, dtype=np.int64)
    found: Mapping[UsageKind, NDArray[np.float64]] = {
        UsageKind.RUN: _spread_bytes(runs, edges),
        UsageKind.PACK: _spread_bytes(_iter_pack_ranges(shards), edges),
        UsageKind.LOG: _sum_log_bytes(shards, edges),
    }
    return [
        WindowBytes(
            first_ms=int(edges[index]),
            end_ms=int(edges[index + 1]),
            bytes={str(kind): int(sizes[index]) for kind, sizes in found.items()},
        )
        for index in range(len(edges) - 1)
    ]


def _spread_bytes(ranges: Iterable[SizedRange], edges: NDArray[np.int64]) -> NDArray[np.float64]:
    rows = np.array(list(ranges), dtype=np.float64).reshape(-1, 3)
    before = np.zeros(len(edges))
    for first in range(0, len(rows), CHUNK_ROWS):
        begin, last, size = (column[:, None] for column in rows[first : first + CHUNK_ROWS].T)
        before += (np.clip((edges - begin) / (last + 1 - begin), 0, 1) * size).sum(axis=0)
    return np.diff(before)


def _iter_pack_ranges(shards: Sequence[Shard]) -> Iterator[SizedRange]:
    """Yield the time range of each partition in each pack, with its proportional share of the pack's size."""
    for shard in shards:
        sizes, parts = dict(shard.history.files()), defaultdict[Path, list[SizedRange]](list)
        for key in tuple(shard.state.chains):
            for span in shard.history.spans(*key):
                least_ms = span.greatest_ms if span.least_ms == TIMESTAMP_MS_MIN else span.least_ms
                parts[span.path].append((least_ms, span.greatest_ms, span.raw_bytes))
        for path, found in parts.items():
            raw_bytes = max(1, sum(size for _, _, size in found))
            for first_ms, last_ms, size in found:
                yield first_ms, last_ms, sizes.get(path, 0) * size // raw_bytes


def _sum_log_bytes(shards: Sequence[Shard], edges: NDArray[np.int64]) -> NDArray[np.float64]:
    total = np.zeros(len(edges) - 1)
    for shard in shards:
        for chain in tuple(shard.state.chains.values()):
            rows = chain.index.columns_before(ALL_SEGMENTS, chain.index.first_offset)
            if not len(rows):
                continue
            lengths, least, greatest = rows[:, 2], rows[:, 5], rows[:, 6]
            # Transaction markers have no event time.
            is_in_span: NDArray[np.bool_] = (
                (least != TIMESTAMP_MS_MAX) & (greatest >= edges[0]) & (greatest < edges[-1])
            )
            windows = np.searchsorted(edges, greatest[is_in_span], side="right") - 1
            total += np.bincount(windows, weights=lengths[is_in_span], minlength=len(total))
    return total
