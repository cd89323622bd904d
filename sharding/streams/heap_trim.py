"""Returns the memory of sealed events to the operating system."""

from collections.abc import Callable

import anyio
import anyio.to_thread

from store.limits.heap import trim_heap

# The delay lets one call cover splits that are sealed together. A call takes about 0.1 ms per MiB and blocks all
# allocations.
PAUSE_S = 0.2


class HeapTrimmer:
    """A background task that trims the heap shortly after each call of `request`."""

    def __init__(self, limiter: anyio.CapacityLimiter, trim: Callable[[], object] | None = None) -> None:
        self._limiter = limiter
        self._trim = trim or trim_heap
        self._requested = anyio.Event()

    def request(self) -> None:
        self._requested.set()

    async def run(self) -> None:
        while True:
            await self._requested.wait()
            await anyio.sleep(PAUSE_S)
            self._requested = anyio.Event()
            await anyio.to_thread.run_sync(self._trim, limiter=self._limiter)
