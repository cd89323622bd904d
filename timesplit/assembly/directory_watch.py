"""Stops a node whose data directory was removed, renamed or replaced, even if it is idle."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from oscompat.directory_guard import DirectoryGuard, DirectoryReplacedError
from raft.tasks import start_task

CHECK_INTERVAL_S: Final = 0.25


def start_directory_watch(
    guard: DirectoryGuard, on_replaced: Callable[[DirectoryReplacedError], None]
) -> asyncio.Task[None]:
    """Call `on_replaced` once the directory is gone. Until then, the guard makes the node's calls fail."""

    async def watch() -> None:
        loop, announced = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            # The loop may have closed meanwhile.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(announced.set)

        guard.observers.append(wake)
        try:
            # No portable event covers all of a path, so only the embedding program's own changes are announced.
            while (error := guard.find_error()) is None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_INTERVAL_S):
                        await announced.wait()
        finally:
            guard.observers.remove(wake)
        on_replaced(error)

    return start_task("watch the data directory", watch())
