"""One scale-out history: write and query while the cluster changes and fails, then query every node and check."""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from sharding.streams.runs.seal_runner import SealRunner
from store.jobs.seal_job import MergeJob
from store.runs.manifest import SplitManifest
from tests.support.transactions import filter_committed
from timesplit.clients.http_api import ProblemError

from ..blocking_clients import simulated_blocking_calls
from ..faults import Nemesis
from ..history import History, PartitionKey
from ..http_listener import listen_for_http
from ..lifecycle.admin import LATEST
from ..lifecycle.disk_scan import find_key
from ..lifecycle.model import NEVER, BatchStatus, Read
from ..lifecycle.operations import Removals, Repeater
from ..lifecycle.patches import short_intervals
from ..lifecycle.plan import STREAM, TABLE
from ..lifecycle.producers import AbortingProducer, BufferingProducer, Keys
from ..lifecycle.snapshots import read_topic, to_rows
from ..options import Options
from ..phases import DeadlineError, PhasedScenario
from ..process import NodeProcess
from ..run import BOOT_S, STREAM_CONFIGS, Outcome, run_scenario
from ..workloads import Workload
from ..world import World
from .changes import OLD_RELEASE, ClusterChanges
from .checkers import check
from .model import Request, Response, ScaleOutModel, ViewRead
from .plan import Plan, draw_plan
from .producers import SteadyProducer
from .queries import KINDS, Queries

TOPICS = (STREAM, TABLE)
# The mean pause before each repetition of an operation.
PAUSES_S = {"erase": 1.5, "delete_records": 1.5, "query": 0.06, "view": 0.4}
# All clients but the producers stop after this long even if a change has not ended, which limits the cost.
CLIENTS_S = 10.0
LONG_SPLIT_MS = 8_000
VIEW_FETCH_BYTES = 1_000
# The partition manager then runs a round every 0.6 s, averages load over 9 s, and lets a moved shard rest for 6 s.
BALANCE_DELAY_MS = 300
BUSY_CORES = 0.002
INTERVALS = {
    "sharding.cluster.balancing.partition_manager.ROUNDS_PER_DELAY": 0.5,
    "sharding.cluster.balancing.partition_manager.WINDOW_DELAYS": 30,
    "sharding.streams.runs.transfer.RETRY_MAX_S": 2.0,
    "tests.simulation.lifecycle.producers.BATCH_INTERVAL_S": 0.5,
}
CHANGE_S = 40.0
# Moves have stopped if there is none for this long, which must exceed the time that a shard rests after a move.
STILL_S = 8.0
BALANCE_S = 60.0


def simulate_scale_out(
    seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
) -> Outcome:
    """Run the scale-out history of a seed. `fixed` overrides fields of its plan."""
    return ScaleOutScenario.simulate(seed, engine, echo=echo, **fixed)


