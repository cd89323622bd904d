"""Nodes as `timesplit serve` assembles them, with real files and loopback links, in one loop and without listeners."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Self, TypeVar

from raft.settings import RaftSettings
from sharding.api.cluster import NodeAddress
from sharding.errors import ShardingError
from sharding.node import Node
from timesplit.assembly.environment import Environment
from timesplit.assembly.peering import open_peering
from timesplit.assembly.wiring import NodeAssembly, open_directory, wire_node
from timesplit.config.settings import Settings

from .ports import free_ports
from .settling import until_settled

T = TypeVar("T")
DEADLINE_S = 90.0


class WiredNodes:
    """Nodes whose data directories are `folder / "node<id>"`. `settings` and `environment` apply to all of them."""

    def __init__(self, folder: Path, **settings: object) -> None:
        self.folder = folder
        self.running: dict[int, NodeAssembly] = {}
        self.peers = {node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(free_ports(3), 1)}
        self.members = ",".join(f"{node_id}@{address}" for node_id, address in self.peers.items())
        self._settings = {
            "recovery_ms": 0,
            "balance_ms": 0,
            "balance_delay_ms": 600_000,
            "shards_per_node": 1,
            **settings,
        }
        self.environment: dict[str, object] = {}
        self._failures: list[Exception] = []

    def __getitem__(self, node_id: int) -> Node:
        return self.running[node_id].node

    def data(self, node_id: int) -> Path:
        return self.folder / f"node{node_id}"

    async def assemble(self, node_id: int, *, is_read_only: bool = False, **options: object) -> NodeAssembly:
        settings = Settings(
            data=str(self.data(node_id)), node_id=node_id, peer=self.peers[node_id], **self._settings, **options
        )
        directory = open_directory(settings, may_bootstrap=False)
        peering = await open_peering(settings, directory, RaftSettings(), is_peer_given=True)
        try:
            await peering.find_cluster()
        except BaseException:
            await peering.close()
            directory.close()
            raise
        environment = Environment(
            directory=peering.directory,
            on_failure=lambda _, error: self._failures.append(error),
            peering=peering,
            is_read_only=is_read_only,
            **self.environment,
        )
        assembly = self.running[node_id] = wire_node(settings, environment)
        return assembly

    async def start(self, node_id: int, *, is_read_only: bool = False, **options: object) -> Node:
        assembly = await self.assemble(node_id, is_read_only=is_read_only, **options)
        await assembly.start()
        node = assembly.node
        if not is_read_only:
            await node.registration.register(NodeAddress(node_id=node_id, host="127.0.0.1", kafka_port=1, http_port=2))
        return node

    async def start_cluster(self) -> None:
        await asyncio.gather(*(self.start(node_id, members=self.members) for node_id in self.peers))

    async def stop(self, *node_ids: int) -> None:
        await asyncio.gather(*(self.running.pop(node_id).close() for node_id in node_ids))

    async def until_settled(self) -> None:
        await until_settled([assembly.node for assembly in self.running.values()])

    async def on_any(self, call: Callable[[Node], Awaitable[T]]) -> T:
        """Try a call on each node in turn until one accepts it, as a client does that looks for a leader."""
        deadline_s = asyncio.get_running_loop().time() + DEADLINE_S
        while True:
            for assembly in [*self.running.values()]:
                try:
                    return await call(assembly.node)
                except ShardingError:
                    if asyncio.get_running_loop().time() > deadline_s:
                        raise
            await asyncio.sleep(0.02)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop(*self.running)
        assert not self._failures
