"""One history with a standby: copy under faults, take over, work on, bring the old primary back, and compare."""

import asyncio
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

from ..blocking_clients import simulated_blocking_calls
from ..cluster import Cluster
from ..history import History
from ..lifecycle.model import NEVER
from ..lifecycle.patches import short_intervals
from ..materialized.story import INTERVALS
from ..mistakes.base import patch_intervals
from ..options import Options
from ..phases import DeadlineError, PhasedScenario
from ..run import BOOT_S, Outcome, run_scenario
from ..workloads import Workload
from ..world import World
from .commands import CopyProcess, RoundWatcher, run_command
from .invariants import StandbyInvariants, to_virtual_s
from .model import GROUP_PREFIX, Model
from .operations import Operator
from .plan import INPUT, STREAM, TABLE, TRANSIENT_TOPICS, Plan, draw_plan
from .producers import Processor, Producer
from .promises import check_reads, check_removals, check_results, check_views, list_differences
from .sites import Site

REJOIN_FLAGS = ("--rejoin", "--discard", ".*")
COMMAND_S = 40.0
WORK_AFTER_S = 1.2
SMALL_ROUNDS_S = 1.5
QUERY_S = 0.02


def simulate_standby(
    seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
) -> Outcome:
    """Run the history of a seed. `fixed` overrides fields of its plan."""
    plan = draw_plan(seed, **fixed)
    return run_scenario(partial(StandbyScenario, plan), seed, engine, plan.options(0), echo)


