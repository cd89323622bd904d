"""Polling helpers that wait for a condition with a deadline. Use them instead of a sleep."""

import asyncio
import time
from collections.abc import Callable
from threading import Event

from .fake_clock import FakeClock

_NEVER = Event()


def wait_until(
    condition: Callable[[], object], *, deadline_s: float = 90.0, what: str = "the condition", pause_s: float = 0.01
) -> None:
    """Poll `condition` every `pause_s` until it is truthy. Raise `AssertionError` after the deadline."""
    end = time.monotonic() + deadline_s
    while not condition():
        assert time.monotonic() < end, f"{what} did not come true in {deadline_s} s"
        _NEVER.wait(pause_s)


async def until_true(
    condition: Callable[[], object],
    *,
    deadline_s: float = 90.0,
    what: str = "the condition",
    clock: FakeClock | None = None,
    step_ms: int = 10,
) -> None:
    """Poll `condition` every 2 ms without blocking the event loop. Raise `AssertionError` after the deadline.

    If a `clock` is given, it advances by `step_ms` after each poll.
    """
    now_s = asyncio.get_running_loop().time
    end = now_s() + deadline_s
    while not condition():
        assert now_s() < end, f"{what} did not come true in {deadline_s} s"
        if clock is not None:
            clock.advance(step_ms)
        await asyncio.sleep(0.002)
