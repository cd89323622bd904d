"""Daily deletion of orphan files, which a crash or an aborted job left in a directory.

A sweep first lists the files, then waits for a catalog barrier, and only then checks which files are referenced. A file
is deleted only if the previous sweep found it unreferenced too, because a file that is still being written is not
referenced yet.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

import anyio
import anyio.to_thread

from oscompat.folders import find_paths
from raft.tasks import start_service

from ..errors import ShardingError

SWEEP_INTERVAL_S: Final = 86_400.0
RETRY_S: Final = 600.0

IsReferenced = Callable[[PurePath], bool]


class OrphanFileSweeper:
    """Deletes the files in a directory that two consecutive sweeps find unreferenced.

    `make_filter()` returns a predicate that says whether a path, relative to the directory, is currently referenced.
    """

    def __init__(
        self,
        folder: Path,
        make_filter: Callable[[], IsReferenced],
        *,
        barrier: Callable[[], Awaitable[None]],
        limiter: anyio.CapacityLimiter,
        logger: logging.Logger,
    ) -> None:
        self._folder = folder
        self._make_filter = make_filter
        self._barrier = barrier
        self._limiter = limiter
        self._logger = logger
        self._orphans: set[PurePath] = set()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = start_service(f"sweep {self._folder.name}", self.run)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def run(self) -> None:
        """Sweep once a day until cancelled, and retry sooner after a failure."""
        while True:
            pause_s = SWEEP_INTERVAL_S
            try:
                await self.sweep()
            except (ShardingError, OSError) as error:
                self._logger.info("Could not check %s for orphan files, and will retry: %s", self._folder, error)
                pause_s = RETRY_S
            await anyio.sleep(pause_s)

    async def sweep(self) -> None:
        """Delete the files that are unreferenced now and were in the previous sweep.

        Raises ShardingError or OSError.
        """
        found = await anyio.to_thread.run_sync(_list_files, self._folder, limiter=self._limiter)
        await self._barrier()
        is_referenced = self._make_filter()
        orphans = {path for path in found if not is_referenced(path)}
        to_delete, self._orphans = orphans & self._orphans, orphans
        for path in sorted(to_delete):
            await anyio.to_thread.run_sync(_remove, self._folder, path, limiter=self._limiter)
            self._logger.info("Deleted the orphan file %s.", self._folder / path)


def _list_files(folder: Path) -> list[PurePath]:
    return [path.relative_to(folder) for path in find_paths(folder, "**/*") if path.is_file()]


def _remove(folder: Path, path: PurePath) -> None:
    """Delete a file, and its parent directories below `folder` if they become empty."""
    (folder / path).unlink(missing_ok=True)
    with suppress(OSError):
        for parent in (folder / path).parents:
            if parent == folder:
                break
            parent.rmdir()
