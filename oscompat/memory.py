"""Measures the memory of the machine and of this process, and limits the memory of worker processes.

Linux enforces a limit with RLIMIT_DATA, so an allocation beyond it fails. macOS does not apply that limit to mapped
memory, so there a watchdog kills the worker instead. The watchdog is this file, run as a process of its own, because a
thread could not run while an extension module allocates with the GIL held.
"""

import ctypes
import os
import resource
import select
import signal
import struct
import sys
import threading
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import IO, Final

OOM_SCORE: Final = "1000"
"""The highest `oom_score_adj`, so that Linux kills this process first when the machine runs out of memory."""
WATCHDOG_INTERVAL_S: Final = 0.02
RUSAGE_INFO_V0: Final = 0
_RUSAGE: Final = struct.Struct("=72xQ16x")
"""`ri_phys_footprint` in `struct rusage_info_v0` (sys/resource.h of macOS)."""
_LIMIT_CHANGE: Final = struct.Struct("=q")

_watchdog_inputs: Final[list[IO[bytes]]] = []
"""The standard input of this process's watchdog, if it has one."""
_limit_lock: Final = threading.Lock()


def machine_bytes() -> int | None:
    """Return the machine's physical memory, or None if the system does not report it."""
    try:
        return max(0, os.sysconf("SC_PHYS_PAGES")) * resource.getpagesize() or None
    except ValueError, OSError:
        return None


def anonymous_bytes(pid: int | None = None) -> int:
    """Return the resident memory of this or another process that is not backed by files. Raises: OSError."""
    try:
        with Path(f"/proc/{pid or 'self'}/statm").open("rb", buffering=0) as file:
            _, resident, shared, *_ = file.read(256).split()
    except FileNotFoundError:
        return _read_footprint(pid or os.getpid())
    return (int(resident) - int(shared)) * resource.getpagesize()


def can_measure_memory() -> bool:
    """Return whether `anonymous_bytes` works on this system."""
    try:
        anonymous_bytes()
    except OSError:
        return False
    return True


def limit_memory(extra_bytes: int) -> None:
    """Limit this process to `extra_bytes` beyond its current use, unless the system cannot measure that."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(OOM_SCORE)
    try:
        data_pages = int(Path("/proc/self/statm").read_text().split()[5])
    except OSError:
        if can_measure_memory():
            _start_watchdog(anonymous_bytes() + extra_bytes)
        return
    limit = data_pages * resource.getpagesize() + extra_bytes
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_DATA)
    if soft_limit == resource.RLIM_INFINITY or limit < soft_limit:
        resource.setrlimit(resource.RLIMIT_DATA, (limit, hard_limit))


def measure_room(pid: int) -> int | None:
    """Return the bytes that another process may still allocate under `limit_memory`, or None if that is unknown."""
    try:
        data_pages = int(Path(f"/proc/{pid}/statm").read_text().split()[5])
        limit, _ = resource.prlimit(pid, resource.RLIMIT_DATA)
    except OSError:
        return None
    return None if limit == resource.RLIM_INFINITY else limit - data_pages * resource.getpagesize()


def adjust_memory_limit(change_bytes: int) -> None:
    """Raise or lower the limit set by `limit_memory`. A hard limit that the process was started with still applies."""
    for pipe in _watchdog_inputs:
        pipe.write(_LIMIT_CHANGE.pack(change_bytes))
    with _limit_lock:
        limit, hard_limit = resource.getrlimit(resource.RLIMIT_DATA)
        if not _watchdog_inputs and limit not in {resource.RLIM_INFINITY, hard_limit}:
            limit += change_bytes
            resource.setrlimit(
                resource.RLIMIT_DATA,
                (limit if hard_limit == resource.RLIM_INFINITY else min(limit, hard_limit), hard_limit),
            )


@cache
def _load_c_library() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _read_footprint(pid: int) -> int:
    """Return the private and compressed memory of a process on macOS, as Activity Monitor shows it. Raises: OSError."""
    read_usage = getattr(_load_c_library(), "proc_pid_rusage", None)
    if read_usage is None:
        raise OSError("Memory cannot be measured, because this system has neither /proc nor proc_pid_rusage.")
    usage = ctypes.create_string_buffer(_RUSAGE.size)
    if read_usage(pid, RUSAGE_INFO_V0, usage) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return _RUSAGE.unpack(usage.raw)[0]


def _start_watchdog(limit_bytes: int) -> None:
    """Start the watchdog, and wait until it closes its output to show that it is running."""
    import subprocess  # Linux does not need it, and workers start faster without it.

    watchdog = subprocess.Popen(  # noqa: S603 - our own program
        [sys.executable, "-P", __file__, str(os.getpid()), str(limit_bytes)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    )
    assert watchdog.stdin is not None
    assert watchdog.stdout is not None
    with watchdog.stdout:
        watchdog.stdout.read()
    _watchdog_inputs.append(watchdog.stdin)


def _run_watchdog(parent: int, limit_bytes: int) -> None:
    """Kill the parent once it exceeds its limit. Standard input carries changes of the limit, and ends with it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    with suppress(ProcessLookupError):
        while os.getppid() == parent:
            used_bytes = _read_footprint(parent)
            # The limit is raised before the memory is used, so pending changes are read after the measurement.
            while select.select([sys.stdin], [], [], WATCHDOG_INTERVAL_S)[0]:
                if not (change := os.read(sys.stdin.fileno(), _LIMIT_CHANGE.size)):
                    return
                limit_bytes += _LIMIT_CHANGE.unpack(change)[0]
            if used_bytes > limit_bytes and _read_footprint(parent) > limit_bytes:
                os.kill(parent, signal.SIGKILL)
                return


if __name__ == "__main__":
    _run_watchdog(int(sys.argv[1]), int(sys.argv[2]))
