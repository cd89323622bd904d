"""Non-blocking mode, which lets small queries run directly on the event loop.

Inside `without_waiting()`, code that would block raises `WouldWaitError`, and the caller retries in a thread. Handing a
small query to a thread would take as long as the query itself. Inside `cancellable()`, the same checks end a
query in a thread once its caller has left. Inside `limited_by()`, they end it when the node does, and
`reserve_memory` waits for the node's memory.
"""

import math
import os
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from typing import Final, Protocol

from ..errors import StoreError
from .page_cache import read_cached

RESERVED_BYTES_MIN: Final = 1 << 20
"""Smaller allocations need no reservation."""
SHORT_WORK_NS_MAX: Final = 2_000_000


class WouldWaitError(StoreError):
    """The operation would block in non-blocking mode. Retry it in a worker thread."""


class QueryCancelledError(StoreError):
    """The caller of a query in a thread no longer waits for its result."""


class QueryLimits(Protocol):
    """The admission of a query, as its thread uses it."""

    @property
    def fetch_bytes_max(self) -> float: ...
    def check_blocking(self) -> None: ...
    def reserve_blocking(self, size_bytes: int) -> None: ...
    def measure_room_blocking(self) -> float: ...


class _ThreadState(threading.local):
    may_wait = True
    short_work_ns = 0
    limits: QueryLimits | None = None
    is_cancelled: Callable[[], bool] | None = None


_thread_state = _ThreadState()


class _NonBlockingMode:
    """A context manager without a generator, which would cost each short query several calls."""

    def __enter__(self) -> None:
        _thread_state.may_wait, _thread_state.short_work_ns = False, 0

    def __exit__(self, *_: object) -> None:
        _thread_state.may_wait = True


def without_waiting() -> AbstractContextManager[None]:
    """Make store operations on this thread raise WouldWaitError instead of blocking."""
    return _NonBlockingMode()


@contextmanager
def cancellable(is_cancelled: Callable[[], bool]) -> Generator[None]:
    """Make `before_long_work` on this thread raise QueryCancelledError once `is_cancelled` returns true."""
    _thread_state.is_cancelled = is_cancelled
    try:
        yield
    finally:
        _thread_state.is_cancelled = None


@contextmanager
def limited_by(limits: QueryLimits) -> Generator[None]:
    _thread_state.limits = limits
    try:
        yield
    finally:
        _thread_state.limits = None


def reserve_memory(size_bytes: int) -> None:
    """Wait until this thread's query may grow by this much. Raises: QueryTooLargeError, WouldWaitError."""
    if size_bytes > RESERVED_BYTES_MIN * (1 if _thread_state.may_wait else 4):
        before_long_work()
        if _thread_state.limits is not None:
            _thread_state.limits.reserve_blocking(size_bytes)


def measure_room() -> float:
    """Return the bytes that this thread's query could reserve without waiting."""
    return math.inf if _thread_state.limits is None else _thread_state.limits.measure_room_blocking()


def get_fetch_bytes_max() -> float:
    return math.inf if _thread_state.limits is None else _thread_state.limits.fetch_bytes_max


def get_cancellation_check() -> Callable[[], bool] | None:
    """Return the `is_cancelled` function of this thread, for work that the thread waits for elsewhere."""
    return _thread_state.is_cancelled


def may_wait() -> bool:
    """Return False in non-blocking mode."""
    return _thread_state.may_wait


def before_long_work() -> None:
    """Raise WouldWaitError in non-blocking mode. Call this before file reads or more than 1 ms of computation."""
    if not _thread_state.may_wait:
        raise WouldWaitError("The operation is too slow for the event loop.")
    if _thread_state.is_cancelled is not None and _thread_state.is_cancelled():
        raise QueryCancelledError("The query was cancelled.")
    if _thread_state.limits is not None:
        _thread_state.limits.check_blocking()


def before_short_work(estimated_ns: int) -> None:
    """Call `before_long_work` whenever short steps have added up to long work."""
    _thread_state.short_work_ns += estimated_ns
    if _thread_state.short_work_ns > SHORT_WORK_NS_MAX:
        _thread_state.short_work_ns = 0
        before_long_work()


def before_import(module: str) -> None:
    """Raise WouldWaitError in non-blocking mode unless the module is already fully imported."""
    found = sys.modules.get(module)
    if found is None or getattr(found.__spec__, "_initializing", False):
        before_long_work()


def read_at(file: int, count: int, start: int) -> bytes:
    """Read `count` bytes at position `start` of an open file, or fewer at its end.

    Raises OSError, or WouldWaitError in non-blocking mode unless all requested bytes are in the page cache.
    """
    if _thread_state.may_wait:
        return os.pread(file, count, start)
    data = read_cached(file, count, start)
    if data is None:
        raise WouldWaitError("The data is not in the page cache.")
    return data
