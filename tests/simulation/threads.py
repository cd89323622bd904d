"""Simulated writer threads, which a crash can interrupt between any two disk operations.

A round is one call of the product's handler with a batch of jobs. It runs in a greenlet, and virtual time passes before
each sync and before each write except the first. Meanwhile other threads run, messages arrive, and the process may be
killed or lose power. Data written by then is in the page cache but not durable, and the simulated disk decides what
survives. Jobs submitted meanwhile form the next round.

A round never continues after its process has ended. It is unwound, and any disk operation in its cleanup code raises
again, so that nothing reaches the disk of the next incarnation.
"""

import random
from collections.abc import Callable, Sequence
from typing import Generic, Protocol, TypeVar

from greenlet import getcurrent, greenlet

from tests.support.faulty_disk import PowerCutError

from .world import World

WAKE_S = 0.0002
WRITE_FRACTION = 0.25  # Fraction of a sync's duration. It is unrealistically long so that crashes hit writes.
SYNCS = frozenset({"sync", "sync_directory"})
Job = TypeVar("Job")


class ProcessEndedError(BaseException):
    """Raised in a thread whose process has ended, to unwind it."""


class SimThread(Protocol):
    """The part of `SimRunner` that `Threads` uses, independent of the job type."""

    has_unsynced_log: bool

    def pace(self, kind: str, path: str) -> None: ...
    def unwind(self) -> None: ...


class Threads:
    """The threads of one incarnation of a node. `slowness` multiplies the disk's latency.

    `on_written` is called when a thread has written to a log and has not synced it yet.
    """

    def __init__(self, world: World, name: str, random: random.Random, *, sync_s: float) -> None:
        self.world = world
        self.name = name
        self.random = random
        self.sync_s = sync_s
        self.slowness = 1.0
        self.is_dead = False
        self.on_written: Callable[[], None] = lambda: None
        self.current: SimThread | None = None
        self._runners: list[SimThread] = []

    def runner(
        self, name: str, handle: Callable[[Sequence[Job]], None], fail: Callable[[Exception], None], /
    ) -> "SimRunner[Job]":
        runner = SimRunner(self, name, handle, fail)
        self._runners.append(runner)
        return runner

    @property
    def has_unsynced_log(self) -> bool:
        return any(one.has_unsynced_log for one in self._runners)

    def pace(self, kind: str, path: str) -> None:
        """Suspend the current thread for the latency of a disk operation. Raises ProcessEndedError."""
        if self.current is not None:
            self.current.pace(kind, path)

    def die(self) -> None:
        """Unwind all threads because the process has ended."""
        self.is_dead = True
        for runner in self._runners:
            runner.unwind()

    def delay_s(self) -> float:
        return self.random.expovariate(1 / (self.sync_s * self.slowness))


class SimRunner(Generic[Job]):
    """Implements `raft.storage.job_thread.JobRunner`, running one round at a time.

    `has_unsynced_log` is true while the round is suspended between a log write and its sync.
    """

    def __init__(
        self, threads: Threads, name: str, handle: Callable[[Sequence[Job]], None], fail: Callable[[Exception], None]
    ) -> None:
        self.has_unsynced_log = False
        self._threads = threads
        self._name = name
        self._handle = handle
        self._fail = fail
        self._jobs: list[Job] = []
        self._round: greenlet | None = None
        self._has_written = False
        self._is_busy = False
        self._is_stopping = False
        self._has_ended = False

    def submit(self, job: Job) -> None:
        if self._has_ended:
            return
        self._jobs.append(job)
        if not self._is_busy:
            self._is_busy = True
            self._threads.world.after(WAKE_S * self._threads.random.random(), self._begin)

    def stop(self) -> None:
        """Finish the current round and the queued jobs without delay, and stop."""
        self._is_stopping = True
        self._resume()
        if self._jobs:
            self._begin()
        self._has_ended = True

    def pace(self, kind: str, path: str) -> None:
        """See `Threads.pace`."""
        if self._threads.is_dead:
            raise ProcessEndedError
        if self._is_stopping:
            return
        delay_s = 0.0
        if kind in SYNCS:
            delay_s = self._threads.delay_s()
        elif kind == "write":
            delay_s = self._threads.delay_s() * WRITE_FRACTION if self._has_written else 0.0
            self._has_written = True
        if delay_s:
            self._pause(delay_s, is_log=kind == "sync" and path.endswith(".log"))

    def unwind(self) -> None:
        self._has_ended = True
        self.has_unsynced_log = False
        if self._round is not None:
            assert self._round is not getcurrent(), "a thread cannot unwind itself"
            self._switch_to_round(self._round.throw, ProcessEndedError)
            assert self._round is None, f"{self._threads.name}: a round outlived its process"

    def _begin(self) -> None:
        if self._has_ended or not self._jobs:
            return
        jobs, self._jobs = self._jobs, []
        self._threads.world.trace("disk", self._threads.name, self._name, len(jobs))
        self._has_written = False
        self._round = greenlet(self._run)
        self._switch_to_round(self._round.switch, jobs)

    def _resume(self) -> None:
        if self._round is not None and not self._has_ended:
            self._switch_to_round(self._round.switch)

    def _switch_to_round(self, switch: Callable[..., float | None], *values: object) -> None:
        """Run the round until it pauses or ends."""
        threads = self._threads
        assert threads.current is None, "only one thread may run at a time"
        assert self._round is not None
        threads.current = self
        try:
            delay_s = switch(*values)
        finally:
            threads.current = None
        if not self._round.dead:
            assert delay_s is not None
            threads.world.after(delay_s, self._resume)
            return
        self._round = None
        self._is_busy = bool(self._jobs) and not self._has_ended and not self._is_stopping
        if self._is_busy:
            threads.world.after(WAKE_S * threads.random.random(), self._begin)

    def _run(self, jobs: Sequence[Job]) -> None:
        try:
            self._handle(jobs)
        except PowerCutError, ProcessEndedError:
            self._has_ended = True
        except Exception as error:  # noqa: BLE001 - pass any failure on, as the real thread does
            self._has_ended = True
            self._fail(error)

    def _pause(self, delay_s: float, *, is_log: bool) -> None:
        assert self._round is not None
        parent = self._round.parent
        assert parent is not None, "a round must run in a child greenlet"
        self.has_unsynced_log = is_log
        if is_log:
            self._threads.on_written()
        parent.switch(delay_s)
        self.has_unsynced_log = False
        if self._threads.is_dead:
            raise ProcessEndedError
