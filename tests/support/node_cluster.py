"""Complete nodes in one process, connected in memory, with real Raft groups, catalogs and elections.

By default, logs are in memory, and other files are in a temporary folder. With a `folder`, logs are real files too.
Sealing, packing and erasure need that, because they open the log's files (see `time_nodes`). Either way, mark the test
`virtual_time` unless it needs sockets, so that waits take no time and no threads are used.

To choose leaders and lagging replicas yourself, use `memory_cluster`. For processes, use `server_process`.
"""

import asyncio
import logging
import shutil
import tempfile
import weakref
from collections.abc import AsyncGenerator, Callable, Collection, Mapping
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from raft.configuration import Peer
from raft.errors import RaftError
from raft.formats import CURRENT_RELEASE
from raft.host import HostDependencies
from raft.interfaces import NodeId
from raft.settings import RaftSettings
from raft.storage.disk import Disk, LocalDisk
from raft.transport.rpc import Peers
from sharding.api.cluster import NodeAddress
from sharding.api.partitions import AppendResult, PartitionApi
from sharding.api.sync import Uplink
from sharding.api.topics import Topic
from sharding.cluster.core import NodeSettings
from sharding.errors import (
    ClosingError,
    CoordinatorNotAvailableError,
    NotLeaderError,
    OverloadedError,
    ShardingError,
    TimedOutError,
)
from sharding.groups.values import GroupLimits
from sharding.maintenance.disk_budget import DiskSettings
from sharding.maintenance.memory_budget import MemorySettings
from sharding.maintenance.scrub import ScrubSettings
from sharding.node import Node, run_steps
from sharding.packs.packer import PackingSettings
from sharding.remote.storage import RemoteSettings
from sharding.shards.shard import Shard, ShardSettings
from sharding.streams import time_services
from sharding.streams.runs.sealer import SealingSettings
from sharding.streams.time_services import TimeSettings
from store.model.events import Record
from store.records.batches import NO_PRODUCER, Producer
from tests.support import FIXED_PLACEMENT_DELAY_MS, partitions
from tests.support.environments import (
    ROOMY_DISK,
    TMPFS,
    FakeDataDirectory,
    InlineChecker,
    OfflineUplink,
    StaticPeering,
    merge_in_thread,
    merge_runs_in_thread,
    pack_in_thread,
)
from tests.support.fake_clock import FakeClock
from tests.support.faulty_disk import FaultyDisk
from tests.support.memory_transport import MemoryLinks, Network
from tests.support.raft_hosts import DIRECTORY, in_memory
from tests.support.services import NODE_ID
from tests.support.settling import until_settled
from tests.support.virtual_loop import VirtualClock, VirtualLoop
from timesplit.assembly.environment import Environment
from timesplit.assembly.wiring import wire_node
from timesplit.config.settings import Settings

LOG = logging.getLogger("test")
SETTINGS = RaftSettings(segment_bytes=64 * 1024)
# For real time: all nodes share one loop on a possibly busy machine, and no thread sends their liveness heartbeats.
REAL_TIME_SETTINGS = RaftSettings(segment_bytes=1 << 20, election_ms=2_000)
HOUR_MS = 3_600_000
# With real files, work takes some virtual time, so that sealing and packing also run while a test keeps writing.
ITERATION_S = 0.000_05
# By keyword of `NodeInstance`: the class of a component's settings, and the fields in which tests differ from a server.
# The probe of disk space returns a constant, so polling it would only cost time.
COMPONENTS = {
    "raft": (RaftSettings, {}),
    "node": (NodeSettings, {"drain_timeout_ms": 1_000, "cores": 1.0, "persist_format": None}),
    "limits": (GroupLimits, {"initial_rebalance_delay_ms": 3_000}),
    "schemas": (TimeSettings, {}),
    "sealing": (SealingSettings, {"run_merge": merge_in_thread, "merge_runs": merge_runs_in_thread}),
    "packing": (PackingSettings, {"run_pack": pack_in_thread}),
    "budget": (DiskSettings, {"pause_min_s": HOUR_MS / 1000}),
    "memory": (MemorySettings, {"measure": None}),
    "scrub": (ScrubSettings, {"days": 0, "bytes_per_s": 0}),
    "remote": (RemoteSettings, {}),
}
# A log in memory is never sealed, and has no packs to repair.
IN_MEMORY_INTERVALS = {name: {"check_ms": HOUR_MS} for name in ("sealing", "scrub")}


