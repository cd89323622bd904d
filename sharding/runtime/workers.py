"""The launcher and the pool of all worker processes.

A worker's standard input is a socket to the node. Its arguments and messages must stay compatible, because a running
node starts workers from the installed code, which may be newer.
"""

import asyncio
import os
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar

import anyio

from oscompat.forks import FORK_LOCK, make_private_socket_pair
from oscompat.futures import wait_shielded
from oscompat.processes import LAUNCHER_VARIABLE
from store.limits.job_buffers import ROOM_VARIABLE
from store.limits.native_pools import ARENAS_MAX, ARENAS_VARIABLE, WORKER_THREADS, make_pool_variables

from .memory_guard import GUARD, WorkerPriority

Result = TypeVar("Result")
Worker = TypeVar("Worker", bound="WorkerProcess")

SOCKET: Final = 0
"""The descriptor of the socket in a worker."""
EXIT_WAIT_S: Final = 2.0
INHERITED_VARIABLES: Final = re.compile(
    r"(?!.*(SECRET|TOKEN|PASSW|CREDENTIAL|_KEY))("
    r"PATH|HOME|USER|LOGNAME|TMPDIR|TEMP|TMP|TZ|TZDIR|LANG|LANGUAGE|LOCPATH|LOCALE_ARCHIVE|VIRTUAL_ENV|CONDA_PREFIX"
    r"|TIMESPLIT_PURE|GLIBC_TUNABLES|(A|UB)SAN_OPTIONS|(PYTHON|NIX_PYTHON|NIX_LD|Malloc|PYICEBERG_(?!CATALOG)).*"
    r"|(LC|LD|DYLD|OPENSSL|(MI|TC)?MALLOC|(JE_|PY)?ARROW|NPY|NUMPY|OMP|OPENBLAS|MKL|PROTOCOL_BUFFERS|COVERAGE)_.*)"
)
"""The settings of the interpreter and its libraries. No worker uses the network, so none gets credentials."""

# `-m` searches the working directory first, so run in the package root, where no other package can shadow ours.
_ROOT: Final = str(Path(__file__).absolute().parents[__name__.count(".")])


class WorkerProgram(NamedTuple):
    """A module that runs as a worker. `output` also goes to the socket, and `variables` add to the environment.

    A worker has its own session, so that Ctrl-C in a terminal reaches only the node. One that `is_background` ignores
    the signal instead, because Linux may compare priorities only within a session.
    """

    module: str
    output: Literal["stdout", "stderr"] | None = None
    is_background: bool = False
    variables: Mapping[str, str] = {}


class WorkerProcess:
    """A worker process, with a thread that starts it, runs blocking calls for event loops, and reaps it.

    Linux kills a worker when the *thread* that started it ends, so no thread with another lifetime may start one.
    """

    def __init__(self, program: WorkerProgram, *arguments: object) -> None:
        """Start the process in the background. Raises: OSError."""
        self.arguments = arguments
        self.name = program.module
        self.priority = WorkerPriority.JOB if program.is_background else WorkerPriority.REQUEST
        self.busy_since_s = time.monotonic()
        self.evict: Callable[[], bool] | None = None
        self.kill_reason = ""
        """Why a guard has killed the process, if one has, without a final period."""
        self.socket, worker_end = make_private_socket_pair()
        for end in self.socket, worker_end:
            end.settimeout(None)  # The host of an embedded database may have set a default.
        self._is_killed = False
        self._started: Future[subprocess.Popen[bytes]] = Future()
        self._ended: Future[None] = Future()
        self._calls: SimpleQueue[tuple[Callable[[], object], Future[Any]] | None] = SimpleQueue()
        self._started.add_done_callback(lambda started: started.exception() or GUARD.add(self, started.result().pid))
        self._calls.put((lambda: _launch(program, arguments, worker_end), self._started))
        self._thread = threading.Thread(target=self._run, name=program.module, daemon=True)
        self._thread.start()

    def wait_for_start(self) -> int:
        """Block until the process exists, and return its id. Raises: OSError."""
        if self._started.exception():
            self.stop()
        return self._started.result().pid

    @property
    def is_running(self) -> bool:
        return not self._is_killed and self._started.result().poll() is None

    def wait_for_exit(self, timeout_s: float | None = EXIT_WAIT_S) -> int | None:
        """Wait for the exit code, as after a lost connection. Raises OSError if the process could not start."""
        with suppress(subprocess.TimeoutExpired):
            return self._started.result().wait(timeout_s)
        return None

    def submit(self, function: Callable[[], Result]) -> Future[Result]:
        """Run a function in the worker's thread. It must return once the process has ended, and precede `stop`."""
        self._calls.put((function, result := Future[Result]()))
        return result

    async def call(self, function: Callable[[], Result]) -> Result:
        """Await `submit`. After an error or cancellation the process has ended, so it writes and responds no more."""
        try:
            return await asyncio.wrap_future(self.submit(function))
        except BaseException:
            await self.aclose()
            raise

    def mark_busy(self) -> None:
        self.evict, self.busy_since_s = None, time.monotonic()
        GUARD.wake()

    def send_signal(self, number: int) -> None:
        self._started.result().send_signal(number)

    def kill(self) -> None:
        """Kill the process without blocking. A thread that is waiting for its response gets an error."""
        self._is_killed = True
        self._started.add_done_callback(lambda started: started.exception() or started.result().kill())

    def stop(self) -> None:
        """Kill the process, and release it in the background. Only submitted functions may be using its socket."""
        self.kill()
        self._calls.put(None)

    def close(self) -> None:
        """Stop the process, and block until the system has reclaimed its memory."""
        self.stop()
        if not sys.is_finalizing():  # Daemon threads no longer run then.
            self._thread.join()

    async def aclose(self) -> None:
        self.stop()
        with anyio.CancelScope(shield=True):
            await wait_shielded(asyncio.wrap_future(self._ended))

    def _run(self) -> None:
        for function, result in iter(self._calls.get, None):
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function())
                except Exception as error:  # noqa: BLE001 - raised to the caller
                    result.set_exception(error)
        if not self._started.exception():
            self.wait_for_exit(None)
        GUARD.remove(self)
        self.socket.close()
        self._ended.set_result(None)


