"""The supervisor, which starts the worker nodes of one machine, restarts any that exit, and stops them all.

SIGHUP triggers a rolling restart, in which the other workers keep serving. This is how a new release is deployed.
"""

import asyncio
import logging
import signal
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from gateway.http.listen_socket import listen
from oscompat.futures import wait_shielded
from raft.storage.data_directory import NODE_NAME
from raft.storage.directory_swap import is_swap_unfinished
from raft.tasks import on_critical_failure, start_awaited, start_critical, start_service, start_task

from ..config.bind_errors import translate_bind_errors
from ..config.kafka_listeners import parse_listeners
from ..config.memory import fit_settings_to_memory, read_memory_limit
from ..config.settings import Settings, parse_address
from ..observability import logs
from ..server.worker_handoff import REPLACED_LINE, WorkerHandoff, encode_handoff
from .layout import make_worker_settings

POLL_INTERVAL_S: Final = 0.02
RESTART_PAUSE_S: Final = 1.0
RESTART_PAUSE_S_MAX: Final = 60.0
STABLE_UPTIME_S: Final = 60.0
"""A worker that ran for this long before it exited resets its restart backoff."""
GRACE_S: Final = 10.0
"""How long the supervisor waits beyond a worker's `stop_deadline_ms` before killing it."""

log = logging.getLogger("timesplit.workers")


def supervise(settings: Settings, given: Sequence[str], warnings: Sequence[str] = ()) -> int:
    """Run the workers until SIGTERM or Ctrl-C, and return the exit code.

    `given` names the settings that were set explicitly, and `warnings` are logged first. Raises: SettingsError,
    PortInUseError.
    """
    logs.configure_logging(settings)
    for text in warnings:
        log.warning("%s", text)
    with ExitStack() as sockets:
        return asyncio.run(Supervisor(settings, given, sockets).run())


class Supervisor:
    """Owns the shared sockets and the processes."""

    def __init__(self, settings: Settings, given: Sequence[str], sockets: ExitStack) -> None:
        def bind(name: str, host: str, port: int) -> socket.socket:
            with translate_bind_errors(name, f"{host}:{port}"):
                return sockets.enter_context(listen(host, port))

        machine = read_memory_limit()
        share = None if machine is None else machine // settings.workers
        worker_settings = [fit_settings_to_memory(one, share, given) for one in make_worker_settings(settings)]
        kafka = {one.name: bind("kafka", one.host, one.port) for one in parse_listeners(settings)}
        http = bind("http", *parse_address(settings.http, "http"))
        siblings = tuple(one.node_id for one in worker_settings)
        descriptors = {name: one.fileno() for name, one in kafka.items()}
        self._is_stopping = asyncio.Event()
        self._deadline_s = settings.stop_deadline_ms / 1_000 + GRACE_S
        self._codes: list[int] = []
        self._nodes = [
            NodeProcess(WorkerHandoff(settings=one, kafka=descriptors, http=http.fileno(), siblings=siblings))
            for one in worker_settings
        ]

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._is_stopping.set)
        restart_requested = asyncio.Event()
        loop.add_signal_handler(signal.SIGHUP, restart_requested.set)
        on_critical_failure(self._stop_after_failure)
        restart_task = start_service("renew", partial(self._run_rolling_restarts, restart_requested))
        worker_tasks = [start_critical(f"node {one.node_id}", self._keep_running(one)) for one in self._nodes]
        ready_task = start_task("ready", self._print_ready())
        await self._is_stopping.wait()
        for task in (ready_task, restart_task, *worker_tasks):
            task.cancel()
        await asyncio.gather(ready_task, restart_task, *worker_tasks, return_exceptions=True)
        codes = await asyncio.gather(*(one.stop(self._deadline_s) for one in self._nodes))
        # A worker dies of SIGTERM only before it has opened anything or after it has closed everything. Any other
        # signal is a failure.
        faults = [code for code in codes if code not in {0, -signal.SIGTERM}]
        return next((max(code, 1) for code in (*self._codes, *faults)), 0)

    def _stop_after_failure(self, _error: Exception) -> None:
        self._codes.append(1)
        self._is_stopping.set()

    async def _print_ready(self) -> None:
        await self._wait_until_all_ready()
        print("ready", flush=True)  # noqa: T201 - scripts wait for this line

    async def _wait_until_all_ready(self) -> None:
        while starting := [one for one in self._nodes if not one.is_ready.is_set()]:
            await starting[0].is_ready.wait()

    async def _keep_running(self, node: "NodeProcess") -> None:
        """Run a worker and restart it with backoff whenever it exits.

        Stop all workers if it never became ready, or if a restart would open another directory than it had.
        """
        pause_s = RESTART_PAUSE_S
        if node is not self._nodes[0]:
            await _wait_for_node_file(self._nodes[0].folder)
        while True:
            began_s = time.monotonic()
            code = await node.run(do_others_serve=any(one.is_ready.is_set() for one in self._nodes))
            if node.has_lost_directory:
                log.critical("Stopping all nodes, because the data directory of node %d is gone.", node.node_id)
                self._codes.append(code)
                self._is_stopping.set()
                return
            if node.is_restarting:
                node.is_restarting, pause_s = False, RESTART_PAUSE_S
                continue
            if not node.has_served:
                log.critical("Node %d failed to start, with exit code %d.", node.node_id, code)
                self._codes.append(code)
                self._is_stopping.set()
                return
            if time.monotonic() - began_s >= STABLE_UPTIME_S:
                pause_s = RESTART_PAUSE_S
            log.error("Node %d exited with code %d. Restarting it in %.0f s.", node.node_id, code, pause_s)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RESTART_PAUSE_S_MAX)

    async def _run_rolling_restarts(self, restart_requested: asyncio.Event) -> None:
        """Restart the workers one at a time after each SIGHUP.

        A signal during a round causes another round, because the first workers may have loaded an older release.
        """
        while True:
            await restart_requested.wait()
            restart_requested.clear()
            for node in self._nodes:
                await self._wait_until_all_ready()
                log.info("Restarting node %d.", node.node_id)
                await node.restart(self._deadline_s)
            log.info("All nodes have restarted.")


