"""An event loop with virtual time, which jumps to the next timer whenever the loop is idle.

With `virtual_threads`, work in threads and in worker processes takes no time, so a busy machine makes no timer expire
early. Files may be real. Code that runs in this loop must not wait for a socket or for a thread of its own.
"""

import asyncio
import selectors
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from unittest.mock import patch

import anyio.lowlevel
import anyio.to_thread

from raft.clock import LoopClock

from .worker_threads import simulated_worker_threads

CLEANUP_S = 4.0


class _JumpingSelector(selectors.DefaultSelector):
    loop: "VirtualLoop"

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        # The loop would only log the error that pytest's timeout raises in a callback.
        if time.monotonic() > self.loop.real_deadline_s:
            self.loop.real_deadline_s = time.monotonic() + CLEANUP_S
            raise TimeoutError("The test has reached its timeout in real time.")
        if timeout != 0 and self.loop.outside_work:
            return super().select(1)
        if timeout is None:
            raise TimeoutError("The test would wait forever, because no task is ready and no timer is set.")
        self.loop.passed_s += timeout or self.loop.iteration_s
        # The loop's own wake-up socket is not worth a system call in each iteration.
        return super().select(0) if len(self.get_map()) > 1 else []


class VirtualLoop(asyncio.SelectorEventLoop):
    """A busy iteration takes `iteration_s`. Time does not jump until the futures in `outside_work` are done."""

    def __init__(self, real_limit_s: float) -> None:
        self.real_deadline_s = time.monotonic() + real_limit_s
        self.passed_s = 1_000.0
        self.iteration_s = 0.0
        self.outside_work: set[asyncio.Future] = set()
        selector = _JumpingSelector()
        selector.loop = self
        super().__init__(selector)

    def time(self) -> float:
        return self.passed_s


class VirtualClock(LoopClock):
    """A clock that follows the event loop's virtual time."""

    def now_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000)


def draw_thread_delay() -> float:
    """Return a thread's delay as a multiple of `worker_threads.START_S`. `make shake` replaces this."""
    return 0


@contextmanager
def virtual_threads() -> Iterator[None]:
    """Simulate `anyio.to_thread` and wait for worker processes, because virtual time would race ahead of both."""

    def wrap_future(work: Future) -> asyncio.Future:
        pending = asyncio.get_running_loop().outside_work
        pending.add(wrapped := asyncio.futures.wrap_future(work))
        wrapped.add_done_callback(pending.discard)
        return wrapped

    async def run_sync(*arguments, **options):
        result = await simulate(*arguments, **options)
        await anyio.lowlevel.cancel_shielded_checkpoint()  # Other tasks run before the caller sees a thread's result.
        return result

    with simulated_worker_threads(draw_thread_delay), patch("asyncio.wrap_future", wrap_future):
        simulate = anyio.to_thread.run_sync
        with patch("anyio.to_thread.run_sync", run_sync):
            yield
