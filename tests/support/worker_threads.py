"""Simulated worker threads (`anyio.to_thread`), which may block on calls into their node's event loop.

Work runs in a greenlet and takes no virtual time. When it waits for a coroutine, as a query does for a remote part, the
greenlet is suspended until that coroutine has finished in the loop. Like a real thread, it then continues even if the
task that started it was cancelled, and it has its own thread-local state and no running loop.
"""

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from contextvars import copy_context
from functools import lru_cache
from typing import TypeVar
from unittest.mock import patch

import anyio
from greenlet import getcurrent, greenlet

from oscompat.futures import wait_shielded

T = TypeVar("T")
START_S = 0.0002
WAIT_POLL_S = 0.05
PRODUCT_PACKAGES = ("store.", "sharding.", "query.", "gateway.")


class WorkerThread(greenlet):
    """One call of `run_sync`. `thread_locals` are the product's `threading.local` objects."""

    def __init__(self, work: Callable[[], object], thread_locals: list[threading.local]) -> None:
        super().__init__(work)
        self.loop = asyncio.get_running_loop()
        self.gr_context = copy_context()
        self._states = [(one, {}) for one in thread_locals]

    def step(self, switch: Callable, *values: object):
        """Run until the work ends or blocks. Return its result, or the awaitable that it waits for."""
        self.parent = getcurrent()
        self._swap_states()
        asyncio.events._set_running_loop(None)
        try:
            return switch(*values)
        finally:
            asyncio.events._set_running_loop(self.loop)
            self._swap_states()

    async def finish(self, awaited: Awaitable[object]):
        while not self.dead:
            try:
                result = await awaited
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the thread gets any failure
                awaited = self.step(self.throw, error)
            else:
                awaited = self.step(self.switch, result)
        return awaited

    def _swap_states(self) -> None:
        for local, saved in self._states:
            current = dict(vars(local))
            vars(local).clear()
            vars(local).update(saved)
            saved.clear()
            saved.update(current)


class _LoopFuture(Future):
    """The result of `run_coroutine_threadsafe`. Waiting for it suspends the simulated thread."""

    def __init__(self, task: asyncio.Task) -> None:
        super().__init__()
        self._task = task
        task.add_done_callback(self._copy_outcome)
        self.add_done_callback(lambda _: task.cancel())

    def result(self, timeout: float | None = None):
        self._wait(timeout)
        return super().result(0)

    def exception(self, timeout: float | None = None):
        self._wait(timeout)
        return super().exception(0)

    def _wait(self, timeout_s: float | None) -> None:
        if not self.done():
            _block_on(asyncio.wait([self._task], timeout=timeout_s))

    def _copy_outcome(self, task: asyncio.Task) -> None:
        if task.cancelled():
            self.cancel()
        elif (error := task.exception()) is not None and not self.done():
            self.set_exception(error)
        elif not self.done():
            self.set_result(task.result())


@contextmanager
def simulated_worker_threads(draw: Callable[[], float]) -> Iterator[None]:
    """Simulate all worker threads. Each starts after `draw()` times `START_S`."""
    thread_locals = _find_thread_locals(len(sys.modules))

    async def run_sync(
        work: Callable[..., T],
        *values: object,
        limiter: anyio.CapacityLimiter | None = None,
        abandon_on_cancel: bool = False,
    ) -> T:
        async with limiter or nullcontext():
            await asyncio.sleep(START_S * draw())
            thread = WorkerThread(lambda: work(*values), thread_locals)
            outcome = thread.step(thread.switch)
            if thread.dead:
                return outcome
            task = asyncio.get_running_loop().create_task(thread.finish(outcome))
            task.add_done_callback(lambda _: task.cancelled() or task.exception())
            with anyio.CancelScope(shield=not abandon_on_cancel):
                return await wait_shielded(task)

    def run_coroutine_threadsafe(work: Coroutine[object, object, T], loop: asyncio.AbstractEventLoop) -> Future[T]:
        return _LoopFuture(loop.create_task(work))

    def run_in_loop(work: Callable[..., Coroutine[object, object, T]], *values: object, **_: object) -> T:
        return run_coroutine_threadsafe(work(*values), get_process_loop()).result()

    with (
        patch("anyio.to_thread.run_sync", run_sync),
        patch("anyio.from_thread.run", run_in_loop),
        patch("anyio.from_thread.run_sync", lambda work, *values, **_: work(*values)),
        patch("asyncio.run_coroutine_threadsafe", run_coroutine_threadsafe),
    ):
        yield


def sleep_in_thread(seconds: float) -> None:
    """Suspend the current worker thread for some virtual time."""
    _block_on(asyncio.sleep(seconds))


class SimLock:
    """Replaces a `threading.Lock` that is held while a thread is suspended, which would stop the whole simulation."""

    def __init__(self) -> None:
        self._is_held = False

    def acquire(self, blocking: bool = True) -> bool:
        while self._is_held:
            if not blocking:
                return False
            sleep_in_thread(WAIT_POLL_S)
        self._is_held = True
        return True

    def release(self, *_: object) -> None:
        self._is_held = False

    __enter__, __exit__ = acquire, release


class SimEvent(threading.Event):
    """Replaces a `threading.Event` that a suspended thread will set."""

    def wait(self, timeout: float | None = None) -> bool:
        assert timeout is not None, "every wait has a bound"
        if not self.is_set():
            sleep_in_thread(timeout)
        return self.is_set()


def get_process_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop of the process that is running, also in a worker thread."""
    thread = getcurrent()
    return thread.loop if isinstance(thread, WorkerThread) else asyncio.get_running_loop()


def _block_on(awaitable: Coroutine[object, object, T]) -> T:
    thread = getcurrent()
    if not isinstance(thread, WorkerThread):
        awaitable.close()
        raise RuntimeError("the event loop's own thread waits for a coroutine, which would deadlock")  # noqa: TRY004
    return thread.parent.switch(awaitable)


@lru_cache(maxsize=1)
def _find_thread_locals(_module_count: int) -> list[threading.local]:
    """Search the product's modules. The argument makes the search repeat only after an import."""
    modules = [module for name, module in sys.modules.items() if name.startswith(PRODUCT_PACKAGES)]
    return [value for module in modules for value in vars(module).values() if isinstance(value, threading.local)]
