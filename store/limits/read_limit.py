"""A per-thread limit on the bytes of records that a read may load.

Record sizes are not known in advance, so a read is aborted when it reaches the limit. Readers report each batch or row
group before they create objects from it.
"""

import threading
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass

from ..errors import StoreError


class BeyondAllowanceError(StoreError):
    """A read exceeded its limit on record bytes. Retry with fewer records."""


@dataclass(slots=True)
class ReadBudget:
    """The bytes of records read so far, and their limit. If `bytes_max` is None, they are only counted."""

    bytes_max: int | None
    read_bytes: int = 0


class _ThreadState(threading.local):
    allowance: ReadBudget | None = None


_thread_state = _ThreadState()


@contextmanager
def limit_reads(bytes_max: int | None) -> Generator[ReadBudget]:
    """Limit the bytes of records that this thread reads inside the `with` block, across all sources."""
    before = _thread_state.allowance
    _thread_state.allowance = allowance = ReadBudget(bytes_max)
    try:
        yield allowance
    finally:
        _thread_state.allowance = before


def get_remaining_bytes() -> int | None:
    """Return how many more bytes of records this thread may read, or None if there is no limit."""
    allowance = _thread_state.allowance
    return None if allowance is None or allowance.bytes_max is None else allowance.bytes_max - allowance.read_bytes


def charge_read(size_bytes: int) -> None:
    """Count record bytes that are about to be copied. Raises BeyondAllowanceError if they exceed the read limit."""
    if (allowance := _thread_state.allowance) is not None:
        allowance.read_bytes += size_bytes
        if allowance.bytes_max is not None and allowance.read_bytes > allowance.bytes_max:
            raise BeyondAllowanceError(
                f"The read needs {allowance.read_bytes} bytes of records, but the limit is {allowance.bytes_max}."
            )
