"""Runs one history from its seed: boot, run workloads under faults, heal, read everything back, and check."""

import asyncio
import gc
import logging
import sys
import tempfile
import time
import traceback
import warnings
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa  # noqa: F401 - until it is loaded, queries use a thread, so the first history would differ
from anyio._backends._asyncio import CancelScope, _task_states

from raft.formats import CURRENT_RELEASE
from raft.syncobj.library import CURRENT
from sharding.shards.shard import Shard
from sharding.shards.shard_state import Chain
from sharding.streams.runs.historic_splits import HistoricSplit
from tests.support.environments import TMPFS
from tests.support.next_commands import NEXT
from tests.support.worker_threads import simulated_worker_threads

from .admin_operations import ShardMover, TopicRecreator
from .checkers import check
from .client import Client, TransientError
from .cluster import Cluster
from .deletions import DeletionMonitor
from .engines import ENGINES, SimulationStuckError
from .faults import Nemesis
from .history import History, PartitionKey
from .log_paths import simulated_log_folders
from .loops import NumberedTask
from .options import Options, draw_options
from .streams import SCHEMA, CountQuerier, check_replicas_agree, check_transaction_watermarks, list_view_partitions
from .transactions import CommittedConsumer, TransactionalProducer, read_committed, read_offsets
from .workloads import (
    Consumer,
    OffsetCommitter,
    Producer,
    StaleCoordinatorReader,
    TopicCreator,
    Workload,
    create_topic,
    read_all,
)
from .world import World

BOOT_S = 30.0
HEAL_S = 30.0
SETTLE_S = 30.0
QUORUM_WAIT_S = 1.0  # Shorter than the longest faults, so that histories contain read-only starts.
BUG_ERRORS = (AssertionError, LookupError, TypeError, ValueError, AttributeError, RuntimeError)
_FROZEN: list[bool] = []
PROBLEMS_MAX = 20
# The product iterates over sets of these types.
HASHED_TYPES = (Chain, Shard, HistoricSplit, CancelScope)
STREAM_CONFIGS = {
    "schema": SCHEMA.schema_text(),
    "aggregates": SCHEMA.aggregates_text(),
    "lateness_ms": "150",
    "idle_ms": "300",
    "tick_ms": "100",
    "split_ms": "1000",
}
ScenarioFactory = Callable[[World, Options, History, Path], "Scenario"]


@dataclass(slots=True)
class Outcome:
    """The result of one history.

    If the last fault was a power cut of all nodes, `healed_ms` is how long it took until no doubt marker was left.
    """

    seed: int
    engine: str
    options: Options
    digest: str
    problems: list[str]
    counts: Counter[str]
    virtual_s: float
    cpu_s: float
    event_count: int
    metrics: dict[str, int] = field(default_factory=dict[str, int])
    healed_ms: int | None = None

    @property
    def is_clean(self) -> bool:
        return not self.problems


def simulate(
    seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
) -> Outcome:
    """Run the history of a seed. The same arguments give the same `digest`."""
    return run_scenario(Scenario, seed, engine, draw_options(seed, **fixed), echo)


def run_scenario(
    new_scenario: ScenarioFactory, seed: int, engine: str, options: Options, echo: Callable[[str], None] | None
) -> Outcome:
    """Run one history with the garbage collector switched off, because collections would change the order of events."""
    unraisable = sys.unraisablehook
    # The tasks of dead processes are discarded unfinished, which causes unraisable exceptions.
    sys.unraisablehook = lambda _: None
    if not _FROZEN:
        _FROZEN.append(True)
        gc.collect()
    gc.freeze()  # Later collections then scan only the objects that this history creates.
    gc.disable()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
        try:
            return _run_scenario(new_scenario, seed, engine, options, echo)
        finally:
            _release_nodes()
            gc.enable()
            while gc.collect():  # One collection may leave tracebacks for the next.
                pass
            sys.unraisablehook = unraisable


