"""Starts nodes, commands, apps and workers by forking a *template*, a process that has imported their modules.

Imports are most of a process's cost. `ForkServer.install` makes `subprocess.Popen` fork the `PROGRAMS`, in the tests
and in the nodes that they start. The result is a real child of the caller, with the requested files, environment and
working directory. Any other command, option or setting of the interpreter gets a real `exec`.

A forked process has the template's modules, hash seed and /proc/PID/{cmdline,environ}, and a forked node has a template
among its children. At its exit, it joins its threads and runs its `atexit` functions, but does not destroy its modules.
A test that depends on any of these needs the marker `real_exec`.
"""

import atexit
import ctypes
import faulthandler
import fcntl
import gc
import inspect
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).parents[2]
# The programs that run a node, which starts processes of its own.
NODE_PROGRAMS = (
    "timesplit serve ",
    "timesplit.workers ",
    "examples.edge_to_cloud ",
    "tests.support.early_catch_up serve ",
    "tests.support.low_file_limit serve ",
    "tests.support.script ",
)
# The template for each prefix of the arguments after `python -m`. The first match counts.
PROGRAMS = {
    **dict.fromkeys(NODE_PROGRAMS, "node"),
    "store.worker ": "node",
    "query.sql.engine.worker ": "node",
    "query.patterns.worker ": "node",
    "gateway.registry.formats.worker ": "node",
    "timesplit.iceberg.worker ": "client",
    "timesplit ": "client",
    "tests.cep.apps.": "client",
    "examples.": "client",
}
PRELOADED = {
    "node": (
        "timesplit.cli",
        "timesplit.commands.serve",
        "timesplit.server.lifecycle",
        "timesplit.server.kafka",
        "timesplit.server.http",
        "timesplit.server.security",
        "timesplit.assembly.sql",
        "anyio._backends._asyncio",
        "anyio._core._signals",
        "encodings.idna",
        "uvicorn.lifespan.off",
        "uvloop",
        "raft.syncobj.core",
        "pyarrow.parquet",
        "query.sql.engine.worker",
        "query.patterns.worker",
        "pyarrow.dataset",
        "store.jobs.seal_job",
        "store.jobs.run_merge_job",
        "store.jobs.pack_job",
        "store.jobs.erasure_search_job",
    ),
    "client": (
        "timesplit.cli",
        "timesplit.iceberg.catalogs",
        "cep.runtime.runner",
        "faust.app",
        "faust.cli.worker",
        "faust.transport.drivers.aiokafka",
        "faust.web.drivers.aiohttp",
        "pyarrow.dataset",
    ),
}
# Prefixes of the variables that take effect when the interpreter starts or a module is imported.
STARTUP_VARIABLES = ("PYTHON", "LD_", "LANG", "LC_", "TZ", "TIMESPLIT_PURE", "COVERAGE_")
HARMLESS_VARIABLES = ("PYTHONPATH", "PYTHONFAULTHANDLER", "PYTHONDONTWRITEBYTECODE", "PYTHONUNBUFFERED")
PR_SET_CHILD_SUBREAPER = 36
REQUEST_BYTES_MAX = 1 << 18
DESCRIPTORS_MAX = 16

_execute_child = subprocess.Popen._execute_child
_prctl = getattr(ctypes.CDLL(None), "prctl", None)
_exit_code: object = None


