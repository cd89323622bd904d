"""Raft hosts of several nodes in one process, with an in-memory network, in-memory disks and a fake clock.

There are no threads or sockets, so a test is deterministic.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import TypeVar

from raft.configuration import Peer
from raft.engines import Engine
from raft.errors import NotLeaderError
from raft.group import Group
from raft.interfaces import GroupId, Index, NodeId, Role
from raft.settings import RaftSettings
from raft.transport.rpc import Peers
from tests.raft.doubles import RecordingMachine
from tests.support.async_tests import inside
from tests.support.fake_clock import FakeClock
from tests.support.faulty_disk import FaultyDisk
from tests.support.memory_transport import MemoryLinks, Network
from tests.support.raft_hosts import HostInstance, in_memory

GROUP = GroupId(7)
SETTINGS = RaftSettings(segment_bytes=16 * 1024)
STEP_MS = 10


T = TypeVar("T")


class RestoredMachine(RecordingMachine):
    """A state machine that can be restored at any time, as after a snapshot installation."""

    restore_count = 0

    def restore(self, state: bytes) -> None:
        self.restored, self.bodies = None, []
        super().restore(state)
        self.restore_count += 1


class Member(HostInstance):
    """One node. `machine` and `group` belong to the Raft group `GROUP`."""

    disk: FaultyDisk
    links: MemoryLinks
    peers: Peers

    def __init__(self, *arguments: object, **named: object) -> None:
        super().__init__(*arguments, **named)
        self.machine = RestoredMachine()
        self.group: Group | None = None
        self.unknown: list[tuple[GroupId, Peer]] = []
        self.removed: list[GroupId] = []
        self.host.on_removed.subscribe(self.removed.append)

    @property
    def bodies(self) -> list[bytes]:
        return [body for _, body in self.machine.bodies]

    @property
    def opened(self) -> Group:
        assert self.group is not None, f"node {self.node_id} has not opened the group"
        return self.group


class RaftCluster:
    """Nodes 1 to n. With `opens_unknown`, a node opens `GROUP` as a joining member on its first message for it."""

    def __init__(
        self,
        settings: RaftSettings = SETTINGS,
        *,
        opens_unknown: bool = True,
        engines: Sequence[Engine] = (Engine.NATIVE,),
    ) -> None:
        """`engines` are assigned to the nodes round-robin."""
        self.settings = settings
        self.engines = engines
        self.network = Network()
        self.clock = FakeClock()
        self.members: dict[int, Member] = {}
        self._opens_unknown = opens_unknown
        self._tasks: set[asyncio.Task[None]] = set()

    def __getitem__(self, node: int) -> Member:
        return self.members[node]

    @property
    def running(self) -> list[Member]:
        return [member for member in self.members.values() if member.links.is_started]

    def peer(self, node: int) -> Peer:
        return self.members[node].peer

    async def start(self, node: int, disk: FaultyDisk | None = None, disk_id: str | None = None) -> Member:
        """Start a node without opening any group, on its previous disk if it has one and `disk` is not given."""
        old = self.members.get(node)
        disk = disk or (old.disk if old else FaultyDisk(node))
        peer = Peer(NodeId(node), disk_id or (old.peer.disk_id if old else f"disk-{node}"))
        engine = self.engines[node % len(self.engines)]
        dependencies = in_memory(self.clock, node)
        member = Member(peer, disk, dependencies, self.settings, network=self.network, engine=engine)
        self.members[node] = member
        member.host.on_unknown_group.subscribe(
            lambda group_id, sender: self._on_unknown_group(member, group_id, sender)
        )
        await member.peers.start()
        return member

    async def open(self, node: int, bootstrap_peers: Sequence[Peer] | None = ()) -> Group:
        member = self.members[node]
        member.machine = RestoredMachine()
        member.group = await member.host.open_group(GROUP, member.machine, founders=bootstrap_peers)
        return member.group

    async def bootstrap(self, *nodes: int) -> None:
        """Start these nodes and bootstrap the group on them."""
        for node in nodes:
            await self.start(node)
        bootstrap_peers = [self.peer(node) for node in nodes]
        # A node opened first may contact one that is about to be opened as a bootstrap member, which must not join
        # instead.
        opens_unknown, self._opens_unknown = self._opens_unknown, False
        for node in nodes:
            await self.open(node, bootstrap_peers)
        self._opens_unknown = opens_unknown

    async def crash(self, node: int, *, seed: int | None = None) -> None:
        """Simulate killing the process, and with a seed a power cut. `start` and `open` restart the node."""
        member = self.members[node]
        await member.crash()
        member.disk = member.disk.revived() if seed is None else member.disk.crash(seed)
        member.group = None

    async def restart(self, node: int) -> Group:
        await self.start(node)
        return await self.open(node, None)

    async def stop(self, node: int) -> None:
        """Shut a node down gracefully: hand over its leadership, then close its links."""
        member = self.members[node]
        await self.finish(member.stop())
        member.group = None

    async def finish(self, work: Coroutine[object, object, T], *, limit_ms: int = 20_000) -> T:
        """Advance the clock until the coroutine finishes, and return its result."""
        task = asyncio.ensure_future(work)
        await self.until(task.done, limit_ms=limit_ms)
        return task.result()

    async def until(self, condition: Callable[[], object], *, limit_ms: int = 20_000) -> int:
        """Advance the clock until the condition is true, and return the elapsed milliseconds."""
        start_ms = self.clock.now_ms()
        while True:
            for _ in range(30):
                if condition():
                    return self.clock.now_ms() - start_ms
                await asyncio.sleep(0)
            passed_ms = self.clock.now_ms() - start_ms
            assert passed_ms < limit_ms, f"the condition did not come true in {limit_ms} ms: {self.describe()}"
            self.clock.advance(STEP_MS)

    async def settle(self, ms: int = 0) -> None:
        """Advance the clock by `ms` and let pending callbacks finish."""
        for _ in range(ms // STEP_MS):
            for _ in range(10):
                await asyncio.sleep(0)
            self.clock.advance(STEP_MS)
        for _ in range(60):
            await asyncio.sleep(0)

    def describe(self) -> str:
        return "; ".join(
            f"{member.node_id}: {member.group.role.value} term {member.group.term} applied {member.group.applied}"
            for member in self.running
            if member.group is not None
        )

    def find_leader(self) -> Member | None:
        """Return the running leader with the highest term."""
        leaders = [member for member in self.running if member.group is not None and member.group.role is Role.LEADER]
        return max(leaders, key=lambda member: member.opened.term, default=None)

    async def leader(self, among: Sequence[int] = ()) -> Member:
        """Wait until one of the nodes in `among`, by default any node, is the leader."""

        def has_leader() -> bool:
            leader = self.find_leader()
            return leader is not None and (not among or leader.node_id in among)

        await self.until(has_leader)
        leader = self.find_leader()
        assert leader is not None
        return leader

    async def follower(self) -> Member:
        leader = await self.leader()
        return next(member for member in self.running if member is not leader)

    async def put(self, *bodies: bytes, among: Sequence[int] = ()) -> Index:
        """Propose entries on the leader, and wait until it has applied the last one."""
        while True:
            leader = await self.leader(among)
            try:
                proposals = [leader.opened.propose([body]) for body in bodies]
            except NotLeaderError:
                await self.settle(STEP_MS)
                continue
            last = proposals[-1]
            await self.until(
                lambda: leader.opened.applied >= last.index or leader.opened.term != last.term  # noqa: B023
            )
            assert leader.opened.term == last.term, "the leader changed before the entries were applied"
            return last.index

    async def agree(self, *nodes: int) -> list[bytes]:
        """Wait until these members, by default all running ones, have applied the same entries, and return those."""
        members = [self.members[node] for node in nodes] or self.running

        def same() -> bool:
            first, *rest = [member.machine.bodies for member in members]
            applied = {member.opened.applied for member in members}
            return all(bodies == first for bodies in rest) and len(applied) == 1

        await self.until(same)
        return members[0].bodies

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        for member in self.running:
            await member.crash()

    def _on_unknown_group(self, member: Member, group_id: GroupId, sender: Peer) -> None:
        is_first = not member.unknown
        member.unknown.append((group_id, sender))
        if self._opens_unknown and is_first and group_id == GROUP:

            async def opened() -> None:
                await self.open(member.node_id, None)

            task = asyncio.get_running_loop().create_task(opened())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)


@asynccontextmanager
async def raft_cluster(
    *nodes: int, settings: RaftSettings = SETTINGS, opens_unknown: bool = True
) -> AsyncGenerator[RaftCluster]:
    """Run a cluster whose group is bootstrapped on these nodes and has a leader."""
    cluster = RaftCluster(settings, opens_unknown=opens_unknown)
    try:
        if nodes:
            await cluster.bootstrap(*nodes)
            await cluster.leader()
        yield cluster
    finally:
        await cluster.close()


@asynccontextmanager
async def _without_failures(*nodes: int) -> AsyncGenerator[RaftCluster]:
    async with raft_cluster(*nodes) as cluster:
        yield cluster
        for member in cluster.members.values():
            assert not member.failures, member.failures


def on_members(*nodes: int):
    """Decorate a test that takes a cluster on these nodes, with a leader. Any host failure fails the test."""
    return inside(lambda: _without_failures(*nodes))
