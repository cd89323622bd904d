"""The collector, which executes the rule and is the only part of a node that deletes runs.

It visits a split's folder when the registry reports a change. A folder that has only the open runs of a holder is
*settled*, and costs nothing until it changes again. Other folders are also visited when their listing in the catalog
changes, and now and then for the deadlines. A scan at the start and once a day finds the files that nobody has
reported. A read-only node runs no collector, because its catalog may be uncommitted.
"""

import asyncio
import logging
import os
import shutil
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, Protocol
from uuid import UUID

import anyio
import anyio.lowlevel
import anyio.to_thread

from oscompat.folders import find_paths
from store.jobs.base import INPUT_SUFFIX

from ..errors import ShardingError
from .names import find_run_name
from .registry import NO_SPLIT, FileRegistry, Reservation, SplitKey, exports_folder
from .rule import FileAction, FileRole, SplitListing, decide

SCAN_S: Final = 86_400.0
REVISIT_S: Final = 300.0
RETRY_S: Final = 0.5
RETRY_MAX_S: Final = 30.0
# The number of folders that share one listing thread and one catalog barrier.
BATCH_SPLITS: Final = 128


class RunCatalog(Protocol):
    """The catalog and the other nodes, as the collector needs them. See `streams.runs.local_runs`."""

    async def barrier(self) -> None: ...
    def describe(self, split: SplitKey) -> SplitListing: ...
    async def hand_over(self, split: SplitKey) -> None: ...
    def close_split(self, split: SplitKey) -> None: ...