def _launch(program: WorkerProgram, arguments: Iterable[object], end: socket.socket) -> subprocess.Popen[bytes]:
    # `Popen` waits for the end of a pipe, which a child that is forked meanwhile would keep open.
    with end, FORK_LOCK:
        inherited = {name: text for name, text in os.environ.items() if INHERITED_VARIABLES.fullmatch(name)}
        inherited |= make_pool_variables(WORKER_THREADS)
        inherited.setdefault(ARENAS_VARIABLE, str(ARENAS_MAX))
        if GUARD.container is not None:
            inherited[ROOM_VARIABLE] = str(GUARD.container.room_bytes)
        paths = os.pathsep.join(filter(None, [_ROOT, inherited.get("PYTHONPATH")]))
        return subprocess.Popen(  # noqa: S603 - our own program
            [sys.executable, "-m", program.module, *map(str, arguments)],
            cwd=_ROOT,
            env={**inherited, **program.variables, "PYTHONPATH": paths, LAUNCHER_VARIABLE: str(os.getpid())},
            stdin=end.fileno(),
            stdout=end.fileno() if program.output == "stdout" else None,
            stderr=end.fileno() if program.output == "stderr" else None,
            start_new_session=not program.is_background,
        )


class WorkerPool(Generic[Worker]):
    """The `idle_max` most recently used workers of one program, each for at most `idle_s`. Any thread may use it."""

    def __init__(self, idle_max: int, idle_s: float | None = None) -> None:
        self._idle_max = idle_max
        self._idle_s = idle_s
        self.reset()

    def reset(self) -> None:
        self._lock = threading.RLock()
        self._idle: dict[Worker, threading.Event] = {}

    def take(self, *arguments: object) -> Worker | None:
        """Take a running worker that has these arguments."""
        with self._lock:
            for worker in [*reversed(self._idle)]:
                if not worker.is_running:
                    self._evict(worker)
                elif worker.arguments == arguments:
                    self._idle.pop(worker).set()
                    worker.mark_busy()
                    return worker
        return None

    def put(self, worker: Worker) -> None:
        with self._lock:
            self._idle[worker] = has_left = threading.Event()
            worker.evict = lambda: self._evict(worker)
            if self._idle_s is not None:
                worker.submit(lambda: has_left.wait(self._idle_s) or self._evict(worker))
            if len(self._idle) > self._idle_max:
                self._evict(next(iter(self._idle)))

    def clear(self) -> None:
        """End the idle workers, and block until they have exited."""
        for worker in filter(self._evict, [*self._idle]):
            worker.close()

    def _evict(self, worker: Worker) -> bool:
        with self._lock:
            if has_left := self._idle.pop(worker, None):
                has_left.set()
                worker.stop()
                worker.evict = None
        return has_left is not None
