"""The searches and rewrites that take longer than a pass or a call may wait."""

import asyncio
from collections.abc import Callable, Coroutine, Hashable

from raft.tasks import TaskSet, start_task

from ..errors import ClosingError


class BackgroundWork:
    """Runs at most one task for each name and key."""

    def __init__(self) -> None:
        self._tasks = TaskSet()
        self._by_key: dict[tuple[str, Hashable], asyncio.Task[None]] = {}
        self._is_running = False

    def start(self) -> None:
        self._is_running = True

    async def close(self) -> None:
        self._is_running = False
        await self._tasks.close()

    def check_running(self) -> None:
        if not self._is_running:
            raise ClosingError("The node is starting or shutting down.")

    async def poll(
        self, name: str, key: Hashable, work: Callable[[], Coroutine[None, None, None]], wait_s: float
    ) -> None:
        """Start the work unless it is running, and wait up to `wait_s` for its end. Raises: ClosingError."""
        self.check_running()
        if (task := self._by_key.get((name, key))) is None:
            task = self._by_key[name, key] = self._tasks.add(start_task(name, work()))
            task.add_done_callback(lambda _: self._by_key.pop((name, key)))
        await asyncio.wait([task], timeout=wait_s)
