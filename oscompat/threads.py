"""Scheduler statistics of the calling thread."""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

_STATISTICS: Final = Path("/proc/thread-self/schedstat")


class BusyClock:
    """The microseconds for which one thread has run or, on Linux, waited for a core."""

    def __init__(self) -> None:
        self._waited_ns = 0

    def __call__(self) -> int:
        with suppress(OSError, IndexError, ValueError):  # There is no such file, or no free descriptor.
            self._waited_ns = int(_STATISTICS.read_bytes().split()[1])
        return (time.thread_time_ns() + self._waited_ns) // 1_000
