"""Finds nodes that still store data of a shard although they are no longer among its replicas.

A node that a shard has left deletes its log, packs and runs only after the new replicas have everything
(`cluster.replicas.cleanup`, `streams.runs.cleanup`), and a node that was replaced while it was down still has all of
them when it returns. No record says which nodes these are, so every other node is asked once a shard has moved.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import anyio.to_thread
import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, GroupId, NodeId
from store.records.erasures import Erasure

from ..cluster.cluster import Cluster
from ..cluster.format_version import FormatVersion
from ..cluster.local_shards import GroupHost
from ..packs.packer import Packer
from ..runtime.rpc import CallKind, encode_body
from ..streams.time_services import TimeServices
from .eraser import Eraser
from .run_erasure import list_run_nodes

STALE_DATA_FROM: Final = 7
"""The data format that adds the call. Before it is in use, the other nodes count as unreachable."""
CALL_TIMEOUT_MS: Final = 3_000


class StaleDataRequest(msgspec.Struct, array_like=True, frozen=True):
    """The response is a boolean: whether the node stores data of these shards or runs of this topic.

    `erasures` lists (partition, erasure); buffered records that they cover count as data too. With
    `may_hold_runs`, runs do not count, because `run_erasure` searches them.
    """

    topic_id: bytes
    shard_ids: tuple[int, ...]
    erasures: tuple[tuple[int, Erasure], ...]
    may_hold_runs: bool = False


class FormerReplicas:
    """Sends and serves `StaleDataRequest`. A request also makes the node delete its stale runs without delay."""

    def __init__(
        self,
        cluster: Cluster,
        formats: FormatVersion,
        *,
        host: GroupHost,
        packer: Packer,
        eraser: Eraser,
        time: Callable[[], TimeServices | None],
    ) -> None:
        self._cluster = cluster
        self._formats = formats
        self._host = host
        self._packer = packer
        self._eraser = eraser
        self._time = time
        self._is_started = False
        if cluster.peers is not None:
            cluster.peers.serve(CallKind.FIND_STALE_DATA, self._on_request)

    def start(self) -> None:
        """Begin to respond. Until the time services exist, this node does not know which runs it stores."""
        self._is_started = True

    async def find(
        self, topic_id: bytes, replicas: Mapping[int, Collection[int]], erasures: Sequence[tuple[int, Erasure]] = ()
    ) -> dict[int, bool | None]:
        """Return True for each node that has stale data of a topic, and None for each that is unreachable.

        `replicas` has the current replicas by shard id. Nodes without stale data are left out.
        """
        catalog = self._cluster.catalog
        holders = list_run_nodes(catalog, topic_id, self._cluster.members())
        # The runs may have moved with partition 0, and any node may have sealed a split if there were two.
        record = catalog.topics[topic_id] if holders else None
        is_anywhere = record is not None and (catalog.shards[record.shards[0]].version > 0 or record.split_number > 1)
        moved = {one: nodes for one, nodes in replicas.items() if is_anywhere or self._has_moved(one, nodes)}
        requests = {
            node_id: StaleDataRequest(topic_id, shard_ids, tuple(erasures), node_id in holders)
            for node_id in self._cluster.members()
            if (shard_ids := tuple(shard_id for shard_id, nodes in moved.items() if node_id not in nodes))
        }
        responses = await asyncio.gather(*(self._call(*one) for one in requests.items()))
        return {node_id: one for node_id, one in zip(requests, responses, strict=True) if one is not False}

    def _has_moved(self, shard_id: int, replicas: Collection[int]) -> bool:
        record = self._cluster.catalog.shards.get(shard_id)
        return record is None or record.version > 0 or {*record.replicas} != {*replicas}

    async def _call(self, node_id: int, request: StaleDataRequest) -> bool | None:
        peers = self._cluster.peers
        if peers is None or node_id == self._cluster.node_id:
            return await self._has_stale_data(request)
        if not self._formats.may_use(STALE_DATA_FROM):
            return None
        try:
            response = await peers.call(
                NodeId(node_id), CallKind.FIND_STALE_DATA, encode_body(request), CALL_TIMEOUT_MS
            )
        except (PeerUnreachableError, CallRefusedError, TimeoutError) as error:
            self._cluster.logger.debug("Node %d did not report its stale data: %s", node_id, error)
            return None
        return msgspec.msgpack.decode(response, type=bool)

    async def _on_request(self, _sender: Peer, body: memoryview) -> Sequence[Buffer]:
        request = msgspec.msgpack.decode(body, type=StaleDataRequest)
        if not self._is_started:
            raise CallRefusedError("ClosingError", "The node is still starting.")
        return (msgspec.msgpack.encode(await self._has_stale_data(request)),)

    async def _has_stale_data(self, request: StaleDataRequest) -> bool:
        time = self._time()
        if (
            time is not None
            and not request.may_hold_runs
            and await anyio.to_thread.run_sync(time.has_files, request.topic_id)
        ):
            time.moved_runs.check_now()
            return True
        for shard_id in request.shard_ids:
            # The log is deleted before the packs, so this order misses neither.
            if shard_id in self._cluster.shards or await self._host.has_log_files(GroupId(shard_id)):
                return True
            if await self._packer.has_files(shard_id):
                return True
            # A running seal of any topic may still link segments of the deleted log.
            if time is not None and any(shard_id in one for one in time.sealer.input_folders.values()):
                return True
        return any(self._eraser.is_buffered(request.topic_id, *one) for one in request.erasures)
