"""The event loop of a simulated process. It runs in virtual time and guarantees only what asyncio guarantees.

Each node and each client has its own loop, and all loops of a history take turns in one thread.

- Within a process, `call_soon` is FIFO, and an iteration runs the callbacks that were ready when it began. asyncio
  guarantees both, and the product relies on them for the order of responses and proposals.
- Timers that are due at the same time run in a seeded random order, because asyncio guarantees none.
- The engine (see `engines`) chooses which runnable process goes next, and orders simultaneous deliveries. Links and
  connections preserve their own order.
- Callbacks passed to `call_soon_threadsafe` are delayed but stay in order.

A killed loop never runs again. As with SIGKILL, no `finally` block runs and no task is cancelled. As with SIGSTOP, a
paused loop queues incoming events and runs them, and its overdue timers, when it resumes.
"""

import asyncio
import logging
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from heapq import heappop, heappush
from math import inf
from typing import Any, Protocol, TypeVar

import sniffio

T = TypeVar("T")
WAITS_MAX = 20  # How many awaits a coroutine may attempt while it is being closed.
_SNIFFED = sniffio.thread_local


class Timeline(Protocol):
    """The part of the engine that an event loop uses."""

    now: float

    def draw(self) -> float:
        """Return a seeded random number in [0, 1)."""
        ...

    def after(self, delay_s: float, callback: Callable[[], object]) -> None: ...
    def wake(self, loop: "ProcessLoop", at_s: float) -> None:
        """Schedule an iteration of the loop at or after the given time."""
        ...


class NumberedTask(asyncio.Task):
    """A task that hashes by sequence number, so that the order of a set of tasks does not depend on addresses."""

    def __hash__(self) -> int:
        return self.number


class NumberedFuture(asyncio.Future):
    def __hash__(self) -> int:
        return self.number


