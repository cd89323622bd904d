"""In-memory cluster without Raft: the replicas of a shard share one list of committed entries, and RPCs are calls.

The test decides which node leads a shard (`elect`), which node is partitioned from the others and keeps its stale state
(`cut`), and which replica lags (`is_paused`). Commands, shards, the catalog and all layers above are real.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from uuid import UUID

from raft.configuration import Configuration, Peer
from raft.errors import NotLeaderError as RaftNotLeaderError
from raft.formats import CURRENT_RELEASE
from raft.interfaces import Buffer, Index, LogPosition, NodeId, Role, RoleChange, Term
from sharding.api.topics import Topic
from sharding.cluster.catalog import Catalog, ShardRecord, TopicRecord
from sharding.cluster.catalog_commands import (
    CATALOG_COMMANDS,
    CreateShard,
    CreateTopic,
    Cut,
    DeleteTopic,
    DropRuns,
    PublishRun,
    ReplaceRuns,
    ReportLoss,
)
from sharding.cluster.topics import TopicCache
from sharding.errors import NotLeaderError, UnknownTopicIdError
from sharding.runtime.rpc import CallHandler
from sharding.shards.commands.command import Command
from sharding.shards.commands.splits import Close, Drop, Open
from sharding.shards.disk_status import DiskStatus
from sharding.shards.shard import Shard, ShardResources, ShardSettings
from sharding.shards.write_split import SAME_SHARD_EPOCHS, SplitState, SplitTarget
from tests.support.fake_clock import TrustedClock
from tests.support.memory_group import MemoryDisk, MemoryGroup
from tests.support.rpcs import make_rpc

LOG = logging.getLogger("test")
POLL_S = 0.1


class Member(MemoryGroup):
    """One node's replica of a shard. It applies nothing while `is_paused`, and keeps its stale role while cut off."""

    def __init__(self, group: "Replicas", node_id: int, machine: Shard, folder: Path) -> None:
        super().__init__(machine, group.disk, group_id=group.shard_id, folder=folder)
        self.group = group
        self.node_id = node_id
        self.is_cut_off = False
        self.barrier_count = 0
        self._progress = asyncio.Event()

    @property
    def configuration(self) -> Configuration:
        return Configuration(
            voters=tuple(Peer(NodeId(node_id), f"disk{node_id}") for node_id in sorted(self.group.members))
        )

    def release(self, count: int | None = None) -> None:
        if self.role is Role.LEADER and not self.is_cut_off and self.group.leader == self.node_id:
            super().release(count)
        self.group.catch_up()

    def catch_up(self) -> None:
        if self.is_paused or self.is_cut_off:
            return
        self.replay()
        progress, self._progress = self._progress, asyncio.Event()
        progress.set()

    def take_role(self, role: Role, term: Term, leader: int | None) -> None:
        self._pending.clear()
        self.role, self.term = role, term
        self.leader_id = None if leader is None else NodeId(leader)
        self._machine.on_role(RoleChange(role, term, self.leader_id))

    async def read_barrier(self) -> Index:
        self.barrier_count += 1
        await asyncio.sleep(0)
        leader = self.group.leader
        if self.is_cut_off or leader is None or self.group.members[leader].is_cut_off:
            raise RaftNotLeaderError(self.leader_id)
        index = Index(len(self.group.disk.entries))
        while self.applied < index:
            await self._progress.wait()
        return index


class Replicas:
    """One shard's log and its members. Every member has applied a prefix of `disk.entries`."""

    def __init__(self, shard_id: int) -> None:
        self.shard_id = shard_id
        self.disk = MemoryDisk()
        self.members: dict[int, Member] = {}
        self.leader: int | None = None

    def catch_up(self) -> None:
        for member in self.members.values():
            member.catch_up()

    def elect(self, node_id: int) -> None:
        """Make a node the leader, with all committed entries applied. Members that are cut off are not notified."""
        chosen = self.members[node_id]
        assert not chosen.is_cut_off, f"node {node_id} is cut off"
        term = Term(self.disk.term + 1)
        self.disk.term = term
        self.leader = node_id
        for member in self.members.values():
            if member is not chosen and not member.is_cut_off:
                member.take_role(Role.FOLLOWER, term, node_id)
        chosen.is_paused = False
        self.disk.entries.append((term, b""))
        chosen.catch_up()
        chosen.take_role(Role.LEADER, term, node_id)
        self.catch_up()

    def depose(self) -> None:
        """Leave the shard without a leader."""
        self.leader = None
        for member in self.members.values():
            if not member.is_cut_off:
                member.take_role(Role.FOLLOWER, member.term, None)


