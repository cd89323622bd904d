"""Refills the column cache after a restart with the columns that it had when the node stopped (decision 0144).

The saved file names only runs, columns and row groups. It is a hint: whatever cannot be read is left to the first query
that needs it, which also reports any damage.
"""

import asyncio
import logging
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import anyio.to_thread
import msgspec

from oscompat.futures import wait_shielded
from raft.tasks import TaskSet, start_task
from store.errors import StoreError
from store.runs.columns import DecodedCache
from store.runs.reader import RunFile

from ...runtime.state_files import save_state
from ..local_topics import LocalTopics
from .historic_splits import HistoricSplit, LostSplit

FILE_NAME: Final = "cached-columns"
GROUPS_PER_STEP: Final = 32
UNPACED_S: Final = 1.0
"""The reload runs at full speed for this long, and then leaves most of the time to the node's other work."""
PAUSE_FACTOR: Final = 3
DURATION_S_MAX: Final = 120.0


class CachedColumn(msgspec.Struct, array_like=True, frozen=True):
    """The cached row groups of one column of a run. `groups` may include `WHOLE_RUN`, for its list of values."""

    topic_id: bytes
    split_number: int
    run_name: str
    name: str
    groups: Sequence[int]


class CacheReload:
    def __init__(self, folder: Path, topics: LocalTopics, cache: DecodedCache, logger: logging.Logger) -> None:
        """`folder` is the node's data directory."""
        self._path = folder / FILE_NAME
        self._topics = topics
        self._cache = cache
        self._logger = logger
        self._tasks = TaskSet()
        self._has_ended = False

    def start(self, imports: asyncio.Future[object] | None = None) -> None:
        """Reload the columns once `imports` has loaded the modules that read runs."""
        self._tasks.add(start_task("reload the column cache", self._reload(imports)))

    async def close(self, *, may_write: bool) -> None:
        """Stop, and save the list of cached columns. An unfinished reload keeps the previous list."""
        await self._tasks.close()
        if not may_write or not self._has_ended:
            return
        try:
            await save_state(_write_columns, self._path, self._list_columns())
        except OSError as error:
            self._logger.debug("The list of cached columns was not saved: %s", error)

    def _list_columns(self) -> list[CachedColumn]:
        """Return the cached columns of local runs, with the most recently used first."""
        places = {
            run.cache_id: (topic_id, split.manifest.number, run.description.name)
            for topic_id, local in self._topics.by_id.items()
            for split in local.history.stored
            for run in split.opened.runs
        }
        return [
            CachedColumn(*places[run_id], name, groups)
            for (run_id, name), groups in self._cache.list_columns().items()
            if run_id in places
        ]

    async def _reload(self, imports: asyncio.Future[object] | None) -> None:
        if imports is not None:
            await wait_shielded(imports)
        columns = await anyio.to_thread.run_sync(_read_columns, self._path)
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        for column, groups in _iter_steps(columns):
            step_started_s = loop.time()
            if step_started_s - started_s > DURATION_S_MAX or not self._cache.has_room:
                break
            await self._load(column, groups)
            if loop.time() - started_s > UNPACED_S:
                await asyncio.sleep(PAUSE_FACTOR * (loop.time() - step_started_s))
        self._has_ended = True

    async def _load(self, column: CachedColumn, groups: Sequence[int]) -> None:
        local = self._topics.by_id.get(column.topic_id)
        if local is None:
            return
        run = _find_run(local.history.splits, column)
        if run is None:
            return
        with local.history.pin():
            try:
                await anyio.to_thread.run_sync(partial(run.preload, column.name, groups))
            except (StoreError, OSError) as error:
                self._logger.debug("Column %s of run %s was not reloaded: %s", column.name, run.path, error)


def _iter_steps(columns: Sequence[CachedColumn]) -> Iterator[tuple[CachedColumn, Sequence[int]]]:
    for column in columns:
        for start in range(0, len(column.groups), GROUPS_PER_STEP):
            yield column, column.groups[start : start + GROUPS_PER_STEP]


def _find_run(splits: Sequence[HistoricSplit], column: CachedColumn) -> RunFile | None:
    """Return a column's run if it is still on this node's disk. The splits are in the order of their numbers."""
    position = bisect_left(splits, column.split_number, key=lambda split: split.manifest.number)
    if position == len(splits):
        return None
    split = splits[position]
    is_stored = not split.is_evicted and not isinstance(split, LostSplit)
    if split.manifest.number != column.split_number or not is_stored:
        return None
    return next((run for run in split.opened.runs if run.description.name == column.run_name), None)


def _read_columns(path: Path) -> list[CachedColumn]:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=list[CachedColumn])
    except OSError, msgspec.DecodeError, UnicodeDecodeError:
        return []


def _write_columns(path: Path, columns: Sequence[CachedColumn]) -> None:
    if columns:
        path.write_bytes(msgspec.msgpack.encode(columns))
    else:
        path.unlink(missing_ok=True)
