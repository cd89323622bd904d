"""Moves the older part of each shard's log into packs, and then truncates the log.

A log keeps its newest entries for restarts and followers. When it is long enough, a worker process copies the older
batches into packs, one per topic. The packs are verified, durable and in the shard's history before the offset index
drops the batches, and a checkpoint makes that durable before a segment is deleted. After a crash at any point, either
the work is repeated, or the log and the packs both have the same bytes.

A quiet log would need months to become long enough, while its offset indexes and checkpoints grow with every batch. Its
segments are therefore closed after a day, and packed a day later.
"""

import asyncio
import logging
import shutil
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise, takewhile
from pathlib import Path
from typing import Final
from uuid import UUID

import anyio
import anyio.to_thread
import numpy as np

from oscompat.folders import find_paths
from raft.errors import InstallFailedError, RaftError
from raft.interfaces import GroupId, Index, NodeId
from raft.tasks import start_service
from store.errors import DamagedPackError, JobError, PackError
from store.jobs import erasure_search_job as search_job
from store.jobs.erasure_search_job import ErasureHit, SearchJob
from store.jobs.pack_job import BLOCK_ROWS, PackJob, PartitionRows, RowBlock, TopicToPack, WrittenPack
from store.packs.atomic_swap import INTENT_SUFFIX, READY_SUFFIX, finish_swaps
from store.packs.directory import PackCache, PackHistory
from store.packs.format import DEFAULT_LEVEL, FAST_LEVEL
from store.packs.names import PACK_SUFFIX, PackName
from store.records.offset_index import OffsetIndex
from store.runs.writer import sync_folder
from store.worker import NICE

from ..errors import ShardingError
from ..files.temporary_packs import TemporaryPacks
from ..runtime.rpc import Rpc
from ..runtime.subprocess_jobs import run_in_subprocess
from ..shards.pack_reads import iter_unpacked
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from ..topics.configs import is_compacted
from .compactor import PackRewriter
from .transfer import PackTransfer
from .upload_files import UploadFiles

MIB: Final = 1 << 20
CATALOG_GROUP: Final = 0
SWEEP_S: Final = 60.0
# How long packing waits for retention, which needs a round trip to the catalog and the shard for each partition that it
# truncates.
EXPIRE_S: Final = 10.0
# A log of this multiple of its target size means that records arrive faster than they are packed.
BACKLOG_FACTOR: Final = 2
# An entry is old once the log has continued for this long, with this many `Clock` commands. A jump of the clock or a
# pause in the writes has not made the log any longer.
OLD_AFTER_MS: Final = 86_400_000
OLD_AFTER_CLOCKS: Final = 24
# A search of up to this size runs in a thread, because it finishes before a process would have started.
SHORT_SEARCH_BYTES: Final = 4 * MIB

