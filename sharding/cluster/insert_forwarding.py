"""Forwards inserted batches to the partition's leader on another node, with one RPC per batch.

The request is `16s topic id | u32 partition`, big-endian, followed by the batch as a producer would send it. The
response is either `u8 1` and a msgpack `AppendResult`, sent once the batch is durable, or `u8 0` and an error encoded
by `result_codec`.

A batch is retried only if it is certain that nothing was appended. Otherwise the error says that the record may have
been stored. Kafka clients need no forwarding, because they connect to the leader themselves.
"""

import asyncio
import struct
from collections.abc import Callable, Sequence
from typing import Protocol
from uuid import UUID

import anyio
import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId
from raft.transport.rpc import NOT_SERVED, TOO_MANY_CALLS
from store.errors import BatchError

from ..api.partitions import AppendResult, PartitionsApi
from ..api.topics import Topic, TopicsApi
from ..errors import (
    ClosingError,
    InvalidRecordError,
    NotLeaderError,
    ShardingError,
    TimedOutError,
    UnknownPartitionError,
    UnknownTopicIdError,
)
from ..runtime.rpc import CallKind, NodePeers
from ..topics.batch_validation import validate_produced_batch
from ..topics.throttling import compute_delay_ms
from .result_codec import decode_outcome, encode_outcome

APPEND_DEADLINE_S = 30.0
# Without a leader, either an election finishes soon or there is a long outage that is not worth waiting for.
REJECTED_DEADLINE_S = 5.0
ATTEMPT_PAUSE_S = 0.05
# Threads for batches whose records are slow to validate.
VALIDATION_THREADS = 1
NOT_STARTED_CODES = frozenset({NOT_SERVED, TOO_MANY_CALLS})
REJECTED, APPENDED = 0, 1
_HEAD = struct.Struct(">16sI")
_encoder = msgspec.msgpack.Encoder()


class ForwardingNode(Protocol):
    """The part of `sharding.node.Node` that forwarding needs."""

    @property
    def node_id(self) -> int: ...
    @property
    def now_ms(self) -> Callable[[], int]: ...
    @property
    def topics(self) -> TopicsApi: ...
    @property
    def partitions(self) -> PartitionsApi: ...


class InsertForwarder:
    """Sends batches to leaders on other nodes, and appends the batches that other nodes send."""

    def __init__(self, node: ForwardingNode, peers: NodePeers | None) -> None:
        self._node = node
        self._peers = peers
        self._limiter = anyio.CapacityLimiter(VALIDATION_THREADS)
        if peers is not None:
            peers.serve(CallKind.APPEND_BATCH, self._on_append)

    async def append(self, topic: Topic, index: int, batch: Buffer) -> AppendResult:
        """Append one batch with acks=all on the partition's leader, which may be this node.

        Raises: NotLeaderError (nothing was stored if `is_rejected` is set), TimedOutError, and the leader's errors.
        """
        loop = asyncio.get_running_loop()
        started = loop.time()
        hint: int | None = None
        while True:
            try:
                return await self._attempt(topic, index, batch, hint, started + APPEND_DEADLINE_S)
            except NotLeaderError as error:
                is_expired = self._peers is None or loop.time() - started >= REJECTED_DEADLINE_S
                if not error.is_rejected or is_expired:
                    raise
                hint = error.leader_id
            await asyncio.sleep(ATTEMPT_PAUSE_S)

    async def _attempt(
        self, topic: Topic, index: int, batch: Buffer, hint: int | None, deadline: float
    ) -> AppendResult:
        leader = self._node.partitions.get_leader(topic, index)[0]
        target = leader if hint is None else hint
        if target == self._node.node_id:
            return await self._append_locally(topic, index, memoryview(bytearray(batch)))
        if target < 0 or self._peers is None:
            raise NotLeaderError(is_rejected=True)
        body = (_HEAD.pack(topic.topic_id.bytes, index), batch)
        timeout_ms = max(1, int((deadline - asyncio.get_running_loop().time()) * 1000))
        try:
            response = await self._peers.call(NodeId(target), CallKind.APPEND_BATCH, body, timeout_ms)
        except PeerUnreachableError as error:
            raise NotLeaderError(
                is_rejected=not error.was_sent,
                message=f"The partition's leader is unreachable, and the record may be stored: {error}",
            ) from error
        except TimeoutError as error:
            raise TimedOutError(
                f"The partition's leader did not respond in time, and the record may be stored: {error}"
            ) from error
        except CallRefusedError as error:
            raise NotLeaderError(is_rejected=error.code in NOT_STARTED_CODES, message=str(error)) from error
        if response[0] == APPENDED:
            return msgspec.msgpack.decode(response[1:], type=AppendResult)
        decode_outcome(response[1:])
        raise AssertionError("Decoding a rejection must raise an error.")

    async def _append_locally(self, topic: Topic, index: int, batch: memoryview) -> AppendResult:
        """Validate a batch and append it to the partition on this node.

        Raises: NotLeaderError with `is_rejected` set if the batch was not admitted, or the error of the append.
        """
        done: asyncio.Future[AppendResult | Exception] = asyncio.get_running_loop().create_future()

        def on_done(result: AppendResult | Exception) -> None:
            if not done.done():
                done.set_result(result)

        try:
            partition = self._node.partitions.get(topic, index)
            validated = await validate_produced_batch(partition, batch, self._limiter)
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

    async def _on_append(self, caller: Peer, body: memoryview) -> Sequence[Buffer]:
        del caller
        topic_id, index = _HEAD.unpack_from(body)
        try:
            topic = self._node.topics.get_by_id(UUID(bytes=topic_id))
            # Copy the batch, because appending writes its offset into it and the frame's memory must not be modified.
            appended = await self._append_locally(topic, index, memoryview(bytearray(body[_HEAD.size :])))
        except (UnknownTopicIdError, UnknownPartitionError):
            # One of the two nodes has an outdated catalog. The caller checks its own again and retries.
            return bytes([REJECTED]), encode_outcome(NotLeaderError(is_rejected=True))
        except ShardingError as error:
            return bytes([REJECTED]), encode_outcome(error)
        return bytes([APPENDED]), _encoder.encode(appended)
