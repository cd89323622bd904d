"""A whole node as a simulated process that can boot, crash, pause and stop. Its disk survives restarts.

Time, threads, the log's disk, the network and client connections are simulated. Runs (Parquet files) are stored in a
real folder, and `run_files` decides what survives a power cut. Merge jobs run inline.
"""

import asyncio
import logging
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec

from gateway.kafka.server import KafkaServer
from gateway.kafka.settings import KafkaSettings
from raft.clock import LoopClock
from raft.configuration import Peer
from raft.engines import Engine as RaftEngine
from raft.errors import DataDirectoryError, FoundingRefusedError, RaftError
from raft.formats import CURRENT_RELEASE
from raft.group import Group
from raft.host import HostDependencies, RaftHost
from raft.interfaces import Buffer, GroupId, Index, LogPosition, NodeId, RaftGroup, RoleChange, StateMachine, Term
from raft.settings import RaftSettings
from raft.storage.damage_marker import accept_doubt
from raft.transport.rpc import Peers
from sharding.api.cluster import NodeAddress
from sharding.api.sync import Uplink
from sharding.cluster.core import NodeSettings
from sharding.groups.values import GroupLimits
from sharding.node import Node
from sharding.packs.packer import PackingSettings
from sharding.remote.storage import RemoteSettings
from sharding.shards.shard import Shard, ShardSettings
from sharding.streams.runs.sealer import SealingSettings
from sharding.streams.time_services import TimeSettings
from store.jobs import pack_job
from store.jobs import run_merge_job as run_merging
from store.jobs import seal_job as merge_job
from store.jobs.pack_job import PackJob, WrittenPack
from store.jobs.run_merge_job import RunMergeJob
from store.jobs.seal_job import MergeJob
from store.runs.manifest import SplitManifest
from tests.support.faulty_disk import FATES, PowerCutError
from tests.support.next_commands import NEXT, register_next_command, submit_next_command
from tests.support.partial_node import make_partial_node
from timesplit.assembly.peering import Peering

from .bootstrap import PEER_PORT, BootstrapLinks, NodeFiles, SimDataDirectory, new_peering
from .disk import SimDisk
from .loops import ProcessLoop
from .network import Network, SimLinks
from .run_files import RunFiles
from .sockets import Sockets
from .threads import Threads
from .torn_writes import TornWriteCounter
from .world import World

if TYPE_CHECKING:
    from .invariant_monitor import InvariantMonitor

DIRECTORY = "/data/shards"
KAFKA_PORT = 9092
HTTP_PORT = 8080
MERGE_SYNCS = 300
WALL_MS = 1_700_000_000_000
T = TypeVar("T")


class Phase(Enum):
    DOWN = "down"
    STARTING = "starting"
    UP = "up"
    REFUSED = "refused"  # The node rejected its data directory and will not start.


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """Options shared by all nodes of a history. With `has_bootstrap`, nodes bootstrap and join over the network."""

    raft: RaftSettings
    shards_per_node: int = 1
    checkpoint_bytes: int = 8 << 10
    has_time: bool = False
    seal_check_ms: int = 500
    has_bootstrap: bool = False
    replace_after_ms: int = 300_000
    balance_ms: int = 10_000
    balance_delay_ms: int = 30_000
    cores: float = 1.0
    log_keep_bytes: int = 0
    has_upgrades: bool = False
    has_recovery: bool = False
    pack_check_ms: int = 50


@dataclass(slots=True)
class Incarnation:
    """One run of a node's process, from boot to exit. `threads` and `loop` end with it."""

    number: int
    loop: ProcessLoop
    threads: Threads
    links: SimLinks | None = None
    host: RaftHost | None = None
    node: Node | None = None
    peering: Peering | None = None
    kafka: KafkaServer | None = None
    shards: dict[int, "WatchedMachine"] = field(default_factory=dict)
    has_failed: bool = False


class WatchedMachine:
    """Wraps a state machine and reports applied entries and role changes to the invariant monitor."""

    def __init__(self, machine: StateMachine, group_id: GroupId, node_id: int, monitor: "InvariantMonitor") -> None:
        self.machine = machine
        self._group_id = group_id
        self._node_id = node_id
        self._monitor = monitor
        self.on_persisted = machine.on_persisted

    def restore(self, state: bytes) -> None:
        self.machine.restore(state)

    def apply(self, term: Term, index: Index, body: Sequence[Buffer], log_position: LogPosition) -> None:
        self._monitor.on_apply(self._node_id, self._group_id, term, index, body)
        self.machine.apply(term, index, body, log_position)
        self._monitor.after_apply(self._node_id, self._group_id, index, self.machine)

    def on_role(self, change: RoleChange) -> None:
        self._monitor.on_role(self._node_id, self._group_id, change)
        self.machine.on_role(change)


