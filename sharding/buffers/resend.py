"""Resends an uncommitted flush to the new leader after a leader change. The leader deduplicates it.

The request is `u32 length | msgpack of the erasures that were open at the flush | the batch`. The response is True if
the batch is committed, or a `FlushConflict` in msgpack if none of it is.
"""

import asyncio
import struct
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final
from uuid import UUID

import msgspec

from store.records import batches
from store.records.erasures import Erasure

from ..api.topics import Topic
from ..errors import (
    DuplicateSequenceError,
    NotLeaderError,
    OutOfOrderSequenceError,
    OverloadedError,
    TimedOutError,
)
from ..runtime.leader_calls import serve_leader
from ..shards.admission import TopicPolicy
from ..shards.idempotent_producers import PendingProducers, ProducerSequence
from ..shards.read_barriers import wait_for_barrier
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from ..shards.write_split import WriteSplit
from .append import append_flush
from .interfaces import BufferingNode
from .leader_rpc import RESEND_FLUSH, get_led_partition, send_to_leader
from .rules import filter_batch

COMMIT_DEADLINE_S: Final = 5.0
_LENGTH: Final = struct.Struct(">I")


class FlushConflict(msgspec.Struct, array_like=True, frozen=True):
    """What a resent flush conflicts with: a fence that rejects records at or below `fence_ms`, and new erasures."""

    fence_ms: int | None
    erasures: tuple[Erasure, ...]


class _FlushState(Enum):
    """The state of a flush in the leader's log, determined from its producer sequence numbers."""

    COMMITTED = auto()
    IN_FLIGHT = auto()
    NEW = auto()
    AFTER_GAP = auto()


class FlushResender:
    """Resends flushes to the new leader, and stores the flushes that former leaders resend to this node."""

    def __init__(self, node: BufferingNode) -> None:
        self._node = node
        serve_leader(node.shard_access.rpc, RESEND_FLUSH, self._store)

    async def resend(
        self, topic: Topic, index: int, batch: bytearray, known: Sequence[Erasure]
    ) -> FlushConflict | None:
        """Resend a batch.

        Return None if it is committed exactly once, otherwise the conflict. Raises: ShardingError.
        """
        listed = msgspec.msgpack.encode(known)
        body = memoryview(_LENGTH.pack(len(listed)) + listed + batch)
        response = await send_to_leader(self._node, RESEND_FLUSH, topic, index, body)
        return msgspec.msgpack.decode(response, type=FlushConflict) if isinstance(response, bytes) else None

    async def is_committed(self, topic: Topic, index: int, batch: bytearray) -> bool:
        """Return whether the batch is committed, according to the local replica after it has caught up.

        Return False if this node no longer has a replica of the partition. Raises: ShardingError.
        """
        try:
            shard, _ = self._node.shard_access.get_shard_and_chain(topic.topic_id.bytes, index)
        except NotLeaderError:
            if self._node.node_id in self._node.partitions.get_leader(topic, index)[2]:
                raise
            return False
        await wait_for_barrier(shard)
        _, chain = self._node.shard_access.get_shard_and_chain(topic.topic_id.bytes, index)
        return _find_flush_state(chain.newest, batch) is _FlushState.COMMITTED

    async def _store(self, topic_id: UUID, index: int, body: memoryview) -> bool | bytes:
        topic = self._node.topics.get_by_id(topic_id)
        end = _LENGTH.size + _LENGTH.unpack_from(body)[0]
        known = msgspec.msgpack.decode(body[_LENGTH.size : end], type=list[Erasure])
        batch, policy = bytearray(body[end:]), TopicPolicy.from_configs(topic.configs)
        shard, chain = get_led_partition(self._node, topic, index)
        state = _find_flush_state(chain.newest, batch)
        is_new = state is _FlushState.NEW
        if state is _FlushState.AFTER_GAP or (is_new and _find_conflict(chain, batch, policy, known)):
            # Confirm leadership first, because only the current leader knows that a batch is not stored.
            await wait_for_barrier(shard)
            shard, chain = get_led_partition(self._node, topic, index)
            state = _find_flush_state(chain.newest, batch)
        match state:
            case _FlushState.COMMITTED:
                return True
            case _FlushState.IN_FLIGHT:
                raise OverloadedError("The flush is in the log but not committed yet.")
            case _FlushState.AFTER_GAP:
                raise OutOfOrderSequenceError("The flush's sequence number does not follow that of the previous flush.")
            case _FlushState.NEW:
                if (conflict := _find_conflict(chain, batch, policy, known)) is not None:
                    return msgspec.msgpack.encode(conflict)
                await self._commit(shard, chain, batch, policy)
                return True

    async def _commit(self, shard: Shard, chain: Chain, batch: bytearray, policy: TopicPolicy) -> None:
        # This node reserved no capacity for the flush. If it is rejected, the sender keeps it and retries.
        shard.check_space(chain.newest.topic_id)
        done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        append_flush(shard, chain, batch, policy, self._node.now_ms(), done.set_result)
        await asyncio.wait([done], timeout=COMMIT_DEADLINE_S)
        if not done.done():
            raise TimedOutError(f"The flush was not committed within {COMMIT_DEADLINE_S:g} s.")
        if isinstance(response := done.result(), Exception):
            raise response


def _find_flush_state(split: WriteSplit, batch: bytearray) -> _FlushState:
    header = batches.read_header(batch)
    sequenced = ProducerSequence(header.producer_id, header.producer_epoch, header.base_sequence, header.record_count)

    def is_duplicate(known: PendingProducers) -> bool:
        try:
            return known.find_duplicate(sequenced) is not None
        except DuplicateSequenceError:
            return True

    with suppress(OutOfOrderSequenceError):  # Its predecessor may be uncommitted.
        if is_duplicate(PendingProducers(split.producers)):
            return _FlushState.COMMITTED
    try:
        return _FlushState.IN_FLIGHT if is_duplicate(split.admission) else _FlushState.NEW
    except OutOfOrderSequenceError:
        return _FlushState.AFTER_GAP


def _find_conflict(
    chain: Chain, batch: bytearray, policy: TopicPolicy, known: Sequence[Erasure]
) -> FlushConflict | None:
    fence_ms = chain.newest.admitted_fence_ms
    is_rejecting = policy.is_rejecting_late and not policy.is_log_append_time
    is_late = is_rejecting and batches.read_header(batch).base_timestamp_ms <= fence_ms
    erasures = tuple(
        one for one in chain.open_erasures if one.digest not in chain.reopened_digests and one not in known
    )
    if is_late or (erasures and filter_batch(batch, None, erasures).erased_count):
        return FlushConflict(fence_ms if is_late else None, erasures)
    return None
