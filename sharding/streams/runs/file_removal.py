"""Deferred deletion of run files that no manifest lists any more, once no query reads them.

A run is opened only when it is first read, so an open descriptor cannot be relied on to outlive the file's name. The
files stay until the last query releases the runs, but at most for `DELAY_MAX_S`.
"""

import asyncio
import gc
import logging
import shutil
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, NamedTuple
from weakref import ref

import anyio
import anyio.to_thread

from store.runs.reader import RunFile

CHECK_S: Final = 1.0
DELAY_MAX_S: Final = 3_600.0
# How long an urgent removal waits before garbage is collected, and the least pause between two collections.
COLLECT_AFTER_S: Final = 5.0
COLLECT_PAUSE_S: Final = 60.0


class _PendingRemoval(NamedTuple):
    remove: Callable[[], Awaitable[None]]
    readers: list[ref[RunFile]]
    until_s: float
    paths: Sequence[Path]
    collect_s: float


class FileRemover:
    """A queue of files and folders to delete after their last reader. `monotonic` returns seconds."""

    def __init__(
        self, *, monotonic: Callable[[], float], limiter: anyio.CapacityLimiter, logger: logging.Logger
    ) -> None:
        self._monotonic = monotonic
        self._limiter = limiter
        self._logger = logger
        self._pending: list[_PendingRemoval] = []
        self._lock = anyio.Lock()
        self._next_collection_s = -inf

    def add(self, paths: Sequence[Path], runs: Iterable[RunFile]) -> None:
        """Schedule files and entire folders for deletion once no query references these runs."""
        self.when_unused(runs, partial(self._remove, paths), [path.absolute() for path in paths])

    def is_pending(self, path: Path) -> bool:
        """Return whether an absolute path is only waiting for its last readers."""
        return any(path.is_relative_to(pending_path) for one in self._pending for pending_path in one.paths)

    def when_unused(
        self,
        runs: Iterable[RunFile],
        remove: Callable[[], Awaitable[None]],
        paths: Sequence[Path] = (),
        *,
        is_urgent: bool = False,
    ) -> None:
        """Schedule `remove` to be awaited once no query references these runs.

        The traceback of a failed query references them until garbage is collected, which `is_urgent` brings forward.
        """
        collect_s = asyncio.get_running_loop().time() + COLLECT_AFTER_S if is_urgent else inf
        self._pending.append(
            _PendingRemoval(remove, [ref(run) for run in runs], self._monotonic() + DELAY_MAX_S, paths, collect_s)
        )

    async def run(self) -> None:
        """Delete unreferenced files periodically until cancelled."""
        while True:
            await self.remove_unused()
            await anyio.sleep(CHECK_S)

    async def remove_unused(self) -> None:
        """Delete the files that are no longer referenced. A concurrent call waits until those deletions are done."""
        async with self._lock:
            self._collect_garbage()
            now_s = self._monotonic()
            due = [
                removal
                for removal in self._pending
                if now_s >= removal.until_s or all(reader() is None for reader in removal.readers)
            ]
            for removal in due:
                self._pending.remove(removal)
                await removal.remove()

    def _collect_garbage(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._next_collection_s and any(now_s >= one.collect_s for one in self._pending):
            self._next_collection_s = now_s + COLLECT_PAUSE_S
            gc.collect()

    async def _remove(self, paths: Sequence[Path]) -> None:
        await anyio.to_thread.run_sync(_remove, paths, limiter=self._limiter)
        self._logger.debug("Deleted %s.", ", ".join(map(str, paths)))


def _remove(paths: Sequence[Path]) -> None:
    for path in paths:
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.unlink()