class WatchedHost:
    """Implements `sharding.cluster.local_shards.GroupHost`, and wraps each state machine in a `WatchedMachine`."""

    def __init__(self, host: RaftHost, node_id: int, monitor: "InvariantMonitor") -> None:
        self._host = host
        self._node_id = node_id
        self._monitor = monitor

    @property
    def on_removed(self) -> Callable[[GroupId], None]:
        return self._host.on_removed

    @on_removed.setter
    def on_removed(self, on_removed: Callable[[GroupId], None]) -> None:
        self._host.on_removed = on_removed

    @property
    def on_unknown_group(self) -> Callable[[GroupId, Peer], None]:
        return self._host.on_unknown_group

    @on_unknown_group.setter
    def on_unknown_group(self, on_unknown_group: Callable[[GroupId, Peer], None]) -> None:
        self._host.on_unknown_group = on_unknown_group

    @property
    def on_installing(self) -> Callable[[GroupId, NodeId], Awaitable[None]]:
        return self._host.on_installing

    @on_installing.setter
    def on_installing(self, on_installing: Callable[[GroupId, NodeId], Awaitable[None]]) -> None:
        self._host.on_installing = on_installing

    async def has_log(self, group_id: GroupId) -> bool:
        return await self._host.has_log(group_id)

    async def has_log_files(self, group_id: GroupId) -> bool:
        return await self._host.has_log_files(group_id)

    async def remove_log(self, group_id: GroupId, vote_floor) -> None:
        await self._host.remove_log(group_id, vote_floor)

    async def discard_fetched(self, group_id: GroupId) -> None:
        await self._host.discard_fetched(group_id)

    async def open_group(
        self,
        group_id: GroupId,
        state_machine: StateMachine,
        /,
        *,
        founders: Sequence[Peer] | None = (),
        is_permanent: bool = False,
    ) -> RaftGroup:
        watched = WatchedMachine(state_machine, group_id, self._node_id, self._monitor)
        return await self._host.open_group(group_id, watched, founders=founders, is_permanent=is_permanent)