def wall_ms() -> int:
    """Return the event loop's time, virtual or real, as a wall clock that starts in 2023."""
    return 1_700_000_000_000 + int(asyncio.get_running_loop().time() * 1000)


def _list_fields(settings: object) -> Mapping[str, object]:
    if is_dataclass(settings):
        return {one.name: getattr(settings, one.name) for one in fields(settings)}
    return settings or {}


class NodeInstance:
    """One incarnation of a node, from start to stop. Its disk and its folder survive it.

    With a `disk`, the logs are on it and Raft uses no threads. Without a `network`, the node is standalone. `server`
    has fields of `Settings`. Each of `components` (see `COMPONENTS`) is a settings object, or some of its fields.
    """

    def __init__(
        self,
        peer: Peer,
        folder: Path,
        *,
        seed: int,
        disk: Disk | None = None,
        network: Network | None = None,
        founders: tuple[Peer, ...] = (),
        now_ms: Callable[[], int] = wall_ms,
        has_own_clock: bool = False,
        uplink: Uplink | None = None,
        is_embedded: bool = False,
        cluster_id: str = "c",
        server: Mapping[str, object] | None = None,
        **components: object,
    ) -> None:
        assert components.keys() <= COMPONENTS.keys(), f"unknown components among {[*components]}"
        self.peer, self.node_id, self.disk, self.now_ms = peer, peer.node_id, disk, now_ms
        self.failures: list[tuple[int | None, Exception]] = []
        is_virtual = isinstance(loop := asyncio.get_running_loop(), VirtualLoop)
        if is_virtual and disk is None:
            loop.iteration_s = ITERATION_S
        threads = HostDependencies() if disk is None and not is_virtual else in_memory(VirtualClock(), seed)
        intervals = {} if disk is None else IN_MEMORY_INTERVALS
        self.links = None if network is None else MemoryLinks(network, peer, SETTINGS.link_queue_bytes_max)
        self.peers = None if self.links is None else Peers(self.links, SETTINGS.rpcs_max, threads.clock)
        folder.mkdir(parents=True, exist_ok=True)
        environment = Environment(
            directory=FakeDataDirectory(str(folder), peer.node_id, peer.disk_id, cluster_id, founders),
            on_failure=lambda group_id, error: self.failures.append((group_id, error)),
            peering=None if self.peers is None else StaticPeering(self.peers),
            is_embedded=is_embedded,
            release=CURRENT_RELEASE,
            wall_ms=now_ms,
            random=Random(seed),
            logger=LOG.getChild(f"node{peer.node_id}"),
            raft=threads,
            disk=disk or LocalDisk(),
            log_folder=None if disk is None else DIRECTORY,
            measure_space=lambda _: ROOMY_DISK,
            uplink=uplink or OfflineUplink(),
            schema_checker=InlineChecker(),
            overrides={
                kind: {**usual, **intervals.get(name, {}), **_list_fields(components.get(name))}
                for name, (kind, usual) in COMPONENTS.items()
            },
        )
        settings = Settings(data=str(folder), meta_engine="native", recovery_ms=0, query_threads=4)
        # The indexer's time slices and the age of warnings would otherwise depend on the speed of the machine.
        with patch.object(time_services, "time", SimpleNamespace(monotonic=loop.time)) if is_virtual else nullcontext():
            self.assembly = wire_node(replace(settings, **(server or {})), environment)
        self.node, self.host, self.registry = self.assembly.node, self.assembly.host, self.assembly.registry
        self.services, self.groups = self.node.time, self.node.groups
        if not has_own_clock:
            # A test moves the shared clock of all nodes at once, which none may take for a jump of its own.
            self.node.shard_access.common_time.record = lambda *_: None
            self.node.shard_access.common_time.jump_ms_min = 1 << 63

    async def start(self) -> None:
        if self.peers is not None:
            await self.peers.start()
        token = NODE_ID.set(self.node_id)
        try:
            await self.node.start()
        finally:
            NODE_ID.reset(token)

    async def register(self, kafka_port: int = 0, http_port: int = 0) -> None:
        at = int(self.node_id)
        address = NodeAddress(
            node_id=at, host="127.0.0.1", kafka_port=kafka_port or 9090 + at, http_port=http_port or 8080 + at
        )
        await self.node.registration.register(address)

    async def crash(self) -> None:
        """Simulate a kill: the other nodes see their links go down, and get no other notice."""
        if self.links is not None:
            self.links.disconnect()
        await self.end_tasks()
        await self.host.abandon()

    async def end_tasks(self) -> None:
        """End the background tasks without the steps of a shutdown that write or notify other nodes."""
        if not self.node._is_closing:
            await run_steps([step for step in self.node.list_stops() if step != self.node.hand_over])

    async def stop(self) -> None:
        """Shut down gracefully, as on SIGTERM."""
        await self.assembly.close()

    def partition(self, topic: Topic | str, index: int = 0) -> PartitionApi:
        return self.node.partitions.get(self.node.topics.get(topic) if isinstance(topic, str) else topic, index)

    def records(self, topic: Topic | str, index: int = 0, *, offset: int | None = None) -> list[Record]:
        """Fetch all records from `offset`, by default from the log start. This node must lead the partition."""
        return partitions.read_records(self.partition(topic, index), offset)

    def rows(self, *values: bytes, ts: int | None = None) -> list[Record]:
        return [Record(i, self.now_ms() if ts is None else ts, None, value) for i, value in enumerate(values)]

    async def append(
        self,
        topic: Topic | str,
        *values: bytes,
        index: int = 0,
        ts: int | None = None,
        acks: int = -1,
        producer: Producer = NO_PRODUCER,
    ) -> AppendResult:
        """Produce one batch."""
        rows, partition = self.rows(*values, ts=ts), self.partition(topic, index)
        return await partitions.append(partition, rows, now_ms=self.now_ms(), acks=acks, producer=producer)

    def append_later(
        self, topic: Topic | str, value: bytes, on_done: Callable[[AppendResult | Exception], None], **options: object
    ) -> None:
        partitions.append_later(self.partition(topic), self.rows(value), on_done, now_ms=self.now_ms(), **options)


