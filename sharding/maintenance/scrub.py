"""Background scrubber: slowly rereads this node's files and repairs corruption while an intact copy exists.

By default, every closed log segment, checkpoint, pack and run is read once a week, and a pass resumes after a restart.
Damage that a reader finds is repaired immediately while the reader waits. If no replica has a damaged range of records,
the bucket serves it. Without either, the node reports what it lost; consumers can then seek past it, `DeleteRecords`
can remove it, or a backup can restore it.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from typing import Final, NamedTuple

import anyio
import anyio.to_thread
import msgspec

from oscompat.futures import wait_shielded
from oscompat.pinned_paths import to_real_paths
from raft.errors import RaftError
from raft.interfaces import GroupId, NodeId
from raft.observers import AsyncObservers
from raft.tasks import start_service, start_task
from store.errors import DamagedPackError
from store.packs.names import PACK_SUFFIX
from store.packs.reader import PackFile
from store.runs.manifest import SplitManifest

from ..cluster.catalog import Catalog
from ..errors import OffsetNotAvailableError, ShardingError
from ..runtime.rpc import Rpc
from ..runtime.state_files import save_state
from ..shards.pack_reads import find_missing_ranges
from ..shards.shard import Shard
from ..streams.runs.remote_runs import format_span
from ..streams.time_services import TimeServices
from .object_scrub import DAY_MS, LISTED_RANGES_MAX, ObjectScrubber
from .repair import CHECKPOINTS, FileKind, FileRepairer, LostRange, RepairOutcome, ReplacePack
from .repair_rpc import RepairSource

# How long a reader that found damage waits for the repair.
READER_WAIT_S: Final = 10.0
# The most lost ranges recorded for one file. A later check reports the rest.
LOST_MAX: Final = 100
SHOWN_MAX: Final = 100
PIECE_BYTES: Final = 1 << 18
# The item name that stands for a shard's missing packs.
GAPS: Final = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubSettings:
    """Settings of the scrubber. `packs` is the pack folder, and the file `progress` records how far a pass is.

    `days` is the interval between the starts of passes; 0 disables them. A `bytes_per_s` of 0 means no rate limit.
    Objects in the bucket are checked every `days`, and downloaded only every `reread_days`.
    """

    packs: Path
    progress: Path
    days: int = 7
    bytes_per_s: int = 10_000_000
    check_ms: int = 1_000
    retry_ms: int = 60_000
    reread_days: int = 0


class ScrubItem(msgspec.Struct, array_like=True, frozen=True, order=True):
    """A file, or a group of related files, to scrub. `owner` is the shard's id or, for runs, the topic's id."""

    kind: FileKind
    owner: str
    name: str


class ScrubProgress(msgspec.Struct, frozen=True):
    """The stored state of a scrub pass. `done` is the last item checked, or None if the pass has ended."""

    begun_ms: int
    done: ScrubItem | None = None


class Damage(NamedTuple):
    """Damage on this node that could not be repaired.

    `lost` is empty if readers miss no records, or if the damaged file is a run.
    """

    item: ScrubItem
    description: str
    lost: Sequence[LostRange]


class ScrubStoppedError(Exception):
    """Raised in a reading thread to end it when the scrubber stops."""


class ReadRateLimiter:
    """Rate limiter for background reads in a thread. After `stop`, a call raises `ScrubStoppedError`."""

    def __init__(self, bytes_per_s: int) -> None:
        self.total_bytes = 0
        self._bytes_per_s = bytes_per_s
        self._owed_bytes = 0
        self._stopped = Event()

    def __call__(self, count: int) -> None:
        self.total_bytes += count
        self._owed_bytes += count
        if self._stopped.is_set():
            raise ScrubStoppedError
        if self._bytes_per_s and self._owed_bytes >= PIECE_BYTES:
            self._stopped.wait(self._owed_bytes / self._bytes_per_s)
            self._owed_bytes = 0

    def stop(self) -> None:
        self._stopped.set()


class Scrubber:
    """Runs the tasks that scrub and repair files, and tracks the unrepaired damage on this node."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        shards: Mapping[int, Shard],
        catalog: Shard,
        settings: ScrubSettings,
        rpc: Rpc,
        *,
        time: TimeServices,
        fetch_packs: Callable[[GroupId, NodeId], Awaitable[None]],
        replace_pack: ReplacePack,
        objects: ObjectScrubber,
        evict: Callable[[Shard, Mapping[tuple[bytes, int], int]], Awaitable[None]],
        pack_through: Callable[[Shard, int], None],
        on_damaged_pack: AsyncObservers[[Shard], bool],
        now_ms: Callable[[], int],
        logger: logging.Logger,
    ) -> None:
        """Create the scrubber.

        `fetch_packs` copies the packs of a shard that another node has and this node lacks. `replace_pack` is passed to
        `FileRepairer`. `evict` leaves partitions to the bucket up to some offsets, if it has them.
        """
        self.objects = objects
        self._evict = evict
        self._pack_through = pack_through
        self._on_damaged_pack = on_damaged_pack
        self._shards = shards
        self._catalog = catalog
        self._settings = settings
        self._source = RepairSource(lambda number: self._find_shard(str(number)), rpc, logger=logger)
        self._time = time
        self._fetch_packs = fetch_packs
        self._now_ms = now_ms
        self._logger = logger
        self._pace = ReadRateLimiter(settings.bytes_per_s)
        self._reader = anyio.CapacityLimiter(1)
        threads = anyio.CapacityLimiter(2)
        self._repairer = FileRepairer(self._source, replace_pack, limiter=threads, logger=logger)
        self._damaged: dict[ScrubItem, Damage] = {}
        self._tried_s: dict[ScrubItem, float] = {}
        self._repairs: dict[ScrubItem, asyncio.Task[bool]] = {}
        self._repaired: Counter[FileKind] = Counter()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [start_service("repair files", self._watch)]
        self._on_damaged_pack.subscribe(self._repair_for_reader)
        self.objects.start()
        if self._settings.days:
            self._tasks.append(start_service("scrub", self._scrub_periodically))

    async def close(self) -> None:
        self._pace.stop()
        await self.objects.close()
        tasks: list[asyncio.Task[None] | asyncio.Task[bool]] = [*self._tasks, *self._repairs.values()]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    # Status and metrics.

    @property
    def read_bytes(self) -> int:
        """The bytes that the scrubber has read since the node started."""
        return self._pace.total_bytes + self.objects.read_bytes

    def count_repaired(self) -> Mapping[FileKind, int]:
        """Return the number of files repaired since the node started, by file kind."""
        others = {
            FileKind.RUN: self._time.copies.repaired_count + self._time.repairs.resealed_count,
            FileKind.OBJECT: self.objects.repaired_count,
        }
        return {kind: self._repaired[kind] + others.get(kind, 0) for kind in FileKind}

    def count_damaged(self) -> Mapping[FileKind, int]:
        """Return the number of currently damaged files by kind, including runs that are being copied again."""
        found = Counter(damage.item.kind for damage in self.list_damage())
        found[FileKind.RUN] += sum(len(topics.history.damaged) for topics in self._time.topics.by_id.values())
        found[FileKind.RUN] += len(self._list_lost_runs())
        found[FileKind.OBJECT] = len(self.objects.describe_damage())
        return {kind: found[kind] for kind in FileKind}

    def list_damage(self) -> list[Damage]:
        """Return the current damage, except where all lost records are evicted or below their log start."""
        return [damage for _, damage in sorted(self._damaged.items()) if not self._is_below_log_start(damage)]

    def _is_below_log_start(self, damage: Damage) -> bool:
        def is_gone(lost: LostRange) -> bool:
            shard = self._find_shard(damage.item.owner)
            chain = None if shard is None else shard.state.chains.get(lost[:2])
            if chain is None or lost.end_offset <= chain.newest.log_start:
                return True
            # Evicted records are still read from the log for as long as it has them.
            return lost.end_offset <= min(chain.local_start, chain.index.first_offset)

        return bool(damage.lost) and all(map(is_gone, damage.lost))

    def _find_shard(self, number: str) -> Shard | None:
        return self._catalog if number == str(self._catalog.shard_id) else self._shards.get(int(number))

    # Scrub passes.

    async def _scrub_periodically(self) -> None:
        path = self._settings.progress
        progress = await anyio.to_thread.run_sync(_load_progress, path)
        if progress is None:
            # The first pass begins one interval after the node's first start.
            progress = ScrubProgress(self._now_ms())
            await save_state(_save_progress, path, progress)
        while True:
            if progress.done is None:
                due_ms = progress.begun_ms + self._settings.days * DAY_MS
                await anyio.sleep(max(0, due_ms - self._now_ms()) / 1000)
                progress = ScrubProgress(self._now_ms())
            await self.run_pass(progress)
            progress = ScrubProgress(progress.begun_ms)
            await save_state(_save_progress, path, progress)

    async def run_pass(self, progress: ScrubProgress) -> None:
        """Verify all files after `progress.done`, repair the damaged ones, and save the progress after each."""
        for item in sorted(self._items()):
            if progress.done is not None and item <= progress.done:
                continue
            try:
                if not await self._is_intact(item):
                    await self.repair(item)
            except (OSError, RaftError, ShardingError) as error:
                self._logger.warning(
                    "The scrubber cannot read %s %s of %s: %s", item.kind, item.name, item.owner, error
                )
            progress = ScrubProgress(progress.begun_ms, item)
            await save_state(_save_progress, self._settings.progress, progress)
        await self._time.tick_copies.scrub(self._pace)

    def _items(self) -> Iterator[ScrubItem]:
        for shard in (self._catalog, *self._shards.values()):
            owner = str(shard.shard_id)
            yield ScrubItem(FileKind.CHECKPOINT, owner, CHECKPOINTS)
            for first, _ in shard.group.segments()[:-1]:
                yield ScrubItem(FileKind.LOG, owner, f"{first:020d}")
            for path, _ in shard.history.files():
                yield ScrubItem(FileKind.PACK, owner, path.name)
        for topic_id, number in self._runs():
            yield ScrubItem(FileKind.RUN, topic_id.hex(), f"{number:020d}")

    async def _is_intact(self, item: ScrubItem) -> bool:
        if item.kind is FileKind.RUN:
            return await self._find_corrupt_run(item) is None
        shard = self._find_shard(item.owner)
        return shard is None or await self._repairer.is_intact(shard, item.kind, item.name, self._pace)

    # Runs.

    def _runs(self) -> Mapping[tuple[bytes, int], SplitManifest]:
        topics = self._time.topics.by_id
        stored = (split.manifest for local in topics.values() for split in local.history.stored)
        return {(one.topic_id, one.number): one for one in stored}

    async def _find_corrupt_run(self, item: ScrubItem) -> Path | None:
        manifest = self._runs().get((bytes.fromhex(item.owner), int(item.name)))
        return None if manifest is None else await self._time.copies.find_damaged_run(manifest, self._pace)

    async def _repair_run(self, item: ScrubItem) -> RepairOutcome:
        """Hand a damaged run over to the replicator, which repairs it or reports its split as lost."""
        manifest = self._runs().get((bytes.fromhex(item.owner), int(item.name)))
        if manifest is not None:
            self._time.copies.request_check(manifest)
        return RepairOutcome(was_damaged=False)

    def _describe_run(self, path: Path, manifest: SplitManifest) -> str:
        topic = self._time.topics.get(manifest.topic_id)
        return f"{to_real_paths(path)}: {topic.name}, events from {format_span(manifest.span)}"

    def _list_lost_runs(self) -> list[str]:
        held = (one for one in self._time.list_lost_splits() if self._time.topics.is_holder(one.manifest))
        return [self._describe_run(one.opened.main.path, one.manifest) for one in held]

    # Repairs.

    async def _watch(self) -> None:
        """Repair the damage that readers have found, and periodically retry failed repairs."""
        loop = asyncio.get_running_loop()
        due_s = loop.time()
        while True:
            for shard in tuple(self._shards.values()):
                for item in _list_suspects(shard):
                    self._start_repair(item)
            if loop.time() >= due_s:
                due_s = loop.time() + self._settings.retry_ms / 1000
                await self._retry()
            await anyio.sleep(self._settings.check_ms / 1000)

    async def _retry(self) -> None:
        for shard in tuple(self._shards.values()):
            try:
                await self._fill_gaps(shard)
            except (OSError, RaftError) as error:
                self._logger.warning("Cannot fetch the missing packs of shard %d yet: %s", shard.shard_id, error)
            except Exception:
                self._logger.exception("Unexpected error while fetching the missing packs of shard %d.", shard.shard_id)
        for item in tuple(self._damaged):
            shard = None if item.kind is FileKind.RUN else self._find_shard(item.owner)
            if item.name != GAPS and (shard is None or self._source.has_other_replicas(shard)):
                await self.repair(item)
        for damage in self.list_damage():
            await self._leave_to_bucket(damage)

    async def _leave_to_bucket(self, damage: Damage) -> bool:
        """Evict the damaged records if they are uploaded, and return whether readers miss none of them any more."""
        if not damage.lost or (shard := self._find_shard(damage.item.owner)) is None:
            return False
        # A damaged pack is deleted only once all its partitions are evicted.
        packs = (path for path, _ in shard.history.files() if path.name == damage.item.name)
        ends = [one for path in packs for one in shard.history.ends(path)]
        ends += [((one.topic_id, one.partition), one.end_offset) for one in damage.lost]
        try:
            await self._evict(shard, dict(sorted(ends)))
        except ShardingError as error:
            self._logger.warning("Cannot replace damaged records by their uploaded copy yet: %s", error)
        chains = shard.state.chains
        is_evicted = all(one[:2] in chains and one.end_offset <= chains[one[:2]].local_start for one in damage.lost)
        if is_evicted and damage.item.kind is FileKind.LOG:
            self._pack_through(shard, int(damage.item.name))
            return False
        return is_evicted

    async def _repair_for_reader(self, shard: Shard) -> bool:
        """Repair a shard's suspect packs for a waiting reader (`Shard.run_blocking`). Return whether all are intact.

        Raise OffsetNotAvailableError, which clients retry, on a timeout or if an unreachable replica may have an intact
        copy.
        """
        is_intact = True
        try:
            with anyio.fail_after(READER_WAIT_S):
                for item in _list_suspects(shard):
                    is_intact &= await wait_shielded(self._start_repair(item))
        except TimeoutError as error:
            raise OffsetNotAvailableError(f"A pack of shard {shard.shard_id} is being repaired. Try again.") from error
        if not is_intact and self._source.has_unreachable_replica(shard):
            raise OffsetNotAvailableError(
                f"A pack of shard {shard.shard_id} is corrupt, and a replica that could repair it is unreachable."
                " Check `timesplit cluster`."
            )
        return is_intact

    async def repair(self, item: ScrubItem) -> bool:
        """Repair a file, and return whether it is intact afterwards."""
        return await wait_shielded(self._start_repair(item))

    def _start_repair(self, item: ScrubItem) -> "asyncio.Task[bool]":
        """Return the running repair task for a file, starting one if there is none."""
        if (task := self._repairs.get(item)) is None:
            task = self._repairs[item] = start_task(f"repair {item}", self._repair(item))
            task.add_done_callback(lambda _: self._repairs.pop(item, None))
        return task

    async def _repair(self, item: ScrubItem) -> bool:
        now_s = asyncio.get_running_loop().time()
        shard = None if item.kind is FileKind.RUN else self._find_shard(item.owner)
        try:
            if item in self._damaged and now_s < self._tried_s[item] + self._settings.retry_ms / 1000:
                return False
            if item.kind is FileKind.RUN:
                outcome = await self._repair_run(item)
            elif shard is None or shard.group.is_stopped:
                return False
            else:
                outcome = await self._repairer.repair(shard, item.kind, item.name)
        except (OSError, RaftError, ShardingError) as error:
            self._logger.warning("Cannot repair %s %s of %s: %s", item.kind, item.name, item.owner, error)
            return False
        except Exception:
            self._logger.exception("Unexpected error while repairing %s %s of %s.", item.kind, item.name, item.owner)
            return False
        finally:
            if shard is not None:
                shard.history.suspects -= {path for path in shard.history.suspects if path.name == item.name}
        self._record_outcome(item, outcome, now_s)
        return outcome.remaining is None or await self._leave_to_bucket(self._damaged[item])

    def _record_outcome(self, item: ScrubItem, outcome: RepairOutcome, now_s: float) -> None:
        before = self._damaged.pop(item, None)
        if outcome.remaining is None:
            self._tried_s.pop(item, None)
            self._repaired[item.kind] += outcome.was_damaged
            return
        self._damaged[item] = damage = Damage(item, to_real_paths(outcome.remaining), tuple(outcome.lost[:LOST_MAX]))
        self._tried_s[item] = now_s
        if before != damage:
            self._logger.error(
                "Data is damaged, and no reachable replica has an intact copy: %s", self.describe(damage)
            )

    async def _fill_gaps(self, shard: Shard) -> None:
        """Fetch from other replicas the offset ranges that neither the shard's packs nor its log contain.

        Such a gap appears when a pack cannot be opened at startup, for example. Raises: RaftError, OSError.
        """
        if shard.group.is_stopped:
            return
        gaps = before = _find_gaps(shard)
        for source in self._source.list_sources(shard):
            if not gaps:
                break
            await self._fetch_packs(shard.group_id, source)
            gaps = _find_gaps(shard)
        description = f"packs of shard {shard.shard_id} are missing" if gaps else None
        outcome = RepairOutcome(bool(before), description, gaps)
        self._record_outcome(
            ScrubItem(FileKind.PACK, str(shard.shard_id), GAPS), outcome, asyncio.get_running_loop().time()
        )
        if not gaps:
            folder = self._settings.packs / str(shard.shard_id)
            await anyio.to_thread.run_sync(_remove_unreadable, folder, {path for path, _ in shard.history.files()})

    def describe_all(self) -> Sequence[tuple[str, str]]:
        """Return (file kind, description) for the first `SHOWN_MAX` damaged files."""
        files = [(damage.item.kind, self.describe(damage)) for damage in self.list_damage()[:SHOWN_MAX]]
        files += [(FileKind.RUN, one) for one in self._list_lost_runs()]
        return [*files, *((FileKind.OBJECT, one) for one in self.objects.describe_damage())][:SHOWN_MAX]

    def describe(self, damage: Damage) -> str:
        """Describe damage for an operator: the file, and the offset ranges that cannot be read."""
        topics = self._catalog.state.section(Catalog).topics
        ranges = [
            f"{topics[topic_id].name}-{partition}, offsets {first} to {end - 1}"
            for topic_id, partition, first, end in damage.lost
            if topic_id in topics
        ]
        more = [f"and {len(ranges) - LISTED_RANGES_MAX} more"] if len(ranges) > LISTED_RANGES_MAX else []
        return "; ".join([damage.description, *ranges[:LISTED_RANGES_MAX], *more])


def _list_suspects(shard: Shard) -> list[ScrubItem]:
    return [ScrubItem(FileKind.PACK, str(shard.shard_id), path.name) for path in tuple(shard.history.suspects)]


def _find_gaps(shard: Shard) -> list[LostRange]:
    return [LostRange(*gap) for gap in find_missing_ranges(shard.state.chains, shard.history)]


def _remove_unreadable(folder: Path, known: Container[Path]) -> None:
    """Delete the unreadable packs that were skipped at startup. Call this only once other packs cover their records."""
    for path in folder.glob(f"*{PACK_SUFFIX}"):
        if path not in known:
            try:
                PackFile(path)
            except DamagedPackError:
                path.unlink()


def _load_progress(path: Path) -> ScrubProgress | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=ScrubProgress)
    except OSError, msgspec.DecodeError:
        return None


def _save_progress(path: Path, progress: ScrubProgress) -> None:
    """Save the scrub progress without fsync. If it is lost, some files are merely read twice."""
    new = path.with_name(f"{path.name}.new")
    with suppress(OSError):
        new.write_bytes(msgspec.json.encode(progress))
        new.replace(path)
