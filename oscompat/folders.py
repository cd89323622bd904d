"""Lists folders that other threads or processes are changing.

`Path.glob` is unfit for this. It treats an unreadable folder as an empty one, which would end an erasure while its
records are still on disk.
"""

import os
from fnmatch import fnmatchcase
from pathlib import Path


def find_paths(folder: Path, pattern: str = "*") -> list[Path]:
    """Return the sorted paths below a folder that match a glob pattern, in which `**/` is any number of folders.

    A folder that does not exist, or is deleted during the scan, is empty. Blocks. Raises OSError for any other failure.
    """
    return sorted(_match(folder, pattern.split("/")))


def _match(folder: Path, parts: list[str]) -> list[Path]:
    try:
        with os.scandir(folder) as scan:
            entries = list(scan)
    except FileNotFoundError, NotADirectoryError:
        return []
    first, *rest = parts
    if first == "**":
        children = [folder / entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
        return _match(folder, rest) + [path for child in children for path in _match(child, parts)]
    matches = [folder / entry.name for entry in entries if fnmatchcase(entry.name, first)]
    return [path for child in matches for path in _match(child, rest)] if rest else matches
