"""One edge sync history: write and deliver under faults, heal, catch up, and compare the cloud with the edges."""

import asyncio
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from sharding.node import Node

from ..blocking_clients import simulated_blocking_calls
from ..faults import Nemesis
from ..history import History
from ..http_listener import listen_for_http
from ..lifecycle.patches import short_intervals
from ..options import Options
from ..phases import DeadlineError, PhasedScenario
from ..run import BOOT_S, Outcome, run_scenario
from ..world import World
from .calls import get_true_ms
from .checkers import check, count_late, list_held
from .cloud import SAMPLE_S, Cloud
from .devices import Device, Fleet
from .link import TIMEOUT_S, Link, SimUplink
from .model import Model, Timeline
from .operators import EdgeOperator
from .patches import fast_sender
from .plan import LINGER_MS, Plan, draw_plan
from .writers import Sensors, TransactionalWriter

# The time that the watermark needs beyond the hold, for elections, retries and ticks.
HOLD_SLACK_S = 4.0
CATCH_UP_S = 20.0


def simulate_sync(
    seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
) -> Outcome:
    """Run the edge sync history of a seed. `fixed` overrides fields of its plan."""
    plan = draw_plan(seed, **fixed)
    return run_scenario(partial(SyncScenario, plan), seed, engine, plan.options(), echo)