class StandbyScenario(PhasedScenario):
    """`_primary` and `_standby` change places with each takeover. The clients run at one site at a time."""

    def __init__(self, plan: Plan, world: World, options: Options, history: History, folder: Path) -> None:
        overrides = {"pack_check_ms": 500, "shards_per_node": plan.shards_per_node}
        super().__init__(world, options, history, folder, prefix="a-", **overrides)
        self._plan = plan
        self._model = Model()
        self._random = world.random("story")
        self._second_folder = tempfile.TemporaryDirectory(prefix="simulation-", dir=folder.parent)
        second_path = Path(self._second_folder.name)
        second = Cluster(world, plan.options(1), second_path, self.cluster.sockets, prefix="b-", **overrides)
        self._primary = Site("a", self.cluster, options, plan, folder)
        self._standby = Site("b", second, plan.options(1), plan, second_path)
        self._sites = self._primary, self._standby
        for own, other in self._sites, self._sites[::-1]:
            own.log.observer = StandbyInvariants(world, self._model, own.name, own.log, other.log)
        self._admin_client = self._make_client("admin")
        self._groups = [f"{GROUP_PREFIX}{number}" for number in range(plan.processors)]
        self._copy: CopyProcess | None = None
        self._rounds = RoundWatcher(world, plan.round_bytes)
        self._obstacle = ""

    @contextmanager
    def patches(self) -> Iterator[None]:
        plan, (first, second) = self._plan, self._sites
        with (
            self._second_folder,
            second.cluster.run_files.patched(),
            short_intervals(),
            patch_intervals(INTERVALS),
            patch("timesplit.standbys.rounds.INEXACT_AFTER_S", plan.inexact_after_s),
            patch("signal.signal"),
            self._rounds.patched(),
            simulated_blocking_calls(self.cluster.sockets),
            first.services.patched(QUERY_S) if plan.views else nullcontext(),
        ):
            try:
                yield
            finally:
                for process in second.cluster.processes:
                    process.dispose()

    def check(self) -> list[str]:
        return []

    def metrics(self) -> dict[str, int]:
        return {}

    async def run(self) -> None:
        with suppress(DeadlineError):
            for site in self._sites:
                site.heal()
            await self._wait_for("the nodes do not start", self._are_all_up, BOOT_S)
            await self._run("the topics are not created", self._primary.create_topics)
            self._start_clients()
            await asyncio.sleep(self._plan.backlog_s)
            for takeover in self._plan.takeovers:
                await self._copy_under_faults()
                await (self._switch() if takeover == "switch" else self._promote(takeover))
                await self._restore_redundancy(() if takeover == "switch" else REJOIN_FLAGS)
            await self._finish()

    def _are_all_up(self) -> bool:
        return all(process.is_up for site in self._sites for process in site.cluster.processes)

    def _describe_phases(self) -> str:
        processes = [process for site in self._sites for process in site.cluster.processes]
        return ", ".join(f"{process.host_name} {process.phase.value}" for process in processes)

    def _report(self, problems: Iterable[str]) -> None:
        for problem in problems:
            self.world.report_problem(problem)

    # Clients

    def _start_clients(self) -> None:
        site, plan = self._primary, self._plan
        topics = (TABLE, STREAM, STREAM) if plan.has_stream else (TABLE,)
        self._workloads: list[Workload] = [
            Producer(site, (INPUT, INPUT, *topics), mean_s=0.08, is_idempotent=True),
            Producer(site, (*topics, *TRANSIENT_TOPICS), mean_s=0.08, is_idempotent=False),
            *(Processor(site, group, plan) for group in self._groups),
            Operator(site, plan, self._model),
        ]
        for workload in self._workloads:
            workload.begin()

    def _kill_clients(self) -> None:
        for workload in self._workloads:
            workload.client.loop.kill()

    # Copying

    async def _copy_under_faults(self) -> None:
        plan = self._plan
        self._rounds.small_until_s = self.world.now + plan.seconds + SMALL_ROUNDS_S
        self._copy = CopyProcess(self._primary, self._standby)
        await self._wait_for("no standby", lambda: self._standby.log.role.is_standby)
        for site in self._sites:
            site.start_faults(plan.seconds + 1)
        probes = self._admin_client.loop.start(self._probe_status())
        end_s = self.world.now + plan.seconds
        while self.world.now < end_s:
            await asyncio.sleep(self._random.uniform(0.1, 1.0))
            if plan.copy_faults and self._random.random() < 0.5:
                await self._disturb_copy(self._random.choice(plan.copy_faults))
        if probes.done():
            probes.result()
        self._admin_client.loop.call_soon_threadsafe(probes.cancel)

    async def _disturb_copy(self, kind: str) -> None:
        await self._await_round()
        self.world.counts[f"{kind} of the copy"] += 1
        if kind == "kill":
            self._copy.restart()
        else:
            self._copy.freeze()
            self.world.after(self._random.choice([0.2, 1.0]), self._copy.resume)

    async def _await_round(self) -> None:
        """Return in the middle of the standby's next writes, or after a second."""
        log, has_written = self._standby.log, asyncio.Event()
        log.on_write = has_written.set
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                await has_written.wait()
            await asyncio.sleep(self._random.choice([0, 0.002, 0.01]))

    async def _probe_status(self) -> None:
        """Check the claims of `status`, unless the standby has changed meanwhile, and read as a consumer."""
        site = self._standby
        while True:
            await asyncio.sleep(self._random.uniform(0.1, 0.6))
            write_count = site.log.write_count
            result = await run_command(site, "status")
            if result.code == 0 and result.decode()["is_exact"] and site.log.find_topic(INPUT):
                offsets = await site.read_offsets(self._groups)
                if site.log.write_count == write_count:
                    self.world.counts["claims of exactness"] += 1
                    self._check_results(site, offsets, "wrongly exact", is_exact=True)
            if site.log.find_topic(STREAM) is not None:
                read = await site.make_admin().read_partition((STREAM, 0))
                self._report(check_reads(self._model, site.log, {(STREAM, 0): read}))

    def _check_results(self, site: Site, offsets: dict[str, int], rule: str, *, is_exact: bool) -> None:
        self._report(check_results(site.log, offsets, rule, is_exact=is_exact and not self._model.may_repeat_results))

    # Takeovers

    async def _promote(self, kind: str) -> None:
        """Force a promotion. The old `run` stays alive, and may be frozen with a round in its hands."""
        old, new = self._primary, self._standby
        if kind != "torn round" and "freeze" in self._plan.copy_faults:
            self._rounds.holds_rounds = True
            await self._until(lambda: self._rounds.has_held_round, 1.0)
        elif kind == "torn round" or self._random.random() < 0.5:
            await self._await_round()
        if kind != "live primary":
            old.destroy()
        if kind == "torn round":
            self._copy.restart()
            for process in self._random.sample(
                new.cluster.processes, self._random.choice([1, len(new.cluster.processes)])
            ):
                process.crash_and_boot(0.1)
        self.world.counts[f"promotions with a {kind}"] += 1
        self.world.after(1.0, partial(asyncio.get_running_loop().call_soon_threadsafe, new.heal))
        status = {}
        await self._run(lambda: f"no promotion: {self._obstacle}", partial(self._force_promotion, status), COMMAND_S)
        self.world.counts["rounds that arrived after a promotion"] += self._rounds.has_held_round
        self._rounds.holds_rounds = False
        await asyncio.sleep(0.1)
        self._kill_clients()
        self._model.may_repeat_results |= not status.get("is_exact")
        self.world.counts["exact promotions" if status.get("is_exact") else "inexact promotions"] += 1
        await self._run("the promoted cluster cannot be read", partial(self._check_promotion, status))
        await self._move_clients()

    async def _force_promotion(self, status: dict) -> None:
        """Leave `status` empty if the response is lost."""
        while self._standby.log.role.is_standby:
            result = await run_command(self._standby, "promote", "--force")
            if result.code == 0:
                status |= result.decode()
            else:
                self._obstacle = result.output
                await asyncio.sleep(0.2)
        self.world.counts["promotions without a report"] += not status

    async def _check_promotion(self, status: dict) -> None:
        old, new = self._primary, self._standby
        if new.log.find_topic(INPUT) is not None:
            is_exact = bool(status.get("is_exact"))
            rule = "wrongly exact" if is_exact else "result is lost"
            self._check_results(new, await new.read_offsets(self._groups), rule, is_exact=is_exact)
        reads = await new.read_topics(with_views=False)
        self._report(check_reads(self._model, new.log, reads))
        if (complete_ms := status.get("complete_ms")) is not None:
            complete_s = to_virtual_s(complete_ms)
            new.log.observer.check_complete(complete_s)
            self._report(check_removals(self._model, new.log, reads, old.name, (old.promoted_s, complete_s)))

    async def _switch(self) -> None:
        """Switch while the clients write. Every record that the old primary has committed must arrive."""
        old, new = self._primary, self._standby
        for site in self._sites:
            self.world.after(1.0, partial(asyncio.get_running_loop().call_soon_threadsafe, site.heal))
        if self._plan.interrupts_switch:
            await self._run("an interrupted switch does not end", self._interrupt_switches, COMMAND_S)
        await self._run(lambda: f"no switch: {self._obstacle}", self._complete_switch, COMMAND_S)
        await asyncio.sleep(0.3)
        self._kill_clients()
        self.world.counts["switches"] += 1
        self._report(self._list_lost_records(old, new))
        await self._run("the promoted cluster cannot be read", partial(self._check_promotion, {"is_exact": True}))
        await self._move_clients()

    async def _interrupt_switches(self) -> None:
        old, new = self._primary, self._standby
        for _ in range(3):
            with suppress(TimeoutError):
                async with asyncio.timeout(self._random.choice([0.03, 0.1, 0.5]) * self._random.uniform(0.5, 2)):
                    await run_command(new, "switch", old.pick_url())
            if not old.log.role.is_switching:
                continue
            self.world.counts["switches interrupted after the fence"] += 1
            if self._random.random() < 0.3:
                self._random.choice(self._random.choice(self._sites).cluster.processes).crash_and_boot(0.1)
            if self._random.random() < 0.3:
                result = await run_command(new, "switch", old.pick_url(), "--cancel")
                self.world.counts["switches cancelled"] += result.code == 0
                await asyncio.sleep(0.3)

    async def _complete_switch(self) -> None:
        while (result := await run_command(self._standby, "switch", self._primary.pick_url())).code:
            self._obstacle = result.output
            await asyncio.sleep(0.3)

    def _list_lost_records(self, old: Site, new: Site) -> Iterator[str]:
        for source in old.log.list_topics():
            copy = new.log.find_topic(source.name)
            for index, partition in source.partitions.items():
                if copy is None or not partition.entries.items() <= copy.partitions[index].entries.items():
                    yield f"switch loses records: {source.name}-{index} ends at {partition.end} on the old primary"

    async def _move_clients(self) -> None:
        self._primary, self._standby = self._standby, self._primary
        self._primary.promoted_s = self.world.now
        await self._run("the topics are not created", self._primary.create_topics)
        self._start_clients()
        await asyncio.sleep(WORK_AFTER_S)

    async def _restore_redundancy(self, flags: tuple[str, ...]) -> None:
        """Bring the old primary back. The old `run` must not harm either cluster meanwhile."""
        for site in self._sites:
            site.heal()
        await self._wait_for("the nodes do not start", self._are_all_up, BOOT_S)
        await asyncio.sleep(0.4)
        self._copy.stop()
        self._rounds.small_until_s = self.world.now + SMALL_ROUNDS_S
        if self._primary.log.role.is_standby:
            self.world.report_problem("the old copy has made the new primary a standby")
        await self._run(lambda: f"no catch-up: {self._obstacle}", partial(self._catch_up, *flags), COMMAND_S)

    async def _catch_up(self, *flags: str) -> None:
        run = partial(run_command, self._standby, "run")
        while (result := await run(self._primary.pick_url(), "--once", *flags)).code:
            self._obstacle = result.output
            await asyncio.sleep(0.3)

    # The end

    async def _finish(self) -> None:
        for workload in self._workloads:
            workload.should_stop = True
        await self._wait_for("the clients do not stop", lambda: all(one.is_done for one in self._workloads))
        await self._run(lambda: f"copy differs: {self._obstacle}", self._await_equality, COMMAND_S)
        await self._run("the clusters cannot be read", self._check_end)

    async def _await_equality(self) -> None:
        """The primary may still tick, so this repeats."""
        while True:
            await self._catch_up()
            original, copy = [await site.read_topics(with_views=True) for site in (self._primary, self._standby)]
            if not (differences := [*list_differences(original, copy)]):
                return
            self._obstacle = differences[0]
            await asyncio.sleep(1 + self.world.now / 10)

    async def _check_end(self) -> None:
        primary = self._primary
        for site in self._sites:
            self._check_results(site, await site.read_offsets(self._groups), "not exactly once", is_exact=True)
            reads = await site.read_topics(with_views=False)
            self._report(check_reads(self._model, site.log, reads))
            self._report(check_removals(self._model, site.log, reads, primary.name, (primary.promoted_s, NEVER)))
        self._report(check_views(self._model, primary.log))
