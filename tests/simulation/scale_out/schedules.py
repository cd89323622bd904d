"""Directed histories, each of which arranges one failure that a random search would take too long to reach.

A schedule replaces the random phase of `story`. The final reads and all checkers run as in any other history.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import ClassVar
from unittest.mock import patch

from sharding.api.consistency import Consistency, ConsistencyLevel
from sharding.streams.runs.transfer import RunReplicator
from store.model.events import TIMESTAMP_MS_MIN, TimeRange
from store.model.queries import EventsQuery
from store.runs.manifest import SplitManifest

from ..lifecycle.disk_scan import find_key
from ..lifecycle.plan import STREAM
from ..process import NodeProcess, find_group
from ..run import Outcome
from .copies import iter_manifests
from .model import Request
from .queries import EVENT_KEY
from .story import ScaleOutScenario

# The smallest plan. Mutants and schedules switch on only what they need.
MINIMAL_PLAN = {
    "nodes": 5,
    "shards_per_node": 1,
    "partitions": 2,
    "changes": (),
    "seconds": 2.5,
    "faults": {},
    "removals": (),
    "split_ms": 1_000,
    "log_keep_bytes": 1 << 20,
    "has_transactions": False,
    "has_retention": False,
    "awaits_balance": False,
    "is_busy": False,
    "divides_queries": False,
    "history_replication": -1,
    "seal_delay_s": 0.0,
}
COLUMNS = (*EVENT_KEY, "_key")
SLOW_COPY_S = 8.0


class Schedule(ScaleOutScenario):
    """A subclass implements `_arrange`, which runs in the operator's loop while one producer writes."""

    PLAN: ClassVar[dict[str, object]] = {}

    @classmethod
    def simulate(
        cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
    ) -> Outcome:
        return super().simulate(seed, engine, echo=echo, **MINIMAL_PLAN | cls.PLAN | fixed)

    async def _arrange(self) -> None:
        raise NotImplementedError

    async def _work(self) -> None:
        await self._call("balancing to be switched off", lambda node: node.balancer.set_enabled(is_enabled=False))
        self._start_producer("p0")
        await self._arrange()
        self.world.counts["schedules arranged"] += 1

    async def _call(self, goal: str, work: Callable) -> None:
        await self._run(lambda: self._describe_stuck_change("a step"), lambda: self._changes.call(goal, work))

    async def _await_splits(self, count: int) -> None:
        await self._wait_for("no split is sealed", lambda: len(self._list_manifests()) >= count, pause_s=0.1)

    def _list_manifests(self) -> list[SplitManifest]:
        return list(iter_manifests(self._changes.catalog))

    @property
    def _shard_id(self) -> int:
        return self._changes.catalog.find_topic(STREAM).shards[0]

    def _list_replicas(self) -> list[NodeProcess]:
        replicas = self._changes.catalog.shards[self._shard_id].replicas
        return [process for process in self.cluster.processes if process.node_id in replicas]

    def _list_others(self) -> list[NodeProcess]:
        return [process for process in self.cluster.processes if process not in self._list_replicas()]

    async def _make_catalog_leader(self, process: NodeProcess) -> None:
        """Transfer the catalog's leadership to one of its voters."""
        if (leader := next(filter(self.cluster.leads_catalog, self.cluster.processes))) is not process:
            leader.incarnation.loop.start(find_group(leader, 0).transfer(process.peer.node_id))
        await self._wait_for("the catalog's leader does not change", lambda: self.cluster.leads_catalog(process))

    def _disconnect(self, process: NodeProcess, *others: NodeProcess) -> None:
        for other in others:
            self.cluster.network.cut(process.peer.node_id, other.peer.node_id)
            self.cluster.network.cut(other.peer.node_id, process.peer.node_id)

    async def _try_query(self, process: NodeProcess, request: Request):
        task = self._queries.start(process, request)
        await self._wait_for(f"query does not end: {request}", task.done)
        return task.result()


class RetiredOnlyReplica(Schedule):
    """The operator moves a stream's only replica, drains the old node and deletes it, while runs are copied slowly."""

    PLAN: ClassVar = {"nodes": 4, "partitions": 1, "replication_factor": 1, "has_retention": True}

    @contextmanager
    def patches(self) -> Iterator[None]:
        on_fetch = RunReplicator._on_fetch

        async def fetch_slowly(*arguments: object):
            await asyncio.sleep(SLOW_COPY_S)
            return await on_fetch(*arguments)

        with super().patches(), patch.object(RunReplicator, "_on_fetch", fetch_slowly):
            yield

    async def _arrange(self) -> None:
        await self._await_splits(1)
        self._stop_all_but_producers()
        (source,), target = self._list_replicas(), self._list_others()[0]
        await self._call("the move", lambda node: node.cluster_admin.move_shard(self._shard_id, [target.node_id]))
        await self._run(lambda: self._describe_stuck_change("drain"), lambda: self._changes.drain(source))


class ErasureOfDistantRun(Schedule):
    """A key is erased once a node without a replica of the stream holds a run that has it."""

    PLAN: ClassVar = {"nodes": 4, "partitions": 1, "replication_factor": 1, "history_replication": 1}

    async def _arrange(self) -> None:
        def find_distant_key() -> bytes | None:
            keys = dict.fromkeys(key for one in self._model.batches if one.tp[0] == STREAM for key, _ in one.records)
            return next((key for key in keys for one in self._list_others() if find_key(one, self._folder, key)), None)

        await self._wait_for("no run reaches another node", find_distant_key, pause_s=1.0)
        key = find_distant_key()
        await self._run("the erasure does not end", lambda: self._removals.erase_key((STREAM, 0), key))


class SurvivorWithoutLastTick(Schedule):
    """A replica gets a split's manifest and runs, but not its last tick. Then all other nodes die."""

    PLAN: ClassVar = {"nodes": 3, "partitions": 1}

    async def _arrange(self) -> None:
        await self._await_splits(1)
        leader = next(one for one in self.cluster.processes if one.live_node.shards[self._shard_id].is_leader)
        survivor, third = (one for one in self.cluster.processes if one is not leader)
        await self._make_catalog_leader(third)
        self._disconnect(survivor, leader)
        time = survivor.live_node.time
        local = time.topics.find_local(self._topic_id)
        await self._wait_for(
            "the runs do not overtake the log",
            lambda: local.history.sealed.number > time.topics.newest_split(self._topic_id, 0).ticks[-1].number + 1,
        )
        for process in leader, third:
            process.crash(is_power_cut=False)
        sealed = local.history.sealed
        query = EventsQuery(span=TimeRange(first_ms=TIMESTAMP_MS_MIN, end_ms=sealed.watermark_ms + 1), columns=COLUMNS)
        rows = [row for batch in self._model.batches if batch.tp[0] == STREAM for row in batch.rows()]
        expected = {row.offset for row in rows if sealed.emits(row.partition, row.offset, row.timestamp_ms)}
        for level in ConsistencyLevel.EVENTUAL, ConsistencyLevel.BOUNDED:
            # The first attempt at `bounded` may come before the node has noticed that the others are gone.
            request = Request(STREAM, query, Consistency(level=level))
            response = await self._try_query(survivor, request) or await self._try_query(survivor, request)
            if response is None or not expected <= {row["_offset"] for row in response.rows}:
                self.world.report_problem(f"sealed history is not served: {response or self._queries.last_error}")
        self.cluster.network.heal()
        for process in leader, third:
            process.boot()
