"""Reservations and deletion of the temporary files under `packs/<shard>/`, which need no catalog.

A writer reserves its files until they have become packs. Packs themselves are listed by their shard's history, and are
replaced by `store.packs.atomic_swap`.
"""

from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread

from oscompat.folders import find_paths
from store.packs.atomic_swap import INTENT_SUFFIX, READY_SUFFIX

from .collector import delete_paths
from .names import PART_SUFFIX

# The suffix of a temporary file with the log's records, which only the job that wrote it reads.
ROWS_SUFFIX: Final = ".rows"


class TemporaryPacks:
    """`swap_lock` is held while packs are added, deleted or replaced. A writer has ended in the `changed` folders."""

    def __init__(self) -> None:
        self.swap_lock = anyio.Lock()
        self.changed: set[Path] = set()
        self._reserved: list[tuple[Path, tuple[str, ...]]] = []

    @asynccontextmanager
    async def reserve(self, folder: Path, prefixes: Iterable[str] = ("",)) -> AsyncGenerator[None]:
        """Protect the files whose names begin with one of the prefixes."""
        async with self.swap_lock:
            self._reserved.append(reservation := (folder.absolute(), tuple(prefixes)))  # noqa: ASYNC240 - no I/O
        try:
            yield
        finally:
            self._reserved.remove(reservation)
            self.changed.add(reservation[0])

    async def collect(self, folder: Path) -> None:
        """Delete what failed jobs and copies have left in a folder. Raises: OSError."""
        async with self.swap_lock:
            self.changed.discard(folder := folder.absolute())  # noqa: ASYNC240 - no I/O
            reserved = tuple(prefix for at, prefixes in self._reserved if at == folder for prefix in prefixes)
            await anyio.to_thread.run_sync(lambda: delete_paths(_select_unused(find_paths(folder), reserved)))


def _select_unused(paths: list[Path], reserved: tuple[str, ...]) -> list[Path]:
    # The next start finishes an interrupted swap, and needs its new packs.
    is_swapping = any(one.suffix == INTENT_SUFFIX for one in paths)
    suffixes = {PART_SUFFIX, ROWS_SUFFIX} if is_swapping else {PART_SUFFIX, ROWS_SUFFIX, READY_SUFFIX}
    return [one for one in paths if suffixes.intersection(one.suffixes) and not one.name.startswith(reserved)]