class MemoryPeers:
    """Implements `sharding.runtime.rpc.NodePeers`."""

    def __init__(self, cluster: "MemoryCluster", node_id: int) -> None:
        self._cluster = cluster
        self._node_id = node_id
        self.handlers: dict[int, CallHandler] = {}
        self.before_call: Callable[[int, int], Awaitable[None]] | None = None
        self.calls: list[tuple[int, int]] = []

    async def call(self, node: NodeId, kind: int, body: Sequence[Buffer], timeout_ms: int) -> memoryview:
        from raft.transport.rpc import CallRefusedError, PeerUnreachableError

        await asyncio.sleep(0)
        if self.before_call is not None:
            await self.before_call(node, kind)
        self.calls.append((node, kind))
        if not self._cluster.reaches(self._node_id, node):
            raise PeerUnreachableError(node)
        handler = self._cluster.nodes[node].peers.handlers[kind]
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                response = await handler(
                    Peer(NodeId(self._node_id), f"disk{self._node_id}"), memoryview(b"".join(body))
                )
        except Exception as error:
            raise CallRefusedError(type(error).__name__, str(error)) from error
        return memoryview(b"".join(response))

    def serve(self, kind: int, handler: CallHandler) -> None:
        assert kind not in self.handlers, f"kind {kind} is served twice"
        self.handlers[kind] = handler

    def live_nodes(self) -> frozenset[NodeId]:
        return frozenset(
            NodeId(one)
            for one in self._cluster.nodes
            if one != self._node_id and self._cluster.reaches(self._node_id, one)
        )

    def observe(self, on_up: Callable[[Peer], None], on_down: Callable[[Peer], None]) -> Callable[[], None]:
        del on_up, on_down
        return lambda: None


class MemoryNode:
    """The part of a node that the time services depend on. Implements `local_topics.TimeNode`."""

    def __init__(self, cluster: "MemoryCluster", node_id: int, folder: Path) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.folder = folder
        self.catalog = Catalog()
        self.catalog.upgrade_format(CURRENT_RELEASE.highest)
        self.topics = TopicCache(self.catalog)
        self.shards: dict[int, Shard] = {}
        self.peers = MemoryPeers(cluster, node_id)
        self.rpc = make_rpc(node_id, self.peers)
        self.disk = DiskStatus()
        self.now_ms = cluster.clock
        self.common_time = TrustedClock(cluster.clock)
        self._observers: list[Callable[[], None]] = []
        self.catalog_shard = self._shard(0, [self.catalog])

    def _shard(self, shard_id: int, sections: Sequence[Catalog] = ()) -> Shard:
        settings = ShardSettings(checkpoint_bytes=1 << 40)
        table = {"table": CATALOG_COMMANDS} if shard_id == 0 else {}
        call_soon = asyncio.get_running_loop().call_soon
        shard = Shard(
            shard_id,
            resources=ShardResources.make_unshared(),
            call_soon=call_soon,
            logger=LOG,
            sections=sections,
            settings=settings,
            **table,
        )
        replicas = self.cluster.groups.setdefault(shard_id, Replicas(shard_id))
        folder = self.folder / "shards"
        folder.mkdir(parents=True, exist_ok=True)
        member = Member(replicas, self.node_id, shard, folder)
        member.is_cut_off = self.node_id in self.cluster.cut_off
        replicas.members[self.node_id] = member
        shard.attach(member)
        if shard_id == 0:
            for kind in (CreateTopic, DeleteTopic, Cut, PublishRun, ReplaceRuns, DropRuns, ReportLoss):
                shard.observe_commands(kind, lambda _command, _result, _at: self.notify_topic_observers())
        member.catch_up()
        if replicas.leader is not None:
            member.take_role(Role.FOLLOWER, Term(replicas.disk.term), replicas.leader)
        return shard

    async def choose_holders(self, *_, **__):
        return None

    def open_shard(self, shard_id: int) -> Shard:
        self.shards[shard_id] = self._shard(shard_id)
        self.notify_topic_observers()
        return self.shards[shard_id]

    def notify_topic_observers(self) -> None:
        for observer in tuple(self._observers):
            observer()

    def member(self, shard_id: int) -> Member:
        return self.cluster.groups[shard_id].members[self.node_id]

    # local_topics.TimeNode

    def observe_topics(self, observer: Callable[[], None]) -> Callable[[], None]:
        self._observers.append(observer)
        return lambda: self._observers.remove(observer)

    async def submit(self, shard_id: int, command: Command) -> object:
        """Route a command to the shard's leader. Raise `NotLeaderError` if the leader is unreachable or replaced."""
        await asyncio.sleep(0)
        group = self.cluster.groups[shard_id]
        leader = group.leader
        if leader is None or not self.cluster.reaches(self.node_id, leader):
            raise NotLeaderError(leader)
        future = self.cluster.nodes[leader].shard(shard_id).submit(command)
        while not future.done():
            await asyncio.wait([future], timeout=POLL_S)
            if not future.done() and group.leader != leader:
                raise NotLeaderError(group.leader)
        return future.result()

    def find_shard_leader(self, shard_id: int) -> int | None:
        return self.cluster.groups[shard_id].leader

    async def catalog_barrier(self) -> None:
        try:
            await self.member(0).read_barrier()
        except RaftNotLeaderError as error:
            raise NotLeaderError(error.leader) from error

    async def cut(self, topic_id: UUID, *, allow_empty: bool = False) -> tuple[int, tuple[int, ...]] | None:
        await self.catalog_barrier()
        if (record := self.catalog.topics.get(topic_id.bytes)) is None:
            raise UnknownTopicIdError(str(topic_id))
        chains = [
            self.cluster.leader_shard(shard).state.chains[topic_id.bytes, p] for p, shard in enumerate(record.shards)
        ]
        if not allow_empty and all(chain.newest.committed_offset == chain.newest.first_offset for chain in chains):
            return None
        number = record.split_number + 1
        if await self.submit(0, Cut(topic_id.bytes, number, record.shards)) is None:
            number = self.catalog.topics[topic_id.bytes].split_number
        for p, shard_id in enumerate(record.shards):
            shard = self.cluster.leader_shard(shard_id)
            split = chains[p].newest
            if split.number < number:
                target = SplitTarget(number, shard_id)
                await self.submit(shard_id, Close(topic_id.bytes, p, split.number, self.now_ms(), target))
                inherited = split.make_successor_state(shard.term, SAME_SHARD_EPOCHS)
                await self.submit(shard_id, Open(topic_id.bytes, p, number, self.now_ms(), inherited))
        return number - 1, tuple(chain.newest.first_offset for chain in chains)

    async def publish_run(self, command: PublishRun) -> bool:
        return await self.submit(0, command) is True

    def may_merge(self, topic_id: bytes, *, can_wait: bool = False) -> bool:
        del topic_id, can_wait
        return True

    async def replace_runs(self, command: ReplaceRuns) -> bool:
        return await self.submit(0, command)

    async def report_loss(self, command) -> bool:
        return await self.submit(0, command)

    async def drop_runs(self, topic_id: UUID, end: int) -> int:
        return await self.submit(0, DropRuns(topic_id.bytes, end))

    def shard(self, shard_id: int) -> Shard:
        return self.catalog_shard if shard_id == 0 else self.shards[shard_id]


