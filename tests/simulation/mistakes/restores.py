"""A synced topic is deleted and restored from an older backup, while the edges write and deliver."""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace

from sharding.node import Node
from timesplit.commands import backup, restore

from ..http_listener import listen_for_http
from ..lifecycle.admin import Admin
from ..process import NodeProcess
from ..run import Outcome, run_scenario
from ..sync.calls import call, get_true_ms
from ..sync.checkers import CLOCK_MARGIN_MS
from ..sync.devices import Device
from ..sync.plan import CLOUD_TOPIC, EDGE_TOPIC, EdgePlan, Plan
from ..sync.story import SyncScenario
from .network import Partitioner, draw_partitions

MISTAKE_S = 90.0
PAUSE_S = (0.2, 1.0)
LAG_S = 0.3


class RestoreScenario(SyncScenario):
    """A subclass implements `_back_up` and `_delete_and_restore`. With `erases_in_cloud`, an erasure separates them."""

    # The key that the cloud has erased, and a time after which its records must be kept.
    _erased: tuple[bytes, int] | None = None

    @classmethod
    def simulate(
        cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
    ) -> Outcome:
        plan = cls.draw_plan(seed, **fixed)
        return run_scenario(partial(cls, plan), seed, engine, plan.options(), echo)

    @classmethod
    def draw_plan(cls, seed: int, **fixed: object) -> Plan:
        random = Random(f"restore {seed}")
        plan = Plan(
            edges=(cls._draw_edge(random), *[EdgePlan()] * (random.random() < 0.3)),
            partitions=random.choice([1, 1, 2]),
            has_source_field=random.random() < 0.3,
            delivery_bytes_max=random.choice([400, 16 << 10]),
            cloud_faults=tuple(draw_partitions(random)),
            link_unreliability=random.choice([0.0, 0.05, 0.15]),
            has_link_outages=random.random() < 0.5,
            erases_in_cloud=random.random() < 0.4,
        )
        return replace(plan, **fixed)

    @staticmethod
    def _draw_edge(random: Random) -> EdgePlan:
        raise NotImplementedError

    async def _back_up(self) -> None:
        raise NotImplementedError

    async def _delete_and_restore(self) -> None:
        raise NotImplementedError

    async def _work_under_faults(self) -> None:
        self._sensors.silent.clear()
        self._link.unreliability = self._plan.link_unreliability
        self._partitioner = Partitioner(self.cluster, self.options)
        await self._run("the restore does not end", self._make_mistake, MISTAKE_S)
        self._partitioner.heal()
        self._link.heal()

    async def _make_mistake(self) -> None:
        await self._pause()
        self._partitioner.strike()
        await self._back_up()
        await self._pause()
        if self._plan.has_link_outages:
            self._link.offline.add("edge0")
            await self._pause()
        if self._plan.erases_in_cloud:
            await self._erase()
        self._partitioner.strike()
        await self._delete_and_restore()
        await self._pause()
        self._link.offline.clear()
        await self._pause()

    async def _run_command(self, process: NodeProcess, command, topic: str) -> None:
        admin = Admin(self._admin_client, SimpleNamespace(processes=[process], on_retired=[]))
        code, report = await admin.run_command(command, str(Path(self._outside.name, "saved")), topic)
        assert code == 0, f"the {command.name} ended with exit code {code}: {report}"

    async def _pause(self) -> None:
        await asyncio.sleep(self._random.uniform(*PAUSE_S))

    async def _erase(self) -> None:
        """Erase a key that the first edge keeps writing. Its earlier records count even if they have not arrived."""
        model, start_ms = self._model, get_true_ms(self.world) - CLOCK_MARGIN_MS
        key = model.timelines[0].records[0].key
        model.erased_in_cloud.add(key)
        await self._cloud.erase_key(key)
        earlier = (one for one in model.list_written() if one.key == key and one.timestamp_ms < start_ms)
        model.hidden_in_cloud |= {one.content for one in earlier}
        self._erased = key, get_true_ms(self.world) + CLOCK_MARGIN_MS

    async def _compare(self) -> None:
        await super()._compare()
        self._problems += self._check_later_writes()

    def _check_later_writes(self) -> Iterator[str]:
        arrived = {one.content for one in self._model.stored}
        if self._erased is not None and self._plan.edges[0].cleanup is None:
            key, end_ms = self._erased
            for one in self._fleet.processes[0].timeline.records:
                if one.key == key and one.timestamp_ms > end_ms and one.is_committed and not one.is_filtered:
                    self.world.counts["erased keys written again"] += 1
                    if one.content not in arrived:
                        yield f"later write is erased: {one} is not in the cloud"


