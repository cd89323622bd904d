"""Reads objects in aligned blocks, through a cache on disk with one file per block.

A miss fetches one block, and twice as many each time that it directly follows an earlier miss of the same object. The
cache has no index on disk, so it is emptied at each start.
"""

import os
import shutil
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Event, Lock
from typing import Final, NamedTuple

from store.limits.nonblocking import before_long_work, read_at

from ..cluster.remote_catalog import RemoteObject

BLOCK_BYTES: Final = 1 << 20
READ_AHEAD_BLOCKS_MAX: Final = 8
READ_AHEAD_READERS_MAX: Final = 256
# A small object still takes a file and an entry in memory.
BLOCK_COST_MIN_BYTES: Final = 16 << 10
CANCELLATION_POLL_S: Final = 0.1

BlockKey = tuple[str, int]


class _CachedBlock(NamedTuple):
    file_number: int
    cost_bytes: int


class BlockCache:
    """Threads may share it. `fetch(key, position, length)` reads from the bucket.

    Only objects for which `is_listed` returns true are cached, so a slow reader cannot bring back erased records.
    """

    def __init__(
        self,
        folder: Path,
        bytes_max: int,
        *,
        fetch: Callable[[str, int, int], memoryview],
        is_listed: Callable[[str], bool],
        block_bytes: int = BLOCK_BYTES,
    ) -> None:
        self.bytes_max = self._configured_bytes = bytes_max
        self.size_bytes = 0
        self.hit_count = 0
        self.miss_count = 0
        self._folder = folder
        self._fetch = fetch
        self._is_listed = is_listed
        self._block_bytes = block_bytes
        self._lock = Lock()
        # Held while files are written or deleted, so that `drop` also covers the writes that began before it.
        self._files_lock = Lock()
        self._blocks: OrderedDict[BlockKey, _CachedBlock] = OrderedDict()
        self._fetching: dict[BlockKey, Event] = {}
        # By the block after a miss: the number of blocks that this miss was allowed to fetch. The partitions of a pack
        # are read side by side, so one object may have several entries.
        self._read_ahead: OrderedDict[BlockKey, int] = OrderedDict()
        self._file_numbers = count()

    def read(self, stored: RemoteObject, position: int, length: int) -> bytes:
        """Read `length` bytes, or fewer at the end of the object. Blocks. Raises: RemoteStorageError."""
        end, parts = min(position + length, stored.size_bytes), list[bytes | memoryview]()
        while position < end:
            parts.append(part := self._read_some(stored, position, end))
            position += len(part)
        return b"".join(parts)

    def read_exact(self, stored: RemoteObject, position: int, length: int) -> bytes:
        """Read like `read`, but on a miss fetch only these bytes, and do not cache them."""
        end = min(position + length, stored.size_bytes)
        indexes = range(position // self._block_bytes, -(-end // self._block_bytes))
        if position >= end or all((stored.key, index) in self._blocks for index in indexes):
            return self.read(stored, position, length)
        before_long_work()
        self.miss_count += 1
        return bytes(self._fetch(stored.key, position, end - position))

    def limit(self, bytes_max: int) -> None:
        """Use at most `bytes_max` of the configured size, because the disk is short. Blocks. Raises: OSError."""
        self.bytes_max = min(bytes_max, self._configured_bytes)
        if self.size_bytes > self.bytes_max:
            with self._files_lock:
                self._shrink(self.bytes_max)

    def drop_unlisted(self) -> None:
        self.drop(lambda key: not self._is_listed(key))

    def drop(self, is_dropped: Callable[[str], bool]) -> None:
        """Delete the blocks of the objects whose keys match. Blocks. Raises: OSError."""
        with self._files_lock:
            with self._lock:
                dropped = [one for one in self._blocks if is_dropped(one[0])]
            for block in dropped:
                self._delete(block)

    def _read_some(self, stored: RemoteObject, position: int, end: int) -> bytes | memoryview:
        """Return at least one byte from `position` on, but none from `end` on."""
        index, start = divmod(position, self._block_bytes)
        while True:
            if (data := self._read_cached((stored.key, index), start, end - position)) is not None:
                return data
            before_long_work()
            with self._lock:
                if (done := self._fetching.get((stored.key, index))) is None:
                    blocks = self._plan_fetch(stored, index, (end - 1) // self._block_bytes - index + 1)
                    self._fetching |= dict.fromkeys(blocks, done := Event())
                    break
            done.wait(CANCELLATION_POLL_S)
        try:
            first = index * self._block_bytes
            fetched = self._fetch(stored.key, first, min(len(blocks) * self._block_bytes, stored.size_bytes - first))
            for number, block in enumerate(blocks):
                with suppress(OSError):  # A full disk must not stop reads.
                    self._store(block, fetched[number * self._block_bytes : (number + 1) * self._block_bytes])
            return fetched[start : end - first]
        finally:
            with self._lock:
                for block in blocks:
                    del self._fetching[block]
            done.set()

    def _read_cached(self, block: BlockKey, start: int, length: int) -> bytes | None:
        with self._lock:
            if (cached := self._blocks.get(block)) is None:
                return None
            self._blocks.move_to_end(block)
        length = min(length, self._block_bytes - start)
        try:
            descriptor = os.open(self._folder / str(cached.file_number), os.O_RDONLY | os.O_CLOEXEC)
            try:
                data = read_at(descriptor, length, start)
            finally:
                os.close(descriptor)
        except OSError:
            return None
        self.hit_count += 1
        return data if len(data) == length else None

    def _plan_fetch(self, stored: RemoteObject, index: int, needed_count: int) -> list[BlockKey]:
        """Return the consecutive blocks to fetch. The caller holds the lock."""
        self.miss_count += 1
        window = self._read_ahead.pop((stored.key, index), 0)
        cacheable_count = self.bytes_max // (2 * self._block_bytes) if self._is_listed(stored.key) else 0
        window = min(max(min(2 * window, cacheable_count), needed_count), READ_AHEAD_BLOCKS_MAX)
        blocks = [(stored.key, index)]
        for later in range(index + 1, min(index + window, -(-stored.size_bytes // self._block_bytes))):
            if (block := (stored.key, later)) in self._blocks or block in self._fetching:
                break
            blocks.append(block)
        self._read_ahead[stored.key, index + len(blocks)] = window
        if len(self._read_ahead) > READ_AHEAD_READERS_MAX:
            self._read_ahead.popitem(last=False)
        return blocks

    def _store(self, block: BlockKey, data: memoryview) -> None:
        cost_bytes = max(len(data), BLOCK_COST_MIN_BYTES)
        with self._files_lock:
            if cost_bytes > self.bytes_max or not self._is_listed(block[0]):
                return
            if block in self._blocks:
                self._delete(block)
            self._shrink(self.bytes_max - cost_bytes)
            cached = _CachedBlock(next(self._file_numbers), cost_bytes)
            path = self._folder / str(cached.file_number)
            try:
                self._folder.mkdir(exist_ok=True)
                path.write_bytes(data)
            except OSError:
                path.unlink(missing_ok=True)
                raise
            with self._lock:
                self._blocks[block] = cached
                self.size_bytes += cost_bytes

    def _shrink(self, bytes_max: int) -> None:
        """Delete the least recently used blocks beyond `bytes_max`. Needs `_files_lock`."""
        while self.size_bytes > max(bytes_max, 0):
            with self._lock:
                oldest = next(iter(self._blocks))
            self._delete(oldest)

    def _delete(self, block: BlockKey) -> None:
        """Delete a block's file, and only then its entry, so that a failure is retried. Needs `_files_lock`."""
        (self._folder / str(self._blocks[block].file_number)).unlink(missing_ok=True)
        with self._lock:
            self.size_bytes -= self._blocks.pop(block).cost_bytes


class RemoteFile(NamedTuple):
    """An object as a `store.closed_files.ClosedFile`. Its reads raise RemoteStorageError."""

    cache: BlockCache
    stored: RemoteObject

    def read(self, position: int, length: int) -> bytes:
        return self.cache.read(self.stored, position, length)

    def read_exact(self, position: int, length: int) -> bytes:
        return self.cache.read_exact(self.stored, position, length)


def clear_cache_folder(folder: Path) -> None:
    """Delete the blocks of an earlier process. Raises: OSError."""
    with suppress(FileNotFoundError):
        shutil.rmtree(folder)
