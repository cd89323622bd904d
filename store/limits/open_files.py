"""The process's limit on open files, and a cache that keeps the descriptors of data files well below it.

A process may read any number of runs, segments and spill files, but only the most recently used ones stay open. An
evicted handle is closed by reference counting, so a thread that is still reading from it finishes undisturbed. The
cache belongs to the process, as the descriptor table does.
"""

import os
import resource
from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Any, Final, Generic, TypeVar
from weakref import finalize, ref

from .nonblocking import before_long_work, read_at

T = TypeVar("T")

LIMIT_MAX: Final = 1 << 20
MACOS_LIMIT_MAX: Final = 10_240
"""macOS reports an unlimited hard limit, but may reject a soft limit above OPEN_MAX."""
CACHED_SHARE: Final = 8
CACHED_MAX: Final = 4_096


def open_files_limit() -> int:
    """Return the soft limit (`ulimit -n`)."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return LIMIT_MAX if soft == resource.RLIM_INFINITY else soft


def raise_open_files_limit() -> None:
    """Raise the soft limit on open files to the hard limit, or to `LIMIT_MAX` if that is lower.

    Only Timesplit's own processes call this. The host of an embedded database may rely on its limit, for `select`.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for target in (LIMIT_MAX, MACOS_LIMIT_MAX):
        soft = target if hard == resource.RLIM_INFINITY else min(target, hard)
        with suppress(ValueError, OSError):
            if soft > open_files_limit():
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def cached_files_max() -> int:
    """Return the number of handles that the cache keeps open."""
    return max(1, min(open_files_limit() // CACHED_SHARE, CACHED_MAX))


class CachedHandle(Generic[T]):
    """Holds one open file until the cache evicts it. The file must close when its last reference is dropped."""

    def __init__(self) -> None:
        self._handle: T | None = None

    def get(self, open_file: Callable[[], T]) -> T:
        """Return the handle, and open the file first if necessary. Raises: WouldWaitError, errors of `open_file`."""
        if (handle := self._handle) is None:
            before_long_work()
            handle = self._handle = open_file()
        _cache.mark_used(self)
        return handle

    def release(self) -> None:
        self._handle = None


class _HandleCache:
    """Least recently used first. References are weak, so a file also closes as soon as its owner is gone."""

    def __init__(self) -> None:
        self._handles: OrderedDict[ref[CachedHandle[Any]], None] = OrderedDict()
        self._lock = Lock()

    def mark_used(self, handle: CachedHandle[Any]) -> None:
        key = ref(handle)
        with self._lock:
            if key in self._handles:
                self._handles.move_to_end(key)
                return
            self._handles[key] = None
            evicted = [self._handles.popitem(last=False)[0]() for _ in range(len(self._handles) - cached_files_max())]
        for one in evicted:
            if one is not None:
                one.release()


_cache: Final = _HandleCache()


class _Descriptor:
    def __init__(self, path: Path) -> None:
        self.number = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        finalize(self, os.close, self.number)


class CachedFile:
    """An immutable file that is read by position, and reopened when necessary. Threads may share it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._handle = CachedHandle[_Descriptor]()

    def read(self, position: int, length: int) -> bytes:
        """Read `length` bytes, or fewer at the end of the file. Raises: OSError, WouldWaitError."""
        descriptor = self._handle.get(lambda: _Descriptor(self._path))
        return read_at(descriptor.number, length, position)

    def read_many(self, positions: Iterable[int], lengths: Iterable[int]) -> list[bytes]:
        """Read several ranges as `read` does, but look up the descriptor only once."""
        descriptor = self._handle.get(lambda: _Descriptor(self._path))
        return [
            read_at(descriptor.number, length, position) for position, length in zip(positions, lengths, strict=True)
        ]

    def release(self) -> None:
        self._handle.release()
