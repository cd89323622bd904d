"""Removes erased records from runs that are stored outside the erasing shard's replicas. Needs data format 7.

The shard's leader sends its erasures to every node that may store the topic's runs. Each searches its files, and the
topic's leader rewrites the published runs that have hits. The runs are clean once two rounds in a row find nothing. One
round does not suffice, because a file could be copied from a node that reports later to one that has reported already.

Temporary files cannot be searched, so they count as hits unless their input is known to be clean.

An uploaded run that no node reports is searched in the bucket instead (`uploaded_run_search`).
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import anyio.to_thread
import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError, RaftError
from raft.interfaces import Buffer, NodeId
from raft.tasks import TaskSet, start_task
from store.errors import StoreError
from store.jobs.erasure_search_job import SearchJob
from store.records.erasures import Erasure

from ..cluster.catalog import Catalog
from ..cluster.cluster import Cluster
from ..errors import ClosingError, ShardingError
from ..packs.packer import Packer
from ..runtime.expiring_cache import ExpiringCache
from ..runtime.rpc import CallKind, encode_body
from ..streams.time_services import TimeServices
from .uploaded_run_search import RunName, UploadedRunSearch

CALL_TIMEOUT_MS: Final = 10_000
# A response waits this long for the search, which continues in the background.
SEARCH_WAIT_S: Final = 2.0
SEARCHES_MAX: Final = 256
SEARCH_LIFETIME_S: Final = 120.0
# A search that is still queued is skipped once no leader has asked for it for this long.
SUPERSEDED_AFTER_S: Final = 30.0
# The pause after a failed rewrite, because each attempt leaves copies on the holders that succeeded.
REWRITE_PAUSE_S: Final = 1.0
REWRITE_PAUSE_MAX_S: Final = 600.0

Erasures = dict[int, list[Erasure]]

_EXPECTED_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError)


class SearchRuns(msgspec.Struct, array_like=True, frozen=True):
    """With `is_history_clean`, the published runs have no hits, so any other run that has some can be deleted."""

    topic_id: bytes
    erased: Erasures
    is_history_clean: bool


class RunReport(msgspec.Struct, array_like=True, frozen=True):
    """A node's searched runs. `has_residue` means that some file has hits or has not been searched."""

    clean: list[RunName]
    dirty: list[RunName]
    has_residue: bool


class RewriteRuns(msgspec.Struct, array_like=True, frozen=True):
    topic_id: bytes
    erased: Erasures
    names: list[RunName]


class RunOutcome(NamedTuple):
    """`is_clean` does not cover the files on `unreachable` nodes, but does cover every published run.

    `remote_wait` describes the wait for runs that only the bucket has.
    """

    is_clean: bool
    unreachable: Collection[int] = ()
    remote_wait: str = ""


class _Search:
    """Whether each searched file has hits. A file's content never changes under the same name."""

    def __init__(self) -> None:
        self.has_hits: dict[Path, bool] = {}
        self.task: asyncio.Task[None] | None = None
        self.requested_s = 0.0


def list_run_nodes(catalog: Catalog, topic_id: bytes, members: Collection[int]) -> set[int]:
    """Return the nodes on which a topic's runs may rightly be. Before data format 7, those are its replicas."""
    topic = catalog.topics.get(topic_id)
    if topic is None or not topic.split_number or not catalog.allows_spread_streams:
        return set()
    return {*members} if topic_id in catalog.holders else {*catalog.list_home_nodes(topic_id)}


