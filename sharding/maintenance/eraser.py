"""Physical removal of erased records from this node's log, packs and runs.

An `Erase` command in a shard's log hides a key's records immediately, up to a given offset. Each replica then works
independently: it searches its log, packs and runs, forces the log to be packed and truncated, and rewrites packs until
no erased record remains. The topic's leader rewrites runs for all replicas. A stream's unsealed records count for its
results, so they stay until they are sealed. `erasure_progress` decides when an erasure is complete.

Temporary files and unreadable packs cannot be searched. Those that existed while this node still had erased records
keep the erasure open until they are gone, and the ones that no job uses are deleted.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Final, Protocol

import anyio
import anyio.to_thread
import msgspec
import numpy as np

from oscompat.folders import find_paths
from raft.errors import RaftError
from raft.interfaces import GroupId
from raft.storage.segments import segment_indexes
from raft.storage.staged_files import FETCHED_SUFFIX
from raft.tasks import start_service
from store.errors import DamagedPackError, JobError
from store.jobs.erasure_search_job import ErasureHit, SearchJob
from store.jobs.pack_job import PartitionRows
from store.packs.names import PackName
from store.records.erasures import Erasure, erasure_end_offset

from ..errors import ShardingError
from ..packs.packer import Packer
from ..shards.commands.erase import Erase
from ..shards.shard import Shard
from ..shards.shard_state import Chain

# The pause between passes while there is progress. It doubles after each pass without progress.
POLL_S: Final = 0.25
POLL_MAX_S: Final = 5.0
# The pause after a failed pass. It is long because a search reads all packs of a topic.
RETRY_S: Final = 10.0
COMPLETED_MAX: Final = 256
# A segment number above all real ones, which selects all index rows.
END_OF_LOG: Final = (1 << 63) - 1

Key = tuple[bytes, int]


class ResidueLocation(IntEnum):
    """Where erased records still remain on a node."""

    UNSEEN = 0
    """The node has not searched its files yet."""
    LOG = 1
    PACK = 2
    UNSEALED = 3
    RUN = 4
    BUFFER = 5
    """Possibly in flushes that this node will resend to the next leader, which drops them while the erasure is open."""
    UNSEARCHABLE = 6
    """Possibly in a temporary file or an unreadable pack."""


class LeftoverRunsApi(Protocol):
    """See `streams.runs.leftover_runs.LeftoverRuns`."""

    async def temporary_files(self, topic_id: bytes, shard_id: int) -> set[Path]: ...
    async def delete(self, topic_id: bytes, temporary: Collection[Path], has_erased: Mapping[Path, bool]) -> None: ...


class RunsApi(Protocol):
    """Access to the runs of this node's topics. `streams.time_services.TimeServices` implements it."""

    @property
    def leftovers(self) -> LeftoverRunsApi: ...

    async def end_split(self, topic_id: bytes, until_ms: int) -> None:
        """Have a topic's events up to event time `until_ms` sealed soon, unless the topic's leader does that unasked.

        The split ends only after the watermark has passed that time, because further events would otherwise be late.
        Raises: ShardingError.
        """
        ...

    def may_write_freed_records(self, topic_id: bytes) -> bool:
        """Return whether a running seal may write records that the logs and packs no longer have."""
        ...

    def is_sealing(self, topic_id: bytes) -> bool:
        """Return whether this node is sealing a split of the topic."""
        ...

    def run_paths(self, topic_id: bytes) -> Sequence[Path]:
        """Return the paths of all runs of the topic on this node. This blocks. Raises: OSError."""
        ...

    async def erase_runs(self, topic_id: bytes, paths: Sequence[Path]) -> None:
        """Replace the given runs with copies without erased records. Do nothing unless this node leads the topic.

        Raises: ShardingError, StoreError, OSError, TimeoutError.
        """
        ...


class ErasureStatus(msgspec.Struct, array_like=True, frozen=True):
    """A replica's report on one erasure in one partition: how many records it `found`, and where some are `left`.

    `awaits_unreachable` means that it `is_over` except on nodes that the leader could not reach. `remote_wait` is what
    the shard's leader waits for in the object store.
    """

    partition: int
    erasure: Erasure
    found: int
    left: tuple[int, ...]
    is_over: bool = False
    awaits_unreachable: bool = False
    remote_wait: str = ""


