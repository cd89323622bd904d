"""A flush whose leader was deposed before its commit goes to the next one, which stores it unless it has it.

The call has `u32 length | msgpack of the erasures that were open when it was flushed | the batch`. The answer is True,
it is committed, or msgpack of an `Objection`, and then nothing of it is.
"""

import asyncio
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from store import batches
from store.erasures import Erasure

from ..calls import CallKind
from ..errors import DuplicateSequenceError, OverloadedError, StorageFullError, TimedOutError
from ..interfaces import Topic
from ..shards.admission import TopicPolicy
from ..shards.barriers import pass_barrier
from ..shards.producers import Sequenced
from ..shards.shard_state import Chain
from .appending import append_flush
from .interfaces import BufferingNode
from .leaders import AtLeader, led_here
from .rules import sifted

COMMIT_DEADLINE_S: Final = 5.0
_LENGTH: Final = struct.Struct(">I")


class Objection(msgspec.Struct, array_like=True, frozen=True):
    """What happened while the sender was cut off: a fence that rejects what lies at or below it, and erasures."""

    fence_ms: int | None
    erasures: tuple[Erasure, ...]


class Resending:
    """Sends flushes to other leaders, and stores theirs."""

    def __init__(self, node: BufferingNode) -> None:
        self._node = node
        self._call = AtLeader(node, CallKind.RESEND_FLUSH, self._store)

    async def objection_or_none(
        self, topic: Topic, index: int, batch: bytearray, known: Sequence[Erasure]
    ) -> Objection | None:
        """None: it is committed, once. Raises: ShardingError."""
        listed = msgspec.msgpack.encode(known)
        with suppress(DuplicateSequenceError):
            answer = await self._call.ask_or_none(topic, index, memoryview(_LENGTH.pack(len(listed)) + listed + batch))
            if isinstance(answer, bytes):
                return msgspec.msgpack.decode(answer, type=Objection)
            if answer is None:
                await self._node.append_elsewhere(topic, index, memoryview(batch))
        return None

    async def _store(self, topic: Topic, index: int, body: memoryview) -> bool | bytes:
        end = _LENGTH.size + _LENGTH.unpack_from(body)[0]
        known = msgspec.msgpack.decode(body[_LENGTH.size : end], type=list[Erasure])
        batch, policy = bytearray(body[end:]), TopicPolicy.of(topic.configs)
        shard, chain = led_here(self._node, topic, index)
        if _objection_or_none(chain, batch, policy, known) is not None:
            # Only who still leads knows that the batch is not stored.
            await pass_barrier(shard)
            shard, chain = led_here(self._node, topic, index)
            if (objection := _objection_or_none(chain, batch, policy, known)) is not None:
                return msgspec.msgpack.encode(objection)
        if not shard.is_known(chain.newest, batches.read_header(batch)):
            # Nothing was set aside for it here. It is safe where it is, and comes again.
            if shard.refusal:
                raise StorageFullError(shard.refusal)
            if shard.no_memory:
                raise OverloadedError(shard.no_memory)
        done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        append_flush(shard, chain, batch, policy, self._node.now_ms(), done.set_result)
        await asyncio.wait([done], timeout=COMMIT_DEADLINE_S)
        if not done.done():
            raise TimedOutError(f"no commit within {COMMIT_DEADLINE_S:g} s")
        if isinstance(answer := done.result(), Exception):
            raise answer
        return True


def _objection_or_none(
    chain: Chain, batch: bytearray, policy: TopicPolicy, known: Sequence[Erasure]
) -> Objection | None:
    """Raises: DuplicateSequenceError, OutOfOrderSequenceError."""
    split, header = chain.newest, batches.read_header(batch)
    sequenced = Sequenced(header.producer_id, header.producer_epoch, header.base_sequence, header.record_count)
    if split.admission.duplicate_or_none(sequenced) is not None:
        return None
    is_rejecting = policy.is_rejecting_late and not policy.is_log_append_time
    is_late = is_rejecting and header.base_timestamp_ms <= split.admitted_fence_ms
    erasures = tuple(one for one in chain.erasures if one not in known)
    if is_late or (erasures and sifted(batch, None, erasures).erased_count):
        return Objection(split.admitted_fence_ms if is_late else None, erasures)
    return None
