"""Imitates macOS in every Python process that has this folder on its PYTHONPATH.

It hides the Linux calls, /proc and /sys, and adds `F_FULLFSYNC` and `proc_pid_rusage`. `os.fsync` fails, because it is
not durable on macOS. If `PYTHON_SYNC_LOG` names a file, the path of each synced file is appended to it.
"""

import ctypes
import errno
import fcntl
import os
import platform
import resource
import struct
import sys

PROC = os.open("/proc", os.O_RDONLY | os.O_DIRECTORY)
real_fsync, real_fcntl, find_symbol = os.fsync, fcntl.fcntl, ctypes.CDLL.__getitem__


def control_file(descriptor, command, *arguments):
    if command != fcntl.F_FULLFSYNC:
        return real_fcntl(descriptor, command, *arguments)
    if log := os.environ.get("PYTHON_SYNC_LOG"):
        with open(log, "a") as paths:  # noqa: PTH123 - importing pathlib would slow down every process
            paths.write(os.readlink(f"self/fd/{descriptor}", dir_fd=PROC) + "\n")
    return real_fsync(descriptor)


def reject_fsync(_descriptor):
    raise AssertionError("fsync is not durable on macOS; use oscompat.files")


def proc_pid_rusage(pid, flavor, usage):
    assert flavor == 0
    try:
        statm = os.open(f"{pid}/statm", os.O_RDONLY, dir_fd=PROC)
    except FileNotFoundError:
        ctypes.set_errno(errno.ESRCH)
        return -1
    _, resident, shared, *_ = (int(pages) * resource.getpagesize() for pages in os.read(statm, 200).split())
    os.close(statm)
    # The UUID, six counters, the resident size, the footprint and two timestamps.
    usage.raw = struct.pack("=16x48xQQ16x", resident, resident - shared)
    return 0


def find_macos_symbol(library, name):
    if name in {"prctl", "malloc_trim", "preadv64v2"}:
        raise AttributeError(f"dlsym(RTLD_DEFAULT, {name}): symbol not found")
    return proc_pid_rusage if name == "proc_pid_rusage" else find_symbol(library, name)


def hide_linux_files(event, arguments):
    if event in {"open", "os.listdir"} and str(arguments[0]).startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


for missing in ("fdatasync", "posix_fallocate", "posix_fadvise", "sched_getaffinity", "eventfd", "pipe2"):
    delattr(os, missing)
os.process_cpu_count = os.cpu_count
fcntl.F_FULLFSYNC, fcntl.fcntl, os.fsync = 51, control_file, reject_fsync
ctypes.CDLL.__getitem__ = find_macos_symbol
# Linux calls this processor aarch64, so no system call numbers for AIO are known under this name.
platform.machine = lambda: "arm64"
sys.addaudithook(hide_linux_files)
