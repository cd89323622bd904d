"""Calls that the leader of a partition serves, wherever it is. A call may be repeated, so it must be idempotent.

A request is `16s topic id | u32 partition`, big-endian, followed by the caller's body. A response is `u8 1` followed by
the handler's bytes, or `u8 0` followed by an encoded error (see `cluster.result_codec`).
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId

from ..cluster.result_codec import decode_outcome, encode_outcome
from ..cluster.shard_access import ShardAccess
from ..errors import (
    ClosingError,
    HandingOverError,
    NotLeaderError,
    ShardingError,
    UnknownPartitionError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from ..runtime.rpc import CallKind, check_may_serve_peers

CALL_TIMEOUT_MS: Final = 20_000
# Without a leader, either an election finishes soon or there is a long outage that is not worth waiting for.
RETRY_S: Final = 3.0
RETRY_PAUSE_S: Final = 0.05
FAILED, SUCCEEDED = 0, 1
_HEAD: Final = struct.Struct(">16sI")

Handler = Callable[[bytes, int, bytes], Awaitable[bytes]]
"""Serves a body for a topic id and a partition. It raises NotLeaderError if this node does not lead the partition."""


class LeaderCalls:
    """Sends and serves the calls of one kind. The local node is called without the network."""

    def __init__(self, node: ShardAccess, kind: CallKind, handler: Handler) -> None:
        self._node = node
        self._kind = kind
        self._handler = handler
        if node.peers is not None:
            node.peers.serve(kind, self._respond)

    async def call(self, topic_id: bytes, partition: int, body: bytes, timeout_ms: int = CALL_TIMEOUT_MS) -> bytes:
        """Return the leader's response. Raises: NotLeaderError, UnknownTopicError, and the handler's errors."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + min(RETRY_S, timeout_ms / 1000)
        attempt = partial(self._attempt, topic_id, partition, body, timeout_ms)
        while True:
            try:
                return await attempt()
            except (NotLeaderError, HandingOverError):
                if loop.time() >= deadline_s:
                    raise
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _attempt(self, topic_id: bytes, partition: int, body: bytes, timeout_ms: int) -> bytes:
        node = self._node
        if (shard_id := node.find_partition_shard(topic_id, partition)) is None:
            raise UnknownTopicError("The topic was deleted.")
        leader = node.find_shard_leader(shard_id)
        if leader == node.node_id or node.peers is None:
            return await self._handler(topic_id, partition, body)
        if leader is None:
            raise NotLeaderError(message=f"Partition {partition} has no leader. Retry, and see /health.")
        try:
            request = _HEAD.pack(topic_id, partition), body
            response = await node.peers.call(NodeId(leader), self._kind, request, timeout_ms)
        except (PeerUnreachableError, CallRefusedError, TimeoutError) as error:
            raise NotLeaderError(
                message=f"Node {leader}, which leads partition {partition}, did not respond. Retry, and see /health."
            ) from error
        if response[0] == FAILED:
            decode_outcome(response[1:])
        return bytes(response[1:])

    async def _respond(self, _peer: Peer, request: memoryview) -> Sequence[Buffer]:
        check_may_serve_peers(is_read_only=self._node.is_read_only)
        topic_id, partition = _HEAD.unpack_from(request)
        try:
            return bytes([SUCCEEDED]), await self._handler(topic_id, partition, bytes(request[_HEAD.size :]))
        except (UnknownTopicIdError, UnknownPartitionError, ClosingError):
            # One of the two catalogs is outdated, or another node is about to lead. The caller tries again.
            return bytes([FAILED]), encode_outcome(NotLeaderError())
        except ShardingError as error:
            return bytes([FAILED]), encode_outcome(error)