class RunErasure:
    """Sends and serves SEARCH_RUNS and REWRITE_RUNS, and owns the tasks that they start."""

    def __init__(
        self, cluster: Cluster, packer: Packer, uploaded: UploadedRunSearch, time: Callable[[], TimeServices | None]
    ) -> None:
        self._uploaded = uploaded
        self._cluster = cluster
        self._packer = packer
        self._time = time
        self._searches = ExpiringCache[_Search](SEARCHES_MAX, SEARCH_LIFETIME_S)
        # The published runs that are known to be clean, so that they are not searched again after their eviction.
        self._clean_runs = ExpiringCache[set[RunName]](SEARCHES_MAX, SEARCH_LIFETIME_S)
        self._searching = asyncio.Lock()
        self._rewriting: set[bytes] = set()
        self._pauses_s = ExpiringCache[float](SEARCHES_MAX, 2 * REWRITE_PAUSE_MAX_S)
        self._tasks = TaskSet()
        self._is_running = False
        if cluster.peers is not None:
            cluster.peers.serve(CallKind.SEARCH_RUNS, self._on_search)
            cluster.peers.serve(CallKind.REWRITE_RUNS, self._on_rewrite)

    def start(self) -> None:
        self._is_running = True
        self._uploaded.start()

    async def close(self) -> None:
        self._is_running = False
        self._searches.clear()
        self._pauses_s.clear()
        self._clean_runs.clear()
        await self._uploaded.close()
        await self._tasks.close()

    async def clean(self, topic_id: bytes, erased: Erasures, replicas: Collection[int]) -> RunOutcome:
        """Advance the removal of erased records from a topic's runs. Raises: ShardingError.

        `replicas` are those of the erasing shard, which search their own runs. Call this after they have reported.
        """
        cluster, catalog = self._cluster, self._cluster.catalog
        is_possible = cluster.peers is not None or catalog.remote.url
        if not is_possible or not catalog.allows_spread_streams or (time := self._time()) is None:
            return RunOutcome(is_clean=True)
        await cluster.barrier()
        nodes = list_run_nodes(catalog, topic_id, cluster.members())
        is_remote = catalog.remote.may_have_objects(topic_id)
        if not nodes or (not is_remote and topic_id not in catalog.holders and nodes.issubset(replicas)):
            return RunOutcome(is_clean=True)
        has_residue, unreachable = False, set[int]()
        for is_history_clean in (False, True):
            # Listed before and after the reports, because a merge in between makes a run that no report has.
            uploaded = self._uploaded.list_candidates(topic_id, erased)
            request = SearchRuns(topic_id, erased, is_history_clean)
            responses = await asyncio.gather(*(self._call_search(one, request) for one in sorted(nodes)))
            reports = [one for one in responses if one is not None]
            unreachable |= {one for one, report in zip(sorted(nodes), responses, strict=True) if report is None}
            await cluster.barrier()
            if (local := time.topics.find_local(topic_id)) is None:
                return RunOutcome(is_clean=False)
            published = {(one.number, run.name) for one in local.history.published for run in one.runs}
            if dirty := published.intersection(name for one in reports for name in one.dirty):
                await self._request_rewrite(RewriteRuns(topic_id, erased, sorted(dirty)))
                return RunOutcome(is_clean=False)
            uploaded |= self._uploaded.list_candidates(topic_id, erased)
            clean = {name for one in reports for name in one.clean}
            if is_remote:
                # The uploaded splits that are not candidates have no offsets below the erasures' ends.
                listed = {one for one in published if one[0] in catalog.remote.get_topic(topic_id).splits}
                if wait := await self._clean_uploaded(topic_id, erased, uploaded, clean):
                    return RunOutcome(is_clean=False, remote_wait=wait)
                clean |= listed
            has_residue |= any(one.has_residue for one in reports)
            # A run that no node has is lost, and has no records to erase.
            is_unsearched = bool(published - clean)
            if is_unsearched and (has_residue or unreachable):
                return RunOutcome(is_clean=False)
        is_unchanged = nodes == list_run_nodes(catalog, topic_id, cluster.members())
        return RunOutcome(is_unchanged and not has_residue, unreachable)

    async def _clean_uploaded(
        self, topic_id: bytes, erased: Erasures, uploaded: set[RunName], reported: set[RunName]
    ) -> str:
        """Search and rewrite the `uploaded` runs that no node has `reported` as clean. Describe what is left."""
        key = topic_id, msgspec.msgpack.encode(erased)
        self._clean_runs.put(key, clean := reported | (uploaded & (self._clean_runs.get(key) or set())))
        if not (names := sorted(uploaded - clean)):
            return ""
        report = await self._uploaded.request(topic_id, erased, names)
        clean.update(report.clean)
        if report.dirty:
            await self._request_rewrite(RewriteRuns(topic_id, erased, report.dirty))
        return report.wait

    async def _call_search(self, node_id: int, request: SearchRuns) -> RunReport | None:
        peers = self._cluster.peers
        try:
            if peers is None or node_id == self._cluster.node_id:
                return await self._search(request)
            response = await peers.call(NodeId(node_id), CallKind.SEARCH_RUNS, encode_body(request), CALL_TIMEOUT_MS)
        except PeerUnreachableError:
            return None
        except (CallRefusedError, *_EXPECTED_ERRORS) as error:
            self._cluster.logger.debug("Node %d did not search its runs: %s", node_id, error)
            return RunReport([], [], has_residue=True)
        return msgspec.msgpack.decode(response, type=RunReport)

    async def _request_rewrite(self, request: RewriteRuns) -> None:
        cluster = self._cluster
        leader = cluster.router.find_leader(cluster.get_topic(request.topic_id).shards[0])
        if leader == cluster.node_id:
            self._start_rewrite(request)
        elif leader is not None and cluster.peers is not None:
            try:
                await cluster.peers.call(NodeId(leader), CallKind.REWRITE_RUNS, encode_body(request), CALL_TIMEOUT_MS)
            except (PeerUnreachableError, CallRefusedError, TimeoutError) as error:
                cluster.logger.debug("Node %d did not begin to rewrite runs: %s", leader, error)

    async def _on_rewrite(self, _sender: Peer, body: memoryview) -> Sequence[Buffer]:
        self._start_rewrite(msgspec.msgpack.decode(body, type=RewriteRuns))
        return ()

    def _start_rewrite(self, request: RewriteRuns) -> None:
        async def rewrite(time: TimeServices) -> None:
            try:
                await time.run_merges.erase(request.topic_id, {*request.names}, request.erased)
            except _EXPECTED_ERRORS as error:
                self._cluster.logger.warning("Cannot rewrite runs without their erased records yet: %s", error)
                pause_s = self._pauses_s.get(request.topic_id) or REWRITE_PAUSE_S
                self._pauses_s.put(request.topic_id, min(2 * pause_s, REWRITE_PAUSE_MAX_S))
                await asyncio.sleep(pause_s)
            else:
                self._pauses_s.pop(request.topic_id)
            finally:
                self._rewriting.discard(request.topic_id)

        if self._is_running and (time := self._time()) is not None and request.topic_id not in self._rewriting:
            self._rewriting.add(request.topic_id)
            self._tasks.add(start_task("rewrite erased runs", rewrite(time)))

    async def _on_search(self, _sender: Peer, body: memoryview) -> Sequence[Buffer]:
        try:
            return encode_body(await self._search(msgspec.msgpack.decode(body, type=SearchRuns)))
        except _EXPECTED_ERRORS as error:
            raise CallRefusedError(type(error).__name__, str(error)) from error

    async def _search(self, request: SearchRuns) -> RunReport:
        topic_id = request.topic_id
        if not self._is_running or (time := self._time()) is None:
            raise ClosingError("The node is starting or shutting down.")
        await self._cluster.barrier()
        key = topic_id, msgspec.msgpack.encode(request.erased)
        self._searches.put(key, search := self._searches.get(key) or _Search())
        search.requested_s = asyncio.get_running_loop().time()
        # Listed first, so that a file which gets its final name meanwhile is in one of the two listings.
        temporary = await time.leftovers.list_doubtful_files(topic_id)
        paths = await anyio.to_thread.run_sync(time.run_paths, topic_id)
        if unseen := [path for path in paths if path not in search.has_hits]:
            if search.task is None or search.task.done():
                work = self._search_files(search, request.erased, unseen)
                search.task = self._tasks.add(start_task("search runs for erased records", work))
            await asyncio.wait([search.task], timeout=SEARCH_WAIT_S)
        searched = {path: search.has_hits[path] for path in paths if path in search.has_hits}
        await time.delete_exports(topic_id, [path for path, has_hits in searched.items() if has_hits])
        await time.leftovers.delete(topic_id, temporary, searched, is_history_clean=request.is_history_clean)
        runs = {(int(path.parent.name), path.name): one for path, one in searched.items() if time.is_run(path)}
        return RunReport(
            clean=[name for name, has_hits in runs.items() if not has_hits],
            dirty=[name for name, has_hits in runs.items() if has_hits],
            has_residue=bool(temporary) or len(searched) < len(paths) or any(searched.values()),
        )

    async def _search_files(self, search: _Search, erased: Mapping[int, list[Erasure]], paths: Sequence[Path]) -> None:
        try:
            async with self._searching:
                if asyncio.get_running_loop().time() - search.requested_s > SUPERSEDED_AFTER_S:
                    return
                sizes = await anyio.to_thread.run_sync(lambda: [path.stat().st_size for path in paths])
                job = SearchJob(erased=dict(erased), runs=[str(path.absolute()) for path in paths])
                found = {hit.path for hit in await self._packer.search(job, sum(sizes))}
        except FileNotFoundError:
            return  # A run was replaced, and the next request lists the files again.
        except _EXPECTED_ERRORS as error:
            self._cluster.logger.warning("Cannot search all runs for erased records yet; will retry: %s", error)
        else:
            search.has_hits |= {path: str(path.absolute()) in found for path in paths}
