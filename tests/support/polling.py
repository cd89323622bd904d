"""Polling helpers that wait for a condition with a deadline. Use them instead of a sleep."""

import asyncio
import time
from collections.abc import Callable
from threading import Event

from .fake_clock import FakeClock

PAUSE_S = 0.01
# A condition that sends a request or reads a file is polled less often, so that polling uses little of a core.
PAUSE_PER_CPU_S = 30
PAUSE_S_MAX = 0.1

_NEVER = Event()


def wait_until(
    condition: Callable[[], object],
    *,
    deadline_s: float = 90.0,
    what: str = "the condition",
    pause_s: float | None = None,
) -> None:
    """Poll `condition` until it is truthy. Raise `AssertionError` after the deadline.

    By default, the pause between two polls is between 10 and 100 ms, and depends on the condition's CPU time.
    """
    end = time.monotonic() + deadline_s
    while True:
        cpu_before_s = time.thread_time()
        if condition():
            return
        assert time.monotonic() < end, f"{what} did not come true in {deadline_s} s"
        pause_for_cost_s = min(PAUSE_S_MAX, PAUSE_PER_CPU_S * (time.thread_time() - cpu_before_s))
        _NEVER.wait(max(PAUSE_S, pause_for_cost_s) if pause_s is None else pause_s)


async def until_true(
    condition: Callable[[], object],
    *,
    deadline_s: float = 90.0,
    what: str = "the condition",
    clock: FakeClock | None = None,
    step_ms: int = 10,
) -> None:
    """Poll `condition` every 2 ms without blocking the event loop. Raise `AssertionError` after the deadline.

    If a `clock` is given, it advances by `step_ms` after each poll. Otherwise the pause is 20 ms after the first
    second, because in virtual time a long wait would cost more than the nodes.
    """
    now_s = asyncio.get_running_loop().time
    start_s = now_s()
    while not condition():
        waited_s = now_s() - start_s
        assert waited_s < deadline_s, f"{what} did not come true in {deadline_s} s"
        if clock is not None:
            clock.advance(step_ms)
        await asyncio.sleep(0.02 if clock is None and waited_s > 1 else 0.002)
