"""The earliest event time that remains to be copied, below which a copy or a mirror may advance the watermark."""

from typing import Final

import numpy as np

from store.model.events import TIMESTAMP_MS_MAX

BINS_MAX: Final = 1_024


class TimeFloor:
    """A lower bound on the event times from each offset of a partition on, in a fixed amount of memory."""

    def __init__(self, offsets: range) -> None:
        self._offsets = offsets
        self._bin_offsets = len(offsets) // BINS_MAX + 1
        self._least_ms = np.full(len(offsets) // self._bin_offsets + 1, TIMESTAMP_MS_MAX, np.int64)

    def add(self, end_offset: int, least_ms: int) -> None:
        """Record the earliest time of a chunk that ends at `end_offset`."""
        affected = self._least_ms[: self._find_bin(end_offset - 1) + 1]
        np.minimum(affected, least_ms, out=affected)

    def at(self, offset: int) -> int:
        return int(self._least_ms[self._find_bin(offset)]) if offset < self._offsets.stop else TIMESTAMP_MS_MAX

    def _find_bin(self, offset: int) -> int:
        return (offset - self._offsets.start) // self._bin_offsets
