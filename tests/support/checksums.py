"""Checksums of the files in a folder that another thread or process is changing."""

import hashlib
from contextlib import suppress
from pathlib import Path

from oscompat.folders import find_paths


def checksums(folder: Path) -> dict[str, str]:
    """Return the SHA-256 of each file by name. A subfolder, such as that of a running merge, maps to ""."""
    found: dict[str, str] = {}
    for path in find_paths(folder):
        with suppress(FileNotFoundError):  # the file was just renamed or deleted
            found[path.name] = "" if path.is_dir() else hashlib.sha256(path.read_bytes()).hexdigest()
    return found
