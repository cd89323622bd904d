"""The ties between a process and its workers: they end when it exits, and may use its descriptors."""

import ctypes
import os
import signal
import threading
import time
from typing import Final

PR_SET_PDEATHSIG: Final = 1
PR_GET_DUMPABLE: Final = 3
POLL_INTERVAL_S: Final = 0.05
LAUNCHER_VARIABLE: Final = "WORKER_LAUNCHER_PID"
"""Set by a parent whose starting thread outlives the worker, because Linux signals the worker when that thread ends."""


def can_share_descriptors() -> bool:
    """Return whether this process's workers may follow the links in its `/proc/PID/fd`.

    Linux allows that only for a "dumpable" process (proc(5)), which it no longer is after a change of user or group.
    """
    prctl = getattr(ctypes.CDLL(None), "prctl", None)
    return prctl is not None and prctl(PR_GET_DUMPABLE) == 1


def exit_with_launcher() -> None:
    if (parent := os.environ.get(LAUNCHER_VARIABLE)) and not exit_with_parent(int(parent)):
        raise SystemExit


def exit_with_parent(parent: int) -> bool:
    """Arrange for this process to be killed when the process `parent` exits. Return False if it has already exited.

    Linux does this in the kernel (prctl(2)). Elsewhere, a thread polls for a new parent.
    """
    prctl = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)
    if prctl is None:
        threading.Thread(target=_watch_parent, args=(parent,), name="watch parent", daemon=True).start()
    elif prctl(PR_SET_PDEATHSIG, signal.SIGKILL) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return os.getppid() == parent


def _watch_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(POLL_INTERVAL_S)
    os.kill(os.getpid(), signal.SIGKILL)
