"""Simulates power cuts for runs and packs, which are stored in a real folder per node.

Only synced data is durable: a file's bytes as of its last sync, and a name as of the last sync of its folder. After a
power cut, anything else may be missing, truncated, or zeroed from some position on. A merge executes instantly but
takes virtual time, and a power cut during that time leaves only a prefix of its syncs done.
"""

import os
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from .disk import SimDisk

Syncs = list[Callable[[], object]]


class RunFiles:
    """Tracks what is durable in the folders. `get_disk` maps a host to the disk whose faults apply to its syncs."""

    def __init__(self, folder: Path, get_disk: Callable[[str], SimDisk]) -> None:
        self.folder = folder
        self._get_disk = get_disk
        self._synced: dict[tuple[int, int], tuple[int, int]] = {}
        self._names: set[tuple[str, int]] = set()
        # By host: the syncs of each merge that is under way. An erasure can merge while a seal or a schema change does.
        self._pending_syncs: dict[str, list[Syncs]] = {}
        self._merging: dict[str, Syncs] = {}

    def begin(self, host: str) -> Syncs:
        """Begin a merge, and return the list that collects its syncs."""
        syncs = self._merging[host] = []
        self._pending_syncs.setdefault(host, []).append(syncs)
        return syncs

    def pause(self, host: str) -> None:
        """Stop collecting syncs for the current merge. Its syncs stay pending, and later ones take effect at once."""
        self._merging.pop(host, None)

    def end(self, host: str, syncs: Syncs) -> None:
        self._merging.pop(host, None)
        self._pending_syncs[host] = [other for other in self._pending_syncs.get(host, []) if other is not syncs]
        for sync in syncs:
            sync()

    @contextmanager
    def patched(self) -> Iterator[None]:
        """Patch `os.fsync` and `os.fdatasync` so that this object sees every sync."""
        real = os.fsync

        def sync(descriptor: int) -> None:
            path = Path(f"/proc/self/fd/{descriptor}").readlink()
            if self.folder in path.parents:
                self._sync(path)
            else:
                real(descriptor)

        with patch("os.fsync", sync), patch("os.fdatasync", sync):
            yield

    def _sync(self, path: Path) -> None:
        host = path.relative_to(self.folder).parts[0]
        disk = self._get_disk(host)
        is_last = disk.count("sync", str(path))
        if disk.sync_error is not None:
            raise disk.sync_error
        if path.is_dir():
            names = {_name(each) for each in path.iterdir()}
            sync = partial(self._names.update, names)
        else:
            sync = partial(self._synced.__setitem__, _inode(path), _content(path))
        if host in self._merging:
            self._merging[host].append(sync)
        else:
            sync()
        disk.cut_power_if(is_last)

    def sync_all(self, host: str) -> None:
        """Make all of a node's files durable, as they are after its disk was written from an image."""
        for path in (self.folder / host).rglob("*"):
            self._names.add(_name(path))
            self._synced[_inode(path)] = _content(path)

    def cut_power(self, host: str, rng: random.Random) -> int:
        """Apply a power cut to a node's folder, and return the number of damaged files and folders."""
        self._merging.pop(host, None)
        syncs = [sync for merge in self._pending_syncs.pop(host, []) for sync in merge]
        for sync in syncs[: rng.randrange(len(syncs) + 1)]:
            sync()
        return self._damage_folder(self.folder / host, rng) if (self.folder / host).is_dir() else 0

    def _damage_folder(self, folder: Path, rng: random.Random) -> int:
        count = 0
        for path in sorted(folder.iterdir()):
            if _name(path) not in self._names and path.parent != self.folder and rng.random() < 0.5:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
                count += 1
            elif path.is_dir():
                count += self._damage_folder(path, rng)
            elif self._synced.get(_inode(path)) != _content(path) and rng.random() < 0.7:
                size, is_zeros = path.stat().st_size, rng.random() < 0.5
                kept_bytes = rng.randrange(size + 1)
                os.truncate(path, kept_bytes)
                if is_zeros:
                    os.truncate(path, size)
                count += 1
            # A name that exists after a restart was read from the disk, so it is durable.
            self._names.update([_name(path)] if path.exists() else [])
        return count


def _inode(path: Path) -> tuple[int, int]:
    found = path.stat()
    return found.st_dev, found.st_ino


def _content(path: Path) -> tuple[int, int]:
    found = path.stat()
    return found.st_size, found.st_mtime_ns


def _name(path: Path) -> tuple[str, int]:
    return str(path), path.stat().st_ino
