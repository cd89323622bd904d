"""The task that executes the state machine of `phases` for the open erasures of this node's shards.

An `Erase` command in a shard's log hides a key's records immediately, up to a given offset. Each replica then cleans
its own files. The shard's leader also cleans the other locations, and ends the erasure with a second command.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

import anyio

from raft.errors import RaftError
from raft.tasks import TaskSet, start_periodic, start_service
from store.errors import DamagedPackError, JobError

from ..errors import ShardingError
from ..shards.commands.erase import Erase, ReopenErasures
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .background import BackgroundWork
from .context import ErasureContext
from .job import ErasureJob, Visit, find_erased_topics, list_active
from .locations.deleted_topics import DeletedTopics
from .locations.former_replicas import FormerReplicas
from .locations.held_runs import HeldRuns
from .locations.local_files import LocalFiles
from .locations.log import LogLocation
from .locations.old_objects import OldObjects
from .locations.replicas import Replicas
from .locations.spilled_rows import SpilledRows
from .locations.uploaded_packs import UploadedPacks
from .locations.uploaded_runs import UploadedRuns
from .match_counts import MatchCounts
from .phases import Phase, advance, begin_pass
from .returned_files import ReturnedFiles

# The pause between passes while there is progress. It doubles after each pass without progress.
POLL_S: Final = 0.25
POLL_MAX_S: Final = 5.0
# The pause after a failed pass. It is long because a search reads all packs of a topic.
RETRY_S: Final = 10.0


class Eraser:
    def __init__(self, context: ErasureContext) -> None:
        self._context = context
        self._shards = context.cluster.shards
        self._logger = context.cluster.logger
        self._jobs: dict[tuple[Shard, bytes], ErasureJob] = {}
        self._observed: set[Shard] = set()
        self._pass_lock = anyio.Lock()
        self._wake = anyio.Event()
        self._tasks = TaskSet()
        self._work = work = BackgroundWork()
        self.replicas = Replicas(context, self._jobs)
        self.former_replicas = FormerReplicas(context)
        self.spilled_rows = SpilledRows(context)
        self.deleted_topics = DeletedTopics(context)
        log, files, objects = LogLocation(context), LocalFiles(context), OldObjects(context)
        held, packs, runs = HeldRuns(context, work), UploadedPacks(context, work), UploadedRuns(context, work)
        self.returned_files = ReturnedFiles(context, packs.rewrite_returned)
        self._caches = held, packs, runs
        self._visits: Mapping[Phase, Visit] = {
            Phase.LOG: log.search,
            Phase.TEMPORARY_FILES: files.list_temporary,
            Phase.PACKS: files.clean_packs,
            Phase.RUNS: files.clean_runs,
            Phase.LEFTOVERS: files.delete_leftovers,
            Phase.SEGMENTS: log.check_segments,
            Phase.SEALS: files.check_seals,
            Phase.END_SPLIT: files.end_split,
            Phase.LEADER: self.replicas.check_leader,
            Phase.BUCKET: objects.check_bucket,
            Phase.UPLOADED_PACKS: packs.clean,
            Phase.REPLICAS: self.replicas.check_all,
            Phase.HANDOVER: self.former_replicas.check_handover,
            Phase.FIRST_ROUND: held.search,
            Phase.SECOND_ROUND: held.search,
            Phase.UPLOADED_RUNS: runs.search,
            Phase.REWRITE_RUNS: held.rewrite,
            Phase.FORMER_REPLICAS: self.former_replicas.check,
            Phase.SPILLED_ROWS: self.spilled_rows.check,
            Phase.DELETED_TOPICS: self.deleted_topics.check,
            Phase.PLACEMENT: self.replicas.check_placement,
            Phase.FIRST_UPLOAD: objects.check_bucket,
            Phase.PURGE: objects.request_purge,
            Phase.OLD_OBJECTS: objects.check_purges,
            Phase.CACHES: objects.drop_caches,
            Phase.END: self.replicas.end,
        }

    def start(self) -> None:
        self._work.start()
        self._tasks.add(start_service("erase", self._run))
        self._tasks.add(start_periodic("rewrite returned files", self.returned_files.step))
        self._tasks.add(start_periodic("purge deleted topics", self.deleted_topics.step))

    async def close(self) -> None:
        await self._tasks.close()
        await self._work.close()
        for location in self._caches:
            location.clear()

    async def _run(self) -> None:
        pause_s, seen = POLL_S, None
        while True:
            self._wake = anyio.Event()
            is_ok = await self.run_pass()
            before, seen = seen, {key: job.state.progress.residue for key, job in self._jobs.items()}
            pause_s = POLL_S if seen != before else min(2 * pause_s, POLL_MAX_S)
            with anyio.move_on_after(pause_s if is_ok else RETRY_S):
                await self._wake.wait()

    async def run_pass(self) -> bool:
        """Make one pass over all open erasures. Return False if any shard failed."""
        async with self._pass_lock:
            is_ok = True
            self._observed.intersection_update(self._shards.values())
            for key in [key for key in self._jobs if key[0] not in self._observed]:
                del self._jobs[key]
            for shard in tuple(self._shards.values()):
                try:
                    await self._process_shard(shard)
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
            return is_ok

    async def _process_shard(self, shard: Shard) -> None:
        if shard not in self._observed:
            self._observed.add(shard)
            shard.observe_restores(partial(self._on_restored, shard))
            shard.observe_commands(Erase, partial(self._on_erase, shard))
            shard.observe_commands(ReopenErasures, lambda _command, _result, _at: self._wake.set())
        topics = {} if shard.group.is_stopped else find_erased_topics(shard)
        for key in [key for key in self._jobs if key[0] is shard and key[1] not in topics]:
            del self._jobs[key]
        jobs = [self._begin_pass(shard, topic_id, chains) for topic_id, chains in topics.items()]
        await self._visit_until(jobs, Phase.LEADER)
        # All topics share the shard's log.
        if any(one.needs_packing for one in jobs):
            self._context.packer.urgent.add(shard)
        else:
            self._context.packer.urgent.discard(shard)
        if any(one.has_old_segments for one in jobs):
            await self._context.host.discard_fetched(shard.group_id)
            if shard.applied:
                shard.save_checkpoint()  # Released segment files are deleted by later checkpoints.
        if shard.is_leader:
            await self._visit_until(jobs, Phase.IDLE)

    def _begin_pass(self, shard: Shard, topic_id: bytes, chains: Mapping[int, Chain]) -> ErasureJob:
        job = self._jobs.get((shard, topic_id)) or ErasureJob(shard, topic_id, MatchCounts())
        erasures = list_active(chains)
        state = begin_pass(job.state, erasures, is_leader=shard.is_leader)
        if erasures != job.state.erasures:
            job = self._jobs[shard, topic_id] = ErasureJob(shard, topic_id, job.found)
        job.state, job.chains = state, chains
        return job

    async def _visit_until(self, jobs: Sequence[ErasureJob], end: Phase) -> None:
        for job in jobs:
            while job.state.phase < end:
                job.state = advance(job.state, await self._visits[job.state.phase](job))

    def _on_restored(self, shard: Shard) -> None:
        # A snapshot from the leader replaced the log, so the search results are stale.
        self._jobs.update({key: ErasureJob(*key, job.found) for key, job in self._jobs.items() if key[0] is shard})

    def _on_erase(self, shard: Shard, command: Erase, result: object, _at: object) -> None:
        self._wake.set()
        if command.is_over and result is not None:
            self.replicas.on_ended(shard, command)