class NodeProcess:
    """The process of one worker, across its restarts."""

    def __init__(self, handoff: WorkerHandoff) -> None:
        self.node_id = handoff.settings.node_id
        self.folder = handoff.settings.data
        self.is_ready = asyncio.Event()
        self.has_served = False
        self.has_lost_directory = False
        self.is_restarting = False
        self._handoff = handoff
        self._process: asyncio.subprocess.Process | None = None
        self._process_task: asyncio.Task[int] | None = None
        self._is_started = asyncio.Event()
        """Set once the process has been spawned, or spawning it has failed."""

    async def run(self, *, do_others_serve: bool) -> int:
        """Start the process, wait for it to exit, and return its exit code.

        Cancellation does not stop the process, even while it is being spawned; call `stop` for that.
        """
        self._is_started.clear()
        handoff = msgspec.structs.replace(self._handoff, do_others_serve=do_others_serve)
        self._process_task = start_awaited(f"process of node {self.node_id}", self._run_process(handoff))
        return await wait_shielded(self._process_task)

    async def _run_process(self, handoff: WorkerHandoff) -> int:
        try:
            self._process = process = await asyncio.create_subprocess_exec(
                *_command(),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                pass_fds=(*handoff.kafka.values(), handoff.http),
                start_new_session=True,  # Ctrl-C is for the supervisor
            )
        except OSError as error:
            log.error("Cannot start a process for node %d: %s", self.node_id, error)  # noqa: TRY400 - no traceback is needed
            return 1
        finally:
            self._is_started.set()
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(encode_handoff(handoff) + b"\n")
        try:
            async for line in process.stdout:
                if line == b"ready\n":
                    self.has_served = True
                    self.is_ready.set()
                elif line == REPLACED_LINE:
                    self.has_lost_directory = True
            return await process.wait()
        finally:
            self.is_ready.clear()

    async def restart(self, deadline_s: float) -> None:
        """Stop the process so that the supervisor restarts it, and wait until it is ready again."""
        await self.is_ready.wait()
        self.is_restarting = True
        self.is_ready.clear()
        await self.stop(deadline_s)
        await self.is_ready.wait()

    async def stop(self, deadline_s: float) -> int:
        """Send SIGTERM, then SIGKILL after the deadline. Return the exit code, or 0 if it was not running."""
        process_task = self._process_task
        if process_task is None:
            return 0
        await self._is_started.wait()
        process = self._process
        was_running = process is not None and process.returncode is None
        if process is not None and was_running:
            process.terminate()
        await asyncio.wait([process_task], timeout=deadline_s)
        if process is None or not was_running:
            return 0
        if process.returncode is None:
            log.warning("Node %d did not stop in time. Killing it.", self.node_id)
            process.kill()
            await asyncio.wait([process_task], timeout=GRACE_S)
        return await process.wait()


async def _wait_for_node_file(folder: str) -> None:
    """Wait until the first worker has written its node file.

    A data directory that has other files but no node file counts as damaged instead of new, so the other workers must
    not create their folders in it earlier. The first worker also finishes an interrupted recovery, which empties them.
    """
    first = Path(folder, NODE_NAME)
    while is_swap_unfinished(Path(folder)) or not first.exists():  # noqa: ASYNC110, ASYNC240 - a new file can only be polled for
        await asyncio.sleep(POLL_INTERVAL_S)


def _command() -> Sequence[str]:
    """Return a worker's command line. It imports from the working directory only if the supervisor does."""
    is_searched = "" in sys.path or str(Path.cwd()) in sys.path
    return sys.executable, *(() if is_searched else ("-P",)), "-m", "timesplit.workers"
