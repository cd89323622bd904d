"""`Node`, which composes, starts and stops the services of a standalone node or a cluster member.

The services are attributes of the node. `sharding.api.node.NodeApi` lists those that listeners use.

`start` opens Raft group 0 (the catalog) and waits until this node has applied all earlier commits. It then opens the
shards that the catalog assigns to this node, including those that it only follows. A standalone node also waits until
it leads its shards and they match the catalog. In a cluster, that continues after `start`: each shard's leader
reconciles the shard with the catalog, and the catalog's leader acts as the controller.

`TimeServices` (ticks, views and sealing) is built by the factory in `NodeParts` before `start` returns, and is closed
before the shards. It reaches the shards through `ShardAccess`. The group coordinators are passed in ready-made, and are
notified of which slots (coordinator partitions) are on which shard.

There is no global state: the clock, randomness, logger, Raft host, peers and settings are constructor arguments.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from random import Random

from .api.balancing import BalancerApi
from .api.cluster import (
    ClusterAdminApi,
)
from .api.groups import GroupsApi
from .api.sync import Uplink
from .backups.service import BackupService
from .buffers.service import BufferService
from .cluster.access import AccessService
from .cluster.catalog_follower import CatalogFollower, NodeSettings
from .cluster.endpoints import EndpointPublisher
from .cluster.group_topics import GroupTopics
from .cluster.insert_forwarding import InsertForwarder
from .cluster.leader_lookup import LeaderLookup
from .cluster.local_shards import GroupHost
from .cluster.node_configs import NodeConfigs
from .cluster.producer_ids import ProducerIdAllocator
from .cluster.remote_catalog import RemotePack
from .cluster.shard_access import ShardAccess
from .cluster.topics import TopicCache
from .errors import (
    CoordinatorNotAvailableError,
)
from .groups.group_list import GroupList
from .groups.service import GroupService
from .iceberg.service import IcebergService
from .maintenance.service import Maintenance, MaintenanceSettings
from .parts.service import PartService
from .remote.pack_service import RemotePackService
from .remote.service import RemoteService
from .remote.storage import RemoteSettings, RemoteStorage
from .runtime.rpc import NodePeers
from .services.cluster_info import ClusterService
from .services.coordinators import CoordinatorService
from .services.erasures import ErasureService
from .services.node_configs import NodeConfigService
from .services.partition_reads import PartitionReads
from .services.partitions import PartitionService
from .services.rack_reads import RackReadService
from .services.registration import NodeRegistration
from .services.storage import StorageService
from .services.stream_access import StreamService
from .services.topic_admin import TopicAdmin
from .shards.read_barriers import wait_for_barrier
from .shards.shard import Shard
from .streams.time_services import TimeServices
from .sync.source_service import SourceService
from .sync.sync_service import SyncService
from .transactions.admin import TransactionAdmin
from .transactions.metrics import TransactionCounts
from .transactions.transaction_coordinator import TRANSACTIONS_MIN_FORMAT, TransactionCoordinator


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeParts(MaintenanceSettings):
    """The optional components of a node, or their factories. A node rejects requests for a component that is None."""

    groups: GroupService | None = None
    transactions: Callable[[ShardAccess], TransactionCoordinator] | None = None
    time: Callable[[ShardAccess], TimeServices] | None = None
    uplink: Uplink | None = None
    remote: RemoteSettings = RemoteSettings()  # noqa: RUF009 - it is frozen
    is_embedded: bool = False


class Node:
    """The services of one node. Use them only from the event loop that runs `start`.

    `peers` is None on a standalone node. `time` is None before `start`, and on a node without event-time services.
    """

    def __init__(  # noqa: PLR0913, PLR0915 - all dependencies are injected, and each service takes a statement
        self,
        settings: NodeSettings,
        host: GroupHost,
        *,
        now_ms: Callable[[], int],
        random: Random,
        logger: logging.Logger,
        parts: NodeParts | None = None,
        peers: NodePeers | None = None,
    ) -> None:
        self.node_id = settings.node_id
        self.cluster_id = settings.cluster_id
        self.peers = peers
        self.now_ms = now_ms
        self.time: TimeServices | None = None
        self.part_service: PartService | None = None
        self._parts = parts or NodeParts()
        self._groups = self._parts.groups
        self._is_closing = False
        self._follower = follower = CatalogFollower(
            settings,
            host,
            peers=peers,
            groups=self._groups,
            on_shards_changed=self._on_shards_changed,
            now_ms=now_ms,
            logger=logger,
        )
        cluster = follower.cluster
        self.catalog = follower.catalog
        self.shards: Mapping[int, Shard] = follower.shards
        self.topics = TopicCache(self.catalog)
        self.access = AccessService(
            follower.access,
            follower.changes,
            super_users=settings.super_users,
            wait_for_format=follower.formats.wait_for_format,
            barrier=cluster.barrier,
        )
        configs = NodeConfigs(settings, self.access.dynamic_settings, cluster.count_failure_domains)
        storage = RemoteStorage(
            self._parts.remote,
            cluster,
            follower.changes,
            cluster_id=settings.cluster_id,
            get_rate=configs.get_number,
            now_ms=lambda: self.maintenance.common_time(),  # noqa: PLW0108 - it is created below
            random=random,
        )
        self.remote = RemoteService(storage)
        self.maintenance = Maintenance(
            self._parts,
            follower,
            host,
            peers=peers,
            remote=self.remote,
            retire_pack=self._retire_damaged_pack,
            time=self._get_time,
            barrier=partial(wait_for_barrier, follower.catalog_shard),
            now_ms=now_ms,
            logger=logger,
        )
        self.remote_packs = RemotePackService(
            storage, self.remote.uploader, self.maintenance.packer, self.maintenance.find_sealed_end
        )
        self.remote.lag_sources.append(self.remote_packs.measure_lag)
        self.producer_ids = ProducerIdAllocator(follower.changes)
        self.shard_access = ShardAccess(
            follower,
            self.producer_ids,
            now_ms=now_ms,
            common_time=self.maintenance.common_time,
            may_merge=self.maintenance.may_merge,
        )

        self._endpoints = EndpointPublisher(cluster, follower.formats, follower.changes)
        self.registration = NodeRegistration(settings, follower, self._endpoints, logger)
        self.cluster = ClusterService(settings.cluster_id, follower, self._endpoints)
        self.cluster_admin: ClusterAdminApi = follower.admin

        if self._groups is not None:
            self._groups.topics.known = GroupTopics(self.catalog, self.topics)
            self._groups.topics.barrier = self.shard_access.catalog_barrier
            self._groups.topics.is_cut_off = lambda: follower.catalog_shard.group.leader_id is None
        group_list = GroupList(lambda: self._groups, peers, cluster.remote_coordinators, logger=logger)
        self.coordinators = CoordinatorService(self.shard_access, self.cluster, group_list)
        self._transactions = None if self._parts.transactions is None else self._parts.transactions(self.shard_access)
        self._transaction_admin = (
            None
            if self._transactions is None
            else TransactionAdmin(self.shard_access, self._transactions, logger=logger)
        )

        txn_opener = None if self._transactions is None else self._transactions.verifier
        self.partitions = PartitionService(
            cluster, self.topics, time=self._get_time, txn_opener=txn_opener, now_ms=now_ms
        )
        self.rack_reads = RackReadService(cluster, self.partitions, follower.event_history)
        self.leaders = LeaderLookup(cluster, self.topics, self.partitions.remote_epochs, now_ms)
        self.configs = NodeConfigService(configs, self.catalog, self.access)
        self.topic_admin = TopicAdmin(
            settings,
            follower,
            self.topics,
            configs,
            remote=storage,
            on_deleted=self.partitions.forget,
            now_ms=now_ms,
            random=random,
        )
        self.streams = StreamService(self.topics, self._get_time, lambda: self.part_service)
        self.storage = StorageService(settings.folder, self.maintenance.disk, self._get_time)
        self.forwarding = InsertForwarder(self, peers)
        self.partition_reads = PartitionReads(self, peers)
        self.iceberg = IcebergService(self.shard_access, self.remote, self._get_time)
        self.backups = BackupService(self, follower.changes)
        self.sources = SourceService(self, follower.changes, follower.formats, self._get_time)
        progress = self.maintenance.erasure_progress
        self.erasures = ErasureService(
            cluster, self.topics, follower.formats, progress, random, sources=self.sources, now_ms=now_ms
        )
        self.sync = SyncService(self, follower.changes, follower.formats, random, logger)
        self.buffers = BufferService(
            self, bytes_max=settings.shard.inflight_bytes, folder=settings.folder, logger=logger
        )
        if self.maintenance.eraser is not None:
            self.maintenance.eraser.is_buffered = self.buffers.has_older_than

    async def start(self) -> None:
        """Start all services, and return once the node can serve. Raises DataDirectoryError or OSError."""
        await self.buffers.start()
        await self._follower.start()
        await self.remote.start(is_read_only=self.is_read_only)
        await self.maintenance.start_files(is_read_only=self.is_read_only)
        if self._parts.time is not None:
            self.time = self._parts.time(self.shard_access)
            await self.time.start(self.remote)
            self.backups.start()
            self.iceberg.start()
            if (calls := self.time.replica_calls) is not None:
                logger = self._follower.cluster.logger
                self.part_service = PartService(self.shard_access, self.topics, self.time.streams, calls, logger)
        self.maintenance.start(is_read_only=self.is_read_only)
        if not self.is_read_only:
            self.remote_packs.start()
        if self._transactions is not None:
            self._transactions.start()
        if self._parts.uplink is not None and not self.is_read_only:
            self.sync.start(self._parts.uplink, is_embedded=self._parts.is_embedded)

    async def hand_over(self) -> None:
        """Drain the write buffers and transfer leadership before `close`, while still serving clients."""
        await self.buffers.drain()
        await self._follower.membership.transfer_leaderships()

    async def close(self) -> None:
        """Reject new requests, let pending writes commit, and save checkpoints. The caller closes the Raft host."""
        if self._is_closing:
            return
        self._is_closing = True
        await self.sync.close()
        await self.iceberg.close()
        await self.hand_over()
        if self._transactions is not None:
            await self._transactions.close()
        await self._endpoints.close()
        await self.remote_packs.close()
        await self.maintenance.close()
        if self.part_service is not None:
            await self.part_service.close()
        if self.time is not None:
            await self.time.close()
        await self.maintenance.close_files()
        await self.remote.close()
        if self._groups is not None:
            self._groups.close()
        self.partitions.close()
        await self._follower.stop()
        try:
            await self._follower.close()
        finally:
            await self.buffers.close()

    @property
    def balancer(self) -> BalancerApi:
        return self._follower.manager

    @property
    def is_read_only(self) -> bool:
        return self._follower.is_read_only

    @property
    def groups(self) -> GroupsApi:
        if self._groups is None:
            raise CoordinatorNotAvailableError("This node runs without group coordinators.")
        return self._groups

    @property
    def transactions(self) -> TransactionCoordinator:
        """The transaction coordinator. Raises CoordinatorNotAvailableError until all nodes support transactions."""
        if self._transactions is None or not self.shard_access.may_use(TRANSACTIONS_MIN_FORMAT):
            raise CoordinatorNotAvailableError("Transactions are not available until all nodes are upgraded.")
        return self._transactions

    @property
    def transaction_admin(self) -> TransactionAdmin:
        """Transaction administration. Raises CoordinatorNotAvailableError until all nodes support transactions."""
        if self._transaction_admin is None or not self.shard_access.may_use(TRANSACTIONS_MIN_FORMAT):
            raise CoordinatorNotAvailableError("Transactions are not available until all nodes are upgraded.")
        return self._transaction_admin

    @property
    def transaction_counts(self) -> TransactionCounts:
        return TransactionCounts() if self._transactions is None else self._transactions.counts

    def _get_time(self) -> TimeServices | None:
        return self.time

    async def _retire_damaged_pack(self, topic_id: bytes, pack: RemotePack) -> bool:
        return await self.remote_packs.evictor.retire_damaged(topic_id, pack)

    def _on_shards_changed(self) -> None:
        self.partitions.clear_cache()
        self.remote_packs.attach_shards()
