"""Searches runs in the bucket for erased records, on the leader of the topic's partition 0.

The leaders of all the topic's shards ask that node. It remembers where each key first occurs in each partition of a
run, whatever the erasure's end offsets, so one pass serves all shards. It reads only keys, partitions and offsets.

A rewritten split returns to the nodes' disks until it is evicted again, so only a few are released for rewriting at a
time. A lost object has no records to erase. A damaged one may still have some, and keeps the erasure open.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import anyio
import anyio.to_thread
import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId
from raft.tasks import TaskSet, start_task
from store.errors import DamagedRunError
from store.records.erasures import Erasure, erasure_end_offset
from store.runs.columns import DecodedCache
from store.runs.erased_lookup import find_first_offsets
from store.runs.manifest import RunDescription, SplitManifest
from store.runs.reader import RunFile

from ..cluster.remote_catalog import RemoteObject
from ..errors import ClosingError, MissingObjectError, ShardingError
from ..remote.storage import RemoteStorage, describe_conflict
from ..runtime.expiring_cache import ExpiringCache
from ..runtime.rpc import CallKind, encode_body
from ..streams.runs.seal_job import FIRST_VERSION
from ..streams.time_services import TimeServices

CALL_TIMEOUT_MS: Final = 20_000
# A response waits this long for the search, which continues in the background.
SEARCH_WAIT_S: Final = 1.0
RETRY_S: Final = 2.0
DAMAGED_RETRY_S: Final = 600.0
TOPICS_MAX: Final = 1_024
# The results for a key are dropped once no shard has asked for it for this long.
LIFETIME_S: Final = 600.0
# The bytes of a topic's rewritten splits that may wait for their eviction. One split is always allowed.
REWRITTEN_BYTES_MAX: Final = 128 << 20
DECODED_BYTES_MAX: Final = 8 << 20
END_OF_PARTITION: Final = (1 << 63) - 1

RunName = tuple[int, str]
"""A run's split number and file name."""
Erasures = dict[int, list[Erasure]]


