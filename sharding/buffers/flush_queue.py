"""The queue of one partition's flushes, from when they are built until they are committed.

The queue writes as an idempotent producer. A flush whose outcome is unknown after a leader change can therefore be
resent to the new leader and is stored exactly once. It stays in the queue for as long as that takes.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol
from uuid import UUID

from raft.tasks import start_service
from store.records import batches
from store.records.erasures import Erasure

from .. import errors
from ..errors import ShardingError
from ..shards.admission import TopicPolicy
from ..shards.idempotent_producers import SEQUENCES, ProducerSequence
from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .append import append_flush
from .interfaces import BufferingNode
from .resend import FlushConflict, FlushResender
from .rules import Flush, filter_batch

RESEND_PAUSE_S: Final = 0.1
# Errors about the batch itself, which a retry would repeat. A leader whose release has no buffers validates the batch
# again.
PERMANENT_ERRORS: Final = (
    errors.InvalidTimestampError,
    errors.InvalidRecordError,
    errors.MessageTooLargeError,
    errors.OutOfOrderSequenceError,
    errors.InvalidProducerEpochError,
)


class OnSettled(Protocol):
    def __call__(self, topic_id: UUID, record_count: int, size_bytes: int, *, loss: str = "") -> None:
        """Report that records have left the queue. If they were not stored, `loss` gives the reason."""


@dataclass(frozen=True, slots=True)
class FlushQueueContext:
    """The dependencies that all flush queues of a node share."""

    node: BufferingNode
    resender: FlushResender
    on_settled: OnSettled
    on_resent: Callable[[], None]
    logger: logging.Logger


@dataclass(slots=True, eq=False)
class PendingFlush:
    """A flush that is not committed yet.

    `since_s` is the event loop time at which its buffer received the first record. `erasures` lists the open erasures
    that are older than its records.
    """

    flush: Flush
    since_s: float
    erasures: Sequence[Erasure]


class FlushQueue:
    """The uncommitted flushes of one partition. Unless the resend task runs, all are in the local log, in order."""

    def __init__(self, topic_id: UUID, index: int, producer_id: int, context: FlushQueueContext) -> None:
        self._topic_id = topic_id
        self._index = index
        self._context = context
        self._producer_id = producer_id
        # The producer sequence number of the first pending record.
        self._sequence = 0
        self._pending: deque[PendingFlush] = deque()
        self._task: asyncio.Task[None] | None = None
        self.record_count = 0

    @property
    def is_resending(self) -> bool:
        return self._task is not None

    @property
    def since_s(self) -> float | None:
        """When the oldest pending flush received its first record, or None if all flushes are committed."""
        return self._pending[0].since_s if self._pending else None

    @property
    def last(self) -> PendingFlush | None:
        return self._pending[-1] if self._pending else None

    def has(self, pending: PendingFlush) -> bool:
        return pending in self._pending

    def has_older_than(self, erasure: Erasure) -> bool:
        return any(erasure not in pending.erasures for pending in self._pending)

    def send(self, pending: PendingFlush, shard: Shard, chain: Chain, policy: TopicPolicy) -> None:
        sequence = self._sequence + self.record_count
        if self._task is None and self._pending and not self._is_last_admitted(chain):
            # The log has rejected the previous flush, but reports that only in the next loop iteration. This flush
            # would take its place, because a producer that the log does not know may start at any sequence number.
            self._begin_resending()
        self._pending.append(pending)
        self.record_count += pending.flush.record_count
        if self._task is None:
            batch, now_ms = self._stamp(pending.flush, sequence), self._context.node.now_ms()
            try:
                append_flush(shard, chain, batch, policy, now_ms, partial(self._on_done, pending))
            except ShardingError as error:
                self._on_done(pending, error)

    def abandon(self, loss: str) -> "asyncio.Task[None] | None":
        """Drop all pending flushes, with `loss` as the reason. Return the resend task if one was cancelled."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
        size_bytes = sum(len(pending.flush.content) for pending in self._pending)
        record_count, self.record_count = self.record_count, 0
        self._pending.clear()
        if record_count:
            self._context.on_settled(self._topic_id, record_count, size_bytes, loss=loss)
        return task

    def _is_last_admitted(self, chain: Chain) -> bool:
        record_count = self._pending[-1].flush.record_count
        sequence = (self._sequence + self.record_count - record_count) % SEQUENCES
        last = ProducerSequence(self._producer_id, 0, sequence, record_count)
        try:
            return chain.newest.admission.find_duplicate(last) is not None
        except ShardingError:
            return False

    def _stamp(self, flush: Flush, sequence: int) -> bytearray:
        batch = bytearray(flush.content)
        producer = batches.Producer(self._producer_id, 0, sequence % SEQUENCES)
        batches.stamp_producer(batch, batches.read_header(batch), producer)
        return batch

    def _on_done(self, pending: PendingFlush, result: object) -> None:
        if self._task is not None or pending not in self._pending:
            return
        if isinstance(result, Exception) or pending is not self._pending[0]:
            self._begin_resending()
        else:
            self._settle_first()

    def _begin_resending(self) -> None:
        self._task = start_service("resend flushes", self._resend_all)

    def _settle_first(self, loss: str = "") -> None:
        content, record_count = self._pending.popleft().flush
        self._sequence += record_count
        self.record_count -= record_count
        self._context.on_settled(self._topic_id, record_count, len(content), loss=loss)

    async def _resend_all(self) -> None:
        while self._pending:
            try:
                await self._resend_first()
            except ShardingError as error:
                self._context.logger.debug("A flush is not committed yet; will retry: %s", error)
                await asyncio.sleep(RESEND_PAUSE_S)
        self._task = None

    async def _resend_first(self) -> None:
        """Resend the oldest pending flush to the current leader. Raises: ShardingError, which the caller retries."""
        node, pending = self._context.node, self._pending[0]
        topic, batch = node.topics.get_by_id(self._topic_id), self._stamp(pending.flush, self._sequence)
        try:
            conflict = await self._context.resender.resend(topic, self._index, batch, pending.erasures)
        except PERMANENT_ERRORS as error:
            # A leader without buffers validates the records before it detects that they are duplicates.
            if await self._context.resender.is_committed(topic, self._index, batch):
                self._settle_first()
                return
            self._settle_first(f"the new leader rejected them: {error}")
            # No later flush is stored. An earlier attempt may still use these sequence numbers, so continue with a new
            # producer id.
            self._producer_id = node.producer_ids.allocate_producer_id()
            return
        if conflict is None:
            self._context.on_resent()
            self._settle_first()
        else:
            self._filter_first(conflict)

    def _filter_first(self, conflict: FlushConflict) -> None:
        """Remove the late and erased records from the oldest flush.

        Neither this flush nor any later one is stored yet, so the later sequence numbers can shift down.
        """
        pending = self._pending[0]
        remaining, late_count, erased_count = filter_batch(pending.flush.content, conflict.fence_ms, conflict.erasures)
        freed_bytes = len(pending.flush.content) - (0 if remaining is None else len(remaining.content))
        if remaining is None:
            self._pending.popleft()
        else:
            pending.flush = remaining
        self.record_count -= late_count + erased_count
        self._context.on_settled(self._topic_id, erased_count, freed_bytes)
        if late_count:
            loss = (
                f"another leader has finalized the topic up to timestamp {conflict.fence_ms}, and late.policy is reject"
            )
            self._context.on_settled(self._topic_id, late_count, 0, loss=loss)
