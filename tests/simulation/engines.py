"""The two schedulers that decide which simulated process runs next. Both use virtual time.

`SeededEngine` keeps all future events in one heap and orders simultaneous events by a seeded random draw. An iteration
of a process's event loop takes virtual time, so events that arrive meanwhile have to wait.

`TrioEngine` is an independent second scheduler. Every process and every delivery is a trio task. Trio's deterministic
random scheduling orders them, and `MockClock` jumps ahead when all are blocked. Iterations take no time here, so
processes interleave after each iteration instead.
"""

import random
import sys
from asyncio import Task
from collections.abc import Callable
from heapq import heappop, heappush
from math import inf
from typing import Protocol

import trio
import trio.testing

from .loops import ProcessLoop, Timeline


class SimulationStuckError(Exception):
    """The simulation has deadlocked: no event is scheduled."""


class Engine(Timeline, Protocol):
    name: str
    event_count: int

    def run(self, operator: ProcessLoop, task: "Task[None]") -> None:
        """Run the simulation until the operator's task is done."""
        ...

    def stop(self) -> None:
        """End `run` early."""
        ...


class SeededEngine:
    name = "seeded"

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.event_count = 0
        self._random = random.Random(f"engine {seed}")
        self.draw = self._random.random
        self._heap: list[tuple[float, float, int, Callable[[], object] | ProcessLoop]] = []
        self._count = 0
        self._is_stopped = False

    def after(self, delay_s: float, callback: Callable[[], object]) -> None:
        self._count += 1
        heappush(self._heap, (self.now + delay_s, self.draw(), self._count, callback))

    def wake(self, loop: ProcessLoop, at_s: float) -> None:
        if at_s < self.now:
            at_s = self.now
        if at_s < loop.wakes_at_s:
            loop.wakes_at_s = at_s
            self._count += 1
            heappush(self._heap, (at_s, self.draw(), self._count, loop))

    def run(self, operator: ProcessLoop, task: "Task[None]") -> None:
        del operator
        heap = self._heap
        while not (task.done() or self._is_stopped):
            if not heap:
                raise SimulationStuckError(f"no event is scheduled after {self.now:.3f} s")
            when, _, _, due = heappop(heap)
            if when > self.now:
                self.now = when
            self.event_count += 1
            if not isinstance(due, ProcessLoop):
                due()
            elif when >= due.wakes_at_s:  # Otherwise an earlier iteration has handled this wakeup.
                due.wakes_at_s = inf
                if due.is_dead or due.is_paused:
                    continue
                if due.free_at_s > self.now:
                    self.wake(due, due.free_at_s)
                    continue
                due.run_iteration()
                self.wake(due, due.free_at_s if due.has_work else due.next_timer_s)

    def stop(self) -> None:
        self._is_stopped = True


class TrioEngine:
    name = "trio"

    def __init__(self, seed: int) -> None:
        self.event_count = 0
        self._seed = seed
        self._random = random.Random(f"engine {seed}")
        self.draw = self._random.random
        self._clock = trio.testing.MockClock(rate=0.0, autojump_threshold=0)
        self._nursery: trio.Nursery | None = None
        self._early: list[tuple[float, Callable[[], object]]] = []
        self._wakeups: dict[ProcessLoop, trio.Event] = {}
        self._start_s = 0.0
        self._finished: trio.Event | None = None

    @property
    def now(self) -> float:
        return self._clock.current_time() - self._start_s

    def after(self, delay_s: float, callback: Callable[[], object]) -> None:
        if self._nursery is None:
            self._early.append((delay_s, callback))
        else:
            self._nursery.start_soon(self._later, delay_s, callback)

    def wake(self, loop: ProcessLoop, at_s: float) -> None:
        if loop.is_dead:
            return
        if (wakeup := self._wakeups.get(loop)) is None:
            self._wakeups[loop] = trio.Event()
            if self._nursery is not None:
                self._nursery.start_soon(self._drive, loop)
        elif at_s < loop.wakes_at_s:
            wakeup.set()

    def run(self, operator: ProcessLoop, task: "Task[None]") -> None:
        trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
        trio._core._run._r.seed(self._seed)
        self._start_s = self._clock.current_time()
        trio.run(self._run, operator, task, clock=self._clock)

    def stop(self) -> None:
        self._finished.set()

    async def _run(self, operator: ProcessLoop, task: "Task[None]") -> None:
        # Trio would close the async generators of killed processes, outside their loops. It restores the hooks itself.
        sys.set_asyncgen_hooks(firstiter=None, finalizer=None)
        async with trio.open_nursery() as self._nursery:
            self._finished = trio.Event()
            task.add_done_callback(lambda _: self._finished.set())
            for delay_s, callback in self._early:
                self._nursery.start_soon(self._later, delay_s, callback)
            for loop in self._wakeups:
                self._nursery.start_soon(self._drive, loop)
            await self._finished.wait()
            self._nursery.cancel_scope.cancel()

    async def _later(self, delay_s: float, callback: Callable[[], object]) -> None:
        await trio.sleep(delay_s)
        self.event_count += 1
        callback()

    async def _drive(self, loop: ProcessLoop) -> None:
        """Run a process's event loop while it has work, and otherwise wait for a wakeup or its next timer."""
        while not loop.is_dead:
            self.event_count += 1
            self._wakeups[loop] = trio.Event()
            if not loop.is_paused:
                loop.wakes_at_s = -inf
                loop.run_iteration()
            if loop.has_work:
                await trio.lowlevel.checkpoint()
                continue
            loop.wakes_at_s = loop.next_timer_s
            with trio.move_on_at(self._start_s + loop.wakes_at_s):
                await self._wakeups[loop].wait()
        self._wakeups.pop(loop, None)


ENGINES: dict[str, Callable[[int], Engine]] = {"seeded": SeededEngine, "trio": TrioEngine}
