"""Pauses a background service of in-process nodes, so that a test does not race it or can take its steps itself.

A service has the name that it passes to `start_service` or `start_periodic` of `raft.tasks`; see `list_services`.
It finishes its current round, and is then interrupted in its sleep. Resuming starts it again, as the supervisor does
after a failure. A pause also applies to nodes that start later, and lasts at most until the end of the test.
"""

import asyncio
import inspect
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from unittest.mock import patch

from raft.tasks import restart_on_failure

from .polling import until_true

NODE_ID: ContextVar[int | None] = ContextVar("node id", default=None)
"""The node that is starting. The tasks of its services inherit this."""
# A service is between two rounds if its own function awaits one of these.
IDLE_CALLS = {"sleep", "_sleep", "pause", "wait", "wait_until"}


class _Services:
    """The services of one test."""

    def __init__(self) -> None:
        self.pauses: Counter[tuple[str, int | None]] = Counter()
        self.started: set[tuple[str, int | None]] = set()
        self.requested: set[tuple[str, int | None]] = set()
        self.resumed = asyncio.Event()
        self._running: dict[asyncio.Task, tuple[str, int | None, Coroutine]] = {}
        self._interrupted: set[asyncio.Task] = set()

    async def run(self, name: str, work: Callable[[], Awaitable[object]]) -> object:
        task, node_id = asyncio.current_task(), NODE_ID.get()
        self.started |= {(name, None), (name, node_id)}
        while True:
            while self._is_paused(name, node_id):
                await self.resumed.wait()
            self._running[task] = name, node_id, (supervised := restart_on_failure(name, work))
            try:
                return await supervised
            except asyncio.CancelledError:
                if task not in self._interrupted or task.uncancel():
                    raise
            finally:
                self._running.pop(task, None)
                self._interrupted.discard(task)

    def interrupt_idle(self) -> bool:
        """Interrupt the paused services that are between two rounds, and return whether all have stopped."""
        paused = {task: call for task, (name, node_id, call) in self._running.items() if self._is_paused(name, node_id)}
        for task, supervised in paused.items():
            if task not in self._interrupted and _is_idle(supervised):
                self._interrupted.add(task)
                task.cancel()
        return not paused

    def describe_unknown(self) -> str:
        unknown = self.requested - self.started
        return f"The test paused {unknown}, but its nodes have started only {list_services()}." if unknown else ""

    def _is_paused(self, name: str, node_id: int | None) -> bool:
        return (name, None) in self.pauses or (name, node_id) in self.pauses


def _is_idle(supervised: Coroutine) -> bool:
    awaited = getattr(supervised.cr_await, "cr_await", None)
    return inspect.iscoroutine(awaited) and awaited.__name__ in IDLE_CALLS


_SERVICES: ContextVar[_Services] = ContextVar("services")


@contextmanager
def pausable_services() -> Iterator[None]:
    """Track the services that the current task and its descendants start. `run_test` does this for each test."""

    def supervise(name, work):
        # An embedded database may run in another loop at the same time.
        return (services.run if asyncio.get_running_loop() is loop else restart_on_failure)(name, work)

    loop = asyncio.get_running_loop()
    _SERVICES.set(services := _Services())
    try:
        with patch("raft.tasks.restart_on_failure", supervise):
            yield
    except Exception as error:
        if services.requested:
            error.add_note(f"Paused services: {[*services.pauses]}. {services.describe_unknown()}")
        raise
    assert not services.describe_unknown(), services.describe_unknown()


def list_services() -> list[str]:
    """List the names of the services that have started in this test."""
    return sorted({name for name, _ in _SERVICES.get().started})


async def pause_service(name: str, node_id: int | None = None) -> None:
    """Pause a service on one `NodeInstance` or on all nodes, and wait until it has finished its current round."""
    services = _SERVICES.get()
    services.pauses[name, node_id] += 1
    services.requested.add((name, node_id))
    await until_true(services.interrupt_idle, what=f"the service {name!r} has finished its round")


def resume_service(name: str, node_id: int | None = None) -> None:
    services = _SERVICES.get()
    assert (name, node_id) in services.pauses, f"No call of `pause_service` had the arguments {name!r} and {node_id}."
    services.pauses -= Counter([(name, node_id)])
    services.resumed.set()
    services.resumed.clear()


@asynccontextmanager
async def paused_service(name: str, node_id: int | None = None) -> AsyncIterator[None]:
    await pause_service(name, node_id)
    try:
        yield
    finally:
        resume_service(name, node_id)
