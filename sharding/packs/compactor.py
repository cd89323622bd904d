"""Pack rewriting: log compaction, merging of small packs, and removal of deleted and erased records.

Each replica rewrites its own packs, in worker processes separate from those that pack its logs. A job turns several
packs of one topic into one. The new pack is verified and durable before the old ones are deleted
(`store.packs.atomic_swap`), and a reader of an old pack retries.

A compacted topic has one pack per shard. Records are *eligible* for compaction once they are older than the compaction
lag. When packs and log together have enough eligible, uncompacted (*dirty*) bytes, one job packs the log's part early
and compacts everything. From then on reads use the pack, even if the log still has those records
(`Shard.first_log_offset`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import anyio
import anyio.to_thread
import msgspec
import numpy as np

from oscompat.futures import wait_shielded
from raft.tasks import start_awaited, start_service
from store.errors import DamagedPackError, JobError
from store.jobs.pack_job import PackJob, PartitionRows, TopicToPack, WrittenPack
from store.model.blocks import Int64Array
from store.packs.atomic_swap import READY_SUFFIX, swap
from store.packs.compaction import CompactionPolicy
from store.packs.directory import PackHistory
from store.packs.format import NEVER, PackFooter
from store.packs.names import PackName
from store.packs.rewrite import PackRewrite
from store.packs.writer import FRAME_SPAN_MS
from store.records.erasures import Erasure

from ..files.temporary_packs import ROWS_SUFFIX, TemporaryPacks
from ..shards.disk_allowance import UNBOUNDED
from ..shards.pack_reads import find_unpacked
from ..shards.shard import CLOCK_MS, Shard
from ..shards.shard_state import Chain
from ..topics.configs import get_config, get_int_config, is_compacted, is_tiered, is_uploaded

MIB: Final = 1 << 20
CHECK_INTERVAL_S: Final = 10.0
MERGED_COUNT: Final = 8
# The size up to which packs are merged with remote storage, so that eviction frees space in small steps.
TIERED_PACK_BYTES: Final = 64 * MIB
# The dirty ratio is considered only from this many dirty bytes on.
DIRTY_BYTES_MIN: Final = MIB
# A consumer that lags by less than this sees every record.
LAG_MS_MIN: Final = 60_000
# A segment number above all real ones, which selects all index rows.
END_OF_LOG: Final = (1 << 63) - 1
FOREVER_MS: Final = (1 << 62) - 1


class RewriteRules(NamedTuple):
    """The topic settings that control pack rewriting.

    `span_ms` limits the range of arrival times in one frame, because retention deletes only entire frames.
    """

    pack_bytes_max: int
    is_compacted: bool
    is_uploaded: bool
    lag_ms: int
    lag_ms_max: int
    dirty_ratio: float
    tombstones_ms: int
    span_ms: int

    @staticmethod
    def of(configs: Mapping[str, str]) -> "RewriteRules":
        segment_bytes = get_int_config(configs, "segment.bytes")
        return RewriteRules(
            pack_bytes_max=min(segment_bytes, TIERED_PACK_BYTES) if is_tiered(configs) else segment_bytes,
            is_compacted=is_compacted(configs),
            is_uploaded=is_uploaded(configs),
            lag_ms=max(LAG_MS_MIN, get_int_config(configs, "min.compaction.lag.ms")),
            lag_ms_max=get_int_config(configs, "max.compaction.lag.ms"),
            dirty_ratio=float(get_config(configs, "min.cleanable.dirty.ratio")),
            tombstones_ms=get_int_config(configs, "delete.retention.ms"),
            span_ms=FRAME_SPAN_MS if "delete" in get_config(configs, "cleanup.policy") else FOREVER_MS,
        )


class PackInfo(NamedTuple):
    """A pack file. Packs sort by name, which is also their order in the log."""

    name: PackName
    path: Path
    size_bytes: int


class CompactionBytes(NamedTuple):
    """The bytes, as produced, that are already compacted (`clean`) and eligible for compaction (`dirty`).

    `oldest_ms` is the arrival time of the oldest dirty record.
    """

    clean: int
    dirty: int
    oldest_ms: int


class EligibleBatches(NamedTuple):
    """A partition's batches that are eligible for compaction but not packed yet.

    `rows` has the layout `pack_job.ROW`.
    """

    partition: int
    rows: Int64Array


class RewritePlan(NamedTuple):
    """The inputs of one new pack. If `cleaning` is None, only records below the log starts are dropped.

    `seen` has the dirty bytes and each partition's last stable offset, so that an identical compaction is not repeated.
    """

    packs: Sequence[PackInfo]
    eligible: Sequence[EligibleBatches] = ()
    cleaning: CompactionPolicy | None = None
    seen: tuple[int, ...] = ()


class PackRewriter:
    """Runs the task that compacts and merges packs.

    `shards` returns the shards whose packs are loaded. `get_configs` returns a topic's settings, or None if it was
    deleted. `temporary` protects the files of a job until they are packs. `kept_from` returns the offset below which a
    partition's records are no longer needed, and `find_unsent_offset` the one from which edge sync still needs them.
    A topic is not compacted while it `is_held`. `on_compacted` is called with the topic's id after a compaction.
    """

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        shards: Callable[[], Sequence[Shard]],
        get_configs: Callable[[bytes], Mapping[str, str] | None],
        run_job: Callable[[PackJob], Awaitable[list[WrittenPack]]],
        get_folder: Callable[[int], Path],
        *,
        temporary: TemporaryPacks,
        kept_from: Callable[[tuple[bytes, int], Chain], int],
        find_unsent_offset: Callable[[Chain], int | None],
        is_held: Callable[[bytes], bool],
        on_compacted: Callable[[bytes], None],
        now_ms: Callable[[], int],
        limiter: anyio.CapacityLimiter,
        logger: logging.Logger,
    ) -> None:
        self._shards = shards
        self._get_configs = get_configs
        self._run_job = run_job
        self._get_folder = get_folder
        self._temporary = temporary
        self._kept_from = kept_from
        self._find_unsent_offset = find_unsent_offset
        self._is_held = is_held
        self._on_compacted = on_compacted
        self._now_ms = now_ms
        self._limiter = limiter
        self._logger = logger
        self._rewrite_lock = anyio.Lock()
        # The `RewritePlan.seen` of the last compaction, by shard id and topic id.
        self._seen: dict[tuple[int, bytes], tuple[int, ...]] = {}
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = start_service("rewrite packs", self._run)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        while True:
            await anyio.sleep(CHECK_INTERVAL_S)
            await self.rewrite_due()

    async def rewrite_due(self) -> None:
        """Run at most one due compaction or merge for each topic of each shard."""
        self._seen = {key: one for key, one in self._seen.items() if self._get_configs(key[1]) is not None}
        for shard in self._shards():
            packs = _packs_by_topic(shard.history)
            partitions: dict[bytes, list[int]] = {}
            for topic_id, partition in shard.state.chains:
                partitions.setdefault(topic_id, []).append(partition)
            for topic_id in sorted(partitions):
                if (configs := self._get_configs(topic_id)) is None or shard.group.is_stopped:
                    continue
                if topic_id not in packs and not is_compacted(configs):
                    continue
                try:
                    async with self._rewrite_lock:
                        keys = [(topic_id, partition) for partition in partitions[topic_id]]
                        await self._rewrite_if_due(shard, keys, RewriteRules.of(configs), packs.get(topic_id, []))
                except (JobError, DamagedPackError, OSError, TimeoutError) as error:
                    # The old packs stay. For example, a segment was released during the job, or the disk is full.
                    self._logger.warning(
                        "Cannot rewrite the packs of topic %s yet; will retry: %s", topic_id.hex(), error
                    )
                except Exception:
                    self._logger.exception("Unexpected error while rewriting the packs of topic %s.", topic_id.hex())

    async def erase(self, shard: Shard, topic_id: bytes, path: Path, erased: dict[int, list[Erasure]]) -> None:
        """Replace a pack with a copy that omits the records of `erased`, which is keyed by partition.

        Do nothing if the pack no longer exists.

        Raises: JobError, DamagedPackError, OSError, TimeoutError.
        """
        async with self._rewrite_lock:
            pack = next((one for one in _packs_by_topic(shard.history).get(topic_id, ()) if one.path == path), None)
            if pack is None:
                return
            starts = {
                key[1]: self._kept_from(key, chain) for key, chain in shard.state.chains.items() if key[0] == topic_id
            }
            job = self._make_job(shard, topic_id, RewritePlan([pack]), starts, FRAME_SPAN_MS, shard.applied)
            rewrites = [msgspec.structs.replace(one, erased=erased) for one in job.rewrites]
            job = msgspec.structs.replace(job, rewrites=rewrites)
            await self._rewrite(shard, job, "rewritten without erased records")

    async def _rewrite_if_due(
        self, shard: Shard, keys: Sequence[tuple[bytes, int]], rules: RewriteRules, packs: Sequence[PackInfo]
    ) -> None:
        """Compact or merge a topic's packs if that is due. `keys` lists the topic's partitions in this shard."""
        topic_id, known = keys[0][0], shard.state.chains
        chains = {key[1]: known[key] for key in keys if key in known}
        starts = {partition: self._kept_from((topic_id, partition), chain) for partition, chain in chains.items()}
        unsent = {at: end for at, chain in chains.items() if (end := self._find_unsent_offset(chain)) is not None}
        now_ms, applied = self._now_ms(), shard.applied
        seen = self._seen.get((shard.shard_id, topic_id), ())
        spare_bytes, merged_bytes = shard.disk_allowance.claimable_bytes, 0
        may_compact = rules.is_compacted and not self._is_held(topic_id)

        def plan_job() -> PackJob | None:
            nonlocal seen, merged_bytes
            plan = _plan_compaction(shard, chains, rules, packs, now_ms, unsent=unsent) if may_compact else None
            if plan is not None:
                # Transactions that end after a still open one keep their frames dirty, so repeating the same compaction
                # would gain nothing.
                seen, plan = plan.seen, None if plan.seen == seen else plan
            if plan is None and (plan := _plan_merge(shard.history, topic_id, rules, packs, starts, spare_bytes)):
                merged_bytes = min(spare_bytes, sum(one.size_bytes for one in plan.packs))
            return None if plan is None else self._make_job(shard, topic_id, plan, starts, rules.span_ms, applied)

        if (job := await anyio.to_thread.run_sync(plan_job, limiter=self._limiter)) is None:
            return
        is_compaction = job.rewrites[0].compaction is not None
        with shard.disk_allowance.claim(merged_bytes):
            await self._rewrite(shard, job, "compacted" if is_compaction else "merged")
        if is_compaction:
            self._seen[shard.shard_id, topic_id] = seen
            self._on_compacted(topic_id)

    async def _rewrite(self, shard: Shard, job: PackJob, kind: str) -> None:
        (rewrite,) = job.rewrites
        async with self._temporary.reserve(Path(job.folder), [one.name for one in (*job.topics, rewrite)]):
            try:
                written = await self._run_job(job)
            except JobError:
                if job.topics or {*rewrite.inputs} <= {path.name for path, _ in shard.history.files()}:
                    raise
                return  # An input was evicted, expired or replaced before the job had read it.
            swapping = start_awaited("swap packs", self._swap_locked(shard, rewrite))
            try:
                await wait_shielded(swapping)
            except asyncio.CancelledError:
                # A started swap must finish before the folder can be reopened.
                await swapping
                raise
        log_args = shard.shard_id, kind, rewrite.name.removesuffix(READY_SUFFIX), written[-1].size_bytes
        self._logger.info("Packs of shard %d were %s; the result is %s (%d bytes).", *log_args)

    def _make_job(
        self, shard: Shard, topic_id: bytes, plan: RewritePlan, starts: dict[int, int], span_ms: int, applied: int
    ) -> PackJob:
        folder, names, eligible = (
            self._get_folder(shard.shard_id).absolute(),
            [one.name for one in plan.packs],
            plan.eligible,
        )
        segments: list[int] = (
            np.unique(np.concatenate([one.rows[:, 0] for one in eligible])).tolist() if eligible else []
        )
        name = PackName(
            topic_id,
            min([*segments, *(one.first_entry for one in names)]),
            max([*([applied] if eligible else []), *(one.last_entry for one in names)]),
            1 + max((one.version for one in names), default=0),
        )
        while (folder / str(name)).exists():
            name = name._replace(version=name.version + 1)
        rows_name = f"{name}{ROWS_SUFFIX}"
        inputs = [*map(str, names), *([rows_name] if eligible else [])]
        return PackJob(
            folder=str(folder),
            segments={segment: str(Path(shard.group.segment_path(segment)).absolute()) for segment in segments},
            topics=[TopicToPack(topic_id, rows_name, [PartitionRows.of(*one) for one in eligible])] if eligible else [],
            rewrites=[PackRewrite(topic_id, f"{name}{READY_SUFFIX}", inputs, starts, plan.cleaning, span_ms)],
        )

    async def _swap_locked(self, shard: Shard, rewrite: PackRewrite) -> None:
        async with self._temporary.swap_lock:
            await anyio.to_thread.run_sync(self._swap, shard, rewrite, limiter=self._limiter)

    def _swap(self, shard: Shard, rewrite: PackRewrite) -> None:
        """Replace the input packs of a rewrite with its output, or delete the output if any input is gone."""
        folder, name = self._get_folder(shard.shard_id), rewrite.name.removesuffix(READY_SUFFIX)
        for one in rewrite.inputs:
            if one.endswith(ROWS_SUFFIX):
                (folder / one).unlink()
        old = [folder / one for one in rewrite.inputs if not one.endswith(ROWS_SUFFIX)]
        if not {*old} <= {path for path, _ in shard.history.files()}:
            # The inputs have expired, or packs from the leader have replaced them.
            (folder / rewrite.name).unlink()
            return
        swap(shard.history, rewrite.topic_id, old, [folder / name])


def _packs_by_topic(history: PackHistory) -> dict[bytes, list[PackInfo]]:
    found: dict[bytes, list[PackInfo]] = {}
    for pack in sorted(PackInfo(PackName.parse(path.name), path, size) for path, size in history.files()):
        found.setdefault(pack.name.topic_id, []).append(pack)
    return found


# Compaction.


def _plan_compaction(
    shard: Shard,
    chains: Mapping[int, Chain],
    rules: RewriteRules,
    packs: Sequence[PackInfo],
    now_ms: int,
    *,
    unsent: dict[int, int],
) -> RewritePlan | None:
    """Plan a compaction if one is due. `unsent` has the first unsent offset of each partition that is synced."""
    # Arrival times come from clock entries in the log, which lag by up to `CLOCK_MS`.
    eligible_ms = now_ms - rules.lag_ms - CLOCK_MS
    eligible = [
        one
        for one in (
            _find_eligible(shard, chain, eligible_ms, now_ms, unsent.get(at)) for at, chain in sorted(chains.items())
        )
        if len(one.rows)
    ]
    stable_ends = {partition: chain.stable_end for partition, chain in chains.items() if chain.transactions.has_records}
    stable_ends |= {partition: min(end, stable_ends.get(partition, end)) for partition, end in unsent.items()}
    counts = [count_bytes(shard.history.footer(pack.path), eligible_ms, stable_ends) for pack in packs]
    counts += [CompactionBytes(0, int(one.rows[:, 2].sum()), int(one.rows[0, -1])) for one in eligible]
    if not is_compaction_due(counts, rules, now_ms):
        return None
    seen = sum(one.dirty for one in counts), *(chain.stable_end for _, chain in sorted(chains.items()))
    return RewritePlan(packs, eligible, CompactionPolicy(now_ms, eligible_ms, rules.tombstones_ms, unsent), seen)


def _find_eligible(
    shard: Shard, chain: Chain, eligible_ms: int, now_ms: int, unsent_offset: int | None
) -> EligibleBatches:
    newest = chain.newest
    key = newest.topic_id, newest.partition
    rows = find_unpacked(shard.history, key, chain.index, END_OF_LOG, newest.log_start)
    # Stop at the first open transaction or unsent record: later records would all be kept, and be read again by every
    # compaction.
    end = chain.stable_end if unsent_offset is None else min(chain.stable_end, unsent_offset)
    rows = rows[: int(rows[:, 4].searchsorted(end, "right"))]
    arrived = shard.state.clocks.find_arrival_times(rows[:, 0], rows[:, 1], now_ms)
    return EligibleBatches(
        newest.partition, np.column_stack([rows, arrived])[: int(arrived.searchsorted(eligible_ms, "right"))]
    )


def count_bytes(footer: PackFooter, eligible_ms: int, stable_ends: Mapping[int, int]) -> CompactionBytes:
    """Count the clean and dirty bytes of a pack. Frames that arrived after `eligible_ms` are not dirty yet.

    `stable_ends` has the last stable offset of each partition with an open transaction, or its first unsent offset if
    that is lower; frames beyond it are not dirty either.
    """
    raw, arrived, is_clean = (
        footer.column("raw_bytes"),
        footer.column("arrived_ms"),
        footer.column("compacted_ms") != NEVER,
    )
    is_dirty = ~is_clean & (arrived <= eligible_ms)
    for partition, stable_end in stable_ends.items():
        is_dirty &= (footer.column("partition") != partition) | (footer.column("end_offset") <= stable_end)
    return CompactionBytes(
        int(raw[is_clean].sum()), int(raw[is_dirty].sum()), int(arrived[is_dirty].min(initial=FOREVER_MS))
    )


def is_compaction_due(counts: Sequence[CompactionBytes], rules: RewriteRules, now_ms: int) -> bool:
    """Return whether a topic should be compacted, by its dirty ratio or its maximum compaction lag."""
    clean, dirty = sum(one.clean for one in counts), sum(one.dirty for one in counts)
    if dirty >= DIRTY_BYTES_MIN and dirty >= rules.dirty_ratio * (clean + dirty):
        return True
    return dirty > 0 and min(one.oldest_ms for one in counts) <= now_ms - rules.lag_ms_max


# Merging.


def _plan_merge(
    history: PackHistory,
    topic_id: bytes,
    rules: RewriteRules,
    packs: Sequence[PackInfo],
    starts: Mapping[int, int],
    spare_bytes: int = UNBOUNDED,
) -> RewritePlan | None:
    """Plan a merge of at most `spare_bytes`. Only a rewrite that is the sole way to free space may exceed that."""
    # Skip packs that are entirely below the log starts, because the packer deletes them.
    packs = [pack for pack in packs if any(end > starts.get(key[1], 0) for key, _, end in history.ranges(pack.path))]
    chosen = choose_merge_range([pack.size_bytes for pack in packs], min(rules.pack_bytes_max, spare_bytes))
    if chosen is not None:
        return RewritePlan(packs[chosen.start : chosen.stop])
    # Otherwise rewrite a single pack that is mostly deleted, since it might not be merged for a long time.
    cut = {span.path for partition, start in starts.items() for span in history.spans(topic_id, partition)
           if span.first_offset < start}  # fmt: skip
    for pack in packs:
        if (
            pack.path in cut
            and pack.size_bytes >= MIB
            and (pack.size_bytes <= spare_bytes or not rules.is_uploaded)
            and _compute_dead_share(history.footer(pack.path), starts) > 1 / 2
        ):
            return RewritePlan([pack])
    return None


def choose_merge_range(sizes: Sequence[int], bytes_max: int) -> range | None:
    """Return the indexes of eight adjacent packs to merge, or None. Packs above `bytes_max / 8` are never merged.

    Packs are grouped into size levels as in Lucene's LogMergePolicy. Smaller packs between two packs of a level are
    merged with them, and smaller packs after them wait until there are enough. Each byte is thus rewritten only a few
    times, and few files remain.
    """
    first = 0
    for row, size in enumerate([*sizes, bytes_max]):
        if size * MERGED_COUNT <= bytes_max:
            continue
        levels = [(one // MIB).bit_length() // 3 for one in sizes[first:row]]
        while levels:
            count = len(levels) - levels[::-1].index(max(levels))
            if count >= MERGED_COUNT:
                return range(first, first + MERGED_COUNT)
            levels, first = levels[count:], first + count
        first = row + 1
    return None


def _compute_dead_share(footer: PackFooter, starts: Mapping[int, int]) -> float:
    """Return the fraction of a pack's bytes that is in frames below the log starts."""
    raw, partitions = footer.column("raw_bytes"), footer.column("partition")
    log_starts = np.array([starts.get(partition, 0) for partition in partitions.tolist()], np.int64)
    return float(raw[footer.column("end_offset") <= log_starts].sum()) / max(1, int(raw.sum()))
