"""Runs seal jobs on this node, one at a time, for its own topics and for the leaders of others (data format 7).

A node that seals for another is treated like a deposed leader. It writes the runs under names that no other attempt
uses, has the leader copy them, and deletes its own copy. It never publishes anything.
"""

import shutil
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread

from oscompat.folders import find_paths
from store.jobs.seal_job import MergeJob
from store.runs.manifest import SplitManifest

from ...errors import SealingError
from ...runtime.replica_calls import ReplicaCall
from ...shards.read_barriers import wait_for_barriers
from ..local_topics import LocalTopic, LocalTopics, StreamTopic, TimeNode
from ..spread.calls import StreamCalls, TopicRequest
from ..spread.seal_input import SealInputFetcher
from .seal_job import SealPlan, SplitToSeal, merge_in_process, release_input, verify
from .transfer import RunReplicator

# Log segments and packs may be deleted while a job's input is collected. This many attempts are made in a row.
INPUT_ATTEMPTS_MAX: Final = 5
# The leader waits this long for another node's job, which is many times its cost on a busy node.
REMOTE_TIMEOUT_MS: Final = 60_000
REMOTE_OFFSETS_PER_MS: Final = 10
REMOTE_BYTES_PER_MS: Final = 4_000

MergeRunner = Callable[[MergeJob], Awaitable[SplitManifest]]


class SealRequest(TopicRequest, frozen=True):
    """Asks a node to seal a split. The response is the packed manifest, whose runs node `leader_id` then has."""

    plan: SealPlan
    leader_id: int


SEAL_SPLIT: Final = ReplicaCall(
    142, SealRequest, bytes, is_idempotent=False, timeout_ms=REMOTE_TIMEOUT_MS, is_cancellable=True
)


