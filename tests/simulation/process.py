"""A whole node as a simulated process that can boot, crash, pause and stop. Its disk survives restarts.

The node is assembled as a server's is, in an environment that simulates time, threads, the log's disk, the network and
the probes of disk space and memory. All other files are stored in a real folder, and `run_files` decides which of them
survive a power cut. Jobs run inline.
"""

import asyncio
import logging
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from enum import Enum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec

from gateway.kafka.server import KafkaServer
from gateway.kafka.settings import KafkaSettings
from raft.clock import LoopClock
from raft.configuration import Peer
from raft.errors import DataDirectoryError, FoundingRefusedError, RaftError
from raft.formats import CURRENT_RELEASE
from raft.group import Group
from raft.host import HostDependencies
from raft.interfaces import Buffer, GroupId, Index, LogPosition, NodeId, RoleChange, StateMachine, Term
from raft.settings import RaftSettings
from raft.storage.damage_marker import accept_doubt
from raft.transport.rpc import Peers
from sharding.api.cluster import NodeAddress
from sharding.api.sync import Uplink
from sharding.cluster.core import NodeSettings
from sharding.maintenance.memory_budget import MemorySettings
from sharding.maintenance.scrub import ScrubSettings
from sharding.node import Node
from sharding.packs.packer import PackingSettings
from sharding.remote.storage import RemoteSettings
from sharding.shards.shard import Shard
from sharding.streams.runs.sealer import SealingSettings
from store.jobs import pack_job
from store.jobs import run_merge_job as run_merging
from store.jobs import seal_job as merge_job
from store.jobs.pack_job import PackJob, WrittenPack
from store.jobs.run_merge_job import RunMergeJob
from store.jobs.seal_job import MergeJob
from store.runs.manifest import SplitManifest
from tests.support.environments import ROOMY_DISK, FakeDataDirectory, InlineChecker, OfflineUplink, StaticPeering
from tests.support.faulty_disk import FATES, PowerCutError
from tests.support.live_files import list_files
from tests.support.next_commands import NEXT, register_next_command, submit_next_command
from timesplit.assembly.environment import Environment
from timesplit.assembly.peering import Peering
from timesplit.assembly.wiring import NodeAssembly, wire_node
from timesplit.config.settings import Settings
from timesplit.errors import DataDirectoryError as StartupError
from timesplit.server.isolation import IsolationWatch
from timesplit.server.lifecycle import run_unless

from .bootstrap import BootstrapLinks, NodeFiles, new_peering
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
    READ_ONLY = "read-only"  # The node found no quorum, and serves its stored data.
    REFUSED = "refused"  # The node rejected its data directory and will not start.


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """Options shared by all nodes of a cluster. With `has_bootstrap`, nodes bootstrap and join over the network.

    In a history with two clusters, each has its own `prefix` for its id, its host names and its random streams.
    """

    raft: RaftSettings
    shards_per_node: int = 1
    checkpoint_bytes: int = 8 << 10
    seal_check_ms: int = 500
    has_bootstrap: bool = False
    replace_after_ms: int = 300_000
    balance_ms: int = 10_000
    balance_delay_ms: int = 30_000
    cores: float = 1.0
    log_keep_bytes: int = 0
    has_upgrades: bool = False
    memory_bytes_max: int = 4 << 30
    pack_check_ms: int = 50
    prefix: str = ""