class FileCollector:
    """`run` and `run_hand_overs` are separate tasks, so that a long copy delays no deletion."""

    def __init__(self, files: FileRegistry, catalog: RunCatalog, *, logger: logging.Logger) -> None:
        self._files = files
        self._catalog = catalog
        self._logger = logger
        self._limiter = anyio.CapacityLimiter(1)
        self._lock = anyio.Lock()
        # The listing at the last visit, by topic id and split number, or None if the folder was unreadable.
        self._unsettled: dict[bytes, dict[int, SplitListing | None]] = {}
        self._to_hand_over: set[SplitKey] = set()
        self._wake_hand_overs = asyncio.Event()

    async def delete_stale_inputs(self) -> None:
        """Delete the input links of earlier processes, before this node seals or reports on erasures.

        They link whole log segments, which also hold other topics' records. Raises: OSError.
        """
        await anyio.to_thread.run_sync(
            lambda: delete_paths(find_paths(self._files.topics_folder, f"*/*/.*{INPUT_SUFFIX}"))
        )

    async def run(self) -> None:
        files = self._files
        scan_s = revisit_s = anyio.current_time()
        while True:
            files.wake.clear()
            if (now_s := anyio.current_time()) >= revisit_s:
                files.changed_splits.update((at, one) for at, splits in self._unsettled.items() for one in splits)
                revisit_s = now_s + REVISIT_S
            if now_s >= scan_s:
                await self.scan()
                scan_s = now_s + SCAN_S
            try:
                await self.collect()
            except ShardingError as error:
                self._logger.debug("Cannot check for unused files yet; will retry: %s", error)
                await anyio.sleep(RETRY_S)
                continue
            with anyio.CancelScope(deadline=revisit_s):
                await files.wake.wait()

    async def scan(self) -> None:
        """Have the next `collect` examine all files."""
        for folder in (self._files.topics_folder, exports_folder(self._files.topics_folder)):
            for path in await anyio.to_thread.run_sync(self._list, folder, limiter=self._limiter) or ():
                with suppress(ValueError):  # Not a topic's folder.
                    self._files.rescan(UUID(path.name).bytes)

    async def collect(self) -> None:
        """Apply the rule to everything that has changed before the call. Raises: ShardingError."""
        files = self._files
        async with self._lock:
            for topic_id in sorted(files.unscanned_topics):
                files.unscanned_topics.remove(topic_id)
                paths = await anyio.to_thread.run_sync(self._list, files.get_folder(topic_id), limiter=self._limiter)
                numbers = [NO_SPLIT, *(int(one.name) for one in paths or () if one.name.isdecimal())]
                files.changed_splits.update((topic_id, number) for number in numbers)
                self._wake_hand_overs.set()
            while files.changed_topics:
                topic_id, surplus = files.changed_topics.popitem()
                for number in surplus.union(unsettled := self._unsettled.get(topic_id, {})):
                    if self._catalog.describe((topic_id, number)) != unsettled.get(number):
                        files.changed_splits.add((topic_id, number))
            # A topic's own folder comes after those of its splits.
            due = sorted(files.changed_splits, reverse=True)
            for first in range(0, len(due), BATCH_SPLITS):
                files.changed_splits.difference_update(batch := due[first : first + BATCH_SPLITS])
                try:
                    await self._collect_batch(batch)
                except BaseException:
                    files.changed_splits.update(batch)
                    raise

    async def _collect_batch(self, batch: Sequence[SplitKey]) -> None:
        found = await anyio.to_thread.run_sync(lambda: [*map(self._list_split, batch)], limiter=self._limiter)
        is_fresh = False
        self._files.released_splits.clear()
        for split, paths in zip(batch, found, strict=True):
            if paths is None:
                self._unsettled.setdefault(split[0], {})[split[1]] = None
                continue
            actions = self._decide(split, paths)
            if not is_fresh and {*actions} - {FileAction.KEEP}:
                await self._catalog.barrier()
                actions, is_fresh = self._decide(split, paths), True
            if FileAction.CLOSE in actions:
                self._catalog.close_split(split)
                actions = self._decide(split, paths)
            if FileAction.DELETE in actions and split in self._files.released_splits:
                continue  # The barrier may precede a publication. The release has already queued another visit.
            if FileAction.HAND_OVER not in actions:
                self._to_hand_over.discard(split)
            elif split not in self._to_hand_over:
                self._to_hand_over.add(split)
                self._wake_hand_overs.set()
            unused = [path for path, action in zip(paths, actions, strict=True) if action is FileAction.DELETE]
            self._track(split, kept := [one for one in paths if one not in unused])
            try:
                if unused or not paths:
                    await self._delete_unused(split, unused)
                self._files.retain(split, kept)
            except OSError as error:
                self._logger.warning("Cannot delete an unused file; will retry: %s", error)
                self._track(split, paths)

    def _decide(self, split: SplitKey, paths: Sequence[Path]) -> list[FileAction]:
        listing = self._catalog.describe(split)
        return [decide(self._files.describe(split, path), listing) for path in paths]

    def _track(self, split: SplitKey, paths: Sequence[Path]) -> None:
        """Record whether a folder with these files is settled."""
        listing, unsettled = self._catalog.describe(split), self._unsettled.setdefault(split[0], {})
        unsettled[split[1]] = listing
        files = (self._files.describe(split, path) for path in paths)
        held = listing.run_names if listing.is_holder else ()
        if all(one.role is FileRole.RUN and one.is_open and one.run_name in held for one in files):
            del unsettled[split[1]]
        if not unsettled:
            del self._unsettled[split[0]]

    async def _delete_unused(self, split: SplitKey, paths: Sequence[Path]) -> None:
        """Delete files and the folders that become empty. Nothing may be awaited between the decision and this call."""
        files = self._files
        used = {key for one in files.reservations for key in (one.split, (one.split[0], NO_SPLIT))}
        folders = [files.get_folder(*key) for key in (split, (split[0], NO_SPLIT)) if key not in used]
        with files.record_deletion(split, paths):
            await anyio.to_thread.run_sync(delete_paths, paths, folders, limiter=self._limiter)
        for path in paths:
            self._logger.debug("Deleted %s.", path)

    def _list_split(self, split: SplitKey) -> list[Path] | None:
        if (paths := self._list(self._files.get_folder(*split))) is None or split[1] != NO_SPLIT:
            return paths
        exports = exports_folder(self._files.topics_folder, split[0])
        # An export by another user may have left an unreadable folder, for which `Path.exists` raises.
        return [one for one in (*paths, exports) if not one.name.isdecimal() and os.path.lexists(one)]

    def _list(self, folder: Path) -> list[Path] | None:
        try:
            return find_paths(folder)
        except OSError as error:
            self._logger.warning("Cannot check %s for unused files; will retry: %s", folder, error)
            return None

    async def run_hand_overs(self) -> None:
        pause_s = RETRY_S
        while True:
            self._wake_hand_overs.clear()
            await self.hand_over()
            with anyio.move_on_after(pause_s if self._to_hand_over else None) as timeout:
                await self._wake_hand_overs.wait()
            pause_s = min(2 * pause_s, RETRY_MAX_S) if timeout.cancelled_caught else RETRY_S

    async def hand_over(self) -> None:
        """Ask the holders once for each split that waits for their confirmation."""
        for split in sorted(self._to_hand_over):
            await anyio.lowlevel.checkpoint()  # There may be thousands, which fail at once while a holder is down.
            try:
                await self._catalog.hand_over(split)
            except ShardingError as error:
                self._logger.debug("The runs in %s are kept for now: %s", self._files.get_folder(*split), error)
            else:
                self._to_hand_over.discard(split)


@asynccontextmanager
async def reserve_for_job(files: FileRegistry, reservation: Reservation) -> AsyncGenerator[None]:
    """Reserve a job's runs, and delete its temporary files before the next job needs their space."""

    def delete_temporary() -> None:
        paths, names = find_paths(files.get_folder(*reservation.split)), reservation.run_names
        delete_paths(one for one in paths if one.name not in names and find_run_name(one.name) in names)

    async with files.reserve(reservation):
        try:
            yield
        finally:
            # A killed worker may still be writing, and the collector then deletes the rest.
            with anyio.CancelScope(shield=True), suppress(OSError):
                await anyio.to_thread.run_sync(delete_temporary)


def delete_paths(paths: Iterable[Path], folders: Iterable[Path] = ()) -> None:
    """Delete files and trees, and then those of the `folders` that are empty."""
    for path in paths:
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    for folder in folders:
        with suppress(OSError):
            folder.rmdir()
