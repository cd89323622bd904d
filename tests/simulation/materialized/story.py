"""One history of materialized views: write and operate under faults, catch up, check, restore and check again."""

import asyncio
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch
from uuid import UUID

from sharding.services.materialized_views import ShardStepWriter
from store.model.events import TIMESTAMP_MS_MIN
from store.runs.manifest import SplitManifest

from ..blocking_clients import simulated_blocking_calls
from ..faults import Nemesis
from ..history import History
from ..lifecycle.disk_scan import find_key
from ..lifecycle.model import NEVER
from ..lifecycle.operations import Repeater
from ..lifecycle.patches import short_intervals
from ..lifecycle.plan import STREAM
from ..lifecycle.producers import Keys
from ..mistakes.base import patch_intervals
from ..options import Options
from ..phases import DeadlineError, PhasedScenario
from ..run import BOOT_S, Outcome, run_scenario
from ..workloads import Workload
from ..world import World
from .checkers import check_restore, check_steps, describe_lag
from .model import LogRecorder, Period, ViewModel
from .operations import DENIALS, ViewOperations
from .plan import Plan, draw_plan
from .producers import DisorderedProducer, SlowTransactor
from .views import VIEWS

# The mean pause before each repetition of an operation.
PAUSES_S = {"erase": 2.2, "revoke": 1.5, "replace": 1.8, "move": 2.0, "seal": 1.5, "backup": 1.8, "consume": 1.0}
INTERVALS = {"query.materialized.steps.runner": {"STEP_INTERVAL_S": 0.5, "POLL_S": 1.0, "RETRY_S_MIN": 0.1}}
# A step then aims at about three rows, and takes at most two stragglers.
SMALL_BUDGETS = {"query.materialized.steps.step_planner": {"TARGET_BYTES": 250, "STRAGGLERS_MAX": 2}}
LARGE_WINDOWS = {"query.materialized.steps.step_queries": {"STEP_BYTES_MAX": 150}}
UPDATE_PAUSE_S = 0.5
COMMIT_KILL_SHARE = 0.08
RESTORED_S = 1.0
LISTING = "SELECT name, state, error, missed_count FROM information_schema.materialized_views"


