"""Chooses the records for a topic's next upload from one replica's packs and log, and provides them as one pack.

A large pack is uploaded unchanged. Small packs, packs that were mostly uploaded before, and records that are still in
the log are joined in a temporary pack that starts where the last upload ended. The number and size of objects therefore
do not depend on how often the shard is packed or how its packs are merged.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

import anyio
import anyio.to_thread
import numpy as np

from store.errors import DamagedPackError
from store.jobs.pack_job import PackJob, PartitionRows, TopicToPack, WrittenPack
from store.packs.atomic_swap import READY_SUFFIX
from store.packs.format import FAST_LEVEL, verify_frame
from store.packs.names import PackName
from store.packs.reader import PackFile
from store.packs.rewrite import PackRewrite
from store.records.erasures import Erasure
from store.runs.writer import make_folder

from ..errors import OffsetNotAvailableError
from ..files.collector import delete_paths
from ..files.temporary_packs import ROWS_SUFFIX, TemporaryPacks
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .compactor import END_OF_LOG, EligibleBatches

# A pack with this fraction of the target size is uploaded alone, because joining it would write it again.
LARGE_SHARE: Final = 4
# These are not names of packs, so a start deletes the files.
DOWNLOAD_NAME: Final = "object.download"
REWRITE_NAME: Final = "object.rewrite"


class UploadRange(NamedTuple):
    """The half-open offsets of a partition that may be uploaded next."""

    chain: Chain
    first_offset: int
    end_offset: int


class UploadPlan(NamedTuple):
    """The input of one object, whose partitions begin at `starts`.

    `size_bytes` estimates the part that is not uploaded yet. `is_full` means that waiting would add nothing to it, and
    `is_unchanged` that its only pack may be uploaded as it is.
    """

    topic_id: bytes
    starts: dict[int, int]
    packs: Sequence[Path]
    logged: Sequence[EligibleBatches]
    size_bytes: int
    is_full: bool
    is_unchanged: bool


def plan_upload(
    shard: Shard, topic_id: bytes, ranges: Mapping[int, UploadRange], target_bytes: int, *, now_ms: int | None
) -> UploadPlan | None:
    """Choose about `target_bytes` that continue each partition without a gap. With `now_ms`, the log counts too.

    Blocks. Raises OffsetNotAvailableError if nothing can be uploaded because this replica lacks the next records.
    """
    history, starts = shard.history, {partition: one.first_offset for partition, one in ranges.items()}
    logged_from = {partition: one.chain.index.first_offset for partition, one in ranges.items()}
    spans = [(at, one) for at, start in starts.items() for one in history.spans(topic_id, at) if one.end_offset > start]
    sizes, reached = dict(history.files()), dict(starts)
    packs, size_bytes, is_full = list[Path](), 0, False
    for path in sorted({one.path for _, one in spans if one.path in sizes}, key=lambda one: PackName.parse(one.name)):
        if (found := _continue_with(shard, path, ranges, reached)) is None:
            continue
        ends, share = found
        is_large = sizes[path] * share * LARGE_SHARE >= target_bytes
        if is_full := is_large and bool(packs):
            break
        packs.append(path)
        size_bytes, reached = size_bytes + int(sizes[path] * share), ends
        if is_full := is_large or size_bytes >= target_bytes:
            break
    logged: list[EligibleBatches] = []
    for partition, (chain, _, end_offset) in sorted(ranges.items()):
        index = chain.index
        if now_ms is None or is_full or not index.first_offset <= reached[partition] < end_offset:
            continue
        rows = index.columns_before(END_OF_LOG, reached[partition])
        rows = rows[rows[:, 4] <= end_offset]
        if len(rows := rows[: int(np.cumsum(rows[:, 2]).searchsorted(target_bytes - size_bytes)) + 1]):
            arrived = shard.state.clocks.find_arrival_times(rows[:, 0], rows[:, 1], now_ms)
            logged.append(EligibleBatches(partition, np.column_stack([rows, arrived])))
            size_bytes += int(rows[:, 2].sum())
            is_full = size_bytes >= target_bytes
    if packs or logged:
        # A copy above the target size might not fit on the disk.
        is_unchanged = not logged and len(packs) == 1 and size_bytes >= min(sizes[packs[0]] / 2, target_bytes)
        return UploadPlan(topic_id, starts, packs, logged, size_bytes, is_full, is_unchanged)
    for partition, start in starts.items():
        if start < logged_from[partition] and history.find_covered_end(topic_id, partition, start) == start:
            raise OffsetNotAvailableError(
                f"The leader lacks offset {start} of partition {partition}, and uploads must leave no gap. See /health"
                " for damaged files."
            )
    return None


def _continue_with(
    shard: Shard, path: Path, ranges: Mapping[int, UploadRange], reached: Mapping[int, int]
) -> tuple[dict[int, int], float] | None:
    """Return the offsets reached with a pack and its new share, or None if it adds nothing or does not qualify."""
    ends, new_bytes, raw_bytes = dict(reached), 0, 0
    for (_, partition), span in shard.history.list_pack_spans(path):
        raw_bytes += span.raw_bytes
        if partition not in ranges or span.end_offset <= ends[partition]:
            continue
        if span.first_offset > ends[partition] or span.end_offset > ranges[partition].end_offset:
            return None
        new_bytes += span.estimate_bytes(ends[partition], span.end_offset)
        ends[partition] = span.end_offset
    return None if ends == reached else (ends, new_bytes / max(raw_bytes, 1))


def find_arrival_ms(shard: Shard, chain: Chain, offset: int, now_ms: int) -> int:
    """Return when the record at `offset` arrived, or `now_ms` if there is none. Raises: DamagedPackError, OSError."""
    index, newest = chain.index, chain.newest
    if offset < index.first_offset:
        frames = shard.history.locate_frames(newest.topic_id, newest.partition, offset, offset + 1)
        return next((one.head.arrived_ms for one in frames), now_ms)
    if (batch := index.find(offset)) is None:
        return now_ms
    return int(shard.state.clocks.find_arrival_times(np.array([batch.segment]), np.array([batch.position]), now_ms)[0])


class UploadFiles:
    """Turns plans into verified files. One upload at a time may use it."""

    def __init__(
        self,
        run_job: Callable[[PackJob], Awaitable[list[WrittenPack]]],
        get_folder: Callable[[int], Path],
        temporary: TemporaryPacks,
    ) -> None:
        self._temporary = temporary
        self._uploading: set[Path] = set()
        self._run_job = run_job
        self._get_folder = get_folder
        self._limiter = anyio.CapacityLimiter(1)

    @asynccontextmanager
    async def open(self, shard: Shard, plan: UploadPlan, erased: dict[int, list[Erasure]]) -> AsyncGenerator[PackFile]:
        """Provide a pack with the planned records, except those of the open erasures `erased`, by partition.

        Raises: JobError, DamagedPackError, RaftError, OSError, TimeoutError.
        """
        # A damaged object would replace the intact copies of the other replicas.
        if suspects := shard.history.suspects.intersection(plan.packs):
            raise DamagedPackError(f"Pack {min(suspects).name} is damaged, and must be repaired first.")
        if plan.is_unchanged and not erased:
            yield await anyio.to_thread.run_sync(_verify, shard, plan.packs[0], limiter=self._limiter)
            return
        job = self._make_job(shard, plan, erased)
        paths = [Path(job.folder) / one.name for one in (*job.topics, *job.rewrites)]
        try:
            async with self._temporary.reserve(Path(job.folder), [one.name for one in paths]):
                if damaged := [one for written in await self._run_job(job) for one in written.damaged]:
                    partition, offset = damaged[0]
                    raise DamagedPackError(f"The log's batch at offset {offset} of partition {partition} is damaged.")
                self._uploading.update(paths)
                yield await anyio.to_thread.run_sync(PackFile, paths[-1], limiter=self._limiter)
        finally:
            self._uploading.difference_update(paths)
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(delete_paths, paths, limiter=self._limiter)

    async def discard(self, paths: Iterable[Path]) -> None:
        """Delete the temporary packs among `paths` that are being uploaded, so that a stalled PUT delays no erasure."""
        if found := sorted(self._uploading.intersection(one.absolute() for one in paths)):
            await anyio.to_thread.run_sync(delete_paths, found, limiter=self._limiter)

    @asynccontextmanager
    async def reserve_download(self, shard: Shard) -> AsyncGenerator[Path]:
        """Provide a path for a downloaded pack, and delete it and the output of `erase` afterwards. Raises: OSError."""
        folder = self._get_folder(shard.shard_id).absolute()
        await anyio.to_thread.run_sync(make_folder, folder)
        try:
            yield folder / DOWNLOAD_NAME
        finally:
            paths = [folder / name for name in (DOWNLOAD_NAME, REWRITE_NAME, f"{REWRITE_NAME}.new")]
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(delete_paths, paths)

    async def erase(self, topic_id: bytes, download: Path, erased: dict[int, list[Erasure]]) -> PackFile:
        """Copy a downloaded pack without erased records. Raises: JobError, DamagedPackError, OSError, TimeoutError."""
        rewrite = PackRewrite(topic_id, REWRITE_NAME, [download.name], {}, erased=erased)
        await self._run_job(PackJob(folder=str(download.parent), segments={}, topics=[], rewrites=[rewrite]))
        return await anyio.to_thread.run_sync(PackFile, download.with_name(REWRITE_NAME))

    def _make_job(self, shard: Shard, plan: UploadPlan, erased: dict[int, list[Erasure]]) -> PackJob:
        name = f"{PackName(plan.topic_id, shard.applied, shard.applied)}.upload"
        segments: set[int] = {segment for one in plan.logged for segment in np.unique(one.rows[:, 0]).tolist()}
        parts = [PartitionRows.of(*one) for one in plan.logged]
        topics = [TopicToPack(plan.topic_id, f"{name}{ROWS_SUFFIX}", parts)] if parts else []
        inputs = [one.name for one in (*plan.packs, *topics)]
        return PackJob(
            folder=str(self._get_folder(shard.shard_id).absolute()),
            segments={one: str(Path(shard.group.segment_path(one)).absolute()) for one in sorted(segments)},
            topics=topics,
            # This level also gives the job normal CPU priority, because the upload has a deadline.
            level=FAST_LEVEL,
            rewrites=[PackRewrite(plan.topic_id, f"{name}{READY_SUFFIX}", inputs, plan.starts, erased=erased)],
        )


def _verify(shard: Shard, path: Path) -> PackFile:
    """Check a pack's checksums, and have it repaired if one is wrong. Raises: DamagedPackError, OSError."""
    try:
        pack = PackFile(path)
        for row in range(len(pack.footer.heads)):
            verify_frame(pack.footer.head(row), pack.read_stored(row))
    except DamagedPackError:
        shard.history.suspects.add(path)
        raise
    if pack.is_recovered:
        shard.history.suspects.add(path)
        raise DamagedPackError(f"The footer of pack {path.name} is damaged, and must be repaired first.")
    return pack
