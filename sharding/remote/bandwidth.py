"""The limits on the bytes per second that a node exchanges with the bucket."""

from collections.abc import Callable
from threading import Lock
from typing import Final

import anyio

RECHECK_S: Final = 1.0


class BandwidthLimit:
    """Spaces out transfers so that their average rate stays within a limit. Threads may share it."""

    def __init__(self, get_bytes_per_s: Callable[[], int], monotonic: Callable[[], float]) -> None:
        self._get_bytes_per_s = get_bytes_per_s
        self._monotonic = monotonic
        self._lock = Lock()
        self._owed_bytes = 0.0
        self._updated_s = 0.0

    async def reserve(self, size_bytes: int) -> None:
        while delay_s := self.try_reserve(size_bytes):  # noqa: ASYNC110 - the limit may be changed meanwhile
            await anyio.sleep(min(delay_s, RECHECK_S))

    def try_reserve(self, size_bytes: int) -> float:
        """Count a transfer and return 0 if it may start. Otherwise return the seconds until the next one may."""
        with self._lock:
            rate, now_s = self._get_bytes_per_s(), self._monotonic()
            self._owed_bytes = max(0.0, self._owed_bytes - rate * (now_s - self._updated_s))
            self._updated_s = now_s
            if (delay_s := self._owed_bytes / rate) > 0.001:
                return delay_s
            self._owed_bytes += size_bytes
            return 0.0