class ScaleOutScenario(PhasedScenario):
    draw_plan = staticmethod(draw_plan)

    @classmethod
    def simulate(
        cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
    ) -> Outcome:
        plan = cls.draw_plan(seed, **fixed)
        return run_scenario(partial(cls, plan), seed, engine, plan.options(), echo)

    def __init__(self, plan: Plan, world: World, options: Options, history: History, folder: Path) -> None:
        super().__init__(
            world,
            options,
            history,
            folder,
            shards_per_node=plan.shards_per_node,
            pack_check_ms=500,
            balance_delay_ms=BALANCE_DELAY_MS,
            cores=BUSY_CORES if plan.is_busy else 1.0,
        )
        # The table has more partitions than a replica set has shards, so that it is spread over the nodes.
        self._partition_counts = {STREAM: plan.partitions, TABLE: plan.partitions + 1}
        self._plan = plan
        self._folder = folder
        self._model = ScaleOutModel()
        self._keys = Keys([(topic, index) for topic, count in self._partition_counts.items() for index in range(count)])
        self._admin_client = self._make_client("admin")
        self._removals = Removals(self._admin_client, self.cluster, self._model, self._keys, folder)
        self._admin = self._removals.admin
        self._changes = ClusterChanges(self._admin_client, self.cluster, folder)
        self._changes.on_partitions_added = self._produce_to_new_partition
        self._queries = Queries(world, self._model)
        self._topic_id = b""
        self._activities: dict[str, Workload] = {}
        self._is_complete = False
        self._all_processes = [*self.cluster.processes, *self.cluster.joiners]
        for process in self._all_processes:
            process.on_started = partial(listen_for_http, self.cluster.sockets)
        for process in self.cluster.processes if "upgrade" in plan.changes else ():
            process.release = OLD_RELEASE

    @contextmanager
    def patches(self) -> Iterator[None]:
        with (
            ExitStack() as stack,
            short_intervals(),
            simulated_blocking_calls(self.cluster.sockets),
        ):
            for name, value in INTERVALS.items():
                stack.enter_context(patch(name, value))
            if self._plan.divides_queries:
                stack.enter_context(patch("sharding.parts.placement.Placement.list_complete_nodes", lambda *_: []))
            if self._plan.seal_delay_s:
                stack.enter_context(self._delay_seals())
            yield

    def _delay_seals(self) -> AbstractContextManager[object]:
        merge, numbers = SealRunner._merge, itertools.count()

        async def merge_slowly(runner: SealRunner, job: MergeJob) -> SplitManifest:
            if runner._topics.find_led(job.topic_id) is None:
                self.world.counts["seals for another node"] += 1
            if next(numbers) % 3 == 0:
                await asyncio.sleep(self._plan.seal_delay_s)
            return await merge(runner, job)

        return patch.object(SealRunner, "_merge", merge_slowly)

    def check(self) -> list[str]:
        self._model.ticks = self.cluster.monitor.ticks.get(self._topic_id, [])
        return check(self._model) if self._is_complete else []

    def metrics(self) -> dict[str, int]:
        model = self._model
        return {
            "records acknowledged": sum(len(one.records) for one in model.batches if one.status is BatchStatus.STORED),
            "query results checked": len(model.responses),
            "view reads checked": len(model.view_reads),
        }

    async def run(self) -> None:
        with suppress(DeadlineError):
            for process in self.cluster.processes:
                process.boot()
            await self._wait_for("the nodes do not start", self._are_all_up, BOOT_S)
            await self._run("the topics are not created", self._create_topics)
            await self._work()
            await self._stop_activities()
            await self._run("events do not become final", self._await_last_tick)
            await self._await_settled()
            await self._await_clean_disks()
            await self._run("the topics cannot be read", self._read_back)
            await self._run(lambda: f"query is not answered: {self._queries.last_error}", self._query_every_node)
            await self._wait_for(
                lambda: f"query does not end: {self._queries.list_unfinished()}",
                lambda: not self._queries.list_unfinished(),
            )
            self.cluster.monitor.compare_logs(self.cluster.usable)
            self._is_complete = True

    async def _create_topics(self) -> None:
        plan = self._plan
        stream = {name.replace("_", "."): value for name, value in STREAM_CONFIGS.items()}
        stream |= {"split.ms": plan.split_ms, "tick.ms": 400, "history.replication": plan.history_replication}
        if plan.has_retention:
            stream |= {"retention.bytes": 1, "history.retention.bytes": -1}
        await self._create_topic(STREAM, stream)
        await self._create_topic(TABLE, {})
        self._topic_id = self._changes.catalog.find_topic(STREAM).topic_id

    async def _create_topic(self, name: str, configs: dict[str, object]) -> None:
        spec = {
            "name": name,
            "partitions": self._partition_counts[name],
            "replication_factor": self._plan.replication_factor,
        }
        try:
            await self._admin.request("POST", "/topics", spec | {"configs": configs})
        except ProblemError as error:
            if error.status != 409:  # The response to an earlier attempt was lost.
                raise

    async def _work(self) -> None:
        """Run the clients and the planned changes, the first of them under faults."""
        plan = self._plan
        self._start_producer("p0")
        if plan.has_transactions:
            self._begin("x", AbortingProducer(self._make_client("x"), self._model, (STREAM, plan.partitions - 1)))
        self._queries.must_succeed = plan.is_undisturbed
        operations = {name: getattr(self._removals, name) for name in plan.removals}
        for name, operation in (operations | {"query": self._query_any_node, "view": self._read_any_view}).items():
            self._begin(name, Repeater(self._admin_client, operation, PAUSES_S[name]))
        self.world.after(CLIENTS_S, self._stop_all_but_producers)
        faults = asyncio.ensure_future(self._inject_faults())
        await asyncio.sleep(self._admin_client.random.uniform(0.3, 2.0))
        for name in plan.changes:
            self.world.trace("change", name)
            await self._run(partial(self._describe_stuck_change, name), getattr(self._changes, name), CHANGE_S)
        await faults
        if plan.awaits_balance:
            await self._await_no_moves()

    def _describe_stuck_change(self, name: str) -> str:
        return f"{name} does not end: waiting for {self._changes.waiting_for}"

    def _begin(self, name: str, workload: Workload) -> None:
        self._activities[name] = workload
        workload.begin()

    def _start_producer(self, name: str) -> None:
        self._begin(name, BufferingProducer(self._make_client(name), self._model, self._keys, backoff_s=0.2))

    def _produce_to_new_partition(self, topic: str, count: int) -> None:
        self._partition_counts[topic] = count
        self._keys.add((topic, count - 1))
        self._activities["p0"].should_stop = True
        self._start_producer("p1")

    async def _inject_faults(self) -> None:
        nemesis = Nemesis(self.cluster, self.options)
        await nemesis.run(self._plan.seconds)
        nemesis.heal()
        self.world.trace("healed")

    async def _query_any_node(self) -> None:
        random = self._admin_client.random
        if (process := random.choice(self.cluster.processes)).is_up:
            self._queries.start(process, self._queries.draw(random.choice([STREAM, STREAM, TABLE])))

    async def _query(self, process: NodeProcess, request: Request) -> Response | None:
        task = self._queries.start(process, request)
        while not task.done():  # noqa: ASYNC110 - the task belongs to another loop
            await asyncio.sleep(0.01)
        return task.result()

    def _list_views(self) -> list[PartitionKey]:
        keyed = [(f"{STREAM}.__time.keyed", index) for index in range(self._partition_counts[STREAM])]
        return [(f"{STREAM}.__time", 0), *keyed]

    async def _read_any_view(self) -> None:
        """Fetch a few records at a random offset, because reading a whole view opens every run."""
        random = self._admin_client.random
        tp = random.choice(self._list_views())
        offset = random.randint(0, await self._admin.list_offset(tp, LATEST))
        request = FetchRequest(
            max_wait_ms=0,
            min_bytes=0,
            max_bytes=VIEW_FETCH_BYTES,
            topics=[
                FetchTopic(tp[0], partitions=[FetchPartition(tp[1], -1, offset, partition_max_bytes=VIEW_FETCH_BYTES)])
            ],
        )
        data = await self._admin.call_leader(
            tp, "fetch", request, lambda one: one.responses[0].partitions[0], ErrorCode.OFFSET_OUT_OF_RANGE
        )
        records, _ = filter_committed(memoryview(bytes(data.records or b"")), (), offset)
        self._model.view_reads.append(ViewRead(tp, self.world.now, records))

    async def _read_view(self, tp: PartitionKey) -> None:
        records = (await self._admin.read_partition(tp)).records
        self._model.view_reads.append(ViewRead(tp, self.world.now, records))

    def _stop_all_but_producers(self) -> None:
        """Also make the splits long from now on, because sealing is the most expensive part."""
        for workload in self._activities.values():
            workload.should_stop |= not isinstance(workload, BufferingProducer)
        change = {"configs": {"split.ms": LONG_SPLIT_MS}}
        self._admin_client.loop.start(self._admin.request("PATCH", f"/topics/{STREAM}", change))

    async def _await_no_moves(self) -> None:
        """Check that the placement stops changing under a steady load."""
        self._stop_all_but_producers()
        for workload in self._activities.values():
            workload.should_stop = True
        self._begin("steady", SteadyProducer(self._make_client("steady"), self._model, self._keys, backoff_s=0.2))
        changes: list[tuple[float, dict]] = []

        def is_still() -> bool:
            if not self._are_all_up():
                return False
            placement = {one.shard_id: (one.replicas, one.version) for one in self._changes.catalog.shards.values()}
            if not changes or changes[-1][1] != placement:
                changes.append((self.world.now, placement))
            return self.world.now - changes[-1][0] >= STILL_S

        await self._wait_for(lambda: f"moves do not stop: {changes[-4:]}", is_still, BALANCE_S, pause_s=0.25)
        self.world.counts["histories in which moves stopped under load"] += 1

    async def _stop_activities(self) -> None:
        for workload in self._activities.values():
            workload.should_stop = True

        def list_busy() -> list[str]:
            return [name for name, workload in self._activities.items() if not workload.is_done]

        await self._wait_for(lambda: f"{list_busy()} do not finish", lambda: not list_busy())

    async def _await_last_tick(self) -> None:
        stored = [one for one in self._model.batches if one.tp[0] == STREAM and one.status is BatchStatus.STORED]
        rows = [row for batch in stored for row in batch.rows() if row.timestamp_ms <= self._model.horizon_ms]
        ticks = self.cluster.monitor.ticks
        await self._changes.wait(
            "the last tick",
            lambda: all(
                self._topic_id in ticks and ticks[self._topic_id][-1].emits(row.partition, row.offset, row.timestamp_ms)
                for row in rows
            ),
        )
        # A view shows a tick shortly after it has committed.
        await asyncio.sleep(0.3)

    async def _await_settled(self) -> None:
        describe = self._changes.describe_pending
        await self._wait_for(lambda: f"the cluster does not settle: {describe()}", lambda: not describe(), pause_s=0.1)

    async def _await_clean_disks(self) -> None:
        """Nodes that were down or unreachable during an erasure must remove the key after they return."""
        keys = [one.needle for one in self._model.erasures if one.succeeded_s < NEVER]

        def holders() -> list[tuple[bytes, list[str]]]:
            found = [(key, find_key(process, self._folder, key)) for key in keys for process in self.cluster.processes]
            return [(key, files) for key, files in found if files]

        await self._wait_for(lambda: f"erased key stays on disk: {holders()}", lambda: not holders(), pause_s=1.0)

    async def _read_back(self) -> None:
        start_s = self._model.quiet_s = self.world.now
        for topic, count in self._partition_counts.items():
            partitions = await read_topic(self._admin, topic, count)
            has_retention = topic == STREAM and self._plan.has_retention
            log_starts = {index: one.log_start for index, one in enumerate(partitions) if has_retention}
            self._model.reads.append(
                Read("a consumer", topic, start_s, self.world.now, to_rows(partitions), log_starts)
            )
        for tp in self._list_views():
            await self._read_view(tp)

    async def _query_every_node(self) -> None:
        """Have each node answer a query of each topic. Together they cover every kind of query."""
        for index, process in enumerate(self.cluster.processes):
            for topic in TOPICS:
                request = Request(topic, self._queries.draw_query(topic, KINDS[index % len(KINDS)]))
                while not process.is_up or await self._query(process, request) is None:
                    await self._admin_client.back_off(0.5)