class NodeProcess:
    """A node's disk and its successive incarnations. Call the public methods from outside the node's event loop."""

    def __init__(
        self,
        world: World,
        peer: Peer,
        founders: Sequence[Peer],
        *,
        options: NodeOptions,
        network: Network,
        sockets: Sockets,
        monitor: "InvariantMonitor",
        folder: Path | None,
        files: NodeFiles,
        torn_writes: TornWriteCounter,
    ) -> None:
        self.world = world
        self.peer = peer
        self.phase = Phase.DOWN
        self.random = world.random(f"node {peer.node_id}")
        self.disk = SimDisk(self.random.randrange(1 << 30))
        self._watch_disk()
        self.sync_s = self.random.choice([0.0005, 0.001, 0.003])
        self.callback_s = self.random.choice([2e-6, 1e-5, 4e-5])
        self.wall_skew_ms = self.random.randrange(-50, 51)
        self.is_damaged = False
        self.is_wiped = False
        self.restarts_automatically = False
        self.incarnation: Incarnation | None = None
        self.startup_error: Exception | None = None
        self.run_files: RunFiles | None = None
        self.uplink: Uplink | None = None
        self.remote = RemoteSettings()
        self.on_hard_state: Callable[[NodeProcess], None] = lambda _: None
        self.on_written: Callable[[], None] = lambda: None
        # Runs in the node's loop before the node registers, to open further listeners.
        self.on_started: Callable[[NodeProcess, Node], Awaitable[None]] | None = None
        self.is_initial_member = peer in founders
        self.contacts = [int(one.node_id) for one in founders]
        self._files = files
        self._torn_writes = torn_writes
        self._run_files_rng = world.random(f"run files {peer.node_id}")
        self._boot_count = 0
        self.release = CURRENT_RELEASE
        self._upgrade_rng = world.random(f"upgrades {peer.node_id}")
        self._founders = tuple(founders)
        self._options = options
        self._network = network
        self._sockets = sockets
        self._monitor = monitor
        self._folder = folder

    @property
    def node_id(self) -> int:
        return int(self.peer.node_id)

    @property
    def host_name(self) -> str:
        return f"node{self.peer.node_id}"

    @property
    def is_up(self) -> bool:
        return self.phase is Phase.UP

    @property
    def live_node(self) -> Node | None:
        """The node while it is up, and otherwise None."""
        return self.incarnation.node if self.incarnation is not None and self.is_up else None

    @property
    def has_unsynced_log(self) -> bool:
        """Whether one of the node's threads is between a log write and its sync."""
        return self.incarnation is not None and self.incarnation.threads.has_unsynced_log

    def wall_ms(self) -> int:
        return WALL_MS + int(self.world.now * 1000) + self.wall_skew_ms

    @property
    def identity(self) -> SimDataDirectory:
        """The identity that is stored on the node's current disk."""
        return self._files.identity(f"{self.host_name}/{self.peer.disk_id}", self.peer)

    # Actions on the process

    def boot(self) -> None:
        assert self.phase is Phase.DOWN, f"{self.host_name} is {self.phase.value}"
        self._boot_count += 1
        if self._options.has_upgrades and self._boot_count > 1 and self._upgrade_rng.random() < 0.5:
            self.release = NEXT
        self.world.trace("boot", self.node_id, self._boot_count)
        name = f"{self.host_name}.{self._boot_count}"
        loop = self.world.new_loop(name, callback_s=self.callback_s, thread_s=0.0003)
        loop.new_server = lambda factory, _host, _port: self._sockets.listen(loop, factory, self.host_name, KAFKA_PORT)
        threads = Threads(self.world, name, self.random, sync_s=self.sync_s)
        threads.on_written = self._on_written
        self.disk.pace = threads.pace
        self.incarnation = Incarnation(self._boot_count, loop, threads)
        self.phase = Phase.STARTING
        loop.start(self._main(self.incarnation))

    def crash_and_boot(self, after_s: float) -> None:
        self.crash(is_power_cut=False)
        self.world.after(after_s, lambda: self.boot() if self.phase is Phase.DOWN else None)

    def crash(self, *, is_power_cut: bool, fates: Sequence[str] = FATES) -> None:
        """Kill the process. A power cut also loses or tears the writes that were not synced."""
        if (incarnation := self.incarnation) is None:
            return
        is_power_cut |= self.disk.is_off
        self.world.trace("crash", self.node_id, is_power_cut)
        self._monitor.on_crash(self.node_id, incarnation)
        self._torn_writes.on_crash(self.node_id)
        self._end(incarnation)
        if is_power_cut:
            self.disk = self.disk.crash(self.random.randrange(1 << 30), fates=fates)
            self._watch_disk()
            if self.run_files is not None:
                self.world.counts["run files torn or lost"] += self.run_files.cut_power(
                    self.host_name, self._run_files_rng
                )
            if self._options.has_bootstrap and self.random.random() < 0.3:
                self._files.hints.pop(self.identity.path, None)
        else:
            self.disk.revived()
        self.disk.sync_error = None

    def wipe(self) -> None:
        """Replace the disk with an empty one whose disk id the cluster does not know."""
        self.crash(is_power_cut=True)
        if self._options.has_bootstrap:
            # The node joins like a new one and replicates all data again.
            self.is_initial_member, self.is_damaged = False, False
            if self.phase is Phase.REFUSED:
                self.phase = Phase.DOWN
        else:
            self.is_wiped = self.is_damaged = True
        self.disk = SimDisk(self.random.randrange(1 << 30))
        self._watch_disk()
        self.peer = Peer(self.peer.node_id, f"{self.peer.disk_id}-swapped")
        if self._folder is not None:
            shutil.rmtree(self._folder / self.host_name, ignore_errors=True)

    def _end(self, incarnation: Incarnation) -> None:
        self._halt(incarnation)
        if incarnation.links is not None:
            incarnation.links.die()
        self._sockets.die(self.host_name)
        self.incarnation = None
        if self.phase is not Phase.REFUSED:
            self.phase = Phase.DOWN
            if self.restarts_automatically:
                self.world.after(0.1, lambda: self.boot() if self.phase is Phase.DOWN else None)

    def dispose(self) -> None:
        """Halt the process after the history has ended."""
        if self.incarnation is not None:
            self._halt(self.incarnation)

    def _halt(self, incarnation: Incarnation) -> None:
        incarnation.loop.kill()
        incarnation.threads.die()

    def _watch_disk(self) -> None:
        self.disk.on_cut = self._on_cut
        self.disk.on_hard_state = lambda: self.on_hard_state(self)
        self.disk.on_doubt = self._on_doubt

    def _on_written(self) -> None:
        self.on_written()

    def _on_doubt(self, directory: str, is_new: bool) -> None:
        self.world.counts["torn or corrupt tails" if is_new else "doubts that ended"] += 1
        if is_new:
            self._torn_writes.on_doubt(self.node_id, directory)

    def accept_torn_tails(self) -> bool:
        """Stop the node and do what `timesplit check --accept-torn-tails` does. Return whether it had torn tails."""
        if not (doubtful := self.disk.doubtful_directories()) or self.phase is Phase.REFUSED:
            return False
        self.crash(is_power_cut=False)
        for directory in doubtful:
            accept_doubt(self.disk, directory)
        self.world.counts["torn tails accepted"] += 1
        return True

    def _on_cut(self) -> None:
        """Kill the event loop at once, so that nothing can react to the error of the interrupted disk operation."""
        self.world.counts["power cut inside a disk call"] += 1
        incarnation = self.incarnation
        assert incarnation is not None, "only a running process can use the disk"
        incarnation.loop.kill()
        self.world.after(0, lambda: self.crash(is_power_cut=True) if self.incarnation is incarnation else None)

    def pause(self) -> None:
        if self.incarnation is not None:
            self.world.trace("pause", self.node_id)
            self.incarnation.loop.pause()

    def resume(self) -> None:
        if self.incarnation is not None and self.incarnation.loop.is_paused:
            self.world.trace("resume", self.node_id)
            self.incarnation.loop.resume()

    def transfer_unknown_shards_to(self, other: "NodeProcess") -> None:
        """Transfer to `other` the leadership of this node's shards that have a topic unknown to `other`."""
        incarnation, node, successor = self.incarnation, self.live_node, other.live_node
        if incarnation is None or node is None or successor is None:
            return

        async def transfer(shard: Shard) -> None:
            with suppress(RaftError):
                await shard.group.transfer(other.peer.node_id)

        for shard in node.shards.values():
            if shard.is_leader and any(topic_id not in successor.catalog.topics for topic_id, _ in shard.state.chains):
                incarnation.loop.start(transfer(shard))

    def stop(self) -> None:
        """Begin a graceful shutdown, as SIGTERM does."""
        incarnation = self.incarnation
        if incarnation is not None and self.is_up:
            self.world.trace("stop", self.node_id)
            incarnation.loop.start(self._stop(incarnation))

    # Run inside the node's event loop

    async def _main(self, incarnation: Incarnation) -> None:
        try:
            await self._start(incarnation)
        except (PowerCutError, asyncio.CancelledError):
            raise
        except FoundingRefusedError as error:
            # A supervisor restarts the process. The cause may be transient, such as a link to its old incarnation that
            # is still up.
            self.world.trace("refused to join", self.node_id, str(error))
            self.world.after(0, lambda: self.crash_and_boot(0.5) if self.incarnation is incarnation else None)
        except DataDirectoryError as error:
            self._reject_data_directory(incarnation, error)
        except OSError as error:
            # The process exits, for example because the disk is full, and a supervisor restarts it.
            self.world.trace("ended", self.node_id, repr(error))
            self.world.after(0, lambda: self.crash_and_boot(0.5) if self.incarnation is incarnation else None)
        except Exception as error:  # noqa: BLE001 - handle any failure of the process
            if incarnation.threads.is_dead or incarnation.has_failed or self.disk.sync_error is not None:
                return  # The process is exiting anyway and may restart; see `_on_failure`.
            if not self.is_damaged:
                self.world.report_problem(f"{self.host_name} failed to start: {error!r}")
            self._reject_data_directory(incarnation, error)

    def _reject_data_directory(self, incarnation: Incarnation, error: Exception) -> None:
        if not self.is_damaged:
            self.world.report_problem(f"{self.host_name} rejected its undamaged data directory: {error!r}")
        self.world.trace("refused", self.node_id, type(error).__name__)
        self.startup_error = error
        self.phase = Phase.REFUSED
        self.world.after(0, lambda: self._end(incarnation))

    def _choose_engine(self, group_id: GroupId) -> RaftEngine:
        """Choose a group's Raft engine. Depending on the seed, the catalog runs on one engine or on a mix of both."""
        variant = self.world.seed % 3
        uses_pysyncobj = group_id == 0 and (variant == 0 or (variant == 1 and self.node_id % 2 == 1))
        return RaftEngine.PYSYNCOBJ if uses_pysyncobj else RaftEngine.NATIVE

    async def _start(self, incarnation: Incarnation) -> None:
        options, loop = self._options, incarnation.loop
        cluster_id, founders = "simulated", ()
        if options.has_bootstrap:
            incarnation.links = links = BootstrapLinks(self._network, self.peer, loop)
            incarnation.peering = peering = new_peering(self, links, options.raft.rpcs_max)
            await peering.find_cluster()
            peers, cluster_id, founders = peering.peers, peering.directory.cluster_id, peering.directory.founders
        else:
            incarnation.links = SimLinks(self._network, self.peer, loop)
            peers = Peers(incarnation.links, options.raft.rpcs_max, LoopClock()) if len(self._founders) > 1 else None
            founders = self._founders if len(self._founders) > 1 and self.peer in self._founders else ()
        incarnation.host = RaftHost(
            self.disk,
            DIRECTORY,
            self.peer,
            peers=peers,
            settings=options.raft,
            on_failure=lambda group_id, error: self._on_failure(incarnation, group_id, error),
            dependencies=HostDependencies(
                runners=incarnation.threads.runner, blocking=self._make_blocking_runner(incarnation), random=self.random
            ),
            select_engine=self._choose_engine,
        )
        node = make_partial_node(
            NodeSettings(
                node_id=self.node_id,
                cluster_id=cluster_id,
                disk_id=self.peer.disk_id.encode(),
                founders=founders,
                peer_host=self.host_name if incarnation.peering is not None else "",
                peer_port=PEER_PORT if incarnation.peering is not None else 0,
                replace_after_ms=options.replace_after_ms,
                balance_ms=options.balance_ms,
                balance_delay_ms=options.balance_delay_ms,
                cores=options.cores,
                host=self.host_name,
                auto_create_topics=False,
                shards_per_node=options.shards_per_node,
                shard=ShardSettings(checkpoint_bytes=options.checkpoint_bytes),
                drain_timeout_ms=2_000,
                release=self.release,
            ),
            WatchedHost(incarnation.host, self.node_id, self._monitor),
            now_ms=self.wall_ms,
            random=self.random,
            logger=logging.getLogger(f"node {self.host_name}"),
            clock=LoopClock(),
            groups=GroupLimits(),
            packing=self._make_packing_settings(incarnation),
            time=self._make_time_settings(incarnation) if options.has_time else None,
            uplink=self.uplink,
            remote=self.remote,
            peers=peers,
        )
        incarnation.node = node
        if self.release is NEXT:
            register_next_command(node)
        if incarnation.peering is not None:
            await incarnation.peering.start()
        elif peers is not None:
            await peers.start()
        await node.start()
        if incarnation.peering is not None:
            incarnation.peering.follow_catalog(node)
        incarnation.kafka = KafkaServer(
            node, KafkaSettings(), wall_ms=self.wall_ms, monotonic_us=lambda: int(loop.time() * 1e6)
        )
        await incarnation.kafka.start(self.host_name, KAFKA_PORT)
        if self.on_started is not None:
            await self.on_started(self, node)
        await node.registration.register(
            NodeAddress(node_id=self.node_id, host=self.host_name, kafka_port=KAFKA_PORT, http_port=HTTP_PORT)
        )
        self.phase = Phase.UP
        self.world.trace("up", self.node_id)
        if self.release is NEXT:
            loop.start(submit_next_command(node))

    async def _stop(self, incarnation: Incarnation) -> None:
        self.phase = Phase.STARTING
        assert incarnation.kafka is not None, "a node that is up has a Kafka listener"
        assert incarnation.node is not None
        assert incarnation.host is not None
        await incarnation.kafka.close(1_000)
        await incarnation.node.close()
        await incarnation.host.close()
        if incarnation.peering is not None:
            await incarnation.peering.close()
        self.world.trace("stopped", self.node_id)
        self.world.after(0, lambda: self.crash(is_power_cut=False) if self.incarnation is incarnation else None)

    def _on_failure(self, incarnation: Incarnation, group_id: GroupId | None, error: Exception) -> None:
        self.world.trace("failure", self.node_id, group_id, type(error).__name__)
        incarnation.has_failed = True
        if not isinstance(error, OSError) and not self.is_damaged:
            self.world.report_problem(f"{self.host_name}: group {group_id} failed: {error!r}")
        # The process exits, as in `timesplit.server.lifecycle`. The effect of a failed sync shows only after a power
        # cycle.
        self.world.after(0.001, lambda: self.crash(is_power_cut=True) if self.incarnation is incarnation else None)

    def _make_blocking_runner(self, incarnation: Incarnation) -> Callable[[Callable[[], T]], Awaitable[T]]:
        async def blocking(work: Callable[[], T], /) -> T:
            await asyncio.sleep(incarnation.threads.delay_s())
            return work()

        return blocking

    def _make_time_settings(self, incarnation: Incarnation) -> TimeSettings:
        sealing = SealingSettings(
            topics_folder=self._folder / self.host_name / "topics",
            check_ms=self._options.seal_check_ms,
            retry_ms=200,
            run_merge=lambda job: self._merge(job, incarnation),
            merge_runs=lambda job: self._merge(job, incarnation),
        )
        return TimeSettings(sealing=sealing, has_remote_producers=self._options.has_recovery)

    @property
    def _packs_folder(self) -> Path:
        assert self._folder is not None, "packs need a folder"
        return self._folder / self.host_name / "packs"

    def _make_packing_settings(self, incarnation: Incarnation) -> PackingSettings | None:
        if not (keep_bytes := self._options.log_keep_bytes):
            return None
        return PackingSettings(
            folder=self._packs_folder,
            log_bytes_max=2 * keep_bytes,
            log_keep_bytes=keep_bytes,
            job_bytes_max=keep_bytes,
            log_held_bytes=8 * keep_bytes,
            check_ms=self._options.pack_check_ms,
            retry_ms=200,
            run_pack=lambda job: self._pack(job, incarnation),
        )

    async def _pack(self, job: PackJob, incarnation: Incarnation) -> list[WrittenPack]:
        """Run a pack job inline, on real copies of the log segments."""
        await asyncio.sleep(incarnation.threads.delay_s())
        self.world.counts["packs"] += len(job.topics)
        return self._run_pack_job(job)

    def _run_pack_job(self, job: PackJob) -> list[WrittenPack]:
        with tempfile.TemporaryDirectory(dir=self._folder) as log:
            copies = {segment: f"{log}/{segment}" for segment in job.segments}
            for segment, copy in copies.items():
                Path(copy).write_bytes(self.disk.read(job.segments[segment]))
            return pack_job.run(msgspec.structs.replace(job, segments=copies))

    async def _merge(self, job: MergeJob | RunMergeJob, incarnation: Incarnation) -> SplitManifest:
        """Run a merge job inline, on real copies of the log segments."""
        files = self.run_files
        assert files is not None, "runs need a folder"
        await asyncio.sleep(incarnation.threads.delay_s())
        self.world.counts["merges"] += 1
        syncs = files.begin(self.host_name)
        try:
            manifest = run_merging.run(job) if isinstance(job, RunMergeJob) else self._run_merge_job(job, files.folder)
            files.pause(self.host_name)
            await asyncio.sleep(MERGE_SYNCS * incarnation.threads.delay_s())
        finally:
            if self.incarnation is incarnation:  # Otherwise a power cut may have interrupted the merge.
                files.end(self.host_name, syncs)
        return manifest

    def _run_merge_job(self, job: MergeJob, folder: Path) -> SplitManifest:
        with tempfile.TemporaryDirectory(dir=folder) as log:
            # Packs are real files already.
            paths = sorted({part.path for part in job.slices if part.path.startswith(DIRECTORY)})
            copies = {path: f"{log}/{i}" for i, path in enumerate(paths)}
            for path, copy in copies.items():
                Path(copy).write_bytes(self.disk.read(path))
            slices = [msgspec.structs.replace(part, path=copies.get(part.path, part.path)) for part in job.slices]
            return merge_job.run(msgspec.structs.replace(job, slices=slices))


def find_group(process: NodeProcess, group_id: int) -> Group | None:
    """Return the node's replica of a Raft group if it is open, even while the node is starting or stopping."""
    if process.incarnation is None or process.incarnation.host is None:
        return None
    return process.incarnation.host.get_group(GroupId(group_id))


__all__ = ["DIRECTORY", "HTTP_PORT", "KAFKA_PORT", "NodeId", "NodeOptions", "NodeProcess", "Phase", "find_group"]
