"""Stand-ins for the timestamps of row groups, which save decoding and caching them."""

import numpy as np

from ..aggregation.windows import FixedWindows
from ..model.blocks import Int64Array
from ..model.events import TimeRange


class CoarseTimes:
    """Serves one scan of an aggregate that uses times only for its range and its windows."""

    def __init__(self, span: TimeRange, windows: FixedWindows | None) -> None:
        self._span = span
        self._windows = windows
        self._times: Int64Array = np.empty(0, np.int64)

    def find(self, first_ms: int, last_ms: int, count: int) -> Int64Array | None:
        """Return `count` equal times with the same effect, if all these events are in the range and in one window."""
        window = self._locate(first_ms)
        if first_ms < self._span.first_ms or last_ms >= self._span.end_ms or window != self._locate(last_ms):
            return None
        if count > len(self._times) or window != self._locate(self._times.item(0)):
            self._times = np.full(count, first_ms, np.int64)
        return self._times[:count]

    def _locate(self, ms: int) -> int:
        return 0 if self._windows is None else (ms - self._windows.origin_ms) // self._windows.nominal_ms
