"""Directed edge sync histories, each of which arranges one failure that random faults rarely produce.

A schedule replaces the random phase of `story`. The catch-up and all checkers run as in any other history.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from ..process import NodeProcess
from ..run import Outcome, run_scenario
from ..schedules import INSTANT_S
from .calls import call, get_true_ms
from .devices import Device
from .link import LATENCY_S
from .plan import CLOUD_TOPIC, SHORT_HOLD_MS, WEEK_MS, EdgePlan, Plan
from .story import SyncScenario

# Within this time, an edge delivers what it has, or the cloud elects a leader.
SETTLE_S = 1.0


class Schedule(SyncScenario):
    """A subclass implements `_arrange`, which gets the first edge. Only the other edges write by themselves."""

    PLAN = Plan()

    @classmethod
    def simulate(
        cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
    ) -> Outcome:
        plan = replace(cls.PLAN, **fixed)
        return run_scenario(partial(cls, plan), seed, engine, plan.options(), echo)

    async def _arrange(self, edge: Device) -> None:
        raise NotImplementedError

    async def _work_under_faults(self) -> None:
        edge = self._fleet.processes[0]
        self._sensors.silent = {edge.timeline.source}
        await self._write(edge)
        await self._wait_for("the first record is not delivered", lambda: edge.timeline.confirmed[0] > 0)
        await self._arrange(edge)
        self._link.heal()

    async def _write(self, edge: Device, odd: str | None = None) -> None:
        await call(edge, lambda node: self._sensors.write(edge, node, record_count=1, odd=odd))

    async def _await_delivery(self, edge: Device, is_wanted: Callable = lambda one: one.records) -> None:
        """Return when the edge has sent a delivery, by default one with records, and it has not arrived yet."""
        is_sent, observe = asyncio.Event(), self._link._observe

        def notify(device, delivery) -> None:
            observe(device, delivery)
            if device is edge and is_wanted(delivery):
                is_sent.set()

        with patch.object(self._link, "_observe", notify):
            await asyncio.wait_for(is_sent.wait(), 10 * SETTLE_S)

    async def _send_record(self, edge: Device) -> None:
        await asyncio.gather(self._await_delivery(edge), self._write(edge))

    def _find_leader(self):
        """Return the process that leads the cloud's partition, and its chain of splits."""
        topic = self.cluster.processes[0].live_node.catalog.find_topic(CLOUD_TOPIC)
        shards = ((one, one.live_node.shards[topic.shards[0]]) for one in self.cluster.processes)
        return next((one, shard.state.chains[topic.topic_id, 0]) for one, shard in shards if shard.is_leader)

    async def _cut_power(self, process: NodeProcess) -> None:
        process.crash(is_power_cut=True)
        await asyncio.sleep(SETTLE_S)
        process.boot()


class TwinDeliveries(Schedule):
    """An edge and its clone each deliver another record at the same offset."""

    PLAN = Plan(edges=(EdgePlan(copy="clone"),))

    async def _arrange(self, edge):
        await asyncio.sleep(SETTLE_S)
        image = edge.take_image()
        self._model.timelines.append(image.timeline)
        clone = self._fleet.clone(edge, image)
        self._start(self._operators[-1].watch())
        await self._wait_for("the clone does not start", lambda: clone.is_up)
        await asyncio.sleep(SETTLE_S)
        await asyncio.gather(self._write(edge), self._write(clone))
        await asyncio.sleep(SETTLE_S)


class UnreplicatedDelivery(Schedule):
    """The cloud's leader admits a delivery and has time to respond, but fails before any follower has it."""

    async def _arrange(self, edge):
        leader, _ = self._find_leader()
        await self._send_record(edge)
        # All Raft messages are lost, but a node can still forward the request and its response.
        self.cluster.network.unreliability = 1.0
        await asyncio.sleep(5 * LATENCY_S[1])
        self.cluster.network.heal()
        await self._cut_power(leader)


