"""An event loop with virtual time, which jumps to the next timer whenever the loop is idle.

Code that runs in it must not wait for a socket or a process. With `virtual_threads`, the work of threads runs inline.
"""

import asyncio
import selectors
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from raft.clock import LoopClock


class _JumpingSelector(selectors.DefaultSelector):
    loop: "VirtualLoop"

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "deadlock: no task is ready and no timer is set"
        if timeout > 0:
            self.loop.passed_s += timeout
        # The loop's own wake-up socket is not worth a system call in each iteration.
        return super().select(0) if len(self.get_map()) > 1 else []


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self.passed_s = 1_000.0
        selector = _JumpingSelector()
        selector.loop = self
        super().__init__(selector)

    def time(self) -> float:
        return self.passed_s


class VirtualClock(LoopClock):
    """A clock that follows the event loop's virtual time."""

    def now_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000)


@contextmanager
def virtual_threads() -> Iterator[None]:
    """Run the work of `anyio.to_thread` in the loop, because virtual time would race ahead of a real thread."""

    async def run_sync(work, *arguments, **_):
        await asyncio.sleep(0)
        return work(*arguments)

    with patch("anyio.to_thread.run_sync", run_sync):
        yield
