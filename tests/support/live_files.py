"""Lists and reads the files of a running node, which may delete any file or folder at any time."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from oscompat.folders import find_paths

ATTEMPTS_MAX = 20
T = TypeVar("T")


def list_files(folder: Path, pattern: str = "**/*") -> list[Path]:
    """Return the sorted files that match a glob pattern. `find_paths` also returns folders."""
    return [path for path in find_paths(folder, pattern) if path.is_file()]


def read_files(folder: Path, pattern: str, read: Callable[[Path], T]) -> dict[Path, T]:
    """Read each matching file. If one is gone, the scan restarts, because its contents may now be in another file."""
    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(FileNotFoundError):
            return {path: read(path) for path in list_files(folder, pattern)}
    return {path: read(path) for path in list_files(folder, pattern)}
