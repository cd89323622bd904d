"""Leader epochs of the partitions that have no replica on this node, for Metadata (KIP-320).

A partition's epoch is its shard's Raft term plus an offset that never changes. Leaders announce their terms to all
nodes, so each offset has to be fetched only once. This needs data format 7.
"""

import asyncio
from collections.abc import Collection
from typing import Final

import msgspec

from ..runtime.rpc import Call
from .catalog import TopicRecord
from .cluster import Cluster

FETCH_PARTITIONS_MAX: Final = 10_000

PartitionKey = tuple[bytes, int]


class EpochOffsetsRequest(msgspec.Struct, array_like=True, frozen=True):
    """The response has an offset for each partition, or None if it is not open on the node."""

    shard_id: int
    partitions: list[PartitionKey]


# A Metadata request waits for this call, and reports the epoch -1 without its response.
FETCH_EPOCH_OFFSETS: Final = Call(
    36, EpochOffsetsRequest, list[int | None], timeout_ms=100, is_idempotent=True, min_format=7
)


class RemoteEpochs:
    """Sends and serves FETCH_EPOCH_OFFSETS, and keeps the offsets of the topics that the catalog lists."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._offsets: dict[PartitionKey, int] = {}
        cluster.rpc.serve(FETCH_EPOCH_OFFSETS, self._on_request)

    def get(self, record: TopicRecord, index: int) -> int:
        """Return the epoch of the leader that the router knows, or -1 if it is unknown."""
        offset = self._offsets.get((record.topic_id, index))
        term = self._cluster.router.find_announced_term(record.shards[index])
        return -1 if offset is None or term is None else term + offset

    async def fetch(self, records: Collection[TopicRecord]) -> None:
        """Fetch the missing offsets of these topics from their leaders, as far as those respond."""
        cluster = self._cluster
        if not cluster.catalog.allows_spread_streams:
            return
        missing: dict[int, list[PartitionKey]] = {}
        for record in records:
            for index, shard_id in enumerate(record.shards):
                if shard_id not in cluster.shards and (record.topic_id, index) not in self._offsets:
                    missing.setdefault(shard_id, []).append((record.topic_id, index))
        if missing:
            self._offsets = {key: one for key, one in self._offsets.items() if key[0] in cluster.catalog.topics}
            requests = [EpochOffsetsRequest(one, keys[:FETCH_PARTITIONS_MAX]) for one, keys in missing.items()]
            await asyncio.gather(*map(self._call, requests))

    async def _call(self, request: EpochOffsetsRequest) -> None:
        rpc, leader = self._cluster.rpc, self._cluster.router.find_leader(request.shard_id)
        if offsets := await rpc.try_node(leader, FETCH_EPOCH_OFFSETS, request):
            self._offsets |= {key: one for key, one in zip(request.partitions, offsets, strict=True) if one is not None}

    async def _on_request(self, request: EpochOffsetsRequest) -> list[int | None]:
        shard = self._cluster.shards.get(request.shard_id)
        chains = [None if shard is None else shard.state.chains.get(key) for key in request.partitions]
        return [None if one is None else one.newest.epoch_base - one.newest.open_term for one in chains]
