"""The composition root: the only place that chooses the implementation of each interface of a node.

    DataDirectory ─ RaftHost (disk, writer thread) ─ Node (catalog, shards, groups, event time)

`timesplit.server.listeners` adds the listeners. In a cluster, `peering` adds the peer connections and RPCs between the
directory and the host.
"""

import logging
import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import anyio.to_thread

from gateway.registry.checks import SchemaChecks
from gateway.registry.formats.checker import SchemaChecker
from gateway.registry.log import SchemasLog
from gateway.registry.service import RegistryService
from gateway.registry.writer_schemas import BuiltInSchemas
from oscompat.memory import can_measure_memory
from raft.clock import LoopClock
from raft.configuration import Peer
from raft.engines import Engine
from raft.errors import DataDirectoryError as RaftDirectoryError
from raft.errors import SingleMemberOnlyError
from raft.host import RaftHost
from raft.interfaces import GroupId, NodeId
from raft.read_only import ReadOnlyHost
from raft.settings import RaftSettings
from raft.storage.data_directory import DataDirectory, open_data_directory, save_format
from raft.storage.disk import LocalDisk
from sharding.access.principals import parse_principals
from sharding.cluster.core import ClusterCore, NodeSettings
from sharding.cluster.metadata_changes import CATALOG_SHARD
from sharding.groups.values import GroupLimits
from sharding.maintenance.disk_budget import DiskSettings
from sharding.maintenance.disk_rules import limit_space
from sharding.maintenance.disk_usage import measure_space
from sharding.maintenance.memory_budget import MemorySettings, node_bytes
from sharding.maintenance.memory_rules import compute_cache_budget
from sharding.maintenance.scrub import ScrubSettings
from sharding.node import Node, NodeParts
from sharding.packs.packer import PackingSettings
from sharding.shards.decompression_budget import DecompressionBudget
from sharding.shards.partition_log import DECODED_BYTES_MAX
from sharding.shards.shard import ShardSettings
from sharding.streams.runs.sealer import SealingSettings
from sharding.streams.time_services import TimeSettings
from store.decoding.schema_cache import SchemaCache
from store.packs.directory import CACHE_BYTES_MAX as PACK_CACHE_BYTES_MAX
from store.runs.columns import CACHE_BYTES_MAX as RUN_CACHE_BYTES_MIN

from ..config.cgroups import find_cpu_limit
from ..config.memory import inflation_bytes_max
from ..config.release import RELEASE
from ..config.settings import Settings, host_label
from ..errors import DataDirectoryError
from . import struct_types
from .peering import Peering
from .remote import make_remote_settings
from .uplink.node_uplink import NodeUplink

# A shard's segment and in-flight sizes are limited to this fraction of the disk, so that even many shards together stay
# within the disk reserve.
SHARD_SHARE = 64
SHARD_BYTES_MIN = 2 << 20
# Longer than the interval between the read barriers of a follower that serves consumers (`follower_partition`).
COMMIT_NOTICE_MS = 5_000

OnFailure = Callable[[GroupId | None, Exception], None]


def wall_ms() -> int:
    """Return the wall-clock time in milliseconds since the epoch."""
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class NodeAssembly:
    """A node with its data directory and Raft host, but without listeners, which is all that embedded mode needs."""

    directory: DataDirectory
    host: RaftHost | ReadOnlyHost
    node: Node
    registry: RegistryService
    uplink: NodeUplink
    peering: Peering | None = None

    async def start(self) -> None:
        """Start the peer connections, if any, and the node. Raises: DataDirectoryError."""
        try:
            if self.peering is not None:
                await self.peering.start()
            await self.node.start()
        except (RaftDirectoryError, SingleMemberOnlyError, OSError) as error:
            raise DataDirectoryError(str(error)) from error
        if self.peering is not None and not self.node.is_read_only:
            self.peering.follow_catalog(self.node)

    async def close(self) -> None:
        """Commit buffered records, save checkpoints, transfer leadership, close files and unlock the directory."""
        try:
            await self.node.close()
        finally:
            self.registry.close()
            await self.host.close()
            if self.peering is not None:
                await self.peering.close()
            self.directory.close()


