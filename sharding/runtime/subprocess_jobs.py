"""Runs long jobs in worker processes, so that they neither block the event loop nor grow the node's memory.

A worker (`store.worker`) runs one job at a time and then waits for the next. A job never waits for a busy worker: the
tasks that seal, merge, pack and search limit how many jobs they run. At most IDLE_WORKERS_MAX workers are idle, each
for at most IDLE_S. Workers keep nothing between jobs, so all nodes and event loops of a process share them.

Each worker has a thread here that starts it, exchanges its frames and reaps it. Linux kills a worker when the *thread*
that started it ends, so no event loop's thread may start a worker that another loop can use.
"""

import asyncio
import atexit
import os
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final, NamedTuple, TypeVar

import anyio

from store import worker
from store.errors import JobError
from store.jobs.base import JobResult, WorkerJob, read_frame, write_frames

Result = TypeVar("Result")

IDLE_WORKERS_MAX: Final = 2
IDLE_S: Final = 30.0

# `-m` searches the working directory first, so run in the package root, where no other package can shadow ours.
_ROOT: Final = str(Path(worker.__file__).absolute().parents[worker.__name__.count(".")])


class ProcessCommand(NamedTuple):
    """The arguments, working directory and environment for starting a subprocess."""

    argv: Sequence[str]
    folder: str
    environment: Mapping[str, str]


def make_module_command(name: str, arguments: Sequence[str]) -> ProcessCommand:
    """Build the command that runs one of Timesplit's modules from the same installation as this process."""
    paths = [_ROOT, *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
    return ProcessCommand([sys.executable, "-m", name, *arguments], _ROOT, environment)


async def run_in_subprocess(job: WorkerJob, kind: type[Result], timeout_ms: int, *, nice: int = worker.NICE) -> Result:
    """Run a job in a worker process, and return its result. `nice` lowers the process's CPU priority.

    The process is killed when this process exits. It is also killed on timeout and on cancellation, and has then ended
    before this returns, so that it writes no more files. Raises JobError, TimeoutError or OSError.
    """
    command = make_module_command(worker.__name__, [worker.SERVE, str(os.getpid()), str(nice)])
    request = _Request(type(job).__name__, job.pack(), Future())
    process = _idle.take(command) or _WorkerProcess(command, _idle)
    process.submit(request)
    response = asyncio.wrap_future(request.response)
    try:
        with anyio.fail_after(timeout_ms / 1000):
            await asyncio.wait([response])
    except BaseException:
        process.abort(request)
        with anyio.CancelScope(shield=True), suppress(Exception):
            await asyncio.shield(response)
        raise
    return JobResult.read(response.result(), worker.DONE, kind)


@atexit.register
def stop_idle_workers() -> None:
    """End the workers that have no job, and block until they have exited."""
    for process in _idle.take_all():
        process.stop()
        process.join()


class _Request(NamedTuple):
    name: str
    job: bytes
    response: Future[bytes]


class _WorkerProcess:
    """A worker process and its thread. Only the caller that created it or took it from `idle` may submit or stop."""

    def __init__(self, command: ProcessCommand, idle: "_IdleWorkers") -> None:
        self.command = command
        self._idle = idle
        self._requests: SimpleQueue[_Request | None] = SimpleQueue()
        self._process: subprocess.Popen[bytes] | None = None
        # Guards the next two fields, so that a late `abort` cannot kill the worker during another caller's job.
        self._lock = threading.Lock()
        self._current: _Request | None = None
        self._is_aborted = False
        self._thread = threading.Thread(target=self._run, name="job worker", daemon=True)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def submit(self, request: _Request) -> None:
        with self._lock:
            self._current = request
        self._requests.put(request)

    def abort(self, request: _Request) -> None:
        """Kill the process unless it has finished the request. The response is set once it has exited."""
        with self._lock:
            if self._current is request:
                self._is_aborted = True
                if self._process is not None:
                    self._process.kill()

    def stop(self) -> None:
        self._requests.put(None)

    def join(self) -> None:
        self._thread.join()

    def _run(self) -> None:
        while (request := self._wait_for_request()) is not None:
            try:
                output, is_ready = self._exchange(request)
            except Exception as error:  # noqa: BLE001 - raised to the caller
                self._end()
                request.response.set_exception(error)
                return
            with self._lock:
                self._current = None
                is_ready = is_ready and not self._is_aborted
            if is_ready:
                self._idle.put(self)
            else:
                self._end()
            request.response.set_result(output)
            if not is_ready:
                return
            del request, output
        self._end()

    def _wait_for_request(self) -> _Request | None:
        while True:
            try:
                return self._requests.get(timeout=IDLE_S)
            except Empty:
                # If a caller has just taken this worker, its request follows.
                if self._idle.remove(self):
                    return None

    def _exchange(self, request: _Request) -> tuple[bytes, bool]:
        """Run a job, and return its encoded `JobResult` and whether the worker can take another job.

        Raises JobError, or OSError if the process cannot start.
        """
        process = self._process or self._start()
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            write_frames(process.stdin, request.name.encode(), request.job)
            return read_frame(process.stdout), read_frame(process.stdout) == worker.READY
        except (EOFError, BrokenPipeError) as error:
            raise JobError(
                f"The worker process exited with code {process.wait()} without returning a result."
            ) from error

    def _start(self) -> subprocess.Popen[bytes]:
        argv, folder, environment = self.command
        pipe = subprocess.PIPE
        process = subprocess.Popen(argv, stdin=pipe, stdout=pipe, cwd=folder, env=environment)  # noqa: S603 - our own program
        with self._lock:
            self._process = process
            if self._is_aborted:
                process.kill()
        return process

    def _end(self) -> None:
        if self._process is not None:
            # Leaving the block closes the pipes and reaps the process.
            with suppress(BrokenPipeError), self._process as process:
                process.kill()


class _IdleWorkers:
    """The workers that wait for a job, with the most recently used one last. Any thread may use it."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._workers: list[_WorkerProcess] = []

    def take(self, command: ProcessCommand) -> _WorkerProcess | None:
        """Take a running worker with the same arguments. They include its priority, which it could not raise again."""
        with self._lock:
            for process in reversed(self._workers):
                if process.command.argv == command.argv and process.is_running:
                    self._workers.remove(process)
                    return process
        return None

    def take_all(self) -> list[_WorkerProcess]:
        with self._lock:
            workers, self._workers = self._workers, []
        return workers

    def put(self, process: _WorkerProcess) -> None:
        with self._lock:
            self._workers.append(process)
            if len(self._workers) > IDLE_WORKERS_MAX:
                self._workers.pop(0).stop()

    def remove(self, process: _WorkerProcess) -> bool:
        """Remove a worker, and return whether it was still idle."""
        with self._lock:
            if is_idle := process in self._workers:
                self._workers.remove(process)
        return is_idle


_idle: Final = _IdleWorkers()
# A forked child has neither the threads of its parent's workers nor the right to use them.
os.register_at_fork(after_in_child=_idle.reset)
