"""One history with an object store: work under faults, heal, wait for the backlog, read everything back, and check."""

import asyncio
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from sharding.node import Node
from sharding.remote.storage import RemoteSettings

from ..history import History
from ..lifecycle.model import NEVER
from ..lifecycle.operations import Repeater
from ..lifecycle.plan import STREAM, TABLE
from ..options import Options
from ..scale_out.story import TOPICS, ScaleOutScenario
from ..world import World
from .backlog import iter_garbage, iter_missing_uploads
from .bucket import SimBucket
from .directory_copy import DirectoryCopy
from .invariants import StorageMonitor
from .operations import RemoteOperations
from .patches import MARKER_MS, remote_patches
from .plan import Plan, draw_plan
from .tables import TableBuilder

# The mean pause before each repetition of an operation.
PAUSES_S = {"toggle_copying": 2.0, "toggle_storage": 3.0, "consume": 0.5}
QUERY_SHARE = 0.3
SEGMENT_MS = 700
# Long enough for the copy to wait for a dispute, and then to sweep.
COPY_LIFETIME_S = 4.0


class RemoteScenario(ScaleOutScenario):
    draw_plan = staticmethod(draw_plan)
    _plan: Plan

    def __init__(self, plan: Plan, world: World, options: Options, history: History, folder: Path) -> None:
        super().__init__(plan, world, options, history, folder)
        self._bucket = SimBucket(world)
        self._monitor = StorageMonitor(world, self._bucket, self._model, folder, plan.retention_ms)
        self.cluster.monitor.after_apply = self._monitor.after_apply
        configs = {
            "remote.storage.enable": "true",
            "remote.log.delete.on.disable": "true",
            "local.retention.ms": plan.local_retention_ms,
            "retention.ms": plan.retention_ms,
            "segment.ms": SEGMENT_MS,
        }
        self._configs = {STREAM: configs | ({"iceberg.enable": "true"} if plan.has_table else {}), TABLE: configs}
        self._table_builder = TableBuilder(world)
        self._removals = RemoteOperations(
            self._admin_client,
            self.cluster,
            self._model,
            self._keys,
            folder,
            bucket=self._bucket,
            monitor=self._monitor,
            configs=self._configs,
        )
        self._admin = self._removals.admin
        self._copies = tempfile.TemporaryDirectory(prefix="simulation-", dir=folder.parent)
        for process in self._all_processes:
            (folder / process.host_name).mkdir()
            process.remote = RemoteSettings(
                bucket=self._bucket,
                cache_folder=folder / process.host_name / "remote-cache",
                cache_bytes=plan.cache_bytes,
                block_bytes=4 << 10,
                probe_ms=3 * MARKER_MS,
                build_table=self._table_builder,
                table_update_ms=MARKER_MS,
                marker_ms=MARKER_MS,
                ownership_wait_ms=2 * MARKER_MS,
            )

    @contextmanager
    def patches(self) -> Iterator[None]:
        with super().patches(), remote_patches(), self._monitor.watching(), self._copies:
            yield

    def metrics(self) -> dict[str, int]:
        written = {key for _, key, _ in self._bucket.changes if "/topics/" in key}
        catalog = self._monitor.catalog
        splits = [one for topic in catalog.remote.topics.values() for one in topic.splits.values()]
        chains = {
            (one.name, at): chain for one in catalog.topics.values() for at, chain in self._monitor.iter_chains(one)
        }
        return super().metrics() | {
            "consumer reads checked": len(self._model.reads),
            "objects deleted": len(written - self._bucket.objects.keys()),
            "splits evicted": sum(one.is_evicted for one in splits),
            "splits merged or rewritten": sum(one.version > 1 for one in splits),
            "offsets evicted": sum(one.local_start for one in chains.values()),
        }

    async def _create_topic(self, name: str, configs: dict[str, object]) -> None:
        await super()._create_topic(name, configs | self._configs[name])

    async def _work(self) -> None:
        plan = self._plan
        for name in (*plan.operations, "consume"):
            self._begin(name, Repeater(self._admin_client, getattr(self._removals, name), PAUSES_S[name]))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._bucket.inject_faults(plan.bucket_faults, plan.seconds))
            if plan.copy == "stale":
                tasks.create_task(self._run_copy())
            await super()._work()
        if plan.copy == "twin":
            await self._wait_for("the nodes do not start", self._are_all_up)
            await self._run_copy()

    async def _query_any_node(self) -> None:
        if self._admin_client.random.random() < QUERY_SHARE:
            await super()._query_any_node()

    async def _run_copy(self) -> None:
        """Copy the data directory and run the copy for a while. End the conflict that this may have caused."""
        monitor, original = self._monitor, self.cluster.processes[0]
        await asyncio.sleep(self._admin_client.random.uniform(0.5, 2.0))
        await self._wait_for("no marker is written", lambda: original.is_up and self._find_marker_number() > 0)
        copy, number = DirectoryCopy(original, Path(self._copies.name)), monitor.catalog.remote.marker.number
        self._all_processes.append(copy)
        if self._plan.copy == "stale":
            await self._wait_for("no marker is written", lambda: self._find_marker_number() > number + 1)
        copy.boot()
        await asyncio.sleep(COPY_LIFETIME_S)
        if copy.live_node is not None and copy.live_node.catalog.remote.conflict:
            self.world.counts["copies that found a conflict"] += 1
        copy.crash(is_power_cut=False)
        await asyncio.sleep(max(0.0, self._bucket.quiet_s - self.world.now))
        self._admin_client.loop.start(self._end_conflicts())

    def _find_marker_number(self) -> int:
        names = [key.rpartition("/")[2] for key in self._bucket.objects if "/markers/" in key]
        return max((int(name.partition("-")[0]) for name in names), default=0)

    async def _end_conflicts(self) -> None:
        async def adopt(node: Node) -> None:
            if node.catalog.remote.conflict:
                await node.remote.adopt(deletes_unknown=True)
                self.world.counts["adoptions"] += 1

        while True:
            if self._monitor.catalog.remote.conflict:
                await self._changes.call("an adoption", adopt)
            await asyncio.sleep(0.3)

    async def _await_settled(self) -> None:
        for topic in TOPICS if self._plan.retention_ms >= 0 else ():
            await self._run("retention cannot be changed", lambda topic=topic: self._keep_everything(topic))
        await super()._await_settled()
        await self._await_none("uploads do not catch up", lambda: iter_missing_uploads(self._monitor, self._bucket))
        await self._wait_for("requests do not end", lambda: self._bucket.quiet_s <= self.world.now)
        await self._await_none("garbage stays", lambda: iter_garbage(self._monitor, self._bucket))

    async def _keep_everything(self, topic: str) -> None:
        await self._removals.configure(topic, {"retention.ms": -1})

    async def _await_none(self, failure: str, iterate: Callable[[], Iterator[str]]) -> None:
        await self._wait_for(lambda: f"{failure}: {[*iterate()][:3]}", lambda: not any(iterate()), pause_s=0.1)

    async def _await_clean_disks(self) -> None:
        await super()._await_clean_disks()
        for erasure in (one for one in self._model.erasures if one.succeeded_s < NEVER):
            if keys := [key for key, one in self._bucket.objects.items() if erasure.needle in one.text]:
                self.world.report_problem(f"erased key stays in the bucket: {keys} have it after {erasure}")

    async def _read_back(self) -> None:
        self._model.quiet_s = self.world.now
        for topic in TOPICS:
            await self._removals.consume(topic)
        for tp in self._list_views():
            await self._read_view(tp)