class ProcessLoop(asyncio.AbstractEventLoop):
    """An asyncio event loop in virtual time. Only the engine calls `run_iteration`."""

    def __init__(self, timeline: Timeline, name: str, *, callback_s: float = 0.0, thread_s: float = 0.0) -> None:
        """Each callback takes `callback_s` of virtual time, and one from a thread is delayed by up to `thread_s`."""
        self.name = name
        self.callback_s = callback_s
        self.thread_s = thread_s
        self.is_dead = False
        self.is_paused = False
        self.free_at_s = 0.0
        self.wakes_at_s = inf
        self.is_iterating = False
        self.unhandled_errors: list[dict[str, Any]] = []
        self.iteration_count = 0
        self.new_server: Callable[..., Coroutine[object, object, object]] | None = None
        self.disk = None  # Only the process of a node has one.
        self._timeline = timeline
        self._ready: deque[events.Handle] = deque()
        self._timers: list[tuple[float, float, int, events.TimerHandle]] = []
        self._count = 0
        self._threadsafe_due_s = 0.0
        self._retained: list[object] = []
        # Set up the context as `anyio.run` does for a process's tasks. Threads have their own context.
        self._context = Context()
        self._context.run(sniffio.current_async_library_cvar.set, "asyncio")

    def __repr__(self) -> str:
        return f"<loop of {self.name}>"

    # Called by the engine

    @property
    def has_work(self) -> bool:
        return bool(self._ready) and not self.is_dead and not self.is_paused

    @property
    def next_timer_s(self) -> float:
        """The time of the next timer, or infinity if there is none or the process cannot run."""
        timers = self._timers
        while timers and timers[0][3]._cancelled:
            heappop(timers)
        return timers[0][0] if timers and not self.is_dead and not self.is_paused else inf

    def run_iteration(self) -> None:
        """Run the timers that are due and the callbacks that are ready now."""
        ready, timers, now = self._ready, self._timers, self._timeline.now
        while timers and timers[0][0] <= now:
            timer = heappop(timers)[3]
            if not timer._cancelled:
                ready.append(timer)
        if not ready:
            return
        self.iteration_count += 1
        before, _SNIFFED.name = _SNIFFED.name, None
        events._set_running_loop(self)
        count = len(ready)
        self.is_iterating = True
        try:
            for _ in range(count):
                handle = ready.popleft()
                if not handle._cancelled:
                    handle._run()
                if self.is_dead or not ready:
                    break
        finally:
            self.is_iterating = False
            events._set_running_loop(None)
            _SNIFFED.name = before
        self.free_at_s = now + count * self.callback_s

    def kill(self) -> None:
        self.is_dead = True
        # Keep references until the history ends, because garbage collection would run `finally` blocks.
        self._retained += [*asyncio.all_tasks(self), *self._ready, *self._timers]
        self._ready.clear()
        self._timers.clear()

    def dispose(self) -> None:
        """Close the tasks of this process silently after the history has ended.

        Python closes an unreferenced coroutine whenever it is collected, and a `finally` block that awaits then causes
        a log message or a warning in unrelated code. So the coroutines are closed here, with logging disabled.
        """
        self.kill()
        tasks = [one for one in self._retained if isinstance(one, asyncio.Task)]
        disabled_level = logging.root.manager.disable
        logging.disable(logging.CRITICAL)
        try:
            for task in tasks:
                task._log_destroy_pending = False
                _close(task.get_coro())
        finally:
            logging.disable(disabled_level)
        self._retained.clear()
        self.unhandled_errors.clear()

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        self._timeline.wake(self, self._timeline.now)

    def start(self, work: Coroutine[object, object, T]) -> "asyncio.Task[T]":
        """Start a task in this process from outside its loop."""
        return self._context.run(self.create_task, work)

    # Called by code inside the process

    def time(self) -> float:
        return self._timeline.now

    def call_soon(self, callback: Callable[..., object], *args: object, context: Context | None = None):
        if context is None and not self.is_iterating:
            context = self._context
        handle = events.Handle(callback, args, self, context)
        if not self.is_dead:
            self._ready.append(handle)
            if len(self._ready) == 1 and not self.is_iterating and not self.is_paused:
                self._timeline.wake(self, self.free_at_s)
        return handle

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: object, context: Context | None = None):
        if context is None and not self.is_iterating:
            context = Context()
        handle = events.Handle(callback, args, self, context)
        if self.is_dead:
            return handle
        now = self._timeline.now
        self._threadsafe_due_s = max(self._threadsafe_due_s, now + self.thread_s * self._timeline.draw())
        self._timeline.after(self._threadsafe_due_s - now, lambda: self._enqueue(handle))
        return handle

    def _enqueue(self, handle: events.Handle) -> None:
        if not self.is_dead:
            self._ready.append(handle)
            if len(self._ready) == 1 and not self.is_paused:
                self._timeline.wake(self, self.free_at_s)

    def call_later(self, delay: float, callback: Callable[..., object], *args: object, context: Context | None = None):
        return self.call_at(self._timeline.now + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., object], *args: object, context: Context | None = None):
        timer = events.TimerHandle(when, callback, args, self, context)
        if not self.is_dead:
            self._count += 1
            heappush(self._timers, (when, self._timeline.draw(), self._count, timer))
            if when < self.wakes_at_s and not self.is_iterating:
                self._timeline.wake(self, when)
        return timer

    def _timer_handle_cancelled(self, handle: events.TimerHandle) -> None:
        """Do nothing: a cancelled timer is discarded when it reaches the top of the heap."""

    def create_future(self) -> "asyncio.Future[Any]":
        self._count += 1
        future = NumberedFuture(loop=self)
        future.number = self._count
        return future

    def create_task(self, coro: Coroutine[object, object, T], *, name: str | None = None, context=None):
        self._count += 1
        NumberedTask.number = self._count  # The constructor hashes the task before it has its own number.
        task = NumberedTask(coro, loop=self, name=name or f"{self.name}-{self._count}", context=context)
        task.number = self._count
        return task

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.is_dead:
            self.unhandled_errors.append(context)

    async def create_server(self, protocol_factory, host=None, port=None, **options):
        assert self.new_server is not None, f"{self.name} has no sockets"
        return await self.new_server(protocol_factory, host, port)


def _close(coroutine: Coroutine[object, object, object] | Generator[object, object, object]) -> None:
    """Close a coroutine, and close it again whenever one of its `finally` blocks awaits."""
    for _ in range(WAITS_MAX):
        try:
            coroutine.close()
        except BaseException:  # noqa: BLE001 - errors of a dead process are irrelevant
            continue
        return