def _release_nodes() -> None:
    """Remove the global references to a history's nodes, which the next `gc.freeze` would otherwise keep forever."""
    CURRENT.member = None
    for task in [one for one in _task_states if isinstance(one, NumberedTask)]:
        del _task_states[task]


def _run_scenario(
    new_scenario: ScenarioFactory, seed: int, engine: str, options: Options, echo: Callable[[str], None] | None
) -> Outcome:
    started = time.process_time()
    world = World(seed, ENGINES[engine](seed), echo=echo)
    history = History()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="simulation-", dir=TMPFS)))
        stack.enter_context(simulated_environment(world))
        scenario = new_scenario(world, options, history, folder)
        stack.enter_context(scenario.cluster.files.patched())
        stack.enter_context(scenario.cluster.run_files.patched())
        stack.enter_context(DeletionMonitor(scenario.cluster, folder).patched())
        # The checkers read one partition after another, and would wait in each.
        stack.enter_context(patch("sharding.shards.takeover_timers.TAKEOVER_WAIT_S", 0.2))
        stack.enter_context(scenario.patches())
        operator = world.new_loop("operator")
        task = operator.start(scenario.run())
        try:
            world.engine.run(operator, task)
            is_cut_short = not task.done()
            error = None if is_cut_short else task.exception()
        except SimulationStuckError as stuck:
            is_cut_short, error = False, stuck
        if error is not None:
            world.report_problem(f"the scenario failed: {''.join(traceback.format_exception(error))}")
        for loop in world.loops:
            for fault in loop.unhandled_errors:
                world.report_problem(f"{loop.name}: {_describe_error(fault)}")
        scenario.cluster.torn_writes.flush()
        virtual_s = world.now
        digest = world.digest()
        for process in scenario.cluster.processes:
            process.dispose()
        for loop in world.loops:
            loop.dispose()
        world.problems += [] if is_cut_short else scenario.check()
        metrics = {} if is_cut_short else scenario.metrics()
    event_count = world.engine.event_count
    problems, counts = world.problems[:PROBLEMS_MAX], world.counts
    cpu_s = time.process_time() - started
    return Outcome(
        seed, engine, options, digest, problems, counts, virtual_s, cpu_s, event_count, metrics, scenario.healed_ms
    )