class FailoverDuringDelivery(Schedule):
    """The cloud's leader fails as soon as the first log entry of a delivery has reached its followers."""

    async def _arrange(self, edge):
        leader, chain = self._find_leader()
        offset = chain.newest.next_offset
        await self._send_record(edge)
        await self._wait_for("no record is admitted", lambda: chain.newest.next_offset > offset, pause_s=INSTANT_S)
        await asyncio.sleep(3 * self.cluster.network.delay_s[1])
        await self._cut_power(leader)


class EdgeFailsDuringDelivery(Schedule):
    """An edge loses power just after it has sent a delivery, which the cloud stores."""

    async def _arrange(self, edge):
        await self._send_record(edge)
        await self._cut_power(edge)


class LongOutage(Schedule):
    """An edge keeps writing while it is offline, for long enough to pack and clean up its log."""

    async def _arrange(self, edge):
        self._link.offline.add(edge.timeline.source)
        for _ in range(60):
            await self._write(edge)
            await asyncio.sleep(0.03)
        await asyncio.sleep(SETTLE_S)


class OutageBeforeBackdatedRecord(Schedule):
    """An edge goes offline in the middle of a backlog, just after a backdated record has lowered its watermark."""

    PLAN = Plan(edges=(EdgePlan(), EdgePlan()), delivery_bytes_max=1)

    async def _arrange(self, edge):
        self._link.offline.add(edge.timeline.source)
        await asyncio.sleep(SETTLE_S / 2)
        for odd in (None, None, "backdated", None):
            await self._write(edge, odd)
        await asyncio.sleep(SETTLE_S / 2)
        self._link.offline.clear()
        # A further delivery would look like an import, which holds the watermark by itself.
        await self._await_delivery(edge, lambda one: one.watermark_ms <= 0)
        self._link.offline.add(edge.timeline.source)
        await asyncio.sleep(2 * SETTLE_S)


class CloudOutage(Schedule):
    """The cloud is down for longer than the hold. One edge returns late, and its backlog outlasts the hold too."""

    PLAN = Plan(edges=(EdgePlan(), EdgePlan()), hold_ms=SHORT_HOLD_MS, delivery_bytes_max=1)

    async def _arrange(self, edge):
        await asyncio.sleep(SETTLE_S)
        start_ms = get_true_ms(self.world)
        for process in self.cluster.processes:
            process.crash(is_power_cut=False)
        self._link.offline.add(edge.timeline.source)
        await asyncio.sleep(SETTLE_S / 2)
        await call(edge, lambda node: self._sensors.write(edge, node, record_count=80))
        await asyncio.sleep(2 * SETTLE_S)
        for process in self.cluster.processes:
            process.boot()
        await self._wait_for("the cloud does not start", lambda: any(one.is_up for one in self.cluster.processes))
        self._model.cloud_outages.append((start_ms, get_true_ms(self.world)))
        await asyncio.sleep(1.4 * SETTLE_S)


class RestoreBehindIdleEdge(Schedule):
    """The cloud loses the last record of a metered edge, which then sends only combined heartbeats."""

    PLAN = Plan(edges=(EdgePlan(is_metered=True),), restores_cloud=True)

    async def _arrange(self, edge):
        await self._run("the backup does not end", self._cloud.back_up)
        await self._write(edge)

    async def _restore_cloud(self):
        await self._run("the restore does not end", self._cloud.delete_and_restore)
        await self._catch_up()
        await self._compare()


class UnsortedImport(Schedule):
    """An edge imports three series that cover the same weeks, one after the other."""

    PLAN = Plan(hold_ms=SHORT_HOLD_MS, delivery_bytes_max=1)

    async def _work_under_faults(self):
        edge = self._fleet.processes[0]
        await asyncio.sleep(SETTLE_S)
        series = [edge.wall_ms() - weeks * WEEK_MS for weeks in range(10, 0, -1)]
        await call(edge, lambda node: self._sensors.import_history(edge, node, 3 * series))
