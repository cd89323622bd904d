"""`NodeApi`: the services that a node offers to listeners and to the embedded database."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ..access.interfaces import AccessApi
from .backups import BackupHoldsApi, BackupsApi
from .balancing import BalancerApi
from .buffers import BuffersApi
from .cluster import (
    ClusterAdminApi,
    ClusterApi,
)
from .configs import NodeConfigsApi
from .coordinators import CoordinatorsApi
from .cuts import CutsApi
from .deduplication import DeduplicationReportsApi
from .erasures import ErasuresApi
from .groups import (
    GroupsApi,
)
from .iceberg import IcebergApi
from .materialized import MaterializedApi
from .mirrored_offsets import MirroredOffsetsApi
from .mirrors import MirrorsApi
from .partitions import (
    ForwardingApi,
    LeadersApi,
    PartitionersApi,
    PartitionReadsApi,
    PartitionsApi,
)
from .rack_reads import RackReadsApi
from .remote import RemoteApi
from .sources import SourcesApi
from .standbys import StandbysApi
from .storage import StorageApi
from .streams import (
    StreamsApi,
)
from .sync import SyncApi
from .topics import TopicAdminApi, TopicsApi
from .transactions import (
    ProducerIdsApi,
    TransactionAdminApi,
    TransactionsApi,
)


class NodeApi(Protocol):
    """The identity and the services of a node. Code that needs only one service takes that service instead."""

    @property
    def node_id(self) -> int: ...
    @property
    def cluster_id(self) -> str: ...
    @property
    def now_ms(self) -> Callable[[], int]: ...
    @property
    def topics(self) -> TopicsApi: ...
    @property
    def topic_admin(self) -> TopicAdminApi: ...
    @property
    def partitions(self) -> PartitionsApi: ...
    @property
    def partition_reads(self) -> PartitionReadsApi: ...
    @property
    def partitioners(self) -> PartitionersApi: ...
    @property
    def rack_reads(self) -> RackReadsApi: ...
    @property
    def leaders(self) -> LeadersApi: ...
    @property
    def forwarding(self) -> ForwardingApi: ...
    @property
    def buffers(self) -> BuffersApi: ...
    @property
    def deduplication_reports(self) -> DeduplicationReportsApi: ...
    @property
    def streams(self) -> StreamsApi: ...
    @property
    def erasures(self) -> ErasuresApi: ...
    @property
    def backups(self) -> BackupsApi: ...
    @property
    def backup_holds(self) -> BackupHoldsApi: ...
    @property
    def cuts(self) -> CutsApi: ...
    @property
    def iceberg(self) -> IcebergApi: ...
    @property
    def materialized(self) -> MaterializedApi: ...
    @property
    def mirrors(self) -> MirrorsApi: ...
    @property
    def mirrored_offsets(self) -> MirroredOffsetsApi: ...
    @property
    def standbys(self) -> StandbysApi: ...
    @property
    def sources(self) -> SourcesApi: ...
    @property
    def sync(self) -> SyncApi: ...
    @property
    def access(self) -> AccessApi: ...
    @property
    def configs(self) -> NodeConfigsApi: ...
    @property
    def storage(self) -> StorageApi: ...
    @property
    def remote(self) -> RemoteApi: ...
    @property
    def cluster(self) -> ClusterApi: ...
    @property
    def cluster_admin(self) -> ClusterAdminApi: ...
    @property
    def balancer(self) -> BalancerApi: ...
    @property
    def coordinators(self) -> CoordinatorsApi: ...
    @property
    def producer_ids(self) -> ProducerIdsApi: ...
    @property
    def groups(self) -> GroupsApi: ...
    @property
    def transactions(self) -> TransactionsApi: ...
    @property
    def transaction_admin(self) -> TransactionAdminApi: ...

    def with_topics(self, topics: TopicsApi) -> NodeApi:
        """Return a node with another `topics`, to plan a change. Its other services still see the committed ones."""
        ...