class Scenario:
    """The phases of one history, which run in the operator's event loop."""

    def __init__(
        self, world: World, options: Options, history: History, folder: Path, **node_overrides: object
    ) -> None:
        self.world = world
        self.options = options
        self.history = history
        self.cluster = Cluster(world, options, folder, **node_overrides)
        topics = ("t", "s") if options.has_streams else ("t",)
        self.partitions: list[PartitionKey] = [
            (name, partition) for name in topics for partition in range(options.partitions)
        ]
        self.view_partitions = list_view_partitions("s", options.partitions) if options.has_streams else []
        self.recreator: TopicRecreator | None = None
        self.healed_ms: int | None = None
        self._workloads: list[Workload] = []

    async def run(self) -> None:
        for process in self.cluster.processes:
            process.boot()
        if not await self._until(lambda: all(process.is_up for process in self.cluster.processes), BOOT_S):
            self.world.report_problem(f"not all nodes are up after {BOOT_S:g} s: {self._describe_phases()}")
            return
        reader = self._make_client("reader")
        await self._run_in_client(reader, lambda: create_topic(reader, "t", self.options.partitions))
        if self.options.has_streams:
            await self._run_in_client(
                reader, lambda: create_topic(reader, "s", self.options.partitions, **STREAM_CONFIGS)
            )
        self._start_workloads()
        nemesis = Nemesis(self.cluster, self.options)
        await self._run_nemesis(nemesis)
        is_torn = await nemesis.maybe_final_power_cut()
        nemesis.heal()
        self.world.trace("healed")
        healed_s = self.world.now
        doubt = asyncio.ensure_future(self._await_doubts_cleared(is_torn=is_torn))
        for workload in self._workloads:
            workload.should_stop = True
        is_done = await self._until(lambda: all(workload.is_done for workload in self._workloads), HEAL_S)
        if not is_done:
            busy = [workload.client.name for workload in self._workloads if not workload.is_done]
            self.world.report_problem(
                f"clients {busy} are still blocked {HEAL_S:g} s after the last fault: {self._describe_phases()}"
            )
            return
        left_s = HEAL_S - (self.world.now - healed_s)
        final = asyncio.ensure_future(self._run_in_client(reader, lambda: self._read_back(reader)))
        if not await self._until(final.done, left_s):
            self.world.report_problem(
                f"the final read is not done {HEAL_S:g} s after the last fault: {self._describe_phases()}"
            )
            return
        await final
        if self.options.has_upgrades:
            await self._upgrade_all()
        await self._compare_replicas()
        await doubt

    def patches(self) -> AbstractContextManager[object]:
        """Return the patches that this kind of history needs in addition to `simulated_environment`."""
        return nullcontext()

    def check(self) -> list[str]:
        return [] if self.world.problems else check(self.history)

    def metrics(self) -> dict[str, int]:
        acked = [sent for sent in self.history.sent if sent.is_acked]
        return {
            "batches acknowledged": len(acked),
            "records acknowledged": sum(len(sent.values) for sent in acked),
            "fetches": len(self.history.fetches),
            "register operations": sum(map(len, self.history.registers.values())),
            "frames": self.cluster.network.frame_count,
            "entries applied": self.cluster.monitor.apply_count,
            "queries": len(self.history.count_results),
            "transactions committed": sum(one.is_committed is True for one in self.history.transactions),
            "events in views": sum(map(len, self.history.views.values())),
            "logs compared": self.cluster.monitor.checked_logs,
        }

    async def _run_nemesis(self, nemesis: Nemesis) -> None:
        await nemesis.run(self.options.seconds)

    def _make_client(self, name: str) -> Client:
        return Client(self.world, self.cluster.sockets, name, self.cluster.addresses)

    def _start_workloads(self) -> None:
        options, history = self.options, self.history
        for i in range(options.producers):
            client = self._make_client(f"p{i}")
            self._workloads.append(
                Producer(
                    client,
                    history,
                    self.partitions,
                    mean_s=options.produce_s,
                    inflight=options.inflight,
                    spread_ms=400 if options.has_streams else 0,
                )
            )
        for i in range(options.consumers):
            self._workloads.append(
                Consumer(self._make_client(f"c{i}"), history, [*self.partitions, *self.view_partitions], mean_s=0.05)
            )
        # A pending commit blocks the reads of its group, so most committers get a group of their own.
        groups = ["alone", "shared", "shared", *(f"alone{i}" for i in range(3, options.committers))]
        for i, name in enumerate(groups[: options.committers]):
            client = self._make_client(f"g{i}")
            # Some clients time out early and look for a new coordinator. Others idle for long and use a stale one.
            client.timeout_s = client.random.choice([0.3, 0.6, 1.5])
            mean_s = client.random.choice([0.05, 0.3, 1.5])
            self._workloads.append(
                OffsetCommitter(client, history, name, number=i, committer_count=options.committers, mean_s=mean_s)
            )
        if options.committers:
            node_ids = range(1, len(self.cluster.processes) + 1)
            stale_reader = StaleCoordinatorReader(
                self._make_client("returner"), history, sorted({*groups[: options.committers]}), node_ids
            )
            self.cluster.on_resumed = stale_reader.resumed.append
            self._workloads.append(stale_reader)
        if options.topics_created:
            names = [f"more{i}" for i in range(options.topics_created)]
            self._workloads.append(TopicCreator(self._make_client("admin"), history, names, mean_s=0.5))
        if options.has_streams:
            self._workloads.append(CountQuerier(self._make_client("asker"), history, self.cluster, "s", mean_s=0.1))
        for i in range(options.transactors):
            self._workloads.append(
                TransactionalProducer(self._make_client(f"x{i}"), history, self.partitions, mean_s=options.produce_s)
            )
        if options.transactors:
            self._workloads.append(
                CommittedConsumer(self._make_client("committed"), history, self.partitions, mean_s=0.05)
            )
        if options.move_s:
            client = self._make_client("mover")
            self._workloads.append(ShardMover(client, history, self.cluster, mean_s=options.move_s))
        if options.recreate_s:
            self.recreator = TopicRecreator(self._make_client("recreator"), history, lifetime_s=options.recreate_s)
            self._workloads.append(self.recreator)
        for workload in self._workloads:
            workload.begin()

    async def _read_back(self, reader: Client) -> None:
        if self.options.transactors:
            for tp in self.partitions:
                await read_committed(reader, self.history, tp)
            await read_offsets(reader, self.history)
        for tp in self.partitions:
            epochs = self.history.epochs.setdefault(tp, {})
            self.history.final[tp] = await read_all(reader, tp, epochs)
        expected = sum(len(self.history.events(tp)) for tp in self.partitions if tp[0] == "s")
        for tp in self.view_partitions:
            # All events eventually become final, because nothing holds the watermark once producers have stopped.
            while True:
                self.history.views[tp] = await read_all(reader, tp, {})
                if tp[0] != "s.__time" or len(self.history.views[tp]) >= expected:
                    break
                await asyncio.sleep(0.2)
        if self.recreator is not None:
            await self.recreator.read_back(reader)
        for name in self.history.created:
            while (name, 0) not in reader.leaders:
                try:
                    await reader.leader(name, 0)
                except TransientError:
                    await reader.back_off()

    async def _upgrade_all(self) -> None:
        """Upgrade the remaining nodes one at a time, and check that all nodes then switch to the new data format."""
        processes = self.cluster.usable
        for process in [one for one in processes if one.release is not NEXT]:
            if not await self._until(lambda: all(one.is_up for one in processes), HEAL_S):
                self.world.report_problem(f"not all nodes are up before an upgrade: {self._describe_phases()}")
            process.release = NEXT
            process.stop()
            await self._until(lambda process=process: not process.is_up, HEAL_S)
        # A node of the old release that never returns blocks the new format forever.
        is_blocked = len(processes) < len(self.cluster.processes)

        def has_expected_format() -> bool:
            nodes = [process.live_node for process in processes]
            formats = {None if node is None else node.catalog.format for node in nodes}
            return formats == {NEXT.highest} or (is_blocked and formats == {CURRENT_RELEASE.highest})

        if not await self._until(has_expected_format, HEAL_S):
            self.world.report_problem(
                f"nodes lack the expected format {HEAL_S:g} s after the last upgrade: {self._describe_phases()}"
            )
        self.world.counts["histories with a new format"] += not is_blocked

    async def _compare_replicas(self) -> None:
        """Check that all replicas converge and that no two logs conflict."""
        if self.options.is_changing and not await self._until(
            lambda: not self.cluster.describe_pending_move(), SETTLE_S
        ):
            self.world.report_problem(
                f"shards are still moving {SETTLE_S:g} s after the final read: {self.cluster.describe_pending_move()}"
            )
        usable = self.cluster.usable

        def are_equal() -> bool:
            for tp in self.partitions:
                expected = self.history.final[tp]
                for process in usable:
                    found = self.cluster.read_replica(process, tp)
                    if found is not None and found != expected[: len(found)]:
                        return True  # The checkers will report the conflict.
                    if found is not None and len(found) < len(expected):
                        return False
            return all(process.is_up for process in usable)

        if not await self._until(are_equal, 20.0):
            self.world.report_problem(
                f"replicas still lag 20 s after all faults were healed: {self._describe_phases()}"
            )
        for process in usable:
            for tp in self.partitions:
                if (found := self.cluster.read_replica(process, tp)) is not None:
                    self.history.replicas.append((process.node_id, tp, found))
        self.cluster.monitor.compare_logs(usable)
        if self.options.has_streams:
            for text in check_replicas_agree(self.cluster, "s"):
                self.world.report_problem(text)
            if self.options.transactors:
                # Wait long enough to notice a watermark that advances with the clock alone.
                await asyncio.sleep(2)
                for text in check_transaction_watermarks(self.cluster, self.history, "s"):
                    self.world.report_problem(text)

    async def _await_doubts_cleared(self, *, is_torn: bool) -> None:
        """Check that all doubt markers are cleared soon after the last fault."""
        healed_s = self.world.now
        await self._until(lambda: all(process.is_up for process in self.cluster.usable), HEAL_S)
        doubtful = self.cluster.list_doubtful_replicas()
        if not await self._until(lambda: not self.cluster.list_doubtful_replicas(), HEAL_S):
            self.world.report_problem(
                f"doubt markers remain {HEAL_S:g} s after the last fault: {self.cluster.list_doubtful_replicas()}"
            )
        if doubtful and is_torn:
            self.healed_ms = int((self.world.now - healed_s) * 1000)

    async def _run_in_client(self, client: Client, work: Callable) -> None:
        """Run `work` in a client's event loop and wait for it."""
        done: list[asyncio.Task[None]] = []

        def begin() -> None:
            done.append(client.loop.create_task(work()))

        client.loop.call_soon(begin)
        while not done or not done[0].done():  # noqa: ASYNC110 - the task belongs to another loop
            await asyncio.sleep(0.01)
        done[0].result()

    async def _until(self, condition: Callable[[], bool], limit_s: float) -> bool:
        return await self.world.wait_until(condition, limit_s)

    def _describe_phases(self) -> str:
        return ", ".join(f"{process.host_name} {process.phase.value}" for process in self.cluster.processes)


