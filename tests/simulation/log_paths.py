"""Redirects the code that opens log files by path, outside `raft`, to the simulated disk of the running node."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import msgspec

from sharding.streams.runs.seal_job import _InputLinks
from store.jobs import erasure_search_job
from tests.support.environments import TMPFS
from tests.support.worker_threads import get_process_loop

from .process import DIRECTORY


@contextmanager
def simulated_log_folders() -> Iterator[None]:
    real_iterdir, real_search, real_pin = Path.iterdir, erasure_search_job.run, _InputLinks.pin

    def iterdir(folder: Path) -> Iterator[Path]:
        if not str(folder).startswith(DIRECTORY):
            return real_iterdir(folder)
        return (path for path in map(Path, get_process_loop().disk.paths()) if path.parent == folder)

    def has_data_shards(_assembly: object) -> bool:
        return bool({*get_process_loop().disk.directories()} - {"", DIRECTORY, f"{DIRECTORY}/0"})

    def search(job):
        with tempfile.TemporaryDirectory(dir=TMPFS) as log:
            copies = {segment: f"{log}/{segment}" for segment in job.segments}
            for segment, copy in copies.items():
                Path(copy).write_bytes(get_process_loop().disk.read(job.segments[segment]))
            return real_search(msgspec.structs.replace(job, segments=copies))

    def pin(links: _InputLinks, path: Path) -> str:
        """Copy a segment where the product makes a hard link."""
        if not path.is_relative_to(DIRECTORY):
            return real_pin(links, path)
        with tempfile.NamedTemporaryFile(dir=TMPFS) as copy:
            Path(copy.name).write_bytes(get_process_loop().disk.read(str(path)))
            return real_pin(links, Path(copy.name))

    with (
        patch.object(erasure_search_job, "run", search),
        patch.object(_InputLinks, "pin", pin),
        patch.object(Path, "iterdir", iterdir),
        patch("sharding.erasure.locations.log.find_paths", iterdir),
        patch("timesplit.server.isolation._has_data_shards", has_data_shards),
    ):
        yield
