"""Changes of the cluster, as an operator makes them or suffers them. Each returns once the cluster has absorbed it.

At most one disk is missing at a time: after a loss, the next change waits until everything is replicated again.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from raft.formats import CURRENT_RELEASE, Release
from sharding.cluster.catalog import Catalog
from sharding.errors import TimedOutError, UnknownNodeError
from sharding.node import Node

from ..admin_operations import try_call_node
from ..client import Client
from ..cluster import Cluster
from ..lifecycle.plan import STREAM, TABLE
from ..process import NodeProcess, Phase, find_group
from .copies import describe_missing_copy

# A cluster of this release stays at the format from which the current one is upgraded node by node.
OLD_RELEASE = Release(lowest=CURRENT_RELEASE.lowest, highest=CURRENT_RELEASE.lowest)
POLL_S = 0.2


class ClusterChanges:
    """All methods run in the loop of `client`. `waiting_for` says what the current change is waiting for."""

    def __init__(self, client: Client, cluster: Cluster, folder: Path) -> None:
        self.waiting_for = ""
        self.on_partitions_added: Callable[[str, int], None] = lambda _topic, _count: None
        self._client = client
        self._cluster = cluster
        self._folder = folder
        self._world = client.world
        self._random = client.random

    @property
    def catalog(self) -> Catalog:
        """The most recent catalog that any node has applied."""
        up = [process for process in self._cluster.processes if process.is_up]
        return max(up, key=lambda process: find_group(process, 0).applied).live_node.catalog

    async def upgrade(self) -> None:
        for process in list(self._cluster.processes):
            await self._await_all_up()
            process.release, before = CURRENT_RELEASE, process.incarnation
            process.stop()
            await self.wait("a node to stop", lambda process=process, before=before: process.incarnation is not before)
            self._world.after(0.1, lambda process=process: process.boot() if process.phase is Phase.DOWN else None)
        await self._await_all_up()
        await self.wait("the new format", lambda: self._is_any_up() and self.catalog.format == CURRENT_RELEASE.highest)
        self._world.counts["upgrades"] += 1

    async def join(self) -> None:
        process = self._cluster.joiners[0]
        self._world.after(0, self._cluster.add_node)
        await self.wait(f"{process.host_name} to join", lambda: process.is_up)
        self._world.counts["joins"] += 1

    async def move(self) -> None:
        """Move one replica of a shard with partitions to another node."""

        async def move(node: Node) -> None:
            catalog = node.catalog
            record = catalog.shards[
                self._random.choice(catalog.find_topic(self._random.choice([STREAM, TABLE])).shards)
            ]
            replicas = list(record.target or record.replicas)
            if others := sorted(catalog.nodes.keys() - {*replicas, *catalog.draining}):
                replicas[self._random.randrange(len(replicas))] = self._random.choice(others)
                await node.cluster_admin.move_shard(record.shard_id, replicas)
                self._world.counts["manual moves"] += 1

        await self.call("a manual move", move)
        await self.await_settled()

    async def drain(self, process: NodeProcess | None = None) -> None:
        """Drain a node, stop it and unregister it."""
        process = process or await self._pick_replica()
        await self.call(f"the drain of {process.host_name} to start", lambda node: node.balancer.drain(process.node_id))

        async def check_drained(node: Node) -> None:
            status = await node.balancer.describe()
            if not any(one.node_id == process.node_id and one.is_drained for one in status.nodes):
                raise TimedOutError(f"The node is not drained: {status}")

        await self.call(f"the drain of {process.host_name} to end", check_drained)
        await self._remove(process)
        self._world.counts["drains"] += 1

    async def cancel_drain(self) -> None:
        process = await self._pick_replica()
        await self.call("a drain to start", lambda node: node.balancer.drain(process.node_id))
        await asyncio.sleep(self._random.uniform(0, 1.5))
        await self.call("a drain to be cancelled", lambda node: node.balancer.cancel_drain(process.node_id))
        self._world.counts["drains cancelled"] += 1

    async def lose_disk(self) -> None:
        """Restart a node with an empty disk."""
        process = await self._pick_replica()
        self._cluster.retire_node(process)
        process.wipe()
        process.phase, process.contacts = Phase.REFUSED, [one.node_id for one in self._cluster.processes]
        await asyncio.sleep(self._random.uniform(0.1, 1.5))
        self._cluster.restore_node(process)
        await self.await_settled()
        self._world.counts["disks lost"] += 1

    async def replace(self) -> None:
        """Lose a node for good, and unregister it once other nodes have taken over its replicas."""
        await self._remove(await self._pick_replica())
        self._world.counts["nodes replaced"] += 1

    async def suspend(self) -> None:
        """Lose a node until other nodes have taken over its replicas, and then restart it with its old disk."""
        process = await self._pick_replica()
        self._cluster.retire_node(process)
        await self.await_settled()
        await asyncio.sleep(self._random.uniform(0, 2))
        self._cluster.restore_node(process)
        await self.await_settled()
        self._world.counts["nodes that returned after their replacement"] += 1

    async def add_partitions(self) -> None:
        topic = self._random.choice([STREAM, TABLE])
        await self.wait("a node", self._is_any_up)
        count = self.catalog.find_topic(topic).partition_count + 1

        async def add(node: Node) -> None:
            if node.topics.get(topic).partition_count < count:
                await node.topic_admin.create_partitions(topic, count)

        await self.call("a new partition", add)
        self.on_partitions_added(topic, count)
        self._world.counts["partitions added"] += 1

    async def await_settled(self) -> None:
        while pending := self.describe_pending():
            self.waiting_for = f"the cluster to settle, but {pending}"
            await asyncio.sleep(POLL_S)

    def describe_pending(self) -> str:
        """Describe a shard that is moving, or a missing replica or run, or return "" if there is none."""
        if pending := self._cluster.describe_pending_move():
            return pending
        if moving := [one for one in self.catalog.shards.values() if one.target]:
            return f"a move is under way: {moving[0]}"
        return describe_missing_copy(self._folder, self.catalog)

    async def call(self, goal: str, work: Callable[[Node], Awaitable[object]]) -> None:
        """Run `work` on random nodes until it succeeds."""

        async def attempt(node: Node) -> bool:
            try:
                await work(node)
            except Exception as error:
                self.waiting_for = f"{goal}: {error!r}"
                raise
            return True

        self.waiting_for = goal
        while not await try_call_node(self._client, self._random.choice(self._cluster.processes), attempt):
            await self._client.back_off(0.4)

    async def wait(self, goal: str, is_reached: Callable[[], bool]) -> None:
        self.waiting_for = goal
        while not is_reached():  # noqa: ASYNC110 - the nodes have other loops
            await asyncio.sleep(POLL_S)

    async def _remove(self, process: NodeProcess) -> None:
        self._cluster.retire_node(process)

        async def remove(node: Node) -> None:
            try:
                await node.cluster_admin.remove_node(process.node_id)
            except UnknownNodeError:
                # An earlier attempt succeeded, unless this node's catalog is behind.
                await node.shard_access.catalog_barrier()
                if process.node_id in node.catalog.nodes:
                    raise

        await self.call(f"{process.host_name} to be unregistered", remove)
        await self.await_settled()

    async def _pick_replica(self) -> NodeProcess:
        """Pick a node, preferring the replicas of the stream."""
        await self.wait("a node", self._is_any_up)
        catalog, processes = self.catalog, self._cluster.processes
        replicas = catalog.shards[catalog.find_topic(STREAM).shards[0]].replicas
        return self._random.choice([*processes, *(one for one in processes if one.node_id in replicas)])

    async def _await_all_up(self) -> None:
        await self.wait("all nodes to be up", lambda: all(process.is_up for process in self._cluster.processes))

    def _is_any_up(self) -> bool:
        return any(process.is_up for process in self._cluster.processes)