PackRunner = Callable[[PackJob], Awaitable[list[WrittenPack]]]
Key = tuple[bytes, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class PackingSettings:
    """Settings for packing. `folder` has one subfolder of packs for each shard.

    A log that reaches `log_bytes_max` is truncated to about `log_keep_bytes`, by at most `job_bytes_max` per job. Until
    it reaches `log_held_bytes`, entries that lagging replicas need are kept. A failed job is retried after `retry_ms`.
    If `run_pack` is None, each job runs in its own process.
    """

    folder: Path
    log_bytes_max: int = 512 * MIB
    log_keep_bytes: int = 256 * MIB
    job_bytes_max: int = 256 * MIB
    log_held_bytes: int = 2048 * MIB
    check_ms: int = 1_000
    retry_ms: int = 10_000
    timeout_ms: int = 600_000
    run_pack: PackRunner | None = None


class Packer:
    """Runs the task that packs logs, one shard at a time, and manages the pack histories of all shards of a node."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        shards: Mapping[int, Shard],
        catalog: Shard,
        settings: PackingSettings,
        *,
        cache: PackCache,
        expire: Callable[[Shard], Awaitable[None]],
        free_end: Callable[[bytes, int], int | None],
        rpc: Rpc,
        get_configs: Callable[[bytes], Mapping[str, str] | None],
        find_unsent_offset: Callable[[Chain], int | None],
        is_held: Callable[[bytes], bool],
        on_compacted: Callable[[bytes], None],
        must_wait: Callable[[Shard], bool],
        now_ms: Callable[[], int],
        limiter: anyio.CapacityLimiter,
        logger: logging.Logger,
    ) -> None:
        """Create the packer for `shards`, the shards that are currently open on this node.

        The log of `catalog` has no records, so it is only truncated. `expire` applies retention to a shard, so that
        expired records need not be packed. `free_end(topic_id, partition)` returns the offset from which this node must
        keep records even below the log start, or None if there is no such offset. `get_configs`,
        `find_unsent_offset`, `is_held` and `on_compacted` are passed to `PackRewriter`. A shard is not packed while it
        `must_wait`.
        """
        self._shards = shards
        self._catalog = catalog
        self._temporary = TemporaryPacks()
        self._transfer = (
            None
            if rpc.is_standalone
            else PackTransfer(
                shards,
                rpc,
                self._get_folder,
                is_compacted=lambda topic_id: is_compacted(get_configs(topic_id) or {}),
                is_loaded=self.is_loaded,
                list_evicted=self._list_evicted,
                temporary=self._temporary,
                limiter=limiter,
                logger=logger,
            )
        )
        self._settings = settings
        self._expire = expire
        self._free_end = free_end
        self._must_wait = must_wait
        self._now_ms = now_ms
        self._limiter = limiter
        self._logger = logger
        self._loaded: set[Shard] = set()
        self._ready: set[Shard] = set()
        self.rewriter = PackRewriter(
            lambda: [shard for shard in self._shards.values() if shard in self._ready],
            get_configs,
            self._run_job,
            self._get_folder,
            temporary=self._temporary,
            kept_from=self._kept_from,
            find_unsent_offset=find_unsent_offset,
            is_held=is_held,
            on_compacted=on_compacted,
            now_ms=now_ms,
            limiter=anyio.CapacityLimiter(1),
            logger=logger,
        )
        self.upload_files = UploadFiles(self._run_job, self._get_folder, self._temporary)
        # Shards whose logs contain erased records, which must be removed from disk soon.
        self.urgent: set[Shard] = set()
        self._due_segments: dict[Shard, int] = {}
        self.cache = cache
        self.caches = self.cache.packs, self.cache.frames
        self._pending_deletion: set[Path] = set()
        self._pending_eviction: set[Path] = set()
        self._normal_settings = settings
        self._swept_s = -SWEEP_S
        self._task: asyncio.Task[None] | None = None

    async def load(self) -> None:
        """Load the existing packs so that they can be read, without starting to change them."""
        await self._load_new()

    def start(self) -> None:
        self._task = start_service("pack logs", self._run)
        self.rewriter.start()

    async def close(self) -> None:
        await self.rewriter.close()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def hurry(self, job_bytes_max: int | None) -> None:
        """Switch to urgent mode: pack all applied entries, `job_bytes_max` per job, and delete dead packs promptly.

        This is used when disk space or memory is short. None returns to the normal settings.
        """
        self._settings = self._normal_settings
        if job_bytes_max is not None:
            at_once = min(job_bytes_max, self._normal_settings.job_bytes_max)
            self._settings = replace(self._normal_settings, log_bytes_max=0, log_keep_bytes=0, job_bytes_max=at_once)

    def pack_through(self, shard: Shard, segment: int) -> None:
        """Have a shard's log packed and truncated past a closed segment, however short the log is."""
        self._due_segments[shard] = max(segment, self._due_segments.get(shard, segment))

    async def _run(self) -> None:
        """Run one job per shard in turn, so that a busy shard delays neither the others nor the sweep."""
        retry_s: dict[Shard, float] = {}
        while True:
            await self._load_new()
            retry_s = {shard: at_s for shard, at_s in retry_s.items() if anyio.current_time() < at_s}
            has_packed = False
            for shard in [one for one in (self._catalog, *self._shards.values()) if one not in retry_s]:
                try:
                    has_packed |= await self.pack_if_due(shard)
                except (JobError, DamagedPackError, RaftError, ShardingError, OSError, TimeoutError) as error:
                    # The log is not truncated. The cause may be a full disk, for example.
                    self._logger.warning("Cannot pack the log of shard %d yet; will retry: %s", shard.shard_id, error)
                    retry_s[shard] = anyio.current_time() + self._settings.retry_ms / 1000
                except Exception:
                    self._logger.exception("Unexpected error while packing the log of shard %d.", shard.shard_id)
                    retry_s[shard] = anyio.current_time() + self._settings.retry_ms / 1000
            check_s, is_hurried = self._settings.check_ms / 1000, self._settings is not self._normal_settings
            if anyio.current_time() >= self._swept_s + (check_s if is_hurried else SWEEP_S):
                await self._sweep()
                self._swept_s = anyio.current_time()
            await anyio.sleep(0 if has_packed else check_s)

    async def on_installing(self, group_id: GroupId, leader: NodeId) -> None:
        """Fetch the leader's packs before its snapshot, whose log starts later, replaces a shard's local log.

        Raises: InstallFailedError.
        """
        if self._transfer is None or group_id == CATALOG_GROUP:
            return
        if (shard := self._shards.get(group_id)) is None:
            raise InstallFailedError(f"Shard {group_id} is not open on this node yet.")
        await self._load_new()
        await self._transfer.fetch_missing(shard, leader)

    def is_loaded(self, shard: Shard) -> bool:
        return shard in self._ready

    def is_fetching(self, shard: Shard) -> bool:
        """Return whether packs of the shard are being copied from another node. They may predate recent changes."""
        return self._transfer is not None and self._transfer.incoming[shard.shard_id] > 0

    async def replace_pack(self, shard: Shard, source: NodeId, damaged: Path) -> bool:
        """Replace a damaged pack of a compacted topic with the packs of node `source`. Return whether that happened."""
        return self._transfer is not None and await self._transfer.replace(shard, source, damaged)

    # Loading and listing packs.

    async def _load_new(self) -> None:
        self._loaded &= {*self._shards.values()}
        self._ready &= self._loaded
        self._due_segments = {shard: one for shard, one in self._due_segments.items() if shard in self._loaded}
        for shard in [one for one in self._shards.values() if one not in self._loaded]:
            self._loaded.add(shard)
            await anyio.to_thread.run_sync(self._load, shard.shard_id, shard.history, limiter=self._limiter)
            self._ready.add(shard)

    def _load(self, shard_id: int, history: PackHistory) -> None:
        folder = self._get_folder(shard_id)
        if not folder.is_dir():
            return
        try:
            finish_swaps(folder)
        except PackError:
            self._logger.exception("Cannot finish an interrupted pack swap, because its list of packs is unreadable.")
        for path in sorted(folder.iterdir()):
            if not path.name.endswith(PACK_SUFFIX):
                path.unlink()
                continue
            try:
                history.add(PackName.parse(path.name).topic_id, path)
            except DamagedPackError, ValueError:
                self._logger.exception("Skipping the unreadable pack %s.", path)

    async def remove(self, shard_id: int) -> None:
        """Delete all packs of a shard that has moved off this node. Raises: OSError."""
        if (folder := self._get_folder(shard_id)).exists():
            await anyio.to_thread.run_sync(shutil.rmtree, folder, limiter=self._limiter)

    async def has_files(self, shard_id: int) -> bool:
        """Return whether this node stores any pack of a shard, open or not. Raises: OSError."""
        return bool(await anyio.to_thread.run_sync(find_paths, self._get_folder(shard_id), limiter=self._limiter))

    async def list_topic_ids(self) -> set[bytes]:
        """List the topics that have a pack or a temporary file in any shard's folder. Raises: OSError."""

        def list_ids() -> set[bytes]:
            found = set[bytes]()
            for name in {path.name.partition(".")[0] for path in find_paths(self._settings.folder, "*/*")}:
                with suppress(ValueError):  # Not a topic's file.
                    found.add(UUID(name).bytes)
            return found

        return await anyio.to_thread.run_sync(list_ids, limiter=self._limiter)

    async def remove_topics(self, topic_ids: Collection[bytes]) -> None:
        """Delete all files of deleted topics that no log has any more, even unreadable ones. Raises: OSError."""
        names = {str(UUID(bytes=one)) for one in topic_ids}
        for shard in [one for one in self._shards.values() if names and one in self._ready]:
            async with self._temporary.swap_lock:
                folder = self._get_folder(shard.shard_id)
                for path in await anyio.to_thread.run_sync(find_paths, folder, limiter=self._limiter):
                    if path.name.partition(".")[0] in names:
                        shard.history.remove(path)
                        await anyio.to_thread.run_sync(partial(path.unlink, missing_ok=True), limiter=self._limiter)

    async def list_stored(self, shard_id: int, topic_id: bytes) -> Sequence[Path]:
        """List a topic's packs on the disk, loaded or not. Raises: OSError."""
        folder, pattern = self._get_folder(shard_id), f"{UUID(bytes=topic_id)}.*{PACK_SUFFIX}"
        return await anyio.to_thread.run_sync(find_paths, folder, pattern, limiter=self._limiter)

    async def unlisted_files(self, shard: Shard, topic_id: bytes) -> set[Path]:
        """List a topic's files that the history lacks: temporary files and unreadable packs. Raises: OSError."""
        folder, pattern = self._get_folder(shard.shard_id), f"{UUID(bytes=topic_id)}.*"
        found = await anyio.to_thread.run_sync(find_paths, folder, pattern, limiter=self._limiter)
        return {path for path in found if INTENT_SUFFIX not in path.suffixes} - {
            path for path, _ in shard.history.files()
        }

    async def delete_leftovers(self, shard: Shard) -> None:
        """Delete those of the `unlisted_files` that a failed job or copy has left. Raises: OSError."""
        await self._temporary.collect(self._get_folder(shard.shard_id))

    def _get_folder(self, shard_id: int) -> Path:
        return self._settings.folder / str(shard_id)

    # Packing.

    async def pack_if_due(self, shard: Shard) -> bool:
        """Pack and truncate the oldest part of a shard's log if it is long or old enough. Return whether it was.

        Raises: JobError, DamagedPackError, RaftError, OSError, TimeoutError.
        """
        if shard.group.is_stopped or self._must_wait(shard):
            return False
        if (old := _find_old_segment(shard)) is not None and old == shard.group.segments()[-1][0]:
            shard.group.close_segment()
        settings = self._settings
        if shard in self.urgent or (
            shard in self._due_segments and shard.group.segments()[0][0] <= self._due_segments[shard]
        ):
            settings = replace(settings, log_bytes_max=0, log_keep_bytes=0)
        if self._find_new_start(shard, settings) is None:
            return False
        if settings is self._normal_settings:
            with anyio.move_on_after(EXPIRE_S):
                await self._expire(shard)
        # Compute the boundary again, because a snapshot with different segment boundaries may have replaced the log
        # during the wait.
        if shard.group.is_stopped or (new_start := self._find_new_start(shard, settings)) is None:
            return False
        chains = dict(shard.state.chains)
        indexes = {key: chain.index for key, chain in chains.items()}
        level = FAST_LEVEL if self._has_backlog(shard) else DEFAULT_LEVEL
        # Looking up a topic's sealed offsets may create its live index, which only the event loop may do.
        kept = {key: (chain, self._kept_from(key, chain)) for key, chain in chains.items()}
        job = await anyio.to_thread.run_sync(
            self._make_job, shard, kept, new_start, self._now_ms(), level, limiter=self._limiter
        )
        if job.topics:
            async with self._temporary.reserve(Path(job.folder), [one.name for one in job.topics]):
                written = await self._run_job(job, is_urgent=shard.disk_allowance.remaining_bytes < 0)
                async with self._temporary.swap_lock:
                    await anyio.to_thread.run_sync(self._publish, shard, written, limiter=self._limiter)
        await self._truncate_log(shard, chains, indexes, new_start)
        return True

    def _find_new_start(self, shard: Shard, settings: PackingSettings) -> int | None:
        if (job_bytes_max := shard.disk_allowance.job_bytes_max) < settings.job_bytes_max:
            settings = replace(settings, job_bytes_max=job_bytes_max)
        # The log always keeps its last applied entry, so packing that one would be repeated without end.
        segments, releasable = shard.group.segments(), min(self._find_releasable_index(shard), shard.group.applied - 1)
        new_start = find_new_log_start(segments, releasable, settings)
        if new_start is None and (old := _find_old_segment(shard)) is not None:
            any_size = replace(settings, log_bytes_max=0, log_keep_bytes=0)
            return find_new_log_start(segments, min(releasable, old - 1), any_size)
        return new_start

    def _find_releasable_index(self, shard: Shard) -> int:
        """Return the last log index that, as far as this node knows, no replica needs from the log.

        A leader keeps entries for live followers until its log reaches `log_held_bytes`.
        """
        group = shard.group
        if sum(size for _, size in group.segments()) >= self._settings.log_held_bytes:
            return group.applied
        return min([group.applied, *(one.match for one in group.progress() if one.is_live)])

    def _has_backlog(self, shard: Shard) -> bool:
        """Return whether the log is too long because packing is slow, rather than because a follower lags."""
        free = self._find_releasable_index(shard)
        free_bytes = sum(size for first, size in shard.group.segments() if first <= free)
        return free_bytes >= BACKLOG_FACTOR * self._normal_settings.log_bytes_max

    def _make_job(
        self, shard: Shard, kept: Mapping[Key, tuple[Chain, int]], new_start: int, now_ms: int, level: int
    ) -> PackJob:
        """Build the job that packs all batches before segment `new_start` that are still needed and not packed yet.

        `kept` has each partition's chain and the first offset that is needed.
        """
        clocks = shard.state.clocks
        topics: dict[bytes, list[PartitionRows]] = {}
        segments: set[int] = set()
        for (topic_id, partition), (chain, kept_from) in sorted(kept.items()):
            key = topic_id, partition
            blocks: list[RowBlock] = []
            for rows in iter_unpacked(shard.history, key, chain.index, new_start, kept_from, rows_max=BLOCK_ROWS):
                arrived = clocks.find_arrival_times(rows[:, 0], rows[:, 1], now_ms)
                blocks.append(RowBlock.of(np.column_stack([rows, arrived])))
                segments.update(np.unique(rows[:, 0]).tolist())
            if blocks:
                topics.setdefault(topic_id, []).append(PartitionRows(partition, blocks))
        first = min(segments, default=0)
        return PackJob(
            folder=str(self._get_folder(shard.shard_id).absolute()),
            segments={segment: str(Path(shard.group.segment_path(segment)).absolute()) for segment in segments},
            topics=[
                TopicToPack(one, f"{PackName(one, first, new_start - 1)}{READY_SUFFIX}", parts)
                for one, parts in topics.items()
            ],
            level=level,
        )

    async def _run_job(self, job: PackJob, *, is_urgent: bool = False) -> list[WrittenPack]:
        if self._settings.run_pack is not None:
            return await self._settings.run_pack(job)
        # An urgent job runs at normal CPU priority.
        nice = 0 if is_urgent or job.level == FAST_LEVEL else NICE
        return await run_in_subprocess(job, list[WrittenPack], self._settings.timeout_ms, nice=nice)

    async def search(self, job: SearchJob, size_bytes: int) -> list[ErasureHit]:
        """Run a search for erased records, in a thread if `size_bytes` is small and otherwise in a process.

        Raises: JobError, TimeoutError, OSError.
        """
        if size_bytes <= SHORT_SEARCH_BYTES:
            return await anyio.to_thread.run_sync(search_job.run, job, limiter=self._limiter)
        return await run_in_subprocess(job, list[ErasureHit], self._settings.timeout_ms)

    def _publish(self, shard: Shard, written: Sequence[WrittenPack]) -> None:
        """Give a job's output files their final names and add them to the shard's history.

        Until then they are not packs, so the output of a failed job is never loaded at the next start.
        """
        for one in written:
            path = self._publish_pack(shard, one)
            if one.damaged:
                shard.history.suspects.add(path)
            for partition, base_offset in one.damaged:
                self._logger.error(
                    "Topic %s, partition %d: the batch at offset %d is corrupt in the log, and was packed unchanged.",
                    *(UUID(bytes=one.topic_id), partition, base_offset),
                )
        if written:
            sync_folder(self._get_folder(shard.shard_id))

    def _publish_pack(self, shard: Shard, written: WrittenPack) -> Path:
        ready = self._get_folder(shard.shard_id) / written.name
        name = PackName.parse(written.name.removesuffix(READY_SUFFIX))
        while (path := ready.with_name(str(name))).exists():
            # The existing pack has a different part of the same entries.
            name = name._replace(version=name.version + 1)
        ready.rename(path)
        try:
            shard.history.add(written.topic_id, path)
        except BaseException:
            path.unlink()
            raise
        return path

    async def _truncate_log(
        self, shard: Shard, chains: Mapping[Key, Chain], indexes: Mapping[Key, OffsetIndex], new_start: int
    ) -> None:
        """Truncate the log and its offset `indexes` before segment `new_start`. Packs must have that part durably."""
        before = {key: index for key, index in indexes.items() if _begins_before(index, new_start)}

        def tails() -> dict[Key, OffsetIndex]:
            return {key: index.tail(new_start) for key, index in before.items()}

        found = await anyio.to_thread.run_sync(tails, limiter=self._limiter)
        if any(chains[key].index is not index for key, index in indexes.items()):
            # A snapshot with different segment boundaries has replaced the log meanwhile.
            return
        for key, tail in found.items():
            tail.catch_up(before[key])
            chains[key].index = tail
        shard.state.clocks = shard.state.clocks.drop_before(new_start)
        shard.group.release_before(Index(new_start))
        shard.save_checkpoint()

    # Deleting unneeded packs.

    async def _sweep(self) -> None:
        """Delete leftovers, the packs of deleted topics, and packs that are entirely below the retained offsets.

        A pack is deleted one sweep after it is found, so that no checkpoint depends on it any more.
        """
        for folder in sorted(self._temporary.changed):
            await self._temporary.collect(folder)
        pending, self._pending_deletion = self._pending_deletion, set[Path]()
        for shard in tuple(self._shards.values()):
            async with self._temporary.swap_lock:
                present = {topic_id for topic_id, _ in shard.state.chains}
                dead = {path for path, _ in shard.history.files() if self._is_dead(shard, present, path)}
                for path in dead & pending:
                    shard.history.remove(path)
                    await anyio.to_thread.run_sync(path.unlink, limiter=self._limiter)
            if (found := dead - pending) and not shard.group.is_stopped:
                self._pending_deletion |= found
                shard.save_checkpoint()

    async def delete_evicted(self) -> None:
        """Delete the packs below the local starts that the previous call has found, as `_sweep` does. Raises: OSError.

        It runs in a separate task, because a busy shard is packed without a pause, and packing needs the space.
        """
        pending, self._pending_eviction = self._pending_eviction, set[Path]()
        for shard in [one for one in self._shards.values() if one in self._ready]:
            if not self._list_evicted(shard):
                continue
            async with self._temporary.swap_lock:
                evicted = self._list_evicted(shard)
                for path in sorted(evicted & pending):
                    shard.history.remove(path)
                    await anyio.to_thread.run_sync(path.unlink, limiter=self._limiter)
            if (found := evicted - pending) and not shard.group.is_stopped:
                self._pending_eviction |= found
                shard.save_checkpoint()

    def _list_evicted(self, shard: Shard) -> set[Path]:
        chains, history = shard.state.chains, shard.history
        paths = {
            span.path
            for key, chain in chains.items()
            if chain.local_start
            for span in takewhile(lambda one, end=chain.local_start: one.first_offset < end, history.spans(*key))
        }

        def is_evicted(path: Path) -> bool:
            ranges = history.ranges(path)
            return bool(ranges) and all(
                key in chains and end <= self._kept_from(key, chains[key]) for key, _, end in ranges
            )

        return set(filter(is_evicted, paths))

    def _is_dead(self, shard: Shard, present: Collection[bytes], path: Path) -> bool:
        """Return whether a pack is no longer needed. `present` has the ids of the shard's topics."""
        chains, name = shard.state.chains, PackName.parse(path.name)
        if name.topic_id in present:
            return all(
                key in chains and end <= self._kept_from(key, chains[key]) for key, end in shard.history.ends(path)
            )
        # A topic exists before its first record is applied, so an absent topic with applied entries was deleted.
        return name.last_entry <= shard.applied

    def _kept_from(self, key: Key, chain: Chain) -> int:
        free, retained = self._free_end(*key), chain.newest.retained_from
        return max(chain.local_start, retained if free is None else min(free, retained))


def find_new_log_start(segments: Sequence[tuple[int, int]], applied: int, settings: PackingSettings) -> int | None:
    """Return the first segment that a log keeps after packing, or None if nothing is to be packed yet.

    `segments` lists (first index, bytes). Entries after `applied` are never packed.
    """
    total = sum(size for _, size in segments)
    if total < settings.log_bytes_max:
        return None
    new_start, packed = None, 0
    for (_, size), (following, _) in pairwise(segments):
        packed += size
        is_enough = new_start is not None and packed > settings.job_bytes_max
        if is_enough or following > applied + 1 or total - packed < settings.log_keep_bytes:
            break
        new_start = following
    return new_start


def _find_old_segment(shard: Shard) -> int | None:
    return shard.state.clocks.find_old_segment(OLD_AFTER_MS, OLD_AFTER_CLOCKS)


def _begins_before(index: OffsetIndex, segment: int) -> bool:
    first = index.first_segment
    return first is not None and first < segment