class MaterializedScenario(PhasedScenario):
    @classmethod
    def simulate(
        cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
    ) -> Outcome:
        """Run the history of a seed. `fixed` overrides fields of its plan."""
        plan = draw_plan(seed, **fixed)
        return run_scenario(partial(cls, plan), seed, engine, plan.options(), echo)

    def __init__(self, plan: Plan, world: World, options: Options, history: History, folder: Path) -> None:
        super().__init__(world, options, history, folder, pack_check_ms=500)
        self._plan = plan
        self._folder = folder
        self._views = [VIEWS[name] for name in plan.views]
        self._model = ViewModel(delay_ms=plan.delay_ms, has_bursts=plan.has_large_windows)
        self._recorder = LogRecorder(self.cluster.monitor, self._model)
        self._keys = Keys([(STREAM, index) for index in range(plan.partitions)])
        self._backups = tempfile.TemporaryDirectory(prefix="simulation-", dir=folder.parent)
        client = self._admin_client = self._make_client("admin")
        self._operations = ViewOperations(
            client, self.cluster, plan, self._model, self._keys, folder, Path(self._backups.name)
        )
        self._admin = self._operations.admin
        self._activities: dict[str, Workload] = {}
        self._catalog_index = 0
        self._lag = ""
        self.cluster.monitor.after_apply = self._follow_catalog

    @contextmanager
    def patches(self) -> Iterator[None]:
        with (
            self._backups,
            short_intervals(),
            patch_intervals(INTERVALS | (SMALL_BUDGETS if self._plan.has_small_budgets else {})),
            patch_intervals(LARGE_WINDOWS if self._plan.has_large_windows else {}),
            simulated_blocking_calls(self.cluster.sockets),
            # A backup would otherwise fall back to the HTTP tunnel, which uses real threads.
            patch("timesplit.clients.kafka_tunnel._is_reachable", lambda *_: True),
            self._operations.services.patched(self._plan.query_s),
        ):
            yield

    def check(self) -> list[str]:
        views = self._views if self._model.topics else ()
        return [problem for view in views for problem in check_steps(self._model, view, self.world.counts)]

    def metrics(self) -> dict[str, int]:
        return {"histories with small budgets": int(self._plan.has_small_budgets)}

    async def run(self) -> None:
        with suppress(DeadlineError):
            for process in self.cluster.processes:
                process.boot()
            await self._wait_for("the nodes do not start", self._are_all_up, BOOT_S)
            await self._run("the source is not created", self._operations.create_source)
            self._start_producer("p0")
            if self._plan.has_transactions:
                self._begin("x", SlowTransactor(self._make_client("x"), self._model, (STREAM, 0)))
            await asyncio.sleep(self._plan.backfill_s)
            await self._run("the materialized views are not created", self._operations.create_views)
            await self._run("the topics cannot be described", self._find_topics)
            await self._work()
            await self._finish()
            if self._operations.last_backup is not None:
                await self._run("the restore does not end", self._restore)
                self._start_producer("p1")
                await asyncio.sleep(RESTORED_S)
                await self._finish()
            self.cluster.monitor.compare_logs(self.cluster.usable)

    def _follow_catalog(self, node_id: int, group_id: int, index: int, _machine: object) -> None:
        """Record revocations and retention when they commit, because a request may take effect after its timeout."""
        if group_id or index <= self._catalog_index:
            return
        self._catalog_index, model = index, self._model
        node = self.cluster.processes[node_id - 1].incarnation.assembly.node
        # A restored topic is read by a consumer, and only then recorded.
        names = () if self._operations.last_backup else self._operations.topics
        for record in filter(None, map(node.catalog.find_topic, names)):
            self._recorder.get_log(record.topic_id)
        if bool(node.access.acls(DENIALS)) != self._is_revoked():
            if self._is_revoked():
                model.revocations[-1].end_s = self.world.now
            else:
                model.revocations.append(Period(self.world.now))
        if (source := node.catalog.find_topic(STREAM)) is None:
            model.expired_ms = TIMESTAMP_MS_MIN
            return
        if len({frozenset(node.catalog.shards[one].replicas) for one in source.shards}) > 1:
            self.world.counts["histories with a spread source"] = 1
        if manifests := node.catalog.manifests.get(source.topic_id):
            expired_ms = SplitManifest.unpack(manifests[min(manifests)].manifest).boundary.watermark_ms
            self.world.counts["expiries of source history"] += expired_ms > model.expired_ms
            model.expired_ms = expired_ms

    def _is_revoked(self) -> bool:
        return any(one.end_s == NEVER for one in self._model.revocations)

    async def _find_topics(self) -> None:
        found = [await self._admin.request("GET", f"/topics/{name}") for name in self._operations.topics]
        self._model.topics = {one["name"]: self._recorder.get_log(UUID(one["topic_id"]).bytes) for one in found}

    def _begin(self, name: str, workload: Workload) -> None:
        self._activities[name] = workload
        workload.begin()

    def _start_producer(self, name: str) -> None:
        self._begin(name, DisorderedProducer(self._make_client(name), self._model, self._keys, backoff_s=0.2))

    def _list_activities(self) -> tuple[str, ...]:
        return *self._plan.operations, "consume"

    async def _work(self) -> None:
        for name in self._list_activities():
            self._begin(name, Repeater(self._admin_client, getattr(self._operations, name), PAUSES_S[name]))
        if self._plan.has_table:
            self._begin("update", Repeater(self._admin_client, self._operations.update_table, UPDATE_PAUSE_S))
        nemesis = Nemesis(self.cluster, self.options)
        with self._kill_during_commits():
            await nemesis.run(self._plan.seconds)
        nemesis.heal()
        self.world.trace("healed")

    def _kill_during_commits(self) -> AbstractContextManager[object]:
        """Random faults rarely hit the few milliseconds in which a step is appended but not committed."""
        random, commit = self.world.random("commits"), ShardStepWriter.commit

        async def commit_and_die(writer: ShardStepWriter, batches, position, replaced=None) -> None:
            if batches and "kill" in self._plan.faults and random.random() < COMMIT_KILL_SHARE:
                process = self.cluster.processes[writer._access.node_id - 1]
                self.world.after(random.uniform(0, 0.004), partial(process.crash_and_boot, 0.2))
                self.world.counts["kill during the commit of a step"] += 1
            await commit(writer, batches, position, replaced)

        return patch.object(ShardStepWriter, "commit", commit_and_die)

    async def _finish(self) -> None:
        def list_busy() -> list[str]:
            return [name for name, workload in self._activities.items() if not workload.is_done]

        def list_holders() -> list[str]:
            keys, processes = [one.key for one in self._model.erasures], self.cluster.processes
            return [path for key in keys for process in processes for path in find_key(process, self._folder, key)]

        for workload in self._activities.values():
            workload.should_stop = True
        await self._wait_for(lambda: f"{list_busy()} do not finish", lambda: not list_busy())
        await self._run(lambda: f"no catch-up: {self._lag}", self._await_catch_up)
        await self._run("the topics cannot be read", self._read_back)
        await self._wait_for(
            lambda: f"erased key stays on disk: {list_holders()}", lambda: not list_holders(), pause_s=1
        )

    async def _await_catch_up(self) -> None:
        while lag := await self._describe_lag():
            self._lag = lag
            if self._is_revoked():
                await self._operations.end_revocations()
            await asyncio.sleep(0.4)

    async def _fetch_watermark_ms(self) -> int:
        return (await self._admin.request("GET", f"/topics/{STREAM}/watermark"))["watermark"] or 0

    async def _describe_lag(self) -> str:
        model, watermark_ms = self._model, await self._fetch_watermark_ms()
        erased = {one.key for one in model.erasures}
        if any(one.time_ms > watermark_ms and one.row.key not in erased for one in model.topics[STREAM].events):
            return f"the source's watermark stays at {watermark_ms}"
        for view in self._views:
            if lag := describe_lag(model, view, watermark_ms):
                return lag
        for row in await self._operations.run_sql(LISTING):
            if (row["state"], row["missed_count"]) != ("running", model.topics[row["name"]].position.missed.count):
                return f"the listing has {row}"
        return ""

    async def _read_back(self) -> None:
        for view in self._views:
            await self._operations.consume(view.name)
            if view.is_aggregated and (late := await self._admin.query_events(view.name, where="_late=true")):
                self.world.report_problem(f"late row: {view.name} has {late[:3]}")

    async def _restore(self) -> None:
        """Go back to a backup that was taken under load. The source then reuses offsets that steps have read."""
        model, operations = self._model, self._operations
        self.world.problems += self.check()
        originals, model.topics = model.topics, {}
        await operations.delete_and_restore()
        await self._find_topics()
        for name, log in model.topics.items():
            log.events, log.steps = await operations.read_events(name), []
            log.restored_count = len(log.events)
            if name in VIEWS:
                log.origin = await operations.fetch_position(log.topic_id)
                self.world.problems += check_restore(model, VIEWS[name], originals, self.world.now)
        watermark_ms = await self._fetch_watermark_ms()
        for view in self._views:
            if (end_ms := model.topics[view.name].origin.complete_before_ms) > watermark_ms + 1:
                self.world.report_problem(f"restored source is behind: {view.name} is at {end_ms}, not {watermark_ms}")
            await operations.replace(view.name)