class SearchUploadedRuns(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    erased: Erasures
    names: list[RunName]


class UploadedRunReport(msgspec.Struct, array_like=True, frozen=True):
    """`dirty` has the runs to rewrite next. `wait` describes those that are not `clean`, and is empty if all are."""

    wait: str
    clean: list[RunName] = []
    dirty: list[RunName] = []


class _UploadedRun(NamedTuple):
    manifest: SplitManifest
    description: RunDescription
    stored: RemoteObject
    split_objects: Sequence[RemoteObject]


class _KeySearch:
    """The first offset of one key in each searched run, by partition."""

    def __init__(self, erasure: Erasure) -> None:
        self.erasure = erasure.with_end_offset(END_OF_PARTITION)
        self.firsts: dict[RunName, dict[int, int]] = {}
        self.requested_s = 0.0


class _TopicSearch:
    def __init__(self) -> None:
        self.by_digest: dict[bytes, _KeySearch] = {}
        # By object key: when a damaged object is read again.
        self.damaged_until_s: dict[str, float] = {}
        self.problem = ""
        self.task: asyncio.Task[None] | None = None

    def check(self, name: RunName, erased: Erasures) -> bool | None:
        """Return whether a run has erased records, or None if it has not been searched for all of them."""
        is_searched = True
        for partition, erasures in erased.items():
            for one in erasures:
                if (firsts := self.by_digest[one.digest].firsts.get(name)) is None:
                    is_searched = False
                elif firsts.get(partition, END_OF_PARTITION) < one.end_offset:
                    return True
        return False if is_searched else None


def _describe_damaged(storage: RemoteStorage, key: str) -> str:
    return (
        f"the object {storage.records.url}/{key} cannot be rewritten, because it or another run of its split is damaged"
        " or lost. Restore what is damaged, or delete this object from the bucket to give up its records"
    )


class UploadedRunSearch:
    """Sends and serves `SearchUploadedRuns`, and owns the tasks that it starts."""

    def __init__(self, storage: RemoteStorage, time: Callable[[], TimeServices | None]) -> None:
        self._storage = storage
        self._cluster = storage.cluster
        self._time = time
        self._searches = ExpiringCache[_TopicSearch](TOPICS_MAX, LIFETIME_S)
        self._limiter = anyio.CapacityLimiter(1)
        self._tasks = TaskSet()
        self._is_running = False
        if self._cluster.peers is not None:
            self._cluster.peers.serve(CallKind.SEARCH_UPLOADED_RUNS, self._on_request)

    def start(self) -> None:
        self._is_running = True

    async def close(self) -> None:
        self._is_running = False
        self._searches.clear()
        await self._tasks.close()

    def list_candidates(self, topic_id: bytes, erased: Erasures) -> set[RunName]:
        """Return the uploaded runs of the splits that have offsets below the erasures' ends."""
        ends = {partition: erasure_end_offset(erasures) for partition, erasures in erased.items()}
        return {
            name
            for name, run in self._list_uploaded(topic_id).items()
            if any(
                first < ends.get(at, 0) for at, one in enumerate(run.manifest.parts) for first, _ in one.intervals[:1]
            )
        }

    async def request(self, topic_id: bytes, erased: Erasures, names: list[RunName]) -> UploadedRunReport:
        """Advance the search of these runs, and return its state."""
        cluster, request = self._cluster, SearchUploadedRuns(topic_id, erased, names)
        leader = cluster.router.find_leader(cluster.get_topic(topic_id).shards[0])
        try:
            if cluster.peers is None or leader == cluster.node_id:
                return await self._search(request)
            if leader is None:
                return UploadedRunReport(_describe_wait(len(names), "partition 0 has no leader"))
            body = encode_body(request)
            response = await cluster.peers.call(NodeId(leader), CallKind.SEARCH_UPLOADED_RUNS, body, CALL_TIMEOUT_MS)
        except (PeerUnreachableError, CallRefusedError, TimeoutError, ShardingError) as error:
            return UploadedRunReport(_describe_wait(len(names), f"node {leader} did not search them: {error}"))
        return msgspec.msgpack.decode(response, type=UploadedRunReport)

    async def _on_request(self, _sender: Peer, body: memoryview) -> Sequence[Buffer]:
        try:
            return encode_body(await self._search(msgspec.msgpack.decode(body, type=SearchUploadedRuns)))
        except ShardingError as error:
            raise CallRefusedError(type(error).__name__, str(error)) from error

    async def _search(self, request: SearchUploadedRuns) -> UploadedRunReport:
        if not self._is_running:
            raise ClosingError("The node is starting or shutting down.")
        await self._cluster.barrier()
        topic_id, erased, names = request.topic_id, request.erased, request.names
        runs, search = self._list_uploaded(topic_id), self._register(request)
        if search.task is None or search.task.done():
            for one in search.by_digest.values():
                one.firsts = {name: firsts for name, firsts in one.firsts.items() if name in runs}
            search.damaged_until_s = {k: s for k, s in search.damaged_until_s.items() if self._storage.is_listed(k)}
            search.task = self._tasks.add(start_task("search uploaded runs", self._try_pass(search, request, runs)))
        await asyncio.wait([search.task], timeout=SEARCH_WAIT_S)
        found = {name: search.check(name, erased) for name in names}
        clean = [name for name, has_hits in found.items() if has_hits is False]
        if len(clean) == len(names):
            return UploadedRunReport("", clean)
        dirty = {name: runs[name] for name, has_hits in found.items() if has_hits and name in runs}
        released, problem = self._release(topic_id, dirty)
        return UploadedRunReport(_describe_wait(len(names) - len(clean), search.problem or problem), clean, released)

    def _register(self, request: SearchUploadedRuns) -> _TopicSearch:
        search, now_s = self._searches.get(request.topic_id) or _TopicSearch(), anyio.current_time()
        self._searches.put(request.topic_id, search)
        for erasure in (one for erasures in request.erased.values() for one in erasures):
            search.by_digest.setdefault(erasure.digest, _KeySearch(erasure)).requested_s = now_s
        search.by_digest = {at: one for at, one in search.by_digest.items() if now_s - one.requested_s < LIFETIME_S}
        return search

    def _release(self, topic_id: bytes, dirty: dict[RunName, _UploadedRun]) -> tuple[list[RunName], str]:
        """Choose the runs to rewrite next. If there are none, also return the reason."""
        records, released = self._storage.records, list[RunName]()
        if records.conflict:
            return [], describe_conflict(records)
        end = records.get_topic(topic_id).evicted_end
        size_bytes = sum(
            one.size_bytes
            for one in self._list_published(topic_id)
            if one.number < end and one.version > FIRST_VERSION and not records.is_evicted(topic_id, one.key)
        )
        for name, run in dirty.items():
            if any(one.key in records.damaged for one in run.split_objects):
                continue
            if size_bytes and size_bytes + run.manifest.size_bytes > REWRITTEN_BYTES_MAX:
                return released, "" if released else "earlier rewrites are not evicted yet (see `timesplit remote`)"
            released.append(name)
            size_bytes += run.manifest.size_bytes
        return released, ""

    async def _try_pass(
        self, search: _TopicSearch, request: SearchUploadedRuns, runs: dict[RunName, _UploadedRun]
    ) -> None:
        problem = ""
        try:
            for name in (one for one in request.names if one in runs):
                if any(one.digest not in search.by_digest for listed in request.erased.values() for one in listed):
                    return
                if self._storage.is_listed(runs[name].stored.key):
                    problem = await self._search_run(search, request.erased, name, runs[name]) or problem
        except (ShardingError, OSError) as error:
            if not search.problem:
                self._cluster.logger.warning(
                    "Cannot search uploaded runs for erased records yet; will retry: %s", error
                )
            problem = str(error)
        search.problem = problem
        if problem:
            await anyio.sleep(RETRY_S)

    async def _search_run(self, search: _TopicSearch, erased: Erasures, name: RunName, run: _UploadedRun) -> str:
        """Search a run for all keys that are being erased. Return why it can be neither searched nor rewritten."""
        storage, key = self._storage, run.stored.key
        unsearched = [one for one in search.by_digest.values() if name not in one.firsts]
        if (has_hits := search.check(name, erased)) is False:
            return ""
        if has_hits is None and anyio.current_time() >= search.damaged_until_s.get(key, 0):
            try:
                work = partial(self._find_firsts, run, [one.erasure for one in unsearched])
                found = await anyio.to_thread.run_sync(work, limiter=self._limiter)
            except (MissingObjectError, DamagedRunError):
                storage.suspect(key)
                await storage.confirm_bucket()
                await storage.drop_blocks(key)
                search.damaged_until_s[key] = anyio.current_time() + DAMAGED_RETRY_S
            else:
                search.damaged_until_s.pop(key, None)
                for one in unsearched:
                    one.firsts[name] = {
                        at: first for (at, digest), first in found.items() if digest == one.erasure.digest
                    }
                return ""
        # The run is unreadable, or it has hits and may have been lost since, so that it can never be rewritten.
        if await storage.confirm_lost(key):
            for one in search.by_digest.values():
                one.firsts[name] = {}
            return ""
        is_blocked = key in search.damaged_until_s or any(
            one.key in storage.records.damaged for one in run.split_objects
        )
        return _describe_damaged(storage, key) if is_blocked else ""

    def _find_firsts(self, run: _UploadedRun, erasures: Sequence[Erasure]) -> dict[tuple[int, bytes], int]:
        remote = self._storage.open(run.stored)
        file = RunFile(Path(run.stored.key), run.description, DecodedCache(DECODED_BYTES_MAX), remote)
        return find_first_offsets(file, dict.fromkeys(range(len(run.manifest.parts)), erasures))

    def _list_published(self, topic_id: bytes) -> Sequence[SplitManifest]:
        local = None if (time := self._time()) is None else time.topics.find_local(topic_id)
        return () if local is None else local.history.published

    def _list_uploaded(self, topic_id: bytes) -> dict[RunName, _UploadedRun]:
        records = self._storage.records
        return {
            (manifest.number, run.name): _UploadedRun(manifest, run, stored, split.objects)
            for manifest in (self._list_published(topic_id) if topic_id in records.topics else ())
            if (split := records.find_split(topic_id, manifest.key)) is not None
            for run, stored in zip(manifest.runs, split.objects, strict=True)
        }


def _describe_wait(count: int, problem: str) -> str:
    return f"possibly records in {count:,} uploaded runs{f': {problem}' if problem else ''}"
