"""Redirects listings of log folders, which the product makes by path, to the simulated disk of the running node."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from .process import DIRECTORY
from .worker_threads import get_process_loop


@contextmanager
def simulated_log_folders() -> Iterator[None]:
    real_iterdir = Path.iterdir

    def iterdir(folder: Path) -> Iterator[Path]:
        if not str(folder).startswith(DIRECTORY):
            return real_iterdir(folder)
        return (path for path in map(Path, get_process_loop().disk.paths()) if path.parent == folder)

    def has_data_shards(_assembly: object) -> bool:
        return bool({*get_process_loop().disk.directories()} - {"", DIRECTORY, f"{DIRECTORY}/0"})

    with patch.object(Path, "iterdir", iterdir), patch("timesplit.server.isolation._has_data_shards", has_data_shards):
        yield