@contextmanager
def simulated_environment(world: World) -> Iterator[None]:
    """Patch the global facilities that the product uses: worker threads, clocks, paths of logs and logging."""

    def monotonic() -> float:
        return world.now

    handler = _BugLogHandler(world)
    root = logging.getLogger()
    level, handlers = root.level, root.handlers[:]
    with (
        simulated_worker_threads(world.engine.draw),
        patch("time.monotonic", monotonic),
        patch("time.thread_time", monotonic),
        patch("timesplit.server.isolation.QUORUM_WAIT_S", QUORUM_WAIT_S),
        simulated_log_folders(),
        deterministic_hashes(HASHED_TYPES),
    ):
        root.setLevel(logging.ERROR)
        root.handlers = [handler]
        try:
            yield
        finally:
            root.setLevel(level)
            root.handlers = handlers


@contextmanager
def deterministic_hashes(kinds: Iterable[type]) -> Iterator[None]:
    """Hash objects of these types by order of first use, because addresses depend on earlier histories."""
    known: dict[int, tuple[int, object]] = {}
    numbers = count()

    def number_of(one: object) -> int:
        if (address := id(one)) not in known:
            # A node removes the files of a run only when nothing refers to it, so the reference is weak if possible.
            # Any other object is kept, so that its address is not reused.
            is_weak = hasattr(one, "__weakref__")
            known[address] = next(numbers), weakref.ref(one, lambda _: known.pop(address)) if is_weak else one
        return known[address][0]

    with ExitStack() as stack:
        for kind in kinds:
            stack.enter_context(patch.object(kind, "__hash__", number_of))
        yield


class _BugLogHandler(logging.Handler):
    """Reports a problem when an error is logged with an exception type that indicates a bug."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.ERROR)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        self._world.trace("log", record.name, type(error).__name__)
        if isinstance(error, BUG_ERRORS):
            text = "".join(traceback.format_exception(error)[-3:])
            self._world.report_problem(f"{record.name}: {record.getMessage()}: {text}")


def _describe_error(fault: dict) -> str:
    error = fault.get("exception")
    return f"{fault.get('message')}: {''.join(traceback.format_exception(error)[-3:]) if error else ''}"
