"""A replica's log. It is never rewritten, so its erased records are packed, and their segments are deleted."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread
import numpy as np

from oscompat.folders import find_paths
from raft.storage.segments import segment_indexes
from raft.storage.staged_files import FETCHED_SUFFIX
from store.jobs.erasure_search_job import SearchJob
from store.jobs.pack_job import PartitionRows
from store.model.events import ALL_TIME
from store.records.erasures import cover_times, erasure_end_offset

from ...shards.shard import Shard
from ...shards.shard_state import Chain
from ..context import ErasureContext
from ..job import ErasureJob
from ..phases import Report
from ..status import Erasures

# A segment number above all real ones, which selects all index rows.
END_OF_LOG: Final = (1 << 63) - 1


class LogLocation:
    def __init__(self, context: ErasureContext) -> None:
        self._context = context

    async def search(self, job: ErasureJob) -> Report:
        shard, chains = job.shard, job.chains
        if job.logged is None:
            size_bytes = sum(chain.index.size_bytes for chain in chains.values())
            search, job.logged_from = await anyio.to_thread.run_sync(plan_search, shard, chains, job.erased)
            job.logged = await self._context.packer.search(search, size_bytes)
        hits = [hit for hit in job.logged if chains[hit.partition].index.first_offset <= hit.last_offset]
        job.needs_packing = bool(hits) or _has_unused_segment(shard)
        rows = (chains[hit.partition].index.find(hit.last_offset) for hit in hits)
        if any(one is not None and one.segment == shard.group.segments()[-1][0] for one in rows):
            # Only closed segments can be deleted, and a segment is closed when another entry follows.
            shard.group.close_segment()
            if shard.is_leader:
                shard.append_clock(self._context.now_ms())
        return job.report_hits(hits)

    async def check_segments(self, job: ErasureJob) -> Report:
        # The order of the checks matters: a segment first becomes unused, then a released file, and is then deleted.
        is_unused = _has_unused_segment(job.shard)
        job.has_old_segments = await anyio.to_thread.run_sync(_has_old_files, job.shard)
        return Report(job.list_all_if(is_unused or job.has_old_segments))


def plan_search(shard: Shard, chains: Mapping[int, Chain], erased: Erasures) -> tuple[SearchJob, dict[int, int]]:
    """Also return the first searched offset of each partition, because the log may be truncated before this runs."""
    firsts: dict[int, int] = {}
    logged: list[PartitionRows] = []
    segments: set[int] = set()
    span = cover_times(erased)
    for partition, chain in sorted(chains.items()):
        rows = chain.index.columns_before(END_OF_LOG, 0)
        firsts[partition] = int(rows[0, 3]) if len(rows) else END_OF_LOG
        rows = rows[rows[:, 3] < erasure_end_offset(erased[partition])]
        if span != ALL_TIME:
            least_ms, greatest_ms = rows[:, 5], rows[:, 6]
            rows = rows[(least_ms < span.end_ms) & (span.first_ms <= greatest_ms)]
        segments.update(np.unique(rows[:, 0]).tolist())
        logged.append(PartitionRows.of(partition, np.column_stack([rows, np.zeros(len(rows), np.int64)])))
    paths = {segment: str(Path(shard.group.segment_path(segment)).absolute()) for segment in segments}
    return SearchJob(erased=erased, segments=paths, logged=logged), firsts


def _has_unused_segment(shard: Shard) -> bool:
    """Return whether the log still has a fully packed segment, as after a stop between packing and truncation."""
    firsts = [chain.index.first_segment for chain in shard.state.chains.values()]
    segments = shard.group.segments()
    return bool(segments) and segments[0][0] < min((one for one in firsts if one is not None), default=segments[-1][0])


def _has_old_files(shard: Shard) -> bool:
    """Return whether released segments, or the staged files of a snapshot transfer, are still on disk."""
    segments = shard.group.segments()
    if not segments:
        return False
    first = segments[0][0]
    folder = Path(shard.group.segment_path(first)).parent
    names = [path.name for path in find_paths(folder)]
    return any(one < first for one in segment_indexes(names)) or any(name.endswith(FETCHED_SUFFIX) for name in names)
