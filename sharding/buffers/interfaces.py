"""The interface through which the buffers use their node."""

from collections.abc import Callable
from typing import Protocol

from ..api.cluster import ClusterApi
from ..api.partitions import PartitionsApi
from ..api.topics import TopicsApi
from ..api.transactions import ProducerIdsApi
from ..cluster.shard_access import ShardAccess


class BufferingNode(Protocol):
    """The node services that the buffers need. `sharding.node.Node` implements it."""

    @property
    def node_id(self) -> int: ...
    @property
    def now_ms(self) -> Callable[[], int]: ...
    @property
    def cluster(self) -> ClusterApi: ...
    @property
    def topics(self) -> TopicsApi: ...
    @property
    def partitions(self) -> PartitionsApi: ...
    @property
    def producer_ids(self) -> ProducerIdsApi: ...
    @property
    def shard_access(self) -> ShardAccess: ...
