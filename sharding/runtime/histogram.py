"""A latency histogram with Prometheus buckets. Adding a sample costs one binary search in a short tuple."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final

BOUNDS_S: Final = (
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
_BOUNDS_NS: Final = tuple(round(bound * 1e9) for bound in BOUNDS_S)


class LatencyHistogram:
    """Non-cumulative counts: one per bucket in `BOUNDS_S`, and a last one for samples above all bounds."""

    __slots__ = ("counts", "total_ns")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.total_ns = 0

    def add(self, duration_ns: int, count: int = 1) -> None:
        self.counts[bisect_left(_BOUNDS_NS, duration_ns)] += count
        self.total_ns += duration_ns * count

    def iter_buckets(self) -> Iterator[tuple[str, int]]:
        """Yield (upper bound in seconds, cumulative count) for each bucket. The last bound is `+Inf`."""
        count = 0
        for bound, bucket_count in zip((*map(str, BOUNDS_S), "+Inf"), self.counts, strict=True):
            count += bucket_count
            yield bound, count


def merge_histograms(parts: Iterable[LatencyHistogram]) -> LatencyHistogram:
    merged = LatencyHistogram()
    for part in parts:
        merged.counts = [one + other for one, other in zip(merged.counts, part.counts, strict=True)]
        merged.total_ns += part.total_ns
    return merged