class NodeCluster:
    """Nodes 1 to `size`, bootstrapped together. Disks survive restarts, and `settings` apply to every node."""

    def __init__(
        self,
        size: int = 3,
        *,
        folder: Path | None = None,
        checkpoint_bytes: int = 1 << 20,
        seed: int = 0,
        hosts: str = "",
        racks: str = "",
        workers: Collection[int] = (),
        remote: RemoteSettings | None = None,
        is_in_memory: bool = False,
        components: Mapping[str, object] | None = None,
        **settings: object,
    ) -> None:
        """`hosts` has one letter per node that names its host; by default each node has its own host.

        `racks` names their racks in the same way. `workers` lists the nodes that run under a supervisor. Each node gets
        its own cache folder for `remote`. `components` are further arguments of every `NodeInstance`. With
        `is_in_memory`, the logs stay in memory even if there is a `folder`.
        """
        self.folder = folder or Path(tempfile.mkdtemp(prefix="nodes-", dir=TMPFS))
        self.is_in_memory = is_in_memory or folder is None
        if folder is None:
            weakref.finalize(self, shutil.rmtree, self.folder, ignore_errors=True)
        self.components = {**(components or {})}
        self._hosts = dict(enumerate(hosts, 1))
        self.racks = dict(enumerate(racks, 1))
        self._workers = workers
        self.remote = remote
        self.network = Network()
        self.members: dict[int, NodeInstance] = {}
        self.disks: dict[int, FaultyDisk] = {at: FaultyDisk(at) for at in range(1, size + 1)}
        self.disk_ids = {node_id: f"disk-{node_id}" for node_id in range(1, size + 1)}
        self.bootstrap_peers = tuple(Peer(NodeId(node_id), disk_id) for node_id, disk_id in self.disk_ids.items())
        shard = ShardSettings(checkpoint_bytes=checkpoint_bytes)
        self._settings = {"shard": shard, "balance_delay_ms": FIXED_PLACEMENT_DELAY_MS, **settings}
        self._seed = seed
        self._start_count = 0

    def __getitem__(self, node_id: int) -> NodeInstance:
        return self.members[node_id]

    def node(self, node_id: int) -> Node:
        return self.members[node_id].node

    def host_of(self, node_id: int) -> str:
        return self._hosts.get(node_id, f"host{node_id}")

    @property
    def running(self) -> list[NodeInstance]:
        return [self.members[one] for one in sorted(self.members)]

    async def start(self, *node_ids: int) -> None:
        """Start these nodes concurrently and wait until each has registered."""
        await asyncio.gather(*(self._start(one) for one in node_ids))

    async def _start(self, node_id: int) -> None:
        self._start_count += 1
        member = self.members[node_id] = self._new_instance(node_id, self._seed * 1000 + self._start_count)
        await member.start()
        await self._register(member)

    def _new_instance(self, node_id: int, seed: int) -> NodeInstance:
        peer = Peer(NodeId(node_id), self.disk_ids[node_id])
        place = {
            "host": self.host_of(node_id),
            "rack": self.racks.get(node_id, ""),
            "is_worker": node_id in self._workers,
        }
        return NodeInstance(
            peer,
            self.folder / (f"node{node_id}-{peer.disk_id}" if self.is_in_memory else f"node{node_id}"),
            seed=seed,
            disk=self.disks[node_id] if self.is_in_memory else None,
            network=self.network,
            founders=self.bootstrap_peers if peer in self.bootstrap_peers else (),
            node=place | self._settings,
            remote={name: one for name, one in _list_fields(self.remote).items() if name != "cache_folder"},
            **self._node_options(node_id),
        )

    def _node_options(self, _node_id: int) -> dict[str, object]:
        """Return further arguments of one node's `NodeInstance`."""
        raft = replace(SETTINGS, commit_notice_ms=5_000 if self.racks else 0)
        return {"raft": raft if self.is_in_memory else REAL_TIME_SETTINGS, **self.components}

    async def _register(self, member: NodeInstance) -> None:
        await member.register()

    async def crash(self, node_id: int, *, seed: int | None = None) -> None:
        """Simulate killing the process. With a seed, also simulate a power cut."""
        member = self.members.pop(node_id)
        await member.crash()
        if isinstance(member.disk, FaultyDisk):
            self.disks[node_id] = member.disk.revived() if seed is None else member.disk.crash(seed)

    async def stop(self, node_id: int) -> None:
        """Shut a node down gracefully, as on SIGTERM."""
        member = self.members.pop(node_id)
        await member.stop()
        if isinstance(member.disk, FaultyDisk):
            self.disks[node_id] = member.disk.revived()

    async def close(self) -> None:
        for node_id in list(self.members):
            await self.crash(node_id)

    # Inspection.

    async def until(self, condition: Callable[[], object], *, limit_s: float = 90, what: str = "the condition") -> None:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        while not condition():
            assert now_s() - began_s < limit_s, f"{what} did not come true in {limit_s} s"
            # In virtual time, polling every 10 ms costs half as much as running three nodes.
            await asyncio.sleep(0.05 if self.is_in_memory and now_s() - began_s > 2 else 0.01)

    def leader(self, topic: Topic | str, index: int = 0) -> NodeInstance:
        """Return the running node that leads the partition, or raise `LookupError`."""
        name = topic if isinstance(topic, str) else topic.name
        for member in self.running:
            record = member.node.catalog.find_topic(name)
            if record is None:
                continue
            shard = member.node.shards.get(record.shards[index])
            has_leader = shard is not None and shard.is_leader and (record.topic_id, index) in shard.state.chains
            if has_leader and shard.term == max(other.term for other in self.replicas(shard.shard_id)):
                return member
        raise LookupError(f"{name}-{index} has no leader")

    async def wait_for_leader(self, topic: Topic | str, index: int = 0) -> NodeInstance:
        def has_leader() -> bool:
            with suppress(LookupError):
                self.leader(topic, index)
                return True
            return False

        await self.until(has_leader, what=f"{topic}-{index} has a leader")
        return self.leader(topic, index)

    def replicas(self, shard_id: int) -> list[Shard]:
        return [member.node.shards[shard_id] for member in self.running if shard_id in member.node.shards]

    async def until_settled(self) -> None:
        await until_settled([member.node for member in self.running])

    async def until_equal(self, shard_id: int) -> None:
        """Wait until all running replicas of the shard have the same applied index and state."""

        def is_equal() -> bool:
            states = {shard.state.snapshot() for shard in self.replicas(shard_id)}
            return len({shard.group.applied for shard in self.replicas(shard_id)}) == 1 and len(states) == 1

        await self.until(is_equal, what=f"the replicas of shard {shard_id} are equal")

    # Actions.

    async def append(
        self, topic: Topic | str, *values: bytes, timeout_s: float = 30, **options: object
    ) -> AppendResult:
        """Produce one batch to the leader, and retry on retriable errors as a client does."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        while True:
            try:
                return await self.append_once(topic, *values, **options)
            except NotLeaderError, ClosingError, OverloadedError, TimedOutError, LookupError:
                if asyncio.get_running_loop().time() >= deadline:
                    raise
                await asyncio.sleep(0.05)

    async def append_once(
        self, topic: Topic | str, *values: bytes, index: int = 0, member: NodeInstance | None = None, **options: object
    ) -> AppendResult:
        return await (member or self.leader(topic, index)).append(topic, *values, index=index, **options)


def _knows_coordinators(member: NodeInstance) -> bool:
    """Return whether the node has the coordinator slots and knows the leaders of their shards."""
    if "transaction" not in member.node.catalog.slots:
        return False
    try:
        for number in range(64):
            member.node.coordinators.find_coordinator("group", f"g{number}")
    except CoordinatorNotAvailableError:
        return False
    return True


@asynccontextmanager
async def node_cluster(size: int = 3, **settings: object) -> AsyncGenerator[NodeCluster]:
    """Run a bootstrapped cluster, by default in memory, whose coordinators are available."""
    cluster = NodeCluster(size, **settings)
    try:
        await cluster.start(*cluster.disks)
        await cluster.until(
            lambda: all(map(_knows_coordinators, cluster.running)), what="the coordinators are available"
        )
        yield cluster
    finally:
        await cluster.close()


@asynccontextmanager
async def opened_node(
    disk: Disk, *, seed: int = 0, is_closed_clean: bool = True, checkpoint_bytes: int = 1 << 20, **settings: object
) -> AsyncGenerator[NodeInstance]:
    """Run a standalone node on the given disk, with a wall clock that does not advance."""
    shard = ShardSettings(checkpoint_bytes=checkpoint_bytes)
    # A simulated crash does not end the threads that write in the folder.
    folder = tempfile.TemporaryDirectory(prefix="node-", dir=TMPFS, ignore_cleanup_errors=True)
    instance = NodeInstance(
        Peer(NodeId(1), "disk-one"),
        Path(folder.name),
        seed=seed,
        disk=disk,
        now_ms=FakeClock().now_ms,
        raft=SETTINGS,
        node={"shard": shard, "host": "", **settings},
    )
    try:
        await instance.start()
        await instance.register()
        yield instance
        if is_closed_clean:
            await instance.node.close()
    except ShardingError, RaftError:
        # Report the disk failure, which is the cause of the node's error.
        if instance.failures:
            raise instance.failures[0][1] from None
        raise
    finally:
        await instance.host.close()
        await instance.end_tasks()
        folder.cleanup()


__all__ = ["DIRECTORY", "NodeCluster", "NodeInstance", "node_cluster", "opened_node", "wall_ms"]