@dataclass(slots=True)
class Incarnation:
    """One run of a node's process, from boot to exit. `threads` and `loop` end with it."""

    number: int
    loop: ProcessLoop
    threads: Threads
    links: SimLinks | None = None
    assembly: NodeAssembly | None = None
    kafka: KafkaServer | None = None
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
        folder: Path,
        files: NodeFiles,
        torn_writes: TornWriteCounter,
    ) -> None:
        self.world = world
        self.peer = peer
        self.phase = Phase.DOWN
        self.random = world.random(f"{options.prefix}node {peer.node_id}")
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
        self.space = ROOMY_DISK
        self.used_memory_share = 0.0
        self.uplink: Uplink = OfflineUplink()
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
        return f"{self._options.prefix}node{self.peer.node_id}"

    @property
    def is_up(self) -> bool:
        return self.phase is Phase.UP

    @property
    def live_node(self) -> Node | None:
        """The node while it is up, and otherwise None."""
        return self.incarnation.assembly.node if self.incarnation is not None and self.is_up else None

    @property
    def has_unsynced_log(self) -> bool:
        """Whether one of the node's threads is between a log write and its sync."""
        return self.incarnation is not None and self.incarnation.threads.has_unsynced_log

    def wall_ms(self) -> int:
        return WALL_MS + int(self.world.now * 1000) + self.wall_skew_ms

    @property
    def identity(self) -> FakeDataDirectory:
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
        self.disk.pace, loop.disk = threads.pace, self.disk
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
        except PowerCutError, asyncio.CancelledError:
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

    async def _start(self, incarnation: Incarnation) -> None:
        """Start the node, and alternate with the read-only mode while it has no quorum, as a server does."""
        watch = IsolationWatch()
        while True:
            assembly = await self._assemble(incarnation, is_read_only=False)
            try:
                if await run_unless(partial(watch.wait_until_isolated, assembly), assembly.start):
                    break
            except StartupError as error:
                raise error.__cause__ from None
            await self._leave_mode(incarnation)
            await self._serve_read_only(incarnation, watch)
        node = assembly.node
        await self._listen(incarnation)
        await node.registration.register(
            NodeAddress(node_id=self.node_id, host=self.host_name, kafka_port=KAFKA_PORT, http_port=HTTP_PORT)
        )
        self.phase = Phase.UP
        self.world.trace("up", self.node_id)
        if self.release is NEXT:
            incarnation.loop.start(submit_next_command(node))

    async def _serve_read_only(self, incarnation: Incarnation, watch: IsolationWatch) -> None:
        stored = self._list_data_files()
        assembly = await self._assemble(incarnation, is_read_only=True)
        try:
            await assembly.start()
        except StartupError:
            watch.is_enabled = False
        else:
            if not watch.may_find_quorum(assembly):
                await self._listen(incarnation)
                self.phase = Phase.READ_ONLY
                self.world.counts["read-only starts"] += 1
                self.world.trace("read-only", self.node_id)
                await watch.wait_for_peers(assembly)
        await self._leave_mode(incarnation)
        if deleted := stored - self._list_data_files():
            self.world.report_problem(f"{self.host_name} deleted files while it was read-only: {sorted(deleted)}")

    def _list_data_files(self) -> set[str]:
        folder = self._folder / self.host_name
        paths = [*list_files(folder, "topics/*/*/*.parquet"), *list_files(folder, "packs/*/*.pack")]
        return {*self.disk.paths(), *(str(one.relative_to(folder)) for one in paths)}

    async def _listen(self, incarnation: Incarnation) -> None:
        node, loop = incarnation.assembly.node, incarnation.loop
        incarnation.kafka = KafkaServer(
            node, KafkaSettings(), wall_ms=self.wall_ms, monotonic_us=lambda: int(loop.time() * 1e6)
        )
        await incarnation.kafka.start("127.0.0.1", KAFKA_PORT)  # A name would reach the real resolver.
        if self.on_started is not None:
            await self.on_started(self, node)

    async def _leave_mode(self, incarnation: Incarnation) -> None:
        incarnation.assembly.node.buffers.keep_marker()
        await self._close(incarnation)
        self._sockets.die(self.host_name)

    async def _close(self, incarnation: Incarnation) -> None:
        self.phase = Phase.STARTING
        kafka, incarnation.kafka = incarnation.kafka, None
        if kafka is not None:
            await kafka.close(1_000)
        await incarnation.assembly.close()

    async def _find_cluster(self, incarnation: Incarnation) -> tuple[FakeDataDirectory, Peering | None]:
        rpcs_max = self._options.raft.rpcs_max
        if self._options.has_bootstrap:
            incarnation.links = BootstrapLinks(self._network, self.peer, incarnation.loop)
            peering = new_peering(self, incarnation.links, rpcs_max)
            await peering.find_cluster()
            if incarnation.assembly is not None:
                peering.known |= incarnation.assembly.peering.known
            return peering.directory, peering
        incarnation.links = SimLinks(self._network, self.peer, incarnation.loop)
        peering = StaticPeering(Peers(incarnation.links, rpcs_max, LoopClock())) if len(self._founders) > 1 else None
        founders = self._founders if self.peer in self._founders else ()
        return replace(self.identity, cluster_id=f"{self._options.prefix}simulated", founders=founders), peering

    async def _assemble(self, incarnation: Incarnation, *, is_read_only: bool) -> NodeAssembly:
        directory, peering = await self._find_cluster(incarnation)
        (folder := self._folder / self.host_name).mkdir(exist_ok=True)
        environment = Environment(
            directory=replace(directory, path=str(folder)),
            on_failure=partial(self._on_failure, incarnation),
            peering=peering,
            is_read_only=is_read_only,
            release=self.release,
            wall_ms=self.wall_ms,
            random=self.random,
            logger=logging.getLogger(self.host_name),
            raft=HostDependencies(
                runners=incarnation.threads.runner, blocking=self._make_blocking_runner(incarnation), random=self.random
            ),
            disk=self.disk,
            log_folder=DIRECTORY,
            measure_space=lambda _: self.space,
            uplink=self.uplink,
            schema_checker=InlineChecker(),
            overrides=self._make_overrides(incarnation),
        )
        assembly = incarnation.assembly = wire_node(self._make_settings(folder), environment)
        if self.release is NEXT:
            register_next_command(assembly.node)
        # A read-only node also applies uncommitted entries, which the monitor would take for a violation.
        if not is_read_only:
            open_group = assembly.host.open_group
            assembly.host.open_group = lambda group_id, machine, **options: open_group(
                group_id, WatchedMachine(machine, group_id, self.node_id, self._monitor), **options
            )
        return assembly

    def _make_settings(self, folder: Path) -> Settings:
        options, variant = self._options, self.world.seed % 3
        # Depending on the seed, the catalog runs on one Raft engine or on a mix of both.
        uses_pysyncobj = variant == 0 or (variant == 1 and self.node_id % 2 == 1)
        return Settings(
            data=str(folder),
            node_id=self.node_id,
            host=self.host_name,
            meta_engine="pysyncobj" if uses_pysyncobj else "native",
            auto_create_topics=False,
            recovery_ms=0,
            query_threads=4,
            shards_per_node=options.shards_per_node,
            checkpoint_bytes=options.checkpoint_bytes,
            log_keep_bytes=options.log_keep_bytes or Settings().log_keep_bytes,
            replace_after_ms=options.replace_after_ms,
            balance_ms=options.balance_ms,
            balance_delay_ms=options.balance_delay_ms,
        )

    def _make_overrides(self, incarnation: Incarnation) -> dict[type, dict[str, object]]:
        options, merge = self._options, partial(self._merge, incarnation=incarnation)
        return {
            RaftSettings: asdict(options.raft),
            NodeSettings: {"cores": options.cores, "drain_timeout_ms": 2_000, "persist_format": None},
            SealingSettings: {
                "check_ms": options.seal_check_ms,
                "retry_ms": 200,
                "run_merge": merge,
                "merge_runs": merge,
            },
            PackingSettings: {
                "check_ms": options.pack_check_ms if options.log_keep_bytes else 1_000,
                "retry_ms": 200,
                "run_pack": partial(self._pack, incarnation=incarnation),
            },
            MemorySettings: {
                "bytes_max": options.memory_bytes_max,
                "measure": lambda: int(self.used_memory_share * options.memory_bytes_max),
            },
            ScrubSettings: {"bytes_per_s": 0, "retry_ms": 2_000},
            RemoteSettings: {one.name: getattr(self.remote, one.name) for one in fields(self.remote)},
        }

    async def _stop(self, incarnation: Incarnation) -> None:
        await self._close(incarnation)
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
        """Run a merge job inline. `log_paths` has made real copies of its log segments."""
        files = self.run_files
        assert files is not None, "runs need a folder"
        await asyncio.sleep(incarnation.threads.delay_s())
        self.world.counts["merges"] += 1
        syncs = files.begin(self.host_name)
        try:
            manifest = run_merging.run(job) if isinstance(job, RunMergeJob) else merge_job.run(job)
            files.pause(self.host_name)
            await asyncio.sleep(MERGE_SYNCS * incarnation.threads.delay_s())
        finally:
            if self.incarnation is incarnation:  # Otherwise a power cut may have interrupted the merge.
                files.end(self.host_name, syncs)
        return manifest


def find_group(process: NodeProcess, group_id: int) -> Group | None:
    """Return the node's replica of a Raft group if it is open, even while the node is starting or stopping."""
    assembly = process.incarnation and process.incarnation.assembly
    return None if assembly is None or assembly.node.is_read_only else assembly.host.get_group(GroupId(group_id))


__all__ = ["DIRECTORY", "HTTP_PORT", "KAFKA_PORT", "NodeId", "NodeOptions", "NodeProcess", "Phase", "find_group"]
