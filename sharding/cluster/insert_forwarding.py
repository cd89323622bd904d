"""Forwards inserted batches to the partition's leader on another node, with one RPC per batch.

The payload is the batch as a producer would send it, and the response is sent once the batch is durable.

A batch is retried only if it is certain that nothing was appended. Otherwise the error says that the record may have
been stored. Kafka clients need no forwarding, because they connect to the leader themselves.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol
from uuid import UUID

import anyio
import msgspec

from raft.interfaces import Buffer
from store.errors import BatchError

from ..api.partitions import AppendResult, PartitionsApi
from ..api.topics import Topic, TopicsApi
from ..errors import (
    ClosingError,
    InvalidRecordError,
    NotLeaderError,
)
from ..runtime.leader_calls import LeaderCall, call_leader, serve_leader, to_partition
from ..runtime.rpc import Rpc
from ..runtime.rpc_codecs import RAW, Flagged
from ..topics.batch_validation import validate_produced_batch
from ..topics.throttling import compute_delay_ms

# Threads for batches whose records are slow to validate.
VALIDATION_THREADS = 1
# A read-only node never leads. It says so in its response, from which the caller knows that it may retry.
APPEND_BATCH: Final = LeaderCall(
    50, to_partition(RAW), Flagged(AppendResult), timeout_ms=30_000, is_idempotent=False, allows_read_only=True
)


class ForwardingNode(Protocol):
    """The part of `sharding.node.Node` that forwarding needs."""

    @property
    def now_ms(self) -> Callable[[], int]: ...
    @property
    def topics(self) -> TopicsApi: ...
    @property
    def partitions(self) -> PartitionsApi: ...


class InsertForwarder:
    """Sends batches to leaders on other nodes, and appends the batches that other nodes send."""

    def __init__(self, node: ForwardingNode, rpc: Rpc) -> None:
        self._node = node
        self._rpc = rpc
        self._limiter = anyio.CapacityLimiter(VALIDATION_THREADS)
        serve_leader(rpc, APPEND_BATCH, self._append_locally)

    async def append(self, topic: Topic, index: int, batch: Buffer) -> AppendResult:
        """Append one batch with acks=all on the partition's leader, which may be this node.

        Raises: NotLeaderError (nothing was stored if `is_rejected` is set), TimedOutError, and the leader's errors.
        """
        request, partitions = (topic.topic_id, index, memoryview(batch)), self._node.partitions
        return await call_leader(self._rpc, APPEND_BATCH, request, lambda: partitions.get_leader(topic, index)[0])

    async def _append_locally(self, topic_id: UUID, index: int, batch: memoryview) -> AppendResult:
        """Validate a batch and append it to the partition on this node.

        Raises: NotLeaderError with `is_rejected` set if the batch was not admitted, or the error of the append.
        """
        done: asyncio.Future[AppendResult | Exception] = asyncio.get_running_loop().create_future()

        def on_done(result: AppendResult | Exception) -> None:
            if not done.done():
                done.set_result(result)

        try:
            partition = self._node.partitions.get(self._node.topics.get_by_id(topic_id), index)
            # Appending writes the offset into the batch, and the caller's memory must not be modified.
            validated = await validate_produced_batch(partition, memoryview(bytearray(batch)), self._limiter)
            partition.append(validated, acks=-1, now_ms=self._node.now_ms(), on_done=on_done)
        except NotLeaderError as error:
            raise NotLeaderError(error.leader_id, is_rejected=True) from error
        except ClosingError as error:
            raise NotLeaderError(is_rejected=True) from error
        except BatchError as error:
            raise InvalidRecordError(str(error)) from error
        result = await done
        if isinstance(result, AppendResult):
            return msgspec.structs.replace(result, delay_ms=compute_delay_ms(partition, validated.header.record_count))
        raise result