def open_directory(settings: Settings) -> DataDirectory:
    """Open the data directory. An empty one becomes a new single-node cluster. Raises: DataDirectoryError."""
    return _open_directory(settings, may_bootstrap=True)


def open_member_directory(settings: Settings) -> DataDirectory:
    """Open the data directory without creating a cluster, for a node that will bootstrap one with others or join.

    Raises: DataDirectoryError.
    """
    return _open_directory(settings, may_bootstrap=False)


def _open_directory(settings: Settings, *, may_bootstrap: bool) -> DataDirectory:
    struct_types.prepare_decoders()
    try:
        return open_data_directory(settings.data, NodeId(settings.node_id), bootstraps_alone=may_bootstrap)
    except (RaftDirectoryError, OSError) as error:
        raise DataDirectoryError(str(error)) from error


def raft_settings(settings: Settings) -> RaftSettings:
    return RaftSettings(
        segment_bytes=_fit_to_disk(settings.segment_bytes, settings),
        # The notices cost a message per commit, so only clusters in which followers serve consumers pay for them.
        commit_notice_ms=COMMIT_NOTICE_MS if settings.rack else 0,
    )


def _fit_to_disk(size_bytes: int, settings: Settings) -> int:
    """Reduce a per-shard size (preallocated or in-flight bytes) so that it suits a small disk."""
    disk = limit_space(measure_space(Path(settings.data)), 0, settings.disk_bytes_max)
    return min(size_bytes, max(SHARD_BYTES_MIN, disk.total_bytes // SHARD_SHARE))


def make_engine_selector(settings: Settings) -> Callable[[GroupId], Engine]:
    """Return a function that selects a group's Raft engine: `meta_engine` for the catalog, otherwise native."""
    meta_engine = Engine(settings.meta_engine)
    return lambda group_id: meta_engine if group_id == CATALOG_SHARD else Engine.NATIVE


def wire_node(
    settings: Settings,
    directory: DataDirectory,
    on_failure: OnFailure,
    peering: Peering | None = None,
    *,
    is_embedded: bool = False,
    is_read_only: bool = False,
) -> NodeAssembly:
    """Assemble a node without starting it. Call this inside the event loop that will run the node.

    For a cluster member, pass a `peering` whose `find_cluster` has returned. `is_embedded` means that the node runs
    inside a user's program. With `is_read_only`, a member serves its stored data and takes no part in Raft.

    Raises: SettingsError.
    """
    remote = make_remote_settings(settings, Path(directory.path))
    host = (
        ReadOnlyHost(f"{directory.path}/shards")
        if is_read_only
        else RaftHost(
            LocalDisk(),
            f"{directory.path}/shards",
            Peer(directory.node_id, directory.disk_id),
            peers=None if peering is None else peering.peers,
            settings=raft_settings(settings),
            on_failure=on_failure,
            select_engine=make_engine_selector(settings),
        )
    )
    uplink = NodeUplink(settings, is_embedded=is_embedded)
    core = ClusterCore(
        NodeSettings(
            node_id=directory.node_id,
            cluster_id=directory.cluster_id,
            disk_id=directory.disk_id.encode(),
            folder=str(directory.path),
            founders=() if peering is None else directory.founders,
            peer_host="" if peering is None else peering.advertised_address.host,
            peer_port=0 if peering is None else peering.advertised_address.port,
            host=host_label(settings),
            rack=settings.rack,
            auto_create_topics=settings.auto_create_topics,
            partitions=settings.partitions,
            retention_ms=settings.retention_ms,
            history_retention_ms=settings.history_retention_ms,
            recovery_ms=settings.recovery_ms,
            shards_per_node=settings.shards_per_node,
            replace_after_ms=settings.replace_after_ms,
            balance_ms=settings.balance_ms,
            balance_delay_ms=settings.balance_delay_ms,
            move_bytes_per_s=settings.move_bytes_per_s,
            cores=min(1.0, find_cpu_limit()),
            connections_max=settings.connections_max,
            connections_per_ip_max=settings.connections_per_ip_max,
            shard=ShardSettings(
                decompression=DecompressionBudget(inflation_bytes_max(settings)),
                buffer_bytes=settings.buffer_bytes,
                inflight_bytes=_fit_to_disk(settings.inflight_bytes, settings),
                checkpoint_bytes=settings.checkpoint_bytes,
            ),
            super_users=parse_principals(settings.super_users),
            release=RELEASE,
            is_worker=settings.workers > 1,
            is_read_only=is_read_only,
            persist_format=None if is_read_only else partial(_persist_format, directory),
        ),
        peers=None if peering is None else peering.peers,
        now_ms=wall_ms,
        logger=logging.getLogger("timesplit.node"),
    )
    schemas_log, checks = SchemasLog(core, logging.getLogger("timesplit.registry")), SchemaChecks(SchemaChecker())
    parts = NodeParts(
        groups=GroupLimits(
            session_min_ms=settings.group_session_min_ms,
            session_max_ms=settings.group_session_max_ms,
            members_max=settings.group_members_max,
            initial_rebalance_delay_ms=settings.group_rebalance_delay_ms,
        ),
        packing=_packing_settings(settings, directory),
        disk=_disk_settings(settings, directory, is_embedded=is_embedded),
        memory=MemorySettings(
            bytes_max=settings.memory_bytes_max,
            measure=node_bytes if not is_embedded and can_measure_memory() else None,
        ),
        scrub=_scrub_settings(settings, directory),
        uplink=uplink,
        is_embedded=is_embedded,
        remote=remote,
        time=_time_settings(
            settings, directory, BuiltInSchemas(schemas_log, checks), is_embedded=is_embedded, is_read_only=is_read_only
        ),
    )
    node = Node(
        core, host, parts, clock=LoopClock(), random=random.SystemRandom(), logger=logging.getLogger("timesplit")
    )
    registry = RegistryService(node, schemas_log, checks, is_enabled=not settings.schema_registry_url)
    return NodeAssembly(directory, host, node, registry, uplink, peering)


async def _persist_format(directory: DataDirectory, number: int) -> None:
    await anyio.to_thread.run_sync(save_format, directory.path, number)


def _packing_settings(settings: Settings, directory: DataDirectory) -> PackingSettings:
    keep_bytes = settings.log_keep_bytes
    return PackingSettings(
        folder=Path(directory.path) / "packs",
        log_bytes_max=2 * keep_bytes,
        log_keep_bytes=keep_bytes,
        job_bytes_max=keep_bytes,
        log_held_bytes=8 * keep_bytes,
    )


def _disk_settings(settings: Settings, directory: DataDirectory, *, is_embedded: bool) -> DiskSettings:
    reserve_bytes = settings.disk_reserve_bytes
    return DiskSettings(
        folder=Path(directory.path),
        bytes_max=settings.disk_bytes_max,
        reserve_bytes=None if reserve_bytes < 0 else reserve_bytes,
        is_embedded=is_embedded,
        log_bytes_max=2 * settings.log_keep_bytes,
    )


def _run_cache_bytes(settings: Settings) -> int:
    """Return the size of the caches of decoded run data, which get the part of the budget that the others leave."""
    left_bytes = compute_cache_budget(settings.memory_bytes_max) - DECODED_BYTES_MAX - PACK_CACHE_BYTES_MAX
    return max(RUN_CACHE_BYTES_MIN, left_bytes)


def _scrub_settings(settings: Settings, directory: DataDirectory) -> ScrubSettings:
    folder = Path(directory.path)
    return ScrubSettings(packs=folder / "packs", progress=folder / "scrub.json", days=settings.scrub_days)


def _time_settings(
    settings: Settings, directory: DataDirectory, built_in: BuiltInSchemas, *, is_embedded: bool, is_read_only: bool
) -> TimeSettings:
    sealing = SealingSettings(topics_folder=Path(directory.path) / "topics")
    registry, folder = None, Path(directory.path) / "schemas" / "built-in"
    if settings.schema_registry_url:
        from store.decoding.registry_client import HttpSchemaRegistry  # most nodes need no HTTP client

        registry = HttpSchemaRegistry(settings.schema_registry_url)
        folder = registry.folder(folder.parent)
    return TimeSettings(
        sealing=sealing,
        threads=settings.query_threads,
        cache_bytes=_run_cache_bytes(settings),
        registry=registry,
        built_in=built_in,
        registered=SchemaCache(folder),
        has_remote_producers=not is_embedded,
        is_read_only=is_read_only,
    )