class SealRunner:
    """`run_merge` overrides how a job is run. By default, it runs in a worker process for at most `timeout_ms`."""

    def __init__(  # noqa: PLR0913 - the services that a job needs
        self,
        node: TimeNode,
        topics: LocalTopics,
        calls: StreamCalls,
        copies: RunReplicator,
        remote_input: SealInputFetcher,
        *,
        topics_folder: Path,
        run_merge: MergeRunner | None,
        timeout_ms: int,
        limiter: anyio.CapacityLimiter,
    ) -> None:
        self._node = node
        self._topics = topics
        self._calls = calls
        self._copies = copies
        self._remote_input = remote_input
        self._topics_folder = topics_folder.absolute()
        self._run_merge = run_merge
        self._timeout_ms = timeout_ms
        self._limiter = limiter
        self._lock = anyio.Lock()
        # The topic and the split of the running job.
        self.topic_id: bytes | None = None
        self.split_number = 0
        self.is_urgent = False
        # False until the startup cleanup is done, which may delete any file that no manifest lists.
        self.is_serving = False
        # The folder in which the running job links log segments and packs, and the ids of their shards.
        self.input_folders: dict[Path, set[int]] = {}
        calls.serve(SEAL_SPLIT, self._serve)

    @property
    def is_busy(self) -> bool:
        return self._lock.locked()

    async def seal(self, topic: StreamTopic, plan: SealPlan, node_id: int) -> SplitManifest:
        """Have a node write a split's runs, and return once they are on this one.

        Raises: ShardingError, JobError, TimeoutError, OSError.
        """
        try:
            if node_id == self._node.node_id:
                return await self._run_exclusively(topic.topic_id, plan.number, partial(self._run_job, topic, plan))
            request = SealRequest(topic.topic_id, plan, self._node.node_id)
            work_ms = max(plan.offset_count // REMOTE_OFFSETS_PER_MS, topic.split_bytes // REMOTE_BYTES_PER_MS)
            timeout_ms = min(self._timeout_ms, REMOTE_TIMEOUT_MS + work_ms)
            packed = await self._calls.call_node(topic, node_id, SEAL_SPLIT, request, timeout_ms)
            return SplitManifest.unpack(packed)
        except BaseException:
            self._copies.on_merge_failed(topic.topic_id, plan.number)
            raise

    async def _serve(self, local: LocalTopic, request: SealRequest) -> bytes:
        if self.is_busy or not self.is_serving or not self._node.may_merge(request.topic_id, can_wait=True):
            raise SealingError("This node is starting, sealing another split, or short of disk space.")
        work = partial(self._deliver, local.topic, request)
        return (await self._run_exclusively(request.topic_id, request.plan.number, work)).pack()

    async def _run_exclusively(
        self, topic_id: bytes, number: int, work: Callable[[], Awaitable[SplitManifest]]
    ) -> SplitManifest:
        """Run `work` under the lock, and wait for its threads and its cleanup even if the caller is cancelled.

        `Task.cancel` ignores anyio's shields, so the work runs in a task group, which cancels it through its scope.
        """
        outcome: list[SplitManifest | Exception] = []

        async def run() -> None:
            try:
                outcome.append(await work())
            except Exception as error:  # noqa: BLE001 - raised below, without an exception group
                outcome.append(error)

        async with self._lock:
            self.topic_id, self.split_number = topic_id, number
            try:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(run)
            finally:
                self.topic_id = None
        if isinstance(result := outcome.pop(), Exception):
            raise result
        return result

    async def _deliver(self, topic: StreamTopic, request: SealRequest) -> SplitManifest:
        # The runs must have the current schema, and the local shards all records and markers in the last cut.
        await self._node.catalog_barrier()
        topic = self._topics.get(topic.topic_id)
        shards = self._topics.list_local_shards(topic)
        await wait_for_barriers(shards)
        if shards != self._topics.list_local_shards(topic):
            raise SealingError("A shard of the topic is moving to or from this node.")
        try:
            manifest = await self._run_job(topic, request.plan)
            await self._copies.replicate(manifest, [request.leader_id], to_all=True)
        finally:
            paths = request.plan.list_run_paths(self._topics_folder, topic.topic_id)
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(_delete_output, paths, limiter=self._limiter)
        return manifest

    async def _run_job(self, topic: StreamTopic, plan: SealPlan) -> SplitManifest:
        """Pin a split's input, run its job, release the input, and verify the result."""
        cut = plan.ticks[-1].cut
        local = [one for one in range(len(cut)) if not self._topics.is_remote(topic, one)]
        to_seal = SplitToSeal(topic, plan, {one: self._topics.shard_and_chain(topic, one) for one in local})
        # An erasure must know of the folder before the first link exists.
        input_folder = to_seal.input_folder(self._topics_folder)
        self.input_folders[input_folder] = {shard.shard_id for shard, _ in to_seal.chains.values()}
        try:
            job = await anyio.to_thread.run_sync(self._make_job, to_seal, limiter=self._limiter)
            if remote := [one for one in range(len(cut)) if one not in to_seal.chains]:
                job = await self._remote_input.add_remote(topic, job, remote, input_folder)
            manifest = await self._merge(job)
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(release_input, input_folder, limiter=self._limiter)
            del self.input_folders[input_folder]
        await anyio.to_thread.run_sync(verify, job, manifest, limiter=self._limiter)
        return manifest

    def _make_job(self, to_seal: SplitToSeal) -> MergeJob:
        for _ in range(INPUT_ATTEMPTS_MAX):
            with suppress(FileNotFoundError):
                return to_seal.make_job(self._topics_folder, self._topics.schemas.registered.folder)
        raise SealingError(
            f"Log segments or packs were deleted during each of {INPUT_ATTEMPTS_MAX} attempts to collect the split's"
            " input."
        )

    async def _merge(self, job: MergeJob) -> SplitManifest:
        if self._run_merge is not None:
            return await self._run_merge(job)
        return await merge_in_process(job, self._timeout_ms, is_urgent=self.is_urgent)


def _delete_output(paths: Sequence[Path]) -> None:
    """Delete runs and what a killed worker has left of them, and their split's and topic's folders if empty."""
    for path in [found for one in paths for found in find_paths(one.parent, f"*{one.name}*")]:
        shutil.rmtree(path, ignore_errors=True) if path.is_dir() else path.unlink(missing_ok=True)
    with suppress(OSError):
        paths[0].parent.rmdir()
        paths[0].parent.parent.rmdir()