class SyncScenario(PhasedScenario):
    def __init__(self, plan: Plan, world: World, options: Options, history: History, folder: Path) -> None:
        super().__init__(world, options, history, folder, pack_check_ms=1_000)
        self._plan = plan
        self._folder = folder
        self._random = world.random("story")
        self._model = model = Model(plan.hold_ms, plan.has_source_field)
        self._problems: list[str] = []
        self._metrics: dict[str, int] = {}
        # The edges and the backup need a folder of their own, because every folder in `folder` is a disk of the cloud.
        self._outside = tempfile.TemporaryDirectory(prefix="simulation-", dir=folder.parent)
        self._edge_folder = Path(self._outside.name, "edges")
        self._edge_folder.mkdir()
        self._admin_client = self._make_client("admin")
        self._cloud = Cloud(self._admin_client, self.cluster, plan, model, Path(self._outside.name))
        self._link = Link(self.cluster, model)
        self._sensors = Sensors(world)
        self._operators: list[EdgeOperator] = []
        self._all_processes = [*self.cluster.processes]
        self._fleet = Fleet(self.cluster, self._edge_folder, self._equip)
        for number, edge in enumerate(plan.edges):
            model.timelines.append(Timeline(f"edge{number}", edge))
            self._fleet.add(model.timelines[-1])
        self._sources = {one.source for one in model.timelines}
        self._sensors.silent |= self._sources
        for process in self.cluster.processes:
            process.on_started = partial(listen_for_http, self.cluster.sockets)

    @contextmanager
    def patches(self) -> Iterator[None]:
        with (
            self._outside,
            self._fleet.run_files.patched(),
            short_intervals(),
            fast_sender(self._plan),
            simulated_blocking_calls(self.cluster.sockets),
        ):
            yield

    def check(self) -> list[str]:
        return self._problems

    def metrics(self) -> dict[str, int]:
        return self._metrics

    async def run(self) -> None:
        try:
            with suppress(DeadlineError):
                await self._set_up()
                await self._work_under_faults()
                if self._plan.has_dead_source:
                    await self._await_watermark_past_dead_source()
                await self._catch_up()
                await self._await_finality()
                await self._compare()
                if self._plan.restores_cloud and not self._problems:
                    await self._restore_cloud()
        finally:
            if not self.world.problems and not self._problems:
                self.cluster.monitor.compare_logs(self.cluster.usable)
            for device in self._fleet.processes:
                device.dispose()

    def _equip(self, device: Device) -> None:
        async def start_sensors(_device: Device, node: Node) -> None:
            device.incarnation.loop.start(self._sensors.run(device, node))

        device.uplink = SimUplink(self._link, device)
        device.on_started = start_sensors
        self._all_processes.append(device)
        self._operators.append(EdgeOperator(device, self._link, self._sensors))

    def _start(self, work: Awaitable[None]) -> asyncio.Task[None]:
        """Start work in the loop of the operators, and report its failure."""

        def report(task: asyncio.Task[None]) -> None:
            if not task.cancelled():
                task.result()

        task = self._admin_client.loop.start(work)
        task.add_done_callback(report)
        return task

    async def _set_up(self) -> None:
        async def configure() -> None:
            await asyncio.gather(self._cloud.create_topic(), *(one.create_topic() for one in self._operators))
            for timeline in self._model.timelines:
                if timeline.plan.is_registered:
                    await self._cloud.add_source(timeline.source)
            await asyncio.gather(*(one.add_destination() for one in self._operators))

        for process in self._all_processes:
            process.boot()
        await self._wait_for("the nodes do not start", lambda: all(one.is_up for one in self._all_processes), BOOT_S)
        await self._run("the topics are not configured", configure)
        self._start(self._cloud.sample_channels())
        for operator in self._operators:
            self._start(operator.watch())

    async def _work_under_faults(self) -> None:
        plan, link = self._plan, self._link
        self._sensors.silent.clear()
        link.unreliability, link.aimed_power_cuts = plan.link_unreliability, plan.aimed_power_cuts
        devices = self._fleet.processes
        writers = [
            TransactionalWriter(one, self.cluster.sockets) for one in devices if one.timeline.plan.has_transactions
        ]
        for writer in writers:
            writer.begin()
        tasks = [self._start(self._run_at_some_time(work)) for work in self._list_operations()]
        nemeses = Nemesis(self.cluster, self.options), Nemesis(self._fleet, plan.options(plan.edge_faults))
        nemeses[1].random = self.world.random("edge faults")
        copies = [self._copy_disk(one) for one in devices if one.timeline.plan.copy]
        outages = [self._cause_outage(source) for source in sorted(self._sources) if plan.has_link_outages]
        await asyncio.gather(*(one.run(plan.seconds) for one in nemeses), *copies, *outages)
        link.heal()
        for nemesis in nemeses:
            nemesis.heal()
        self.world.trace("healed")
        for writer in writers:
            writer.should_stop = True
        if plan.has_dead_source:
            link.offline.add("edge0")
        await self._wait_for(
            lambda: f"the operations do not finish: {[one for one in tasks if not one.done()]}",
            lambda: all(one.done() for one in tasks) and all(one.is_done for one in writers),
        )

    def _list_operations(self) -> list[Callable[[], Awaitable[None]]]:
        plan, cloud = self._plan, self._cloud
        found = [getattr(one, name) for one in self._operators for name in one.device.timeline.plan.operations]
        if plan.erases_in_cloud != plan.restores_cloud:
            found.append(cloud.back_up if plan.restores_cloud else cloud.erase_last_record)
        return [*found, cloud.query_final]

    async def _run_at_some_time(self, work: Callable[[], Awaitable[None]]) -> None:
        await asyncio.sleep(self._random.uniform(0.3, 1.0) * self._plan.seconds)
        await work()

    async def _cause_outage(self, source: str) -> None:
        start_s, end_s = sorted(self._random.uniform(0, self._plan.seconds) for _ in range(2))
        await asyncio.sleep(start_s / 2)
        self._link.offline.add(source)
        await asyncio.sleep(end_s - start_s / 2)
        self._link.offline.discard(source)
        self.world.counts["link outages"] += 1

    async def _copy_disk(self, device: Device) -> None:
        await asyncio.sleep(self._random.uniform(0, self._plan.seconds / 2))
        # If the source is offline meanwhile, both disks continue from the same position.
        if self._random.random() < 0.5:
            self._link.offline.add(device.timeline.source)
            await asyncio.sleep(TIMEOUT_S)
        image = device.take_image()
        await asyncio.sleep(self._random.uniform(0, self._plan.seconds / 2))
        self._model.timelines.append(image.timeline)
        self.world.trace("copy", device.host_name, device.timeline.plan.copy)
        if device.timeline.plan.copy == "image":
            device.boot_from(image)
            self.world.counts["images restored"] += 1
        else:
            self._fleet.clone(device, image)
            self._start(self._operators[-1].watch())
            self.world.counts["devices cloned"] += 1
        await asyncio.sleep(TIMEOUT_S)
        self._link.offline.discard(device.timeline.source)

    async def _await_watermark_past_dead_source(self) -> None:
        """The watermark must reach all that the cloud has, although no source that has a correct clock still writes."""
        await asyncio.sleep(LINGER_MS / 1000)
        self._sensors.silent |= {
            one.source for one in self._model.timelines if one.plan.clock_offset_ms > -self._plan.hold_ms
        }
        await asyncio.sleep(2 * LINGER_MS / 1000)
        await self._await_watermark("a source holds the watermark too long", self._plan.hold_ms / 1000 + HOLD_SLACK_S)
        self._link.offline.clear()
        self.world.counts["watermarks that passed a dead source"] += 1

    async def _await_watermark(self, failure: str, limit_s: float) -> None:
        """Wait for the watermark to reach the records that the cloud has now, except for those from the future."""
        cloud, now_ms = self._cloud, get_true_ms(self.world)
        await self._run("the topic cannot be read", cloud.read_back)
        if times_ms := [one.timestamp_ms for one in self._model.stored if one.timestamp_ms <= now_ms]:
            await self._wait_for(
                lambda: f"{failure}: it is {cloud.watermark_ms}, and the newest event is at {max(times_ms)}",
                lambda: cloud.watermark_ms >= max(times_ms),
                limit_s,
            )

    async def _catch_up(self) -> None:
        self._sensors.silent |= self._sources
        self._switch_off_clones()

        async def catch_up() -> None:
            await self._link.drain()
            statuses = await asyncio.gather(*(one.catch_up() for one in self._operators))
            for operator, status in zip(self._operators, statuses, strict=True):
                operator.device.timeline.status = status

        def describe() -> str:
            return f"channels do not catch up: {[one.describe() for one in self._operators]}"

        await self._wait_for("the edges do not start", lambda: all(one.is_up for one in self._fleet.processes))
        await self._run(describe, catch_up, CATCH_UP_S)

    def _switch_off_clones(self) -> None:
        """Keep one of the two devices of each cloned source, and resume it if it diverges."""
        for source in sorted(self._sources):
            operators = [one for one in self._operators if one.device.timeline.source == source]
            if len(operators) > 1:
                self._random.shuffle(operators)
                self._fleet.switch_off(operators[0].device)
                self._operators.remove(operators[0])
                operators[1].resumes = True

    async def _await_finality(self) -> None:
        await asyncio.sleep(SAMPLE_S)
        await self._await_watermark("events do not become final", CATCH_UP_S)
        await self._run("the final events cannot be queried", self._cloud.query_final)

    async def _compare(self) -> None:
        model = self._model
        await self._run("the topic cannot be read", self._cloud.read_back)
        self._problems = check(model)
        if not model.is_restored:
            self._metrics = {
                "records acknowledged": sum(one.is_committed is True for one in model.list_written()),
                "records delivered": len(model.stored),
                "records within the hold": len(list_held(model)),
                "late events": count_late(model),
                "channels diverged": sum(len(one.diverged) for one in model.timelines),
            }
        for source in model.sources.values():
            self.world.counts.update(f"gaps: {gap.cause}" for channel in source.channels for gap in channel.gaps)

    async def _restore_cloud(self) -> None:
        if self._plan.erases_in_cloud:
            await self._run("the erasure does not begin", self._cloud.erase_last_record)
            await self._run("the backup does not end", self._cloud.back_up)
        self._sensors.silent.clear()
        await self._run("the restore does not end", self._cloud.delete_and_restore)
        await self._catch_up()
        await self._compare()
