"""Writing of small state files in a thread that does not outlive its task."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import anyio.to_thread

T = TypeVar("T")

POLL_S: Final = 0.001


async def save_state(write: Callable[[Path, T], object], path: Path, state: T) -> None:
    """Call `write` in a thread. After a cancellation, it has either ended or will never begin.

    `Task.cancel` alone abandons the thread, which could then overwrite a later state or write in a closed directory.
    A second cancellation ends the wait.
    """
    writing = threading.Lock()

    def run() -> None:
        if writing.acquire(blocking=False):
            try:
                write(path, state)
            finally:
                writing.release()

    try:
        await anyio.to_thread.run_sync(run)
    finally:
        while not writing.acquire(blocking=False):  # noqa: ASYNC110 - only after a cancellation
            await asyncio.sleep(POLL_S)
