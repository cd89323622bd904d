"""The calls that take buffered records to the leader of their partition, which may be this node."""

from typing import Final

from ..api.topics import Topic
from ..errors import NotLeaderError
from ..runtime.leader_calls import LeaderCall, call_leader, to_partition
from ..runtime.rpc_codecs import RAW, Tagged
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .interfaces import BufferingNode

# A read-only node never leads. It says so in its response, from which the caller knows that it may retry.
BUFFER_BATCH: Final = LeaderCall(
    104, to_partition(RAW), Tagged(), timeout_ms=10_000, is_idempotent=False, allows_read_only=True
)
RESEND_FLUSH: Final = LeaderCall(
    105, to_partition(RAW), Tagged(), timeout_ms=10_000, is_idempotent=False, allows_read_only=True
)


async def send_to_leader(
    node: BufferingNode, call: LeaderCall[memoryview, object], topic: Topic, index: int, body: memoryview
) -> object:
    """Return the leader's response. Raises the errors of `call_leader`."""
    rpc, request = node.shard_access.rpc, (topic.topic_id, index, body)
    return await call_leader(rpc, call, request, lambda: node.partitions.get_leader(topic, index)[0])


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
