"""Fair sharing of the event loop among pipelining connections and requests that list very many items.

The first request that a connection has sent starts immediately, with one time slice. All other work is *backlog*: the
requests pipelined behind it, and the further slices of a long one. The backlog of all connections shares one budget per
loop iteration, in FIFO order. The budget is as much time as the loop has just spent on other work. A backlog of Produce
requests therefore enlarges the group commit, and other requests are delayed by at most a factor of two.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from itertools import islice
from typing import Final, Generic, Self, TypeVar, cast

from .error_map import EXPECTED_ERRORS

CONCURRENCY_MAX: Final = 200
"""The maximum number of coroutines that `TimeSlice.gather` starts at once."""

BUDGET_US_MAX: Final = 20_000
"""The most time that the backlog gets in one loop iteration."""

T = TypeVar("T")


class LoopBudget:
    """The time per event loop iteration for the backlog, and the queue of the callbacks and tasks that wait for it.

    A turn lasts at least `slice_us`. While the budget is in use or the queue is not empty, `_renew` is scheduled
    for the next iteration.
    """

    def __init__(self, slice_us: int, now_us: Callable[[], int]) -> None:
        self.slice_us = slice_us
        self.now_us = now_us
        self._ends_us: int | None = None
        self._is_due = False
        self._yielded_us = 0
        self._waiting: deque[Callable[[], None] | asyncio.Future[int]] = deque()

    @property
    def is_exhausted(self) -> bool:
        """Whether a connection must `wait` before it starts another request."""
        now_us = self.now_us()
        if self._ends_us is None:
            self._ends_us = now_us + self.slice_us
            self._schedule_renewal()
        return now_us >= self._ends_us

    def wait(self, waiter: Callable[[], None] | asyncio.Future[int]) -> None:
        """Queue a waiter for a later iteration. A future gets the length of its task's turn."""
        self._waiting.append(waiter)
        self._schedule_renewal()

    def _schedule_renewal(self) -> None:
        if not self._is_due:
            self._is_due, self._yielded_us = True, self.now_us()
            asyncio.get_running_loop().call_soon(self._renew)

    def _renew(self) -> None:
        """Renew the budget, and divide it among the waiters. At least one of them gets a turn."""
        if not self._waiting:
            self._is_due, self._ends_us = False, None
            return
        # The loop does not sleep while this call is scheduled, so it has worked since then.
        now_us, granted_us = self.now_us(), 0
        ends_us = now_us + max(self.slice_us, min(now_us - self._yielded_us, BUDGET_US_MAX))
        try:
            for count in range(len(self._waiting), 0, -1):
                turn_us = max(self.slice_us, (ends_us - now_us - granted_us) // count)
                if not isinstance(waiter := self._waiting.popleft(), asyncio.Future):
                    self._ends_us = now_us + turn_us
                    waiter()
                elif not waiter.done():
                    cast("asyncio.Future[int]", waiter).set_result(turn_us)
                    granted_us += turn_us
                if (now_us := self.now_us()) + granted_us >= ends_us:
                    break
        finally:
            self._is_due, self._ends_us = False, min(ends_us - granted_us, now_us + self.slice_us)
            self._schedule_renewal()
            # Tasks take their turns just before the next renewal, and those must not count as other work.
            self._yielded_us += granted_us


class TimeSlice:
    """The event loop time that one request may use before it must yield. The clock starts with its first long loop."""

    __slots__ = ("_budget", "_ends_us")

    def __init__(self, budget: LoopBudget) -> None:
        self._budget = budget
        self._ends_us = budget.now_us() + budget.slice_us

    @property
    def is_exhausted(self) -> bool:
        return self._budget.now_us() >= self._ends_us

    async def checkpoint(self) -> None:
        """Return immediately if the time slice has time left. Otherwise wait for the next turn."""
        if self.is_exhausted:
            turn: asyncio.Future[int] = asyncio.get_running_loop().create_future()
            self._budget.wait(turn)
            self._ends_us = await turn + self._budget.now_us()

    def iterate(self, items: Iterable[T]) -> "CooperativeIterator[T]":
        """Wrap the items for `async for`, waiting for a new time slice whenever the current one is used up."""
        return CooperativeIterator(items, self)

    async def gather(self, work: Iterable[Coroutine[object, object, T]]) -> list[T | Exception]:
        """Run coroutines concurrently in bounded groups, and return their results in order.

        An exception in `EXPECTED_ERRORS` is returned as that coroutine's result. Any other exception is raised.
        """
        outcomes: list[T | Exception] = []
        remaining = iter(work)
        while group := list(islice(remaining, CONCURRENCY_MAX)):
            for outcome in await asyncio.gather(*group, return_exceptions=True):
                if isinstance(outcome, BaseException) and not isinstance(outcome, EXPECTED_ERRORS):
                    raise outcome
                outcomes.append(outcome)
            await self.checkpoint()
        return outcomes


class CooperativeIterator(Generic[T]):
    """An async iterator that yields to the event loop when a request's time slice is used up.

    It is not a generator, so that nothing has to be closed when a loop ends early.
    """

    __slots__ = ("_items", "_time_slice")

    def __init__(self, items: Iterable[T], time_slice: TimeSlice) -> None:
        self._items = iter(items)
        self._time_slice = time_slice

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        await self._time_slice.checkpoint()
        for item in self._items:
            return item
        raise StopAsyncIteration
