"""The marker file `buffering`, which lists the topics that may have records only in this node's memory.

A topic's id is written durably before its first buffered record is acknowledged. The file is deleted when the buffers
have been empty for a while, and at a shutdown that lost nothing. If it exists at startup, records may have been lost.
"""

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final
from uuid import UUID

import anyio.to_thread

from oscompat.files import sync_file
from raft.tasks import start_service

from ..errors import StorageFullError
from ..runtime.state_files import save_state

NAME: Final = "buffering"
ID_BYTES: Final = 16
QUIET_S: Final = 5.0


class DirtyMarker:
    """Manages the marker file. `interrupted_topics` has the topics that the file listed at startup.

    With `is_kept`, `close` writes those topics back, for the next start to report.
    """

    def __init__(self, folder: str, has_records: Callable[[], bool], logger: logging.Logger) -> None:
        self.interrupted_topics = frozenset[UUID]()
        self._path = Path(folder, NAME)
        self._has_records = has_records
        self._logger = logger
        self._listed: set[UUID] = set()
        self._is_used = False
        self.is_kept = False
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def read(self) -> None:
        """Read and delete the file that the previous run left, and log the possible loss. Raises: OSError."""
        self.interrupted_topics = await anyio.to_thread.run_sync(_read_and_delete, self._path)
        if self.interrupted_topics:
            self._logger.error(
                "The node's previous run ended while it was buffering. Records that it acknowledged with ack=buffer"
                " just before that may be lost. Topic ids: %s",
                ", ".join(sorted(map(str, self.interrupted_topics))),
            )

    def is_listed(self, topic_id: UUID) -> bool:
        """Return whether the file lists the topic.

        Call this before each batch: it also postpones the file's removal.
        """
        self._is_used = True
        return topic_id in self._listed

    async def add(self, topic_id: UUID) -> None:
        """Add a topic to the marker file durably. Raises: StorageFullError."""
        async with self._lock:
            if topic_id in self._listed:
                return
            try:
                await save_state(_append, self._path, topic_id)
            except OSError as error:
                raise StorageFullError(
                    f"Cannot buffer records, because the file {NAME!r} cannot be written: {error}"
                ) from error
            self._listed.add(topic_id)
            if self._task is None:
                self._task = start_service("remove buffering marker", self._remove_when_quiet)

    async def close(self, *, has_lost: bool) -> None:
        """Remove the marker file, unless the shutdown lost records (`has_lost`), which the next start must report."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        async with self._lock:
            if not has_lost:
                self._remove()
            if self.is_kept:
                for topic_id in self.interrupted_topics:
                    await save_state(_append, self._path, topic_id)

    async def _remove_when_quiet(self) -> None:
        while True:
            self._is_used = False
            await asyncio.sleep(QUIET_S)
            if not (self._is_used or self._has_records() or self._lock.locked()):
                self._remove()
                self._task = None
                return

    def _remove(self) -> None:
        if self._listed:
            self._listed.clear()
            # If the file stays, the next start only logs a needless warning.
            with suppress(OSError):
                self._path.unlink()


def _read_and_delete(path: Path) -> frozenset[UUID]:
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return frozenset()
    path.unlink()
    return frozenset(UUID(bytes=content[at : at + ID_BYTES]) for at in range(0, len(content) - ID_BYTES + 1, ID_BYTES))


def _append(path: Path, topic_id: UUID) -> None:
    with path.open("ab") as file:
        file.write(topic_id.bytes)
        file.flush()
        sync_file(file.fileno())
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        sync_file(folder)
    finally:
        os.close(folder)
