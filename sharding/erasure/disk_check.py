"""Finds the erasures that this node's files have missed, because they were away while those erasures ran.

A *stamp* says up to which entry of its ledger a topic's files in one shard are clean. A running replica takes part in
every erasure, so its stamps follow the ledgers. At startup, it hides the records of all later entries before it serves
anything. It then searches its files, and reopens the erasures that have hits, so that those also reach any copies. The
records stay hidden until a search finds none, and the topic's live index is then rebuilt.

Until its first search, a leader adds no replica and sends no pack. If a replica is joining already, it reopens all the
missed erasures without a search. A leader may need to send its snapshot to get a quorum, so a replica that installs one
resets its stamps.

A missing or outdated stamp only causes a search, so the file of stamps is not synced.
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final
from uuid import UUID
from weakref import WeakSet

import anyio
import anyio.to_thread
import msgspec

from raft.errors import InstallFailedError, RaftError
from raft.interfaces import GroupId, NodeId
from raft.tasks import TaskSet, start_periodic, start_task
from store.errors import StoreError
from store.jobs.erasure_search_job import SearchJob
from store.records.erasure_ledger import MissedErasures, add_missed
from store.records.erasures import Erasure

from ..cluster.catalog import TopicRecord
from ..cluster.erasure_commands import ClampErasures
from ..errors import ShardingError
from ..files.registry import exports_folder
from ..runtime.state_files import save_state
from ..shards.commands.erase import ReopenErasures
from ..shards.read_barriers import wait_for_barrier
from ..shards.shard import Shard
from ..streams.runs.exported_files import files_to_search
from .context import ErasureContext
from .future_times import FutureTimes
from .job import REOPENED_MAX, flatten, group_erasures, list_packs
from .locations.log import plan_search
from .rollback_guard import RollbackGuard
from .status import Erasures, PartitionErasure

STAMPS_NAME: Final = "erasures.state"
POLL_S: Final = 2.0
CLAMP_WAIT_S: Final = 10.0
CLAMP_POLL_S: Final = 0.01
# A search fails if a file is replaced meanwhile. After this many failures, the eraser takes over and reports the cause.
FAILURES_MAX: Final = 5

_EXPECTED_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError, TimeoutError)

ShardTopic = tuple[int, bytes]


class Stamp(msgspec.Struct, array_like=True, frozen=True):
    """It is void if the log begins before `first_segment` or has other `packs`, because old files were put back."""

    number: int = 0
    first_segment: int = 0
    packs: frozenset[str] = frozenset()


class DiskCheck:
    def __init__(self, context: ErasureContext, times: FutureTimes) -> None:
        self._times = times
        self._context = context
        self._cluster = context.cluster
        self._path = context.time.files.topics_folder.parent / STAMPS_NAME
        self._is_new_disk = False
        self._stamps: dict[ShardTopic, Stamp] = {}
        self._saved: Mapping[ShardTopic, Stamp] = {}
        # The erasures that are hidden on this node, by partition, and the topics that await their first search.
        self.missed: dict[ShardTopic, dict[int, tuple[Erasure, ...]]] = {}
        self._unsearched: set[ShardTopic] = set()
        self._failures = Counter[ShardTopic]()
        self._unsearched_exports: list[bytes] = []
        self._is_started = False
        self._is_guarding = False
        self._observed = WeakSet[Shard]()
        self._tasks = TaskSet()
        self._writer = anyio.CapacityLimiter(1)
        self._rollbacks = RollbackGuard(context.cluster, self._tasks)
        self._cluster.catalog_shard.observe_commands(ClampErasures, lambda _command, _result, _at: self._follow_cuts())
        self._cluster.catalog_shard.observe_restores(self._follow_cuts)
        context.host.on_installing.subscribe(self._on_installing, is_first=True)

    def _list_topics(self) -> list[TopicRecord]:
        catalog = self._cluster.catalog
        return [catalog.topics[one] for one, ledger in catalog.ledgers.items() if ledger and one in catalog.topics]

    async def detect_new_disk(self) -> None:
        """Call this before the catalog is opened. A new disk gets only files that others have searched."""
        self._is_new_disk = not await self._context.host.has_log_files(self._cluster.catalog_shard.group_id)

    async def hide_missed(self) -> None:
        """Hide the records of the erasures after the stamps. This needs a current catalog. Raises: OSError."""
        if not self._is_new_disk and self._cluster.catalog.ledgers:
            await self._find_missed()
        self._is_guarding = True
        self.follow_shards()
        with anyio.move_on_after(CLAMP_WAIT_S):
            while self._rollbacks.pending:  # noqa: ASYNC110 - only after a rollback
                await anyio.sleep(CLAMP_POLL_S)

    async def _find_missed(self) -> None:
        self._saved = await anyio.to_thread.run_sync(_read_stamps, self._path)
        for topic in self._list_topics():
            for shard_id in dict.fromkeys(topic.shards):
                if (stamp := await self._verify_stamp((shard_id, topic.topic_id))) is not None:
                    self._set_stamp(shard_id, topic, stamp)

    def _set_stamp(self, shard_id: int, topic: TopicRecord, stamp: Stamp) -> None:
        key, ledger = (shard_id, topic.topic_id), self._cluster.catalog.get_ledger(topic.topic_id)
        self._stamps[key] = stamp
        partitions = [at for at, one in enumerate(topic.shards) if one == shard_id]
        if missed := {at: found for at in partitions if (found := ledger.list_erasures(at, stamp.number))}:
            self.missed[key] = {**missed}
            self._unsearched.add(key)

    async def _on_installing(self, shard_id: GroupId, _leader: NodeId) -> None:
        """Hide the records of all erasures before a leader's files arrive. Raises: InstallFailedError."""
        if shard_id == self._cluster.catalog_shard.group_id:
            return
        with anyio.move_on_after(CLAMP_WAIT_S):
            while not self._is_guarding:  # noqa: ASYNC110 - only during the start
                await anyio.sleep(CLAMP_POLL_S)
        if not self._is_guarding:
            raise InstallFailedError("This node has not read the catalog's erasures yet.")
        if topics := [one for one in self._list_topics() if shard_id in one.shards]:
            for topic in topics:
                if (key := (shard_id, topic.topic_id)) in self._unsearched and not self._stamps[key].number:
                    self.missed[key] = {**self.missed[key]}  # This voids a search in progress.
                else:
                    self._set_stamp(shard_id, topic, Stamp())
            self.follow_shards()
            await self._save()

    async def _verify_stamp(self, key: ShardTopic) -> Stamp | None:
        """Return the stamp that applies to the files, or None if there are none."""
        stamp, packs = self._saved.get(key, Stamp()), await self._context.packer.list_stored(*key)
        if (shard := self._cluster.shards.get(key[0])) is None:
            if not packs and not await self._context.host.has_log_files(GroupId(key[0])):
                return None
        elif _find_first_segment(shard) < stamp.first_segment:
            return Stamp()
        is_same_ledger = stamp.number <= self._cluster.catalog.get_ledger(key[1]).number
        return stamp if is_same_ledger and stamp.packs.issuperset(one.name for one in packs) else Stamp()

    def follow_shards(self) -> None:
        """Apply the missed erasures to the open shards."""
        for (shard_id, topic_id), missed in self.missed.items():
            if (shard := self._cluster.shards.get(shard_id)) is not None:
                for partition, erasures in missed.items():
                    shard.state.set_missed_erasures((topic_id, partition), erasures)
        unsearched = {shard_id for shard_id, _ in self._unsearched}
        for shard in self._cluster.shards.values():
            shard.is_unsearched = shard.shard_id in unsearched
            if shard in self._observed:
                continue
            shard.may_reuse_offsets = True
            if self._is_guarding:
                self._observed.add(shard)
                shard.observe_roles(partial(self._on_role, shard))
                self._on_role(shard)

    def _on_role(self, shard: Shard, _change: object = None) -> None:
        if not shard.is_leader:
            return
        if not self._is_guarding:
            shard.may_reuse_offsets = True
            return
        self._rollbacks.check(shard)
        for key in sorted(one for one in self._unsearched if one[0] == shard.shard_id):
            if shard.group.configuration.learners and not self._rollbacks.pending[shard.shard_id]:
                work = self._reopen(shard, key[1], group_erasures(flatten(self.missed[key])))
                self._tasks.add(start_task("reopen erasures", work, expected=_EXPECTED_ERRORS))

    def _follow_cuts(self) -> None:
        for key, missed in self.missed.items():
            ledger = self._cluster.catalog.get_ledger(key[1])
            self.missed[key] = {at: tuple(ledger.limit(at, one) for one in erased) for at, erased in missed.items()}
        self.follow_shards()

    def start(self) -> None:
        topics, self._is_started = self._list_topics(), True
        self._unsearched_exports = [one.topic_id for one in topics if not self._cluster.shards.keys() >= {*one.shards}]
        self._tasks.add(start_periodic("check for missed erasures", self.step))

    async def close(self) -> None:
        self._is_guarding = False
        await self._tasks.close()
        if self._is_started:
            self._is_started = False
            await self._save()

    async def step(self) -> float:
        """Search for the missed erasures, update the stamps, and return the seconds until the next call."""
        catalog = self._cluster.catalog
        for key in [one for one in self.missed if one[1] not in catalog.topics]:
            self._keep_missed(key, set())
        for topic in self._list_topics():
            for shard_id in dict.fromkeys(topic.shards):
                if (shard := self._cluster.shards.get(shard_id)) is None or shard.group.leader_id is None:
                    continue
                work = self._check if (shard_id, topic.topic_id) in self.missed else self._advance
                try:
                    await work(shard, topic.topic_id)
                except _EXPECTED_ERRORS as error:
                    self._cluster.logger.info("The check for missed erasures of %s is postponed: %s", topic.name, error)
        for topic_id in [*self._unsearched_exports]:
            try:
                await self._clean_exports(topic_id)
                self._unsearched_exports.remove(topic_id)
            except _EXPECTED_ERRORS as error:
                self._cluster.logger.warning("Cannot search exported files for erased records yet: %s", error)
        await self._save()
        await self._times.correct(self._list_topics())
        return POLL_S

    async def _advance(self, shard: Shard, topic_id: bytes) -> None:
        """Raise a stamp to just below the first erasure that is still open."""
        key, ledger = (shard.shard_id, topic_id), self._cluster.catalog.get_ledger(topic_id)
        stamp, last = self._stamps.get(key, Stamp()), ledger.number

        def find_number() -> int:
            entries = (ledger.entries.get(one.digest) for _, one in _list_open(shard, topic_id))
            return min([last, *(one.number - 1 for one in entries if one is not None)])

        if stamp.number < last and stamp.number < find_number():
            await wait_for_barrier(shard)
            if key not in self.missed:
                self._stamps[key] = msgspec.structs.replace(stamp, number=find_number())

    async def _check(self, shard: Shard, topic_id: bytes) -> None:
        key, packer = (shard.shard_id, topic_id), self._context.packer
        before = self.missed[key]
        await wait_for_barrier(shard)
        if not packer.is_loaded(shard) or packer.is_fetching(shard):
            return
        # An open erasure is searched for after its end, because its leader may have counted this node's other disk.
        missed = flatten(self.missed[key])
        open_digests = {(at, one.digest) for at, one in _list_open(shard, topic_id)}
        kept = {(at, one) for at, one in missed if (at, one.digest) in open_digests}
        ended = group_erasures(one for one in missed if one not in kept and (topic_id, one[0]) in shard.state.chains)
        try:
            found = await self._search(shard, topic_id, ended) if ended else {}
        except _EXPECTED_ERRORS:
            self._failures[key] += 1
            if self._failures[key] < FAILURES_MAX:
                raise
            found = ended
        del self._failures[key]
        await self._cluster.barrier()
        if self._rollbacks.pending[shard.shard_id] or self.missed[key] is not before:
            return  # The hits may be new records at reused offsets.
        await self._reopen(shard, topic_id, found)
        if self.missed[key] is before:
            self._keep_missed(key, kept.union(flatten(found)))

    async def _search(self, shard: Shard, topic_id: bytes, erased: Erasures) -> Erasures:
        """Return the erasures with records in the log, the packs or the runs. Records move in that order."""
        context, chains = self._context, {at: shard.state.chains[topic_id, at] for at in erased}
        job, _ = await anyio.to_thread.run_sync(plan_search, shard, chains, erased)
        hits = await context.packer.search(job, sum(one.index.size_bytes for one in chains.values()))
        packs, runs = list_packs(shard, topic_id), await anyio.to_thread.run_sync(context.time.run_paths, topic_id)
        job = SearchJob(erased=erased, packs=[str(one.absolute()) for one in packs], runs=[*map(str, runs)])
        hits += [one for found in (await context.search_files(job, [*packs, *runs])).values() for one in found]
        digests = {(one.partition, one.digest) for one in hits}
        return {at: [one for one in erasures if (at, one.digest) in digests] for at, erasures in erased.items()}

    async def _reopen(self, shard: Shard, topic_id: bytes, erased: Erasures) -> None:
        for partition, erasures in erased.items():
            for first in range(0, len(erasures), REOPENED_MAX):
                command = ReopenErasures(topic_id, partition, tuple(erasures[first : first + REOPENED_MAX]))
                await self._cluster.router.submit(shard.shard_id, command, may_repeat=True)
        if count := len({one.digest for _, one in flatten(erased)}):
            self._cluster.logger.warning(
                "This node's files of topic %s may have missed %d erasures, which run again. The records stay hidden.",
                self._cluster.get_topic(topic_id).name,
                count,
            )

    def _keep_missed(self, key: ShardTopic, kept: set[PartitionErasure]) -> None:
        missed = {at: tuple(one for one in erasures if (at, one) in kept) for at, erasures in self.missed[key].items()}
        hides_less = missed != self.missed[key]
        if hides_less or key in self._unsearched:
            self.missed[key] = missed
            self._unsearched.discard(key)
            self.follow_shards()
        if hides_less:
            # The search has covered only the files, and the live index may have been built from earlier ones.
            self._context.time.rebuild_index(key[1])
        if not kept:
            del self.missed[key], self._failures[key]

    async def _clean_exports(self, topic_id: bytes) -> None:
        """Search a topic's exported files for all its erasures, because no stamp covers its remote partitions."""
        context, files = self._context, self._context.time.files
        published = context.list_published(topic_id)
        runs = [files.get_folder(topic_id, one.number) / run.name for one in published for run in one.runs]
        find = partial(files_to_search, exports_folder(files.topics_folder, topic_id), runs)
        if paths := await anyio.to_thread.run_sync(find):
            missed = MissedErasures(self._cluster.catalog.get_ledger(topic_id).list_entries())
            erased = await anyio.to_thread.run_sync(partial(add_missed, {}, [missed]))
            hits = await context.search_files(SearchJob(erased=erased, runs=[*map(str, paths)]), paths)
            await context.delete_exports(topic_id, [path for path in paths if hits[path]])

    async def _save(self) -> None:
        """Save the stamps with the current files. Those of a closed shard stay, because it may still have files."""
        stamps = {key: one for key, one in self._stamps.items() if key[1] in self._cluster.catalog.topics}
        packs: dict[int, dict[str, list[str]]] = {}
        for (shard_id, topic_id), stamp in stamps.items():
            if (shard := self._cluster.shards.get(shard_id)) is not None and self._context.packer.is_loaded(shard):
                if shard_id not in packs:
                    packs[shard_id] = _group_packs(shard)
                names = frozenset(packs[shard_id].get(str(UUID(bytes=topic_id)), ()))
                stamps[shard_id, topic_id] = Stamp(stamp.number, _find_first_segment(shard), names)
        self._stamps = stamps
        async with self._writer:
            if (stamps := {**self._stamps}) != self._saved:
                with suppress(OSError):
                    content = msgspec.msgpack.encode([*stamps.items()])
                    await save_state(_write_stamps, self._path, content)
                    self._saved = stamps


def _group_packs(shard: Shard) -> dict[str, list[str]]:
    """Return the names of a shard's packs by their topic's UUID."""
    found: dict[str, list[str]] = {}
    for path, _ in shard.history.files():
        found.setdefault(path.name.partition(".")[0], []).append(path.name)
    return found


def _list_open(shard: Shard, topic_id: bytes) -> tuple[PartitionErasure, ...]:
    return flatten({at: one.open_erasures for (owner, at), one in shard.state.chains.items() if owner == topic_id})


def _find_first_segment(shard: Shard) -> int:
    return segments[0][0] if (segments := shard.group.segments()) else 0


def _read_stamps(path: Path) -> dict[ShardTopic, Stamp]:
    try:
        return dict(msgspec.msgpack.decode(path.read_bytes(), type=list[tuple[ShardTopic, Stamp]]))
    except OSError, ValueError, msgspec.DecodeError:
        return {}


def _write_stamps(path: Path, content: bytes) -> None:
    (new := path.with_suffix(".new")).write_bytes(content)
    new.replace(path)
