"""Runs the short steps of a query on the event loop, because a handover to a thread would take longer than they do."""

from collections.abc import Callable
from typing import TypeVar

from store.errors import DamagedPackError, DamagedRunError
from store.limits.nonblocking import WouldWaitError, before_import, without_waiting

T = TypeVar("T")


def try_without_thread(work: Callable[[], T]) -> T | None:
    """Return the result of `work`, or None if the caller must repeat it in a thread, which also reports any damage."""
    try:
        with without_waiting():
            before_import("pyarrow")
            return work()
    except WouldWaitError, DamagedRunError, DamagedPackError:
        return None
