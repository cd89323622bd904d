"""A summary of the gaps that a mirror has skipped. A compacted topic can have millions, so they are only counted."""

from collections.abc import Sequence
from typing import Final, NamedTuple

PARTITIONS_SHOWN_MAX: Final = 20


class _Gaps(NamedTuple):
    span: range
    offset_count: int


class SkippedOffsets:
    def __init__(self) -> None:
        self._partitions: dict[int, _Gaps] = {}

    def __bool__(self) -> bool:
        return bool(self._partitions)

    def add(self, partition: int, gaps: Sequence[range]) -> None:
        """Add gaps, which follow the earlier ones in ascending order."""
        if not gaps:
            return
        earlier = self._partitions.get(partition, _Gaps(gaps[0], 0))
        span = range(earlier.span.start, gaps[-1].stop)
        self._partitions[partition] = _Gaps(span, earlier.offset_count + sum(map(len, gaps)))

    def clear(self) -> None:
        self._partitions.clear()

    def describe(self) -> str:
        partitions = sorted(self._partitions.items())
        parts: list[str] = []
        for partition, (span, offset_count) in partitions[:PARTITIONS_SHOWN_MAX]:
            share = "" if offset_count == len(span) else f"{offset_count} of the "
            parts.append(f"{share}offsets {span.start} to {span.stop - 1} of partition {partition}")
        others = [gaps.offset_count for _, gaps in partitions[PARTITIONS_SHOWN_MAX:]]
        if others:
            parts.append(f"{sum(others)} offsets of {len(others)} other partitions")
        return f"Skipped {', '.join(parts)}, whose records compaction has removed at the source."