class CloudRestore(RestoreScenario):
    """Some operators first create the topic again, and remember the backup when the edges have delivered to it."""

    RECREATION_SHARE = 0.4

    @staticmethod
    def _draw_edge(random: Random) -> EdgePlan:
        return EdgePlan(
            partitions=random.choice([1, 1, 2]),
            is_registered=random.random() < 0.7,
            cleanup=random.choice([None, None, "retention"]),
            has_filter=random.random() < 0.2,
        )

    async def _back_up(self) -> None:
        await self._cloud.back_up()

    async def _delete_and_restore(self) -> None:
        self._model.may_diverge = True
        if self._random.random() < self.RECREATION_SHARE:
            await self._cloud.delete_topic()
            await self._cloud.create_topic()
            await self._pause()
            await self._pause()
            self.world.counts["topics recreated before their restore"] += 1
        await self._cloud.delete_and_restore()
        await self._cloud.look_up_topic()


class RestoreAfterRecreation(CloudRestore):
    RECREATION_SHARE = 1.0


class RestoreThroughLaggingNode(CloudRestore):
    """The restore begins on a node that has not learned of the deletion yet."""

    @classmethod
    def draw_plan(cls, _seed: int, **fixed: object) -> Plan:
        return Plan(**fixed)

    async def _delete_and_restore(self) -> None:
        self._model.may_diverge = self._model.is_restored = True
        cluster = self.cluster
        lagging, _, leader = sorted(cluster.processes, key=cluster.leads_catalog)
        cluster.network.cut(leader.node_id, lagging.node_id)
        await call(leader, lambda node: node.topic_admin.delete_topic(CLOUD_TOPIC), MISTAKE_S)
        is_lagging = lagging.live_node.catalog.find_topic(CLOUD_TOPIC) is not None
        self.world.after(LAG_S, cluster.network.heal)
        await self._run_command(lagging, restore.command, CLOUD_TOPIC)
        await self._cloud.look_up_topic()
        self.world.counts["restores through a lagging node"] += is_lagging


class EdgeRestore(RestoreScenario):
    """The restored topic lacks the edge's newest records, so it gives their offsets to other ones."""

    @staticmethod
    def _draw_edge(random: Random) -> EdgePlan:
        return EdgePlan(partitions=random.choice([1, 1, 2]), has_filter=random.random() < 0.2, copy="backup")

    def _equip(self, device: Device) -> None:
        super()._equip(device)
        start_sensors = device.on_started

        async def listen(_device: Device, node: Node) -> None:
            await start_sensors(device, node)
            await listen_for_http(self.cluster.sockets, device, node)

        device.on_started = listen

    async def _back_up(self) -> None:
        self._saved = self._fleet.processes[0].timeline.copy()
        await self._run_command(self._fleet.processes[0], backup.command, EDGE_TOPIC)

    async def _delete_and_restore(self) -> None:
        device, timeline = self._fleet.processes[0], self._saved
        self._sensors.silent.add(timeline.source)
        await call(device, lambda node: node.sync.remove(EDGE_TOPIC, discards_unsent=True), MISTAKE_S)
        await call(device, lambda node: node.topic_admin.delete_topic(EDGE_TOPIC), MISTAKE_S)
        await self._run_command(device, restore.command, EDGE_TOPIC)
        # The backup may also have the records that were written while it ran.
        node = device.live_node
        ends = [
            node.partitions.get(node.topics.get(EDGE_TOPIC), at).high_watermark
            for at in range(timeline.plan.partitions)
        ]
        written = (one for one in device.timeline.records if one.is_committed and one not in timeline.records)
        timeline.records += [one for one in written if one.offset < ends[one.partition]]
        device.timeline = timeline
        self._model.timelines.append(timeline)
        self._sensors.silent.clear()
        await asyncio.sleep(self._random.choice([0.0, 1.0]))
        await self._operators[0].add_destination()
        self.world.counts["restores of an edge"] += 1
