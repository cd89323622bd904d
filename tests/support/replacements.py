"""The ways in which another process takes a data directory away from a running node."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path


def make_linked_directory(folder: Path) -> Path:
    """Return the symbolic link `data` to the new directory `real`, to which all of the replacements apply."""
    (folder / "real").mkdir()
    (folder / "data").symlink_to("real")
    return folder / "data"


def list_files(folder: Path) -> dict[str, tuple[int, int, int]]:
    """Return the inode, size and modification time of a folder and of everything in it."""
    paths = [path for parent, _, names in os.walk(folder) for path in (parent, *(f"{parent}/{name}" for name in names))]
    statuses = {os.path.relpath(path, folder): Path(path).stat() for path in paths}
    return {name: (status.st_ino, status.st_size, status.st_mtime_ns) for name, status in statuses.items()}


def _script(text: str) -> Callable[[Path, Path], None]:
    def replace(data: Path, saved: Path) -> None:
        subprocess.run(["/bin/sh", "-ec", text, "sh", saved], cwd=data.parent, check=True)

    return replace


# Each takes the result of `make_linked_directory`, and a copy of it, which it may use up. A directory is moved before
# it is deleted, because `rm` fails if the node creates a file meanwhile.
REPLACEMENTS = {
    "removed": _script("mv real old; rm -rf old || rm -rf old"),
    "renamed": _script("mv real old"),
    "restored": _script('mv real old; mv "$1" real'),
    "refilled": _script('mkdir old; mv real/lock old; mv real/* old; mv "$1"/* real'),
    "hard links": _script("mv real old; mkdir real; ln old/lock real"),
    "symlink": _script('ln -sfn "$1" data'),
}
