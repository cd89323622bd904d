"""The patches that let erasure, compaction and retention run in a short simulated history."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path, PurePath
from unittest.mock import patch

import msgspec

from raft.storage.segments import segment_indexes
from sharding.shards.shard import Shard
from sharding.streams.runs import seal_job as merging
from store.jobs import erasure_search_job as search_job

from ..disk import SimDisk
from ..process import DIRECTORY, NodeProcess
from ..worker_threads import get_process_loop

# Background work that runs once a minute or less would make a history hundreds of times as expensive.
INTERVALS = {
    "sharding.cluster.replicas.cleanup.CHECK_INTERVAL_S": 1.0,
    "sharding.erasure.eraser.POLL_MAX_S": 0.5,
    "sharding.erasure.eraser.RETRY_S": 0.5,
    "sharding.packs.compactor.CLOCK_MS": 250,
    "sharding.packs.compactor.LAG_MS_MIN": 100,
    "sharding.packs.compactor.CHECK_INTERVAL_S": 0.5,
    "sharding.packs.packer.SWEEP_S": 1.0,
    "sharding.packs.retention.CHECK_S": 1.0,
    "sharding.shards.shard.CLOCK_MS": 250,
    "sharding.streams.runs.expiry.CHECK_S": 1.0,
    "sharding.streams.runs.merger.CHECK_S": 2.0,
    "sharding.streams.runs.merger.RETRY_MS": 2_000,
    "timesplit.commands.erase.POLL_INTERVAL_S": 0.2,
}


@contextmanager
def short_intervals() -> Iterator[None]:
    with ExitStack() as stack:
        for name, value in INTERVALS.items():
            stack.enter_context(patch(name, value))
        yield


@contextmanager
def logs_on_simulated_disks(processes: Sequence[NodeProcess], folder: Path) -> Iterator[None]:
    """Redirect the places where sealing and erasure open log segments by path to the disk of the running node."""
    real_search, real_hold = search_job.run, merging._InputLinks.pin

    def running_disk() -> SimDisk:
        loop = get_process_loop()
        return next(one.disk for one in processes if one.incarnation is not None and one.incarnation.loop is loop)

    def search(job: search_job.SearchJob) -> list[search_job.ErasureHit]:
        with tempfile.TemporaryDirectory(dir=folder) as log:
            copies = {segment: f"{log}/{segment}" for segment in job.segments}
            for segment, copy in copies.items():
                Path(copy).write_bytes(running_disk().read(job.segments[segment]))
            return real_search(msgspec.structs.replace(job, segments=copies))

    def has_old_files(shard: Shard) -> bool:
        if not (segments := shard.group.segments()):
            return False
        first = segments[0][0]
        directory = PurePath(shard.group.segment_path(first)).parent
        names = [path.name for path in map(PurePath, running_disk().paths()) if path.parent == directory]
        return any(index < first for index in segment_indexes(names))

    def hold(held: merging._InputLinks, path: Path) -> str:
        """Copy a segment where the product makes a hard link."""
        if not path.is_relative_to(DIRECTORY):
            return real_hold(held, path)
        with tempfile.NamedTemporaryFile(dir=folder) as copy:
            Path(copy.name).write_bytes(running_disk().read(str(path)))
            return real_hold(held, Path(copy.name))

    with (
        patch.object(search_job, "run", search),
        patch.object(merging._InputLinks, "pin", hold),
        patch("sharding.erasure.locations.log._has_old_files", has_old_files),
    ):
        yield