class _SearchState:
    """Cached search results for a topic's open erasures in one shard.

    They are cached by path, because a file's content never changes under the same name.
    """

    def __init__(self, erased: Mapping[int, tuple[Erasure, ...]]) -> None:
        self.erased = erased
        self.logged: Sequence[ErasureHit] | None = None
        # The first offset of each partition in the log at the time of the search.
        self.logged_from: dict[int, int] = {}
        self.is_counted = False
        self.packed: dict[Path, Sequence[ErasureHit]] = {}
        self.runs: dict[Path, Sequence[ErasureHit]] = {}
        # Whether the last search found erased records, and the files that were being written up to then.
        self.had_hits = True
        self.unsearchable: set[Path] = set()
        # Keyed by (partition, erasure digest).
        self.left: dict[tuple[int, bytes], set[ResidueLocation]] | None = None

    def get_residue(self, partition: int, erasure: Erasure) -> tuple[int, ...]:
        if self.left is None or erasure not in self.erased.get(partition, ()):
            return (ResidueLocation.UNSEEN,)
        return tuple(sorted(self.left.get((partition, erasure.digest), ())))


class Eraser:
    """Runs the task that removes the records of open erasures from this node's shards.

    `free_end(topic_id, partition)` returns the offset from which records must be sealed before they are removed, or
    None if there is no such limit. `time` returns None on a node without runs.
    """

    def __init__(  # noqa: PLR0913 - the parts that own the files
        self,
        shards: Mapping[int, Shard],
        packer: Packer,
        *,
        free_end: Callable[[bytes, int], int | None],
        time: Callable[[], RunsApi | None],
        discard_fetched: Callable[[GroupId], Awaitable[None]],
        now_ms: Callable[[], int],
        logger: logging.Logger,
    ) -> None:
        self._shards = shards
        self._packer = packer
        self._free_end = free_end
        self._time = time
        self._discard_fetched = discard_fetched
        self._now_ms = now_ms
        self._logger = logger
        self._limiter = anyio.CapacityLimiter(1)
        self._searches: dict[tuple[int, bytes], _SearchState] = {}
        self._found_counts: dict[tuple[Key, bytes], int] = {}
        # The most recently completed erasures, so that their status can still be reported.
        self._completed: OrderedDict[tuple[Key, bytes], ErasureStatus] = OrderedDict()
        self._observed: set[Shard] = set()
        self._pass_lock = anyio.Lock()
        self._wake = anyio.Event()
        self._task: asyncio.Task[None] | None = None
        # Returns whether a topic id and partition have buffered records that are older than an erasure
        # (`sharding.buffers`).
        self.is_buffered: Callable[[bytes, int, Erasure], bool] = lambda _topic_id, _partition, _erasure: False
        # Awaited on the leader of a shard, with a topic id and its open erasures by partition (`erasure_progress`).
        self.finish: Callable[[Shard, bytes, Mapping[int, Sequence[Erasure]]], Awaitable[None]] = _finish_nothing

    def start(self) -> None:
        self._task = start_service("erase", self._run)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        pause_s, seen = POLL_S, None
        while True:
            self._wake = anyio.Event()
            is_ok = await self.run_pass()
            before, seen = seen, {key: search.left for key, search in self._searches.items()}
            pause_s = POLL_S if seen != before else min(2 * pause_s, POLL_MAX_S)
            with anyio.move_on_after(pause_s if is_ok else RETRY_S):
                await self._wake.wait()

    async def run_pass(self) -> bool:
        """Make one pass over all open erasures. Return False if any shard failed."""
        async with self._pass_lock:
            is_ok = True
            for shard in tuple(self._shards.values()):
                self._observe(shard)
                topics = _find_erased_topics(shard)
                for key in [key for key in self._searches if key[0] == shard.shard_id and key[1] not in topics]:
                    del self._searches[key]
                if not topics or shard.group.is_stopped:
                    self._packer.urgent.discard(shard)
                    continue
                try:
                    await self._process_shard(shard, topics)
                    for topic_id, chains in topics.items() if shard.is_leader else ():
                        await self.finish(shard, topic_id, {index: one.erasures for index, one in chains.items()})
                except (JobError, DamagedPackError, ShardingError, RaftError, OSError, TimeoutError) as error:
                    # For example, a segment was released during the search, or the disk is full.
                    self._logger.warning(
                        "Cannot remove all erased records of shard %d yet; will retry: %s", shard.shard_id, error
                    )
                    is_ok = False
                except Exception:
                    self._logger.exception(
                        "Unexpected error while removing the erased records of shard %d.", shard.shard_id
                    )
                    is_ok = False
            listed = {
                key for shard in self._shards.values() for key, chain in shard.state.chains.items() if chain.erasures
            }
            self._found_counts = {key: count for key, count in self._found_counts.items() if key[0] in listed}
            return is_ok

    def _observe(self, shard: Shard) -> None:
        if shard in self._observed:
            return
        self._observed = {one for one in self._observed if one in self._shards.values()} | {shard}

        def on_restored() -> None:
            # A snapshot from the leader replaced the log, so the search results are stale.
            for key in [key for key in self._searches if key[0] == shard.shard_id]:
                del self._searches[key]

        def on_erase(command: Erase, result: object, _at: object) -> None:
            self._wake.set()
            if command.is_over and result is not None:
                key = (command.topic_id, command.partition), command.erasure.digest
                self._completed[key] = ErasureStatus(
                    command.partition, command.erasure, self._found_counts.pop(key, 0), (), is_over=True
                )
                while len(self._completed) > COMPLETED_MAX:
                    self._completed.popitem(last=False)

        shard.observe_restores(on_restored)
        shard.observe_commands(Erase, on_erase)

    # Searching and rewriting local files.

    async def _process_shard(self, shard: Shard, topics: Mapping[bytes, Mapping[int, Chain]]) -> None:
        is_urgent = has_old_files = False
        for topic_id, chains in topics.items():
            erased = {partition: chain.erasures for partition, chain in chains.items()}
            search = self._searches.get((shard.shard_id, topic_id))
            if search is None or search.erased != erased:
                search = self._searches[shard.shard_id, topic_id] = _SearchState(erased)
            if search.logged is None:
                search.logged, search.logged_from = await self._search_log(shard, chains, erased)
            # Computed before files and packs are listed, so that records which leave the log later are in one of those
            # lists.
            logged = [hit for hit in search.logged if chains[hit.partition].index.first_offset <= hit.last_offset]
            is_urgent = is_urgent or bool(logged) or _has_unused_segment(shard)
            await self._clean_files(shard, topic_id, search, is_logged=bool(logged))
            for hit in logged:
                self._close_active_segment(shard, chains[hit.partition], hit)
            # The order of the checks matters: a segment first becomes unused, then a released file, and is then
            # deleted.
            is_idle = _has_unused_segment(shard)
            has_old_files = await anyio.to_thread.run_sync(_has_old_files, shard, limiter=self._limiter)
            await self._update_residue(topic_id, search, chains, logged, has_old_files=is_idle or has_old_files)
        if is_urgent:
            self._packer.urgent.add(shard)
        else:
            self._packer.urgent.discard(shard)
        if has_old_files:
            await self._discard_fetched(shard.group_id)
        if has_old_files and shard.applied:
            # Released segment files are deleted by later checkpoints.
            shard.save_checkpoint()

    async def _search_log(
        self, shard: Shard, chains: Mapping[int, Chain], erased: Mapping[int, tuple[Erasure, ...]]
    ) -> tuple[Sequence[ErasureHit], dict[int, int]]:
        """Search a shard's log for erased records.

        Return the hits and the offset at which the search began in each partition, because the log may be truncated
        before the search thread starts.
        """
        firsts: dict[int, int] = {}

        def plan_job() -> SearchJob:
            logged: list[PartitionRows] = []
            segments: set[int] = set()
            for partition, chain in sorted(chains.items()):
                rows = chain.index.columns_before(END_OF_LOG, 0)
                firsts[partition] = int(rows[0, 3]) if len(rows) else END_OF_LOG
                rows = rows[rows[:, 3] < erasure_end_offset(erased[partition])]
                segments.update(np.unique(rows[:, 0]).tolist())
                logged.append(PartitionRows.of(partition, np.column_stack([rows, np.zeros(len(rows), np.int64)])))
            paths = {segment: str(Path(shard.group.segment_path(segment)).absolute()) for segment in segments}
            return SearchJob(erased=_to_lists(erased), segments=paths, logged=logged)

        size_bytes = sum(chain.index.size_bytes for chain in chains.values())
        job = await anyio.to_thread.run_sync(plan_job, limiter=self._limiter)
        return await self._packer.search(job, size_bytes), firsts

    async def _clean_files(self, shard: Shard, topic_id: bytes, search: _SearchState, *, is_logged: bool) -> None:
        """Rewrite packs and runs, and track the files that cannot be searched."""
        # Listed first, so that a file which gets its final name meanwhile is in one of the two listings.
        listed = await self._list_unsearchable(shard, topic_id)
        # A file that is new in this pass may be just about to get its final name.
        remaining = listed & search.unsearchable
        await self._clean_packs(shard, topic_id, search)
        await self._clean_runs(topic_id, search)
        if search.had_hits:
            search.unsearchable = listed | await self._list_unsearchable(shard, topic_id)
        else:
            # Newer files have clean input. Waiting for them too might never end on a busy topic.
            search.unsearchable = remaining
        search.had_hits = is_logged or any(search.packed.values()) or any(search.runs.values())
        await self._packer.delete_leftovers(shard, remaining & await self._packer.unlisted_files(shard, topic_id))
        if (time := self._time()) is not None:
            await time.leftovers.delete(topic_id, remaining, {path: bool(hits) for path, hits in search.runs.items()})

    async def _list_unsearchable(self, shard: Shard, topic_id: bytes) -> set[Path]:
        time = self._time()
        packs = await self._packer.unlisted_files(shard, topic_id)
        return packs if time is None else packs | await time.leftovers.temporary_files(topic_id, shard.shard_id)

    async def _clean_packs(self, shard: Shard, topic_id: bytes, search: _SearchState) -> None:
        """Rewrite the topic's packs until none contains erased records that may be removed already."""
        erased = search.erased
        while True:
            paths = _list_packs(shard, topic_id)
            search.packed = {path: hits for path, hits in search.packed.items() if path in paths}
            if unseen := [path for path in paths if path not in search.packed]:
                job = SearchJob(
                    erased=_to_lists(erased),
                    packs=[str(path.absolute()) for path in unseen],
                    counted_until=search.logged_from,
                )
                sizes = dict(shard.history.files())
                hits = await self._packer.search(job, sum(sizes.get(path, 0) for path in unseen))
                search.packed |= {path: [one for one in hits if one.path == str(path.absolute())] for path in unseen}
            self._count_hits(topic_id, search)
            ends = {partition: self._free_end(topic_id, partition) for partition in erased}
            due = [path for path, hits in search.packed.items() if any(_is_removable(hit, ends) for hit in hits)]
            if not due:
                return
            erasures = {
                partition: [
                    one if end is None else one.with_end_offset(min(one.end_offset, end)) for one in erased[partition]
                ]
                for partition, end in ends.items()
            }
            for path in due:
                await self._packer.rewriter.erase(shard, topic_id, path, erasures)
                if path in _list_packs(shard, topic_id):
                    # The pack was not replaced, because another task was about to rewrite it.
                    return

    async def _clean_runs(self, topic_id: bytes, search: _SearchState) -> None:
        """Search the topic's runs for erased records, and have the affected runs rewritten.

        This must follow the packs, so that records which were dropped from a pack because they are sealed are found
        here.
        """
        if (time := self._time()) is None:
            return
        paths = await anyio.to_thread.run_sync(time.run_paths, topic_id, limiter=self._limiter)
        search.runs = {path: hits for path, hits in search.runs.items() if path in paths}
        if unseen := [path for path in paths if path not in search.runs]:
            job = SearchJob(erased=_to_lists(search.erased), runs=[str(path.absolute()) for path in unseen])
            sizes = await anyio.to_thread.run_sync(lambda: [path.stat().st_size for path in unseen])
            hits = await self._packer.search(job, sum(sizes))
            search.runs |= {path: [one for one in hits if one.path == str(path.absolute())] for path in unseen}
        if due := [path for path, hits in search.runs.items() if hits]:
            await time.erase_runs(topic_id, due)

    def _count_hits(self, topic_id: bytes, search: _SearchState) -> None:
        """Record how many records each erasure matched at the first search. The counts do not survive a restart."""
        if search.is_counted:
            return
        search.is_counted = True
        counts: dict[tuple[Key, bytes], int] = {}
        for hits in ((search.logged or ()), *search.packed.values()):
            for hit in hits:
                key = (topic_id, hit.partition), hit.digest
                counts[key] = counts.get(key, 0) + hit.count
        for key, count in counts.items():
            self._found_counts[key] = max(count, self._found_counts.get(key, 0))

    def _close_active_segment(self, shard: Shard, chain: Chain, hit: ErasureHit) -> None:
        """Close the active log segment if it contains the hit, because only closed segments can be deleted."""
        found = chain.index.find(hit.last_offset)
        if found is not None and found.segment == shard.group.segments()[-1][0]:
            shard.group.close_segment()
            if shard.is_leader:
                self.close_segments(shard)

    async def _update_residue(
        self,
        topic_id: bytes,
        search: _SearchState,
        chains: Mapping[int, Chain],
        logged: Sequence[ErasureHit],
        *,
        has_old_files: bool,
    ) -> None:
        left: dict[tuple[int, bytes], set[ResidueLocation]] = {}
        for hit in logged:
            left.setdefault((hit.partition, hit.digest), set()).add(ResidueLocation.LOG)
        if has_old_files:
            _mark_all(search, left, ResidueLocation.LOG)
        time = self._time()
        is_sealing = time is not None and time.is_sealing(topic_id)
        if search.unsearchable:
            _mark_all(search, left, ResidueLocation.UNSEARCHABLE)
        unsealed_ms: list[int] = []
        for hit in (one for hits in search.packed.values() for one in hits):
            end = self._free_end(topic_id, hit.partition)
            found = left.setdefault((hit.partition, hit.digest), set())
            if end is not None and hit.last_offset >= end:
                found.add(ResidueLocation.UNSEALED)
                splits = chains[hit.partition].splits
                if splits[-1].first_offset <= hit.last_offset:
                    unsealed_ms.append(hit.greatest_ms)
                elif not is_sealing:
                    # The last seal left events that were above its watermark, and packs keep all from the first of
                    # those on. One more seal frees them, once the watermark has passed the whole split.
                    unsealed_ms.append(splits[max(len(splits) - 2, 0)].greatest_ms)
            else:
                found.add(ResidueLocation.PACK)
        for hit in (one for hits in search.runs.values() for one in hits):
            left.setdefault((hit.partition, hit.digest), set()).add(ResidueLocation.RUN)
        if time is not None and time.may_write_freed_records(topic_id):
            _mark_all(search, left, ResidueLocation.UNSEALED)
        search.left = left
        if time is not None and unsealed_ms:
            await time.end_split(topic_id, max(unsealed_ms))

    def list_statuses(self, topic_id: bytes) -> list[ErasureStatus]:
        """Return this node's status for each open or recently completed erasure of a topic."""
        found: list[ErasureStatus] = []
        for shard in self._shards.values():
            search = self._searches.get((shard.shard_id, topic_id))
            is_seen = search is not None and search.packed.keys() >= {*_list_packs(shard, topic_id)}
            if not is_seen or self._packer.is_fetching(shard):
                # The search results are stale: packs were merged since, or are arriving from another replica, which may
                # have erased the records meanwhile.
                search = None
            for partition, chain in _find_erased_topics(shard).get(topic_id, {}).items():
                for one in chain.erasures:
                    left = (ResidueLocation.UNSEEN,) if search is None else search.get_residue(partition, one)
                    if self.is_buffered(topic_id, partition, one):
                        left = (*left, ResidueLocation.BUFFER)
                    count = self._found_counts.get(((topic_id, partition), one.digest), 0)
                    found.append(ErasureStatus(partition, one, count, left))
        return found + [one for (key, _), one in self._completed.items() if key[0] == topic_id]

    def close_segments(self, shard: Shard) -> None:
        """Append an entry on the leader, because a replica closes a log segment only when another entry follows."""
        shard.append_clock(self._now_ms())


