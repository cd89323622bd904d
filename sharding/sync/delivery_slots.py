"""Limits the deliveries that a node has in flight, and decides which channel is next."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from oscompat.futures import wait_shielded

OVERDUE_S: Final = 60.0
"""After this time, a waiting channel precedes those of its topic that have lower watermarks."""


class _Waiter(NamedTuple):
    watermark_ms: int
    since_s: float
    granted: asyncio.Future[None]


class DeliverySlots:
    """Topics take turns. Within a topic, the channel with the lowest watermark goes first.

    One topic gets only `topic_count_max` slots, so that its stalled destination leaves room for the others.
    """

    def __init__(self, count_max: int, topic_count_max: int) -> None:
        self._free_count = count_max
        self._topic_count_max = topic_count_max
        self._used = Counter[bytes]()
        # In the order of the topics' turns.
        self._waiters: dict[bytes, list[_Waiter]] = {}

    @asynccontextmanager
    async def hold(
        self, topic_id: bytes, watermark_ms: int, heartbeat: tuple[float, Callable[[], Awaitable[None]]] | None = None
    ) -> AsyncGenerator[None]:
        """Hold a slot. `heartbeat` is an interval in seconds, and a function to call that often during the wait."""
        loop = asyncio.get_running_loop()
        waiter = _Waiter(watermark_ms, loop.time(), loop.create_future())
        self._waiters.setdefault(topic_id, []).append(waiter)
        self._grant()
        try:
            while heartbeat is not None and not waiter.granted.done():
                await asyncio.wait([waiter.granted], timeout=heartbeat[0])
                if not waiter.granted.done():
                    await heartbeat[1]()
            # Only `_grant` completes the future, so that it shows whether the slot is held even after a cancellation.
            await wait_shielded(waiter.granted)
            yield
        finally:
            if waiter.granted.done():
                self._free_count += 1
                self._used -= Counter([topic_id])
                self._grant()
            else:
                self._waiters[topic_id].remove(waiter)
                if not self._waiters[topic_id]:
                    del self._waiters[topic_id]

    def _grant(self) -> None:
        overdue_s = asyncio.get_running_loop().time() - OVERDUE_S
        while self._free_count:
            topic_id = next((one for one in self._waiters if self._used[one] < self._topic_count_max), None)
            if topic_id is None:
                return
            waiters = self._waiters.pop(topic_id)
            chosen = waiters[0] if waiters[0].since_s <= overdue_s else min(waiters, key=lambda one: one.watermark_ms)
            waiters.remove(chosen)
            if waiters:
                self._waiters[topic_id] = waiters
            self._free_count -= 1
            self._used[topic_id] += 1
            chosen.granted.set_result(None)
