"""RPCs to the leader of a partition, which may be this node.

The body is `16s topic id | u32 partition`, big-endian, followed by the payload of the call kind. The response is an
outcome (`cluster.result_codec`). A call is retried only if it certainly had no effect.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from typing import Final
from uuid import UUID

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId
from raft.transport.rpc import NOT_SERVED, TOO_MANY_CALLS

from ..api.topics import Topic
from ..cluster.insert_forwarding import ATTEMPT_PAUSE_S, REJECTED_DEADLINE_S
from ..cluster.result_codec import decode_outcome, encode_outcome
from ..errors import NotLeaderError, ShardingError, TimedOutError, UnknownPartitionError, UnknownTopicIdError
from ..runtime.rpc import CallKind
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .interfaces import BufferingNode

CALL_TIMEOUT_MS: Final = 10_000
_HEAD: Final = struct.Struct(">16sI")

LeaderHandler = Callable[[Topic, int, memoryview], Awaitable[int | bytes]]


class LeaderRpc:
    """Sends and serves one kind of RPC to partition leaders.

    On a node that is not the leader, `handler` must raise NotLeaderError with `is_rejected` set.
    """

    def __init__(self, node: BufferingNode, kind: CallKind, handler: LeaderHandler) -> None:
        self._node = node
        self._kind = kind
        self._handler = handler
        if node.peers is not None:
            node.peers.serve(kind, self._on_call)

    async def call(self, topic: Topic, index: int, body: memoryview) -> object:
        """Call the partition's leader and return its response, or None if its release does not have this RPC.

        Raises: the leader's error, NotLeaderError, TimedOutError.
        """
        loop = asyncio.get_running_loop()
        deadline_s, hint = loop.time() + REJECTED_DEADLINE_S, None
        while True:
            leader = self._node.partitions.get_leader(topic, index)[0]
            try:
                return await self._attempt(leader if hint is None else hint, topic, index, body)
            except NotLeaderError as error:
                if not error.is_rejected or self._node.peers is None or loop.time() >= deadline_s:
                    raise
                hint = error.leader_id
            await asyncio.sleep(ATTEMPT_PAUSE_S)

    async def _attempt(self, target: int, topic: Topic, index: int, body: memoryview) -> object:
        if target == self._node.node_id:
            return await self._handler(topic, index, body)
        if target < 0 or (peers := self._node.peers) is None:
            raise NotLeaderError(is_rejected=True)
        head = _HEAD.pack(topic.topic_id.bytes, index)
        try:
            return decode_outcome(await peers.call(NodeId(target), self._kind, (head, body), CALL_TIMEOUT_MS))
        except PeerUnreachableError as error:
            raise NotLeaderError(
                is_rejected=not error.was_sent,
                message=f"The leader is unreachable, and the record may or may not be stored: {error}",
            ) from error
        except TimeoutError as error:
            raise TimedOutError(
                f"The call to the leader timed out, and the record may or may not be stored: {error}"
            ) from error
        except CallRefusedError as error:
            if error.code == NOT_SERVED:
                return None
            raise NotLeaderError(is_rejected=error.code == TOO_MANY_CALLS, message=str(error)) from error

    async def _on_call(self, _caller: Peer, body: memoryview) -> Sequence[Buffer]:
        topic_id, index = _HEAD.unpack_from(body)
        try:
            outcome = await self._handler(self._node.topics.get_by_id(UUID(bytes=topic_id)), index, body[_HEAD.size :])
        except (UnknownTopicIdError, UnknownPartitionError):
            # One node's catalog is behind. The caller retries and looks up the leader again.
            outcome = NotLeaderError(is_rejected=True)
        except ShardingError as error:
            outcome = error
        return (encode_outcome(outcome),)


def get_led_partition(node: BufferingNode, topic: Topic, index: int) -> tuple[Shard, Chain]:
    """Return the shard and chain of a partition that this node leads.

    Raises: NotLeaderError with `is_rejected` set, UnknownTopicIdError, UnknownPartitionError.
    """
    leader = node.partitions.get_leader(topic, index)[0]
    if leader == node.node_id:
        shard, chain = node.shard_access.get_shard_and_chain(topic.topic_id.bytes, index)
        if shard.is_leader:
            return shard, chain
    raise NotLeaderError(None if leader in {-1, node.node_id} else leader, is_rejected=True)
