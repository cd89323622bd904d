"""Directed histories, each of which arranges one failure that a random search would take too long to reach.

A schedule replaces the random phase of `story`. The final reads and all checks run as in any other history.
"""

import asyncio
from collections.abc import Collection, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import ClassVar
from unittest.mock import patch

from sharding.packs.upload_files import UploadFiles
from tests.support.worker_threads import get_process_loop

from ..lifecycle.model import Batch, BatchStatus
from ..lifecycle.plan import STREAM, TABLE
from ..process import NodeProcess, find_group
from ..run import Outcome
from .bucket import OVERDUE_S, Fate
from .plan import MINIMAL_PLAN
from .story import RemoteScenario


class Schedule(RemoteScenario):
    """A subclass implements `_arrange`, which runs in the operator's loop while one producer writes."""

    PLAN: ClassVar[dict[str, object]] = {}

    @classmethod
    def simulate(cls, seed: int, engine: str = "seeded", **fixed: object) -> Outcome:
        return super().simulate(seed, engine, **MINIMAL_PLAN | cls.PLAN | fixed)

    async def _arrange(self) -> None:
        raise NotImplementedError

    async def _work(self) -> None:
        self._start_producer("p0")
        await self._arrange()
        self.world.counts["schedules arranged"] += 1

    def _list_stored(self, topic: str) -> list[Batch]:
        return [one for one in self._model.batches if one.tp[0] == topic and one.status is BatchStatus.STORED]

    def _stop_writing(self) -> None:
        self._activities["p0"].should_stop = True


class OverdueDeletion(Schedule):
    """A run's first PUT loses its response. The first DELETE of that object arrives long after the second upload."""

    async def _arrange(self) -> None:
        fates = {"put": Fate.LOSES_RESPONSE, "delete": Fate.IS_OVERDUE}

        def choose_fate(kind: str, key: str) -> Fate:
            return fates.pop(kind, Fate.SUCCEEDS) if key.endswith(".parquet") else Fate.SUCCEEDS

        self._bucket.choose_fate = choose_fate
        await self._wait_for("no run is uploaded", lambda: "put" not in fates)
        self._stop_writing()
        await self._wait_for("no run is deleted", lambda: not fates)
        await asyncio.sleep(OVERDUE_S)


class FrozenUploader(Schedule):
    """A leader opens a pack and freezes. Its replica is replaced, and an erasure ends without it. Then it wakes."""

    PLAN: ClassVar = {"nodes": 4, "replication_factor": 3, "changes": ("suspend",)}
    _frozen: NodeProcess | None = None
    _opened_partitions: Collection[int] = ()

    @contextmanager
    def patches(self) -> Iterator[None]:
        real_open = UploadFiles.open

        @asynccontextmanager
        async def open_and_freeze(files, shard, plan, erased):
            async with real_open(files, shard, plan, erased) as pack:
                if self._frozen is None and self._monitor.catalog.topics[plan.topic_id].name == TABLE:
                    loop = get_process_loop()
                    self._frozen = next(one for one in self.cluster.processes if one.incarnation.loop is loop)
                    self._opened_partitions = plan.starts.keys()
                    self._frozen.pause()
                    await asyncio.sleep(0.01)
                yield pack

        with super().patches(), patch.object(UploadFiles, "open", open_and_freeze):
            yield

    async def _arrange(self) -> None:
        await self._wait_for("no pack is opened", lambda: self._frozen is not None)
        self._stop_writing()
        # The pack has the oldest records of its partitions. Other partitions may have older ones.
        batches = (one for one in self._list_stored(TABLE) if one.tp[1] in self._opened_partitions)
        oldest = min(batches, key=lambda one: one.completed_s)
        self.cluster.processes.remove(self._frozen)
        await self._run("the frozen node is not replaced", self._changes.await_settled)
        await self._run("the erasure does not end", lambda: self._removals.erase_key(oldest.tp, oldest.records[0][0]))
        self.cluster.processes.append(self._frozen)
        self._frozen.resume()
        await asyncio.sleep(2)


class FailoverAfterDisabling(Schedule):
    """Records are evicted, remote storage is disabled, and a follower becomes the leader."""

    PLAN: ClassVar = {"nodes": 3, "replication_factor": 3, "log_keep_bytes": 2 << 10}

    async def _arrange(self) -> None:
        monitor = self._monitor
        topic = monitor.catalog.find_topic(TABLE)
        await self._wait_for(
            "nothing is evicted", lambda: any(one.local_start for _, one in monitor.iter_chains(topic))
        )
        self._stop_writing()
        changes = {"remote.storage.enable": "false"}
        await self._run("storage is not disabled", lambda: self._removals.configure(TABLE, changes))
        await self._wait_for("the packs stay", lambda: not monitor.catalog.remote.get_topic(topic.topic_id).packs)
        shard_id, processes = topic.shards[0], self.cluster.processes
        leader = next(one for one in processes if one.live_node.shards[shard_id].is_leader)
        follower = next(one for one in processes if one is not leader)
        leader.incarnation.loop.start(find_group(leader, shard_id).transfer(follower.peer.node_id))
        await self._wait_for("the leader does not change", lambda: follower.live_node.shards[shard_id].is_leader)
        await self._run("the topic cannot be read", lambda: self._removals.consume(TABLE))
        await self._run("storage is not enabled", lambda: self._removals.configure(TABLE, self._configs[TABLE]))


class ErasureWhileExportFails(Schedule):
    """The export keeps failing, so the table still names a run when a key of that run is erased."""

    PLAN: ClassVar = {"has_table": True}

    async def _arrange(self) -> None:
        records = self._monitor.catalog.remote
        await self._wait_for("the table stays empty", lambda: any(one.file_count for one in records.tables.values()))
        self._table_builder.is_failing = True
        self._stop_writing()
        oldest = min(self._list_stored(STREAM), key=lambda one: one.timestamp_ms)
        await self._run("the erasure does not end", lambda: self._removals.erase_key(oldest.tp, oldest.records[0][0]))
        self._table_builder.is_failing = False