class ForkServer:
    """One process's connections to its templates, which start on first use and exit with that process.

    A forked node has a `node_template` already, and forks all programs from that one.
    """

    def __init__(self, node_template: socket.socket | None = None) -> None:
        self.is_enabled = True
        self._is_node = node_template is not None
        self._connections = {"node": node_template} if self._is_node else {}
        self._environment = dict(os.environ)
        self._import_paths = [str(ROOT), *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))]
        self._lock = threading.Lock()
        self._owner = os.getpid()

    def install(self) -> None:
        def execute_child(process, *arguments):
            options = inspect.signature(_execute_child).bind(process, *arguments).arguments
            template = _find_template(options["args"])
            if template is not None and self._can_fork(options):
                self._fork(process, options, "node" if self._is_node else template)
            else:
                _execute_child(process, *arguments)

        if _prctl is not None:
            subprocess.Popen._execute_child = execute_child

    def _can_fork(self, options: dict) -> bool:
        environment = os.environ if options["env"] is None else options["env"]
        folder = Path(options["cwd"] or ".").resolve()
        return (
            self.is_enabled
            and self._owner == os.getpid()
            and all(options[name] is None for name in ("executable", "preexec_fn", "gid", "gids", "uid"))
            and options["umask"] == options["process_group"] == -1
            and (folder == ROOT or not (folder / "timesplit").exists())
            and {*environment.get("PYTHONPATH", "").split(os.pathsep)} <= {"", *self._import_paths}
            and all(
                value == self._environment.get(name)
                for name, value in environment.items()
                if name.startswith(STARTUP_VARIABLES) and name not in HARMLESS_VARIABLES
            )
        )

    def _fork(self, process: subprocess.Popen, options: dict, template: str) -> None:
        standard = [options[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        descriptors = {number: number if given < 0 else given for number, given in enumerate(standard)}
        descriptors |= {number: number for number in options["pass_fds"]}
        request = {
            "argv": options["args"][2:],
            "environment": dict(os.environ if options["env"] is None else options["env"]),
            "folder": Path(options["cwd"] or ".").resolve(),
            "descriptors": [*descriptors],
            "has_session": options["start_new_session"],
        }
        with self._lock:
            # An interrupted exchange must not leave its response for the next one.
            connection = self._connections.pop(template, None) or self._start_template(template)
            # The template forks twice, and this process adopts the orphan.
            _prctl(PR_SET_CHILD_SUBREAPER, 1)
            try:
                socket.send_fds(connection, [json.dumps(request, default=os.fsdecode).encode()], descriptors.values())
                process.pid = int(connection.recv(32))
            finally:
                _prctl(PR_SET_CHILD_SUBREAPER, 0)
            self._connections[template] = connection
        process._child_created = True
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        process._close_pipe_fds(*(options[name] for name in pipes))

    def _start_template(self, template: str) -> socket.socket:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        # A fork has only the calling thread, so no library may start threads when it is imported.
        single_threaded = {"OPENBLAS_NUM_THREADS": "1", "JE_ARROW_MALLOC_CONF": "background_thread:false"}
        with theirs:
            os.posix_spawn(
                sys.executable,
                [sys.executable, "-P", __file__, template],
                self._environment | single_threaded | {"PYTHONPATH": os.pathsep.join(self._import_paths)},
                file_actions=[(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0)],
            )
        return ours


def _format_command(words: list[str]) -> str:
    return "".join(f"{word} " for word in words[:2])


def _find_template(argv: object) -> str | None:
    if not isinstance(argv, list | tuple) or [*argv[:2]] != [sys.executable, "-m"]:
        return None
    command = _format_command(argv[2:])
    return next((template for prefix, template in PROGRAMS.items() if command.startswith(prefix)), None)


def _serve(connection: socket.socket) -> tuple[dict, list[int]]:
    """Fork for each request until the connection closes. Only the new processes return, with their request."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        message, descriptors, _, _ = socket.recv_fds(connection, REQUEST_BYTES_MAX, DESCRIPTORS_MAX)
        if not message:
            os._exit(0)
        if not (intermediate := os.fork()):
            intermediate, request = os.getpid(), json.loads(message)
            if os.fork():
                os._exit(0)
            while os.getppid() == intermediate:
                time.sleep(0.001)
            if request["has_session"]:
                os.setsid()
            with connection:
                connection.send(b"%d" % os.getpid())
            return request, descriptors
        for descriptor in descriptors:
            os.close(descriptor)
        os.waitpid(intermediate, 0)


def _adopt(request: dict, descriptors: list[int]) -> None:
    """Give this process the state that `exec` would have given it."""
    first_free = max(*descriptors, *request["descriptors"]) + 1
    moved = [fcntl.fcntl(one, fcntl.F_DUPFD, first_free) for one in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for descriptor, number in zip(moved, request["descriptors"], strict=True):
        os.dup2(descriptor, number)
        os.close(descriptor)
    line_buffered = {"stdout", "stderr"} if request["environment"].get("PYTHONUNBUFFERED") else {"stderr"}
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old, buffering = getattr(sys, name), 1 if name in line_buffered else -1
        stream = os.fdopen(number, old.mode, buffering, old.encoding, old.errors, "\n", closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    os.environ.clear()
    os.environ.update(request["environment"])
    os.chdir(request["folder"])
    sys.path.insert(0, request["folder"])
    sys.argv = request["argv"]
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if "PYTHONFAULTHANDLER" in os.environ:
        faulthandler.enable()


def _run(connection: socket.socket) -> None:
    request, descriptors = _serve(connection)
    if _format_command(request["argv"]).startswith(NODE_PROGRAMS):
        # Only an ancestor can adopt a process, so a node needs its own template for its workers.
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        if not os.fork():
            for descriptor in (*descriptors, ours.detach()):
                os.close(descriptor)
            _run(theirs)
            return
        theirs.close()
        ForkServer(ours).install()
    _adopt(request, descriptors)
    if (program := sys.argv[0]) != "timesplit":
        sys.modules.pop(program, None)  # runpy warns about a module that is already imported.
    _run_program(program)


def _run_program(program: str) -> None:
    global _exit_code  # noqa: PLW0603 - `atexit` functions cannot see the exit code
    try:
        runpy.run_module(program, run_name="__main__", alter_sys=True)
    except SystemExit as request:
        _exit_code = 0 if request.code is None else request.code
        raise
    _exit_code = 0


def _exit_without_teardown() -> None:
    """Skip the destruction of the modules, which would copy most of the template's memory. Failures exit as usual."""
    if isinstance(_exit_code, int):
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(_exit_code)


def _compile_routes() -> None:
    """Put the patterns of the HTTP routes into the cache of `re`. Compiling them is a sixth of a node's start."""
    from starlette.routing import compile_path

    from gateway.http.api_route import ApiRoute

    for declared in gc.get_objects():
        if type(declared) is ApiRoute:
            _method, path = declared.name.split(" ")
            compile_path(path)
            compile_path(f"/api/v1{path}")


def main() -> None:
    # The function that is registered first runs last.
    atexit.register(_exit_without_teardown)
    gc.disable()
    for name in PRELOADED[sys.argv[1]]:
        import_module(name)
    if sys.argv[1] == "node":
        import_module("timesplit.assembly.struct_types").prepare_decoders()
        _compile_routes()
    else:
        for name in import_module("timesplit.cli").COMMANDS:
            import_module(f"timesplit.commands.{name}")
    gc.freeze()
    gc.enable()
    assert len([*Path("/proc/self/task").iterdir()]) == 1, "A preloaded module has started a thread."
    connection = socket.socket(fileno=os.dup(0))
    with Path(os.devnull).open("r+") as nothing:
        for number in (0, 1):
            os.dup2(nothing.fileno(), number)
    _run(connection)


if __name__ == "__main__":
    main()