async def _finish_nothing(_shard: Shard, _topic_id: bytes, _erasures: Mapping[int, Sequence[Erasure]]) -> None:
    """The default of `Eraser.finish`."""


def _mark_all(search: _SearchState, left: dict[tuple[int, bytes], set[ResidueLocation]], kind: ResidueLocation) -> None:
    for partition, erasures in search.erased.items():
        for one in erasures:
            left.setdefault((partition, one.digest), set()).add(kind)


def _find_erased_topics(shard: Shard) -> dict[bytes, dict[int, Chain]]:
    """Return the shard's partitions that have open erasures, by topic id and partition."""
    found: dict[bytes, dict[int, Chain]] = {}
    for (topic_id, partition), chain in shard.state.chains.items():
        if chain.erasures:
            found.setdefault(topic_id, {})[partition] = chain
    return found


def _list_packs(shard: Shard, topic_id: bytes) -> list[Path]:
    return sorted(path for path, _ in shard.history.files() if PackName.parse(path.name).topic_id == topic_id)


def _to_lists(erased: Mapping[int, tuple[Erasure, ...]]) -> dict[int, list[Erasure]]:
    return {partition: list(erasures) for partition, erasures in erased.items()}


def _is_removable(hit: ErasureHit, ends: Mapping[int, int | None]) -> bool:
    end = ends[hit.partition]
    return end is None or hit.first_offset < end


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
