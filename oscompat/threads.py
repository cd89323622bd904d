"""Limits the CPU time of the calling thread."""

import time
from typing import Final

BURST_S: Final = 0.002


class DutyCycle:
    """Limits the thread that calls `pause` to a `share` of a core, until `for_s` after this object's creation.

    A low priority would not do, because the thread could be descheduled while it holds the GIL.
    """

    def __init__(self, share: float, for_s: float) -> None:
        self._share = share
        self._end_s = time.monotonic() + for_s
        self._used_s: float | None = None

    def pause(self) -> None:
        used_s = time.thread_time()
        if self._used_s is None:
            self._used_s = used_s
        elif (burst_s := used_s - self._used_s) >= BURST_S:
            self._used_s = used_s
            time.sleep(max(0, min(burst_s / self._share - burst_s, self._end_s - time.monotonic())))
