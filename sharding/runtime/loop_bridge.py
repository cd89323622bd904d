"""Lets a worker thread wait for a coroutine on the event loop, such as a call to another node."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from typing import Any, Final, TypeVar

from raft.tasks import TaskSet, start_awaited
from store.limits.nonblocking import QueryCancelledError, before_long_work, get_cancellation_check

from ..errors import ClosingError

CANCELLATION_POLL_S: Final = 0.1

T = TypeVar("T")


class LoopBridge:
    """Runs coroutines on the event loop for other threads, until the node closes."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tasks = TaskSet()
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        await self._tasks.close()

    def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Block until `work` has finished. Raises: ClosingError, QueryCancelledError, WouldWaitError."""
        before_long_work()
        if not self._is_closed:
            try:
                return asyncio.run_coroutine_threadsafe(self._run(work, get_cancellation_check()), self._loop).result()
            except CancelledError:
                pass
        raise ClosingError("The node is shutting down. Run the query on another node.")

    async def _run(self, work: Callable[[], Coroutine[Any, Any, T]], is_cancelled: Callable[[], bool] | None) -> T:
        task = self._tasks.add(start_awaited("remote query", work()))
        while is_cancelled is not None and not task.done():
            if is_cancelled():
                task.cancel()
                raise QueryCancelledError("The query was cancelled.")
            await asyncio.wait([task], timeout=CANCELLATION_POLL_S)
        return await task