class MemoryCluster:
    """A cluster of `count` nodes. Node 1 leads the catalog, and `add_shards` creates the other shards."""

    def __init__(self, folder: Path, clock: Callable[[], int], *, count: int = 3) -> None:
        self.folder = folder
        self.clock = clock
        self.groups: dict[int, Replicas] = {}
        self.cut_off: set[int] = set()
        self.nodes: dict[int, MemoryNode] = {}
        for node_id in range(1, count + 1):
            self.nodes[node_id] = MemoryNode(self, node_id, folder / f"node{node_id}")
        self.groups[0].elect(1)

    async def add_shards(self, *leaders: int, replicas: Sequence[int] | None = None) -> None:
        """Add one shard for each given leader, with consecutive ids that start at 1."""
        for shard_id, leader in enumerate(leaders, len(self.groups)):
            on = tuple(replicas or self.nodes)
            await self.nodes[1].submit(0, CreateShard(ShardRecord(shard_id, len(on), on)))
            for node_id in on:
                self.nodes[node_id].open_shard(shard_id)
            self.groups[shard_id].elect(leader)

    async def create(self, name: str, shards: Sequence[int], **configs: str) -> Topic:
        topic_id = name.encode().ljust(16, b"-")
        named = dict(sorted((key.replace("_", "."), text) for key, text in configs.items()))
        record = TopicRecord(topic_id, name, len(self.nodes), named, self.clock(), tuple(shards))
        await self.nodes[1].submit(0, CreateTopic(record))
        for partition, shard_id in enumerate(shards):
            await self.nodes[1].submit(shard_id, Open(topic_id, partition, 0, self.clock(), SplitState()))
        return self.nodes[1].topics.get(name)

    async def delete(self, topic: Topic) -> None:
        await self.nodes[1].submit(0, DeleteTopic(topic.topic_id.bytes))
        record_shards = [(s, key) for s in self.groups if s for key in self.leader_shard(s).state.chains]
        for shard_id, (topic_id, partition) in record_shards:
            if topic_id == topic.topic_id.bytes:
                await self.nodes[1].submit(shard_id, Drop(topic_id, partition))

    def leader_shard(self, shard_id: int) -> Shard:
        leader = self.groups[shard_id].leader
        assert leader is not None, f"shard {shard_id} has no leader"
        return self.nodes[leader].shard(shard_id)

    def reaches(self, node_id: int, other: int) -> bool:
        return node_id == other or not self.cut_off & {node_id, other}

    def cut(self, node_id: int) -> None:
        """Partition a node from the others. It keeps its state, and the shards that it led need a call to `elect`."""
        self.cut_off.add(node_id)
        for group in self.groups.values():
            if node_id in group.members:
                group.members[node_id].is_cut_off = True

    def heal(self, node_id: int) -> None:
        self.cut_off.discard(node_id)
        for group in self.groups.values():
            if (member := group.members.get(node_id)) is None:
                continue
            member.is_cut_off = False
            if group.leader is not None and group.leader != node_id:
                member.take_role(Role.FOLLOWER, Term(group.disk.term), group.leader)
            elif group.leader == node_id:
                member.take_role(Role.LEADER, member.term, node_id)
            group.catch_up()


__all__ = ["LogPosition", "MemoryCluster", "MemoryNode"]
